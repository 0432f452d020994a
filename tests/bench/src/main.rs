//! Benchmarks Kvasir's storage engine against RocksDB and fjall. Each row of the result table is
//! one workload, run with the same machine, data, settings and durability for every engine. Each
//! engine gets a new process per repetition (`--runs`), and the order of the engines rotates. The
//! `cluster` subcommand compares three Kvasir nodes with three etcd nodes, and `load` is the client
//! of the benchmarks of the Redis port.
//!
//! `--quick` is a single run on a small data set. See `--help` for the other options.

mod cluster;
mod data;
mod engine;
mod journal;
mod load;
mod machine;
mod measure;
mod report;
mod rows;

use engine::Settings;
use journal::{Journal, JournalLine};
use report::{Entry, Report};
use rows::{Outcome, RowSelection, Scale};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

const HELP: &str = "\
kvasir-bench: storage engines side by side
  --quick          one run over little data
  --set NAME       only this data set (may be given again)
  --runs N         runs, 5 if not said (1 with --quick)
  --engines A,B    only these engines
  --rows TEXT      only rows whose name contains TEXT
  --dir DIR        where a directory for the stores is made and removed (the temporary one if not said)
  --out FILE       write the table there too
  --journal FILE   keep what was measured there, and go on with what is there already
  --title TEXT     what was measured, for the head of the table";

const SETTINGS: Settings =
    Settings { cache_bytes: 64 << 20, memtable_bytes: 32 << 20, lz4: false, buffered: false };

/// All data sets. `--quick` uses the first.
const DATA_SETS: &[Scale] = &[
    Scale {
        name: "300 k x 200 B",
        keys: 300_000,
        value_bytes: 200,
        operations: 300_000,
        unflushed: 50_000,
        seconds: 3,
        rows: RowSelection::All,
        settings: Settings { cache_bytes: 20 << 20, memtable_bytes: 16 << 20, ..SETTINGS },
    },
    Scale {
        name: "1 M x 200 B",
        keys: 1_000_000,
        value_bytes: 200,
        operations: 1_000_000,
        unflushed: 100_000,
        seconds: 5,
        rows: RowSelection::All,
        settings: SETTINGS,
    },
    Scale {
        name: "1 M x 200 B, LZ4",
        keys: 1_000_000,
        value_bytes: 200,
        operations: 1_000_000,
        unflushed: 0,
        seconds: 5,
        rows: RowSelection::Few,
        settings: Settings { lz4: true, ..SETTINGS },
    },
    Scale {
        name: "10 M x 100 B",
        keys: 10_000_000,
        value_bytes: 100,
        operations: 1_000_000,
        unflushed: 0,
        seconds: 8,
        rows: RowSelection::LargerThanCache,
        settings: SETTINGS,
    },
];

struct Options {
    data_sets: Vec<Scale>,
    runs: u32,
    engines: Vec<String>,
    row_filter: String,
    dir: PathBuf,
    out: Option<PathBuf>,
    journal: Option<PathBuf>,
    title: String,
    seed: u64,
    /// If set, this process benchmarks the named engine and prints one line per row.
    child: Option<String>,
    /// If set, this process fills the named engine's log and waits to be killed, for the reopen
    /// benchmark.
    fill: Option<String>,
}

impl Options {
    fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Options {
            data_sets: Vec::new(),
            runs: 0,
            engines: engine::NAMES.iter().map(|name| name.to_string()).collect(),
            row_filter: String::new(),
            dir: std::env::temp_dir(),
            out: None,
            journal: None,
            title: String::new(),
            seed: 1,
            child: None,
            fill: None,
        };
        let mut quick = false;
        while let Some(arg) = args.next() {
            if arg == "--quick" {
                quick = true;
                continue;
            }
            let value = args.next().ok_or_else(|| format!("{arg} needs a value, or is unknown"))?;
            match arg.as_str() {
                "--set" => options.data_sets.push(set(&value)?),
                "--runs" => options.runs = value.parse().map_err(|_| format!("--runs {value}"))?,
                "--seed" => options.seed = value.parse().map_err(|_| format!("--seed {value}"))?,
                "--engines" => options.engines = parse_engines(&value)?,
                "--rows" => options.row_filter = value,
                "--dir" => options.dir = value.into(),
                "--out" => options.out = Some(value.into()),
                "--journal" => options.journal = Some(value.into()),
                "--title" => options.title = value,
                "--child" => options.child = Some(value),
                "--fill" => options.fill = Some(value),
                other => return Err(format!("{other} is unknown")),
            }
        }
        if options.data_sets.is_empty() {
            options.data_sets =
                if quick { DATA_SETS[..1].to_vec() } else { DATA_SETS[1..].to_vec() };
        }
        if options.runs == 0 {
            options.runs = if quick { 1 } else { 5 };
        }
        Ok(options)
    }
}

fn set(name: &str) -> Result<Scale, String> {
    let names: Vec<&str> = DATA_SETS.iter().map(|set| set.name).collect();
    let found = DATA_SETS.iter().find(|set| set.name == name);
    found.copied().ok_or_else(|| format!("no data set is called {name}; there are {names:?}"))
}

