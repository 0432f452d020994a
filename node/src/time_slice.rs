//! Cooperative time slicing, so that long computations leave a worker time for its other clients.
//!
//! A request that is one task calls [`pause`] between its steps. Work that one request can start in
//! many tasks, such as a script for each of its keys, goes through [`in_turn`], where all tasks of
//! the worker share one slice.
//!
//! Time is tokio's. In a simulation it stands still while code runs, so nothing here yields.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// How long work may run before other tasks get to.
pub const SLICE: Duration = Duration::from_millis(1);
/// A step that took this long is followed by a sleep. A request needs several iterations of the
/// event loop, and would otherwise wait for such a step in each of them.
const LONG_STEP: Duration = Duration::from_millis(10);
const SLEEP_MAX: Duration = Duration::from_millis(20);

thread_local! {
    /// When the running [`timed`] future was polled.
    static POLLED: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The time used by [`in_turn`] since it last yielded, and when its last step ended.
    static USED: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
    static QUEUE: Rc<Mutex<()>> = Rc::default();
    /// The steps of one request queue here first, so that it has one place in [`QUEUE`].
    static REQUESTS: RefCell<BTreeMap<Instant, Weak<Mutex<()>>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Lets `work` use [`pause`].
pub fn timed<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let outer = POLLED.replace(Some(Instant::now()));
        let polled = work.as_mut().poll(cx);
        POLLED.set(outer);
        polled
    })
}

/// Yields if the enclosing [`timed`] future has run for a slice without waiting.
pub async fn pause() {
    let Some(polled) = POLLED.get() else { return };
    let now = Instant::now();
    if now - polled >= SLICE {
        Box::pin(rest(now - polled, now)).await;
    }
}

/// Runs one step of costly work. Once such steps have used up a slice, further ones queue until the
/// worker has polled its sockets. Requests take turns; the `deadline` only tells them apart.
pub async fn in_turn<T>(deadline: Instant, step: impl FnOnce() -> T) -> T {
    if exhausted().is_some() {
        Box::pin(wait_for_turn(deadline)).await;
    }
    let began = Instant::now();
    let out = step();
    let (now, used) = (Instant::now(), USED.get().map_or(Duration::ZERO, |(used, _)| used));
    USED.set(Some((used + (now - began), now)));
    out
}

fn exhausted() -> Option<(Duration, Instant)> {
    USED.get().filter(|(used, _)| *used >= SLICE)
}

async fn wait_for_turn(deadline: Instant) {
    let request = REQUESTS.with_borrow_mut(|requests| {
        while let Some(oldest) = requests.first_entry().filter(|one| one.get().strong_count() == 0)
        {
            oldest.remove();
        }
        let known = requests.entry(deadline).or_default();
        let request = known.upgrade().unwrap_or_default();
        *known = Rc::downgrade(&request);
        request
    });
    let _first_of_request = request.lock().await;
    let queue = QUEUE.with(Rc::clone);
    let _first = queue.lock().await;
    if let Some((used, ended)) = exhausted() {
        rest(used, ended).await;
        USED.set(None);
    }
}

async fn rest(used: Duration, ended: Instant) {
    if used >= LONG_STEP {
        sleep_until(ended + SLEEP_MAX.min(used / 4)).await;
    }
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::future::{join, join_all};

    use super::*;

    /// The most steps of `work` that ran between two iterations of the event loop.
    async fn longest_run(work: impl AsyncFnOnce(&dyn Fn())) -> u32 {
        let (run, longest, done) = (Cell::new(0), Cell::new(0), Cell::new(false));
        let step = || {
            let until = Instant::now() + SLICE;
            while Instant::now() < until {}
            run.set(run.get() + 1);
            longest.set(longest.get().max(run.get()));
        };
        let other = async {
            while !done.get() {
                tokio::task::yield_now().await;
                run.set(0);
            }
        };
        let work = async {
            work(&step).await;
            done.set(true);
        };
        join(work, other).await;
        longest.get()
    }

    #[tokio::test]
    async fn time_slice_of_one_task_ends_at_a_pause() {
        let longest = longest_run(async |step| {
            let steps = async {
                for _ in 0..10 {
                    step();
                    pause().await;
                }
            };
            timed(pin!(steps)).await;
        });
        assert!((1..=2).contains(&longest.await));
    }

    #[tokio::test]
    async fn time_slice_goes_to_requests_in_turn() {
        let (now, order) = (Instant::now(), RefCell::new(Vec::new()));
        let step = |request: u32| {
            let order = &order;
            in_turn(now + SLICE * request, move || {
                let until = Instant::now() + SLICE;
                while Instant::now() < until {}
                order.borrow_mut().push(request);
            })
        };
        join_all([0, 0, 0, 0, 0, 0, 1].map(step)).await;
        assert!(order.borrow()[..3].contains(&1), "{order:?}");
    }

    #[tokio::test]
    async fn time_slice_is_shared_by_concurrent_work() {
        let longest = longest_run(async |step| {
            drop(join_all((0..10).map(|_| in_turn(Instant::now(), step))).await)
        });
        assert!((1..=2).contains(&longest.await));
    }
}
