//! The in-memory cache of a shard's Raft log.
//!
//! The cache holds the log's bounds and terms, every entry above the applied index, and as many entries below it as its
//! budget allows. It never blocks or fails: entries that are only on disk are recorded for an asynchronous fetch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::entry::{LogEntry, proposal_time_ns};

/// Why entries are not available from the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Miss {
    /// The requested entries precede the log's first entry.
    Truncated,
    /// The requested entries follow the log's last entry.
    Beyond,
    /// The entries are only on disk; [`LogCache::take_wanted`] returns the range.
    OnDisk,
}

/// A range of entries that has to be read from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WantedRange {
    pub(super) low: u64,
    pub(super) high: u64,
    pub(super) max_bytes: u64,
}

/// Maximum number of entries that one mark covers.
const MARK_ENTRIES_MAX: u64 = 64;
const MARK_BYTES_MAX: u64 = 64 * 1024;
/// Size of an entry's row without its data, in bytes.
const ROW_BYTES: u64 = 32;

/// A run of entries, on disk or in memory, with its size and age.
#[derive(Clone, Copy, Debug)]
struct Mark {
    first: u64,
    last: u64,
    bytes: u64,
    /// Proposal time of the run's first entry in Unix nanoseconds; 0 if unknown.
    time_ns: u64,
    /// True if the run was on disk at startup. Its size is then an estimate, and is not merged with exact sizes.
    is_estimate: bool,
}

impl Mark {
    /// The part of the run from `first` to `last`, with its share of the bytes.
    fn part(self, first: u64, last: u64) -> Mark {
        let (some, all) = (u128::from(last + 1 - first), u128::from(self.last + 1 - self.first));
        let bytes = u128::from(self.bytes) * some / all;
        let bytes = u64::try_from(bytes).expect("a part is not more than the whole");
        Mark { first, last, bytes, ..self }
    }
}

/// Bounds, terms and recent entries of one shard's log.
///
/// Invariants:
/// - `entries` are consecutive and end at `last`; every entry above `applied` is among them.
/// - `term_runs` ascend in index and cover `truncated.0 + 1 ..= last`; so do `marks`.
#[derive(Default, Debug)]
pub(super) struct LogCache {
    truncated: (u64, u64),
    term_runs: Vec<(u64, u64)>,
    last: u64,
    applied: u64,
    entries: VecDeque<LogEntry>,
    bytes: usize,
    bytes_max: usize,
    fetched: Vec<LogEntry>,
    /// Sizes and ages of the whole log, ascending; the first mark starts after `truncated`.
    marks: VecDeque<Mark>,
    log_bytes: u64,
    /// Requested ranges that have not arrived yet, by their first index: each is requested once.
    wanted: RefCell<BTreeMap<u64, WantedRange>>,
    requested: RefCell<BTreeSet<u64>>,
}

impl LogCache {
    /// Starts from what is on disk. `entries` are all entries above `applied`; the log up to there takes about
    /// `applied_bytes`. Up to `bytes_max` of applied entries are kept in memory.
    pub(super) fn new(
        truncated: (u64, u64),
        term_runs: Vec<(u64, u64)>,
        applied: u64,
        entries: Vec<LogEntry>,
        applied_bytes: u64,
        bytes_max: usize,
    ) -> LogCache {
        let last = entries.last().map_or(applied, |entry| entry.index);
        assert!(applied >= truncated.0, "the log begins at or before what is applied");
        let first = entries.first().map_or(applied + 1, |entry| entry.index);
        assert_eq!(first, applied + 1, "all entries above the applied index must be provided");
        let covered_from = term_runs.first().map_or(last + 1, |run| run.0);
        assert_eq!(covered_from, truncated.0 + 1, "term runs cover the log");
        let do_ascend = term_runs.is_sorted_by(|run, next| run.0 < next.0 && run.1 < next.1);
        assert!(do_ascend, "log terms must not decrease");
        let bytes = entries.iter().map(cost).sum();
        let mut cache = LogCache { truncated, term_runs, last, applied, ..LogCache::default() };
        (cache.bytes, cache.bytes_max) = (bytes, bytes_max);
        if applied > truncated.0 {
            let (first, last, bytes) = (truncated.0 + 1, applied, applied_bytes);
            cache.marks.push_back(Mark { first, last, bytes, time_ns: 0, is_estimate: true });
            cache.log_bytes = bytes;
        }
        entries.iter().for_each(|entry| cache.mark(entry));
        cache.entries = VecDeque::from(entries);
        cache
    }

