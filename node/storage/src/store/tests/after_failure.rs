//! Tests that a failed or closed store does no harm to the next one that opens its directory.

use super::*;
use crate::disk::memory::{Crash, Fault, Op};
use std::io::ErrorKind;
use std::path::PathBuf;

fn files(disk: &MemoryDisk, dir: &str, extension: &str) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join(dir);
    let wanted = |path: &PathBuf| {
        path.parent() == Some(&dir) && path.extension().is_some_and(|found| found == extension)
    };
    disk.paths().into_iter().filter(wanted).collect()
}

/// If the directory sync fails after the new manifest is renamed into place, recovery may still
/// find that manifest, so its tables must not be removed.
#[test]
fn failed_manifest_sync_keeps_its_tables() {
    let mut failed = 0;
    for nth in 1..40 {
        for op in [Op::SyncDir, Op::Rename] {
            let rig = Rig::new(tiny_options());
            rig.disk.fail(Fault::once(Some(op), "", nth, ErrorKind::Other));
            let mut acknowledged = Map::new();
            for step in 0..120 {
                let number = step * 7 % 53;
                let stored = key(number).as_bytes().to_vec();
                acknowledged.remove(&stored);
                if rig.put(number, &value(step)).is_ok() {
                    acknowledged.insert(stored, value(step));
                }
                if step % 10 == 9 {
                    rig.store.tick(step * 2_000);
                    rig.jobs.run_all();
                }
            }
            failed += u64::from(rig.store.failed().is_some());
            for crash in [Crash::Process, Crash::KeepAll, Crash::DropAll, Crash::Subset(512)] {
                let context = format!("{op:?} {nth}, {crash:?}: {:?}", rig.store.failed());
                let reopened = Rig::open(rig.disk.image(crash, nth), tiny_options());
                let reopened = reopened.unwrap_or_else(|error| panic!("{context}: {error}"));
                let found = reopened.scan();
                for (key, value) in &acknowledged {
                    assert_eq!(found.get(key), Some(value), "{context}");
                }
            }
        }
    }
    assert!(failed > 20, "{failed}");
}

/// A store whose close failed to flush still releases its directory. Its queued jobs and late ticks
/// must not write there once another store owns it.
#[test]
fn closed_store_never_writes_to_reopened_directory() {
    let options = || StoreOptions { scrub_interval_ms: 1_000, ..tiny_options() };
    let rig = Rig::new(options());
    for number in 0..12 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.store.tick(1);
    // Start a scrub that reaches the manifest late.
    rig.store.tick(5_000);
    while rig.jobs.run_one(Lane::Flush) || rig.jobs.run_one(Lane::Compact) {}
    rig.put(12, &value(12)).unwrap();
    rig.disk.fail(Fault::once(Some(Op::Append), "tables", 1, ErrorKind::StorageFull));
    let closed = rig.store.close();
    for lane in [Lane::Sync, Lane::Flush, Lane::Compact, Lane::Flush, Lane::Compact] {
        while rig.jobs.run_one(lane) {}
    }
    assert!(matches!(closed.wait(), Err(WriteError::Full(_))));
    let next = Rig::open(rig.disk.clone(), options()).unwrap();
    for number in 0..40 {
        next.put(number, &value(number + 100)).unwrap();
    }
    next.flush();
    let before = files(&rig.disk, "tables", "table");
    for time in [6_000, 20_000, 40_000] {
        rig.store.tick(time);
        rig.jobs.run_all();
    }
    assert_eq!(files(&rig.disk, "tables", "table"), before);
    let after = Rig::open(rig.disk.crash(Crash::Process, 0), options()).unwrap();
    assert_eq!(after.scan(), next.mirrored());
}

