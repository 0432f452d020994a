//! The requests that wait for their key at this node. It runs one batch per key at a time, whichever workers the requests came
//! to; those that arrive meanwhile form the next.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_storage::TableKey;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::error::RequestError;
use super::request::{KeyOutcome, KeyRequest};

/// Most requests that wait for one key.
const WAITING_MAX: usize = 8_192;
/// Most requests of a batch.
const BATCH_MAX: usize = 512;

pub(super) type Outcome = Result<KeyOutcome, RequestError>;

/// How a batch is run. Each kind has its own queue, so that merging commands go on where atomic ones lack a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// By a round of Paxos.
    Atomic,
    /// By a quorum read and a write.
    Merging,
}

pub(super) type QueueId = (TableKey, Kind);

/// A request in a queue.
pub(super) struct Job {
    pub request: KeyRequest,
    /// Set before the request is run, so that a client that times out knows whether it may have been stored.
    pub started: Arc<AtomicBool>,
    pub reply: oneshot::Sender<Outcome>,
}

impl Job {
    /// A job, and where its outcome arrives.
    pub fn new(request: KeyRequest) -> (Self, oneshot::Receiver<Outcome>) {
        let (reply, outcome) = oneshot::channel();
        (Self { request, started: Arc::default(), reply }, outcome)
    }

    /// Whether the request may still be run. Its client reads the flag after the deadline, so one of the two sees the other.
    pub fn start(&self) -> bool {
        self.started.store(true, Ordering::SeqCst);
        Instant::now() < self.request.deadline()
    }

    pub fn finish(self, outcome: Outcome) {
        // Its client may have gone.
        drop(self.reply.send(outcome));
    }
}

/// The right to run rounds on a key at this node. The queue waits until it is dropped.
pub(super) struct Turn {
    /// Under which its holder takes the key's lease.
    pub ticket: u64,
    _ended: oneshot::Sender<()>,
}

/// An item of a queue.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum Waiter {
    Job(Job),
    Turn(oneshot::Sender<Turn>),
}

impl Waiter {
    fn job(&self) -> Option<&Job> {
        if let Self::Job(job) = self { Some(job) } else { None }
    }
}

/// What a queue does next.
pub(super) enum Next {
    /// It runs a batch under this ticket, whose first job has this deadline.
    Batch(u64, Instant),
    /// It has granted a turn, and waits for this channel to close.
    Turn(oneshot::Receiver<()>),
}

struct Queue {
    waiting: VecDeque<Waiter>,
    /// Under which the running batch holds or awaits the key's lease.
    ticket: u64,
}

/// Shared by the workers of a node. A queue exists for as long as a task drains it.
pub struct Queues {
    queues: Mutex<HashMap<QueueId, Queue>>,
    tickets: AtomicU64,
}

impl Queues {
    /// `random` keeps the tickets of this start apart from those of earlier ones.
    pub fn new(random: u64) -> Self {
        Self { queues: Mutex::default(), tickets: AtomicU64::new(random >> 32) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a waiter. Returns true if the queue is new: the caller has to drain it.
    pub(super) fn push(&self, id: QueueId, waiter: Waiter) -> Result<bool, RequestError> {
        match self.lock().entry(id) {
            Entry::Occupied(queue) if queue.get().waiting.len() >= WAITING_MAX => {
                Err(RequestError::Overloaded { retry_after_ms: 100 })
            }
            Entry::Occupied(mut queue) => {
                queue.get_mut().waiting.push_back(waiter);
                Ok(false)
            }
            Entry::Vacant(vacant) => {
                vacant.insert(Queue { waiting: VecDeque::from([waiter]), ticket: 0 });
                Ok(true)
            }
        }
    }

    /// Begins the next batch or turn. If nobody waits, the queue is removed.
    pub(super) fn begin(&self, id: &QueueId) -> Option<Next> {
        let mut queues = self.lock();
        let queue = queues.get_mut(id)?;
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        queue.ticket = ticket;
        loop {
            let first = queue.waiting.front().and_then(Waiter::job);
            if let Some(job) = first.filter(|job| !job.reply.is_closed()) {
                return Some(Next::Batch(ticket, job.request.deadline()));
            }
            match queue.waiting.pop_front() {
                Some(Waiter::Job(_abandoned)) => {}
                Some(Waiter::Turn(grant)) => {
                    let (_ended, end) = oneshot::channel();
                    // If the waiter has gone, the turn is dropped here and ends at once.
                    drop(grant.send(Turn { ticket, _ended }));
                    return Some(Next::Turn(end));
                }
                None => break,
            }
        }
        queues.remove(id);
        None
    }

    /// The jobs of that batch. They all ask for the same consistency level.
    pub(super) fn take(&self, id: &QueueId) -> Vec<Job> {
        let mut queues = self.lock();
        let Some(Queue { waiting, .. }) = queues.get_mut(id) else { return Vec::new() };
        let levels = || waiting.iter().map_while(Waiter::job).map(|job| job.request.level());
        let first = levels().next();
        let alike = levels().take(BATCH_MAX).take_while(|level| Some(*level) == first).count();
        let job = |waiter| if let Waiter::Job(job) = waiter { Some(job) } else { None };
        let mut jobs = Vec::with_capacity(alike);
        jobs.extend(waiting.drain(..alike).filter_map(job));
        jobs
    }

    /// Drops a queue whose task has ended early. Its clients learn that from their channels.
    pub(super) fn abandon(&self, id: &QueueId) {
        self.lock().remove(id);
    }

    /// Whether a batch of the key is running under this ticket.
    pub fn is_running(&self, key: &TableKey, ticket: u64) -> bool {
        let queues = self.lock();
        [Kind::Atomic, Kind::Merging].into_iter().any(|kind| {
            queues.get(&(key.clone(), kind)).is_some_and(|queue| queue.ticket == ticket)
        })
    }
}
