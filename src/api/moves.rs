//! `VaultMoveService`: moves vaults between shards, and creates or removes shards on the same nodes.
//!
//! The handlers only validate and start a move. The leader of `_system` drives the ownership transfer in the
//! background.

mod relocation;

use std::time::Duration;

use ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_meta::commands::{BeginVaultMove, CloseShard, CreateSibling};
use ledger_meta::commands::{SystemCommand, SystemRejection, SystemResult};
use ledger_meta::controllers::vault_move::{self, MoveError, MoveOutcome};
use ledger_meta::planner::PlanBlocker;
use ledger_proto::convert::ids;
use ledger_proto::v1::vault_move_service_server::VaultMoveService;
use ledger_proto::{method, v1};
use ledger_router::VaultLookup;
use ledger_types::{OwnerEpoch, ShardId, VaultRef};
use tonic::{Request, Response, Status};

use super::reads::read::blocking;
use super::service::Api;
use crate::cluster::commands::propose_system;
use crate::error::Failure;
use crate::routing::Call;

/// Default limit on the expected pause of a vault move.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a request waits for its vault move to finish.
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);
const PAGE_VAULTS: usize = 1000;

#[tonic::async_trait]
impl VaultMoveService for Api {
    async fn move_vaults(
        &self,
        request: Request<v1::MoveVaultsRequest>,
    ) -> Result<Response<v1::MoveVaultsResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let wanted = MoveRequest::try_from(&message)?;
        let local = |_| wanted.execute(&call);
        Ok(call.serve(method::MOVE_VAULTS, VaultRef::SYSTEM, message, local).await?)
    }

    async fn list_shard_vaults(
        &self,
        request: Request<v1::ListShardVaultsRequest>,
    ) -> Result<Response<v1::ListShardVaultsResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let shard = named_shard(message.shard_id)?;
        let after = message.after.as_ref().map(vault_of).transpose()?;
        let local = |_| {
            let page = blocking(usize::MAX, || vaults_of(&call, shard, after));
            std::future::ready(page)
        };
        Ok(call.serve(method::LIST_SHARD_VAULTS, VaultRef::SYSTEM, message, local).await?)
    }

    async fn create_sibling_shard(
        &self,
        request: Request<v1::CreateSiblingShardRequest>,
    ) -> Result<Response<v1::CreateSiblingShardResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let command = CreateSibling { shard: named_shard(message.shard_id)? };
        let local = async |_| {
            let (shard_id, blocker) = match change(&call, &SystemCommand::CreateSibling(command))
                .await?
            {
                Ok(SystemResult::SiblingReady { shard, .. }) => {
                    (Some(wire_shard(shard)), String::new())
                }
                Ok(_) => {
                    return Err(Failure::Internal("unexpected result type for creating a shard"));
                }
                Err(blocker) => (None, blocker),
            };
            Ok(v1::CreateSiblingShardResponse { shard_id, obstacle: blocker })
        };
        Ok(call.serve(method::CREATE_SIBLING_SHARD, VaultRef::SYSTEM, message, local).await?)
    }

    async fn remove_shard(
        &self,
        request: Request<v1::RemoveShardRequest>,
    ) -> Result<Response<v1::RemoveShardResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let command = CloseShard { shard: named_shard(message.shard_id)? };
        let local = async |_| {
            let blocker = close(&call, &SystemCommand::CloseShard(command)).await?;
            Ok(v1::RemoveShardResponse { obstacle: blocker })
        };
        Ok(call.serve(method::REMOVE_SHARD, VaultRef::SYSTEM, message, local).await?)
    }
}

struct MoveRequest {
    vaults: Vec<VaultRef>,
    shard: ShardId,
    dry_run: bool,
    pause_max: Duration,
}

impl TryFrom<&v1::MoveVaultsRequest> for MoveRequest {
    type Error = Failure;

