//! Requests and replies between nodes: the postcard bodies of request, reply and notice frames.
//!
//! Messages of the core protocols (gossip, ballots, the cluster document) and of the coordinator
//! are carried as opaque bytes, so this module does not depend on them.
//!
//! The order of variants is the wire format. Add new ones at the end, and never remove or move one
//! while a supported feature level has it. Send a new one only once the cluster has its level.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::cluster_time::Reading;
use kvasir_core::id::NodeId;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::list::ListPosition;
use kvasir_core::list::name::NAME_MAX_BYTES;
use kvasir_core::merkle::{BITS_MAX, Known, Subtree};
use kvasir_core::ring::accounted_bucket;

use kvasir_core::ring::{DocumentHash, Durability, LevelSupport, Partition};
use kvasir_core::usage::{UsageQuery, UsageReport};
use kvasir_core::version::{Dot, Outranked, Timestamp};
use serde::{Deserialize, Serialize};

use super::batch::{self, BatchItem, LeaseHolder, Operation};
use super::body::{BodyError, check_length, decode, encode, encode_with_capacity};
use super::frame::Class;
use super::inspection::Inspection;
use super::pubsub::{PubSubReply, PubSubRequest};
pub use super::refusal::Refusal;
use crate::backpressure::WorkKind;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// A gossip message (`kvasir_core::gossip`). Both it and any responses are sent one-way.
    Gossip(Bytes),
    /// A Paxos message of the vote on the next cluster document.
    Ballot(Bytes),
    /// Return the newest cluster document if its epoch is above `have_epoch`.
    FetchDocument {
        /// The sender's newest epoch; 0 if it has no document.
        have_epoch: u64,
    },
    /// Merge `delta` into the key's record.
    Apply {
        /// 1 to 255 bytes, as in all variants.
        bucket: Bytes,
        /// 1 to 4,096 bytes, as in all variants.
        key: Bytes,
        /// A record (sibling set) in canonical encoding.
        delta: Bytes,
        /// The durability that the acknowledgement guarantees.
        durability: Durability,
    },
    /// Return the key's record.
    Read {
        bucket: Bytes,
        key: Bytes,
    },
    Retired5(Retired),
    Retired6(Retired),
    Retired7(Retired),
    Retired8(Retired),
    Retired9(Retired),
    Retired10(Retired),
    /// Return a page of a bucket's keys in one partition.
    Scan(Scan),
    /// An anti-entropy request (`kvasir_core::merkle`).
    Repair(Bytes),
    /// A reclaim message between the owners of one partition (`kvasir_core::reclaim`).
    Reclaim(Bytes),
    /// Return a chunk of a partition that is moving to the requester.
    CopyRange {
        partition: Partition,
        /// The epoch in which the requester became an owner of the partition.
        since: u64,
        /// The encoded table key to resume at; `None` starts at the beginning.
        from: Option<Bytes>,
    },
    /// Report this node's progress on partition moves.
    MoveReport,
    Retired16(Retired),
    Retired17(Retired),
    Retired18(Retired),
    /// Return the Merkle tree's hash of a range within the partition.
    Sum(Subtree),
    Retired20(Retired),
    Retired21(Retired),
    /// Operations on keys. Since protocol 2, it supersedes `Apply` and `Read`.
    Batch(Vec<BatchItem>),
    /// Return usage counts, once the cluster document of this epoch is in force.
    Usage {
        epoch: u64,
        selection: UsageQuery,
    },
    Script(ScriptRequest),
    PubSub(PubSubRequest),
    /// The keys with these hashes have changed since [`Operation::Watch`].
    Changed(Vec<u64>),
    /// The reply is JSON in a [`Reply::Message`].
    Inspect(Inspection),
    /// Return the feature levels that this node confirms.
    FeatureLevel,
    /// Like `CopyRange`, but without what the requester has.
    CopyMissing {
        partition: Partition,
        since: u64,
        from: Option<Bytes>,
        known: Known,
    },
    /// A step of `kvasir ring recover`, in JSON.
    Recover(Bytes),
    /// Report on the blocking pops in this bucket.
    PopReport {
        bucket: Bytes,
    },
    /// Return this node's clocks. Since level 10.
    Time,
    /// One-way: the sender refuses these members. Only for nodes that support level 10.
    TooOld(Vec<NodeId>),
    /// One-way: messages between the members of a shard. Since level 10, like the next three.
    Shard {
        /// That of the sender's cluster document.
        epoch: u64,
        messages: Vec<kvasir_shard::Message>,
    },
    /// One-way: a heartbeat of a shard's leader.
    Heartbeat(kvasir_shard::Message),
    /// Reply after a while, with [`Reply::Backlog`]. The caller waits for its connection to close.
    Hold,
    /// Merge and sync the records of a shard's leader.
    Store(StoreFrame),
    /// Read small records for a shard's leader.
    Load(LoadFrame),
    /// List, close or unblock Redis connections. The reply is a [`Reply::Message`]. Since level 10.
    Clients(Bytes),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadFrame {
    /// The cluster document that the owner must have.
    pub epoch: u64,
    pub document: DocumentHash,
    /// Encoded table keys.
    pub keys: Vec<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFrame {
    /// The cluster document that the owner must have.
    pub epoch: u64,
    pub document: DocumentHash,
    /// The reclaim generation from before the leader was last confirmed.
    pub generation: u64,
    /// Each an encoded table key with its record.
    pub records: Vec<(Bytes, Bytes)>,
}

/// What a clear must know about one node's blocking pops in a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopReport {
    /// The node's event counter. Pops that begin after this report have a higher tick.
    pub tick: u64,
    /// The tick of the oldest pop whose items may still go back.
    pub oldest: Option<u64>,
    /// How long ago items last went back.
    pub undo_age: Option<Duration>,
}

