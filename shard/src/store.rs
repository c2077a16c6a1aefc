//! The node's single RocksDB database: opening, identity, disk usage and node-local rows.
//!
//! The store holds the database handle and the data directory's lock. It does not interpret rows; all writes go through
//! `rows`.

mod bad_block;
mod disk_space;
mod error;
mod identity;
mod options;
mod replaced_tables;
mod retirement;
mod rows;
mod tips;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ledger_shard_core::disks::FreeSpaceLimits;
use ledger_shard_core::rows::{VAULT_FAMILIES, vault_range};
use ledger_shard_core::view::Family;
use ledger_types::{ClusterId, StoreId, VaultRef};
use parking_lot::Mutex;
use rocksdb::{CompactOptions, DB, ReadOptions};

use crate::corruption::is_transient_error;

pub(crate) use bad_block::BadBlock;
pub use disk_space::{DiskSpace, Reserve};
pub(crate) use error::engine;
pub use error::{JoinError, OpenError, StoreError};
pub use identity::{FORMAT_VERSION, NodeKeySeed};
pub use options::StoreConfig;
use replaced_tables::ReplacedTables;
use rows::LogGate;
pub(crate) use rows::StoreBatch;
pub(crate) use tips::Tip;
use tips::TipCache;

/// Directory of the database inside the data directory.
const DATABASE_DIRECTORY: &str = "db";
/// Key prefix of the meta rows that only this module writes.
const RESERVED_PREFIX: &[u8] = b"store/";
/// Key prefixes of the meta rows that a node needs to start.
const OWN_PREFIXES: [&[u8]; 5] =
    [b"destroy/", b"install/", b"node/", b"quarantine/", RESERVED_PREFIX];
const ROW_STORE_ID: &[u8] = b"store/id";
const ROW_FORMAT: &[u8] = b"store/format";
const ROW_BOOTS: &[u8] = b"store/boots";
const ROW_CLUSTER: &[u8] = b"store/cluster";

/// An open data directory. Dropping it closes the database and releases the lock; it flushes nothing.
pub struct Store {
    db: DB,
    log_gate: LogGate,
    /// For each corrupt block, the vaults whose rows in it were replaced since startup.
    replaced: Mutex<BTreeMap<bad_block::Place, BTreeSet<VaultRef>>>,
    replaced_tables: ReplacedTables,
    tips: TipCache,
    memory: options::SharedMemory,
    id: StoreId,
    boots: u64,
    key: NodeKeySeed,
    directory: PathBuf,
    room_limits: FreeSpaceLimits,
    reserve: Reserve,
    // Declared last: the lock outlives the database.
    _lock: File,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({}, boot {}, {})", self.id, self.boots, self.directory.display())
    }
}

impl Store {
    /// Opens a data directory, creating it if it is empty or absent, and durably increments the boot counter. With
    /// `cluster`, rejects a directory that belongs to another one.
    pub fn open(
        directory: &Path,
        cluster: Option<ClusterId>,
        config: &StoreConfig,
    ) -> Result<Store, OpenError> {
        let lock = identity::lock(directory)?;
        retirement::finish(directory)?;
        let from_file = identity::read(directory)?;
        let measured = DiskSpace::of(directory);
        let space = measured.map_err(|error| OpenError::file("measure", directory, error))?;
        let config = &config.on_disk(space.total_bytes);
        let room_limits = config.room_limits(space.total_bytes);
        let reserve = Reserve::new(directory, config.reserve_bytes, space.total_bytes);
        if space.free_bytes < room_limits.full_bytes
            && reserve.release_for_start().is_ok_and(|held| held)
        {
            tracing::warn!(
                free_bytes = space.free_bytes,
                "disk is full; released the disk reserve to start"
            );
        }
        let memory = options::SharedMemory::new(config);
        let path = directory.join(DATABASE_DIRECTORY);
        let is_there = path.join("CURRENT").exists();
        if from_file.is_some() && !is_there {
            let directory = directory.to_owned();
            return Err(OpenError::Mismatch { directory, detail: "the database is missing" });
        }
        let key = match identity::read_key(directory)? {
            Some(key) => key,
            None if is_there => {
                return Err(OpenError::KeyMissing { directory: directory.to_owned() });
            }
            None => identity::create_key(directory)?,
        };
        let db = options::open_database(&path, config, &memory, is_there)?;
        let directory = directory.to_owned();
        let (id, log_gate) = (StoreId::default(), LogGate::default());
        let (replaced, replaced_tables) = (Mutex::default(), ReplacedTables::default());
        let mut store = Store {
            db,
            log_gate,
            replaced,
            replaced_tables,
            tips: TipCache::default(),
            memory,
            id,
            boots: 0,
            key,
            directory,
            room_limits,
            reserve,
            _lock: lock,
        };
        store.check_own_rows()?;
        store.identify(from_file)?;
        store.count_boot()?;
        if let (Some(expected), Some(found)) = (cluster, store.cluster()?)
            && expected != found
        {
            return Err(OpenError::OtherCluster { found, expected });
        }
        Ok(store)
    }

