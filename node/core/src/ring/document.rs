//! The cluster document: everything that all members must agree on, as one versioned value.
//!
//! The document is the only source of this state; neither a node's configuration nor the operator
//! keeps it. Each version (*epoch*) is a *child* of the previous one, chosen by consensus
//! (`crate::consensus`) and checked by `super::operation::transitions`. Its text form is JSON. The
//! canonical form, which [`Document::hash`] covers, has no whitespace, fields in struct order and
//! maps in key order. Unknown fields are rejected, because a node cannot agree on a field that it
//! does not understand.
//!
//! A field that was added later is omitted while it is empty, so that stored documents keep their
//! hash and older nodes can read them. It may be set only at its [`feature_level`].

pub mod arrivals;
pub mod buckets;
pub mod check;
pub mod clear;
pub mod feature_level;
pub mod handover;
pub mod member;
pub mod names;
pub mod outgoing;
pub mod progress;
pub mod record;
pub mod recoveries;
pub mod restore;
pub mod slot;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sha2::{Digest, Sha256};

use super::moves::{Holder, Resize, SlotStage};
use super::partition::Partition;
use crate::id::{ClusterId, NodeId};
use crate::quorum::ConsistencyLevel;
use feature_level::FeatureLevel;
use member::Member;
use names::{BucketName, TokenSecret, from_hex, hex_u64};
use record::{KEPT_OPERATIONS, Operation, OperationRecord, OperationState};
use recoveries::Recoveries;
use restore::RestoreLocks;
use slot::Slot;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Document {
    /// Set by the first document and never changed.
    pub cluster_id: ClusterId,
    /// The human-readable name, 1 to 128 bytes. Never changed.
    pub cluster_name: String,
    /// The version number: 1 for the first document, one more for each child.
    pub epoch: u64,
    /// Hash of the previous epoch's document. `None` only at epoch 1.
    pub parent_hash: Option<DocumentHash>,
    /// Seed of [`super::key_hash`]; 16 hexadecimal digits in JSON. Never changed.
    #[serde(with = "hex_u64")]
    pub seed: u64,
    /// The key that signs causal context tokens and list cursors. Never changed.
    pub token_secret: TokenSecret,
    /// The ring has 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// The nodes of the cluster. They vote on the next epoch's document.
    pub members: BTreeMap<NodeId, Member>,
    /// The replication factor (N) of each data center. While an operation changes it, each
    /// partition's slots give its own N ([`Self::reshaping`]).
    pub replication: BTreeMap<String, u32>,
    /// The settings of undeclared buckets.
    pub defaults: BucketSettings,
    pub buckets: BTreeMap<BucketName, BucketSettings>,
    /// Owners of each partition, by index: exactly 2^`partition_bits` entries.
    pub table: Vec<PartitionEntry>,
    /// Submitted operations, by the ID that the requester chose.
    pub operations: BTreeMap<String, OperationRecord>,
    /// Buckets that are locked for a restore.
    #[serde(default, skip_serializing_if = "RestoreLocks::is_empty")]
    pub restores: RestoreLocks,
    #[serde(default, skip_serializing_if = "Clears::is_empty")]
    pub clears: Clears,
    /// The formats and messages that members may use. Never lowered.
    #[serde(default, skip_serializing_if = "FeatureLevel::is_unnamed")]
    pub feature_level: FeatureLevel,
    /// The holders whose loss an administrator has accepted, sorted by partition index. Empty
    /// unless an operation is running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<(u32, Vec<Holder<NodeId>>)>,
    /// The epoch that last added to `abandoned` ([`Self::loss_epoch`]). Since level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned_epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Recoveries::is_empty")]
    pub recoveries: Recoveries,
    /// New fencing numbers exceed this. Clears and restores raise it, since they lose the numbers
    /// that keys hold. Never lowered. Since level 10.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub fence_floor_us: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The buckets that were cleared ([`clear`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Clears {
    /// The epoch of each bucket's last clear. Entries are never removed.
    pub buckets: BTreeMap<BucketName, u64>,
    /// The epoch of the last document that announced an upcoming clear.
    pub(super) announced: u64,
    pub(super) nonce: u32,
    /// [`Document::base_epoch`] at the last announcement.
    pub(super) base: u64,
}

impl Clears {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the epoch of a bucket's last clear, or 0. Records from before it are hidden.
    pub fn incarnation(&self, bucket: &[u8]) -> u64 {
        self.buckets.get(bucket).copied().unwrap_or(0)
    }

