//! `kvasir dev`: a local development cluster of real nodes.
//!
//! Each node is a process of this very program, with its own ports, folder and machine name, so
//! that killing or pausing one shows what a failure does. Nothing here is a second way to run a
//! node: what `kvasir dev` does, `kvasir serve` and the admin API can do by hand.

mod admin_token;
mod child;
mod cluster;
mod console;
mod lesson;
mod links;
mod plan;
mod scale;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cert;
use crate::cluster::{StatusArguments, status};
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::{AdminTarget, Target, servers};
use child::Life;
use cluster::Cluster;
use console::Command;
use links::Links;
use plan::{NodePlan, Shape, variables};

/// How long a node that is started again may take.
const RESTART: Duration = Duration::from_secs(30);

/// Arguments of `kvasir dev`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir dev
  kvasir dev --nodes 5 --zones 3 --set storage.memtable_bytes=4MiB
  kvasir dev --nodes 6 --datacenters 2       three replicas in each of dc1 and dc2
  kvasir dev --keep ./cluster        start it again later with the same command
  kvasir dev --tls                   use TLS with a generated CA
  kvasir dev --set access.file=access.yaml   enforce your users and permissions
  kvasir dev --exec 'kvasir import words.tsv && kvasir status'

Node i listens on 127.0.0.1: base+i for HTTP, base+100+i for peers, base+200+i for the admin API
and base+300+i for Redis.

Console commands: kill N, start N, pause N, resume N, partition 0 | 1,2, slow N 200ms, heal,
add, remove N, lesson siblings, lesson counters, lesson lock, status, help, quit.")]
pub struct Dev {
    /// Number of nodes [default: 3]
    #[arg(long)]
    pub nodes: Option<u16>,
    /// Replication factor per data center [default: 3, or the number of nodes if fewer]
    #[arg(long)]
    pub n: Option<u16>,
    /// Spread the nodes of each data center over this many zones
    #[arg(long)]
    pub zones: Option<u16>,
    /// Number of data centers, assigned round-robin: node 0 to dc1, node 1 to dc2 [default: 1]
    #[arg(long)]
    pub datacenters: Option<u16>,
    /// HTTP port of node 0
    #[arg(long, default_value_t = 8100)]
    pub base_port: u16,
    /// Use TLS for all connections, with a CA generated in the cluster directory
    #[arg(long)]
    pub tls: bool,
    /// Override a setting on every node; may be repeated
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    pub settings: Vec<String>,
    /// Keep data and logs in this directory; restarts the cluster in it if there is one
    #[arg(long, value_name = "DIR")]
    pub keep: Option<PathBuf>,
    /// Run this shell command against the ready cluster, stop, and exit with its status.
    /// KVASIR_URL and KVASIR_ADMIN_URL hold the URLs of all nodes, separated by commas
    #[arg(long, value_name = "COMMAND")]
    pub exec: Option<String>,
}

/// Runs a local cluster to its end.
pub fn run(arguments: &Dev) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(live(arguments)),
        Err(error) => Err(Failure::cannot_start(error)),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(failure) => crate::finish(Err(failure)),
    }
}

/// The folder of a cluster; a temporary one is removed when this is dropped.
enum Folder {
    Kept(PathBuf),
    Temporary(tempfile::TempDir),
}

impl Folder {
    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(folder) => folder.path(),
        }
    }
}

async fn live(arguments: &Dev) -> Result<u8, Failure> {
    let folder = folder(arguments)?;
    let shape = shape(arguments, folder.path())?;
    shape.check()?;
    let (base, settings) = (arguments.base_port, arguments.settings.clone());
    let mut cluster = Cluster::new(shape, base, folder.path(), settings)?;
    if cluster.shape.tls {
        cert::for_this_machine(&folder.path().join(plan::CERTIFICATES))?;
    }
    cluster.save()?;
    let mut stopping = Stopping::new()?;
    let up = tokio::select! {
        up = cluster.bring_up() => Some(up),
        () = stopping.asked() => None,
    };
    let outcome = match up {
        None => Ok(Exit::Error.code()),
        Some(Err(failure)) => Err(failure),
        Some(Ok(())) => match &arguments.exec {
            Some(command) => execute(command, &cluster.plans(), &mut stopping).await,
            None => {
                greet(&folder, &cluster);
                converse(&mut cluster, &mut stopping).await;
                Ok(Exit::Ok.code())
            }
        },
    };
    let forced = cluster.stop().await;
    if forced > 0 {
        eprintln!("{forced} nodes did not stop in time and were killed");
    }
    outcome
}

fn folder(arguments: &Dev) -> Result<Folder, Failure> {
    let made = match &arguments.keep {
        Some(path) => {
            std::fs::create_dir_all(path).and_then(|()| path.canonicalize()).map(Folder::Kept)
        }
        None => tempfile::Builder::new().prefix("kvasir-dev-").tempdir().map(Folder::Temporary),
    };
    made.map_err(|error| {
        Failure::error(
            format!("the cluster directory cannot be created: {error}"),
            "choose a writable directory with --keep DIR",
        )
    })
}

