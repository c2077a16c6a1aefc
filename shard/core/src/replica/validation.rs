//! Validation of peer messages.
//!
//! Before raft-rs sees a message, this module checks that the sender is who it claims to be, that the message is one
//! that replicas send, and that its entries are intact and decodable. raft-rs trusts all of this, and panics on some
//! violations.

use ledger_proof::encoding::DecodeError;
use ledger_types::{NodeId, ShardId};
use raft::eraftpb::{self, EntryType, Message, MessageType};
use raft_prost::Message as _;

use super::RaftReplica;
use super::members::is_change;
use super::storage::{checksum_of, kind_of};
use crate::command::check_entry_data;
use crate::effects::{Now, RaftMessage};
use crate::entry::{CHECKSUM_DIFFERS, EntryKind, entry_checksum};
use crate::rejected_message::MessageFault;

/// Upper bound on the growth of a shard's Raft term and log index per millisecond, as a base-2 logarithm.
const GROWTH_PER_MS_LOG2: u32 = 16;
/// Terms and indexes up to this value are always accepted, regardless of the clock.
const ALWAYS_ACCEPTED_MAX: u64 = 1 << 32;

/// The highest term or index accepted now: no shard can have counted further since 1970. Raft continues from the
/// numbers it receives, so one near `u64::MAX` would overflow and break the shard. A fixed limit would only delay that.
/// This one grows faster than any shard counts, and is the same on all replicas up to clock skew.
fn term_and_index_max(now: Now) -> u64 {
    let clock_ms = now.wall_ns / 1_000_000;
    (clock_ms << GROWTH_PER_MS_LOG2).max(ALWAYS_ACCEPTED_MAX)
}

/// True if a Raft message contains entries or a snapshot, which a node with a full disk cannot accept.
pub fn carries_log_data(payload: &[u8]) -> bool {
    let has_data = |message: Message| {
        !message.entries.is_empty() || message.msg_type == MessageType::MsgSnapshot as i32
    };
    Message::decode(payload).is_ok_and(has_data)
}

/// The checksum of a message between nodes: the CRC-32 of `shard u64 ‖ from u64 ‖ to u64 ‖ log floor u64 ‖ commit u64 ‖
/// is catching up u8 ‖ payload`. Nothing else protects the Raft fields beside the entries in transit.
pub fn message_checksum(message: &RaftMessage) -> u32 {
    let RaftMessage { shard, from, to, payload, log_floor, commit, is_catching_up } = message;
    let numbers = [shard.0, from.0, to.0, *log_floor, *commit].map(u64::to_be_bytes);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(numbers.as_flattened());
    hasher.update(&[u8::from(*is_catching_up)]);
    hasher.update(payload);
    hasher.finalize()
}

impl RaftReplica {
    /// Decodes and validates a message. `None` means that it is dropped without an error: it is stale, or addressed to
    /// an earlier replica ID.
    pub(super) fn admit(
        &mut self,
        from: NodeId,
        now: Now,
        message: &RaftMessage,
    ) -> Result<Option<Message>, MessageFault> {
        let decoded = Message::decode(message.payload.as_slice());
        let mut decoded = decoded.map_err(|_| MessageFault::Malformed)?;
        // The raft-rs getters panic on an unknown enum value.
        let kind = MessageType::from_i32(decoded.msg_type).ok_or(MessageFault::Malformed)?;
        if message.to != self.replica_id || decoded.to != self.replica_id.0 {
            return Ok(None);
        }
        if kind == MessageType::MsgReadIndex && message.from.0 != decoded.from {
            // A follower that was mistaken for the leader has forwarded it unchanged. The sender will retry.
            return Ok(None);
        }
        let from_them = message.from.0 == decoded.from && decoded.from != self.replica_id.0;
        if !from_them || !is_accepted(kind) || !is_well_formed(&decoded, term_and_index_max(now)) {
            return Err(MessageFault::Malformed);
        }
        // Raft itself accepts any sender and any receiver (raft-rs pitfall 23).
        match self.table.get(&decoded.from).copied() {
            Some(node) if node == from => {}
            Some(_) => return Err(MessageFault::Sender),
            None if self.note_unknown_peer(from, &mut decoded) => {}
            None => return Err(MessageFault::UnknownPeer),
        }
        if !self.may_lead_us(kind, &decoded) {
            // A leader transfers leadership to a follower that restarted and has not heard from it yet.
            let is_late = kind == MessageType::MsgTimeoutNow && !self.knows_leader(decoded.term);
            return if is_late { Ok(None) } else { Err(MessageFault::Sender) };
        }
        let last_index = self.raw.raft.raft_log.last_index();
        let is_beyond_log = match kind {
            // The sender assumes that we acknowledged entries that we do not have. raft-rs would panic (raft-rs pitfall
            // 8), so drop the message. A leader of an earlier term must still get a response, because only the later
            // term in it makes that leader step down.
            MessageType::MsgHeartbeat => {
                decoded.term >= self.raw.raft.term && decoded.commit > last_index
            }
            // Raft would count entries that do not exist, and send those after them.
            MessageType::MsgAppendResponse => !decoded.reject && decoded.index > last_index,
            _ => false,
        };
        if is_beyond_log {
            return Ok(None);
        }
        let leads = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if leads
            && self.leader_suspicion.ignores_leader_of(decoded.term, self.config.election_ticks)
        {
            return Ok(None);
        }
        // A message of an earlier term only gets a response; its entries are not appended.
        if kind == MessageType::MsgAppend && decoded.term >= self.raw.raft.term {
            self.check_entries(&decoded)?;
        }
        Ok(Some(decoded))
    }

