//! Counters of the peer transport.
//!
//! They are plain atomics with a snapshot type; the `metrics` module exports them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledger_shard::counters;

counters! {
    /// Counters of both directions, summed over all peers.
    PeerMetrics,
    /// A snapshot of the peer transport counters.
    PeerMetricsReading,
    {
        /// Frames sent.
        frames_out: AtomicU64,
        /// Raft messages sent.
        messages_out: AtomicU64,
        /// Bytes of the payloads sent.
        bytes_out: AtomicU64,
        /// Frames received.
        frames_in: AtomicU64,
        /// Raft messages received.
        messages_in: AtomicU64,
        /// Bytes of the payloads received.
        bytes_in: AtomicU64,
        /// Raft messages whose checksum did not match.
        corrupt: AtomicU64,
        /// Messages dropped because a data queue was full or because they were too large for a frame.
        dropped_data: AtomicU64,
        /// Messages dropped because a control queue was full.
        dropped_control: AtomicU64,
        /// Queued messages dropped because the connection broke or could not be made.
        dropped_unsent: AtomicU64,
        /// Streams opened to other nodes.
        connects: AtomicU64,
        /// Streams lost.
        disconnects: AtomicU64,
        /// Rejections that this node sent or received.
        rejections: AtomicU64,
        /// The latest measured time from sending a frame to its acknowledgment, in nanoseconds.
        round_trip_ns: AtomicU64,
        /// Voters of `_system` that reject this node permanently.
        rejecting_voters: AtomicU64,
        /// True if nodes can join without a secret.
        join_is_open: AtomicBool,
        /// Join requests that were deferred by the cluster size limit or the join rate limit.
        postponed_joins: AtomicU64,
    }
}

impl PeerMetrics {
    /// Counts a deferred join request.
    pub fn postponed_join(&self) {
        add(&self.postponed_joins, 1);
    }

    pub(crate) fn set_rejecting_voters(&self, voters: usize) {
        self.rejecting_voters.store(voters as u64, Ordering::Relaxed);
    }

    pub(crate) fn set_join_is_open(&self, is_open: bool) {
        self.join_is_open.store(is_open, Ordering::Relaxed);
    }
}

pub(crate) fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}
