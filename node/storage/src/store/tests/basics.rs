//! Tests of the store's basic guarantees, one per test.

use super::*;
use crate::disk::RealDisk;
use crate::disk::memory::Crash;
use crate::maintenance::Threads;
use crate::observer::NoObserver;

#[test]
fn writes_are_readable_from_memory_tables_and_after_reopen() {
    let rig = Rig::new(tiny_options());
    for number in 0..200 {
        rig.put(number, &value(number)).unwrap();
    }
    for number in (0..200).step_by(3) {
        rig.erase(number).unwrap();
    }
    let check = |rig: &Rig| {
        for number in 0..210 {
            let stored = (number % 3 != 0 && number < 200).then(|| Bytes::from(value(number)));
            assert_eq!(rig.get(number).unwrap(), stored, "{number}");
        }
        assert_eq!(rig.scan(), rig.mirrored());
    };
    check(&rig);
    rig.flush();
    check(&rig);
    let stats = rig.store.stats();
    assert!(
        stats.flushes > 5 && stats.compactions > 2 && stats.tables_by_level.len() > 1,
        "{stats:?}"
    );
    let image = rig.disk.crash(Crash::DropAll, 0);
    check(&Rig::open(image, tiny_options()).unwrap());
}

#[test]
fn clean_close_loses_nothing_and_needs_no_replay() {
    let rig = Rig::new(tiny_options());
    for number in 0..50 {
        rig.change(number, Change::Put(value(number).into()), Durability::Memory).unwrap();
    }
    let pending = rig.store.update(&key(1), Durability::Group, |_| (Change::Keep, ()));
    let closed = rig.store.close();
    rig.run_until_ready(closed).unwrap();
    assert!(
        rig.run_until_ready(rig.run_until_ready(pending).unwrap().durable).is_ok(),
        "it is durable in a table"
    );
    assert_eq!(rig.put(1, b"late"), Err(WriteError::Closed));
    assert_eq!(rig.get(1), Err(ReadError::Closed));
    assert_eq!(rig.run_until_ready(rig.store.close()), Err(WriteError::Closed));
    assert!(rig.disk.list(&Path::new(DIR).join("log")).unwrap().is_empty());
    let reopened = Rig::open(rig.disk.clone(), tiny_options()).unwrap();
    let recovery = *reopened.store.recovery();
    assert_eq!((recovery.replayed_records, recovery.torn_bytes, recovery.created), (0, 0, false));
    assert_eq!((reopened.scan().len(), reopened.scan()), (50, reopened.mirrored()));
}

/// If an update could fail after its closure ran, a caller that does its accounting in the closure
/// would count a write that never happened.
#[test]
fn update_is_applied_once_its_closure_ran() {
    let rig = Rig::new(tiny_options());
    let engine = rig.store.engine.clone();
    let update = rig.store.update(&key(1), Durability::Memory, move |_| {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        engine.health.refuse_writes(crate::error::IoFailure::new(Path::new(DIR), "append", &full));
        (Change::Put(b"counted".as_slice().into()), ())
    });
    assert!(rig.run_until_ready(update).is_ok());
    assert_eq!(rig.get(1).unwrap().as_deref(), Some(b"counted".as_slice()));
    let refused = rig.store.update(&key(1), Durability::Memory, |_| -> (Change, ()) {
        panic!("a closure ran although the store rejects writes")
    });
    assert!(matches!(rig.run_until_ready(refused), Err(WriteError::Full(_))));
}

#[test]
fn open_rejects_a_locked_directory() {
    let rig = Rig::new(tiny_options());
    let second = Rig::open(rig.disk.clone(), tiny_options());
    assert!(matches!(second, Err(OpenError::Locked(dir)) if dir == Path::new(DIR)));
    rig.run_until_ready(rig.store.close()).unwrap();
    Rig::open(rig.disk.clone(), tiny_options()).unwrap();
}

