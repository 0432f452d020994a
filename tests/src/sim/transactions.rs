//! Requests on several keys of a Redis database of mode `serial`, under faults.
//!
//! Each request uses one *group* of three keys, whose common history must be linearizable.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::atomic::AtomicReport;
use super::fault_runner::{CLIENT_TIMEOUT, FaultRunner};
use super::histories::{Histories, Outcome, send};
use super::moving::Operator;
use super::{Scenario, Sim};
use crate::check::linearizable::{Call, NIL};
use crate::load::RedisClient;
use crate::load::http::HttpRequest;

const CLIENTS: u64 = 8;
const MEMBERS: [&str; 3] = ["a", "b", "c"];
/// The leader caches only a few keys, so that most requests load theirs from the owners.
pub const SMALL_CACHE: &str = "redis.collection_cache_bytes=2KiB";

#[derive(Default)]
struct Shared {
    histories: RefCell<Histories>,
    is_over: Cell<bool>,
}

struct Client {
    redis: RedisClient,
    host: usize,
    shared: Rc<Shared>,
}

impl Client {
    /// Sends commands that are separated by semicolons. `#` stands for the group's name.
    async fn send(&self, group: &str, script: &str) -> Outcome {
        let script = script.replace('#', &format!("{group}:"));
        let commands = Vec::from_iter(script.split("; ").map(|one| Vec::from_iter(one.split(' '))));
        send(&self.redis, self.host, &Vec::from_iter(commands.iter().map(Vec::as_slice))).await
    }

    /// A new connection, after a restart of the node, would have no `WATCH`.
    fn is_connected(&self) -> bool {
        self.redis.is_connected(&format!("n{}:6379", self.host))
    }

    async fn record(&self, group: &str, script: &str, call: Call) -> Option<String> {
        Histories::record(&self.shared.histories, (group, call), self.send(group, script)).await
    }

    async fn read(&self, group: &str, members: &[&str]) -> Option<String> {
        let reads = members.iter().map(|member| Call::Get(member.to_string()));
        let script = format!("MGET #{}", members.join(" #"));
        self.record(group, &script, Call::Transaction(reads.collect())).await
    }

    async fn operate(&self, group: &str, [x, y, z]: [&str; 3], choice: u8) {
        let value = format!("v{}", self.shared.histories.borrow_mut().tick());
        let [first, second] = [x, y].map(str::to_string);
        let both = vec![(first.clone(), value.clone()), (second.clone(), value.clone())];
        let (script, call) = match choice {
            0 => return drop(self.read(group, &MEMBERS).await),
            1 => return drop(self.read(group, &[x]).await),
            2 => return self.watch(group, [x, y, z], value).await,
            3 => (format!("MSET #{x} {value} #{y} {value}"), Call::StoreAll(both)),
            4 => (format!("MSETNX #{x} {value} #{y} {value}"), Call::CreateAll(both)),
            5 => (format!("RENAME #{x} #{y}"), Call::Rename(first, second)),
            6 => (
                format!("MULTI; GETDEL #{x}; GETSET #{y} {value}; EXEC"),
                Call::Transaction(vec![Call::Take(first), Call::Swap(second, value)]),
            ),
            _ => (
                format!("MULTI; GETDEL #{x}; DEL #{y}; EXEC"),
                Call::Transaction(vec![Call::Take(first), Call::Remove(second)]),
            ),
        };
        self.record(group, &script, call).await;
    }

    /// Writes one key on the condition that the two others have not changed since they were read.
    async fn watch(&self, group: &str, [x, y, z]: [&str; 3], value: String) {
        if let Outcome::Replied(_) = self.send(group, &format!("UNWATCH; WATCH #{x} #{y}")).await
            && self.is_connected()
            && let Some(seen) = self.read(group, &[x, y]).await
        {
            let reads = [x, y].map(|member| Call::Get(member.to_string()));
            let store = Call::StoreAll(vec![(z.to_string(), value.clone())]);
            let call = Call::Watched(Box::new((Call::Transaction(reads.into()), seen, store)));
            let exec = async {
                match self.is_connected() {
                    true => self.send(group, &format!("MULTI; SET #{z} {value}; EXEC")).await,
                    false => Outcome::Replied(NIL.to_string()),
                }
            };
            Histories::record(&self.shared.histories, (group, call), exec).await;
        }
        self.send(group, "UNWATCH").await;
    }

