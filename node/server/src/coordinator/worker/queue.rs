//! Per-key request queues. A node runs one batch per key at a time, whichever workers received the
//! requests. Requests that arrive meanwhile form the next batch.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashMap;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_storage::TableKey;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{KeyOutcome, KeyRequest};
use crate::diagnosis::waits::{self, Waits};

const WAITING_MAX: usize = 8_192;
const BATCH_MAX: usize = 512;

pub(crate) type Outcome = Result<KeyOutcome, RequestError>;

/// How a batch is run. Each kind has its own queue, so that non-atomic (*merging*) commands proceed
/// while atomic ones lack a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum BatchKind {
    /// By a round of Paxos.
    Atomic,
    /// By a quorum read and a write.
    Merging,
}

pub(crate) type QueueId = (TableKey, BatchKind);

/// A job's outcome, and how its batch spent its time.
pub(crate) struct Finished {
    outcome: Outcome,
    waits: Waits,
    began: Instant,
}

impl Finished {
    /// Returns the outcome, and charges the waits to the request, which was `queued` then.
    pub fn claim(self, queued: Instant) -> Outcome {
        waits::inherit(&self.waits, self.began, queued);
        self.outcome
    }
}

pub(crate) struct Job {
    pub request: KeyRequest,
    /// Set before the request runs, so that a timeout can report whether it may have been stored.
    pub started: Arc<AtomicBool>,
    /// Whether the job leaves the queue, rather than wait for another node's lease.
    pub yields: bool,
    /// Whether a failed proposal is retried, even past the deadline, to learn its outcome.
    pub persists: bool,
    /// The only incarnation of the bucket in which the job may run.
    pub incarnation: Option<u64>,
    /// The consistency level, unless it is the bucket's.
    pub level: Option<ConsistencyLevel>,
    pub reply: oneshot::Sender<Finished>,
}

impl Job {
    pub fn new(request: KeyRequest) -> (Self, oneshot::Receiver<Finished>) {
        let (reply, outcome) = oneshot::channel();
        let (level, started) = (request.level(), Arc::default());
        (
            Self {
                request,
                started,
                yields: false,
                persists: false,
                incarnation: None,
                level,
                reply,
            },
            outcome,
        )
    }

    /// Marks the job as started, and returns whether its deadline still allows it to run. The
    /// waiting task reads the flag after the deadline, so either it sees the flag or the job does
    /// not run.
    pub fn start(&self) -> bool {
        if Instant::now() >= self.request.deadline() {
            return false;
        }
        self.started.store(true, Ordering::SeqCst);
        Instant::now() < self.request.deadline()
    }

    /// `began` is the start of its batch.
    pub fn finish(self, outcome: Outcome, began: Instant) {
        // Its client may have gone.
        drop(self.reply.send(Finished { outcome, waits: waits::current(), began }));
    }
}

/// The exclusive right to run Paxos rounds on a key at this node. Blocks the queue until dropped.
pub(crate) struct Turn {
    /// Identifies the turn's holder when it takes the key's lease.
    pub ticket: u64,
    _ended: oneshot::Sender<()>,
}

#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum Waiter {
    Job(Job),
    Turn(oneshot::Sender<Turn>),
}

impl Waiter {
    fn job(&self) -> Option<&Job> {
        if let Self::Job(job) = self { Some(job) } else { None }
    }

    fn yields(&self) -> bool {
        self.job().is_some_and(|job| job.yields)
    }
}

pub(crate) enum QueueAction {
    /// Run a batch. Holds its ticket and the deadline of its first job.
    Batch(u64, Instant),
    /// A turn was granted. Wait for this channel to close.
    Turn(oneshot::Receiver<()>),
}

struct Queue {
    waiting: VecDeque<Waiter>,
    /// The ticket under which the running batch holds or awaits the key's lease.
    ticket: u64,
}

/// Shared by the workers of a node. A queue exists for as long as a task drains it.
pub struct Queues {
    queues: Mutex<HashMap<QueueId, Queue>>,
    tickets: AtomicU64,
}

impl Queues {
    /// `random` keeps the tickets of this boot distinct from those of earlier ones.
    pub fn new(random: u64) -> Self {
        Self { queues: Mutex::default(), tickets: AtomicU64::new(random >> 32) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a waiter. Returns true if the queue is new: the caller has to drain it.
    pub(crate) fn push(&self, id: QueueId, waiter: Waiter) -> Result<bool, RequestError> {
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

    /// Begins the next batch or turn, or removes the queue if it is empty.
    pub(crate) fn begin(&self, id: &QueueId) -> Option<QueueAction> {
        let mut queues = self.lock();
        let queue = queues.get_mut(id)?;
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        queue.ticket = ticket;
        loop {
            let first = queue.waiting.front().and_then(Waiter::job);
            if let Some(job) = first.filter(|job| !job.reply.is_closed()) {
                return Some(QueueAction::Batch(ticket, job.request.deadline()));
            }
            match queue.waiting.pop_front() {
                Some(Waiter::Job(_abandoned)) => {}
                Some(Waiter::Turn(grant)) => {
                    let (_ended, end) = oneshot::channel();
                    // If the waiter has gone, the turn is dropped here and ends at once.
                    drop(grant.send(Turn { ticket, _ended }));
                    return Some(QueueAction::Turn(end));
                }
                None => break,
            }
        }
        queues.remove(id);
        None
    }

    /// Removes and returns the current batch: the leading jobs that have the same consistency
    /// level.
    pub(crate) fn take(&self, id: &QueueId) -> Vec<Job> {
        let mut queues = self.lock();
        let Some(Queue { waiting, .. }) = queues.get_mut(id) else { return Vec::new() };
        let levels = || waiting.iter().map_while(Waiter::job).map(|job| job.level);
        let first = levels().next();
        let batch_len = levels().take(BATCH_MAX).take_while(|level| Some(*level) == first).count();
        let job = |waiter| if let Waiter::Job(job) = waiter { Some(job) } else { None };
        let mut jobs = Vec::with_capacity(batch_len);
        jobs.extend(waiting.drain(..batch_len).filter_map(job));
        jobs
    }

    pub(crate) fn next_yields(&self, id: &QueueId) -> bool {
        self.lock().get(id).and_then(|queue| queue.waiting.front()).is_some_and(Waiter::yields)
    }

    /// Drops the waiting jobs that yield. Their clients see their channels close.
    pub(crate) fn drop_yielding(&self, id: &QueueId) {
        if let Some(queue) = self.lock().get_mut(id) {
            queue.waiting.retain(|waiter| !waiter.yields());
        }
    }

    pub(crate) fn waiting(&self, id: &QueueId) -> usize {
        self.lock().get(id).map_or(0, |queue| queue.waiting.len())
    }

    /// Drops a queue whose task has ended early. Its clients see their channels close.
    pub(crate) fn abandon(&self, id: &QueueId) {
        self.lock().remove(id);
    }

    /// Whether a batch of the key is running under this ticket.
    pub fn is_running(&self, key: &TableKey, ticket: u64) -> bool {
        let queues = self.lock();
        [BatchKind::Atomic, BatchKind::Merging].into_iter().any(|kind| {
            queues.get(&(key.clone(), kind)).is_some_and(|queue| queue.ticket == ticket)
        })
    }
}