    /// The epoch of the last clear of any bucket; 0 if there was none.
    pub fn latest(&self) -> u64 {
        self.buckets.values().copied().max().unwrap_or(0)
    }
}

/// A bucket's settings, which apply unless a request overrides them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BucketSettings {
    /// The consistency level of reads.
    pub r: ConsistencyLevel,
    /// The consistency level of writes.
    pub w: ConsistencyLevel,
    pub durability: Durability,
    /// Whether fallback replicas count while owners are down.
    pub sloppy: bool,
    /// The default TTL in seconds, or `None` for no expiry.
    pub ttl: Option<u64>,
    /// How concurrent writes are resolved. Fixed once the bucket is declared.
    pub mode: Mode,
    /// Which writes are linearizable. Omitted while `off`, as in the documents that 0.6 stored.
    #[serde(default, skip_serializing_if = "AtomicMode::is_off")]
    pub atomic: AtomicMode,
}

impl Default for BucketSettings {
    fn default() -> Self {
        Self {
            r: ConsistencyLevel::Quorum,
            w: ConsistencyLevel::Quorum,
            durability: Durability::Group,
            sloppy: true,
            ttl: None,
            mode: Mode::Siblings,
            atomic: AtomicMode::Off,
        }
    }
}

/// When a replica syncs a write to disk, relative to acknowledging it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Appended to the process's buffer only.
    Memory,
    /// Passed to the operating system, and synced within milliseconds of the acknowledgement.
    Periodic,
    /// Synced before the acknowledgement, in a batch with others.
    Group,
    /// Synced before the acknowledgement, without waiting for a batch.
    Each,
}

/// Which writes of a bucket are linearizable ([`crate::atomic`]) and need a majority of owners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AtomicMode {
    #[default]
    Off,
    /// Writes that depend on the key's current value.
    Conditional,
    All,
}

impl AtomicMode {
    pub fn is_off(&self) -> bool {
        *self == Self::Off
    }
}

/// How a bucket treats concurrent writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Mode {
    /// All are kept as siblings, and the client resolves them.
    Siblings,
    /// The write with the highest timestamp is returned and hides the others.
    LastWriteWins,
    /// Like `lastWriteWins`, but a key's TTL can change separately from its value, as Redis
    /// commands require. Every member must run a version that supports it.
    Redis,
    /// A Redis database whose requests one leader runs in order. Since feature level 10.
    Serial,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PartitionEntry {
    /// The epoch that last changed this entry. Requests carry it.
    pub version: u64,
    /// The replica slots per data center, in order of preference. Each has one owner, and a
    /// *successor* while it moves to another node.
    pub slots: BTreeMap<String, Vec<Slot>>,
    /// Set while the number of slots changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resize: Option<Resize<NodeId>>,
}

/// One owner of a partition, with the data center in which its acknowledgement counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub node: NodeId,
    pub datacenter: String,
}

impl Document {
    /// Returns a copy with the next epoch and this document's hash as its parent.
    pub fn child(&self) -> Self {
        Self { epoch: self.epoch + 1, parent_hash: Some(self.hash()), ..self.clone() }
    }

    /// The canonical bytes: compact JSON.
    pub fn canonical(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain structs with string keys always have a JSON form")
    }

    /// Serializes and hashes the whole document. [`SealedDocument`] caches the result.
    pub fn hash(&self) -> DocumentHash {
        DocumentHash::from_canonical(&self.canonical())
    }

    pub fn partition_of(&self, hash: u64) -> Partition {
        Partition::from_hash(hash, self.partition_bits)
    }

    /// Returns a partition's entry, or `None` if this ring does not have that partition.
    pub fn entry(&self, partition: Partition) -> Option<&PartitionEntry> {
        (partition.k == self.partition_bits)
            .then(|| self.table.get(partition.index as usize))
            .flatten()
    }

    /// Returns [`PartitionEntry::owners`], or nothing if this ring does not have the partition.
    pub fn owners(&self, partition: Partition) -> Vec<Owner> {
        let entry = self.entry(partition);
        entry.into_iter().flat_map(|entry| entry.owners()).collect()
    }

    pub fn abandoned_in(&self, partition: Partition) -> &[Holder<NodeId>] {
        let found = self.abandoned.binary_search_by_key(&partition.index, |(index, _)| *index);
        found.map_or(&[], |at| &self.abandoned[at].1)
    }