    /// True if the entries in memory are the last ones of the log, without a gap.
    fn is_contiguous(&self) -> bool {
        let first = self.last + 1 - self.entries.len() as u64;
        self.entries.front().is_none_or(|entry| entry.index == first)
            && self.entries.back().is_none_or(|entry| entry.index == self.last)
            && first > self.truncated.0
    }

    /// Index of the first entry that the log still has, in memory or on disk.
    pub(super) fn first_index(&self) -> u64 {
        self.truncated.0 + 1
    }

    /// Index of the last entry; the truncated index if there is none.
    pub(super) fn last_index(&self) -> u64 {
        self.last
    }

    /// The term of an entry, or of the truncated index. Never misses inside the log.
    pub(super) fn term(&self, index: u64) -> Result<u64, Miss> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index < self.truncated.0 {
            return Err(Miss::Truncated);
        }
        if index > self.last {
            return Err(Miss::Beyond);
        }
        let run = self.term_runs.partition_point(|&(first, _)| first <= index);
        assert!(run > 0, "term runs cover the log");
        Ok(self.term_runs[run - 1].1)
    }

    /// Appends entries, replacing any suffix they overlap. Returns the inclusive range of indexes that no longer exist,
    /// so that the same batch can delete their rows (invariant I4).
    pub(super) fn append(&mut self, new: &[LogEntry]) -> Option<(u64, u64)> {
        let (first, last) = match (new.first(), new.last()) {
            (Some(first), Some(last)) => (first.index, last.index),
            _ => return None,
        };
        assert!(first > self.applied, "an applied entry is never replaced");
        assert!(first <= self.last + 1, "entries are appended without a gap");
        let old_last = self.last;
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= first) {
            self.bytes -= cost(&entry);
        }
        self.term_runs.truncate(self.term_runs.partition_point(|&(run, _)| run < first));
        self.unmark(first);
        for (index, entry) in (first..).zip(new) {
            assert_eq!(entry.index, index, "entries must be consecutive");
            let last_term = self.term_runs.last().map_or(self.truncated.1, |run| run.1);
            assert!(entry.term >= last_term, "log terms must not decrease");
            self.mark(entry);
            if self.term_runs.last().is_none_or(|&(_, term)| term != entry.term) {
                self.term_runs.push((entry.index, entry.term));
            }
            self.bytes += cost(entry);
            self.entries.push_back(entry.clone());
        }
        self.last = last;
        assert!(self.is_contiguous(), "the log has no gap");
        (old_last > last).then_some((last + 1, old_last))
    }

    /// Truncates the log up to an applied entry and returns that entry's term.
    pub(super) fn truncate(&mut self, index: u64) -> u64 {
        assert!(
            index > self.truncated.0 && index <= self.applied,
            "only applied entries may be truncated"
        );
        let term = self.term(index).expect("the entry is in the log");
        self.truncated = (index, term);
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.bytes -= cost(&entry);
        }
        let kept = self.term_runs.partition_point(|&(first, _)| first <= index + 1);
        self.term_runs.drain(..kept.saturating_sub(1));
        match self.term_runs.first_mut() {
            Some(_) if index == self.last => self.term_runs.clear(),
            Some(run) => run.0 = run.0.max(index + 1),
            None => {}
        }
        assert_eq!(self.term_runs.is_empty(), index == self.last, "term runs cover the log");
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.first <= index) {
            self.log_bytes -= mark.bytes;
            if mark.last > index {
                let rest = mark.part(index + 1, mark.last);
                self.log_bytes += rest.bytes;
                self.marks.push_front(rest);
            }
        }
        term
    }

    /// Resets the log after a snapshot.
    pub(super) fn reset(&mut self, truncated: (u64, u64)) {
        assert!(truncated.0 > self.applied, "a snapshot is ahead of what is applied");
        *self = LogCache::new(truncated, Vec::new(), truncated.0, Vec::new(), 0, self.bytes_max);
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// When the oldest entry was proposed, Unix nanoseconds; 0 if there is none or it is unknown.
    pub(super) fn oldest_entry_ns(&self) -> u64 {
        self.marks.front().map_or(0, |mark| mark.time_ns)
    }

    /// Approximate size of the log up to an index.
    pub(super) fn bytes_up_to(&self, index: u64) -> u64 {
        let marks = self.marks.iter().take_while(|mark| mark.first <= index);
        marks.map(|mark| mark.part(mark.first, mark.last.min(index)).bytes).sum()
    }

    /// The last index to truncate so that the rest takes `bytes_max` or less; 0 if nothing must be truncated.
    pub(super) fn index_over_bytes(&self, bytes_max: u64) -> u64 {
        let mut left = self.log_bytes;
        let mut over = 0;
        for mark in &self.marks {
            if left <= bytes_max {
                break;
            }
            left -= mark.bytes;
            over = mark.last;
        }
        over
    }

    fn mark(&mut self, entry: &LogEntry) {
        let bytes = entry.data.len() as u64 + ROW_BYTES;
        self.log_bytes += bytes;
        match self.marks.back_mut() {
            Some(mark)
                if !mark.is_estimate
                    && entry.index - mark.first < MARK_ENTRIES_MAX
                    && mark.bytes + bytes <= MARK_BYTES_MAX =>
            {
                (mark.last, mark.bytes) = (entry.index, mark.bytes + bytes);
            }
            _ => {
                let (first, last) = (entry.index, entry.index);
                let time_ns = proposal_time_ns(&entry.data).unwrap_or(0);
                self.marks.push_back(Mark { first, last, bytes, time_ns, is_estimate: false });
            }
        }
    }

    /// Removes the entries from `first` on from the marks.
    fn unmark(&mut self, first: u64) {
        while let Some(mark) = self.marks.pop_back_if(|mark| mark.last >= first) {
            self.log_bytes -= mark.bytes;
            if mark.first < first {
                let rest = mark.part(mark.first, first - 1);
                self.log_bytes += rest.bytes;
                self.marks.push_back(rest);
            }
        }
    }

    /// Entries `low..high`, at least one, within `max_bytes`.
    pub(super) fn entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: u64,
        can_wait: bool,
    ) -> Result<Vec<LogEntry>, Miss> {
        if low <= self.truncated.0 {
            return Err(Miss::Truncated);
        }
        if high > self.last + 1 {
            return Err(Miss::Beyond);
        }
        let cached_first = self.last + 1 - self.entries.len() as u64;
        if low >= cached_first {
            let from = usize::try_from(low - cached_first).expect("within the cache");
            let to = usize::try_from(high - cached_first).expect("within the cache");
            return Ok(take_bytes(self.entries.range(from..to), max_bytes));
        }
        if let Some(position) = self.fetched.iter().position(|entry| entry.index == low) {
            let of_range = self.fetched[position..].iter().take_while(|entry| entry.index < high);
            return Ok(take_bytes(of_range, max_bytes));
        }
        // On any error except "temporarily unavailable", raft-rs panics or requests a snapshot (raft-rs pitfall 10).
        assert!(can_wait, "entries that raft needs at once are above the applied index");
        if self.requested.borrow_mut().insert(low) {
            let wanted = WantedRange { low, high: high.min(cached_first), max_bytes };
            self.wanted.borrow_mut().insert(low, wanted);
        }
        Err(Miss::OnDisk)
    }

    /// Holds entries read from disk until [`LogCache::drop_fetched`].
    pub(super) fn hold_fetched(&mut self, low: u64, entries: Vec<LogEntry>) {
        let mut indexes = entries.iter().map(|entry| entry.index).zip(low..);
        assert!(indexes.all(|(index, wanted)| index == wanted), "entries must be consecutive");
        self.requested.borrow_mut().remove(&low);
        self.fetched = entries;
    }

    /// Drops the entries that were read from disk.
    pub(super) fn drop_fetched(&mut self) {
        self.fetched = Vec::new();
    }

    /// The ranges that were requested but missing since the last call.
    pub(super) fn take_wanted(&self) -> Vec<WantedRange> {
        self.wanted.take().into_values().collect()
    }

    /// Advances the applied index and releases old entries over the budget.
    pub(super) fn applied_to(&mut self, applied: u64) {
        assert!(
            applied >= self.applied && applied <= self.last,
            "the applied index must be monotonic and within the log"
        );
        self.applied = applied;
        while self.bytes > self.bytes_max
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= applied)
        {
            self.bytes -= cost(&entry);
        }
    }
}

