//! Byzantine network faults: forged messages from unknown peers, members or removed members, and messages with flipped
//! bits.
//!
//! Only messages that the core can tolerate are forged. Raft trusts a member that falsely claims to be elected, claims
//! entries that it lacks, or votes twice (see `docs/decisions/0022-entry-validation.md`).

use std::collections::VecDeque;

use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::effects::{RaftMessage, ReplicaStatus, Role};
use ledger_shard_core::entry::{Command, EntryBuilder, EntryKind, entry_checksum};
use ledger_shard_core::message_checksum;
use ledger_types::{NodeId, ReplicaId, VaultRef};
use prost::Message as _;

use crate::actions::FaultAction;
use crate::chance::{Chance, Purpose};
use crate::raft_header::{self, APPEND, APPEND_RESPONSE, WireEntry, WireMessage};
use crate::workload::EPOCH;
use crate::world::{Event, World};

/// Raft's numbers for the forged message types, besides appends and their responses.
const VOTE: u64 = 5;
const HEARTBEAT: u64 = 8;
const TIMEOUT_NOW: u64 = 14;
/// Message types that only a replica itself may step: campaign, heartbeat trigger, proposal, unreachable node.
const LOCAL: [u64; 4] = [0, 1, 2, 10];
/// A term far beyond any real one, but low enough to be accepted.
const LATER_TERM: u64 = 1 << 50;
/// IDs of nodes and replicas that do not exist.
const NOBODY: u64 = 900_000;
/// One in this many sent messages is remembered, up to `REMEMBERED_MAX`.
const REMEMBERED_ONE_IN: u64 = 32;
const REMEMBERED_MAX: usize = 256;

/// Forges and corrupts messages.
pub(crate) struct MessageForger {
    chance: Chance,
    /// Messages with a flipped bit, per million. If `is_plain`, the senders are versions without message checksums.
    noise: u64,
    is_plain: bool,
    /// Earlier messages: sender, receiver, message.
    received: VecDeque<(NodeId, NodeId, RaftMessage)>,
    /// True until the first forged or corrupted message is sent.
    pub(crate) is_honest: bool,
}

impl MessageForger {
    pub(crate) fn new(seed: u64) -> MessageForger {
        let chance = Chance::new(seed, Purpose::Hostile);
        MessageForger {
            chance,
            noise: 0,
            is_plain: false,
            received: VecDeque::new(),
            is_honest: true,
        }
    }

    /// Starts flipping bits in `per_million` of every million messages.
    pub(crate) fn begin_noise(&mut self, per_million: u64, is_plain: bool) {
        (self.noise, self.is_plain, self.is_honest) = (per_million, is_plain, false);
    }

    /// Stops flipping bits.
    pub(crate) fn end_noise(&mut self) {
        self.noise = 0;
    }

    /// Remembers some messages for later replay.
    pub(crate) fn remember(&mut self, from: NodeId, to: NodeId, message: &RaftMessage) {
        if self.chance.below(REMEMBERED_ONE_IN) == 0 {
            if self.received.len() == REMEMBERED_MAX {
                self.received.pop_front();
            }
            self.received.push_back((from, to, message.clone()));
        }
    }

    /// Flips a bit of some messages. False if the receiver's transport detects it.
    pub(crate) fn survives(&mut self, message: &mut RaftMessage) -> bool {
        if !self.chance.hits(self.noise) {
            return true;
        }
        if self.is_plain {
            // Without message checksums only entries have one, so only entries are corrupted.
            let entries = match raft_header::is(&message.payload, APPEND) {
                true => raft_header::entries(&message.payload),
                false => Vec::new(),
            };
            if let Some(range) = entries.get(self.chance.place(entries.len().max(1)))
                && !range.is_empty()
            {
                let place = range.start + self.chance.place(range.len());
                message.payload[place] ^= 1 << self.chance.below(8);
            }
            return true;
        }
        let reported = message_checksum(message);
        match self.chance.below(8) {
            0 => message.shard.0 ^= 1 << self.chance.below(64),
            1 => message.from.0 ^= 1 << self.chance.below(64),
            2 => message.to.0 ^= 1 << self.chance.below(64),
            3 => message.log_floor ^= 1 << self.chance.below(64),
            _ if message.payload.is_empty() => message.is_catching_up ^= true,
            _ => {
                let place = self.chance.place(message.payload.len());
                message.payload[place] ^= 1 << self.chance.below(8);
            }
        }
        message_checksum(message) == reported
    }
}

impl World {
    /// An unknown peer sends a message to a replica, as itself or in a member's name.
    pub(crate) fn forge_from_unknown_peer(&mut self, injection: FaultAction, place: usize) -> bool {
        let Some(status) = self.replica_status(injection, place) else { return false };
        let number = NOBODY + injection.pick % 1_000;
        let members = &status.replicas;
        let from = match injection.other % 2 {
            0 => ReplicaId(number),
            _ => members[injection.other as usize % members.len()].replica_id,
        };
        let lie = random_forgery(injection.pick, &status);
        self.deliver_forged(place, NodeId(number), from, &status, lie)
    }

