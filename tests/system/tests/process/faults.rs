//! Injects every kind of real fault once into five real nodes under load, checks the history, and
//! prints a report row per fault. Each node has its own network namespace and small file system.
//!
//! Needs root on Linux, and fails otherwise. `KVASIR_FAULTS=WORD` selects the faults whose names
//! contain `WORD`. `tests/run soak --faults` runs random faults for hours.

use std::rc::Rc;
use std::time::{Duration, Instant};

use kvasir_tests::process::faults::Fault;
use kvasir_tests::process::netns::Network;
use kvasir_tests::process::testbed::{NODES, Testbed};
use kvasir_tests::process::{run, trial};

const TEST_NAME: &str = "process::faults::each_fault_loses_no_acknowledged_write";
/// The limit for the whole run, which usually takes less than half of it.
const TIMEOUT: Duration = Duration::from_secs(240);

async fn run_all_faults() {
    let start = Instant::now();
    let network =
        Rc::new(Network::new(NODES).unwrap_or_else(|error| panic!("no network: {error:?}")));
    let mut testbed =
        Testbed::new(network).await.unwrap_or_else(|error| panic!("no testbed: {error:?}"));
    let mut load = trial::load(&testbed, 9, "timeout=3s&sloppy=false").await;
    println!("five nodes serve after {:?}\n{}", start.elapsed(), trial::table_header());
    let mut violations = Vec::new();
    let filter = std::env::var("KVASIR_FAULTS").unwrap_or_default();
    let is_selected = |fault: &(Fault, Duration)| fault.0.to_string().contains(&filter);
    for (fault, duration) in trial::all_faults().into_iter().filter(is_selected) {
        let result = trial::run_trial(&fault, duration, &mut testbed, &mut load).await;
        let result = result.unwrap_or_else(|error| panic!("{fault} cannot be undone: {error:?}"));
        println!("{result}");
        if let Some(error) = &result.not_run {
            violations.push(format!("{} could not be injected: {error}", result.fault));
        }
        violations.extend(result.violations);
    }
    violations.extend(trial::check_final_state(&testbed, &load).await);
    println!("all of it took {:?}", start.elapsed());
    if !violations.is_empty() {
        (0..NODES).for_each(|node| println!("node {node}:\n{}", testbed.cluster.log(node)));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
#[ignore = "needs root on Linux: tests/run root"]
fn each_fault_loses_no_acknowledged_write() {
    super::sandbox::in_sandbox(TEST_NAME, TIMEOUT, || run(run_all_faults()));
}
