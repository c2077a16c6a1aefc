//! Raft log encoding: entries, command envelopes and feature levels.
//!
//! Command bodies are opaque here; each command's module decodes its own.
//!
//! Entry data: `0x01 ‖ flags u8 ‖ feature level u8 ‖ proposer replica ID u64 ‖ time u64 (Unix ns) ‖ command count u32 ‖
//! commands`. Command: `kind u8 ‖ namespace u64 ‖ vault u64 ‖ owner epoch u64 ‖ length u32 ‖ body`. All integers
//! big-endian.
//!
//! An entry's checksum is the CRC-32 of `shard u64 ‖ index u64 ‖ term u64 ‖ kind u8 ‖ data`. It is stored beside the
//! entry's data, not in it, because raft also creates entries: a leader's first one, and configuration changes.

pub use ledger_meta_commands::feature_level::{FEATURE_LEVEL, FEATURE_LEVEL_MIN};
use ledger_proof::BlockHeader;
use ledger_proof::encoding::{DecodeError, Reader};
use ledger_types::{OwnerEpoch, ReplicaId, ShardId, VaultRef};

/// Version byte of entry data.
const ENTRY_VERSION: u8 = 1;
/// Flag: no majority of clocks agreed on the entry's time.
const FLAG_TIME_NOT_AGREED: u16 = 0x0100;
/// Flag: the entry's time is an unconfirmed estimate.
const FLAG_TIME_GUESSED: u16 = 0x0200;
const _: () = assert!(
    FEATURE_LEVEL_MIN <= FEATURE_LEVEL && FEATURE_LEVEL < FLAG_TIME_NOT_AGREED,
    "the feature level must be at least the minimum and must not overlap the flags"
);
/// Length of an entry's header, before its first command.
const HEADER_LEN: usize = 1 + 2 + 8 + 8 + 4;
/// Length of a command's header, before its body.
const COMMAND_HEADER_LEN: usize = 1 + 8 + 8 + 8 + 4;
/// Maximum number of commands in one entry.
pub const COMMANDS_PER_ENTRY_MAX: u32 = 4096;

/// An entry of a shard's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// The entry's log index.
    pub index: u64,
    /// Raft term in which the entry was proposed.
    pub term: u64,
    /// Whether the entry carries commands or a configuration change.
    pub kind: EntryKind,
    /// Entry payload; empty for a new leader's first entry.
    pub data: Vec<u8>,
    /// The checksum that its leader computed over its data and position. Every entry in a log or a message has one;
    /// `None` only for an entry that is built and applied in memory.
    pub checksum: Option<u32>,
}

impl LogEntry {
    /// Returns the entry with its checksum computed for this shard.
    pub fn sealed(mut self, shard: ShardId) -> LogEntry {
        self.checksum = Some(entry_checksum(shard, self.index, self.term, self.kind, &self.data));
        self
    }

    /// Fails if the entry's data or position differs from what its leader wrote. An entry without a checksum passes.
    pub fn verify(&self, shard: ShardId) -> Result<(), DecodeError> {
        let Some(reported) = self.checksum else { return Ok(()) };
        match entry_checksum(shard, self.index, self.term, self.kind, &self.data) == reported {
            true => Ok(()),
            false => Err(CHECKSUM_DIFFERS),
        }
    }
}

/// The entry does not match its checksum.
pub const CHECKSUM_DIFFERS: DecodeError =
    DecodeError::Invalid { field: "entry", rule: "does not match its checksum" };

/// The checksum of an entry at this index, in this term.
pub fn entry_checksum(shard: ShardId, index: u64, term: u64, kind: EntryKind, data: &[u8]) -> u32 {
    let mut place = [0; 25];
    place[..8].copy_from_slice(&shard.0.to_be_bytes());
    place[8..16].copy_from_slice(&index.to_be_bytes());
    place[16..24].copy_from_slice(&term.to_be_bytes());
    place[24] = kind as u8;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&place);
    hasher.update(data);
    hasher.finalize()
}

