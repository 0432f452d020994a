//! Runs one scenario: forms a cluster, runs load during a fault script, heals all faults and checks
//! the history.
//!
//! As in similar simulators, the first phase tests safety under faults and the second tests
//! liveness. After the faults end, the cluster has a fixed time to recover, and then every
//! operation must succeed. Finally, late frames and anti-entropy get time to finish, and each
//! replica is inspected individually.
//!
//! A node that loses its whole disk gets a new identity, never joins and is excluded from the
//! checks. A node that keeps its identity but loses data rebuilds itself, and must eventually serve
//! and agree with the others.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvasir::planted::Planted;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::fault_runner::{CLIENT_TIMEOUT, FaultRunner};
use super::moving::Operator;
use super::network_faults::NetworkConditions;
use super::script::{Fault, FaultScript, TimedFault, UnsyncedData};
use crate::check::{Evidence, History, MinimumActivity, Violation, WorkCounters, evaluate};
use crate::load::run::LoadTarget;
use crate::load::tally::Tally;
use crate::load::{Clock, Plan, Recorder, drive_while, fill};

/// The number of additional clients that increment counters in Redis scenarios.
const COUNTER_CLIENTS: u64 = 3;

/// The cluster, workload and faults of one simulation run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed for all random choices outside the script.
    pub seed: u64,
    /// The `kvasir-soak` flag that selects this kind of scenario. Empty for [`Scenario::random`].
    pub soak_flag: &'static str,
    pub hosts: usize,
    /// The first `members` hosts form the cluster. The others may join later.
    pub members: usize,
    /// Whether nodes join and leave.
    pub moves: bool,
    /// The number of data centers. Hosts are assigned round-robin.
    pub datacenters: usize,
    /// Replicas of each key per data center.
    pub replication_factor: usize,
    /// The consistency level of all requests.
    pub level: &'static str,
    /// The duration of the fault phase.
    pub chaos_ms: u64,
    pub script: FaultScript,
    /// Network conditions when no fault is active.
    pub conditions: NetworkConditions,
    /// Whether quorums are strict, so that each key must behave as a regular register.
    pub strict: bool,
    /// Whether the last write wins in all buckets.
    pub last_write_wins: bool,
    /// Whether clients use the Redis protocol, which implies last-write-wins.
    pub redis: bool,
    /// Additional `section.key=value` settings for all nodes.
    pub settings: &'static [&'static str],
    /// Additional query parameters for all requests.
    pub query: &'static str,
    pub clients: u32,
    /// Longest pause of a client between two operations, in milliseconds.
    pub think_ms: u64,
    pub keys: u32,
    /// The bug that is deliberately enabled in all nodes, to prove that the checks find it.
    pub planted: Planted,
    pub delete_percent: u32,
    /// A planted disk bug: syncing a path with this suffix does nothing.
    pub skip_sync: Option<&'static str>,
}

impl Scenario {
    /// Ten simulated minutes of random faults on five nodes with replication factor 3.
    pub fn random(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let conditions = NetworkConditions {
            loss_permille: rng.random_range(0..20),
            duplicate_permille: rng.random_range(0..50),
            delay_ms: rng.random_range(0..10),
            ..NetworkConditions::default()
        };
        let chaos_ms = 460_000;
        let script = FaultScript::random(&mut rng, 5, chaos_ms - 20_000);
        Self {
            seed,
            soak_flag: "",
            hosts: 5,
            datacenters: 1,
            members: usize::MAX,
            moves: false,
            replication_factor: 3,
            level: "quorum",
            chaos_ms,
            script,
            conditions,
            strict: seed.is_multiple_of(2),
            last_write_wins: false,
            redis: false,
            settings: &[],
            query: if seed.is_multiple_of(2) { "timeout=2s&sloppy=false" } else { "timeout=2s" },
            clients: 5,
            think_ms: 2_000,
            keys: 16,
            planted: Planted::default(),
            delete_percent: 4,
            skip_sync: None,
        }
    }

