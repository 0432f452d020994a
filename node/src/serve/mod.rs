//! The server process: threads, startup, draining and shutdown. Only this module opens sockets,
//! reads the system clock and starts threads.
//!
//! The main thread is the control thread: gossip, ballots, the admin port, ticks of the store and
//! signals. Each worker is a thread with a current-thread runtime of its own over the shared store.
//! Exit codes: 0 stopped in good order, 65 corrupt data, 74 the disk failed, 1 anything else.
//!
//! Workers are not pinned to cores: pinning cost 7 to 15% more CPU time and a tenth of the read throughput.

pub mod access_file;
pub mod admin;
mod background;
mod dns;
mod first_start;
pub mod logging;
mod memory;
pub mod net;
pub mod node;
mod packing;
pub mod parent_watch;
mod tls;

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
use crate::edge::bounds::{self, READERS};
use crate::edge::http::connection_migration::ConnectionMigration;
use crate::faults::Faults;
use crate::planted::Planted;
use crate::shared::Shared;
use crate::tls::Tls;
use crate::world::{BoxedStream, World};
use dns::Names;
use net::{SystemClock, TcpNet};
use node::{ControlParts, StartError, Worker};
pub use tls::check as check_tls;

/// The data is damaged (`EX_DATAERR`).
pub const EXIT_DATA: u8 = 65;
/// The disk failed (`EX_IOERR`).
pub const EXIT_DISK: u8 = 74;

/// Runs a node until it is told to stop. `faults` are shown to its peers. A `single_node` forms a cluster by itself.
pub fn run(config: Config, faults: Faults, single_node: bool) -> ExitCode {
    if let Err(error) = logging::start(&config.log) {
        eprintln!("kvasir serve: {error}");
        return ExitCode::from(2);
    }
    refuse_huge_pages();
    match start(config, faults, single_node) {
        Ok(code) => code,
        Err(error) => {
            tracing::error!(%error, "the node did not start");
            eprintln!("kvasir serve: {error}");
            ExitCode::from(code(&error))
        }
    }
}

/// The allocator asks for pages of 2 MiB, of which a store that writes and drops values keeps few full: a node may hold
/// twice the memory that it uses.
fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot disable transparent huge pages; memory use may double");
    }
}

/// What the process ends with when it does not start. A disk that has no room or fails is no damage: the same
/// volume may start later.
fn code(error: &StartError) -> u8 {
    use IdentityError::{Open, State, Tenures, Write};
    match error {
        StartError::Store(OpenError::Io(_))
        | StartError::Identity(Open(OpenError::Io(_)) | Write(_)) => EXIT_DISK,
        StartError::Store(OpenError::Damaged(_))
        | StartError::Identity(Open(_) | State(_) | Tenures) => EXIT_DATA,
        _ => 1,
    }
}

fn runtime() -> Result<Runtime, StartError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| StartError::Thread(error.to_string()))
}

/// Without a configured machine, its name is that of the host.
fn on_this_machine(mut config: Config) -> Config {
    if config.node.machine.is_empty() {
        config.node.machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    }
    config
}

/// The real network, clock, disk and threads, for as many threads as ask; each has random choices of its own.
fn outside(
    faults: Faults,
    tls: Option<Arc<Tls>>,
) -> Result<impl Fn(u64) -> World + Clone + Send + 'static, StartError> {
    let disk = Arc::new(RealDisk);
    let threads = Threads::start(READERS).map_err(|e| StartError::Thread(e.to_string()))?;
    let maintenance: Arc<Threads> = Arc::new(threads);
    let seed =
        rand::rngs::SysRng.try_next_u64().map_err(|e| StartError::Randomness(e.to_string()))?;
    let net = TcpNet { faults, tls: tls.clone(), names: Names::default() };
    Ok(move |salt: u64| World {
        net: Rc::new(net.clone()),
        tls: tls.clone(),
        clock: Arc::new(SystemClock),
        seed: seed.wrapping_add(salt.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        disk: disk.clone(),
        maintenance: maintenance.clone(),
        planted: Planted::default(),
    })
}

