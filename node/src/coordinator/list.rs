//! A page of a list: the keys of a bucket, or of all, from a place on, in the order of their hashes.
//!
//! The list runs along the ring, partition by partition. In each, as many owners are asked as the level
//! needs, for what they hold from the place on; their pages are merged up to where all of them looked
//! (`kvasir_core::list`). An owner that fails or is slow is replaced by another, an owner that is down by
//! a stand-in where the request is sloppy. Owners of neighbouring partitions are chosen in one order, so
//! that few nodes are asked. Where partitions hold little of the bucket, several are looked at at once.
//!
//! With values, one owner sends its sets and the others shapes; a key of which the first lacks something
//! is read like any other. Without values nothing is repaired: a list costs little per key.
//!
//! Invariants: a page holds every key up to its end that the owners asked hold, each once, and what is
//! kept in memory for it is bounded by its own bounds, whatever the bucket holds. Nothing is remembered
//! between two pages: the cursor says where to go on.
//!
//! A replica's piece ends after 256 KiB of rows, after 16,384 entries or after half of the time that is left, and
//! says how far it came (`replica/scan.rs`). After half a second of silence all other owners are asked. If a round
//! fails, the page ends before it, provided that it has come further than its beginning; the next page is then the
//! error. One list holds in memory a page (10,000 keys or 4 MiB of values) and at most eight pieces for each replica
//! asked. A listener works on 16 lists at a time.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use kvasir_core::list::{Cursor, CursorError, Listed, Place};
use kvasir_core::merkle::Node;
use kvasir_core::ring::{Document, Mode, Partition};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::error::RequestError;
use super::plan::Plan;
use super::request::{ListPage, ListRequest, ListedKey, Responders, Showing};
use super::scan::{Found, Scanner};
use super::worker::Worker;
use crate::replica::View;

/// Bytes of values after which a page ends.
const PAGE_BYTES: usize = 4 << 20;
/// Bytes of names and metadata after which a page ends. A hash has metadata for each field.
const METADATA_BYTES: usize = 8 << 20;
/// What a sibling, a counter or a row of a context takes in memory, about.
const ENTRY_BYTES: usize = 128;
/// Partitions that are looked at at once where they hold little.
const AHEAD_MAX: usize = 8;
/// How long a page is worked on before other clients get their turn.
const TURN: Duration = Duration::from_millis(2);
/// Keys whose values are read one by one at once, where what the owners sent lacks something.
const READS: usize = 16;

/// Lists a page of a bucket.
///
/// # Errors
/// See [`RequestError`]; nothing was changed. What was found before a later partition failed is a page
/// of its own.
pub async fn list(worker: &Worker, request: &ListRequest) -> Result<ListPage, RequestError> {
    let view = worker.views.load();
    let from = start(&view, request)?;
    let mut gathering = Gathering::new(worker, request, &view, from)?;
    let half = request.deadline.saturating_duration_since(Instant::now()) / 2;
    let enough = Instant::now() + request.page_time.map_or(half, |time| time.min(half));
    let mut turn_began = Instant::now();
    while let Some(at) = gathering.at.clone() {
        // A round that finds everything in this node's memory never waits.
        if turn_began.elapsed() >= TURN {
            tokio::task::yield_now().await;
            turn_began = Instant::now();
        }
        if gathering.is_full() || (gathering.moved && Instant::now() >= enough) {
            break;
        }
        if let Err(error) = gathering.round(&at).await {
            // What was found is a page; whoever asks for the next one meets the failure.
            if gathering.moved {
                break;
            }
            return Err(error);
        }
    }
    Ok(gathering.page(&view))
}

fn cursor<'a>(view: &'a View, request: &'a ListRequest) -> Option<Cursor<'a>> {
    let formed = view.formed.as_ref()?;
    Some(Cursor {
        key: &formed.token_key,
        cluster: formed.ring.document().cluster_id,
        bucket: &request.bucket,
        prefix: &request.prefix,
    })
}

