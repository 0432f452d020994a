//! A soak test of real processes under real faults. Each round starts a fresh cluster and picks
//! faults, nodes and times at random, until the time is up.
//!
//! Run it with `tests/run soak --faults`. Each invocation appends one JSON line to a ledger file,
//! and writes a report with the result of every fault. A failing round stops at once, and its
//! history and node logs are kept in a directory next to the report.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use clap::Parser;
use kvasir_tests::ledger::{append, cache_path, commit};
use kvasir_tests::power::MissingPrerequisite;
use kvasir_tests::process::netns::{self, Network, Sandbox};
use kvasir_tests::process::testbed::{NODES, Testbed};
use kvasir_tests::process::trial::{self, TrialResult};
use kvasir_tests::process::{Load, run};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

/// Each round starts a new cluster, so that histories stay short.
const FAULTS_PER_ROUND: usize = 10;
/// Extra time for the last round to finish.
const LAST_ROUND: Duration = Duration::from_secs(20 * 60);

#[derive(Parser)]
#[command(name = "kvasir-faults", about = "Five real nodes under real faults.")]
struct Arguments {
    /// How long to run; the round in progress is then finished
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=10_080))]
    minutes: u64,
    /// Seed for faults, nodes, times and load (default: from the clock)
    #[arg(long)]
    seed: Option<u64>,
    /// The ledger file (default: kvasir/soak-faults.jsonl in the user's cache directory)
    #[arg(long)]
    ledger: Option<PathBuf>,
    /// The report file (default: kvasir/faults-SEED.json in the user's cache directory)
    #[arg(long)]
    report: Option<PathBuf>,
}

/// The results so far, as written to the report.
#[derive(Default)]
struct Progress {
    rounds: Vec<Value>,
    trials: Vec<TrialResult>,
    violations: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let clock = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let seed = arguments.seed.unwrap_or_else(|| clock().as_secs());
    let report =
        arguments.report.clone().unwrap_or_else(|| cache_path(&format!("faults-{seed}.json")));
    let ledger = arguments.ledger.clone().unwrap_or_else(|| cache_path("soak-faults.jsonl"));
    let duration = Duration::from_secs(arguments.minutes * 60);
    if let Some(dir) = report.parent()
        && let Err(error) = fs::create_dir_all(dir)
    {
        eprintln!("{}: {error}. try: --report FILE", dir.display());
        return ExitCode::FAILURE;
    }
    let mut args: Vec<OsString> = vec!["--seed".into(), seed.to_string().into()];
    args.extend(["--minutes".into(), arguments.minutes.to_string().into()]);
    args.extend(["--report".into(), report.clone().into()]);
    match netns::enter(&args, duration + LAST_ROUND) {
        Ok(Sandbox::Inside) => run(run_in_namespace(seed, duration, &report)),
        Ok(Sandbox::Outside(status)) => {
            let line = summary(&report, seed, &status.to_string());
            println!("report {}, ledger {}", report.display(), ledger.display());
            if let Err(error) = append(&ledger, &line) {
                eprintln!("{}: {error}. try: --ledger FILE", ledger.display());
                return ExitCode::FAILURE;
            }
            ExitCode::from(u8::from(!status.success()))
        }
        Err(MissingPrerequisite(reason)) => {
            eprintln!("NOT RUN: faults of networks, disks and clocks: {reason}");
            ExitCode::FAILURE
        }
    }
}

async fn run_in_namespace(seed: u64, duration: Duration, report: &Path) -> ExitCode {
    let (start, mut progress) = (Instant::now(), Progress::default());
    let network = match Network::new(NODES) {
        Ok(network) => Rc::new(network),
        Err(MissingPrerequisite(reason)) => {
            eprintln!("NOT RUN: {reason}");
            return ExitCode::FAILURE;
        }
    };
    for round in 0.. {
        if start.elapsed() >= duration || !progress.violations.is_empty() {
            break;
        }
        let seed = seed.wrapping_add(round * 1_000_000_007);
        // Even rounds use strict quorums. Odd rounds allow fallback replicas.
        let query = if round % 2 == 0 { "timeout=3s&sloppy=false" } else { "timeout=3s" };
        println!(
            "round {round}: seed {seed}, {query}, {:?} gone\n{}",
            start.elapsed(),
            trial::table_header()
        );
        if let Err(MissingPrerequisite(reason)) =
            self::round(seed, query, &network, report, &mut progress).await
        {
            eprintln!("round {round} was aborted: {reason}");
            progress.violations.push(reason);
        }
        progress.rounds.push(json!({ "seed": seed, "query": query }));
        write_report(report, &progress);
    }
    println!("{}", table(&progress.trials));
    progress.violations.iter().for_each(|violation| println!("{violation}"));
    let (rounds, faults) = (progress.rounds.len(), progress.trials.len());
    println!(
        "{} violations, {rounds} rounds, {faults} faults, {:?}",
        progress.violations.len(),
        start.elapsed()
    );
    ExitCode::from(u8::from(!progress.violations.is_empty()))
}

