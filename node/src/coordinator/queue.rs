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

struct Queue {
    waiting: VecDeque<Job>,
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

    /// Adds a job. Returns true if the queue is new: the caller has to drain it.
    pub(super) fn push(&self, id: QueueId, job: Job) -> Result<bool, RequestError> {
        match self.lock().entry(id) {
            Entry::Occupied(queue) if queue.get().waiting.len() >= WAITING_MAX => {
                Err(RequestError::Overloaded { retry_after_ms: 100 })
            }
            Entry::Occupied(mut queue) => {
                queue.get_mut().waiting.push_back(job);
                Ok(false)
            }
            Entry::Vacant(vacant) => {
                vacant.insert(Queue { waiting: VecDeque::from([job]), ticket: 0 });
                Ok(true)
            }
        }
    }

    /// Begins the next batch: its ticket, and the deadline of its first job. If none is left, the queue is removed.
    pub(super) fn begin(&self, id: &QueueId) -> Option<(u64, Instant)> {
        let mut queues = self.lock();
        let queue = queues.get_mut(id)?;
        while queue.waiting.front().is_some_and(|job| job.reply.is_closed()) {
            queue.waiting.pop_front();
        }
        let Some(first) = queue.waiting.front() else {
            queues.remove(id);
            return None;
        };
        queue.ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        Some((queue.ticket, first.request.deadline()))
    }

    /// The jobs of that batch. They all ask for the same consistency level.
    pub(super) fn take(&self, id: &QueueId) -> Vec<Job> {
        let mut queues = self.lock();
        let Some(Queue { waiting, .. }) = queues.get_mut(id) else { return Vec::new() };
        let level = waiting.front().map(|job| job.request.level());
        let alike = waiting
            .iter()
            .take(BATCH_MAX)
            .take_while(|job| Some(job.request.level()) == level)
            .count();
        waiting.drain(..alike).collect()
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
