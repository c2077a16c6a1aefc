//! A shard's Raft replica: the raft-rs node, its in-memory log, and the requests that wait for it.
//!
//! This module and its submodules encapsulate all raft-rs types; messages leave as opaque bytes. A replica never
//! blocks, and never releases a message or an acknowledgment before the state that it promises is durable (I1).
//!
//! [`RaftReplica`] is one type whose methods are grouped by subject in the submodules, such as elections, reads,
//! snapshots and repair.

mod closing;
mod election;
mod fetches;
mod invariants;
mod leader_suspicion;
mod leader_verification;
mod lease;
mod log_cache;
mod members;
mod offers;
mod proposals;
mod quiescence;
mod reads;
mod repair;
mod snapshots;
mod start;
mod status;
mod storage;
mod throttle;
mod transfer_backoff;
mod truncation;
mod validation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledger_types::{NodeId, ReplicaId, ShardId};
use raft::eraftpb::{self, Message, MessageType};
use raft::{RawNode, Ready, StateRole};
use raft_prost::Message as _;

use crate::core_config::CoreConfig;
use crate::effects::{
    CommittedEntries, Effects, HardState, Lane, Now, OutMessage, Persist, ProposedCommand,
    RaftMessage, Rejection, Reply, Role, Token,
};
use crate::entry::{EntryKind, LogEntry};
use crate::peers::Peers;
use crate::rejected_message::RejectedMessage;

use closing::Closing;
use invariants::check_hard_state;
use leader_suspicion::LeaderSuspicion;
use leader_verification::LeaderVerification;
use lease::LeaseState;
use members::ConfDurability;
use proposals::Proposal;
use quiescence::Quiescence;
pub(crate) use quiescence::WakePriority;
use reads::{ReadRound, WaitingRead};
use repair::Corruption;
use snapshots::IncomingSnapshot;
use storage::{LogStorage, from_raft_entry, seal};
use throttle::Throttle;
use transfer_backoff::TransferBackoff;
use truncation::LogSample;
pub use validation::{carries_log_data, message_checksum};

/// An uncommitted entry of this leader, and the requests that wait for its commands.
struct PendingEntry {
    index: u64,
    term: u64,
    tokens: Vec<Token>,
}

/// A Ready that is not durable yet. Its messages are held back until it is (I1, I2).
struct PendingReady {
    ready: u64,
    messages: Vec<Message>,
    has_entries: bool,
    must_sync: bool,
}

/// One replica of a shard.
///
/// Invariants, checked after every event that concerns the shard:
/// - `applied <= apply_sent <= commit`, and applied never goes back.
/// - unpersisted Readys are in the order of their numbers (I2).
/// - only a leader has pending entries.
pub(crate) struct RaftReplica {
    shard: ShardId,
    replica_id: ReplicaId,
    table: BTreeMap<u64, NodeId>,
    members_epoch: u64,
    /// Nodes of the senders that are not in this replica's table.
    unknown_peers: BTreeMap<u64, NodeId>,
    leader_verification: LeaderVerification,
    leader_suspicion: LeaderSuspicion,
    raw: RawNode<LogStorage>,
    config: CoreConfig,
    random: u64,
    election_timeout: usize,
    timeout_chosen_for: (u64, StateRole, u64),
    /// The preferred leader. If unset, it is derived from the shard ID.
    preferred_leader: Option<ReplicaId>,
    /// This replica's node should not lead.
    is_ineligible: bool,
    transfer_backoff: TransferBackoff,
    quiescence: Quiescence,
    queue: VecDeque<Proposal>,
    pending: VecDeque<PendingEntry>,
    handed_out: u64,
    unpersisted: VecDeque<PendingReady>,
    /// The hard state has changed since it was last persisted.
    is_hard_state_dirty: bool,
    reads: Vec<WaitingRead>,
    round: Option<ReadRound>,
    rounds_started: u64,
    confirmed: Vec<(u64, Vec<WaitingRead>)>,
    lease: LeaseState,
    apply_sent: u64,
    applied: u64,
    ticks_leading: u32,
    /// Ticks since this replica last led or received a message from its leader.
    ticks_leaderless: usize,
    /// Raft was asked to campaign because a request needs a leader; once per start.
    has_campaigned: bool,
    /// While this replica leads: progress in making the newest configuration durable everywhere.
    conf_durability: ConfDurability,
    /// A snapshot being received.
    incoming: Option<IncomingSnapshot>,
    /// Set while the local state is corrupt.
    corruption: Option<Corruption>,
    /// Entries acknowledged up to this term may be missing from the log; 0 for none.
    lost_term: u64,
    /// Set if the replica is shutting down, which it does once no I/O is outstanding.
    closing: Option<Closing>,
    /// Number of outstanding log writes, snapshot installations and fetches.
    outstanding_io: u64,
    /// The leader's log is truncated up to this index.
    leader_log_floor: u64,
    /// The highest commit index that a leader reported; `None` until one has since the start.
    received_commit: Option<u64>,
    ticks_since_truncation: u32,
    /// Number of entries and of bytes at which the log is worth truncating.
    truncation_batch: (u64, u64),
    /// Write throttle that limits how fast the log may grow.
    throttle: Throttle,
    /// The log is due for the next truncation check.
    is_log_sample_due: bool,
    /// Log statistics as of the last truncation check.
    log_sample: LogSample,
    /// The status has changes that `reported` does not contain.
    is_status_due: bool,
    reported: (Role, u64, Option<NodeId>),
}

