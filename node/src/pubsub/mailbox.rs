//! The messages that wait for one subscriber. Any worker adds to it; a subscriber that falls behind loses all and is
//! disconnected, so that it never continues after a gap.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::stats::PubSubStats;
use crate::peer::pubsub::Message;

/// What an entry or a message takes beside its bytes, about.
const OVERHEAD_BYTES: u64 = 64;

/// Bytes of waiting messages.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// For one subscriber.
    pub subscriber: u64,
    /// For the node. Beyond it, a subscriber may hold no more than an equal share.
    pub node: u64,
}

/// A message that counts towards the node's memory once, for as long as any subscriber waits for it.
pub(super) struct Held {
    message: Message,
    stats: Arc<PubSubStats>,
}

pub(super) fn bytes(message: &Message) -> u64 {
    (message.channel.len() + message.payload.len()) as u64 + OVERHEAD_BYTES
}

impl Held {
    pub fn new(message: &Message, stats: &Arc<PubSubStats>) -> Arc<Self> {
        stats.waiting_bytes.fetch_add(bytes(message), Relaxed);
        Arc::new(Self { message: message.clone(), stats: stats.clone() })
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.stats.waiting_bytes.fetch_sub(bytes(&self.message), Relaxed);
    }
}

/// A message for one subscription.
pub struct Delivery {
    /// By which it matched, if it was not by its channel.
    pub pattern: Option<Bytes>,
    held: Arc<Held>,
}

impl Delivery {
    pub fn message(&self) -> &Message {
        &self.held.message
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.held.stats.waiting_bytes.fetch_sub(OVERHEAD_BYTES, Relaxed);
    }
}

#[derive(Default)]
struct State {
    queue: VecDeque<Delivery>,
    bytes: u64,
    overflowed: bool,
    waker: Option<Waker>,
}

#[derive(Default)]
pub(super) struct Mailbox {
    state: Mutex<State>,
    /// The databases whose messages it takes, a bit for each.
    pub readable: AtomicU16,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a message; false if this subscriber does not get it. One always fits an empty mailbox.
    pub fn push(&self, pattern: Option<&Bytes>, held: &Arc<Held>, limits: Limits) -> bool {
        let (mut state, stats) = (self.lock(), &held.stats);
        let readable = self.readable.load(Relaxed).checked_shr(held.message.database.into());
        if state.overflowed || readable.unwrap_or(0) & 1 == 0 {
            return false;
        }
        let share = match stats.waiting_bytes.load(Relaxed) > limits.node {
            true => limits.node / stats.subscribers.load(Relaxed).max(1),
            false => u64::MAX,
        };
        let bytes = state.bytes + bytes(&held.message);
        if !state.queue.is_empty() && bytes > limits.subscriber.min(share) {
            stats.disconnected.fetch_add(1, Relaxed);
            (state.queue, state.overflowed) = (VecDeque::new(), true);
        } else {
            stats.waiting_bytes.fetch_add(OVERHEAD_BYTES, Relaxed);
            state.queue.push_back(Delivery { pattern: pattern.cloned(), held: held.clone() });
            state.bytes = bytes;
        }
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        !state.overflowed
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

    /// Ready with false after an overflow, and with true if a message waits and is `wanted`.
    pub fn poll(&self, cx: &Context<'_>, wanted: bool) -> Poll<bool> {
        let mut state = self.lock();
        if state.overflowed || (wanted && !state.queue.is_empty()) {
            return Poll::Ready(!state.overflowed);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
