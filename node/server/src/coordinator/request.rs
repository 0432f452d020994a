//! The coordinator's interface: request and outcome types, and the [`Coordinator`] trait.
//!
//! Each protocol parses bytes into these requests and encodes the outcomes. It makes no decisions
//! about replicas, and the coordinator is independent of any protocol.
//!
//! Buckets have 1 to 255 bytes, keys 1 to 4,096. A `deadline` is when the client stops waiting.

pub mod batch;
pub(super) mod conditions;
pub mod error;
pub(super) mod pop;
pub(super) mod transfer;
pub(super) mod waiters;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Subtree;
use kvasir_core::quorum::{ConsistencyLevel, QuorumTally};
use kvasir_core::redis::{KeyCommand, OpResult, Script};
pub use kvasir_core::ring::Durability;
use kvasir_core::usage::{ClusterUsage, UsageQuery};
use kvasir_core::version::{Shape, SiblingSet, Ttl, View, shape};
use kvasir_shard::Failure;
use tokio::time::Instant;

use crate::peer::ScriptRequest;
use crate::planted::{Bug, is_planted};
use crate::replica::HeldMemory;
use crate::time_slice;
use conditions::{Conditions, EntityTags};
use error::RequestError;
use pop::{PendingPop, PopRequest};
use transfer::{LinkedRequest, LinkedResult, TransferError, TransferOutcome, TransferRequest};

pub const PAGE_KEYS_MAX: usize = 10_000;

/// Read the siblings of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetRequest {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The read consistency level. Defaults to the bucket's setting.
    pub r: Option<ConsistencyLevel>,
    /// Whether fallback replicas count. Defaults to the bucket's setting, but only for a value that
    /// is found: see [`Responders::confirm_absence`].
    pub sloppy: Option<bool>,
    pub deadline: Instant,
}

/// Read one key once it has a version that the client has not seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchRequest {
    /// Each read gets as much time as this request initially has until its deadline.
    pub get: GetRequest,
    /// The client's causal context token, still encoded.
    pub token: Option<String>,
    /// The ETags that the client has seen.
    pub etags: Option<EntityTags>,
    pub wait: Duration,
}

/// Store one value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutRequest {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The value, at most the configured limit.
    pub value: Bytes,
    pub content_type: Option<String>,
    /// The token of the client's last read or write, still encoded. `None` for a blind write.
    pub token: Option<String>,
    /// The write consistency level. Defaults to the bucket's setting.
    pub w: Option<ConsistencyLevel>,
    /// Defaults to the bucket's TTL.
    pub ttl: Option<Ttl>,
    /// Whether fallback replicas count. Defaults to the bucket's setting.
    pub sloppy: Option<bool>,
    /// Defaults to the bucket's setting.
    pub durability: Option<Durability>,
    /// Whether to fill in [`PutOutcome::returned`].
    pub return_set: bool,
    /// The same write was sent before and may be stored (`coordinator/route/retried_put.rs`).
    pub is_retry: bool,
    /// A write with conditions is atomic.
    pub conditions: Conditions,
    pub deadline: Instant,
}

/// Delete the versions of a key that the token covers, or else those that a quorum read finds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteRequest {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The causal token of the client's last read or write, still encoded.
    pub token: Option<String>,
    /// The write consistency level. Defaults to the bucket's setting.
    pub w: Option<ConsistencyLevel>,
    /// Whether fallback replicas count. Defaults to the bucket's setting.
    pub sloppy: Option<bool>,
    /// Defaults to the bucket's setting.
    pub durability: Option<Durability>,
    /// A delete with conditions is atomic.
    pub conditions: Conditions,
    pub deadline: Instant,
}

/// Run commands on one key of a `redis` bucket, against a quorum read and as one write. Uses the
/// bucket's consistency levels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateRequest {
    pub bucket: Bytes,
    pub key: Bytes,
    /// Executed in order.
    pub commands: InlineVec<KeyCommand>,
    /// If the results would be larger, the request fails with [`RequestError::NoRoomForResults`].
    pub results_max_bytes: Option<usize>,
    pub deadline: Instant,
}