impl RaftReplica {
    /// Advances Raft's logical clock by one tick. Returns true if there are effects to collect. Leadership is not
    /// transferred to `lagging_nodes`, and `full_nodes` accept no entries.
    pub(crate) fn tick(
        &mut self,
        now_ms: u64,
        lagging_nodes: &BTreeSet<NodeId>,
        full_nodes: &BTreeSet<NodeId>,
    ) -> bool {
        if self.is_frozen() {
            return true;
        }
        // This must run before the raft-rs tick, which may reset the followers' `recent_active` flags.
        let mut has_effects = self.tick_leading(lagging_nodes, full_nodes);
        has_effects |= self.tick_leaderless();
        self.keep_from_campaigning();
        self.hold_election_timer(now_ms);
        has_effects |= self.raw.tick();
        has_effects |= self.resume_campaign(now_ms);
        self.keep_election_timeout();
        self.leader_verification.tick(self.config.election_ticks);
        self.leader_suspicion.tick(self.config.election_ticks);
        has_effects |= self.tick_log();
        has_effects |= self.tick_offers();
        self.tick_throttle();
        if let Some(round) = &mut self.round {
            round.ticks_left = round.ticks_left.saturating_sub(1);
        }
        has_effects || !self.reads.is_empty() || self.round.is_some() || !self.queue.is_empty()
    }

