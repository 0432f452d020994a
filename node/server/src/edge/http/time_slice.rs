//! Keeps a request with many parts from monopolizing its worker.
//!
//! The items of a batch are polled together, and one that finds its key in memory never waits. Once
//! the request has run for a time slice, its parts therefore pause until the worker has served
//! other clients.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

const SLICE: Duration = Duration::from_millis(2);

pub(super) struct TimeSlice {
    deadline: Cell<Instant>,
}

impl TimeSlice {
    pub fn new() -> Self {
        Self { deadline: Cell::new(Instant::now() + SLICE) }
    }

    /// Runs the whole request. Each poll starts a new slice.
    pub async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        loop {
            let slice = poll_fn(|context| {
                self.deadline.set(Instant::now() + SLICE);
                match request.as_mut().poll(context) {
                    Poll::Pending if self.is_over() => Poll::Ready(None),
                    polled => polled.map(Some),
                }
            });
            if let Some(output) = slice.await {
                return output;
            }
            // Paused parts have already woken this task, so `yield_now` here would return before
            // the runtime polls for I/O. Waiting for another task's yield lets that poll happen.
            let _ = tokio::task::spawn_local(tokio::task::yield_now()).await;
        }
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.deadline.get()
    }

    /// Runs one part of the request, pausing whenever the slice is used up.
    pub async fn run_part<T>(&self, part: impl Future<Output = T>) -> T {
        let mut part = pin!(part);
        poll_fn(|context| {
            if !self.is_over() {
                return part.as_mut().poll(context);
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use futures_util::StreamExt;

    use super::*;
    use crate::coordinator::request::batch::run_concurrently;

    #[tokio::test]
    async fn time_slice_lets_timers_fire_between_ready_parts() {
        let (slice, done) = (TimeSlice::new(), Rc::new(Cell::new(0)));
        let work = async || {
            std::thread::sleep(2 * SLICE);
            done.set(done.get() + 1);
        };
        let tasks = tokio::task::LocalSet::new();
        let seen = done.clone();
        let other = tasks.spawn_local(async move {
            while seen.get() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            seen.get()
        });
        tasks
            .run_until(slice.run(run_concurrently(0..20, |_| slice.run_part(work())).count()))
            .await;
        assert!(tasks.run_until(other).await.unwrap() <= 3 && done.get() == 20);
    }
}