fn start(view: &View, request: &ListRequest) -> Result<Place, RequestError> {
    let (first, last) = request.part.range();
    let Some(text) = &request.cursor else {
        return Ok(Place::at_hash(request.from_hash.max(first)));
    };
    let cursor = cursor(view, request).ok_or(RequestError::NotFormed)?;
    let place = cursor.decode(text);
    let place = place.and_then(|place| match (first..=last).contains(&place.hash) {
        true => Ok(place),
        false => Err(CursorError::OtherList),
    });
    place.map_err(|e| RequestError::BadCursor { reason: e.to_string() })
}

/// A page under way.
struct Gathering<'a> {
    worker: &'a Worker,
    request: &'a ListRequest,
    scanner: Scanner<'a>,
    /// Where the next round begins; none at the end of the ring.
    at: Option<Place>,
    /// Whether it is further than where the page began.
    moved: bool,
    /// Partitions that the next round looks at.
    ahead: usize,
    keys: Vec<ListedKey>,
    bytes: usize,
    metadata_bytes: usize,
    agreed: u32,
    replicas: u32,
    standins: u32,
    owners: u32,
    now_ms: u64,
}

impl<'a> Gathering<'a> {
    fn new(
        worker: &'a Worker,
        request: &'a ListRequest,
        view: &View,
        from: Place,
    ) -> Result<Self, RequestError> {
        let formed = view.formed.as_ref().ok_or(RequestError::NotFormed)?;
        let document = formed.ring.document();
        let settings = document.settings(&request.bucket);
        let replicas = document.replication.values().sum();
        let level = request.r.unwrap_or(settings.r);
        let sloppy = request.sloppy.unwrap_or(settings.sloppy);
        Ok(Self {
            worker,
            request,
            scanner: Scanner { worker, request, level, sloppy },
            at: Some(from),
            moved: false,
            ahead: 1,
            keys: Vec::new(),
            bytes: 0,
            metadata_bytes: 0,
            agreed: replicas,
            replicas,
            standins: 0,
            owners: replicas,
            now_ms: worker.replica.now_ms(),
        })
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= self.request.limit
            || self.bytes >= PAGE_BYTES
            || self.metadata_bytes >= METADATA_BYTES
    }

    /// Looks at the next partitions, and takes what they hold in their order.
    async fn round(&mut self, at: &Place) -> Result<(), RequestError> {
        let (rows, scanner) = (self.request.limit - self.keys.len(), self.scanner);
        let partitions: Vec<_> =
            (0..self.ahead).map_while(|number| self.partition(at, number)).collect();
        let pieces = partitions.into_iter().map(|(plan, from)| async move {
            let piece = scanner.piece(plan?, &from, rows).await;
            piece.map(|(plan, found)| (from, plan, found))
        });
        let pieces = join_all(pieces).await;
        let mut sparse = true;
        for piece in pieces {
            let (from, plan, found) = piece?;
            // The ring may have been cut anew since the round began.
            if self.at.as_ref() != Some(&from) {
                break;
            }
            sparse &= found.next.is_none() && found.keys.len() * 4 <= rows;
            let unfinished = found.next.is_some();
            self.take(&plan, found).await?;
            if unfinished || self.is_full() {
                break;
            }
        }
        self.ahead = if sparse { (self.ahead * 2).min(AHEAD_MAX) } else { 1 };
        Ok(())
    }

    /// The plan of the partition `number` places behind that of `at`, and where to begin in it.
    fn partition(&self, at: &Place, number: usize) -> Option<(Result<Plan, RequestError>, Place)> {
        let view = self.worker.views.load();
        let bits = view.formed.as_ref().map_or(0, |f| f.ring.document().partition_bits);
        let first = Partition::of(at.hash, bits);
        let index = first.index.checked_add(number as u32)?;
        let partition = Partition { index, ..first };
        if !partition.is_valid() || partition.range().0 > self.request.part.range().1 {
            return None;
        }
        let from = if number == 0 { at.clone() } else { Place::at_hash(partition.range().0) };
        Some((self.worker.plan_partition(view, &self.request.bucket, partition), from))
    }