    fn check_entries(&mut self, append: &Message) -> Result<(), MessageFault> {
        for entry in &append.entries {
            if let Err(source) = check_entry(self.shard, entry, self.config.known_level) {
                self.leader_suspicion.begin(append.term);
                return Err(MessageFault::Entry { index: entry.index, source });
            }
        }
        if !append.entries.is_empty() {
            self.leader_suspicion.end();
        }
        Ok(())
    }

    /// True if this replica knows the leader of that term, or is in a later one.
    fn knows_leader(&self, term: u64) -> bool {
        let raft = &self.raw.raft;
        term < raft.term || (term == raft.term && raft.leader_id != raft::INVALID_ID)
    }

    /// False for a leader's message if this replica knows another leader in that term: Raft would switch to the last
    /// sender. Only its leader may make a replica campaign immediately.
    fn may_lead_us(&self, kind: MessageType, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let follows = (message.term, message.from) == (raft.term, raft.leader_id);
        match kind {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                follows || message.term != raft.term || raft.leader_id == raft::INVALID_ID
            }
            MessageType::MsgTimeoutNow => follows || message.term < raft.term,
            _ => true,
        }
    }
}

/// Rejects messages that only this replica itself may step, and forwarded proposals (raft-rs pitfall 15).
fn is_accepted(kind: MessageType) -> bool {
    !matches!(
        kind,
        MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgPropose
            | MessageType::MsgTransferLeader
    )
}

/// Checks the assumptions about a message that raft-rs would panic on. `term_and_index_max` limits terms and indexes.
fn is_well_formed(message: &Message, term_and_index_max: u64) -> bool {
    let snapshot = message.get_snapshot().get_metadata();
    let terms = [message.term, message.log_term, message.commit_term, snapshot.term];
    let places = [message.index, message.commit, message.reject_hint, message.request_snapshot];
    let mut counted = terms.iter().chain(&places).chain([&snapshot.index]);
    // The getter would panic on an unknown type (raft-rs pitfall 24).
    let is_known = |entry: &eraftpb::Entry| EntryType::from_i32(entry.entry_type).is_some();
    if counted.any(|&number| number > term_and_index_max) || !message.entries.iter().all(is_known) {
        return false;
    }
    match message.get_msg_type() {
        // A ReadIndex request must have no term, or raft-rs could not forward it to the leader.
        MessageType::MsgReadIndex => message.term == 0 && message.entries.len() == 1,
        MessageType::MsgReadIndexResp => message.term != 0 && message.entries.len() == 1,
        // Raft treats an index beyond its log as one of term 0, and would accept the message (raft-rs pitfall 25).
        MessageType::MsgAppend => {
            let is_placed = (message.log_term == 0) == (message.index == 0);
            message.term != 0 && is_placed && are_entries_consecutive(message)
        }
        MessageType::MsgSnapshot => message.term != 0 && snapshot.term <= message.term,
        _ => message.term != 0,
    }
}

/// Whether the entries of an append are consecutive from its index, with terms that never decrease nor exceed the
/// sender's. A replica could not start from a log that violates this.
fn are_entries_consecutive(message: &Message) -> bool {
    let mut indexes = message.entries.iter().zip(message.index + 1..);
    let terms = message.entries.iter().map(|entry| entry.term);
    let terms = std::iter::once(message.log_term).chain(terms).chain([message.term]);
    indexes.all(|(entry, index)| entry.index == index && entry.term != 0) && terms.is_sorted()
}

/// Fails if an entry differs from what its leader wrote, or could not be applied once it is committed.
fn check_entry(
    shard: ShardId,
    entry: &eraftpb::Entry,
    known_level: u16,
) -> Result<(), DecodeError> {
    let kind = kind_of(entry);
    let checksum = entry_checksum(shard, entry.index, entry.term, kind, &entry.data);
    if checksum_of(entry) != Some(checksum) {
        return Err(CHECKSUM_DIFFERS);
    }
    let field = "configuration change";
    match kind {
        EntryKind::Normal => check_entry_data(&entry.data, known_level),
        EntryKind::ConfChangeV2 if is_change(&entry.data) => Ok(()),
        EntryKind::ConfChangeV2 => Err(DecodeError::Invalid { field, rule: "is not supported" }),
        EntryKind::ConfChange => Err(DecodeError::Invalid { field, rule: "uses the V1 format" }),
    }
}

#[cfg(test)]
mod tests;
