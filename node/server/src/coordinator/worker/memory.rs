//! Limits the memory of operations that need much more than their request took, such as a read of a
//! large value or a SETRANGE at a high offset. One pipeline can start one on each of many keys.
//!
//! No wait for memory can be part of a cycle:
//!
//! - An operation releases its share of a pool before it waits for that pool.
//! - While it holds a share, it waits only for the pools that [`MemoryPools`] lists later.
//! - A replica that serves a peer waits only for its store, which waits for no other node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvasir_core::redis::KeyCommand;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::coordinator::request::error::RequestError;
use crate::diagnosis::waits::{self, Cause};
use crate::replica::HeldMemory;

/// The results of commands may use this much without a reservation.
pub(crate) const UNRESERVED_BYTES: usize = 64 << 10;
/// Lets two values of the largest size be in use at once.
const POOL_MIN_BYTES: usize = 34 << 20;
/// Well below what a peer queues for one connection, beyond which it would drop a response.
const FORWARDED_BYTES: usize = 16 << 20;
/// A command may return this much however many responses are unread.
const SMALL_RESULT_BYTES: usize = 256;

/// The pools that the workers of a node share.
pub struct MemoryPools {
    /// For the large values in the pages of listings, until they are sent.
    pub(crate) pages: MemoryPool,
    /// For the keys that renames and copies hold between their rounds.
    pub(crate) transfers: MemoryPool,
    /// For the results of writes that other nodes run for this one.
    pub(crate) forwarded: MemoryPool,
    /// For the records that reads hold.
    pub(crate) reads: MemoryPool,
    /// For the results of non-atomic commands.
    pub(crate) results: MemoryPool,
    /// For the values and results of atomic rounds.
    pub(crate) rounds: MemoryPool,
}

impl MemoryPools {
    /// `answers_max_bytes` is the setting, which a memory limit has already lowered.
    pub fn new(answers_max_bytes: usize) -> Self {
        let bytes = answers_max_bytes.clamp(POOL_MIN_BYTES, 1 << 30);
        Self {
            pages: MemoryPool::new(bytes, UNRESERVED_BYTES),
            transfers: MemoryPool::new(POOL_MIN_BYTES, UNRESERVED_BYTES),
            forwarded: MemoryPool::new(FORWARDED_BYTES, UNRESERVED_BYTES),
            reads: MemoryPool::new(bytes, 4 << 10),
            results: MemoryPool::new(64 << 20, UNRESERVED_BYTES),
            // This counts each value once, although a Paxos round holds about six copies.
            rounds: MemoryPool::new((bytes / 2).min(32 << 20), 8 << 10),
        }
    }

    /// Makes operations that have waited for memory fail while `is_backed_up` holds. They were
    /// admitted before their predecessors' results piled up, and would add theirs.
    #[must_use]
    pub fn refusing_while(mut self, is_backed_up: Arc<dyn Fn() -> bool + Send + Sync>) -> Self {
        for pool in [&mut self.reads, &mut self.results, &mut self.rounds] {
            pool.is_backed_up = Some(is_backed_up.clone());
        }
        self
    }

    /// See [`Self::refusing_while`].
    pub(crate) fn is_backed_up(&self) -> bool {
        self.rounds.is_backed_up()
    }

    /// Returns the limit on the results of a client's write, which are never dropped once it has run.
    pub(crate) fn results_max_bytes(&self, commands: &[KeyCommand]) -> Option<usize> {
        (commands.iter().any(KeyCommand::returns_data) && self.is_backed_up())
            .then_some(commands.len() * SMALL_RESULT_BYTES)
    }

    /// Returns each pool with its name in the metrics.
    pub fn all(&self) -> [(&'static str, &MemoryPool); 6] {
        [
            ("pages", &self.pages),
            ("transfers", &self.transfers),
            ("forwarded", &self.forwarded),
            ("reads", &self.reads),
            ("results", &self.results),
            ("rounds", &self.rounds),
        ]
    }
}

/// An amount of memory. An operation that needs more than all of it runs alone.
pub struct MemoryPool {
    available: Arc<Semaphore>,
    total: usize,
    /// An operation may use this much without a reservation.
    free_bytes: usize,
    is_backed_up: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    /// Operations that had to wait, and those among them that were refused.
    pub waits: AtomicU64,
    pub refusals: AtomicU64,
}

/// One operation's share of a pool, released on drop.
pub(crate) struct Reservation<'a> {
    pool: &'a MemoryPool,
    held: HeldMemory,
}

impl MemoryPool {
    fn new(total: usize, free_bytes: usize) -> Self {
        let (available, (waits, refusals)) = (Semaphore::new(total).into(), Default::default());
        Self { available, total, free_bytes, is_backed_up: None, waits, refusals }
    }