    fn try_from(message: &v1::MoveVaultsRequest) -> Result<MoveRequest, Failure> {
        if !(1..=VAULTS_PER_MOVE_MAX).contains(&message.vaults.len()) {
            let problem = format!("vaults must have 1 to {VAULTS_PER_MOVE_MAX} items");
            return Err(Failure::field("vaults", problem));
        }
        let vaults = message.vaults.iter().map(vault_of).collect::<Result<Vec<_>, Failure>>();
        let mut vaults = vaults?;
        vaults.sort_unstable();
        vaults.dedup();
        let pause_max = message.pause_max_ms.map(|ms| Duration::from_millis(ms.into()));
        Ok(MoveRequest {
            vaults,
            shard: named_shard(message.shard_id)?,
            dry_run: message.dry_run,
            pause_max: pause_max.unwrap_or(PAUSE_MAX),
        })
    }
}

/// The current location of a request's vaults.
struct MoveCandidates {
    /// The shard of the vaults that are not on the target yet, if any.
    source: Option<ShardId>,
    vaults: Vec<VaultRef>,
    /// The owner epoch of the first vault of the request.
    first_epoch: OwnerEpoch,
}

impl MoveRequest {
    fn locate(&self, call: &Call) -> Result<MoveCandidates, Failure> {
        let mut located =
            MoveCandidates { source: None, vaults: Vec::new(), first_epoch: OwnerEpoch(0) };
        for &vault in &self.vaults {
            let VaultLookup::Known(entity) = call.context.directory.copy.vault(vault) else {
                return Err(Failure::UnknownVault(vault));
            };
            if vault == self.vaults[0] {
                located.first_epoch = entity.owner_epoch;
            }
            // An earlier attempt may already have moved this vault.
            if entity.shard == self.shard {
                continue;
            }
            if located.source.is_some_and(|source| source != entity.shard) {
                return Err(Failure::field("vaults", "all vaults must belong to one shard"));
            }
            located.source = Some(entity.shard);
            located.vaults.push(vault);
        }
        Ok(located)
    }

    /// Executes the request on the leader of `_system`.
    async fn execute(&self, call: &Call) -> Result<v1::MoveVaultsResponse, Failure> {
        let located = self.locate(call)?;
        if let Some(response) = relocation::follow(call, self, &located).await? {
            return Ok(response);
        }
        let MoveCandidates { source, vaults, first_epoch } = located;
        let Some(source) = source else {
            return Ok(move_response(self.shard, first_epoch, Duration::ZERO, String::new()));
        };
        if relocation::is_needed(call, source, self.shard) {
            return relocation::begin(call, self, source, vaults, first_epoch).await;
        }
        let (target, pause_max, control) = (self.shard, self.pause_max, &call.context.control);
        let begin = BeginVaultMove { source, target, vaults };
        let time_max = call.deadline.check()?.min(MOVE_TIMEOUT);
        let moved = match self.dry_run {
            true => control
                .execute(move |cx| vault_move::rehearse(cx, &begin, pause_max))
                .await
                .map(|duration| MoveOutcome { owner: source, owner_epoch: first_epoch, duration }),
            false => {
                control
                    .execute(move |cx| vault_move::move_vaults(cx, &begin, pause_max, time_max))
                    .await
            }
        };
        match moved {
            Ok(MoveOutcome { owner, owner_epoch, duration }) => {
                let blocker = match self.dry_run || owner == target {
                    true => String::new(),
                    false => {
                        "a node did not confirm in time; see the log of the _system leader for its name"
                            .to_owned()
                    }
                };
                Ok(move_response(owner, owner_epoch, duration, blocker))
            }
            Err(error) => rejected(call, error, source, first_epoch),
        }
    }
}

