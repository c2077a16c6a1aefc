//! Assertions on a replica's state, checked after every step.

use super::RaftReplica;
use super::members::ConfDurability;
use crate::effects::{HardState, Role};

impl RaftReplica {
    /// Checks the invariants that hold regardless of what peers send, in release builds too: a replica that violates
    /// one would send or persist false data. Invalid messages and rows instead produce errors where they are read.
    pub(super) fn check_invariants(&self) {
        let log = &self.raw.raft.raft_log;
        assert!(
            self.applied <= self.apply_sent,
            "the applied index must not exceed the entries sent to apply"
        );
        assert!(self.apply_sent <= log.committed, "only committed entries are sent to apply");
        assert!(log.committed <= log.last_index(), "the commit index is in the log");
        assert!(
            log.last_term() <= self.raw.raft.term,
            "no entry may have a term above the current term"
        );
        // A snapshot is sent to apply before it is durable, and the log begins after it.
        let is_installing = self.is_installing();
        let is_durable = is_installing || self.apply_sent <= log.persisted;
        assert!(is_durable, "only durable entries are applied (I1)");
        let truncated = self.raw.store().cache.first_index() - 1;
        assert!(is_installing || truncated <= self.applied, "only applied entries are truncated");
        let leads = self.reported.0 == Role::Leader;
        assert!(leads || self.pending.is_empty(), "only a leader has pending entries");
        let knows_conf = !matches!(self.conf_durability, ConfDurability::Unknown);
        assert_eq!(leads, knows_conf, "only a leader tracks configuration durability");
        debug_assert!(
            self.pending.iter().all(|one| one.term == self.raw.raft.term),
            "requests wait for entries of their own term"
        );
        debug_assert!(
            self.pending.iter().is_sorted_by(|one, next| one.index < next.index),
            "requests wait in the order of their entries"
        );
        debug_assert!(
            self.unpersisted.iter().is_sorted_by_key(|one| one.ready),
            "Readys become durable in order (I2)"
        );
    }
}

/// Checks that a new hard state does not retract anything that the previous one promised to other replicas.
pub(super) fn check_hard_state(last: HardState, new: HardState) {
    assert!(new.term >= last.term, "the term must not decrease");
    assert!(new.commit >= last.commit, "the commit index must not decrease");
    let may_vote = new.term > last.term || last.vote == raft::INVALID_ID;
    assert!(may_vote || new.vote == last.vote, "a replica votes at most once per term");
}
