//! Raft log truncation (compaction).
//!
//! Entries that no member needs are deleted. Those that a slow or absent member needs are kept up to a limit in entries
//! and in bytes. Beyond it the member gets a snapshot, and the entries after the snapshot are kept until it has them.
//!
//! Only locally applied entries are deleted. Applied rows and the deletion go to the same write-ahead log in that
//! order, so a crash cannot keep the deletion and lose the rows.

use raft::StateRole;

use super::RaftReplica;
use crate::core_config::CoreConfig;
use crate::effects::{Effects, TruncateLog};

/// Ticks between checks of a log that hardly grows.
const SAMPLE_TICKS: u32 = 20;
/// Number of entries, or of bytes, at which the log is truncated without waiting.
const BATCH_ENTRIES: u64 = 1024;
const BATCH_BYTES: u64 = 1 << 20;
/// Maximum number of a shard's entries deleted in one batch, to bound the batch's latency.
const DELETED_PER_BATCH_MAX: u64 = 4096;
/// While a snapshot is in progress, a log may grow by the snapshot's own size plus this many times its limit in bytes.
const RESERVE_FACTOR: u64 = 4;
/// Ticks after which the log is truncated even if only one entry can be deleted.
const AGE_TICKS: u32 = 600;

/// The log at the last truncation check.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct LogSample {
    last_index: u64,
    applied: u64,
    bytes: u64,
}

impl LogSample {
    /// Returns the initial sample of a starting replica, whose whole log is due for a truncation check.
    pub(super) fn at_start(applied: u64) -> LogSample {
        LogSample { last_index: applied, applied, bytes: 0 }
    }
}

/// Entries and bytes that make a truncation worthwhile: small compared to the limits.
pub(super) fn truncation_batch(config: &CoreConfig) -> (u64, u64) {
    let entries = BATCH_ENTRIES.min(config.log_entries_max / 4).max(1);
    (entries, BATCH_BYTES.min(config.log_bytes_max / 4).max(1))
}

impl RaftReplica {
    /// Ages the log by one tick. Returns true if a truncation check is due.
    pub(super) fn tick_log(&mut self) -> bool {
        self.ticks_since_truncation = self.ticks_since_truncation.saturating_add(1);
        let is_due = self.ticks_since_truncation.is_multiple_of(SAMPLE_TICKS);
        self.is_log_sample_due |= is_due;
        is_due
    }

    /// Schedules the deletion of all unneeded entries in this step, regardless of their number, because a quiesced log
    /// does not age. Returns true if there are any.
    pub(super) fn truncate_soon(&mut self) -> bool {
        let is_due =
            self.truncatable_index().min(self.applied) >= self.raw.store().cache.first_index();
        if is_due {
            (self.ticks_since_truncation, self.is_log_sample_due) = (AGE_TICKS, true);
        }
        is_due
    }

    /// Truncates the beginning of a long or old log if it is worthwhile.
    pub(super) fn truncate(&mut self, effects: &mut Effects) {
        if !self.is_log_long() || (!self.is_log_sample_due && !self.has_log_grown()) {
            return;
        }
        let cache = &self.raw.store().cache;
        let (begins, bytes) = (cache.first_index() - 1, cache.log_bytes());
        self.is_log_sample_due = false;
        let last_index = self.raw.raft.raft_log.last_index();
        self.log_sample = LogSample { last_index, applied: self.applied, bytes };
        // Entries needed for a snapshot in transfer are bounded by its timeout and by write throttling.
        let over_cap = self.over_cap(1).min(self.raw.store().offers.borrow().lowest_floor());
        let wanted = self.truncatable_index().max(over_cap).min(self.applied);
        if wanted <= begins {
            return;
        }
        let is_old = self.ticks_since_truncation >= AGE_TICKS;
        let (batch_entries, batch_bytes) = self.truncation_batch;
        let is_worthwhile = wanted - begins >= batch_entries
            || self.raw.store().cache.bytes_up_to(wanted) >= batch_bytes;
        if !is_worthwhile && !is_old {
            return;
        }
        let index = wanted.min(begins + DELETED_PER_BATCH_MAX);
        let term = self.raw.mut_store().cache.truncate(index);
        let (shard, replica_id, first) = (self.shard, self.replica_id, begins + 1);
        let replaced = None;
        effects.truncations.push(TruncateLog { shard, replica_id, first, index, term, replaced });
        // The log is checked again in the next step if more of it must be deleted.
        self.log_sample.bytes = self.raw.store().cache.log_bytes();
        match index == wanted {
            true => self.ticks_since_truncation = 0,
            false => self.is_log_sample_due = true,
        }
    }

    /// True if the log may be worth truncating: enough of it is applied, or it is large or old.
    fn is_log_long(&self) -> bool {
        // The snapshot that replaces a corrupt state will resume from somewhere in the current log.
        if self.is_frozen() || self.corruption.is_some() {
            return false;
        }
        let cache = &self.raw.store().cache;
        let applied = self.applied - (cache.first_index() - 1);
        let (batch_entries, batch_bytes) = self.truncation_batch;
        let is_old = self.ticks_since_truncation >= AGE_TICKS && applied > 0;
        is_old || applied >= batch_entries || cache.log_bytes() >= batch_bytes
    }

    /// Whether the log or the applied index has grown enough to check again before the next tick: entries that a leader
    /// accepted without a quorum can only be deleted once it is back, and then all at once.
    fn has_log_grown(&self) -> bool {
        let (entries, bytes) = self.truncation_batch;
        let LogSample { last_index, applied, bytes: bytes_then } = self.log_sample;
        self.raw.raft.raft_log.last_index() >= last_index + entries / 4
            || self.applied >= applied + entries / 4
            || self.raw.store().cache.log_bytes() >= bytes_then + bytes / 4
    }

    /// The index up to which no member needs the log. A leader knows it; followers get it from their leader.
    fn truncatable_index(&self) -> u64 {
        if self.raw.raft.state != StateRole::Leader {
            return self.leader_log_floor;
        }
        let begins = self.raw.store().cache.first_index() - 1;
        let offers = self.raw.store().offers.borrow();
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.replica_id.0);
        let needed = others.map(|(&id, progress)| match offers.floor(id) {
            Some(floor) => floor.max(progress.matched),
            // The member has not responded in this term, or needs a snapshot, so keep the rest of the log for it.
            None => progress.matched.max(begins),
        });
        needed.min().unwrap_or(u64::MAX)
    }

    /// The index up to which the log must be truncated to fit its size limits divided by `part`.
    pub(super) fn over_cap(&self, part: u64) -> u64 {
        let cache = &self.raw.store().cache;
        let entries_max = self.config.log_entries_max / part;
        let bytes_max = self.config.log_bytes_max / part;
        let by_entries = cache.last_index().saturating_sub(entries_max);
        by_entries.max(cache.index_over_bytes(bytes_max))
    }

    /// Bytes by which the log may grow for any snapshot in transfer, however small.
    pub(super) fn log_reserve(&self) -> u64 {
        self.config.log_bytes_max.saturating_mul(RESERVE_FACTOR)
    }
}
