//! Background work keeps nobody waiting for long: it pauses for lookups, and asks the device for a piece at a time.

use super::*;
use crate::disk::PIECE_BYTES;
use crate::disk::memory::{Crash, Fault, Op};
use crate::meta;
use crate::table::Compression;
use std::collections::BTreeSet;
use std::io::ErrorKind;

/// A store that writes tables only when told to and finds nothing of them in memory.
fn large_and_cold() -> StoreOptions {
    StoreOptions {
        memtable_bytes: 16 << 20,
        log_buffer_bytes: 16 << 20,
        table_bytes: 16 << 20,
        compression: Compression::None,
        cache_bytes: 0,
        resident_bytes: 0,
        ..tiny()
    }
}

#[test]
fn a_flush_holds_back_while_a_lookup_waits_and_not_otherwise() {
    let rig = Rig::new(large_and_cold());
    let fill = || (10..14).for_each(|number| rig.put(number, &vec![1; 600_000]).unwrap());
    rig.put(1, b"far").unwrap();
    fill();
    rig.flush();
    assert_eq!(rig.store.stats().background_pauses, 0);
    fill();
    let waiting = rig.store.get(&key(1));
    let flushed = rig.store.flush();
    while rig.work.run_one(Lane::Flush) {}
    assert!(flushed.is_ready() && !waiting.is_ready());
    let pauses = rig.store.stats().background_pauses;
    assert!((1..=3).contains(&pauses), "{pauses}");
    assert_eq!(rig.settle(waiting).unwrap().unwrap(), "far");
}

#[test]
fn a_merge_holds_back_while_a_lookup_waits_and_not_otherwise() {
    for waits in [false, true] {
        let rig = Rig::new(large_and_cold());
        for value in 0..2 {
            (1..5).for_each(|number| rig.put(number, &vec![value; 600_000]).unwrap());
            let flushed = rig.store.flush();
            while rig.work.run_one(Lane::Flush) {}
            assert!(flushed.is_ready());
        }
        let waiting = waits.then(|| rig.store.get(&key(1)));
        while rig.work.run_one(Lane::Compact) {}
        let stats = rig.store.stats();
        assert!(stats.compactions > 0 && stats.compaction_bytes_written > 2 << 20);
        assert_eq!(stats.background_pauses > 0, waits, "{}", stats.background_pauses);
        if let Some(waiting) = waiting {
            assert!(!waiting.is_ready());
            assert_eq!(rig.settle(waiting).unwrap().unwrap(), vec![1; 600_000]);
        }
    }
}

/// Puts values of four pieces and a half, and has them frozen.
fn freeze_pieces(rig: &Rig) {
    (0..45).for_each(|number| rig.put(number, &vec![1; PIECE_BYTES as usize / 10]).unwrap());
    drop(rig.store.flush());
}

/// How often the next job of a lane syncs a file.
fn syncs_of(rig: &Rig, lane: Lane) -> u64 {
    let before = rig.disk.calls(Op::Sync);
    assert!(rig.work.run_one(lane));
    rig.disk.calls(Op::Sync) - before
}

#[test]
fn a_flush_syncs_each_piece_of_the_table_and_of_the_observers_state() {
    let rig = Rig::new(large_and_cold());
    freeze_pieces(&rig);
    let (table, state, manifest) = (5, 5, 1);
    assert_eq!(syncs_of(&rig, Lane::Flush), table + state + manifest);
}

#[test]
fn a_flush_that_updates_will_soon_wait_for_syncs_its_table_once() {
    let rig = Rig::new(large_and_cold());
    freeze_pieces(&rig);
    drop(rig.store.put(&key(99), Bytes::from("next"), Durability::Memory));
    drop(rig.store.flush());
    let (table, state, manifest) = (1, 5, 1);
    assert_eq!(syncs_of(&rig, Lane::Flush), table + state + manifest);
}

#[test]
fn a_piece_whose_sync_fails_stops_the_store_and_loses_nothing() {
    let rig = Rig::new(large_and_cold());
    freeze_pieces(&rig);
    rig.disk.fail(Fault::once(Some(Op::Sync), "tables", 2, ErrorKind::Other));
    rig.work.run_all();
    assert!(rig.put(99, b"more").is_err());
    let again = Rig::open(rig.disk.crash(Crash::DropAll, 0), large_and_cold()).unwrap();
    assert_eq!(again.scan().len(), 45);
}

#[test]
fn files_shrink_as_they_go_and_a_crash_that_brings_them_back_harms_no_start() {
    let rig = Rig::new(tiny());
    let mut shrunk = BTreeSet::new();
    for first in (0..200).step_by(10) {
        // The log goes on into its next segment before the flush begins, as under load.
        for number in first..first + 10 {
            let put = rig.store.put(&key(number), value(number).into(), Durability::Group);
            let durable = rig.settle(put).unwrap().durable;
            while !durable.is_ready() {
                assert!(rig.work.run_one(Lane::Sync));
            }
        }
        let before = rig.disk.image(Crash::KeepAll, 0);
        rig.work.run_all();
        let image = rig.disk.image(Crash::DropAll, 0);
        for path in image.paths() {
            let name = path.to_str().unwrap().trim_end_matches(meta::TEMPORARY_SUFFIX);
            let (was, is) = (before.content(name.as_ref()), image.content(&path).unwrap());
            if rig.disk.content(&path).is_none() && was.is_some_and(|was| is.len() < was.len()) {
                shrunk.insert(name.rsplit('.').next().unwrap().to_owned());
            }
        }
        assert_eq!(Rig::open(image, tiny()).unwrap().scan(), rig.scan());
    }
    assert_eq!(Vec::from_iter(shrunk), ["log", "observer", "table"]);
}

#[test]
fn a_segment_whose_new_name_is_not_synced_stays_whole_and_stops_the_store() {
    let rig = Rig::new(large_and_cold());
    freeze_pieces(&rig);
    rig.disk.fail(Fault::once(Some(Op::SyncDir), "log", 1, ErrorKind::Other));
    let first_segment = |disk: &MemoryDisk| {
        let paths =
            disk.paths().into_iter().filter(|path| path.starts_with(Path::new(DIR).join("log")));
        paths.filter_map(|path| disk.content(&path)).next()
    };
    let whole = first_segment(&rig.disk).unwrap();
    rig.work.run_all();
    assert!(rig.put(99, b"more").is_err());
    assert!(first_segment(&rig.disk.image(Crash::DropAll, 0)) == Some(whole));
}