/// The type of a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum EntryKind {
    /// An entry that carries commands.
    Normal = 0,
    /// A configuration change in the V1 format of raft-rs; never proposed.
    ConfChange = 1,
    /// A (joint) configuration change.
    ConfChangeV2 = 2,
}

impl EntryKind {
    /// Decodes the stored number; `None` if unknown.
    pub fn from_code(code: u8) -> Option<EntryKind> {
        match code {
            0 => Some(EntryKind::Normal),
            1 => Some(EntryKind::ConfChange),
            2 => Some(EntryKind::ConfChangeV2),
            _ => None,
        }
    }
}

/// A command and its vault, borrowed from an entry or about to be encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Command<'a> {
    /// The command's kind; unknown kinds are kept as numbers until apply rejects them.
    pub kind: u8,
    /// Vault that the command changes.
    pub vault: VaultRef,
    /// Owner epoch under which the command was proposed.
    pub owner_epoch: OwnerEpoch,
    /// The encoded body.
    pub body: &'a [u8],
}

impl<'a> Command<'a> {
    /// Reads one encoded command. Fails on missing or trailing bytes; the body is not decoded.
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, DecodeError> {
        let mut reader = Reader::new(bytes);
        let command = Command::read(&mut reader)?;
        reader.finish()?;
        Ok(command)
    }

    fn read(reader: &mut Reader<'a>) -> Result<Command<'a>, DecodeError> {
        let kind = reader.u8("command kind")?;
        let vault = VaultRef::from_prefix(reader.take("vault", VaultRef::LEN)?)
            .expect("the reader returned as many bytes as asked");
        let owner_epoch = OwnerEpoch(reader.u64("owner epoch")?);
        let len = reader.u32("command length")? as usize;
        let body = reader.take("command body", len)?;
        Ok(Command { kind, vault, owner_epoch, body })
    }

    /// The command's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(COMMAND_HEADER_LEN + self.body.len());
        out.push(self.kind);
        out.extend_from_slice(&self.vault.to_bytes());
        out.extend_from_slice(&self.owner_epoch.0.to_be_bytes());
        let len = u32::try_from(self.body.len()).expect("bodies are bounded by the request limit");
        out.extend_from_slice(&len.to_be_bytes());
        out.extend_from_slice(self.body);
        out
    }
}

/// Combines commands into one entry.
#[derive(Debug)]
pub struct EntryBuilder {
    data: Vec<u8>,
    count: u32,
}

impl EntryBuilder {
    /// Starts an entry proposed by `proposer` at `time_ns`.
    pub fn new(proposer: ReplicaId, time_ns: u64) -> EntryBuilder {
        let mut data = Vec::with_capacity(4096);
        data.push(ENTRY_VERSION);
        data.extend_from_slice(&FEATURE_LEVEL.to_be_bytes());
        data.extend_from_slice(&proposer.0.to_be_bytes());
        data.extend_from_slice(&time_ns.to_be_bytes());
        data.extend_from_slice(&0u32.to_be_bytes());
        EntryBuilder { data, count: 0 }
    }

    /// Sets the feature level of the entry, and whether a majority of clocks agrees on its time. The defaults are the
    /// newest level and true.
    pub fn under(mut self, level: u16, is_time_agreed: bool) -> EntryBuilder {
        assert!(
            (1..FLAG_TIME_NOT_AGREED).contains(&level),
            "the feature level must fit in one byte"
        );
        let flag = if is_time_agreed { 0 } else { FLAG_TIME_NOT_AGREED };
        self.data[1..3].copy_from_slice(&(level | flag).to_be_bytes());
        self
    }

    /// Sets whether the entry's time is an estimate: see [`EntryData::is_time_guess`]. Call this after
    /// [`EntryBuilder::under`], which resets the flags.
    pub fn guessed(mut self, is_time_guess: bool) -> EntryBuilder {
        if is_time_guess {
            self.data[1] |= FLAG_TIME_GUESSED.to_be_bytes()[0];
        }
        self
    }