impl UpdateRequest {
    pub fn new(
        bucket: Bytes,
        key: Bytes,
        commands: InlineVec<KeyCommand>,
        deadline: Instant,
    ) -> Self {
        Self { bucket, key, commands, results_max_bytes: None, deadline }
    }
}

/// A vector that stores a single item without allocating.
pub type InlineVec<T> = smallvec::SmallVec<T, 1>;

/// Run commands on several keys of a `redis` bucket. Keys are independent: one may fail while
/// others are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysRequest {
    pub bucket: Bytes,
    /// Keys with their commands in order. Entries for the same key run concurrently.
    pub keys: Vec<(Bytes, InlineVec<KeyCommand>)>,
    pub deadline: Instant,
}

/// Called with the index and results of each key of a [`KeysRequest`], as soon as it is done.
pub type ResultCallback<'a> = &'a dyn Fn(usize, Result<InlineVec<OpResult>, RequestError>);

/// How a read presents siblings, according to the bucket's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictMode {
    /// All live siblings; the client resolves them.
    Siblings,
    /// Only the sibling with the highest (timestamp, dot), and nothing if that one is dead.
    LastWriteWins,
}

/// How many replicas of each kind took part in a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Responders {
    /// If zero, the read may miss everything written before the owners became unreachable.
    pub owners: u32,
    /// Fallback replicas that were counted in place of owners.
    pub fallbacks: u32,
}

impl Responders {
    pub(super) const OWNER: Self = Self { owners: 1, fallbacks: 0 };
    pub(super) const FALLBACK: Self = Self { owners: 0, fallbacks: 1 };

    pub(super) fn from_tally(tally: &QuorumTally) -> Self {
        let (owners, fallbacks) = (tally.owner_acks().count(), tally.fallback_acks().count());
        Self { owners: owners as u32, fallbacks: fallbacks as u32 }
    }

    /// Fails unless what these replicas lack may be reported as missing. A fallback replica holds
    /// only the writes of an outage, so owners alone must have reached the level. Only the
    /// request's own `sloppy` waives that, because the bucket's is true by default.
    pub fn confirm_absence(self, sloppy: Option<bool>, replicas: u32) -> Result<(), RequestError> {
        match self.fallbacks == 0 || sloppy == Some(true) || is_planted(Bug::TrustFallbacks) {
            true => Ok(()),
            false => Err(RequestError::OwnersUnreachable { owners: self.owners, replicas }),
        }
    }
}

/// Beyond either limit, a sibling set takes long enough to process that it delays other clients.
const LARGE_SIBLINGS: usize = 256;
const LARGE_BYTES: usize = 256 << 10;

/// The result of a read, merged over the replicas that responded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetOutcome {
    /// Empty if the key was never written.
    pub set: SiblingSet,
    pub conflict_mode: ConflictMode,
    /// The token that covers exactly these siblings. `None` if the key was never written.
    pub token: Option<String>,
    /// How many replicas held this result before read repair.
    pub agreed: u32,
    pub responders: Responders,
    /// The replication factor, N.
    pub replicas: u32,
    /// The coordinator's wall clock in Unix milliseconds, against which expiry is checked.
    pub now_ms: u64,
    /// Reserved for `set`. Drop the outcome before waiting for another read.
    pub memory: HeldMemory,
}

/// The result of a read whose client needs no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadOutcome {
    pub read: GetOutcome,
    /// The size of the key's only value, if `read` holds a stub in its place.
    pub omitted_bytes: Option<u64>,
}

