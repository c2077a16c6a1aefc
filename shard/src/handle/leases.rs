//! Linearizable reads under a leader lease, on the caller's thread.
//!
//! The driver publishes each replica's lease in the status table. [`ledger_shard_core::lease`] has the rules; this module
//! adds the clock and the lock.

use std::sync::atomic::Ordering;

use ledger_shard_core::lease::{LEASE_MS, Lease, LeaseRead};
use ledger_types::ShardId;

use super::{ShardHandle, StatusWriter};
use crate::callbacks::ReadCompletion;
use crate::ingress::Event;

impl ShardHandle {
    /// Begins a linearizable read, and renews the lease in the background if that is due. `None` if this node holds no
    /// lease for the shard; [`ShardHandle::read`] then acquires one.
    pub fn begin_lease_read(&self, shard: ShardId) -> Option<LeaseRead> {
        let now_ms = self.monotonic_ms();
        let read = self.line(shard, |line| line.gauges.lease.lock().begin_read(now_ms))??;
        if read.must_renew {
            self.read(shard, now_ms + LEASE_MS, Box::new(drop));
        }
        Some(read)
    }

    /// Calls `completion` once the read's index is applied locally.
    pub fn await_applied(&self, shard: ShardId, read: LeaseRead, completion: ReadCompletion) {
        if let Some(waiting) = self.admit_read(completion) {
            self.send(Event::AwaitApplied { shard, index: read.index, waiting });
        }
    }

    /// True if a read that has chosen its height may be served. Otherwise it must be retried with
    /// [`ShardHandle::read`].
    #[must_use]
    pub fn confirm_lease_read(&self, shard: ShardId, read: LeaseRead) -> bool {
        let lease = self.line(shard, |line| *line.gauges.lease.lock());
        let is_confirmed = lease.is_some_and(|lease| lease.confirms(read, self.monotonic_ms()))
            && !self.is_closed();
        if is_confirmed {
            self.shared.metrics.lease_reads.fetch_add(1, Ordering::Relaxed);
        }
        is_confirmed
    }
}

impl StatusWriter {
    /// Publishes or withdraws the leases of these shards.
    pub(crate) fn publish_leases(&self, leases: &[(ShardId, Option<Lease>)]) {
        for (shard, lease) in leases {
            if let Some(gauges) = self.gauges.get(shard) {
                gauges.lease.lock().publish(*lease);
            }
        }
    }
}