async fn round(
    seed: u64,
    query: &str,
    network: &Rc<Network>,
    report: &Path,
    progress: &mut Progress,
) -> Result<(), MissingPrerequisite> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut testbed = Testbed::new(network.clone()).await?;
    let mut load = trial::load(&testbed, seed, query).await;
    for _ in 0..FAULTS_PER_ROUND {
        let (fault, hold) = trial::random_fault(&mut rng);
        let trial_result = trial::run_trial(&fault, hold, &mut testbed, &mut load).await?;
        println!("{trial_result}");
        progress.violations.extend(trial_result.violations.iter().cloned());
        progress.trials.push(trial_result);
        write_report(report, progress);
        if !progress.violations.is_empty() {
            save_artifacts(report, &testbed, &load);
            return Ok(());
        }
    }
    let violations = trial::check_final_state(&testbed, &load).await;
    if !violations.is_empty() {
        progress.violations.extend(violations);
        save_artifacts(report, &testbed, &load);
    }
    Ok(())
}

/// Saves the history and logs of a failed round.
fn save_artifacts(report: &Path, testbed: &Testbed, load: &Load) {
    let dir = report.with_extension("kept");
    let saved = fs::create_dir_all(&dir).and_then(|()| {
        for node in 0..NODES {
            fs::write(dir.join(format!("node-{node}.log")), testbed.cluster.log(node))?;
        }
        load.recorder.history().write(&mut fs::File::create(dir.join("history.jsonl"))?)
    });
    match saved {
        Ok(()) => println!("history and logs are kept in {}", dir.display()),
        Err(error) => eprintln!("{}: {error}", dir.display()),
    }
}

fn write_report(report: &Path, progress: &Progress) {
    let all = json!({ "rounds": progress.rounds, "faults": progress.trials, "violations": progress.violations });
    if let Err(error) = fs::write(report, format!("{all:#}\n")) {
        eprintln!("{}: {error}. try: --report FILE", report.display());
    }
}

/// Formats a summary with one row per kind of fault.
fn table(trials: &[TrialResult]) -> String {
    let mut rows: BTreeMap<&str, (usize, usize, TrialResult)> = BTreeMap::new();
    for trial_result in trials {
        let row = rows.entry(&trial_result.fault).or_default();
        (row.0, row.1) = (row.0 + 1, row.1 + usize::from(trial_result.not_run.is_some()));
        let sum = &mut row.2;
        (sum.ok, sum.refused) = (sum.ok + trial_result.ok, sum.refused + trial_result.refused);
        sum.unknown += trial_result.unknown;
        sum.served_again_ms = sum.served_again_ms.max(trial_result.served_again_ms);
        sum.violations.extend(trial_result.violations.iter().cloned());
    }
    let head = ("fault", "times", "not run", "ok", "refused", "unknown", "again s", "violations");
    let mut table = format!(
        "\n{:<24} {:>6} {:>7} {:>8} {:>8} {:>8} {:>8} {:>10}",
        head.0, head.1, head.2, head.3, head.4, head.5, head.6, head.7
    );
    for (fault, (times, not_run, sum)) in rows {
        let again = sum.served_again_ms as f64 / 1e3;
        table += &format!(
            "\n{fault:<24} {times:>6} {not_run:>7} {:>8} {:>8} {:>8} {again:>8.1} {:>10}",
            sum.ok,
            sum.refused,
            sum.unknown,
            sum.violations.len()
        );
    }
    table + "\n(the longest time until served again)"
}

/// Builds the ledger line from whatever report the run wrote before it ended.
fn summary(report: &Path, seed: u64, exit_status: &str) -> Value {
    let text = fs::read_to_string(report).unwrap_or_default();
    let progress: Value = serde_json::from_str(&text).unwrap_or_default();
    let count = |field: &str| progress[field].as_array().map_or(0, Vec::len);
    json!({
        "seed": seed, "commit": commit(), "rounds": count("rounds"), "faults": count("faults"),
        "violations": count("violations"), "ended": exit_status, "report": report,
    })
}
