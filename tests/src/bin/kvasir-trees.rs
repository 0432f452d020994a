//! Measures the cost and the benefit of the Merkle tree on real files. `writes` compares write
//! throughput with the tree on and off. `differences` has two replicas of a million keys find and
//! repair 300 differences, and counts the bytes that they would exchange. `tests/run bench trees`
//! runs both.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, Subcommand};
use kvasir::replica::{MerkleIndex, Replica, compare};
use kvasir::world::Clock;
use kvasir_core::merkle::{
    Exchange, ExchangeLimits, ExchangeStep, KeyRecord, MergeOutcome, MerkleReply, MerkleRequest,
    PartitionComparison, Subtree, encode_sort_key, respond,
};
use kvasir_core::ring::{Durability, consistent_hash::key_hash};
use kvasir_core::version::{Actor, Context, DotAllocator, Payload, Sibling, SiblingSet, Timestamp};
use kvasir_storage::{RealDisk, Store, StoreOptions, TableKey, Threads};

const FRAME_HEADER_BYTES: u64 = 60;
const PARTITION_BITS: u8 = 6;

/// Benchmarks of the Merkle tree: write overhead and repair traffic.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    word: TreesCommand,
}

#[derive(Subcommand)]
enum TreesCommand {
    /// Compares write throughput with the tree on and off, both with and without syncs
    Writes {
        /// Writes per measurement
        #[arg(long, default_value_t = 200_000)]
        writes: u64,
        /// Pairs of measurements
        #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
        turns: u32,
        /// Minimum median ratio for synced writes
        #[arg(long, default_value_t = 0.95)]
        least: f64,
        /// Minimum median ratio for writes without a sync
        #[arg(long, default_value_t = 0.8)]
        least_bare: f64,
    },
    /// Repairs two replicas that differ in 300 keys
    Differences {
        /// Keys of each replica
        #[arg(long, default_value_t = 1_000_000)]
        keys: u64,
    },
}

struct FixedClock;

