//! A one-shot result, which lets the engine respond without blocking its caller.
//!
//! A [`Ticket`] is a plain `std` future that any runtime can poll, and a thread can also block on
//! it. The producer holds the [`Completer`]. Dropping that without completing yields
//! [`Abandon::abandoned`], so a lost job never leaves a waiter hanging. When many tickets wait for
//! the progress of one [`Source`], each is just a position in it and needs no allocation.

use crate::read_memory::ReadPermit;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// A type with a value that means "the producer was dropped".
pub trait Abandon {
    /// Returns that value. For a `Result`, it is an error meaning that the outcome is unknown.
    fn abandoned() -> Self;
}

impl<V, E: Abandon> Abandon for Result<V, E> {
    fn abandoned() -> Self {
        Err(E::abandoned())
    }
}

/// A shared process that many tickets wait on, each until its own point. Polling or waiting may
/// trigger the work.
pub trait Source<T>: Send + Sync {
    /// Returns the value for `point` if it is ready. Otherwise `waker` is woken when it may be.
    fn poll(&self, point: u64, waker: Option<&Waker>) -> Option<T>;

    /// Blocks until the value is ready. May do the work on the calling thread.
    fn wait(&self, point: u64) -> T;
}

/// The receiving half. Polling it again after it was ready panics, as with any future.
pub struct Ticket<T>(TicketState<T>);

enum TicketState<T> {
    Ready(Option<T>),
    Shared(Arc<Shared<T>>),
    Source(Arc<dyn Source<T>>, u64),
}

/// The sending half. Dropping it without completing yields [`Abandon::abandoned`].
pub struct Completer<T: Abandon>(Option<Arc<Shared<T>>>);

struct Shared<T> {
    slot: Mutex<Slot<T>>,
    arrived: Condvar,
}

enum Slot<T> {
    Waiting(Option<Waker>),
    /// A thread is blocked on the condition variable.
    Blocking,
    /// With the memory that was reserved for the value.
    Arrived {
        value: T,
        _permit: Option<ReadPermit>,
    },
    Taken,
}

impl<T> Shared<T> {
    fn slot(&self) -> MutexGuard<'_, Slot<T>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, value: T, permit: Option<ReadPermit>) {
        let before = std::mem::replace(&mut *self.slot(), Slot::Arrived { value, _permit: permit });
        match before {
            Slot::Waiting(Some(waker)) => waker.wake(),
            // Notify only in this state, because it costs a system call even without a waiter.
            Slot::Blocking => self.arrived.notify_all(),
            _ => {}
        }
    }
}

impl<T> Ticket<T> {
    /// Returns a ticket that is already complete.
    pub fn ready(value: T) -> Self {
        Self(TicketState::Ready(Some(value)))
    }

    /// Returns a ticket that completes when `source` reaches `point`.
    pub fn at(source: Arc<dyn Source<T>>, point: u64) -> Self {
        Self(TicketState::Source(source, point))
    }

    /// Whether the value can be taken without blocking.
    pub fn is_ready(&self) -> bool {
        match &self.0 {
            TicketState::Ready(value) => value.is_some(),
            TicketState::Shared(shared) => matches!(*shared.slot(), Slot::Arrived { .. }),
            TicketState::Source(source, point) => source.poll(*point, None).is_some(),
        }
    }

    /// Takes the value if it is ready, and otherwise returns the ticket.
    pub fn try_take(self) -> Result<T, Self> {
        if !self.is_ready() {
            return Err(self);
        }
        Ok(self.wait())
    }

