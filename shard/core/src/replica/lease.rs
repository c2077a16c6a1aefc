//! The replica's side of leader leases: when a leader holds one, and the vote embargo that makes it safe.
//!
//! See [`crate::lease`] for the protocol. raft-rs has a similar embargo, but counts it in ticks, which are configurable,
//! are made up for after a stall, and start from zero with the process. This one depends on monotonic time only.

use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};

use super::RaftReplica;
use crate::effects::{Effects, ReplicaBoot};
use crate::lease::Lease;

/// The lease that a ReadIndex round yields.
#[derive(Clone, Copy, Debug)]
struct Grant {
    term: u64,
    expires_ms: u64,
}

/// A replica's leader lease and its vote embargo, the period in which it must not vote.
#[derive(Debug, Default)]
pub(super) struct LeaseState {
    /// Pending lease, which takes effect when a quorum confirms the outstanding ReadIndex round.
    requested: Option<Grant>,
    granted: Option<Grant>,
    /// The last term in which this replica began a leadership transfer.
    transfer_term: u64,
    /// The lease last published to the executor.
    published: Option<Lease>,
    /// Monotonic time at which the vote embargo ends.
    embargo_end_ms: u64,
    /// A requested campaign is waiting for the embargo to end.
    pub(super) is_campaign_deferred: bool,
}

impl LeaseState {
    /// A quorum has confirmed the outstanding ReadIndex round.
    pub(super) fn confirm(&mut self) {
        self.granted = self.requested.take();
    }

    /// Revokes the current and the pending lease, because their quorums may not be quorums of the new configuration.
    pub(super) fn revoke(&mut self) {
        (self.requested, self.granted) = (None, None);
    }

    /// Ends leases for the rest of the term. Even if the transfer is aborted, its `MsgTimeoutNow` may still arrive, and
    /// starts an election that is exempt from the embargo.
    pub(super) fn begin_transfer(&mut self, term: u64) {
        self.transfer_term = term;
    }
}

impl RaftReplica {
    /// Notes that a ReadIndex round starts. Its messages leave after `now_ms`.
    pub(super) fn request_lease(&mut self, now_ms: u64) {
        let raft = &self.raw.raft;
        let grant = Grant { term: raft.term, expires_ms: now_ms + self.config.lease_ms };
        self.lease.requested = (raft.state == StateRole::Leader).then_some(grant);
    }

    /// Reports the lease if it has changed. Must follow every event of the replica.
    pub(crate) fn publish_lease(&mut self, now_ms: u64, effects: &mut Effects) {
        let lease = self.current_lease(now_ms);
        if lease != self.lease.published {
            self.lease.published = lease;
            effects.leases.push((self.shard, lease));
        }
    }

    fn current_lease(&self, now_ms: u64) -> Option<Lease> {
        let Grant { term, expires_ms } = self.lease.granted?;
        let raft = &self.raw.raft;
        let is_valid = now_ms < expires_ms
            && (raft.state, raft.term) == (StateRole::Leader, term)
            && self.lease.transfer_term != term
            && self.corruption.is_none()
            && !self.is_frozen()
            && raft.raft_log.match_term(self.applied, term);
        let (commit, applied) = (raft.raft_log.committed, self.applied);
        is_valid.then_some(Lease { term, expires_ms, commit, applied })
    }

    /// Monotonic time at which the vote embargo ends.
    pub(crate) fn embargo_end_ms(&self) -> u64 {
        self.lease.embargo_end_ms
    }

    /// Continues a vote embargo that may have been in effect before the replica started. A replica still in the first
    /// term has never responded to a leader, because it would have synced the leader's term first. A new shard
    /// therefore elects a leader immediately.
    pub(crate) fn inherit_embargo(&mut self, end_ms: u64) {
        if self.raw.raft.term > ReplicaBoot::FIRST.1 {
            self.lease.embargo_end_ms = end_ms;
        }
    }

    /// Restarts the embargo if the message is from a current leader, which may count the response towards a lease.
    pub(super) fn restart_embargo(&mut self, message: &Message, now_ms: u64) {
        let kind = message.get_msg_type();
        if matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat)
            && message.term >= self.raw.raft.term
        {
            self.lease.embargo_end_ms = now_ms + self.config.vote_embargo_ms;
        }
    }

    /// True if a vote or pre-vote request must be ignored. Requests from earlier terms are exempt, since Raft rejects
    /// them.
    pub(super) fn is_vote_embargoed(&self, message: &Message, now_ms: u64) -> bool {
        let kind = message.get_msg_type();
        matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && now_ms < self.lease.embargo_end_ms
            && message.term >= self.raw.raft.term
            && message.context != CAMPAIGN_TRANSFER
    }

    /// True if this replica must not start an election. A sole voter is exempt, since no other replica can hold a
    /// lease.
    pub(super) fn is_campaign_embargoed(&self, now_ms: u64) -> bool {
        now_ms < self.lease.embargo_end_ms && !self.raw.raft.prs().is_singleton()
    }

    /// Called before raft's tick: keeps the election timeout from expiring during the embargo. The timer stops where its
    /// random part begins, so that replicas do not all campaign when the embargo ends.
    pub(super) fn hold_election_timer(&mut self, now_ms: u64) {
        if self.raw.raft.state != StateRole::Leader && self.is_campaign_embargoed(now_ms) {
            let raft = &mut self.raw.raft;
            let elapsed_max =
                self.config.election_ticks.min(raft.randomized_election_timeout() - 1);
            raft.election_elapsed = raft.election_elapsed.min(elapsed_max - 1);
        }
    }

    /// Starts an election that was requested during the embargo, once that is over. True if it tried.
    pub(super) fn resume_campaign(&mut self, now_ms: u64) -> bool {
        let is_due = self.lease.is_campaign_deferred && !self.is_campaign_embargoed(now_ms);
        if is_due {
            self.lease.is_campaign_deferred = false;
            self.campaign(now_ms);
        }
        is_due
    }
}

#[cfg(test)]
mod tests;
