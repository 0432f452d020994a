//! Tests of corrupt tables: lost keys are reported, intact keys are kept, and the store keeps
//! working.

use super::*;
use crate::disk::memory::{Crash, Fault, Op};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

const COUNT: u64 = 80;

/// Options that yield one table with many blocks.
fn options() -> StoreOptions {
    StoreOptions { memtable_bytes: 40_000, cache_bytes: 0, resident_bytes: 0, ..tiny_options() }
}

fn one_table() -> (Rig, PathBuf) {
    let rig = Rig::new(options());
    for number in 0..COUNT {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    let table = tables(&rig.disk, "tables").remove(0);
    (rig, table)
}

fn tables(disk: &MemoryDisk, dir: &str) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join(dir);
    let within = |path: &PathBuf| path.parent() == Some(&dir);
    let table = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "table");
    disk.paths().into_iter().filter(|path| within(path) && table(path)).collect()
}

/// Returns the keys whose reads fail as lost, and asserts that all others match `stored`.
fn lost(rig: &Rig, stored: &Map) -> BTreeSet<u64> {
    let mut lost = BTreeSet::new();
    for number in 0..COUNT + 20 {
        match rig.get(number) {
            Err(ReadError::Lost) => _ = lost.insert(number),
            found => {
                let stored = stored.get(key(number).as_bytes()).cloned().map(Bytes::from);
                assert_eq!(found.unwrap(), stored, "{number}");
            }
        }
    }
    lost
}

/// Reads every key so that a lookup finds the corruption, then runs the quarantine job.
fn trigger_quarantine(rig: &Rig) {
    for number in 0..COUNT {
        let _ = rig.get(number);
    }
    rig.jobs.run_all();
}

#[test]
fn corrupt_block_marks_only_its_keys_lost_until_dropped() {
    let (rig, table) = one_table();
    let stored = rig.mirrored();
    rig.disk.flip_bit(&table, 2_000, 3);
    let first: Vec<_> = (0..COUNT).filter(|number| rig.get(*number).is_err()).collect();
    rig.jobs.run_all();
    let lost_keys = lost(&rig, &stored);
    assert!(
        !lost_keys.is_empty()
            && lost_keys.len() < 12
            && lost_keys.is_superset(&first.into_iter().collect())
    );
    let stats = rig.store.stats();
    assert_eq!((stats.quarantined_tables, stats.damaged_tables, stats.lost_ranges), (1, 0, 1));
    assert_eq!((tables(&rig.disk, "quarantine").len(), rig.disk.content(&table)), (1, None));
    let reports = rig.store.quarantine_reports();
    let report = reports[0].1.clone().unwrap();
    assert!(report.contains("damaged at byte") && report.contains("may be lost"), "{report}");
    let path = tables(&rig.disk, "quarantine")[0].with_extension("report");
    for byte in 0..rig.disk.content(&path).unwrap().len() as u64 {
        for bit in 0..8 {
            rig.disk.flip_bit(&path, byte, bit);
            assert!(rig.store.quarantine_reports()[0].1.is_err(), "byte {byte} bit {bit}");
            rig.disk.flip_bit(&path, byte, bit);
        }
    }
    let unobserved = (0..COUNT).filter(|number| !rig.store.is_observed(&key(*number)));
    assert_eq!(unobserved.collect::<BTreeSet<_>>(), lost_keys);
    // Updates in the lost range fail too, because they depend on the unknown old value.
    let lost_key = *lost_keys.first().unwrap();
    assert!(matches!(rig.put(lost_key, b"x"), Err(WriteError::Read(ReadError::Lost))));
    assert!(matches!(rig.scan_in(&rig.store.snapshot()), Err(ReadError::Lost)));
    let rig = Rig::open(rig.disk.crash(Crash::DropAll, 0), options()).unwrap();
    assert_eq!(lost(&rig, &stored), lost_keys, "after a restart too");
    let ranges = rig.store.lost_ranges();
    assert_eq!(ranges.len(), 1);
    rig.drop_range(&ranges[0].from, ranges[0].to.as_ref()).unwrap();
    assert!(rig.store.lost_ranges().is_empty());
    for number in &lost_keys {
        assert_eq!(rig.get(*number).unwrap(), None);
        rig.put(*number, &value(*number)).unwrap();
    }
    rig.flush();
    assert_eq!(rig.scan(), stored);
    let rig = Rig::open(rig.disk.crash(Crash::DropAll, 0), options()).unwrap();
    assert!(rig.store.lost_ranges().is_empty());
    assert_eq!((rig.scan(), lost(&rig, &stored).len()), (stored.clone(), 0));
}

#[test]
fn lost_range_still_serves_newer_writes() {
    let (rig, table) = one_table();
    for number in (0..COUNT).step_by(2) {
        rig.put(number, b"new").unwrap();
    }
    rig.erase(1).unwrap();
    let stored = rig.mirrored();
    for offset in [700, 1_400, 2_100, 2_800, 3_500] {
        rig.disk.flip_bit(&table, offset, 3);
    }
    trigger_quarantine(&rig);
    let lost_keys = lost(&rig, &stored);
    // Keys that were never stored may also fall in the range.
    let stored_once: Vec<_> = lost_keys.iter().filter(|number| **number < COUNT).collect();
    assert!(!stored_once.is_empty(), "{lost_keys:?}");
    assert!(stored_once.iter().all(|number| *number % 2 == 1 && **number != 1), "{lost_keys:?}");
    rig.flush();
    assert_eq!(lost(&rig, &stored), lost_keys);
}

