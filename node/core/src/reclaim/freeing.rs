//! Frees the bytes of expired values on one replica, without coordination.
//!
//! The replica may be wrong: its clock may be ahead, or it may have missed a longer TTL. Five rules
//! make that harmless, and the model `model_expiry` shows that each is necessary.
//!
//! 1. Dots, the context and the TTLs stay, so the record supersedes the same writes and can still
//!    be superseded. Only reclaim erases them.
//! 2. In a merge, a value wins over its freed form.
//! 3. A write that sets only the TTL is replicated with the whole record, so every replica that
//!    acknowledges it has the value.
//! 4. A field or member that is newer than the TTL stays. It may have been written under a later
//!    TTL that this replica missed, in which case rule 3 did not replicate it.
//! 5. A value is freed only `reclaim.min_age` after it expired, which must exceed the clock skew.

use crate::version::Form;
use crate::version::dot::Dot;
use crate::version::set::SiblingSet;
use crate::version::sibling::{Payload, Sibling};

impl SiblingSet {
    /// Frees the values if the key had expired by `cutoff_ms`. Returns whether anything changed.
    pub fn free_expired(&mut self, cutoff_ms: u64) -> bool {
        if self.form() != Form::Merging {
            return false;
        }
        let expired = self
            .siblings()
            .values()
            .filter(|sibling| sibling.expires_ms.is_some_and(|at| at <= cutoff_ms));
        let ttl_timestamp = expired.map(|sibling| sibling.timestamp).max();
        let Some(ttl_timestamp) = ttl_timestamp.filter(|_| self.is_invisible(cutoff_ms)) else {
            return false;
        };
        let freed = |(dot, sibling): (&Dot, &Sibling)| {
            let payload = match sibling.payload {
                Payload::Value { .. } | Payload::List { keeps_ttl: false, .. } => {
                    Payload::Tombstone
                }
                Payload::KeepTtl(_) | Payload::List { .. } => Payload::KeepTtlTombstone,
                Payload::Field { .. } | Payload::Member(_) | Payload::Scored { .. } => {
                    return (sibling.timestamp <= ttl_timestamp)
                        .then_some((*dot, Sibling::FREED_ELEMENT));
                }
                Payload::Tombstone | Payload::KeepTtlTombstone | Payload::Ttl => return None,
            };
            Some((*dot, Sibling { payload, ..*sibling }))
        };
        let freed = Vec::from_iter(self.siblings().iter().filter_map(freed));
        let changed = !freed.is_empty();
        freed.into_iter().for_each(|(dot, sibling)| self.insert(dot, sibling));
        changed
    }

    /// Whether one of the two sibling sets has freed a value that the other holds.
    pub fn differs_by_freeing(&self, other: &Self) -> bool {
        let differs = |(dot, theirs): (_, &Sibling)| {
            self.siblings().get(dot).is_some_and(|own| own.has_value() != theirs.has_value())
        };
        other.siblings().beyond(self.siblings()).any(differs)
    }

    /// Whether this delta has a TTL-only entry, which affects values that the delta may lack.
    pub fn has_ttl_change(&self) -> bool {
        self.siblings().unnamed().any(|(_, sibling)| sibling.payload == Payload::Ttl)
    }
}
