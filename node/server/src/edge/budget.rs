//! Bounds the memory of the requests that HTTP and Redis clients are still sending.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The memory budget for the requests of one worker, in bytes.
#[derive(Debug, Clone)]
pub struct Budget {
    total: usize,
    remaining: Rc<Cell<usize>>,
    gauge: Arc<AtomicU64>,
}

impl Budget {
    /// Creates a budget of `bytes` whose usage is reported in `gauge`.
    pub fn new(bytes: usize, gauge: Arc<AtomicU64>) -> Self {
        Self { total: bytes, remaining: Rc::new(Cell::new(bytes)), gauge }
    }

    pub fn total(&self) -> usize {
        self.total
    }

    pub fn remaining(&self) -> usize {
        self.remaining.get()
    }

    /// Reserves `bytes`, or returns `None` if less than that remains.
    pub fn reserve(&self, bytes: usize) -> Option<BudgetReservation> {
        let mut reservation = BudgetReservation { budget: self.clone(), bytes: 0 };
        reservation.grow(bytes).map(|()| reservation)
    }
}

/// The budget reserved for one request, released on drop.
#[derive(Debug)]
pub struct BudgetReservation {
    budget: Budget,
    bytes: usize,
}

impl BudgetReservation {
    /// Reserves more, or returns `None` if less than that remains.
    pub fn grow(&mut self, bytes: usize) -> Option<()> {
        let left = self.budget.remaining().checked_sub(bytes)?;
        self.budget.remaining.set(left);
        self.budget.gauge.fetch_add(bytes as u64, Relaxed);
        self.bytes += bytes;
        Some(())
    }
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        self.budget.remaining.set(self.budget.remaining() + self.bytes);
        self.budget.gauge.fetch_sub(self.bytes as u64, Relaxed);
    }
}
