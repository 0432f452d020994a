//! One partition of a list: as many of its owners as the level needs say what they hold from a place on.
//!
//! It works like a read, with pages instead of records. If values are wanted, one replica sends them and the others shapes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::list::{Listed, Page, Place, Row, merge, name};
use kvasir_core::quorum::Level;
use kvasir_core::ring::Partition;
use kvasir_core::version::{CodecError, Shape, SiblingSet};
use tokio::time::Instant;

use super::error::RequestError;

use super::inbox::Inbox;
use super::plan::Plan;
use super::quorum::{Event, Quorum, Stop};
use super::request::{GetRequest, ListRequest, Responders};
use super::route;
use super::worker::Worker;
use crate::peer::{Refusal, Reply, Request, Scan, Scanned};
use crate::replica::{LocalError, scan};

/// Bytes of rows that one replica sends at once.
const PIECE_BYTES: u32 = 256 << 10;
/// How long the owners asked may be silent before all others are asked too.
const PATIENCE: Duration = Duration::from_millis(500);
/// How often a partition is tried: its owners may just have changed.
const TRIES: u32 = 3;
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(200);

/// How the partitions of one list are looked at.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    pub worker: &'a Worker,
    pub request: &'a ListRequest,
    pub level: Level,
    pub sloppy: bool,
}

/// What the owners of one partition hold together, from a place on.
pub(super) struct Found {
    /// Rising.
    pub keys: Vec<Listed>,
    /// Where to go on; none at the end of the partition.
    pub next: Option<Place>,
    /// The sets that some of them sent, where values were asked for.
    pub sets: BTreeMap<Place, Vec<SiblingSet>>,
    /// How many were counted.
    pub answered: u32,
    /// How many of these were owners, and how many fallback replicas.
    pub responders: Responders,
}

/// What one replica sent: its page, and the sets behind it if they were asked for.
struct Seen {
    page: Page,
    sets: Vec<(Place, SiblingSet)>,
}

impl Scanner<'_> {
    /// What a partition holds from a place on, and by which plan it was asked: a newer one where the
    /// owners changed meanwhile.
    pub async fn piece(
        self,
        plan: Plan,
        from: &Place,
        rows: usize,
    ) -> Result<(Rc<Plan>, Found), RequestError> {
        let (mut plan, mut tries) = (Rc::new(plan), 1);
        loop {
            let error = match self.gather(&plan, from, rows).await {
                Err(Stop::Failed(error @ RequestError::QuorumNotReached { .. })) => error,
                Err(Stop::Replan(epoch)) => RequestError::Moved { epoch },
                Err(Stop::Failed(error)) => return Err(error),
                Ok(found) => return Ok((plan, found)),
            };
            let again = Instant::now() + PAUSE;
            if tries >= TRIES || again >= self.request.deadline {
                return Err(error);
            }
            tries += 1;
            tokio::time::sleep_until(again).await;
            let view = self.worker.views.load();
            let formed = view.formed.as_ref().ok_or(RequestError::NotFormed)?;
            let partition = formed.ring.document().partition_of(from.hash);
            plan = Rc::new(self.worker.plan_partition(
                view.clone(),
                &self.request.bucket,
                partition,
            )?);
        }
    }

    /// Asks replicas until the level is reached; merges what they hold.
    async fn gather(self, plan: &Rc<Plan>, from: &Place, rows: usize) -> Result<Found, Stop> {
        let (worker, now) = (self.worker, Instant::now());
        let options =
            &plan.read_options(Some(self.level), Some(self.sloppy), self.request.deadline);
        let candidates = (worker.latencies.readers(plan, now), now + PATIENCE);
        let mut quorum =
            Quorum::select(&worker.views, plan, plan.read_tally(self.level)?, options, candidates);
        let inbox = Inbox::new(options.deadline);
        // The replica that was asked for the values.
        let (mut source, mut seen) = (None, Vec::new());
        while !quorum.is_reached() {
            match quorum.next(&inbox).await? {
                Event::Ask(node) | Event::AskFallback(node) => {
                    let scan = Scan {
                        bucket: self.request.bucket.clone(),
                        prefix: self.request.prefix.clone(),
                        from: from.clone(),
                        values: self.request.values && *source.get_or_insert(node) == node,
                        stand_in: plan.owner(node).is_none(),
                        rows: rows as u32,
                        bytes: PIECE_BYTES,
                    };
                    let (worker, plan, deadline) = (worker.clone(), plan.clone(), options.deadline);
                    inbox.responder().spawn(node, async move {
                        worker.scan_there(&plan, node, scan, deadline).await
                    });
                }
                Event::Response(node, page) => {
                    quorum.tally.ack(node)?;
                    seen.push(page);
                }
                Event::Failed { node, .. } => source = source.filter(|source| *source != node),
                Event::Waiting => source = None,
            }
        }
        Ok(found(seen, Responders::of(&quorum.tally)))
    }

    /// The set behind a shape: out of what owners sent, else by a read of the key, and then who responded to that.
    pub async fn value(
        self,
        key: &Listed,
        sent: &[SiblingSet],
    ) -> Result<(SiblingSet, Option<Responders>), RequestError> {
        if let Some(set) = key.shape.filled(sent) {
            return Ok((set, None));
        }
        let (bucket, name) = name::split(&self.request.bucket, &key.at.key)
            .ok_or_else(|| RequestError::mismatch(false))?;
        let request = GetRequest {
            caller: self.request.caller,
            bucket,
            key: name,
            r: Some(self.level),
            sloppy: Some(self.sloppy),
            deadline: self.request.deadline,
        };
        let read = route::get(self.worker, request).await?;
        Ok((read.set, Some(read.responders)))
    }
}

