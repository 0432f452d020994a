//! A connection's reply buffer. Replies count towards the worker's memory limit until the client
//! has read them; at the limit, reads stop for all clients.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::BytesMut;

use super::codec::Answer;
use crate::backpressure::Unread;

/// What was not sent yet.
pub struct Out {
    bytes: BytesMut,
    unread: Unread,
}

impl Out {
    /// Nothing yet, of a worker with this sum.
    pub fn new(sum: Arc<AtomicU64>) -> Self {
        Self { bytes: BytesMut::new(), unread: Unread::of(sum) }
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

    /// All of it was sent.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.unread.clear();
    }
}
