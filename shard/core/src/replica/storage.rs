//! The raft-rs `Storage` implementation, and conversions to and from raft-rs types.
//!
//! Entries come from the [log cache](super::log_cache), so storage never blocks.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ledger_types::ShardId;
use raft::eraftpb::{self, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::log_cache::{LogCache, Miss};
use super::offers::Offers;
use crate::effects::{ConfState, HardState};
use crate::entry::{EntryKind, LogEntry, entry_checksum};
use crate::snapshot::SnapshotManifest;

/// Raft's view of the log: never blocks, never fails.
pub(super) struct LogStorage {
    pub(super) cache: LogCache,
    pub(super) hard_state: HardState,
    pub(super) conf_state: eraftpb::ConfState,
    /// Appends that wait for entries from disk, by the first entry they need: one fetch serves them all.
    pub(super) contexts: RefCell<BTreeMap<u64, Vec<GetEntriesContext>>>,
    /// Snapshots for members that need entries older than the log. Raft requests them through a shared reference.
    pub(super) offers: RefCell<Offers>,
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, commit } = self.hard_state;
        let hard_state = eraftpb::HardState { term, vote, commit };
        Ok(RaftState::new(hard_state, self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        match self.cache.entries(low, high, max_bytes, context.can_async()) {
            Ok(entries) => Ok(entries.into_iter().map(to_raft_entry).collect()),
            Err(Miss::Truncated) => Err(StorageError::Compacted.into()),
            Err(Miss::Beyond) => Err(StorageError::Unavailable.into()),
            Err(Miss::OnDisk) => {
                self.contexts.borrow_mut().entry(low).or_default().push(context);
                Err(StorageError::LogTemporarilyUnavailable.into())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.cache.term(index).map_err(|miss| match miss {
            Miss::Truncated => StorageError::Compacted.into(),
            Miss::Beyond | Miss::OnDisk => StorageError::Unavailable.into(),
        })
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.cache.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.cache.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // raft-rs panics on any other error (raft-rs pitfall 10).
        let unavailable = || raft::Error::from(StorageError::SnapshotTemporarilyUnavailable);
        let index_min = request_index.max(self.cache.first_index() - 1);
        let manifest =
            self.offers.borrow_mut().take_ready_snapshot(to, index_min).ok_or_else(unavailable)?;
        Ok(to_raft_snapshot(&manifest))
    }
}

pub(super) fn to_raft_snapshot(manifest: &SnapshotManifest) -> Snapshot {
    let mut snapshot = Snapshot { data: manifest.encode(), ..Snapshot::default() };
    let metadata = snapshot.mut_metadata();
    metadata.index = manifest.row.applied_index;
    metadata.term = manifest.row.applied_term;
    metadata.set_conf_state(to_raft_conf_state(&manifest.row.conf_state));
    snapshot
}

/// Converts an entry for raft. Its checksum is in the context field, which the library reserves for the proposer.
pub(super) fn to_raft_entry(entry: LogEntry) -> eraftpb::Entry {
    let mut out = eraftpb::Entry::default();
    out.set_entry_type(match entry.kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
        EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
    });
    out.index = entry.index;
    out.term = entry.term;
    out.data = entry.data;
    out.context = entry.checksum.map_or_else(Vec::new, |sum| sum.to_be_bytes().to_vec());
    out
}

/// Converts an entry of this shard from raft.
pub(super) fn from_raft_entry(shard: ShardId, mut entry: eraftpb::Entry) -> LogEntry {
    seal(shard, &mut entry);
    let (kind, checksum) = (kind_of(&entry), checksum_of(&entry));
    LogEntry { index: entry.index, term: entry.term, kind, data: entry.data, checksum }
}

/// Adds a checksum to an entry without one: raft creates a leader's first entry itself.
pub(super) fn seal(shard: ShardId, entry: &mut eraftpb::Entry) {
    if entry.context.is_empty() {
        entry.context =
            checksum_context(shard, entry.index, entry.term, kind_of(entry), &entry.data);
    }
}

/// The checksum of an entry that is about to be proposed, in raft's encoding.
pub(super) fn checksum_context(
    shard: ShardId,
    index: u64,
    term: u64,
    kind: EntryKind,
    data: &[u8],
) -> Vec<u8> {
    entry_checksum(shard, index, term, kind, data).to_be_bytes().to_vec()
}

/// The checksum stored with an entry; `None` if it has none.
pub(super) fn checksum_of(entry: &eraftpb::Entry) -> Option<u32> {
    entry.context.as_slice().try_into().map(u32::from_be_bytes).ok()
}

/// The entry's kind. Its type must be known.
pub(super) fn kind_of(entry: &eraftpb::Entry) -> EntryKind {
    match entry.get_entry_type() {
        EntryType::EntryNormal => EntryKind::Normal,
        EntryType::EntryConfChange => EntryKind::ConfChange,
        EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
    }
}

pub(super) fn to_raft_conf_state(conf: &ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: conf.voters.clone(),
        learners: conf.learners.clone(),
        voters_outgoing: conf.voters_outgoing.clone(),
        learners_next: conf.learners_next.clone(),
        ..eraftpb::ConfState::default()
    }
}

/// Raft's configuration under an epoch, with every list sorted: raft keeps unordered sets, and rows must be the same on
/// every replica.
pub(super) fn from_raft_conf_state(conf: &eraftpb::ConfState, epoch: u64) -> ConfState {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    ConfState {
        voters: sorted(&conf.voters),
        learners: sorted(&conf.learners),
        voters_outgoing: sorted(&conf.voters_outgoing),
        learners_next: sorted(&conf.learners_next),
        epoch,
    }
}
