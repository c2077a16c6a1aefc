//! Crash-safe snapshot installation: replaces a shard's state with a verified snapshot.
//!
//! A durable marker lets the next startup resume an interrupted installation. A partially replaced vault is never
//! readable, because its row is absent from the first step to the last.
//!
//! The marker is stored in the meta column family: `install/ ‖ shard u64` -> `kind u8 ‖ id 16 ‖ SHA-256 of the manifest
//! 32 ‖ replica ID u64 ‖ term u64 ‖ vote u64 ‖ commit u64`, integers big-endian. The kind is 1 for a replica that
//! installs a later state, 2 for the same in a replica with corrupt rows, and 3 for a corrupt state that is replaced
//! while the log and the hard state are kept.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::hash;
use ledger_shard_core::apply::Applier;
use ledger_shard_core::effects::{HardState, InstallSnapshot};
use ledger_shard_core::key_values::KeyValueFault;
use ledger_shard_core::rows::{
    LocalState, OwnedRow, OwnedState, PromiseRow, VAULT_FAMILIES, VaultRow, encode_hard_state,
    owned_row_key, owned_rows_range, promise_key, raft_entry_range, raft_hard_state_key,
    raft_local_key, shard_row_key, split_vault_row_key, vault_row_key,
};
use ledger_shard_core::snapshot::{SnapshotFile, SnapshotId, SnapshotManifest};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::{Digest, OwnerEpoch, ReplicaId, ShardId, VaultRef};
use parking_lot::Mutex;
use tracing::{error, info};

use super::error::{SnapshotError, VerifyError};
use super::files::{
    file_path, finish_key_values, incoming_directory, open_key_values, read_manifest,
    remove_directory,
};
use super::owned_vaults::{listed_vaults, owner_besides, split_owned_row};
use crate::apply_stage::with_applier_locked;
use crate::fail_point;
use crate::log_sink::stored_promise;
use crate::reads::StoreView;
use crate::store::{Store, StoreBatch, StoreError};

const MARKER_PREFIX: &[u8] = b"install/";
/// Bytes of rows in one batch; a single larger row gets its own batch.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes written to a column family between flushes, so that the rows do not fill the memtables.
const FLUSH_BYTES: usize = 16 << 20;

/// Called with a record's key and value.
type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), SnapshotError> + 'a;

/// Scope of a snapshot installation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Kind {
    /// Replaces the log, and the vaults whose local state is older.
    Newer = 1,
    /// Replaces the log and all vaults of the shard, because local rows are corrupt.
    Everything = 2,
    /// Replaces all vaults of the shard, but keeps the log.
    State = 3,
}

/// The state that the next startup needs to resume an installation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Marker {
    pub(super) kind: Kind,
    pub(super) id: SnapshotId,
    pub(super) manifest: Digest,
    pub(super) replica_id: ReplicaId,
    pub(super) hard_state: HardState,
}

impl Marker {
    /// The marker of an installation; `is_corrupt` is true if the replica has corrupt rows.
    pub(super) fn of(wanted: &InstallSnapshot, is_corrupt: bool) -> Marker {
        let kind = match (wanted.keeps_log, is_corrupt) {
            (true, _) => Kind::State,
            (false, true) => Kind::Everything,
            (false, false) => Kind::Newer,
        };
        let manifest = hash::plain(&wanted.manifest.encode());
        let InstallSnapshot { replica_id, hard_state, .. } = *wanted;
        Marker { kind, id: wanted.manifest.id, manifest, replica_id, hard_state }
    }

    fn key(shard: ShardId) -> Vec<u8> {
        [MARKER_PREFIX, &shard.0.to_be_bytes()].concat()
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(81);
        let mut out = Writer::new(&mut bytes);
        out.u8(self.kind as u8);
        out.raw(&self.id.0);
        out.digest(&self.manifest);
        out.u64(self.replica_id.0);
        out.u64(self.hard_state.term);
        out.u64(self.hard_state.vote);
        out.u64(self.hard_state.commit);
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Marker, DecodeError> {
        let mut reader = Reader::new(bytes);
        let field = "install marker kind";
        let kind = match reader.u8(field)? {
            1 => Kind::Newer,
            2 => Kind::Everything,
            3 => Kind::State,
            value => return Err(DecodeError::UnknownValue { field, value: value.into() }),
        };
        let id = SnapshotId(reader.array("snapshot id")?);
        let manifest = reader.digest("manifest digest")?;
        let replica_id = ReplicaId(reader.u64("replica ID")?);
        let (term, vote) = (reader.u64("term")?, reader.u64("vote")?);
        let hard_state = HardState { term, vote, commit: reader.u64("commit")? };
        reader.finish()?;
        Ok(Marker { kind, id, manifest, replica_id, hard_state })
    }
}

/// One installation. The steps are called in order; each is idempotent.
pub(super) struct Install<'a> {
    store: &'a Store,
    manifest: &'a SnapshotManifest,
    directory: PathBuf,
    marker: Marker,
    /// The state machine that must evict the vaults from memory; `None` during startup.
    applier: Option<&'a Mutex<Applier>>,
    plan: Plan,
}

