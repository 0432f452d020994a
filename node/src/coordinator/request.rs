//! What a client may ask of the coordinator, and what it can answer: plain data and one trait.
//!
//! Each protocol parses bytes into these structs and writes the outcomes back; it decides nothing about
//! replicas. The coordinator decides everything and knows no protocol.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Node;
use kvasir_core::quorum::{Level, Tally};
pub use kvasir_core::ring::Durability;
use kvasir_core::usage::{ClusterUsage, Selection};
use kvasir_core::version::{Life, Script, Shape, SiblingSet, Step, Told, View, shape};
use tokio::time::Instant;

use super::conditions::{Conditions, Tags};
use super::error::RequestError;
use super::transfer_request::{TransferError, TransferOutcome, TransferRequest};
use crate::peer::ScriptRequest;
use crate::time_slice;

/// Most keys of a page.
pub const PAGE_KEYS_MAX: usize = 10_000;

/// Who asks. Clients cannot say who they are yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Caller {
    /// Nobody who is known.
    #[default]
    Nobody,
}

/// Read the siblings of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// Replicas that must answer; the bucket's setting where absent.
    pub r: Option<Level>,
    /// Whether stand-ins may answer for owners that are down; the bucket's setting where absent.
    pub sloppy: Option<bool>,
    /// When the client stops waiting.
    pub deadline: Instant,
}

/// Read one key when it holds something that the client has not seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchRequest {
    /// Each read has as much time as this has at the beginning.
    pub get: GetRequest,
    /// The causal token of what the client has seen, still encoded.
    pub token: Option<String>,
    /// The ETags that it has seen.
    pub etags: Option<Tags>,
    pub wait: Duration,
}

/// Store one value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// The value, at most the configured limit.
    pub value: Bytes,
    /// The value's content type as the client named it, if it did.
    pub content_type: Option<String>,
    /// The causal token of the client's last read or write, still encoded; absent = a blind write.
    pub token: Option<String>,
    /// Acknowledgements wanted; the bucket's setting where absent.
    pub w: Option<Level>,
    /// How long the value lives; the bucket's setting where absent.
    pub life: Option<Life>,
    /// Whether stand-ins count; the bucket's setting where absent.
    pub sloppy: Option<bool>,
    /// What an acknowledgement promises; the bucket's setting where absent.
    pub durability: Option<Durability>,
    /// Whether [`PutOutcome::returned`] is wanted.
    pub return_set: bool,
    /// The same write was sent before and may be stored (`coordinator/retried_put.rs`).
    pub repeats: bool,
    /// If there are any, the write is atomic.
    pub conditions: Conditions,
    /// When the client stops waiting.
    pub deadline: Instant,
}

/// Delete one key: what the token covers, or what a quorum read sees where there is no token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// The causal token of the client's last read or write, still encoded.
    pub token: Option<String>,
    /// Acknowledgements wanted; the bucket's setting where absent.
    pub w: Option<Level>,
    /// Whether stand-ins count; the bucket's setting where absent.
    pub sloppy: Option<bool>,
    /// What an acknowledgement promises; the bucket's setting where absent.
    pub durability: Option<Durability>,
    /// If there are any, the delete is atomic.
    pub conditions: Conditions,
    /// When the client stops waiting.
    pub deadline: Instant,
}

/// Run steps on one key of a bucket of the `redis` mode: on what a quorum holds, and as one write. All levels are
/// those of the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// What to do, in order.
    pub steps: Few<Step>,
    /// When the client stops waiting.
    pub deadline: Instant,
}

/// A list that mostly has one item, and then takes no memory of its own.
pub type Few<T> = smallvec::SmallVec<[T; 1]>;

/// Run steps on several keys of a bucket of the `redis` mode, each for itself: one may fail while others are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeysRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// Keys of 1 to 4,096 bytes, each with what to do, in order. Entries of the same key run concurrently.
    pub keys: Vec<(Bytes, Few<Step>)>,
    /// When the client stops waiting.
    pub deadline: Instant,
}

/// Called once for each key of a [`KeysRequest`] as soon as it is done, with its number and what became of it.
pub type Tell<'a> = &'a dyn Fn(usize, Result<Few<Told>, RequestError>);

/// How siblings of the bucket are shown: the bucket's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Showing {
    /// All live siblings; the client resolves them.
    Siblings,
    /// The one with the highest (stamp, dot), judged after it was chosen.
    LastWriteWins,
}

