//! Connection migration between worker threads.
//!
//! Under light load, [`WorkerPacking`] selects some workers as *hosts*. The other workers migrate
//! their busy connections to a host, which can then process requests in larger batches. A
//! connection migrates only between requests, when it has no state besides its stream.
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

use super::limits::HttpLimits;
use crate::remote::RemoteClient;

/// Limit on migrated connections per host. More would gain little, as batches are already large.
const MIGRATION_SLOTS_MAX: usize = 64;

/// A stream in transit between threads. The receiving thread calls it to attach the stream.
pub type Detached<S> = Box<dyn FnOnce(Rc<RemoteClient>) -> S + Send>;

/// Detaches a stream from its thread, or returns it unchanged if it cannot migrate.
pub type Detach<S> = fn(S) -> Result<Detached<S>, S>;

/// A connection between two requests.
pub struct IdleConnection<S> {
    pub stream: S,
    /// When the last response was written.
    pub since: Instant,
}

/// Returns how many migrated connections a host accepts. They may use at most a sixteenth of its
/// `requests_max`, and a quarter of its memory budget if each transfers a value of maximum size.
pub fn migration_slots(limits: &HttpLimits, requests_max: usize) -> usize {
    let bytes = (limits.bodies_max_bytes as u64).min(limits.answers_max_bytes);
    let values = bytes / 4 / limits.value_max_bytes.max(1) as u64;
    MIGRATION_SLOTS_MAX.min(requests_max / 16).min(usize::try_from(values).unwrap_or(usize::MAX))
}

/// A connection in transit to its host.
pub struct MigratedConnection<S> {
    idle: IdleConnection<Detached<S>>,
    remote: RemoteClient,
    return_handle: ReturnHandle<S>,
}

impl<S> MigratedConnection<S> {
    /// Must be called on the host's thread.
    pub fn attach(self) -> (IdleConnection<S>, Rc<RemoteClient>, ReturnHandle<S>) {
        let remote = Rc::new(self.remote);
        (self.idle.attach(remote.clone()), remote, self.return_handle)
    }
}

impl<S> IdleConnection<Detached<S>> {
    fn attach(self, remote: Rc<RemoteClient>) -> IdleConnection<S> {
        IdleConnection { stream: (self.stream)(remote), since: self.since }
    }
}

/// Returns a connection to the worker that accepted it. Dropping the handle signals to that worker
/// that the connection has closed.
pub struct ReturnHandle<S> {
    origin: usize,
    sender: oneshot::Sender<IdleConnection<Detached<S>>>,
    _permit: OwnedSemaphorePermit,
}

/// Capacity reserved at a host for one migrated connection.
pub struct MigrationSlot {
    host: usize,
    permit: OwnedSemaphorePermit,
}

struct MigrationState<S> {
    inboxes: Vec<(mpsc::Sender<MigratedConnection<S>>, Arc<Semaphore>)>,
    packing: Mutex<WorkerPacking>,
    /// The latest value of `packing.hosts()`.
    hosts: AtomicUsize,
    started: Instant,
    detach: Detach<S>,
}

/// One worker's handle for migrating connections.
pub struct Migrator<S> {
    worker_index: usize,
    shared: Arc<MigrationState<S>>,
}

/// A worker's [`Migrator`] and its queue of incoming connections.
pub struct ConnectionMigration<S> {
    pub migrator: Migrator<S>,
    pub incoming: mpsc::Receiver<MigratedConnection<S>>,
}

impl<S> ConnectionMigration<S> {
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

impl<S> Clone for Migrator<S> {
    fn clone(&self) -> Self {
        Self { worker_index: self.worker_index, shared: self.shared.clone() }
    }
}

impl<S> Migrator<S> {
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
        IdleConnection { stream, since }: IdleConnection<S>,
        remote: &Rc<RemoteClient>,
        MigrationSlot { host, permit }: MigrationSlot,
    ) -> Option<IdleConnection<S>> {
        let idle = match (self.shared.detach)(stream) {
            Ok(stream) => IdleConnection { stream, since },
            Err(stream) => return Some(IdleConnection { stream, since }),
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
    pub fn is_host_of(&self, handle: &ReturnHandle<S>) -> bool {
        self.host_of(handle.origin) == self.worker_index
    }

    /// Returns a connection to the worker that accepted it, or closes it if that worker stopped.
    pub fn send_back(
        &self,
        IdleConnection { stream, since }: IdleConnection<S>,
        return_handle: ReturnHandle<S>,
    ) {
        if let Ok(stream) = (self.shared.detach)(stream) {
            let _ = return_handle.sender.send(IdleConnection { stream, since });
        }
    }
}
