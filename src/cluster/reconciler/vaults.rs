//! Creates and deletes vaults in their shards, as the cluster metadata requires.
//!
//! Each shard with pending vaults has its own task, so that a shard without a quorum delays only its own vaults.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta::commands::{ActivateVault, FinishDeleteVault, SystemCommand};
use ledger_proof::system_entity::{VaultEntity, VaultState};
use ledger_proto::internal::ProposeOutcome;
use ledger_router::{Directory, VaultLookup};
use ledger_shard::{Command, CommandKind, InitVault, SealVault};
use ledger_types::ShardId;
use tracing::warn;

use super::system;
use crate::cluster::ClusterAccess;
use crate::cluster::commands::propose_anywhere;
use crate::cluster::feature_level::is_elastic;
use crate::cluster::keyed_tasks::KeyedTasks;
use crate::cluster::replica_probe::{VaultStep, are_taken};

/// Initial retry backoff of a failed step; it doubles with each attempt.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum number of retries before the shard's pending vaults are looked up again.
const ATTEMPTS_MAX: u32 = 8;
/// Delay before the pending vaults are looked up again after a rejected step, which will probably be rejected again.
const REJECTED_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The step was applied, or the vault no longer belongs to this shard.
    Taken,
    /// The vault's shard could not apply the step yet.
    Failed,
    /// The step was rejected, for example because the vault is corrupt. Other vaults proceed.
    Rejected,
}

/// Starts a task for every shard with pending vaults, unless one is already running.
pub(super) fn begin(
    tasks: &mut KeyedTasks<ShardId>,
    access: &ClusterAccess,
    directory: &Directory,
) {
    let mut waiting: BTreeMap<ShardId, Vec<VaultEntity>> = BTreeMap::new();
    for vault in directory.pending() {
        let VaultLookup::Known(entity) = directory.vault(vault) else { continue };
        if !tasks.is_busy(entity.shard) {
            waiting.entry(entity.shard).or_default().push(entity);
        }
    }
    for (shard, vaults) in waiting {
        tasks.begin(shard, process_pending_vaults(access.clone(), vaults));
    }
}

/// Processes the vaults of one shard, one after the other, until a step fails repeatedly.
async fn process_pending_vaults(access: ClusterAccess, vaults: Vec<VaultEntity>) {
    let mut is_rejected = false;
    for entity in vaults {
        let (mut step, mut attempt) = (take_step(&access, &entity).await, 0);
        while step == Step::Failed {
            if attempt == ATTEMPTS_MAX {
                return;
            }
            tokio::time::sleep(PAUSE_MIN * (1 << attempt)).await;
            attempt += 1;
            step = take_step(&access, &entity).await;
        }
        is_rejected |= step == Step::Rejected;
    }
    if is_rejected {
        tokio::time::sleep(REJECTED_PAUSE).await;
    }
    // The next check needs metadata that includes these steps.
    access.catch_up().await;
}

/// Runs the next step of a vault's creation or deletion: its shard writes the first block or seals the vault, and the
/// result is recorded in `_system`.
async fn take_step(access: &ClusterAccess, entity: &VaultEntity) -> Step {
    let VaultEntity { vault, shard, owner_epoch, .. } = *entity;
    let (kind, body, report) = match entity.state {
        VaultState::Creating => {
            let report = SystemCommand::ActivateVault(ActivateVault { vault, owner_epoch });
            (CommandKind::InitVault, first_block(access, entity).encode(), report)
        }
        VaultState::Deleting => {
            let report = SystemCommand::FinishDeleteVault(FinishDeleteVault { vault, owner_epoch });
            (CommandKind::SealVault, SealVault.encode(), report)
        }
        VaultState::Active | VaultState::Deleted => return Step::Taken,
    };
    let command = Command { kind: kind as u8, vault, owner_epoch, body: &body }.encode();
    match propose_step(access, shard, command).await {
        ProposeOutcome::Applied => {
            if !is_shown(access, entity).await {
                return Step::Failed;
            }
            system(access, &report).await;
            Step::Taken
        }
        ProposeOutcome::NotLeader | ProposeOutcome::Retry => Step::Failed,
        other => {
            warn!(%vault, ?kind, ?other, "shard rejected vault creation or deletion step");
            if other == ProposeOutcome::Rejected { Step::Rejected } else { Step::Taken }
        }
    }
}

fn first_block(access: &ClusterAccess, entity: &VaultEntity) -> InitVault {
    // A shard that lost its quorum may have lost a vault before its creation was recorded.
    let recoveries = access.directory.copy.recoveries();
    let recovery = recoveries.iter().find(|recovery| recovery.shard == entity.shard);
    let log_epoch = recovery.map_or(0, |recovery| recovery.log_epoch).max(entity.log_epoch);
    InitVault { retention_blocks: entity.retention_blocks, log_epoch }
}

async fn propose_step(access: &ClusterAccess, shard: ShardId, command: Vec<u8>) -> ProposeOutcome {
    // Simulates a leader that falsely reports success.
    #[cfg(feature = "failpoints")]
    fail::fail_point!("vaults::made_by_nobody", |_| ProposeOutcome::Applied);
    propose_anywhere(access, shard, command).await
}

/// True if a quorum of the vault's shard confirms the step that its leader reported. The step is never repeated once
/// `_system` has recorded it.
async fn is_shown(access: &ClusterAccess, entity: &VaultEntity) -> bool {
    // Nodes of the previous release do not support this request.
    if !is_elastic(&access.directory.copy) {
        return true;
    }
    let VaultEntity { vault, owner_epoch, .. } = *entity;
    let is_deleted = entity.state == VaultState::Deleting;
    are_taken(access, entity.shard, &[VaultStep { vault, owner_epoch, is_deleted }]).await
}