/// How many replicas of each kind took part in a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Responders {
    /// With none, the read says nothing about what was written before the owners became unreachable.
    pub owners: u32,
    /// Fallback replicas that were counted in the place of owners.
    pub fallbacks: u32,
}

impl Responders {
    /// One owner alone.
    pub(super) const OWNER: Self = Self { owners: 1, fallbacks: 0 };
    /// One fallback replica alone.
    pub(super) const FALLBACK: Self = Self { owners: 0, fallbacks: 1 };

    pub(super) fn of(tally: &Tally) -> Self {
        let (owners, fallbacks) = (tally.owner_acks().count(), tally.stand_in_acks().count());
        Self { owners: owners as u32, fallbacks: fallbacks as u32 }
    }
}

/// Past either, a set takes long enough to process that other clients would notice.
const LARGE_SIBLINGS: usize = 256;
const LARGE_BYTES: usize = 256 << 10;

/// What a read found, merged over the replicas that answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetOutcome {
    /// The merged set; empty where nothing was ever written.
    pub set: SiblingSet,
    /// How to show it.
    pub showing: Showing,
    /// The token that covers exactly this set; absent where nothing was ever written.
    pub token: Option<String>,
    /// Replicas that hold the merged set, those just repaired not counted.
    pub agreed: u32,
    /// Whose responses were merged.
    pub responders: Responders,
    /// Replicas of the key by the cluster document (N).
    pub replicas: u32,
    /// The coordinator's wall clock in Unix milliseconds, by which expiry is judged.
    pub now_ms: u64,
}

impl GetOutcome {
    /// What the bucket's mode shows of the set.
    pub fn view(&self) -> View<'_> {
        match self.showing {
            Showing::Siblings => self.set.view(self.now_ms),
            Showing::LastWriteWins => self.set.latest_view(self.now_ms),
        }
    }

    /// Runs work that grows with the set. On a large one, it takes turns with the worker's other clients.
    pub async fn process<T>(&self, deadline: Instant, work: impl FnOnce(&Self) -> T) -> T {
        let siblings = self.set.siblings();
        let bytes = || siblings.values().filter_map(|one| one.payload.value()).map(Bytes::len);
        match siblings.len() > LARGE_SIBLINGS || bytes().sum::<usize>() > LARGE_BYTES {
            true => Box::pin(time_slice::in_turn(deadline, || work(self))).await,
            false => work(self),
        }
    }
}

/// How a watch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchOutcome {
    /// The key holds something that the client has not seen.
    Changed(GetOutcome),
    /// No change was found. Who took part in the last read says how much that means.
    Unchanged { responders: Responders, replicas: u32 },
}

/// Who acknowledged a write, and what that promises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acks {
    /// Owners that were counted.
    pub owners: Vec<NodeId>,
    /// Stand-ins that were counted.
    pub standins: Vec<NodeId>,
    /// The durability that every counted copy obeyed.
    pub durability: Durability,
}

impl Acks {
    pub(super) const NONE: Self =
        Self { owners: Vec::new(), standins: Vec::new(), durability: Durability::Group };

    /// How many nodes they are.
    pub fn count(&self) -> u32 {
        (self.owners.len() + self.standins.len()) as u32
    }

    /// For the result that a put returns. Both owners of a moving replica count as one of N.
    pub(super) fn responders(&self, replicas: u32) -> Responders {
        let owners = replicas.min(self.owners.len() as u32);
        Responders { owners, fallbacks: self.standins.len() as u32 }
    }
}

/// A put that reached its level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutcome {
    /// The client's context plus the new dot.
    pub token: String,
    /// Who acknowledged.
    pub acks: Acks,
    /// The coordinator's set after the write, if [`PutRequest::return_set`]. Its token covers all
    /// of it, because the client is about to see all of it.
    pub returned: Option<GetOutcome>,
    /// What a read showed directly after the write, if that was atomic.
    pub etag: Option<String>,
}

/// A delete that reached its level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOutcome {
    /// What was superseded plus the tombstone's dot.
    pub token: String,
    /// Who acknowledged.
    pub acks: Acks,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyRequest {
    /// A read.
    Get(GetRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
    /// Steps on the key.
    Update(UpdateRequest),
}

/// What became of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyOutcome {
    /// A read.
    Get(GetOutcome),
    Put(PutOutcome),
    Delete(DeleteOutcome),
    /// Steps on the key: what each of them found and did.
    Update(Few<Told>),
}