#[test]
fn lost_range_never_serves_older_values() {
    let rig = Rig::new(StoreOptions { level0_tables: 9, level0_stop: 12, ..options() });
    for round in 0..2 {
        for number in 0..COUNT {
            rig.put(number, &value(number + round)).unwrap();
        }
        rig.flush();
    }
    let newest = tables(&rig.disk, "tables").pop().unwrap();
    rig.disk.flip_bit(&newest, 2_000, 3);
    let stored = rig.mirrored();
    trigger_quarantine(&rig);
    assert!(!lost(&rig, &stored).is_empty());
}

#[test]
fn quarantine_never_returns_wrong_value_after_bit_flip() {
    let (rig, table) = one_table();
    let stored = rig.mirrored();
    let length = rig.disk.content(&table).unwrap().len() as u64;
    let (mut quarantined, mut refused, mut undetected) = (0, 0, 0);
    for offset in (0..length).step_by(7) {
        let image = rig.disk.image(Crash::KeepAll, 0);
        image.flip_bit(&table, offset, (offset % 8) as u8);
        let Ok(reopened) = Rig::open(image, options()) else {
            refused += 1;
            continue;
        };
        trigger_quarantine(&reopened);
        let lost_keys = lost(&reopened, &stored);
        let stats = reopened.store.stats();
        assert_eq!(stats.damaged_tables, 0, "byte {offset}");
        assert!(lost_keys.is_empty() || stats.lost_ranges > 0, "byte {offset}");
        quarantined += stats.quarantined_tables;
        undetected += u64::from(stats.quarantined_tables == 0);
        // The result must be the same after a crash.
        let after = Rig::open(reopened.disk.crash(Crash::DropAll, 0), options()).unwrap();
        assert_eq!(lost(&after, &stored), lost_keys, "byte {offset}");
    }
    assert!(
        quarantined > 500 && refused > 10 && undetected < 60,
        "{quarantined} {refused} {undetected}"
    );
}

#[test]
fn crash_during_quarantine_loses_only_corrupt_keys() {
    for calls in 0..200 {
        let (rig, table) = one_table();
        let stored = rig.mirrored();
        rig.disk.flip_bit(&table, 2_000, 3);
        let first = (0..COUNT).find(|number| rig.get(*number).is_err()).unwrap();
        rig.jobs.run_all();
        let expected = lost(&rig, &stored);
        let (rig, table) = one_table();
        rig.disk.flip_bit(&table, 2_000, 3);
        // The lookup queues the quarantine job, and the power fails while it runs.
        let ticket = rig.store.get(&key(first));
        rig.jobs.run_one(Lane::Read);
        assert!(matches!(ticket.wait(), Err(ReadError::Damaged(_))));
        rig.disk.stop_after(calls);
        rig.jobs.run_all();
        let done = rig.store.stats().quarantined_tables == 1;
        for (crash, seed) in [(Crash::DropAll, 0), (Crash::KeepAll, 0), (Crash::Subset(512), calls)]
        {
            let reopened = Rig::open(rig.disk.image(crash, seed), options()).unwrap();
            trigger_quarantine(&reopened);
            assert_eq!(lost(&reopened, &stored), expected, "call {calls}, {crash:?}");
        }
        if done {
            return;
        }
    }
    panic!("the quarantine never succeeded");
}

#[test]
fn quarantine_is_retried_and_ignores_transient_read_errors() {
    for error in [io::ErrorKind::StorageFull, io::ErrorKind::Other] {
        let (rig, table) = one_table();
        rig.disk.flip_bit(&table, 2_000, 3);
        rig.disk.fail(Fault::once(Some(Op::Link), "quarantine", 1, error));
        trigger_quarantine(&rig);
        let stats = rig.store.stats();
        assert_eq!((stats.quarantined_tables, stats.damaged_tables), (0, 1));
        assert_eq!(rig.store.failed(), None);
        rig.store.tick(20_000);
        rig.jobs.run_all();
        let stats = rig.store.stats();
        assert_eq!((stats.quarantined_tables, stats.damaged_tables), (1, 0));
    }

    let (rig, _) = one_table();
    rig.disk.fail(Fault::from(Some(Op::Read), ".table", 1, io::ErrorKind::Other));
    trigger_quarantine(&rig);
    rig.disk.heal();
    assert!(lost(&rig, &rig.mirrored()).is_empty());
    assert_eq!(rig.store.stats().quarantined_tables, 0);
}

/// An observer that needs old values, which forces the replay to read the tables.
pub(super) struct OldValueObserver;

impl crate::observer::Observer for OldValueObserver {
    fn changed(&self, _: &TableKey, _: Option<&[u8]>, _: Option<&[u8]>) {}

    fn dropped(&self, _: &TableKey, _: Option<&TableKey>) {}

    fn checkpoint(&self, _: &mut Vec<u8>) {}

    fn restore(&self, _: Option<&[u8]>) {}
}

#[test]
fn replay_over_corrupt_table_keeps_logged_writes() {
    let (rig, table) = one_table();
    for number in 0..COUNT {
        rig.put(number, b"in the log").unwrap();
    }
    rig.disk.flip_bit(&table, 2_000, 3);
    // Do not use `Mirror` as the observer: it checks old values, which are unreadable here.
    let (work, disk) = (Manual::new(), Arc::new(rig.disk.crash(Crash::DropAll, 0)));
    let store = Store::open(options(), disk, work.clone(), Arc::new(OldValueObserver)).unwrap();
    store.tick(1);
    work.run_all();
    let stats = store.stats();
    assert_eq!((stats.quarantined_tables, stats.lost_ranges), (1, 1));
    for number in 0..COUNT {
        assert_eq!(store.get(&key(number)).wait().unwrap(), Some("in the log".into()));
    }
}
