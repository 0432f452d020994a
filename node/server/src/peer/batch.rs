//! Batches: the single-key operations that a worker sends to one peer at the same time.
//!
//! Each item carries its own route and gets its own reply, so a refused item does not affect the
//! others. A slow item does not delay them, because replies may arrive in several parts.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::ring::Durability;
use kvasir_core::ring::accounted_bucket;
use kvasir_core::ring::document::check::MAX_REPLICATION;
use kvasir_core::version::{Ballot, Digest};
use kvasir_storage::TableKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::body::{BodyError, check_length};
use super::frame::Route;

/// Maximum number of keys in one frame.
pub const BATCH_KEYS_MAX: usize = 1024;
/// Payload size at which a batch, or a part of its response, is full.
pub const BATCH_BYTES: usize = 1 << 20;
/// Maximum owners that a write is relayed to. A moving replica has two: its old and new owner.
pub const RELAY_MAX: usize = 2 * MAX_REPLICATION as usize;
/// Maximum versions of a large collection that a message names.
pub const OFFER_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchItem {
    /// Includes the key's hash, which the receiver verifies.
    #[serde(serialize_with = "serialize_key", deserialize_with = "deserialize_key")]
    pub key: TableKey,
    pub route: Route,
    pub operation: Operation,
}

impl BatchItem {
    /// Returns a size that the encoding seldom exceeds.
    pub(super) fn size_estimate(&self) -> usize {
        let payload = match &self.operation {
            Operation::Write(delta)
            | Operation::WriteFallback(delta)
            | Operation::Relay { delta, .. } => delta.set.len(),
            Operation::Handoff(bytes)
            | Operation::Accept(bytes)
            | Operation::Query(bytes)
            | Operation::Describe(bytes)
            | Operation::Coordinate { request: bytes, .. }
            | Operation::CoordinateBy { request: bytes, .. } => bytes.len(),
            _ => 0,
        };
        self.key.as_bytes().len() + payload + 80
    }
}

/// An operation on one key, described as an instruction to the receiver. The order of the variants
/// is part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Return the key's record (its sibling set).
    Read,
    /// Return the digest of the record. The receiver skips the lookup if its Merkle leaf equals the
    /// one in the offer.
    ReadDigest(Option<DigestOffer>),
    /// Return the record from the fallback replica.
    ReadFallback,
    /// Merge into the record.
    Write(Delta),
    /// Merge into the fallback replica.
    WriteFallback(Delta),
    /// Merge into the record, and forward to `others` in the same data center. With
    /// `ack_at_majority`, reply once a local majority has the write.
    Relay {
        delta: Delta,
        others: Vec<NodeId>,
        ack_at_majority: bool,
    },
    /// Hinted handoff: merge this encoded record durably.
    Handoff(Bytes),
    /// Coordinate a client's request, whose deadline is `early_ms` before the frame's.
    Coordinate {
        request: Bytes,
        as_fallback: bool,
        early_ms: u32,
    },
    /// Paxos phase 1: promise this ballot, and return the record.
    Prepare(Ballot),
    /// Paxos phase 2: accept this encoded proposal, and sync it to disk.
    Accept(Bytes),
    Lease(LeaseOperation),
    /// Notify the sender if the key changes within `for_ms`.
    Watch {
        for_ms: u32,
    },
    /// Grant the lease if it is free, and then act as `Prepare`, or without a ballot as
    /// `ReadDigest`. Otherwise only name the lease's holder.
    AcquireAndRead {
        requester: LeaseHolder,
        ballot: Option<Ballot>,
    },
    /// Like `Coordinate`, for a write that must also end by `deadline_ms` on the receiver's wall
    /// clock.
    CoordinateBy {
        request: Bytes,
        as_fallback: bool,
        early_ms: u32,
        deadline_ms: u64,
    },
    /// Like `Read`, but return a large collection only as its changes since one of these versions.
    ReadChanges(Vec<Digest>),
    /// Like `Prepare`, or with a `requester` like `AcquireAndRead`, but reply as to `ReadChanges`.
    PrepareChanges {
        ballot: Ballot,
        known: Vec<Digest>,
        requester: Option<LeaseHolder>,
    },
    /// Coordinate a read with these encoded Redis commands, and return their results.
    Query(Bytes),
    /// Like `Read`, but refuse a record above `max_bytes` with `TooLarge`, and with `skips_large` a
    /// large collection with `UnknownBase`. From feature level 10.
    ReadUpTo {
        max_bytes: u32,
        skips_large: bool,
    },
    /// Coordinate this encoded read, and return its outcome without the value. From feature level 10.
    Describe(Bytes),
}

/// Identifies a coordinator's batch of atomic requests that holds or requests a key's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseHolder {
    pub node: NodeId,
    pub ticket: u64,
}

/// An operation on a key's lease, which keeps coordinators from competing in Paxos. The reply names
/// the resulting lease holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOperation {
    /// Grant the lease if it is free or held by `stale_holder`. With `wait`, first wait briefly for
    /// its release.
    Acquire {
        requester: LeaseHolder,
        wait: bool,
        stale_holder: Option<LeaseHolder>,
    },
    Release(LeaseHolder),
    /// Report whether this lease holder is still running. Sent to the holder's node.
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
    /// An encoded sibling set, or a catch-up.
    pub set: Bytes,
    /// The durability that the acknowledgement guarantees.
    pub durability: Durability,
}

/// The coordinator's own digest of a key, sent so that an identical replica can skip the lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestOffer {
    /// The hash of the Merkle leaf that covers the key, at the time of the read.
    pub leaf: u64,
    pub digest: [u8; 16],
}

impl Operation {
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Read
                | Self::ReadDigest(_)
                | Self::ReadFallback
                | Self::Watch { .. }
                | Self::ReadChanges(_)
                | Self::Query(_)
                | Self::ReadUpTo { .. }
                | Self::Describe(_)
        )
    }

    /// Replaces the record of an operation that carries one.
    #[must_use]
    pub fn with_record(mut self, record: Bytes) -> Self {
        if let Self::Write(Delta { set, .. })
        | Self::Relay { delta: Delta { set, .. }, .. }
        | Self::Accept(set) = &mut self
        {
            *set = record;
        }
        self
    }
}

pub(super) fn check(items: &[BatchItem]) -> Result<(), BodyError> {
    check_length("keys", items, BATCH_KEYS_MAX)?;
    for BatchItem { key, operation, .. } in items {
        check_length("bucket", accounted_bucket(key.bucket(), key.key()), BUCKET_MAX_BYTES)?;
        check_length("key", key.key(), KEY_MAX_BYTES)?;
        if let Operation::Relay { others, .. } = operation {
            check_length("owners", others, RELAY_MAX)?;
        }
        if let Operation::ReadChanges(known) | Operation::PrepareChanges { known, .. } = operation
            && !known.is_empty()
        {
            check_length("versions", known, OFFER_MAX)?;
        }
    }
    Ok(())
}

fn serialize_key<S: Serializer>(key: &TableKey, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(key.as_bytes())
}

fn deserialize_key<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TableKey, D::Error> {
    TableKey::from_encoded(Bytes::deserialize(deserializer)?).map_err(de::Error::custom)
}
