//! The vault lifecycle controller: creates and deletes vaults in their shards, as the cluster metadata requires.
//!
//! Each shard is a subject of its own, so a shard without a quorum delays only its own vaults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::{ActivateVault, FinishDeleteVault, SystemCommand};
use ledger_proof::system_entity::{VaultEntity, VaultState};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_types::{Backoff, ShardId};
use tracing::warn;

use super::action::ProposeOutcome;
use super::metadata::await_cache;
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::probe::{VaultStep, are_applied};
use super::propose::{propose_anywhere, update_metadata, vault_entry};
use super::view::NodeView;

/// Retries of one vault's step. The first often fails because the shard's leader has not learned of the vault yet.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// Time after which a failing step is abandoned, and the shard's pending vaults are looked up again.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a rejected step, which will probably be rejected again.
const REJECTED_DELAY: Duration = Duration::from_secs(2);

/// The result of a step that does not delay the shard's other vaults.
#[derive(Clone, PartialEq, Eq, Debug)]
enum StepResult {
    Recorded,
    /// The metadata is stale, or `_system` did not record the step.
    Unrecorded(String),
    /// The shard rejected the step, for example because the vault is corrupt.
    Rejected,
}

/// The shards with pending vaults.
pub(super) fn scan(node: &dyn NodeView) -> BTreeSet<ShardId> {
    pending(node).map(|entity| entity.shard).collect()
}

fn pending(node: &dyn NodeView) -> impl Iterator<Item = VaultEntity> {
    node.directory().pending().into_iter().filter_map(|vault| node.cached_vault(vault))
}

/// Processes the pending vaults of one shard, one after the other, until a step fails repeatedly.
pub(super) fn reconcile(cx: &mut Context<'_>, shard: ShardId) -> Poll<Outcome> {
    if !cx.read(|node| node.leads(ShardId::SYSTEM)) {
        return Ok(Ok(Requeue::No));
    }
    let vaults: Arc<[VaultEntity]> =
        cx.read(|node| pending(node).filter(|entity| entity.shard == shard).collect());
    let mut outcome = Ok(Requeue::No);
    for entity in vaults.iter() {
        match try_ok!(cx.retry(STEP_BACKOFF, STEP_TIMEOUT, |cx| step(cx, entity))?) {
            StepResult::Recorded => {}
            StepResult::Unrecorded(reason) => outcome = Err(reason),
            StepResult::Rejected => {
                outcome = Ok(Requeue::After(REJECTED_DELAY, "the shard rejected a vault's step"));
            }
        }
    }
    // The next attempt needs metadata that includes these steps.
    await_cache(cx)?;
    Ok(outcome)
}

/// Runs the next step of a vault's creation or deletion: its shard writes the first block or seals the vault, and the
/// result is recorded in `_system`. Errors if the shard cannot apply the step yet.
fn step(cx: &mut Context<'_>, entity: &VaultEntity) -> Poll<Result<StepResult, String>> {
    let VaultEntity { vault, shard, owner_epoch, .. } = *entity;
    let (kind, body, report) = match entity.state {
        VaultState::Creating => {
            let report = SystemCommand::ActivateVault(ActivateVault { vault, owner_epoch });
            (CommandKind::InitVault, cx.read(|node| first_block(node, entity)).encode(), report)
        }
        VaultState::Deleting => {
            let report = SystemCommand::FinishDeleteVault(FinishDeleteVault { vault, owner_epoch });
            (CommandKind::SealVault, SealVault.encode(), report)
        }
        VaultState::Active | VaultState::Deleted => return Ok(Ok(StepResult::Recorded)),
    };
    match propose_anywhere(cx, shard, &vault_entry(kind, vault, owner_epoch, &body))? {
        ProposeOutcome::Applied => {}
        outcome @ (ProposeOutcome::NotLeader | ProposeOutcome::Retry) => {
            return Ok(Err(format!("failed to propose {kind:?} for vault {vault}: {outcome:?}")));
        }
        ProposeOutcome::WrongShard => {
            return Ok(Ok(StepResult::Unrecorded(format!("the shard does not own vault {vault}"))));
        }
        ProposeOutcome::Rejected => {
            warn!(%vault, ?kind, "shard rejected vault creation or deletion step");
            return Ok(Ok(StepResult::Rejected));
        }
    }
    // The leader's response is not enough, because the step is never repeated once `_system` has recorded it.
    let is_deleted = entity.state == VaultState::Deleting;
    if !are_applied(cx, shard, &[VaultStep { vault, owner_epoch, is_deleted }])? {
        return Ok(Err(format!("no quorum has confirmed {kind:?} for vault {vault}")));
    }
    Ok(Ok(
        update_metadata(cx, &report)?.map_or_else(StepResult::Unrecorded, |_| StepResult::Recorded)
    ))
}

fn first_block(node: &dyn NodeView, entity: &VaultEntity) -> InitVault {
    // A shard that lost its quorum may have lost a vault before its creation was recorded.
    let recovered = node.recovery(entity.shard).map_or(0, |recovery| recovery.log_epoch);
    // If the recovery has ended since `entity` was read, it has moved its log epoch to the vault's current entity.
    let current = node.cached_vault(entity.vault).map_or(0, |current| current.log_epoch);
    InitVault {
        retention_blocks: entity.retention_blocks,
        log_epoch: recovered.max(current).max(entity.log_epoch),
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, vault_key};
    use ledger_types::VaultRef;

    use super::*;
    use crate::controllers::test_node::{TestNode, vault_entity};

    #[test]
    fn first_block_has_the_log_epoch_of_a_recovery_that_ended_during_the_attempt() {
        let (node, vault) = (TestNode::new(), VaultRef::new(1, 1));
        let before = VaultEntity { state: VaultState::Creating, ..vault_entity(vault, 1, 1) };
        node.set(vault_key(vault), VaultEntity { log_epoch: 7, ..before.clone() }.encode());
        assert_eq!(first_block(&node, &before).log_epoch, 7);
    }
}
