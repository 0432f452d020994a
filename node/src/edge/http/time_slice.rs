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
        poll_fn(|context| {
            self.ends.set(Instant::now() + SLICE);
            request.as_mut().poll(context)
        })
        .await
    }

    /// Runs a part of it, only while the slice lasts.
    pub async fn part<T>(&self, part: impl Future<Output = T>) -> T {
        let mut part = pin!(part);
        poll_fn(|context| {
            if Instant::now() < self.ends.get() {
                return part.as_mut().poll(context);
            }
            // Unlike a plain wake, this has the runtime poll its sockets and timers first.
            let _ = pin!(tokio::task::yield_now()).poll(context);
            Poll::Pending
        })
        .await
    }
}
