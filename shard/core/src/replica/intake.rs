//! Replica input: validation of peer messages, and batching and throttling of proposals.
//!
//! Before raft-rs sees a message, this module checks that the sender is who it claims to be, that the message is one
//! that replicas send, and that its entries are intact and decodable. raft-rs trusts all of this, and panics on some
//! violations.
//!
//! Queued commands are batched into entries without being interpreted. Only a leader proposes: raft-rs would silently
//! forward the proposal to the leader, and the request would never get a response (trap 15).
//!
//! While a member receives a snapshot, writes are throttled: the closer the log gets to its limit, the longer they
//! wait. So the snapshot is still usable when it is installed, however fast clients write. Throttling never stops
//! writes completely, and does not apply for a member that makes no progress.

use ledger_proof::encoding::DecodeError;
use ledger_types::{NodeId, ShardId};
use raft::StateRole;
use raft::eraftpb::{self, EntryType, Message, MessageType};
use raft_prost::Message as _;

use super::members::is_change;
use super::offers::LogSizeLimits;
use super::storage::{checksum_context, checksum_of, kind_of};
use super::{PendingEntry, RaftReplica};
use crate::command::{check_entry_data, is_too_new};
use crate::effects::{Effects, Now, RaftMessage, Refusal, Reply, Token};
use crate::entry::{CHECKSUM_DIFFERS, EntryBuilder, EntryKind, entry_checksum};
use crate::refused_message::MessageFault;

/// Maximum rate of terms and entries of a shard per millisecond, as a power of two.
const COUNTED_PER_MS_LOG2: u32 = 16;
/// Numbers up to this are always accepted, however early the clock.
const COUNTED_MIN: u64 = 1 << 32;
/// Under full load, the log would fill its remaining capacity in this many ticks, so it slows down as it fills.
const TICKS_TO_FILL: u64 = 1_200;
/// Bytes by which the log may always grow per tick.
const BYTES_PER_TICK_MIN: u64 = 1024;
/// Burst size: unused bytes accumulate for at most this many ticks.
const TICKS_SAVED: u64 = 20;
/// Bytes of queued requests at which further ones are rejected, to leave memory for other shards. A single request may
/// be larger, and must still be able to queue.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// The highest term or index accepted now: no shard can have counted further since 1970. Raft continues from the
/// numbers it receives, so one near `u64::MAX` would overflow and break the shard. A fixed limit would only delay that.
/// This one grows faster than any shard counts, and is the same on all replicas up to clock skew.
fn counted_max(now: Now) -> u64 {
    let clock_ms = now.wall_ns / 1_000_000;
    (clock_ms << COUNTED_PER_MS_LOG2).max(COUNTED_MIN)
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
        &mut self, from: NodeId, now: Now,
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
        if !from_them || !is_accepted(kind) || !is_well_formed(&decoded, counted_max(now)) {
            return Err(MessageFault::Malformed);
        }
        // Raft itself accepts any sender and any receiver (trap 23).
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
            // The sender assumes that we acknowledged entries that we do not have. raft-rs would panic (trap 8), so
            // drop the message. A leader of an earlier term must still get a response, because only the later term in
            // it makes that leader step down.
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
        if leads && self.doubt.ignores_leader_of(decoded.term, self.config.election_ticks) {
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
                self.doubt.begin(append.term);
                return Err(MessageFault::Entry { index: entry.index, source });
            }
        }
        if !append.entries.is_empty() {
            self.doubt.end();
        }
        Ok(())
    }

    /// True if this replica knows the leader of that term, or is in a later one.
    fn knows_leader(&self, term: u64) -> bool {
        let raft = &self.raw.raft;
        term < raft.term || (term == raft.term && raft.leader_id != raft::INVALID_ID)
    }

    /// False for a leader's message if this replica knows another leader in that term: Raft would switch to the last
    /// sender. Only its leader may ask a replica to campaign at once.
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

/// Rejects messages that only this replica itself may step, and forwarded proposals (trap 15).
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

/// Checks the assumptions about a message that raft-rs would panic on. `counted_max` limits terms and indexes.
fn is_well_formed(message: &Message, counted_max: u64) -> bool {
    let snapshot = message.get_snapshot().get_metadata();
    let terms = [message.term, message.log_term, message.commit_term, snapshot.term];
    let places = [message.index, message.commit, message.reject_hint, message.request_snapshot];
    let mut counted = terms.iter().chain(&places).chain([&snapshot.index]);
    // The getter would panic on an unknown type (trap 24).
    let is_known = |entry: &eraftpb::Entry| EntryType::from_i32(entry.entry_type).is_some();
    if counted.any(|&number| number > counted_max) || !message.entries.iter().all(is_known) {
        return false;
    }
    match message.get_msg_type() {
        // With a term it could not be forwarded to the leader.
        MessageType::MsgReadIndex => message.term == 0 && message.entries.len() == 1,
        MessageType::MsgReadIndexResp => message.term != 0 && message.entries.len() == 1,
        // Raft treats an index beyond its log as one of term 0, and would accept the message (trap 25).
        MessageType::MsgAppend => {
            let is_placed = (message.log_term == 0) == (message.index == 0);
            message.term != 0 && is_placed && follow_each_other(message)
        }
        MessageType::MsgSnapshot => message.term != 0 && snapshot.term <= message.term,
        _ => message.term != 0,
    }
}

