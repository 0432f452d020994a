//! What the requests of one worker bring in the same turn and is worked on as one.
//!
//! The first of a kind begins a batch, and has it worked on after every request that has arrived by now: so a batch is large
//! when there is much to do, and nobody waits for one when there is not. Where several came, more are likely to lie in
//! the sockets by the time that those were read: they are taken along, without a wait for any that is not there yet.
//!
//! A batch does not wait for the previous one to complete: that cost 2 to 4% more CPU time.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

/// How often the sockets are looked at again while each look brings more.
const LOOKS_MAX: usize = 3;

/// Requests that go together.
pub trait Batch: Any {
    /// Does all of it.
    fn work(self: Box<Self>) -> LocalBoxFuture<'static, ()>;
}

/// The batches of one worker that have not begun.
#[derive(Default)]
pub struct Turn {
    batches: RefCell<Vec<Box<dyn Batch>>>,
    /// In all of them.
    requests: Cell<usize>,
}

impl Turn {
    /// Adds a request to the first batch that takes it, or to a new one.
    pub fn join<B: Batch>(
        self: &Rc<Self>,
        takes: impl Fn(&B) -> bool,
        new: impl FnOnce() -> B,
        add: impl FnOnce(&mut B),
    ) {
        if self.requests.replace(self.requests.get() + 1) == 0 {
            tokio::task::spawn_local(self.clone().begin());
        }
        let mut waiting = self.batches.borrow_mut();
        let batches = waiting.iter_mut().filter_map(|batch| {
            let batch: &mut dyn Any = &mut **batch;
            batch.downcast_mut::<B>()
        });
        if let Some(batch) = batches.into_iter().find(|batch| takes(batch)) {
            return add(batch);
        }
        let mut batch = new();
        add(&mut batch);
        waiting.push(Box::new(batch));
    }

    async fn begin(self: Rc<Self>) {
        let mut seen = 1;
        for _ in 0..LOOKS_MAX {
            if std::mem::replace(&mut seen, self.requests.get()) == self.requests.get() {
                break;
            }
            tokio::task::yield_now().await;
        }
        self.requests.set(0);
        for batch in self.batches.take() {
            tokio::task::spawn_local(batch.work());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    struct Sum {
        even: bool,
        numbers: Vec<u32>,
        out: Rc<RefCell<Vec<Vec<u32>>>>,
    }

    impl Batch for Sum {
        fn work(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
            async move { self.out.borrow_mut().push(self.numbers) }.boxed_local()
        }
    }

    #[tokio::test]
    async fn who_comes_in_the_same_turn_goes_together_if_it_is_of_the_same_kind() {
        let work = async {
            let (turn, out) = (Rc::new(Turn::default()), Rc::new(RefCell::new(Vec::new())));
            let begun = Rc::new(Cell::new(0));
            for number in 0..5 {
                let (turn, out, begun) = (turn.clone(), out.clone(), begun.clone());
                tokio::task::spawn_local(async move {
                    let even = number % 2 == 0;
                    let new = || {
                        begun.set(begun.get() + 1);
                        Sum { even, numbers: Vec::new(), out }
                    };
                    turn.join(|b: &Sum| b.even == even, new, |b: &mut Sum| b.numbers.push(number));
                });
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            assert_eq!(*out.borrow(), [vec![0, 2, 4], vec![1, 3]]);
            assert_eq!(begun.get(), 2);
        };
        tokio::task::LocalSet::new().run_until(work).await;
    }

    /// How large the batches are, where so many requests come from one look at the sockets to the next.
    async fn sizes(arrivals: &[u32]) -> Vec<usize> {
        let (turn, out) = (Rc::new(Turn::default()), Rc::new(RefCell::new(Vec::new())));
        let work = async {
            for &count in arrivals {
                for number in 0..count {
                    let new = || Sum { even: true, numbers: Vec::new(), out: out.clone() };
                    turn.join(|_: &Sum| true, new, |batch: &mut Sum| batch.numbers.push(number));
                }
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        };
        tokio::task::LocalSet::new().run_until(work).await;
        out.take().iter().map(Vec::len).collect()
    }

    #[tokio::test]
    async fn a_lone_request_waits_for_nobody() {
        assert_eq!(sizes(&[1, 1, 1]).await, [1, 1, 1]);
    }

    #[tokio::test]
    async fn several_take_along_what_came_meanwhile() {
        assert_eq!(sizes(&[2, 1, 1]).await, [4]);
        assert_eq!(sizes(&[2, 0, 1]).await, [2, 1]);
    }

    #[tokio::test]
    async fn requests_that_never_pause_keep_no_batch_from_beginning() {
        assert_eq!(sizes(&[2; 2 * (1 + LOOKS_MAX)]).await, [2 * (1 + LOOKS_MAX); 2]);
    }
}