    /// Processes a message from another replica, received from node `from`. An invalid message is dropped, and reported
    /// if the sender is at fault.
    pub(crate) fn step(
        &mut self,
        from: NodeId,
        now: Now,
        message: &RaftMessage,
        peers: &Peers,
        effects: &mut Effects,
    ) {
        if self.is_frozen() {
            return;
        }
        if message.payload.first() == Some(&leader_verification::NON_RAFT_PREFIX) {
            return self.step_non_raft_message(from, message, effects);
        }
        let mut decoded = match self.admit(from, now, message) {
            Ok(Some(decoded)) => decoded,
            Ok(None) => return self.note_activity(),
            Err(fault) => {
                // The message may come from a new, unknown leader, which is accepted only once the old one is
                // unresponsive.
                self.note_activity();
                let shard = self.shard;
                effects.rejected.push(RejectedMessage { shard, from, fault });
                return self.query_members(effects);
            }
        };
        self.observe_message(&mut decoded, message, peers);
        match decoded.get_msg_type() {
            // A corrupt replica would transfer leadership back immediately. A new leader that is leaving its shard
            // would then retry the transfer each time, before it learns of the corruption.
            MessageType::MsgTimeoutNow
                if self.corruption.is_some() || self.is_voting_suspended() =>
            {
                return;
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if self.is_voting_suspended() =>
            {
                return;
            }
            _ if self.is_vote_embargoed(&decoded, now.monotonic_ms) => return,
            MessageType::MsgHeartbeatResponse => self.handle_corruption_report(&decoded),
            MessageType::MsgSnapshot if decoded.request_snapshot != 0 => {
                return self.repair_offered(decoded, effects);
            }
            MessageType::MsgSnapshot => return self.offered(decoded, effects),
            _ => {}
        }
        let is_append = decoded.get_msg_type() == MessageType::MsgAppend;
        let reported = if is_append { decoded.commit } else { 0 };
        self.restart_embargo(&decoded, now.monotonic_ms);
        // A rejected message (an unknown responder, a dropped proposal) changes nothing.
        let _ = self.raw.step(decoded);
        let raft = &self.raw.raft;
        let is_same = self.timeout_chosen_for == (raft.term, raft.state, raft.leader_id);
        // raft-rs ignores the election timeout of a leader.
        if !is_same || raft.state != StateRole::Leader {
            self.keep_election_timeout();
        }
        if self.raw.raft.leader_id == message.from.0 {
            self.ticks_leaderless = 0;
            self.leader_log_floor = self.leader_log_floor.max(message.log_floor);
            self.received_commit = self.received_commit.max(Some(reported.max(message.commit)));
        }
    }

    /// Everything up to this Ready is durable: its messages may be sent.
    pub(crate) fn persisted(&mut self, ready: u64, effects: &mut Effects) {
        assert!(ready <= self.handed_out, "only a Ready that was handed out can become durable");
        self.outstanding_io = self.outstanding_io.saturating_sub(1);
        // raft keeps the last index and term of each Ready by its number, so that a Ready whose entries were
        // overwritten in the meantime marks none of the newer ones durable (I5).
        // Readys that needed no sync and only waited behind this one are released with it.
        let is_done = |one: &mut PendingReady| one.ready <= ready || !one.must_sync;
        while let Some(done) = self.unpersisted.pop_front_if(is_done) {
            self.raw.on_persist_ready(done.ready);
            if self.incoming.is_some() {
                self.end_install(done.ready);
            }
            self.send(done.messages, effects);
        }
    }

    /// The state machine's rows up to this index are written.
    pub(crate) fn applied(&mut self, index: u64) {
        // Only the driver advances raft's applied index, and only forward (raft-rs pitfall 6).
        assert!(
            index >= self.applied && index <= self.apply_sent,
            "the applied index must be monotonic and not beyond the entries sent to apply"
        );
        self.applied = index;
        // If the state machine is stopped, raft-rs and the cache have already advanced past this index.
        if !self.is_machine_stopped() {
            self.raw.advance_apply_to(index);
            self.raw.mut_store().cache.applied_to(index);
        }
    }

    /// Messages to a node are being lost. True if that concerns this shard.
    pub(crate) fn unreachable(&mut self, node: NodeId) -> bool {
        let lost: Vec<u64> =
            self.table.iter().filter(|(_, on)| **on == node).map(|(&id, _)| id).collect();
        for &id in &lost {
            self.raw.report_unreachable(id);
        }
        !lost.is_empty()
    }

    /// Finishes the step: proposes queued commands, sends a ReadIndex request if one is due, and turns every raft-rs
    /// Ready into effects. Returns true if the replica has shut down.
    pub(crate) fn collect(&mut self, now: Now, effects: &mut Effects) -> bool {
        if self.closing.is_some() {
            return self.close(effects);
        }
        if self.incoming.is_some() {
            self.restore_if_idle(effects);
        }
        loop {
            self.batch_proposals(now, effects);
            if matches!(self.conf_durability, ConfDurability::Due) {
                self.make_conf_durable();
            }
            if self.is_installing() {
                break;
            }
            self.start_read_round(now, effects);
            if !self.raw.has_ready() {
                break;
            }
            // Nothing is stepped or proposed until raft has advanced past the Ready (raft-rs pitfall 3).
            let ready = self.raw.ready();
            self.handle_ready(ready, effects);
        }
        self.truncate(effects);
        self.reply_confirmed(effects);
        let wanted = self.raw.store().cache.take_wanted();
        if !wanted.is_empty() {
            self.request_fetches(wanted, effects);
        }
        self.request_snapshots(effects);
        self.offer_repairs(effects);
        self.report_change(effects);
        self.check_invariants();
        false
    }

    /// True while no message, tick or request may touch the shard.
    fn is_frozen(&self) -> bool {
        self.closing.is_some() || self.incoming.as_ref().is_some_and(IncomingSnapshot::holds_shard)
    }

    /// True from the moment raft returns a snapshot until it is installed.
    fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(IncomingSnapshot::is_installing)
    }