#[test]
fn disk_lookup_queues_later_updates_of_its_key() {
    let rig = Rig::new(StoreOptions { cache_bytes: 0, resident_bytes: 0, ..tiny_options() });
    rig.put(1, b"old").unwrap();
    rig.flush();
    let (first, second) = (rig.store.get(&key(1)), rig.store.get(&key(1)));
    assert!(!first.is_ready() && !second.is_ready());
    let updates: Vec<_> = (0..5u8)
        .map(|number| {
            rig.store.update(&key(1), Durability::Memory, move |old| {
                (Change::Put(vec![number].into()), old.map(<[u8]>::to_vec))
            })
        })
        .collect();
    assert!(updates.iter().all(|update| !update.is_ready()));
    assert!(
        rig.store.update(&key(2), Durability::Memory, |_| (Change::Keep, ())).is_ready()
            || rig.jobs.waiting(Lane::Read) > 0
    );
    let seen: Vec<_> = updates
        .into_iter()
        .map(|update| rig.run_until_ready(update).unwrap().out.unwrap())
        .collect();
    assert_eq!(seen, [b"old".to_vec(), vec![0], vec![1], vec![2], vec![3]]);
    assert!(first.is_ready());
    assert_eq!(rig.store.stats().waiting_updates, 0);
}

#[test]
fn filters_and_cache_avoid_table_reads() {
    let options = StoreOptions { cache_bytes: 1 << 20, resident_bytes: 1 << 20, ..tiny_options() };
    let rig = Rig::new(options);
    for number in 0..300 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    let before = rig.store.stats();
    for number in 1_000..2_000 {
        assert_eq!(rig.get(number).unwrap(), None);
    }
    let after = rig.store.stats();
    let (reads, probes) =
        (after.table_reads - before.table_reads, after.filter_negatives - before.filter_negatives);
    assert!(reads <= 10 && probes > 700, "{reads} table reads of {probes} probes");
    rig.get(7).unwrap();
    let before = rig.store.stats();
    assert!(rig.store.get(&key(7)).is_ready());
    let after = rig.store.stats();
    assert_eq!((after.cache_misses, after.pool_reads), (before.cache_misses, before.pool_reads));
}

#[test]
fn shared_filter_has_no_false_negatives() {
    // Weak per-table filters make it visible whether they are consulted.
    let options =
        StoreOptions { filter_bits_per_key: 1, level0_tables: 15, ..StoreOptions::new(DIR) };
    let flush = |rig: &Rig, numbers: std::ops::Range<u64>| {
        numbers.for_each(|number| rig.put(number, &value(number)).unwrap());
        rig.flush();
    };
    let false_positives = |rig: &Rig| {
        let before = rig.store.stats().table_reads;
        (10_000..12_000).for_each(|number| assert_eq!(rig.get(number).unwrap(), None));
        rig.store.stats().table_reads - before
    };
    let rig = Rig::new(options.clone());
    (0..6).for_each(|round| flush(&rig, round * 100..(round + 1) * 100));
    assert!(false_positives(&rig) < 10);

    // Tables from before a restart have no shared filter. The next flush, of two keys, creates a
    // small one. The keys of the flush after it do not fit, so that flush creates another.
    rig.run_until_ready(rig.store.close()).unwrap();
    let rig = Rig::open(rig.disk.clone(), options).unwrap();
    assert!(false_positives(&rig) > 100);
    flush(&rig, 600..602);
    flush(&rig, 602..700);
    rig.erase(0).unwrap();
    rig.erase(600).unwrap();
    flush(&rig, 700..800);
    for number in 0..800 {
        let stored = (number % 600 != 0).then(|| Bytes::from(value(number)));
        assert_eq!(rig.get(number).unwrap(), stored, "key {number}");
    }
}

#[test]
fn memtable_is_flushed_by_age() {
    let rig = Rig::new(StoreOptions { flush_age_ms: 1_000, ..tiny_options() });
    rig.store.tick(50);
    rig.put(1, b"x").unwrap();
    for (now, flushes) in [(900, 0), (1_049, 0), (1_050, 1), (9_000, 1)] {
        rig.store.tick(now);
        rig.jobs.run_all();
        assert_eq!(rig.store.stats().flushes, flushes, "at {now}");
    }
}

