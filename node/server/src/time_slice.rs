//! Cooperative time slicing, so that long computations leave a worker time for its other clients.
//!
//! A request that runs as one task calls [`pause`] between its steps. Work that one request can
//! start in many tasks, such as a script for each of its keys, goes through [`in_turn`], where all
//! tasks of the worker share one slice.
//!
//! Time comes from tokio. In a simulation it stands still while code runs, so nothing here yields.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::diagnosis::waits::{self, Cause};

/// How long work may run before it yields to other tasks.
pub const SLICE: Duration = Duration::from_millis(1);
/// After a step this long, sleep instead of just yielding. Another client's request needs several
/// iterations of the event loop, and would otherwise wait for such a step in each of them.
const LONG_STEP: Duration = Duration::from_millis(10);
const SLEEP_MAX: Duration = Duration::from_millis(20);

thread_local! {
    /// When the running [`timed`] future was polled.
    static POLL_START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The time used by [`in_turn`] since it last yielded, and when its last step ended.
    static USED: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
    static QUEUE: Rc<Mutex<()>> = Rc::default();
    /// A queue per request, keyed by its deadline. Steps wait here first, so that a request has
    /// only one entry in [`QUEUE`].
    static REQUESTS: RefCell<BTreeMap<Instant, Weak<Mutex<()>>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Records when each poll of `work` begins, which [`pause`] needs.
pub fn timed<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let outer = POLL_START.replace(Some(Instant::now()));
        let polled = work.as_mut().poll(cx);
        POLL_START.set(outer);
        polled
    })
}

/// Yields if the enclosing [`timed`] future has run for a slice without waiting.
pub async fn pause() {
    let Some(poll_start) = POLL_START.get() else { return };
    let now = Instant::now();
    if now - poll_start >= SLICE {
        Box::pin(yield_or_sleep(now - poll_start, now)).await;
    }
}

/// Runs one step of costly work. Once such steps have used up a slice, further ones queue until the
/// worker has polled its sockets. Requests take turns; `deadline` only identifies the request.
pub async fn in_turn<T>(deadline: Instant, step: impl FnOnce() -> T) -> T {
    if exhausted().is_some() {
        Box::pin(waits::on(Cause::Queue, wait_for_turn(deadline))).await;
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
        while let Some(oldest) =
            requests.first_entry().filter(|entry| entry.get().strong_count() == 0)
        {
            oldest.remove();
        }
        let entry = requests.entry(deadline).or_default();
        let request = entry.upgrade().unwrap_or_default();
        *entry = Rc::downgrade(&request);
        request
    });
    let _first_of_request = request.lock().await;
    let queue = QUEUE.with(Rc::clone);
    let _first = queue.lock().await;
    if let Some((used, ended)) = exhausted() {
        yield_or_sleep(used, ended).await;
        USED.set(None);
    }
}

async fn yield_or_sleep(used: Duration, ended: Instant) {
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
