//! A position in listing order: by hash, then by key.
//!
//! It does not depend on the number of partitions, so it remains valid after they are doubled.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A position in a listing. It refers to the first key at or after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListPosition {
    pub hash: u64,
    /// The encoded name ([`super::name`]), which orders keys with the same hash. [`Self::after`]
    /// can make it one byte longer than any name.
    pub key: Bytes,
}

impl ListPosition {
    /// Before every key.
    pub const START: Self = Self { hash: 0, key: Bytes::new() };

    /// Returns the position immediately before a key, whether or not the key exists.
    pub fn new(hash: u64, key: &[u8]) -> Self {
        Self { hash, key: Bytes::copy_from_slice(key) }
    }

    /// Returns the position before all keys with this hash.
    pub const fn at_hash(hash: u64) -> Self {
        Self { hash, key: Bytes::new() }
    }

    /// Returns the immediate successor, which skips the key at this position.
    #[must_use]
    pub fn after(&self) -> Self {
        Self { hash: self.hash, key: [&self.key[..], &[0]].concat().into() }
    }

    /// Returns the position after all keys with this hash, or `None` for the highest hash.
    pub fn after_hash(hash: u64) -> Option<Self> {
        hash.checked_add(1).map(Self::at_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_after_key_is_its_immediate_successor() {
        let key = ListPosition::new(7, b"a");
        let after = key.after();
        assert!(key < after);
        assert!(after <= ListPosition::new(7, b"a\0") && after < ListPosition::new(7, b"aa"));
        assert!(after < ListPosition::after_hash(7).unwrap());
        assert_eq!(ListPosition::after_hash(u64::MAX), None);
        assert!(ListPosition::START < ListPosition::new(0, b"a"));
    }
}