/// The vaults that an installation replaces, drops or skips.
#[derive(Default)]
struct Plan {
    /// The snapshot's vaults to install; the local state of the others is at least as new.
    taken: BTreeSet<VaultRef>,
    /// Vaults that the shard owned locally but does not own in the snapshot.
    dropped: BTreeSet<VaultRef>,
    /// The local owners of all these vaults at planning time.
    owners: Vec<(VaultRef, Owner)>,
    /// Vaults with corrupt rows that are left untouched, because the given other shard owns them.
    left: Vec<(VaultRef, ShardId)>,
}

impl Plan {
    /// The vaults whose local rows are deleted.
    fn replaced_vaults(&self) -> Vec<VaultRef> {
        self.taken.iter().chain(&self.dropped).copied().collect()
    }
}

/// A vault's local owner and its ownership epoch; `None` for a vault without a readable row.
type Owner = Option<(ShardId, OwnerEpoch)>;

/// Runs all steps. Returns `Stopped` if the node is shutting down; the next startup resumes.
pub(super) fn run(mut install: Install<'_>, stop: &AtomicBool) -> Result<(), SnapshotError> {
    install.mark()?;
    fail_point!("snapshot::install_marker");
    install.write_rows(stop)?;
    fail_point!("snapshot::install_rows");
    install.flush()?;
    fail_point!("snapshot::install_flushed");
    install.finish()?;
    fail_point!("snapshot::install_done");
    Ok(())
}

