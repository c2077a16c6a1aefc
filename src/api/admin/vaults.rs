//! Creates, reads and lists the vaults in the cluster metadata, and creates vaults on their first write.
//!
//! Vaults are only created by `_system` commands.

use ledger_meta::commands::Retention;
use ledger_meta::commands::entity::{REPLICATION_FACTOR_KEY, SettingEntity};
use ledger_meta::commands::{CreateVault, SystemCommand, SystemResult};
use ledger_proof::BlockHeader;
use ledger_proof::system_entity::{
    NamespaceState, RetentionMode, SystemEntity as _, VaultEntity, VaultState,
};
use ledger_proto::convert::block::wire_header;
use ledger_proto::convert::{Consistency, ids, reads};
use ledger_proto::{method, v1};
use ledger_router::{Reach, VaultLookup};
use ledger_shard::query::PAGE_ROWS_MAX;
use ledger_shard::{QueryError, VaultRow, VaultStatus};
use ledger_types::limits::PAGE_ITEMS_MAX;
use ledger_types::{NamespaceId, NodeId, ShardId, VaultId, VaultRef};
use prost::Message as _;
use tonic::{Request, Response};

use super::metadata_change::change_directory;
use super::vault_page::{VaultFilter, VaultPage, vault_page};
use crate::api::reads::page_token::{PageCursor, Query};
use crate::api::reads::read::blocking;
use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Destination, Owner, ReadTarget, fitting_items, query_failure};

/// Maximum response size of an unpaginated list.
pub(crate) const UNPAGED_RESPONSE_BYTES_MAX: usize = 3 * 1024 * 1024;

/// The shard that owns a vault according to the local metadata.
pub(crate) fn known_shard(context: &NodeContext, vault: VaultRef) -> Result<ShardId, Failure> {
    if vault == VaultRef::SYSTEM {
        return Ok(ShardId::SYSTEM);
    }
    let directory = &context.directory.copy;
    match directory.namespace(vault.namespace) {
        None => return Err(Failure::UnknownNamespace),
        Some(entity) if entity.state != NamespaceState::Active => {
            return Err(Failure::DeletedNamespace);
        }
        Some(_) => {}
    }
    match directory.vault(vault) {
        VaultLookup::Known(entity) if is_deleted(&entity) => Err(Failure::DeletedVault(vault)),
        VaultLookup::Known(entity) => Ok(entity.shard),
        VaultLookup::Absent | VaultLookup::NotCached => Err(Failure::UnknownVault(vault)),
    }
}

/// True for a vault that clients must no longer see.
fn is_deleted(entity: &VaultEntity) -> bool {
    matches!(entity.state, VaultState::Deleting | VaultState::Deleted)
}

/// Name of the node that proposed a block, if the shard's leader has not changed since; else empty.
pub(crate) fn proposer_name(context: &NodeContext, header: &BlockHeader) -> String {
    match context.shards.leader(ShardId(header.shard)) {
        Some((_, term, Some(leader))) if term == header.term => node_name(context, leader),
        _ => String::new(),
    }
}

/// A node's configured name; empty if it is not in the local metadata.
pub(crate) fn node_name(context: &NodeContext, node: NodeId) -> String {
    if node == context.identity.node {
        return context.identity.name.clone();
    }
    context.directory.copy.node(node).map_or_else(String::new, |entity| entity.name.clone())
}

/// The names of the nodes that have a replica of a shard.
pub(crate) fn members(context: &NodeContext, shard: ShardId) -> Vec<v1::NodeId> {
    let entity = context.directory.copy.shard(shard);
    let replicas = entity.iter().flat_map(|entity| &entity.replicas);
    replicas.map(|replica| v1::NodeId { id: node_name(context, replica.node) }).collect()
}

/// Creates a vault with a caller-chosen ID. Idempotent.
pub(crate) async fn make_chosen(call: &Call, vault: VaultRef) -> Result<(), Failure> {
    // The creation request originates on this node, so it may be forwarded even if the write was.
    let call = call.as_internal();
    let chosen = Some(vault.vault);
    let create =
        CreateVault { namespace: vault.namespace, vault: chosen, retention: Retention::KEEP_ALL };
    let made = match call.destination(VaultRef::SYSTEM, Reach::Leader, 0).await? {
        Destination::Local(owner) => {
            let command = SystemCommand::CreateVault(create);
            change_directory(&call, owner, &command).await.map(|_| ())
        }
        Destination::Remote(remote) => {
            let message = v1::CreateVaultRequest {
                namespace_id: Some(vault.namespace.into()),
                vault_id: Some(vault.vault.into()),
                ..v1::CreateVaultRequest::default()
            };
            call.forward(method::CREATE_VAULT, remote, message).await.map(|_| ())
        }
    };
    match made {
        // Creation is idempotent, so an unknown outcome is retryable.
        Err(Failure::OutcomeUnknown) => {
            Err(Failure::not_ready("the creation of the vault is not confirmed"))
        }
        made => made,
    }
}

