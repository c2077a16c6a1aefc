//! Quorum recovery: a shard that has permanently lost its quorum continues from one surviving replica.
//!
//! It is comparable to `--force-new-cluster` in etcd, but per shard. The surviving replica becomes the only voter, and
//! its leader then reopens the vaults in a new log epoch. All steps are derived from the record in `_system` and from
//! the vaults' rows, so they are idempotent. A replica is never forced to continue alone while its shard has a leader.

mod adopting;
mod closed_vaults;
mod reopening;
mod survivors;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, recovery_key};
use ledger_shard::{QuorumRecovery, Role};
use ledger_types::ShardId;
use tracing::warn;

use super::ClusterAccess;
use super::keyed_tasks::KeyedTasks;
use reopening::reopen;

pub(super) use adopting::{given_up_epoch, is_beyond_repair};
pub(super) use closed_vaults::reopened_epoch;
pub(super) use reopening::is_confirmed;

pub use survivors::{LostShard, Survivor, lost_shards, recover_directory};

/// Interval between checks while a shard recovers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum backoff between attempts to reopen vaults.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A replica is forced to continue alone only after this many ticks without a leader, which covers several elections.
const LEADERLESS_TICKS: u32 = 100;

/// Runs this node's part of every recovery, for as long as the node runs. Recoveries proceed independently.
pub async fn run(access: ClusterAccess, tick: Duration) {
    let mut revisions = access.directory.subscribe();
    // Keyed by epoch as well, because a shard may lose its quorum again during its recovery.
    let mut leaderless: BTreeMap<(ShardId, u64), Instant> = BTreeMap::new();
    let mut tasks = KeyedTasks::default();
    loop {
        let recoveries = access.directory.copy.recoveries();
        for recovery in &recoveries {
            let Some(status) = access.shards.status(recovery.shard) else { continue };
            access.shards.wake(recovery.shard);
            if status.conf_state.epoch >= recovery.epoch {
                if status.role == Role::Leader {
                    tasks.begin(recovery.shard, lead(access.clone(), *recovery));
                }
            } else if status.replica_id == recovery.replica_id {
                let key = (recovery.shard, recovery.epoch);
                let since = leaderless.entry(key).or_insert_with(Instant::now);
                if status.leader.is_some() {
                    *since = Instant::now();
                } else if since.elapsed() >= tick * LEADERLESS_TICKS {
                    *since = Instant::now();
                    tasks.begin(recovery.shard, force_single_voter(access.clone(), *recovery));
                }
            }
        }
        if recoveries.is_empty() {
            leaderless.clear();
        }
        tokio::select! {
            // The sender lives as long as the node.
            changed = revisions.changed(), if recoveries.is_empty() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(POLL_INTERVAL), if !recoveries.is_empty() => {}
            // A panic restarts this service, which resumes from the records.
            () = tasks.ended() => {}
        }
    }
}

/// Reopens the shard's vaults, for as long as this node leads it and the recovery is recorded.
async fn lead(access: ClusterAccess, recovery: RecoveryEntity) {
    let mut pause = POLL_INTERVAL;
    while recovery_of(&access, recovery.shard) == Some(recovery)
        && access.shards.status(recovery.shard).is_some_and(|status| status.role == Role::Leader)
    {
        reopen(&access, &recovery).await;
        tokio::time::sleep(pause).await;
        // Back off, because each attempt reads all vault rows, and the remaining work may need an operator.
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

fn recovery_of(access: &ClusterAccess, shard: ShardId) -> Option<RecoveryEntity> {
    let recoveries = access.directory.copy.recoveries();
    recoveries.into_iter().find(|recovery| recovery.shard == shard)
}

/// Forces the local replica to become the only voter, once `_system` confirms the recovery.
async fn force_single_voter(access: ClusterAccess, recovery: RecoveryEntity) {
    let RecoveryEntity { shard, replica_id, epoch, log_epoch } = recovery;
    if !access.confirms(&recovery_key(shard), &recovery.encode()).await {
        return;
    }
    // Check again, because the confirmation may have taken a while.
    if access.shards.status(shard).is_none_or(|status| status.leader.is_some()) {
        return;
    }
    warn!(
        shard = shard.0,
        "forcing quorum recovery: the local replica becomes the shard's only voter"
    );
    access.shards.recover_quorum(QuorumRecovery { shard, replica_id, epoch, log_epoch });
}
