//! Salvage makes a damaged store open again. It keeps all intact data, and never reports a lost key
//! as absent.

use super::*;
use crate::disk::memory::Crash;
use crate::observer::NoObserver;
use std::path::PathBuf;

const COUNT: u64 = 40;

fn options() -> StoreOptions {
    StoreOptions { memtable_bytes: 60_000, log_segment_bytes: 1_500, ..tiny_options() }
}

fn dir() -> &'static Path {
    Path::new(DIR)
}

/// Returns a store with half of the keys in tables, and all of them in several log segments.
fn filled() -> Rig {
    let rig = Rig::new(options());
    for number in 0..COUNT / 2 {
        rig.put(number, b"old").unwrap();
    }
    rig.flush();
    for number in 0..COUNT {
        rig.put(number, &value(number)).unwrap();
    }
    rig
}

fn logs(disk: &MemoryDisk) -> Vec<PathBuf> {
    let log = |path: &PathBuf| path.extension().is_some_and(|end| end == "log");
    disk.paths().into_iter().filter(log).collect()
}

/// Opens without the `Mirror` observer, whose checks of old values would fail on lost data.
fn reopen(disk: &MemoryDisk) -> (Arc<Store>, Arc<Manual>) {
    let jobs = Manual::new();
    let disk = Arc::new(disk.clone());
    (Store::open(options(), disk, jobs.clone(), Arc::new(NoObserver)).unwrap(), jobs)
}

fn get(store: &Store, jobs: &Manual, number: u64) -> Result<Option<Bytes>, ReadError> {
    let ticket = store.get(&key(number));
    while jobs.run_all() > 0 {}
    ticket.wait()
}

#[test]
fn salvage_of_bad_record_never_yields_absent_or_stale_values() {
    let rig = filled();
    let segments = logs(&rig.disk);
    assert!(segments.len() > 3);
    let (mut lost, mut kept) = (0, 0);
    for path in &segments {
        let length = rig.disk.content(path).unwrap().len() as u64;
        for offset in (0..length).step_by(11) {
            let disk = rig.disk.image(Crash::KeepAll, 0);
            disk.flip_bit(path, offset, 1);
            let error = Rig::open(disk.image(Crash::KeepAll, 0), options());
            let Err(error) = error.map(|_| ()) else { continue };
            assert!(error.to_string().contains("kvasir recover --quarantine"), "{error}");
            assert!(error.to_string().contains(&*path.to_string_lossy()), "{error}");
            let before = disk.content(path).unwrap();
            let report = salvage(dir(), Arc::new(disk.clone()), false).unwrap();
            let context = format!("{} byte {offset}: {report:?}", path.display());
            assert_eq!(report.set_aside.len(), 1, "{context}");
            assert_eq!(disk.content(&report.set_aside[0]).unwrap(), before, "{context}");
            assert_eq!(report.lost_ranges, u64::from(report.missing > 0), "{context}");
            let (store, jobs) = reopen(&disk.image(Crash::DropAll, 0));
            for number in 0..COUNT {
                match get(&store, &jobs, number) {
                    Err(ReadError::Lost) => lost += 1,
                    found => {
                        assert_eq!(found.unwrap(), Some(value(number).into()), "{context}");
                        kept += 1;
                    }
                }
            }
            assert_eq!(store.lost_ranges().len() as u64, report.lost_ranges, "{context}");
        }
    }
    assert!(lost > 100 && kept > 1_000, "{lost} {kept}");
}

#[test]
fn lost_range_is_cleared_by_drop_or_accepted_loss() {
    let rig = filled();
    let path = &logs(&rig.disk)[1];
    let bad = rig.disk.image(Crash::KeepAll, 0);
    bad.flip_bit(path, 60, 1);
    let disk = bad.image(Crash::KeepAll, 0);
    assert_eq!(salvage(dir(), Arc::new(disk.clone()), false).unwrap().missing, 1);
    let marked = Arc::new(disk.image(Crash::KeepAll, 0));
    assert_eq!(salvage(dir(), marked, true).unwrap().accepted_ranges, 1);
    let (store, jobs) = reopen(&disk);
    let dropped = store.drop_range(&TableKey::first_of(0), None, Durability::Group);
    while jobs.run_all() > 0 {}
    dropped.wait().unwrap();
    assert!(store.lost_ranges().is_empty());
    assert_eq!(get(&store, &jobs, 1).unwrap(), None);
    let disk = bad.image(Crash::KeepAll, 0);
    let report = salvage(dir(), Arc::new(disk.clone()), true).unwrap();
    assert_eq!((report.missing, report.lost_ranges), (1, 0));
    let (store, jobs) = reopen(&disk);
    let results: Vec<_> = (0..COUNT).map(|number| get(&store, &jobs, number).unwrap()).collect();
    let wrong =
        results.iter().zip(0..).filter(|(found, number)| **found != Some(value(*number).into()));
    assert_eq!(wrong.count(), 1, "the key whose record is lost has its previous value");
}

