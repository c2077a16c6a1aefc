//! Loads a replica's startup state from a shard's rows, and builds the initial rows of a new shard.
//!
//! The rows are validated before the replica may start. Nothing is repaired here: inconsistent rows produce a typed
//! error.

mod corruption;

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_types::{NodeId, ReplicaId, ShardId};
use thiserror::Error;

use crate::effects::{HardState, Replica, ReplicaBoot, ReplicaStatus};
use crate::entry::LogEntry;
use crate::rows::{
    LocalState, PromiseRow, ShardRow, decode_hard_state, decode_raft_entry, encode_hard_state,
    promise_key, raft_entry_index, raft_entry_key, raft_entry_range, raft_hard_state_key,
    raft_local_key, shard_row_key,
};
use crate::view::{Family, RowWrite, StateView};

pub use corruption::{
    LoadedReplica, LogStart, LostLog, is_log_head_readable, is_without_state, load_replica,
    lost_term,
};

/// Why a shard cannot start.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ShardRowsError {
    /// The shard's rows are inconsistent.
    #[error("shard {shard}: {detail}")]
    Corrupt { shard: ShardId, detail: String },
    /// A row of the shard is malformed.
    #[error("shard {shard}: {source}")]
    Row { shard: ShardId, source: DecodeError },
    #[error("replica {replica_id} has been removed from shard {shard}")]
    Removed { shard: ShardId, replica_id: ReplicaId },
    /// Rows could not be read.
    #[error(transparent)]
    Read(#[from] ReadFault),
}

/// The rows of a new shard, or of a replica that joins one.
pub fn first_rows(record: &ReplicaBoot) -> Vec<RowWrite> {
    let shard = record.shard;
    assert_eq!(record.applied, record.truncated.0, "the row's term is that of the truncated index");
    let local = LocalState {
        truncated_index: record.truncated.0,
        truncated_term: record.truncated.1,
        replica_id: record.replica_id,
    };
    let row = ShardRow {
        applied_index: record.applied,
        applied_term: record.truncated.1,
        conf_state: record.conf_state.clone(),
        replicas: record.replicas.clone(),
    };
    // A shard can be quiesced from the start, so its log may be corrupted before its first election.
    let promise = PromiseRow { term: record.hard_state.term, lost_term: 0 };
    let put = |family, key, value| RowWrite { family, key, value: Some(value) };
    vec![
        put(Family::Meta, promise_key(shard), promise.encode()),
        put(Family::Raft, raft_hard_state_key(shard), encode_hard_state(&record.hard_state)),
        put(Family::Raft, raft_local_key(shard), local.encode()),
        put(Family::Vaults, shard_row_key(shard), row.encode()),
    ]
}

/// The rows that hold a shard's Raft state, and the end of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardHead {
    shard: ShardId,
    row: ShardRow,
    local: LocalState,
    hard_state: HardState,
    last_index: u64,
}

impl ShardHead {
    /// Reads a shard's Raft state, and checks what can be checked without its log. `last_entry` is the index of the
    /// last entry row of the shard, if there is one; `node` is the node that owns these rows.
    pub fn read(
        view: &impl StateView,
        node: NodeId,
        shard: ShardId,
        last_entry: Option<u64>,
    ) -> Result<ShardHead, ShardRowsError> {
        let row = shard_row(view, shard)?;
        let (local, hard_state) = raft_state(view, shard)?;
        ShardHead::checked(node, shard, row, local, hard_state, last_entry)
    }

    /// A shard whose log and hard state are intact but whose state row cannot be read. Like a joining replica, it has
    /// no configuration, and everything known to be committed counts as applied. It must not apply anything before it
    /// has received a new state.
    pub fn without_state(
        view: &impl StateView,
        node: NodeId,
        shard: ShardId,
        last_entry: Option<u64>,
    ) -> Result<ShardHead, ShardRowsError> {
        let (local, hard_state) = raft_state(view, shard)?;
        let row = ShardRow {
            applied_index: hard_state.commit.max(local.truncated_index),
            replicas: vec![Replica { replica_id: local.replica_id, node }],
            ..ShardRow::default()
        };
        ShardHead::checked(node, shard, row, local, hard_state, last_entry)
    }