    /// The store's id, generated when the directory was created.
    pub fn id(&self) -> StoreId {
        self.id
    }

    /// Number of times that the directory was opened, including this one. If a peer remembers a higher number, the disk
    /// was restored to an earlier state.
    pub fn boots(&self) -> u64 {
        self.boots
    }

    /// A number that differs on every start of every store.
    pub(crate) fn seed(&self) -> u64 {
        let (low, high) = self.id.0.split_first_chunk().expect("an id has 16 bytes");
        let high: &[u8; 8] = high.try_into().expect("an id has 16 bytes");
        u64::from_be_bytes(*low) ^ u64::from_be_bytes(*high) ^ self.boots.rotate_right(16)
    }

    /// Seed of the node's signing key.
    pub fn node_key(&self) -> &NodeKeySeed {
        &self.key
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Size and free space of the store's disk.
    pub fn disk_space(&self) -> io::Result<DiskSpace> {
        DiskSpace::of(&self.directory)
    }

    /// The thresholds at which that disk counts as low and as full.
    pub fn room_limits(&self) -> FreeSpaceLimits {
        self.room_limits
    }

    /// The disk space that is released when the disk is full.
    pub fn reserve(&self) -> &Reserve {
        &self.reserve
    }

    /// The store's cluster, once it has joined one.
    pub fn cluster(&self) -> Result<Option<ClusterId>, StoreError> {
        let Some(value) = self.meta(ROW_CLUSTER)? else { return Ok(None) };
        let detail = || "the cluster row is corrupt".to_owned();
        let id = ClusterId::from_slice(&value);
        id.map(Some).ok_or_else(|| StoreError { doing: "read the cluster id", detail: detail() })
    }

    /// Makes the store part of a cluster, durably and permanently. Joining the same cluster again is not an error.
    pub fn join_cluster(&self, cluster: ClusterId) -> Result<(), JoinError> {
        match self.cluster()? {
            Some(found) if found != cluster => Err(JoinError::OtherCluster { found }),
            Some(_) => Ok(()),
            None => Ok(self.put_durably(Family::Meta, &[(ROW_CLUSTER, &cluster.0)])?),
        }
    }

    /// Reads a row of the meta column family.
    pub fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let found = self.db.get_cf(self.family(Family::Meta), key);
        found.map_err(|error| engine("read a meta row", error))
    }

