//! The responses to one operation, on one key or several, in order of arrival.
//!
//! A timer for each key would cost more than reading the key, so an inbox waits without one. In
//! return, the code that holds a [`Responder`] must respond or call [`Responder::alert`] within
//! `latency::SLOW`, and by the deadline. A batch does so for all of its keys with one timer.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use kvasir_core::id::NodeId;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use crate::batcher::run_now;
use crate::peer::Refusal;

/// An event from a node that was sent a message.
pub(crate) enum Response<T> {
    Done(Result<T, Refusal>),
    /// The node is slower than usual, and the hedge budget allows a request to another.
    Hedge,
}

/// Each response with the index of its key.
type Queue<T> = SmallVec<(usize, NodeId, Response<T>), 2>;

struct Shared<T> {
    queue: RefCell<Queue<T>>,
    /// For each key, whether its responses still matter.
    awaited: RefCell<SmallVec<bool, 16>>,
    waker: Cell<Option<Waker>>,
    /// Set once the operation must use its own timer.
    alerted: Cell<bool>,
}

impl<T> Shared<T> {
    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

pub(crate) struct Inbox<T> {
    shared: Rc<Shared<T>>,
    pub deadline: Instant,
}

/// The sending side. It may outlive the operation: replication continues after the client has its
/// response.
pub(crate) struct Responder<T> {
    shared: Weak<Shared<T>>,
    key: usize,
    pub deadline: Instant,
}

impl<T> Inbox<T> {
    pub fn new(deadline: Instant) -> Self {
        Self::for_keys(1, deadline)
    }

    pub fn for_keys(keys: usize, deadline: Instant) -> Self {
        let (queue, awaited) =
            (Queue::with_capacity(keys).into(), RefCell::new(smallvec::from_elem(true, keys)));
        let (waker, alerted) = Default::default();
        Self { shared: Rc::new(Shared { queue, awaited, waker, alerted }), deadline }
    }

    /// Returns the responder of a single-key inbox.
    pub fn responder(&self) -> Responder<T> {
        self.responder_for(0)
    }

    pub fn responder_for(&self, key: usize) -> Responder<T> {
        Responder { shared: Rc::downgrade(&self.shared), key, deadline: self.deadline }
    }

    /// Marks the key as done, so that its outstanding messages are not hedged.
    pub fn close(&self, key: usize) {
        self.shared.awaited.borrow_mut()[key] = false;
    }

    pub fn take(&self) -> Queue<T> {
        self.shared.queue.take()
    }

    /// Takes a response from a single-key inbox, if one has arrived.
    pub fn try_next(&self) -> Option<(NodeId, Response<T>)> {
        let mut queue = self.shared.queue.borrow_mut();
        (!queue.is_empty()).then(|| queue.remove(0)).map(|(_, node, response)| (node, response))
    }

    /// Takes a response from a single-key inbox, or `None` if [`Self::wait`] ends without one.
    pub async fn next(&self, until: Instant) -> Option<(NodeId, Response<T>)> {
        self.wait(until).await;
        self.try_next()
    }

    /// Waits for a response. Returns false at `until` or at the deadline, but the timer starts only
    /// after an alert or once no responder is left.
    pub async fn wait(&self, until: Instant) -> bool {
        let needs_timer = || self.shared.alerted.get() || Rc::weak_count(&self.shared) == 0;
        let untimed = poll_fn(|cx| match self.poll(cx) {
            Poll::Pending if needs_timer() => Poll::Ready(false),
            polled => polled.map(|()| true),
        });
        untimed.await
            || Box::pin(timeout_at(until.min(self.deadline), poll_fn(|cx| self.poll(cx))))
                .await
                .is_ok()
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        if self.shared.queue.borrow().is_empty() {
            self.shared.waker.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl<T: 'static> Responder<T> {
    pub fn respond(&self, node: NodeId, result: Result<T, Refusal>) {
        self.send(node, Response::Done(result));
    }

    pub fn send(&self, node: NodeId, response: Response<T>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.queue.borrow_mut().push((self.key, node, response));
            shared.wake();
        }
    }

    /// Whether the operation is still waiting for this key.
    pub fn is_awaited(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| shared.awaited.borrow()[self.key])
    }

    /// Signals that the response is delayed, so that the operation starts its own timer.
    pub fn alert(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.alerted.set(true);
            shared.wake();
        }
    }

    /// Responds at once if `work` need not wait, which saves a task and the timers of both sides.
    pub fn start(self, node: NodeId, work: impl Future<Output = Result<T, Refusal>> + 'static) {
        match run_now(work) {
            Ok(result) => self.respond(node, result),
            Err(pending) => self.spawn(node, pending),
        }
    }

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
        Self { shared: self.shared.clone(), key: self.key, deadline: self.deadline }
    }
}

impl<T> Drop for Responder<T> {
    fn drop(&mut self) {
        // No alert can follow the last responder, so wake the inbox to start its timer.
        if let Some(shared) = self.shared.upgrade().filter(|shared| Rc::weak_count(shared) == 1) {
            shared.wake();
        }
    }
}
