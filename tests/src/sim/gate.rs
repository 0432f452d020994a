//! Pauses or slows down a simulated node. A paused node is not polled while time advances for the
//! other nodes. A slow node sleeps after each poll. A node also sleeps for the CPU time charged to
//! it ([`super::processor`]).
//!
//! A [`Gate`] wraps the single future that runs the whole node, and decides when it is polled.
//! Frames, timers and disk completions queue up inside and are all processed afterwards, as after
//! SIGSTOP and SIGCONT.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

#[derive(Default)]
struct State {
    paused: Cell<bool>,
    poll_delay: Cell<Duration>,
    owed_us: Cell<u64>,
    slowdown: Cell<u64>,
    waker: RefCell<Option<Waker>>,
}

/// The gate of one host. Clones share state.
#[derive(Clone, Default)]
pub struct Gate(Rc<State>);

impl Gate {
    pub fn pause(&self, paused: bool) {
        self.0.paused.set(paused);
        if let Some(waker) = self.0.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Sets how long the node sleeps after each poll.
    pub fn set_poll_delay(&self, delay: Duration) {
        self.0.poll_delay.set(delay);
    }

    /// Multiplies charged CPU time by `factor`. Both 0 and 1 mean normal speed.
    pub fn set_slowdown(&self, factor: u64) {
        self.0.slowdown.set(factor);
    }

    /// Charges the node for work that takes `us` microseconds at normal speed.
    pub fn charge(&self, us: u64) {
        let owed = self.0.owed_us.get() + us * self.0.slowdown.get().max(1);
        self.0.owed_us.set(owed);
    }

    /// Takes the charged time in whole milliseconds (the timer resolution), leaving the remainder.
    fn take_owed_time(&self) -> Duration {
        let owed = self.0.owed_us.get();
        self.0.owed_us.set(owed % 1_000);
        Duration::from_millis(owed / 1_000)
    }

    /// Wraps a future so that this gate controls when it is polled.
    pub fn wrap<F: Future<Output = ()>>(&self, inner: F) -> impl Future<Output = ()> + use<F> {
        Gated { inner: Box::pin(inner), gate: self.clone(), sleep: None }
    }
}

struct Gated<F> {
    inner: Pin<Box<F>>,
    gate: Gate,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl<F: Future<Output = ()>> Future for Gated<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        *self.gate.0.waker.borrow_mut() = Some(cx.waker().clone());
        if self.gate.0.paused.get() {
            return Poll::Pending;
        }
        if let Some(delay) = &mut self.sleep {
            if delay.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.sleep = None;
        }
        if self.inner.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        let delay = self.gate.0.poll_delay.get() + self.gate.take_owed_time();
        if !delay.is_zero() {
            let mut sleep = Box::pin(sleep(delay));
            // Poll the new timer once to register the waker.
            let _ = sleep.as_mut().poll(cx);
            self.sleep = Some(sleep);
        }
        Poll::Pending
    }
}
