//! Tests of I/O errors, full disks and corruption.

use super::*;
use crate::disk::memory::{Crash, Fault, Op};
use std::io;

/// Runs a small workload. Returns the acknowledged writes and the number rejected.
fn write_some(rig: &Rig) -> (Map, usize) {
    let (mut acknowledged, mut refused) = (Map::new(), 0);
    for step in 0..80 {
        let number = step * 7 % 23;
        let stored = key(number).as_bytes().to_vec();
        // An unacknowledged update may or may not be stored, so its key is left out.
        acknowledged.remove(&stored);
        match rig.put(number, &value(step)) {
            Ok(()) => _ = acknowledged.insert(stored, value(step)),
            Err(_) => refused += 1,
        }
        if step % 10 == 9 {
            rig.jobs.run_all();
            rig.store.tick(step * 2_000);
            rig.jobs.run_all();
        }
    }
    (acknowledged, refused)
}

fn assert_contains(found: &Map, acknowledged: &Map, context: &str) {
    for (key, value) in acknowledged {
        assert_eq!(found.get(key), Some(value), "{context}");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn transient_fault_loses_no_acknowledged_write() {
    for error in [io::ErrorKind::Other, io::ErrorKind::StorageFull] {
        for nth in 1.. {
            let rig = Rig::new(tiny_options());
            let before = rig.disk.total_calls();
            rig.disk.fail(Fault::once(None, "", nth, error));
            let (acknowledged, refused) = write_some(&rig);
            let hit = rig.disk.total_calls() - before >= nth;
            rig.disk.heal();
            let context = format!("{error:?} at call {nth}, failed: {:?}", rig.store.failed());
            // Reads keep working even if writes failed.
            assert_contains(&rig.scan(), &acknowledged, &context);
            if refused > 1 && error == io::ErrorKind::StorageFull && rig.store.failed().is_none() {
                assert!(refused < 20, "it recovers by itself: {context}");
            }
            let image = rig.disk.crash(Crash::DropAll, nth);
            let reopened = Rig::open(image, tiny_options())
                .unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_contains(&reopened.scan(), &acknowledged, &context);
            if !hit {
                assert!(nth > 100, "{nth}");
                break;
            }
        }
    }
}

#[test]
fn failed_sync_poisons_the_store() {
    for nth in 1..40 {
        let rig = Rig::new(tiny_options());
        rig.disk.fail(Fault::once(Some(Op::Sync), "", nth, io::ErrorKind::Other));
        let mut failed_at = None;
        for step in 0..60 {
            let outcome = rig.put(step, &value(step));
            rig.jobs.run_all();
            assert!(outcome.is_err() || failed_at.is_none(), "acknowledged after {failed_at:?}");
            if failed_at.is_none() && rig.store.failed().is_some() {
                failed_at = Some(step);
            }
        }
        assert!(failed_at.is_some() || rig.disk.calls(Op::Sync) < nth, "sync {nth}");
        if failed_at.is_some() {
            assert!(matches!(rig.put(1, b"x"), Err(WriteError::Failed(_))));
            assert!(rig.get(0).is_ok(), "reads go on");
            assert!(matches!(rig.run_until_ready(rig.store.flush()), Err(WriteError::Failed(_))));
            assert!(matches!(rig.run_until_ready(rig.store.close()), Err(WriteError::Failed(_))));
        }
    }
}

#[test]
fn full_disk_rejects_writes_serves_reads_and_recovers() {
    for free_bytes in (0..6_000).step_by(150) {
        let rig = Rig::new(tiny_options());
        for number in 0..20 {
            rig.put(number, &value(number)).unwrap();
        }
        let used: usize =
            rig.disk.paths().iter().map(|path| rig.disk.content(path).unwrap().len()).sum();
        rig.disk.set_capacity(Some(used as u64 + free_bytes));
        let mut refused = 0;
        for number in 20..120 {
            match rig.put(number, &value(number)) {
                Ok(()) => {}
                Err(WriteError::Full(_)) => refused += 1,
                Err(other) => panic!("{free_bytes}: {other}"),
            }
            rig.jobs.run_all();
        }
        assert!(refused > 0 && rig.store.refusing().is_some(), "{free_bytes}");
        for number in 0..20 {
            assert_eq!(rig.get(number).unwrap(), Some(value(number).into()), "{free_bytes}");
        }
        rig.disk.heal();
        for time in [20_000, 40_000] {
            rig.store.tick(time);
            rig.jobs.run_all();
        }
        assert!(rig.store.refusing().is_none() && rig.store.failed().is_none(), "{free_bytes}");
        rig.put(999, b"again").unwrap();
        let reopened = Rig::open(rig.disk.crash(Crash::DropAll, 0), tiny_options()).unwrap();
        assert_eq!(reopened.get(999).unwrap(), Some("again".into()));
        assert_eq!(reopened.scan(), reopened.mirrored());
    }
}

#[test]
fn flush_retries_once_per_second_on_full_disk() {
    let rig = Rig::new(tiny_options());
    rig.disk.fail(Fault::from(Some(Op::Create), ".table", 1, io::ErrorKind::StorageFull));
    let refused = (0..40).filter(|number| rig.put(*number, &value(*number)).is_err()).count();
    assert!(refused > 0);
    let run = |from_ms: u64, to_ms: u64| {
        for at_ms in (from_ms..=to_ms).step_by(100) {
            rig.store.tick(at_ms);
            rig.jobs.run_all();
        }
        rig.store.stats().background_errors
    };
    let before = run(10_000, 10_000);
    let tried = run(10_100, 20_000) - before;
    assert!((8..=10).contains(&tried), "{tried} times in ten seconds");
    rig.disk.heal();
    run(20_100, 21_100);
    assert!(rig.store.stats().flushes > 0 && rig.store.refusing().is_none());
    rig.put(0, b"again").unwrap();
}

#[test]
fn read_only_disk_rejects_writes_and_serves_reads() {
    let rig = Rig::new(tiny_options());
    for number in 0..40 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.disk.set_read_only(true);
    assert!(matches!(rig.put(1, b"x"), Err(WriteError::Full(_))));
    assert!(matches!(rig.put(2, b"x"), Err(WriteError::Full(_))));
    assert_eq!(rig.get(30).unwrap(), Some(value(30).into()));
    rig.disk.set_read_only(false);
    rig.store.tick(1);
    rig.jobs.run_all();
    rig.put(2, b"y").unwrap();
    assert_eq!(
        rig.get(1).unwrap(),
        Some("x".into()),
        "kept in memory and logged when that was possible"
    );
}

#[test]
fn read_error_is_never_reported_as_absent() {
    let rig = Rig::new(StoreOptions { cache_bytes: 0, resident_bytes: 0, ..tiny_options() });
    for number in 0..60 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    rig.disk.fail(Fault::from(Some(Op::Read), ".table", 1, io::ErrorKind::Other));
    for number in 0..60 {
        assert!(matches!(rig.get(number), Err(ReadError::Io(_))));
    }
    let update = rig.store.update(&key(1), Durability::Group, |_| (Change::Put("x".into()), ()));
    assert!(matches!(rig.run_until_ready(update), Err(WriteError::Read(ReadError::Io(_)))));
    rig.disk.heal();
    assert_eq!(rig.get(1).unwrap(), Some(value(1).into()), "the failed update was not applied");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn bit_flip_is_never_returned_as_data() {
    let rig = Rig::new(StoreOptions { memtable_bytes: 6_000, ..tiny_options() });
    for number in 0..40 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    for number in 40..50 {
        rig.put(number, &value(number)).unwrap();
    }
    let (original, mut refused, mut failing) = (rig.mirrored(), 0, 0);
    let paths = rig.disk.paths();
    for path in paths.iter().filter(|path| !path.ends_with("LOCK")) {
        let length = rig.disk.content(path).unwrap().len() as u64;
        for offset in 0..length {
            let image = rig.disk.image(Crash::KeepAll, 0);
            image.flip_bit(path, offset, (offset % 8) as u8);
            let context = format!("{} byte {offset}", path.display());
            let Ok(reopened) = Rig::open(image, tiny_options()) else {
                refused += 1;
                continue;
            };
            let torn = reopened.store.recovery().torn_bytes > 0;
            for number in 0..50 {
                let stored = original.get(key(number).as_bytes()).cloned().map(Bytes::from);
                match reopened.get(number) {
                    // Corruption of the log's last record is indistinguishable from a torn tail.
                    Ok(None) if torn && number == 49 => {}
                    Ok(found) => assert_eq!(found, stored, "{context}"),
                    Err(ReadError::Damaged(damage)) => {
                        assert_eq!(&damage.path, path, "{context}");
                        failing += 1;
                    }
                    Err(ReadError::Lost) => {
                        assert!(reopened.store.stats().quarantined_tables == 1, "{context}");
                        failing += 1;
                    }
                    Err(other) => panic!("{context}: {other}"),
                }
            }
        }
    }
    assert!(refused > 100 && failing > 100, "{refused} {failing}");
}

/// Whether the file holds the observer's state, which a store can open without.
fn is_observer_sidecar(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "observer")
}

#[test]
fn corrupt_observer_state_is_reset_at_open() {
    let rig = Rig::new(tiny_options());
    for number in 0..30 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    rig.put(1, b"in the log").unwrap();
    let state = rig.disk.paths().into_iter().find(|path| is_observer_sidecar(path)).unwrap();
    assert!(rig.disk.flip_bit(&state, 60, 1));
    let reopened = Rig::open(rig.disk.crash(Crash::DropAll, 0), tiny_options()).unwrap();
    assert_eq!(reopened.scan(), rig.mirrored());
    assert!(reopened.mirror.state_lost.load(Ordering::Relaxed));
}

#[test]
fn missing_file_fails_open_as_corruption() {
    let rig = Rig::new(tiny_options());
    for number in 0..60 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    rig.run_until_ready(rig.store.close()).unwrap();
    for path in rig.disk.paths().into_iter().filter(|path| !is_observer_sidecar(path)) {
        let image = rig.disk.image(Crash::KeepAll, 0);
        image.remove(&path).unwrap();
        assert!(
            matches!(Rig::open(image, tiny_options()), Err(OpenError::Damaged(_))),
            "{}",
            path.display()
        );
    }
}

#[test]
fn corruption_aborts_compaction_and_is_not_copied() {
    let rig = Rig::new(StoreOptions {
        memtable_bytes: 9_000,
        level0_tables: 4,
        level0_stop: 9,
        ..tiny_options()
    });
    for round in 0..3 {
        for number in 0..8 {
            rig.put(number, &value(round * 8 + number)).unwrap();
        }
        rig.flush();
    }
    let bad = rig
        .disk
        .paths()
        .into_iter()
        .find(|path| path.to_string_lossy().ends_with(".table"))
        .unwrap();
    rig.disk.flip_bit(&bad, 60, 1);
    for number in 100..108 {
        rig.put(number, b"new").unwrap();
    }
    rig.flush();
    let after = rig.store.stats();
    let healthy = rig.store.failed().is_none();
    assert!(after.quarantined_tables == 1 && after.damaged_tables == 0 && healthy, "{after:?}");
    assert!(
        after.background_errors == 1,
        "the compaction that found the corruption failed: {after:?}"
    );
    for round in 0..20 {
        let put = rig.put(200 + round, b"more");
        assert!(matches!(put, Ok(()) | Err(WriteError::Read(ReadError::Lost))));
        rig.flush();
    }
    let later = rig.store.stats();
    assert!(
        later.tables_by_level[0] < 5 && later.compactions > 0,
        "compaction continues: {later:?}"
    );
    assert_eq!(rig.get(101).unwrap(), Some("new".into()));
    let lost = (0..24).filter(|number| rig.get(*number) == Err(ReadError::Lost)).count();
    assert!(lost > 0, "keys of the corrupt block are not reported as absent");
}

#[test]
fn compaction_read_error_does_not_stall_writes() {
    let rig = Rig::new(StoreOptions { resident_bytes: 1 << 20, ..tiny_options() });
    rig.put(0, &value(0)).unwrap();
    rig.flush();
    let tables: Vec<_> = rig.disk.paths();
    let table = tables.iter().find(|path| path.to_string_lossy().ends_with(".table")).unwrap();
    rig.disk.fail(Fault::from(Some(Op::Read), &table.to_string_lossy(), 1, io::ErrorKind::Other));
    // The clock does not advance, so the compaction is not retried.
    for number in 1..30 {
        rig.put(number, &value(number)).unwrap();
        rig.flush();
    }
    let backlog = rig.store.stats();
    assert!(
        backlog.tables_by_level[0] > tiny_options().level0_stop as u64,
        "not vacuous: {backlog:?}"
    );
    assert!(backlog.background_errors > 0 && backlog.compactions == 0, "{backlog:?}");
    // A running compaction retry does not stall writes either, since it may fail too.
    rig.store.tick(20_000);
    assert_eq!(rig.jobs.waiting(Lane::Compact), 1);
    let put = rig
        .store
        .update(&key(30), Durability::Memory, |_| (Change::Put(Bytes::from(value(30))), ()));
    while rig.jobs.run_one(Lane::Read) {}
    assert!(put.is_ready());
    rig.jobs.run_all();
    rig.disk.heal();
    rig.store.tick(40_000);
    rig.jobs.run_all();
    let after = rig.store.stats();
    assert!(
        after.tables_by_level[0] < 5 && after.compactions > 0,
        "compactions catch up: {after:?}"
    );
    assert_eq!(rig.scan().len(), 31);
}

/// Writes and flushes until a write is rejected. The clock does not advance, so no compaction is
/// retried.
fn refused(rig: &Rig, number: impl Fn(u64) -> u64) -> Option<WriteError> {
    (1..100).find_map(|round| {
        let refused = rig.put(number(round), &value(round)).err();
        rig.flush();
        refused
    })
}

#[test]
fn compaction_read_errors_admit_writes_up_to_limit() {
    let rig = Rig::new(StoreOptions { resident_bytes: 1 << 20, ..tiny_options() });
    rig.put(0, &value(0)).unwrap();
    rig.flush();
    let tables: Vec<_> = rig.disk.paths();
    let table = tables.iter().find(|path| path.to_string_lossy().ends_with(".table")).unwrap();
    rig.disk.fail(Fault::from(Some(Op::Read), &table.to_string_lossy(), 1, io::ErrorKind::Other));
    assert_eq!(refused(&rig, |round| round), Some(WriteError::Overloaded));
    assert_eq!(rig.store.stats().tables_by_level, [8 * tiny_options().level0_stop as u64]);
    rig.disk.heal();
    rig.store.tick(20_000);
    rig.jobs.run_all();
    rig.put(1, b"again").unwrap();
}

#[test]
fn compaction_out_of_space_rejects_writes() {
    let rig = Rig::new(tiny_options());
    // The first two tables come from flushes; the third is a compaction's first output.
    rig.disk.fail(Fault::once(Some(Op::Create), ".table", 3, io::ErrorKind::StorageFull));
    assert!(matches!(refused(&rig, |_| 1), Some(WriteError::Full(_))));
    assert_eq!(rig.store.stats().tables_by_level, [tiny_options().level0_stop as u64]);
    assert!(rig.store.refusing().is_some());
    rig.store.tick(20_000);
    rig.jobs.run_all();
    assert!(rig.store.refusing().is_none());
    rig.put(1, b"again").unwrap();
}

#[test]
fn observer_panic_fails_store_without_hanging_tickets() {
    struct Panics;
    impl Observer for Panics {
        fn changed(&self, key: &TableKey, _old: Option<&[u8]>, _new: Option<&[u8]>) {
            assert!(key.hash() != super::key(3).hash(), "a planted panic");
        }
        fn dropped(&self, _from: &TableKey, _to: Option<&TableKey>) {}
        fn checkpoint(&self, _: &mut Vec<u8>) {}
        fn restore(&self, _checkpoint: Option<&[u8]>) {}
    }
    let work = Manual::new();
    let disk = Arc::new(MemoryDisk::new());
    let store = Store::open(tiny_options(), disk, work.clone(), Arc::new(Panics)).unwrap();
    let put =
        |number| store.update(&key(number), Durability::Group, |_| (Change::Put("x".into()), ()));
    let first = put(1).wait().unwrap().durable;
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(put(3))));
    assert!(panicked.is_err() && store.failed().unwrap().contains("panicked"));
    store.tick(1);
    assert!(matches!(first.wait(), Err(WriteError::Failed(_))));
    assert!(matches!(put(4).wait(), Err(WriteError::Failed(_))));
    assert!(matches!(store.flush().wait(), Err(WriteError::Failed(_))));
    let closed = store.close();
    work.run_all();
    assert!(matches!(closed.wait(), Err(WriteError::Failed(_))));
}

