//! Node liveness: one ping per pair of nodes stands in for the heartbeats of all their quiesced shards.
//!
//! A node pings the nodes with which it shares a running replica, once per heartbeat interval, and replies to pings
//! from all others. Any message proves that its sender is live. A node that sends nothing for an election timeout is
//! unresponsive. Like heartbeats, pings test one direction of a link. Time is counted in ticks, so a stalled node does
//! not suspect its peers.
//!
//! A ping carries the sender's boot counter, because a node can restart before it is considered unresponsive, and then
//! no longer runs the replicas that others rely on.
//!
//! Payload: `0x00 ‖ 0x04 ‖ wants reply u8 ‖ boot counter u64`. No encoded Raft message begins with 0.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ledger_types::{NodeId, ShardId};

use crate::core_config::CoreConfig;
use crate::effects::{Lane, OutMessage, RaftMessage};

const PING: &[u8] = &[0, 4];

/// A liveness message between two nodes. It belongs to no shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ping {
    /// The sender's [`CoreConfig::boot_counter`].
    pub boot_counter: u64,
    /// The sender depends on the receiver. Otherwise this is only a reply.
    pub wants_reply: bool,
}

impl Ping {
    /// The ping in a message; `None` if it is a message of a shard.
    pub fn decode(message: &RaftMessage) -> Option<Ping> {
        let (&wants_reply, counter) = message.payload.strip_prefix(PING)?.split_first()?;
        let boot_counter = u64::from_be_bytes(counter.try_into().ok()?);
        Some(Ping { boot_counter, wants_reply: wants_reply != 0 })
    }

    fn encode(self) -> RaftMessage {
        let payload = [PING, &[self.wants_reply.into()], &self.boot_counter.to_be_bytes()].concat();
        RaftMessage { shard: ShardId::SYSTEM, payload, ..RaftMessage::default() }
    }
}

#[derive(Debug, Default)]
struct Peer {
    /// Ticks since the peer's last message.
    ticks_since_contact: usize,
    /// Boot counter in the peer's last ping.
    boot_counter: Option<u64>,
    /// The local quiesced replicas that rely on the peer's pings.
    dependents: BTreeSet<ShardId>,
    /// The peer sent a message as a shard member since the last round of pings.
    has_traffic: bool,
    is_reply_due: bool,
    /// The peer became unresponsive or live, restarted, or became eligible to lead. Its dependents must be checked.
    has_changed: bool,
}

/// Liveness tracker for other nodes.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    /// Nodes whose last message reported that they are catching up.
    lagging: BTreeSet<NodeId>,
    timeout_ticks: usize,
    /// Ticks since this node started.
    ticks: u64,
    ticks_since_ping: usize,
}

impl Peers {
    pub(crate) fn new(config: &CoreConfig) -> Peers {
        Peers { timeout_ticks: config.election_ticks, ..Peers::default() }
    }

    /// Ticks since the start of this node.
    pub(crate) fn ticks(&self) -> u64 {
        self.ticks
    }

    /// The nodes that should not become leaders now.
    pub(crate) fn lagging(&self) -> &BTreeSet<NodeId> {
        &self.lagging
    }