fn start(config: Config, faults: Faults, single_node: bool) -> Result<ExitCode, StartError> {
    let cores = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let workers = config.workers.threads(cores);
    let (config, workers) = memory::fit(on_this_machine(config), workers, memory::limit());
    let config = Arc::new(bounds::fit(config, workers as u64)?);
    let tls = tls::open(&config.tls)?;
    let world = outside(faults, tls.clone())?;
    let (drain, draining) = watch::channel(false);
    let local = LocalSet::new();
    runtime()?.block_on(local.run_until(async {
        // The first process of a container hears only the signals that it handles, also while it starts.
        let mut signals = Signals::new()?;
        let opening = open_aside(config.clone(), world.clone(), draining)?;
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
        let own = world(0);
        let mut ports = vec![&config.http.listen[..], &config.peer.listen, &config.admin.listen];
        ports.extend(config.redis.listen.as_deref());
        net::alone(&ports)?;
        let (control, inbox) = node::control(&shared, &own, parts)?;
        let (close_admin, closing) = watch::channel(false);
        let admin = admin::bind(&shared, &control, &own, closing)?;
        let mut running = Vec::new();
        let mut lendings = packing::lendings(&config, workers).into_iter();
        for number in 0..workers {
            running.push(spawn_worker(number, lendings.next(), shared.clone(), world.clone())?);
        }
        tokio::task::spawn_local(crate::cluster::run(control.clone(), inbox));
        tokio::task::spawn_local(admin);
        tokio::task::spawn_local(inspect::record(shared.clone(), control.clone()));
        if let Some(tls) = tls {
            tokio::task::spawn_local(tls::follow(tls));
        }
        tracing::info!(
            http = config.http.listen,
            peer = config.peer.listen,
            admin = config.admin.listen,
            workers,
            "the node is up"
        );
first_start::run(&control, single_node).await?;
        let tended = (shared.clone(), control.clone());
        let tending =
            tokio::task::spawn_local(async move { node::tend(&tended.0, &tended.1).await });
        let code = until_stopped(&mut signals, tending).await;
        leave_slowly(&shared, &mut signals, code).await;
        drain.send_replace(true);
        crate::cluster::leave(&control).await;
        join(running, config.node.grace.0).await;
        let code = close(&shared, code).await;
        // Probes and metrics answer to the end.
        close_admin.send_replace(true);
        Ok(code)
    }))
}

/// What comes of opening the volume.
type Opened = Result<(Arc<Shared>, ControlParts), StartError>;

/// Opens the volume on a thread of its own: it may take a while, in which this one listens to signals.
fn open_aside(
    config: Arc<Config>,
    world: impl Fn(u64) -> World + Send + 'static,
    draining: watch::Receiver<bool>,
) -> Result<oneshot::Receiver<Opened>, StartError> {
    let (opened, opening) = oneshot::channel();
    let body = move || {
        // Nobody waits any more where the process was told to stop.
        let _ = opened.send(node::open(config, &world(0), draining));
    };
    let thread = thread::Builder::new().name("open".to_owned()).spawn(body);
    thread.map_err(|error| StartError::Thread(error.to_string()))?;
    Ok(opening)
}

/// Starts a worker and waits until its ports are open, so that a taken port is an error of the start.
fn spawn_worker(
    number: usize,
    lending: Option<ConnectionMigration<BoxedStream>>,
    shared: Arc<Shared>,
    world: impl Fn(u64) -> World + Send + 'static,
) -> Result<thread::JoinHandle<()>, StartError> {
    let (ready, opened) = std::sync::mpsc::channel();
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
                    worker.with(lending).run().await;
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
    opened
        .recv()
        .map_err(|_| StartError::Thread("a worker thread exited during startup".to_string()))??;
    Ok(handle)
}

/// SIGTERM and Ctrl-C.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Self, StartError> {
        let of = |kind| signal(kind).map_err(|error| StartError::Signals(error.to_string()));
        Ok(Self {
            terminate: of(SignalKind::terminate())?,
            interrupt: of(SignalKind::interrupt())?,
        })
    }

    /// Waits for either.
    async fn any(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Waits until a signal comes (0) or the store is no longer tended because its disk failed (74). The
/// store is tended to the end of the process, also while the node drains.
async fn until_stopped(signals: &mut Signals, tending: JoinHandle<()>) -> u8 {
    tokio::select! {
        biased;
        () = signals.any() => 0,
        _ = tending => EXIT_DISK,
    }
}

/// Says by its readiness that the node stops, and goes on serving while others take note. A second
/// signal ends that at once.
async fn leave_slowly(shared: &Shared, signals: &mut Signals, code: u8) {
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

async fn close(shared: &Shared, code: u8) -> ExitCode {
    if code == 0 {
        let both = async {
            shared.standins.store().close().await?;
            shared.replica.store().close().await
        };
        match tokio::time::timeout(Duration::from_secs(30), both).await {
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
    fn a_start_without_room_is_a_failure_of_the_disk_and_not_of_the_data() {
        let full =
            || IoFailure::new("member".as_ref(), "append", &std::io::ErrorKind::StorageFull.into());
        let damage = || Damage { path: "member".into(), offset: 40, detail: "rot".into() };
        let starts = [
            (StartError::Identity(full().into()), EXIT_DISK),
            (StartError::Identity(OpenError::Io(full()).into()), EXIT_DISK),
            (StartError::Store(full().into()), EXIT_DISK),
            (StartError::Identity(OpenError::Damaged(damage()).into()), EXIT_DATA),
            (StartError::Identity(IdentityError::Tenures), EXIT_DATA),
            (StartError::Store(damage().into()), EXIT_DATA),
            (StartError::Store(OpenError::Options("none".into())), 1),
        ];
        for (error, expected) in starts {
            assert_eq!(code(&error), expected, "{error}");
        }
    }
}
