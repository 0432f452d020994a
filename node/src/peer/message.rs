//! What nodes ask of each other and answer: postcard bodies of request, reply and notice frames.
//!
//! Protocols whose messages belong to a core (gossip, ballots, the cluster document) or to the
//! coordinator travel as bytes that their rooms encode: this room needs to know none of them. The
//! order of variants is the format: new ones go to the end, none is ever removed or moved while a
//! protocol version that knows it is spoken.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::list::Place;
use kvasir_core::list::name::NAME_MAX_BYTES;
use kvasir_core::merkle::{BITS_MAX, Node};

use kvasir_core::ring::{Durability, Partition};
use kvasir_core::usage::{Report, Selection};
use kvasir_core::version::{Dot, Outranked, Stamp};
use serde::{Deserialize, Serialize};

use super::batch::{self, Item, LeaseHolder, Many, Offer, Operation, RELAY_MAX};
use super::body::{BodyError, bounded, decode, encode};
use super::frame::Class;
use super::inspection::Inspection;
use super::pubsub::{PubSubReply, PubSubRequest};
pub use super::refusal::Refusal;
use crate::backpressure::Work;

/// Something asked of another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// A gossip message (`kvasir_core::gossip`). Sent as a notice; answered by notices.
    Gossip(Bytes),
    /// A message of the ballots by which members accept the next cluster document.
    Ballot(Bytes),
    /// Send the newest cluster document if its epoch is above this one.
    FetchDocument {
        /// The newest epoch that the sender holds; 0 when it holds none.
        have_epoch: u64,
    },
    /// Merge this set into the record of the key.
    Apply {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
        /// A canonical encoded set.
        delta: Bytes,
        /// What the acknowledgement promises.
        durability: Durability,
    },
    /// Send the set of the key.
    Read {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
    },
    /// Send the digest of the set of the key.
    ReadDigest {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
    },
    /// Coordinate a client's request, which the coordinator room encoded.
    Coordinate(Bytes),
    /// Merge this set into the fallback replica of the key, in the place of an owner that is down.
    StandIn {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
        /// A canonical encoded set.
        delta: Bytes,
        /// What the acknowledgement promises.
        durability: Durability,
    },
    /// Send the set of the fallback replica of the key.
    ReadStandIn {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
    },
    /// Coordinate a client's request though no owner: none of them is reachable.
    CoordinateAsStandIn(Bytes),
    /// Merge what was kept for this owner into the record of the key, durably.
    Handoff {
        /// The bucket, 1 to 255 bytes.
        bucket: Bytes,
        /// The key, 1 to 4,096 bytes.
        key: Bytes,
        /// A canonical encoded set.
        set: Bytes,
    },
    /// Send what is held of a bucket in a partition, from a place on.
    Scan(Scan),
    /// A question of anti-entropy (`kvasir_core::merkle`).
    Repair(Bytes),
    /// A message of reclaim between owners of one partition (`kvasir_core::reclaim`).
    Reclaim(Bytes),
    /// Give a piece of your copy of a partition that moves to the asker, from a key on.
    CopyRange {
        partition: Partition,
        /// The epoch in which the asker's tenure began.
        since: u64,
        /// Encoded table key to go on at; none for the beginning.
        from: Option<Bytes>,
    },
    /// Say what you did for the moves of partitions.
    MoveReport,
    /// As [`Request::Apply`], and have other owners do so too: the write comes from another data center.
    Relay(Relay),
    /// Reserves the tag of a request that no supported version sends.
    Retired,
    /// Merge a set into the record of each key.
    ApplyAll {
        /// The keys with their canonical encoded sets.
        sets: Many<Bytes>,
        /// What the acknowledgement promises of all of them.
        durability: Durability,
    },
    /// Send the sum of the Merkle tree over a part of the partition.
    Sum(Node),
    /// Send the digest of the set of each key, by the keyed hash of the Merkle trees.
    ReadKeyedDigests(Many<()>),
    /// As [`Request::ReadKeyedDigests`]; but where the leaf of an offer is yours too, answer with its digest and read nothing.
    ReadByLeaves(Many<Option<Offer>>),
    /// Operations on keys. Protocol 2; it supersedes all requests above that name keys.
    Batch(Vec<Item>),
    /// Send your counts, once the cluster document of this epoch is in force. Since 0.7.
    Usage { epoch: u64, selection: Selection },
    /// Since 0.7.
    Script(ScriptRequest),
    /// Since 0.7.
    PubSub(PubSubRequest),
    /// The keys with these hashes have changed since [`Operation::Watch`]. Since 0.7.
    Changed(Vec<u64>),
    /// Answered by JSON in a [`Reply::Message`]. Since 0.7.
    Inspect(Inspection),
}

