//! `kvasir dev`: a local development cluster of real nodes.
//!
//! Each node is a child process of this binary with its own ports, directory and machine name, so
//! killing or pausing one shows a real failure. There is no special node mode: everything here can
//! be done by hand with `kvasir serve` and the admin API.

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
use child::ProcessState;
use cluster::DevCluster;
use console::ConsoleCommand;
use links::Links;
use plan::{NodePlan, Topology, client_env};

const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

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
add, remove N, lesson siblings, lesson counters, lesson lock, lesson datacenter,
status, help, quit.")]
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

pub fn run(arguments: &Dev) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(run_cluster(arguments)),
        Err(error) => Err(Failure::cannot_start(error)),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(failure) => crate::finish(Err(failure)),
    }
}

/// The cluster's directory. A temporary one is removed on drop.
enum ClusterDir {
    Kept(PathBuf),
    Temporary(tempfile::TempDir),
}

impl ClusterDir {
    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(folder) => folder.path(),
        }
    }
}

async fn run_cluster(arguments: &Dev) -> Result<u8, Failure> {
    let folder = folder(arguments)?;
    let topology = topology(arguments, folder.path())?;
    topology.check()?;
    let (base_port, settings) = (arguments.base_port, arguments.settings.clone());
    let mut cluster = DevCluster::new(topology, base_port, folder.path(), settings)?;
    if cluster.topology.tls {
        cert::issue_for_localhost(&folder.path().join(plan::TLS_DIR))?;
    }
    cluster.save()?;
    let mut shutdown = ShutdownSignals::new()?;
    let up = tokio::select! {
        up = cluster.bring_up() => Some(up),
        () = shutdown.recv() => None,
    };
    let outcome = match up {
        None => Ok(Exit::Error.code()),
        Some(Err(failure)) => Err(failure),
        Some(Ok(())) => match &arguments.exec {
            Some(command) => execute(command, &cluster.plans(), &mut shutdown).await,
            None => {
                print_banner(&folder, &cluster);
                run_console(&mut cluster, &mut shutdown).await;
                Ok(Exit::Ok.code())
            }
        },
    };
    let killed = cluster.stop().await;
    if killed > 0 {
        eprintln!("{killed} nodes did not stop in time and were killed");
    }
    outcome
}

fn folder(arguments: &Dev) -> Result<ClusterDir, Failure> {
    let created = match &arguments.keep {
        Some(path) => {
            std::fs::create_dir_all(path).and_then(|()| path.canonicalize()).map(ClusterDir::Kept)
        }
        None => tempfile::Builder::new().prefix("kvasir-dev-").tempdir().map(ClusterDir::Temporary),
    };
    created.map_err(|error| {
        Failure::error(
            format!("the cluster directory cannot be created: {error}"),
            "choose a writable directory with --keep DIR",
        )
    })
}

