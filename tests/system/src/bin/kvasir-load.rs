//! The load generator as a client pod. It runs sessions against a Service until it is stopped, then
//! reads every key back and checks the whole history.
//!
//! `run` is the pod's main process. The other subcommands are started in the same pod by `kubectl
//! exec`. They communicate with `run` through files in a control directory, because an image with a
//! single binary has no shell and no port. The process that recorded a history also checks it, so
//! nothing is lost in transit. `judge` can be repeated, and each time reads and checks all keys
//! again.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{
    Clock, HttpClient, Plan, Recorder, RedisClient, RetryingClient, RetryingDial,
};
use kvasir_tests::load::{counters, drive_while, fill, read_final_state_with_retries};
use kvasir_tests::process;
use serde_json::{Value, json};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The window over which latency is reported.
const LATENCY_WINDOW_MS: u64 = 10_000;

#[derive(Parser)]
#[command(name = "kvasir-load", about = "Load with a recorded and judged history.")]
struct Arguments {
    /// Directory through which the other subcommands talk to `run`
    #[arg(long, default_value = "/tmp", global = true)]
    control: PathBuf,
    #[command(subcommand)]
    word: LoadCommand,
}

#[derive(Subcommand)]
enum LoadCommand {
    /// Writes every key once, then runs sessions until `judge` is called or the operations are used
    /// up
    Run(Run),
    /// Sends one Redis command over TLS and prints the replies
    Redis {
        #[arg(long, env = "REDIS_URL")]
        url: String,
        command: Vec<String>,
    },
    /// Counts up keys with the client library, prints the longest pause in seconds, and fails if a
    /// read fails or a count is wrong
    Count { seconds: u64 },
    /// Prints the progress of the run as JSON
    Progress,
    /// Sets whether sessions retry rejected requests until their deadline
    Repeat {
        /// `on` or `off` (the initial state)
        #[arg(value_parser = clap::builder::BoolishValueParser::new(), action = clap::ArgAction::Set)]
        on: bool,
    },
    /// Ends the sessions, reads every key and checks the history; prints a report and fails on a
    /// violation
    Judge {
        /// Seconds to wait for the report
        #[arg(long, default_value_t = 300)]
        timeout: u64,
    },
}

#[derive(Args)]
struct Run {
    /// Client ports, `host:port`. KVASIR_CA and KVASIR_TOKEN_FILE add TLS and a token
    #[arg(long, env = "KVASIR_URL", required = true, value_delimiter = ',')]
    server: Vec<String>,
    /// Distinct keys, each written at least once
    #[arg(long, default_value_t = 10_000)]
    keys: u32,
    /// Concurrent sessions
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// Operations of each session after the first writes
    #[arg(long, default_value_t = 100_000)]
    operations: u32,
    /// Longest pause between two operations of a session
    #[arg(long, default_value_t = 20)]
    think_ms: u64,
    /// Bytes added to each value
    #[arg(long, default_value_t = 100)]
    padding: usize,
    /// Minimum share of acknowledged operations, in percent
    #[arg(long, default_value_t = 80)]
    ok_percent: usize,
    /// Seed of all choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// `r` and `w` of all operations. With a local level, list only the servers of one data center
    #[arg(long, default_value = "quorum")]
    level: String,
    /// Use strict quorums, and check each read against earlier acknowledged writes and reads
    #[arg(long)]
    strict: bool,
    /// Distinct nodes that each acknowledged write must list
    #[arg(long, default_value_t = 2)]
    acks: usize,
}

struct ControlDir(PathBuf);

impl ControlDir {
    fn progress(&self) -> PathBuf {
        self.0.join("progress.json")
    }

    /// The file with the number of the requested report.
    fn requested(&self) -> PathBuf {
        self.0.join("wanted")
    }

    /// This file exists while rejected requests are retried.
    fn repeat(&self) -> PathBuf {
        self.0.join("repeat")
    }

    fn report(&self, number: u64) -> PathBuf {
        self.0.join(format!("report-{number}.json"))
    }

    fn requested_report(&self) -> u64 {
        fs::read_to_string(self.requested()).ok().and_then(|n| n.trim().parse().ok()).unwrap_or(0)
    }
}

/// Writes a file atomically.
fn publish(path: &Path, text: &str) {
    let new = path.with_extension("new");
    let done = fs::write(&new, text).and_then(|()| fs::rename(&new, path));
    done.unwrap_or_else(|e| {
        panic!("{}: {e}: the control directory must be writable", path.display())
    });
}

fn main() -> ExitCode {
    let Arguments { control, word } = Arguments::parse();
    let control = ControlDir(control);
    match word {
        LoadCommand::Run(run) => process::run(load(run, control)),
        LoadCommand::Redis { url, command } => process::run(redis(url, command)),
        LoadCommand::Count { seconds } => {
            let pause = process::run(counters::longest_pause(Duration::from_secs(seconds)));
            println!("{}", pause.as_secs_f64());
            ExitCode::SUCCESS
        }
        LoadCommand::Progress => match fs::read_to_string(control.progress()) {
            Ok(text) => {
                println!("{text}");
                ExitCode::SUCCESS
            }
            Err(e) => {
                eprintln!("nothing runs here yet: {}: {e}", control.progress().display());
                ExitCode::FAILURE
            }
        },
        LoadCommand::Repeat { on } => {
            if on {
                publish(&control.repeat(), "");
            } else {
                // It may be off already.
                let _ = fs::remove_file(control.repeat());
            }
            ExitCode::SUCCESS
        }
        LoadCommand::Judge { timeout } => request_report(&control, Duration::from_secs(timeout)),
    }
}

