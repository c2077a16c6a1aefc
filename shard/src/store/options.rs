//! RocksDB tuning: maps [`StoreConfig`] to options, and opens the database.

use std::path::Path;

use ledger_shard_core::disks::FreeSpaceLimits;
use ledger_shard_core::view::Family;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRecoveryMode, DataBlockIndexType, LogLevel, Options, WriteBufferManager,
};

use super::corruption_marker::CorruptionMarker;
use super::error::{OpenError, StoreError};
use super::identity::FORMAT_VERSION;

const KIB: usize = 1024;
const MIB: usize = 1024 * 1024;
/// Maximum number of concurrent compactions; one more thread flushes. RocksDB starts the second only when level 0 backs
/// up. With a single one, a long compaction starves the other column families until they stall writes.
const COMPACTIONS_MAX: u8 = 2;
/// Level-0 files of a column family at which RocksDB delays writes. A write stall also blocks the Raft log and the
/// heartbeats, and so causes elections: it must be the last resort, well above a backlog that compaction can clear.
const LEVEL_0_SLOWDOWN_FILES: i32 = 48;

/// Memory and background work that one store may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreConfig {
    /// Total memtable size across all column families, in bytes.
    pub write_buffer_bytes: usize,
    /// Size of the block cache shared by all column families, in bytes.
    pub block_cache_bytes: usize,
    /// Write-ahead log size in bytes above which the column families that still need its oldest file are flushed.
    pub wal_bytes_max: u64,
    /// Maximum number of open SST files.
    pub open_files_max: i32,
    /// Target size of an SST file, in bytes.
    pub table_file_bytes: u64,
    /// Approximate number of bytes that all running compactions rewrite. They need as much free space until they end.
    pub compaction_bytes_max: u64,
    /// Disk space reserved for release when the disk is full, in bytes; `None` for a fraction of the disk.
    pub reserve_bytes: Option<u64>,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig {
            write_buffer_bytes: 64 * MIB,
            block_cache_bytes: 128 * MIB,
            wal_bytes_max: 256 * MIB as u64,
            open_files_max: 4096,
            table_file_bytes: 64 * MIB as u64,
            compaction_bytes_max: 1600 * MIB as u64,
            reserve_bytes: Some(0),
        }
    }
}

/// The write-ahead log and the memtables each take at most this fraction of the disk.
const LOG_PART: u64 = 16;
/// Fraction of the disk kept free for a compaction, and again for deletions while new data is rejected.
const COMPACTION_PART: u64 = 32;
/// Upper limit of the space kept free for deletions.
const DELETIONS_BYTES_MAX: u64 = 2 << 30;

impl StoreConfig {
    /// Scales the settings to a disk's size, so that overhead takes only a small part of it.
    pub(super) fn on_disk(mut self, disk_bytes: u64) -> StoreConfig {
        let part = |part: u64| (disk_bytes / part).max(MIB as u64);
        let buffer_bytes = usize::try_from(part(LOG_PART)).unwrap_or(usize::MAX);
        self.write_buffer_bytes = self.write_buffer_bytes.min(buffer_bytes);
        self.wal_bytes_max = self.wal_bytes_max.min(part(LOG_PART));
        self.compaction_bytes_max = self.compaction_bytes_max.min(part(COMPACTION_PART));
        self.table_file_bytes = self.table_file_bytes.min(self.compaction_bytes_max / 4);
        self
    }

    /// The free space thresholds at which a disk of this size counts as low and as full. A full disk still has space
    /// for write-ahead log recovery at startup; a low one also for a compaction and for deletions.
    pub(super) fn room_limits(&self, disk_bytes: u64) -> FreeSpaceLimits {
        let full_bytes = self.wal_bytes_max + self.write_buffer_bytes as u64;
        let deletions_bytes = (disk_bytes / COMPACTION_PART).min(DELETIONS_BYTES_MAX);
        let low_bytes = full_bytes + self.compaction_bytes_max + deletions_bytes;
        FreeSpaceLimits { low_bytes, full_bytes }
    }
}

/// Memory shared by all column families; kept by the store for its gauges.
pub(super) struct SharedMemory {
    pub(super) cache: Cache,
    pub(super) write_buffers: WriteBufferManager,
}

impl SharedMemory {
    pub(super) fn new(config: &StoreConfig) -> SharedMemory {
        SharedMemory {
            cache: Cache::new_lru_cache(config.block_cache_bytes),
            write_buffers: WriteBufferManager::new_write_buffer_manager(
                config.write_buffer_bytes,
                false,
            ),
        }
    }
}

/// Opens the database, without compactions if it is marked as corrupt. Sets the marker if opening finds corruption.
pub(super) fn open_database(
    path: &Path,
    config: &StoreConfig,
    memory: &SharedMemory,
    is_there: bool,
    marker: &CorruptionMarker,
) -> Result<DB, OpenError> {
    let failed = |doing, error| {
        let error = StoreError::classify(doing, error);
        marker.record(&error);
        error
    };
    let options = database(config, memory, !is_there);
    if is_there {
        let names = DB::list_cf(&options, path);
        reject_unknown_families(
            &names.map_err(|error| failed("list its column families", error))?,
        )?;
    }
    let opened = DB::open_cf_descriptors(&options, path, families(config, memory, marker.is_set()));
    Ok(opened.map_err(|error| failed("open", error))?)
}

