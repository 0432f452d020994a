//! The server process: threads, startup, draining and shutdown. Only this module opens sockets,
//! reads the system clock and starts threads.
//!
//! The main thread is the control thread. It runs gossip, consensus on the cluster document, the
//! admin port, store maintenance and signal handling. Each worker is a thread with its own
//! current-thread runtime; all share one store. Workers are not pinned to cores, because pinning
//! cost 7 to 15% more CPU time and a tenth of the read throughput.
//!
//! Exit codes: 0 after a clean stop, 2 for refused settings, 65 for corrupt data, 74 for a disk
//! failure, otherwise 1.

pub mod access_file;
pub mod admin;
mod background;
mod closed;
pub mod copies;
mod dns;
mod first_start;
pub mod logging;
mod memory;
pub mod net;
pub mod node;
mod packing;
pub mod parent_watch;
mod start_error;
mod stopped;
mod tls;
mod upgrade;
mod volume;

use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use kvasir_storage::{OpenError, RealDisk, Threads};
use rand::TryRng;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, LocalSet};

use crate::cluster::IdentityError;
use crate::config::Config;
use crate::edge::admin::node::inspect;
use crate::edge::bounds::{self, READER_THREADS};
use crate::faults::Faults;
use crate::shared::NodeContext;
use crate::tls::Tls;
use crate::world::World;
use closed::PeerSecurity;
pub use closed::check;
use dns::DnsCache;
use net::{SystemClock, TcpNet};
use node::{ControlParts, StartError, Worker};

/// The data is corrupt (`EX_DATAERR`).
pub const EXIT_DATA: u8 = 65;
/// The disk failed (`EX_IOERR`).
pub const EXIT_DISK: u8 = 74;

/// The options of `kvasir serve` that are no settings.
pub struct Options {
    /// Whether the node forms a cluster by itself.
    pub single_node: bool,
    pub origin: copies::VolumeOrigin,
    /// Tells the allocator whether memory is scarce. While it is, this is called repeatedly, and the
    /// allocator should return what is free to the system.
    pub set_memory_scarce: fn(bool),
}

/// Runs a node until it is stopped. `faults` apply to its traffic to peers.
pub fn run(config: Config, faults: Faults, options: Options) -> ExitCode {
    if let Err(error) = logging::start(&config.log) {
        eprintln!("kvasir serve: {error}");
        return ExitCode::from(2);
    }
    disable_huge_pages();
    let ended = match stopped::is_requested(&config) {
        true => stay_stopped(&config),
        false => start(config, faults, options),
    };
    match ended {
        Ok(code) => code,
        // Not logged as well, because its commands are meant to be copied.
        Err(StartError::OpenPorts(refusal)) => {
            eprintln!("kvasir serve: {refusal}");
            ExitCode::from(2)
        }
        Err(error) => ExitCode::from(report(&error)),
    }
}

/// Logs and prints why the node does not run, and returns the exit code.
fn report(error: &StartError) -> u8 {
    tracing::error!(%error, "the node did not start");
    eprintln!("kvasir serve: {error}");
    exit_code(error)
}

/// Disables transparent huge pages. The allocator requests 2 MiB pages, and the store's churn
/// leaves most of them partly empty, so a node could hold twice the memory that it uses.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot disable transparent huge pages; memory use may double");
    }
}

/// Returns the exit code for a failed start. A full or failing disk is not corruption, because the
/// same volume may start later.
fn exit_code(error: &StartError) -> u8 {
    use IdentityError::{Corrupted, Open, State, Tenures, Write};
    match error {
        StartError::Store(OpenError::Io(_))
        | StartError::Identity(Open(OpenError::Io(_)) | Write(_)) => EXIT_DISK,
        StartError::Store(OpenError::Damaged(_))
        | StartError::Identity(Open(_) | Corrupted(_) | State(_) | Tenures) => EXIT_DATA,
        StartError::Upgrade(_) | StartError::Copy(_) => 2,
        _ => 1,
    }
}

fn runtime() -> Result<Runtime, StartError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| StartError::Thread(error.to_string()))
}

fn with_default_machine(mut config: Config) -> Config {
    if config.node.machine.is_empty() {
        config.node.machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    }
    config
}

/// Returns a factory that gives each thread the real network, clock, disk and thread pool, with its
/// own random seed.
fn real_world(
    faults: Faults,
    tls: Option<Arc<Tls>>,
) -> Result<impl Fn(u64) -> World + Clone + Send + 'static, StartError> {
    let disk = Arc::new(RealDisk);
    let threads = Threads::start(READER_THREADS).map_err(|e| StartError::Thread(e.to_string()))?;
    let maintenance: Arc<Threads> = Arc::new(threads);
    let seed =
        rand::rngs::SysRng.try_next_u64().map_err(|e| StartError::Randomness(e.to_string()))?;
    let net = TcpNet { faults, tls: tls.clone(), dns: DnsCache::default() };
    Ok(move |salt: u64| World {
        net: Rc::new(net.clone()),
        tls: tls.clone(),
        clock: Arc::new(SystemClock),
        seed: seed.wrapping_add(salt.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        disk: disk.clone(),
        maintenance: maintenance.clone(),
    })
}