impl<'a> Install<'a> {
    /// Determines which vaults to install, which [`Install::mark`] checks again. Changes nothing.
    pub(super) fn new(
        store: &'a Store,
        manifest: &'a SnapshotManifest,
        marker: Marker,
        applier: Option<&'a Mutex<Applier>>,
    ) -> Result<Install<'a>, SnapshotError> {
        let shard = manifest.shard;
        let replica = marker.replica_id;
        if !manifest.row.replicas.iter().any(|one| one.replica_id == replica) {
            let index = manifest.row.applied_index;
            return Err(SnapshotError::NotAMember { shard, replica, index });
        }
        let directory = incoming_directory(store.directory(), manifest.id);
        let plan = Plan::default();
        let mut install = Install { store, manifest, directory, marker, applier, plan };
        install.plan = install.new_plan()?;
        Ok(install)
    }

    /// Vaults with corrupt rows that belong to another shard, which must be repaired too.
    pub(super) fn left_corrupt(&self) -> &[(VaultRef, ShardId)] {
        &self.plan.left
    }

    fn new_plan(&self) -> Result<Plan, SnapshotError> {
        let view = StoreView::live(self.store);
        let (mut plan, mut present) = (Plan::default(), BTreeSet::new());
        self.records(Family::Vaults, &mut |key, value| {
            let Some(vault) = split_vault_row_key(key) else { return Ok(()) };
            present.insert(vault);
            let row = VaultRow::decode(value).map_err(|source| self.corrupt(&source))?;
            let stored = self.stored(&view, vault)?;
            if is_kept(stored.as_ref(), &row, self.marker.kind) {
                return Ok(());
            }
            match self.later_owner_of_corrupt(&view, vault, row.owner_epoch)? {
                Some(other) => plan.left.push((vault, other)),
                None => {
                    plan.taken.insert(vault);
                    plan.owners.push((vault, owner_in(stored.as_ref())));
                }
            }
            Ok(())
        })?;
        let shard = self.manifest.shard;
        let listed = match listed_vaults(&view, shard) {
            // This leaks the rows of vaults that the shard has released since, which are never read. Vaults that it
            // adopted after the snapshot return to the table when their first entries are reapplied.
            Err(error) if self.replaces_all() && error.is_corruption() => Vec::new(),
            listed => listed?,
        };
        for (vault, line) in listed {
            if line.state != OwnedState::Active || present.contains(&vault) {
                continue;
            }
            // A vault without a row was partially dropped by an earlier, unfinished installation.
            let owner = owner_in(self.stored(&view, vault)?.as_ref());
            if let Some(other) = self.later_owner_of_corrupt(&view, vault, line.owner_epoch)? {
                plan.left.push((vault, other));
            } else if owner.is_none_or(|(owner, _)| owner == shard) {
                plan.dropped.insert(vault);
                plan.owners.push((vault, owner));
            }
        }
        Ok(plan)
    }

    /// The other shard that has owned a vault since an epoch later than `epoch`, if the vault's own row is corrupt.
    /// Replacing that row would take the vault away from its owner on this node only.
    fn later_owner_of_corrupt(
        &self,
        view: &StoreView<'_>,
        vault: VaultRef,
        epoch: OwnerEpoch,
    ) -> Result<Option<ShardId>, SnapshotError> {
        let is_corrupt = match view.get(Family::Vaults, &vault_row_key(vault)) {
            Ok(value) => value.is_some_and(|value| VaultRow::decode(&value).is_err()),
            Err(fault) if fault.is_transient() => return Err(fault.into()),
            Err(_) => true,
        };
        let other =
            if is_corrupt { owner_besides(self.store, self.manifest.shard, vault) } else { None };
        Ok(other.filter(|&(_, since)| since > epoch).map(|(other, _)| other))
    }

    /// True if the local data is corrupt, and therefore not compared with the snapshot.
    fn replaces_all(&self) -> bool {
        self.marker.kind != Kind::Newer
    }

    /// Step 1, durable: writes the marker and removes the vaults' rows, which hides the vaults. Also adds them to the
    /// shard's owned table, so that whatever supersedes this installation finds the rows that it has written.
    ///
    /// If another shard has adopted one of the vaults since planning, the plan is recomputed. After this step none can
    /// be adopted, because adoption needs the vault's row.
    pub(super) fn mark(&mut self) -> Result<(), SnapshotError> {
        while !self.try_mark()? {
            self.plan = self.new_plan()?;
        }
        Ok(())
    }

    /// Returns false, and writes nothing, if a vault's owner has changed since planning.
    fn try_mark(&self) -> Result<bool, SnapshotError> {
        let replaced = self.plan.replaced_vaults();
        let mut batch = self.store.batch(64 * replaced.len());
        let key = Marker::key(self.manifest.shard);
        batch.put(Family::Meta, &key, &self.marker.encode());
        for vault in replaced {
            batch.delete(Family::Vaults, &vault_row_key(vault));
        }
        self.records(Family::Vaults, &mut |key, value| {
            if let Some(vault) =
                split_vault_row_key(key).filter(|one| self.plan.taken.contains(one))
            {
                let row = VaultRow::decode(value).map_err(|source| self.corrupt(&source))?;
                let line = OwnedRow { owner_epoch: row.owner_epoch, state: OwnedState::Active };
                let key = owned_row_key(self.manifest.shard, vault);
                batch.put(Family::Vaults, &key, &line.encode());
            }
            Ok(())
        })?;
        self.write_exclusively(|| {
            // Adoptions are applied under the same lock.
            let is_current = self.has_same_owners()?;
            if is_current {
                batch.write()?;
                self.store.sync()?;
            }
            Ok(is_current)
        })
    }

    fn has_same_owners(&self) -> Result<bool, SnapshotError> {
        let view = StoreView::live(self.store);
        for &(vault, before) in &self.plan.owners {
            if owner_in(self.stored(&view, vault)?.as_ref()) != before {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Step 2: deletes the vaults' old rows and writes the snapshot's, bypassing the write-ahead log. Verifies every
    /// file's digest again.
    pub(super) fn write_rows(&self, stop: &AtomicBool) -> Result<(), SnapshotError> {
        VAULT_FAMILIES.into_iter().try_for_each(|family| self.write_family(family, stop))
    }

    pub(super) fn write_family(
        &self,
        family: Family,
        stop: &AtomicBool,
    ) -> Result<(), SnapshotError> {
        self.delete_old(family)?;
        let mut batch = self.store.batch(BATCH_BYTES);
        let mut unflushed = 0;
        self.records(family, &mut |key, value| {
            let vault = VaultRef::from_prefix(key);
            if !vault.is_some_and(|vault| self.plan.taken.contains(&vault)) {
                return Ok(());
            }
            if batch.bytes() + key.len() + value.len() > BATCH_BYTES {
                let full = std::mem::replace(&mut batch, self.store.batch(BATCH_BYTES));
                unflushed += full.bytes();
                full.write_unlogged()?;
                if unflushed >= FLUSH_BYTES {
                    self.store.flush(&[family])?;
                    unflushed = 0;
                }
            }
            batch.put(family, key, value);
            match stop.load(Ordering::Relaxed) {
                true => Err(SnapshotError::Stopped),
                false => Ok(()),
            }
        })?;
        Ok(batch.write_unlogged()?)
    }

    fn delete_old(&self, family: Family) -> Result<(), SnapshotError> {
        let mut batch = self.store.batch(0);
        self.plan.replaced_vaults().into_iter().for_each(|vault| batch.erase(family, vault));
        Ok(batch.write_unlogged()?)
    }

    /// Step 3: makes the rows durable.
    pub(super) fn flush(&self) -> Result<(), SnapshotError> {
        Ok(self.store.flush(&VAULT_FAMILIES)?)
    }

    /// Step 4, durable and atomic: writes the vaults' rows, the shard's row and the log's new start, and removes the
    /// marker.
    pub(super) fn finish(&self) -> Result<(), SnapshotError> {
        let shard = self.manifest.shard;
        let mut batch = self.store.batch(BATCH_BYTES);
        let (from, to) = owned_rows_range(shard);
        if self.replaces_all() {
            batch.delete_range(Family::Vaults, &from, &to);
        } else {
            StoreView::live(self.store).scan(Family::Vaults, &from, &to, &mut |key, _| {
                batch.delete(Family::Vaults, key);
                true
            })?;
        }
        self.records(Family::Vaults, &mut |key, value| {
            match split_vault_row_key(key) {
                Some(vault) if !self.plan.taken.contains(&vault) => return Ok(()),
                Some(_) => {}
                None if key == shard_row_key(shard) => {}
                None => {
                    split_owned_row(key, value).map_err(|source| self.corrupt(&source))?;
                }
            }
            batch.put(Family::Vaults, key, value);
            Ok(())
        })?;
        if self.marker.kind != Kind::State {
            self.reset_log(&mut batch);
        }
        batch.delete(Family::Meta, &Marker::key(shard));
        self.write_exclusively(|| {
            batch.write()?;
            Ok(self.store.sync()?)
        })
    }

    /// Makes the log start after the snapshot.
    fn reset_log(&self, batch: &mut StoreBatch<'_>) {
        let shard = self.manifest.shard;
        let (from, to) = raft_entry_range(shard, 0, u64::MAX);
        batch.delete_range(Family::Raft, &from, &to);
        let row = &self.manifest.row;
        let local = LocalState {
            truncated_index: row.applied_index,
            truncated_term: row.applied_term,
            replica_id: self.marker.replica_id,
        };
        batch.put(Family::Raft, &raft_local_key(shard), &local.encode());
        let hard_state = encode_hard_state(&self.marker.hard_state);
        batch.put(Family::Raft, &raft_hard_state_key(shard), &hard_state);
        let before = stored_promise(self.store, shard);
        let promise = PromiseRow { term: before.term.max(self.marker.hard_state.term), ..before };
        batch.put(Family::Meta, &promise_key(shard), &promise.encode());
    }

    /// Runs a write with the state machine locked, and evicts the affected rows from its cache.
    fn write_exclusively<T>(
        &self,
        change: impl FnOnce() -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        with_applier_locked(self.applier, self.manifest.shard, &self.plan.replaced_vaults(), change)
    }

    /// Visits the snapshot's records of one column family in order, and verifies each file's digest at its end.
    fn records(&self, family: Family, visit: &mut Visit<'_>) -> Result<(), SnapshotError> {
        let files = (0..).zip(&self.manifest.files);
        for (number, line) in files.filter(|(_, line)| line.family == family) {
            visit_file(&file_path(&self.directory, number), number, line, visit)?;
        }
        Ok(())
    }

    fn stored(
        &self,
        view: &StoreView<'_>,
        vault: VaultRef,
    ) -> Result<Option<VaultRow>, SnapshotError> {
        let value = match view.get(Family::Vaults, &vault_row_key(vault)) {
            Err(fault) if self.replaces_all() && !fault.is_transient() => None,
            value => value?,
        };
        let Some(value) = value else { return Ok(None) };
        let (shard, detail) = (self.manifest.shard, |error| format!("vault {vault}: {error}"));
        let row = VaultRow::decode(&value).map_err(detail);
        if row.is_err() && self.replaces_all() {
            return Ok(None);
        }
        row.map(Some).map_err(|detail| SnapshotError::Corrupt { shard, detail })
    }

    fn corrupt(&self, error: &DecodeError) -> SnapshotError {
        SnapshotError::Manifest { shard: self.manifest.shard, detail: error.to_string() }
    }
}

fn owner_in(stored: Option<&VaultRow>) -> Owner {
    stored.map(|row| (row.owner, row.owner_epoch))
}

/// True if the stored vault is intact and at least as new as the snapshot's row, or now belongs to another shard.
fn is_kept(stored: Option<&VaultRow>, row: &VaultRow, kind: Kind) -> bool {
    stored.is_some_and(|stored| {
        let is_same_owner = stored.owner == row.owner;
        match stored.owner_epoch.cmp(&row.owner_epoch) {
            // A corrupt state may be replaced by an older one of the same owner, whose log is then replayed.
            std::cmp::Ordering::Greater => !is_same_owner || kind == Kind::Newer,
            std::cmp::Ordering::Equal => {
                let is_new = kind == Kind::Newer && stored.applied_index >= row.applied_index;
                !is_same_owner || is_new
            }
            std::cmp::Ordering::Less => false,
        }
    })
}

fn visit_file(
    path: &Path,
    file: u32,
    line: &SnapshotFile,
    visit: &mut Visit<'_>,
) -> Result<(), SnapshotError> {
    let failed = |error| SnapshotError::file("read", path)(error);
    let mut reader = open_key_values(path, line.bytes).map_err(failed)?;
    loop {
        let offset = reader.offset();
        match reader.next_key_value() {
            Ok(Some((key, value))) => visit(key, value)?,
            Ok(None) => break,
            Err(KeyValueFault::Framing) => return Err(VerifyError::Framing { file, offset }.into()),
            Err(KeyValueFault::Io(error)) => return Err(failed(error)),
        }
    }
    match finish_key_values(reader) == line.digest {
        true => Ok(()),
        false => Err(SnapshotError::FileDigest { file }),
    }
}

/// Finishes every installation that a crash or shutdown interrupted, and returns their shards. Runs before any replica
/// starts. An installation that fails keeps its marker.
pub(crate) fn finish_marked(store: &Store) -> Result<Vec<ShardId>, StoreError> {
    let mut shards = Vec::new();
    for (shard, marker) in markers(store)? {
        let begin = Instant::now();
        let corrupt =
            |error: DecodeError| SnapshotError::Manifest { shard, detail: error.to_string() };
        match marker.map_err(corrupt).and_then(|marker| finish_one(store, shard, marker)) {
            Ok(index) => {
                let ms = begin.elapsed().as_millis();
                info!(shard = shard.0, index, ms, "installed snapshot after a restart");
                shards.push(shard);
            }
            Err(error) => error!(shard = shard.0, %error, "failed to install snapshot"),
        }
    }
    Ok(shards)
}

pub(crate) fn install_marker_key(shard: ShardId) -> Vec<u8> {
    Marker::key(shard)
}

/// The shards with an unfinished installation.
pub(crate) fn marked_shards(store: &Store) -> Result<Vec<ShardId>, StoreError> {
    Ok(markers(store)?.into_iter().map(|(shard, _)| shard).collect())
}

type MarkedShard = (ShardId, Result<Marker, DecodeError>);

pub(super) fn markers(store: &Store) -> Result<Vec<MarkedShard>, StoreError> {
    let mut marked = Vec::new();
    store.scan_meta(MARKER_PREFIX, &mut |key, value| {
        let shard = key.get(MARKER_PREFIX.len()..).and_then(|shard| shard.try_into().ok());
        let shard = ShardId(shard.map_or(u64::MAX, u64::from_be_bytes));
        marked.push((shard, Marker::decode(value)));
    })?;
    Ok(marked)
}

/// Resumes one installation from its marker, and returns the snapshot's index.
pub(super) fn finish_one(
    store: &Store,
    shard: ShardId,
    marker: Marker,
) -> Result<u64, SnapshotError> {
    let corrupt = |detail: String| SnapshotError::Manifest { shard, detail };
    let directory = incoming_directory(store.directory(), marker.id);
    let bytes =
        read_manifest(&directory)?.ok_or_else(|| corrupt("the file is missing".to_owned()))?;
    if hash::plain(&bytes) != marker.manifest {
        return Err(corrupt("its digest does not match the install marker".to_owned()));
    }
    let manifest = SnapshotManifest::decode(&bytes).map_err(|error| corrupt(error.to_string()))?;
    if manifest.shard != shard {
        return Err(corrupt(format!("it belongs to shard {}", manifest.shard)));
    }
    run(Install::new(store, &manifest, marker, None)?, &AtomicBool::new(false))?;
    // Remaining files are removed when the shard receives its next snapshot.
    let _ = remove_directory(&directory);
    Ok(manifest.row.applied_index)
}
