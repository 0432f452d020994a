//! The options for opening a store. [`StoreOptions::check`] validates them.

use crate::error::OpenError;
use crate::file_numbers;
use crate::table::Compression;
use std::path::PathBuf;

/// The maximum number of levels, including level 0.
pub const LEVELS: usize = 7;
/// The read-ahead per table in a scan or compaction.
pub(crate) const READ_AHEAD_BYTES: usize = 256 << 10;

/// A memtable, a log segment or a table takes at most the volume's size divided by this.
const VOLUME_DIVISOR: u64 = 64;
/// They are not made smaller than this for the volume's sake.
const FITTED_MIN_BYTES: u64 = 256 << 10;

/// Options of one store. Sizes in bytes, times in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreOptions {
    /// The data directory; created if missing.
    pub dir: PathBuf,
    /// A memtable of this size is frozen and flushed.
    pub memtable_bytes: usize,
    /// Maximum number of frozen memtables waiting to be flushed. At this limit, updates stall once
    /// the active memtable is full.
    pub immutable_memtables_max: usize,
    /// A memtable whose first write is this old is flushed regardless of its size.
    pub flush_age_ms: u64,
    /// The size at which a log segment is closed and a new one started.
    pub log_segment_bytes: u64,
    /// Maximum bytes applied but not yet written to the log. Beyond this, updates stall.
    pub log_buffer_bytes: usize,
    /// How often writes at `periodic` are synced.
    pub periodic_sync_ms: u64,
    /// Hard limit on the size of the block cache.
    pub cache_bytes: usize,
    /// Memory for indexes and filters that stay resident outside the block cache. Those that do not
    /// fit go through the cache.
    pub resident_bytes: usize,
    /// Target size of a table block.
    pub block_bytes: usize,
    /// Compression of new data blocks. Blocks with any compression can be read.
    pub compression: Compression,
    /// Target size of a table below level 0.
    pub table_bytes: u64,
    /// Bloom filter bits per key below level 0 (16 give about 0.13% false positives). Level 0
    /// tables get 8 more.
    pub filter_bits_per_key: u32,
    /// Number of level 0 tables that triggers a compaction. If they overlap more bytes in the next
    /// level than they hold, the compaction is deferred, at most until they number half of
    /// `level0_stop`.
    pub level0_tables: usize,
    /// Number of level 0 tables at which updates stall.
    pub level0_stop: usize,
    /// The minimum target size of a level below level 0. Each deeper level holds up to
    /// `level_ratio` times as much.
    pub level1_bytes: u64,
    /// Growth from one level to the next.
    pub level_ratio: u64,
    /// How often all data is read to detect corruption. 0 disables scrubbing.
    pub scrub_interval_ms: u64,
    /// Approximate read rate of a scrub.
    pub scrub_bytes_per_s: u64,
    /// Maximum number of updates waiting for memory, the log or their key. More are rejected.
    pub waiting_updates_max: usize,
    /// Maximum number of lookups waiting for the disk. Further ones are rejected.
    pub waiting_reads_max: usize,
    /// Random bits that keep this process's file numbers from repeating earlier ones on the disk. 0
    /// makes them consecutive, for tests that refer to files by name.
    pub draw: u64,
}