fn request_report(control: &ControlDir, timeout: Duration) -> ExitCode {
    let number = control.requested_report() + 1;
    publish(&control.requested(), &number.to_string());
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Ok(text) = fs::read_to_string(control.report(number)) {
            println!("{text}");
            let report: Value = serde_json::from_str(&text).expect("the report is JSON");
            return ExitCode::from(u8::from(report["violations"] != json!([])));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    eprintln!("no judgement within {timeout:?}: see the log of this pod");
    ExitCode::FAILURE
}

async fn load(run: Run, control: ControlDir) -> ExitCode {
    let plan = Plan {
        seed: run.seed,
        clients: run.clients,
        operations: run.operations,
        keys: run.keys,
        read_percent: 40,
        delete_percent: 2,
        token_percent: 70,
        padding: run.padding,
    };
    let target = LoadTarget {
        servers: run
            .server
            .iter()
            .map(|server| server.trim_start_matches("https://").to_owned())
            .collect(),
        level: run.level,
        query: if run.strict { "timeout=3s&sloppy=false" } else { "timeout=3s" }.to_string(),
        think_ms: run.think_ms,
    };
    let min_activity = MinimumActivity {
        operations: run.keys as usize,
        ok_percent: run.ok_percent,
        settled_keys: run.keys as usize,
    };
    let control = Rc::new(control);
    let recorder = Recorder::new(Clock::start());
    let state = Rc::new(Cell::new("filling"));
    tokio::task::spawn_local(report_progress(control.clone(), recorder.clone(), state.clone()));

    sessions(&plan, &target, &recorder, &control, false).await;
    state.set("running");
    sessions(&plan, &target, &recorder, &control, true).await;
    for number in 1..=u64::MAX {
        state.set("waiting");
        while control.requested_report() < number {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        state.set("judging");
        read_final_state_with_retries(&plan, &target, &client(&control), &recorder, 40).await;
        let history = recorder.history();
        let (strict, acks) = (run.strict, run.acks);
        let report =
            evaluate(&Evidence { strict, min_acks: acks, ..Evidence::new(&history, min_activity) });
        let violations: Vec<String> =
            report.violations.iter().take(20).map(ToString::to_string).collect();
        let [ok, refused, unknown] = report.outcomes;
        let text = json!({
            "violations": violations, "violationsInAll": report.violations.len(),
            "ok": ok, "refused": refused, "unknown": unknown, "conflicts": report.conflicts,
            "failed": report.failed,
        })
        .to_string();
        println!("{text}");
        publish(&control.report(number), &text);
    }
    ExitCode::SUCCESS
}

/// Runs all sessions to completion. They write every key once or, if `mixed`, run the mixed load
/// until a report is requested.
async fn sessions(
    plan: &Plan,
    target: &LoadTarget,
    recorder: &Recorder,
    control: &Rc<ControlDir>,
    mixed: bool,
) {
    let mut tasks = Vec::new();
    for session in 0..plan.clients {
        let (plan, target, recorder, control) =
            (plan.clone(), target.clone(), recorder.clone(), control.clone());
        tasks.push(tokio::task::spawn_local(async move {
            let http = client(&control);
            if mixed {
                let keep_running = || control.requested_report() == 0;
                drive_while(&plan, session, &target, &http, &recorder, &keep_running).await;
            } else {
                fill(&plan, session, &target, &http, &recorder).await;
            }
        }));
    }
    for task in tasks {
        task.await.expect("a session ends");
    }
}

/// The deadline that requests carry (`timeout=3s`).
const DEADLINE_MS: u64 = 3_000;

fn dial() -> Rc<RetryingDial> {
    Rc::new(RetryingDial { ca: std::env::var_os("KVASIR_CA").map(PathBuf::from) })
}

async fn redis(url: String, command: Vec<String>) -> ExitCode {
    let rest = url.strip_prefix("rediss://").expect("a URL with TLS");
    let (login, server) = rest.rsplit_once('@').unwrap_or(("", rest));
    let auth = login
        .split_once(':')
        .map(|(user, token)| ["AUTH", user, token].map(str::to_owned).to_vec());
    let commands: Vec<Vec<_>> = auth
        .into_iter()
        .chain([command])
        .map(|args| args.into_iter().map(Into::into).collect())
        .collect();
    let replies = RedisClient::new(dial(), Duration::from_secs(10)).send(server, &commands).await;
    println!("{replies:?}");
    ExitCode::from(u8::from(replies.is_err()))
}

fn client(control: &Rc<ControlDir>) -> RetryingClient<HttpClient> {
    let token = std::env::var_os("KVASIR_TOKEN_FILE").map(PathBuf::from);
    let inner = HttpClient::new(dial(), Duration::from_secs(5)).with_token_file(token);
    let control = control.clone();
    RetryingClient {
        inner,
        deadline_ms: DEADLINE_MS,
        retries_enabled: Rc::new(move || control.repeat().exists()),
    }
}

/// Reports progress every second, to a file and to standard output.
async fn report_progress(
    control: Rc<ControlDir>,
    recorder: Recorder,
    state: Rc<Cell<&'static str>>,
) {
    let mut previous = String::new();
    loop {
        let (ended, failed) = (recorder.ended(), recorder.failed());
        let latency = |permille| recorder.recent_latency_ms(LATENCY_WINDOW_MS, permille);
        let progress = json!({
            "state": state.get(), "operations": ended, "failed": failed,
            "failures": recorder.failed_within(u64::MAX),
            "failedEarly": recorder.failed_within(DEADLINE_MS), "repeated": recorder.retried(),
            "p50Ms": latency(500), "p99Ms": latency(990),
        });
        let text = progress.to_string();
        publish(&control.progress(), &text);
        if text != previous {
            println!("{text}");
            previous = text;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
