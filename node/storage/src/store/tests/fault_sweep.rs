//! Fails each disk call of an open, a workload and a close, once or permanently. The store must not
//! panic, must lose no acknowledged write, and must report the right error. `faults.rs` has the
//! individual cases.

use super::*;
use crate::disk::memory::{Crash, Fault};
use std::io::ErrorKind;

/// The errors of a failed, a full and a read-only disk.
const ERRORS: [ErrorKind; 3] =
    [ErrorKind::Other, ErrorKind::StorageFull, ErrorKind::ReadOnlyFilesystem];

/// Returns a crashed store with tables in two levels, several log segments and a torn tail.
fn crashed_store() -> (MemoryDisk, Map) {
    let rig = Rig::new(tiny_options());
    for step in 0..90 {
        rig.put(step * 7 % 31, &value(step)).unwrap();
        if step % 20 == 19 {
            rig.flush();
        }
    }
    let expected = rig.mirrored();
    let torn =
        rig.store.update(&key(1), Durability::Memory, |_| (Change::Put(value(5).into()), ()));
    drop(torn);
    (rig.disk.crash(Crash::Torn(512), 4), expected)
}

/// Removes key 1, whose last write was never acknowledged.
fn without_unacknowledged(mut map: Map) -> Map {
    map.remove(key(1).as_bytes());
    map
}

#[test]
fn open_failure_at_any_call_loses_nothing() {
    let (crashed, expected) = crashed_store();
    let expected = without_unacknowledged(expected);
    for error in ERRORS {
        for (nth, permanent) in (1..).flat_map(|nth| [(nth, false), (nth, true)]) {
            let disk = crashed.image(Crash::KeepAll, 0);
            let fault = if permanent { Fault::from } else { Fault::once };
            disk.fail(fault(None, "", nth, error));
            let before = disk.total_calls();
            let opened = Rig::open(disk.clone(), tiny_options());
            let hit = disk.total_calls() - before >= nth;
            let context = format!("{error:?} at call {nth}, permanent: {permanent}");
            match opened {
                Ok(rig) => {
                    rig.jobs.run_all();
                    disk.heal();
                    assert_eq!(without_unacknowledged(rig.scan()), expected, "{context}");
                }
                Err(OpenError::Io(failure)) => {
                    // A failed sync or rename is reported as `Other`, because its effect is
                    // unknown.
                    assert!([error, ErrorKind::Other].contains(&failure.kind), "{context}");
                }
                Err(other) => panic!("{context}: {other}"),
            }
            disk.heal();
            let reopened = Rig::open(disk.crash(Crash::Subset(512), nth), tiny_options());
            let reopened = reopened.unwrap_or_else(|error| panic!("{context}, then: {error}"));
            assert_eq!(without_unacknowledged(reopened.scan()), expected, "{context}");
            assert_eq!(reopened.scan(), reopened.mirrored(), "{context}");
            reopened.put(500, b"goes on").unwrap();
            if !hit {
                assert!(nth > 20, "{nth}");
                break;
            }
        }
    }
}

#[test]
fn permanent_disk_failure_loses_no_acknowledged_write() {
    for error in ERRORS {
        for nth in (1..).step_by(3) {
            let rig = Rig::new(tiny_options());
            let before = rig.disk.total_calls();
            rig.disk.fail(Fault::from(None, "", nth, error));
            let mut acknowledged = Map::new();
            for step in 0..60 {
                let number = step * 7 % 23;
                let stored = key(number).as_bytes().to_vec();
                // An unacknowledged write may or may not be stored.
                acknowledged.remove(&stored);
                match rig.put(number, &value(step)) {
                    Ok(()) => _ = acknowledged.insert(stored, value(step)),
                    // Each of these errors reports the disk problem.
                    Err(WriteError::Read(_) | WriteError::Full(_) | WriteError::Failed(_)) => {}
                    Err(other) => panic!("{error:?} from call {nth} on: {other}"),
                }
                if step % 8 == 7 {
                    rig.store.tick(step * 3_000);
                    rig.jobs.run_all();
                }
            }
            let hit = rig.disk.total_calls() - before >= nth;
            let (failed, refusing) = (rig.store.failed(), rig.store.refusing());
            let context = format!("{error:?} from call {nth} on: {failed:?}, {refusing:?}");
            // Close must complete, even if with an error.
            let _ = rig.run_until_ready(rig.store.close());
            let reopened = Rig::open(rig.disk.crash(Crash::DropAll, nth), tiny_options());
            let reopened = reopened.unwrap_or_else(|error| panic!("{context}: {error}"));
            let found = reopened.scan();
            for (key, value) in &acknowledged {
                assert_eq!(found.get(key), Some(value), "{context}");
            }
            if !hit {
                assert!(nth > 60, "{nth}");
                break;
            }
        }
    }
}

#[test]
fn close_failure_at_any_call_loses_nothing() {
    for error in ERRORS {
        for nth in 1.. {
            let rig = Rig::new(tiny_options());
            for number in 0..9 {
                rig.put(number, &value(number)).unwrap();
            }
            assert!(rig.store.stats().memtable_bytes > 0, "the close has something to flush");
            let expected = rig.mirrored();
            let before = rig.disk.total_calls();
            rig.disk.fail(Fault::once(None, "", nth, error));
            let closed = rig.run_until_ready(rig.store.close());
            rig.jobs.run_all();
            let hit = rig.disk.total_calls() - before >= nth;
            let context = format!("{error:?} at call {nth} of the close: {closed:?}");
            let reopened = Rig::open(rig.disk.crash(Crash::DropAll, nth), tiny_options());
            let reopened = reopened.unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_eq!(reopened.scan(), expected, "{context}");
            if !hit {
                assert!(closed.is_ok() && nth > 3, "{context}");
                break;
            }
        }
    }
}

#[test]
fn open_on_full_disk_succeeds_or_reports_full() {
    let (crashed, expected) = crashed_store();
    let used: usize = crashed.paths().iter().map(|path| crashed.content(path).unwrap().len()).sum();
    for free_bytes in (0..4_000).step_by(100) {
        let disk = crashed.image(Crash::KeepAll, 0);
        disk.set_capacity(Some((used + free_bytes) as u64));
        match Rig::open(disk.clone(), tiny_options()) {
            Ok(rig) => {
                assert_eq!(
                    without_unacknowledged(rig.scan()),
                    without_unacknowledged(expected.clone()),
                    "{free_bytes}"
                );
                let refused = (0..60).filter(|n| rig.put(600 + n, &value(*n)).is_err()).count();
                assert!(refused > 0, "{free_bytes}: the disk never filled up");
                assert_eq!(
                    rig.get(3).unwrap(),
                    expected.get(key(3).as_bytes()).cloned().map(Bytes::from)
                );
                disk.heal();
                for time in [20_000, 40_000] {
                    rig.store.tick(time);
                    rig.jobs.run_all();
                }
                rig.put(700, b"again").unwrap();
            }
            Err(OpenError::Io(failure)) => assert!(failure.is_full(), "{free_bytes}: {failure}"),
            Err(other) => panic!("{free_bytes}: {other}"),
        }
        disk.heal();
        let reopened = Rig::open(disk.crash(Crash::DropAll, 0), tiny_options()).unwrap();
        let found = reopened.scan();
        assert!(
            without_unacknowledged(expected.clone())
                .iter()
                .all(|(key, value)| found.get(key) == Some(value)),
            "{free_bytes}"
        );
    }
}