    /// Adds an encoded command and returns its index in the entry.
    pub fn push(&mut self, command: &[u8]) -> u32 {
        assert!(self.count < COMMANDS_PER_ENTRY_MAX, "too many commands in one entry");
        self.data.extend_from_slice(command);
        self.count += 1;
        self.count - 1
    }

    /// True if another command of this size fits: the entry stays within `bytes_max`, or is empty.
    pub fn has_room(&self, command_len: usize, bytes_max: usize) -> bool {
        let fits = self.data.len() + command_len <= bytes_max;
        self.count == 0 || (fits && self.count < COMMANDS_PER_ENTRY_MAX)
    }

    /// The entry's data.
    pub fn finish(mut self) -> Vec<u8> {
        self.data[HEADER_LEN - 4..HEADER_LEN].copy_from_slice(&self.count.to_be_bytes());
        self.data
    }
}

/// Entry data with decoded envelopes; the command bodies are still encoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryData<'a> {
    /// The feature level whose rules apply to the commands.
    pub feature_level: u16,
    /// Leader that proposed the entry.
    pub proposer: ReplicaId,
    /// Time at which the entry was proposed, in Unix nanoseconds.
    pub time_ns: u64,
    /// True if a majority of clocks agreed on the entry's time.
    pub is_time_agreed: bool,
    /// The leader had measured too few clocks to rule out that this time is far ahead.
    pub is_time_guess: bool,
    /// The commands, in order.
    pub commands: Vec<Command<'a>>,
}

impl<'a> EntryData<'a> {
    /// Decodes entry data. Fails on an unknown version, a count over the limit, or trailing bytes.
    pub fn decode(data: &'a [u8]) -> Result<EntryData<'a>, DecodeError> {
        let mut reader = Reader::versioned(data, ENTRY_VERSION, "entry version")?;
        let level_and_flags = reader.u16("feature level")?;
        // An unknown flag makes the feature level unknown too.
        let is_time_agreed = level_and_flags & FLAG_TIME_NOT_AGREED == 0;
        let is_time_guess = level_and_flags & FLAG_TIME_GUESSED != 0;
        let feature_level = level_and_flags & !(FLAG_TIME_NOT_AGREED | FLAG_TIME_GUESSED);
        let proposer = ReplicaId(reader.u64("proposer")?);
        let time_ns = reader.u64("entry time")?;
        let count = reader.u32("command count")?;
        if count > COMMANDS_PER_ENTRY_MAX {
            let (len, max) = (count as usize, COMMANDS_PER_ENTRY_MAX as usize);
            return Err(DecodeError::TooLong { field: "command count", len, max });
        }
        let fits = data.len() / COMMAND_HEADER_LEN;
        let mut commands = Vec::with_capacity((count as usize).min(fits));
        for _ in 0..count {
            commands.push(Command::read(&mut reader)?);
        }
        reader.finish()?;
        Ok(EntryData { feature_level, proposer, time_ns, is_time_agreed, is_time_guess, commands })
    }
}

/// How far an entry's time can be trusted, which decides how it moves a vault's time. Derived from the entry alone, so
/// that all replicas agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TimeTrust {
    /// A quorum of clocks agreed on the time, so it corrects a vault whose time ran ahead.
    is_agreed: bool,
    /// The time is an estimate, so it does not advance vault time.
    is_guess: bool,
}

impl TimeTrust {
    pub(crate) fn of(entry: &EntryData<'_>) -> TimeTrust {
        TimeTrust { is_agreed: entry.is_time_agreed, is_guess: entry.is_time_guess }
    }

    /// Returns the time of a vault's next block, given its last block's time and the entry's. Leaders' clocks differ
    /// slightly, so block time is held rather than going backward. A difference of a minute or more means that an
    /// earlier clock was wrong, and is corrected if a majority agrees on the entry's time.
    pub(crate) fn block_time_ns(self, entry_ns: u64, last_ns: u64) -> u64 {
        if self.is_guess { last_ns } else { self.end_time_ns(entry_ns, last_ns) }
    }

