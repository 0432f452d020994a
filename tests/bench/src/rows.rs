//! The storage benchmark's workloads, each one row of the result table. One engine runs them in
//! order in one process.
//!
//! Reads run after a flush, once background work has ended, so they measure SSTables. Each row
//! starts with a warm page cache, because the files were just written. The engine's own cache holds
//! whatever the previous rows left in it.

use crate::data::{KEY_BYTES, KeyDistribution, Rng, Values, Zipf, key};
use crate::engine::{self, Ack, Engine, Settings};
use crate::journal::JournalLine;
use crate::measure::{self, Latencies};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The size and settings of a data set.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// The name of the data set, which prefixes each row's name.
    pub name: &'static str,
    pub keys: u64,
    pub value_bytes: usize,
    /// The number of operations in the "get hit" rows and most update rows. The single-threaded
    /// overwrite instead does one operation per key.
    pub operations: u64,
    /// The number of entries that the reopen row leaves in the log when it kills the process.
    pub unflushed: u64,
    /// The longest that a row of lookups or durable puts may take.
    pub seconds: u64,
    pub rows: RowSelection,
    pub settings: Settings,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowSelection {
    All,
    /// The rows that matter for data larger than the cache.
    LargerThanCache,
    /// One load and a few reads, to measure the effect of compression.
    Few,
}

/// The name prefix of the rows whose puts are synced.
pub const DURABLE: &str = "durable put";

#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub row: String,
    /// Operations per second. In the reopen row, each reopen is one operation.
    pub rate: f64,
    /// Latencies in microseconds at 50, 99 and 99.9 %.
    pub micros: [f64; 3],
    /// Largest resident size during the row.
    pub resident: u64,
    /// Bytes of the store's files after the row.
    pub disk: u64,
    /// Bytes written per byte put, including background work: first by write calls, then to disk
    /// (see [`measure::bytes_written`]). 0 if there were no puts.
    pub amplification: [f64; 2],
    pub puts: u64,
    /// CPU microseconds of the whole process per operation. This stays comparable when other work
    /// keeps the machine busy.
    pub cpu: f64,
}

impl JournalLine for Outcome {
    fn line(&self) -> String {
        let [a, b, c] = self.micros;
        let (rate, resident, disk, cpu) = (self.rate, self.resident, self.disk, self.cpu);
        let (row, [written, to_disk], puts) = (&self.row, self.amplification, self.puts);
        format!(
            "{row}\t{rate}\t{a}\t{b}\t{c}\t{resident}\t{disk}\t{written}\t{cpu}\t{to_disk}\t{puts}"
        )
    }

    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split('\t').collect();
        let number = |at: usize| fields.get(at)?.parse::<f64>().ok();
        Some(Self {
            row: (*fields.first()?).to_string(),
            rate: number(1)?,
            micros: [number(2)?, number(3)?, number(4)?],
            resident: number(5)? as u64,
            disk: number(6)? as u64,
            amplification: [number(7)?, number(9)?],
            puts: number(10)? as u64,
            cpu: number(8)?,
        })
    }

    fn row(&self) -> &str {
        &self.row
    }
}

/// One run of a data set's rows against one engine.
struct EngineBenchmark<'a> {
    engine: &'a str,
    scale: Scale,
    dir: PathBuf,
    row_filter: &'a str,
    seed: u64,
    report: &'a mut dyn FnMut(Outcome),
}

/// Runs every row whose name contains `row_filter`. Setup that rows depend on always runs.
pub fn run(
    engine: &str,
    scale: Scale,
    dir: &Path,
    row_filter: &str,
    seed: u64,
    report: &mut dyn FnMut(Outcome),
) {
    let mut benchmark =
        EngineBenchmark { engine, scale, dir: dir.to_path_buf(), row_filter, seed, report };
    benchmark.run_all();
}

/// One operation of a row. Returns whether it was a put, which counts for write amplification.
type Operation<'a> = dyn Fn(&mut Rng, u64, &mut [u8]) -> bool + Sync + 'a;

/// A row's timings, without the results that are only known after background work has finished.
struct Timing {
    latencies: Latencies,
    elapsed: Duration,
    cpu: Duration,
    puts: u64,
}

