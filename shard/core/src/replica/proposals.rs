//! Batches queued commands into log entries, without interpreting them.
//!
//! Only a leader proposes: raft-rs would silently forward the proposal to the leader, and the request would never get a
//! response (raft-rs pitfall 15).

use raft::StateRole;

use super::storage::checksum_context;
use super::{PendingEntry, RaftReplica};
use crate::command::is_too_new;
use crate::effects::{Effects, Now, Rejection, Reply, Token};
use crate::entry::{EntryBuilder, EntryKind};

/// Bytes of queued requests at which further ones are rejected, to leave memory for other shards. A single request may
/// be larger, and must still be able to queue.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// A request waiting to be put into an entry.
pub(super) struct Proposal {
    pub(super) token: Token,
    pub(super) command: Vec<u8>,
    pub(super) deadline_ms: u64,
}

impl RaftReplica {
    /// Queues a command for the next entry.
    pub(crate) fn propose(&mut self, token: Token, command: Vec<u8>, deadline_ms: u64) {
        self.queue.push_back(Proposal { token, command, deadline_ms });
    }

    /// Entries are proposed under this feature level from now on.
    pub(crate) fn set_feature_level(&mut self, level: u16) {
        self.config.feature_level = level;
    }

    /// Puts queued commands into entries, unless a disk write of this shard is pending: a batch therefore collects
    /// commands exactly as long as a sync takes.
    pub(super) fn batch_proposals(&mut self, now: Now, effects: &mut Effects) {
        if self.queue.is_empty() {
            return;
        }
        if self.raw.raft.state != StateRole::Leader || self.is_machine_stopped() {
            // raft-rs would silently forward it to the leader, and the request would get no response (raft-rs pitfall
            // 15).
            let rejection = Rejection::NotLeader(self.other_leader());
            let rejected = self.queue.drain(..);
            effects.replies.extend(rejected.map(|one| Reply { token: one.token, rejection }));
            return;
        }
        if self.unpersisted.iter().any(|ready| ready.has_entries) {
            return;
        }
        if self.raw.raft.lead_transferee.is_some() {
            // raft-rs drops proposals during a leadership transfer, so keep them queued until it succeeds or is
            // aborted.
            return self.shed_queued_proposals(now, effects);
        }
        while !self.queue.is_empty() {
            if !self.throttle.has_room() {
                return self.shed_queued_proposals(now, effects);
            }
            let mut builder = EntryBuilder::new(self.replica_id, now.wall_ns)
                .under(self.config.feature_level, now.is_agreed)
                .guessed(now.is_guess);
            let mut tokens = Vec::new();
            while let Some(next) = self.queue.front() {
                if !builder.has_room(next.command.len(), self.config.max_entry_bytes) {
                    break;
                }
                let next = self.queue.pop_front().expect("just seen");
                let is_late = next.deadline_ms <= now.monotonic_ms;
                if is_late || is_too_new(&next.command, self.config.feature_level) {
                    let rejection =
                        if is_late { Rejection::Expired } else { Rejection::FeatureLevelTooLow };
                    effects.replies.push(Reply { token: next.token, rejection });
                    continue;
                }
                let place = builder.push(&next.command);
                assert_eq!(
                    place as usize,
                    tokens.len(),
                    "each token must match its command's position"
                );
                tokens.push(next.token);
            }
            if !tokens.is_empty() {
                self.propose_entry(builder.finish(), tokens, effects);
            }
        }
    }

    fn propose_entry(&mut self, data: Vec<u8>, tokens: Vec<Token>, effects: &mut Effects) {
        assert_eq!(
            self.raw.raft.state,
            StateRole::Leader,
            "only a leader proposes (raft-rs pitfall 15)"
        );
        let before = self.raw.raft.raft_log.last_index();
        self.throttle.spend(data.len());
        let context =
            checksum_context(self.shard, before + 1, self.raw.raft.term, EntryKind::Normal, &data);
        if self.raw.propose(context, data).is_err() {
            // Too much is uncommitted (raft-rs pitfall 16). Nothing was appended.
            assert_eq!(
                before,
                self.raw.raft.raft_log.last_index(),
                "a rejected proposal must not be in the log"
            );
            let rejected = tokens.into_iter();
            effects
                .replies
                .extend(rejected.map(|token| Reply { token, rejection: Rejection::Busy }));
            return;
        }
        let index = self.raw.raft.raft_log.last_index();
        assert_eq!(index, before + 1, "a proposal is one entry");
        self.pending.push_back(PendingEntry { index, term: self.raw.raft.term, tokens });
    }

    /// Rejects queued requests that are past their deadline, and the newest ones if the queue is too large.
    pub(super) fn shed_queued_proposals(&mut self, now: Now, effects: &mut Effects) {
        let mut bytes = 0;
        self.queue.retain(|one| {
            let rejection = match one.deadline_ms <= now.monotonic_ms {
                true => Rejection::Expired,
                false if bytes >= WAITING_BYTES_MAX => Rejection::Busy,
                false => {
                    bytes += one.command.len();
                    return true;
                }
            };
            effects.replies.push(Reply { token: one.token, rejection });
            false
        });
    }
}
