//! Several threads share one on-disk store during constant flushes and compactions. Each thread
//! owns some keys, and must always read its latest write.

use bytes::Bytes;
use kvasir_storage::{
    Change, Durability, NoObserver, OpenError, RealDisk, Store, StoreOptions, TableKey, Threads,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const WRITERS: u64 = 4;
const KEYS: u64 = 400;

struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }
}

fn key(writer: u64, i: u64) -> TableKey {
    let number = i * WRITERS + writer;
    TableKey::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"b", &number.to_be_bytes())
}

fn options(dir: &std::path::Path) -> StoreOptions {
    let mut options = StoreOptions::new(dir.join("data"));
    options.memtable_bytes = 64 << 10;
    options.log_segment_bytes = 128 << 10;
    options.cache_bytes = 256 << 10;
    options.resident_bytes = 8 << 10;
    options.table_bytes = 32 << 10;
    options.level1_bytes = 64 << 10;
    options
}

/// Writes and reads one writer's keys until `stop` is set. Returns their expected values.
fn run_writer(store: &Store, writer: u64, stop: &AtomicBool) -> BTreeMap<u64, Option<Bytes>> {
    let (mut model, mut rng) = (BTreeMap::new(), Rng(77 + writer));
    let (mut operations, mut last) = (0u64, None);
    while last.is_none() || !stop.load(Ordering::Relaxed) {
        operations += 1;
        let i = rng.below(KEYS);
        let stored: Option<Bytes> = model.get(&i).cloned().flatten();
        if rng.below(3) == 0 {
            let found = store.get(&key(writer, i)).wait().unwrap();
            assert!(found == stored, "operation {operations} of {writer} on {i}");
            continue;
        }
        let value = (rng.below(5) > 0).then(|| {
            let mut bytes = vec![operations as u8; rng.below(900) as usize + 8];
            bytes[..8].copy_from_slice(&operations.to_le_bytes());
            Bytes::from(bytes)
        });
        let change = value.clone().map_or(Change::Erase, Change::Put);
        let applied = store.update(&key(writer, i), Durability::Periodic, move |old| {
            (change, old.map(Bytes::copy_from_slice))
        });
        let applied = applied.wait().unwrap();
        assert!(applied.out == stored, "operation {operations} of {writer} on {i}");
        last = Some(applied.durable);
        model.insert(i, value);
    }
    // Waiting for the last write makes it and all earlier writes durable.
    last.unwrap().wait().unwrap();
    model
}

fn scan_all(store: &Store) -> BTreeMap<TableKey, Bytes> {
    let snapshot = store.snapshot();
    let (mut all, mut next) = (BTreeMap::new(), Some(TableKey::first_of(0)));
    while let Some(from) = next {
        let chunk = store.scan(&snapshot, &from, None, 50, 20_000).wait().unwrap();
        all.extend(chunk.entries);
        next = chunk.next;
    }
    all
}

#[test]
fn concurrent_writers_read_their_own_writes() {
    let dir = tempfile::tempdir().unwrap();
    let threads = Arc::new(Threads::start(2).unwrap());
    let open = || {
        // A dropped store keeps its directory locked until its last background job ends.
        for _ in 0..2_400 {
            let (options, disk) = (options(dir.path()), Arc::new(RealDisk));
            match Store::open(options, disk, threads.clone(), Arc::new(NoObserver)) {
                Err(OpenError::Locked(_)) => std::thread::sleep(Duration::from_millis(50)),
                opened => return opened.unwrap(),
            }
        }
        panic!("the directory stays locked");
    };
    let store = open();
    let (started, stop) = (Instant::now(), &AtomicBool::new(false));
    // A slow machine needs longer to get through enough flushes and compactions.
    let is_done = || {
        let (stats, seconds) = (store.stats(), started.elapsed().as_secs());
        (seconds >= 4 && stats.flushes > 5 && stats.compactions > 1) || seconds >= 240
    };
    let models: Vec<_> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                scope.spawn({
                    let store = &store;
                    move || run_writer(store, writer, stop)
                })
            })
            .collect();
        let scanner = scope.spawn(|| {
            let mut ticks = 0;
            while !is_done() {
                ticks += 200;
                store.tick(ticks);
                // Concurrent scans must succeed and not affect the writers.
                let _ = scan_all(&store);
            }
        });
        let scanned = scanner.join();
        stop.store(true, Ordering::Relaxed);
        scanned.unwrap();
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    let mut expected = BTreeMap::new();
    for (writer, model) in models.iter().enumerate() {
        for (i, value) in model {
            value.clone().map(|value| expected.insert(key(writer as u64, *i), value));
        }
    }
    assert!(scan_all(&store) == expected);
    let stats = store.stats();
    println!(
        "{} flushes, {} compactions, {} stalls, tables {:?}",
        stats.flushes, stats.compactions, stats.stalls, stats.tables_by_level
    );
    assert!(stats.flushes > 5 && stats.compactions > 1);
    assert_eq!((store.failed(), stats.background_errors), (None, 0));
    // Drop without closing, as if the process were killed. Unflushed writes are only in the log.
    drop(store);
    assert_store_reopens(&open, &expected);
}

fn assert_store_reopens(open: &dyn Fn() -> Arc<Store>, expected: &BTreeMap<TableKey, Bytes>) {
    let store = open();
    assert!(scan_all(&store) == *expected);
    store.close().wait().unwrap();
    drop(store);
    let store = open();
    assert_eq!(store.recovery().replayed_records, 0);
    assert!(scan_all(&store) == *expected);
}