/// About the Lua scripts that a node has cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptRequest {
    /// Send the source with this SHA-1.
    Get(String),
    /// Forget them all.
    Flush,
}

/// A write for all owners in a data center, sent to one of them. The frame's route and stamp are for all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// A canonical encoded set.
    pub delta: Bytes,
    /// What each acknowledgement promises.
    pub durability: Durability,
    /// The other owners, at most [`RELAY_MAX`].
    pub others: Vec<NodeId>,
    /// Answer as soon as a majority of the data center stored it; otherwise wait a little for the others.
    pub soon: bool,
}

/// What became of a passed-on write at one owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// As [`Reply::Applied`].
    Stored,
    /// As [`Reply::Outranked`].
    Outranked {
        /// The siblings, highest first.
        dots: Vec<Dot>,
        /// The highest stamp among them.
        stamp: Stamp,
    },
    /// As [`Reply::Refused`].
    Refused(Refusal),
}

/// What a list asks of one replica. The frame's route names the partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The bucket, 1 to 255 bytes; empty for all of them.
    pub bucket: Bytes,
    /// What the keys begin with, at most 4,096 bytes; may be empty.
    pub prefix: Bytes,
    /// Where to begin.
    pub from: Place,
    /// Whether whole sets are wanted; otherwise their shapes.
    pub values: bool,
    /// Whether what is kept for others is asked for; otherwise what is owned.
    pub stand_in: bool,
    /// Most rows, at least one.
    pub rows: u32,
    /// Bytes of rows after which no further one is sent.
    pub bytes: u32,
}

/// What one replica holds from a place on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scanned {
    /// Keys by rising place, as the list calls them, each with its canonical encoded set or shape.
    pub rows: Vec<(Bytes, Bytes)>,
    /// Where to go on; none at the end of the partition.
    pub next: Option<Place>,
}

/// What a node answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The answer to [`Request::Ballot`], or to gossip that was sent as a request.
    Message(Bytes),
    /// The newest cluster document as canonical JSON; none when the asker's is as new.
    Document(Option<Bytes>),
    /// The set was merged and is as durable as was asked for.
    Applied,
    /// The set of the key, canonical; an empty set where nothing is stored.
    Set(Bytes),
    /// The digest of the set of the key; none where nothing is stored.
    Digest(Option<[u8; 16]>),
    /// The outcome of [`Request::Coordinate`], encoded by the coordinator room.
    Coordinated(Bytes),
    /// It was not done, or nobody can say. See the variant.
    Refused(Refusal),
    /// What was handed back is stored and synced.
    HandedBack {
        /// How long to wait before handing back more.
        pause_ms: u64,
    },
    /// The answer to [`Request::Scan`].
    Scanned(Scanned),
    /// What [`Request::Apply`] or [`Request::StandIn`] brought is stored as it asked, and siblings that it
    /// does not cover stand above it there: where the last write wins, it is not what a read shows.
    Outranked {
        /// The siblings, highest first.
        dots: Vec<Dot>,
        /// The highest stamp among them.
        stamp: Stamp,
    },
    /// The answer to [`Request::Repair`].
    Repair(Bytes),
    /// A piece of a partition's copy.
    Piece {
        /// Encoded table keys with their sets, in key order.
        entries: Vec<(Bytes, Bytes)>,
        /// Where the next piece begins; none behind the last.
        next: Option<Bytes>,
        /// Over both, from where the entries were read (`kvasir_core::ring::piece`).
        checksum: u64,
        /// How long to wait before asking for more.
        pause_ms: u64,
    },
    /// The answer to [`Request::MoveReport`] (`kvasir_core::ring::driver::Report`).
    MoveReport(Bytes),
    /// The answer to [`Request::Relay`]: what became of it at each owner that has answered, the one that was
    /// asked too.
    Relayed(Vec<(NodeId, Told)>),
    /// The answer to [`Request::ReadKeyedDigests`] and its like, in its order: as [`Reply::Digest`].
    Digests(Vec<Option<[u8; 16]>>),
    /// The answer to [`Request::ApplyAll`], in its order.
    AppliedAll(Vec<Told>),
    /// The answer to [`Request::Sum`]; none where the tree does not vouch for that part.
    Sum(Option<u64>),
    /// A part of the response to [`Request::Batch`]: replies, each after the index of its item.
    Part(Bytes),
    /// The response to [`Request::Usage`].
    Usage(Box<Report>),
    /// The response to [`Operation::Lease`].
    Lease(Option<LeaseHolder>),
    /// The response to [`Request::Script`].
    Script(Option<Bytes>),
    /// The response to [`Request::PubSub`].
    PubSub(PubSubReply),
}

