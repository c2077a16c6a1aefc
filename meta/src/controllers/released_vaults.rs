//! Garbage collection of the local rows of vaults that have moved to other nodes.
//!
//! A vault changes shards in place. If the new shard leaves this node before it has adopted the vault locally, no
//! replica owns the rows any more. They are deleted after a grace period, once the vault can no longer be adopted
//! locally and a quorum of `_system` has confirmed its new location.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{ShardEntity, VaultEntity, shard_key, vault_key};
use ledger_shard_core::destruction::ReleasedVault;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{NodeId, VaultRef};
use tracing::info;

use super::action::LocalCommand;
use super::metadata::{confirm, load_vault};
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};

/// Interval between checks of the released vaults.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The grace period, in intervals. A replica of the vault's new shard may still be added to this node.
const GRACE_CHECKS: usize = 2;

/// A vault that has left this node: its local row, and the cached entities of the vault and its shard.
type Departed = (VaultRow, VaultEntity, Arc<ShardEntity>);

/// Finds the released vaults, and deletes those that are on other nodes at every check of the grace period.
pub(super) fn reconcile(cx: &mut Context<'_>) -> Poll<Outcome> {
    cx.sleep(CHECK_INTERVAL)?;
    let vaults: Arc<[VaultRef]> = try_ok!(cx.read(|node| {
        node.released_rows().map(|rows| rows.into_iter().map(|(vault, _)| vault).collect())
    }));
    let mut departed = cx.scope(|cx| find_departed(cx, vaults.iter().copied()))?;
    for _ in 0..GRACE_CHECKS {
        if departed.is_empty() {
            break;
        }
        cx.sleep(CHECK_INTERVAL)?;
        departed = cx.scope(|cx| find_departed(cx, departed.iter().map(|one| one.1.vault)))?;
    }
    for vault in departed.iter() {
        cx.scope(|cx| delete(cx, vault))?;
    }
    Ok(Ok(Requeue::Now))
}

/// Returns the vaults that can no longer be adopted locally.
fn find_departed(
    cx: &mut Context<'_>,
    vaults: impl Iterator<Item = VaultRef>,
) -> Poll<Arc<[Departed]>> {
    let mut departed = Vec::new();
    for vault in vaults {
        load_vault(cx, vault)?;
        departed.extend(cx.read(|node| {
            let (row, entity) = (node.tip(vault).ok()?, node.cached_vault(vault)?);
            let shard = node.directory().shard(entity.shard)?;
            // After an aborted move, a removed replica of the source shard may still adopt the vault again.
            let may_return = entity.shard == row.owner && !node.is_gone(row.owner);
            let has_left = !may_return && is_elsewhere(node.id(), &row, &entity, &shard);
            has_left.then_some((row, entity, shard))
        }));
    }
    Ok(departed.into())
}

fn delete(cx: &mut Context<'_>, (row, entity, owner): &Departed) -> Poll<()> {
    let vault = entity.vault;
    if confirm(cx, vault_key(vault), entity)? && confirm(cx, shard_key(owner.id), &**owner)? {
        info!(%vault, from = row.owner.0, to = owner.id.0, "deleting local data of moved vault");
        let (shard, owner_epoch) = (row.owner, row.owner_epoch);
        cx.send(LocalCommand::DeleteReleased(ReleasedVault { vault, shard, owner_epoch }));
    }
    Ok(())
}

/// True if the vault has a higher owner epoch than its row records, and the owning shard has no replica on the node.
fn is_elsewhere(node: NodeId, row: &VaultRow, entity: &VaultEntity, shard: &ShardEntity) -> bool {
    row.is_released
        && entity.owner_epoch > row.owner_epoch
        && shard.id == entity.shard
        && shard.replica_on(node).is_none()
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{ShardReplica, SystemEntity as _};
    use ledger_types::{NamespaceId, ReplicaId, ShardId, VaultId};

    use super::*;
    use crate::controllers::action::{Action, Response};
    use crate::controllers::operation::Operation;
    use crate::controllers::test_node::{TestNode, vault_entity, vault_row};

    const VAULT: VaultRef = VaultRef { namespace: NamespaceId(1), vault: VaultId(2) };

    #[test]
    fn vault_is_elsewhere_once_later_owner_has_no_local_replica() {
        let row = vault_row(1, 4);
        let released = VaultRow { is_released: true, ..row.clone() };
        let is_elsewhere = |row: &VaultRow, owner, epoch, node| {
            let entity = vault_entity(VAULT, owner, epoch);
            let replica = ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000));
            let shard = ShardEntity { id: ShardId(owner), epoch: 1, replicas: vec![replica] };
            is_elsewhere(NodeId(7), row, &entity, &shard)
        };
        assert!(is_elsewhere(&released, 2, 5, 8));
        assert!(!is_elsewhere(&released, 2, 5, 7), "it can be adopted here");
        assert!(!is_elsewhere(&released, 1, 4, 8), "the decision is not known here");
        assert!(is_elsewhere(&released, 1, 6, 8), "its shard took it back on other nodes");
        assert!(!is_elsewhere(&row, 2, 5, 8), "it is not released here");
    }

    #[test]
    fn vault_of_aborted_move_departs_once_the_source_replica_is_destroyed() {
        let (node, id) = (TestNode::new(), ShardId(1));
        node.rows.borrow_mut().insert(VAULT, VaultRow { is_released: true, ..vault_row(1, 4) });
        node.set(vault_key(VAULT), vault_entity(VAULT, 1, 5).encode());
        let replicas = vec![ShardReplica::bootstrapping(NodeId(8), ReplicaId(1000))];
        node.set(shard_key(id), ShardEntity { id, epoch: 3, replicas }.encode());
        let departed = || {
            let mut search = Operation::new(|cx| find_departed(cx, [VAULT].into_iter()));
            search.step(&node, Duration::ZERO).1.expect("the search does not wait").len()
        };
        assert_eq!(departed(), 1);
        node.statuses.borrow_mut().insert(id, Arc::default());
        assert_eq!(departed(), 0);
    }

    /// Runs one attempt, in which the vault's shard is on this node from check number `returns_at` on. Returns the
    /// number of the check at which the rows are deleted.
    fn deleted_at(returns_at: u32, is_confirmed: bool) -> Option<u32> {
        let node = TestNode::new();
        node.rows.borrow_mut().insert(VAULT, VaultRow { is_released: true, ..vault_row(1, 4) });
        node.set(vault_key(VAULT), vault_entity(VAULT, 2, 5).encode());
        let (mut attempt, mut check) = (Operation::new(reconcile), 0);
        loop {
            let host = NodeId(if check >= returns_at { 1 } else { 8 });
            let replicas = vec![ShardReplica::bootstrapping(host, ReplicaId(1000))];
            let shard = ShardEntity { id: ShardId(2), epoch: 1, replicas };
            node.set(shard_key(shard.id), shard.encode());
            let (actions, outcome) = attempt.step(&node, CHECK_INTERVAL * check);
            match actions.first() {
                Some(Action::Command(LocalCommand::DeleteReleased(_))) => return Some(check),
                Some(Action::Request(id, _)) => {
                    let result = is_confirmed.then_some(()).ok_or_else(String::new);
                    attempt.complete(*id, Response::Done(result));
                }
                _ if outcome.is_some() => return None,
                _ => check += 1,
            }
        }
    }

    #[test]
    fn rows_are_deleted_after_uninterrupted_grace_period_and_confirmation() {
        assert_eq!(deleted_at(u32::MAX, true), Some(3));
        assert_eq!(deleted_at(u32::MAX, false), None);
        assert_eq!(deleted_at(3, true), None);
    }
}
