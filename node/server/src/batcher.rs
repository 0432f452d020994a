//! Batching: groups the items that a worker's tasks submit in one iteration of its event loop.
//!
//! The first item opens a window, which closes when every task that is ready has run. Batches
//! therefore grow with load and add no delay without it. While they keep growing, the sockets are
//! polled again for more.
//!
//! A batch does not wait for the previous one to complete, because waiting cost 2 to 4% more CPU
//! time.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

/// The maximum number of extra socket polls while each poll brings more items.
const POLLS_MAX: usize = 3;

/// Polls `work` once, and returns its output or else the pending future. Unlike with a spawned
/// task, items that it submits immediately join the current window.
pub fn run_now<'a, T>(work: impl Future<Output = T> + 'a) -> Result<T, LocalBoxFuture<'a, T>> {
    let mut work = work.boxed_local();
    (&mut work).now_or_never().ok_or(work)
}

pub trait Batch: Any {
    /// Returns whether the batch should start without waiting for the window to close.
    fn is_full(&self) -> bool {
        false
    }

    /// Processes the items, in a task of its own.
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()>;
}

/// Collects batches until the window closes.
#[derive(Default)]
pub struct Batcher {
    batches: RefCell<Vec<Box<dyn Batch>>>,
    is_open: Cell<bool>,
    /// An item joined an existing batch since the last poll.
    grew: Cell<bool>,
}

impl Batcher {
    /// Adds an item to the first batch of its type that `accepts` it, or to a new one.
    pub fn submit<B: Batch, T>(
        self: &Rc<Self>,
        item: T,
        accepts: impl Fn(&B, &T) -> bool,
        new: impl FnOnce() -> B,
        add: impl FnOnce(&mut B, T),
    ) {
        if !self.is_open.replace(true) {
            tokio::task::spawn_local(self.clone().close());
        }
        let mut batches = self.batches.borrow_mut();
        let found = batches.iter_mut().enumerate().find_map(|(index, batch)| {
            let batch: &mut dyn Any = &mut **batch;
            Some((index, batch.downcast_mut::<B>().filter(|batch| accepts(batch, &item))?))
        });
        let index = if let Some((index, batch)) = found {
            self.grew.set(true);
            add(batch, item);
            index
        } else {
            let mut batch = new();
            add(&mut batch, item);
            batches.push(Box::new(batch));
            batches.len() - 1
        };
        if batches[index].is_full() {
            tokio::task::spawn_local(batches.remove(index).run());
        }
    }

    async fn close(self: Rc<Self>) {
        let mut polls = 0;
        while self.grew.take() && polls < POLLS_MAX && !self.batches.borrow().is_empty() {
            polls += 1;
            tokio::task::yield_now().await;
        }
        self.is_open.set(false);
        for batch in self.batches.take() {
            tokio::task::spawn_local(batch.run());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Sum {
        even: bool,
        numbers: Vec<u32>,
        out: Rc<RefCell<Vec<Vec<u32>>>>,
    }

    impl Batch for Sum {
        fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
            async move { self.out.borrow_mut().push(self.numbers) }.boxed_local()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batcher_groups_items_by_window_and_kind() {
        let work = async {
            let (batcher, out) = (Rc::new(Batcher::default()), Rc::new(RefCell::new(Vec::new())));
            let created = Rc::new(Cell::new(0));
            for number in 0..5 {
                let (batcher, out, created) = (batcher.clone(), out.clone(), created.clone());
                tokio::task::spawn_local(async move {
                    let even = number % 2 == 0;
                    let new = || {
                        created.set(created.get() + 1);
                        Sum { even, numbers: Vec::new(), out }
                    };
                    batcher.submit(
                        number,
                        |b: &Sum, _| b.even == even,
                        new,
                        |b, number| b.numbers.push(number),
                    );
                });
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            assert_eq!(*out.borrow(), [vec![0, 2, 4], vec![1, 3]]);
            assert_eq!(created.get(), 2);
        };
        tokio::task::LocalSet::new().run_until(work).await;
    }

    /// Returns the batch sizes that result when `arrivals[i]` requests arrive in socket poll `i`.
    async fn sizes(arrivals: &[u32]) -> Vec<usize> {
        let (batcher, out) = (Rc::new(Batcher::default()), Rc::new(RefCell::new(Vec::new())));
        let work = async {
            for &count in arrivals {
                for number in 0..count {
                    let new = || Sum { even: true, numbers: Vec::new(), out: out.clone() };
                    batcher.submit(
                        number,
                        |_, _| true,
                        new,
                        |batch, number| batch.numbers.push(number),
                    );
                }
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        };
        tokio::task::LocalSet::new().run_until(work).await;
        out.take().iter().map(Vec::len).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn batcher_does_not_delay_a_lone_request() {
        assert_eq!(sizes(&[1, 1, 1]).await, [1, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn batcher_keeps_polling_while_a_batch_grows() {
        assert_eq!(sizes(&[2, 1, 1]).await, [4]);
        assert_eq!(sizes(&[2, 0, 1]).await, [2, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn batcher_starts_batches_under_continuous_load() {
        assert_eq!(sizes(&[2; 2 * (1 + POLLS_MAX)]).await, [2 * (1 + POLLS_MAX); 2]);
    }
}