#[test]
fn salvage_marks_missing_segment_and_corrupt_table_lost() {
    let rig = filled();
    let disk = rig.disk.image(Crash::KeepAll, 0);
    disk.remove(&logs(&disk)[1]).unwrap();
    let report = salvage(dir(), Arc::new(disk.clone()), false).unwrap();
    assert!(
        report.missing > 2 && report.lost_ranges == 1 && report.set_aside.is_empty(),
        "{report:?}"
    );
    let disk = rig.disk.image(Crash::KeepAll, 0);
    let table = |path: &PathBuf| path.extension().is_some_and(|end| end == "table");
    let table = disk.paths().into_iter().find(table).unwrap();
    disk.flip_bit(&table, 3, 1);
    assert!(matches!(
        Rig::open(disk.image(Crash::KeepAll, 0), options()),
        Err(OpenError::Damaged(_))
    ));
    let report = salvage(dir(), Arc::new(disk.clone()), false).unwrap();
    assert_eq!((report.set_aside.len(), report.missing, report.lost_ranges), (1, 0, 1));
    let (store, jobs) = reopen(&disk);
    for number in 0..COUNT {
        // Every key was rewritten after the flush, so the lost table held no current value.
        assert_eq!(get(&store, &jobs, number).unwrap(), Some(value(number).into()));
    }
}

#[test]
fn crash_during_salvage_loses_nothing_more() {
    let rig = filled();
    let bad = rig.disk.image(Crash::KeepAll, 0);
    bad.flip_bit(&logs(&bad)[1], 60, 1);
    let results = |disk: &MemoryDisk| {
        let (store, jobs) = reopen(disk);
        (0..COUNT).map(|number| get(&store, &jobs, number)).collect::<Vec<_>>()
    };
    let disk = bad.image(Crash::KeepAll, 0);
    salvage(dir(), Arc::new(disk.clone()), false).unwrap();
    let expected = results(&disk);
    for calls in 0..400 {
        let disk = bad.image(Crash::KeepAll, 0);
        disk.stop_after(calls);
        let done = salvage(dir(), Arc::new(disk.clone()), false).is_ok();
        for (crash, seed) in [(Crash::DropAll, 0), (Crash::KeepAll, 0), (Crash::Subset(512), calls)]
        {
            let image = disk.image(crash, seed);
            salvage(dir(), Arc::new(image.clone()), false).unwrap();
            assert_eq!(results(&image), expected, "call {calls}, {crash:?}");
        }
        if done {
            return;
        }
    }
    panic!("the salvage never succeeded");
}

#[test]
fn salvage_keeps_intact_store_and_rejects_bad_manifest() {
    let rig = filled();
    let disk = rig.disk.image(Crash::KeepAll, 0);
    let report = salvage(dir(), Arc::new(disk.clone()), false).unwrap();
    assert_eq!((report.damages.len(), report.lost_ranges, report.missing), (0, 0, 0));
    let reopened = Rig::open(disk, options()).unwrap();
    assert_eq!(reopened.scan().len() as u64, COUNT);
    let disk = rig.disk.image(Crash::KeepAll, 0);
    disk.flip_bit(&dir().join("MANIFEST"), 40, 1);
    let refused = salvage(dir(), Arc::new(disk), false);
    assert!(matches!(refused, Err(crate::error::SalvageError::Open(OpenError::Damaged(_)))));
}

/// Salvage terminates however many intact records precede the damage, including none.
#[test]
fn salvage_handles_log_without_intact_records_after_damage() {
    for kept in 0..4 {
        let disk = MemoryDisk::new();
        disk.set_warm_page_cache(true);
        let (jobs, observer) = (Manual::new(), Arc::new(NoObserver));
        let open = |jobs: Arc<Manual>| {
            Store::open(options(), Arc::new(disk.clone()), jobs, observer.clone()).unwrap()
        };
        let store = open(jobs.clone());
        for number in 0..6 {
            let put = move |_: Option<&[u8]>| (Change::Put(value(number).into()), ());
            let put = store.update(&key(number), Durability::Group, put);
            put.wait().unwrap().durable.wait().unwrap();
        }
        jobs.drop_all();
        drop(store);
        let segment = logs(&disk).remove(0);
        let bytes = disk.content(&segment).unwrap();
        let mut at = 36;
        for _ in 0..kept {
            at += 21 + crate::envelope::u32_at(&bytes, at + 4) as usize;
        }
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        let mut bad = bytes.clone();
        bad[at..=end].iter_mut().for_each(|byte| *byte ^= 0x55);
        disk.plant(&segment, &bad);
        // With a second segment, the damage in the first cannot be taken for a torn tail.
        let head = crate::envelope::FileKind { magic: *b"KVLOG\0\0\n", version: 1 };
        let head = crate::envelope::seal(&head, 2, &7u64.to_le_bytes());
        disk.plant(&segment.with_file_name("0000000000000002.log"), &head);
        let report = salvage(dir(), Arc::new(disk.clone()), false).unwrap();
        assert_eq!((report.records, report.missing, report.lost_ranges), (kept, 6 - kept, 1));
        let store = open(Manual::new());
        assert_eq!(store.lost_ranges().len(), 1, "the store opens and reports the lost range");
    }
}
