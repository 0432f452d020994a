//! A sibling: one written value, with its expiry time if it has a TTL, or a tombstone.

use bytes::Bytes;

use super::dot::Dot;
use super::hybrid_clock::Timestamp;
use super::list_items::{ItemTree, ListItems};
use super::rank::Rank;

/// The entry that one write stores under a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Sibling {
    /// Ranks the write. It comes from the coordinator's hybrid clock, or from an earlier write.
    pub timestamp: Timestamp,
    /// The time, in Unix milliseconds, from which the sibling counts as deleted. Expiry does not
    /// rewrite the sibling.
    pub expires_ms: Option<u64>,
    pub payload: Payload,
}

/// A value's time to live, as requested by its writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Ttl {
    /// Milliseconds from the write's timestamp.
    Relative(u64),
    /// A deadline in Unix milliseconds, which stays the same if the write is repeated.
    Absolute(u64),
}

impl Ttl {
    /// In a request: no expiry, even where the bucket has a TTL. It is never stored.
    pub const UNLIMITED: Self = Self::Absolute(u64::MAX);

    /// Returns the expiry time, in Unix milliseconds, of a value written at `timestamp`.
    pub fn expires_ms(self, timestamp: Timestamp) -> u64 {
        match self {
            Self::Relative(ms) => timestamp.millis().saturating_add(ms),
            Self::Absolute(at_ms) => at_ms,
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Payload {
    Tombstone,
    Value {
        bytes: Bytes,
        content_type: Option<String>,
    },
    /// A value that keeps the key's TTL. Only in `redis` buckets.
    KeepTtl(Bytes),
    /// A change of the key's TTL that leaves its value alone. Only in `redis` buckets.
    Ttl,
    /// Marks the removal of a `KeepTtl` value, and keeps the key's TTL. Only in `redis` buckets.
    KeepTtlTombstone,
    /// A field of a hash. Only in `redis` buckets.
    Field {
        name: Bytes,
        value: Bytes,
    },
    /// A member of a set. Only in `redis` buckets.
    Member(Bytes),
    /// A member of a sorted set, with its encoded [score](crate::redis::Score). Only in
    /// `redis` buckets.
    Scored {
        name: Bytes,
        score: Bytes,
    },
    /// A whole [list](crate::redis::list). It acts like `KeepTtl` if it `keeps_ttl`, and otherwise
    /// like `Value`. Only in `redis` buckets.
    List {
        items: ListItems,
        keeps_ttl: bool,
    },
}

impl Payload {
    /// Returns the written value, if any. For a set member, this is its name. A large list has
    /// [items](Self::positioned_items) instead.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value { bytes, .. } | Self::KeepTtl(bytes) => Some(bytes),
            Self::List { items: ListItems::Packed(items), .. } => Some(items),
            Self::Field { value, .. } | Self::Scored { score: value, .. } => Some(value),
            Self::Member(name) => Some(name),
            Self::Tombstone | Self::Ttl | Self::KeepTtlTombstone | Self::List { .. } => None,
        }
    }

    pub fn positioned_items(&self) -> Option<&ItemTree> {
        match self {
            Self::List { items: ListItems::Positioned(items), .. } => Some(items),
            _ => None,
        }
    }

    pub fn has_value(&self) -> bool {
        !matches!(self, Self::Tombstone | Self::Ttl | Self::KeepTtlTombstone)
    }

    #[inline]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::List { items, .. } => items.bytes(),
            other => other.value().map_or(0, Bytes::len),
        }
    }

    pub fn element_name(&self) -> Option<&Bytes> {
        match self {
            Self::Field { name, .. } | Self::Member(name) | Self::Scored { name, .. } => Some(name),
            _ => None,
        }
    }

    /// Whether this sets or deletes the key's string value, or the list that it has instead.
    pub fn is_string_entry(&self) -> bool {
        !matches!(self, Self::Ttl | Self::Field { .. } | Self::Member(_) | Self::Scored { .. })
    }

    /// Whether this sets or clears the key's TTL.
    pub fn is_ttl_setting(&self) -> bool {
        matches!(
            self,
            Self::Tombstone | Self::Value { .. } | Self::Ttl | Self::List { keeps_ttl: false, .. }
        )
    }

    /// Whether this is a string or list that keeps the key's TTL.
    pub fn is_keep_ttl_value(&self) -> bool {
        matches!(self, Self::KeepTtl(_) | Self::List { keeps_ttl: true, .. })
    }

    /// Whether this is a list or belongs to a sorted set.
    pub fn is_ordered_type(&self) -> bool {
        matches!(self, Self::Scored { .. } | Self::List { .. })
    }

    pub fn content_type(&self) -> Option<&str> {
        match self {
            Self::Value { content_type, .. } => content_type.as_deref(),
            _ => None,
        }
    }

    /// Whether this payload occurs only in `redis` buckets. Not every Kvasir version can read it.
    pub fn is_redis_only(&self) -> bool {
        !matches!(self, Self::Tombstone | Self::Value { .. })
    }
}

impl Sibling {
    /// Replaces an expired field or member ([`crate::reclaim::freeing`]). No real write has this
    /// timestamp.
    pub(crate) const FREED_ELEMENT: Self =
        Self { timestamp: Timestamp(0), expires_ms: None, payload: Payload::KeepTtlTombstone };

    pub(crate) fn rank(&self, dot: Dot) -> Rank {
        Rank { timestamp: self.timestamp, dot }
    }

    /// Whether this is a field or member, possibly a freed one.
    pub fn is_element(&self) -> bool {
        self.payload.element_name().is_some() || *self == Self::FREED_ELEMENT
    }

    pub fn has_value(&self) -> bool {
        self.payload.has_value()
    }

    /// A value that does not expire and has no content type.
    pub fn value(timestamp: Timestamp, bytes: impl Into<Bytes>) -> Self {
        let payload = Payload::Value { bytes: bytes.into(), content_type: None };
        Self { timestamp, expires_ms: None, payload }
    }

    pub fn tombstone(timestamp: Timestamp) -> Self {
        Self { timestamp, expires_ms: None, payload: Payload::Tombstone }
    }

    /// Whether the sibling has no value or has expired by `now_ms` (Unix milliseconds).
    pub fn is_dead(&self, now_ms: u64) -> bool {
        let expired = self.expires_ms.is_some_and(|at| at <= now_ms);
        expired || !self.has_value()
    }

    pub fn is_live(&self, now_ms: u64) -> bool {
        !self.is_dead(now_ms)
    }

    /// Whether this sibling expires after `other`. No expiry counts as the latest.
    pub fn outlives(&self, other: &Self) -> bool {
        let end = |sibling: &Self| sibling.expires_ms.unwrap_or(u64::MAX);
        end(self) > end(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sibling_is_dead_when_expired_or_a_tombstone() {
        let value = Sibling::value(Timestamp(1), "v");
        let short = Sibling { expires_ms: Some(10), ..value.clone() };
        assert!(!value.is_dead(u64::MAX));
        assert_eq!([9, 10, 11].map(|now| short.is_dead(now)), [false, true, true]);
        assert!(Sibling::tombstone(Timestamp(1)).is_dead(0));
        assert!([9, 10].iter().all(|now| short.is_dead(*now) != short.is_live(*now)));
    }
}