/// A newer binary may add column families; opening without them would fail with a less clear error.
fn reject_unknown_families(names: &[String]) -> Result<(), OpenError> {
    let known = |name: &String| {
        name == rocksdb::DEFAULT_COLUMN_FAMILY_NAME
            || Family::ALL.iter().any(|family| family.name() == name)
    };
    if names.iter().all(known) {
        return Ok(());
    }
    Err(OpenError::NewerFormat { found: FORMAT_VERSION + 1, supported: FORMAT_VERSION })
}

/// Options of the database as a whole.
///
/// All column families share one write-ahead log, so that point-in-time recovery yields a consistent prefix of history.
/// Log files are not recycled: RocksDB's sources still mention a recovery gap when recycling is combined with
/// point-in-time recovery.
fn database(config: &StoreConfig, memory: &SharedMemory, is_new: bool) -> Options {
    // Rows written without the log are flushed explicitly, and a failing flush would keep a store from closing.
    let mut options = Options::default()
        .get_options_from_string("avoid_flush_during_shutdown=true")
        .expect("RocksDB supports this option");
    options.create_if_missing(is_new);
    options.create_missing_column_families(true);
    options.set_error_if_exists(false);
    // After a failed flush or compaction, RocksDB then rejects all writes, which stops the node.
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    options.set_manual_wal_flush(false);
    options.set_enable_pipelined_write(false);
    options.set_unordered_write(false);
    options.set_max_total_wal_size(config.wal_bytes_max);
    options.set_write_buffer_manager(&memory.write_buffers);
    options.set_max_background_jobs(1 + i32::from(COMPACTIONS_MAX));
    options.set_max_subcompactions(1);
    options.set_avoid_unnecessary_blocking_io(true);
    options.set_bytes_per_sync(MIB as u64);
    options.set_wal_bytes_per_sync(512 * KIB as u64);
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_open_files(config.open_files_max);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(8 * MIB);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// The eight column families with their options.
fn families(
    config: &StoreConfig,
    memory: &SharedMemory,
    is_corrupt: bool,
) -> Vec<ColumnFamilyDescriptor> {
    let descriptor = |family: Family| {
        let mut options = family_options(family, config, memory);
        options.set_disable_auto_compactions(is_corrupt);
        ColumnFamilyDescriptor::new(family.name(), options)
    };
    Family::ALL.into_iter().map(descriptor).collect()
}

fn family_options(family: Family, config: &StoreConfig, memory: &SharedMemory) -> Options {
    let mut options = Options::default();
    // The write buffer manager flushes by total size; a single column family must not fill it twice over.
    options.set_write_buffer_size((config.write_buffer_bytes / 2).max(MIB));
    options.set_max_write_buffer_number(4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_target_file_size_base(config.table_file_bytes);
    options.set_max_bytes_for_level_base(4 * config.table_file_bytes);
    options.set_max_compaction_bytes(config.compaction_bytes_max / u64::from(COMPACTIONS_MAX));
    // Logs, blocks and superseded records are written once, in key order within their shard or vault: merging their
    // files early costs writes and saves no reads.
    let files = if is_append_only(family) { 12 } else { 4 };
    options.set_level_zero_file_num_compaction_trigger(files);
    options.set_level_zero_slowdown_writes_trigger(LEVEL_0_SLOWDOWN_FILES);
    options.set_level_zero_stop_writes_trigger(2 * LEVEL_0_SLOWDOWN_FILES);
    // Upper levels are rewritten soon, and the last one has nine tenths of the data. Log entries never live long.
    options.set_compression_type(DBCompressionType::None);
    if family != Family::Raft {
        options.set_bottommost_compression_type(DBCompressionType::Lz4);
    }
    if has_point_lookups(family) {
        // Most lookups are for absent keys (new entities, fresh idempotency keys); a Bloom filter avoids the skiplist
        // search.
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_memtable_whole_key_filtering(true);
    }
    options.set_block_based_table_factory(&table(family, memory));
    options
}

/// True for the column families in which every write looks up its keys.
fn has_point_lookups(family: Family) -> bool {
    matches!(family, Family::Latest | Family::Sessions)
}

fn is_append_only(family: Family) -> bool {
    matches!(family, Family::Raft | Family::Blocks | Family::History)
}

fn table(family: Family, memory: &SharedMemory) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&memory.cache);
    table.set_format_version(6);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // A single index grows with its file, and if the cache cannot hold it, every seek reads and decompresses it again.
    // With a partitioned index a seek reads only what it needs; just the small top-level index stays in memory.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(4 * KIB);
    table.set_pin_top_level_index_and_filter(true);
    let block_bytes = match family {
        Family::Raft => 32 * KIB,
        Family::Blocks | Family::History => 16 * KIB,
        _ => 8 * KIB,
    };
    table.set_block_size(block_bytes);
    if has_point_lookups(family) {
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    }
    if matches!(family, Family::Latest | Family::Sessions | Family::Blocks | Family::Vaults) {
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_disk_keeps_most_space_for_data() {
        for disk_bytes in [128 * MIB, 160 * MIB, 384 * MIB, 2 << 30, 10 << 30, 1 << 40] {
            let disk_bytes = disk_bytes as u64;
            let config = StoreConfig::default().on_disk(disk_bytes);
            let FreeSpaceLimits { low_bytes, full_bytes } = config.room_limits(disk_bytes);
            assert!(low_bytes < disk_bytes / 4, "{disk_bytes}: {low_bytes}");
            assert!(full_bytes >= config.wal_bytes_max, "{disk_bytes}: no space for recovery");
            assert!(low_bytes - full_bytes >= config.compaction_bytes_max, "{disk_bytes}");
        }
        assert_eq!(StoreConfig::default().on_disk(100 << 30), StoreConfig::default());
    }
}
