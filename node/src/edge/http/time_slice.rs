//! Keeps a request that consists of many parts from holding its worker.
//!
//! The parts of a batch are polled in one go, and one that finds its key in memory never waits. So
//! once the request has run for a slice, its parts pause until the worker has served other clients.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

/// How long a request runs before others get their turn.
const SLICE: Duration = Duration::from_millis(2);

/// The current turn of one request.
pub(super) struct TimeSlice {
    ends: Cell<Instant>,
}

impl TimeSlice {
    pub fn new() -> Self {
        Self { ends: Cell::new(Instant::now() + SLICE) }
    }

    /// Runs the whole request. A new slice begins whenever the worker returns to it.
    pub async fn run<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        loop {
            let turn = poll_fn(|context| {
                self.ends.set(Instant::now() + SLICE);
                match request.as_mut().poll(context) {
                    Poll::Pending if self.is_over() => Poll::Ready(None),
                    polled => polled.map(Some),
                }
            });
            if let Some(output) = turn.await {
                return output;
            }
            // This task is already woken, so its own yield would end before the runtime has polled
            // its sockets. That of another task does not.
            let _ = tokio::task::spawn_local(tokio::task::yield_now()).await;
        }
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.ends.get()
    }

    /// Runs a part of it, only while the slice lasts.
    pub async fn part<T>(&self, part: impl Future<Output = T>) -> T {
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
    use crate::coordinator::batch::side_by_side;

    #[tokio::test]
    async fn a_time_slice_lets_a_timer_fire_between_parts_that_never_wait() {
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
        tasks.run_until(slice.run(side_by_side(0..20, |_| slice.part(work())).count())).await;
        assert!(tasks.run_until(other).await.unwrap() <= 3 && done.get() == 20);
    }
}
