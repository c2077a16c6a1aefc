//! Admission of the commands that peers forward to a shard's leader.
//!
//! Only commands that the cluster metadata is waiting for are admitted. What a command claims about other nodes is
//! confirmed with those nodes first.

use ledger_meta_commands::vault_move::{
    MovingVault, VaultMoveDecision, VaultMoveEntity, vault_move_key,
};
use ledger_meta_commands::{FIRST_OWNER_EPOCH, FinishChange, SystemCommand};
use ledger_proof::system_entity::{SystemEntity as _, VaultState};
use ledger_router::Directory;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::AdoptVault;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_shard_core::entry::Command;
use ledger_types::{NodeId, ShardId, StoreId, VaultRef};

use super::action::{ProposeOutcome, Request};
use super::bundle_link::check_link;
use super::metadata::{confirm_cached, load_vault};
use super::operation::{Context, Poll};
use super::propose::propose_locally;
use super::view::NodeView;
use super::{probe, quorum_recovery};

/// Proposes a peer's command if it is due and confirmed. Otherwise the peer may retry, because the local metadata may
/// just be stale.
pub(super) fn admit(
    cx: &mut Context<'_>,
    sender: Option<StoreId>,
    shard: ShardId,
    command: &[u8],
) -> Poll<ProposeOutcome> {
    let Ok(decoded) = Command::decode(command) else { return Ok(ProposeOutcome::Retry) };
    load_vault(cx, decoded.vault)?;
    if !cx.read(|node| is_due(node, sender, shard, &decoded)) {
        // A vault that was looked up on a lagging replica of `_system` may have missed a change that the cache has
        // already passed, and no later update would correct it. If this lookup fails, the peer's retry repeats it.
        let is_partial = cx.read(|node| !node.directory().holds_all_vaults());
        if is_partial && decoded.vault != VaultRef::SYSTEM {
            let _ = cx.execute(Request::LookupVault(decoded.vault))?;
        }
        return Ok(ProposeOutcome::Retry);
    }
    propose_if_confirmed(cx, shard, command)
}

/// The second half of admission: proposes a command that is due, once its claims are confirmed.
pub fn propose_if_confirmed(
    cx: &mut Context<'_>,
    shard: ShardId,
    command: &[u8],
) -> Poll<ProposeOutcome> {
    match Command::decode(command) {
        Ok(decoded) if is_confirmed(cx, shard, &decoded)? => propose_locally(cx, shard, command),
        _ => Ok(ProposeOutcome::Retry),
    }
}

/// Accepts only commands that the cluster metadata is waiting for, from a known node, and well-formed: a malformed one
/// would stop every replica.
fn is_due(
    node: &dyn NodeView,
    sender: Option<StoreId>,
    shard: ShardId,
    command: &Command<'_>,
) -> bool {
    let Some(sender) = node.member(sender) else { return false };
    // The vault's state, if the metadata assigns it to this shard at the command's owner epoch.
    let state = node
        .cached_vault(command.vault)
        .filter(|entity| (entity.shard, entity.owner_epoch) == (shard, command.owner_epoch))
        .map(|entity| entity.state);
    if command.kind == CommandKind::InitVault as u8 {
        return InitVault::decode(command.body).is_ok() && state == Some(VaultState::Creating);
    }
    if command.kind == CommandKind::SealVault as u8 {
        return SealVault::decode(command.body).is_ok() && state == Some(VaultState::Deleting);
    }
    if command.kind == CommandKind::ReleaseVault as u8 {
        return ReleaseVault::decode(command.body).is_ok() && state.is_some();
    }
    if command.kind == CommandKind::AdoptVault as u8 {
        return AdoptVault::decode(command.body).is_ok() && state.is_some();
    }
    command.kind == CommandKind::System as u8
        && shard == ShardId::SYSTEM
        && (command.vault, command.owner_epoch) == (VaultRef::SYSTEM, FIRST_OWNER_EPOCH)
        && SystemCommand::decode(command.body).is_ok_and(|one| is_report_due(node, sender.id, &one))
}

/// True if the sender may propose this metadata command now.
fn is_report_due(node: &dyn NodeView, sender: NodeId, command: &SystemCommand) -> bool {
    let directory = node.directory();
    match command {
        SystemCommand::FinishChange(finish) => is_finish_due(directory, sender, finish),
        SystemCommand::StoreBundleLink(link) => {
            directory.shard(ShardId::SYSTEM).is_some_and(|system| system.is_changing())
                && check_link(node, link.sequence, &link.link).is_ok()
        }
        SystemCommand::RemoveTombstones(removed) => removed.node == sender,
        SystemCommand::ReopenVaults(reopen) => {
            let shard = directory.shard(reopen.shard);
            node.recovery(reopen.shard).is_some()
                && shard.is_some_and(|shard| shard.replica_on(sender).is_some())
        }
        _ => false,
    }
}

/// True if this finishes the change in progress, and the sender has a replica of the shard.
fn is_finish_due(directory: &Directory, sender: NodeId, finish: &FinishChange) -> bool {
    let Some(shard) = directory.shard(finish.shard) else { return false };
    shard.epoch == finish.epoch && shard.is_changing() && shard.replica_on(sender).is_some()
}