    /// Returns the last epoch in which replicas were given up, by a recovery or by accepting their
    /// loss. Writes that were acknowledged before it may be gone.
    pub fn loss_epoch(&self) -> Option<u64> {
        let accepted = if self.feature_level.has_10() {
            self.abandoned_epoch
        } else if self.abandoned.is_empty() {
            // Level 9 keeps no record, so every operation that could have accepted a loss counts.
            let records = self.operations.values().filter(|record| !record.is_running());
            records.filter_map(|record| record.recreates().map(|_| record.finished)).max()
        } else {
            Some(self.epoch)
        };
        accepted.max(recoveries::era_start(self.epoch))
    }

    /// Returns a bucket's stored settings. Requests follow [`BucketSettings::effective`].
    pub fn settings(&self, bucket: &[u8]) -> &BucketSettings {
        self.buckets.get(bucket).unwrap_or(&self.defaults)
    }

    /// Records an operation that starts in this epoch, and evicts the oldest if there is no room.
    pub(crate) fn add_operation(&mut self, id: &str, operation: Operation, state: OperationState) {
        while self.operations.len() >= KEPT_OPERATIONS {
            let ended = self.operations.iter().filter(|(_, record)| !record.is_running());
            let oldest = ended.min_by_key(|(id, record)| (record.finished, *id));
            let Some(oldest) = oldest.map(|(id, _)| id.clone()) else { break };
            self.operations.remove(&oldest);
        }
        let finished = if state == OperationState::Done { self.epoch } else { 0 };
        let record = OperationRecord { operation, state, started: self.epoch, finished };
        self.operations.insert(id.to_owned(), record);
    }

    /// Returns the running operation that changes the number of slots, and its ID.
    pub fn reshaping(&self) -> Option<(&String, &OperationRecord)> {
        self.operations
            .iter()
            .find(|(_, record)| record.is_running() && record.operation.reshapes())
    }

    /// Returns the replication factors that the cluster has once its operations have ended.
    pub fn target_replication(&self) -> &BTreeMap<String, u32> {
        match self.reshaping().map(|(_, record)| (&record.state, &record.operation)) {
            Some((OperationState::Running(progress), operation)) if !progress.cancelling => {
                &operation.replication
            }
            _ => &self.replication,
        }
    }

    /// Whether every partition has exactly these numbers of slots.
    pub fn has_shape(&self, replication: &BTreeMap<String, u32>) -> bool {
        self.table.iter().all(|entry| entry.has_shape(replication))
    }

    /// Returns the fewest and the most replicas that a partition has.
    pub fn replica_range(&self) -> std::ops::RangeInclusive<u32> {
        let factor = self.replication.values().sum();
        let uneven = self.reshaping().into_iter().flat_map(|_| &self.table);
        let counts = uneven.map(|entry| entry.slots.values().flatten().count() as u32);
        counts.clone().min().unwrap_or(factor)..=counts.max().unwrap_or(factor)
    }

    /// Whether the members that are up could still change the document without `leaver`.
    pub fn has_majority_without(&self, leaver: NodeId, is_up: impl Fn(NodeId) -> bool) -> bool {
        let others = || self.members.keys().copied().filter(|node| *node != leaver);
        others().filter(|node| is_up(*node)).count() * 2 > others().count()
    }

    /// Whether two members are on one machine, and so must not hold replicas of one partition.
    /// Machine names are per data center.
    pub fn share_machine(&self, a: NodeId, b: NodeId) -> bool {
        self.members
            .get(&a)
            .zip(self.members.get(&b))
            .is_some_and(|(a, b)| a.machine == b.machine && a.datacenter == b.datacenter)
    }

    /// Whether the node owns or is receiving any replica.
    pub fn owns_anything(&self, node: NodeId) -> bool {
        self.table.iter().any(|entry| entry.contains_node(node))
    }
}

impl PartitionEntry {
    /// Returns the nodes that store the partition's writes, ordered by data center name and slot.
    /// Includes both nodes of a moving slot, but not the lost owner of a slot that is being
    /// replaced.
    pub fn owners(&self) -> impl Iterator<Item = Owner> {
        self.slots.iter().flat_map(|(datacenter, slots)| {
            let writers = slots.iter().flat_map(Slot::writers);
            writers.map(|node| Owner { node, datacenter: datacenter.clone() })
        })
    }

