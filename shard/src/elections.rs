//! Rate-limited logging of leader elections.
//!
//! The failure of one node can cause an election in thousands of shards. Each window of time therefore has a limited
//! number of log lines, and the next line reports how many elections were suppressed.

use std::collections::BTreeMap;
use std::mem;

use ledger_shard_core::effects::ReplicaStatus;
use ledger_types::{NodeId, ShardId};

/// Length of a rate-limiting window, in milliseconds.
const WINDOW_MS: u64 = 10_000;
/// Maximum number of log lines per window.
const LINES_PER_WINDOW_MAX: u32 = 32;

/// An election to log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Election {
    shard: ShardId,
    term: u64,
    leader: NodeId,
    /// Elections that were not logged since the previous line.
    suppressed: u64,
}

/// Logs the leader of each new term of the local replicas.
#[derive(Debug, Default)]
pub(crate) struct ElectionLog {
    /// The latest term of each shard whose leader was observed.
    terms: BTreeMap<ShardId, u64>,
    window_end_ms: u64,
    lines_in_window: u32,
    suppressed: u64,
}

impl ElectionLog {
    /// Logs the elections that these changed statuses show. `now_ms` is monotonic.
    pub(crate) fn record(&mut self, statuses: &[ReplicaStatus], now_ms: u64) {
        let elections = statuses.iter().filter_map(|status| self.observe(status, now_ms));
        for Election { shard, term, leader, suppressed } in elections {
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::info!(shard = shard.0, term, leader = leader.0, suppressed, "leader elected");
        }
    }

    /// Removes the state of a shard whose local replica has stopped.
    pub(crate) fn remove_shard(&mut self, shard: ShardId) {
        self.terms.remove(&shard);
    }

    /// Returns the election to log, if the status shows a new one and the rate limit allows it.
    fn observe(&mut self, status: &ReplicaStatus, now_ms: u64) -> Option<Election> {
        let (shard, term, leader) = (status.shard, status.term, status.leader?);
        if self.terms.insert(shard, term) == Some(term) {
            return None;
        }
        if now_ms >= self.window_end_ms {
            (self.window_end_ms, self.lines_in_window) = (now_ms + WINDOW_MS, 0);
        }
        if self.lines_in_window == LINES_PER_WINDOW_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines_in_window += 1;
        Some(Election { shard, term, leader, suppressed: mem::take(&mut self.suppressed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(shard: u64, term: u64, leader: Option<u64>) -> ReplicaStatus {
        let (shard, leader) = (ShardId(shard), leader.map(NodeId));
        ReplicaStatus { shard, term, leader, ..ReplicaStatus::default() }
    }

    #[test]
    fn election_is_logged_once_per_term() {
        let mut log = ElectionLog::default();
        let statuses =
            [(6, None), (6, Some(2)), (6, Some(2)), (6, None), (6, Some(2)), (7, Some(3))];
        let logged = statuses.map(|(term, leader)| log.observe(&status(1, term, leader), 0));
        let logged: Vec<_> = logged.iter().flatten().map(|one| (one.term, one.leader.0)).collect();
        assert_eq!(logged, [(6, 2), (7, 3)]);
    }

    #[test]
    fn election_burst_is_limited_and_counted_in_next_line() {
        let mut log = ElectionLog::default();
        let burst = (0..1_000).filter_map(|shard| log.observe(&status(shard, 6, Some(1)), 5));
        assert_eq!(burst.count(), LINES_PER_WINDOW_MAX as usize);
        let mut suppressed = |term, now_ms| {
            log.observe(&status(0, term, Some(2)), now_ms).map(|election| election.suppressed)
        };
        assert_eq!(suppressed(7, WINDOW_MS + 4), None);
        assert_eq!(suppressed(8, WINDOW_MS + 5), Some(1_001 - u64::from(LINES_PER_WINDOW_MAX)));
        assert_eq!(suppressed(9, WINDOW_MS + 5), Some(0));
    }
}
