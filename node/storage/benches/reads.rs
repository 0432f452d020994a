//! Benchmarks the read path through [`Store`]: hits, misses, scans and reopening.
//!
//! `cargo bench -p kvasir-storage --bench reads -- [--keys N] [--value BYTES] [--cache MIB]
//! [--seconds S] [--row NAME] [--lz4] [--dir DIR] [--leave]`
//!
//! Loads and compacts one store in a temporary directory, then runs each workload for a few
//! seconds. Prints operations per second, CPU time and latency percentiles. Use it for profiling
//! and before-and-after comparisons; `tests/bench` compares with other engines.

// benchmarks may panic and read the clock
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use bytes::Bytes;
use kvasir_storage::{
    Change, Compression, Durability, NoObserver, RealDisk, Store, StoreOptions, TableKey, Threads,
};
use std::sync::Arc;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

struct Arguments {
    keys: u64,
    value_bytes: usize,
    cache_mib: usize,
    seconds: f64,
    row: Option<String>,
    dir: Option<String>,
    lz4: bool,
    leave: bool,
}

/// An empty histogram of nanoseconds.
fn latencies() -> hdrhistogram::Histogram<u64> {
    hdrhistogram::Histogram::new_with_max(u64::MAX, 2).expect("valid bounds")
}

struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn unit(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// Ranks by Zipf's law with exponent 0.99 (Gray et al. 1994), scattered over the keys.
struct Zipf {
    keys: f64,
    zeta: f64,
    eta: f64,
    alpha: f64,
}

const THETA: f64 = 0.99;

impl Zipf {
    fn new(keys: u64) -> Self {
        let zeta: f64 = (1..=keys).map(|rank| 1.0 / (rank as f64).powf(THETA)).sum();
        let two = 1.0 + 0.5f64.powf(THETA);
        let eta = (1.0 - (2.0 / keys as f64).powf(1.0 - THETA)) / (1.0 - two / zeta);
        Zipf { keys: keys as f64, zeta, eta, alpha: 1.0 / (1.0 - THETA) }
    }

    fn pick(&self, rng: &mut Rng) -> u64 {
        let (u, keys) = (rng.unit(), self.keys as u64);
        let uz = u * self.zeta;
        let rank = match uz {
            _ if uz < 1.0 => 0,
            _ if uz < 1.0 + 0.5f64.powf(THETA) => 1,
            _ => (self.keys * (self.eta * u - self.eta + 1.0).powf(self.alpha)) as u64,
        };
        xxh3_64(&rank.to_le_bytes()) % keys
    }
}

fn key(id: u64) -> TableKey {
    let name = format!("{id:016x}");
    TableKey::new(xxh3_64(name.as_bytes()), b"b", name.as_bytes())
}

/// Returns a value that is half compressible.
fn value(id: u64, bytes: usize) -> Bytes {
    let mut rng = Rng(id.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut out = vec![b'v'; bytes];
    for chunk in out[..bytes / 2].chunks_mut(8) {
        let word = rng.next().to_le_bytes();
        chunk.copy_from_slice(&word[..chunk.len()]);
    }
    out.into()
}

fn open(args: &Arguments, dir: &std::path::Path) -> Arc<Store> {
    let mut options = StoreOptions::new(dir.join("data"));
    options.cache_bytes = args.cache_mib << 20;
    options.compression = if args.lz4 { Compression::Lz4 } else { Compression::None };
    let threads = Arc::new(Threads::start(2).unwrap());
    Store::open(options, Arc::new(RealDisk), threads, Arc::new(NoObserver)).unwrap()
}

fn load(store: &Store, args: &Arguments) {
    let start = Instant::now();
    for id in 0..args.keys {
        let put = value(id, args.value_bytes);
        let applied = store.update(&key(id), Durability::Memory, |_| (Change::Put(put), ()));
        drop(applied.wait().unwrap());
        if id % 10_000 == 0 {
            store.tick(start.elapsed().as_millis() as u64);
        }
    }
    let loaded = start.elapsed();
    store.flush().wait().unwrap();
    let mut last = (0, Instant::now());
    while last.1.elapsed() < Duration::from_millis(700) {
        store.tick(start.elapsed().as_millis() as u64);
        let compactions = store.stats().compactions;
        if compactions != last.0 {
            last = (compactions, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let stats = store.stats();
    let raw = args.keys * (args.value_bytes as u64 + 26);
    println!(
        "load {:.0} k/s, merged after {:.1} s, {} MiB of {} MiB raw in tables {:?}, write amplification {:.2}, resident {} KiB",
        args.keys as f64 / loaded.as_secs_f64() / 1e3,
        start.elapsed().as_secs_f64(),
        stats.table_bytes >> 20,
        raw >> 20,
        stats.tables_by_level,
        (stats.flush_bytes_written + stats.compaction_bytes_written) as f64 / raw as f64,
        stats.resident_bytes >> 10,
    );
}

/// Returns this thread's CPU time in nanoseconds, which excludes other load on the machine.
fn thread_cpu_nanos() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0)
}

/// Runs `operation` repeatedly on `threads` threads for the configured time, and prints a row.
fn row(args: &Arguments, name: &str, threads: u64, operation: impl Fn(&mut Rng) + Sync) {
    if args.row.as_ref().is_some_and(|row| !name.starts_with(row.as_str())) {
        return;
    }
    let start = Instant::now();
    let deadline = start + Duration::from_secs_f64(args.seconds);
    let work = |thread: u64| {
        let (mut rng, mut histogram) = (Rng(0x1234_5678 + thread * 77), latencies());
        let start = thread_cpu_nanos();
        loop {
            let before = Instant::now();
            if before >= deadline {
                return (histogram, thread_cpu_nanos() - start);
            }
            operation(&mut rng);
            histogram.saturating_record(before.elapsed().as_nanos() as u64);
        }
    };
    let (mut all, mut cpu_nanos) = (latencies(), 0);
    std::thread::scope(|scope| {
        let running: Vec<_> =
            (0..threads).map(|thread| scope.spawn(move || work(thread))).collect();
        for histogram in running {
            let (histogram, busy) = histogram.join().unwrap();
            cpu_nanos += busy;
            all += histogram;
        }
    });
    let count = all.len() as f64;
    println!(
        "{name:20} {threads} threads {:9.0} ops/s  cpu {:6.0} ns  p50 {:7} ns  p99 {:7} ns  p999 {:7} ns",
        count / start.elapsed().as_secs_f64(),
        cpu_nanos as f64 / count,
        all.value_at_quantile(0.5),
        all.value_at_quantile(0.99),
        all.value_at_quantile(0.999)
    );
}

fn scan(store: &Store, args: &Arguments) {
    if args.row.as_ref().is_some_and(|row| row != "scan") {
        return;
    }
    let (start, snapshot) = (Instant::now(), store.snapshot());
    let (mut entries, mut bytes, mut next) = (0u64, 0, Some(TableKey::first_of(0)));
    while let Some(from) = next {
        let chunk = store.scan(&snapshot, &from, None, 10_000, 1 << 20).wait().unwrap();
        entries += chunk.entries.len() as u64;
        bytes += chunk.entries.iter().map(|(_, value)| value.len()).sum::<usize>();
        next = chunk.next;
    }
    assert_eq!(entries, args.keys);
    let rate = entries as f64 / start.elapsed().as_secs_f64();
    println!("scan {rate:.0} entries/s ({} MiB of values)", bytes >> 20);
}

fn run_workloads(store: &Store, args: &Arguments) {
    let zipf = Zipf::new(args.keys);
    let get = |id: u64| store.get(&key(id)).wait().unwrap();
    let hit = |id: u64| assert!(get(id).is_some_and(|value| value.len() == args.value_bytes));
    for threads in [1, 2] {
        row(args, "hit-uniform", threads, |rng| hit(rng.next() % args.keys));
        row(args, "hit-zipf", threads, |rng| hit(zipf.pick(rng)));
        row(args, "miss", threads, |rng| {
            assert!(get(args.keys + rng.next() % args.keys).is_none());
        });
    }
    row(args, "scan-100", 1, |rng| {
        let snapshot = store.snapshot();
        let from = TableKey::first_of(rng.next() & (u64::MAX >> 1));
        let chunk = store.scan(&snapshot, &from, None, 100, 1 << 20).wait().unwrap();
        assert!(chunk.entries.len() == 100);
    });
    row(args, "key-and-clock-alone", 1, |rng| {
        std::hint::black_box(key(rng.next() % args.keys));
    });
    scan(store, args);
    let stats = store.stats();
    println!(
        "cache {} hits {} misses, {} blocks read, {} pool reads, {} filter negatives, {} false positives",
        stats.cache_hits,
        stats.cache_misses,
        stats.blocks_read,
        stats.pool_reads,
        stats.filter_negatives,
        stats.filter_false_positives
    );
}

/// Overwrites some keys and exits without closing the store, so that the next run in this directory
/// replays the log.
fn leave(store: &Store, args: &Arguments) -> ! {
    let mut last = None;
    for id in (0..args.keys).step_by(3) {
        let put = value(id + 1, args.value_bytes);
        let applied = store.update(&key(id), Durability::Periodic, |_| (Change::Put(put), ()));
        last = Some(applied.wait().unwrap().durable);
    }
    last.unwrap().wait().unwrap();
    println!("left with {} MiB of log", store.stats().log_bytes >> 20);
    std::process::exit(0)
}

fn parse_arguments() -> Arguments {
    let mut args = Arguments {
        keys: 1_000_000,
        value_bytes: 200,
        cache_mib: 64,
        seconds: 3.0,
        row: None,
        dir: None,
        lz4: false,
        leave: false,
    };
    let mut argv = std::env::args().skip(1);
    while let Some(arg) = argv.next() {
        let mut next_value = || argv.next().unwrap();
        match arg.as_str() {
            "--keys" => args.keys = next_value().parse().unwrap(),
            "--value" => args.value_bytes = next_value().parse().unwrap(),
            "--cache" => args.cache_mib = next_value().parse().unwrap(),
            "--seconds" => args.seconds = next_value().parse().unwrap(),
            "--row" => args.row = Some(next_value()),
            "--dir" => args.dir = Some(next_value()),
            "--leave" => args.leave = true,
            "--lz4" => args.lz4 = true,
            "--bench" => {}
            other => panic!("unknown argument {other}"),
        }
    }
    args
}

fn main() {
    let args = parse_arguments();
    let home = tempfile::tempdir().unwrap();
    let dir = args.dir.as_ref().map_or(home.path().into(), std::path::PathBuf::from);
    let fresh = !dir.join("data").exists();
    let start = Instant::now();
    let store = open(&args, &dir);
    println!("open {:.1} ms", start.elapsed().as_secs_f64() * 1e3);
    if fresh {
        load(&store, &args);
    }
    if args.leave {
        leave(&store, &args);
    }
    run_workloads(&store, &args);
    store.close().wait().unwrap();
    drop(store);
    let start = Instant::now();
    let store = open(&args, &dir);
    println!("reopen {:.1} ms", start.elapsed().as_secs_f64() * 1e3);
    store.close().wait().unwrap();
}
