//! Schedules leadership transfers away from a node that should not lead, with exponential backoff.
//!
//! Production and the simulator share this schedule and the choice of transferee. The caller decides whether the node
//! may lead, and supplies the time.

use std::time::Duration;

use ledger_types::Backoff;

/// Backoff between transfer attempts. If no node is better than the others, leadership must not keep moving rapidly.
const TRANSFER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Backoff state of a node's attempts to transfer its leadership.
#[derive(Debug, Default)]
pub struct LeadershipTransfers {
    /// Next transfer attempt; `None` while the node is eligible for leadership.
    next: Option<Attempt>,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    number: usize,
    due: Duration,
    backoff: Backoff,
}

impl LeadershipTransfers {
    /// The number of the attempt that is due, if one is. `may_lead` ends the attempts; times are in milliseconds of a
    /// monotonic clock.
    pub fn due(&mut self, may_lead: bool, now_ms: u64) -> Option<usize> {
        if may_lead {
            self.next = None;
            return None;
        }
        let now = Duration::from_millis(now_ms);
        let first = Attempt { number: 0, due: now, backoff: TRANSFER_BACKOFF };
        let Attempt { number, due, mut backoff } = *self.next.get_or_insert(first);
        if now < due {
            return None;
        }
        let due = now + backoff.next_delay();
        self.next = Some(Attempt { number: number + 1, due, backoff });
        Some(number)
    }
}

/// Picks the transferee for an attempt from `others`. Each attempt picks a different voter, since one may be down. Each
/// round starts at a different offset; otherwise two ineligible nodes that are unaware of each other's state could pass
/// a shard back and forth forever.
pub(crate) fn successor(others: &[u64], attempt: usize) -> Option<u64> {
    let rounds = attempt.checked_div(others.len())?;
    Some(others[(attempt + rounds) % others.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_rotation_escapes_two_ineligible_nodes() {
        // Nodes 1 and 3 may not lead, and node 3 may have begun with its attempts earlier.
        for (earlier, first) in [(0, 1), (0, 3), (1, 1), (1, 3), (2, 1), (2, 3), (3, 1), (3, 3)] {
            let mut leader = first;
            for attempt in 0..8 {
                if leader == 2 {
                    break;
                }
                let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
                let own = if leader == 3 { attempt + earlier } else { attempt };
                leader = successor(&others, own).expect("there are two others");
            }
            assert_eq!(leader, 2, "{earlier} {first}");
        }
    }

    #[test]
    fn attempts_start_immediately_and_back_off_exponentially() {
        let mut transfers = LeadershipTransfers::default();
        let mut attempts =
            |seconds: std::ops::RangeInclusive<u64>, may_lead| -> Vec<(u64, usize)> {
                let due = |second| Some((second, transfers.due(may_lead, second * 1_000)?));
                seconds.filter_map(due).collect()
            };
        let expected = [(0, 0), (1, 1), (3, 2), (7, 3), (15, 4), (31, 5), (61, 6), (91, 7)];
        assert_eq!(attempts(0..=100, false), expected);
        assert_eq!(attempts(101..=101, true), []);
        assert_eq!(attempts(102..=103, false), [(102, 0), (103, 1)], "from the beginning");
    }
}