impl From<Result<Option<Outranked>, Refusal>> for Told {
    fn from(said: Result<Option<Outranked>, Refusal>) -> Self {
        match said {
            Ok(None) => Self::Stored,
            Ok(Some(Outranked { dots, stamp })) => Self::Outranked { dots, stamp },
            Err(why) => Self::Refused(why),
        }
    }
}

impl From<Told> for Result<Option<Outranked>, Refusal> {
    fn from(told: Told) -> Self {
        match told {
            Told::Stored => Ok(None),
            Told::Outranked { dots, stamp } => Ok(Some(Outranked { dots, stamp })),
            Told::Refused(why) => Err(why),
        }
    }
}

impl From<Told> for Reply {
    fn from(told: Told) -> Self {
        match told {
            Told::Stored => Self::Applied,
            Told::Outranked { dots, stamp } => Self::Outranked { dots, stamp },
            Told::Refused(why) => Self::Refused(why),
        }
    }
}

impl Request {
    /// Which connection it travels on: what keeps the cluster together never queues behind data, and
    /// requests of clients never behind copies that move.
    pub fn class(&self) -> Class {
        match self {
            Self::Gossip(_) | Self::Ballot(_) | Self::FetchDocument { .. } | Self::MoveReport => {
                Class::Control
            }
            Self::Apply { .. }
            | Self::Read { .. }
            | Self::ReadDigest { .. }
            | Self::Coordinate(_)
            | Self::StandIn { .. }
            | Self::ReadStandIn { .. }
            | Self::CoordinateAsStandIn(_)
            | Self::Handoff { .. }
            | Self::Scan(_)
            | Self::Repair(_)
            | Self::Relay(_)
            | Self::Retired
            | Self::Batch(_)
            | Self::ReadKeyedDigests(_)
            | Self::ReadByLeaves(_)
            | Self::ApplyAll { .. }
            | Self::Sum(_)
            | Self::Script(_)
            | Self::PubSub(_)
            | Self::Changed(_)
            | Self::Reclaim(_) => Class::Data,
            // The control thread asks for it, and has no other connections.
            Self::Usage { selection: Selection::Node, .. } | Self::Inspect(_) => Class::Control,
            Self::Usage { .. } => Class::Data,
            Self::CopyRange { .. } => Class::Stream,
        }
    }

    /// Whose share of a worker it takes; none for what keeps the cluster together, which is never refused
    /// for want of room.
    pub fn work(&self) -> Option<Work> {
        match self {
            Self::Handoff { .. } => Some(Work::Handoff),
            Self::Batch(items)
                if items.iter().all(|item| matches!(item.operation, Operation::Handoff(_))) =>
            {
                Some(Work::Handoff)
            }
            Self::Repair(_) | Self::Reclaim(_) => Some(Work::Repair),
            Self::CopyRange { .. } => Some(Work::Stream),
            Self::Gossip(_) | Self::Ballot(_) | Self::FetchDocument { .. } | Self::MoveReport => {
                None
            }
            Self::Apply { .. }
            | Self::Read { .. }
            | Self::ReadDigest { .. }
            | Self::Coordinate(_)
            | Self::StandIn { .. }
            | Self::ReadStandIn { .. }
            | Self::CoordinateAsStandIn(_)
            | Self::Scan(_)
            | Self::Retired
            | Self::Batch(_)
            | Self::ReadKeyedDigests(_)
            | Self::ReadByLeaves(_)
            | Self::ApplyAll { .. }
            | Self::Sum(_)
            | Self::Usage { .. }
            | Self::Script(_)
            | Self::PubSub(_)
            | Self::Changed(_)
            | Self::Inspect(_)
            | Self::Relay(_) => Some(Work::Replica),
        }
    }

