//! Injects faults one at a time into a cluster under checked load, and reports one row per fault.
//!
//! A trial counts only if there is evidence that the fault took effect. After each trial, every
//! affected node must serve again, no acknowledged write may be lost, no node may have reported
//! itself ready while serving nothing (see `watch.rs`), and each process must have reacted as the
//! [`Fault`] expects. Rejected requests are reported but are not violations, because a request must
//! be rejected when its quorum is unreachable.

use std::fmt;
use std::time::{Duration, Instant};

use hyper::Method;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::faults::Fault;
use super::testbed::{NODES, Testbed};
use super::watch::ZombieMonitor;
use super::{Load, TIMEOUT};
use crate::check::{MinimumActivity, Outcome};
use crate::load::Plan;
use crate::load::http::HttpRequest;
use crate::load::run::LoadTarget;
use crate::power::MissingPrerequisite;

pub const KEYS: u32 = 80;
/// The number of operations to run before a fault, and again after it is healed.
const OPERATIONS_PER_PHASE: usize = 40;
/// The longest wait for evidence that a fault took effect.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(15);
const REPORTED_VIOLATIONS_MAX: usize = 5;

/// The result of injecting one fault.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialResult {
    pub fault: String,
    /// The affected nodes.
    pub nodes: Vec<usize>,
    pub lasted_ms: u64,
    /// Evidence that the fault took effect.
    pub shown: String,
    /// Acknowledged operations. Like the next two counts, it covers injection to end of recovery.
    pub ok: usize,
    /// Rejected operations, which had no effect.
    pub refused: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// The time from healing until every affected node accepted a write with a strict quorum.
    pub served_again_ms: u64,
    pub violations: Vec<String>,
    /// The reason why this machine could not inject the fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_run: Option<String>,
}

pub fn table_header() -> String {
    let columns =
        ("fault", "lasted s", "ok", "refused", "unknown", "again s", "violations", "shown by");
    format!(
        "{:<24} {:>8} {:>7} {:>8} {:>8} {:>8} {:>10}  {}",
        columns.0, columns.1, columns.2, columns.3, columns.4, columns.5, columns.6, columns.7
    )
}

impl fmt::Display for TrialResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(reason) = &self.not_run {
            return write!(f, "{:<24} NOT RUN: {reason}", self.fault);
        }
        write!(
            f,
            "{:<24} {:>8.1} {:>7} {:>8} {:>8} {:>8.1} {:>10}  {}",
            self.fault,
            self.lasted_ms as f64 / 1e3,
            self.ok,
            self.refused,
            self.unknown,
            self.served_again_ms as f64 / 1e3,
            self.violations.len(),
            self.shown
        )?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n    {violation}"))
    }
}

/// Starts load on all nodes, warms it up and returns it stopped. It runs only during trials.
pub async fn load(testbed: &Testbed, seed: u64, query: &str) -> Load {
    let plan = Plan {
        seed,
        clients: 2 * NODES as u32,
        operations: u32::MAX,
        keys: KEYS,
        read_percent: 40,
        delete_percent: 4,
        token_percent: 60,
        padding: 200,
    };
    let (servers, level) = (testbed.cluster.servers(), "quorum".to_string());
    let target = LoadTarget { servers, level, query: query.to_string(), think_ms: 120 };
    let mut load = Load::start(plan, target).await;
    load.wait_for_operations(OPERATIONS_PER_PHASE).await;
    load.stop().await;
    load
}

