//! Deletes, TTLs and clears under random partitions, restarts, moves and clock skew. No removed
//! value is resurrected, and no live value is lost.
//!
//! One client uses strict quorums and tracks each key's expected value. A key whose write failed is
//! never used again. `KVASIR_SEEDS` sets the number of runs.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{NetworkConditions, has_fresh_seeds, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::Instant;

use crate::sim::database::{Database, MANY_KEYS, sleep_secs};

const HOSTS: usize = 5;
/// The largest error of the first host's clock. The others are right.
const SKEW_MS: i64 = 120_000;
/// Within this margin of its expiry, a key may or may not exist. It covers the duration of a
/// request.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);
const SETTINGS: &[&str] = &[
    "reclaim.generation=1s",
    "reclaim.min_age=5s",
    "reclaim.pause=2s",
    "repair.interval=20s",
    "storage.memtable_bytes=64KiB",
    "http.timeout=1s",
];

/// A key's expected value and expiry time.
#[derive(Clone, Debug, Default)]
struct Expected(String, Option<Instant>);

struct Client {
    db: Database,
    rng: SmallRng,
    /// Even keys are strings, odd ones sets.
    keys: BTreeMap<u32, Expected>,
    next: u32,
    checked: u64,
}

impl Client {
    fn random_serving_host(&mut self) -> usize {
        let serving = Vec::from_iter((0..HOSTS).filter(|host| self.db.is_serving(*host)));
        serving[self.rng.random_range(0..serving.len())]
    }

    /// Returns the key's expected state, or `None` if it is too close to its expiry to predict.
    fn expected(&self, key: u32) -> Option<Expected> {
        match &self.keys[&key] {
            Expected(_, Some(expires_at)) if Instant::now() > *expires_at + EXPIRY_MARGIN => {
                Some(Expected::default())
            }
            Expected(_, Some(expires_at)) if Instant::now() + EXPIRY_MARGIN > *expires_at => None,
            expected => Some(expected.clone()),
        }
    }

    async fn write(&mut self) {
        self.next += 1;
        if self.keys.len() < 60 {
            self.keys.insert(self.next, Expected::default());
        }
        let key = *self.keys.keys().nth(self.rng.random_range(0..self.keys.len())).expect("a key");
        let Some(Expected(old, expires_at)) = self.expected(key) else { return };
        let (value, ttl) = (format!("{:06}", self.next), self.rng.random_range(6..20));
        let later = Some(Instant::now() + Duration::from_secs(ttl));
        let (command, new) = match (self.rng.random_range(0..8), key % 2) {
            (0, _) => (format!("DEL {key}"), Expected::default()),
            (1, _) => (format!("PERSIST {key}"), Expected(old, None)),
            (2..5, _) if !old.is_empty() => (format!("EXPIRE {key} {ttl}"), Expected(old, later)),
            (_, 1) => (
                format!("SADD {key} {value}"),
                Expected(format!("{old} {value}").trim().to_owned(), expires_at),
            ),
            (5, _) => (format!("APPEND {key} {value}"), Expected(old + &value, expires_at)),
            _ => (format!("SET {key} {value} EX {ttl}"), Expected(value, later)),
        };
        let host = self.random_serving_host();
        match self.db.command(host, &command).await {
            reply if reply.starts_with("-TRYAGAIN") => {}
            reply if reply.starts_with('-') => _ = self.keys.remove(&key),
            _ => _ = self.keys.insert(key, new),
        }
    }

    /// Checks about one key in `one_in`. Reading every key would let read repair hide faults.
    async fn check(&mut self, one_in: u32) -> Result<(), String> {
        let (host, remainder) = (self.random_serving_host(), self.rng.random_range(0..one_in));
        let keys = self.keys.keys().filter(|key| *key % one_in == remainder);
        let keys = Vec::from_iter(keys.filter_map(|key| Some((*key, self.expected(*key)?.0))));
        let reads =
            keys.iter().map(|(key, _)| format!("{} {key}", ["GET", "SMEMBERS"][*key as usize % 2]));
        for ((key, expected), got) in
            keys.iter().zip(self.db.pipeline(host, &Vec::from_iter(reads)).await)
        {
            self.checked += u64::from(got == *expected);
            if got != *expected && (one_in == 1 || !got.starts_with('-')) {
                return Err(format!("key {key} through host {host} is `{got}`, not `{expected}`"));
            }
        }
        Ok(())
    }

