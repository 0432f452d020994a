//! Connection migration between worker threads.
//!
//! Under light load, [`WorkerPacking`] selects some workers as *hosts*. The other workers migrate
//! their busy connections to a host, which can then process requests in larger batches. A
//! connection migrates only between requests, and takes along its session `T`, if its protocol has
//! one.
//!
//! The connection still counts towards the limit of the worker that accepted it, and returns there
//! when it goes idle, carries a large transfer, or packing ends. A host accepts few migrated
//! connections, so that they use little of its capacity.

use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvasir_core::flow::{LoadReport, WorkerPacking};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::remote::RemoteClient;

/// After this many consecutive small requests, a connection is worth migrating.
pub const LIGHT_STREAK_MIN: u32 = 64;

/// A stream in transit between threads. The receiving thread calls it to attach the stream.
pub type Detached<S> = Box<dyn FnOnce(Rc<RemoteClient>) -> S + Send>;

/// Detaches a stream from its thread, or returns it unchanged if it cannot migrate.
pub type Detach<S> = fn(S) -> Result<Detached<S>, S>;

/// A connection between two requests.
pub struct IdleConnection<S, T = ()> {
    pub stream: S,
    /// No unread input is older than this.
    pub since: Instant,
    pub session: T,
}

/// A connection in transit to its host.
pub struct MigratedConnection<S, T = ()> {
    idle: IdleConnection<Detached<S>, T>,
    remote: RemoteClient,
    return_handle: ReturnHandle<S, T>,
}

impl<S, T> MigratedConnection<S, T> {
    /// Must be called on the host's thread.
    pub fn attach(self) -> (IdleConnection<S, T>, Rc<RemoteClient>, ReturnHandle<S, T>) {
        let remote = Rc::new(self.remote);
        (self.idle.attach(remote.clone()), remote, self.return_handle)
    }
}

impl<S, T> IdleConnection<Detached<S>, T> {
    fn attach(self, remote: Rc<RemoteClient>) -> IdleConnection<S, T> {
        IdleConnection { stream: (self.stream)(remote), since: self.since, session: self.session }
    }
}

/// Returns a connection to the worker that accepted it. Dropping the handle signals to that worker
/// that the connection has closed.
pub struct ReturnHandle<S, T = ()> {
    origin: usize,
    sender: oneshot::Sender<IdleConnection<Detached<S>, T>>,
    _permit: OwnedSemaphorePermit,
}

/// Capacity reserved at a host for one migrated connection.
pub struct MigrationSlot {
    host: usize,
    permit: OwnedSemaphorePermit,
}

/// The way to a host, and its free slots.
type Inbox<S, T> = (mpsc::Sender<MigratedConnection<S, T>>, Arc<Semaphore>);

struct MigrationState<S, T> {
    inboxes: Vec<Inbox<S, T>>,
    packing: Mutex<WorkerPacking>,
    /// The latest value of `packing.hosts()`.
    hosts: AtomicUsize,
    started: Instant,
    detach: Detach<S>,
}

/// One worker's handle for migrating connections.
pub struct Migrator<S, T = ()> {
    worker_index: usize,
    shared: Arc<MigrationState<S, T>>,
}

/// A worker's [`Migrator`] and its queue of incoming connections.
pub struct ConnectionMigration<S, T = ()> {
    pub migrator: Migrator<S, T>,
    pub incoming: mpsc::Receiver<MigratedConnection<S, T>>,
}

impl<S, T> ConnectionMigration<S, T> {
    pub fn for_workers(workers: usize, slots: usize, detach: Detach<S>) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..workers).map(|_| mpsc::channel(slots.max(1))).unzip();
        let inbox = |sender| (sender, Arc::new(Semaphore::new(slots)));
        let shared = Arc::new(MigrationState {
            inboxes: senders.into_iter().map(inbox).collect(),
            packing: Mutex::new(WorkerPacking::new(workers)),
            hosts: AtomicUsize::new(workers),
            started: Instant::now(),
            detach,
        });
        let for_worker = |(worker_index, incoming)| Self {
            migrator: Migrator { worker_index, shared: shared.clone() },
            incoming,
        };
        receivers.into_iter().enumerate().map(for_worker).collect()
    }
}

