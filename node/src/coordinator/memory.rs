//! Limits the memory of operations that need much more than their request took, such as a SETRANGE
//! at a high offset. One pipeline can start such an operation on each of many keys.

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

/// An operation may use this much without a reservation.
pub(super) const FREE_BYTES: usize = 64 << 10;

/// Memory that the workers of a node share. An operation that needs more than all of it runs alone.
pub(super) struct Pool {
    available: Semaphore,
    total: u32,
}

/// The share of one operation, until it is dropped.
pub(super) struct Reservation<'a> {
    pool: &'a Pool,
    held: Option<SemaphorePermit<'a>>,
}

impl Pool {
    pub fn new(bytes: u32) -> Self {
        Self { available: Semaphore::new(bytes as usize), total: bytes }
    }

    /// An empty reservation.
    pub fn reservation(&self) -> Reservation<'_> {
        Reservation { pool: self, held: None }
    }

    /// Rounded up, so that a growing operation seldom has to ask again.
    fn permits(&self, bytes: usize) -> u32 {
        match bytes <= FREE_BYTES {
            true => 0,
            false => bytes.next_power_of_two().min(self.total as usize) as u32,
        }
    }
}

impl Reservation<'_> {
    /// Grows to `bytes`; false if that would have to wait.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let held = self.held.as_ref().map_or(0, |held| held.num_permits() as u32);
        let missing = self.pool.permits(bytes).saturating_sub(held);
        if missing == 0 {
            return true;
        }
        let Ok(mut more) = self.pool.available.try_acquire_many(missing) else { return false };
        self.held.take().into_iter().for_each(|held| more.merge(held));
        self.held = Some(more);
        true
    }

    /// Waits for `bytes`; false at the deadline. It holds nothing meanwhile, which rules out a
    /// deadlock.
    pub async fn wait_for(&mut self, bytes: usize, deadline: Instant) -> bool {
        if self.try_grow(bytes) {
            return true;
        }
        self.held = None;
        let acquire = self.pool.available.acquire_many(self.pool.permits(bytes));
        self.held = Box::pin(timeout_at(deadline, acquire)).await.ok().and_then(Result::ok);
        self.held.is_some()
    }
}