    async fn flush(&mut self) {
        let (host, fill) = (
            self.random_serving_host(),
            Vec::from_iter((0..MANY_KEYS).map(|key| format!("SET fill{key} v"))),
        );
        self.db.pipeline(host, &fill).await;
        if self.db.command(host, "FLUSHDB").await == "OK" {
            self.keys.values_mut().for_each(|expected| *expected = Expected::default());
        } else {
            self.keys.clear();
            sleep_secs(20).await;
        }
    }

    fn heal(&mut self) {
        self.db.split(&[]);
        Vec::from_iter((0..HOSTS).filter(|host| !self.db.is_running(*host)))
            .into_iter()
            .for_each(|host| self.db.start(host));
    }

    async fn inject_fault(&mut self) {
        self.heal();
        let host = self.rng.random_range(0..HOSTS);
        self.db.set_clock_skew(0, self.rng.random_range(-SKEW_MS..SKEW_MS));
        match self.rng.random_range(0..6) {
            0 | 1 => self.db.crash(host, Crash::DropAll).await,
            2 => self.db.split(&[host]),
            3 => self.db.split(&[host, (host + 1) % HOSTS]),
            _ => {}
        }
    }
}

/// Returns the numbers of checked reads, clears, freed values and erased records.
async fn run_scenario(seed: u64, planted: Planted) -> Result<[u64; 4], String> {
    let db = Database::new(seed, (HOSTS, HOSTS - 1), SETTINGS, planted).await;
    db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"sloppy":false}"#).await;
    sleep_secs(3).await;
    db.network_faults.set(NetworkConditions {
        loss_permille: 5,
        duplicate_permille: 20,
        delay_ms: 10,
        late_permille: 5,
        late_ms: 30_000,
    });
    let join = json!({ "id": "j", "kind": "join", "node": db.node_id(HOSTS - 1).await });
    let mut client = Client {
        db,
        rng: SmallRng::seed_from_u64(seed),
        keys: BTreeMap::new(),
        next: 0,
        checked: 0,
    };
    let (mut clears, mut freed) = (0, 0);
    for round in 0..10 {
        client.inject_fault().await;
        for second in 0..20 {
            let host = client.random_serving_host();
            if second == 19 && round % 3 == 1 {
                client.db.admin(host, Method::POST, "/v1/operations", Some(join.clone())).await;
                let before = client.db.incarnation(host);
                client.flush().await;
                clears += u64::from(client.db.incarnation(host) > before);
                freed += client.db.metric(host, "kvasir_reclaim_freed_total").await as u64;
            }
            client.check(11).await?;
            for _ in 0..4 {
                client.write().await;
            }
            sleep_secs(1).await;
        }
    }
    client.heal();
    client.db.network_faults.set(NetworkConditions::default());
    sleep_secs(90).await;
    client.check(1).await?;
    let listed = client.db.command(0, "KEYS *").await.split_whitespace().count();
    let usage = client.db.json(1, Method::GET, "/v1/usage", "").await;
    assert_eq!(
        usage["buckets"]["redis-0"]["keys"].as_u64().unwrap_or(0),
        listed as u64,
        "seed {seed}"
    );
    Ok([client.checked, clears, freed, client.db.erased()])
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn no_value_is_resurrected_or_lost() {
    let mut total = [0; 4];
    for seed in seeds(0..8) {
        let counts = run(run_scenario(seed, Planted::default()))
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    println!("reads, clears, freed, erased: {total:?}");
    assert!(!total.contains(&0) || has_fresh_seeds(), "something was never tried");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_visible_cleared_value() {
    assert!((0..20).any(|seed| run(run_scenario(seed, Planted::bug(Bug::ShowCleared))).is_err()));
}