/// Memory that an entry takes, in bytes.
fn cost(entry: &LogEntry) -> usize {
    entry.data.len() + size_of::<LogEntry>()
}

fn take_bytes<'a>(entries: impl Iterator<Item = &'a LogEntry>, max_bytes: u64) -> Vec<LogEntry> {
    let mut taken = Vec::new();
    let mut bytes = 0u64;
    for entry in entries {
        bytes += entry.data.len() as u64 + 16;
        if bytes > max_bytes && !taken.is_empty() {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::EntryKind;

    fn entry(index: u64, term: u64) -> LogEntry {
        LogEntry { index, term, kind: EntryKind::Normal, data: vec![7; 100], checksum: None }
    }

    fn indexes(entries: &[LogEntry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn append_replaces_suffix_and_returns_range_to_delete() {
        let mut log = LogCache::new((5, 5), vec![], 5, vec![], 0, 1 << 20);
        assert_eq!(log.append(&[entry(6, 6), entry(7, 6), entry(8, 6), entry(9, 6)]), None);
        assert_eq!(log.append(&[entry(7, 8)]), Some((8, 9)));
        assert_eq!(log.last_index(), 7);
        assert_eq!(log.term(6), Ok(6));
        assert_eq!(log.term(7), Ok(8));
        assert_eq!(log.term(5), Ok(5));
        assert_eq!(log.term(8), Err(Miss::Beyond));
        assert_eq!(log.term(4), Err(Miss::Truncated));
    }

    #[test]
    #[should_panic(expected = "log terms must not decrease")]
    fn append_panics_on_decreasing_term() {
        let mut log = LogCache::new((5, 5), vec![], 5, vec![], 0, 1 << 20);
        log.append(&[entry(6, 7), entry(7, 6)]);
    }

    #[test]
    fn cache_evicts_only_applied_entries() {
        let mut log = LogCache::new((5, 5), vec![], 5, vec![], 0, 250);
        log.append(&(6..=10).map(|index| entry(index, 6)).collect::<Vec<_>>());
        log.applied_to(7);
        assert_eq!(indexes(&log.entries(8, 11, u64::MAX, false).expect("pinned")), [8, 9, 10]);
        assert_eq!(log.entries(6, 8, u64::MAX, true), Err(Miss::OnDisk));
        assert_eq!(log.take_wanted(), [WantedRange { low: 6, high: 8, max_bytes: u64::MAX }]);
        assert_eq!(log.entries(6, 8, u64::MAX, true), Err(Miss::OnDisk));
        assert_eq!(log.take_wanted(), [], "a fetch in progress is not requested again");
        log.hold_fetched(6, vec![entry(6, 6), entry(7, 6)]);
        assert_eq!(indexes(&log.entries(6, 8, 150, true).expect("fetched")), [6]);
        log.drop_fetched();
        assert_eq!(log.term(6), Ok(6), "terms never miss");
    }

    #[test]
    fn truncate_drops_terms_and_bytes_of_prefix() {
        let mut log = LogCache::new((5, 5), vec![], 5, vec![], 0, 1 << 20);
        log.append(&(6..=105).map(|index| entry(index, 6)).collect::<Vec<_>>());
        log.append(&(106..=205).map(|index| entry(index, 7)).collect::<Vec<_>>());
        log.applied_to(205);
        let row = 100 + ROW_BYTES;
        assert_eq!(log.log_bytes(), 200 * row);
        assert_eq!(log.bytes_up_to(55), 50 * row);
        assert_eq!(log.index_over_bytes(200 * row), 0);
        let over = log.index_over_bytes(100 * row);
        assert!((105..105 + MARK_ENTRIES_MAX).contains(&over), "{over}");
        assert_eq!(log.truncate(50), 6);
        assert_eq!(
            (log.first_index(), log.term(50), log.term(49)),
            (51, Ok(6), Err(Miss::Truncated))
        );
        assert_eq!(log.log_bytes(), 155 * row);
        assert_eq!(log.entries(50, 52, u64::MAX, true), Err(Miss::Truncated));
        assert_eq!(indexes(&log.entries(51, 53, u64::MAX, true).expect("kept")), [51, 52]);
        assert_eq!(log.truncate(150), 7);
        assert_eq!((log.term(151), log.log_bytes()), (Ok(7), 55 * row));
        assert_eq!(log.truncate(205), 7);
        assert_eq!((log.term(205), log.last_index(), log.log_bytes()), (Ok(7), 205, 0));
        log.append(&[entry(206, 9)]);
        assert_eq!((log.term(206), log.log_bytes()), (Ok(9), row));
    }

    #[test]
    fn log_size_shrinks_on_suffix_replacement_and_reset() {
        let mut log = LogCache::new((5, 5), vec![(6, 5)], 8, vec![], 600, 1 << 20);
        assert_eq!(log.log_bytes(), 600);
        log.append(&(9..=108).map(|index| entry(index, 6)).collect::<Vec<_>>());
        log.append(&[entry(19, 8)]);
        let row = 100 + ROW_BYTES;
        assert_eq!(log.log_bytes(), 600 + 11 * row);
        assert_eq!(log.bytes_up_to(7), 400);
        log.reset((500, 9));
        assert_eq!((log.first_index(), log.last_index(), log.term(500)), (501, 500, Ok(9)));
        assert_eq!(log.log_bytes(), 0);
    }
}
