//! Runs random scenarios over a range of seeds and records the range in a ledger, or replays one
//! scenario for debugging.
//!
//! Run it with `tests/run soak --seeds N`. The ledger is a file with one JSON line per invocation:
//! first and last seed, commit, simulated hours and failures. Without `--from`, the range continues
//! where the ledger ends.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use kvasir_tests::ledger::{append, cache_path, commit};
use kvasir_tests::sim::{FaultScript, Scenario, campaign};
use serde_json::{Value, json};

/// From this many scenarios on, a soak fails if it never exercised some mechanism of the nodes.
const MIN_SCENARIOS_FOR_COVERAGE: u64 = 50;

#[derive(Parser)]
#[command(name = "kvasir-soak", about = "Random simulations over many seeds.")]
struct Arguments {
    /// The number of seeds
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed (default: one above the highest in the ledger)
    #[arg(long)]
    from: Option<u64>,
    /// The ledger file (default: kvasir/soak.jsonl in the user's cache directory)
    #[arg(long)]
    ledger: Option<PathBuf>,
    /// Run only this seed, and do not record it in the ledger
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: run this fault script instead of the one generated from the seed
    #[arg(long, requires = "seed")]
    script: Option<FaultScript>,
    /// Scenarios in which tombstones are erased as early as allowed, with their own ledger
    #[arg(long, conflicts_with = "short")]
    reclaim: bool,
    /// Scenarios with two data centers, with their own ledger
    #[arg(long, conflicts_with_all = ["short", "reclaim"])]
    centers: bool,
    /// Scenarios in which nodes join and leave, with their own ledger
    #[arg(long, conflicts_with_all = ["short", "reclaim", "centers"])]
    moves: bool,
    /// Scenarios in which only Merkle trees repair, with their own ledger
    #[arg(long, conflicts_with_all = ["short", "reclaim", "centers", "moves"])]
    trees: bool,
    /// Scenarios with Redis clients, with their own ledger
    #[arg(long, conflicts_with_all = ["short", "reclaim", "centers", "moves", "trees"])]
    redis: bool,
    /// Scenarios that change replication factors and data centers, with their own ledger
    #[arg(long, conflicts_with_all = ["short", "reclaim", "centers", "moves", "trees", "redis"])]
    shapes: bool,
    /// With --seed: a short scenario on three nodes
    #[arg(long, requires = "seed")]
    short: bool,
    /// With --seed: where to write the history
    #[arg(long, requires = "seed")]
    history: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.seed.is_some() { run_one(&arguments) } else { run_many(&arguments) }
}

fn scenario_generator(arguments: &Arguments) -> fn(u64) -> Scenario {
    match kind(arguments) {
        Some("reclaim") => Scenario::reclaiming,
        Some("centers") => Scenario::two_datacenters,
        Some("moves") => Scenario::moving,
        Some("shapes") => Scenario::reshaping,
        Some("redis") => Scenario::redis,
        Some(_) => Scenario::anti_entropy,
        None => Scenario::random,
    }
}

/// Returns the selected kind of scenario, or `None` for general ones.
fn kind(arguments: &Arguments) -> Option<&'static str> {
    let kinds = [
        (arguments.reclaim, "reclaim"),
        (arguments.centers, "centers"),
        (arguments.moves, "moves"),
        (arguments.shapes, "shapes"),
        (arguments.trees, "trees"),
        (arguments.redis, "redis"),
    ];
    kinds.into_iter().find_map(|(on, kind)| on.then_some(kind))
}

/// Lists the mechanisms that these scenarios should have exercised but never did.
fn missing_coverage(arguments: &Arguments, report: &campaign::CampaignReport) -> Vec<String> {
    let mut missing: Vec<String> = match kind(arguments) {
        Some("trees" | "moves" | "shapes") => vec![],
        _ => report.work.missing().iter().map(ToString::to_string).collect(),
    };
    let repaired = report.work.count("keys repaired by trees");
    if arguments.trees && repaired == 0 {
        missing.push("no key was repaired by trees".to_string());
    }
    if arguments.moves && report.moved == 0 {
        missing.push("no replica was moved".to_string());
    }
    if arguments.reclaim && report.erased == 0 {
        missing.push("no set was erased".to_string());
    }
    missing
}

fn run_one(arguments: &Arguments) -> ExitCode {
    let seed = arguments.seed.unwrap_or_default();
    let mut scenario =
        if arguments.short { Scenario::short(seed) } else { scenario_generator(arguments)(seed) };
    if let Some(script) = &arguments.script {
        scenario.script = script.clone();
    }
    println!("{}", campaign::repro_command(&scenario));
    let result = campaign::run_scenario(&scenario);
    if let Some(path) = &arguments.history {
        let written = fs::File::create(path).and_then(|mut file| result.history.write(&mut file));
        if let Err(error) = written {
            eprintln!(
                "{}: {error}. try: --history in a directory that can be written",
                path.display()
            );
        }
    }
    println!(
        "ok/fail/unknown {:?}, faults {:?}, overlap {} %, conflicts {}, trace {:016x}, simulated {:?}",
        result.outcomes,
        result.fault_counts,
        result.overlap_percent,
        result.conflicts,
        result.trace,
        result.simulated
    );
    result.violations.iter().take(20).for_each(|violation| println!("{violation}"));
    println!("{} violations", result.violations.len());
    ExitCode::from(u8::from(!result.violations.is_empty()))
}

fn run_many(arguments: &Arguments) -> ExitCode {
    let name = match kind(arguments) {
        Some(kind) => format!("soak-{kind}.jsonl"),
        None => "soak.jsonl".to_string(),
    };
    let ledger = arguments.ledger.clone().unwrap_or_else(|| cache_path(&name));
    let from = arguments.from.unwrap_or_else(|| highest_seed(&ledger).map_or(0, |last| last + 1));
    let last = from + arguments.seeds.saturating_sub(1);
    println!("seeds {from} to {last}, ledger {}", ledger.display());
    let report =
        campaign::run_campaign(from..from + arguments.seeds, scenario_generator(arguments));
    println!("{report}");
    let missing = if report.scenarios < MIN_SCENARIOS_FOR_COVERAGE {
        vec![]
    } else {
        missing_coverage(arguments, &report)
    };
    missing.iter().for_each(|gap| println!("{gap} in {} stories", report.scenarios));
    let failed: Vec<u64> = report.failures.iter().map(|(seed, _)| *seed).collect();
    let line = json!({
        "first": from, "last": last, "stories": report.scenarios, "commit": commit(),
        "simulatedHours": report.simulated.as_secs_f64() / 3_600.0,
        "seconds": report.elapsed.as_secs(), "failed": failed,
    });
    if let Err(error) = append(&ledger, &line) {
        eprintln!("{}: {error}. try: --ledger FILE", ledger.display());
        return ExitCode::FAILURE;
    }
    ExitCode::from(u8::from(!failed.is_empty() || !missing.is_empty()))
}

fn highest_seed(ledger: &PathBuf) -> Option<u64> {
    let text = fs::read_to_string(ledger).ok()?;
    let last = |line: &str| serde_json::from_str::<Value>(line).ok()?["last"].as_u64();
    text.lines().filter_map(last).max()
}