/// The shape asked for, or that of the cluster which is in the folder already.
fn shape(arguments: &Dev, folder: &Path) -> Result<Shape, Failure> {
    let Some(shape) = Cluster::shape_in(folder)? else {
        let nodes = arguments.nodes.unwrap_or(3);
        let datacenters = arguments.datacenters.unwrap_or(1);
        let each = nodes / datacenters.max(1);
        let n = arguments.n.unwrap_or(each.min(3));
        let (zones, removed) = (arguments.zones.unwrap_or(0), BTreeSet::new());
        let tls = arguments.tls;
        return Ok(Shape { nodes, n, zones, datacenters, formed: false, removed, tls });
    };
    let (nodes, &Shape { n, zones, datacenters, .. }) = (shape.present(), &shape);
    let asked = [
        (arguments.nodes, nodes),
        (arguments.n, n),
        (arguments.zones, zones),
        (arguments.datacenters, datacenters),
    ];
    if asked.iter().any(|(asked, is)| asked.is_some_and(|asked| asked != *is)) {
        let centers = match datacenters {
            1 => String::new(),
            centers => format!(", in {centers} data centers"),
        };
        return Err(Failure::usage(
            format!(
                "the cluster in that directory has {nodes} nodes, n={n} and {zones} zones{centers}"
            ),
            "omit the topology options, or choose another directory with --keep DIR",
        ));
    }
    Ok(Shape { tls: shape.tls || arguments.tls, ..shape })
}

fn greet(folder: &Folder, cluster: &Cluster) {
    let kept = match folder {
        Folder::Kept(path) => format!("kept in {}", path.display()),
        Folder::Temporary(folder) => format!("in {}, removed at exit", folder.path().display()),
    };
    let (plans, n) = (cluster.plans(), cluster.shape.n);
    let last = plans.last().map_or(String::new(), NodePlan::http_url);
    let first = plans.first().map_or(String::new(), NodePlan::http_url);
    let each = match cluster.shape.datacenters {
        1 => String::new(),
        centers => format!(" in each of {centers} data centers"),
    };
    let nodes = plans.len();
    tell(&format!("kvasir dev: {nodes} nodes are ready, n={n}{each}, data {kept}\n"));
    tell(&format!("{}\n", cluster.table()));
    let ca = plans.first().and_then(|plan| plan.credentials().ca);
    let trust = ca.map_or(String::new(), |ca| format!(" --cacert '{}'", ca.display()));
    tell(&format!("  curl{trust} -i -X PUT {first}/v1/kv/default/cart/42 -d milk"));
    tell(&format!("  curl{trust} -i {last}/v1/kv/default/cart/42"));
    if let Some(port) = plans.first().and_then(|plan| plan.redis).filter(|_| !trust.is_empty()) {
        tell(&format!("  redis-cli --tls{trust} -p {port} ping"));
    }
    tell(&format!("{}\n", exports(&plans)));
    if let Some(plan) = plans.first() {
        tell(&format!("web console: {}{}\n", plan.admin_url(), kvasir_core::admin_api::routes::UI));
    }
    if let Some(path) = cluster.credentials().token_file {
        tell(&format!(
            "access control is on; for full permissions use --token-file {}\n",
            path.display()
        ));
    }
    tell("type `help` for a list of commands, `quit` to stop the cluster");
}