/// An operation on a node's Lua script cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptRequest {
    /// Return the source with this SHA-1.
    Get(String),
    Flush,
}

/// Reserves the tag of a protocol 1 message. Being uninhabited, it never decodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

/// The result of a write on one owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteAck {
    /// As [`Reply::Applied`].
    Stored,
    /// As [`Reply::Outranked`].
    Outranked {
        /// The outranking siblings, highest first.
        dots: Vec<Dot>,
        /// The highest timestamp among them.
        timestamp: Timestamp,
    },
    /// As [`Reply::Refused`].
    Refused(Refusal),
}

/// A request to one replica for a page of a listing. The frame's route names the partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// 1 to 255 bytes, or empty for all buckets.
    pub bucket: Bytes,
    /// Key prefix of at most 4,096 bytes; may be empty.
    pub prefix: Bytes,
    pub from: ListPosition,
    /// Whether to return whole records, rather than their shapes (records without value bytes).
    pub values: bool,
    /// Whether to scan fallback replicas rather than owned data.
    pub fallback: bool,
    /// Maximum number of rows; at least one.
    pub rows: u32,
    /// The page ends once its rows reach this many bytes.
    pub bytes: u32,
}

/// One replica's page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// The keys in listing order, each with its encoded record or shape.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The position to resume at; `None` at the end of the partition.
    pub next: Option<ListPosition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// An opaque reply, for example to [`Request::Ballot`].
    Message(Bytes),
    /// The newest cluster document as canonical JSON; `None` if the requester is up to date.
    Document(Option<Bytes>),
    /// The write was merged with the requested durability.
    Applied,
    /// The key's record in canonical encoding; an empty record if nothing is stored.
    Set(Bytes),
    /// The digest of the key's record; `None` if nothing is stored.
    Digest(Option<[u8; 16]>),
    /// The outcome of [`Operation::Coordinate`], encoded by the coordinator module.
    Coordinated(Bytes),
    /// The request failed, or its outcome is unknown.
    Refused(Refusal),
    /// The handed-off data is stored and synced.
    HandoffStored {
        /// How long the sender should wait before delivering more.
        pause_ms: u64,
    },
    Scanned(ScanPage),
    /// The write is stored, but this replica has concurrent siblings that rank higher in
    /// last-write-wins order. A read in such a bucket would not return the write.
    Outranked {
        /// The outranking siblings, highest first.
        dots: Vec<Dot>,
        /// The highest timestamp among them.
        timestamp: Timestamp,
    },
    Repair(Bytes),
    /// The reply to [`Request::CopyRange`].
    Chunk {
        /// Encoded table keys with their records, in key order.
        entries: Vec<(Bytes, Bytes)>,
        /// The start of the next chunk; `None` after the last.
        next: Option<Bytes>,
        /// Covers `entries` and `next`; see `kvasir_core::ring::moves::chunk`.
        checksum: u64,
        /// How long to wait before requesting more.
        pause_ms: u64,
    },
    /// An encoded `kvasir_core::ring::operation::driver::MoveReport`.
    MoveReport(Bytes),
    /// The result of [`Operation::Relay`] on each owner that replied, including the relaying one.
    Relayed(Vec<(NodeId, WriteAck)>),
    Retired14(Retired),
    Retired15(Retired),
    /// The reply to [`Request::Sum`]; `None` if the tree is not verified for that range.
    Sum(Option<u64>),
    /// A part of the response to [`Request::Batch`]: replies, each preceded by its item's index.
    Part(Bytes),
    Usage(Box<UsageReport>),
    /// The response to [`Operation::Lease`].
    Lease(Option<LeaseHolder>),
    /// The response to [`Request::Script`].
    Script(Option<Bytes>),
    PubSub(PubSubReply),
    FeatureLevel(LevelSupport),
    /// The reply to [`Operation::CoordinateBy`].
    CoordinatedAt {
        /// As in `Coordinated`, or `None` if the write arrived too late to be started.
        outcome: Option<Bytes>,
        /// The clock of the replying node.
        clock_ms: u64,
    },
    PopReport(PopReport),
    Time(Reading),
    /// The reply to [`Request::Store`].
    Stored {
        /// The ascending positions of the records that were not stored.
        refused: Vec<usize>,
        /// The room that is left on the disk, which is 0 only if it is full.
        room_bytes: u64,
    },
    /// Present if the replying node leads the journal.
    Backlog(Option<kvasir_shard::Backlog>),
    /// The reply to [`Request::Load`]. A record is empty if there is none, and `None` if it needs an
    /// ordinary read.
    Loaded(Vec<Option<Bytes>>),
}

