//! The node's single RocksDB database: opening, identity, disk usage and node-local rows.
//!
//! The store holds the database handle and the data directory's lock. It does not interpret rows; all writes go through
//! `rows`.

mod corruption_marker;
mod disk_space;
mod error;
mod identity;
mod options;
mod retirement;
mod rows;
mod tips;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ledger_shard_core::disks::FreeSpaceLimits;
use ledger_shard_core::rows::{VAULT_FAMILIES, vault_range};
use ledger_shard_core::view::Family;
use ledger_types::{ClusterId, StoreId, VaultRef};
use rocksdb::{CompactOptions, DB, ReadOptions};

use corruption_marker::CorruptionMarker;
pub use disk_space::{DiskSpace, Reserve};
pub use error::{JoinError, OpenError, StoreError, StoreErrorKind};
pub use identity::{FORMAT_VERSION, NodeKeySeed};
pub use options::StoreConfig;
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
    marker: CorruptionMarker,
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
        let marker = CorruptionMarker::load(&path)?;
        let db = options::open_database(&path, config, &memory, is_there, &marker)?;
        let directory = directory.to_owned();
        let (id, log_gate) = (StoreId::default(), LogGate::default());
        let mut store = Store {
            db,
            log_gate,
            marker,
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

    /// The free space thresholds at which the store's disk counts as low and as full.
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
        id.map(Some).ok_or_else(|| StoreError::malformed_row("read the cluster id", detail()))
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
        found.map_err(|error| self.classify("read a meta row", error))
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
    /// Blocks while the SST files are rewritten. Returns the approximate size of the rows in bytes. Does nothing in a
    /// corrupt store.
    pub fn reclaim(&self, vault: VaultRef) -> u64 {
        if self.marker.is_set() {
            return 0;
        }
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

    /// The cache of vault rows.
    pub(crate) fn tips(&self) -> &TipCache {
        &self.tips
    }

    /// Flushes the memtables of these column families to SST files, and waits until they are durable.
    pub(crate) fn flush(&self, families: &[Family]) -> Result<(), StoreError> {
        for &family in families {
            let flushed = self.db.flush_cf(self.family(family));
            flushed.map_err(|error| self.classify("flush a column family", error))?;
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

    /// Reads the node-local rows up front, so that a node never starts with only some of them.
    fn check_own_rows(&self) -> Result<(), StoreError> {
        OWN_PREFIXES.into_iter().try_for_each(|prefix| self.scan_meta(prefix, &mut |_, _| {}))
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
