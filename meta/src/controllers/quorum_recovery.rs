//! The quorum recovery controller: a shard that has permanently lost its quorum continues from one surviving replica.
//!
//! It is comparable to `--force-new-cluster` in etcd, but per shard. The surviving replica becomes the only voter, and
//! its leader then reopens the vaults in a new log epoch. All steps are derived from the record in `_system` and from
//! the vaults' rows, so they are idempotent. A replica is never forced to continue alone while its shard has a leader.

mod adopting;
mod closed_vaults;
mod reopening;
mod survivors;

use std::time::Duration;

use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, recovery_key};
use ledger_shard_core::effects::Role;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_types::ShardId;
use tracing::warn;

use super::action::LocalCommand;
use super::metadata::confirm_cached;
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::view::NodeView;

pub(super) use adopting::given_up_epoch;
pub(super) use closed_vaults::reopened_epoch;
pub(super) use reopening::is_confirmed;
pub use survivors::{LostShard, Survivor, recover_quorum, recover_system};

/// Interval between checks while a shard recovers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A replica is forced to continue alone only after this many ticks without a leader, which covers several elections.
const LEADERLESS_TICKS: u32 = 100;

/// The recovering shards that have a local replica.
pub(super) fn scan(node: &dyn NodeView) -> Vec<ShardId> {
    let shards = node.directory().recoveries().into_iter().map(|recovery| recovery.shard);
    shards.filter(|shard| node.status(*shard).is_some()).collect()
}

/// Runs this node's part of a shard's recovery.
pub(super) fn reconcile(cx: &mut Context<'_>, shard: ShardId, tick: Duration) -> Poll<Outcome> {
    let Some((recovery, status)) = cx.read(|node| node.recovery(shard).zip(node.status(shard)))
    else {
        return Ok(Ok(Requeue::No));
    };
    cx.send(LocalCommand::Wake(shard));
    let is_forced = status.conf_state.epoch >= recovery.epoch;
    if is_forced && status.role == Role::Leader {
        return reopening::reopen(cx, &recovery);
    }
    if !is_forced && status.replica_id == recovery.replica_id {
        return force_single_voter(cx, recovery, tick * LEADERLESS_TICKS);
    }
    Ok(Ok(Requeue::After(POLL_INTERVAL, "the surviving replica has not reopened the vaults yet")))
}

/// Forces the local replica to become the only voter, once it has had no leader for `leaderless` and `_system` confirms
/// the recovery.
fn force_single_voter(
    cx: &mut Context<'_>,
    recovery: RecoveryEntity,
    leaderless: Duration,
) -> Poll<Outcome> {
    let RecoveryEntity { shard, replica_id, epoch, log_epoch } = recovery;
    let has_leader = Requeue::After(POLL_INTERVAL, "the shard still has a leader");
    // The record changes if the shard loses its quorum again during its recovery.
    let is_interrupted = |node: &dyn NodeView| {
        node.recovery(shard) != Some(recovery)
            || node
                .status(shard)
                .is_none_or(|status| status.leader.is_some() || status.conf_state.epoch >= epoch)
    };
    if cx.wait_until(leaderless, is_interrupted)? {
        return Ok(Ok(has_leader));
    }
    if !confirm_cached(cx, recovery_key(shard), recovery.encode())? {
        return Ok(Err("failed to confirm the recovery with _system".to_owned()));
    }
    // Check again, because the confirmation may have taken a while.
    if cx.read(is_interrupted) {
        return Ok(Ok(has_leader));
    }
    warn!(
        shard = shard.0,
        "forcing quorum recovery: the local replica becomes the shard's only voter"
    );
    cx.send(LocalCommand::RecoverQuorum(QuorumRecovery { shard, replica_id, epoch, log_epoch }));
    Ok(Ok(Requeue::After(POLL_INTERVAL, "the local replica is becoming the only voter")))
}