#[test]
fn keep_waits_for_durability_of_kept_value() {
    let rig = Rig::new(tiny_options());
    let put = rig.store.update(&key(1), Durability::Memory, |_| (Change::Put("x".into()), ()));
    assert!(put.try_take().is_ok_and(|applied| applied.unwrap().durable.is_ready()));
    let keep = rig.store.update(&key(1), Durability::Group, |_| (Change::Keep, ()));
    let keep = keep.try_take().ok().unwrap().unwrap().durable;
    assert!(!keep.is_ready(), "the value that was kept is only in memory");
    rig.run_until_ready(keep).unwrap();
    let image = rig.disk.image(Crash::DropAll, 0);
    assert_eq!(Rig::open(image, tiny_options()).unwrap().get(1).unwrap(), Some("x".into()));
    let absent = rig.store.update(&key(2), Durability::Group, |_| (Change::Erase, ()));
    assert!(rig.run_until_ready(absent).unwrap().durable.is_ready());
}

#[test]
fn periodic_writes_are_synced_by_the_tick() {
    let rig = Rig::new(StoreOptions { periodic_sync_ms: 100, ..tiny_options() });
    rig.change(1, Change::Put("x".into()), Durability::Periodic).unwrap();
    let kept = |rig: &Rig| {
        let image = rig.disk.image(Crash::DropAll, 0);
        Rig::open(image, tiny_options()).unwrap().get(1).unwrap().is_some()
    };
    assert!(!kept(&rig));
    rig.store.tick(99);
    rig.jobs.run_all();
    assert!(!kept(&rig));
    rig.store.tick(100);
    rig.jobs.run_all();
    assert!(kept(&rig));
}

#[test]
fn write_stall_bounds_memory_and_rejects_excess() {
    let rig = Rig::new(StoreOptions { waiting_updates_max: 20, ..tiny_options() });
    let put = |number| {
        rig.store.update(&key(number), Durability::Memory, move |_| {
            (Change::Put(value(number).into()), ())
        })
    };
    let tickets: Vec<_> = (0..200).map(put).collect();
    let stats = rig.store.stats();
    assert!(stats.memtable_bytes < 4 * 1_500 && stats.waiting_updates == 20, "{stats:?}");
    let outcomes: Vec<_> =
        tickets.into_iter().map(|ticket| rig.run_until_ready(ticket).map(|_| ())).collect();
    let refused = outcomes.iter().filter(|o| **o == Err(WriteError::Overloaded)).count() as u64;
    assert_eq!(refused, rig.store.stats().refused);
    assert_eq!(rig.scan().len() as u64, 200 - refused);
    assert!(refused > 100 && rig.store.stats().stalls == 20);
}

#[test]
fn write_throttle_starts_before_memory_is_full() {
    let rig = Rig::new(StoreOptions { memtable_bytes: 20_000, level0_stop: 50, ..tiny_options() });
    let put = |number| {
        rig.store.update(&key(number), Durability::Memory, move |_| {
            (Change::Put(value(number).into()), ())
        })
    };
    let tickets: Vec<_> = (0..400).map(put).collect();
    let throttled = rig.store.stats();
    assert_eq!((throttled.immutable_memtables, throttled.flushes), (2, 0), "{throttled:?}");
    let active = throttled.memtable_bytes - 2 * 20_000;
    assert!(
        (10_000..13_000).contains(&active),
        "throttling starts when the memtable is half full: {throttled:?}"
    );
    assert!(throttled.stalls > 50 && throttled.refused == 0, "{throttled:?}");
    // One flush admits more updates, and none is left waiting once all work is done.
    assert!(rig.jobs.run_one(Lane::Flush));
    assert!(rig.store.stats().waiting_updates < throttled.waiting_updates);
    for ticket in tickets {
        rig.run_until_ready(ticket).unwrap();
    }
    assert_eq!((rig.scan().len(), rig.store.stats().waiting_updates), (400, 0));
}

