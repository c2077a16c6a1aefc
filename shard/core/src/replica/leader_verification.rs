//! Leader verification: decides whether an unknown leader leads a newer configuration of this replica's shard.
//!
//! The replica queries the known members for their leader. It is never locked out permanently: if no known member names
//! a leader, an unknown peer that keeps leading is eventually accepted.
//!
//! Query and response are shard messages that start with 0, which no Raft message does, so builds that do not know them
//! drop them. Query: `0x00 ‖ 0x01`. Response: `0x00 ‖ 0x02 ‖ leader u64 ‖ node u64`, both 0 for none. The wake request
//! of [quiescence](super::quiescence) is such a message too: `0x00 ‖ 0x03`.

use std::collections::BTreeMap;

use ledger_types::{NodeId, ReplicaId};
use raft::StateRole;

use super::RaftReplica;
use crate::effects::{Effects, Lane, OutMessage, RaftMessage};
use crate::rejected_message::{MessageFault, RejectedMessage};

/// The first byte of every non-Raft shard message.
pub(super) const NON_RAFT_PREFIX: u8 = 0;
const LEADER_QUERY: &[u8] = &[NON_RAFT_PREFIX, 1];
const LEADER_RESPONSE: &[u8] = &[NON_RAFT_PREFIX, 2];
pub(super) const WAKE_REQUEST: &[u8] = &[NON_RAFT_PREFIX, 3];
/// Minimum election timeouts after which an unknown leader is accepted, if it led all that time and no member named a
/// leader.
const ALONE_TIMEOUTS: usize = 6;
/// Minimum election timeouts for which an unknown leader may be unresponsive and still count as leading. Without this
/// replica it may have no quorum, and then repeatedly steps down and is re-elected.
const SILENT_TIMEOUTS: usize = 4;
/// Maximum number of confirmed leaders to cache.
const INTRODUCED_MAX: usize = 8;

/// The leaders that members have confirmed, and the unknown leader that awaits confirmation.
#[derive(Default)]
pub(super) struct LeaderVerification {
    /// Leaders that a member named, and their nodes.
    known: BTreeMap<u64, NodeId>,
    /// An unknown leader that no member has named.
    waiting: Option<UnknownLeader>,
    is_query_due: bool,
}

struct UnknownLeader {
    leader: (u64, NodeId),
    /// Ticks since the unknown leader's first message, or since a member last reported a leader.
    ticks: usize,
    /// Ticks since the unknown leader's last message.
    ticks_since_contact: usize,
}

impl LeaderVerification {
    /// True if a peer that claims leadership is accepted. Otherwise the members will be queried.
    fn admits(&mut self, leader: (u64, NodeId), election_ticks: usize) -> bool {
        if self.known.get(&leader.0) == Some(&leader.1) {
            return true;
        }
        self.is_query_due = true;
        match &mut self.waiting {
            Some(waiting) if waiting.leader == leader => {
                waiting.ticks_since_contact = 0;
                let is_alone = waiting.ticks >= ALONE_TIMEOUTS * election_ticks;
                if is_alone {
                    let (replica_id, node) = leader;
                    self.replied(replica_id, node);
                }
                is_alone
            }
            // An unknown leader is not replaced while it is active.
            Some(waiting) if waiting.ticks_since_contact <= election_ticks => false,
            _ => {
                self.waiting = Some(UnknownLeader { leader, ticks: 0, ticks_since_contact: 0 });
                false
            }
        }
    }

    fn replied(&mut self, leader: u64, node: NodeId) {
        // A replica that is unaware of its removal never has a leader again, so such a response is ignored.
        if leader == raft::INVALID_ID {
            return;
        }
        if let Some(waiting) = &mut self.waiting {
            waiting.ticks = 0;
        }
        if self.known.len() >= INTRODUCED_MAX {
            self.known.pop_first();
        }
        self.known.insert(leader, node);
    }