impl GetOutcome {
    /// Returns the visible values under the bucket's mode.
    pub fn view(&self) -> View<'_> {
        match self.conflict_mode {
            ConflictMode::Siblings => self.set.view(self.now_ms),
            ConflictMode::LastWriteWins => self.set.latest_view(self.now_ms),
        }
    }

    /// Applies [`Responders::confirm_absence`] if the read found no value.
    pub(super) fn confirm_if_absent(&self, sloppy: Option<bool>) -> Result<(), RequestError> {
        let confirmed = self.responders.confirm_absence(sloppy, self.replicas);
        confirmed.or_else(|error| if self.view().groups.is_empty() { Err(error) } else { Ok(()) })
    }

    /// Runs work whose cost grows with the sibling set, time-sliced with other clients if it is
    /// large.
    pub async fn process<T>(&self, deadline: Instant, work: impl FnOnce(&Self) -> T) -> T {
        let siblings = self.set.siblings();
        match siblings.len() + self.set.increments().runs().len() > LARGE_SIBLINGS
            || siblings.summary().value_bytes > LARGE_BYTES
        {
            true => Box::pin(time_slice::in_turn(deadline, || work(self))).await,
            false => work(self),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchOutcome {
    /// The key has a version that the client has not seen.
    Changed(GetOutcome),
    /// No change was found. The responders of the last read show how reliable that is.
    Unchanged { responders: Responders, replicas: u32 },
}

/// The nodes that acknowledged a write, and the durability of their acknowledgements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acks {
    pub owners: Vec<NodeId>,
    pub fallbacks: Vec<NodeId>,
    /// The durability that every counted replica met.
    pub durability: Durability,
}

impl Acks {
    pub(super) const NONE: Self =
        Self { owners: Vec::new(), fallbacks: Vec::new(), durability: Durability::Group };

    pub fn count(&self) -> u32 {
        (self.owners.len() + self.fallbacks.len()) as u32
    }

    /// Converts the acknowledgements for [`PutOutcome::returned`]. Both owners of a moving replica
    /// acknowledge, so the count is capped at N.
    pub(super) fn responders(&self, replicas: u32) -> Responders {
        let owners = replicas.min(self.owners.len() as u32);
        Responders { owners, fallbacks: self.fallbacks.len() as u32 }
    }
}

/// A put that reached its consistency level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutcome {
    /// The client's context plus the new dot.
    pub token: String,
    pub acks: Acks,
    /// The coordinator's siblings after the write, if [`PutRequest::return_set`]. Their token
    /// covers them all, because the client is about to see them all.
    pub returned: Option<Box<GetOutcome>>,
    /// The key's ETag directly after the write, if the write was atomic.
    pub etag: Option<String>,
    /// Of an atomic write: above those of the key's earlier writes.
    pub fence: Option<u64>,
}

/// A delete that reached its consistency level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome {
    /// The superseded context plus the tombstone's dot.
    pub token: String,
    pub acks: Acks,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyRequest {
    Get(GetRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
    Update(UpdateRequest),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyOutcome {
    Get(GetOutcome),
    Put(PutOutcome),
    Delete(DeleteOutcome),
    /// The result of each command.
    Update(InlineVec<OpResult>),
}

impl KeyRequest {
    /// Returns the Redis commands of an update.
    pub fn commands(&self) -> &[KeyCommand] {
        if let Self::Update(update) = self { &update.commands } else { &[] }
    }

    pub fn bucket_and_key(&self) -> (&Bytes, &Bytes) {
        match self {
            Self::Get(GetRequest { bucket, key, .. })
            | Self::Put(PutRequest { bucket, key, .. })
            | Self::Delete(DeleteRequest { bucket, key, .. })
            | Self::Update(UpdateRequest { bucket, key, .. }) => (bucket, key),
        }
    }

    pub fn level(&self) -> Option<ConsistencyLevel> {
        match self {
            Self::Get(request) => request.r,
            Self::Put(PutRequest { w, .. }) | Self::Delete(DeleteRequest { w, .. }) => *w,
            Self::Update(_) => None,
        }
    }

    pub fn sloppy(&self) -> Option<bool> {
        match self {
            Self::Get(GetRequest { sloppy, .. })
            | Self::Put(PutRequest { sloppy, .. })
            | Self::Delete(DeleteRequest { sloppy, .. }) => *sloppy,
            Self::Update(_) => None,
        }
    }

    pub fn deadline(&self) -> Instant {
        match self {
            Self::Get(GetRequest { deadline, .. })
            | Self::Put(PutRequest { deadline, .. })
            | Self::Delete(DeleteRequest { deadline, .. })
            | Self::Update(UpdateRequest { deadline, .. }) => *deadline,
        }
    }

    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get(_))
    }
}

