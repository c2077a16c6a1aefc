//! Replica shutdown, either to reopen it from its rows or before its rows are deleted.
//!
//! A replica shuts down only after all of its log writes, snapshot installations, fetches and applies have completed.
//! Their completions need the replica (I6), and the work may still change its rows.

use ledger_types::ReplicaId;

use super::RaftReplica;
use crate::effects::{Effects, Rejection, Reply, StoppedReplica};

/// Why a replica is shutting down. While its outstanding I/O drains, it accepts no messages or requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Closing {
    /// The replica restarts from its rows, after its state was replaced or the replacement failed.
    Reopen,
    /// The replica was removed from its shard, and its rows will be deleted. It sends no more messages.
    Stop,
}

impl RaftReplica {
    pub(crate) fn replica_id(&self) -> ReplicaId {
        self.replica_id
    }

    /// Stops this replica permanently.
    pub(crate) fn stop(&mut self) {
        self.closing = Some(Closing::Stop);
    }

    /// Rejects all waiting requests, and reports the shutdown once no I/O is outstanding. Returns true if the replica
    /// has shut down.
    pub(super) fn close(&mut self, effects: &mut Effects) -> bool {
        let rejection = self.redirect_rejection();
        let rejected = self.queue.drain(..);
        effects.replies.extend(rejected.map(|one| Reply { token: one.token, rejection }));
        let unknown = self.pending.drain(..).flat_map(|one| one.tokens);
        let rejection = Rejection::OutcomeUnknown;
        effects.replies.extend(unknown.map(|token| Reply { token, rejection }));
        self.reject_reads(effects);
        {
            let mut offers = self.raw.store().offers.borrow_mut();
            offers.clear();
            effects.releases.extend(offers.take_releases());
        }
        if !self.is_closed() {
            return false;
        }
        let (shard, replica_id) = (self.shard, self.replica_id);
        match self.is_stopping() {
            true => effects.stopped.push(StoppedReplica { shard, replica_id }),
            false => effects.reopens.push(shard),
        }
        true
    }

    /// True once the replica is shutting down and has no outstanding I/O.
    fn is_closed(&self) -> bool {
        let is_quiet = self.outstanding_io == 0;
        match self.closing {
            None => false,
            Some(Closing::Reopen) => is_quiet,
            Some(Closing::Stop) => is_quiet && self.is_machine_idle(),
        }
    }

    /// The rejection for a request that another replica may be able to serve.
    pub(super) fn redirect_rejection(&self) -> Rejection {
        match self.is_stopping() {
            true => Rejection::NoReplica,
            false => Rejection::NotLeader(self.other_leader()),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, MessageType};

    use super::*;
    use crate::effects::{Now, Persist, Token};
    use crate::replica::tests::{replica, report};

    /// The leader sends one more entry, and commits all that it has sent.
    fn append(replica: &mut RaftReplica, index: u64) -> Persist {
        let effects = report(replica, 2, MessageType::MsgAppend, |message| {
            (message.index, message.commit) = (index - 1, index);
            message.log_term = if index == 6 { 5 } else { 6 };
            message.entries.push(Entry { index, term: 6, ..Entry::default() });
        });
        effects.persist.into_iter().next().expect("the entry is written")
    }

    fn collected(replica: &mut RaftReplica, change: impl FnOnce(&mut RaftReplica)) -> Effects {
        let mut effects = Effects::default();
        change(replica);
        replica.collect(Now::default(), &mut effects);
        effects
    }

    fn durable(replica: &mut RaftReplica, written: &Persist) -> Effects {
        let mut effects = Effects::default();
        replica.persisted(written.ready, &mut effects);
        replica.collect(Now::default(), &mut effects);
        effects
    }

    /// A replica with an entry that is being applied, and one that is being written.
    fn replica_with_pending_io() -> (RaftReplica, Persist) {
        let mut replica = replica();
        let first = append(&mut replica, 6);
        let effects = durable(&mut replica, &first);
        assert_eq!((effects.messages.len(), effects.committed.len()), (1, 1));
        for commit in &effects.persist {
            assert!(durable(&mut replica, commit).persist.is_empty());
        }
        let second = append(&mut replica, 7);
        (replica, second)
    }

    #[test]
    fn stop_waits_for_disk_and_apply_and_sends_nothing() {
        let (mut replica, second) = replica_with_pending_io();
        replica.propose(Token(1), Vec::new(), 1_000);
        replica.read(Token(2), 1_000);
        let effects = collected(&mut replica, RaftReplica::stop);
        assert_eq!(effects.replies, [Reply { token: Token(1), rejection: Rejection::NoReplica }]);
        assert_eq!(effects.reads[0].result, Err(Rejection::NoReplica));
        assert!(effects.stopped.is_empty() && !replica.is_closed());
        let effects = durable(&mut replica, &second);
        assert!(effects.messages.is_empty(), "it does not acknowledge: {:?}", effects.messages);
        assert!(effects.committed.is_empty() && effects.stopped.is_empty(), "6 is being applied");
        let effects = report(&mut replica, 2, MessageType::MsgRequestVote, |message| {
            (message.term, message.index, message.log_term) = (9, 9, 9);
        });
        assert!(effects.messages.is_empty() && effects.persist.is_empty(), "it does not vote");
        let effects = collected(&mut replica, |replica| replica.applied(6));
        let (shard, replica_id) = (replica.shard, replica.replica_id());
        assert_eq!(effects.stopped, [StoppedReplica { shard, replica_id }]);
        assert!(replica.is_closed() && effects.reopens.is_empty());
    }

    #[test]
    fn stop_does_not_wait_for_failed_state_machine() {
        let (mut replica, second) = replica_with_pending_io();
        collected(&mut replica, RaftReplica::stop);
        assert!(durable(&mut replica, &second).stopped.is_empty());
        let effects = collected(&mut replica, |replica| replica.corrupt(true));
        assert_eq!(effects.stopped.len(), 1);
    }
}
