//! Quiescence: the replicas of an idle shard stop ticking, and [node pings](crate::peers) replace its heartbeats.
//!
//! 1. A leader that was idle for [`CoreConfig::quiesce_ticks`](crate::CoreConfig::quiesce_ticks), and whose live members
//!    have its whole log, marks its heartbeats as an *offer*.
//! 2. An idle follower that has applied the same log *accepts* by marking its response, and quiesces.
//! 3. The leader quiesces once every live member has accepted, provided that they are a quorum. Until then it repeats the
//!    offer, so lost messages only delay it.
//!
//! Every other message or input is *activity*, which ends the offer. A follower that wakes by itself sends its leader a wake
//! request. [`RaftReplica::may_quiesce`] is the only rule: it is evaluated after every event of the replica, and whenever
//! the state of a node changes that the replica relies on. Safety never depends on it, since Raft tolerates any pause.
//!
//! The mark is the heartbeat's context, which raft echoes: `"quiesce" ‖ sender's boot counter u64 ‖ round u64`.

use std::collections::BTreeMap;
use std::mem;

use ledger_types::{NodeId, ReplicaId, ShardId};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftReplica;
use super::leader_verification::WAKE_REQUEST;
use crate::effects::{Effects, RaftMessage};
use crate::peers::Peers;

const QUIESCE_CONTEXT_PREFIX: &[u8] = b"quiesce";

/// Heartbeat context of an offer to quiesce, or of the response that accepts the offer.
#[derive(Clone, Copy)]
struct Mark {
    boot_counter: u64,
    round: u64,
}

impl Mark {
    fn encode(self) -> Vec<u8> {
        [QUIESCE_CONTEXT_PREFIX, &self.boot_counter.to_be_bytes(), &self.round.to_be_bytes()]
            .concat()
    }

    /// Removes the mark from a message, so that raft does not take it for the context of a read.
    fn take(message: &mut Message) -> Option<Mark> {
        let ([boot_counter, round], []) =
            message.context.strip_prefix(QUIESCE_CONTEXT_PREFIX)?.as_chunks()
        else {
            return None;
        };
        let (boot_counter, round) = (u64::from_be_bytes(*boot_counter), u64::from_be_bytes(*round));
        message.context.clear();
        Some(Mark { boot_counter, round })
    }
}

/// The order in which replicas are woken after a node has failed or returned. Those with requests do not wait at all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum WakePriority {
    /// The shard may need an election, or a member lacks entries.
    Urgent,
    /// The shard is available and loses no redundancy by waiting.
    Routine,
}

/// A replica's state in the quiescence protocol.
#[derive(Default)]
pub(super) struct Quiescence {
    /// Leader: ticks since the last activity.
    idle_ticks: u32,
    /// Leader: true while heartbeats carry an offer to quiesce.
    is_offering: bool,
    /// Leader: sequence number of the quiesce request, so that stale responses are ignored.
    round: u64,
    /// Leader: the members that accepted, with the boot counters of their nodes.
    accepted_by: BTreeMap<u64, u64>,
    /// Follower: the boot counter in the quiesce request that it accepted.
    leader_boot_counter: Option<u64>,
    /// Follower: its leader may still consider it quiesced.
    is_wake_request_due: bool,
    /// The node's tick at which the replica's timers stopped; `None` while they are current.
    stopped_at: Option<u64>,
    /// Whether the replica was quiesced at the end of the last step.
    is_quiesced: bool,
}

impl RaftReplica {
    pub(crate) fn is_quiesced(&self) -> bool {
        self.quiescence.is_quiesced
    }

    /// Keeps the shard awake for another idle period.
    pub(crate) fn note_activity(&mut self) {
        let state = &mut self.quiescence;
        (state.idle_ticks, state.is_offering) = (0, false);
        state.is_wake_request_due |= state.leader_boot_counter.take().is_some();
    }

    /// Brings the timers of a quiesced replica up to date, as if pings had been heartbeats and their responses. Must precede
    /// every event.
    pub(crate) fn resume_timers(&mut self, peers: &Peers) {
        let Some(stopped_at) = self.quiescence.stopped_at.take() else { return };
        self.transfer_backoff.skip(peers.ticks() - stopped_at);
        if self.raw.raft.state == StateRole::Leader {
            // Members get a whole election timeout to respond before the next quorum check.
            self.raw.raft.election_elapsed = 0;
            return self.update_active_members(peers);
        }
        let Some(&leader) = self.table.get(&self.raw.raft.leader_id) else { return };
        let timeout = self.config.election_ticks;
        self.ticks_leaderless = peers.ticks_since_contact(leader);
        if !self.is_leader_running(peers) {
            self.ticks_leaderless = self.ticks_leaderless.max(timeout);
            self.stagger_election_timeout();
        }
        // The follower may vote immediately, but keeps the rest of its timeout so that followers do not campaign
        // together.
        self.raw.raft.election_elapsed = self.ticks_leaderless.min(timeout);
    }