/// Builds the response for a move that changed nothing or whose outcome is unknown.
fn rejected(
    call: &Call,
    error: MoveError,
    owner: ShardId,
    owner_epoch: OwnerEpoch,
) -> Result<v1::MoveVaultsResponse, Failure> {
    match error {
        MoveError::Unfinished => Err(Failure::OutcomeUnknown),
        MoveError::Directory(rejection) => Err(call.rejected(ShardId::SYSTEM, rejection)),
        MoveError::Read(error) => Err(Failure::Store(error.to_string())),
        MoveError::Rejected(rejection) => {
            Ok(move_response(owner, owner_epoch, Duration::ZERO, describe_rejection(rejection)?))
        }
        error => Ok(move_response(owner, owner_epoch, Duration::ZERO, error.to_string())),
    }
}

fn move_response(
    shard: ShardId,
    owner_epoch: OwnerEpoch,
    duration: Duration,
    blocker: String,
) -> v1::MoveVaultsResponse {
    let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let shard_id = Some(wire_shard(shard));
    let (owner_epoch, steps) = (owner_epoch.0, Vec::new());
    v1::MoveVaultsResponse { shard_id, owner_epoch, duration_ms, obstacle: blocker, steps }
}

/// A page of a shard's vaults. Only a node with a replica of `_system` knows all of them.
fn vaults_of(
    call: &Call,
    shard: ShardId,
    after: Option<VaultRef>,
) -> Result<v1::ListShardVaultsResponse, Failure> {
    let directory = &call.context.directory.copy;
    let (mut after, mut vaults) = (after, Vec::new());
    loop {
        call.deadline.check()?;
        let page = directory.vaults(after, None, PAGE_VAULTS);
        let page =
            page.ok_or_else(|| Failure::not_ready("the local copy of the metadata is incomplete"))?;
        let Some(last) = page.last() else {
            return Ok(v1::ListShardVaultsResponse { vaults, is_last: true });
        };
        after = Some(last.vault);
        for entity in page.iter().filter(|entity| entity.shard == shard) {
            vaults.push(v1::VaultName {
                namespace_id: Some(entity.vault.namespace.into()),
                vault_id: Some(entity.vault.vault.into()),
            });
            if vaults.len() == PAGE_VAULTS {
                return Ok(v1::ListShardVaultsResponse { vaults, is_last: false });
            }
        }
    }
}

/// Formats a rejection as text. An unknown shard is returned as an error instead, so that clients can tell that a retry
/// is useless.
fn describe_rejection(rejection: SystemRejection) -> Result<String, Failure> {
    match rejection {
        SystemRejection::UnknownShard { shard } => Err(PlanBlocker::UnknownShard { shard }.into()),
        rejection => Ok(rejection.to_string()),
    }
}

/// Proposes a metadata change on the leader. The inner error describes a rejection.
async fn change(
    call: &Call,
    command: &SystemCommand,
) -> Result<Result<SystemResult, String>, Failure> {
    match propose_system(&call.context.signing.access.shards, command).await {
        Ok(SystemResult::Rejected(rejection)) => Ok(Err(describe_rejection(rejection)?)),
        Ok(result) => Ok(Ok(result)),
        Err(rejection) => Err(call.rejected(ShardId::SYSTEM, rejection)),
    }
}

/// Repeats a shard removal command until it has scanned all vaults. Returns the rejection, or an empty string on
/// success.
async fn close(call: &Call, command: &SystemCommand) -> Result<String, Failure> {
    loop {
        let changed = change(call, command).await?;
        if !matches!(changed, Ok(SystemResult::ShardClosing { .. })) {
            return Ok(changed.err().unwrap_or_default());
        }
        call.deadline.check()?;
    }
}

fn vault_of(name: &v1::VaultName) -> Result<VaultRef, Failure> {
    Ok(ids::writable_vault_ref(name.namespace_id, name.vault_id)?)
}

fn named_shard(wire: Option<v1::ShardId>) -> Result<ShardId, Failure> {
    ids::data_shard(wire)?.ok_or_else(|| Failure::field("shard_id", "shard_id is missing"))
}

fn wire_shard(shard: ShardId) -> v1::ShardId {
    // Shard IDs are only allocated up to this limit.
    v1::ShardId { id: u32::try_from(shard.0).unwrap_or(u32::MAX) }
}
