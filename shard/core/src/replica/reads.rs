//! Linearizable reads with ReadIndex: a quorum confirms that the leader still leads (Raft thesis, section 6.4).
//!
//! Concurrent reads are batched into one ReadIndex request. Each request has a unique context that is never reused.

use std::mem;

use raft::{ReadState, StateRole};

use super::RaftReplica;
use crate::effects::{Effects, Now, ReadResponse, Rejection, Token};

/// A read that waits for a ReadIndex request, or is part of one.
pub(super) struct WaitingRead {
    pub(super) token: Token,
    pub(super) deadline_ms: u64,
}

/// One ReadIndex request: confirms this term's leadership with a quorum. Its context is never used again.
pub(super) struct ReadRound {
    pub(super) context: Vec<u8>,
    pub(super) reads: Vec<WaitingRead>,
    pub(super) ticks_left: u32,
}

impl RaftReplica {
    /// Queues a read for the next ReadIndex request.
    pub(crate) fn read(&mut self, token: Token, deadline_ms: u64) {
        self.reads.push(WaitingRead { token, deadline_ms });
    }

    /// True if a read waits for a ReadIndex request, for its response, or for the state machine.
    pub(super) fn has_reads(&self) -> bool {
        !self.reads.is_empty() || self.round.is_some() || !self.confirmed.is_empty()
    }

    pub(super) fn start_read_round(&mut self, now: Now, effects: &mut Effects) {
        if self.is_machine_stopped() {
            return self.reject_reads(effects);
        }
        if self.round.as_ref().is_some_and(|round| round.ticks_left == 0) {
            let lost = self.round.take().expect("just seen");
            self.reads.extend(lost.reads);
        }
        if self.reads.is_empty() || self.round.is_some() {
            return;
        }
        let no_leader = self.raw.raft.leader_id == raft::INVALID_ID;
        let (mut kept, mut rejected) = (Vec::new(), Vec::new());
        for read in mem::take(&mut self.reads) {
            if read.deadline_ms <= now.monotonic_ms {
                rejected.push((read.token, Rejection::Expired));
            } else if no_leader {
                rejected.push((read.token, Rejection::NotLeader(None)));
            } else {
                kept.push(read);
            }
        }
        let replies = rejected.into_iter();
        effects.reads.extend(replies.map(|(token, why)| ReadResponse { token, result: Err(why) }));
        let leads = self.raw.raft.state == StateRole::Leader;
        if kept.is_empty() || (leads && !self.raw.raft.commit_to_current_term()) {
            // raft drops a read before the term's first commit (raft-rs pitfall 12); it waits here.
            self.reads = kept;
            return;
        }
        self.rounds_started += 1;
        let mut context = self.config.seed.to_be_bytes().to_vec();
        context.extend_from_slice(&self.replica_id.0.to_be_bytes());
        context.extend_from_slice(&self.rounds_started.to_be_bytes());
        self.request_lease(now.monotonic_ms);
        self.raw.read_index(context.clone());
        let ticks_left = u32::try_from(self.config.election_ticks).expect("a small number");
        self.round = Some(ReadRound { context, reads: kept, ticks_left });
    }

    /// A quorum has responded to a ReadIndex request. Its reads now wait until the read index is applied.
    pub(super) fn confirm_reads(&mut self, state: &ReadState) {
        if self.round.as_ref().is_some_and(|round| round.context == state.request_ctx) {
            let round = self.round.take().expect("just seen");
            self.confirmed.push((state.index, round.reads));
            self.lease.confirm();
        }
    }

    /// Queues a read that got its index from a lease, and so needs no round.
    pub(crate) fn await_applied(&mut self, token: Token, index: u64) {
        // No deadline is needed: deadlines only keep expired reads out of ReadIndex rounds.
        self.confirmed.push((index, vec![WaitingRead { token, deadline_ms: u64::MAX }]));
    }

    /// Rejects every waiting read, because the local state no longer follows the log.
    pub(super) fn reject_reads(&mut self, effects: &mut Effects) {
        let result = Err(self.redirect_rejection());
        let requested = self.round.take().map_or(Vec::new(), |round| round.reads);
        let confirmed = mem::take(&mut self.confirmed).into_iter().flat_map(|(_, reads)| reads);
        let waiting = mem::take(&mut self.reads).into_iter().chain(requested).chain(confirmed);
        effects.reads.extend(waiting.map(|read| ReadResponse { token: read.token, result }));
    }

    pub(super) fn reply_confirmed(&mut self, effects: &mut Effects) {
        let applied = self.applied;
        self.confirmed.retain_mut(|(index, reads)| {
            if *index > applied {
                return true;
            }
            let replies = reads.drain(..);
            effects.reads.extend(
                replies.map(|read| ReadResponse { token: read.token, result: Ok(applied) }),
            );
            false
        });
    }
}
