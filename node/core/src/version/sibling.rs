//! A sibling: one written value, with its expiry time if it has a TTL, or a tombstone.

use bytes::Bytes;

use super::hybrid_clock::Stamp;

/// What one write left under a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Sibling {
    /// When it was written, by the hybrid clock of its coordinator.
    pub stamp: Stamp,
    /// Unix milliseconds from which on it counts as deleted; never rewritten when that happens.
    pub expires_ms: Option<u64>,
    /// The value or the tombstone.
    pub payload: Payload,
}

/// How long a value lives, as its writer says it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Life {
    /// So many milliseconds from its stamp on.
    Lasts(u64),
    /// Until this moment, in Unix milliseconds: the same one however often it is written.
    Ends(u64),
}

impl Life {
    /// In a request: no expiry, even where the bucket has a TTL. It is never stored.
    pub const UNLIMITED: Self = Self::Ends(u64::MAX);

    /// The moment of the end of a value with this stamp, in Unix milliseconds.
    pub fn end_ms(self, stamp: Stamp) -> u64 {
        match self {
            Self::Lasts(ms) => stamp.millis().saturating_add(ms),
            Self::Ends(at_ms) => at_ms,
        }
    }
}

/// What was written: a value, or what became of the one that was there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Payload {
    /// The key was deleted.
    Tombstone,
    /// The key was given a value.
    Value {
        /// The value as the client sent it.
        bytes: Bytes,
        /// The client's `Content-Type`, if it sent one.
        content_type: Option<String>,
    },
    /// The key was given another value and lives on as long as it did. Only in buckets of the `redis` mode.
    Kept(Bytes),
    /// The key was told how long to live, whatever its value. Only in buckets of the `redis` mode.
    Life,
    /// A value went that had left the life of the key alone, and so does this. Only in buckets of the `redis` mode.
    Void,
    /// A field of a hash was given a value. Only in buckets of the `redis` mode.
    Field {
        /// Its name.
        name: Bytes,
        value: Bytes,
    },
    /// A set was given a member. Only in buckets of the `redis` mode.
    Member(Bytes),
}

impl Payload {
    /// The value, if one was written; of a set its member.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value { bytes, .. } | Self::Kept(bytes) => Some(bytes),
            Self::Field { value, .. } => Some(value),
            Self::Member(name) => Some(name),
            Self::Tombstone | Self::Life | Self::Void => None,
        }
    }

    /// The name of the field or member, if it is a part of a hash or a set.
    pub fn part(&self) -> Option<&Bytes> {
        match self {
            Self::Field { name, .. } | Self::Member(name) => Some(name),
            _ => None,
        }
    }

    /// Whether it says what the key as a whole holds, be it nothing.
    pub fn is_text(&self) -> bool {
        !matches!(self, Self::Life | Self::Field { .. } | Self::Member(_))
    }

    /// Whether it says how long the key lives.
    pub fn tells_life(&self) -> bool {
        matches!(self, Self::Tombstone | Self::Value { .. } | Self::Life)
    }

    /// The content type that its writer named.
    pub fn content_type(&self) -> Option<&str> {
        match self {
            Self::Value { content_type, .. } => content_type.as_deref(),
            _ => None,
        }
    }

    /// Whether it stands only in buckets of the `redis` mode, which not every version can read.
    pub fn is_typed(&self) -> bool {
        !matches!(self, Self::Tombstone | Self::Value { .. })
    }
}

impl Sibling {
    /// What remains of a field or member whose bytes were freed ([`super::freeing`]). No write has this stamp.
    pub(super) const FREED_PART: Self =
        Self { stamp: Stamp(0), expires_ms: None, payload: Payload::Void };

    /// Whether it is a field or a member, or was one before it was freed.
    pub fn is_part(&self) -> bool {
        self.payload.part().is_some() || *self == Self::FREED_PART
    }

    pub fn has_value(&self) -> bool {
        self.payload.value().is_some()
    }

    /// A value that does not expire and has no content type.
    pub fn value(stamp: Stamp, bytes: impl Into<Bytes>) -> Self {
        let payload = Payload::Value { bytes: bytes.into(), content_type: None };
        Self { stamp, expires_ms: None, payload }
    }

    pub fn tombstone(stamp: Stamp) -> Self {
        Self { stamp, expires_ms: None, payload: Payload::Tombstone }
    }

    /// Whether it shows no value at `now_ms` (Unix milliseconds): there is none in it, or its time is over.
    /// Once dead it stays dead, for a clock that does not go back.
    pub fn is_dead(&self, now_ms: u64) -> bool {
        let expired = self.expires_ms.is_some_and(|at| at <= now_ms);
        expired || self.payload.value().is_none()
    }

    /// Whether a read at `now_ms` (Unix milliseconds) shows it: neither a tombstone nor expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        !self.is_dead(now_ms)
    }

    /// Whether it expires later than another one, or never while the other one does.
    pub fn outlives(&self, other: &Self) -> bool {
        let end = |sibling: &Self| sibling.expires_ms.unwrap_or(u64::MAX);
        end(self) > end(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_dies_at_its_time_and_a_tombstone_was_never_alive() {
        let value = Sibling::value(Stamp(1), "v");
        let short = Sibling { expires_ms: Some(10), ..value.clone() };
        assert!(!value.is_dead(u64::MAX));
        assert_eq!([9, 10, 11].map(|now| short.is_dead(now)), [false, true, true]);
        assert!(Sibling::tombstone(Stamp(1)).is_dead(0));
        assert!([9, 10].iter().all(|now| short.is_dead(*now) != short.is_live(*now)));
    }
}
