//! Benchmarks three Kvasir nodes against three etcd nodes on one machine: puts, gets and the loss
//! of a node. One cluster runs at a time, and the order rotates between runs. Both systems sync
//! before they acknowledge a write, and their reads see every write acknowledged earlier.

mod calls;
mod client;
mod grpc;
mod http1;
mod interleave;
pub mod protocol;
mod rows;
mod servers;
mod simple_http;
mod stream;
mod table;
mod usage;

use crate::journal::{Journal, JournalLine};
use crate::report::Entry;
use crate::{io_error, machine};
use rows::{BEFORE, ClusterBenchmark, Outcome, Rates, SYSTEMS, Scale, System};
use servers::{Programs, Servers};
use std::path::{Path, PathBuf};

pub const HELP: &str = "\
kvasir-bench cluster: three nodes of Kvasir and three of etcd
  --quick          one run over few keys
  --interleave     all clusters run at once, and are asked in turns of 0.2 s: compares processor
                   time with less noise; no row of a dead node, and no count of calls
  --runs N         runs, 3 if not said (1 with --quick)
  --systems A,B    of kvasir, etcd, etcd-leader (all connections at the leader), etcd-streams (many
                   requests on few connections), kvasir-tls (all connections encrypted); the first
                   three if not said
  --rows TEXT      only rows whose name contains TEXT
  --rates P,G,B    requests in a second of the open rows: puts, gets, both
  --keys N         so many keys
  --seconds N      length of a row
  --kvasir FILE    the program, target/dist/kvasir if not said
  --before FILE    another program of Kvasir: the two are measured in turns, and of the
                   other systems those that --systems names
  --etcd FILE      the program, etcd if not said
  --dir DIR        where a directory for the clusters is made and removed (the temporary one if not said)
  --out FILE       write the table there too
  --journal FILE   keep what was measured there, and go on with what is there already
  --title TEXT     what was measured, for the head of the table";

const QUICK: Scale = Scale {
    name: "20 k x 200 B",
    keys: 20_000,
    value_bytes: 200,
    seconds: 4,
    warm_up: 1,
    loss_seconds: 12,
};

const FULL: Scale = Scale {
    name: "1 M x 200 B",
    keys: 1_000_000,
    value_bytes: 200,
    seconds: 15,
    warm_up: 3,
    loss_seconds: 40,
};

/// Default open-loop request rates, well below the slower system's capacity on two cores.
const RATES: Rates = Rates { puts: 1_000, gets: 2_000, both: 1_500 };

struct Options {
    scale: Scale,
    runs: u32,
    interleave: bool,
    systems: Vec<System>,
    row_filter: String,
    rates: Rates,
    programs: Programs,
    /// A second Kvasir binary to compare against, listed as the system [`BEFORE`].
    before: Option<PathBuf>,
    dir: PathBuf,
    out: Option<PathBuf>,
    journal: Option<PathBuf>,
    title: String,
}