    /// Writes a row of the meta column family and syncs it. Panics on the keys reserved for the store's identity.
    pub fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        assert!(!key.starts_with(RESERVED_PREFIX), "keys under store/ are reserved");
        self.put_durably(Family::Meta, &[(key, value)])
    }

    /// Visits the meta rows whose keys begin with `prefix`, in key order.
    pub fn scan_meta(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), StoreError> {
        let end = ledger_shard_core::rows::prefix_end(prefix);
        self.scan(ReadOptions::default(), Family::Meta, prefix..&end, &mut |key, value| {
            visit(key, value);
            true
        })
    }

    /// Compacts the key range of an erased vault to free its disk space immediately, instead of at the next compaction.
    /// Blocks while the SST files are rewritten. Returns the approximate size of the rows in bytes.
    pub fn reclaim(&self, vault: VaultRef) -> u64 {
        let (from, to) = vault_range(vault);
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let mut held = 0;
        for family in VAULT_FAMILIES {
            let bytes = self.approximate_bytes(family, &from, &to);
            if bytes > 0 {
                let (from, to) = (Some(from.as_slice()), Some(to.as_slice()));
                self.db.compact_range_cf_opt(self.family(family), from, to, &options);
                held += bytes;
            }
        }
        held
    }

    /// Cancels compactions, including those that [`Store::reclaim`] waits for. Nothing may be written afterwards.
    pub fn cancel_compactions(&self) {
        self.db.cancel_all_background_work(false);
    }

    /// True while immutable memtables are waiting but no flush is running. With `paranoid_checks` off, RocksDB does not
    /// report a failed flush.
    pub(crate) fn is_flush_missing(&self) -> bool {
        let number = |family, name| {
            self.db.property_int_value_cf(self.family(family), name).ok().flatten().unwrap_or(0)
        };
        let waits = |family| number(family, "rocksdb.num-immutable-mem-table") > 0;
        Family::ALL.into_iter().any(waits)
            && number(Family::Meta, "rocksdb.num-running-flushes") == 0
    }

    /// Records that these vaults' rows in a corrupt block were replaced. Returns all vaults recorded for the block so
    /// far.
    pub(crate) fn replaced_in(
        &self,
        block: &BadBlock,
        vaults: impl IntoIterator<Item = VaultRef>,
    ) -> BTreeSet<VaultRef> {
        let mut replaced = self.replaced.lock();
        let all = replaced.entry(block.place.clone()).or_default();
        all.extend(vaults);
        all.clone()
    }

    /// The entries of owned tables that were replaced since the `vaults` column family was last scanned completely.
    pub(crate) fn replaced_tables(&self) -> &ReplacedTables {
        &self.replaced_tables
    }

    /// The cache of vault rows.
    pub(crate) fn tips(&self) -> &TipCache {
        &self.tips
    }

    /// The sequence number of the last write. Every later view has at least this number.
    pub(crate) fn last_write(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// True while a view older than this sequence number is open.
    pub(crate) fn has_view_before(&self, write: u64) -> bool {
        let name = "rocksdb.oldest-snapshot-sequence";
        let oldest = self.db.property_int_value_cf(self.family(Family::Vaults), name);
        // The property is 0 if no view is open.
        !matches!(oldest, Ok(Some(oldest)) if oldest == 0 || oldest >= write)
    }

    /// Flushes the memtables of these column families to SST files, and waits until they are durable.
    pub(crate) fn flush(&self, families: &[Family]) -> Result<(), StoreError> {
        for &family in families {
            let flushed = self.db.flush_cf(self.family(family));
            flushed.map_err(|error| engine("flush a column family", error))?;
        }
        Ok(())
    }

    /// Approximate size of the rows `from <= key < to` in files. Cheap: only indexes are read.
    pub(crate) fn approximate_bytes(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        if from >= to {
            return 0;
        }
        let ranges = [rocksdb::Range::new(from, to)];
        self.db.get_approximate_sizes_cf(self.family(family), &ranges).iter().sum()
    }

    /// Memory used by unflushed rows and by the block cache, in bytes.
    pub fn memory_bytes(&self) -> (usize, usize) {
        (self.memory.write_buffers.get_usage(), self.memory.cache.get_usage())
    }

    /// Reads the node-local rows up front, so that their corruption produces a single, actionable error.
    fn check_own_rows(&self) -> Result<(), OpenError> {
        for prefix in OWN_PREFIXES {
            match self.scan_meta(prefix, &mut |_, _| {}) {
                Err(source) if !is_transient_error(&source.detail) => {
                    return Err(OpenError::OwnRows { directory: self.directory.clone(), source });
                }
                read => read?,
            }
        }
        Ok(())
    }

    /// Determines the store's identity. The row is written first and the file last, so that a file always has its
    /// database; a database without either was not created completely.
    fn identify(&mut self, from_file: Option<StoreId>) -> Result<(), OpenError> {
        let corrupt = |what| OpenError::Corrupt { what, path: self.directory.clone() };
        if let Some(value) = self.meta(ROW_FORMAT)? {
            let bytes = value.try_into().map_err(|_| corrupt("format row"))?;
            identity::check_format(u32::from_be_bytes(bytes))?;
        }
        let from_row = match self.meta(ROW_STORE_ID)? {
            Some(value) => {
                Some(StoreId::from_slice(&value).ok_or_else(|| corrupt("store id row"))?)
            }
            None => None,
        };
        let mismatch = |detail| OpenError::Mismatch { directory: self.directory.clone(), detail };
        self.id = match (from_file, from_row) {
            (Some(file), Some(row)) if file == row => row,
            (Some(_), Some(_)) => return Err(mismatch("they have different store IDs")),
            (Some(_), None) => return Err(mismatch("the database has no store ID")),
            (None, Some(row)) => {
                identity::write(&self.directory, row)?;
                row
            }
            (None, None) => {
                let id = identity::random_store_id()?;
                let format = FORMAT_VERSION.to_be_bytes();
                let rows: [(&[u8], &[u8]); 2] = [(ROW_FORMAT, &format), (ROW_STORE_ID, &id.0)];
                self.put_durably(Family::Meta, &rows)?;
                identity::write(&self.directory, id)?;
                id
            }
        };
        Ok(())
    }

    fn count_boot(&mut self) -> Result<(), OpenError> {
        let before = match self.meta(ROW_BOOTS)? {
            None => 0,
            Some(value) => {
                let path = self.directory.clone();
                let corrupt = |_| OpenError::Corrupt { what: "boot counter", path };
                u64::from_be_bytes(value.try_into().map_err(corrupt)?)
            }
        };
        self.boots = before + 1;
        Ok(self.put_durably(Family::Meta, &[(ROW_BOOTS, &self.boots.to_be_bytes())])?)
    }
}

#[cfg(test)]
mod tests;
