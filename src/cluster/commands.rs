//! Proposes control-plane commands: locally if this node leads the shard, otherwise through the leader's `Commands`
//! service.
//!
//! Commands that would stop a replica are filtered out before they are proposed. Client transactions never take this
//! path; they go through the API, with their own deadlines and idempotency.

use std::time::Duration;

use ledger_meta::commands::{FIRST_OWNER_EPOCH, SystemCommand, SystemResult};
use ledger_proto::internal::commands_client::CommandsClient;
use ledger_proto::internal::{ProposeOutcome, ProposeRequest};
use ledger_router::placement::voters_of;
use ledger_shard::{AdoptVault, Command, CommandKind, CommandResult, Rejection, ShardHandle};
use ledger_types::limits::REQUEST_BYTES_MAX;
use ledger_types::{NodeId, ShardId, VaultRef};
use tokio::task::block_in_place;
use tonic::Request;

use super::ClusterAccess;
use super::quorum_recovery::is_beyond_repair;
use crate::shards::propose_own;

/// Timeout for a command that is forwarded to another node.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(5);

/// Encodes a metadata command as a log entry.
pub fn system_entry(command: &SystemCommand) -> Vec<u8> {
    let body = command.encode().expect("metadata commands are validated before they are encoded");
    let kind = CommandKind::System as u8;
    let (vault, owner_epoch) = (VaultRef::SYSTEM, FIRST_OWNER_EPOCH);
    Command { kind, vault, owner_epoch, body: &body }.encode()
}

/// Proposes a metadata command on the leader of the metadata shard.
pub async fn propose_system(
    shards: &ShardHandle,
    command: &SystemCommand,
) -> Result<SystemResult, Rejection> {
    match propose_own(shards, ShardId::SYSTEM, system_entry(command)).await? {
        CommandResult::System(result) => Ok(result),
        other => panic!("unexpected result of a metadata command: {other:?}"),
    }
}

/// Proposes a command on the presumed leader of the shard. A node without a replica of the shard may not know its
/// leader, and then tries each voter in turn. The outcome says whether to retry.
pub async fn propose_anywhere(
    access: &ClusterAccess,
    shard: ShardId,
    command: Vec<u8>,
) -> ProposeOutcome {
    if let Some(leader) = access.leaders.leader(shard) {
        return propose_at(access, leader, shard, command).await;
    }
    if access.shards.status(shard).is_some() {
        // The next attempt finds the leader that the shard elects.
        access.shards.wake(shard);
        return ProposeOutcome::NotLeader;
    }
    let entity = access.directory.copy.shard(shard);
    for voter in entity.iter().flat_map(|entity| voters_of(entity)) {
        match propose_at(access, voter.node, shard, command.clone()).await {
            ProposeOutcome::NotLeader => {}
            outcome => return outcome,
        }
    }
    ProposeOutcome::NotLeader
}

async fn propose_at(
    access: &ClusterAccess,
    node: NodeId,
    shard: ShardId,
    command: Vec<u8>,
) -> ProposeOutcome {
    if node == access.identity.node {
        return propose_locally(access, shard, command).await;
    }
    let Some(channel) = access.channel_to(node) else { return ProposeOutcome::NotLeader };
    let mut client = CommandsClient::new(channel).max_encoding_message_size(2 * REQUEST_BYTES_MAX);
    let cluster_id = access.identity.cluster.0.to_vec();
    let store_id = access.identity.store.0.to_vec();
    let mut request =
        Request::new(ProposeRequest { cluster_id, group: shard.0, command, store_id });
    request.set_timeout(COMMAND_TIME_MAX);
    let response = client.propose(request).await;
    let outcome =
        response.map_or(ProposeOutcome::NotLeader, |response| response.into_inner().outcome());
    if outcome == ProposeOutcome::NotLeader {
        // Drop the hint, so that the next attempt tries another node: the leader may have died while its shard was
        // hibernated. A node without a replica never learns of a new leader, and would otherwise retry the same one
        // forever.
        access.leaders.suspect(shard, node);
    }
    outcome
}

/// Proposes a command on this node.
pub(super) async fn propose_locally(
    access: &ClusterAccess,
    shard: ShardId,
    command: Vec<u8>,
) -> ProposeOutcome {
    if let Ok(command) = Command::decode(&command) {
        if seals_corrupt_vault(access, shard, &command) {
            return ProposeOutcome::Rejected;
        }
        if would_stop(access, shard, &command) {
            return ProposeOutcome::Retry;
        }
    }
    outcome(propose_own(&access.shards, shard, command).await)
}

/// True if the command seals a vault that is corrupt locally, unless another node leads the shard. Applying it would
/// stop this replica, which may be the last one or share the corruption with all others.
fn seals_corrupt_vault(access: &ClusterAccess, shard: ShardId, command: &Command<'_>) -> bool {
    if command.kind != CommandKind::SealVault as u8 {
        return false;
    }
    let leader = access.shards.leader(shard).and_then(|(_, _, leader)| leader);
    let is_led_elsewhere = leader.is_some_and(|leader| leader != access.identity.node);
    !is_led_elsewhere && block_in_place(|| access.reader.is_corrupt(shard, command.vault))
}

/// True if the command would stop every replica of the shard, or its only remaining one.
fn would_stop(access: &ClusterAccess, shard: ShardId, command: &Command<'_>) -> bool {
    let is_adoption = command.kind == CommandKind::AdoptVault as u8;
    is_adoption && !is_adoptable(access, shard, command)
        || is_beyond_repair(access, shard, command.vault)
}

/// True if the shard can adopt the vault in its local state.
fn is_adoptable(access: &ClusterAccess, shard: ShardId, command: &Command<'_>) -> bool {
    let Ok(AdoptVault { released, .. }) = AdoptVault::decode(command.body) else { return false };
    access.reader.tip(command.vault).is_ok_and(|row| {
        let fits = match released {
            None => row.owner == shard,
            Some(tip) => {
                row.is_released && (row.height, row.block_hash) == (tip.height, tip.block_hash)
            }
        };
        fits || row.owner_epoch >= command.owner_epoch
    })
}

fn outcome(result: Result<CommandResult, Rejection>) -> ProposeOutcome {
    match result {
        Ok(CommandResult::WrongShard { .. } | CommandResult::UnknownVault) => {
            ProposeOutcome::WrongShard
        }
        Ok(CommandResult::System(SystemResult::Rejected(_))) => ProposeOutcome::Rejected,
        Ok(_) => ProposeOutcome::Applied,
        Err(Rejection::NotLeader(_) | Rejection::NoReplica) => ProposeOutcome::NotLeader,
        Err(Rejection::Malformed | Rejection::FeatureLevelTooLow) => ProposeOutcome::Rejected,
        Err(
            Rejection::Busy | Rejection::DiskFull | Rejection::Expired | Rejection::OutcomeUnknown,
        ) => ProposeOutcome::Retry,
    }
}
