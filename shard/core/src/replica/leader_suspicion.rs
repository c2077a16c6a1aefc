//! Temporarily ignores a leader that keeps sending invalid entries.
//!
//! A leader with a corrupt entry in memory would otherwise block all writes to its shard permanently, since its
//! heartbeats are valid. If a quorum ignores it, it steps down and a new leader overwrites the entry. If only this
//! replica does, its election fails and it follows the leader again.

/// A leader's term, and the ticks since its first rejected entry.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct LeaderSuspicion {
    since: Option<(u64, usize)>,
}

impl LeaderSuspicion {
    /// Records that an entry from this term's leader was rejected.
    pub(super) fn begin(&mut self, term: u64) {
        if self.since.is_none_or(|(suspected, _)| suspected != term) {
            self.since = Some((term, 0));
        }
    }

    /// Clears the suspicion after valid entries from a leader.
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// True while a leader is under suspicion and ticks are counted.
    pub(super) fn is_active(&self) -> bool {
        self.since.is_some()
    }

    pub(super) fn tick(&mut self, election_ticks: usize) {
        self.since = self.since.map(|(term, ticks)| (term, ticks + 1));
        // Long enough for its own election timeout to pass, and the others'.
        if self.since.is_some_and(|(_, ticks)| ticks > 5 * election_ticks) {
            self.since = None;
        }
    }

    /// True while the leader of this term is ignored.
    pub(super) fn ignores_leader_of(&self, term: u64, election_ticks: usize) -> bool {
        self.since.is_some_and(|(suspected, ticks)| suspected == term && ticks >= election_ticks)
    }
}