fn found(seen: Vec<Seen>, responders: Responders) -> Found {
    let answered = seen.len() as u32;
    let (mut pages, mut sets) = (Vec::new(), BTreeMap::<Place, Vec<SiblingSet>>::new());
    for one in seen {
        pages.push(one.page);
        one.sets.into_iter().for_each(|(at, set)| sets.entry(at).or_default().push(set));
    }
    let (keys, next) = merge(pages);
    Found { keys, next, sets, answered, responders }
}

impl Worker {
    /// One replica's page, checked: what cannot be a page is a failure of that replica.
    async fn scan_there(
        &self,
        plan: &Plan,
        node: NodeId,
        scan: Scan,
        deadline: Instant,
    ) -> Result<Seen, Refusal> {
        let failed = |why: String| Refusal::ReadFailed(why);
        let (from, values, partition) = (scan.from.clone(), scan.values, plan.route.partition);
        let scanned = if node == plan.view.me {
            let scanned = self.scan_here(scan, partition, deadline).await;
            // A fence does not wait for a page: it counts if no newer version came meanwhile.
            self.check(plan)?;
            scanned.map_err(|e| failed(e.to_string()))?
        } else {
            match self.call(plan, node, Request::Scan(scan), deadline).await? {
                Reply::Scanned(scanned) => scanned,
                other => return Err(failed(format!("unexpected response {}", other.name()))),
            }
        };
        let seen = read(plan, scanned, values);
        let seen = seen.map_err(|e| failed(format!("cannot decode the page: {e}")))?;
        let end = Place::behind_hash(partition.range().1);
        seen.page.check(&from, end.as_ref()).map_err(|e| failed(format!("invalid page: {e}")))?;
        Ok(seen)
    }

    /// This node's own page of a partition: of what it owns or of what it keeps for others. Takes at most
    /// half of the time that is left.
    ///
    /// # Errors
    /// [`LocalError::Read`], [`LocalError::Record`].
    pub async fn scan_here(
        &self,
        asked: Scan,
        partition: Partition,
        deadline: Instant,
    ) -> Result<Scanned, LocalError> {
        if !asked.stand_in && self.replica.is_emptied(&asked.bucket, partition) {
            return Ok(Scanned { rows: Vec::new(), next: None });
        }
        let range = scan::Range {
            bucket: asked.bucket,
            prefix: asked.prefix,
            from: asked.from,
            end: partition.range().1.checked_add(1),
            rows: asked.rows as usize,
            bytes: asked.bytes as usize,
            clears: self.replica.clears(),
        };
        let store = match asked.stand_in {
            true => self.standins.store(),
            false => self.replica.store(),
        };
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        let piece = scan::piece(store, &range, until, |set| {
            let bytes = if asked.values { set.encode() } else { set.shape().encode() };
            let weight = bytes.len();
            (Bytes::from(bytes), weight)
        });
        let piece = piece.await?;
        let rows = piece.rows.into_iter().map(|(place, bytes)| (place.key, bytes)).collect();
        Ok(Scanned { rows, next: piece.next })
    }
}

fn read(plan: &Plan, scanned: Scanned, values: bool) -> Result<Seen, CodecError> {
    let (mut rows, mut sets) = (Vec::with_capacity(scanned.rows.len()), Vec::new());
    for (name, bytes) in scanned.rows {
        let (.., hash) = plan.named(&name).ok_or(CodecError::NotCanonical("the name of a key"))?;
        let at = Place { hash, key: name };
        let shape = if values {
            let set = SiblingSet::decode_shared(&bytes)?;
            let shape = set.shape();
            sets.push((at.clone(), set));
            shape
        } else {
            Shape::decode(&bytes)?
        };
        rows.push(Row { at, shape });
    }
    Ok(Seen { page: Page { rows, next: scanned.next }, sets })
}
