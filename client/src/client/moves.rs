//! Operator calls that move vaults between shards.
//!
//! All calls are idempotent.

use ledger_proto::convert::ids;
use ledger_proto::{method, v1};
use ledger_types::{ShardId, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::wire::wire_vault;

/// The result of a vault move request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VaultMove {
    /// The shard that owns the vaults.
    pub shard: ShardId,
    /// Owner epoch of the first vault.
    pub owner_epoch: u64,
    /// Duration of the move in milliseconds or, for a dry run, the expected write pause.
    pub duration_ms: u64,
    /// The reason why the move failed or is blocked; `None` if it completed or, in a dry run, is possible.
    pub blocker: Option<String>,
    /// Remaining background steps of a move to other nodes. Empty once the move has completed.
    pub steps: Vec<String>,
}

impl Client {
    /// Moves up to 64 vaults from one shard to another. If both shards are on the same nodes, this waits for the move
    /// to complete. Otherwise the move continues in the background: repeat the call until `steps` is empty.
    ///
    /// `dry_run` only checks whether the move is possible. The move starts only if the expected pause is at most
    /// `pause_max_ms`.
    pub async fn move_vaults(
        &self,
        vaults: &[VaultRef],
        shard: ShardId,
        dry_run: bool,
        pause_max_ms: Option<u32>,
    ) -> Result<VaultMove, ClientError> {
        let vaults = vaults.iter().map(|vault| name(*vault)).collect::<Result<_, _>>()?;
        let shard_id = Some(wire_shard(shard));
        let request = v1::MoveVaultsRequest { vaults, shard_id, dry_run, pause_max_ms };
        let transport = self.transport.for_long_call();
        let reply = transport.call(method::MOVE_VAULTS, None, &request).await?;
        Ok(VaultMove {
            shard: ShardId(reply.shard_id.unwrap_or_default().id.into()),
            owner_epoch: reply.owner_epoch,
            duration_ms: reply.duration_ms,
            blocker: Some(reply.obstacle).filter(|text| !text.is_empty()),
            steps: reply.steps,
        })
    }

    /// The vaults of a shard in order, deleted ones included.
    pub async fn shard_vaults(&self, shard: ShardId) -> Result<Vec<VaultRef>, ClientError> {
        let (mut vaults, mut after) = (Vec::new(), None);
        loop {
            let request = v1::ListShardVaultsRequest { shard_id: Some(wire_shard(shard)), after };
            let page = self.transport.call(method::LIST_SHARD_VAULTS, None, &request).await?;
            for name in &page.vaults {
                vaults.push(parse_vault_name("vaults", name)?);
            }
            after = page.vaults.last().copied();
            if page.is_last || after.is_none() {
                return Ok(vaults);
            }
        }
    }

    /// Writes per second of a shard and of its busiest vaults, as measured by its leader. Returns 0 and an empty list
    /// if unknown.
    pub async fn shard_writes(
        &self,
        shard: ShardId,
    ) -> Result<(u64, Vec<(VaultRef, u64)>), ClientError> {
        let shards = self.list_shards().await?;
        let Some(found) = shards.into_iter().find(|one| one.shard == shard.0) else {
            return Ok((0, Vec::new()));
        };
        let mut busiest = Vec::with_capacity(found.busiest_vaults.len());
        for busy in &found.busiest_vaults {
            let vault = parse_vault_name("busiest_vaults", &busy.vault.unwrap_or_default())?;
            busiest.push((vault, busy.writes_per_second));
        }
        Ok((found.writes_per_second, busiest))
    }

    /// Finds or creates an empty shard on the same nodes as `shard`. The inner error is the reason why none is
    /// available.
    pub async fn create_sibling_shard(
        &self,
        shard: ShardId,
    ) -> Result<Result<ShardId, String>, ClientError> {
        let request = v1::CreateSiblingShardRequest { shard_id: Some(wire_shard(shard)) };
        let reply = self.transport.call(method::CREATE_SIBLING_SHARD, None, &request).await?;
        Ok(reply.shard_id.map(|shard| ShardId(shard.id.into())).ok_or(reply.obstacle))
    }

    /// Removes an empty shard. Returns the reason if it cannot be removed.
    pub async fn remove_shard(&self, shard: ShardId) -> Result<Option<String>, ClientError> {
        let request = v1::RemoveShardRequest { shard_id: Some(wire_shard(shard)) };
        let reply = self.transport.call(method::REMOVE_SHARD, None, &request).await?;
        Ok(Some(reply.obstacle).filter(|text| !text.is_empty()))
    }
}

fn parse_vault_name(field: &'static str, name: &v1::VaultName) -> Result<VaultRef, ClientError> {
    let vault = ids::vault_ref(name.namespace_id, name.vault_id);
    vault.map_err(|_| ClientError::Malformed(field))
}

fn name(vault: VaultRef) -> Result<v1::VaultName, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    Ok(v1::VaultName { namespace_id, vault_id })
}

fn wire_shard(shard: ShardId) -> v1::ShardId {
    v1::ShardId { id: u32::try_from(shard.0).unwrap_or(u32::MAX) }
}