    /// True while committed entries do not reach the state machine.
    fn is_machine_stopped(&self) -> bool {
        self.corruption.as_ref().is_some_and(Corruption::stops_machine)
    }

    /// True once the replica is stopping and must not send any more messages.
    fn is_stopping(&self) -> bool {
        matches!(self.closing, Some(Closing::Stop))
    }

    fn handle_ready(&mut self, mut ready: Ready, effects: &mut Effects) {
        for state in ready.take_read_states() {
            self.confirm_reads(&state);
        }
        // A leader's messages do not depend on its own disk write, so they are sent immediately (raft-rs pitfall 2).
        self.send(ready.take_messages(), effects);
        // These entries are already durable locally: even a leader applies only after its own sync (raft-rs pitfall 5).
        let committed = ready.take_committed_entries();
        let from_raft = |entry| from_raft_entry(self.shard, entry);
        let entries: Vec<LogEntry> = ready.take_entries().into_iter().map(from_raft).collect();
        let delete = self.raw.mut_store().cache.append(&entries);
        if let Some(hs) = ready.hs() {
            let new = HardState { term: hs.term, vote: hs.vote, commit: hs.commit };
            check_hard_state(self.raw.store().hard_state, new);
            self.raw.mut_store().hard_state = new;
            self.is_hard_state_dirty = true;
        }
        let (number, must_sync) = (ready.number(), ready.must_sync());
        assert!(number > self.handed_out, "Readys are numbered in order (I2)");
        self.handed_out = number;
        let messages = ready.take_persisted_messages();
        let has_entries = !entries.is_empty();
        if !ready.snapshot().is_empty() {
            assert!(committed.is_empty() && !has_entries, "a snapshot is persisted alone (I3)");
            self.install(number, self.raw.store().hard_state, effects);
        } else if must_sync {
            // A new commit index alone is not worth a write: it is persisted with the next entries, term or vote
            // (raft-rs pitfall 27).
            let is_dirty = std::mem::take(&mut self.is_hard_state_dirty);
            let hard_state = is_dirty.then_some(self.raw.store().hard_state);
            // The hard state and the entries share one effect, so that they are written in one batch (I7).
            let shard = self.shard;
            self.outstanding_io += 1;
            effects.persist.push(Persist {
                shard,
                ready: number,
                hard_state,
                entries,
                delete,
                must_sync,
            });
        }
        // The synchronous advance function panics if it produces leader messages (raft-rs pitfall 4).
        self.raw.advance_append_async(ready);
        self.submit_to_apply(committed, effects);
        if must_sync || !self.unpersisted.is_empty() {
            let waiting = PendingReady { ready: number, messages, has_entries, must_sync };
            self.unpersisted.push_back(waiting);
        } else {
            // No message waits for a durable write, so the Ready counts as persisted.
            self.raw.on_persist_ready(number);
            self.send(messages, effects);
        }
    }