/// What points the command line at the nodes.
fn exports(plans: &[NodePlan]) -> String {
    let lines =
        variables(plans).into_iter().map(|(name, value)| format!("  export {name}={value}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Signals that end everything.
struct Stopping {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Stopping {
    fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::error(
                    format!("signal handlers cannot be installed: {error}"),
                    "run the command again",
                )
            })
        };
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        Ok(Self { interrupt: listen(interrupt)?, terminate: listen(terminate)? })
    }

    async fn asked(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Runs a shell command against the cluster; its status is the answer, 128 + n after signal n.
async fn execute(command: &str, plans: &[NodePlan], stop: &mut Stopping) -> Result<u8, Failure> {
    use std::os::unix::process::ExitStatusExt;
    let failed = |error: std::io::Error| {
        Failure::error(
            format!("`{command}` cannot be run: {error}"),
            "check that `sh` is on the PATH",
        )
    };
    let mut child = tokio::process::Command::new("sh")
        .arg("-c")
        .arg(command)
        .envs(variables(plans))
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let status = tokio::select! {
        status = child.wait() => status.map_err(failed)?,
        () = stop.asked() => {
            // From a terminal the command got the interrupt too; a moment to end in its own way.
            tokio::time::timeout(Duration::from_secs(5), child.wait()).await.ok();
            return Ok(130);
        }
    };
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(u8::try_from(code).unwrap_or(1))
}

/// Takes commands until `quit`, a signal, or the end of a terminal's input.
async fn converse(cluster: &mut Cluster, stopping: &mut Stopping) {
    let mut lines = stdin_lines();
    let mut open = true;
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    loop {
        tokio::select! {
            () = stopping.asked() => return,
            line = lines.recv(), if open => match line {
                None if std::io::stdin().is_terminal() => return,
                None => open = false,
                Some(line) => match console::parse(&line, &cluster.numbers()) {
                    Ok(Some(Command::Quit)) => return,
                    Ok(Some(command)) => tokio::select! {
                        done = obey(cluster, &command) => if let Err(failure) = done {
                            failure.print();
                        },
                        () = stopping.asked() => return,
                    },
                    Ok(None) => {}
                    Err(why) => eprintln!("{why}"),
                },
            },
            _ = ticks.tick() => for (number, how) in cluster.ended() {
                let log = cluster.nodes[number].plan.log();
                eprintln!("node {number} exited with {how}; see {}", log.display());
            },
        }
    }
}

/// Lines of standard input. The thread that reads cannot be stopped; it ends with the process.
fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

async fn obey(cluster: &mut Cluster, command: &Command) -> Result<(), Failure> {
    match command {
        Command::Partition(sides) => part(cluster, sides).await,
        Command::Slow(number, late) => slow(cluster, *number, *late).await,
        Command::Heal => heal(cluster).await?,
        Command::Add => scale::add(cluster).await?,
        Command::Remove(number) => scale::remove(cluster, *number).await?,
        Command::Lesson(lesson) => lesson::play(cluster, *lesson).await?,
        Command::Status => {
            tell(&format!("{}\n", cluster.table()));
            let asked = cluster.nodes.iter().find(|node| node.life() == Life::Running);
            if let Some(node) = asked.filter(|_| !cluster.links().are_whole()) {
                tell(&format!("as node {} sees it:", node.plan.number));
            }
            status(&status_arguments(cluster)).await?;
        }
        Command::Help => tell(console::HELP),
        Command::Quit => {}
        Command::Kill(number)
        | Command::Start(number)
        | Command::Pause(number)
        | Command::Resume(number) => change_life(cluster, command, *number).await?,
    }
    Ok(())
}

/// Kills, starts, pauses or resumes a node.
async fn change_life(
    cluster: &mut Cluster,
    command: &Command,
    number: usize,
) -> Result<(), Failure> {
    match (command, cluster.nodes[number].life()) {
        (Command::Kill(_), Life::Gone) => tell(&format!("node {number} is not running")),
        (Command::Kill(_), _) => {
            cluster.nodes[number].kill().await;
            tell(&format!("node {number} was killed"));
        }
        (Command::Start(_), Life::Gone) => {
            cluster.start(number).await?;
            let deadline = Instant::now() + RESTART;
            cluster.wait(number, deadline, kvasir_core::admin_api::routes::READYZ).await?;
            cluster.wait_for_each_other(deadline).await?;
            tell(&format!("node {number} is ready"));
        }
        (Command::Start(_), _) => tell(&format!("node {number} is already running")),
        (Command::Pause(_), Life::Running) => {
            cluster.nodes[number].signal(Signal::STOP);
            tell(&format!("node {number} is paused"));
        }
        (Command::Pause(_), _) => tell(&format!("node {number} is not running")),
        (Command::Resume(_), Life::Paused) => {
            cluster.nodes[number].signal(Signal::CONT);
            tell(&format!("node {number} has resumed"));
        }
        (Command::Resume(_), _) => tell(&format!("node {number} is not paused")),
        _ => {}
    }
    Ok(())
}

async fn part(cluster: &mut Cluster, sides: &[BTreeSet<usize>]) {
    let mut links = cluster.links().clone();
    links.part(sides.to_vec());
    cluster.link(links).await;
    let shown = links::show(sides);
    tell(&format!(
        "the network is partitioned: {shown}; clients still reach every node; type `heal` to undo"
    ));
}

async fn slow(cluster: &mut Cluster, number: usize, late: Duration) {
    let mut links = cluster.links().clone();
    links.slow(number, late);
    cluster.link(links).await;
    tell(&match late.as_millis() {
        0 => format!("messages from node {number} are no longer delayed"),
        late => format!("messages from node {number} to other nodes are delayed by {late} ms"),
    });
}

/// Makes the links whole and waits until the nodes have noticed.
async fn heal(cluster: &mut Cluster) -> Result<(), Failure> {
    cluster.link(Links::default()).await;
    cluster.wait_for_each_other(Instant::now() + RESTART).await?;
    tell("the network is healed; all running nodes see each other");
    Ok(())
}

/// Writes a line to standard output; a reader that went away does not end the cluster.
fn tell(text: &str) {
    crate::output::say(text).ok();
}

fn status_arguments(cluster: &Cluster) -> StatusArguments {
    let (server, output) = (servers::DEFAULT_SERVERS.to_owned(), Format::Table);
    let credentials = cluster.credentials();
    let target = Target { server, output, credentials };
    let (admin, timeout) = (Some(cluster.admin_urls()), Duration::from_secs(5));
    StatusArguments { wait: None, admin: AdminTarget { admin, target, timeout } }
}