impl KeyRequest {
    /// The bucket and the key.
    pub fn place(&self) -> (&Bytes, &Bytes) {
        match self {
            Self::Get(GetRequest { bucket, key, .. })
            | Self::Put(PutRequest { bucket, key, .. })
            | Self::Delete(DeleteRequest { bucket, key, .. })
            | Self::Update(UpdateRequest { bucket, key, .. }) => (bucket, key),
        }
    }

    /// The level that was asked for, if any was.
    pub fn level(&self) -> Option<Level> {
        match self {
            Self::Get(request) => request.r,
            Self::Put(PutRequest { w, .. }) | Self::Delete(DeleteRequest { w, .. }) => *w,
            Self::Update(_) => None,
        }
    }

    /// Whether stand-ins count, if it was said.
    pub fn sloppy(&self) -> Option<bool> {
        match self {
            Self::Get(GetRequest { sloppy, .. })
            | Self::Put(PutRequest { sloppy, .. })
            | Self::Delete(DeleteRequest { sloppy, .. }) => *sloppy,
            Self::Update(_) => None,
        }
    }

    /// When the client stops waiting.
    pub fn deadline(&self) -> Instant {
        match self {
            Self::Get(GetRequest { deadline, .. })
            | Self::Put(PutRequest { deadline, .. })
            | Self::Delete(DeleteRequest { deadline, .. })
            | Self::Update(UpdateRequest { deadline, .. }) => *deadline,
        }
    }

    /// Whether it changes something.
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::Get(_))
    }
}

/// List the keys of a bucket, or of all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// Who asks.
    pub caller: Caller,
    /// The bucket, 1 to 255 bytes; empty for all of them.
    pub bucket: Bytes,
    /// The part of the ring that is listed; the whole ring is the one without depth.
    pub part: Node,
    /// What the keys begin with, at most 4,096 bytes; may be empty.
    pub prefix: Bytes,
    /// Where to go on: the cursor of the page before. Absent = at the beginning.
    pub cursor: Option<String>,
    /// Without a cursor: begin at the keys of this hash.
    pub from_hash: u64,
    /// Most keys of the page, 1 to [`PAGE_KEYS_MAX`].
    pub limit: usize,
    /// Whether [`ListedKey::set`] is wanted.
    pub values: bool,
    /// Replicas that must answer in each partition; the bucket's setting where absent.
    pub r: Option<Level>,
    /// Whether stand-ins may answer for owners that are down; the bucket's setting where absent.
    pub sloppy: Option<bool>,
    /// After how long the page ends if it has come further, where that is to be sooner than the deadline implies.
    pub page_time: Option<Duration>,
    /// When the client stops waiting. The page ends after half of the time if it has come further by then.
    pub deadline: Instant,
}

impl ListRequest {
    /// For the keys of a bucket from a hash on, under the bucket's settings.
    pub fn keys(bucket: Bytes, from_hash: u64, limit: usize, deadline: Instant) -> Self {
        Self {
            caller: Caller::Nobody,
            bucket,
            part: Node::RING,
            prefix: Bytes::new(),
            cursor: None,
            from_hash,
            limit: limit.clamp(1, PAGE_KEYS_MAX),
            values: false,
            r: None,
            sloppy: None,
            page_time: None,
            deadline,
        }
    }
}

/// A key that is there: at least one live value is shown under it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedKey {
    pub bucket: Bytes,
    pub key: Bytes,
    /// How to show it.
    pub showing: Showing,
    /// What is stored under it, without its values.
    pub shape: Shape,
    /// What is stored under it, where values were asked for.
    pub set: Option<SiblingSet>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ListPage {
    /// Keys in the order of their hashes. There may be fewer than asked for, or none, and more behind them.
    pub keys: Vec<ListedKey>,
    /// Whether the list has several buckets.
    pub names_buckets: bool,
    /// The cursor of the next page; none at the end of the list.
    pub next: Option<String>,
    /// The hash of the next key, or of a place before it; none at the end of the list.
    pub next_hash: Option<u64>,
    /// How much of the list's part of the ring lies before the next page: 0 to 1.
    pub progress: f64,
    /// The fewest replicas that held the same of a key of this page, or answered where there is none.
    pub agreed: u32,
    /// Replicas of a key by the cluster document (N).
    pub replicas: u32,
    /// Most stand-ins that answered in the place of owners, in any partition.
    pub standins: u32,
    /// The fewest owners that responded, in any partition. See [`Self::lacks_owners`].
    pub owners: u32,
    /// The coordinator's wall clock in Unix milliseconds, by which expiry was judged.
    pub now_ms: u64,
}