impl Options {
    fn parse(args: &[String]) -> Result<Self, String> {
        let quick = args.iter().any(|arg| arg == "--quick");
        let mut options = Options {
            scale: if quick { QUICK } else { FULL },
            runs: if quick { 1 } else { 3 },
            interleave: args.iter().any(|arg| arg == "--interleave"),
            systems: Vec::new(),
            row_filter: String::new(),
            rates: RATES,
            programs: Programs { kvasir: "target/dist/kvasir".into(), etcd: "etcd".into() },
            before: None,
            dir: std::env::temp_dir(),
            out: None,
            journal: None,
            title: String::new(),
        };
        let mut named_systems = None;
        let mut args = args.iter().filter(|arg| *arg != "--quick" && *arg != "--interleave");
        while let Some(arg) = args.next() {
            let value = args.next().ok_or_else(|| format!("{arg} needs a value, or is unknown"))?;
            let number =
                || value.parse::<u64>().ok().filter(|n| *n > 0).ok_or(format!("{arg} {value}"));
            match arg.as_str() {
                "--runs" => options.runs = u32::try_from(number()?).map_err(|e| e.to_string())?,
                "--systems" => named_systems = Some(systems(value)?),
                "--rows" => options.row_filter = value.into(),
                "--rates" => options.rates = rates(value)?,
                "--keys" => options.scale.keys = number()?,
                "--seconds" => options.scale.seconds = number()?,
                "--kvasir" => options.programs.kvasir = value.into(),
                "--before" => options.before = Some(value.into()),
                "--etcd" => options.programs.etcd = value.into(),
                "--dir" => options.dir = value.into(),
                "--out" => options.out = Some(value.into()),
                "--journal" => options.journal = Some(value.into()),
                "--title" => options.title = value.into(),
                other => return Err(format!("{other} is unknown")),
            }
        }
        let defaults = if options.before.is_some() { &SYSTEMS[..1] } else { &SYSTEMS[..3] };
        options.systems = named_systems.unwrap_or_else(|| defaults.to_vec());
        options.systems.extend(options.before.is_some().then_some(BEFORE));
        if options.interleave && options.journal.is_some() {
            return Err("interleaved runs keep no journal. try: leave --journal out".into());
        }
        Ok(options)
    }

    fn benchmark(&self, system: System, run: u32) -> ClusterBenchmark<'_> {
        let (scale, rates, seed) = (self.scale, self.rates, u64::from(run) + 1);
        ClusterBenchmark { system, scale, rates, row_filter: &self.row_filter, seed }
    }

    fn programs(&self, system: System) -> Programs {
        let mut programs = self.programs.clone();
        if let (BEFORE, Some(before)) = (system, &self.before) {
            programs.kvasir.clone_from(before);
        }
        programs
    }
}

fn systems(list: &str) -> Result<Vec<System>, String> {
    let names: Vec<&str> = SYSTEMS.iter().map(|system| system.name).collect();
    let system = |name: &str| {
        let found = SYSTEMS.iter().find(|system| system.name == name);
        found.copied().ok_or_else(|| format!("no system is called {name}; there are {names:?}"))
    };
    list.split(',').map(system).collect()
}

fn rates(list: &str) -> Result<Rates, String> {
    let rates: Option<Vec<u32>> = list.split(',').map(|rate| rate.parse().ok()).collect();
    match rates.as_deref() {
        Some([puts, gets, both]) if [puts, gets, both].iter().all(|rate| **rate > 0) => {
            Ok(Rates { puts: *puts, gets: *gets, both: *both })
        }
        _ => Err(format!("--rates {list}: three numbers above 0, such as 1000,2000,1500")),
    }
}

/// Parses the command line and prints the table. The flag in the error is true for a usage error.
pub fn main(args: &[String]) -> Result<(), (bool, String)> {
    let options = Options::parse(args).map_err(|error| (true, error))?;
    compare_systems(&options).map_err(|error| (false, error))
}

/// The parent directory of all clusters, removed on drop.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("{}: {error}", self.0.display());
        }
    }
}

fn compare_systems(options: &Options) -> Result<(), String> {
    // Work in a subdirectory that is safe to remove, because `--dir` may hold other files.
    let root_dir = TempDir(options.dir.join(format!("kvasir-bench-{}", std::process::id())));
    std::fs::create_dir_all(&root_dir.0).map_err(|e| io_error("the directory of the run", e))?;
    let (machine, before) = (machine::describe(&root_dir.0), machine::load());
    let journal = options.journal.as_deref().map(Journal::<Outcome>::open).transpose()?;
    let (mut entries, mut resumed) = (Vec::new(), 0);
    for run in 0..options.runs {
        let mut systems = options.systems.clone();
        systems.rotate_left(run as usize % options.systems.len());
        if options.interleave {
            entries.extend(measure_interleaved(options, &systems, run, &root_dir.0)?);
            continue;
        }
        for system in systems {
            let earlier =
                journal.as_ref().and_then(|j| j.measured(run, system.name, options.scale.name));
            if let Some(earlier) = earlier {
                resumed += 1;
                entries.extend(earlier);
                continue;
            }
            let outcomes = measure_system(options, system, run, &root_dir.0)?;
            if let Some(journal) = &journal {
                journal.add(run, system.name, options.scale.name, &outcomes)?;
            }
            let engine = system.name.to_string();
            entries.extend(outcomes.into_iter().map(|outcome| Entry {
                run,
                engine: engine.clone(),
                outcome,
            }));
        }
    }
    let mut runs =
        if options.runs == 1 { "1 run".into() } else { format!("{} runs", options.runs) };
    if options.interleave {
        runs += ", interleaved";
    }
    if resumed > 0 {
        runs += &format!(", {resumed} of their parts measured earlier");
    }
    let names: Vec<&str> = options.systems.iter().map(|system| system.name).collect();
    let text = format!(
        "{}\n\n{machine}. {runs}. Load average before {before}, after {}.\n\n{}",
        options.title,
        machine::load(),
        table::markdown(&entries, &names)
    );
    println!("{text}");
    match &options.out {
        Some(file) => std::fs::write(file, text).map_err(|e| io_error("the table", e)),
        None => Ok(()),
    }
}