/// Whether the entries of an append are consecutive from its index, with terms that never decrease nor exceed the
/// sender's. A replica could not start from a log that violates this.
fn follow_each_other(message: &Message) -> bool {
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
    if !entry.context.is_empty() {
        let reported = checksum_of(entry).ok_or(CHECKSUM_DIFFERS)?;
        if entry_checksum(shard, entry.index, entry.term, kind, &entry.data) != reported {
            return Err(CHECKSUM_DIFFERS);
        }
    }
    let field = "configuration change";
    match kind {
        EntryKind::Normal => check_entry_data(&entry.data, known_level),
        EntryKind::ConfChangeV2 if is_change(&entry.data) => Ok(()),
        EntryKind::ConfChangeV2 => Err(DecodeError::Invalid { field, rule: "is not supported" }),
        EntryKind::ConfChange => Err(DecodeError::Invalid { field, rule: "uses the V1 format" }),
    }
}

/// Write throttle: a token bucket for how much the log may grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Pace {
    /// Not throttled.
    #[default]
    Free,
    /// The log may grow by this many bytes until the next tick. Negative if a large entry overdrew the budget.
    Braked { bytes: i64 },
}

impl Pace {
    /// The pace of the next tick, for a log of this size.
    pub(super) fn next(self, log_bytes: u64, room: Option<LogSizeLimits>) -> Pace {
        let Some(room) = room.filter(|room| log_bytes >= room.free) else { return Pace::Free };
        let share = room.full.saturating_sub(log_bytes) / TICKS_TO_FILL;
        let share = share.clamp(BYTES_PER_TICK_MIN, 1 << 40) as i64;
        let left = match self {
            Pace::Free => 0,
            Pace::Braked { bytes } => bytes,
        };
        Pace::Braked { bytes: (left + share).min(share * TICKS_SAVED as i64) }
    }

    /// True if another entry may be started now.
    pub(super) fn has_room(self) -> bool {
        match self {
            Pace::Free => true,
            Pace::Braked { bytes } => bytes > 0,
        }
    }

    /// An entry of this size was appended.
    pub(super) fn spend(&mut self, entry_bytes: usize) {
        if let Pace::Braked { bytes } = self {
            *bytes -= entry_bytes as i64;
        }
    }
}

/// A request waiting to be put into an entry.
pub(super) struct Proposal {
    pub(super) token: Token,
    pub(super) command: Vec<u8>,
    pub(super) deadline_ms: u64,
}

impl RaftReplica {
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
            // raft-rs would silently forward it to the leader, and the request would get no response (trap 15).
            let refusal = Refusal::NotLeader(self.other_leader());
            let refused = self.queue.drain(..);
            effects.replies.extend(refused.map(|one| Reply { token: one.token, refusal }));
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
            if !self.pace.has_room() {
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
                    let refusal =
                        if is_late { Refusal::Expired } else { Refusal::FeatureLevelTooLow };
                    effects.replies.push(Reply { token: next.token, refusal });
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
        assert_eq!(self.raw.raft.state, StateRole::Leader, "only a leader proposes (trap 15)");
        let before = self.raw.raft.raft_log.last_index();
        self.pace.spend(data.len());
        let context = checksum_context(self.shard, before + 1, self.raw.raft.term, EntryKind::Normal, &data);
        if self.raw.propose(context, data).is_err() {
            // Too much is uncommitted (trap 16). Nothing was appended.
            assert_eq!(
                before,
                self.raw.raft.raft_log.last_index(),
                "a rejected proposal must not be in the log"
            );
            let refused = tokens.into_iter();
            effects.replies.extend(refused.map(|token| Reply { token, refusal: Refusal::Busy }));
            return;
        }
        let index = self.raw.raft.raft_log.last_index();
        assert_eq!(index, before + 1, "a proposal is one entry");
        self.pending.push_back(PendingEntry { index, term: self.raw.raft.term, tokens });
    }

    /// One tick of the throttling.
    pub(super) fn tick_pace(&mut self) {
        let store = self.raw.store();
        let offers = store.offers.borrow();
        let room = match self.raw.raft.state {
            StateRole::Leader => offers.room(self.log_reserve()),
            _ => None,
        };
        self.pace = self.pace.next(store.cache.log_bytes(), room);
    }

    /// Rejects queued requests that are past their deadline, and the newest ones if the queue is too large.
    pub(super) fn shed_queued_proposals(&mut self, now: Now, effects: &mut Effects) {
        let mut bytes = 0;
        self.queue.retain(|one| {
            let refusal = match one.deadline_ms <= now.monotonic_ms {
                true => Refusal::Expired,
                false if bytes >= WAITING_BYTES_MAX => Refusal::Busy,
                false => {
                    bytes += one.command.len();
                    return true;
                }
            };
            effects.replies.push(Reply { token: one.token, refusal });
            false
        });
    }
}

#[cfg(test)]
mod tests;