    fn submit_to_apply(&mut self, committed: Vec<eraftpb::Entry>, effects: &mut Effects) {
        if committed.is_empty() {
            return;
        }
        let from_raft = |entry| from_raft_entry(self.shard, entry);
        let entries: Vec<LogEntry> = committed.into_iter().map(from_raft).collect();
        let is_stopped = self.is_machine_stopped();
        for entry in &entries {
            assert_eq!(entry.index, self.apply_sent + 1, "committed entries come without a gap");
            self.apply_sent = entry.index;
            while let Some(first) = self.pending.pop_front_if(|first| first.index <= entry.index) {
                let ours = first.index == entry.index && first.term == entry.term && !is_stopped;
                for (position, token) in (0u32..).zip(first.tokens) {
                    if ours {
                        let (shard, index) = (self.shard, entry.index);
                        effects.proposed.push(ProposedCommand { shard, index, position, token });
                    } else {
                        let rejection = Rejection::OutcomeUnknown;
                        effects.replies.push(Reply { token, rejection });
                    }
                }
            }
        }
        let has_changes = entries.iter().any(|entry| entry.kind != EntryKind::Normal);
        let mut committed = CommittedEntries { shard: self.shard, entries, members: Vec::new() };
        if has_changes {
            self.apply_conf_changes(&mut committed);
        }
        match is_stopped {
            true => self.skip_committed(),
            false => effects.committed.push(committed),
        }
    }

    /// If role, term or leader changed, fails the requests that waited for the old leader and reports the new status.
    fn report_change(&mut self, effects: &mut Effects) {
        let view = self.view();
        if view == self.reported && !self.is_status_due {
            return;
        }
        self.is_status_due = false;
        if view != self.reported {
            self.handle_leader_change(view, effects);
        }
        effects.changed.push(self.status());
    }

    fn view(&self) -> (Role, u64, Option<NodeId>) {
        let role = match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        };
        (role, self.raw.raft.term, self.leader_node())
    }

    fn send(&self, messages: Vec<Message>, effects: &mut Effects) {
        if self.is_stopping() {
            return;
        }
        let (log_floor, commit) = self.log_progress();
        for mut message in messages {
            if message.get_msg_type() == MessageType::MsgAppend {
                message.entries.iter_mut().for_each(|entry| seal(self.shard, entry));
            }
            let Some(node) = self.node_of(message.to) else { continue };
            if self.corruption.is_some() {
                self.request_repair(&mut message);
            }
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                self.mark_heartbeat(&mut message);
                effects.heartbeats += 1;
            }
            let lane = match message.get_msg_type() {
                MessageType::MsgAppend
                | MessageType::MsgAppendResponse
                | MessageType::MsgSnapshot => Lane::Data,
                _ => Lane::Control,
            };
            let (from, to) = (self.replica_id, ReplicaId(message.to));
            let payload = message.encode_to_vec();
            let (shard, is_catching_up) = (self.shard, false);
            let message =
                RaftMessage { shard, from, to, payload, log_floor, commit, is_catching_up };
            effects.messages.push(OutMessage { node, lane, message });
        }
    }

    /// What this replica reports to its followers about its log: for a leader, its truncated index and its commit
    /// index. A returning follower then knows from the first message how much it has missed.
    fn log_progress(&self) -> (u64, u64) {
        match self.raw.raft.state {
            StateRole::Leader => {
                (self.raw.store().cache.first_index() - 1, self.raw.raft.raft_log.committed)
            }
            _ => (0, 0),
        }
    }

    /// True if a node has a replica of the shard.
    pub(crate) fn has_member_on(&self, node: NodeId) -> bool {
        self.table.values().any(|on| *on == node)
    }

    /// The node of a member, or of an unknown peer that has sent a message.
    fn node_of(&self, id: u64) -> Option<NodeId> {
        self.table.get(&id).or_else(|| self.unknown_peers.get(&id)).copied()
    }

    /// The leader's node, if the leader is known and responsive.
    fn leader_node(&self) -> Option<NodeId> {
        self.node_of(self.raw.raft.leader_id).filter(|_| !self.is_leader_unresponsive())
    }
}

#[cfg(test)]
mod tests;