    /// Takes the keys that are there, until the page is full, and notes where to go on.
    async fn take(&mut self, plan: &Rc<Plan>, found: Found) -> Result<(), RequestError> {
        let Found { keys, next, mut sets, answered, responders } = found;
        self.count(responders);
        self.agreed = self.agreed.min(answered);
        let (now_ms, end) = (self.now_ms, self.request.part.range().1);
        let document = plan.formed.ring.document();
        let shown = |key: Listed| {
            let (bucket, name, _) = plan.named(&key.at.key).filter(|_| key.at.hash <= end)?;
            let showing = showing(document, &bucket);
            let is_there = !showing.view(&key.shape, now_ms).groups.is_empty();
            is_there.then_some((key, (bucket, name, showing)))
        };
        let (scanner, values) = (self.scanner, self.request.values);
        let filled = keys.into_iter().filter_map(shown).map(|(key, named)| {
            let own = sets.remove(&key.at).unwrap_or_default();
            async move {
                let set = if values { Some(scanner.value(&key, &own).await?) } else { None };
                Ok::<_, RequestError>((key, named, set))
            }
        });
        let mut filled = stream::iter(filled).buffered(READS);
        let mut place = next.or_else(|| Place::behind_hash(plan.route.partition.range().1));
        while let Some(key) = filled.next().await {
            let (key, named, value) = key?;
            if self.is_full() {
                place = Some(key.at);
                break;
            }
            self.agreed = self.agreed.min(key.agreed);
            let (set, reread) = value.unzip();
            if let Some(responders) = reread.flatten() {
                self.count(responders);
            }
            self.add(key, named, set);
        }
        self.moved = true;
        self.at = place.filter(|place| place.hash <= end);
        Ok(())
    }

    fn count(&mut self, responders: Responders) {
        self.standins = self.standins.max(responders.fallbacks);
        self.owners = self.owners.min(responders.owners);
    }

    fn add(
        &mut self,
        found: Listed,
        (bucket, key, showing): (Bytes, Bytes, Showing),
        set: Option<SiblingSet>,
    ) {
        let shape = set.as_ref().map_or(found.shape, SiblingSet::shape);
        let listed = ListedKey { bucket, key, showing, shape, set };
        let (count, bytes) = listed.counts(self.now_ms);
        // It may be gone since the page was seen.
        if count > 0 {
            self.bytes += if self.request.values { bytes as usize } else { 0 };
            self.metadata_bytes += metadata_bytes(&listed);
            self.keys.push(listed);
        }
    }

    fn page(self, view: &View) -> ListPage {
        let cursor = cursor(view, self.request);
        let next = self.at.as_ref().zip(cursor).map(|(place, cursor)| cursor.encode(place));
        ListPage {
            progress: self.at.as_ref().map_or(1.0, |place| share(self.request.part, place)),
            keys: self.keys,
            names_buckets: self.request.bucket.is_empty(),
            next,
            next_hash: self.at.as_ref().map(|place| place.hash),
            agreed: self.agreed,
            replicas: self.replicas,
            standins: self.standins,
            owners: self.owners,
            now_ms: self.now_ms,
        }
    }
}

/// What a key adds to a page besides the values that it shows.
fn metadata_bytes(listed: &ListedKey) -> usize {
    let set = listed.set.as_ref().unwrap_or(listed.shape.marks());
    let rows = set.context().vector().len() + set.context().runs().len();
    let fields = set.counts().runs().map(|run| run.of.field.as_ref().map_or(0, Bytes::len));
    let counters: usize = fields.map(|name| name + ENTRY_BYTES).sum();
    listed.bucket.len() + listed.key.len() + counters + (rows + set.siblings().len()) * ENTRY_BYTES
}

/// How much of a part of the ring lies before a place in it: 0 to 1.
fn share(part: Node, place: &Place) -> f64 {
    let (first, last) = part.range();
    (place.hash - first) as f64 / ((last - first) as f64 + 1.0)
}

fn showing(document: &Document, bucket: &[u8]) -> Showing {
    match document.settings(bucket).mode {
        Mode::Siblings => Showing::Siblings,
        Mode::LastWriteWins | Mode::Redis => Showing::LastWriteWins,
    }
}
