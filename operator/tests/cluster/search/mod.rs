//! A seeded search for ways in which the operator turns one problem into two.
//!
//! A cluster runs on few Kubernetes nodes with local disks. Each seed interleaves good and bad
//! changes of its spec with evictions, lost volumes, full disks, power cuts and crashes of the operator
//! (`actions`), and with an administrator's `mistakes`. It checks after every step (`checks`):
//!
//! - No write is lost, no copy removed, no member given up, and no locked data opened.
//! - No volume is deleted, or would be with the cluster, against the spec.
//! - Nothing that the operator does or allows takes a quorum away.
//! - A bad change reaches at most one member.
//! - Once the spec is valid and the faults are over, the cluster becomes ready, and stays so.
//!
//! `KVASIR_FIRST_SEED` and `KVASIR_SEEDS`, their number, choose other seeds.

mod actions;
mod checks;
mod mistakes;

use std::collections::BTreeSet;
use std::ops::Range;

use kvasir_operator::planted::{self, Bug};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Value, json};

use crate::moving::converge;
use crate::operator::{NAME, OperatorRun, TestBench};

const ACTIONS_PER_SEED: usize = 24;
const MISSING_IMAGE: &str = "kvasir:typo";
/// The image of the operator's own version, whose settings it can check.
const OWN_IMAGE: &str = concat!("kvasir:", env!("CARGO_PKG_VERSION"));

/// What went wrong.
type Finding = String;

struct Search {
    bench: TestBench,
    run: OperatorRun,
    random: TestRng,
    workers: usize,
    /// The racks that the cluster began with.
    racks: Value,
    /// The earlier specs, to which a change may revert.
    specs: Vec<Value>,
    /// The annotations that the conditions have printed.
    printed: BTreeSet<String>,
    is_locked: bool,
    log: Vec<String>,
}

