//! Tests that background work pauses for lookups and does its I/O one chunk at a time.

use super::*;
use crate::disk::PIECE_BYTES;
use crate::disk::memory::{Crash, Fault, Op};
use crate::meta;
use crate::table::Compression;
use std::collections::BTreeSet;
use std::io::ErrorKind;

/// Options under which the store flushes only on request and caches nothing.
fn large_and_cold() -> StoreOptions {
    StoreOptions {
        memtable_bytes: 16 << 20,
        log_buffer_bytes: 16 << 20,
        table_bytes: 16 << 20,
        compression: Compression::None,
        cache_bytes: 0,
        resident_bytes: 0,
        ..tiny_options()
    }
}

#[test]
fn flush_pauses_only_while_a_lookup_waits() {
    let rig = Rig::new(large_and_cold());
    let fill = || (10..14).for_each(|number| rig.put(number, &vec![1; 600_000]).unwrap());
    rig.put(1, b"far").unwrap();
    fill();
    rig.flush();
    assert_eq!(rig.store.stats().background_pauses, 0);
    fill();
    let waiting = rig.store.get(&key(1));
    let flushed = rig.store.flush();
    while rig.jobs.run_one(Lane::Flush) {}
    assert!(flushed.is_ready() && !waiting.is_ready());
    let pauses = rig.store.stats().background_pauses;
    assert!((1..=3).contains(&pauses), "{pauses}");
    assert_eq!(rig.run_until_ready(waiting).unwrap().unwrap(), "far");
}

#[test]
fn compaction_pauses_only_while_a_lookup_waits() {
    for waits in [false, true] {
        let rig = Rig::new(large_and_cold());
        for value in 0..2 {
            (1..5).for_each(|number| rig.put(number, &vec![value; 600_000]).unwrap());
            let flushed = rig.store.flush();
            while rig.jobs.run_one(Lane::Flush) {}
            assert!(flushed.is_ready());
        }
        let waiting = waits.then(|| rig.store.get(&key(1)));
        while rig.jobs.run_one(Lane::Compact) {}
        let stats = rig.store.stats();
        assert!(stats.compactions > 0 && stats.compaction_bytes_written > 2 << 20);
        assert_eq!(stats.background_pauses > 0, waits, "{}", stats.background_pauses);
        if let Some(waiting) = waiting {
            assert!(!waiting.is_ready());
            assert_eq!(rig.run_until_ready(waiting).unwrap().unwrap(), vec![1; 600_000]);
        }
    }
}

/// Writes four and a half chunks of values, and freezes the memtable.
fn freeze_chunks(rig: &Rig) {
    (0..45).for_each(|number| rig.put(number, &vec![1; PIECE_BYTES as usize / 10]).unwrap());
    drop(rig.store.flush());
}

/// Runs the next job of a lane and returns the number of file syncs that it made.
fn syncs_of(rig: &Rig, lane: Lane) -> u64 {
    let before = rig.disk.calls(Op::Sync);
    assert!(rig.jobs.run_one(lane));
    rig.disk.calls(Op::Sync) - before
}

#[test]
fn flush_syncs_each_chunk_of_table_and_sidecar() {
    let rig = Rig::new(large_and_cold());
    freeze_chunks(&rig);
    let (table, state, manifest) = (5, 5, 1);
    assert_eq!(syncs_of(&rig, Lane::Flush), table + state + manifest);
}

#[test]
fn urgent_flush_syncs_its_table_once() {
    let rig = Rig::new(large_and_cold());
    freeze_chunks(&rig);
    drop(rig.store.put(&key(99), Bytes::from("next"), Durability::Memory));
    drop(rig.store.flush());
    let (table, state, manifest) = (1, 5, 1);
    assert_eq!(syncs_of(&rig, Lane::Flush), table + state + manifest);
}

#[test]
fn failed_chunk_sync_fails_store_without_data_loss() {
    let rig = Rig::new(large_and_cold());
    freeze_chunks(&rig);
    rig.disk.fail(Fault::once(Some(Op::Sync), "tables", 2, ErrorKind::Other));
    rig.jobs.run_all();
    assert!(rig.put(99, b"more").is_err());
    let reopened = Rig::open(rig.disk.crash(Crash::DropAll, 0), large_and_cold()).unwrap();
    assert_eq!(reopened.scan().len(), 45);
}

#[test]
fn recovery_tolerates_partly_removed_files() {
    let rig = Rig::new(tiny_options());
    let mut shrunk = BTreeSet::new();
    for first in (0..200).step_by(10) {
        // Let the log move to its next segment before the flush begins, as it does under load.
        for number in first..first + 10 {
            let put = rig.store.put(&key(number), value(number).into(), Durability::Group);
            let durable = rig.run_until_ready(put).unwrap().durable;
            while !durable.is_ready() {
                assert!(rig.jobs.run_one(Lane::Sync));
            }
        }
        let before = rig.disk.image(Crash::KeepAll, 0);
        rig.jobs.run_all();
        let image = rig.disk.image(Crash::DropAll, 0);
        for path in image.paths() {
            let name = path.to_str().unwrap().trim_end_matches(meta::TEMPORARY_SUFFIX);
            let (old, new) = (before.content(name.as_ref()), image.content(&path).unwrap());
            if rig.disk.content(&path).is_none() && old.is_some_and(|old| new.len() < old.len()) {
                shrunk.insert(name.rsplit('.').next().unwrap().to_owned());
            }
        }
        assert_eq!(Rig::open(image, tiny_options()).unwrap().scan(), rig.scan());
    }
    assert_eq!(Vec::from_iter(shrunk), ["log", "observer", "table"]);
}

#[test]
fn unsynced_segment_rename_keeps_segment_and_fails_store() {
    let rig = Rig::new(large_and_cold());
    freeze_chunks(&rig);
    rig.disk.fail(Fault::once(Some(Op::SyncDir), "log", 1, ErrorKind::Other));
    let first_segment = |disk: &MemoryDisk| {
        let paths =
            disk.paths().into_iter().filter(|path| path.starts_with(Path::new(DIR).join("log")));
        paths.filter_map(|path| disk.content(&path)).next()
    };
    let original = first_segment(&rig.disk).unwrap();
    rig.jobs.run_all();
    assert!(rig.put(99, b"more").is_err());
    assert!(first_segment(&rig.disk.image(Crash::DropAll, 0)) == Some(original));
}