#[test]
fn lookups_beyond_the_bound_are_refused() {
    let options =
        StoreOptions { cache_bytes: 0, resident_bytes: 0, waiting_reads_max: 3, ..tiny_options() };
    let rig = Rig::new(options);
    rig.put(1, b"x").unwrap();
    rig.flush();
    let tickets: Vec<_> = (0..5).map(|_| rig.store.get(&key(1))).collect();
    let update = rig.store.update(&key(1), Durability::Group, |_| (Change::Erase, ()));
    assert!(matches!(rig.run_until_ready(update), Err(WriteError::Overloaded)));
    let results: Vec<_> = tickets.into_iter().map(|ticket| rig.run_until_ready(ticket)).collect();
    assert_eq!(results.iter().filter(|result| **result == Ok(Some("x".into()))).count(), 3);
    assert_eq!(results.iter().filter(|result| **result == Err(ReadError::Overloaded)).count(), 2);
    assert_eq!(rig.get(1), Ok(Some("x".into())));
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let rig = Rig::new(tiny_options());
    for number in 0..60 {
        rig.put(number, &value(number)).unwrap();
    }
    let (snapshot, before) = (rig.store.snapshot(), rig.mirrored());
    for number in 0..120 {
        rig.put(number, b"new").unwrap();
    }
    for number in 0..30 {
        rig.erase(number).unwrap();
    }
    rig.flush();
    assert_eq!(rig.scan_in(&snapshot).unwrap(), before);
    assert_eq!(rig.scan(), rig.mirrored());
    let files = |rig: &Rig| rig.disk.list(&Path::new(DIR).join("tables")).unwrap().len();
    let pinned_files = files(&rig);
    drop(snapshot);
    assert_eq!(rig.jobs.waiting(Lane::Read), 1, "the snapshot is freed on a background lane");
    rig.jobs.run_all();
    assert!(files(&rig) < pinned_files, "files wait for the last reader");
    assert_eq!(files(&rig) as u64, rig.store.stats().tables_by_level.iter().sum::<u64>() + 1);
}

#[test]
fn dropped_job_abandons_tickets_and_unlocks_key() {
    let rig = Rig::new(StoreOptions { cache_bytes: 0, resident_bytes: 0, ..tiny_options() });
    rig.put(1, b"x").unwrap();
    rig.flush();
    let (get, update) = (
        rig.store.get(&key(1)),
        rig.store.update(&key(1), Durability::Group, |_| (Change::Erase, ())),
    );
    let queued = rig.store.update(&key(1), Durability::Group, |_| (Change::Erase, ()));
    rig.jobs.drop_all();
    assert_eq!(get.wait(), Err(ReadError::Abandoned));
    assert!(matches!(update.wait(), Err(WriteError::Abandoned)));
    assert!(matches!(queued.wait(), Err(WriteError::Abandoned)));
    assert_eq!(rig.store.stats().waiting_reads, 0);
    rig.put(1, b"y").unwrap();
}

#[test]
fn concurrent_updates_of_one_key_are_serialized() {
    let temp_dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        memtable_bytes: 20_000,
        cache_bytes: 0,
        ..StoreOptions::new(temp_dir.path().join("db"))
    };
    let threads = Arc::new(Threads::start(2).unwrap());
    let open = || {
        Store::open(
            options.clone(),
            Arc::new(RealDisk),
            threads.clone(),
            Arc::new(Mirror::default()),
        )
        .unwrap()
    };
    let store = open();
    std::thread::scope(|scope| {
        for writer in 0..64u8 {
            let store = &store;
            scope.spawn(move || {
                for round in 0..10u8 {
                    let applied = store.update(&key(1), Durability::Group, move |old| {
                        let mut all = old.unwrap_or_default().to_vec();
                        all.extend([writer, round]);
                        (Change::Put(all.clone().into()), all)
                    });
                    let applied = applied.wait().unwrap();
                    assert!(applied.out.ends_with(&[writer, round]));
                    applied.durable.wait().unwrap();
                    let other = key(u64::from(writer) + 2);
                    let put = store.update(&other, Durability::Group, |_| {
                        (Change::Put(vec![7; 300].into()), ())
                    });
                    put.wait().unwrap().durable.wait().unwrap();
                }
            });
        }
    });
    let check = |store: &Store| {
        let all = store.get(&key(1)).wait().unwrap().unwrap();
        let mut seen: Vec<_> = all.chunks(2).map(<[u8]>::to_vec).collect();
        seen.sort();
        seen.dedup();
        assert_eq!((all.len(), seen.len()), (1280, 640), "no update was lost or doubled");
    };
    check(&store);
    let stats = store.stats();
    assert!(stats.log_syncs < 1_280, "{} syncs for 1,280 writes", stats.log_syncs);
    store.close().wait().unwrap();
    drop(store);
    check(&open());
}

