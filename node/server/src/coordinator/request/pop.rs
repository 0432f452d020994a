//! A blocking pop as its connection sees it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use kvasir_core::redis::pop::Pop;

use super::transfer::KeyName;
use super::waiters::{PopOutcome, Tick, WaitEnd, WaiterTable};

/// Pop from the first key that has items, as soon as one has.
#[derive(Debug)]
pub struct PopRequest {
    /// Distinct keys of a `redis` bucket.
    pub keys: Arc<[KeyName]>,
    pub pop: Pop,
    /// How long a key may be unavailable before the wait fails.
    pub timeout: Duration,
}

/// The waiters of all workers of a node.
#[derive(Clone, Default)]
pub(crate) struct SharedWaiters(Arc<Mutex<WaiterTable>>);

impl SharedWaiters {
    pub fn lock(&self) -> MutexGuard<'_, WaiterTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A place in the queues of some keys. Dropping it reinserts any items that were not taken.
pub struct PendingPop {
    pub(crate) waiters: SharedWaiters,
    pub(crate) id: Tick,
}

impl PendingPop {
    /// Returns whether there is an outcome. Otherwise `waker` learns when there is.
    pub fn is_done(&self, waker: &Waker) -> bool {
        self.waiters.lock().is_done(self.id, waker)
    }

    pub fn end(&self, end: WaitEnd) {
        self.waiters.lock().end(self.id, end);
    }

    /// Cancels a wait that has no outcome yet.
    pub fn into_outcome(self) -> PopOutcome {
        self.waiters.lock().take_outcome(self.id).unwrap_or(PopOutcome::Cancelled)
    }
}

impl Drop for PendingPop {
    fn drop(&mut self) {
        self.waiters.lock().leave(self.id);
    }
}
