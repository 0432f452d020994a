//! Atomic operations under the faults of a scenario. The history of each key must be linearizable.
//!
//! Redis database 0 has the default `atomic` setting, under which only conditional writes are
//! atomic. Database 1 makes every write atomic. An HTTP bucket keeps siblings.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use hyper::Method;
use kvasir_client::SendError;
use kvasir_models::linearizability::Operation;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::fault_runner::{CLIENT_TIMEOUT, FaultRunner};
use super::histories::{Histories, Outcome, send};
use super::moving::Operator;
use super::scenario::Scenario;
use super::script::Fault;
use crate::check::linearizable::{Call, NIL};
use crate::load::http::HttpRequest;
use crate::load::{HttpClient, RedisClient};

const CLIENTS: u64 = 8;
const COMPARE_AND_SET_SCRIPT: &str = "if (redis.call('GET', KEYS[1]) or 'nil') ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1";
const TAKE_FIELD_SCRIPT: &str = "local value = redis.call('HGET', KEYS[1], ARGV[1]) redis.call('HDEL', KEYS[1], ARGV[1]) return value";

#[derive(Debug, Default)]
pub struct AtomicReport {
    /// Operation counts: replied, rejected, unknown.
    pub outcomes: [u64; 3],
    /// Preempted Paxos rounds, summed over the nodes that are serving at the end.
    pub preempted: u64,
    pub erased: u64,
    pub moved: u64,
    pub fired: BTreeMap<&'static str, u32>,
    pub violations: Vec<String>,
}

impl Scenario {
    /// Picks one of three scenarios by seed: five nodes that may lose a volume, with up to an hour
    /// of clock skew; nodes that join and leave; or nodes that reclaim tombstones immediately.
    pub fn atomic(seed: u64) -> Self {
        let mut scenario = [Self::redis, Self::moving, Self::reclaiming][seed as usize % 3](seed);
        if !seed.is_multiple_of(3) {
            // These scenarios have a short `reclaim.min_age`, which must exceed the jumps of the
            // cluster time. So only one clock is far off.
            let mut wrong = None;
            for timed in &mut scenario.script.0 {
                if let Fault::Clock(host, skew_ms) = &mut timed.fault
                    && *wrong.get_or_insert(*host) != *host
                {
                    *skew_ms %= 200;
                }
            }
        }
        Self { redis: true, strict: true, chaos_ms: scenario.chaos_ms.min(120_000), ..scenario }
    }
}

#[derive(Clone, Copy, Debug)]
enum Workload {
    Text,
    Hash,
    Set,
    Http,
    /// Runs in the database where every write is atomic.
    Counters,
}

const WORKLOADS: [Workload; 5] =
    [Workload::Text, Workload::Hash, Workload::Set, Workload::Http, Workload::Counters];

struct Client<'a> {
    redis: RedisClient,
    http: HttpClient,
    rng: SmallRng,
    host: usize,
    histories: &'a RefCell<Histories>,
    /// Whether to issue non-atomic reads, which may be stale if a disk is full or was rolled back.
    plain_reads: bool,
}