impl Api {
    pub(crate) async fn create_vault(
        &self,
        request: Request<v1::CreateVaultRequest>,
    ) -> Result<Response<v1::CreateVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let namespace = writable_namespace(message.namespace_id)?;
        let retention = retention(message.retention_policy.as_ref())?;
        let vault = chosen_vault(message.vault_id, message.slug)?;
        if !message.initial_nodes.is_empty() {
            let problem =
                "initial_nodes must be empty: a vault is placed on the nodes of its shard";
            return Err(Failure::field("initial_nodes", problem));
        }
        let replication_factor = message.replication_factor;
        let command = SystemCommand::CreateVault(CreateVault { namespace, vault, retention });
        let chosen = vault.filter(|_| message.retention_policy.is_some());
        let local = async |owner| {
            if let Some(vault) = chosen {
                check_existing_retention(&call.context, VaultRef { namespace, vault }, retention)?;
            }
            make_vault(&call, owner, &command, replication_factor).await
        };
        call.serve(method::CREATE_VAULT, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn get_vault(
        &self,
        request: Request<v1::GetVaultRequest>,
    ) -> Result<Response<v1::GetVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let local = |row: &VaultRow, _: &v1::GetVaultRequest| {
            Ok(wire_vault(&call.context, vault, row.owner, Some(row)))
        };
        let target = ReadTarget::existing(vault, Consistency::Eventual);
        call.read(method::GET_VAULT, target, message, local).await
    }

    pub(crate) async fn list_vaults(
        &self,
        request: Request<v1::ListVaultsRequest>,
    ) -> Result<Response<v1::ListVaultsResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let namespace = match message.namespace_id {
            Some(id) => Some(ids::namespace(Some(id))?),
            None => None,
        };
        let with_deleted = message.include_deleted;
        let query = Query::new("ListVaults")
            .number(namespace.map_or(u64::MAX, |id| id.0))
            .number(u64::from(with_deleted));
        let is_paged = message.page_size.is_some() || message.page_token.is_some();
        let items_max = match is_paged {
            true => reads::page_items("page_size", message.page_size.unwrap_or(0))?,
            false => PAGE_ITEMS_MAX,
        };
        let after = match message.page_token.as_deref() {
            None | Some([]) => None,
            Some(token) => {
                let cursor = self.tokens(&call.context).open_bytes(&query, token)?;
                Some(VaultRef::from_prefix(&cursor.after).ok_or(Failure::PageToken)?)
            }
        };
        // Only a paginated list can resume, so only its scan is bounded.
        let rows_max = if is_paged { PAGE_ROWS_MAX } else { usize::MAX };
        let listed = blocking(usize::MAX, || {
            let (directory, filter) =
                (&call.context.directory.copy, VaultFilter { namespace, with_deleted });
            vault_page(directory, filter, after, items_max, rows_max)
        });
        let Some(VaultPage { vaults, mut next }) = listed else {
            return list_elsewhere(&call, message).await;
        };
        if next.is_some() && !is_paged {
            let max = PAGE_ITEMS_MAX as u64;
            return Err(Failure::ResponseTooLarge { limit: "page_items_max", max });
        }
        let mut reported = blocking(usize::MAX, || wire_vaults(&call.context, &vaults))?;
        if is_paged {
            let fitting = fitting_items(&reported, call.page_bytes());
            if fitting < reported.len() {
                reported.truncate(fitting);
                next = vaults[..fitting].last().map(|last| last.vault);
            }
        }
        let next_page_token = next.map(|last| {
            let after = last.to_bytes().to_vec();
            let cursor = PageCursor { height: 0, time_seconds: 0, after };
            self.tokens(&call.context).seal_bytes(&query, &cursor)
        });
        let response = v1::ListVaultsResponse { vaults: reported, next_page_token };
        if !is_paged && response.encoded_len() > UNPAGED_RESPONSE_BYTES_MAX {
            let max = UNPAGED_RESPONSE_BYTES_MAX as u64;
            return Err(Failure::ResponseTooLarge { limit: "unpaged_bytes_max", max });
        }
        Ok(call.respond(ShardId::SYSTEM, response))
    }
}

/// Creates a vault on the leader. The vault exists once it is in the metadata, and its genesis block follows
/// immediately. If there is no time to wait for that block, the response omits it.
async fn make_vault(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
    replication_factor: u32,
) -> Result<v1::CreateVaultResponse, Failure> {
    check_replication_factor(&call.context, replication_factor)?;
    let SystemResult::VaultPlaced { vault, .. } = change_directory(call, owner, command).await?
    else {
        return Err(Failure::Internal("unexpected result type for creating a vault"));
    };
    // This node requests the block itself, even if the original request was forwarded.
    let genesis = genesis(&call.as_internal(), vault).await.ok().flatten();
    Ok(v1::CreateVaultResponse { vault_id: Some(vault.vault.into()), genesis })
}