fn stay_stopped(config: &Config) -> Result<ExitCode, StartError> {
    tokio::task::LocalSet::new().block_on(&runtime()?, async {
        stopped::serve(config, Signals::new()?.any()).await?;
        Ok(ExitCode::SUCCESS)
    })
}

fn start(config: Config, faults: Faults, options: Options) -> Result<ExitCode, StartError> {
    let (config, workers) = fit_to_machine(config, &options)?;
    let config = Arc::new(bounds::fit_to_file_limit(config, workers as u64)?);
    let security = PeerSecurity::for_start(&config)?;
    let world = real_world(faults, security.tls.clone())?;
    let (drain, draining) = watch::channel(false);
    let local = LocalSet::new();
    runtime()?.block_on(local.run_until(async {
        // Install the handlers before opening the volume, because PID 1 in a container receives
        // only the signals that it handles.
        let mut signals = Signals::new()?;
        upgrade::check(&config, &world(0)).await?;
        let relocation = copies::check(&config, &world(0), &options.origin).await?;
        let opening = open_in_background(config.clone(), world.clone(), draining)?;
        let opened = tokio::select! {
            biased;
            () = signals.any() => {
                tracing::info!("stopped while opening the volume; recovery runs again at the next start");
                return Ok(ExitCode::SUCCESS);
            }
            opened = opening => opened,
        };
        let (shared, parts) =
            opened.map_err(|_| StartError::Thread("opening the volume was aborted".to_string()))??;
        security.record(&config)?;
        let control_world = world(0);
        net::check_ports_free(&ports(&config))?;
        let (control, inbox) = node::control(&shared, &control_world, parts)?;
        let (close_admin, closing) = watch::channel(false);
        let admin = admin::bind(&shared, &control, &control_world, closing)?;
        let mut running = Vec::new();
        let mut migrations = packing::migrations(&config, workers).into_iter();
        for number in 0..workers {
            running.push(spawn_worker(number, migrations.next(), shared.clone(), world.clone())?);
        }
        spawn_heartbeats(shared.clone(), world.clone())?;
        control.relocation.replace(relocation);
        tokio::task::spawn_local(crate::cluster::run(control.clone(), inbox));
        tokio::task::spawn_local(admin);
        tokio::task::spawn_local(inspect::record_history(shared.clone(), control.clone()));
        if let Some(tls) = security.tls {
            tokio::task::spawn_local(tls::reload_periodically(tls));
        }
        tracing::info!(
            http = config.http.listen,
            peer = config.peer.listen,
            admin = config.admin.listen,
            workers,
            "the node is up"
        );
        first_start::run(&control, options.single_node).await?;
        let handles = (shared.clone(), control.clone());
        let maintenance_task =
            tokio::task::spawn_local(async move { node::maintain_stores(&handles.0, &handles.1).await });
        let code = tokio::select! {
            code = until_stopped(&mut signals, maintenance_task) => code,
            skipped = upgrade::watch(&control) => report(&skipped.into()),
        };
        wait_drain_delay(&shared, &mut signals, code).await;
        drain.send_replace(true);
        crate::cluster::leave(&control).await;
        join(running, config.node.grace.0).await;
        let code = close(&shared, code).await;
        // Close the admin port last, so that probes and metrics work until the end.
        close_admin.send_replace(true);
        Ok(code)
    }))
}

fn ports(config: &Config) -> Vec<&str> {
    let always = [&config.http.listen, &config.peer.listen, &config.admin.listen];
    always.into_iter().chain(&config.redis.listen).map(String::as_str).collect()
}

type Opened = Result<(Arc<NodeContext>, ControlParts), StartError>;

/// Returns the configuration and the number of workers for the cores and the memory limit, and starts
/// to watch that limit.
fn fit_to_machine(config: Config, options: &Options) -> Result<(Config, usize), StartError> {
    let cores = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (workers, limit) = (config.workers.threads(cores), memory::limit());
    if let Some(limit) = limit {
        memory::return_freed_near(limit, options.set_memory_scarce)
            .map_err(|error| StartError::Thread(error.to_string()))?;
    }
    Ok(memory::fit(with_default_machine(config), workers, limit))
}

/// Opens the volume on another thread, so that signals are handled during a long recovery.
fn open_in_background(
    config: Arc<Config>,
    world: impl Fn(u64) -> World + Send + 'static,
    draining: watch::Receiver<bool>,
) -> Result<oneshot::Receiver<Opened>, StartError> {
    let (opened, opening) = oneshot::channel();
    let body = move || {
        // The receiver is gone if the process was stopped in the meantime.
        let _ = opened.send(node::open(config, &world(0), draining));
    };
    let thread = thread::Builder::new().name("open".to_owned()).spawn(body);
    thread.map_err(|error| StartError::Thread(error.to_string()))?;
    Ok(opening)
}