impl From<Result<Option<Outranked>, Refusal>> for WriteAck {
    fn from(result: Result<Option<Outranked>, Refusal>) -> Self {
        match result {
            Ok(None) => Self::Stored,
            Ok(Some(Outranked { dots, timestamp })) => Self::Outranked { dots, timestamp },
            Err(refusal) => Self::Refused(refusal),
        }
    }
}

impl From<WriteAck> for Result<Option<Outranked>, Refusal> {
    fn from(ack: WriteAck) -> Self {
        match ack {
            WriteAck::Stored => Ok(None),
            WriteAck::Outranked { dots, timestamp } => Ok(Some(Outranked { dots, timestamp })),
            WriteAck::Refused(refusal) => Err(refusal),
        }
    }
}

impl Request {
    /// Returns the traffic class. Control traffic never queues behind data, and client requests
    /// never queue behind partition transfers.
    pub fn class(&self) -> Class {
        match self {
            Self::Gossip(_)
            | Self::Ballot(_)
            | Self::Recover(_)
            | Self::FetchDocument { .. }
            | Self::FeatureLevel
            | Self::Time
            | Self::TooOld(_)
            | Self::Heartbeat(_)
            | Self::Hold
            | Self::MoveReport => Class::Control,
            // Sent by the control thread, which has only control connections.
            Self::Usage { selection: UsageQuery::Node, .. } | Self::Inspect(_) => Class::Control,
            Self::CopyRange { .. } | Self::CopyMissing { .. } => Class::Stream,
            _ => Class::Data,
        }
    }

    /// Returns the backpressure category. Control traffic has none, so it is never shed.
    pub fn work_kind(&self) -> Option<WorkKind> {
        match self {
            Self::Batch(items)
                if items.iter().all(|item| matches!(item.operation, Operation::Handoff(_))) =>
            {
                Some(WorkKind::Handoff)
            }
            Self::Repair(_) | Self::Reclaim(_) => Some(WorkKind::Repair),
            Self::CopyRange { .. } | Self::CopyMissing { .. } => Some(WorkKind::Stream),
            Self::Gossip(_)
            | Self::Ballot(_)
            | Self::Recover(_)
            | Self::FetchDocument { .. }
            | Self::FeatureLevel
            | Self::Time
            | Self::TooOld(_)
            | Self::MoveReport => None,
            // It is cheap, and a clear would take a refusal for silence and not wait for the pops.
            Self::PopReport { .. } => None,
            // The members of a shard bound these themselves, and every write waits for them.
            Self::Shard { .. }
            | Self::Heartbeat(_)
            | Self::Hold
            | Self::Store(_)
            | Self::Load(_) => None,
            _ => Some(WorkKind::Replica),
        }
    }