    /// A short run on three nodes with a random script, for finding planted bugs.
    pub fn short(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let chaos_ms = 50_000;
        let mut script = FaultScript::random(&mut rng, 3, chaos_ms - 10_000);
        script.0.retain(|t| !t.fault.loses_volume());
        let host = rng.random_range(0..3);
        script.0.push(TimedFault {
            at: rng.random_range(10_000..30_000),
            lasts: rng.random_range(500..5_000),
            fault: Fault::Crash(host, UnsyncedData::Dropped),
        });
        let (soak_flag, think_ms) = ("--short ", 500);
        Self { soak_flag, hosts: 3, chaos_ms, script, think_ms, keys: 8, ..Self::random(seed) }
    }

    /// Returns the percentage of operations that must succeed. It is lower for three hosts of which
    /// one rebuilds its volume, because any further fault then breaks the quorum. It is lowest for
    /// Redis scenarios, whose clients barely pause and so get many rejections during a long fault.
    fn min_ok_percent(&self) -> usize {
        let loses_volume = self.script.0.iter().any(|timed| timed.fault.loses_volume());
        let percent = match self.redis {
            true => 10,
            false if loses_volume && self.hosts == self.replication_factor => 30,
            false => 50,
        };
        if !super::has_fresh_seeds() {
            return percent;
        }
        // A fresh seed's faults can leave no quorum, so only the time without any fault counts.
        let is_quiet = |hundredth: &u64| {
            let at_ms = self.chaos_ms * hundredth / 100;
            self.script.0.iter().all(|timed| !(timed.at..timed.at + timed.lasts).contains(&at_ms))
        };
        percent * (0..100).filter(is_quiet).count() / 100
    }
}

#[derive(Clone, Debug, Default)]
pub struct ScenarioResult {
    pub violations: Vec<Violation>,
    pub fault_counts: BTreeMap<&'static str, u32>,
    /// A hash of all frames and outcomes. Identical runs have the same hash.
    pub trace: u64,
    pub simulated: Duration,
    /// Operations by outcome: ok, fail, unknown.
    pub outcomes: [usize; 3],
    /// Operations that overlapped a fault, in percent.
    pub overlap_percent: usize,
    /// Reads that returned siblings.
    pub conflicts: usize,
    pub work: WorkCounters,
    /// Records that reclaim erased, summed over all nodes since their last start.
    pub erased: u64,
    /// Per-actor entries of causal contexts that reclaim dropped, summed like `erased`.
    pub dropped_context_rows: u64,
    /// Chunks that nodes received in partition moves, summed like `erased`.
    pub moved_chunks: u64,
    pub history: History,
}

/// Returns the minimum that a history must contain for the check to be meaningful.
fn requirements(scenario: &Scenario) -> MinimumActivity {
    MinimumActivity {
        operations: (scenario.chaos_ms / 1_000) as usize,
        ok_percent: scenario.min_ok_percent(),
        settled_keys: scenario.keys as usize,
    }
}

/// Runs a scenario to completion. Must be called inside [`super::run`].
pub async fn execute(scenario: &Scenario) -> ScenarioResult {
    let start = Instant::now();
    let mut runner = FaultRunner::new(scenario).await;
    let plan = plan(scenario);
    let mut target = LoadTarget {
        servers: runner.servers(0..scenario.members.min(scenario.hosts)),
        level: scenario.level.to_string(),
        query: scenario.query.to_string(),
        think_ms: scenario.think_ms,
    };
    let recorder = Recorder::new(Clock::start());
    fill(&plan, 0, &target, &*runner.client(), &recorder).await;
    if scenario.reshapes() {
        target.servers = runner.servers([0, 1, 2, 0, 4].into_iter());
    }
    let chaos_from = recorder.now_ms();
    let running = Rc::new(Cell::new(true));
    let mut sessions = Vec::new();
    for client in 0..plan.clients {
        let (plan, target, recorder, running) =
            (plan.clone(), target.clone(), recorder.clone(), running.clone());
        let connection = runner.client();
        sessions.push(tokio::task::spawn_local(async move {
            drive_while(&plan, client, &target, &*connection, &recorder, &|| running.get()).await;
        }));
    }
    let tally = start_counter_clients(&runner, &target, &running, &mut sessions);
    let operator = scenario.moves.then(|| Operator::start(&runner.sim, scenario));
    runner.run_faults(operator.as_ref()).await;
    running.set(false);
    for session in sessions {
        session.await.expect("a session ends");
    }
    runner.clear_faults().await;
    if let Some(operator) = operator {
        runner.wait_for_moves(&operator).await;
    }
    let snapshots = runner.run_fault_free_phase(&plan, target, &recorder).await;
    check_counters(&mut runner, tally).await;
    (0..scenario.hosts).for_each(|host| runner.record_stats(host));
    let history = recorder.history();
    let report = evaluate(&Evidence {
        history: &history,
        min_activity: requirements(scenario),
        strict: scenario.strict,
        last_write_wins: scenario.last_write_wins,
        min_acks: scenario.min_acks(),
        fault_free_from_ms: Some(runner.fault_free_from_ms),
        full_disks: &scenario.script.full_disks(chaos_from, scenario.chaos_ms),
        earlier_records: &snapshots.before,
        final_records: &snapshots.after,
        resource_samples: &runner.resource_samples,
    });
    let mut result = ScenarioResult {
        violations: report.violations,
        outcomes: report.outcomes,
        conflicts: report.conflicts,
        work: runner.work,
        ..ScenarioResult::default()
    };
    result.violations.extend(runner.violations);
    result.overlap_percent = overlap_percent(scenario, &history, chaos_from);
    (result.erased, result.dropped_context_rows) = (runner.sim.erased(), runner.sim.pruned_rows());
    let moves = (0..scenario.hosts).filter_map(|host| runner.sim.move_metrics(host));
    result.moved_chunks = moves.map(|moves| moves.received.1).sum();
    result.fault_counts = runner.fault_counts;
    result.trace = trace(runner.sim.network_faults.trace(), &history);
    ScenarioResult { simulated: start.elapsed(), history, ..result }
}

