//! A store on a real directory with far more data than memory: reads stay cheap, memory bounded.

#![allow(clippy::disallowed_methods)]

use bytes::Bytes;
use kvasir_storage::{
    Change, Durability, NoObserver, RealDisk, Store, StoreOptions, TableKey, Threads,
};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 4000;
const KEYS: u64 = 25_000;
/// Set in the process that runs this test alone, so that its memory is that of the store.
const ALONE: &str = "KVASIR_TEST_ALONE";

fn key(i: u64) -> TableKey {
    TableKey::new(i.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"b", format!("key-{i}").as_bytes())
}

/// Returns an incompressible value, so that the data has its nominal size on disk.
fn value(i: u64, round: u64) -> Bytes {
    let mut state = (i + round).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = vec![0; VALUE_BYTES];
    for part in bytes.as_chunks_mut::<8>().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        part.copy_from_slice(&state.to_le_bytes());
    }
    bytes.into()
}

fn resident_bytes() -> Option<u64> {
    let pages = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(pages.split(' ').nth(1)?.parse::<u64>().ok()? * 4096)
}

fn load(store: &Store, keys: impl Iterator<Item = u64>, round: u64) {
    let mut last = None;
    for i in keys {
        let put = value(i, round);
        let applied = store.update(&key(i), Durability::Periodic, |_| (Change::Put(put), ()));
        last = Some(applied.wait().unwrap().durable);
    }
    last.unwrap().wait().unwrap();
}

#[test]
fn large_store_keeps_reads_cheap_and_memory_bounded() {
    if std::env::var_os(ALONE).is_some() {
        return fill_and_measure();
    }
    let mut this_test = Command::new(std::env::current_exe().unwrap());
    let output =
        this_test.args(["larger_than_memory::", "--nocapture"]).env(ALONE, "1").output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{said}");
    assert!(output.status.success() && said.contains("MB live"));
}

fn fill_and_measure() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = StoreOptions::new(dir.path().join("data"));
    options.memtable_bytes = 4 << 20;
    options.cache_bytes = 8 << 20;
    options.table_bytes = 8 << 20;
    options.level1_bytes = 16 << 20;
    let threads = Arc::new(Threads::start(2).unwrap());
    let disk = Arc::new(RealDisk);
    let store =
        Store::open(options.clone(), disk.clone(), threads.clone(), Arc::new(NoObserver)).unwrap();
    load(&store, 0..KEYS, 0);
    // Overwrite a quarter of the keys, so that compactions have versions to drop.
    load(&store, (0..KEYS).step_by(4), 1);
    store.flush().wait().unwrap();

    let expected = |i: u64| value(i, u64::from(i.is_multiple_of(4)));
    for i in (0..KEYS).chain((0..KEYS).step_by(3)) {
        assert!(store.get(&key(i)).wait().unwrap() == Some(expected(i)), "key {i}");
    }
    // A running compaction would change the tables whose reads are counted below.
    let deadline = Instant::now() + Duration::from_secs(300);
    while store.stats().compaction_debt_bytes > 0 {
        assert!(Instant::now() < deadline, "compactions did not finish: {:?}", store.stats());
        std::thread::sleep(Duration::from_millis(20));
    }
    let before = store.stats();
    assert!(before.cache_bytes <= 8 << 20, "{}", before.cache_bytes);

    let missing = 20_000;
    for i in KEYS..KEYS + missing {
        assert_eq!(store.get(&key(i)).wait().unwrap(), None);
    }
    let after = store.stats();
    let reads = after.table_reads - before.table_reads;
    assert!(reads * 100 <= missing, "{reads} table reads for {missing} missing keys");

    let cold = key(77);
    // A full cache admits a block on its second miss.
    store.get(&cold).wait().unwrap();
    store.get(&cold).wait().unwrap();
    let blocks_read = store.stats().blocks_read;
    store.get(&cold).wait().unwrap();
    assert_eq!(store.stats().blocks_read, blocks_read, "the third read of a key reads no block");

    let stats = store.stats();
    let live = KEYS * VALUE_BYTES as u64;
    println!(
        "{} MB live, {} MB in tables {:?}, write amplification {:.2}, {} compactions, resident {:?} MB, \
         {reads} table reads for {missing} missing keys",
        live >> 20,
        stats.table_bytes >> 20,
        stats.tables_by_level,
        (stats.flush_bytes_written + stats.compaction_bytes_written) as f64 / (live as f64 * 1.25),
        stats.compactions,
        resident_bytes().map(|bytes| bytes >> 20),
    );
    // The configured memory, plus slack for the program, the threads and the allocator.
    let bound = options.memory_bytes(2) + (40 << 20);
    assert!(
        resident_bytes().is_none_or(|bytes| bytes < bound),
        "{:?} of {bound}",
        resident_bytes()
    );
    assert!(stats.cache_bytes <= options.cache_bytes as u64);
    assert!(stats.resident_bytes <= options.resident_bytes as u64);
    let (write, space) =
        (stats.write_amplification().unwrap(), stats.space_amplification().unwrap());
    println!("write amplification {write:.2} of what the log took, space amplification {space:.2}");
    assert!((2.0..10.0).contains(&write) && (1.0..1.6).contains(&space), "{write} {space}");
    assert_eq!((stats.background_errors, store.failed()), (0, None));
    store.close().wait().unwrap();
    drop(store);

    let store = Store::open(options, disk, threads, Arc::new(NoObserver)).unwrap();
    assert_eq!(store.recovery().replayed_records, 0);
    for i in (0..KEYS).step_by(101) {
        assert!(store.get(&key(i)).wait().unwrap() == Some(expected(i)), "key {i} after reopening");
    }
    store.close().wait().unwrap();
}