/// True if the affected nodes confirm the command's claims, or `_system` confirms that the command is due. Any peer can
/// send a command, and commands cause replicas to be deleted.
fn is_confirmed(cx: &mut Context<'_>, shard: ShardId, command: &Command<'_>) -> Poll<bool> {
    if command.kind == CommandKind::ReleaseVault as u8 {
        return is_release_recorded(cx, shard, command);
    }
    if command.kind != CommandKind::System as u8 {
        return Ok(true);
    }
    match SystemCommand::decode(command.body) {
        Ok(SystemCommand::FinishChange(finish)) => {
            match cx.read(|node| node.directory().shard(finish.shard)) {
                Some(entity) => probe::is_change_done(cx, &entity),
                None => Ok(false),
            }
        }
        Ok(SystemCommand::RemoveTombstones(removed)) => {
            probe::are_gone(cx, removed.node, &removed.replicas)
        }
        Ok(SystemCommand::ReopenVaults(reopen)) => quorum_recovery::is_confirmed(cx, &reopen),
        decoded => Ok(decoded.is_ok()),
    }
}

/// True if `_system` has recorded that the shard must release the vault. A vault that is released outside a move, or
/// after the move's decision, would never be adopted.
fn is_release_recorded(cx: &mut Context<'_>, shard: ShardId, command: &Command<'_>) -> Poll<bool> {
    let Some(bytes) = cx.read(|node| node.directory().vault_move(shard)) else { return Ok(false) };
    Ok(VaultMoveEntity::decode(&bytes).is_ok_and(|record| is_to_release(&record, command))
        && confirm_cached(cx, vault_move_key(shard), bytes)?)
}

/// True if the move is undecided and includes the vault at this owner epoch.
fn is_to_release(record: &VaultMoveEntity, command: &Command<'_>) -> bool {
    let (vault, owner_epoch) = (command.vault, command.owner_epoch);
    record.decision == VaultMoveDecision::Open
        && record.vaults.contains(&MovingVault { vault, owner_epoch })
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::time::Duration;

    use ledger_proof::system_entity::{ShardEntity, ShardReplica, shard_key};
    use ledger_router::{EntityChange, VaultScope};
    use ledger_types::{OwnerEpoch, ReplicaId};

    use super::*;
    use crate::controllers::propose::vault_entry;
    use crate::controllers::test_node::{TestNode, vault_entity};
    use crate::controllers::{Action, Operation};

    #[test]
    fn rejected_command_refreshes_the_cached_vault() {
        let (node, vault) = (TestNode::new(), VaultRef::new(1, 1));
        node.directory().forget_vaults(NonZeroUsize::MIN);
        node.directory().learn_vault(0, vault_entity(vault, 1, 1));
        let body = AdoptVault { released: None, log_epoch: 0 }.encode();
        let command = vault_entry(CommandKind::AdoptVault, vault, OwnerEpoch(2), &body);
        let mut operation = Operation::new(move |cx| admit(cx, None, ShardId(2), &command));
        let (actions, _) = operation.step(&node, Duration::ZERO);
        let is_lookup = matches!(actions[..], [Action::Request(_, Request::LookupVault(_))]);
        assert!(is_lookup, "{actions:?}");
    }

    #[test]
    fn finish_change_requires_shard_member_and_current_epoch() {
        let replica = |node: u64, in_old_set, in_new_set| ShardReplica {
            in_old_set,
            in_new_set,
            ..ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000 + node))
        };
        let shard = |id, epoch, replicas| {
            let entity = ShardEntity { id: ShardId(id), epoch, replicas };
            EntityChange { key: shard_key(entity.id), value: Some(entity.encode()) }
        };
        let changing =
            vec![replica(1, true, true), replica(2, true, false), replica(3, false, true)];
        let settled = vec![replica(1, false, true), replica(2, false, true)];
        let directory = Directory::new(VaultScope::All);
        let entities = [shard(1, 7, changing), shard(2, 1, settled)];
        assert_eq!(directory.replace(1, &entities), Ok(true));
        let is_due = |sender, shard, epoch| {
            let finish = FinishChange { shard: ShardId(shard), epoch };
            is_finish_due(&directory, NodeId(sender), &finish)
        };
        assert!(is_due(1, 1, 7));
        assert!(is_due(3, 1, 7));
        assert!(!is_due(4, 1, 7), "a node without a replica");
        assert!(!is_due(1, 1, 6), "an older entity");
        assert!(!is_due(1, 2, 1), "nothing is changing there");
        assert!(!is_due(1, 3, 7), "no such shard");
    }

    #[test]
    fn release_requires_vault_of_undecided_move() {
        let moving = |number, epoch| MovingVault {
            vault: VaultRef::new(1, number),
            owner_epoch: OwnerEpoch(epoch),
        };
        let record = |decision| VaultMoveEntity {
            id: 1,
            source: ShardId(1),
            target: ShardId(2),
            vaults: vec![moving(1, 4), moving(3, 1)],
            decision,
        };
        let may = |record: &VaultMoveEntity, MovingVault { vault, owner_epoch }| {
            let kind = CommandKind::ReleaseVault as u8;
            is_to_release(record, &Command { kind, vault, owner_epoch, body: &[] })
        };
        let open = record(VaultMoveDecision::Open);
        assert!(may(&open, moving(1, 4)) && may(&open, moving(3, 1)));
        assert!(!may(&open, moving(2, 4)), "nobody would adopt it");
        assert!(!may(&open, moving(1, 5)));
        assert!(!may(&record(VaultMoveDecision::Source), moving(1, 4)), "its shard keeps it");
    }
}