    /// Whether the request is certain to change nothing, whatever happens to its reply.
    pub fn is_read_only(&self) -> bool {
        if let Self::Batch(items) = self {
            return items.iter().all(|item| item.operation.is_read_only());
        }
        matches!(
            self,
            Self::Read { .. }
                | Self::Scan(_)
                | Self::Sum(_)
                | Self::Usage { .. }
                | Self::PopReport { .. }
                | Self::CopyRange { .. }
                | Self::CopyMissing { .. }
                | Self::FetchDocument { .. }
                | Self::FeatureLevel
                | Self::Time
                | Self::MoveReport
                | Self::Inspect(_)
                | Self::Load(_)
        )
    }

    /// Returns the label for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Gossip(_) => "gossip",
            Self::Ballot(_) => "ballot",
            Self::FetchDocument { .. } => "fetch_document",
            Self::Apply { .. } => "apply",
            Self::Read { .. } => "read",
            Self::Scan(_) => "scan",
            Self::Repair(_) => "repair",
            Self::Reclaim(_) => "reclaim",
            Self::CopyRange { .. } | Self::CopyMissing { .. } => "copy_range",
            Self::MoveReport => "move_report",
            Self::Batch(_) => "batch",
            Self::Usage { .. } => "usage",
            Self::Script(_) => "script",
            Self::PubSub(_) => "pubsub",
            Self::Changed(_) => "changed",
            Self::Inspect(_) => "inspect",
            Self::FeatureLevel => "feature_level",
            Self::Time => "time",
            Self::TooOld(_) => "too_old",
            Self::Recover(_) => "recover",
            Self::PopReport { .. } => "pop_report",
            Self::Sum(_) => "sum",
            Self::Shard { .. } => "shard",
            Self::Heartbeat(_) => "heartbeat",
            Self::Hold => "hold",
            Self::Store(_) => "store",
            Self::Load(_) => "load",
            Self::Clients(_) => "clients",
            _ => "retired",
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        match self {
            // Sizing a batch exactly would cost half as much as encoding it.
            Self::Batch(items) => {
                encode_with_capacity(self, items.iter().map(BatchItem::size_estimate).sum())
            }
            _ => encode(self),
        }
    }

    /// Decodes a frame body and checks its length limits.
    pub fn decode(body: &[u8]) -> Result<Self, BodyError> {
        let request: Self = decode(body)?;
        match &request {
            Self::Apply { bucket, key, .. }
            | Self::Read { bucket, key }
            | Self::Inspect(Inspection::Replica { bucket, key }) => {
                check_length("bucket", accounted_bucket(bucket, key), BUCKET_MAX_BYTES)?;
                check_length("key", key, KEY_MAX_BYTES)?;
            }
            Self::PopReport { bucket } => check_length("bucket", bucket, BUCKET_MAX_BYTES)?,
            Self::Scan(scan) => scan.check()?,
            Self::Batch(items) => batch::check(items)?,
            Self::Sum(node) if !node.is_valid() => {
                let (field, bytes) = ("depth", usize::from(node.depth));
                return Err(BodyError::OutOfBounds { field, bytes, limit: usize::from(BITS_MAX) });
            }
            _ => {}
        }
        Ok(request)
    }
}

impl Reply {
    /// Appends this reply to a [`Reply::Part`], for the item at `index`.
    pub(super) fn append_to(&self, part: &mut Vec<u8>, index: usize) {
        *part = postcard::serialize_with_flavor(&(index, self), std::mem::take(part))
            .expect("plain data encodes into a vector");
    }