impl<S, T> Clone for Migrator<S, T> {
    fn clone(&self) -> Self {
        Self { worker_index: self.worker_index, shared: self.shared.clone() }
    }
}

impl<S, T> Migrator<S, T> {
    /// Reports this worker's cumulative CPU time and its event loop lag.
    pub fn report(&self, cpu_time: Duration, lag: Duration) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut packing = self.shared.packing.lock().unwrap_or_else(PoisonError::into_inner);
        packing.record(LoadReport {
            worker: self.worker_index,
            now_us: micros(self.shared.started.elapsed()),
            cpu_us: micros(cpu_time),
            lag_us: micros(lag),
        });
        self.shared.hosts.store(packing.hosts(), Relaxed);
    }

    pub fn is_first_host(&self) -> bool {
        self.worker_index == 0
    }

    fn host_of(&self, worker: usize) -> usize {
        worker % self.shared.hosts.load(Relaxed)
    }

    /// Reserves capacity at this worker's host. Returns `None` if that is this worker, or is full.
    pub fn reserve_slot(&self) -> Option<MigrationSlot> {
        let host = self.host_of(self.worker_index);
        let slots = &self.shared.inboxes[host].1;
        // This runs after every request, so check with a read before contending on the semaphore.
        if host == self.worker_index || slots.available_permits() == 0 {
            return None;
        }
        Some(MigrationSlot { host, permit: slots.clone().try_acquire_owned().ok()? })
    }

    /// Migrates a connection and waits for it to return. Returns `None` if it closed at the host.
    pub async fn migrate(
        &self,
        IdleConnection { stream, since, session }: IdleConnection<S, T>,
        remote: &Rc<RemoteClient>,
        MigrationSlot { host, permit }: MigrationSlot,
    ) -> Option<IdleConnection<S, T>> {
        let idle = match (self.shared.detach)(stream) {
            Ok(stream) => IdleConnection { stream, since, session },
            Err(stream) => return Some(IdleConnection { stream, since, session }),
        };
        let (sender, returned) = oneshot::channel();
        let return_handle = ReturnHandle { origin: self.worker_index, sender, _permit: permit };
        let migrated =
            MigratedConnection { idle, remote: RemoteClient::clone(remote), return_handle };
        let idle = match self.shared.inboxes[host].0.try_send(migrated) {
            Ok(()) => returned.await.ok()?,
            // The host is stopping.
            Err(error) => error.into_inner().idle,
        };
        Some(idle.attach(remote.clone()))
    }

    /// Returns whether this worker is still the right host for a migrated connection.
    pub fn is_host_of(&self, handle: &ReturnHandle<S, T>) -> bool {
        self.host_of(handle.origin) == self.worker_index
    }

    /// Returns a connection to the worker that accepted it, or closes it if that worker stopped.
    pub fn send_back(
        &self,
        IdleConnection { stream, since, session }: IdleConnection<S, T>,
        return_handle: ReturnHandle<S, T>,
    ) {
        if let Ok(stream) = (self.shared.detach)(stream) {
            let _ = return_handle.sender.send(IdleConnection { stream, since, session });
        }
    }
}

/// Waits for a connection from another worker. Returns `None` if no more can come.
pub async fn next_migrated<S, T>(
    migration: &mut Option<ConnectionMigration<S, T>>,
) -> Option<(MigratedConnection<S, T>, Migrator<S, T>)> {
    let ConnectionMigration { migrator, incoming } = migration.as_mut()?;
    Some((incoming.recv().await?, migrator.clone()))
}
