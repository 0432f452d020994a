//! Gossip messages: member lists, profile requests and replies.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::gossip::profile::{Profile, ProfileTag};
use crate::id::NodeId;
use crate::reclaim::FallbackReport;

/// Identifies a version of the cluster document by epoch and hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DocumentId {
    pub epoch: u64,
    /// SHA-256 of the document's canonical JSON.
    pub hash: [u8; 32],
}

impl DocumentId {}

impl std::fmt::Debug for DocumentId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [a, b, c, d, ..] = self.hash;
        write!(f, "{}:{a:02x}{b:02x}{c:02x}{d:02x}", self.epoch)
    }
}

/// Why a running member serves no data, as reported by that member. Omits conditions that last only
/// seconds, and those that stop gossip too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NotServingCause {
    /// Its volume was rolled back or lost its data. Its replicas do not count until it is rebuilt.
    NeedsRebuild,
    /// It is not listed in its newest cluster document.
    NotMember,
    /// It has no cluster time, and the clocks that it reaches are far apart. From feature level 10.
    ClocksDisagree,
}

/// State that is usually equal on many members, so a list carries each distinct value only once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeState {
    /// The document that the member uses, if it has one.
    pub document: Option<DocumentId>,
    /// The reclaim generation that the member has reached.
    pub generation: u64,
    /// The last generation in which the member held fallback replicas, as reclaim needs it.
    pub fallback_report: FallbackReport,
    pub not_serving: Option<NotServingCause>,
    /// Whether the member stores fallback replicas that counted towards a quorum and have not
    /// reached all their owners.
    pub has_fallback_replicas: bool,
}

/// The part of a member's state that changes every interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatState {
    /// The number of suspicions that the member has refuted in this boot.
    pub refutation: u32,
    /// Incremented every interval.
    pub counter: u64,
    /// The rollback mark, which the member fsyncs every second and with every vote.
    pub mark: u64,
    pub node_state: NodeState,
    /// Whether the member is shutting down gracefully.
    pub leaving: bool,
}

impl HeartbeatState {
    /// Returns the key that orders the heartbeats of one process.
    pub fn version(&self) -> (u32, u64) {
        (self.refutation, self.counter)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberEntry {
    pub profile: Arc<Profile>,
    pub heartbeat: HeartbeatState,
}

/// Every message carries the sender's full entry, so one is enough to discover the sender.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GossipMessage {
    pub sender: MemberEntry,
    pub body: MessageBody,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MessageBody {
    /// All or part of the member list.
    List {
        kind: ListKind,
        /// The node states, which rows refer to by index.
        node_states: Vec<NodeState>,
        /// Packed rows, sorted by tag.
        rows: Bytes,
    },
    /// Requests the profiles for tags that were in the receiver's list but are unknown to the
    /// sender.
    Want {
        tags: Vec<ProfileTag>,
    },
    Profiles {
        entries: Vec<MemberEntry>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListKind {
    /// The whole list. A member without a row is unknown to the sender.
    Complete,
    /// As many rows as fit into a message.
    Partial,
    /// The rows that were missing or outdated in the receiver's list. It gets no further reply.
    Reply,
    /// The sender's suspects. The receiver replies with any newer rows, pings the other suspects,
    /// and relays their heartbeats.
    Probe,
    /// The receiver's own row. The receiver replies immediately with a higher counter.
    Ping,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recipient {
    /// A known member; its address is [`crate::gossip::Gossip::peer_address`].
    Node(NodeId),
    /// A peer address: a seed, or a process that another with the same node ID has superseded.
    Address(String),
}

/// A message to send. Loss, duplication and delay are harmless.
#[derive(Debug, Clone, PartialEq)]
pub struct OutgoingMessage {
    pub to: Recipient,
    pub message: GossipMessage,
}

impl GossipMessage {
    /// Returns an upper bound of the encoded size in bytes.
    pub fn size_bound(&self) -> usize {
        // Encoded, a `HeartbeatState` takes at most 175 bytes and a `NodeState` at most 151.
        let entry = |entry: &MemberEntry| entry.profile.size_bound() + 175;
        let body = match &self.body {
            MessageBody::List { node_states, rows, .. } => {
                16 + node_states.len() * 151 + rows.len()
            }
            MessageBody::Want { tags } => 8 + tags.len() * 6,
            MessageBody::Profiles { entries } => 8 + entries.iter().map(entry).sum::<usize>(),
        };
        entry(&self.sender) + body
    }
}