    /// Ticks since the last message from a node, or the timeout if no message is recorded.
    pub(crate) fn ticks_since_contact(&self, node: NodeId) -> usize {
        self.peers.get(&node).map_or(self.timeout_ticks, |peer| peer.ticks_since_contact)
    }

    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.ticks_since_contact(node) < self.timeout_ticks
    }

    /// True if the node is live and has not restarted since it sent this boot counter.
    pub(crate) fn is_running(&self, node: NodeId, boot_counter: u64) -> bool {
        let peer =
            self.peers.get(&node).filter(|peer| peer.ticks_since_contact < self.timeout_ticks);
        peer.is_some_and(|peer| peer.boot_counter == Some(boot_counter))
    }

    /// Records a message from a node that has a replica of the message's shard.
    pub(crate) fn record_member_contact(&mut self, node: NodeId, is_lagging: bool) {
        self.received(node).has_traffic = true;
        self.set_lagging(node, is_lagging);
    }

    /// Records a ping. A delayed ping of an earlier process counts as one more restart, which only costs a check.
    pub(crate) fn received_ping(&mut self, node: NodeId, ping: Ping, is_lagging: bool) {
        let peer = self.received(node);
        peer.has_changed |= peer.boot_counter.replace(ping.boot_counter) != Some(ping.boot_counter);
        peer.is_reply_due |= ping.wants_reply;
        // Track only members: leadership is transferred only to them, and the number of unknown peers is unbounded.
        if !peer.dependents.is_empty() {
            self.set_lagging(node, is_lagging);
        }
    }

    fn received(&mut self, node: NodeId) -> &mut Peer {
        let peer = self.peers.entry(node).or_default();
        peer.has_changed |= mem::take(&mut peer.ticks_since_contact) >= self.timeout_ticks;
        peer
    }

    fn set_lagging(&mut self, node: NodeId, is_lagging: bool) {
        if is_lagging {
            self.lagging.insert(node);
        } else if self.lagging.remove(&node) {
            self.received(node).has_changed = true;
        }
    }

    /// Records that a quiesced replica relies on the pings of a node.
    pub(crate) fn add_dependent(&mut self, node: NodeId, shard: ShardId) {
        let silent = || Peer { ticks_since_contact: self.timeout_ticks, ..Peer::default() };
        self.peers.entry(node).or_insert_with(silent).dependents.insert(shard);
    }

    /// Records that a replica is no longer quiesced.
    pub(crate) fn remove_dependent(&mut self, shard: ShardId) {
        for peer in self.peers.values_mut() {
            peer.dependents.remove(&shard);
        }
    }

    /// Advances time. Returns the quiesced replicas that rely on a node whose state has changed.
    pub(crate) fn tick(&mut self) -> Vec<ShardId> {
        self.ticks += 1;
        self.ticks_since_ping = self.ticks_since_ping.saturating_add(1);
        let mut affected = Vec::new();
        self.peers.retain(|_, peer| {
            peer.ticks_since_contact = peer.ticks_since_contact.saturating_add(1);
            if mem::take(&mut peer.has_changed) || peer.ticks_since_contact == self.timeout_ticks {
                affected.extend(&peer.dependents);
            }
            peer.ticks_since_contact < self.timeout_ticks || !peer.dependents.is_empty()
        });
        affected
    }

    /// Sends the next round of pings if it is due.
    pub(crate) fn send_pings(&mut self, config: &CoreConfig, messages: &mut Vec<OutMessage>) {
        if self.ticks_since_ping < config.heartbeat_ticks {
            return;
        }
        self.ticks_since_ping = 0;
        for (&node, peer) in &mut self.peers {
            let wants_reply = mem::take(&mut peer.has_traffic) || !peer.dependents.is_empty();
            if mem::take(&mut peer.is_reply_due) || wants_reply {
                let message = Ping { boot_counter: config.boot_counter, wants_reply }.encode();
                messages.push(OutMessage { node, lane: Lane::Control, message });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn ping(boot_counter: u64) -> Ping {
        Ping { boot_counter, wants_reply: true }
    }

    #[test]
    fn dependents_are_reported_once_for_silence_return_and_restart() {
        let mut peers = Peers::new(&CoreConfig::default());
        peers.received_ping(NODE, ping(1), false);
        peers.tick();
        peers.add_dependent(NODE, ShardId(7));
        let reported: Vec<usize> = (2..30).filter(|_| !peers.tick().is_empty()).collect();
        assert_eq!(reported, [10]);
        assert!(!peers.is_running(NODE, 1));
        for (boot_counter, is_reported) in [(1, true), (1, false), (2, true), (2, false)] {
            peers.received_ping(NODE, ping(boot_counter), false);
            assert_eq!(peers.tick() == [ShardId(7)], is_reported, "boot {boot_counter}");
        }
        assert!(peers.is_running(NODE, 2) && !peers.is_running(NODE, 1));
    }

    #[test]
    fn unknown_peer_gets_one_reply_and_is_forgotten() {
        let config = CoreConfig { boot_counter: 9, ..CoreConfig::default() };
        let (mut peers, mut sent) = (Peers::new(&config), Vec::new());
        peers.received_ping(NODE, ping(1), true);
        for _ in 0..config.election_ticks {
            peers.tick();
            peers.send_pings(&config, &mut sent);
        }
        let replies: Vec<_> = sent.iter().map(|one| Ping::decode(&one.message)).collect();
        assert_eq!(replies, [Some(Ping { boot_counter: 9, wants_reply: false })]);
        assert!(peers.peers.is_empty() && peers.lagging.is_empty());
    }
}
