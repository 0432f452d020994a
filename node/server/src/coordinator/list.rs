//! Lists one page of keys from a bucket, or from all buckets, in hash order.
//!
//! A list walks the ring partition by partition. For each, it queries as many owners as the
//! consistency level needs, and merges their chunks up to the position that all of them reached
//! (`kvasir_core::list`). A failed owner is replaced by another, or by a fallback node, which fails
//! the partition unless the request itself is sloppy. After half a second without a response, all
//! other owners are queried. Owners of neighbouring partitions are chosen in the same order, so
//! that few nodes are queried. Each *round* scans one partition, or several if they are sparse.
//!
//! If values are requested, one owner sends full records and the others send *shapes* (records
//! without values). A key whose full record is stale gets an ordinary read. So does a large
//! collection on which the owners differ. Nothing else is repaired, which keeps the cost per key low.
//!
//! Invariants: up to its end, a page contains each key that the queried owners hold exactly once.
//! No state is kept between pages, since the cursor holds the position. Memory is bounded by a page
//! (10,000 keys or 4 MiB of values) and eight chunks per queried replica. A chunk ends after 256
//! KiB, 16,384 entries or half of the remaining time (`replica/scan.rs`). Larger records need a
//! reservation (`list/memory.rs`). A listener serves 16 lists at a time.

mod memory;
pub(super) mod mode_check;
mod resolve;
pub(super) mod scan;
pub(super) mod state;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use kvasir_core::list::{CursorCodec, CursorError, ListPosition, MergedKey};
use kvasir_core::merkle::Subtree;
use kvasir_core::ring::{Document, Mode, Partition};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::request::error::RequestError;
use super::request::{ConflictMode, ListPage, ListRequest, ListedKey, Responders};
use super::worker::Worker;
use super::worker::plan::Plan;
use crate::replica::ClusterView;
use memory::PageMemory;
use resolve::ResolvedRow;
use scan::{CHUNK_BYTES, ScanChunk, Scanner};

/// Bytes of values after which a page ends.
const PAGE_BYTES: usize = 4 << 20;
/// Bytes of names and metadata after which a page ends. A hash has metadata for each field.
const METADATA_BYTES: usize = 8 << 20;
/// Approximate memory use of a sibling, a counter or one actor of a causal context.
const ENTRY_BYTES: usize = 128;
/// The most sparse partitions that are scanned concurrently.
const MAX_LOOKAHEAD: usize = 8;
/// The same for [`ListRequest::is_sparse`]: a quarter of the requests that a connection admits.
const SPARSE_LOOKAHEAD: usize = 256;
/// How long a list runs before it yields to other clients.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// The most concurrent reads of keys whose scanned values were stale.
const MAX_CONCURRENT_READS: usize = 16;

/// Lists one page. If a partition fails after the list has advanced, returns the keys so far.
pub async fn list(worker: &Worker, request: &ListRequest) -> Result<ListPage, RequestError> {
    let view = worker.views.load();
    let from = start_position(&view, request)?;
    let memory = &PageMemory::new(&worker.serial.memory.pages);
    let mut builder = PageBuilder::new(worker, request, (&view, memory), from)?;
    let half = request.deadline.saturating_duration_since(Instant::now()) / 2;
    let page_deadline = Instant::now() + request.page_time.map_or(half, |time| time.min(half));
    let mut slice_started = Instant::now();
    while let Some(position) = builder.position.clone() {
        // Yield explicitly, because a round that is served from local memory never does.
        if slice_started.elapsed() >= TIME_SLICE {
            tokio::task::yield_now().await;
            slice_started = Instant::now();
        }
        if builder.is_full() || (builder.has_advanced && Instant::now() >= page_deadline) {
            break;
        }
        if let Err(error) = builder.scan_round(&position).await {
            if builder.keys.is_empty() && Box::pin(memory.wait(request.deadline)).await? {
                builder.lookahead = 1;
                continue;
            }
            // Returns the keys found so far. The request for the next page gets the error.
            if builder.has_advanced {
                break;
            }
            return Err(error);
        }
    }
    Ok(builder.finish(&view))
}

fn cursor_codec<'a>(view: &'a ClusterView, request: &'a ListRequest) -> Option<CursorCodec<'a>> {
    let formed = view.formed.as_ref()?;
    Some(CursorCodec {
        key: &formed.token_key,
        cluster: formed.ring.document().cluster_id,
        bucket: &request.bucket,
        prefix: &request.prefix,
    })
}

