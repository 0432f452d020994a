//! Anti-entropy on request: `GET` and `POST /v1/repair`.
//!
//! A round is the set of replica comparisons that one request starts.

use serde::{Deserialize, Serialize};

use crate::PartitionName;
use crate::problem::{Problem, code};
use kvasir_core::id::NodeId;
use kvasir_core::limits::BUCKET_MAX_BYTES;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RepairAction {
    /// Compare now; also ends a pause.
    #[default]
    Start,
    /// Stop all comparisons, including background ones, until `start`, `resume` or a restart.
    Pause,
    Resume,
}

/// `POST /v1/repair`: compares this node's replicas with their peers now. The response is a
/// [`RepairStatus`] with 202.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RepairRequest {
    #[serde(default)]
    pub action: RepairAction,
    /// `start` only: the partitions to compare. Defaults to all of this node's partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<Vec<PartitionName>>,
    /// `start` only: the bucket to compare. Defaults to all buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}

impl RepairRequest {
    /// Validates the request for a ring of 2^`bits` partitions. Fails with a 400 `bad_request`.
    pub fn validate(&self, bits: u8) -> Result<(), Problem> {
        let reject = |detail: String| Err(Problem::new(code::BAD_REQUEST, detail));
        if self.action != RepairAction::Start
            && (self.partitions.is_some() || self.bucket.is_some())
        {
            return reject("`partitions` and `bucket` are valid only with `start`".to_owned());
        }
        if self.bucket.as_ref().is_some_and(|b| !(1..=BUCKET_MAX_BYTES).contains(&b.len())) {
            return reject("`bucket` must be 1 to 255 bytes".to_owned());
        }
        let Some(partitions) = &self.partitions else { return Ok(()) };
        if partitions.is_empty() || partitions.len() > 1 << bits {
            return reject(format!("`partitions` must list 1 to {} partitions", 1_u32 << bits));
        }
        match partitions.iter().find(|name| name.bits != bits || name.index >= 1 << bits) {
            Some(PartitionName { bits: given, index }) => reject(format!(
                "`partitions` names {given}/{index}; this ring has {bits}/0 to {bits}/{}",
                (1_u32 << bits) - 1
            )),
            None => Ok(()),
        }
    }
}

/// The progress of anti-entropy on this node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RepairStatus {
    /// Whether a requested round is running.
    pub running: bool,
    /// Pairs of replicas to compare in the current or last requested round.
    pub comparisons_total: u32,
    /// Pairs that have been compared and are now equal.
    pub comparisons_done: u32,
    /// Pairs skipped because the peer was down or unresponsive, or a Merkle tree was unreliable.
    #[serde(default)]
    pub comparisons_skipped: u32,
    /// Keys that the current or last round found to differ and exchanged.
    pub keys_repaired: u64,
    /// Bytes sent and received in the current or last round.
    pub exchanged_bytes: u64,
    /// The bucket that the round is limited to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The operation that requested the round, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// Time since every pair of replicas was last compared. `None` until all have been compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_complete_ago_ms: Option<u64>,
    #[serde(default)]
    pub paused: bool,
    /// Partitions that are known to differ from another node's.
    #[serde(default)]
    pub differing_partitions: u64,
    /// Pairs of replicas not compared since this node started.
    #[serde(default)]
    pub never_compared: u64,
    /// The longest time that any pair has gone without a comparison, or since it was created.
    #[serde(default)]
    pub oldest_comparison_ms: u64,
    /// Comparisons since this node started, including background ones.
    #[serde(default)]
    pub comparisons_ever: u64,
    /// Keys changed on either side since this node started.
    #[serde(default)]
    pub keys_repaired_ever: u64,
    /// Bytes sent and received since this node started.
    #[serde(default)]
    pub bytes_ever: u64,
    /// Nodes that are compared first, because hints may not cover all the writes that they missed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compared_first: Vec<PriorityPeer>,
    /// The oldest write that an owner is late to answer. It gets a hint only once it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_write: Option<LateWrite>,
    /// The most recent comparisons, newest first; at most eight.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_comparisons: Vec<Comparison>,
    /// `None` if the Merkle tree is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<TreeStatus>,
}

/// A node that is compared before others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PriorityPeer {
    pub node: NodeId,
    /// The number of partitions that have yet to be compared.
    pub partitions: u32,
    /// Whether the node is known to have missed writes that no hint covers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missed_writes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LateWrite {
    pub node: NodeId,
    /// Milliseconds since the write was sent.
    pub for_ms: u64,
}

/// One comparison with another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Comparison {
    pub node: NodeId,
    pub cause: ComparisonCause,
    pub partitions: u32,
    /// How many of the compared partitions are known to be equal afterwards.
    pub equal: u32,
    /// Keys that changed on either side.
    pub keys_repaired: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ComparisonCause {
    /// Either node may have missed writes that no hint covers.
    Returned,
    /// A requested round.
    Asked,
    /// The periodic background comparison.
    Turn,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TreeStatus {
    /// The tree has 2^bits leaves.
    pub bits: u8,
    pub memory_bytes: u64,
    pub memory_max_bytes: u64,
    /// Chunks (ranges of leaves) that must be recomputed from the data before a comparison.
    pub doubtful_chunks: u64,
    /// Updates applied since startup, including log replay.
    pub changes: u64,
    /// Chunks that were rebuilt from the data because their hashes were unknown.
    pub rebuilt_chunks: u64,
    /// Chunks that were verified against the data.
    pub checked_chunks: u64,
    /// Leaves that were wrong, and repaired.
    pub wrong_leaves: u64,
    /// Key lookups avoided because the requesting owner had the same leaf hash.
    pub spared_lookups: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repair_request_validation_names_the_invalid_field() {
        let name = |bits, index| PartitionName { bits, index };
        let start = |partitions: Vec<PartitionName>| RepairRequest {
            partitions: Some(partitions),
            ..RepairRequest::default()
        };
        assert_eq!(RepairRequest::default().validate(6), Ok(()));
        assert_eq!(start(vec![name(6, 0), name(6, 63)]).validate(6), Ok(()));
        let bucket = |bucket: &str| RepairRequest {
            bucket: Some(bucket.to_owned()),
            ..RepairRequest::default()
        };
        assert_eq!(bucket("b").validate(6), Ok(()));
        let pause = RepairRequest { action: RepairAction::Pause, ..bucket("b") };
        for (request, expected) in [
            (start(vec![]), "partitions"),
            (start(vec![name(6, 64)]), "6/64"),
            (start(vec![name(7, 1)]), "7/1"),
            (bucket(""), "bucket"),
            (bucket(&"b".repeat(256)), "bucket"),
            (pause, "start"),
        ] {
            let problem = request.validate(6).unwrap_err();
            assert_eq!(problem.code, code::BAD_REQUEST);
            assert!(problem.detail.contains(expected), "{}", problem.detail);
        }
    }
}