impl Client<'_> {
    /// Runs a request, records it in the key's history and returns its reply.
    async fn record(
        &self,
        key: &str,
        call: Call,
        request: impl Future<Output = Outcome>,
    ) -> Option<String> {
        Histories::record(self.histories, (key, call), request).await
    }

    /// Sends commands in one pipeline. `normalize` is applied to the last reply.
    async fn send(
        &self,
        database: &str,
        commands: &[&[&str]],
        normalize: fn(&str) -> &str,
    ) -> Outcome {
        let select = ["SELECT", database];
        let commands = [&[&select[..]], commands].concat();
        match send(&self.redis, self.host, &commands).await {
            Outcome::Replied(reply) => Outcome::Replied(normalize(&reply).to_string()),
            other => other,
        }
    }

    async fn command(
        &self,
        key: &str,
        call: Call,
        database: &str,
        args: &[&str],
    ) -> Option<String> {
        self.record(key, call, self.send(database, &[args], |reply| reply)).await
    }

    async fn run_operation(&mut self, workload: Workload, number: u32) {
        let key = &self.histories.borrow_mut().key(format!("{workload:?}-{number}"));
        let value = &format!("v{}", self.histories.borrow_mut().tick());
        let field = &format!("f{}", self.rng.random_range(0..3));
        let choice = self.rng.random_range(u8::from(!self.plain_reads)..8);
        let (name, new) = (field.clone(), value.clone());
        match (workload, choice) {
            (Workload::Text, _) => return self.operate_on_string(key, value, choice).await,
            (Workload::Http, _) => return self.conditional_http(key, value, choice).await,
            (Workload::Hash, 0) => self.command(key, Call::GetAll, "0", &["HGETALL", key]).await,
            (Workload::Hash, 1..4) => {
                self.command(key, Call::Create(name, new), "0", &["HSETNX", key, field, value])
                    .await
            }
            (Workload::Hash, _) => {
                self.command(
                    key,
                    Call::Take(name),
                    "0",
                    &["EVAL", TAKE_FIELD_SCRIPT, "1", key, field],
                )
                .await
            }
            (Workload::Set, _) => {
                let commands: [&[&str]; 4] =
                    [&["MULTI"], &["SPOP", key], &["SADD", key, value], &["EXEC"]];
                self.record(
                    key,
                    Call::Rotate(new),
                    self.send("0", &commands, |reply| reply.trim_end_matches(" 1")),
                )
                .await
            }
            (Workload::Counters, 0) => {
                self.command(key, Call::GetAll, "1", &["HGETALL", key]).await
            }
            (Workload::Counters, 1..5) => {
                self.command(key, Call::Increment(name), "1", &["HINCRBY", key, field, "1"]).await
            }
            (Workload::Counters, _) => {
                self.command(key, Call::Remove(name), "1", &["HDEL", key, field]).await
            }
        };
    }

    async fn operate_on_string(&self, key: &str, value: &str, choice: u8) {
        let (no_field, new) = (String::new(), value.to_string());
        let exchange = |expected: &str, weak| Call::Exchange {
            expected: expected.to_string(),
            new: Some(value.to_string()),
            weak,
        };
        match choice {
            0 => self.command(key, Call::Get(no_field), "0", &["GET", key]).await,
            1 => self.command(key, Call::Create(no_field, new), "0", &["SETNX", key, value]).await,
            2 | 3 => self.command(key, Call::Take(no_field), "0", &["GETDEL", key]).await,
            4 => self.command(key, Call::Append(new), "0", &["APPEND", key, value]).await,
            5 => self.command(key, Call::Swap(no_field, new), "0", &["GETSET", key, value]).await,
            6 => {
                let get_script = ["EVAL", "return redis.call('GET', KEYS[1])", "1", key];
                let Some(old) = self.command(key, Call::Get(no_field), "0", &get_script).await
                else {
                    return;
                };
                self.command(
                    key,
                    exchange(&old, false),
                    "0",
                    &["EVAL", COMPARE_AND_SET_SCRIPT, "1", key, &old, value],
                )
                .await
            }
            _ => {
                let watched = self.send("0", &[&["UNWATCH"], &["WATCH", key]], |reply| reply).await;
                let Outcome::Replied(_) = watched else { return };
                let Some(old) = self.command(key, Call::Get(no_field), "0", &["GET", key]).await
                else {
                    return drop(self.send("0", &[&["UNWATCH"]], |reply| reply).await);
                };
                let commands: [&[&str]; 3] = [&["MULTI"], &["SET", key, value], &["EXEC"]];
                let exec = self.send("0", &commands, |reply| match reply {
                    "OK" => "1",
                    NIL => "0",
                    other => other,
                });
                self.record(key, exchange(&old, true), exec).await
            }
        };
    }

    /// Reads a key, then writes it on the condition that it has not changed.
    async fn conditional_http(&self, key: &str, value: &str, choice: u8) {
        let (server, path) = (format!("n{}:8098", self.host), format!("/v1/kv/locks/{key}"));
        let start = self.histories.borrow_mut().tick();
        let Ok(read) = self.http.send(&server, HttpRequest::new(Method::GET, &path)).await else {
            return;
        };
        let (expected, condition) = match read.status {
            200 | 300 => {
                (read.text(), ("if-match", read.header("etag").unwrap_or("\"none\"").to_string()))
            }
            404 => (NIL.to_string(), ("if-none-match", "*".to_string())),
            _ => return,
        };
        if self.plain_reads {
            let histories = &mut *self.histories.borrow_mut();
            let (end, call) =
                (histories.tick(), (Call::Get(String::new()), Some(expected.clone())));
            histories.keys.entry(key.to_string()).or_default().push(Operation {
                start,
                end,
                optional: false,
                call,
            });
        }
        let new = (choice < 5).then(|| value.to_string());
        let mut request =
            HttpRequest::new(if new.is_some() { Method::PUT } else { Method::DELETE }, path);
        (request.headers, request.body) = (vec![condition], new.clone().unwrap_or_default().into());
        let write = async {
            match self.http.send(&server, request).await {
                Ok(response) if response.status < 429 => {
                    Outcome::Replied(u8::from(response.status == 204).to_string())
                }
                Ok(response) if response.text().contains("\"may_be_stored\":false") => {
                    Outcome::Rejected
                }
                Err(SendError::NotSent(_)) => Outcome::Rejected,
                _ => Outcome::Unknown,
            }
        };
        self.record(key, Call::Exchange { expected, new, weak: false }, write).await;
    }

    /// Runs random operations, mostly on a few keys to cause contention. The other keys stay idle
    /// long enough to be reclaimed.
    async fn run_loop(&mut self, hosts: usize, running: &Cell<bool>) {
        while running.get() {
            self.host = self.rng.random_range(0..hosts);
            let workload =
                WORKLOADS[self.rng.random_range(0..WORKLOADS.len() + 2) % WORKLOADS.len()];
            let number = if self.rng.random_ratio(4, 5) { 0 } else { self.rng.random_range(1..12) };
            self.run_operation(workload, number).await;
            sleep(Duration::from_millis(self.rng.random_range(1..200))).await;
        }
    }
}