    /// One tick of an awake replica. True if there are effects to collect.
    pub(crate) fn tick_quiescence(&mut self, peers: &Peers) -> bool {
        let Some(quiesce_ticks) = self.config.quiesce_ticks else { return false };
        // Every node's readiness and metadata depend on `_system`, which is probed all the time.
        if self.shard == ShardId::SYSTEM {
            return false;
        }
        if self.raw.raft.state != StateRole::Leader {
            // Repeats a lost wake request: not every replica can wake its leader by campaigning.
            let interval = self.config.election_ticks / 2;
            let is_due =
                self.ticks_leaderless > 0 && self.ticks_leaderless.is_multiple_of(interval);
            self.quiescence.is_wake_request_due |= is_due;
            return is_due;
        }
        if !self.is_idle() {
            self.note_activity();
            return false;
        }
        self.quiescence.idle_ticks = self.quiescence.idle_ticks.saturating_add(1);
        let is_ready = self.quiescence.idle_ticks >= quiesce_ticks && self.is_settled(peers);
        // Must precede the quiesce heartbeat, which then carries the new start of the log to the followers.
        let is_truncating = is_ready && self.truncate_soon();
        let (state, is_offering) = (&mut self.quiescence, is_ready && !is_truncating);
        if is_offering && !state.is_offering {
            state.round += 1;
            state.accepted_by.clear();
        }
        state.is_offering = is_offering;
        is_ready
    }

    /// Marks a periodic heartbeat as an offer to quiesce.
    pub(super) fn mark_heartbeat(&self, heartbeat: &mut Message) {
        if self.quiescence.is_offering && heartbeat.context.is_empty() {
            let (boot_counter, round) = (self.config.boot_counter, self.quiescence.round);
            heartbeat.context = Mark { boot_counter, round }.encode();
        }
    }

    /// Handles quiesce requests and their responses before raft steps them. Every other message is activity.
    pub(super) fn observe_message(
        &mut self,
        message: &mut Message,
        envelope: &RaftMessage,
        peers: &Peers,
    ) {
        let raft = &self.raw.raft;
        let (is_current, leads) = (message.term == raft.term, raft.state == StateRole::Leader);
        let is_from_leader = is_current && message.from == raft.leader_id;
        match (message.get_msg_type(), Mark::take(message)) {
            (MessageType::MsgHeartbeatResponse, mark) if is_current && leads => {
                let state = &mut self.quiescence;
                match mark.filter(|mark| mark.round == state.round) {
                    Some(mark) => state.accepted_by.insert(message.from, mark.boot_counter),
                    None => state.accepted_by.remove(&message.from),
                };
            }
            (MessageType::MsgHeartbeat, Some(offer)) if is_from_leader => {
                self.quiescence.leader_boot_counter = Some(offer.boot_counter);
                let has_log = envelope.commit == self.raw.raft.raft_log.last_index();
                if has_log && self.is_idle() && self.is_leader_running(peers) {
                    let boot_counter = self.config.boot_counter;
                    message.context = Mark { boot_counter, ..offer }.encode();
                    self.leader_log_floor = self.leader_log_floor.max(envelope.log_floor);
                    self.truncate_soon();
                } else {
                    self.note_activity();
                }
            }
            _ => self.note_activity(),
        }
        // No wake request is needed, because the response to this message notifies the leader.
        self.quiescence.is_wake_request_due &= !is_from_leader;
    }

    /// A member is awake and needs heartbeats until it accepts again.
    pub(super) fn wake_requested(&mut self, by: ReplicaId) {
        self.quiescence.accepted_by.remove(&by.0);
    }

    /// Ends a step: quiesces or wakes the replica. True if that changed.
    pub(crate) fn update_quiescence(&mut self, peers: &Peers, effects: &mut Effects) -> bool {
        let (may_quiesce, leads) = (self.may_quiesce(peers), self.is_leader());
        if may_quiesce {
            self.quiescence.stopped_at = Some(peers.ticks());
            if leads {
                self.update_active_members(peers);
            }
        } else if !leads {
            self.note_activity();
        }
        if mem::take(&mut self.quiescence.is_wake_request_due) && !leads && !self.is_stopping() {
            let leader = self.raw.raft.leader_id;
            let request =
                |node| self.non_raft_message(ReplicaId(leader), node, WAKE_REQUEST.to_vec());
            effects.messages.extend(self.node_of(leader).map(request));
        }
        let has_changed =
            mem::replace(&mut self.quiescence.is_quiesced, may_quiesce) != may_quiesce;
        // Nothing refreshes the status of a quiesced replica.
        if has_changed || may_quiesce {
            effects.changed.push(self.status());
        }
        has_changed
    }

