//! Limits the large replies that have not reached their senders.
//!
//! A short request can have a reply of many megabytes, so nothing else bounds their memory.

use std::collections::BTreeMap;

use super::waiting::RequestId;

/// Requests on large values wait while the replies on their way are larger than this.
const WINDOW_BYTES: usize = 24 << 20;
/// A reply counts as lost after this long.
const LOST_MS: u64 = 1_500;

#[derive(Default)]
pub(super) struct LargeReplies {
    /// The size of each, and when it was made.
    under_way: BTreeMap<RequestId, (usize, u64)>,
    bytes: usize,
}

impl LargeReplies {
    pub fn add(&mut self, id: RequestId, bytes: usize, now_ms: u64) {
        self.remove(id);
        self.under_way.insert(id, (bytes, now_ms));
        self.bytes += bytes;
    }

    pub fn remove(&mut self, id: RequestId) {
        self.bytes -= self.under_way.remove(&id).map_or(0, |(bytes, _)| bytes);
    }

    pub fn remove_lost(&mut self, now_ms: u64) {
        let lost = self.under_way.extract_if(.., |_, (_, since_ms)| now_ms >= *since_ms + LOST_MS);
        self.bytes -= lost.map(|(_, (bytes, _))| bytes).sum::<usize>();
    }

    pub fn contains(&self, id: RequestId) -> bool {
        self.under_way.contains_key(&id)
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= WINDOW_BYTES
    }
}
