//! Atomic operations under the faults of a scenario. The history of each key must be linearizable.
//!
//! Database 0 has the default setting, database 1 makes every write atomic, and an HTTP bucket keeps siblings.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use hyper::Method;
use kvasir_client::Broken;
use kvasir_core::linearizability::Operation;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::moving::Operator;
use super::scenario::Scenario;
use super::script::Fault;
use super::stage::{PATIENCE, Stage};
use crate::check::linearizable::{Call, NIL, Recorded, holds};
use crate::load::http::Ask;
use crate::load::resp::Reply;
use crate::load::{HttpClient, RedisClient};

const CLIENTS: u64 = 8;
/// A key is retired after so many unknown outcomes or operations, which keeps its check quick.
const UNKNOWN_MAX: usize = 4;
const OPERATIONS_MAX: usize = 300;
const EXCHANGE: &str = "if (redis.call('GET', KEYS[1]) or 'nil') ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1";
const TAKE: &str = "local value = redis.call('HGET', KEYS[1], ARGV[1]) redis.call('HDEL', KEYS[1], ARGV[1]) return value";

/// What a run came to.
#[derive(Debug, Default)]
pub struct Report {
    /// Answered, refused, unknown.
    pub outcomes: [u64; 3],
    /// Of nodes that ran to the end.
    pub preempted: u64,
    pub erased: u64,
    pub moved: u64,
    pub fired: BTreeMap<&'static str, u32>,
    /// Empty if all is well.
    pub violations: Vec<String>,
}

impl Scenario {
    /// In turn: five nodes that may lose a volume, with clocks up to an hour wrong; nodes that join and leave; and nodes
    /// that erase tombstones at once.
    pub fn atomic(seed: u64) -> Self {
        let mut story = [Self::redis, Self::moving, Self::reclaiming][seed as usize % 3](seed);
        if !seed.is_multiple_of(3) {
            // `reclaim.min_age` must exceed the skew.
            for timed in &mut story.script.0 {
                if let Fault::Clock(_, wrong_ms) = &mut timed.fault {
                    *wrong_ms %= 200;
                }
            }
        }
        Self { redis: true, strict: true, chaos_ms: story.chaos_ms.min(120_000), ..story }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Workload {
    Text,
    Hash,
    Set,
    Http,
    /// In the database where every write is atomic.
    Counters,
}

const WORKLOADS: [Workload; 5] =
    [Workload::Text, Workload::Hash, Workload::Set, Workload::Http, Workload::Counters];

enum Outcome {
    Answered(String),
    Refused,
    Unknown,
}

#[derive(Default)]
struct Histories {
    /// The key that is in use for each workload and number.
    current: BTreeMap<(Workload, u32), String>,
    keys: BTreeMap<String, Vec<Recorded>>,
    outcomes: [u64; 3],
    /// Orders starts and ends, also within a millisecond.
    clock: u64,
}

impl Histories {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn key(&mut self, workload: Workload, number: u32) -> String {
        let is_usable = |history: &Vec<Recorded>| {
            history.len() < OPERATIONS_MAX
                && history.iter().filter(|one| one.optional).count() < UNKNOWN_MAX
        };
        match self.current.get(&(workload, number)) {
            Some(key) if self.keys.get(key).is_none_or(is_usable) => key.clone(),
            _ => {
                let key = format!("{workload:?}-{number}-{}", self.tick());
                self.current.insert((workload, number), key.clone());
                key
            }
        }
    }
}

struct Client<'a> {
    redis: RedisClient,
    http: HttpClient,
    rng: SmallRng,
    host: usize,
    histories: &'a RefCell<Histories>,
    /// Plain reads may go back where a disk is full or was rolled back.
    reads: bool,
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Word(word) => word,
        Reply::Error(why) => format!("-{why}"),
        Reply::Number(number) => number.to_string(),
        Reply::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Reply::Nothing => NIL.to_string(),
        Reply::List(all) => Vec::from_iter(all.into_iter().map(text)).join(" "),
    }
}