    /// Clears the confirmed leaders after the replica table has changed, because they may no longer lead.
    pub(super) fn forget(&mut self) {
        self.known.clear();
    }

    /// True while an unknown leader waits to be accepted.
    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(super) fn tick(&mut self, election_ticks: usize) {
        let Some(waiting) = &mut self.waiting else { return };
        waiting.ticks += 1;
        waiting.ticks_since_contact += 1;
        if waiting.ticks_since_contact > SILENT_TIMEOUTS * election_ticks {
            self.waiting = None;
        }
    }
}

impl RaftReplica {
    /// True if an unknown replica on this node is accepted as leader: no other leader is active, and a member has named
    /// it. Raft itself accepts any peer that claims a later term.
    pub(super) fn may_be_led_by(&mut self, leader: (u64, NodeId)) -> bool {
        let raft = &self.raw.raft;
        let is_reachable = raft.election_elapsed < self.config.election_ticks;
        if is_reachable && ![raft::INVALID_ID, leader.0].contains(&raft.leader_id) {
            return false;
        }
        self.leader_verification.admits(leader, self.config.election_ticks)
    }

    /// Queries the members for their leader, if a query is due.
    pub(super) fn query_members(&mut self, effects: &mut Effects) {
        if !std::mem::take(&mut self.leader_verification.is_query_due) {
            return;
        }
        for (&id, &node) in &self.table {
            if id != self.replica_id.0 {
                effects.messages.push(self.non_raft_message(
                    ReplicaId(id),
                    node,
                    LEADER_QUERY.to_vec(),
                ));
            }
        }
    }

    /// Processes a leader query, its response, or a wake request.
    pub(super) fn step_non_raft_message(
        &mut self,
        from: NodeId,
        message: &RaftMessage,
        effects: &mut Effects,
    ) {
        if message.to != self.replica_id {
            return;
        }
        let (tag, numbers) = message.payload.split_at(message.payload.len().min(2));
        let fault = match self.table.get(&message.from.0) {
            Some(node) if *node != from => Some(MessageFault::Sender),
            // A removed replica keeps sending wake requests until it is destroyed.
            None if tag == WAKE_REQUEST => None,
            None => Some(MessageFault::UnknownPeer),
            Some(_) => match (tag, numbers.as_chunks::<8>()) {
                (LEADER_QUERY, ([], [])) => {
                    let (leader, node) = self.current_leader();
                    let reply = [LEADER_RESPONSE, &leader.to_be_bytes(), &node.0.to_be_bytes()];
                    effects.messages.push(self.non_raft_message(
                        message.from,
                        from,
                        reply.concat(),
                    ));
                    None
                }
                (LEADER_RESPONSE, ([leader, node], [])) => {
                    let node = NodeId(u64::from_be_bytes(*node));
                    self.leader_verification.replied(u64::from_be_bytes(*leader), node);
                    None
                }
                (WAKE_REQUEST, ([], [])) => {
                    self.wake_requested(message.from);
                    None
                }
                _ => Some(MessageFault::Malformed),
            },
        };
        let shard = self.shard;
        effects.rejected.extend(fault.map(|fault| RejectedMessage { shard, from, fault }));
    }

    /// This replica's leader, which may be itself, and its node.
    fn current_leader(&self) -> (u64, NodeId) {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let is_reachable = leads || raft.election_elapsed < self.config.election_ticks;
        match self.node_of(raft.leader_id) {
            Some(node) if is_reachable => (raft.leader_id, node),
            _ => (raft::INVALID_ID, NodeId(0)),
        }
    }

    pub(super) fn non_raft_message(
        &self,
        to: ReplicaId,
        node: NodeId,
        payload: Vec<u8>,
    ) -> OutMessage {
        let (shard, from) = (self.shard, self.replica_id);
        let message = RaftMessage { shard, from, to, payload, ..RaftMessage::default() };
        OutMessage { node, lane: Lane::Control, message }
    }
}