/// Loads more data than fits in memory, with real threads and files, and reads it back.
fn load(megabytes: u64, options: StoreOptions) -> StoreStats {
    let threads = Arc::new(Threads::start(2).unwrap());
    let open = || {
        let disk = Arc::new(RealDisk);
        Store::open(options.clone(), disk, threads.clone(), Arc::new(NoObserver)).unwrap()
    };
    let (store, count) = (open(), megabytes << 10);
    let content = |number: u64| Bytes::from(number.to_be_bytes().repeat(128));
    std::thread::scope(|scope| {
        for writer in 0..2 {
            let store = &store;
            scope.spawn(move || {
                let mut pending = std::collections::VecDeque::new();
                for number in (writer..count).step_by(2) {
                    let change = Change::Put(content(number));
                    pending
                        .push_back(store.update(&key(number), Durability::Group, |_| (change, ())));
                    if pending.len() == 32 {
                        let oldest = pending.pop_front().unwrap().wait().unwrap();
                        oldest.durable.wait().unwrap();
                    }
                }
                pending
                    .into_iter()
                    .for_each(|ticket| ticket.wait().unwrap().durable.wait().unwrap());
            });
        }
    });
    let read_back = |store: &Store| {
        for number in (0..count).step_by(7) {
            assert_eq!(store.get(&key(number)).wait().unwrap(), Some(content(number)), "{number}");
        }
    };
    read_back(&store);
    let stats = store.stats();
    store.close().wait().unwrap();
    drop(store);
    let store = open();
    assert_eq!(store.recovery().replayed_records, 0);
    read_back(&store);
    stats
}

#[test]
fn load_larger_than_memory_reads_back() {
    let temp_dir = tempfile::tempdir().unwrap();
    let megabytes = std::env::var("KVASIR_LOAD_MB").map_or(8, |mb| mb.parse().unwrap());
    let options = StoreOptions {
        memtable_bytes: 512 << 10,
        cache_bytes: 256 << 10,
        resident_bytes: 256 << 10,
        table_bytes: 512 << 10,
        level1_bytes: 2 << 20,
        ..StoreOptions::new(temp_dir.path().join("db"))
    };
    let stats = load(megabytes, options);
    assert!(stats.flushes >= megabytes && stats.compactions > 0, "{stats:?}");
    assert!(stats.memtable_bytes < 3 << 20 && stats.cache_bytes <= 256 << 10, "{stats:?}");
}

#[test]
fn erase_if_equal_is_conditional_and_durable() {
    let rig = Rig::new(tiny_options());
    let erase = |rig: &Rig, number, expected: &'static [u8]| {
        let expected = Bytes::from_static(expected);
        let applied = rig.store.erase_if_equal(&key(number), expected, Durability::Group);
        let applied = rig.run_until_ready(applied).unwrap();
        rig.run_until_ready(applied.durable).unwrap();
        applied.out
    };
    for (number, flushed) in [(1, false), (2, true)] {
        rig.put(number, b"old").unwrap();
        if flushed {
            rig.flush();
        }
        assert!(!erase(&rig, number, b"older"), "a longer value is not equal");
        assert!(!erase(&rig, number, b""), "an empty value is not equal");
        assert_eq!(rig.get(number).unwrap().as_deref(), Some(&b"old"[..]));
        assert!(erase(&rig, number, b"old"));
        assert_eq!(rig.get(number).unwrap(), None);
        assert!(!erase(&rig, number, b"old"), "it is gone");
        assert!(!erase(&rig, number, b""), "an absent key is not an empty value");
    }
    assert!(rig.mirrored().is_empty(), "the observer saw the erasures");
    // Queued behind a pending write of the same key, the erase compares against that write's value.
    let write = rig.store.update(&key(3), Durability::Group, |_| (Change::Put("new".into()), ()));
    let late = rig.store.erase_if_equal(&key(3), Bytes::from_static(b"new"), Durability::Group);
    rig.run_until_ready(write).unwrap();
    let late = rig.run_until_ready(late).unwrap();
    assert!(late.out);
    rig.run_until_ready(late.durable).unwrap();
    assert_eq!(rig.get(3).unwrap(), None);
    let reopened = Rig::open(rig.disk.crash(Crash::DropAll, 0), tiny_options()).unwrap();
    for number in 1..=3 {
        assert_eq!(reopened.get(number).unwrap(), None, "{number} came back");
    }
}