/// Forwards the list request, because this node's metadata cache does not hold all vaults.
async fn list_elsewhere(
    call: &Call,
    message: v1::ListVaultsRequest,
) -> Result<Response<v1::ListVaultsResponse>, Failure> {
    match call.destination(VaultRef::SYSTEM, Reach::Leader, 0).await? {
        Destination::Remote(remote) => call.forward(method::LIST_VAULTS, remote, message).await,
        Destination::Local(_) => {
            Err(Failure::not_ready("the local copy of the metadata is incomplete"))
        }
    }
}

fn wire_vaults(
    context: &NodeContext,
    vaults: &[VaultEntity],
) -> Result<Vec<v1::GetVaultResponse>, Failure> {
    let mut reported = Vec::with_capacity(vaults.len());
    for entity in vaults {
        let row = match context.reader.tip(entity.vault) {
            Ok(row) => Some(row),
            Err(QueryError::UnknownVault) => None,
            Err(error) => return Err(query_failure(error)),
        };
        reported.push(wire_vault(context, entity.vault, entity.shard, row.as_ref()));
    }
    Ok(reported)
}

/// Describes a vault. Without a local row, its height, root and retention are omitted.
fn wire_vault(
    context: &NodeContext,
    vault: VaultRef,
    shard: ShardId,
    row: Option<&VaultRow>,
) -> v1::GetVaultResponse {
    let entity = match context.directory.copy.vault(vault) {
        VaultLookup::Known(entity) => Some(entity),
        VaultLookup::Absent | VaultLookup::NotCached => None,
    };
    let status = match row.map(|row| row.status) {
        _ if entity.as_ref().is_some_and(is_deleted) => v1::VaultStatus::Deleted,
        None | Some(VaultStatus::Active) => v1::VaultStatus::Active,
        Some(VaultStatus::ReadOnly) => v1::VaultStatus::ReadOnly,
        Some(VaultStatus::Restoring | VaultStatus::Recovering) => v1::VaultStatus::Restoring,
        Some(VaultStatus::Deleted | VaultStatus::Purged) => v1::VaultStatus::Deleted,
    };
    let leader = context.live_leader(shard);
    v1::GetVaultResponse {
        namespace_id: Some(vault.namespace.into()),
        vault_id: Some(vault.vault.into()),
        height: row.map_or(0, |row| row.height),
        state_root: row.map(|row| row.state_root.into()),
        nodes: members(context, shard),
        leader: leader.map(|node| v1::NodeId { id: node_name(context, node) }),
        status: status.into(),
        retention_policy: row.map(wire_retention),
    }
}

/// Returns the vault's current retention, which its shard stores. The metadata has only the initial retention.
fn wire_retention(row: &VaultRow) -> v1::BlockRetentionPolicy {
    let mode = match row.retention_blocks {
        0 => v1::BlockRetentionMode::Full,
        _ => v1::BlockRetentionMode::Compacted,
    };
    v1::BlockRetentionPolicy { mode: mode.into(), retention_blocks: row.retention_blocks }
}

pub(super) fn retention(policy: Option<&v1::BlockRetentionPolicy>) -> Result<Retention, Failure> {
    let Some(policy) = policy else { return Ok(Retention::KEEP_ALL) };
    match v1::BlockRetentionMode::try_from(policy.mode) {
        Ok(v1::BlockRetentionMode::Unspecified | v1::BlockRetentionMode::Full) => {
            match policy.retention_blocks {
                0 => Ok(Retention::KEEP_ALL),
                _ => Err(Failure::field(
                    "retention_policy.retention_blocks",
                    "retention_policy.retention_blocks must be 0 unless the mode is COMPACTED",
                )),
            }
        }
        Ok(v1::BlockRetentionMode::Compacted) if policy.retention_blocks == 0 => {
            Err(Failure::field(
                "retention_policy.retention_blocks",
                "retention_policy.retention_blocks must be at least 1 with COMPACTED",
            ))
        }
        Ok(v1::BlockRetentionMode::Compacted) => {
            Ok(Retention { mode: RetentionMode::KeepBlocks, blocks: policy.retention_blocks })
        }
        Err(_) => Err(Failure::field("retention_policy.mode", "unknown retention mode")),
    }
}

