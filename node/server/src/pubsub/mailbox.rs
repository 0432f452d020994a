//! The message queue of one subscriber, to which any worker may add. A subscriber that falls behind,
//! or may have missed a message, loses its whole queue and is disconnected, so that it never
//! continues after a gap.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::stats::PubSubStats;
use crate::peer::pubsub::Message;

/// Approximate memory overhead of a queue entry or a message.
const OVERHEAD_BYTES: u64 = 64;

/// Limits on the bytes of queued messages.
#[derive(Debug, Clone, Copy)]
pub struct MailboxLimits {
    /// For one subscriber.
    pub subscriber: u64,
    /// For the whole node. Above it, each subscriber is limited to an equal share.
    pub node: u64,
}

/// A message shared by mailboxes. It counts once towards the node's memory until all drop it.
pub(super) struct SharedMessage {
    message: Message,
    stats: Arc<PubSubStats>,
}

pub(super) fn bytes(message: &Message) -> u64 {
    (message.channel.len() + message.payload.len()) as u64 + OVERHEAD_BYTES
}

impl SharedMessage {
    pub fn new(message: &Message, stats: &Arc<PubSubStats>) -> Arc<Self> {
        stats.waiting_bytes.fetch_add(bytes(message), Relaxed);
        Arc::new(Self { message: message.clone(), stats: stats.clone() })
    }
}

impl Drop for SharedMessage {
    fn drop(&mut self) {
        self.stats.waiting_bytes.fetch_sub(bytes(&self.message), Relaxed);
    }
}

/// A message for one subscription.
pub struct Delivery {
    /// The pattern that matched, or `None` for a channel subscription.
    pub pattern: Option<Bytes>,
    shared: Arc<SharedMessage>,
}

impl Delivery {
    pub fn message(&self) -> &Message {
        &self.shared.message
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.shared.stats.waiting_bytes.fetch_sub(OVERHEAD_BYTES, Relaxed);
    }
}

#[derive(Default)]
struct State {
    queue: VecDeque<Delivery>,
    bytes: u64,
    is_closed: bool,
    /// Whether the client has been promised messages.
    is_confirmed: bool,
    waker: Option<Waker>,
}

#[derive(Default)]
pub(super) struct Mailbox {
    state: Mutex<State>,
    /// Bit mask of the databases whose messages the subscriber may receive.
    pub readable: AtomicU16,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a message and returns whether it will be delivered. An empty mailbox takes any size.
    pub fn push(
        &self,
        pattern: Option<&Bytes>,
        shared: &Arc<SharedMessage>,
        limits: MailboxLimits,
    ) -> bool {
        let (mut state, stats) = (self.lock(), &shared.stats);
        let readable = self.readable.load(Relaxed).checked_shr(shared.message.database.into());
        if state.is_closed || readable.unwrap_or(0) & 1 == 0 {
            return false;
        }
        let share = match stats.waiting_bytes.load(Relaxed) > limits.node {
            true => limits.node / stats.subscribers.load(Relaxed).max(1),
            false => u64::MAX,
        };
        let bytes = state.bytes + bytes(&shared.message);
        if !state.queue.is_empty() && bytes > limits.subscriber.min(share) {
            stats.disconnected.fetch_add(1, Relaxed);
            (state.queue, state.is_closed) = (VecDeque::new(), true);
        } else {
            stats.waiting_bytes.fetch_add(OVERHEAD_BYTES, Relaxed);
            state.queue.push_back(Delivery { pattern: pattern.cloned(), shared: shared.clone() });
            state.bytes = bytes;
        }
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        !state.is_closed
    }

    pub fn confirm(&self) {
        self.lock().is_confirmed = true;
    }

    /// Closes the mailbox because of a gap, and returns whether this call did so. A gap before the
    /// confirmation and before the first message is none for the client.
    pub fn interrupt(&self) -> bool {
        let mut state = self.lock();
        if state.is_closed || (!state.is_confirmed && state.queue.is_empty()) {
            return false;
        }
        (state.queue, state.is_closed) = (VecDeque::new(), true);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        true
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    pub fn pop(&self) -> Option<Delivery> {
        let mut state = self.lock();
        let delivery = state.queue.pop_front()?;
        state.bytes -= bytes(delivery.message());
        if state.queue.is_empty() {
            state.queue.shrink_to(64);
        }
        Some(delivery)
    }

    /// Ready with `false` once it is closed, or with `true` if `wants_message` and one is queued.
    pub fn poll(&self, cx: &Context<'_>, wants_message: bool) -> Poll<bool> {
        let mut state = self.lock();
        if state.is_closed || (wants_message && !state.queue.is_empty()) {
            return Poll::Ready(!state.is_closed);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
