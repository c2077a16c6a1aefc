//! Metrics of the shard runtime: plain atomic counters and point-in-time readings. The node exports them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledger_shard_core::rejected_message::MessageFault;

/// Buckets of [`MetricsReading::shards_per_sync`].
pub const SYNC_BUCKETS: usize = 12;

/// An atomic value that is shared between threads.
pub trait Counter {
    /// The type of a reading.
    type Value;

    /// The current value.
    fn value(&self) -> Self::Value;
}

impl Counter for AtomicU64 {
    type Value = u64;

    fn value(&self) -> u64 {
        self.load(Ordering::Relaxed)
    }
}

impl Counter for AtomicBool {
    type Value = bool;

    fn value(&self) -> bool {
        self.load(Ordering::Relaxed)
    }
}

impl<C: Counter, const N: usize> Counter for [C; N] {
    type Value = [C::Value; N];

    fn value(&self) -> [C::Value; N] {
        std::array::from_fn(|index| self[index].value())
    }
}

/// Declares counters, one per line. Generates a struct of atomics, and a struct of plain values that `snapshot`
/// returns.
#[macro_export]
macro_rules! counters {
    (
        $(#[$counters_doc:meta])* $counters:ident,
        $(#[$reading_doc:meta])* $reading:ident,
        { $($(#[$doc:meta])* $name:ident: $kind:ty,)+ }
    ) => {
        $(#[$counters_doc])*
        #[derive(Debug, Default)]
        pub struct $counters {
            $(pub(crate) $name: $kind,)+
        }

        $(#[$reading_doc])*
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        pub struct $reading {
            $($(#[$doc])* pub $name: <$kind as $crate::Counter>::Value,)+
        }

        impl $counters {
            /// The current counters. They are read one by one; sums across them may be slightly inconsistent.
            pub fn snapshot(&self) -> $reading {
                $reading { $($name: $crate::Counter::value(&self.$name),)+ }
            }
        }
    };
}

counters! {
    /// Counters updated by the driver's threads.
    Metrics,
    /// A point-in-time reading of the counters. All are cumulative except the backlog and the last step.
    #[allow(missing_docs, reason = "most are named after what they count")]
    MetricsReading,
    {
        steps: AtomicU64,
        inputs: AtomicU64,
        log_batches: AtomicU64,
        log_bytes: AtomicU64,
        /// Syncs of the log.
        syncs: AtomicU64,
        sync_ns: AtomicU64,
        /// Syncs whose disk time was measured.
        disk_syncs: AtomicU64,
        /// Total disk time of the measured syncs in nanoseconds, excluding the time that the thread waited for a CPU.
        disk_sync_ns: AtomicU64,
        sync_ns_max: AtomicU64,
        /// Syncs by the number of shards that waited for them: bucket `i` counts those with `2^i` up to `2^(i+1)-1` shards,
        /// the last one also those with more.
        shards_per_sync: [AtomicU64; SYNC_BUCKETS],
        entries_persisted: AtomicU64,
        /// Reads of old log entries from disk.
        fetches: AtomicU64,
        apply_batches: AtomicU64,
        /// Bytes of rows that the state machine wrote.
        apply_bytes: AtomicU64,
        apply_ns: AtomicU64,
        entries_applied: AtomicU64,
        /// Bytes of committed entries that wait to be applied.
        apply_backlog_bytes: AtomicU64,
        blocks: AtomicU64,
        proposals: AtomicU64,
        /// Requests for a ReadIndex round. Concurrent ones share a round.
        reads: AtomicU64,
        /// Linearizable reads that a leader lease confirmed.
        lease_reads: AtomicU64,
        /// Requests rejected because of the limit on bytes in flight.
        rejected_busy: AtomicU64,
        /// Requests that the core rejected.
        rejected: AtomicU64,
        messages_in: AtomicU64,
        messages_out: AtomicU64,
        /// Raft heartbeats among the outgoing messages.
        heartbeats_out: AtomicU64,
        /// Raft messages dropped because of the limit on queued bytes.
        messages_dropped: AtomicU64,
        /// Rejected Raft messages, by reason: see [`MessageFault::NAMES`].
        messages_rejected: [AtomicU64; MessageFault::NAMES.len()],
        /// Snapshots created for other replicas.
        snapshots_created: AtomicU64,
        /// Snapshots that could not be created.
        snapshots_failed: AtomicU64,
        /// Bytes of snapshots read for other nodes.
        snapshot_bytes_out: AtomicU64,
        snapshots_installed: AtomicU64,
        snapshot_bytes_in: AtomicU64,
        /// Received snapshots that failed verification.
        snapshots_rejected: AtomicU64,
        snapshot_install_ns: AtomicU64,
        log_truncations: AtomicU64,
        log_entries_truncated: AtomicU64,
        /// Hibernated shards that were opened.
        shards_opened: AtomicU64,
        /// Number of times that a replica was found corrupt by a read or by apply.
        replicas_corrupt: AtomicU64,
        /// Number of rebuilds of corrupt replicas.
        replicas_rebuilt: AtomicU64,
        /// Replicas deleted because they were removed from their shards.
        replicas_destroyed: AtomicU64,
        /// Bytes of rows read by the scrub.
        scrubbed_bytes: AtomicU64,
        /// Monotonic milliseconds of the last step: shows whether the driver is stuck.
        last_step_ms: AtomicU64,
    }
}
