//! A connection's reply buffer. Replies count towards the worker's memory limit until the client
//! has read them; at the limit, reads stop for all clients.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Buf, BytesMut};

use super::codec::Answer;
use crate::backpressure::Unread;

/// A buffer that has held more is freed when it is empty.
const KEPT_BYTES: usize = 1 << 20;

/// What was not sent yet.
pub struct Out {
    bytes: BytesMut,
    /// Since the buffer was last empty.
    sent: usize,
    unread: Unread,
}

impl Out {
    /// Nothing yet, of a worker with this sum.
    pub fn new(sum: Arc<AtomicU64>) -> Self {
        Self { bytes: BytesMut::new(), sent: 0, unread: Unread::of(sum) }
    }

    /// Adds an answer.
    pub fn add(&mut self, answer: &Answer, resp3: bool) {
        let before = self.bytes.len();
        answer.write(&mut self.bytes, resp3);
        self.unread.add((self.bytes.len() - before) as u64);
    }

    /// What is to be sent.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// So many bytes of it were sent.
    pub fn advance(&mut self, count: usize) {
        self.unread.take(count as u64);
        self.sent = self.sent.saturating_add(count);
        if count < self.bytes.len() {
            self.bytes.advance(count);
        } else if std::mem::take(&mut self.sent) > KEPT_BYTES {
            self.bytes = BytesMut::new();
        } else {
            self.bytes.clear();
        }
    }
}