    /// Whether it changes nothing for sure, whatever becomes of its answer.
    pub fn only_reads(&self) -> bool {
        if let Self::Batch(items) = self {
            return items.iter().all(|item| item.operation.only_reads());
        }
        matches!(
            self,
            Self::Read { .. }
                | Self::ReadDigest { .. }
                | Self::ReadKeyedDigests(_)
                | Self::ReadByLeaves(_)
                | Self::ReadStandIn { .. }
                | Self::Scan(_)
                | Self::Sum(_)
                | Self::Usage { .. }
                | Self::CopyRange { .. }
                | Self::FetchDocument { .. }
                | Self::MoveReport
                | Self::Inspect(_)
        )
    }

    /// A word for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Gossip(_) => "gossip",
            Self::Ballot(_) => "ballot",
            Self::FetchDocument { .. } => "fetch_document",
            Self::Apply { .. } => "apply",
            Self::Read { .. } => "read",
            Self::ReadDigest { .. } => "read_digest",
            Self::Coordinate(_) => "coordinate",
            Self::StandIn { .. } => "stand_in",
            Self::ReadStandIn { .. } => "read_stand_in",
            Self::CoordinateAsStandIn(_) => "coordinate_as_stand_in",
            Self::Handoff { .. } => "hand_back",
            Self::Scan(_) => "scan",
            Self::Repair(_) => "repair",
            Self::Reclaim(_) => "reclaim",
            Self::CopyRange { .. } => "copy_range",
            Self::MoveReport => "move_report",
            Self::Relay(_) => "relay",
            Self::Retired => "retired",
            Self::Batch(_) => "batch",
            Self::Usage { .. } => "usage",
            Self::Script(_) => "script",
            Self::PubSub(_) => "pubsub",
            Self::Changed(_) => "changed",
            Self::Inspect(_) => "inspect",
            Self::ApplyAll { .. } => "apply_all",
            Self::Sum(_) => "sum",
            Self::ReadKeyedDigests(_) => "read_keyed_digests",
            Self::ReadByLeaves(_) => "read_by_leaves",
        }
    }

    /// The body of its frame.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a body and checks the bounds of bucket and key.
    ///
    /// # Errors
    /// [`BodyError`]; nothing was changed.
    pub fn decode(body: &[u8]) -> Result<Self, BodyError> {
        let request: Self = decode(body)?;
        match &request {
            Self::Apply { bucket, key, .. }
            | Self::Read { bucket, key }
            | Self::ReadDigest { bucket, key }
            | Self::StandIn { bucket, key, .. }
            | Self::ReadStandIn { bucket, key }
            | Self::Inspect(Inspection::Replica { bucket, key })
            | Self::Handoff { bucket, key, .. } => {
                bounded("bucket", bucket, BUCKET_MAX_BYTES)?;
                bounded("key", key, KEY_MAX_BYTES)?;
            }
            Self::Scan(scan) => scan.check()?,
            Self::Relay(relay) => relay.check()?,
            Self::Batch(items) => batch::check(items)?,
            Self::ReadKeyedDigests(keys) => keys.check()?,
            Self::ReadByLeaves(keys) => keys.check()?,
            Self::ApplyAll { sets, .. } => sets.check()?,
            Self::Sum(node) if !node.is_valid() => {
                let (what, bytes) = ("depth", usize::from(node.depth));
                return Err(BodyError::OutOfBounds { what, bytes, limit: usize::from(BITS_MAX) });
            }
            Self::Gossip(_)
            | Self::Ballot(_)
            | Self::FetchDocument { .. }
            | Self::Coordinate(_)
            | Self::CopyRange { .. }
            | Self::MoveReport
            | Self::CoordinateAsStandIn(_)
            | Self::Repair(_)
            | Self::Sum(_)
            | Self::Retired
            | Self::Usage { .. }
            | Self::Script(_)
            | Self::PubSub(_)
            | Self::Changed(_)
            | Self::Inspect(Inspection::Activity { .. })
            | Self::Reclaim(_) => {}
        }
        Ok(request)
    }
}