impl Client<'_> {
    /// Records a call, and returns its answer.
    async fn record(
        &self,
        key: &str,
        call: Call,
        request: impl Future<Output = Outcome>,
    ) -> Option<String> {
        let start = self.histories.borrow_mut().tick();
        let outcome = request.await;
        let histories = &mut *self.histories.borrow_mut();
        let (kind, end, answer) = match outcome {
            Outcome::Answered(answer) => (0, histories.tick(), Some(answer)),
            Outcome::Refused => (1, 0, None),
            Outcome::Unknown => (2, u64::MAX, None),
        };
        histories.outcomes[kind] += 1;
        if answer.is_some() || (end > 0 && !matches!(call, Call::Get(_) | Call::GetAll)) {
            let operation =
                Operation { start, end, optional: answer.is_none(), what: (call, answer.clone()) };
            histories.keys.entry(key.to_string()).or_default().push(operation);
        }
        answer
    }

    /// Sends commands together; `answer` normalizes the reply to the last.
    async fn send(
        &self,
        database: &str,
        commands: &[&[&str]],
        answer: fn(&str) -> &str,
    ) -> Outcome {
        let words = |words: &&[&str]| {
            Vec::from_iter(words.iter().map(|word| Bytes::from(word.to_string())))
        };
        let commands =
            Vec::from_iter([&["SELECT", database][..]].iter().chain(commands).map(words));
        match self
            .redis
            .ask(&format!("n{}:6379", self.host), &commands)
            .await
            .map(|mut all| all.pop().map(text))
        {
            Err(Broken::NotSent(_)) => Outcome::Refused,
            Ok(Some(reply)) if reply.starts_with("-TRYAGAIN") || reply.starts_with("-MISCONF") => {
                Outcome::Refused
            }
            // Any other error is an answer that the specification does not allow.
            Ok(Some(reply)) if !reply.starts_with("-UNKNOWN") => {
                Outcome::Answered(answer(&reply).to_string())
            }
            _ => Outcome::Unknown,
        }
    }

    async fn command(
        &self,
        key: &str,
        call: Call,
        database: &str,
        words: &[&str],
    ) -> Option<String> {
        self.record(key, call, self.send(database, &[words], |reply| reply)).await
    }

    async fn operate(&mut self, workload: Workload, number: u32) {
        let key = &self.histories.borrow_mut().key(workload, number);
        let value = &format!("v{}", self.histories.borrow_mut().tick());
        let field = &format!("f{}", self.rng.random_range(0..3));
        let choice = self.rng.random_range(u8::from(!self.reads)..8);
        let (name, new) = (field.clone(), value.clone());
        match (workload, choice) {
            (Workload::Text, _) => return self.text(key, value, choice).await,
            (Workload::Http, _) => return self.conditional_http(key, value, choice).await,
            (Workload::Hash, 0) => self.command(key, Call::GetAll, "0", &["HGETALL", key]).await,
            (Workload::Hash, 1..4) => {
                self.command(key, Call::Create(name, new), "0", &["HSETNX", key, field, value])
                    .await
            }
            (Workload::Hash, _) => {
                self.command(key, Call::Take(name), "0", &["EVAL", TAKE, "1", key, field]).await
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

    async fn text(&self, key: &str, value: &str, choice: u8) {
        let (whole, new) = (String::new(), value.to_string());
        let exchange = |expected: &str, weak| Call::Exchange {
            expected: expected.to_string(),
            new: Some(value.to_string()),
            weak,
        };
        match choice {
            0 => self.command(key, Call::Get(whole), "0", &["GET", key]).await,
            1 => self.command(key, Call::Create(whole, new), "0", &["SETNX", key, value]).await,
            2 | 3 => self.command(key, Call::Take(whole), "0", &["GETDEL", key]).await,
            4 => self.command(key, Call::Append(new), "0", &["APPEND", key, value]).await,
            5 => self.command(key, Call::Swap(whole, new), "0", &["GETSET", key, value]).await,
            6 => {
                let look = ["EVAL", "return redis.call('GET', KEYS[1])", "1", key];
                let Some(old) = self.command(key, Call::Get(whole), "0", &look).await else {
                    return;
                };
                self.command(
                    key,
                    exchange(&old, false),
                    "0",
                    &["EVAL", EXCHANGE, "1", key, &old, value],
                )
                .await
            }
            _ => {
                let watched = self.send("0", &[&["UNWATCH"], &["WATCH", key]], |reply| reply).await;
                let Outcome::Answered(_) = watched else { return };
                let Some(old) = self.command(key, Call::Get(whole), "0", &["GET", key]).await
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

    /// A read, then a write on the condition that the key is still as it was.
    async fn conditional_http(&self, key: &str, value: &str, choice: u8) {
        let (server, path) = (format!("n{}:8098", self.host), format!("/v1/kv/locks/{key}"));
        let start = self.histories.borrow_mut().tick();
        let Ok(read) = self.http.ask(&server, Ask::new(Method::GET, &path)).await else { return };
        let (expected, condition) = match read.status {
            200 | 300 => {
                (read.text(), ("if-match", read.header("etag").unwrap_or("\"none\"").to_string()))
            }
            404 => (NIL.to_string(), ("if-none-match", "*".to_string())),
            _ => return,
        };
        if self.reads {
            let histories = &mut *self.histories.borrow_mut();
            let (end, what) =
                (histories.tick(), (Call::Get(String::new()), Some(expected.clone())));
            histories.keys.entry(key.to_string()).or_default().push(Operation {
                start,
                end,
                optional: false,
                what,
            });
        }
        let new = (choice < 5).then(|| value.to_string());
        let mut ask = Ask::new(if new.is_some() { Method::PUT } else { Method::DELETE }, path);
        (ask.headers, ask.body) = (vec![condition], new.clone().unwrap_or_default().into());
        let write = async {
            match self.http.ask(&server, ask).await {
                Ok(answer) if answer.status < 429 => {
                    Outcome::Answered(u8::from(answer.status == 204).to_string())
                }
                Ok(answer) if answer.text().contains("\"may_be_stored\":false") => Outcome::Refused,
                Err(Broken::NotSent(_)) => Outcome::Refused,
                _ => Outcome::Unknown,
            }
        };
        self.record(key, Call::Exchange { expected, new, weak: false }, write).await;
    }

    /// Mostly on a few keys, for contention; the others rest long enough to be erased.
    async fn work(&mut self, hosts: usize, going: &Cell<bool>) {
        while going.get() {
            self.host = self.rng.random_range(0..hosts);
            let workload =
                WORKLOADS[self.rng.random_range(0..WORKLOADS.len() + 2) % WORKLOADS.len()];
            let number = if self.rng.random_ratio(4, 5) { 0 } else { self.rng.random_range(1..12) };
            self.operate(workload, number).await;
            sleep(Duration::from_millis(self.rng.random_range(1..200))).await;
        }
    }
}

/// Runs a scenario of [`Scenario::atomic`].
pub async fn run(story: &Scenario) -> Report {
    let mut stage = Stage::set(story).await;
    declare(&stage).await;
    let (histories, going) = (RefCell::new(Histories::default()), Cell::new(true));
    let reads = !story
        .script
        .0
        .iter()
        .any(|timed| matches!(timed.fault, Fault::Full(_) | Fault::Rewind(_)));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|number| Client {
        redis: stage.sim.redis_client(2 * PATIENCE),
        http: stage.sim.client(2 * PATIENCE),
        rng: SmallRng::seed_from_u64(story.seed << 8 | number),
        host: 0,
        histories: &histories,
        reads,
    }));
    let operator = story.moves.then(|| Operator::start(&stage.sim, story.seed));
    let faults = async {
        stage.play().await;
        going.set(false);
    };
    join(faults, join_all(clients.iter_mut().map(|client| client.work(story.hosts, &going)))).await;
    let moved =
        (0..story.hosts).filter_map(|host| stage.sim.moves(host)).map(|moves| moves.taken.1).sum();
    stage.clear_faults().await;
    if let Some(operator) = &operator {
        stage.until_moved(operator).await;
    }
    let host = (0..story.hosts).find(|host| stage.sim.serves(*host)).expect("a node serves");
    let mut violations = read_all(Client {
        host,
        redis: stage.sim.redis_client(PATIENCE),
        http: stage.sim.client(PATIENCE),
        ..clients.remove(0)
    })
    .await;
    violations.extend(stage.violations.iter().map(ToString::to_string));
    drop(clients);
    let Histories { keys, outcomes, .. } = histories.into_inner();
    for (key, history) in keys.iter().filter(|(_, history)| !holds(history)) {
        let lines =
            history.iter().map(|one| format!("\n  {}..{} {:?}", one.start, one.end, one.what));
        violations.push(format!("{key} is not linearizable:{}", String::from_iter(lines)));
    }
    let mut preempted = 0;
    for host in (0..story.hosts).filter(|host| stage.sim.serves(*host)) {
        preempted += stage.sim.metric(host, "kvasir_atomic_rounds_preempted_total").await as u64;
    }
    Report {
        outcomes,
        preempted,
        erased: stage.sim.erased(),
        moved,
        fired: stage.fired,
        violations,
    }
}

async fn declare(stage: &Stage<'_>) {
    let (client, until) = (stage.sim.client(PATIENCE), Instant::now() + Duration::from_secs(120));
    for (bucket, atomic) in
        [("redis-0", "conditional"), ("redis-1", "all"), ("locks", "conditional")]
    {
        let mut ask = Ask::new(Method::PUT, format!("/v1/buckets/{bucket}"));
        ask.body = format!(r#"{{"sloppy": false, "atomic": "{atomic}"}}"#).into();
        while !client.ask("n0:8098", ask.clone()).await.is_ok_and(|answer| answer.status == 200) {
            assert!(Instant::now() < until, "{bucket} cannot be declared");
            sleep(Duration::from_secs(1)).await;
        }
    }
    // Until every node has the settings.
    sleep(Duration::from_secs(10)).await;
}

/// After the faults, every key must answer an atomic read, which shows whether a write was lost.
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