    fn checked(
        node: NodeId,
        shard: ShardId,
        row: ShardRow,
        local: LocalState,
        mut hard_state: HardState,
        last_entry: Option<u64>,
    ) -> Result<ShardHead, ShardRowsError> {
        // The commit index is written without its own sync and may lag behind the applied index.
        hard_state.commit = hard_state.commit.max(row.applied_index);
        let last_index = last_entry.unwrap_or(0).max(local.truncated_index);
        let head = ShardHead { shard, row, local, hard_state, last_index };
        head.check(node)?;
        Ok(head)
    }

    fn check(&self, node: NodeId) -> Result<(), ShardRowsError> {
        let ShardHead { shard, row, local, last_index, .. } = self;
        let (shard, applied, commit) = (*shard, row.applied_index, self.hard_state.commit);
        let corrupt = |detail: String| Err(ShardRowsError::Corrupt { shard, detail });
        if applied < local.truncated_index || applied > *last_index {
            let first = self.first_index();
            return corrupt(format!(
                "applied index {applied} is outside the log range {first}..={last_index}"
            ));
        }
        if commit > *last_index {
            return corrupt(format!(
                "commit index {commit} is beyond the last log index {last_index}"
            ));
        }
        let replica_id = local.replica_id;
        let is_here = |one: &Replica| one.replica_id == replica_id && one.node == node;
        if row.replicas.iter().any(is_here) {
            return Ok(());
        }
        if !row.replicas.iter().any(|one| one.node == node) {
            return Err(ShardRowsError::Removed { shard, replica_id });
        }
        corrupt(format!("membership does not list replica {replica_id} on node {node}"))
    }

    /// Index of the first entry that the log has or will have.
    pub fn first_index(&self) -> u64 {
        self.local.truncated_index + 1
    }

    /// Index of the last durable entry; one less than the first when there is none.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Term of the last entry before the log's start.
    pub fn truncated_term(&self) -> u64 {
        self.local.truncated_term
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.row.applied_index
    }

    /// The same shard with its log truncated to the applied index, and the rows that record it. The removed entries are
    /// already in the state.
    pub fn after_applied(mut self) -> (ShardHead, HardState, LocalState) {
        self.local.truncated_index = self.row.applied_index;
        self.local.truncated_term = self.row.applied_term;
        let (hard_state, local) = (self.hard_state, self.local);
        (self, hard_state, local)
    }

    /// Returns the status of the shard's replica while it is not running. `log_bytes` is the approximate size of its
    /// whole log.
    pub fn into_status(self, log_bytes: u64) -> ReplicaStatus {
        let first_index = self.first_index();
        let ShardHead { shard, row, local, hard_state, last_index } = self;
        ReplicaStatus {
            shard,
            replica_id: local.replica_id,
            term: hard_state.term,
            commit: hard_state.commit,
            applied: row.applied_index,
            last_index,
            replicas: row.replicas,
            voters: row.conf_state.voters.clone(),
            needs_snapshot: row.applied_index == 0,
            conf_state: row.conf_state,
            first_index,
            log_bytes,
            is_hibernated: true,
            ..ReplicaStatus::default()
        }
    }

    /// Reads the shard's log. `log_bytes` is the approximate size of the entries up to the applied one.
    pub fn into_record(
        self,
        view: &impl StateView,
        log_bytes: u64,
    ) -> Result<ReplicaBoot, ShardRowsError> {
        let (first_index, applied) = (self.first_index(), self.applied());
        let ShardHead { shard, row, local, hard_state, last_index } = self;
        let mut term_runs = term_runs(view, shard, first_index, applied)?;
        let entries = entries(view, shard, applied + 1, last_index)?;
        for entry in &entries {
            push_run(&mut term_runs, entry.index, entry.term);
        }
        let terms = std::iter::once(local.truncated_term).chain(term_runs.iter().map(|run| run.1));
        let terms: Vec<u64> = terms.chain([hard_state.term]).collect();
        if !terms.is_sorted() {
            let detail = format!("log terms are not monotonic: {terms:?}");
            return Err(ShardRowsError::Corrupt { shard, detail });
        }
        Ok(ReplicaBoot {
            shard,
            replica_id: local.replica_id,
            replicas: row.replicas,
            conf_state: row.conf_state,
            hard_state,
            truncated: (local.truncated_index, local.truncated_term),
            term_runs,
            last_index,
            applied,
            entries,
            log_bytes,
        })
    }
}

