//! Asynchronous fetches of log entries that are only on disk.
//!
//! If the entries are unreadable, the log prefix up to the applied index is discarded, unless the replica's state is
//! corrupt too. Unapplied entries are never dropped.

use super::RaftReplica;
use super::log_cache::WantedRange;
use crate::effects::{Effects, FetchLog, TruncateLog};
use crate::entry::LogEntry;

/// Maximum number of bytes that one fetch returns.
const FETCH_BYTES_MAX: u64 = 1 << 20;

impl RaftReplica {
    /// Requests entries that raft wants to send.
    pub(super) fn request_fetches(&mut self, ranges: Vec<WantedRange>, effects: &mut Effects) {
        let shard = self.shard;
        for wanted in ranges {
            let max_bytes = wanted.max_bytes.min(FETCH_BYTES_MAX);
            let (low, high) = (wanted.low, wanted.high);
            self.outstanding_io += 1;
            effects.fetches.push(FetchLog { shard, low, high, max_bytes });
        }
    }

    /// Delivers entries read from disk, so that raft-rs retries its send. A missing first entry is treated like a read
    /// error, which affects only this replica.
    pub(crate) fn fetched(&mut self, low: u64, entries: Vec<LogEntry>, effects: &mut Effects) {
        let is_gone = low < self.raw.store().cache.first_index();
        if entries.is_empty() && !is_gone {
            return self.log_unreadable(low, effects);
        }
        self.outstanding_io -= 1;
        self.raw.mut_store().cache.hold_fetched(low, entries);
        let waiting = self.raw.store().contexts.borrow_mut().remove(&low);
        for context in waiting.into_iter().flatten() {
            self.raw.on_entries_fetched(context);
        }
        self.raw.mut_store().cache.drop_fetched();
    }

    /// Handles unreadable log rows by truncating the log to the applied index. Applied entries are in the state, and a
    /// member that needs them gets a snapshot. If the log already starts there, the corruption is in its bounds or hard
    /// state. These are rewritten, because an idle shard would not rewrite them, and without them the replica could not
    /// vote after its next start.
    pub(crate) fn log_corrupt(&mut self, effects: &mut Effects) {
        let (begins, index) = (self.raw.store().cache.first_index() - 1, self.applied);
        if index < begins || self.corruption.is_some() || self.is_frozen() {
            return;
        }
        let replaced = Some(self.raw.store().hard_state);
        let cache = &mut self.raw.mut_store().cache;
        let term = match index > begins {
            true => cache.truncate(index),
            false => cache.term(begins).expect("a log knows the term before its first entry"),
        };
        let (shard, replica_id, first) = (self.shard, self.replica_id, begins + 1);
        effects.truncations.push(TruncateLog { shard, replica_id, first, index, term, replaced });
    }

    /// Like [`RaftReplica::log_corrupt`], but found by a fetch.
    pub(crate) fn log_unreadable(&mut self, low: u64, effects: &mut Effects) {
        // Only entries were read.
        if self.applied >= self.raw.store().cache.first_index() {
            self.log_corrupt(effects);
        }
        if low < self.raw.store().cache.first_index() {
            return self.fetched(low, Vec::new(), effects);
        }
        // The log of a corrupt replica is not truncated. Another leader will have the entries.
        self.outstanding_io -= 1;
        self.raw.mut_store().cache.hold_fetched(low, Vec::new());
        self.raw.store().contexts.borrow_mut().remove(&low);
    }
}