/// Returns the topology of the cluster already in `folder`, or else the one given by the arguments.
fn topology(arguments: &Dev, folder: &Path) -> Result<Topology, Failure> {
    let Some(topology) = DevCluster::load_topology(folder)? else {
        let nodes = arguments.nodes.unwrap_or(3);
        let datacenters = arguments.datacenters.unwrap_or(1);
        let per_datacenter = nodes / datacenters.max(1);
        let n = arguments.n.unwrap_or(per_datacenter.min(3));
        let (zones, removed) = (arguments.zones.unwrap_or(0), BTreeSet::new());
        let tls = arguments.tls;
        return Ok(Topology { nodes, n, zones, datacenters, formed: false, removed, tls });
    };
    let (nodes, &Topology { n, zones, datacenters, .. }) = (topology.node_count(), &topology);
    let requested = [
        (arguments.nodes, nodes),
        (arguments.n, n),
        (arguments.zones, zones),
        (arguments.datacenters, datacenters),
    ];
    if requested
        .iter()
        .any(|(requested, actual)| requested.is_some_and(|requested| requested != *actual))
    {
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
    Ok(Topology { tls: topology.tls || arguments.tls, ..topology })
}

fn print_banner(folder: &ClusterDir, cluster: &DevCluster) {
    let kept = match folder {
        ClusterDir::Kept(path) => format!("kept in {}", path.display()),
        ClusterDir::Temporary(folder) => format!("in {}, removed at exit", folder.path().display()),
    };
    let (plans, n) = (cluster.plans(), cluster.topology.n);
    let last = plans.last().map_or(String::new(), NodePlan::http_url);
    let first = plans.first().map_or(String::new(), NodePlan::http_url);
    let per_datacenter = match cluster.topology.datacenters {
        1 => String::new(),
        centers => format!(" in each of {centers} data centers"),
    };
    let nodes = plans.len();
    print_line(&format!(
        "kvasir dev: {nodes} nodes are ready, n={n}{per_datacenter}, data {kept}\n"
    ));
    print_line(&format!("{}\n", cluster.table()));
    let ca = plans.first().and_then(|plan| plan.credentials().ca);
    let trust = ca.map_or(String::new(), |ca| format!(" --cacert '{}'", ca.display()));
    print_line(&format!("  curl{trust} -i -X PUT {first}/v1/kv/default/cart/42 -d milk"));
    print_line(&format!("  curl{trust} -i {last}/v1/kv/default/cart/42"));
    if let Some(port) = plans.first().and_then(|plan| plan.redis).filter(|_| !trust.is_empty()) {
        print_line(&format!("  redis-cli --tls{trust} -p {port} ping"));
    }
    print_line(&format!("{}\n", exports(&plans)));
    if let Some(plan) = plans.first() {
        print_line(&format!("web console: {}{}\n", plan.admin_url(), kvasir_admin_api::routes::UI));
    }
    if let Some(path) = cluster.credentials().token_file {
        print_line(&format!(
            "access control is on; for full permissions use --token-file {}\n",
            path.display()
        ));
    }
    if env!("KVASIR_PROFILE") == "debug" {
        print_line("this build is not optimized: for measurements, build with --release\n");
    }
    print_line("type `help` for a list of commands, `quit` to stop the cluster");
}

/// Returns the shell `export` lines that point the command line at these nodes.
fn exports(plans: &[NodePlan]) -> String {
    let lines =
        client_env(plans).into_iter().map(|(name, value)| format!("  export {name}={value}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Handlers for SIGINT and SIGTERM, which stop the cluster.
struct ShutdownSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl ShutdownSignals {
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

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Runs a shell command against the cluster. Returns its exit status, or 128 + a fatal signal.
async fn execute(
    command: &str,
    plans: &[NodePlan],
    stop: &mut ShutdownSignals,
) -> Result<u8, Failure> {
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
        .envs(client_env(plans))
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let status = tokio::select! {
        status = child.wait() => status.map_err(failed)?,
        () = stop.recv() => {
            // Ctrl-C on a terminal also reaches the command, so give it time to exit.
            tokio::time::timeout(Duration::from_secs(5), child.wait()).await.ok();
            return Ok(130);
        }
    };
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(u8::try_from(code).unwrap_or(1))
}

/// Runs console commands until `quit`, a signal, or end of input on a terminal.
async fn run_console(cluster: &mut DevCluster, shutdown: &mut ShutdownSignals) {
    let mut lines = stdin_lines();
    let mut stdin_open = true;
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    loop {
        tokio::select! {
            () = shutdown.recv() => return,
            line = lines.recv(), if stdin_open => match line {
                None if std::io::stdin().is_terminal() => return,
                None => stdin_open = false,
                Some(line) => match console::parse(&line, &cluster.numbers()) {
                    Ok(Some(ConsoleCommand::Quit)) => return,
                    Ok(Some(command)) => tokio::select! {
                        result = run_command(cluster, &command) => if let Err(failure) = result {
                            failure.print();
                        },
                        () = shutdown.recv() => return,
                    },
                    Ok(None) => {}
                    Err(message) => eprintln!("{message}"),
                },
            },
            _ = ticks.tick() => for (number, exit_status) in cluster.poll_exits() {
                let log = cluster.nodes[number].plan.log();
                eprintln!("node {number} exited with {exit_status}; see {}", log.display());
            },
        }
    }
}

/// Returns a channel of input lines. The reader thread runs until the process exits.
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

async fn run_command(cluster: &mut DevCluster, command: &ConsoleCommand) -> Result<(), Failure> {
    match command {
        ConsoleCommand::Partition(sides) => partition(cluster, sides).await,
        ConsoleCommand::Slow(number, delay) => slow(cluster, *number, *delay).await,
        ConsoleCommand::Heal => heal(cluster).await?,
        ConsoleCommand::Add => scale::add(cluster).await?,
        ConsoleCommand::Remove(number) => scale::remove(cluster, *number).await?,
        ConsoleCommand::Lesson(lesson) => lesson::play(cluster, *lesson).await?,
        ConsoleCommand::Status => {
            print_line(&format!("{}\n", cluster.table()));
            let first_running =
                cluster.nodes.iter().find(|node| node.state() == ProcessState::Running);
            if let Some(node) = first_running.filter(|_| !cluster.links().is_healthy()) {
                print_line(&format!("as node {} sees it:", node.plan.number));
            }
            status(&status_arguments(cluster)).await?;
        }
        ConsoleCommand::Help => print_line(console::HELP),
        ConsoleCommand::Quit => {}
        ConsoleCommand::Kill(number)
        | ConsoleCommand::Start(number)
        | ConsoleCommand::Pause(number)
        | ConsoleCommand::Resume(number) => control_node(cluster, command, *number).await?,
    }
    Ok(())
}

async fn control_node(
    cluster: &mut DevCluster,
    command: &ConsoleCommand,
    number: usize,
) -> Result<(), Failure> {
    match (command, cluster.nodes[number].state()) {
        (ConsoleCommand::Kill(_), ProcessState::Stopped) => {
            print_line(&format!("node {number} is not running"))
        }
        (ConsoleCommand::Kill(_), _) => {
            cluster.nodes[number].kill().await;
            print_line(&format!("node {number} was killed"));
        }
        (ConsoleCommand::Start(_), ProcessState::Stopped) => {
            cluster.start(number).await?;
            let deadline = Instant::now() + RESTART_TIMEOUT;
            cluster.wait(number, deadline, kvasir_admin_api::routes::READYZ).await?;
            cluster.wait_for_gossip(deadline).await?;
            print_line(&format!("node {number} is ready"));
        }
        (ConsoleCommand::Start(_), _) => print_line(&format!("node {number} is already running")),
        (ConsoleCommand::Pause(_), ProcessState::Running) => {
            cluster.nodes[number].signal(Signal::STOP);
            print_line(&format!("node {number} is paused"));
        }
        (ConsoleCommand::Pause(_), _) => print_line(&format!("node {number} is not running")),
        (ConsoleCommand::Resume(_), ProcessState::Paused) => {
            cluster.nodes[number].signal(Signal::CONT);
            print_line(&format!("node {number} has resumed"));
        }
        (ConsoleCommand::Resume(_), _) => print_line(&format!("node {number} is not paused")),
        _ => {}
    }
    Ok(())
}

async fn partition(cluster: &mut DevCluster, sides: &[BTreeSet<usize>]) {
    let mut links = cluster.links().clone();
    links.partition(sides.to_vec());
    cluster.set_links(links).await;
    let description = links::format_sides(sides);
    print_line(&format!(
        "the network is partitioned: {description}; clients still reach every node; type `heal` to undo"
    ));
}

async fn slow(cluster: &mut DevCluster, number: usize, delay: Duration) {
    let mut links = cluster.links().clone();
    links.delay(number, delay);
    cluster.set_links(links).await;
    print_line(&match delay.as_millis() {
        0 => format!("messages from node {number} are no longer delayed"),
        delay => format!("messages from node {number} to other nodes are delayed by {delay} ms"),
    });
}

/// Removes all partitions and delays, and waits until the nodes see each other again.
async fn heal(cluster: &mut DevCluster) -> Result<(), Failure> {
    cluster.set_links(Links::default()).await;
    cluster.wait_for_gossip(Instant::now() + RESTART_TIMEOUT).await?;
    print_line("the network is healed; all running nodes see each other");
    Ok(())
}

/// Prints a line, ignoring errors so that a closed pipe does not stop the cluster.
fn print_line(text: &str) {
    crate::output::print_line(text).ok();
}

fn status_arguments(cluster: &DevCluster) -> StatusArguments {
    let (server, output) = (servers::DEFAULT_SERVERS.to_owned(), Format::Table);
    let credentials = cluster.credentials();
    let target = Target { server, output, credentials };
    let (admin, timeout) = (Some(cluster.admin_urls()), Duration::from_secs(5));
    StatusArguments { wait: None, admin: AdminTarget { admin, target, timeout } }
}