fn start_position(view: &ClusterView, request: &ListRequest) -> Result<ListPosition, RequestError> {
    let (first, last) = request.subtree.range();
    let Some(text) = &request.cursor else {
        return Ok(ListPosition::at_hash(request.from_hash.max(first)));
    };
    let codec = cursor_codec(view, request).ok_or(RequestError::NotFormed)?;
    let position = codec.decode(text);
    let position = position.and_then(|position| match (first..=last).contains(&position.hash) {
        true => Ok(position),
        false => Err(CursorError::OtherList),
    });
    position.map_err(|e| RequestError::BadCursor { reason: e.to_string() })
}

struct PageBuilder<'a> {
    worker: &'a Worker,
    request: &'a ListRequest,
    scanner: Scanner<'a>,
    /// Where the next round begins. `None` at the end of the ring.
    position: Option<ListPosition>,
    /// Whether the position has moved past the start of the page.
    has_advanced: bool,
    /// How many partitions the next round scans.
    lookahead: usize,
    keys: Vec<ListedKey>,
    bytes: usize,
    metadata_bytes: usize,
    agreed: u32,
    replicas: u32,
    fallbacks: u32,
    owners: u32,
    now_ms: u64,
}

impl<'a> PageBuilder<'a> {
    fn new(
        worker: &'a Worker,
        request: &'a ListRequest,
        (view, memory): (&ClusterView, &'a PageMemory<'a>),
        from: ListPosition,
    ) -> Result<Self, RequestError> {
        let formed = view.formed.as_ref().ok_or(RequestError::NotFormed)?;
        let document = formed.ring.document();
        let settings = document.settings(&request.bucket).effective();
        let replicas = *document.replica_range().start();
        let level = request.r.unwrap_or(settings.r);
        let sloppy = request.sloppy.unwrap_or(settings.sloppy);
        Ok(Self {
            worker,
            request,
            scanner: Scanner { worker, request, level, sloppy, chunk_bytes: CHUNK_BYTES, memory },
            position: Some(from),
            has_advanced: false,
            lookahead: if request.is_sparse { SPARSE_LOOKAHEAD } else { 1 },
            keys: Vec::new(),
            bytes: 0,
            metadata_bytes: 0,
            agreed: replicas,
            replicas,
            fallbacks: 0,
            owners: replicas,
            now_ms: worker.replica.now_ms(),
        })
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= self.request.limit
            || self.bytes >= PAGE_BYTES
            || self.metadata_bytes >= METADATA_BYTES
    }

    /// Scans the next partitions concurrently, and adds their keys in ring order.
    async fn scan_round(&mut self, position: &ListPosition) -> Result<(), RequestError> {
        let rows = self.request.limit - self.keys.len();
        let partitions: Vec<_> =
            (0..self.lookahead).map_while(|number| self.partition(position, number)).collect();
        // A wider round has smaller chunks, and so needs no more memory.
        let chunk_bytes = CHUNK_BYTES / partitions.len().div_ceil(MAX_LOOKAHEAD).max(1) as u32;
        let scanner = Scanner { chunk_bytes, ..self.scanner };
        let chunks = partitions.into_iter().map(|(plan, from)| async move {
            let chunk = scanner.scan_chunk(plan?, &from, rows).await;
            chunk.map(|(plan, found)| (from, plan, found))
        });
        let chunks = join_all(chunks).await;
        let mut sparse = true;
        for chunk in chunks {
            let (from, plan, found) = chunk?;
            // The ring may have been repartitioned since the round began.
            if self.position.as_ref() != Some(&from) {
                break;
            }
            found.responders.confirm_absence(self.request.sloppy, plan.replicas())?;
            sparse &= found.next.is_none() && found.keys.len() * 4 <= rows;
            let (unfinished, listed) = (found.next.is_some(), self.keys.len());
            // After an error, the next page begins with this chunk.
            self.add_chunk(&plan, found).await.inspect_err(|_| self.keys.truncate(listed))?;
            if unfinished || self.is_full() {
                break;
            }
        }
        let widest = self.lookahead.max(MAX_LOOKAHEAD);
        self.lookahead = if sparse { (self.lookahead * 2).min(widest) } else { 1 };
        Ok(())
    }

    /// Returns the plan and start position of the partition `offset` partitions after `position`.
    fn partition(
        &self,
        position: &ListPosition,
        offset: usize,
    ) -> Option<(Result<Plan, RequestError>, ListPosition)> {
        let view = self.worker.views.load();
        let bits = view.formed.as_ref().map_or(0, |f| f.ring.document().partition_bits);
        let first = Partition::from_hash(position.hash, bits);
        let index = first.index.checked_add(offset as u32)?;
        let partition = Partition { index, ..first };
        if !partition.is_valid() || partition.range().0 > self.request.subtree.range().1 {
            return None;
        }
        let from =
            if offset == 0 { position.clone() } else { ListPosition::at_hash(partition.range().0) };
        Some((self.worker.plan_partition(view, &self.request.bucket, partition), from))
    }

