//! Proposes control-plane commands: locally if this node leads the shard, otherwise through the leader.
//!
//! Commands that would stop a replica are filtered out before they are proposed. Client transactions never take this
//! path; they go through the API, with their own deadlines and idempotency.

use std::time::Duration;

use ledger_meta_commands::{FIRST_OWNER_EPOCH, SystemCommand, SystemResult};
use ledger_router::placement::voters_of;
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::AdoptVault;
use ledger_shard_core::effects::Rejection;
use ledger_shard_core::entry::Command;
use ledger_types::{NodeId, OwnerEpoch, ShardId, VaultRef};

use super::action::{LocalCommand, PeerRequest, PeerResponse, ProposeOutcome, Request, Response};
use super::operation::{Context, Poll};
use super::view::NodeView;

/// Timeout for a command that is forwarded to another node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Encodes a metadata command for the log. The command must be valid.
pub fn system_entry(command: &SystemCommand) -> Vec<u8> {
    let body = command.encode().expect("metadata commands are validated before they are encoded");
    vault_entry(CommandKind::System, VaultRef::SYSTEM, FIRST_OWNER_EPOCH, &body)
}

/// Encodes a command on a vault for the log.
pub(super) fn vault_entry(
    kind: CommandKind,
    vault: VaultRef,
    owner_epoch: OwnerEpoch,
    body: &[u8],
) -> Vec<u8> {
    Command { kind: kind as u8, vault, owner_epoch, body }.encode()
}

/// Proposes a command to the local replica, without any check.
pub(super) fn propose(
    cx: &mut Context<'_>,
    shard: ShardId,
    command: Vec<u8>,
) -> Poll<Result<CommandResult, Rejection>> {
    match cx.request(Request::Propose { shard, command })? {
        Response::Proposed(result) => Ok(result),
        other => panic!("unexpected response to a proposal: {other:?}"),
    }
}

/// Proposes a metadata command. Must be called on the leader of `_system`.
pub(super) fn propose_system(
    cx: &mut Context<'_>,
    command: &SystemCommand,
) -> Poll<Result<SystemResult, Rejection>> {
    Ok(propose(cx, ShardId::SYSTEM, system_entry(command))?.map(|result| match result {
        CommandResult::System(result) => result,
        other => panic!("unexpected result of a metadata command: {other:?}"),
    }))
}

/// Like [`propose_system`], but a rejection by the state machine is an error too.
pub(super) fn update_metadata(
    cx: &mut Context<'_>,
    command: &SystemCommand,
) -> Poll<Result<SystemResult, String>> {
    Ok(match propose_system(cx, command)? {
        Ok(SystemResult::Rejected(rejection)) => Err(format!("rejected by _system: {rejection}")),
        Ok(result) => Ok(result),
        Err(rejection) => Err(format!("failed to propose to _system: {rejection:?}")),
    })
}

/// Proposes a metadata command from any node. The leader admits only the commands in [`super::admission`].
pub(super) fn report_to_system(
    cx: &mut Context<'_>,
    command: &SystemCommand,
) -> Poll<Result<(), String>> {
    Ok(match propose_anywhere(cx, ShardId::SYSTEM, &system_entry(command))? {
        ProposeOutcome::Applied => Ok(()),
        outcome => Err(format!("failed to report to _system: {outcome:?}")),
    })
}

/// Proposes a command on the presumed leader of the shard. A node without a replica of the shard may not know its
/// leader, and then tries each voter in turn.
pub(super) fn propose_anywhere(
    cx: &mut Context<'_>,
    shard: ShardId,
    command: &[u8],
) -> Poll<ProposeOutcome> {
    if let Some(leader) = cx.read(|node| node.leader_hint(shard)) {
        return propose_at(cx, leader, shard, command);
    }
    if cx.read(|node| node.status(shard).is_some()) {
        // The next attempt finds the leader that the shard elects.
        cx.send(LocalCommand::Wake(shard));
        return Ok(ProposeOutcome::NotLeader);
    }
    let entity = cx.read(|node| node.directory().shard(shard));
    for voter in entity.iter().flat_map(|entity| voters_of(entity)) {
        match propose_at(cx, voter.node, shard, command)? {
            ProposeOutcome::NotLeader => {}
            outcome => return Ok(outcome),
        }
    }
    Ok(ProposeOutcome::NotLeader)
}

fn propose_at(
    cx: &mut Context<'_>,
    node: NodeId,
    shard: ShardId,
    command: &[u8],
) -> Poll<ProposeOutcome> {
    if node == cx.read(|local| local.id()) {
        return propose_locally(cx, shard, command);
    }
    let request = PeerRequest::Propose { shard, command: command.to_vec() };
    let outcome = match cx.request(Request::Peer { node, request, timeout: FORWARD_TIMEOUT })? {
        Response::Peer(Ok(PeerResponse::Proposed(outcome))) => outcome,
        _ => ProposeOutcome::NotLeader,
    };
    if outcome == ProposeOutcome::NotLeader {
        // Drop the hint, so that the next attempt tries another node: the leader may have died while its shard was
        // hibernated. A node without a replica never learns of a new leader, and would otherwise retry the same one
        // forever.
        cx.send(LocalCommand::SuspectLeader { shard, node });
    }
    Ok(outcome)
}

/// Proposes a command to the local replica, unless applying it would stop the replica.
pub(super) fn propose_locally(
    cx: &mut Context<'_>,
    shard: ShardId,
    command: &[u8],
) -> Poll<ProposeOutcome> {
    if let Ok(command) = Command::decode(command) {
        if cx.read(|node| seals_corrupt_vault(node, shard, &command)) {
            return Ok(ProposeOutcome::Rejected);
        }
        if cx.read(|node| would_stop(node, shard, &command)) {
            return Ok(ProposeOutcome::Retry);
        }
    }
    Ok(outcome(propose(cx, shard, command.to_vec())?))
}

/// True if the command seals a vault that is corrupt locally, unless another node leads the shard. Applying it would
/// stop this replica, which may be the last one or share the corruption with all others.
fn seals_corrupt_vault(node: &dyn NodeView, shard: ShardId, command: &Command<'_>) -> bool {
    if command.kind != CommandKind::SealVault as u8 {
        return false;
    }
    let leader = node.status(shard).and_then(|status| status.leader);
    leader.is_none_or(|leader| leader == node.id()) && node.is_corrupt(shard, command.vault)
}

/// True if the command would stop every replica of the shard, or its only remaining one.
fn would_stop(node: &dyn NodeView, shard: ShardId, command: &Command<'_>) -> bool {
    let is_adoption = command.kind == CommandKind::AdoptVault as u8;
    is_adoption && !is_adoptable(node, shard, command)
        || node.is_beyond_repair(shard, command.vault)
}

/// True if the shard can adopt the vault in its local state.
fn is_adoptable(node: &dyn NodeView, shard: ShardId, command: &Command<'_>) -> bool {
    let Ok(AdoptVault { released, .. }) = AdoptVault::decode(command.body) else { return false };
    node.tip(command.vault).is_ok_and(|row| {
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
