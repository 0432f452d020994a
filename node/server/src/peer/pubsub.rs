//! Pub/Sub messages between nodes; `crate::pubsub` implements the protocol. The order of variants
//! is the wire format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A channel or pattern that a client subscribes to. Patterns sort after all channels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    pub is_pattern: bool,
    pub name: Bytes,
}

impl Topic {
    /// Returns the lower bound of all patterns, or of all channels.
    pub fn first(is_pattern: bool) -> Self {
        Self { is_pattern, name: Bytes::new() }
    }

    pub fn channel(name: &Bytes) -> Self {
        Self { is_pattern: false, name: name.clone() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The publisher's selected database. Only clients that may read it receive the message.
    pub database: u8,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// A position in a sequence that restarts with each boot of its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Drawn at random at each boot.
    pub boot_nonce: u64,
    pub number: u64,
}

/// The changes that bring another node's cached copy of a node's topics up to `version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicChanges {
    pub version: Version,
    /// Whether this is a full snapshot, which replaces the cached copy.
    pub is_complete: bool,
    /// Oldest first, each with whether it has subscribers after the change.
    pub topics: Vec<(Topic, bool)>,
}

/// Selects the topics whose subscribers are counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicSelector {
    /// The channels that match this pattern.
    Matching(Bytes),
    Channels(Vec<Bytes>),
    Patterns,
}

/// Whether a node has lost messages for the node that it tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// The node's boot number. A gap shows a process that could not report.
    pub boot: u64,
    pub boot_nonce: u64,
    /// Rises whenever a message may have been lost. It is 0 until then.
    pub last_loss: u64,
    /// This boot publishes nothing more.
    pub is_final: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubSubRequest {
    /// The sender's topics have changed.
    Invalidate,
    /// Return the changes to the receiver's topics since this version.
    Topics(Option<Version>),
    /// Deliver these messages, unless a later batch from the sender has overtaken them.
    Deliver { sequence: Version, messages: Vec<Message> },
    /// Count the subscriptions made in `databases`, a bit mask.
    Count { selector: TopicSelector, databases: u16 },
    /// Return a [`LossReport`], after an `Invalidate` if `invalidate`. Since feature level 10.
    Check { invalidate: bool },
    /// Take the report, and then `Deliver`. Since feature level 10.
    DeliverAfter { report: LossReport, sequence: Version, messages: Vec<Message> },
    /// The sender is stopping. Since feature level 10.
    Farewell(LossReport),
    /// Return how many subscribers would get a message on each channel. Since feature level 10.
    Receivers(Vec<Bytes>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubSubReply {
    Invalidated,
    Topics(TopicChanges),
    /// How many subscribers got each message.
    Delivered(Vec<u64>),
    /// Names with their counts, none of which is 0.
    Counted(Vec<(Bytes, u64)>),
    Checked(LossReport),
}