/// Returns the status of a stopped replica whose Raft state is unreadable. Reads nothing.
pub fn unreadable_status(shard: ShardId) -> ReplicaStatus {
    let (row, local) = (ShardRow::default(), LocalState::default());
    let hard_state = HardState::default();
    let head = ShardHead { shard, row, local, hard_state, last_index: 0 };
    ReplicaStatus { is_corrupt: true, ..head.into_status(0) }
}

/// Reads entries `low..=high`, all of which must exist.
fn entries(
    view: &impl StateView,
    shard: ShardId,
    low: u64,
    high: u64,
) -> Result<Vec<LogEntry>, ShardRowsError> {
    let mut found = Vec::new();
    let mut failed = None;
    let (from, to) = raft_entry_range(shard, low, high.saturating_add(1));
    view.scan(Family::Raft, &from, &to, &mut |key, value| {
        let wanted = low + found.len() as u64;
        match raft_entry_index(key).filter(|&index| index == wanted) {
            Some(index) => match decode_raft_entry(index, value) {
                Ok(entry) => found.push(entry),
                Err(source) => failed = Some(ShardRowsError::Row { shard, source }),
            },
            None => failed = Some(missing_entry(shard, wanted)),
        }
        failed.is_none()
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    let expected = (high + 1).saturating_sub(low);
    if (found.len() as u64) < expected {
        return Err(missing_entry(shard, low + found.len() as u64));
    }
    Ok(found)
}

fn missing_entry(shard: ShardId, index: u64) -> ShardRowsError {
    ShardRowsError::Corrupt { shard, detail: format!("entry {index} is missing from its log") }
}

/// The runs of equal terms over entries `first..=last`. Terms never decrease in a log, so each run's end is found by
/// bisection instead of reading every entry.
fn term_runs(
    view: &impl StateView,
    shard: ShardId,
    first: u64,
    last: u64,
) -> Result<Vec<(u64, u64)>, ShardRowsError> {
    let term_at = |index| -> Result<u64, ShardRowsError> {
        let value = view.get(Family::Raft, &raft_entry_key(shard, index))?;
        let value = value.ok_or_else(|| missing_entry(shard, index))?;
        let entry = decode_raft_entry(index, &value);
        Ok(entry.map_err(|source| ShardRowsError::Row { shard, source })?.term)
    };
    let mut runs = Vec::new();
    let mut start = first;
    while start <= last {
        let term = term_at(start)?;
        push_run(&mut runs, start, term);
        // The run's last index is in low..=high.
        let (mut low, mut high) = (start, last);
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            match term_at(middle)? == term {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        start = low + 1;
    }
    Ok(runs)
}

fn push_run(runs: &mut Vec<(u64, u64)>, index: u64, term: u64) {
    if runs.last().is_none_or(|&(_, last)| last != term) {
        runs.push((index, term));
    }
}

/// Reads the row with a shard's applied index and membership. Fails if it is missing.
pub fn shard_row(view: &impl StateView, shard: ShardId) -> Result<ShardRow, ShardRowsError> {
    required(view, shard, Family::Vaults, &shard_row_key(shard), ShardRow::decode)
}

/// Reads a shard's Raft state, excluding the log.
fn raft_state(
    view: &impl StateView,
    shard: ShardId,
) -> Result<(LocalState, HardState), ShardRowsError> {
    let local = required(view, shard, Family::Raft, &raft_local_key(shard), LocalState::decode)?;
    let key = raft_hard_state_key(shard);
    Ok((local, required(view, shard, Family::Raft, &key, decode_hard_state)?))
}

fn required<T>(
    view: &impl StateView,
    shard: ShardId,
    family: Family,
    key: &[u8],
    decode: fn(&[u8]) -> Result<T, DecodeError>,
) -> Result<T, ShardRowsError> {
    let Some(value) = view.get(family, key)? else {
        let detail = format!("required row is missing from the {} column family", family.name());
        return Err(ShardRowsError::Corrupt { shard, detail });
    };
    decode(&value).map_err(|source| ShardRowsError::Row { shard, source })
}