/// Runs a scenario created by [`Scenario::atomic`].
pub async fn run(scenario: &Scenario) -> AtomicReport {
    let mut runner = FaultRunner::new(scenario).await;
    declare_buckets(&runner).await;
    let (histories, running) = (RefCell::new(Histories::default()), Cell::new(true));
    let plain_reads = !scenario
        .script
        .0
        .iter()
        .any(|timed| matches!(timed.fault, Fault::Full(_) | Fault::Rewind(_)));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|number| Client {
        redis: runner.sim.redis_client(2 * CLIENT_TIMEOUT),
        http: runner.sim.client(2 * CLIENT_TIMEOUT),
        rng: SmallRng::seed_from_u64(scenario.seed << 8 | number),
        host: 0,
        histories: &histories,
        plain_reads,
    }));
    let operator = scenario.moves.then(|| Operator::start(&runner.sim, scenario));
    let faults = async {
        runner.run_faults(operator.as_ref()).await;
        running.set(false);
    };
    join(
        faults,
        join_all(clients.iter_mut().map(|client| client.run_loop(scenario.hosts, &running))),
    )
    .await;
    let moved = (0..scenario.hosts)
        .filter_map(|host| runner.sim.move_metrics(host))
        .map(|moves| moves.received.1)
        .sum();
    runner.clear_faults().await;
    if let Some(operator) = &operator {
        runner.wait_for_moves(operator).await;
    }
    let host =
        (0..scenario.hosts).find(|host| runner.sim.is_serving(*host)).expect("a node serves");
    let mut violations = read_all(Client {
        host,
        redis: runner.sim.redis_client(CLIENT_TIMEOUT),
        http: runner.sim.client(CLIENT_TIMEOUT),
        ..clients.remove(0)
    })
    .await;
    violations.extend(runner.violations.iter().map(ToString::to_string));
    drop(clients);
    let histories = histories.into_inner();
    violations.extend(histories.violations());
    let mut preempted = 0;
    for host in (0..scenario.hosts).filter(|host| runner.sim.is_serving(*host)) {
        preempted += runner.sim.metric(host, "kvasir_atomic_rounds_preempted_total").await as u64;
    }
    AtomicReport {
        outcomes: histories.outcomes,
        preempted,
        erased: runner.sim.erased(),
        moved,
        fired: runner.fault_counts,
        violations,
    }
}

async fn declare_buckets(runner: &FaultRunner<'_>) {
    let (client, deadline) =
        (runner.sim.client(CLIENT_TIMEOUT), Instant::now() + Duration::from_secs(120));
    for (bucket, atomic) in
        [("redis-0", "conditional"), ("redis-1", "all"), ("locks", "conditional")]
    {
        let mut request = HttpRequest::new(Method::PUT, format!("/v1/buckets/{bucket}"));
        request.body = format!(r#"{{"sloppy": false, "atomic": "{atomic}"}}"#).into();
        while !client
            .send("n0:8098", request.clone())
            .await
            .is_ok_and(|response| response.status == 200)
        {
            assert!(Instant::now() < deadline, "{bucket} cannot be declared");
            sleep(Duration::from_secs(1)).await;
        }
    }
    // Wait for the settings to reach every node.
    sleep(Duration::from_secs(10)).await;
}

/// Reads every key atomically after the faults, to reveal lost writes. Reports unreadable keys.
async fn read_all(client: Client<'_>) -> Vec<String> {
    let (keys, mut failed) =
        (Vec::from_iter(client.histories.borrow().keys.keys().cloned()), Vec::new());
    for key in &keys {
        let (database, call, command) = match key.split('-').next() {
            Some("Text") => ("0", Call::Get(String::new()), "GET"),
            Some("Hash") => ("0", Call::GetAll, "HGETALL"),
            Some("Counters") => ("1", Call::GetAll, "HGETALL"),
            Some("Set") => ("0", Call::Rotate(String::new()), "SPOP"),
            _ => {
                client.conditional_http(key, "last", 0).await;
                continue;
            }
        };
        let script = format!("return redis.call('{command}', KEYS[1])");
        if client.command(key, call, database, &["EVAL", &script, "1", key]).await.is_none() {
            failed.push(format!("{key} cannot be read after the faults"));
        }
    }
    failed
}