impl Reply {
    /// Appends this reply to a [`Reply::Part`], for the item at `index`.
    pub(super) fn append_to(&self, part: &mut Vec<u8>, index: usize) {
        postcard::to_io(&(index, self), part).expect("plain data encodes into a vector");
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

    /// Reads the reply to a write: the siblings that outrank it on that replica, if any.
    ///
    /// # Errors
    /// The write was not acknowledged.
    pub fn stored(self) -> Result<Option<Outranked>, Refusal> {
        match self {
            Self::Applied => Ok(None),
            Self::Outranked { dots, stamp } => Ok(Some(Outranked { dots, stamp })),
            Self::Refused(why) => Err(why),
            other => Err(other.unexpected()),
        }
    }

    /// A word for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Message(_) => "message",
            Self::Document(_) => "document",
            Self::Applied => "applied",
            Self::Set(_) => "set",
            Self::Digest(_) => "digest",
            Self::Coordinated(_) => "coordinated",
            Self::Refused(_) => "refused",
            Self::HandedBack { .. } => "handed_back",
            Self::Scanned(_) => "scanned",
            Self::Outranked { .. } => "outranked",
            Self::Repair(_) => "repair",
            Self::Piece { .. } => "piece",
            Self::MoveReport(_) => "move_report",
            Self::Relayed(_) => "relayed",
            Self::Digests(_) => "digests",
            Self::AppliedAll(_) => "applied_all",
            Self::Part(_) => "part",
            Self::Usage(_) => "usage",
            Self::Lease(_) => "lease",
            Self::Script(_) => "script",
            Self::PubSub(_) => "pubsub",
            Self::Sum(_) => "sum",
        }
    }

    /// The body of its frame.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a body.
    ///
    /// # Errors
    /// [`BodyError`]; nothing was changed.
    pub fn decode(body: &[u8]) -> Result<Self, BodyError> {
        decode(body)
    }
}

impl Scan {
    fn check(&self) -> Result<(), BodyError> {
        let name_max = if self.bucket.is_empty() { NAME_MAX_BYTES } else { KEY_MAX_BYTES };
        // Right behind the longest name is one byte more.
        for (what, bytes, limit) in [
            ("bucket", self.bucket.len(), BUCKET_MAX_BYTES),
            ("prefix", self.prefix.len(), KEY_MAX_BYTES),
            ("place", self.from.key.len(), name_max + 1),
        ] {
            if bytes > limit {
                return Err(BodyError::OutOfBounds { what, bytes, limit });
            }
        }
        match self.rows {
            0 => Err(BodyError::OutOfBounds { what: "rows", bytes: 0, limit: u32::MAX as usize }),
            _ => Ok(()),
        }
    }
}

