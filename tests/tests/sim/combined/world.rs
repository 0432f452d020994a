//! State that the workloads share: the cluster, the seeded RNG, the phase, and claims about keys.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, Range};
use std::time::Duration;

use futures_util::future::join_all;
use kvasir::planted::Planted;
use kvasir_tests::sim::ALL_LARGE;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::faults::Fault;
use super::history::{History, PHASE_PREFIX};
use super::snapshot::Snapshot;
use crate::sim::database::{Database, let_merge};

/// Node settings only.
const SETTINGS: &[&str] = &[
    "reclaim.generation=2s",
    "reclaim.min_age=6s",
    "reclaim.pause=2s",
    "storage.memtable_bytes=64KiB",
];

/// A condition on keys that receive no more writes. It must hold in every later audit and backup.
struct Claim {
    since: u64,
    guarantee: &'static str,
    subject: String,
    predicate: Box<dyn Fn(&Snapshot) -> bool>,
}

/// The consistency levels of the databases that are written during faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Levels {
    /// Every reply is exact or an error, under any fault.
    Default,
    /// Quorums are sloppy and commands merge, so replies are exact only in a healthy cluster.
    Local,
}

pub struct World {
    pub cluster: Mutex<Database>,
    /// The number of hosts that clients use and that faults affect. One more host joins the cluster
    /// during the run.
    pub hosts: usize,
    /// Indexed by host.
    pub node_ids: Vec<String>,
    pub history: History,
    pub levels: Levels,
    /// False from the start of a faulty phase until the cluster has recovered.
    pub is_healthy: Cell<bool>,
    rng: RefCell<SmallRng>,
    claims: RefCell<Vec<Claim>>,
}

impl World {
    pub async fn new(seed: u64, levels: Levels, planted: Planted) -> Self {
        let hosts = 5 + seed as usize % 2;
        let settings = [SETTINGS, if seed % 4 >= 2 { &[ALL_LARGE] } else { &[] }].concat();
        let cluster = Database::new(seed, (hosts + 1, hosts), &settings, planted).await;
        if levels == Levels::Local {
            let_merge(&cluster, 0).await;
            let_merge(&cluster, 1).await;
        }
        let mut node_ids = Vec::new();
        for host in 0..=hosts {
            node_ids.push(cluster.node_id(host).await.to_string());
        }
        Self {
            node_ids,
            cluster: Mutex::new(cluster),
            hosts,
            levels,
            history: History::new(),
            is_healthy: Cell::new(true),
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            claims: RefCell::default(),
        }
    }

    pub fn random(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.random(0..choices.len() as u64) as usize].clone()
    }

    pub fn shuffled<T>(&self, all: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut all = Vec::from_iter(all);
        all.shuffle(&mut *self.rng.borrow_mut());
        all
    }

    pub fn random_host(&self) -> usize {
        self.random(0..self.hosts as u64) as usize
    }

    pub async fn random_sleep(&self, ms: Range<u64>) {
        sleep(Duration::from_millis(self.random(ms))).await;
    }

    /// Returns a new subject: an unused prefix for the keys of one test case.
    pub fn new_subject(&self, workload: &str) -> String {
        format!("{workload}{}:", self.history.tick())
    }

    pub fn claim(
        &self,
        guarantee: &'static str,
        subject: &str,
        predicate: impl Fn(&Snapshot) -> bool + 'static,
    ) {
        let (since, subject) = (self.history.tick(), subject.to_string());
        self.claims.borrow_mut().push(Claim {
            since,
            guarantee,
            subject,
            predicate: Box::new(predicate),
        });
    }

    /// Checks the claims that were made before a logical time.
    pub fn check_claims(&self, snapshot: &Snapshot, before: u64) {
        for claim in self.claims.borrow().iter().filter(|claim| claim.since < before) {
            if !(claim.predicate)(snapshot) {
                self.history.record_violation(
                    claim.guarantee,
                    &claim.subject,
                    snapshot.describe(&claim.subject),
                );
            }
        }
    }
}

/// A period in which workloads start requests. It ends when all of them have completed.
pub struct Phase<'a> {
    world: &'a World,
    pub client: Client<'a>,
    pub fault: Option<Fault>,
    pub length: Duration,
    started: Instant,
}

impl Deref for Phase<'_> {
    type Target = World;

    fn deref(&self) -> &World {
        self.world
    }
}

impl<'a> Phase<'a> {
    pub async fn begin(world: &'a World, fault: Option<Fault>, length: Duration) -> Self {
        world.is_healthy.set(fault.is_none());
        world.history.note(match fault {
            Some(fault) => format!("{PHASE_PREFIX} with a fault: {fault:?}"),
            None => format!("{PHASE_PREFIX} without faults"),
        });
        Self { world, client: Client::new(world).await, fault, length, started: Instant::now() }
    }

    pub fn is_healthy(&self) -> bool {
        self.fault.is_none()
    }

    /// Whether no reply may be stale, miss a key or repeat another.
    pub fn is_exact(&self) -> bool {
        self.is_healthy() || self.levels == Levels::Default
    }

    pub fn is_over(&self) -> bool {
        self.started.elapsed() >= self.length
    }

    /// Starts `episode` at `count` random moments of the phase. Episodes run concurrently, so one
    /// that waits for a timeout does not delay the others.
    pub async fn scatter(&self, count: usize, episode: impl AsyncFn()) {
        join_all((0..count).map(async |_| {
            self.random_sleep(0..self.length.as_millis() as u64).await;
            episode().await;
        }))
        .await;
    }
}