/// Starts the clients that increment counters, in Redis scenarios only.
fn start_counter_clients(
    runner: &FaultRunner<'_>,
    target: &LoadTarget,
    running: &Rc<Cell<bool>>,
    sessions: &mut Vec<JoinHandle<()>>,
) -> Rc<Tally> {
    let (tally, scenario) = (Rc::new(Tally::default()), runner.scenario);
    for client in 0..if scenario.redis { COUNTER_CLIENTS } else { 0 } {
        let (tally, running, servers) = (tally.clone(), running.clone(), target.servers.clone());
        let connection = runner.sim.redis_client(CLIENT_TIMEOUT);
        // Only client 0 uses `GETSET`, and only with strict quorums. With sloppy ones, a fallback
        // replica that missed a write may return the same old value twice.
        let params = (scenario.seed + client, client == 0 && scenario.strict);
        sessions.push(tokio::task::spawn_local(async move {
            tally.drive(params, &servers, &connection, &|| running.get()).await;
        }));
    }
    tally
}

/// Records a violation for each counter whose value does not match the clients' increments.
async fn check_counters(runner: &mut FaultRunner<'_>, tally: Rc<Tally>) {
    let Some(tally) = Rc::into_inner(tally).filter(|_| runner.scenario.redis) else { return };
    let serving = (0..runner.scenario.hosts).filter(|host| runner.sim.is_serving(*host));
    let (servers, connection) = (runner.servers(serving), runner.sim.redis_client(CLIENT_TIMEOUT));
    runner.violations.extend(tally.check(&servers, &connection).await);
}

fn plan(scenario: &Scenario) -> Plan {
    Plan {
        seed: scenario.seed,
        clients: scenario.clients,
        operations: u32::MAX,
        keys: scenario.keys,
        read_percent: 40,
        delete_percent: scenario.delete_percent,
        token_percent: 60,
        padding: 100,
    }
}

fn overlap_percent(scenario: &Scenario, history: &History, chaos_from: u64) -> usize {
    let faults = &scenario.script.0;
    let overlapping = history.operations.iter().filter(|o| {
        let overlaps = |at: u64, duration: u64| {
            o.start_ms <= chaos_from + at + duration && o.end_ms >= chaos_from + at
        };
        faults.iter().any(|t| overlaps(t.at, t.lasts))
    });
    overlapping.count() * 100 / history.operations.len().max(1)
}

fn trace(frames: u64, history: &History) -> u64 {
    history.operations.iter().fold(frames, |trace, operation| {
        [operation.id, operation.start_ms, operation.end_ms, operation.outcome as u64]
            .iter()
            .fold(trace, |trace, value| (trace ^ value).wrapping_mul(0x0100_0000_01b3))
    })
}