    /// The nodes whose pings a quiesced replica relies on: a follower's leader, or a leader's members.
    pub(crate) fn relied_on(&self) -> impl Iterator<Item = NodeId> {
        let (leads, leader) = (self.is_leader(), self.raw.raft.leader_id);
        self.other_members().filter(move |(id, _)| leads || *id == leader).map(|(_, node)| node)
    }

    /// How soon a quiesced replica must see that the state of a node has changed; `None` if it makes no difference.
    pub(crate) fn wake_priority(&self, peers: &Peers) -> Option<WakePriority> {
        if !self.is_leader() {
            return (!self.may_quiesce(peers)).then_some(WakePriority::Urgent);
        }
        if !self.are_live_members_current(peers) {
            return Some(WakePriority::Urgent);
        }
        let prs = self.raw.raft.prs();
        let is_misreported = |(id, node)| {
            prs.get(id).is_some_and(|progress| progress.recent_active != peers.is_live(node))
        };
        let is_due = self.other_members().any(is_misreported) || !self.may_quiesce(peers);
        is_due.then_some(WakePriority::Routine)
    }

    /// True if the replica needs no ticks.
    fn may_quiesce(&self, peers: &Peers) -> bool {
        let state = &self.quiescence;
        if !self.is_leader() {
            return self.is_leader_running(peers) && self.is_idle();
        }
        let has_accepted = |id, node| {
            state.accepted_by.get(&id).is_some_and(|counter| peers.is_running(node, *counter))
        };
        state.is_offering
            && self.other_members().all(|(id, node)| has_accepted(id, node) || !peers.is_live(node))
            && self.is_idle()
            && self.is_settled(peers)
    }

    /// True if this follower has accepted a quiesce request, and the process that sent it is live.
    fn is_leader_running(&self, peers: &Peers) -> bool {
        self.quiescence.leader_boot_counter.is_some_and(|counter| {
            let leader = self.table.get(&self.raw.raft.leader_id);
            leader.is_some_and(|node| peers.is_running(*node, counter))
        })
    }

    /// True if the whole log is applied, and the replica is not waiting for a message, the disk or a timer.
    fn is_idle(&self) -> bool {
        let raft = &self.raw.raft;
        let has_requests =
            !self.queue.is_empty() || self.has_reads() || raft.pending_read_count() > 0;
        let has_snapshot = self.incoming.is_some() || self.has_offers();
        let is_healthy =
            self.corruption.is_none() && !self.is_voting_suspended() && self.closing.is_none();
        let has_timers = raft.lead_transferee.is_some()
            || self.leader_verification.is_waiting()
            || self.leader_suspicion.is_active();
        self.applied == raft.raft_log.last_index()
            && self.outstanding_io == 0
            && is_healthy
            && !(has_requests || has_snapshot || has_timers)
    }

    /// True if a leader has a live quorum, and nothing to do for its live members.
    fn is_settled(&self, peers: &Peers) -> bool {
        let conf = self.conf_state();
        let is_live = |id: &&u64| {
            **id == self.replica_id.0 || self.table.get(id).is_some_and(|node| peers.is_live(*node))
        };
        2 * conf.voters.iter().filter(is_live).count() > conf.voters.len()
            && conf.voters_outgoing.is_empty()
            && self.is_conf_durable()
            && self.are_live_members_current(peers)
            && !self.is_transfer_due(peers)
    }

    fn are_live_members_current(&self, peers: &Peers) -> bool {
        let raft = &self.raw.raft;
        self.other_members().filter(|(_, node)| peers.is_live(*node)).all(|(id, _)| {
            raft.prs().get(id).is_none_or(|one| one.matched == raft.raft_log.last_index())
        })
    }

    /// True if another voter is preferred as leader and could take over.
    fn is_transfer_due(&self, peers: &Peers) -> bool {
        let preferred = self.preferred().filter(|id| *id != self.replica_id.0);
        let node = preferred.and_then(|id| self.table.get(&id));
        node.is_some_and(|node| peers.is_live(*node) && !peers.lagging().contains(node))
    }

    /// Replaces raft's record of which members responded recently with the liveness of their nodes.
    fn update_active_members(&mut self, peers: &Peers) {
        for (id, node) in self.table.iter().filter(|(id, _)| **id != self.replica_id.0) {
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(*id) {
                progress.recent_active = peers.is_live(*node);
            }
        }
    }

    /// The replica IDs and nodes of the other members.
    fn other_members(&self) -> impl Iterator<Item = (u64, NodeId)> {
        self.table.iter().map(|(id, node)| (*id, *node)).filter(|(id, _)| *id != self.replica_id.0)
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }
}
