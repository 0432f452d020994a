//! A connection's reply buffer. Replies count towards the worker's memory limit until the client
//! has read them. At the limit, the worker rejects the read commands of all clients.
//!
//! Ordinary replies are copied into one buffer. The values of very long replies are only
//! referenced, and copied as the client reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Buf, Bytes, BytesMut};

use super::codec::{RedisReply, ReplySink};
use crate::backpressure::UnreadBytes;

/// A buffer that has held more than this is freed once it is empty.
const RETAINED_MAX_BYTES: usize = 1 << 20;
/// Replies are copied up to this total, because a reference can pin a much larger record.
const COPIED_MAX_BYTES: usize = 8 << 20;
/// The copy limit for a pub/sub message, whose payload is shared by all subscribers.
const MESSAGE_COPIED_MAX_BYTES: usize = 64 << 10;
/// A shorter value is cheaper to copy than to reference.
const REFERENCED_MIN_BYTES: usize = 256;
/// Bytes copied from the queue at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Unsent bytes, in the order `front`, `queue`, `tail`.
pub struct ReplyBuffer {
    /// Empty only if `queue` and `tail` are too.
    front: BytesMut,
    queue: VecDeque<Bytes>,
    /// Empty whenever `queue` is.
    tail: BytesMut,
    queued_bytes: usize,
    /// The size to which the reply being added may grow `front`.
    copied_max_bytes: usize,
    /// Bytes sent since the buffer was last empty.
    sent: usize,
    unread: UnreadBytes,
}

impl ReplyBuffer {
    /// Creates an empty buffer that counts towards the worker's `unread_total`.
    pub fn new(unread_total: Arc<AtomicU64>) -> Self {
        Self {
            front: BytesMut::new(),
            queue: VecDeque::new(),
            tail: BytesMut::new(),
            queued_bytes: 0,
            copied_max_bytes: COPIED_MAX_BYTES,
            sent: 0,
            unread: UnreadBytes::new(unread_total),
        }
    }

    pub fn add(&mut self, reply: &RedisReply, resp3: bool) {
        let before = self.unsent();
        self.copied_max_bytes = match reply {
            RedisReply::Push(_) => MESSAGE_COPIED_MAX_BYTES,
            _ => COPIED_MAX_BYTES,
        };
        reply.write(self, resp3);
        // An encoded reply has no header that would have gone to the front.
        if self.front.is_empty() {
            self.refill();
        }
        self.unread.add((self.unsent() - before) as u64);
    }

    /// Returns the next bytes to send.
    pub fn bytes(&self) -> &[u8] {
        &self.front
    }

    pub fn unsent(&self) -> usize {
        self.front.len() + self.queued_bytes + self.tail.len()
    }

    /// Marks `count` bytes of [`Self::bytes`] as sent.
    pub fn advance(&mut self, count: usize) {
        self.unread.subtract(count as u64);
        self.sent = self.sent.saturating_add(count);
        if count < self.front.len() {
            self.front.advance(count);
        } else if !self.queue.is_empty() {
            self.front.clear();
            self.refill();
        } else if std::mem::take(&mut self.sent) > RETAINED_MAX_BYTES {
            self.front = BytesMut::new();
        } else {
            self.front.clear();
        }
    }

    fn refill(&mut self) {
        while let Some(next) = self.queue.front_mut() {
            let count = next.len().min(CHUNK_BYTES - self.front.len());
            self.front.extend_from_slice(&next[..count]);
            self.queued_bytes -= count;
            next.advance(count);
            if !next.is_empty() {
                return;
            }
            self.queue.pop_front();
        }
        self.front.extend_from_slice(&std::mem::take(&mut self.tail));
        self.queue = VecDeque::new();
    }

    fn enqueue(&mut self, value: &Bytes) {
        for bytes in [self.tail.split().freeze(), value.clone()] {
            self.queued_bytes += bytes.len();
            self.queue.push_back(bytes);
        }
    }
}

impl ReplySink for ReplyBuffer {
    fn buffer(&mut self) -> &mut BytesMut {
        if self.queue.is_empty() { &mut self.front } else { &mut self.tail }
    }

    fn value(&mut self, value: &Bytes) {
        if self.queue.is_empty() && self.front.len() + value.len() <= self.copied_max_bytes {
            self.front.extend_from_slice(value);
        } else if self.queue.is_empty()
            || value.len() >= REFERENCED_MIN_BYTES
            || self.tail.len() >= CHUNK_BYTES
        {
            self.enqueue(value);
        } else {
            self.tail.extend_from_slice(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[test]
    fn reply_buffer_sends_long_replies_in_order_without_copying_them_first() {
        let value =
            |bytes: usize| RedisReply::Bytes(Vec::from_iter((0..bytes).map(|at| at as u8)).into());
        let small = [value(0), value(200), RedisReply::Number(7), value(300)];
        let replies = [
            RedisReply::Encoded(vec![1; COPIED_MAX_BYTES + 1].into()),
            RedisReply::Push(vec![value(100_000)]),
            RedisReply::List(vec![value(1 << 20); 20]),
            RedisReply::List(small.iter().cycle().take(5_000).cloned().collect()),
            RedisReply::List(vec![value(200); 5_000]),
            RedisReply::OK,
        ];
        let (unread_total, mut expected, mut sent) = (Arc::default(), BytesMut::new(), Vec::new());
        let mut out = ReplyBuffer::new(Arc::clone(&unread_total));
        let mut send = |out: &mut ReplyBuffer| {
            let count = out.bytes().len().min(70_001);
            sent.extend_from_slice(&out.bytes()[..count]);
            out.advance(count);
            assert!(out.front.len() + out.tail.len() <= COPIED_MAX_BYTES + 2 * CHUNK_BYTES);
            assert_eq!(unread_total.load(Relaxed), out.unsent() as u64);
        };
        for reply in &replies {
            reply.write(&mut expected, false);
            out.add(reply, false);
            send(&mut out);
        }
        while !out.bytes().is_empty() {
            send(&mut out);
        }
        assert!(sent == expected);
    }
}