/// Starts a worker and waits until its ports are open, so that a port in use fails the start.
fn spawn_worker(
    number: usize,
    migration: Option<packing::Migrations>,
    shared: Arc<NodeContext>,
    world: impl Fn(u64) -> World + Send + 'static,
) -> Result<thread::JoinHandle<()>, StartError> {
    let (ready, readiness) = std::sync::mpsc::channel();
    let body = move || {
        let runtime = match runtime() {
            Ok(runtime) => runtime,
            Err(error) => {
                let _ = ready.send(Err(error));
                return;
            }
        };
        runtime.block_on(LocalSet::new().run_until(async move {
            match Worker::bind(&shared, world(1 + number as u64)) {
                Ok(worker) => {
                    let _ = ready.send(Ok(()));
                    worker.with_migration(migration.unwrap_or_default()).run().await;
                }
                Err(error) => {
                    let _ = ready.send(Err(error));
                }
            }
        }));
    };
    let handle = thread::Builder::new()
        .name(format!("worker-{number}"))
        .spawn(body)
        .map_err(|error| StartError::Thread(error.to_string()))?;
    readiness
        .recv()
        .map_err(|_| StartError::Thread("a worker thread exited during startup".to_string()))??;
    Ok(handle)
}

/// The thread ends with the process.
fn spawn_heartbeats(
    shared: Arc<NodeContext>,
    world: impl Fn(u64) -> World + Send + 'static,
) -> Result<(), StartError> {
    let runtime = runtime()?;
    let body = move || LocalSet::new().block_on(&runtime, node::send_heartbeats(shared, world(!0)));
    let thread = thread::Builder::new().name("heartbeats".to_owned()).spawn(body);
    thread.map(drop).map_err(|error| StartError::Thread(error.to_string()))
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Self, StartError> {
        let listen = |kind| signal(kind).map_err(|error| StartError::Signals(error.to_string()));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    async fn any(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Waits for a signal (exit code 0), or for store maintenance to end because the disk failed (74).
/// Maintenance runs until the process exits, including while the node drains.
async fn until_stopped(signals: &mut Signals, maintenance_task: JoinHandle<()>) -> u8 {
    tokio::select! {
        biased;
        () = signals.any() => 0,
        _ = maintenance_task => EXIT_DISK,
    }
}

/// Reports the node as not ready, but keeps serving for `node.drain_delay` so that clients can move
/// to other nodes. A second signal ends the wait.
async fn wait_drain_delay(shared: &NodeContext, signals: &mut Signals, code: u8) {
    shared.leaving.store(true, Relaxed);
    let delay = shared.config.node.drain_delay.0;
    if code == 0 && !delay.is_zero() {
        tracing::info!(?delay, "stopping: reporting not ready, still serving for node.drain_delay");
        let _ = tokio::time::timeout(delay, signals.any()).await;
    }
    tracing::info!("stopping: refusing new requests, finishing those in flight");
}

async fn join(workers: Vec<thread::JoinHandle<()>>, grace: Duration) {
    let deadline = tokio::time::Instant::now() + grace + Duration::from_secs(1);
    for worker in workers {
        while !worker.is_finished() {
            if tokio::time::Instant::now() >= deadline {
                tracing::warn!("a worker thread did not finish within the grace period");
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn close(shared: &NodeContext, code: u8) -> ExitCode {
    if code == 0 {
        let close_stores = async {
            shared.hint_store.store().close().await?;
            shared.replica.store().close().await
        };
        match tokio::time::timeout(Duration::from_secs(30), close_stores).await {
            Ok(Ok(())) => tracing::info!("stopped cleanly"),
            Ok(Err(error)) => tracing::warn!(%error, "the store did not close cleanly"),
            Err(_) => tracing::warn!(
                "the store did not close in time; the commit log is replayed at the next start"
            ),
        }
    }
    ExitCode::from(code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_storage::{Damage, IoFailure};

    #[test]
    fn exit_code_distinguishes_disk_failure_from_corruption() {
        let full =
            || IoFailure::new("member".as_ref(), "append", &std::io::ErrorKind::StorageFull.into());
        let damage = || Damage { path: "member".into(), offset: 40, detail: "rot".into() };
        let cases = [
            (StartError::Identity(full().into()), EXIT_DISK),
            (StartError::Identity(OpenError::Io(full()).into()), EXIT_DISK),
            (StartError::Store(full().into()), EXIT_DISK),
            (StartError::Identity(OpenError::Damaged(damage()).into()), EXIT_DATA),
            (StartError::Identity(IdentityError::Tenures), EXIT_DATA),
            (StartError::Store(damage().into()), EXIT_DATA),
            (StartError::Store(OpenError::Options("none".into())), 1),
        ];
        for (error, expected) in cases {
            assert_eq!(exit_code(&error), expected, "{error}");
        }
    }
}
