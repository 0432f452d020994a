//! `GET /v1/owners`: where a key is on the ring, and a summary of each owner's replica.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::admin_api::{DotName, PartitionName};
use crate::id::NodeId;
use crate::version::{Dot, Payload, Record, Sibling};

/// Summaries share a connection with heartbeats, so they stay small whatever the record's size.
const SIBLINGS_MAX: usize = 16;
const PREVIEW_BYTES: usize = 128;

/// Response of `GET /v1/owners`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyOwners {
    pub partition: PartitionName,
    /// The key's position on the ring: 16 hexadecimal digits.
    pub key_hash: String,
    /// In order of preference; a moving replica has two.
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

/// What one node stores under a key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaSummary {
    /// Equal digests mean equal records; absent if there is no record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Including tombstones and expired values. Each field of a hash and member of a set is one.
    pub siblings_total: usize,
    /// The first few of them.
    pub siblings: Vec<SiblingSummary>,
    /// The sum of its counter increments, in decimal; absent if there are none.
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
    /// The beginning of the name of the field or member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_base64: Option<String>,
}

impl ReplicaSummary {
    pub fn of(record: Option<&Record>) -> Self {
        let Some(set) = record.map(|record| &record.set) else { return Self::default() };
        let sum: i128 = set.counts().runs().map(|run| run.amount()).sum();
        let first = set.siblings().iter().take(SIBLINGS_MAX);
        Self {
            digest: Some(set.digest().to_string()),
            increment_sum: (!set.counts().is_empty()).then(|| sum.to_string()),
            siblings_total: set.siblings().len(),
            siblings: first.map(|(dot, sibling)| SiblingSummary::of(*dot, sibling)).collect(),
        }
    }
}

impl SiblingSummary {
    fn of(dot: Dot, sibling: &Sibling) -> Self {
        let preview = |bytes: &[u8]| STANDARD.encode(&bytes[..bytes.len().min(PREVIEW_BYTES)]);
        let value = sibling.payload.value();
        Self {
            dot: dot.into(),
            written_ms: sibling.stamp.millis(),
            tombstone: sibling.payload == Payload::Tombstone,
            expires_ms: sibling.expires_ms,
            value_bytes: value.map_or(0, |value| value.len()),
            preview_base64: value.map(|value| preview(value)),
            part_base64: sibling.payload.part().map(|name| preview(name)),
        }
    }
}