/// Injects a fault for at least `hold`, heals it and checks the result. Fails if the fault could
/// not be healed, which leaves the testbed unusable.
pub async fn run_trial(
    fault: &Fault,
    hold: Duration,
    testbed: &mut Testbed,
    load: &mut Load,
) -> Result<TrialResult, MissingPrerequisite> {
    let mut result =
        TrialResult { fault: fault.to_string(), nodes: fault.nodes(), ..TrialResult::default() };
    load.resume();
    load.wait_for_operations(OPERATIONS_PER_PHASE).await;
    let (from_ms, start) = (load.recorder.now_ms(), Instant::now());
    let watch =
        ZombieMonitor::start(result.nodes.iter().map(|node| testbed.watch_target(*node)).collect());
    let active = match fault.inject(testbed).await {
        Ok(active) => active,
        Err(MissingPrerequisite(reason)) => {
            result.not_run = Some(reason);
            fault.heal(testbed, super::faults::ActiveFault::default()).await?;
            load.stop().await;
            watch.stop().await;
            return Ok(result);
        }
    };
    loop {
        let evidence = fault.evidence(testbed, &active).await;
        if start.elapsed() >= hold && (evidence.is_some() || start.elapsed() > EVIDENCE_TIMEOUT) {
            result.shown = evidence.unwrap_or_default();
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    if result.shown.is_empty() {
        result.violations.push(format!("vacuous: {fault} does not show"));
    }
    result.violations.extend(fault.check_processes(testbed, &active).await);
    watch.wait_for_verdict().await;
    result.lasted_ms = millis(start.elapsed());
    let healed_at = Instant::now();
    fault.heal(testbed, active).await?;
    result.violations.extend(fault.restart_after_late_exit(testbed).await);
    let not_serving = wait_until_serving(testbed, &result.nodes).await;
    result.served_again_ms = millis(healed_at.elapsed());
    result.violations.extend(not_serving);
    load.wait_for_operations(OPERATIONS_PER_PHASE).await;
    load.stop().await;
    // A disk failure at the very end of the fault may cause an exit only now.
    result.violations.extend(fault.restart_after_late_exit(testbed).await);
    result.violations.extend(watch.stop().await);
    count_outcomes(load, from_ms, &mut result);
    let report = load.check_so_far().await;
    result
        .violations
        .extend(report.violations.iter().take(REPORTED_VIOLATIONS_MAX).map(ToString::to_string));
    Ok(result)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn count_outcomes(load: &Load, from_ms: u64, result: &mut TrialResult) {
    let history = load.recorder.history();
    for operation in history.operations.iter().filter(|o| o.start_ms >= from_ms) {
        match operation.outcome {
            Outcome::Ok => result.ok += 1,
            Outcome::Fail => result.refused += 1,
            Outcome::Unknown => result.unknown += 1,
        }
    }
}

/// Waits until each node accepts a write with a strict quorum, and reports those that do not.
async fn wait_until_serving(testbed: &Testbed, nodes: &[usize]) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    let mut violations = Vec::new();
    for node in nodes {
        loop {
            let path = format!(
                "/v1/kv/probe/{}?w=quorum&sloppy=false&timeout=1s",
                testbed.probe_key(*node)
            );
            let mut put = HttpRequest::new(Method::PUT, path);
            put.body = "again".into();
            let response = testbed.cluster.request(*node, put).await;
            if response.as_ref().is_ok_and(|response| response.status == 204) {
                break;
            }
            if Instant::now() > deadline {
                let body = response.map(|response| response.text());
                violations.push(format!("not serving: node {node} does not serve again: {body:?}"));
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    violations
}

/// Waits for hinted handoff to finish, writes and reads every key without faults, and compares the
/// replicas. Returns the violations.
pub async fn check_final_state(testbed: &Testbed, load: &Load) -> Vec<String> {
    testbed.cluster.wait_for_hinted_handoff().await;
    let requirements = MinimumActivity {
        operations: 4 * OPERATIONS_PER_PHASE,
        ok_percent: 50,
        settled_keys: KEYS as usize,
    };
    let report = load.finish_and_check(&testbed.cluster, requirements).await;
    report.violations.iter().take(REPORTED_VIOLATIONS_MAX).map(ToString::to_string).collect()
}

/// Returns one of each fault, with the shortest duration that shows its effect.
pub fn all_faults() -> Vec<(Fault, Duration)> {
    let s = Duration::from_secs;
    vec![
        (Fault::Kills { node: 4, times: 3 }, s(1)),
        (Fault::Pause { node: 3 }, s(4)),
        (Fault::split(1), s(3)),
        (Fault::isolate(2), s(3)),
        (Fault::drop_outgoing(0), s(3)),
        (Fault::bridge(4), s(3)),
        (Fault::PacketLoss { percent: 20 }, s(2)),
        (Fault::BandwidthLimit { node: 1, kbit: 256 }, s(2)),
        (Fault::FullDisk { node: 2 }, s(2)),
        (Fault::StartOnFullDisk { node: 3 }, s(1)),
        (Fault::SlowDisk { node: 0 }, s(2)),
        (Fault::sync_fails(1), s(1)),
        (Fault::writes_fail(4), s(1)),
        (Fault::reads_fail(3), s(2)),
        (Fault::slow_sync(2), s(2)),
        (Fault::no_descriptors(3), s(1)),
        (Fault::MemoryLimit { node: 0, mib: 32 }, s(1)),
        (Fault::ClockJump { node: 1 }, s(1)),
    ]
}

/// Picks a random fault, target and duration.
pub fn random_fault(rng: &mut SmallRng) -> (Fault, Duration) {
    let node = rng.random_range(0..NODES);
    let fault = match rng.random_range(0..18) {
        0 => Fault::Kills { node, times: rng.random_range(1..8) },
        1 => Fault::Pause { node },
        2 => Fault::split(node),
        3 => Fault::isolate(node),
        4 => Fault::drop_outgoing(node),
        5 => Fault::bridge(node),
        6 => Fault::PacketLoss { percent: rng.random_range(1..31) },
        7 => Fault::BandwidthLimit { node, kbit: rng.random_range(64..1_024) },
        8 => Fault::FullDisk { node },
        9 => Fault::StartOnFullDisk { node },
        10 => Fault::SlowDisk { node },
        11 => Fault::sync_fails(node),
        12 => Fault::writes_fail(node),
        13 => Fault::slow_sync(node),
        14 => Fault::no_descriptors(node),
        15 => Fault::MemoryLimit { node, mib: rng.random_range(32..128) },
        16 => Fault::reads_fail(node),
        _ => Fault::ClockJump { node },
    };
    // Usually short, occasionally a minute.
    let seconds = if rng.random_range(0..8) == 0 { 60 } else { rng.random_range(2..20) };
    (fault, Duration::from_secs(seconds))
}
