//! Freeing the bytes of expired values on one replica, without asking any other.
//!
//! The replica may be wrong: its clock may be ahead, or it may have missed a longer TTL. Five rules make that harmless, and
//! `tests/model_expiry.rs` refutes the design without any one of them.
//!
//! 1. Dots, the context and what decides the TTL all stay, so the record supersedes what it did and can be superseded. Only
//!    reclaim erases that.
//! 2. In a merge, a value wins over its freed form.
//! 3. A write that sets only the TTL is replicated with the whole record, so whoever acknowledges it has the value.
//! 4. A field or member that is newer than the TTL stays: it may have been written under a later TTL, which did not carry it.
//! 5. A value is freed only `reclaim.min_age` after it expired, which must exceed the skew of clocks.

use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};

impl SiblingSet {
    /// Frees the values if the key had expired by `cutoff_ms`. Returns whether that changed anything.
    pub fn free_expired(&mut self, cutoff_ms: u64) -> bool {
        let expired = self
            .siblings()
            .values()
            .filter(|sibling| sibling.expires_ms.is_some_and(|at| at <= cutoff_ms));
        let ttl_set = expired.map(|sibling| sibling.stamp).max();
        let Some(ttl_set) = ttl_set.filter(|_| self.shows_nothing(cutoff_ms)) else { return false };
        let mut changed = false;
        for sibling in self.siblings_mut() {
            match sibling.payload {
                Payload::Value { .. } => sibling.payload = Payload::Tombstone,
                Payload::Kept(_) => sibling.payload = Payload::Void,
                Payload::Field { .. } | Payload::Member(_) if sibling.stamp <= ttl_set => {
                    *sibling = Sibling::FREED_PART
                }
                _ => continue,
            }
            changed = true;
        }
        changed
    }

    /// Whether one of the two has freed a value that the other holds.
    pub fn differs_by_freeing(&self, other: &Self) -> bool {
        let differs = |(dot, theirs): (_, &Sibling)| {
            self.siblings().get(dot).is_some_and(|own| own.has_value() != theirs.has_value())
        };
        other.siblings().iter().any(differs)
    }

    /// Whether this change sets the TTL of values that it may not hold.
    pub fn sets_ttl(&self) -> bool {
        self.siblings().values().any(|sibling| sibling.payload == Payload::Life)
    }
}
