//! A store's metrics, kept in atomics and exposed as a plain snapshot.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A snapshot of all counters (since open) and gauges. Sizes are in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Gauge: bytes in the active and frozen memtables.
    pub memtable_bytes: u64,
    /// Gauge: frozen memtables waiting for their flush.
    pub immutable_memtables: u64,
    /// Gauge: tables by level, level 0 first.
    pub tables_by_level: Vec<u64>,
    /// Gauge: bytes of all tables.
    pub table_bytes: u64,
    /// Gauge: table bytes by level, level 0 first. Their sum divided by the largest level
    /// approximates space amplification, since the levels above it hold versions that replace its
    /// entries.
    pub bytes_by_level: Vec<u64>,
    /// Gauge: total bytes by which the levels exceed their targets.
    pub compaction_debt_bytes: u64,
    /// Gauge: bytes of compacted tables whose space has not been freed yet.
    pub obsolete_bytes: u64,
    /// Gauge: bytes held by the block cache.
    pub cache_bytes: u64,
    /// Gauge: bytes of log segments on disk.
    pub log_bytes: u64,
    /// Gauge: updates waiting for memory, the log or their key.
    pub waiting_updates: u64,
    /// Gauge: lookups waiting for the disk or for memory.
    pub waiting_reads: u64,
    /// Gauge: memory reserved by large reads.
    pub read_bytes: u64,
    /// Lookups served by a memtable.
    pub memtable_hits: u64,
    /// Tables probed by lookups (their filter did not exclude the key).
    pub table_reads: u64,
    /// Tables that a Bloom filter excluded.
    pub filter_negatives: u64,
    /// Tables probed that passed their filter but lacked the key.
    pub filter_false_positives: u64,
    /// Blocks of tables read from files (page cache or device) by lookups and at open.
    pub blocks_read: u64,
    /// Unusable filter pages. They cause extra reads, but never a wrong result.
    pub filter_faults: u64,
    /// Gauge: bytes of indexes and filters resident outside the cache.
    pub resident_bytes: u64,
    /// Blocks found in the cache.
    pub cache_hits: u64,
    /// Blocks not found in the cache.
    pub cache_misses: u64,
    /// Lookups that needed a thread of the reader pool.
    pub pool_reads: u64,
    pub log_syncs: u64,
    /// Batches written to the log.
    pub log_batches: u64,
    pub log_bytes_written: u64,
    /// Memtables flushed.
    pub flushes: u64,
    /// Compactions finished.
    pub compactions: u64,
    /// Compactions that only moved tables to another level, without rewriting them.
    pub table_moves: u64,
    /// Pauses of background work in favor of foreground work.
    pub background_pauses: u64,
    /// Bytes written to tables by flushes.
    pub flush_bytes_written: u64,
    /// Bytes written to tables by compactions.
    pub compaction_bytes_written: u64,
    /// Updates that waited because the memtables, the log buffer or level 0 were full, or nearly
    /// full so that writes were throttled.
    pub stalls: u64,
    /// Updates rejected because too many were waiting, or level 0 was full and compactions failed.
    pub refused: u64,
    /// Background jobs that failed and will be tried again.
    pub background_errors: u64,
    /// Gauge: tables with corrupt or unreadable regions that are not quarantined yet. They still
    /// serve reads where possible, but are never compacted.
    pub damaged_tables: u64,
    /// Tables quarantined.
    pub quarantined_tables: u64,
    /// Gauge: key ranges with lost data. If above 0, this replica needs repair.
    pub lost_ranges: u64,
    /// Complete scrubs of all data.
    pub scrub_rounds: u64,
    /// Bytes read by the scrub.
    pub scrub_bytes: u64,
    /// Corrupt regions found by the scrub.
    pub scrub_damages: u64,
    /// Gauge: tables left to read in the current scrub.
    pub scrub_tables_left: u64,
    /// Gauge: how long the current log write or sync has been pending, as measured by ticks, or 0
    /// if there is none. Values in the seconds indicate a hung disk.
    pub log_job_ms: u64,
    /// Records replayed from the log at open.
    pub replayed_records: u64,
    /// Bytes of a torn log tail dropped at open.
    pub torn_bytes_dropped: u64,
}

impl StoreStats {
    /// Returns the bytes written to the log and to tables per byte written to the log, since open.
    /// 1 means only the log. `None` until something is written.
    pub fn write_amplification(&self) -> Option<f64> {
        let logged = self.log_bytes_written;
        let total = logged + self.flush_bytes_written + self.compaction_bytes_written;
        (logged > 0).then(|| total as f64 / logged as f64)
    }

    /// Returns the size of all tables divided by that of the largest level. If that level holds
    /// every key, this bounds the ratio of stored to live data. `None` if there are no tables.
    pub fn space_amplification(&self) -> Option<f64> {
        let largest = self.bytes_by_level.iter().copied().max().filter(|bytes| *bytes > 0)?;
        Some(self.table_bytes as f64 / largest as f64)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    pub(crate) fn sub(&self, amount: u64) {
        self.0.fetch_sub(amount, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}