    fn is_backed_up(&self) -> bool {
        self.is_backed_up.as_ref().is_some_and(|holds| holds())
    }

    pub fn max_bytes(&self) -> usize {
        self.total
    }

    pub fn reserved_bytes(&self) -> usize {
        self.total - self.available.available_permits()
    }

    pub(crate) fn reservation(&self) -> Reservation<'_> {
        Reservation { pool: self, held: HeldMemory::default() }
    }

    #[inline]
    pub(crate) fn needs_reservation(&self, bytes: usize) -> bool {
        bytes > self.free_bytes
    }

    /// Rounds up, so that a growing operation seldom has to reserve again.
    fn permits(&self, bytes: usize) -> usize {
        bytes
            .min(self.total)
            .next_multiple_of(bytes.min(self.total).next_power_of_two().div_ceil(8))
            .min(self.total)
    }

    /// Grows `held` to `bytes`. Returns false if that would have to wait.
    #[inline]
    pub(crate) fn try_grow(&self, held: &mut HeldMemory, bytes: usize) -> bool {
        !self.needs_reservation(bytes) || self.try_acquire(held, self.permits(bytes))
    }

    fn try_acquire(&self, held: &mut HeldMemory, permits: usize) -> bool {
        let missing = permits.saturating_sub(held.bytes()) as u32;
        let acquire = || self.available.clone().try_acquire_many_owned(missing);
        missing == 0 || acquire().map(|more| held.add(more)).is_ok()
    }

    /// Waits until `held` has `bytes`, and releases it meanwhile. Gives up with a quarter of
    /// the time left: a write that began later would often end without a known outcome.
    pub(crate) async fn wait_for(
        &self,
        held: &mut HeldMemory,
        bytes: usize,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if self.try_grow(held, bytes) {
            return Ok(());
        }
        *held = HeldMemory::default();
        self.waits.fetch_add(1, Relaxed);
        let until = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
        let acquire = self.available.clone().acquire_many_owned(self.permits(bytes) as u32);
        let acquire = waits::on(Cause::Queue, timeout_at(until, acquire));
        let permit = Box::pin(acquire).await.ok().and_then(Result::ok);
        let Some(permit) = permit.filter(|_| !self.is_backed_up()) else {
            self.refusals.fetch_add(1, Relaxed);
            return Err(no_memory());
        };
        held.add(permit);
        Ok(())
    }
}

impl Reservation<'_> {
    /// See [`MemoryPool::try_grow`].
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        self.pool.try_grow(&mut self.held, bytes)
    }

    /// See [`MemoryPool::wait_for`].
    pub async fn wait_for(&mut self, bytes: usize, deadline: Instant) -> Result<(), RequestError> {
        self.pool.wait_for(&mut self.held, bytes, deadline).await
    }

    /// Like [`Self::wait_for`], for work that starts over and may need still more. Doubling keeps
    /// its attempts few.
    pub async fn wait_to_repeat(
        &mut self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        self.wait_for(bytes.max(2 * self.held.bytes()), deadline).await
    }
}

/// The error of a request that got no memory, and has stored nothing.
pub(crate) fn no_memory() -> RequestError {
    RequestError::Overloaded { retry_after_ms: 100 }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn memory_pool_runs_an_oversized_operation_alone_and_never_delays_a_small_one() {
        let (pool, deadline) =
            (MemoryPool::new(1_000, 10), Instant::now() + Duration::from_secs(1));
        let (mut large, mut small, mut other) =
            (pool.reservation(), pool.reservation(), pool.reservation());
        assert!(large.try_grow(400) && large.try_grow(5_000));
        assert_eq!(pool.reserved_bytes(), 1_000);
        assert!(small.try_grow(10));
        assert_eq!(other.wait_for(11, deadline).await, Err(no_memory()));
        assert!(Instant::now() < deadline && pool.refusals.load(Relaxed) == 1);
        let (waited, ()) = tokio::join!(other.wait_for(11, deadline), async { drop(large) });
        assert_eq!((waited, pool.reserved_bytes()), (Ok(()), 12));
    }

    #[tokio::test(start_paused = true)]
    async fn operation_that_has_waited_is_refused_while_responses_pile_up() {
        let pool = MemoryPools::new(0).refusing_while(Arc::new(|| true)).rounds;
        let (mut first, mut second) = (pool.reservation(), pool.reservation());
        let deadline = Instant::now() + Duration::from_secs(1);
        assert_eq!(first.wait_for(usize::MAX, deadline).await, Ok(()));
        let (waited, ()) = tokio::join!(second.wait_for(1 << 20, deadline), async { drop(first) });
        assert_eq!((waited, pool.reserved_bytes()), (Err(no_memory()), 0));
    }
}