/// List the keys of one bucket, or of all buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// The bucket, 1 to 255 bytes; empty for all of them.
    pub bucket: Bytes,
    /// The hash range to list, as a Merkle tree node. Depth 0 is the whole ring.
    pub subtree: Subtree,
    /// The key prefix, at most 4,096 bytes. May be empty.
    pub prefix: Bytes,
    /// The cursor from the previous page. `None` for the first page.
    pub cursor: Option<String>,
    /// The hash at which to start if there is no cursor.
    pub from_hash: u64,
    /// The most keys in the page, 1 to [`PAGE_KEYS_MAX`].
    pub limit: usize,
    /// Whether to fill in [`ListedKey::set`].
    pub values: bool,
    /// The consistency level in each partition. Defaults to the bucket's setting.
    pub r: Option<ConsistencyLevel>,
    /// Fallback replicas count only if this is true: see [`Responders::confirm_absence`].
    pub sloppy: Option<bool>,
    /// Ends the page after this long, if it has advanced and the deadline does not end it sooner.
    pub page_time: Option<Duration>,
    /// Whether few keys are expected, so that the page begins with many partitions at once.
    pub is_sparse: bool,
    /// When the client stops waiting. A page that has advanced ends after half of the time.
    pub deadline: Instant,
}

impl ListRequest {
    /// Creates a request for the keys of a bucket from `from_hash` on, with the bucket's settings.
    pub fn keys(bucket: Bytes, from_hash: u64, limit: usize, deadline: Instant) -> Self {
        Self {
            bucket,
            subtree: Subtree::RING,
            prefix: Bytes::new(),
            cursor: None,
            from_hash,
            limit: limit.clamp(1, PAGE_KEYS_MAX),
            values: false,
            r: None,
            sloppy: None,
            page_time: None,
            is_sparse: false,
            deadline,
        }
    }
}

/// A key with at least one live, visible value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedKey {
    pub bucket: Bytes,
    pub key: Bytes,
    pub conflict_mode: ConflictMode,
    /// The key's record without its values.
    pub shape: Shape,
    /// The record, if values were requested. A large collection is [rendered](SiblingSet::rendered).
    pub set: Option<SiblingSet>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ListPage {
    /// Keys in hash order. A page may be short or empty even if more keys follow.
    pub keys: Vec<ListedKey>,
    pub has_multiple_buckets: bool,
    /// The cursor of the next page; none at the end of the list.
    pub next: Option<String>,
    /// A lower bound on the next key's hash. `None` at the end of the list.
    pub next_hash: Option<u64>,
    /// The fraction of the listed hash range that lies before the next page, from 0 to 1.
    pub progress: f64,
    /// The fewest replicas that agreed on a key of this page, or that responded if it has no keys.
    pub agreed: u32,
    /// The replication factor, N.
    pub replicas: u32,
    /// The most fallback replicas that responded in place of owners, in any partition.
    pub fallbacks: u32,
    /// The fewest owners that responded, in any partition.
    pub owners: u32,
    /// The coordinator's wall clock in Unix milliseconds, against which expiry was checked.
    pub now_ms: u64,
    /// Reserved for the large values. Drop it before asking for another page.
    pub memory: HeldMemory,
}

/// A digest of the contents of a hash range, on which a majority of its owners agree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubtreeState {
    /// Changes whenever a key of any bucket does.
    pub etag: String,
    /// The fewest owners that responded, in any partition: at least a majority.
    pub owners: u32,
    /// The replication factor, N.
    pub replicas: u32,
}

impl ConflictMode {
    /// Returns the values of `shape` that are visible at `now_ms`.
    pub fn view(self, shape: &Shape, now_ms: u64) -> View<'_> {
        match self {
            Self::Siblings => shape.view(now_ms),
            Self::LastWriteWins => shape.latest_view(now_ms),
        }
    }
}

impl ListedKey {
    /// Returns the number and total size of the visible values. Equal values count once.
    pub fn counts(&self, now_ms: u64) -> (usize, u64) {
        let groups = self.conflict_mode.view(&self.shape, now_ms).groups;
        (groups.len(), groups.iter().map(shape::value_bytes).sum())
    }
}

/// The time of a script's commands in Unix milliseconds, and what `TIME` returns in microseconds.
pub type ScriptTime<'a> = (u64, &'a dyn Fn() -> u64);

