//! Tests that the space of compaction inputs is freed in chunks, or immediately if it is needed.

use super::*;
use crate::disk::PIECE_BYTES;
use crate::obsolete::INTERVAL_MS;
use crate::table::Compression;

/// Flushes a table of four and a half chunks, always with the same keys.
fn flush_chunks(rig: &Rig) {
    (0..45).for_each(|number| rig.put(number, &vec![1; PIECE_BYTES as usize / 10]).unwrap());
    rig.flush();
}

/// Returns a store that has just compacted two tables from `flush_chunks`, on a volume of
/// `capacity` bytes.
fn compacted_store(capacity: Option<u64>) -> Rig {
    compacted_store_with(2, capacity)
}

/// Like `compacted_store`, but compacts `level0_tables` tables.
fn compacted_store_with(level0_tables: usize, capacity: Option<u64>) -> Rig {
    let rig = Rig::new(StoreOptions {
        level0_tables,
        level0_stop: tiny_options().level0_stop.max(level0_tables + 1),
        memtable_bytes: 16 << 20,
        log_buffer_bytes: 16 << 20,
        table_bytes: 16 << 20,
        level1_bytes: 64 << 20,
        compression: Compression::None,
        ..tiny_options()
    });
    rig.disk.set_capacity(capacity);
    (0..level0_tables).for_each(|_| flush_chunks(&rig));
    rig.jobs.run_all();
    assert_eq!(rig.store.stats().compactions, 1);
    rig
}

/// Ticks, runs the resulting jobs, and returns the number of chunks waiting to be freed.
fn pending_chunks_at(rig: &Rig, now_ms: u64) -> u64 {
    rig.store.tick(now_ms);
    rig.jobs.run_all();
    rig.store.stats().obsolete_bytes.div_ceil(PIECE_BYTES)
}

#[test]
fn obsolete_tables_are_freed_one_chunk_per_interval() {
    let rig = compacted_store(None);
    let paths = rig.disk.paths();
    assert_eq!(paths.iter().filter(|path| path.extension() == Some("table".as_ref())).count(), 1);
    let (first, mut left) = (pending_chunks_at(&rig, 0), Vec::new());
    assert_eq!((first, pending_chunks_at(&rig, INTERVAL_MS - 1)), (9, 9));
    left.extend((1..=10).map(|step| pending_chunks_at(&rig, step * INTERVAL_MS)));
    assert_eq!(left, [8, 7, 6, 5, 4, 3, 2, 1, 0, 0]);
}

#[test]
fn ticks_queue_only_one_free_step() {
    let rig = compacted_store(None);
    (0..10).for_each(|step| rig.store.tick(step * INTERVAL_MS));
    assert_eq!(rig.jobs.waiting(Lane::Compact), 1);
}

#[test]
fn flush_frees_one_chunk_per_chunk_written() {
    let rig = compacted_store(None);
    assert_eq!(pending_chunks_at(&rig, 0), 9);
    flush_chunks(&rig);
    assert_eq!(pending_chunks_at(&rig, 0), 5);
}

#[test]
fn urgent_flush_frees_no_obsolete_chunks() {
    // Five level 0 tables exceed half of `level0_stop` (8), which makes the next flush urgent. The
    // sixth table that it adds is still too few for a compaction.
    let rig = compacted_store_with(7, None);
    for number in 0..5 {
        rig.put(number, b"small").unwrap();
        rig.flush();
    }
    let waiting = pending_chunks_at(&rig, 0);
    flush_chunks(&rig);
    assert!(waiting > 0);
    assert_eq!(pending_chunks_at(&rig, 0), waiting);
}

#[test]
fn nearly_full_volume_frees_obsolete_tables_immediately() {
    let tight = compacted_store(Some(32 << 20));
    assert!((1..4 << 20).contains(&tight.store.stats().obsolete_bytes));
    let filled = compacted_store(None);
    filled.disk.set_capacity(Some(0));
    assert_eq!(pending_chunks_at(&filled, 0), 0);
}

#[test]
fn close_frees_all_obsolete_tables() {
    let rig = compacted_store(None);
    assert!(rig.store.stats().obsolete_bytes > 0);
    rig.run_until_ready(rig.store.close()).unwrap();
    assert_eq!(rig.store.stats().obsolete_bytes, 0);
}