    /// Blocks until the value is ready. Never call this on a thread that serves requests.
    pub fn wait(self) -> T {
        match self.0 {
            TicketState::Source(source, point) => source.wait(point),
            TicketState::Ready(value) => value.expect("a ticket's value is taken only once"),
            TicketState::Shared(shared) => {
                let mut slot = shared.slot();
                loop {
                    match std::mem::replace(&mut *slot, Slot::Taken) {
                        Slot::Arrived { value, .. } => return value,
                        _ => *slot = Slot::Blocking,
                    }
                    slot = shared.arrived.wait(slot).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }
}

impl<T: Abandon> Ticket<T> {
    /// Creates a pending ticket and its completer.
    pub fn pair() -> (Self, Completer<T>) {
        let slot = Mutex::new(Slot::Waiting(None));
        let shared = Arc::new(Shared { slot, arrived: Condvar::new() });
        (Self(TicketState::Shared(shared.clone())), Completer(Some(shared)))
    }
}

impl<T: Abandon> Completer<T> {
    /// Delivers the value and wakes the waiter.
    pub fn complete(self, value: T) {
        self.complete_holding(value, None);
    }

    /// Like [`Self::complete`], and keeps `permit` until the value is taken or dropped.
    pub(crate) fn complete_holding(mut self, value: T, permit: Option<ReadPermit>) {
        if let Some(shared) = self.0.take() {
            shared.put(value, permit);
        }
    }

    /// Whether the ticket still exists.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| Arc::strong_count(shared) > 1)
    }
}

impl<T: Abandon> Drop for Completer<T> {
    fn drop(&mut self) {
        if let Some(shared) = self.0.take() {
            shared.put(T::abandoned(), None);
        }
    }
}

// Nothing in a ticket is pinned by address.
impl<T> Unpin for Ticket<T> {}

impl<T> Future for Ticket<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match &mut self.0 {
            TicketState::Ready(value) => {
                Poll::Ready(value.take().expect("polled after it was ready"))
            }
            TicketState::Source(source, point) => {
                match source.poll(*point, Some(context.waker())) {
                    Some(value) => Poll::Ready(value),
                    None => Poll::Pending,
                }
            }
            TicketState::Shared(shared) => {
                let mut slot = shared.slot();
                match std::mem::replace(&mut *slot, Slot::Taken) {
                    Slot::Arrived { value, .. } => Poll::Ready(value),
                    Slot::Waiting(_) | Slot::Blocking => {
                        *slot = Slot::Waiting(Some(context.waker().clone()));
                        Poll::Pending
                    }
                    Slot::Taken => panic!("polled after it was ready"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    type TestResult = Result<u32, Abandoned>;

    #[derive(Debug, PartialEq)]
    struct Abandoned;

    impl Abandon for Abandoned {
        fn abandoned() -> Self {
            Abandoned
        }
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn ticket_wait_receives_value_from_another_thread() {
        for round in 0..200u32 {
            let (ticket, completer) = Ticket::<TestResult>::pair();
            let producer = std::thread::spawn(move || completer.complete(Ok(round)));
            assert_eq!(ticket.wait(), Ok(round));
            producer.join().unwrap();
        }
    }

    #[test]
    fn dropped_completer_yields_abandoned() {
        let (ticket, completer) = Ticket::<TestResult>::pair();
        let producer = std::thread::spawn(move || drop(completer));
        assert_eq!(ticket.wait(), Err(Abandoned));
        producer.join().unwrap();
    }

    #[test]
    fn ticket_wakes_only_latest_waker() {
        let (mut ticket, completer) = Ticket::<TestResult>::pair();
        let (old, new) = (Arc::new(WakeCounter::default()), Arc::new(WakeCounter::default()));
        for count in [&old, &new] {
            let waker = Waker::from(count.clone());
            assert!(Pin::new(&mut ticket).poll(&mut Context::from_waker(&waker)).is_pending());
        }
        assert!(!ticket.is_ready());
        completer.complete(Ok(7));
        assert_eq!((old.0.load(Ordering::SeqCst), new.0.load(Ordering::SeqCst)), (0, 1));
        let waker = Waker::from(new);
        let polled = Pin::new(&mut ticket).poll(&mut Context::from_waker(&waker));
        assert_eq!(polled, Poll::Ready(Ok(7)));
    }

    #[test]
    fn try_take_succeeds_only_when_ready() {
        assert!(matches!(Ticket::ready(3u32).try_take(), Ok(3)));
        let (ticket, completer) = Ticket::<TestResult>::pair();
        let Err(ticket) = ticket.try_take() else { panic!("nothing was completed") };
        completer.complete(Ok(1));
        assert!(matches!(ticket.try_take(), Ok(Ok(1))));
    }
}