/// What the owners of a part of the ring say of its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartState {
    /// Changes whenever a key of any bucket does.
    pub etag: String,
    /// The fewest owners that responded, in any partition: at least a majority.
    pub owners: u32,
    /// Replicas of a key by the cluster document (N).
    pub replicas: u32,
}

impl ListPage {
    /// Whether only fallback replicas responded for some partition, so that its keys are missing.
    pub fn lacks_owners(&self) -> bool {
        self.owners == 0
    }
}

impl Showing {
    /// What is shown of a set at a time.
    pub fn view(self, shape: &Shape, now_ms: u64) -> View<'_> {
        match self {
            Self::Siblings => shape.view(now_ms),
            Self::LastWriteWins => shape.latest_view(now_ms),
        }
    }
}

impl ListedKey {
    /// Live values that are shown, equal ones as one, and their bytes.
    pub fn counts(&self, now_ms: u64) -> (usize, u64) {
        let groups = self.showing.view(&self.shape, now_ms).groups;
        (groups.len(), groups.iter().map(shape::value_bytes).sum())
    }
}

/// Runs the Lua scripts of atomic operations.
pub trait Interpreter {
    /// Runs a script on `key` at a fixed time; `take` takes the steps of its commands. Returns the encoded reply.
    ///
    /// # Errors
    /// The reply of a script that was aborted, whose steps must be undone.
    fn run(
        &self,
        script: &Script,
        key: &[u8],
        now_ms: u64,
        take: &mut dyn FnMut(&Step) -> Told,
    ) -> Result<Bytes, Bytes>;
}

/// The life of one client request, as the client rooms see it. Every future ends by the deadline
/// of its request; dropping it (the client went away) leaves a write unknown, never half merged.
pub trait Coordinator {
    /// Reads one key.
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>>;
    /// Reads one key as soon as it holds something new, or until the wait ends.
    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>> {
        Box::pin(async { self.get(request.get).await.map(WatchOutcome::Changed) })
    }
    /// Writes one key.
    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>>;
    /// Deletes one key.
    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>>;
    /// Runs read-only steps in order, for as long as the local replica satisfies the consistency level, the key is in memory, and
    /// `tell` returns true. The rest is for [`Self::keys`].
    fn read_cached(
        &self,
        _bucket: &Bytes,
        _steps: &mut dyn Iterator<Item = &(Bytes, Step)>,

        _tell: &mut dyn FnMut(Told) -> bool,
    ) {
    }
    /// Runs steps on several keys.
    fn keys<'a>(&'a self, request: KeysRequest, tell: Tell<'a>) -> LocalBoxFuture<'a, ()>;
    /// Renames or copies a key.
    fn transfer(
        &self,
        request: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>>;
    /// Lists a page of keys.
    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>>;
    /// Keys and bytes of buckets, from the counters of the members that respond by the deadline.
    fn usage(
        &self,
        _selection: Selection,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<ClusterUsage, RequestError>> {
        Box::pin(async { Ok(ClusterUsage::default()) })
    }
    /// Has all members adopt the cluster document of an epoch, and returns those that did not confirm it. None if these could
    /// acknowledge a write of the bucket by themselves, or if no clear of it can be recorded in the document.
    fn fence<'a>(
        &'a self,
        _bucket: &'a [u8],
        _epoch: u64,
        _deadline: Instant,
    ) -> LocalBoxFuture<'a, Option<Vec<NodeId>>> {
        Box::pin(async { None })
    }
    /// Sends a request about scripts to the other members that are up. Returns the first source that one of them has.
    fn ask_peers(
        &self,
        _request: ScriptRequest,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }
    /// The state of a part of the ring; none where too few owners say the same of it, or cannot say it quickly.
    fn state(&self, part: Node, deadline: Instant) -> LocalBoxFuture<'_, Option<PartState>>;
}
