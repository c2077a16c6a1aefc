//! Progress output of `node drain --wait` and `node decommission --wait`.
//!
//! Each fact gets its own line, which is printed when it first appears. A countdown alone is not a change. Waits and
//! blockers with the same reason share a line.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::status::Wait;

/// After this long without output, all lines are repeated with their current countdowns.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Selects the lines to print after each poll.
#[derive(Debug, Default)]
pub(super) struct WaitLog {
    /// The lines of the previous poll, without their countdowns.
    previous: BTreeSet<String>,
    printed_at: Duration,
}

impl WaitLog {
    /// Returns the lines to print. `now` is the time since the wait began.
    pub(super) fn update(
        &mut self,
        now: Duration,
        progress: &[String],
        blockers: &[String],
        waits: &[Wait],
    ) -> Vec<String> {
        // Blockers have no reason code, but those of one kind differ only in their numbers.
        let blockers = grouped(blockers, |text| text.replace(|c: char| c.is_ascii_digit(), ""));
        let blockers = blockers.into_iter().map(|(first, more)| format!("blocked: {first}{more}"));
        let untimed = progress.iter().cloned().chain(blockers).map(|text| (text.clone(), text));
        let waits = grouped(waits, |wait| wait.reason.clone()).into_iter().map(|(first, more)| {
            (format!("{}{more}", first.description), format!("{}{more}", first.text()))
        });
        let lines: Vec<(String, String)> = untimed.chain(waits).collect();
        let is_repeat_due = now >= self.printed_at + REPEAT_INTERVAL;
        let due = lines.iter().filter(|(key, _)| is_repeat_due || !self.previous.contains(key));
        let due: Vec<String> = due.map(|(_, text)| text.clone()).collect();
        self.previous = lines.into_iter().map(|(key, _)| key).collect();
        if !due.is_empty() {
            self.printed_at = now;
        }
        due
    }
}

/// Returns the first item for each reason, with a suffix that counts the other items with that reason.
fn grouped<T>(items: &[T], reason_of: impl Fn(&T) -> String) -> Vec<(&T, String)> {
    let mut groups: Vec<(String, &T, usize)> = Vec::new();
    for item in items {
        let reason = reason_of(item);
        match groups.iter_mut().find(|(known, ..)| *known == reason) {
            Some((.., others)) => *others += 1,
            None => groups.push((reason, item, 0)),
        }
    }
    let suffix = |others: usize| match others {
        0 => String::new(),
        _ => format!(" (and {others} similar)"),
    };
    groups.into_iter().map(|(_, first, others)| (first, suffix(others))).collect()
}

#[cfg(test)]
mod tests {
    use ledger_proto::v1;

    use super::*;

    #[test]
    fn lines_are_grouped_by_reason_and_printed_on_change_or_after_interval() {
        let mut log = WaitLog::default();
        let mut poll = |seconds: u64, progress: &str| {
            let waits = [3, 4].map(|node| {
                Wait::from_proto(&v1::PlacementWait {
                    reason: "NODE_DOWN".to_owned(),
                    description: format!("node {node} is down"),
                    remaining_seconds: Some(100 - seconds),
                })
            });
            let blockers = [2, 15].map(|shard| format!("shard {shard} has no quorum"));
            log.update(Duration::from_secs(seconds), &[progress.to_owned()], &blockers, &waits)
        };
        let blocked = "blocked: shard 2 has no quorum (and 1 similar)";
        let first = "placement waits 1 min 40 s: node 3 is down (and 1 similar)";
        assert_eq!(poll(0, "2 left"), ["2 left", blocked, first]);
        assert!(poll(1, "2 left").is_empty());
        assert_eq!(poll(2, "1 left"), ["1 left"]);
        assert!(poll(61, "1 left").is_empty());
        let repeated = "placement waits 38 s: node 3 is down (and 1 similar)";
        assert_eq!(poll(62, "1 left"), ["1 left", blocked, repeated]);
    }
}