impl Relay {
    fn check(&self) -> Result<(), BodyError> {
        bounded("bucket", &self.bucket, BUCKET_MAX_BYTES)?;
        bounded("key", &self.key, KEY_MAX_BYTES)?;
        match self.others.len() {
            1..=RELAY_MAX => Ok(()),
            others => {
                Err(BodyError::OutOfBounds { what: "owners", bytes: others, limit: RELAY_MAX })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::BATCH_KEYS_MAX;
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

    fn scan(prefix: usize, place: usize, rows: u32) -> Scan {
        Scan {
            bucket: Bytes::from_static(b"b"),
            prefix: vec![1; prefix].into(),
            from: Place::of(7, &vec![2; place]),
            values: true,
            stand_in: false,
            rows,
            bytes: 9,
        }
    }

    fn relay(others: usize) -> Request {
        Request::Relay(Relay {
            bucket: Bytes::from_static(b"b"),
            key: Bytes::from_static(b"k"),
            delta: Bytes::from_static(b"delta"),
            durability: Durability::Each,
            others: vec![NodeId::from_bytes([9; 16]); others],
            soon: true,
        })
    }

    fn many<T: Clone>(keys: usize, length: usize, what: T) -> Many<T> {
        let keys = vec![(Bytes::from(vec![1; length]), what); keys];
        Many { document: [9; 32], bucket: Bytes::from_static(b"b"), keys }
    }

    #[test]
    fn bodies_round_trip() {
        for request in [
            apply(b"b", b"k"),
            Request::Gossip(Bytes::from_static(b"g")),
            Request::FetchDocument { have_epoch: u64::MAX },
            Request::Coordinate(Bytes::new()),
            Request::CoordinateAsStandIn(Bytes::new()),
            Request::Repair(Bytes::from_static(b"r")),
            Request::CopyRange { partition: Partition { k: 4, index: 3 }, since: 9, from: None },
            Request::MoveReport,
            Request::Handoff {
                bucket: Bytes::from_static(b"b"),
                key: Bytes::from_static(b"k"),
                set: Bytes::from_static(b"set"),
            },
            Request::Scan(scan(4_096, 4_097, 1)),
            relay(RELAY_MAX),
            Request::Retired,
            Request::ApplyAll { sets: many(1, 1, Bytes::new()), durability: Durability::Group },
            Request::Scan(Scan { bucket: Bytes::new(), ..scan(0, NAME_MAX_BYTES + 1, 1) }),
            Request::Sum(Node { depth: BITS_MAX, index: 1 }),
            Request::ReadKeyedDigests(many(BATCH_KEYS_MAX, KEY_MAX_BYTES, ())),
            Request::ReadByLeaves(many(2, 1, Some(Offer { leaf: u64::MAX, digest: [7; 16] }))),
        ] {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        for reply in [
            Reply::Applied,
            Reply::HandedBack { pause_ms: 7 },
            Reply::Scanned(Scanned {
                rows: vec![(Bytes::from_static(b"k"), Bytes::new())],
                next: Some(Place::START),
            }),
            Reply::Outranked {
                dots: vec![kvasir_core::version::Actor { tag: 1, serial: 2 }.dot(3)],
                stamp: Stamp(4),
            },
            Reply::Repair(Bytes::from_static(b"r")),
            Reply::Piece {
                entries: vec![(Bytes::from_static(b"key"), Bytes::from_static(b"set"))],
                next: Some(Bytes::from_static(b"next")),
                checksum: u64::MAX,
                pause_ms: 7,
            },
            Reply::Relayed(vec![
                (NodeId::from_bytes([1; 16]), Told::Stored),
                (NodeId::from_bytes([2; 16]), Told::Refused(Refusal::DiskFull)),
            ]),
            Reply::Digests(vec![None, Some([7; 16])]),
            Reply::AppliedAll(vec![Told::Stored]),
            Reply::Sum(Some(7)),
            Reply::Refused(Refusal::StandInsFull),
            Reply::Digest(Some([7; 16])),
            Reply::Refused(Refusal::StaleEntry { epoch: 3, document: None }),
        ] {
            assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
        }
    }

    #[test]
    fn bounds_of_bucket_and_key_are_checked() {
        for (bucket, key, good) in [
            (1, 1, true),
            (BUCKET_MAX_BYTES, KEY_MAX_BYTES, true),
            (0, 1, false),
            (1, 0, false),
            (BUCKET_MAX_BYTES + 1, 1, false),
            (1, KEY_MAX_BYTES + 1, false),
        ] {
            let body = apply(&vec![1; bucket], &vec![2; key]).encode();
            assert_eq!(Request::decode(&body).is_ok(), good, "{bucket} {key}");
        }
        for bad in [scan(4_097, 0, 1), scan(0, 4_098, 1), scan(0, 0, 0)] {
            assert!(Request::decode(&Request::Scan(bad).encode()).is_err());
        }
        for bad in [relay(0), relay(RELAY_MAX + 1)] {
            assert!(Request::decode(&bad.encode()).is_err());
        }
        for bad in [many(BATCH_KEYS_MAX + 1, 1, ()), many(1, 0, ()), many(1, KEY_MAX_BYTES + 1, ())]
        {
            assert!(Request::decode(&Request::ReadKeyedDigests(bad).encode()).is_err());
        }
        let too_many = Request::ReadByLeaves(many(BATCH_KEYS_MAX + 1, 1, None));
        assert!(Request::decode(&too_many.encode()).is_err());
        let deep = Request::Sum(Node { depth: BITS_MAX + 1, index: 0 });
        assert!(Request::decode(&deep.encode()).is_err());
        let mut body = Reply::Applied.encode();
        body.push(0);
        assert_eq!(Reply::decode(&body), Err(BodyError::Trailing(1)));
    }

    proptest! {
        #[test]
        fn any_bytes_decode_or_are_refused(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(request) = Request::decode(&body) {
                prop_assert_eq!(Request::decode(&request.encode()), Ok(request));
            }
            let _ = Reply::decode(&body);
        }
    }
}