impl StoreOptions {
    /// Defaults for a directory.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            memtable_bytes: 32 << 20,
            immutable_memtables_max: 2,
            flush_age_ms: 300_000,
            log_segment_bytes: 32 << 20,
            log_buffer_bytes: 8 << 20,
            periodic_sync_ms: 1_000,
            cache_bytes: 64 << 20,
            resident_bytes: 32 << 20,
            block_bytes: 4 << 10,
            compression: Compression::Lz4,
            table_bytes: 32 << 20,
            filter_bits_per_key: 16,
            level0_tables: 4,
            level0_stop: 16,
            level1_bytes: 128 << 20,
            level_ratio: 10,
            scrub_interval_ms: 7 * 24 * 3_600_000,
            scrub_bytes_per_s: 16 << 20,
            waiting_updates_max: 4_096,
            waiting_reads_max: 4_096,
            draw: file_numbers::random_bits(),
        }
    }

    /// Lowers the sizes for a volume of `total` bytes, so that the flush and the rewrite that free
    /// space fit into its [reserve](crate::volume). The defaults stay as they are from 2 GiB on.
    #[must_use]
    pub fn fitted_to_volume(self, total: u64) -> Self {
        let file_bytes = (total / VOLUME_DIVISOR).max(FITTED_MIN_BYTES);
        let memory_bytes = usize::try_from(file_bytes).unwrap_or(usize::MAX);
        Self {
            memtable_bytes: self.memtable_bytes.min(memory_bytes),
            log_buffer_bytes: self.log_buffer_bytes.min(memory_bytes),
            log_segment_bytes: self.log_segment_bytes.min(file_bytes),
            table_bytes: self.table_bytes.min(file_bytes),
            level1_bytes: self.level1_bytes.min(file_bytes * self.level0_tables as u64),
            ..self
        }
    }

    /// Returns the number of level 0 tables that forces a compaction regardless of overlap. The
    /// other half of `level0_stop` is headroom for flushes during that compaction.
    pub(crate) fn level0_max_tables(&self) -> usize {
        self.level0_stop / 2
    }

    /// Returns a bound on the engine's memory usage with these options. It includes:
    ///
    /// - the block cache, and resident indexes and filters;
    /// - the active and frozen memtables (the last may exceed its size by the updates in flight);
    /// - two log buffers (one fills while the other is written);
    /// - the read-ahead of the reader pool and of one compaction.
    ///
    /// It excludes values that callers retain (a value keeps its block alive), each table's
    /// top-level index (about 20 bytes per 2 MiB of data), 24 bytes per key of a table being
    /// written (32 in a flush), and allocator overhead.
    pub fn memory_bytes(&self, readers: usize) -> u64 {
        let memtables = self.memtable_bytes as u64 * (self.immutable_memtables_max as u64 + 1);
        // One read-ahead window per level 0 table and deeper level, for each reader and a
        // compaction.
        let runs = (self.level0_stop + LEVELS) as u64;
        let windows = runs * READ_AHEAD_BYTES as u64 * (readers as u64 + 1);
        let log = self.log_buffer_bytes as u64 * 2;
        self.cache_bytes as u64 + self.resident_bytes as u64 + memtables + log + windows
    }

    /// Validates the options and reports the first violation.
    pub fn check(&self) -> Result<(), OpenError> {
        let violations = [
            (self.memtable_bytes == 0, "memtable_bytes must be above 0"),
            (self.immutable_memtables_max == 0, "immutable_memtables_max must be above 0"),
            (self.log_segment_bytes == 0, "log_segment_bytes must be above 0"),
            (self.log_segment_bytes > 1 << 30, "log_segment_bytes must be at most 1 GiB"),
            (self.log_buffer_bytes == 0, "log_buffer_bytes must be above 0"),
            (self.block_bytes == 0, "block_bytes must be above 0"),
            (self.table_bytes == 0, "table_bytes must be above 0"),
            (self.level0_tables == 0, "level0_tables must be above 0"),
            (
                self.level0_stop <= self.level0_tables,
                "level0_stop must be above level0_tables, or writes would wait for a compaction \
                 that never starts",
            ),
            (self.level_ratio < 2, "level_ratio must be at least 2"),
            (
                self.scrub_interval_ms > 0 && self.scrub_bytes_per_s == 0,
                "scrub_bytes_per_s must be above 0, or a scrub would never finish",
            ),
            (self.waiting_reads_max == 0, "waiting_reads_max must be above 0"),
        ];
        match violations.iter().find(|(bad, _)| *bad) {
            Some((_, message)) => Err(OpenError::Options((*message).to_string())),
            None => Ok(()),
        }
    }
}
