//! Admission control for the driver: its event types and byte limits.
//!
//! Every request is completed exactly once. Callers never block: a request over a limit is rejected immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ledger_shard_core::destruction::ReleasedVault;
use ledger_shard_core::effects::{Input, InstallSnapshot, RaftMessage, Rejection, StoppedReplica};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::view::RowWrite;
use ledger_types::{NodeId, ShardId};

use crate::callbacks::{AppliedCommand, RowsCompletion};
use crate::fair_queue::{Claim, ClaimGuard};

/// Bytes charged for a request or message in addition to its payload.
pub(crate) const OVERHEAD_BYTES: usize = 256;
/// Bytes of in-flight requests to local shards above which a node rejects new ones.
pub const IN_FLIGHT_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Gauge {
    used: AtomicUsize,
    bytes_max: usize,
}

impl Gauge {
    pub(crate) fn new(bytes_max: usize) -> Arc<Gauge> {
        Arc::new(Gauge { used: AtomicUsize::new(0), bytes_max })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Acquires bytes if they fit, or if the gauge is empty: a single oversized request must be admitted.
    pub(crate) fn take(self: &Arc<Gauge>, bytes: usize) -> Option<Permit> {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        let permit = Permit { gauge: self.clone(), bytes };
        // A rejected permit releases its bytes when it is dropped here.
        (before == 0 || before + bytes <= self.bytes_max).then_some(permit)
    }
}

/// Bytes acquired from a gauge; released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    gauge: Arc<Gauge>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauge.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Called exactly once with the result.
pub(crate) type Completion<T> = Box<dyn FnOnce(Result<T, Rejection>) + Send>;

/// A caller waiting for a result. If dropped before completion, it completes with `when_dropped`.
pub(crate) struct Waiter<T> {
    completion: Option<Completion<T>>,
    when_dropped: Rejection,
    _permit: Permit,
    claim: Option<ClaimGuard>,
}

impl<T> Waiter<T> {
    pub(crate) fn new(
        completion: Completion<T>,
        when_dropped: Rejection,
        permit: Permit,
    ) -> Waiter<T> {
        Waiter { completion: Some(completion), when_dropped, _permit: permit, claim: None }
    }

    /// Holds a proposal's claim until the request completes.
    pub(crate) fn hold(&mut self, claim: ClaimGuard) {
        self.claim = Some(claim);
    }

    pub(crate) fn reply(mut self, outcome: Result<T, Rejection>) {
        let completion = self.completion.take().expect("a request completes only once");
        completion(outcome);
    }
}

impl<T> Drop for Waiter<T> {
    fn drop(&mut self) {
        if let Some(completion) = self.completion.take() {
            completion(Err(self.when_dropped));
        }
    }
}

/// A proposal's waiting caller.
pub(crate) type WriteWaiter = Waiter<AppliedCommand>;

/// A linearizable read's waiting caller.
pub(crate) type ReadWaiter = Waiter<u64>;

/// An encoded command waiting to be appended to a shard's log.
pub(crate) struct Proposal {
    pub(crate) command: Vec<u8>,
    /// Monotonic milliseconds after which it is not proposed.
    pub(crate) deadline_ms: u64,
    pub(crate) waiting: WriteWaiter,
}

/// Work that needs exclusive access to a shard's rows. It starts once all earlier work is written and applied.
pub(crate) enum ExclusiveJob {
    /// Replace the shard's state.
    Install(Box<InstallSnapshot>),
    /// Delete all data of a stopped replica.
    Destroy(StoppedReplica),
    /// Delete a vault that the shard has released.
    DeleteReleased(ReleasedVault),
    /// Make a stopped replica the sole member of its shard.
    Recover(QuorumRecovery),
}

/// Events for the driver. The channel is unbounded so that the stages can always report back; external events have
/// already acquired their bytes from a [`Gauge`].
pub(crate) enum Event {
    Propose {
        shard: ShardId,
        /// The proposal's share of the fair queue's admission windows; `None` bypasses them.
        claim: Option<Claim>,
        proposal: Proposal,
    },
    AwaitApplied {
        shard: ShardId,
        index: u64,
        waiting: ReadWaiter,
    },
    Read {
        shard: ShardId,
        deadline_ms: u64,
        waiting: ReadWaiter,
    },
    Messages {
        from: NodeId,
        messages: Vec<RaftMessage>,
        permit: Permit,
    },
    Rows {
        rows: Vec<RowWrite>,
        completion: RowsCompletion,
    },
    /// Replica starts, configuration changes and results of background work. Passed to the core unchanged.
    Control(Input),
    /// A request needs this shard's leader: its replica is opened or woken.
    Wake(ShardId),
    /// This replica was removed from its shard: stop it, then delete it.
    Remove(StoppedReplica),
    /// Delete the local data of a moved vault.
    DeleteReleased(ReleasedVault),
    /// The shard has permanently lost its quorum: make this replica the sole voter.
    Recover(QuorumRecovery),
    /// Quorum recovery has rewritten the replica's rows: restart it.
    Recovered(ShardId),
    /// The apply stage has finished some entries.
    Applied(Vec<Input>),
    /// Update the statuses of the awake shards.
    Refresh,
    /// Stop. With `flush`, everything written is made durable first.
    Stop {
        flush: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauge_rejects_excess_and_releases_on_drop() {
        let gauge = Gauge::new(100);
        let large = gauge.take(300).expect("an empty gauge admits any size");
        assert!(gauge.take(1).is_none());
        drop(large);
        let first = gauge.take(60).expect("fits");
        assert!(gauge.take(41).is_none());
        let second = gauge.take(40).expect("fits exactly");
        assert_eq!(gauge.used(), 100);
        drop((first, second));
        assert_eq!(gauge.used(), 0);
    }

    #[test]
    fn dropped_waiter_is_rejected_once() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let gauge = Gauge::new(100);
        let make = || {
            let sender = sender.clone();
            let completion = Box::new(move |outcome| sender.send(outcome).expect("open"));
            let permit = gauge.take(10).expect("fits");
            Waiter::<u64>::new(completion, Rejection::OutcomeUnknown, permit)
        };
        make().reply(Ok(7));
        drop(make());
        let outcomes: Vec<_> = receiver.try_iter().collect();
        assert_eq!(outcomes, [Ok(7), Err(Rejection::OutcomeUnknown)]);
        assert_eq!(gauge.used(), 0);
    }
}