fn measure_system(
    options: &Options,
    system: System,
    run: u32,
    root_dir: &Path,
) -> Result<Vec<Outcome>, String> {
    let outcomes = options
        .benchmark(system, run)
        .run(&options.programs(system), &root_dir.join(system.name))
        .map_err(|error| format!("{}: {error}", system.name))?;
    for outcome in &outcomes {
        print_progress(run, system, outcome);
    }
    Ok(outcomes)
}

fn measure_interleaved(
    options: &Options,
    systems: &[System],
    run: u32,
    root_dir: &Path,
) -> Result<Vec<Entry<Outcome>>, String> {
    let mut clusters = Vec::new();
    for &system in systems {
        let servers =
            Servers::start(system.store, &options.programs(system), &root_dir.join(system.name));
        let servers = servers.map_err(|error| format!("{}: {error}", system.name))?;
        clusters.push((options.benchmark(system, run), servers));
    }
    let mut entries = Vec::new();
    for row in interleave::rows(&clusters)? {
        for (&system, outcome) in systems.iter().zip(row) {
            print_progress(run, system, &outcome);
            entries.push(Entry { run, engine: system.name.to_string(), outcome });
        }
    }
    Ok(entries)
}

fn print_progress(run: u32, system: System, outcome: &Outcome) {
    eprintln!("run {run} {:12} {}", system.name, outcome.line().replace('\t', "  "));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Options, String> {
        Options::parse(&args.iter().map(|arg| arg.to_string()).collect::<Vec<_>>())
    }

    #[test]
    fn command_line_is_parsed() {
        let options =
            parse(&["--quick", "--systems", "kvasir,etcd-streams", "--keys", "9"]).unwrap();
        assert_eq!((options.runs, options.scale.keys, options.systems.len()), (1, 9, 2));
        assert_eq!(options.systems[1].name, "etcd-streams");
        let options = parse(&["--rates", "1,2,3"]).unwrap();
        assert_eq!((options.runs, options.scale.keys, options.systems.len()), (3, 1_000_000, 3));
        assert_eq!(options.rates, Rates { puts: 1, gets: 2, both: 3 });
        let options = parse(&["--kvasir", "new", "--before", "old"]).unwrap();
        let names: Vec<&str> = options.systems.iter().map(|system| system.name).collect();
        assert_eq!((names, options.before), (vec!["kvasir", "before"], Some("old".into())));
        let options = parse(&["--before", "old", "--systems", "kvasir,etcd"]).unwrap();
        assert_eq!(options.systems, [SYSTEMS[0], SYSTEMS[1], BEFORE]);
        assert!(parse(&["--interleave", "--runs", "2"]).unwrap().interleave);
        for invalid in [
            &["--systems", "redis"][..],
            &["--rates", "1,2"],
            &["--rates", "1,0,2"],
            &["--keys", "0"],
            &["--runs"],
            &["--interleave", "--journal", "kept"],
            &["--what", "1"],
        ] {
            assert!(parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