    /// Returns the time from which a deleted vault's retention period counts. An estimated time is used too, because
    /// the vault's last block may be so old that its data would be purged immediately.
    pub(crate) fn end_time_ns(self, entry_ns: u64, last_ns: u64) -> u64 {
        if self.is_agreed && BlockHeader::is_ahead(last_ns, entry_ns) {
            entry_ns
        } else {
            entry_ns.max(last_ns)
        }
    }
}

/// When entry data was proposed, Unix nanoseconds, without reading its commands; `None` for data of another
/// kind.
pub fn proposal_time_ns(data: &[u8]) -> Option<u64> {
    let time = data.get(HEADER_LEN - 12..HEADER_LEN - 4)?;
    let is_entry = data.first() == Some(&ENTRY_VERSION);
    is_entry.then(|| u64::from_be_bytes(time.try_into().expect("eight bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::CommandKind;

    #[test]
    fn checksum_covers_data_and_log_position() {
        let entry = LogEntry {
            index: 9,
            term: 6,
            kind: EntryKind::Normal,
            data: b"123456789".to_vec(),
            checksum: None,
        };
        let shard = ShardId(3);
        assert_eq!(entry.verify(shard), Ok(()), "not sealed yet");
        let sealed = entry.sealed(shard);
        assert_eq!((sealed.checksum, sealed.verify(shard)), (Some(0xe9ee_3bff), Ok(())));
        let mut others = vec![
            LogEntry { index: 10, ..sealed.clone() },
            LogEntry { term: 7, ..sealed.clone() },
            LogEntry { kind: EntryKind::ConfChangeV2, ..sealed.clone() },
        ];
        for bit in 0..8 * sealed.data.len() {
            let mut other = sealed.clone();
            other.data[bit / 8] ^= 1 << (bit % 8);
            others.push(other);
        }
        for other in others {
            assert_eq!(other.verify(shard), Err(CHECKSUM_DIFFERS), "{other:?}");
        }
        assert!(sealed.verify(ShardId(4)).is_err());
    }

    #[test]
    fn entries_round_trip_and_reject_corruption() {
        let command = Command {
            kind: CommandKind::Write as u8,
            vault: VaultRef::new(3, 7),
            owner_epoch: OwnerEpoch(2),
            body: b"body",
        };
        let mut builder = EntryBuilder::new(ReplicaId(9), 1_700_000_000_000_000_000);
        assert_eq!(builder.push(&command.encode()), 0);
        assert_eq!(builder.push(&command.encode()), 1);
        assert_eq!(Command::decode(&command.encode()), Ok(command));
        let data = builder.finish();
        let decoded = EntryData::decode(&data).expect("just encoded");
        assert_eq!(decoded.commands, vec![command, command]);
        assert_eq!(decoded.proposer, ReplicaId(9));
        for end in 0..data.len() {
            assert!(EntryData::decode(&data[..end]).is_err(), "cut at {end}");
        }
        let mut longer = data.clone();
        longer.push(0);
        assert!(EntryData::decode(&longer).is_err());
        assert!(decoded.is_time_agreed);
        for (is_agreed, is_guess) in [(true, false), (false, false), (false, true)] {
            let entry = EntryBuilder::new(ReplicaId(9), 5).under(FEATURE_LEVEL + 1, is_agreed);
            let mut entry = entry.guessed(is_guess).finish();
            let read = EntryData::decode(&entry).expect("just encoded");
            assert_eq!(read.feature_level, FEATURE_LEVEL + 1);
            assert_eq!((read.is_time_agreed, read.is_time_guess), (is_agreed, is_guess));
            entry[1] |= 4;
            let read = EntryData::decode(&entry).expect("the level is checked later");
            assert!(read.feature_level > u8::MAX.into(), "an unknown flag is an unknown level");
        }
        let mut newer = data;
        newer[0] = 2;
        assert!(EntryData::decode(&newer).is_err());
    }
}