    /// Mostly uses one group, to cause contention. The others stay idle long enough for reclaim.
    async fn run(mut self, mut rng: SmallRng, (prefix, hosts): (&str, usize)) {
        while !self.shared.is_over.get() {
            self.host = rng.random_range(0..hosts);
            let number = if rng.random_ratio(2, 3) { 0 } else { rng.random_range(1..40) };
            let group = self.shared.histories.borrow_mut().key(format!("{prefix}-{number}"));
            let mut members = MEMBERS;
            members.shuffle(&mut rng);
            self.operate(&group, members, rng.random_range(0..8)).await;
            sleep(Duration::from_millis(rng.random_range(1..200))).await;
        }
    }
}

/// Clients of all hosts.
pub struct TransactionLoad {
    shared: Rc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl TransactionLoad {
    /// Gives database 0 the mode `serial`, and starts the clients on keys with this prefix.
    pub async fn start(sim: &Sim, seed: u64, prefix: &'static str) -> Self {
        let (http, deadline) =
            (sim.client(CLIENT_TIMEOUT), Instant::now() + Duration::from_secs(120));
        let mut request = HttpRequest::new(Method::PUT, "/v1/buckets/redis-0");
        request.body = r#"{"mode": "serial"}"#.into();
        for server in sim.servers().iter().cycle() {
            let response = http.send(server, request.clone()).await;
            if response.as_ref().is_ok_and(|response| response.status == 200) {
                break;
            }
            assert!(Instant::now() < deadline, "the database cannot be declared: {response:?}");
            sleep(Duration::from_secs(1)).await;
        }
        // A node that does not know the mode yet refuses requests on several keys.
        sleep(Duration::from_secs(3)).await;
        let (shared, hosts) = (Rc::<Shared>::default(), sim.servers().len());
        let start = |number| {
            let redis = sim.redis_client(2 * CLIENT_TIMEOUT);
            let client = Client { redis, host: 0, shared: shared.clone() };
            spawn_local(client.run(SmallRng::seed_from_u64(seed << 8 | number), (prefix, hosts)))
        };
        Self { clients: (0..CLIENTS).map(start).collect(), shared }
    }

    pub async fn stop(&mut self) {
        self.shared.is_over.set(true);
        for client in self.clients.drain(..) {
            client.await.expect("a client ends");
        }
    }

    /// Returns how many operations got a reply, were rejected, and have an unknown outcome.
    pub fn outcomes(&self) -> [u64; 3] {
        self.shared.histories.borrow().outcomes
    }

    /// Reads every group through `host`, to reveal lost writes. Returns those that are unreadable.
    pub async fn read_all(&self, sim: &Sim, host: usize) -> Vec<String> {
        let client =
            Client { redis: sim.redis_client(CLIENT_TIMEOUT), host, shared: self.shared.clone() };
        let groups = Vec::from_iter(self.shared.histories.borrow().keys.keys().cloned());
        let mut unreadable = Vec::new();
        for group in groups {
            if client.read(&group, &MEMBERS).await.is_none() {
                unreadable.push(format!("{group} cannot be read after the faults"));
            }
        }
        unreadable
    }

    pub fn violations(&self) -> Vec<String> {
        self.shared.histories.borrow().violations().collect()
    }
}

/// Runs the load under the faults of a scenario.
pub async fn run(scenario: Scenario) -> AtomicReport {
    let settings = [scenario.settings, &[SMALL_CACHE]].concat().leak();
    let scenario = &Scenario { redis: true, strict: true, settings, ..scenario };
    let mut runner = FaultRunner::new(scenario).await;
    let mut load = TransactionLoad::start(&runner.sim, scenario.seed, "group").await;
    let operator = scenario.moves.then(|| Operator::start(&runner.sim, scenario));
    runner.run_faults(operator.as_ref()).await;
    load.stop().await;
    let moves = (0..scenario.hosts).filter_map(|host| runner.sim.move_metrics(host));
    let moved = moves.map(|moves| moves.received.1).sum();
    runner.clear_faults().await;
    if let Some(operator) = &operator {
        runner.wait_for_moves(operator).await;
    }
    let host = (0..scenario.hosts).find(|host| runner.sim.is_serving(*host));
    let mut violations = load.read_all(&runner.sim, host.expect("a node serves")).await;
    violations.extend(load.violations());
    violations.extend(runner.violations.iter().map(ToString::to_string));
    let (outcomes, erased, fired) = (load.outcomes(), runner.sim.erased(), runner.fault_counts);
    AtomicReport { outcomes, preempted: 0, erased, moved, fired, violations }
}
