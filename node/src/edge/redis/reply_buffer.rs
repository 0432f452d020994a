//! A connection's reply buffer. Replies count towards the worker's memory limit until the client
//! has read them; at the limit, reads stop for all clients.
//!
//! Ordinary replies are copied into one buffer. The values of very long ones are only referenced,
//! and copied as the client reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Buf, Bytes, BytesMut};

use super::codec::{Answer, Sink};
use crate::backpressure::Unread;

/// A buffer that has held more is freed when it is empty.
const KEPT_BYTES: usize = 1 << 20;
/// Replies are copied up to this total. A reference can keep a much larger record in memory.
const COPIED_MAX_BYTES: usize = 8 << 20;
/// The same before a message, whose payload all its subscribers share.
const MESSAGE_COPIED_MAX_BYTES: usize = 64 << 10;
/// A shorter value is cheaper to copy than to reference.
const REFERENCED_MIN_BYTES: usize = 256;
/// How much is copied at a time from what is queued.
const CHUNK_BYTES: usize = 256 << 10;

/// What was not sent yet: `front`, then `queue`, then `tail`.
pub struct Out {
    /// Empty only if the others are.
    front: BytesMut,
    queue: VecDeque<Bytes>,
    /// Empty if the queue is.
    tail: BytesMut,
    /// Of the queue.
    queued_bytes: usize,
    /// Up to which the answer that is being added may extend `front`.
    copied_max_bytes: usize,
    /// Since the buffer was last empty.
    sent: usize,
    unread: Unread,
}

impl Out {
    /// Nothing yet, of a worker with this sum.
    pub fn new(sum: Arc<AtomicU64>) -> Self {
        Self {
            front: BytesMut::new(),
            queue: VecDeque::new(),
            tail: BytesMut::new(),
            queued_bytes: 0,
            copied_max_bytes: COPIED_MAX_BYTES,
            sent: 0,
            unread: Unread::of(sum),
        }
    }

    /// Adds an answer.
    pub fn add(&mut self, answer: &Answer, resp3: bool) {
        let before = self.unsent();
        self.copied_max_bytes = match answer {
            Answer::Push(_) => MESSAGE_COPIED_MAX_BYTES,
            _ => COPIED_MAX_BYTES,
        };
        answer.write(self, resp3);
        self.unread.add((self.unsent() - before) as u64);
    }

    /// What is to be sent next.
    pub fn bytes(&self) -> &[u8] {
        &self.front
    }

    /// How many bytes are to be sent in all.
    pub fn unsent(&self) -> usize {
        self.front.len() + self.queued_bytes + self.tail.len()
    }

    /// So many of [`Self::bytes`] were sent.
    pub fn advance(&mut self, count: usize) {
        self.unread.take(count as u64);
        self.sent = self.sent.saturating_add(count);
        if count < self.front.len() {
            self.front.advance(count);
        } else if !self.queue.is_empty() {
            self.front.clear();
            self.refill();
        } else if std::mem::take(&mut self.sent) > KEPT_BYTES {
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

impl Sink for Out {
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
            |bytes: usize| Answer::Bytes(Vec::from_iter((0..bytes).map(|at| at as u8)).into());
        let small = [value(0), value(200), Answer::Number(7), value(300)];
        let answers = [
            Answer::Push(vec![value(100_000)]),
            Answer::List(vec![value(1 << 20); 20]),
            Answer::List(small.iter().cycle().take(5_000).cloned().collect()),
            Answer::List(vec![value(200); 5_000]),
            Answer::OK,
        ];
        let (sum, mut expected, mut sent) = (Arc::default(), BytesMut::new(), Vec::new());
        let mut out = Out::new(Arc::clone(&sum));
        let mut send = |out: &mut Out| {
            let count = out.bytes().len().min(70_001);
            sent.extend_from_slice(&out.bytes()[..count]);
            out.advance(count);
            assert!(out.front.len() + out.tail.len() <= COPIED_MAX_BYTES + 2 * CHUNK_BYTES);
            assert_eq!(sum.load(Relaxed), out.unsent() as u64);
        };
        for answer in &answers {
            answer.write(&mut expected, false);
            out.add(answer, false);
            send(&mut out);
        }
        while !out.bytes().is_empty() {
            send(&mut out);
        }
        assert!(sent == expected);
    }
}