impl EngineBenchmark<'_> {
    fn run_all(&mut self) {
        let store = self.open("main", self.scale.settings);
        self.load(&*store, "load, 1 thread", 1);
        self.reads(&*store);
        if self.scale.rows != RowSelection::Few {
            self.updates(&*store);
        }
        store.close();
        if self.scale.rows == RowSelection::All {
            self.reopen();
            self.remove("main");
            self.load_fresh_store("load, 2 threads", self.scale.settings, 2);
            let buffered = Settings { buffered: true, ..self.scale.settings };
            self.load_fresh_store("load into the process's buffer, 1 thread", buffered, 1);
            self.durable();
        }
        self.remove("main");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn open(&self, name: &str, settings: Settings) -> Box<dyn Engine> {
        let path = self.path(name);
        std::fs::create_dir_all(&path).expect("the directory of the run can be made");
        engine::open(self.engine, &path, settings)
    }

    fn remove(&self, name: &str) {
        // It may be gone already.
        let _ = std::fs::remove_dir_all(self.path(name));
    }

    fn is_selected(&self, row: &str) -> bool {
        self.full_name(row).contains(self.row_filter)
    }

    fn full_name(&self, row: &str) -> String {
        format!("{}: {row}", self.scale.name)
    }

    fn row(
        &mut self,
        row: &str,
        store: &dyn Engine,
        threads: u64,
        count: u64,
        limit: Duration,
        operation: &Operation<'_>,
    ) {
        if !self.is_selected(row) {
            return;
        }
        measure::reset_peak();
        let before = measure::bytes_written();
        let bytes = self.scale.value_bytes;
        let timed = timed(threads, count, limit, self.seed, bytes, operation);
        let mut resident = measure::peak_resident();
        let mut amplification = [0.0; 2];
        if timed.puts > 0 {
            store.flush();
            if !measure::wait_until_idle() {
                eprintln!("{}: still at work after two minutes: {row}", self.engine);
            }
            resident = resident.max(measure::peak_resident());
            let put_bytes = timed.puts * (KEY_BYTES + bytes) as u64;
            let after = measure::bytes_written();
            amplification =
                [0, 1].map(|count| (after[count] - before[count]) as f64 / put_bytes as f64);
        }
        self.report_row(row, "main", &timed, resident, amplification);
    }

    fn report_row(
        &mut self,
        row: &str,
        dir: &str,
        timed: &Timing,
        resident: u64,
        amplification: [f64; 2],
    ) {
        let at = |quantile| timed.latencies.at(quantile);
        let (row, operations) = (self.full_name(row), timed.latencies.total() as f64);
        let disk = measure::disk_bytes(&self.path(dir));
        (self.report)(Outcome {
            row,
            rate: operations / timed.elapsed.as_secs_f64(),
            micros: [at(0.5), at(0.99), at(0.999)],
            resident,
            disk,
            amplification,
            puts: timed.puts,
            cpu: timed.cpu.as_secs_f64() * 1e6 / operations,
        });
    }

    /// Fills the store in random order, even if this row is not selected.
    fn load(&mut self, store: &dyn Engine, row: &str, threads: u64) {
        let (scale, values) = (self.scale, Values::new(self.scale.value_bytes));
        let ack = if scale.settings.buffered { Ack::Buffered } else { Ack::Written };
        self.fill_store(store, row, threads, &values, ack);
    }

    fn fill_store(
        &mut self,
        store: &dyn Engine,
        row: &str,
        threads: u64,
        values: &Values,
        ack: Ack,
    ) {
        let put = |_: &mut Rng, number: u64, value: &mut [u8]| {
            values.fill(number, value);
            store.put(&key(number), value, ack);
            true
        };
        let (keys, no_limit) = (self.scale.keys, Duration::from_secs(3_600));
        if self.is_selected(row) {
            self.row(row, store, threads, keys, no_limit, &put);
        } else {
            timed(threads, keys, no_limit, self.seed, values.bytes(), &put);
            store.flush();
            measure::wait_until_idle();
        }
    }

    fn reads(&mut self, store: &dyn Engine) {
        let (scale, values) = (self.scale, Values::new(self.scale.value_bytes));
        let (keys, limit) = (scale.keys, Duration::from_secs(scale.seconds));
        let distributions = [
            ("uniform", KeyDistribution::Uniform),
            ("zipfian", KeyDistribution::Zipf(Zipf::new(keys))),
        ];
        let threads: &[u64] = if scale.rows == RowSelection::Few { &[1] } else { &[1, 2] };
        for (threads, (name, distribution)) in
            threads.iter().flat_map(|t| distributions.map(|s| (*t, s)))
        {
            let plural = if threads == 1 { "" } else { "s" };
            let hit = |rng: &mut Rng, _: u64, _: &mut [u8]| {
                let number = distribution.next(rng, keys);
                let mut is_correct = false;
                let found = store
                    .get(&key(number), &mut |value| is_correct = values.is_value_of(number, value));
                assert!(found && is_correct, "key {number} is stored and something else was found");
                false
            };
            let row = format!("get hit, {name}, {threads} thread{plural}");
            self.row(&row, store, threads, scale.operations, limit, &hit);
            let miss = |rng: &mut Rng, _: u64, _: &mut [u8]| {
                let number = keys + distribution.next(rng, keys);
                assert!(!store.get(&key(number), &mut |_| ()), "key {number} was never stored");
                false
            };
            let row = format!("get miss, {name}, {threads} thread{plural}");
            // A million misses take only half a second, which one hiccup of the machine would
            // dominate. This row therefore runs until the time limit.
            self.row(&row, store, threads, u64::MAX, limit, &miss);
        }
        let short_scan = |rng: &mut Rng, _: u64, _: &mut [u8]| {
            let from = key(rng.below(keys));
            std::hint::black_box(store.scan(&from, 100));
            false
        };
        self.row(
            "scan of 100 entries, 1 thread",
            store,
            1,
            scale.operations / 50,
            limit,
            &short_scan,
        );
        let full_scan = |_: &mut Rng, _: u64, _: &mut [u8]| {
            assert_eq!(store.scan(&[0; KEY_BYTES], usize::MAX), keys as usize);
            false
        };
        self.row("scan of everything, 1 thread", store, 1, 3, limit, &full_scan);
    }

    fn updates(&mut self, store: &dyn Engine) {
        let (scale, values) = (self.scale, Values::new(self.scale.value_bytes));
        let (keys, limit) = (scale.keys, Duration::from_secs(scale.seconds * 3));
        let overwrite = |rng: &mut Rng, _: u64, value: &mut [u8]| {
            let number = rng.below(keys);
            values.fill(number, value);
            store.put(&key(number), value, Ack::Written);
            true
        };
        let replace = |rng: &mut Rng, _: u64, value: &mut [u8]| {
            let number = rng.below(keys);
            values.fill(number, value);
            let old = store.replace(&key(number), value, Ack::Written);
            assert_eq!(old, Some(number), "key {number} is stored and something else was found");
            true
        };
        let mix = |rng: &mut Rng, turn: u64, value: &mut [u8]| {
            if rng.next() & 1 == 0 {
                return overwrite(rng, turn, value);
            }
            let number = rng.below(keys);
            assert!(store.get(&key(number), &mut |_| ()), "key {number} is stored");
            false
        };
        for (threads, name) in [(1, "1 thread"), (2, "2 threads")] {
            // Write amplification from compaction shows only once as much data has been put as the
            // store holds.
            let (count, limit) = match threads {
                1 => (keys, 4 * limit),
                _ => (scale.operations, limit),
            };
            let row = format!("overwrite, {name}");
            self.row(&row, store, threads, count, limit, &overwrite);
            let row = format!("read and overwrite, {name}");
            self.row(&row, store, threads, scale.operations, limit, &replace);
            let row = format!("50/50 mix, {name}");
            self.row(&row, store, threads, scale.operations, limit, &mix);
        }
    }

    fn load_fresh_store(&mut self, row: &str, settings: Settings, threads: u64) {
        if !self.is_selected(row) {
            return;
        }
        let values = Values::new(self.scale.value_bytes);
        let ack = if settings.buffered { Ack::Buffered } else { Ack::Written };
        let store = self.open("main", settings);
        self.fill_store(&*store, row, threads, &values, ack);
        store.close();
        self.remove("main");
    }

    /// Runs the rows whose puts are synced before they are acknowledged.
    fn durable(&mut self) {
        let values = Values::new(self.scale.value_bytes);
        for (writers, name) in [(1, "1 writer"), (4, "4 writers"), (16, "16 writers")] {
            let row = format!("{DURABLE}, {name}");
            if !self.is_selected(&row) {
                continue;
            }
            let store = self.open("main", self.scale.settings);
            let put = |_: &mut Rng, number: u64, value: &mut [u8]| {
                values.fill(number, value);
                store.put(&key(number), value, Ack::Synced);
                true
            };
            let limit = Duration::from_secs(self.scale.seconds);
            self.row(&row, &*store, writers, self.scale.keys, limit, &put);
            store.close();
            self.remove("main");
        }
    }

    /// Measures the time to open the store and read once, after a child process wrote to it and was
    /// killed.
    fn reopen(&mut self) {
        let row = "reopen after a kill";
        if !self.is_selected(row) {
            return;
        }
        let mut latencies = Latencies::default();
        let (mut elapsed, mut cpu) = (Duration::ZERO, Duration::ZERO);
        measure::reset_peak();
        for _ in 0..3 {
            self.fill_and_kill_child();
            let (started, cpu_before) = (Instant::now(), measure::cpu());
            let store = self.open("main", self.scale.settings);
            let last = self.scale.keys + self.scale.unflushed - 1;
            assert!(store.get(&key(last), &mut |_| ()), "writes before the kill survive");
            elapsed += started.elapsed();
            cpu += measure::cpu() - cpu_before;
            latencies.add(started.elapsed());
            store.flush();
            measure::wait_until_idle();
            store.close();
        }
        let timed = Timing { latencies, elapsed, cpu, puts: 0 };
        self.report_row(row, "main", &timed, measure::peak_resident(), [0.0; 2]);
    }

    fn fill_and_kill_child(&self) {
        let program = std::env::current_exe().expect("this program has a path");
        let mut child = Command::new(program)
            .args(["--fill", self.engine, "--set", self.scale.name, "--dir"])
            .arg(self.path("main"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program starts again");
        let mut line = String::new();
        let out = child.stdout.take().expect("its output is piped");
        let read = std::io::BufRead::read_line(&mut std::io::BufReader::new(out), &mut line);
        assert!(read.is_ok() && line.trim() == "filled", "the child printed {line:?}");
        child.kill().expect("the child can be killed");
        child.wait().expect("the child ends");
    }
}

/// Runs in the child: puts entries that stay in the log, prints `filled` and waits to be killed.
pub fn fill(engine: &str, scale: Scale, dir: &Path) -> ! {
    let (store, values) =
        (engine::open(engine, dir, scale.settings), Values::new(scale.value_bytes));
    let mut value = vec![0; scale.value_bytes];
    for number in scale.keys..scale.keys + scale.unflushed {
        values.fill(number, &mut value);
        store.put(&key(number), &value, Ack::Written);
    }
    println!("filled");
    loop {
        std::thread::park();
    }
}

/// Runs and times `count` operations, spread over `threads` threads. Stops early after `limit`.
fn timed(
    threads: u64,
    count: u64,
    limit: Duration,
    seed: u64,
    value_bytes: usize,
    operation: &Operation<'_>,
) -> Timing {
    let (started, cpu_before) = (Instant::now(), measure::cpu());
    let work = |thread: u64| {
        let mut rng = Rng::new(seed.wrapping_mul(1_000) + thread);
        let (mut latencies, mut puts) = (Latencies::default(), 0);
        let mut value = vec![0; value_bytes];
        let mut before = Instant::now();
        // Threads take key numbers round-robin, so that no two write the same key during a load.
        let mut number = thread;
        while number < count {
            puts += u64::from(operation(&mut rng, number, &mut value));
            let now = Instant::now();
            latencies.add(now - before);
            before = now;
            number += threads;
            if now - started > limit {
                break;
            }
        }
        (latencies, puts)
    };
    std::thread::scope(|scope| {
        let work = &work;
        let running: Vec<_> = (0..threads).map(|t| scope.spawn(move || work(t))).collect();
        let (elapsed, cpu) = (Duration::ZERO, Duration::ZERO);
        let mut all = Timing { latencies: Latencies::default(), elapsed, cpu, puts: 0 };
        for thread in running {
            let (latencies, puts) = thread.join().expect("a measured operation succeeds");
            all.latencies.merge(&latencies);
            all.puts += puts;
        }
        all.elapsed = started.elapsed();
        all.cpu = measure::cpu() - cpu_before;
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_line_round_trips() {
        let outcome = Outcome {
            row: "1 M x 200 B: load, 1 thread".into(),
            rate: 123_456.7,
            micros: [1.5, 20.0, 300.25],
            resident: 1 << 27,
            disk: 1 << 28,
            amplification: [2.5, 3.5],
            puts: 9,
            cpu: 3.25,
        };
        assert_eq!(Outcome::parse(&outcome.line()), Some(outcome));
        assert_eq!(Outcome::parse("thread panicked at x"), None);
    }

    #[test]
    fn timed_runs_each_operation_once_and_stops_at_limit() {
        let seen = std::sync::Mutex::new(Vec::new());
        let record = |_: &mut Rng, number: u64, _: &mut [u8]| {
            seen.lock().unwrap().push(number);
            number.is_multiple_of(2)
        };
        let done = timed(2, 101, Duration::from_secs(60), 1, 8, &record);
        let mut seen = seen.into_inner().unwrap();
        seen.sort_unstable();
        assert_eq!((done.latencies.total(), done.puts), (101, 51));
        assert!(seen.into_iter().eq(0..101));
        let slow = |_: &mut Rng, _: u64, _: &mut [u8]| {
            std::thread::sleep(Duration::from_millis(2));
            false
        };
        let done = timed(1, u64::MAX, Duration::from_millis(20), 1, 8, &slow);
        assert!(done.latencies.total() < 20);
    }
}
