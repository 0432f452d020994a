//! `GET /v1/owners`: where a key is on the ring, and a summary of each owner's replica.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::{DotName, PartitionName};
use kvasir_core::id::NodeId;
use kvasir_core::version::{Dot, Payload, Record, Sibling, SiblingSet};

/// Limits a summary's size, because a large one would delay heartbeats on the same connection.
const SIBLINGS_MAX: usize = 16;
const PREVIEW_BYTES: usize = 128;

/// Response of `GET /v1/owners`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyOwners {
    pub partition: PartitionName,
    /// The key's position on the ring: 16 hexadecimal digits.
    pub key_hash: String,
    /// In order of preference. A moving replica lists both its old and its new owner.
    pub owners: Vec<KeyOwner>,
}

/// One owner of a key. Both `replica` and `failure` are absent if the caller may not read replicas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyOwner {
    pub node: NodeId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaSummary>,
    /// Why the replica could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A summary of one node's record for a key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaSummary {
    /// Equal digests mean equal records; absent if there is no record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Includes tombstones and expired values. Each hash field or set member counts as one sibling.
    pub siblings_total: usize,
    /// The first few siblings.
    pub siblings: Vec<SiblingSummary>,
    /// The sum of the record's counter increments, in decimal; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub increment_sum: Option<String>,
}

/// A sibling with the beginning of its value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiblingSummary {
    pub dot: DotName,
    pub written_ms: u64,
    pub tombstone: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Size of the whole value.
    pub value_bytes: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview_base64: Option<String>,
    /// The beginning of the name of the hash field or set member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_base64: Option<String>,
    /// The sum of the increments of this field, which a read adds to its value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub increment_sum: Option<String>,
}

impl ReplicaSummary {
    pub fn from_record(record: Option<&Record>) -> Self {
        let Some(set) = record.map(|record| &record.set) else { return Self::default() };
        let sum: i128 = set.increments().runs().map(|run| run.amount()).sum();
        let first = set.siblings().iter().take(SIBLINGS_MAX);
        Self {
            digest: Some(set.digest().to_string()),
            increment_sum: (!set.increments().is_empty()).then(|| sum.to_string()),
            siblings_total: set.siblings().len(),
            siblings: first.map(|(dot, sibling)| SiblingSummary::new(*dot, sibling, set)).collect(),
        }
    }
}

impl SiblingSummary {
    fn new(dot: Dot, sibling: &Sibling, set: &SiblingSet) -> Self {
        let preview = |bytes: &[u8]| STANDARD.encode(&bytes[..bytes.len().min(PREVIEW_BYTES)]);
        let (value, field) = (sibling.payload.value(), sibling.payload.element_name());
        let runs = set
            .increments()
            .runs()
            .filter(|run| field.is_some() && run.counter.field.as_ref() == field);
        Self {
            dot: dot.into(),
            written_ms: sibling.timestamp.millis(),
            tombstone: sibling.payload == Payload::Tombstone,
            expires_ms: sibling.expires_ms,
            value_bytes: value.map_or(0, |value| value.len()),
            preview_base64: sibling.payload.readable_value().map(|value| preview(&value)),
            part_base64: field.map(|name| preview(name)),
            increment_sum: runs
                .map(|run| run.amount())
                .reduce(|a, b| a + b)
                .map(|sum| sum.to_string()),
        }
    }
}
