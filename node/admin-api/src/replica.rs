//! `GET /v1/replica/{bucket}/{key}`: one replica's record for a key, including dots.
//!
//! The read contacts no other node and repairs nothing. It is meant for tests and `kvasir where`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::PartitionName;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Partition;
use kvasir_core::version::counter::IncrementRun;
use kvasir_core::version::{Actor, Dot, Payload, Record, Sibling};

/// The maximum number of dots listed in `cloud`.
const CLOUD_MAX: usize = 1_000;

/// Response of a replica read. The status is 200 even if nothing is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaRead {
    /// The responding node.
    pub node: NodeId,
    pub partition: PartitionName,
    /// Hash of the key: 16 hexadecimal digits.
    pub key_hash: String,
    /// Whether this node owns the partition in its newest document.
    pub owner: bool,
    /// Whether a record is stored under the key, tombstones included.
    pub found: bool,
    /// Hexadecimal digest of the canonical sibling set. Equal digests mean equal sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The actor under which this node assigns the key's next dot, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counting: Option<ActorName>,
    /// The contiguous part of the causal context, as a version vector.
    pub context: Vec<VersionRow>,
    /// The first 1,000 dots of the causal context that lie beyond the version vector.
    pub cloud: Vec<DotName>,
    /// Counter increments of the key, or of the fields of a hash.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub increments: Vec<ReplicaIncrements>,
    /// Every sibling, tombstones and expired ones included, in the order of their dots.
    pub siblings: Vec<ReplicaSibling>,
}

impl ReplicaRead {
    pub fn new(
        node: NodeId,
        (key_hash, partition): (u64, Partition),
        owner: bool,
        record: Option<&Record>,
    ) -> Self {
        let set = record.map(|record| &record.set);
        let context = set.map(|set| set.context());
        Self {
            node,
            partition: partition.into(),
            key_hash: format!("{key_hash:016x}"),
            owner,
            found: record.is_some(),
            digest: set.map(|set| set.digest().to_string()),
            counting: record.and_then(|record| record.current_actor).map(ActorName::from),
            context: context.map_or_else(Vec::new, |context| {
                let row = |(actor, count): (Actor, u64)| VersionRow { actor: actor.into(), count };
                context.vector().map(row).collect()
            }),
            cloud: context.map_or_else(Vec::new, |context| {
                context.cloud().take(CLOUD_MAX).map(DotName::from).collect()
            }),
            increments: set.map_or_else(Vec::new, |set| {
                set.increments().runs().map(ReplicaIncrements::from).collect()
            }),
            siblings: set.map_or_else(Vec::new, |set| {
                set.siblings()
                    .iter()
                    .map(|(dot, sibling)| ReplicaSibling::new(*dot, sibling))
                    .collect()
            }),
        }
    }
}

impl ReplicaSibling {
    fn new(dot: Dot, sibling: &Sibling) -> Self {
        let (content_type, value) =
            (sibling.payload.content_type(), sibling.payload.readable_value());
        Self {
            dot: dot.into(),
            written_ms: sibling.timestamp.millis(),
            written_logical: sibling.timestamp.0 as u16,
            tombstone: sibling.payload == Payload::Tombstone,
            expires_ms: sibling.expires_ms,
            content_type: content_type.map(str::to_owned),
            value_base64: value.map(|bytes| STANDARD.encode(bytes)),
            part_base64: sibling.payload.element_name().map(|name| STANDARD.encode(name)),
        }
    }
}

impl From<Actor> for ActorName {
    fn from(actor: Actor) -> Self {
        Self { tag: format!("{:016x}", actor.tag), serial: actor.serial }
    }
}

impl From<Dot> for DotName {
    fn from(dot: Dot) -> Self {
        Self { actor: dot.actor.into(), count: dot.count }
    }
}

/// An actor that assigns dots, identified by a boot of a node and a serial number within it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActorName {
    /// Chosen at random on each boot: 16 hexadecimal digits.
    pub tag: String,
    /// Increases within one boot.
    pub serial: u64,
}

/// One entry of a version vector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VersionRow {
    pub actor: ActorName,
    /// The context covers the actor's dots from 1 to this count.
    pub count: u64,
}

/// A dot: the unique ID of a write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DotName {
    pub actor: ActorName,
    /// The actor's write counter for this key.
    pub count: u64,
}

/// One sibling as it is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaSibling {
    pub dot: DotName,
    /// Wall-clock part of the timestamp, in Unix milliseconds.
    pub written_ms: u64,
    /// Logical part of the timestamp.
    pub written_logical: u16,
    pub tombstone: bool,
    /// The expiry time in Unix milliseconds, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The value in standard base64 with padding; none for a tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The name of the hash field or set member, in standard base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_base64: Option<String>,
}

/// A run of consecutive increments. Each dot changes the counter by one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaIncrements {
    pub first: DotName,
    /// The `count` of the run's last dot.
    pub last: u64,
    /// The hash field in standard base64, or `None` for the key itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_base64: Option<String>,
    /// Whether the run decrements.
    pub down: bool,
    /// If the run stands for folded increments, their sum, which replaces its own change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folded_sum: Option<String>,
}

impl From<IncrementRun<'_>> for ReplicaIncrements {
    fn from(IncrementRun { first, last, counter }: IncrementRun<'_>) -> Self {
        let field_base64 = counter.field.as_ref().map(|name| STANDARD.encode(name));
        let folded_sum = counter.folded.as_ref().map(|folded| folded.sum.to_string());
        Self { first: first.into(), last, field_base64, down: counter.down, folded_sum }
    }
}
