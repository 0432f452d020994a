//! The types of Redis keys.

use serde::{Deserialize, Serialize};

/// The order of the variants is part of the stored format and of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RedisType {
    /// A string, or a number.
    String,
    Hash,
    Set,
    SortedSet,
    List,
    /// Only in a database of mode `serial`.
    Stream,
}

impl RedisType {
    pub const ALL: [Self; 6] =
        [Self::String, Self::Hash, Self::Set, Self::SortedSet, Self::List, Self::Stream];

    /// Returns the reply of `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
        }
    }
}