impl Search {
    fn new(start: &TestBench, workers: usize, seed: u64) -> Self {
        let bench = start.fork();
        bench.world.faults().local_volumes = true;
        bench.world.faults().missing_images.insert(MISSING_IMAGE.to_owned());
        checks::guard_requests(&bench.world);
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
        let run = bench.new_run(None);
        let cluster = bench.object("kvclusters", NAME).expect("it exists");
        let racks = cluster["spec"]["topology"]["racks"].clone();
        let is_locked = cluster["spec"]["access"].is_object();
        let (specs, printed, log) = Default::default();
        Self { bench, run, random, workers, racks, specs, printed, is_locked, log }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    async fn explore(&mut self) -> Result<(), Finding> {
        // Each seed leaves out half of the actions, so that the others meet more often.
        let chosen = Vec::from_iter(actions::ALL.into_iter().filter(|_| self.below(2) == 0));
        let chosen = [&chosen[..], &actions::ALWAYS].concat();
        for _ in 0..ACTIONS_PER_SEED {
            let action = chosen[self.below(chosen.len())];
            self.act(action).await?;
            // No pass at all stands for an operator that is down.
            let passes = [0, 1, 1, 2, 3, 6][self.below(6)];
            for _ in 0..passes {
                self.pass().await?;
                for _ in 0..self.below(4) {
                    self.bench.world.turn();
                }
            }
        }
        self.heal().await
    }

    /// Runs one pass, and restarts the operator if it crashes. Returns whether the pass succeeded.
    async fn pass(&mut self) -> Result<bool, Finding> {
        let process = self.run.process.clone();
        let outcome = tokio::select! {
            biased;
            () = process.died() => None,
            succeeded = self.bench.pass(&mut self.run) => Some(succeeded),
        };
        if outcome.is_none() {
            self.log.push("the operator crashes".to_owned());
            self.run = self.bench.new_run(None);
        }
        checks::data_is_safe(&self.bench, self.is_locked)?;
        checks::always(&self.bench)?;
        self.remember_advice();
        Ok(outcome == Some(true))
    }

    /// Runs the operator and the world until nothing changes.
    async fn settle(&mut self) -> Result<(), Finding> {
        self.run = self.bench.new_run(None);
        let mut was_ready = false;
        for count in 0..150 {
            let before = (self.bench.current_state(), self.run.last_failures.clone());
            self.pass().await?;
            // The first pass may not see the last fault yet.
            let is_ready = count > 0 && self.bench.condition("Ready").0 == "True";
            if std::mem::replace(&mut was_ready, is_ready) && !is_ready {
                return Err("the cluster was called ready too early".to_owned());
            }
            self.bench.world.settle();
            if before == (self.bench.current_state(), self.run.last_failures.clone()) {
                return checks::at_rest(&self.bench);
            }
        }
        Err("the operator does not come to rest".to_owned())
    }
}

fn seeds(default: Range<u64>) -> Range<u64> {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = variable("KVASIR_FIRST_SEED").unwrap_or(default.start);
    first..first + variable("KVASIR_SEEDS").unwrap_or(default.end - default.start)
}

/// Returns up to `limit` findings that contain `about`, each with the seed and steps that led to it.
async fn search(seeds: Range<u64>, about: &str, limit: usize) -> Vec<String> {
    let mut starts = Vec::new();
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    for (workers, racks) in [(3, json!([])), (4, json!([])), (3, json!([])), (5, racks)] {
        let start = TestBench::on_local_disks(workers, |spec| {
            (spec["image"], spec["topology"]) = (json!(OWN_IMAGE), json!({"racks": racks}));
            spec["storage"]["retention"] = json!({"whenDeleted": "Delete"});
        });
        starts.push((start.await, workers));
    }
    // Locked by its spec and not by default, like a cluster of an earlier version.
    let (locked, _) = &starts[2];
    locked.edit(|spec| (spec["access"], spec["unauthenticated"]) = (json!({}), json!(false)));
    converge(locked).await;
    let mut reports = Vec::new();
    for seed in seeds {
        let (start, workers) = &starts[seed as usize % starts.len()];
        let mut search = Search::new(start, *workers, seed);
        if let Err(finding) = search.explore().await
            && finding.contains(about)
        {
            let (log, state) = (search.log.join("\n"), checks::describe(&search.bench));
            reports.push(format!("seed {seed}: {finding}\n{log}\n{state}"));
        }
        if reports.len() == limit {
            break;
        }
    }
    reports
}

async fn assert_nothing_is_found(default: Range<u64>) {
    let reports = search(seeds(default), "", 10).await;
    assert!(reports.is_empty(), "{}", reports.join("\n\n"));
}

#[tokio::test]
async fn first_seed_makes_nothing_worse() {
    assert_nothing_is_found(0..1).await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn operator_never_turns_one_problem_into_two() {
    assert_nothing_is_found(1..36).await;
}

/// Asserts that the search finds a planted bug, and by the check that is meant for it.
async fn assert_is_found(bug: Bug, expected: &str) {
    planted::install(Some(bug));
    let found = search(0..200, expected, 1).await.pop();
    planted::install(None);
    let report = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
    println!("{bug:?}: {}", report.lines().next().unwrap_or_default());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_volumes_that_are_not_retained() {
    assert_is_found(Bug::RetainOnlyWhileRunning, "would be deleted").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_eviction_beside_an_empty_replacement() {
    assert_is_found(Bug::BudgetTrustsReadiness, "takes a quorum away").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_deadlock_of_a_displaced_member() {
    assert_is_found(Bug::AllowDisplacement, "does not become ready").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_restart_beside_a_full_disk() {
    assert_is_found(Bug::IgnoreFullDisks, "takes a quorum away").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_bad_change_in_two_pods() {
    assert_is_found(Bug::TrustNewTemplates, "a bad change has reached").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_loss_of_volumes_that_were_being_deleted() {
    assert_is_found(Bug::IgnoreDeletedClaims, "writes are lost").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_recovery_by_a_dormant_annotation() {
    assert_is_found(Bug::KeepConfirmations, "was given up").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_rollback_that_removes_copies() {
    assert_is_found(Bug::RemoveUnasked, "copies were removed").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_deadlock_under_a_quota() {
    assert_is_found(Bug::IgnoreQuotas, "does not become ready").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn finds_reinstall_that_opens_the_data() {
    assert_is_found(Bug::ForgetProtection, "the data is open").await;
}
