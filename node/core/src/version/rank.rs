//! The two things that a sibling's timestamp stands for.
//!
//! For a plain write they coincide. An atomic write, a repeated TTL and some tombstones reuse an
//! earlier timestamp, so a later write can have an equal or lower one. A [`Rank`] therefore only
//! picks the winner among siblings, and only a [`WriteTime`] can be compared with a deadline.

use super::dot::Dot;
use super::hybrid_clock::Timestamp;

/// A sibling's place in last-write-wins order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Rank {
    pub timestamp: Timestamp,
    pub dot: Dot,
}

/// When a write counts as made, in Unix milliseconds. The key's [`Timeline`](super::Timeline)
/// derives it from a rank.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WriteTime(pub u64);

impl WriteTime {
    pub fn is_before(self, deadline_ms: u64) -> bool {
        self.0 < deadline_ms
    }
}