fn parse_engines(list: &str) -> Result<Vec<String>, String> {
    let parse_engine = |name: &str| match engine::NAMES.contains(&name) {
        true => Ok(name.to_string()),
        false => Err(format!("no engine is called {name}; there are {:?}", engine::NAMES)),
    };
    list.split(',').map(parse_engine).collect()
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("cluster") => return subcommand(cluster::main, cluster::HELP, &args[1..]),
        Some("load") => return subcommand(load::main, load::HELP, &args[1..]),
        _ => {}
    }
    if args.iter().any(|arg| arg == "--help") {
        println!("{HELP}");
        return ExitCode::SUCCESS;
    }
    let options = match Options::parse(args.into_iter()) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error}\n{HELP}");
            return ExitCode::from(2);
        }
    };
    if let Some(engine) = &options.fill {
        rows::fill(engine, options.data_sets[0], &options.dir);
    }
    if let Some(engine) = &options.child {
        let mut print = |outcome: Outcome| println!("{}", outcome.line());
        rows::run(
            engine,
            options.data_sets[0],
            &options.dir,
            &options.row_filter,
            options.seed,
            &mut print,
        );
        return ExitCode::SUCCESS;
    }
    match compare_engines(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn subcommand(
    main: impl Fn(&[String]) -> Result<(), (bool, String)>,
    help: &str,
    args: &[String],
) -> ExitCode {
    if args.iter().any(|arg| arg == "--help") {
        println!("{help}");
        return ExitCode::SUCCESS;
    }
    let Err((usage, error)) = main(args) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    if usage {
        eprintln!("{help}");
    }
    ExitCode::from(if usage { 2 } else { 1 })
}

fn io_error(context: &str, error: std::io::Error) -> String {
    format!("{context}: {error}")
}

/// Benchmarks each engine in a child process per run and data set, and prints the table.
fn compare_engines(options: &Options) -> Result<(), String> {
    // Work in a subdirectory that is safe to remove, because `--dir` may hold other files.
    let dir = options.dir.join(format!("kvasir-bench-{}", std::process::id()));
    std::fs::create_dir_all(&dir).map_err(|e| io_error("the directory of the run", e))?;
    let (machine, before) = (machine::describe(&dir), machine::load());
    let (mut report, mut resumed) = (Report::default(), 0);
    let journal = options.journal.as_deref().map(Journal::open).transpose()?;
    for run in 0..options.runs {
        for set in &options.data_sets {
            let mut engines = options.engines.clone();
            engines.rotate_left(run as usize % options.engines.len());
            for engine in engines {
                if let Some(earlier) =
                    journal.as_ref().and_then(|journal| journal.measured(run, &engine, set.name))
                {
                    resumed += 1;
                    earlier.into_iter().for_each(|entry| report.add(entry));
                    continue;
                }
                let seed = options.seed + u64::from(run);
                let outcomes = measure_in_child(options, set, &engine, &dir.join(&engine), seed)?;
                if let Some(journal) = &journal {
                    journal.add(run, &engine, set.name, &outcomes)?;
                }
                for outcome in outcomes {
                    eprintln!(
                        "run {run} {engine:8} {:>12.0} op/s {:>9.2} µs cpu/op  {}",
                        outcome.rate, outcome.cpu, outcome.row
                    );
                    report.add(Entry { run, engine: engine.clone(), outcome });
                }
            }
        }
    }
    std::fs::remove_dir_all(&dir).map_err(|e| io_error("removing the directory", e))?;
    let mut runs =
        if options.runs == 1 { "1 run".into() } else { format!("{} runs", options.runs) };
    if resumed > 0 {
        runs += &format!(", {resumed} of their parts measured earlier");
    }
    let text = format!(
        "{}\n\n{machine}. {runs}. Load average before {before}, after {}.\n\n{}",
        options.title,
        machine::load(),
        report.markdown(&options.engines)
    );
    println!("{text}");
    match &options.out {
        Some(file) => std::fs::write(file, text).map_err(|e| io_error("the table", e)),
        None => Ok(()),
    }
}

fn measure_in_child(
    options: &Options,
    set: &Scale,
    engine: &str,
    dir: &Path,
    seed: u64,
) -> Result<Vec<Outcome>, String> {
    let program = std::env::current_exe().map_err(|e| e.to_string())?;
    let mut child = Command::new(program)
        .args(["--child", engine, "--set", set.name, "--rows", &options.row_filter])
        .args(["--seed", &seed.to_string(), "--dir"])
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|e| format!("{engine} cannot be started: {e}"))?;
    let out = child.stdout.take().ok_or("the child has no output")?;
    let lines = BufReader::new(out).lines().map_while(Result::ok);
    let outcomes: Vec<Outcome> = lines.filter_map(|line| Outcome::parse(&line)).collect();
    let status = child.wait().map_err(|e| e.to_string())?;
    // The directory only remains if the child failed.
    let _ = std::fs::remove_dir_all(dir);
    if !status.success() {
        return Err(format!("{engine} failed on {} ({status}); see above", set.name));
    }
    Ok(outcomes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Options, String> {
        Options::parse(args.iter().map(|arg| arg.to_string()))
    }

    #[test]
    fn command_line_is_parsed() {
        let options = parse(&["--quick", "--engines", "kvasir", "--rows", "load"]).unwrap();
        assert_eq!(
            (options.runs, options.data_sets.len(), options.data_sets[0].keys),
            (1, 1, 300_000)
        );
        assert_eq!((options.engines.len(), options.row_filter.as_str()), (1, "load"));
        let options = parse(&[]).unwrap();
        assert_eq!((options.runs, options.data_sets.len()), (5, 3));
        for invalid in
            [&["--engines", "postgres"][..], &["--set", "x"], &["--rows"], &["--what", "1"]]
        {
            assert!(parse(invalid).is_err());
        }
    }
}
