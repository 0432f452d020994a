//! Permanent identifiers of nodes and clusters.
//!
//! A node ID is generated at the first start on an empty volume, and stays with that volume. Gossip
//! maps it to addresses and host names. A volume that lost its ID is a new node. The cluster ID is
//! generated with the first cluster document. Both are UUIDs, so they do not collide by accident,
//! and both are printed in hyphenated form everywhere (JSON, logs, headers).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a {what}: expected a UUID such as 6f1c2b9e-3d57-4c0a-9a51-0d6d6f3f8b11")]
pub struct InvalidId {
    what: &'static str,
    text: String,
}

macro_rules! uuid_name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(Uuid);

        impl $name {
            /// Generates a version 4 UUID.
            pub fn from_random<R: rand::Rng + ?Sized>(rng: &mut R) -> Self {
                let mut bytes = [0; 16];
                rng.fill_bytes(&mut bytes);
                Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
            }

            /// The all-zero ID, which stands for none and is never generated.
            pub const fn nil() -> Self {
                Self(Uuid::nil())
            }

            pub const fn is_nil(&self) -> bool {
                self.0.is_nil()
            }

            /// Returns the bytes, big-endian, so that they sort like `Ord`.
            pub const fn as_bytes(&self) -> &[u8; 16] {
                self.0.as_bytes()
            }

            pub const fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0.hyphenated(), f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                Uuid::try_parse(text)
                    .map(Self)
                    .map_err(|_| InvalidId { what: $what, text: text.chars().take(64).collect() })
            }
        }
    };
}

uuid_name!(
    /// Identity of a node: written on its volume at the first start, never reused.
    NodeId,
    "node id"
);
uuid_name!(
    /// Identity of a cluster: generated at bootstrap, never changed.
    ClusterId,
    "cluster id"
);

impl ClusterId {
    /// Returns the ID of a clone. It keeps the second half, which shortened IDs do not show.
    pub fn for_clone(self, first_half: [u8; 8]) -> Self {
        let mut bytes = *self.as_bytes();
        bytes[..8].copy_from_slice(&first_half);
        Self::from_bytes(bytes)
    }

    /// Whether one cluster is a clone of the other, or both are clones of a third.
    pub fn is_related_by_cloning(self, other: Self) -> bool {
        self != other && self.as_bytes()[8..] == other.as_bytes()[8..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_and_parses_hyphenated() {
        let id = NodeId::from_bytes(*b"0123456789abcdef");
        assert_eq!(id.to_string(), "30313233-3435-3637-3839-616263646566");
        assert_eq!(id.to_string().parse(), Ok(id));
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!(json, format!("\"{id}\""));
        assert_eq!(serde_json::from_str::<NodeId>(&json).unwrap(), id);
    }

    #[test]
    fn parse_error_quotes_invalid_id() {
        let error = "node-7".parse::<ClusterId>().unwrap_err();
        assert!(error.to_string().contains("`node-7` is not a cluster id"));
    }

    #[test]
    fn nil_id_is_recognized() {
        assert!(NodeId::nil().is_nil());
        assert!(!NodeId::from_bytes([1; 16]).is_nil());
    }
}
