//! Rate-limited logging of rejected Raft messages. A faulty node or network may cause thousands per second.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_shard_core::rejected_message::{MessageFault, RejectedMessage};

use crate::metrics::Metrics;

/// Minimum interval between log lines, in milliseconds.
const REPORT_EVERY_MS: u64 = 1_000;

/// Counts all rejected messages and logs some.
pub(crate) struct Rejections {
    metrics: Arc<Metrics>,
    reported_ms: Option<u64>,
}

impl Rejections {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Rejections {
        Rejections { metrics, reported_ms: None }
    }

    /// Records the messages that a step rejected. `now_ms` is monotonic.
    pub(crate) fn note(&mut self, rejected: &[RejectedMessage], now_ms: u64) {
        for RejectedMessage { shard, from, fault } in rejected {
            self.metrics.messages_rejected[fault.number()].fetch_add(1, Ordering::Relaxed);
            // Replicas that have left a shard keep sending for a moment.
            let is_expected = *fault == MessageFault::UnknownPeer;
            let is_due =
                self.reported_ms.is_none_or(|reported| now_ms >= reported + REPORT_EVERY_MS);
            if is_due && !is_expected {
                self.reported_ms = Some(now_ms);
                tracing::warn!(%shard, %from, %fault, "rejected Raft message from peer");
            }
        }
    }
}
