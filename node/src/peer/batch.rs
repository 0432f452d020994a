//! Batches: the operations on single keys that a worker sends to one peer at the same time.
//!
//! Each item names its partition entry and gets a reply of its own, so one item that is refused does not affect the others. Nor
//! does a slow one: the response may come in several parts, in any order.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::ring::Durability;
use kvasir_core::ring::check::MAX_REPLICATION;
use kvasir_core::version::Ballot;
use kvasir_storage::TableKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::body::{BodyError, bounded};
use super::frame::Route;

/// Most keys of a frame.
pub const BATCH_KEYS_MAX: usize = 1024;
/// Payload at which a batch, or a part of its response, is full.
pub const BATCH_BYTES: usize = 1 << 20;
/// Most owners that a write is relayed to: both of each slot of a data center.
pub const RELAY_MAX: usize = 2 * MAX_REPLICATION as usize;

/// One operation on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The receiver checks the hash in it.
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub key: TableKey,
    pub route: Route,
    pub operation: Operation,
}

/// What to do with a key. The order of variants is the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Return the sibling set.
    Read,
    /// Return its digest; without a lookup if the offer's leaf is also the receiver's.
    ReadDigest(Option<Offer>),
    /// Return the sibling set of the fallback replica.
    ReadFallback,
    /// Merge into the record.
    Write(Delta),
    /// Merge into the fallback replica.
    WriteFallback(Delta),
    /// Merge into the record, and pass on to `others` in the same data center. With `soon`, respond at a local majority.
    Relay {
        delta: Delta,
        others: Vec<NodeId>,
        soon: bool,
    },
    /// Hinted handoff: merge this sibling set durably.
    Handoff(Bytes),
    /// Coordinate a client's request, whose deadline is `early_ms` before that of the frame.
    Coordinate {
        request: Bytes,
        as_fallback: bool,
        early_ms: u32,
    },
    /// Promise this ballot, and return the sibling set. This operation and the next two are sent only for buckets with atomic
    /// operations, which a cluster with a node of protocol 1 does not have.
    Prepare(Ballot),
    /// Vote for this encoded open proposal, and sync it.
    Accept(Bytes),
    Lease(LeaseOperation),
    /// Notify the sender of the next change within this time. A node of protocol 1 refuses it.
    Watch {
        for_ms: u32,
    },
}

/// A batch of requests that holds the lease of its key, or asks for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseHolder {
    pub node: NodeId,
    pub ticket: u64,
}

/// The reply names who holds the lease afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOperation {
    /// Grant it if it is free or held by `gone`; with `wait`, also if it is released shortly.
    Acquire {
        asker: LeaseHolder,
        wait: bool,
        gone: Option<LeaseHolder>,
    },
    Release(LeaseHolder),
    /// To the holder's node: whether that batch is still running.
    Probe(LeaseHolder),
}

impl LeaseOperation {
    pub fn waits(&self) -> bool {
        matches!(self, Self::Acquire { wait: true, .. })
    }
}

/// A change to replicate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// An encoded sibling set.
    pub set: Bytes,
    /// What the acknowledgement promises.
    pub durability: Durability,
}

/// What the coordinator's own replica holds under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The Merkle tree leaf of the key at the time of the read.
    pub leaf: u64,
    /// Of the sibling set.
    pub digest: [u8; 16],
}

/// A batch of protocol 1: keys of one bucket, none of them moving, all served under one cluster document or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Many<T> {
    /// Hash of the sender's cluster document.
    pub document: [u8; 32],
    pub bucket: Bytes,
    pub keys: Vec<(Bytes, T)>,
}

impl Operation {
    /// Whether it changes nothing.
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::Read | Self::ReadDigest(_) | Self::ReadFallback | Self::Watch { .. })
    }
}

impl<T> Many<T> {
    pub(super) fn check(&self) -> Result<(), BodyError> {
        bounded("bucket", &self.bucket, BUCKET_MAX_BYTES)?;
        bounded("keys", &self.keys, BATCH_KEYS_MAX)?;
        self.keys.iter().try_for_each(|(key, _)| bounded("key", key, KEY_MAX_BYTES))
    }
}

pub(super) fn check(items: &[Item]) -> Result<(), BodyError> {
    bounded("keys", items, BATCH_KEYS_MAX)?;
    for Item { key, operation, .. } in items {
        bounded("bucket", key.bucket(), BUCKET_MAX_BYTES)?;
        bounded("key", key.key(), KEY_MAX_BYTES)?;
        if let Operation::Relay { others, .. } = operation {
            bounded("owners", others, RELAY_MAX)?;
        }
    }
    Ok(())
}

fn write_key<S: Serializer>(key: &TableKey, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(key.as_bytes())
}

fn read_key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TableKey, D::Error> {
    TableKey::from_encoded(Bytes::deserialize(deserializer)?).map_err(de::Error::custom)
}