impl Clock for FixedClock {
    fn wall_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

fn open(dir: &Path, with_tree: bool) -> Replica {
    let trees = Arc::new(MerkleIndex::new(with_tree, 20, Some([1; 32])));
    let threads = Arc::new(Threads::start(2).expect("threads"));
    let options = StoreOptions::new(dir);
    let store = Store::open(options, Arc::new(RealDisk), threads, trees.clone()).expect("a store");
    let dot_allocator = Arc::new(DotAllocator::new(1));
    let replica = Replica::new((store, trees), dot_allocator, Arc::new(FixedClock));
    replica.generation().advance_to(1);
    replica
}

fn key(number: u64) -> TableKey {
    let name = format!("key-{number:012}");
    TableKey::new(key_hash(1, b"bench", name.as_bytes()), b"bench", name.as_bytes())
}

fn sibling_set(actor: u64, count: u64, seen: Context) -> SiblingSet {
    let payload = Payload::Value { bytes: Bytes::from(vec![b'v'; 100]), content_type: None };
    let sibling = Sibling { timestamp: Timestamp(count), payload, expires_ms: None };
    SiblingSet::delta(seen, Actor { tag: actor, serial: 0 }.dot(count), sibling)
}

async fn close(replica: &Replica) {
    replica.store().close().await.expect("a close");
}

/// Merges a sibling set and waits for the requested durability.
async fn put(replica: &Replica, number: u64, set: SiblingSet, durability: Durability) {
    let merged = replica.merge(&key(number), set, 1, durability).await.expect("a write");
    if durability == Durability::Group {
        merged.durable.await.expect("a sync");
    }
}

#[derive(Clone, Copy)]
struct WriteMode {
    label: &'static str,
    writers: u64,
    durability: Durability,
}

/// The nodes' default: each response waits for a group commit.
const DURABLE: WriteMode =
    WriteMode { label: "16 writers, synced", writers: 16, durability: Durability::Group };
/// No write waits for the disk, so the tree's cost is fully visible.
const UNSYNCED: WriteMode =
    WriteMode { label: "one writer, no sync", writers: 1, durability: Durability::Periodic };

/// Returns the writes per second. Half the writes create keys, and half overwrite them.
async fn measure_write_rate(with_tree: bool, mode: WriteMode, writes: u64) -> f64 {
    let dir = tempfile::tempdir().expect("a directory");
    let replica = Rc::new(open(dir.path(), with_tree));
    let started = Instant::now();
    let tasks: Vec<_> = (0..mode.writers)
        .map(|writer| {
            let replica = replica.clone();
            tokio::task::spawn_local(async move {
                for number in (writer..writes).step_by(mode.writers as usize) {
                    let (count, key) = (number / (writes / 2) + 1, number % (writes / 2));
                    put(
                        &replica,
                        key,
                        sibling_set(7 + writer, count, Context::new()),
                        mode.durability,
                    )
                    .await;
                    if number.is_multiple_of(1_000) {
                        replica.store().tick(started.elapsed().as_millis() as u64);
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("a writer ends");
    }
    let rate = writes as f64 / started.elapsed().as_secs_f64();
    close(&replica).await;
    rate
}

/// Measures write rates with and without the tree in `turns` pairs, alternating which goes first.
/// Returns the median of the pairs' ratios, because a temporary slowdown of the machine affects
/// both measurements of a pair.
async fn writes(mode: WriteMode, writes: u64, turns: u32) -> f64 {
    let (mut with_tree, mut without_tree, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    measure_write_rate(true, mode, writes / 10).await;
    for pair in 0..turns {
        let mut rates = [0.0; 2];
        for index in [pair % 2, 1 - pair % 2] {
            rates[index as usize] = measure_write_rate(index == 1, mode, writes).await;
        }
        without_tree.push(rates[0]);
        with_tree.push(rates[1]);
        ratios.push(rates[1] / rates[0]);
    }
    for rates in [&mut with_tree, &mut without_tree, &mut ratios] {
        rates.sort_by(f64::total_cmp);
    }
    let median = |rates: &[f64]| rates[rates.len() / 2];
    println!(
        "{}: {:.0} writes/s with the tree, {:.0} without it: {:.3} ({:.3} to {:.3} in {turns} pairs)",
        mode.label,
        median(&with_tree),
        median(&without_tree),
        median(&ratios),
        ratios[0],
        ratios[ratios.len() - 1],
    );
    median(&ratios)
}

async fn fill(replica: &Replica, keys: impl Iterator<Item = u64>) {
    let started = Instant::now();
    for number in keys {
        put(replica, number, sibling_set(7, 1, Context::new()), Durability::Memory).await;
        if number.is_multiple_of(1_000) {
            replica.store().tick(started.elapsed().as_millis() as u64);
        }
    }
    replica.store().flush().await.expect("a flush");
}

async fn measure_repair(keys: u64) {
    let dirs =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let (first, second) = (open(dirs.0.path(), true), open(dirs.1.path(), true));
    let stride = keys / 100;
    fill(&first, 0..keys).await;
    fill(&second, (0..keys).filter(|number| number % stride != 1)).await;
    for number in (0..keys).step_by(stride as usize) {
        let seen = sibling_set(7, 1, Context::new()).context().clone();
        put(&first, number + 2, sibling_set(8, 1, seen), Durability::Group).await;
        put(&second, number + 3, sibling_set(9, 1, Context::new()), Durability::Group).await;
    }
    let memory = first.merkle().tree().memory_bytes();
    let started = Instant::now();
    let (bytes, stats) = run_exchange(&first, &second).await;
    let took = started.elapsed();
    let equal_started = Instant::now();
    let (equal_bytes, equal_stats) = run_exchange(&first, &second).await;
    println!(
        "{keys} keys, 100 newer, 100 missing, 100 with one more sibling: {bytes} bytes in {took:?}, {stats:?}; \
         equal replicas: {equal_bytes} bytes in {:?}; tree: {memory} bytes",
        equal_started.elapsed()
    );
    assert_eq!((stats.repaired, equal_stats.repaired, equal_stats.requests), (300, 0, 1));
    assert!(bytes < 200_000 && took < Duration::from_secs(2));
    measure_restart(first, dirs.0.path()).await;
    close(&second).await;
}

/// Compares the startup time with and without the tree when the log must be replayed.
async fn measure_restart(replica: Replica, dir: &Path) {
    fill(&replica, 0..1).await;
    let started = Instant::now();
    for number in 0..200_000 {
        put(&replica, number, sibling_set(7, 2, Context::new()), Durability::Memory).await;
    }
    println!("200,000 overwrites in {:?}", started.elapsed());
    // The store is copied without being closed, so opening a copy is a start after a crash.
    put(&replica, 0, sibling_set(7, 3, Context::new()), Durability::Group).await;
    let copies =
        [tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory")];
    for copy in &copies {
        copy_dir(dir, copy.path());
    }
    for (with_tree, copy) in [true, false].into_iter().zip(&copies) {
        let started = Instant::now();
        let replica = open(copy.path(), with_tree);
        println!(
            "start with the tree {}: {:?}, {} records replayed, {} chunks in doubt",
            if with_tree { "on" } else { "off" },
            started.elapsed(),
            replica.store().recovery().replayed_records,
            if with_tree { replica.merkle().tree().unverified_chunks(0).0 } else { 0 },
        );
        close(&replica).await;
    }
    close(&replica).await;
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}

/// Runs one anti-entropy exchange. Returns the bytes sent, including frame headers, and its stats.
async fn run_exchange(
    first: &Replica,
    second: &Replica,
) -> (u64, kvasir_core::merkle::ExchangeStats) {
    let tree = first.merkle().tree();
    let mut exchange =
        Exchange::new(tree, PARTITION_BITS, 0..1 << PARTITION_BITS, ExchangeLimits::default());
    let mut bytes = 0;
    loop {
        let mut step = exchange.next(tree);
        if let ExchangeStep::List { spans, .. } = &step {
            let listed = first.list(spans, None, exchange.digests()).await.expect("a list");
            step = exchange.on_listed(listed);
        }
        match step {
            ExchangeStep::Done => break,
            ExchangeStep::List { .. } => unreachable!("handled above"),
            ExchangeStep::Request { request, .. } => {
                let response = handle_request(second, &request).await;
                let lengths = compare::encode(&request).len() + compare::encode(&response).len();
                bytes += lengths as u64 + 2 * FRAME_HEADER_BYTES;
                exchange.on_reply(response).expect("a matching response");
            }
            ExchangeStep::Merge { sets, .. } => exchange.on_merged(merge(first, &sets).await),
            ExchangeStep::Read { sort_keys, .. } => {
                exchange.on_read(first.records_at(&sort_keys).await.expect("a read"));
            }
        }
    }
    assert!(exchange.compared().all(|(_, compared)| compared == PartitionComparison::Equal));
    (bytes, exchange.stats())
}

async fn handle_request(replica: &Replica, request: &MerkleRequest) -> MerkleReply {
    match request {
        MerkleRequest::Sums { .. } => {
            respond::sums(replica.merkle().tree(), request, |_: Subtree| true)
                .expect("a valid request")
        }
        MerkleRequest::Keys { bucket, ranges } => {
            replica.compare(ranges, bucket.as_ref()).await.expect("a comparison")
        }
        MerkleRequest::Store { sets } => {
            let merged = merge(replica, sets).await;
            let changed = (0..).zip(merged).filter(|(_, merged)| merged.changed);
            MerkleReply::Stored { changed: changed.map(|(at, _)| at).collect(), pause_ms: 0 }
        }
    }
}

async fn merge(replica: &Replica, sets: &[KeyRecord]) -> Vec<MergeOutcome> {
    let mut waiting = Vec::new();
    for record in sets {
        let hash = key_hash(1, &record.bucket, &record.key);
        let key = TableKey::new(hash, &record.bucket, &record.key);
        let set = SiblingSet::decode(&record.set).expect("a set");
        let applied = replica.merge(&key, set, 1, Durability::Group).await.expect("a merge");
        waiting.push((key, record, applied));
    }
    let mut merged = Vec::new();
    for (key, record, applied) in waiting {
        applied.durable.await.expect("a sync");
        let matches_peer = replica.read(&key).await.expect("a read").encode() == record.set;
        let sort_key = encode_sort_key(key.hash(), &record.bucket, &record.key);
        merged.push(MergeOutcome { sort_key, changed: applied.out, matches_peer });
    }
    merged
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        match Arguments::parse().word {
            TreesCommand::Writes { writes: count, turns, least, least_bare } => {
                for (mode, least) in [(DURABLE, least), (UNSYNCED, least_bare)] {
                    let ratio = writes(mode, count, turns).await;
                    assert!(ratio >= least, "{}: {ratio:.3} is below {least}", mode.label);
                }
            }
            TreesCommand::Differences { keys } => measure_repair(keys).await,
        }
    });
}
