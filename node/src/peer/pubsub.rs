//! Pub/Sub between nodes; `crate::pubsub` has the protocol. The order of variants is the format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What a client subscribes to. Patterns sort after all channels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    pub is_pattern: bool,
    pub name: Bytes,
}

impl Topic {
    /// Sorts before all patterns, or before all channels.
    pub fn first(is_pattern: bool) -> Self {
        Self { is_pattern, name: Bytes::new() }
    }

    pub fn channel(name: &Bytes) -> Self {
        Self { is_pattern: false, name: name.clone() }
    }
}

/// What a client publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The one that its publisher had selected. Only clients that may read it get the message.
    pub database: u8,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// A position in a sequence that begins again with each start of its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Drawn at random at each start.
    pub start: u64,
    pub number: u64,
}

/// What brings a copy of a node's topics to a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicChanges {
    pub version: Version,
    /// Whether they apply to an empty copy, not to the asker's.
    pub is_complete: bool,
    /// Oldest first, each with whether it has subscribers from then on.
    pub topics: Vec<(Topic, bool)>,
}

/// Which topics' subscribers are counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Census {
    /// The channels that match this pattern.
    Matching(Bytes),
    Channels(Vec<Bytes>),
    Patterns,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubSubRequest {
    /// The sender's topics have changed.
    Invalidate,
    /// Send the changes to your topics since this version.
    Topics(Option<Version>),
    /// Deliver these, unless a later batch of the sender has overtaken them.
    Deliver { sequence: Version, messages: Vec<Message> },
    /// Count the subscribers that subscribed in these databases, a bit for each.
    Count { census: Census, databases: u16 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubSubReply {
    Invalidated,
    Topics(TopicChanges),
    /// How many subscribers got each message.
    Delivered(Vec<u64>),
    /// Names with their counts, none of which is 0.
    Counted(Vec<(Bytes, u64)>),
}