    /// Adds the visible keys until the page is full, and records where to continue.
    async fn add_chunk(&mut self, plan: &Rc<Plan>, found: ScanChunk) -> Result<(), RequestError> {
        let ScanChunk { keys, next, mut sets, responded, responders } = found;
        self.count_responders(responders);
        self.agreed = self.agreed.min(responded);
        let (now_ms, end) = (self.now_ms, self.request.subtree.range().1);
        let document = plan.formed.ring.document();
        let visible = |key: MergedKey| {
            let (bucket, name, _) =
                plan.resolve_list_name(&key.position.key).filter(|_| key.position.hash <= end)?;
            let conflict_mode = conflict_mode(document, &bucket);
            let is_visible = !conflict_mode.view(&key.shape, now_ms).groups.is_empty();
            (is_visible || key.needs_read).then_some((key, (bucket, name, conflict_mode)))
        };
        let scanner = self.scanner;
        let filled = keys.into_iter().filter_map(visible).map(|(key, named)| {
            let sent_sets = sets.remove(&key.position).unwrap_or_default();
            async move { scanner.resolve(key, sent_sets, now_ms).await.map(|row| (row, named)) }
        });
        let mut filled = stream::iter(filled).buffered(MAX_CONCURRENT_READS);
        let mut position =
            next.or_else(|| ListPosition::after_hash(plan.route.partition.range().1));
        while let Some(key) = filled.next().await {
            let (ResolvedRow { key, set, responders }, named) = key?;
            if self.is_full() {
                position = Some(key.position);
                break;
            }
            self.agreed = self.agreed.min(key.agreeing_replicas);
            if let Some(responders) = responders {
                self.count_responders(responders);
            }
            self.add(key, named, set);
        }
        self.has_advanced = true;
        self.position = position.filter(|position| position.hash <= end);
        Ok(())
    }

    fn count_responders(&mut self, responders: Responders) {
        self.fallbacks = self.fallbacks.max(responders.fallbacks);
        self.owners = self.owners.min(responders.owners);
    }

    fn add(
        &mut self,
        found: MergedKey,
        (bucket, key, conflict_mode): (Bytes, Bytes, ConflictMode),
        set: Option<SiblingSet>,
    ) {
        let listed = ListedKey { bucket, key, conflict_mode, shape: found.shape, set };
        let (count, bytes) = listed.counts(self.now_ms);
        // The key may have been deleted since it was scanned.
        if count > 0 {
            self.bytes += if self.request.values { bytes as usize } else { 0 };
            self.metadata_bytes += metadata_bytes(&listed);
            self.keys.push(listed);
        }
    }

    fn finish(self, view: &ClusterView) -> ListPage {
        let codec = cursor_codec(view, self.request);
        let next =
            self.position.as_ref().zip(codec).map(|(position, codec)| codec.encode(position));
        ListPage {
            progress: self
                .position
                .as_ref()
                .map_or(1.0, |position| progress_fraction(self.request.subtree, position)),
            keys: self.keys,
            has_multiple_buckets: self.request.bucket.is_empty(),
            next,
            next_hash: self.position.as_ref().map(|position| position.hash),
            agreed: self.agreed,
            replicas: self.replicas,
            fallbacks: self.fallbacks,
            owners: self.owners,
            now_ms: self.now_ms,
            memory: self.scanner.memory.take(),
        }
    }
}

/// Estimates the memory that a key adds to a page, excluding its values.
fn metadata_bytes(listed: &ListedKey) -> usize {
    let set = listed.set.as_ref().unwrap_or(listed.shape.as_set());
    let rows = set.context().vector().len() + set.context().runs().len();
    let fields =
        set.increments().runs().map(|run| run.counter.field.as_ref().map_or(0, Bytes::len));
    let counters: usize = fields.map(|name| name + ENTRY_BYTES).sum();
    listed.bucket.len() + listed.key.len() + counters + (rows + set.siblings().len()) * ENTRY_BYTES
}

/// Returns the fraction of the subtree's hash range that lies before `position`, from 0 to 1.
fn progress_fraction(subtree: Subtree, position: &ListPosition) -> f64 {
    let (first, last) = subtree.range();
    (position.hash - first) as f64 / ((last - first) as f64 + 1.0)
}

fn conflict_mode(document: &Document, bucket: &[u8]) -> ConflictMode {
    match document.settings(bucket).mode {
        Mode::Siblings => ConflictMode::Siblings,
        Mode::LastWriteWins | Mode::Redis | Mode::Serial => ConflictMode::LastWriteWins,
    }
}