#[test]
fn short_cached_scan_completes_inline() {
    let rig = Rig::new(StoreOptions { cache_bytes: 0, resident_bytes: 0, ..tiny_options() });
    for number in 0..100 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    let (snapshot, from) = (rig.store.snapshot(), TableKey::first_of(0));
    let cold = rig.store.scan(&snapshot, &from, None, 20, 9_000);
    assert!(!cold.is_ready(), "the scan needs the disk");
    let expected = rig.run_until_ready(cold).unwrap();
    assert_eq!((expected.entries.len(), expected.next.is_some()), (20, true));
    rig.disk.set_warm_page_cache(true);
    let warm = rig.store.scan(&snapshot, &from, None, 20, 9_000);
    assert!(warm.is_ready());
    assert_eq!(warm.wait().unwrap(), expected);
    assert!(
        !rig.store.scan(&snapshot, &from, None, 1_000, 9_000).is_ready(),
        "too long to run inline"
    );
}

#[test]
fn amplification_matches_the_counters() {
    let rig = Rig::new(tiny_options());
    assert_eq!(rig.store.stats().space_amplification(), None);
    for number in (0..300).chain(0..100) {
        rig.put(number, &value(number)).unwrap();
    }
    rig.flush();
    let stats = rig.store.stats();
    let (levels, largest) = (stats.bytes_by_level.clone(), stats.bytes_by_level.iter().max());
    assert_eq!(levels.iter().sum::<u64>(), stats.table_bytes);
    assert_eq!(levels.len(), stats.tables_by_level.len());
    let space = stats.table_bytes as f64 / *largest.unwrap() as f64;
    assert_eq!(stats.space_amplification(), Some(space));
    let tables = stats.flush_bytes_written + stats.compaction_bytes_written;
    let write = stats.write_amplification().unwrap();
    assert!(write > 1.5 && (write - 1.0) * stats.log_bytes_written as f64 > tables as f64 * 0.99);
    assert_eq!(stats.compaction_debt_bytes, 0, "compaction has caught up");
}

#[test]
fn put_skips_lookup_unless_observer_needs_old_value() {
    for ignores_old_values in [false, true] {
        let mirror = Mirror { ignores_old_values, ..Mirror::default() };
        let rig = Rig::open_with(MemoryDisk::new(), tiny_options(), mirror).unwrap();
        for number in 0..50 {
            rig.put(number, b"old").unwrap();
        }
        rig.flush();
        let before = rig.store.stats().table_reads;
        for number in 0..50 {
            let put = rig.store.put(&key(number), Bytes::from_static(b"new"), Durability::Group);
            rig.run_until_ready(rig.run_until_ready(put).unwrap().durable).unwrap();
        }
        assert_eq!(rig.store.stats().table_reads - before, if ignores_old_values { 0 } else { 50 });
        for number in 0..50 {
            assert_eq!(rig.get(number).unwrap().as_deref(), Some(&b"new"[..]));
        }
        assert_eq!(rig.scan(), rig.mirrored());
        let large = rig.store.put(&key(1), Bytes::from(vec![0; 257 << 20]), Durability::Memory);
        assert!(matches!(rig.run_until_ready(large), Err(WriteError::TooLarge { .. })));
        assert_eq!(rig.get(1).unwrap().as_deref(), Some(&b"new"[..]));
    }
}

#[test]
fn put_queues_behind_pending_update_of_its_key() {
    let mirror = Mirror { ignores_old_values: true, ..Mirror::default() };
    let rig = Rig::open_with(
        MemoryDisk::new(),
        StoreOptions { cache_bytes: 0, ..tiny_options() },
        mirror,
    )
    .unwrap();
    rig.put(1, b"first").unwrap();
    rig.flush();
    rig.disk.set_warm_page_cache(false);
    let append = rig.store.update(&key(1), Durability::Memory, |old| {
        (Change::Put([old.unwrap(), b", second"].concat().into()), ())
    });
    let put = rig.store.put(&key(1), Bytes::from_static(b"third"), Durability::Memory);
    assert!(!append.is_ready() && !put.is_ready());
    rig.run_until_ready(append).unwrap();
    rig.run_until_ready(put).unwrap();
    assert_eq!(rig.get(1).unwrap().as_deref(), Some(&b"third"[..]));
}