/// The scrub reaches the manifest only after the store was closed and reopened.
#[test]
fn scrub_after_close_does_not_restore_old_manifest() {
    let options = || StoreOptions { scrub_interval_ms: 1_000, ..tiny_options() };
    let rig = Rig::new(options());
    rig.put(1, &value(1)).unwrap();
    rig.flush();
    rig.store.tick(1);
    rig.store.tick(5_000);
    while rig.jobs.run_one(Lane::Idle) {}
    // All tables have been read. This tick queues the job that checks the manifest.
    rig.store.tick(9_000);
    assert_eq!(rig.jobs.waiting(Lane::Idle), 1);
    let closed = rig.store.close();
    while rig.jobs.run_one(Lane::Sync)
        || rig.jobs.run_one(Lane::Flush)
        || rig.jobs.run_one(Lane::Compact)
    {}
    closed.wait().unwrap();
    let next = Rig::open(rig.disk.clone(), options()).unwrap();
    for number in 0..40 {
        next.put(number, &value(number + 100)).unwrap();
    }
    next.flush();
    for _ in 0..9 {
        rig.jobs.run_one(Lane::Idle);
        rig.store.tick(9_000);
    }
    let after = Rig::open(rig.disk.crash(Crash::Process, 0), options()).unwrap();
    assert_eq!(after.scan(), next.mirrored());
}

/// A transient error while copying blocks that were just verified must not mark them as lost.
#[test]
fn quarantine_read_error_loses_no_intact_key() {
    let options = || StoreOptions {
        memtable_bytes: 40_000,
        cache_bytes: 0,
        resident_bytes: 0,
        ..tiny_options()
    };
    let filled = || {
        let rig = Rig::new(options());
        for number in 0..80 {
            rig.put(number, &value(number)).unwrap();
        }
        rig.flush();
        let table = files(&rig.disk, "tables", "table").remove(0);
        rig.disk.flip_bit(&table, 2_000, 3);
        rig
    };
    let lost = |rig: &Rig| {
        let stored = rig.mirrored();
        let is_lost = |number: &u64| match rig.get(*number) {
            Err(ReadError::Lost) => true,
            found => {
                let stored = stored.get(key(*number).as_bytes()).cloned().map(Bytes::from);
                assert_eq!(found.unwrap(), stored, "{number}");
                false
            }
        };
        (0..80).filter(is_lost).collect::<Vec<_>>()
    };
    let read_all_keys = |rig: &Rig| {
        (0..80).for_each(|number| {
            let ticket = rig.store.get(&key(number));
            while rig.jobs.run_one(Lane::Read) {}
            drop(ticket);
        });
    };
    let rig = filled();
    read_all_keys(&rig);
    rig.jobs.run_all();
    let expected = lost(&rig);
    assert!(!expected.is_empty() && expected.len() < 12);
    let mut failures = 0;
    for nth in 1.. {
        let rig = filled();
        read_all_keys(&rig);
        let before = rig.disk.calls(Op::Read);
        rig.disk.fail(Fault::once(Some(Op::Read), ".table", nth, ErrorKind::Other));
        rig.jobs.run_one(Lane::Compact);
        let hit = rig.disk.calls(Op::Read) - before >= nth;
        rig.disk.heal();
        failures += u64::from(rig.store.stats().quarantined_tables == 0);
        for time in [20_000, 40_000] {
            rig.store.tick(time);
            rig.jobs.run_all();
        }
        assert_eq!(rig.store.failed(), None, "read {nth}");
        assert_eq!(lost(&rig), expected, "read {nth}");
        let reopened = Rig::open(rig.disk.image(Crash::Process, 0), options()).unwrap();
        read_all_keys(&reopened);
        reopened.jobs.run_all();
        assert_eq!(lost(&reopened), expected, "read {nth}, after a restart");
        if !hit {
            break;
        }
    }
    assert!(failures > 5, "{failures}");
}