/// Errors if the vault exists and was created with a different retention, which creating it again would not change.
fn check_existing_retention(
    context: &NodeContext,
    vault: VaultRef,
    wanted: Retention,
) -> Result<(), Failure> {
    match context.directory.copy.vault(vault) {
        VaultLookup::Known(entity)
            if !is_deleted(&entity) && entity.retention_blocks != wanted.blocks =>
        {
            let problem = "retention_policy differs from that of the existing vault; use UpdateVault to change it";
            Err(Failure::field("retention_policy", problem))
        }
        _ => Ok(()),
    }
}

/// Validates the requested replication factor: it must be 0, the cluster's setting, or the voter count of the data
/// shards. Runs on the leader of `_system`.
fn check_replication_factor(context: &NodeContext, wanted: u32) -> Result<(), Failure> {
    let entity = context.reader.entity(VaultRef::SYSTEM, REPLICATION_FACTOR_KEY);
    let entity = entity.map_err(query_failure)?;
    let setting = entity.and_then(|entity| SettingEntity::decode(&entity.value).ok());
    let setting = setting.map(|setting| setting.value);
    let shards = context.directory.copy.shards();
    let data_shards = shards.iter().filter(|shard| shard.id != ShardId::SYSTEM);
    let mut replicas = data_shards.map(|shard| shard.voter_sets()[0].len() as u64);
    let wanted = u64::from(wanted);
    if wanted == 0 || setting == Some(wanted) || replicas.any(|count| count == wanted) {
        return Ok(());
    }
    let setting = setting.map_or_else(String::new, |setting| format!(" or {setting}"));
    let problem =
        format!("replication_factor must be 0{setting}: replication is configured per shard");
    Err(Failure::field("replication_factor", problem))
}

/// Returns the caller-chosen ID of a new vault, if any. Older clients set `vault_id`, newer ones `slug`.
fn chosen_vault(
    vault_id: Option<v1::VaultId>,
    slug: Option<v1::VaultId>,
) -> Result<Option<VaultId>, Failure> {
    let (field, wire) = match (vault_id, slug) {
        (Some(_), Some(_)) => {
            return Err(Failure::field(
                "slug",
                "slug and vault_id are both set; set only one of them",
            ));
        }
        (None, Some(_)) => ("slug", slug),
        (_, None) => ("vault_id", vault_id),
    };
    match wire {
        None => Ok(None),
        Some(_) => match ids::vault(wire)? {
            VaultId(0) => {
                Err(Failure::field(field, "vault 0 is reserved for the namespace's own entities"))
            }
            vault => Ok(Some(vault)),
        },
    }
}

/// Parses the ID of a namespace that the request will modify.
pub(crate) fn writable_namespace(wire: Option<v1::NamespaceId>) -> Result<NamespaceId, Failure> {
    Ok(ids::writable_vault_ref(wire, None)?.namespace)
}

/// Waits for the genesis block and returns its header; `None` if another node's response lacks it.
async fn genesis(call: &Call, vault: VaultRef) -> Result<Option<v1::BlockHeader>, Failure> {
    match call.destination(vault, Reach::Leader, 0).await? {
        Destination::Local(_) => {
            let header = call.context.reader.block_header(vault, 0);
            let (header, _) = header.map_err(query_failure)?;
            Ok(Some(wire_header(&header, &proposer_name(&call.context, &header))))
        }
        Destination::Remote(remote) => {
            let message = v1::GetBlockRequest {
                namespace_id: Some(vault.namespace.into()),
                vault_id: Some(vault.vault.into()),
                height: 0,
            };
            let block = call.forward(method::GET_BLOCK, remote, message).await?.into_inner().block;
            Ok(block.and_then(|block| block.header))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_parsed_or_rejected() {
        let policy = |mode: i32, retention_blocks| {
            retention(Some(&v1::BlockRetentionPolicy { mode, retention_blocks }))
        };
        assert_eq!(retention(None).unwrap(), Retention::KEEP_ALL);
        assert_eq!(policy(1, 0).unwrap(), Retention::KEEP_ALL);
        let kept = Retention { mode: RetentionMode::KeepBlocks, blocks: 9 };
        assert_eq!(policy(2, 9).unwrap(), kept);
        assert!(matches!(policy(2, 0), Err(Failure::Field { .. })));
        assert!(matches!(policy(7, 1), Err(Failure::Field { .. })));
    }

    #[test]
    fn chosen_vault_id_is_at_least_1() {
        let chosen = |id| chosen_vault(Some(v1::VaultId { id }), None);
        assert_eq!(chosen_vault(None, None).unwrap(), None);
        let id = Some(v1::VaultId { id: 7 });
        assert_eq!(chosen_vault(None, id).unwrap(), Some(VaultId(7)));
        assert!(matches!(chosen_vault(id, id), Err(Failure::Field { .. })));
        assert_eq!(chosen(7).unwrap(), Some(VaultId(7)));
        assert!(matches!(chosen(0), Err(Failure::Field { .. })));
        assert!(matches!(chosen(-1), Err(Failure::Field { .. })));
    }
}