/// Runs the Lua scripts of atomic operations.
pub trait Interpreter {
    /// Runs a script on `key` at a fixed time, calling `execute` for each of its commands. Returns
    /// the encoded reply, as `Err` if the script was aborted and its commands must be undone.
    fn run(
        &self,
        script: &Script,
        key: &[u8],
        time: ScriptTime<'_>,
        execute: &mut dyn FnMut(&KeyCommand) -> OpResult,
    ) -> Result<Bytes, Bytes>;
}

/// Reaches the leader of the databases in mode `serial`.
pub trait Leader {
    /// Runs a [`kvasir_commands::Request`], and returns its outcome.
    fn run(&self, request: Bytes, may_write: bool) -> LocalBoxFuture<'_, Result<Bytes, Failure>>;
    fn node(&self) -> Option<NodeId>;
}

/// The interface through which the protocols run client requests. Every future ends by its
/// request's deadline. Dropping one (the client disconnected) leaves a write's outcome unknown, but
/// never half merged.
pub trait Coordinator {
    /// Reads one key. An outcome without a value has passed [`Responders::confirm_absence`].
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>>;
    /// Like [`Self::get`], but may leave a large value at its owners.
    fn head(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<HeadOutcome, RequestError>> {
        let read = self.get(request);
        Box::pin(async { Ok(HeadOutcome { read: read.await?, omitted_bytes: None }) })
    }
    /// Reads one key as soon as it has a new version, or when the wait ends.
    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>>;
    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>>;
    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>>;
    /// Runs read-only commands in order, for as long as the local replica satisfies the consistency
    /// level, the key is in memory, and the callback returns true. The caller passes the remaining
    /// commands to [`Self::keys`].
    fn read_cached(
        &self,
        bucket: &Bytes,
        commands: &mut dyn Iterator<Item = &(Bytes, KeyCommand)>,
        on_result: &mut dyn FnMut(OpResult) -> bool,
    );
    fn keys<'a>(
        &'a self,
        request: KeysRequest,
        on_result: ResultCallback<'a>,
    ) -> LocalBoxFuture<'a, ()>;
    /// Joins the waiters of some keys. Must be called inside a `LocalSet`.
    fn blocking_pop(&self, request: PopRequest) -> Result<PendingPop, RequestError>;
    /// Renames or copies a key.
    fn transfer(
        &self,
        request: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>>;
    /// Returns a result for each step.
    fn run_linked(
        &self,
        request: LinkedRequest,
    ) -> LocalBoxFuture<'_, Result<Vec<LinkedResult>, TransferError>>;
    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>>;
    /// Returns the key and byte counts of buckets, from the members that respond by the deadline.
    fn usage(
        &self,
        selection: UsageQuery,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<ClusterUsage, RequestError>>;
    /// Makes all members adopt the cluster document of `epoch`, and returns those that did not
    /// confirm it. Returns `None` if these unconfirmed members could acknowledge a write to the
    /// bucket by themselves, or if the document cannot record a clear of the bucket.
    fn fence<'a>(
        &'a self,
        bucket: &'a [u8],
        epoch: u64,
        deadline: Instant,
    ) -> LocalBoxFuture<'a, Option<Vec<NodeId>>>;
    /// Waits for the bucket's blocking pops that are under way. Returns whether they ended within
    /// `timeout`, and no items have gone back after `since`. A member is ignored if it does not
    /// respond within a quarter of that time.
    fn await_pops<'a>(
        &'a self,
        bucket: &'a Bytes,
        since: Instant,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, bool>;
    /// Sends a script request to the other live members. Returns the first script source found.
    fn broadcast_script_request(
        &self,
        request: ScriptRequest,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>>;
    /// Sends an order for Redis connections to the other live members, and returns their replies.
    fn order_clients(&self, _order: Bytes) -> LocalBoxFuture<'_, Vec<Bytes>> {
        Box::pin(async { Vec::new() })
    }
    /// Returns the state of a hash range, or `None` if too few owners agree on it in time.
    fn subtree_state(
        &self,
        subtree: Subtree,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<SubtreeState>>;
}
