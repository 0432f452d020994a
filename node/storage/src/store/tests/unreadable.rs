//! Unreadable sectors. Transient read errors lose no data; permanent ones lose the affected keys.

use super::quarantine::OldValueObserver;
use super::*;
use crate::disk::memory::{Crash, Fault, Op};
use std::io::ErrorKind;

const COUNT: u64 = 600;

/// Creates a table of many sectors, which will be compacted with the next flushed table.
fn large_table() -> (Rig, std::path::PathBuf) {
    let rig = Rig::new(StoreOptions {
        memtable_bytes: 400_000,
        cache_bytes: 0,
        resident_bytes: 0,
        ..tiny_options()
    });
    for number in 0..COUNT {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    let mut paths = rig.disk.paths().into_iter();
    let table = paths.find(|path| path.extension().is_some_and(|end| end == "table")).unwrap();
    (rig, table)
}

/// Ticks every ten seconds, with all background work in between.
fn run(rig: &Rig, from_s: u64, to_s: u64) {
    for at_s in (from_s..=to_s).step_by(10) {
        rig.store.tick(at_s * 1_000);
        rig.jobs.run_all();
    }
}

#[test]
fn unreadable_sector_loses_its_keys_and_compaction_continues() {
    let (rig, table) = large_table();
    rig.disk.spoil(&table, 9_000);
    rig.put(COUNT, b"newer").unwrap();
    rig.flush();
    run(&rig, 10, 290);
    let stats = rig.store.stats();
    assert_eq!((stats.compactions, stats.quarantined_tables, stats.damaged_tables), (0, 0, 1));
    run(&rig, 300, 400);
    let stats = rig.store.stats();
    assert_eq!((stats.quarantined_tables, stats.damaged_tables), (1, 0));
    assert!(stats.compactions > 0 && stats.tables_by_level[0] < 2, "merges go on: {stats:?}");
    let stored = rig.mirrored();
    let is_lost = |number: &u64| match rig.get(*number) {
        Err(ReadError::Lost) => true,
        found => {
            let stored = stored.get(key(*number).as_bytes()).cloned().map(Bytes::from);
            assert_eq!(found.unwrap(), stored, "{number}");
            false
        }
    };
    let lost = (0..COUNT).filter(is_lost).count();
    assert!(lost > 0 && lost < 200, "{lost}");
}

#[test]
fn long_disk_outage_loses_no_data() {
    let (rig, _) = large_table();
    rig.put(COUNT, b"newer").unwrap();
    rig.flush();
    rig.disk.fail(Fault::from(Some(Op::Read), ".table", 1, ErrorKind::Other));
    let change = Change::Put("newer".into());
    let refused =
        rig.run_until_ready(rig.store.update(&key(1), Durability::Group, |_| (change, ())));
    assert!(matches!(refused, Err(WriteError::Read(ReadError::Io(_)))));
    run(&rig, 10, 1_000);
    assert!(rig.store.stats().damaged_tables > 0);
    rig.disk.heal();
    run(&rig, 1_010, 1_030);
    let stats = rig.store.stats();
    assert_eq!((stats.quarantined_tables, stats.damaged_tables, stats.lost_ranges), (0, 0, 0));
    assert_eq!(rig.scan(), rig.mirrored());
}

#[test]
fn recovery_replays_log_over_unreadable_table() {
    let (rig, table) = large_table();
    for number in 0..COUNT {
        rig.put(number, b"in the log").unwrap();
    }
    let disk = rig.disk.crash(Crash::DropAll, 0);
    disk.spoil(&table, 9_000);
    // Do not use `Mirror` as the observer: it checks old values, which are unreadable here.
    let (work, disk) = (Manual::new(), Arc::new(disk));
    let store = Store::open(tiny_options(), disk, work, Arc::new(OldValueObserver)).unwrap();
    assert_eq!(store.stats().damaged_tables, 1);
    for number in 0..COUNT {
        assert_eq!(store.get(&key(number)).wait().unwrap(), Some("in the log".into()));
    }
}

#[test]
fn observer_with_unreadable_state_starts_from_scratch() {
    let (rig, _) = large_table();
    let paths = rig.disk.paths().into_iter();
    let mut states = paths.filter(|path| path.extension().is_some_and(|end| end == "observer"));
    let state = states.next().expect("its state is stored with each flush");
    let disk = rig.disk.crash(Crash::DropAll, 0);
    disk.spoil(&state, 0);
    let (work, disk) = (Manual::new(), Arc::new(disk));
    assert!(Store::open(tiny_options(), disk, work, Arc::new(OldValueObserver)).is_ok());
}