    /// A member sends a forged message: in another member's name, or about something that it may not decide.
    pub(crate) fn forge_from_member(&mut self, injection: FaultAction, place: usize) -> bool {
        let Some(status) = self.replica_status(injection, place) else { return false };
        let others: Vec<_> =
            status.replicas.iter().filter(|one| one.replica_id != status.replica_id).collect();
        let Some(liar) = others.get(injection.other as usize % others.len().max(1)) else {
            return false;
        };
        let other = others[(injection.other as usize + 1) % others.len()];
        if other.replica_id != liar.replica_id && injection.pick.is_multiple_of(2) {
            let lie = random_forgery(injection.pick / 2, &status);
            return self.deliver_forged(place, liar.node, other.replica_id, &status, lie);
        }
        let (term, last) = (status.term, status.last_index);
        // A leader may decide on a transfer, even if the receiver has not heard from it lately.
        let own = self.places.get(&liar.node).and_then(|&at| self.nodes[at].seen(status.shard));
        let leads =
            status.leader == Some(liar.node) || own.is_some_and(|seen| seen.role == Role::Leader);
        let lie = match injection.pick / 2 % 6 {
            0 => append(&status, term, b"\xff poison"),
            1 => append(&status, term + 1, b"\xff poison"),
            2 => WireMessage {
                kind: LOCAL[injection.pick as usize / 12 % 4],
                term,
                ..WireMessage::default()
            },
            3 if !leads => WireMessage { kind: TIMEOUT_NOW, term, ..WireMessage::default() },
            4 => WireMessage {
                kind: HEARTBEAT,
                term: u64::MAX,
                commit: last,
                ..WireMessage::default()
            },
            _ => {
                let (kind, index) = (APPEND_RESPONSE, u64::MAX);
                WireMessage { kind, term: LATER_TERM, index, ..WireMessage::default() }
            }
        };
        self.deliver_forged(place, liar.node, liar.replica_id, &status, lie)
    }

    /// Replays an old message, from a removed member if there is one.
    pub(crate) fn echo(&mut self, injection: FaultAction) -> bool {
        let received = &self.hostile.received;
        let is_gone = |from: &NodeId| !self.places.contains_key(from);
        let gone: Vec<usize> = (0..received.len()).filter(|&at| is_gone(&received[at].0)).collect();
        let at = match gone.len() {
            0 if received.is_empty() => return false,
            0 => injection.pick as usize % received.len(),
            len => gone[injection.pick as usize % len],
        };
        let (from, to, message) = received[at].clone();
        self.hostile.is_honest = false;
        // The replayed message counts as a sign of life, and so delays failure detection.
        self.stale_replicas.clear();
        self.after(1, Event::Deliver { from, to, message: Box::new(message) });
        true
    }

    fn replica_status(&self, injection: FaultAction, place: usize) -> Option<ReplicaStatus> {
        let shard = self.pick_shard(injection.group).id;
        let status = self.nodes[place].status(shard)?;
        // A replica that waits for its first snapshot has no state to lie about.
        (status.last_index > 0).then_some(status)
    }

    fn deliver_forged(
        &mut self,
        place: usize,
        node: NodeId,
        from: ReplicaId,
        status: &ReplicaStatus,
        lie: WireMessage,
    ) -> bool {
        let (shard, to) = (status.shard, status.replica_id);
        let payload = WireMessage { from: from.0, to: to.0, ..lie }.encode_to_vec();
        let message = RaftMessage { shard, from, to, payload, ..RaftMessage::default() };
        self.hostile.is_honest = false;
        let to = self.nodes[place].id;
        self.after(1, Event::Deliver { from: node, to, message: Box::new(message) });
        true
    }
}

/// A random forged message from a sender that must be rejected.
fn random_forgery(pick: u64, status: &ReplicaStatus) -> WireMessage {
    let (term, index) = (status.term + 1, status.last_index);
    let vote =
        WireMessage { kind: VOTE, term, index, log_term: status.term, ..WireMessage::default() };
    match pick / 8 % 8 {
        0 => append(status, term, &vault_entry()),
        1 => append(status, LATER_TERM, &vault_entry()),
        2 => append(status, term, b"\xff poison"),
        3 => WireMessage { kind: HEARTBEAT, term, commit: index, ..WireMessage::default() },
        4 => WireMessage { context: b"CampaignTransfer".to_vec(), ..vote },
        5 => WireMessage { term: LATER_TERM, ..vote },
        6 => WireMessage { kind: TIMEOUT_NOW, term, ..WireMessage::default() },
        _ => WireMessage {
            kind: APPEND_RESPONSE,
            term: status.term,
            index,
            ..WireMessage::default()
        },
    }
}

/// An append after the end of a replica's log that claims to be committed.
fn append(status: &ReplicaStatus, term: u64, data: &[u8]) -> WireMessage {
    let (index, data) = (status.last_index + 1, data.to_vec());
    let checksum = entry_checksum(status.shard, index, term, EntryKind::Normal, &data);
    WireMessage {
        kind: APPEND,
        term,
        log_term: status.term,
        index: status.last_index,
        commit: index,
        entries: vec![WireEntry { index, term, data, checksum: checksum.to_be_bytes().to_vec() }],
        ..WireMessage::default()
    }
}

/// A valid entry that every replica could apply.
fn vault_entry() -> Vec<u8> {
    let mut builder = EntryBuilder::new(ReplicaId(NOBODY), 1);
    let (kind, vault) = (CommandKind::InitVault as u8, VaultRef::new(1, NOBODY));
    builder.push(
        &Command { kind, vault, owner_epoch: EPOCH, body: &InitVault::default().encode() }.encode(),
    );
    builder.finish()
}
