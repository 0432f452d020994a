//! Counters that several threads increment concurrently without sharing a cache line.
//!
//! A thread is assigned a stripe on first use, and threads beyond the number of stripes share them.
//! A sum reads all stripes, and is exact once the increments have stopped.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

const STRIPES: usize = 16;

static NEXT_STRIPE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static THREAD_STRIPE: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Aligned to two cache lines, because processors fetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded<T>(T);

#[derive(Debug, Default)]
pub(crate) struct Striped<T> {
    stripes: [CachePadded<T>; STRIPES],
}

impl<T> Striped<T> {
    /// Returns the calling thread's counters.
    #[inline]
    pub(crate) fn local(&self) -> &T {
        let index = THREAD_STRIPE.with(|stripe| {
            if stripe.get() == usize::MAX {
                stripe.set(NEXT_STRIPE.fetch_add(1, Relaxed) % STRIPES);
            }
            stripe.get()
        });
        &self.stripes[index % STRIPES].0
    }

    pub(crate) fn sum(&self, pick: impl Fn(&T) -> &AtomicU64) -> u64 {
        self.stripes.iter().map(|stripe| pick(&stripe.0).load(Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn striped_sum_counts_every_increment() {
        let counters = Striped::<AtomicU64>::default();
        std::thread::scope(|scope| {
            for _ in 0..STRIPES + 3 {
                scope.spawn(|| (0..1000).for_each(|_| _ = counters.local().fetch_add(1, Relaxed)));
            }
        });
        assert_eq!(counters.sum(|counter| counter), (STRIPES as u64 + 3) * 1000);
    }
}