    /// Takes the first reply off a [`Reply::Part`], with the index of its item.
    pub(super) fn take_from(part: &mut &[u8]) -> Result<(usize, Self), BodyError> {
        let (reply, rest) = postcard::take_from_bytes(part)
            .map_err(|error| BodyError::Undecodable(error.to_string()))?;
        *part = rest;
        Ok(reply)
    }

    /// The error for a reply of the wrong kind.
    pub fn unexpected(&self) -> Refusal {
        Refusal::Unknown(format!("unexpected response {}", self.name()))
    }

    /// Interprets the reply to a write. `Ok` holds the siblings that outrank the write, if any.
    pub fn into_write_result(self) -> Result<Option<Outranked>, Refusal> {
        match self {
            Self::Applied => Ok(None),
            Self::Outranked { dots, timestamp } => Ok(Some(Outranked { dots, timestamp })),
            Self::Refused(refusal) => Err(refusal),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the label for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Message(_) => "message",
            Self::Document(_) => "document",
            Self::Applied => "applied",
            Self::Set(_) => "set",
            Self::Digest(_) => "digest",
            Self::Coordinated(_) | Self::CoordinatedAt { .. } => "coordinated",
            Self::Refused(_) => "refused",
            Self::HandoffStored { .. } => "handed_back",
            Self::Scanned(_) => "scanned",
            Self::Outranked { .. } => "outranked",
            Self::Repair(_) => "repair",
            Self::Chunk { .. } => "piece",
            Self::MoveReport(_) => "move_report",
            Self::Relayed(_) => "relayed",
            Self::Part(_) => "part",
            Self::Usage(_) => "usage",
            Self::PopReport(_) => "pop_report",
            Self::Lease(_) => "lease",
            Self::Time(_) => "time",
            Self::FeatureLevel(_) => "feature_level",
            Self::Script(_) => "script",
            Self::PubSub(_) => "pubsub",
            Self::Sum(_) => "sum",
            _ => "retired",
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn decode(body: &[u8]) -> Result<Self, BodyError> {
        decode(body)
    }
}

impl Scan {
    fn check(&self) -> Result<(), BodyError> {
        let name_max = if self.bucket.is_empty() { NAME_MAX_BYTES } else { KEY_MAX_BYTES };
        // The position just after the longest name is one byte longer than that name.
        for (field, bytes, limit) in [
            ("bucket", self.bucket.len(), BUCKET_MAX_BYTES),
            ("prefix", self.prefix.len(), KEY_MAX_BYTES),
            ("place", self.from.key.len(), name_max + 1),
        ] {
            if bytes > limit {
                return Err(BodyError::OutOfBounds { field, bytes, limit });
            }
        }
        match self.rows {
            0 => Err(BodyError::OutOfBounds { field: "rows", bytes: 0, limit: u32::MAX as usize }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{BATCH_KEYS_MAX, Delta, RELAY_MAX};
    use super::super::frame::Route;
    use super::*;
    use proptest::prelude::*;

    fn apply(bucket: &[u8], key: &[u8]) -> Request {
        Request::Apply {
            bucket: Bytes::copy_from_slice(bucket),
            key: Bytes::copy_from_slice(key),
            delta: Bytes::from_static(b"delta"),
            durability: Durability::Group,
        }
    }

    fn scan(prefix: usize, from_length: usize, rows: u32) -> Scan {
        Scan {
            bucket: Bytes::from_static(b"b"),
            prefix: vec![1; prefix].into(),
            from: ListPosition::new(7, &vec![2; from_length]),
            values: true,
            fallback: false,
            rows,
            bytes: 9,
        }
    }

    fn batch(keys: usize, length: usize, operation: Operation) -> Request {
        let key = kvasir_storage::TableKey::new(0, b"b", &vec![1; length]);
        let route = Route { partition: Partition { k: 0, index: 0 }, version: 1, entry_hash: 1 };
        Request::Batch(vec![BatchItem { key, route, operation }; keys])
    }

    fn relay(others: usize) -> Request {
        let delta = Delta { set: Bytes::from_static(b"delta"), durability: Durability::Each };
        let others = vec![NodeId::from_bytes([9; 16]); others];
        batch(1, 1, Operation::Relay { delta, others, ack_at_majority: true })
    }

    #[test]
    fn pop_report_is_never_shed() {
        assert!(Request::PopReport { bucket: Bytes::from_static(b"b") }.work_kind().is_none());
    }

    #[test]
    fn message_bodies_round_trip() {
        for request in [
            apply(b"b", b"k"),
            Request::Gossip(Bytes::from_static(b"g")),
            Request::FetchDocument { have_epoch: u64::MAX },
            Request::Repair(Bytes::from_static(b"r")),
            Request::CopyRange { partition: Partition { k: 4, index: 3 }, since: 9, from: None },
            Request::MoveReport,
            Request::PopReport { bucket: Bytes::from_static(b"b") },
            Request::Scan(scan(4_096, 4_097, 1)),
            relay(RELAY_MAX),
            Request::Scan(Scan { bucket: Bytes::new(), ..scan(0, NAME_MAX_BYTES + 1, 1) }),
            Request::Sum(Subtree { depth: BITS_MAX, index: 1 }),
            batch(BATCH_KEYS_MAX, KEY_MAX_BYTES, Operation::Read),
        ] {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        for reply in [
            Reply::Applied,
            Reply::HandoffStored { pause_ms: 7 },
            Reply::Scanned(ScanPage {
                rows: vec![(Bytes::from_static(b"k"), Bytes::new())],
                next: Some(ListPosition::START),
            }),
            Reply::Outranked {
                dots: vec![kvasir_core::version::Actor { tag: 1, serial: 2 }.dot(3)],
                timestamp: Timestamp(4),
            },
            Reply::Repair(Bytes::from_static(b"r")),
            Reply::Chunk {
                entries: vec![(Bytes::from_static(b"key"), Bytes::from_static(b"set"))],
                next: Some(Bytes::from_static(b"next")),
                checksum: u64::MAX,
                pause_ms: 7,
            },
            Reply::Relayed(vec![
                (NodeId::from_bytes([1; 16]), WriteAck::Stored),
                (NodeId::from_bytes([2; 16]), WriteAck::Refused(Refusal::DiskFull)),
            ]),
            Reply::Sum(Some(7)),
            Reply::PopReport(PopReport {
                tick: 9,
                oldest: Some(8),
                undo_age: Some(Duration::from_micros(7)),
            }),
            Reply::Refused(Refusal::HintStoreFull),
            Reply::Digest(Some([7; 16])),
            Reply::Refused(Refusal::StaleEntry { epoch: 3, document: None }),
        ] {
            assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
        }
    }

    #[test]
    fn request_decode_checks_lengths_and_counts() {
        for (bucket, key, valid) in [
            (1, 1, true),
            (BUCKET_MAX_BYTES, KEY_MAX_BYTES, true),
            (0, 1, false),
            (1, 0, false),
            (BUCKET_MAX_BYTES + 1, 1, false),
            (1, KEY_MAX_BYTES + 1, false),
        ] {
            let body = apply(&vec![1; bucket], &vec![2; key]).encode();
            assert_eq!(Request::decode(&body).is_ok(), valid, "{bucket} {key}");
        }
        for bad in [scan(4_097, 0, 1), scan(0, 4_098, 1), scan(0, 0, 0)] {
            assert!(Request::decode(&Request::Scan(bad).encode()).is_err());
        }
        for bad in [relay(0), relay(RELAY_MAX + 1)] {
            assert!(Request::decode(&bad.encode()).is_err());
        }
        for (keys, length) in [(BATCH_KEYS_MAX + 1, 1), (1, 0), (1, KEY_MAX_BYTES + 1)] {
            assert!(Request::decode(&batch(keys, length, Operation::Read).encode()).is_err());
        }
        let deep = Request::Sum(Subtree { depth: BITS_MAX + 1, index: 0 });
        assert!(Request::decode(&deep.encode()).is_err());
        let mut body = Reply::Applied.encode();
        body.push(0);
        assert_eq!(Reply::decode(&body), Err(BodyError::Trailing(1)));
    }

    proptest! {
        #[test]
        fn message_decode_never_panics_on_arbitrary_bytes(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(request) = Request::decode(&body) {
                prop_assert_eq!(Request::decode(&request.encode()), Ok(request));
            }
            let _ = Reply::decode(&body);
        }
    }
}
