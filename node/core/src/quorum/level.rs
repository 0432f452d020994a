//! Consistency levels: how many acknowledgements a request needs.
//!
//! The query parameters `r` and `w` and the bucket settings use the text forms `one`, `quorum`,
//! `all`, `local_one`, `local_quorum`, `each_quorum`, or a count of at least 1.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::id::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConsistencyLevel {
    /// This many replicas, wherever they are; at least 1.
    Exactly(u32),
    One,
    /// A majority of all replicas, over all data centers.
    Quorum,
    All,
    /// One replica of the coordinator's data center.
    LocalOne,
    /// A majority of the replicas of the coordinator's data center.
    LocalQuorum,
    /// A majority in every data center that holds replicas.
    EachQuorum,
}

/// An unusable consistency level, or an invalid node passed to a tally. No state was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error(
        "`{text}` is not a consistency level: expected one, quorum, all, local_one, \
         local_quorum, each_quorum or a count of at least 1"
    )]
    Unparsable {
        /// Truncated to 64 characters.
        text: String,
    },
    /// A count of zero would confirm a request before anything was done.
    #[error("the consistency level must be at least 1")]
    Zero,
    #[error(
        "{requested} acknowledgements were requested, but the key has only {replicas} replicas"
    )]
    MoreThanReplicas { requested: u32, replicas: u32 },
    /// The key has no replica at all: the caller routed with an unusable document.
    #[error("the key has no replicas")]
    NoReplicas,
    /// A `local_*` level was requested in a data center that holds no replica of the key.
    #[error("`{level}` needs a replica in data center `{datacenter}`, but the key has none there")]
    NoLocalReplica {
        level: ConsistencyLevel,
        /// The coordinator's data center.
        datacenter: String,
    },
    /// A node was listed as two replicas and would count twice.
    #[error("node {0} is listed twice as a replica of the key")]
    DuplicateReplica(NodeId),
    /// A reply came from a node that is not in the tally. It was ignored.
    #[error("node {0} is not a replica for this request")]
    NotCounted(NodeId),
}

impl ConsistencyLevel {
    pub const fn majority(replicas: u32) -> u32 {
        replicas / 2 + 1
    }

    pub const fn is_local(self) -> bool {
        matches!(self, Self::LocalOne | Self::LocalQuorum)
    }

    /// Whether the level counts over all data centers, and so may need more than a local majority.
    pub const fn counts_across_datacenters(self) -> bool {
        matches!(self, Self::Exactly(_) | Self::Quorum | Self::All)
    }

    /// Returns the quorum level over the same replicas. A delete without a causal context reads at
    /// this level, so that it covers all quorum writes.
    pub const fn quorum(self) -> Self {
        match self {
            Self::LocalOne | Self::LocalQuorum => Self::LocalQuorum,
            Self::EachQuorum => Self::EachQuorum,
            Self::Exactly(_) | Self::One | Self::Quorum | Self::All => Self::Quorum,
        }
    }
}

impl fmt::Display for ConsistencyLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exactly(count) => return write!(f, "{count}"),
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::LocalOne => "local_one",
            Self::LocalQuorum => "local_quorum",
            Self::EachQuorum => "each_quorum",
        })
    }
}

impl FromStr for ConsistencyLevel {
    type Err = LevelError;

    fn from_str(text: &str) -> Result<Self, LevelError> {
        Ok(match text {
            "one" => Self::One,
            "quorum" => Self::Quorum,
            "all" => Self::All,
            "local_one" => Self::LocalOne,
            "local_quorum" => Self::LocalQuorum,
            "each_quorum" => Self::EachQuorum,
            count => return parse_count(count),
        })
    }
}

/// Digits only (no sign, no leading zero), so that every count has one spelling.
fn parse_count(text: &str) -> Result<ConsistencyLevel, LevelError> {
    if !text.is_empty() && text.bytes().all(|byte| byte == b'0') {
        return Err(LevelError::Zero);
    }
    let canonical = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    match text.parse::<u32>() {
        Ok(count) if canonical => Ok(ConsistencyLevel::Exactly(count)),
        _ => Err(LevelError::Unparsable { text: text.chars().take(64).collect() }),
    }
}

impl Serialize for ConsistencyLevel {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ConsistencyLevel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_round_trips_through_text_and_json() {
        for text in ["one", "quorum", "all", "local_one", "local_quorum", "each_quorum", "3"] {
            let level: ConsistencyLevel = text.parse().unwrap();
            assert_eq!(level.to_string(), text);
            let json = serde_json::to_string(&level).unwrap();
            assert_eq!(serde_json::from_str::<ConsistencyLevel>(&json).unwrap(), level);
        }
    }

    #[test]
    fn level_parsing_rejects_invalid_text() {
        assert_eq!("0".parse::<ConsistencyLevel>(), Err(LevelError::Zero));
        for text in ["", "Quorum", "+2", "02", "-1", "2.0", " 2", "4294967296", "two"] {
            let error = text.parse::<ConsistencyLevel>().unwrap_err();
            assert!(error.to_string().starts_with(&format!("`{text}` is not")), "{error}");
        }
    }
}