/// With consecutive numbering, segment ids restart from 1 after a clean close, so different corrupt
/// segments can have the same name.
#[test]
fn repeated_salvage_keeps_every_quarantined_file() {
    let options =
        || StoreOptions { memtable_bytes: 60_000, log_segment_bytes: 1_500, ..tiny_options() };
    let disk = MemoryDisk::new();
    disk.set_warm_page_cache(true);
    let mut kept = Vec::new();
    for day in 0..3 {
        // No mirror, because a salvage discards the observer's state.
        let (work, observer) = (Manual::new(), Arc::new(crate::observer::NoObserver));
        let store = Store::open(options(), Arc::new(disk.clone()), work.clone(), observer).unwrap();
        for number in 0..40 {
            let put = move |_: Option<&[u8]>| (Change::Put(value(number + day).into()), ());
            store
                .update(&key(number), Durability::Group, put)
                .wait()
                .unwrap()
                .durable
                .wait()
                .unwrap();
        }
        work.drop_all();
        drop(store);
        let segment = files(&disk, "log", "log").remove(0);
        assert!(disk.flip_bit(&segment, 60, 1));
        let before = disk.content(&segment).unwrap();
        let report = salvage(Path::new(DIR), Arc::new(disk.clone()), true).unwrap();
        assert_eq!(report.set_aside.len(), 1, "{report:?}");
        kept.push((report.set_aside[0].clone(), before));
        for (path, content) in &kept {
            assert_eq!(disk.content(path).as_ref(), Some(content), "day {day}: {}", path.display());
        }
    }
}

#[test]
fn update_that_finds_corruption_triggers_quarantine() {
    let rig = Rig::new(StoreOptions {
        memtable_bytes: 40_000,
        cache_bytes: 0,
        resident_bytes: 0,
        ..tiny_options()
    });
    for number in 0..80 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    rig.disk.set_warm_page_cache(true);
    let table = files(&rig.disk, "tables", "table").remove(0);
    rig.disk.flip_bit(&table, 2_000, 3);
    let refused = (0..80).filter(|number| rig.put(*number, b"x").is_err()).count();
    assert!(refused > 0);
    rig.jobs.run_all();
    assert_eq!(rig.store.stats().quarantined_tables, 1);
}

/// Dropping the same range repeatedly yields one dropped range, but a growing list of unflushed
/// drops.
#[test]
fn unflushed_range_drops_are_bounded() {
    let rig = Rig::new(tiny_options());
    let mut refused = 0;
    for _ in 0..6_000 {
        let dropped =
            rig.store.drop_range(&key(1), Some(&TableKey::first_of(u64::MAX)), Durability::Memory);
        refused += u64::from(dropped.wait() == Err(WriteError::Overloaded));
    }
    assert!(refused > 1_000, "{refused}");
    rig.store.tick(5_000);
    rig.jobs.run_all();
    rig.drop_range(&key(1), None).unwrap();
}

/// Overwrites all keys in the given order, crashes, and returns the number of blocks that recovery
/// reads.
fn blocks_read_by_replay(order: impl Fn(u64) -> u64) -> u64 {
    const KEYS: u64 = 600;
    let options = || StoreOptions {
        memtable_bytes: 1 << 20,
        log_segment_bytes: 1 << 20,
        table_bytes: 1 << 20,
        resident_bytes: 4 << 10,
        ..tiny_options()
    };
    let rig = Rig::new(options());
    let mut keys: Vec<u64> = (0..KEYS).collect();
    for number in &keys {
        rig.put(*number, &value(*number)).unwrap();
    }
    rig.flush();
    keys.sort_by_key(|number| order(key(*number).hash()));
    for number in &keys {
        rig.put(*number, &value(number + 1)).unwrap();
    }
    let reopened = Rig::open(rig.disk.image(Crash::Process, 1), options()).unwrap();
    assert_eq!(reopened.store.recovery().replayed_records, KEYS);
    let read = reopened.store.stats().blocks_read;
    assert_eq!(reopened.scan(), reopened.mirrored());
    read
}

/// When the observer needs old values, replay reads each block once, regardless of the order of the
/// writes.
#[test]
fn replay_reads_no_block_twice() {
    let in_order = blocks_read_by_replay(|hash| hash);
    let scattered = blocks_read_by_replay(|hash| hash.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    assert_eq!(scattered, in_order);
    assert!(in_order < 500, "{in_order} blocks for 600 keys, with several keys per block");
}