    /// Whether the node owns or is receiving a replica of this partition.
    pub fn contains_node(&self, node: NodeId) -> bool {
        self.slots.values().flatten().any(|slot| slot.named_nodes().any(|named| named == node))
    }

    /// Returns the moving slot and its data center. At most one slot moves at a time.
    pub fn moving(&self) -> Option<(&str, &Slot)> {
        let all = self.slots.iter().flat_map(|(dc, slots)| slots.iter().map(move |s| (&**dc, s)));
        all.into_iter().find(|(_, slot)| slot.state.is_moving())
    }

    /// Whether a slot is moving, or the number of slots is changing.
    pub fn is_changing(&self) -> bool {
        self.resize.is_some() || self.moving().is_some()
    }

    pub fn has_shape(&self, replication: &BTreeMap<String, u32>) -> bool {
        let counts = self.slots.iter().map(|(name, slots)| (name, slots.len() as u32));
        self.resize.is_none() && counts.eq(replication.iter().map(|(name, factor)| (name, *factor)))
    }

    /// Returns each slot's data center and most recent holder.
    pub fn holders(&self) -> impl Iterator<Item = (&str, Holder<NodeId>)> + Clone {
        self.slots
            .iter()
            .flat_map(|(dc, slots)| slots.iter().map(move |s| (&**dc, s.last_holder())))
    }

    /// Returns the index of the moving slot, counted over all data centers.
    pub fn moving_index(&self) -> Option<usize> {
        self.slots.values().flatten().position(|slot| slot.state.is_moving())
    }

    /// Returns each slot's data center and state, in the form that `ring::moves` uses.
    pub fn slot_states(&self) -> Vec<(&str, SlotStage<NodeId>)> {
        let all = self.slots.iter().flat_map(|(dc, slots)| slots.iter().map(move |s| (dc, s)));
        all.map(|(dc, slot)| (dc.as_str(), slot.stage())).collect()
    }

    /// Returns the node's *tenure*: the epoch in which it gained, or began to receive, its replica.
    pub fn tenure(&self, node: NodeId) -> Option<u64> {
        self.slots.values().flatten().find_map(|slot| slot.tenure(node))
    }

    /// Returns the xxh3-64 of the entry's canonical JSON. It reveals two nodes whose entries differ
    /// despite equal versions. It guards against accidents, not forgery.
    pub fn entry_hash(&self) -> u64 {
        let bytes = serde_json::to_vec(self).expect("plain structs always have a JSON form");
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }
}

/// SHA-256 of a document's canonical form; 64 hexadecimal digits in text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DocumentHash(pub [u8; 32]);

impl DocumentHash {
    fn from_canonical(canonical: &[u8]) -> Self {
        Self(Sha256::digest(canonical).into())
    }
}

impl fmt::Display for DocumentHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for DocumentHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&hex::encode(&self.0[..4]))
    }
}

impl std::str::FromStr for DocumentHash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        from_hex(text).map(Self).ok_or("a document hash must be 64 lower-case hexadecimal digits")
    }
}

impl Serialize for DocumentHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for DocumentHash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// An immutable document with its cached hash. It is cheap to clone, and compares, orders and
/// hashes by that hash. Only the document is serialized: the receiver recomputes the hash instead
/// of trusting the sender's.
#[derive(Clone)]
pub struct SealedDocument {
    document: Arc<Document>,
    hash: DocumentHash,
    size: usize,
}

impl SealedDocument {
    pub fn new(document: Document) -> Self {
        let canonical = document.canonical();
        let hash = DocumentHash::from_canonical(&canonical);
        Self { document: Arc::new(document), hash, size: canonical.len() }
    }

    /// Length of the canonical form in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    pub fn hash(&self) -> DocumentHash {
        self.hash
    }

    pub fn to_arc(&self) -> Arc<Document> {
        Arc::clone(&self.document)
    }
}

impl std::ops::Deref for SealedDocument {
    type Target = Document;

    fn deref(&self) -> &Document {
        &self.document
    }
}

impl fmt::Debug for SealedDocument {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "epoch {} ({:?})", self.epoch, self.hash)
    }
}

impl PartialEq for SealedDocument {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl Eq for SealedDocument {}

impl PartialOrd for SealedDocument {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SealedDocument {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.hash.cmp(&other.hash)
    }
}

impl std::hash::Hash for SealedDocument {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl Serialize for SealedDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.document.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SealedDocument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Document::deserialize(deserializer).map(Self::new)
    }
}