#[test]
fn hung_sync_shows_in_metrics() {
    let rig = Rig::new(tiny_options());
    rig.store.tick(1_000);
    let put = rig.store.update(&key(1), Durability::Group, |_| (Change::Put("x".into()), ()));
    let durable = rig.run_until_ready(put).unwrap().durable;
    assert!(!durable.is_ready());
    rig.store.tick(8_000);
    assert_eq!(rig.store.stats().log_job_ms, 7_000);
    rig.run_until_ready(durable).unwrap();
    assert_eq!(rig.store.stats().log_job_ms, 0);
}

#[test]
fn full_disk_does_not_hang_flush_or_close() {
    let rig = Rig::new(tiny_options());
    for number in 0..5 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.disk.set_capacity(Some(10));
    for _ in 0..2 {
        assert!(matches!(rig.run_until_ready(rig.store.flush()), Err(WriteError::Full(_))));
    }
    assert!(matches!(rig.run_until_ready(rig.store.close()), Err(WriteError::Full(_))));
    rig.disk.heal();
    let reopened = Rig::open(rig.disk.clone(), tiny_options()).unwrap();
    assert_eq!(reopened.scan().len(), 5);
}

#[test]
fn truncated_file_is_corruption_or_torn_tail() {
    let rig = Rig::new(StoreOptions { memtable_bytes: 4_000, ..tiny_options() });
    let mut states = vec![Map::new()];
    for number in 0..30 {
        rig.put(number, &value(number)).unwrap();
        states.push(rig.mirrored());
    }
    let (mut refused, mut torn) = (0, 0);
    for path in rig.disk.paths().into_iter().filter(|path| !is_observer_sidecar(path)) {
        let original = rig.disk.content(&path).unwrap();
        let last_log =
            rig.disk.paths().into_iter().rfind(|p| p.to_string_lossy().ends_with(".log"));
        for length in 0..original.len() {
            let image = rig.disk.image(Crash::KeepAll, 0);
            image.plant(&path, &original[..length]);
            match Rig::open(image, tiny_options()) {
                Ok(reopened) => {
                    assert_eq!(Some(&path), last_log.as_ref(), "cut at {length}");
                    assert!(states.contains(&reopened.scan()), "a prefix of what was written");
                    torn += 1;
                }
                Err(OpenError::Damaged(_)) => refused += 1,
                Err(other) => panic!("{} cut at {length}: {other}", path.display()),
            }
        }
    }
    assert!(refused > 1_000 && torn > 100, "{refused} {torn}");
}
