//! Runs many scenarios in parallel, shrinks the failures and prints a command that reproduces each.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::scenario::{Scenario, ScenarioResult, execute};
use super::script::FaultScript;
use crate::check::{Violation, WorkCounters};

/// The maximum number of runs spent on shrinking one failure.
const SHRINK_TRIALS: u32 = 40;

/// The combined results of many scenarios.
#[derive(Debug, Default)]
pub struct CampaignReport {
    pub scenarios: u64,
    /// Total simulated time.
    pub simulated: Duration,
    /// Real time.
    pub elapsed: Duration,
    /// Operations by outcome: ok, fail, unknown.
    pub outcomes: [usize; 3],
    /// Reads that returned siblings.
    pub conflicts: usize,
    /// Records that reclaim erased.
    pub erased: u64,
    /// Obsolete rows (one actor's dots) that reclaim pruned from causal contexts.
    pub pruned_rows: u64,
    /// Chunks of replicas that were moved.
    pub moved: u64,
    /// How often each kind of fault happened.
    pub fired: BTreeMap<&'static str, u32>,
    /// The nodes' work counters.
    pub work: WorkCounters,
    /// The lowest percentage of operations that overlapped a fault in any scenario.
    pub min_overlap_percent: usize,
    /// Failed seeds, each with its first violation and a command that reproduces it.
    pub failures: Vec<(u64, String)>,
}

impl fmt::Display for CampaignReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (simulated, elapsed) = (self.simulated.as_secs_f64(), self.elapsed.as_secs_f64());
        writeln!(
            f,
            "{} stories, {:.2} simulated hours in {elapsed:.0} s: {:.0} simulated seconds per second",
            self.scenarios,
            simulated / 3_600.0,
            simulated / elapsed.max(0.001)
        )?;
        writeln!(
            f,
            "operations ok/fail/unknown {:?}, conflicts shown {}, sets erased {}, rows folded {}",
            self.outcomes, self.conflicts, self.erased, self.pruned_rows
        )?;
        writeln!(f, "work: {}", self.work)?;
        write!(f, "faults {:?}, least overlap {} %", self.fired, self.min_overlap_percent)?;
        for (_, failure) in &self.failures {
            write!(f, "\n{failure}")?;
        }
        Ok(())
    }
}

impl CampaignReport {
    fn add(&mut self, seed: u64, result: &ScenarioResult) {
        self.min_overlap_percent = match self.scenarios {
            0 => result.overlap_percent,
            _ => self.min_overlap_percent.min(result.overlap_percent),
        };
        self.scenarios += 1;
        self.simulated += result.simulated;
        self.conflicts += result.conflicts;
        self.work.add(&result.work);
        self.erased += result.erased;
        self.pruned_rows += result.dropped_context_rows;
        self.moved += result.moved_chunks;
        for (sum, more) in self.outcomes.iter_mut().zip(result.outcomes) {
            *sum += more;
        }
        for (kind, count) in &result.fault_counts {
            *self.fired.entry(kind).or_default() += count;
        }
        if let Some(first) = result.violations.first() {
            let more = result.violations.len() - 1;
            self.failures.push((seed, format!("seed {seed}: {first} (and {more} more)")));
        }
    }

    pub fn assert_no_failures(&self) {
        println!("{self}");
        assert!(
            self.failures.is_empty(),
            "{} of {} scenarios failed",
            self.failures.len(),
            self.scenarios
        );
    }
}

/// Runs one scenario. A panic anywhere in it counts as a violation.
pub fn run_scenario(scenario: &Scenario) -> ScenarioResult {
    catch_unwind(AssertUnwindSafe(|| super::run(execute(scenario)))).unwrap_or_else(|panic| {
        let message = panic_message(&*panic);
        ScenarioResult {
            violations: vec![Violation::Panicked { host: usize::MAX, description: message }],
            ..ScenarioResult::default()
        }
    })
}

pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without a message")
        .to_string()
}

/// Returns the smallest script found that still violates the same rule as `first`.
pub fn shrink_script(scenario: &Scenario, first: &Violation) -> FaultScript {
    scenario.script.shrink(SHRINK_TRIALS, |script| {
        let smaller = Scenario { script: script.clone(), ..scenario.clone() };
        run_scenario(&smaller).violations.iter().any(|v| v.rule() == first.rule())
    })
}

pub fn repro_command(scenario: &Scenario) -> String {
    let Scenario { soak_flag, seed, script, .. } = scenario;
    format!(
        "cargo run -p kvasir-system-tests -F planted-bugs --bin kvasir-soak -- {soak_flag}--seed {seed} --script '{script}'"
    )
}

/// Runs a scenario per seed on all cores and shrinks the failures. Stops after three failures.
pub fn run_campaign(
    seeds: impl Iterator<Item = u64>,
    scenario: impl Fn(u64) -> Scenario + Sync,
) -> CampaignReport {
    let seeds: Vec<u64> = seeds.collect();
    let (next, report, start) =
        (AtomicU64::new(0), Mutex::new(CampaignReport::default()), Instant::now());
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let work = || {
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::SeqCst) as usize) {
            let scenario = scenario(*seed);
            let result = run_scenario(&scenario);
            let smaller = result.violations.first().map(|first| shrink_script(&scenario, first));
            let mut report = report.lock().expect("no thread panics with the lock");
            report.add(*seed, &result);
            if let (Some(script), Some((_, text))) = (smaller, report.failures.last_mut()) {
                *text = format!("{text}\n  {}", repro_command(&Scenario { script, ..scenario }));
                if report.failures.len() >= 3 {
                    next.store(u64::MAX / 2, Ordering::SeqCst);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    let mut report = report.into_inner().expect("no thread panicked");
    report.elapsed = start.elapsed();
    report
}
