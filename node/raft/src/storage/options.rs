//! How RocksDB is set up, and why.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel,
    Options,
};

use super::StoreConfig;
use super::keys::{GROUP_KEY, GROUP_PREFIX, LOG, META, SNAP};
use crate::log_store::StoreError;

/// All WAL files together; beyond it RocksDB flushes by itself. Segments close long before.
const MAX_WAL: u64 = 512 << 20;
/// The manifest is rewritten at this size. It grows with each flush, and a start reads all of it.
const MAX_MANIFEST: usize = 4 << 20;
/// Table files kept open, if the descriptor limit allows.
const OPEN_FILES: usize = 512;
/// A number of level 0 files that is never reached: `log` is not compacted by itself, so it must not stall either.
const NEVER: i32 = 1 << 30;
/// Memtables grow in steps of this, so that an idle database is small.
const ARENA_STEP: usize = 256 << 10;
/// `meta` and `snap` are flushed together with `log`, never before it; this only bounds a runaway.
const SMALL_FLUSH_LIMIT: usize = 1 << 30;

pub(super) fn database(config: &StoreConfig) -> Result<Options, StoreError> {
    // Turn off RocksDB's preallocation, with which a WAL file would take as much disk as a full memtable even on an
    // idle node.
    let mut options = Options::default()
        .get_options_from_string("allow_fallocate=false")
        .map_err(|e| StoreError::Write(e.to_string()))?;
    options.create_if_missing(true);
    options.create_missing_column_families(true);

    // A torn last record is what a power cut leaves; corruption before it makes the open fail. Stopping at the first
    // bad record (the default) would silently drop entries that were acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    options.set_max_total_wal_size(MAX_WAL);
    options.set_max_manifest_file_size(MAX_MANIFEST);
    options.set_manual_wal_flush(false);
    options.set_wal_bytes_per_sync(0);
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);

    let open_files = OPEN_FILES.min(warren_net::reserved_descriptors() / 8);
    options.set_max_open_files(open_files as i32);
    if open_files < OPEN_FILES {
        // Use only two shards for a small table cache. Each shard rounds its share of the open files up, so many shards
        // would exceed the limit.
        options.set_table_cache_num_shard_bits(1);
    }

    // Leave the kernel's read-ahead on, because most backlogs are consumed in order, page by page.
    options.set_advise_random_on_open(false);
    options.set_max_background_jobs(config.background_jobs);
    options.set_bytes_per_sync(1 << 20);

    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    Ok(options)
}

pub(super) fn families(config: &StoreConfig) -> Result<Vec<ColumnFamilyDescriptor>, StoreError> {
    let cache = Cache::new_lru_cache(config.block_cache);
    let table = |block: usize| {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&cache);
        table.set_block_size(block);
        table.set_cache_index_and_filter_blocks(true);
        table.set_format_version(6);
        table
    };

    // Keep data and index blocks small. Reading one message reads whole blocks of both kinds, and in a long backlog
    // none of them is cached.
    let mut log_table = table(4 << 10);
    log_table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    log_table.set_metadata_block_size(2 << 10);
    log_table.set_index_block_restart_interval(16);
    log_table.set_pin_top_level_index_and_filter(true);

    let mut log = Options::default();
    log.set_block_based_table_factory(&log_table);
    // A block ends before a value that would overfill it, so that a small message is never read with a large one. Index
    // keys are not shortened, or the estimated size of a range would miss its last block, which may be a whole large
    // entry.
    let mut log = log
        .get_options_from_string("block_based_table_factory={block_size_deviation=99;index_shortening=kNoShortening}")
        .map_err(|e| StoreError::Write(e.to_string()))?;

    log.set_arena_block_size(ARENA_STEP);
    // Make the write buffer so large that RocksDB never flushes by itself. The store flushes when it closes a segment.
    log.set_write_buffer_size(config.segment_bytes.saturating_mul(4).clamp(1 << 30, 4 << 30));
    log.set_max_write_buffer_number(3);
    log.set_disable_auto_compactions(true);
    log.set_level_zero_file_num_compaction_trigger(NEVER);
    log.set_level_zero_slowdown_writes_trigger(NEVER);
    log.set_level_zero_stop_writes_trigger(NEVER);
    log.set_soft_pending_compaction_bytes_limit(0);
    log.set_hard_pending_compaction_bytes_limit(0);

    // Level 0 takes what is flushed; a closed segment's files move to level 1, where they can be dropped as files.
    log.set_num_levels(2);
    log.set_target_file_size_base(256 << 20);
    log.set_compression_type(DBCompressionType::None);
    log.set_bottommost_compression_type(DBCompressionType::None);

    let small = |compression| {
        let mut options = Options::default();
        options.set_block_based_table_factory(&table(8 << 10));
        options.set_arena_block_size(ARENA_STEP);
        options.set_write_buffer_size(SMALL_FLUSH_LIMIT);
        options.set_max_write_buffer_number(3);
        options.set_compression_type(compression);
        options
    };
    Ok(vec![
        ColumnFamilyDescriptor::new(LOG, with_insert_hints(log, GROUP_PREFIX)?),
        ColumnFamilyDescriptor::new(META, with_insert_hints(small(DBCompressionType::None), GROUP_KEY)?),
        ColumnFamilyDescriptor::new(SNAP, small(DBCompressionType::Lz4)),
        // RocksDB requires the default column family. Nothing is written to it.
        ColumnFamilyDescriptor::new("default", small(DBCompressionType::None)),
    ])
}

/// Makes the memtable remember its last insert position for each key prefix of this length.
///
/// A group's next entry or hard state belongs right beside its previous one. Without a hint, each group in a batch
/// searches the whole skip list for that place, with a cache miss at most steps.
fn with_insert_hints(mut options: Options, prefix: usize) -> Result<Options, StoreError> {
    options
        .get_options_from_string(format!("memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.{prefix}"))
        .map_err(|e| StoreError::Write(e.to_string()))
}
