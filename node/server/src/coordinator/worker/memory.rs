//! Limits the memory of operations that need much more than their request took, such as a SETRANGE
//! at a high offset. One pipeline can start such an operation on each of many keys.

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::diagnosis::waits::{self, Cause};

/// An operation may use this much without a reservation.
pub(crate) const UNRESERVED_BYTES: usize = 64 << 10;

/// Memory that the workers of a node share. An operation that needs more than all of it runs alone.
pub(crate) struct MemoryPool {
    available: Semaphore,
    total: u32,
}

/// One operation's share of the pool, released on drop.
pub(crate) struct Reservation<'a> {
    pool: &'a MemoryPool,
    permit: Option<SemaphorePermit<'a>>,
}

impl MemoryPool {
    pub fn new(bytes: u32) -> Self {
        Self { available: Semaphore::new(bytes as usize), total: bytes }
    }

    pub fn reservation(&self) -> Reservation<'_> {
        Reservation { pool: self, permit: None }
    }

    /// Rounds up, so that a growing operation seldom has to reserve again.
    fn permits(&self, bytes: usize) -> u32 {
        match bytes <= UNRESERVED_BYTES {
            true => 0,
            false => bytes.next_power_of_two().min(self.total as usize) as u32,
        }
    }
}

impl Reservation<'_> {
    /// Grows the reservation to `bytes`. Returns false if that would have to wait.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let reserved = self.permit.as_ref().map_or(0, |reserved| reserved.num_permits() as u32);
        let missing = self.pool.permits(bytes).saturating_sub(reserved);
        if missing == 0 {
            return true;
        }
        let Ok(mut more) = self.pool.available.try_acquire_many(missing) else { return false };
        self.permit.take().into_iter().for_each(|reserved| more.merge(reserved));
        self.permit = Some(more);
        true
    }

    /// Waits until `bytes` are reserved, or returns false at the deadline. Releases the current
    /// reservation first, which rules out a deadlock.
    pub async fn wait_for(&mut self, bytes: usize, deadline: Instant) -> bool {
        if self.try_grow(bytes) {
            return true;
        }
        self.permit = None;
        let acquire = self.pool.available.acquire_many(self.pool.permits(bytes));
        let acquire = waits::on(Cause::Queue, timeout_at(deadline, acquire));
        self.permit = Box::pin(acquire).await.ok().and_then(Result::ok);
        self.permit.is_some()
    }
}
