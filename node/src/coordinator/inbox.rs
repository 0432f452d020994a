//! The responses to one operation, in order of arrival.
//!
//! A timer for each key would cost more than reading it. So an inbox waits without one, and whoever holds a [`Responder`]
//! promises to respond or to call [`Responder::alert`] within `latency::SLOW`, and by the deadline. A batch keeps that promise
//! for all of its keys with one timer.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use kvasir_core::id::NodeId;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use crate::peer::Refusal;

/// News of a node that was sent a message.
pub(super) enum Response<T> {
    Done(Result<T, Refusal>),
    /// It is slower than usual, and the budget allows a hedge.
    Hedge,
}

type Queue<T> = SmallVec<[(NodeId, Response<T>); 2]>;

struct Shared<T> {
    queue: RefCell<Queue<T>>,
    waker: Cell<Option<Waker>>,
    /// The operation must keep time by itself.
    alerted: Cell<bool>,
}

impl<T> Shared<T> {
    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The receiving side.
pub(super) struct Inbox<T> {
    shared: Rc<Shared<T>>,
    pub deadline: Instant,
}

/// The sending side. It may outlive the operation: replication continues after the client has its response.
pub(super) struct Responder<T> {
    shared: Weak<Shared<T>>,
    pub deadline: Instant,
}

impl<T> Inbox<T> {
    pub fn new(deadline: Instant) -> Self {
        let (queue, waker, alerted) = Default::default();
        Self { shared: Rc::new(Shared { queue, waker, alerted }), deadline }
    }

    pub fn responder(&self) -> Responder<T> {
        Responder { shared: Rc::downgrade(&self.shared), deadline: self.deadline }
    }

    /// A response that has already arrived.
    pub fn try_next(&self) -> Option<(NodeId, Response<T>)> {
        let mut queue = self.shared.queue.borrow_mut();
        (!queue.is_empty()).then(|| queue.remove(0))
    }

    /// The next response; none at `until` or at the deadline, but not before an alert.
    pub async fn next(&self, until: Instant) -> Option<(NodeId, Response<T>)> {
        let needs_timer = || self.shared.alerted.get() || Rc::weak_count(&self.shared) == 0;
        let untimed = poll_fn(|cx| match self.poll(cx) {
            Poll::Pending if needs_timer() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(response) = untimed.await {
            return Some(response);
        }
        Box::pin(timeout_at(until.min(self.deadline), poll_fn(|cx| self.poll(cx)))).await.ok()
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<(NodeId, Response<T>)> {
        let Some(response) = self.try_next() else {
            self.shared.waker.set(Some(cx.waker().clone()));
            return Poll::Pending;
        };
        Poll::Ready(response)
    }
}

impl<T: 'static> Responder<T> {
    pub fn respond(&self, node: NodeId, result: Result<T, Refusal>) {
        self.send(node, Response::Done(result));
    }

    pub fn send(&self, node: NodeId, response: Response<T>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.queue.borrow_mut().push((node, response));
            shared.wake();
        }
    }

    /// Whether the operation is still running.
    pub fn is_awaited(&self) -> bool {
        self.shared.strong_count() > 0
    }

    /// Tells the operation that the response will take a while.
    pub fn alert(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.alerted.set(true);
            shared.wake();
        }
    }

    /// Responds from a task of its own.
    pub fn spawn(self, node: NodeId, work: impl Future<Output = Result<T, Refusal>> + 'static) {
        self.alert();
        tokio::task::spawn_local(async move {
            if let Ok(result) = timeout_at(self.deadline, work).await {
                self.respond(node, result);
            }
        });
    }
}

impl<T> Clone for Responder<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), deadline: self.deadline }
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        // Without responders the inbox needs its timer.
        if let Some(shared) = self.shared.upgrade().filter(|shared| Rc::weak_count(shared) == 1) {
            shared.wake();
        }
    }
}
