//! One attempt to read a batch of keys. For each key, one replica returns its record and the others
//! digests, until R have responded. If a digest differs, its record is fetched and merged.
//!
//! The keys are state machines in one array, with one inbox and one timer. A future and an inbox
//! for each key would take three times the memory, which would be out of the CPU cache by the time
//! the responses arrive.

use std::hint::black_box;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{QuorumTally, ReadReplies};
use kvasir_core::redis::LazySet;
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::repair as read_repair;
use crate::coordinator::messages::fetch::{Fetch, ReplicaVersion};
use crate::coordinator::messages::inbox::{Inbox, Response};
use crate::coordinator::quorum::{Alarm, Event, Quorum, Stop, WakeReason};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{InlineVec, Responders};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::peer::{DigestOffer, Refusal};

const CACHE_LINE: usize = 64;
/// How many cache lines of a record to prefetch. The hardware prefetcher handles longer records.
const PREFETCH_LINES: usize = 6;

pub(crate) struct ReadResult {
    /// Merged over the replicas that responded.
    pub set: LazySet,
    /// How many replicas held exactly the merged sibling set.
    pub agreed: u32,
    pub responders: Responders,
}

/// Why an attempt has no result to return.
pub(crate) enum Unfinished {
    Stopped(Stop),
    /// The merged sibling set, each replica's digest, and the tally of the read.
    NeedsRepair(Box<(SiblingSet, ReadReplies<[u8; 16]>, QuorumTally)>),
    /// This replica's record does not decode.
    Corrupt(NodeId),
}

/// A replica's digest of a key, read after the request for that key arrived.
#[derive(Clone, Copy)]
pub(crate) struct KnownDigest {
    pub node: NodeId,
    pub digest: Option<[u8; 16]>,
}

/// What is known before an attempt on a single key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Prior<'a> {
    /// Counts as that replica's response.
    pub known: Option<KnownDigest>,
    /// These replicas are skipped.
    pub corrupt: &'a [NodeId],
}

/// Calls `done` with each plan's index as soon as its key is done.
pub(crate) async fn attempt(
    worker: &Worker,
    plans: &[Rc<Plan>],
    options: &QuorumOptions,
    prior: Prior<'_>,
    mut done: impl FnMut(usize, Result<ReadResult, Unfinished>),
) {
    let mut batch = None;
    for (index, plan) in plans.iter().enumerate() {
        if plan.reads_locally(options.level)
            && let Some(set) = cached(worker, plan)
        {
            done(index, Ok(ReadResult { set, agreed: 1, responders: Responders::OWNER }));
            continue;
        }
        let batch =
            batch.get_or_insert_with(|| ReadBatch::new(worker, prior, plans.len(), options));
        batch.start(index, plan, options, &mut done);
    }
    if let Some(batch) = &mut batch {
        batch.run(&mut done).await;
    }
}

/// The local record, if it can be read without waiting for the disk.
pub(crate) fn cached(worker: &Worker, plan: &Plan) -> Option<LazySet> {
    let found = worker.replica.store().get_cached(&plan.key)?;
    worker.check_entry(plan).ok()?;
    match found {
        Ok(None) => Some(LazySet::Decoded(SiblingSet::new())),
        found => LazySet::from_bytes(&worker.replica.encoded_set(&plan.key, found).ok()?).ok(),
    }
}

struct BatchContext<'a> {
    worker: &'a Worker,
    prior: Prior<'a>,
    inbox: Inbox<ReplicaVersion>,
    started: Instant,
}

struct ReadBatch<'a> {
    shared: BatchContext<'a>,
    /// Indexed like the plans. `None` once a key is done.
    keys: InlineVec<Option<KeyRead<'a>>>,
    pending: usize,
    /// Fires no later than the alarm of any pending key.
    alarm: Option<Alarm>,
}

struct KeyRead<'a> {
    index: usize,
    plan: &'a Rc<Plan>,
    quorum: Quorum<'a>,
    /// Decoded only at the end, which keeps a waiting read small.
    records: InlineVec<(NodeId, Bytes)>,
    replies: ReadReplies<[u8; 16]>,
    /// The replica whose record has been requested. Only one record is requested at a time.
    source: Option<NodeId>,
    offer: Option<DigestOffer>,
    /// Set during a local disk read. Requests to peers wait for it, because the local digest
    /// (`offer`) can save them a lookup.
    reads_disk: bool,
}

trait OnDone: FnMut(usize, Result<ReadResult, Unfinished>) {}

impl<F: FnMut(usize, Result<ReadResult, Unfinished>)> OnDone for F {}

impl<'a> ReadBatch<'a> {
    fn new(worker: &'a Worker, prior: Prior<'a>, keys: usize, options: &QuorumOptions) -> Self {
        let inbox = Inbox::for_keys(keys, options.deadline);
        let shared = BatchContext { worker, prior, inbox, started: Instant::now() };
        Self { shared, keys: InlineVec::with_capacity(keys), pending: 0, alarm: None }
    }

    fn start(
        &mut self,
        index: usize,
        plan: &'a Rc<Plan>,
        options: &QuorumOptions,
        done: &mut impl OnDone,
    ) {
        let quorum = match self.shared.quorum(plan, options) {
            Ok(quorum) => quorum,
            Err(stop) => return done(index, Err(Unfinished::Stopped(stop))),
        };
        let (records, replies, source, offer, reads_disk) = Default::default();
        self.keys.resize_with(index + 1, || None);
        self.keys[index] =
            Some(KeyRead { index, plan, quorum, records, replies, source, offer, reads_disk });
        self.pending += 1;
        self.advance(index, done, KeyRead::start);
    }

    async fn run(&mut self, done: &mut impl OnDone) {
        while let Some(alarm) = self.alarm.filter(|_| self.pending > 0) {
            match alarm.wait(&self.shared.worker.views, &self.shared.inbox).await {
                WakeReason::Responses => self.receive(done),
                WakeReason::Tick => self.advance_all(done, |key, shared| {
                    key.reads_disk = false;
                    let event = key.quorum.on_tick()?;
                    key.handle(event, shared)
                }),
                WakeReason::Document(epoch) => self.advance_all(done, |key, _| {
                    let newer = key.quorum.alarm.newer_epoch.filter(|newer| *newer <= epoch);
                    newer.map_or(Ok(()), |newer| Err(Stop::Replan(newer)))
                }),
            }
        }
    }

    fn receive(&mut self, done: &mut impl OnDone) {
        let responses = self.shared.inbox.take();
        // Prefetch all records in one short loop, so that their cache misses overlap.
        let keys = responses.iter().filter_map(|(index, ..)| self.keys[*index].as_ref());
        black_box(keys.fold(0, |sum, key| sum ^ key.prefetch()));
        for (index, node, response) in responses {
            self.advance(index, done, |key, shared| key.receive(node, response, shared));
        }
    }

    fn advance_all(
        &mut self,
        done: &mut impl OnDone,
        step: impl Fn(&mut KeyRead<'a>, &BatchContext<'a>) -> Result<(), Stop>,
    ) {
        self.alarm = None;
        (0..self.keys.len()).for_each(|index| self.advance(index, done, &step));
    }

    /// Applies `step` to a key that is still pending, and sends the resulting requests.
    fn advance(
        &mut self,
        index: usize,
        done: &mut impl OnDone,
        step: impl FnOnce(&mut KeyRead<'a>, &BatchContext<'a>) -> Result<(), Stop>,
    ) {
        let Some(key) = &mut self.keys[index] else { return };
        let outcome = match step(key, &self.shared).and_then(|()| key.send_requests(&self.shared)) {
            Ok(()) if key.quorum.is_reached() => key.outcome(self.shared.worker),
            Ok(()) => {
                let alarm = key.quorum.alarm;
                self.alarm = Some(self.alarm.map_or(alarm, |other| other.earlier(alarm)));
                return;
            }
            Err(stop) => Err(Unfinished::Stopped(stop)),
        };
        self.keys[index] = None;
        self.pending -= 1;
        self.shared.inbox.close(index);
        done(index, outcome);
    }
}

impl<'a> BatchContext<'a> {
    fn quorum(&self, plan: &'a Plan, options: &QuorumOptions) -> Result<Quorum<'a>, Stop> {
        if plan.view.left {
            // Replicas accept no repairs from a former member.
            return Err(Stop::Failed(RequestError::Moved { epoch: plan.view.epoch() }));
        }
        let (tally, now) = (plan.read_tally(options.level)?, self.started);
        if options.deadline <= now {
            return Err(Stop::Failed(RequestError::deadline_exceeded(&tally, false)));
        }
        let mut readers = self.worker.latencies.readers(plan, now);
        if let Some(known) = self.prior.known {
            readers.sort_by_key(|node| (*node != plan.view.me, *node != known.node));
        }
        let candidates = (readers, now + SLOW);
        Ok(Quorum::select(&self.worker.views, plan, tally, options, candidates))
    }
}

impl KeyRead<'_> {
    fn start(&mut self, shared: &BatchContext<'_>) -> Result<(), Stop> {
        let plan = self.plan;
        if plan.as_fallback && !shared.prior.corrupt.contains(&plan.view.me) {
            self.quorum.count_local_fallback()?;
            shared.worker.fetch_fallback(
                plan,
                plan.view.me,
                shared.inbox.responder_for(self.index),
            );
        }
        Ok(())
    }

    fn send_requests(&mut self, shared: &BatchContext<'_>) -> Result<(), Stop> {
        while !self.quorum.is_reached()
            && !self.reads_disk
            && let Some(event) = self.quorum.next_target()?
        {
            self.handle(event, shared)?;
        }
        Ok(())
    }

    fn receive(
        &mut self,
        node: NodeId,
        response: Response<ReplicaVersion>,
        shared: &BatchContext<'_>,
    ) -> Result<(), Stop> {
        self.reads_disk &= node != self.plan.view.me;
        let event = self.quorum.on_response(node, response)?;
        self.handle(event, shared)
    }

    fn handle(
        &mut self,
        event: Event<ReplicaVersion>,
        shared: &BatchContext<'_>,
    ) -> Result<(), Stop> {
        let (worker, plan, index) = (shared.worker, self.plan, self.index);
        let responder = || shared.inbox.responder_for(index);
        match event {
            Event::Request(node) | Event::RequestFallback(node)
                if shared.prior.corrupt.contains(&node) =>
            {
                responder().respond(
                    node,
                    Err(Refusal::ReadFailed("cannot decode the record".to_string())),
                );
            }
            Event::Request(node) if node == plan.view.me => {
                self.source = Some(node);
                match worker.fetch_local(plan, responder) {
                    Some(version) => return self.receive(node, Response::Done(version), shared),
                    None => self.reads_disk = true,
                }
            }
            Event::Request(node) if shared.prior.known.is_some_and(|known| known.node == node) => {
                let digest = shared.prior.known.and_then(|known| known.digest);
                self.record_response(node, ReplicaVersion::from_digest(digest))?;
            }
            Event::Request(node) if self.source.is_none() && self.records.is_empty() => {
                self.source = Some(node);
                worker.send(plan, node, Fetch::Record, responder());
            }
            Event::Request(node) => worker.send(plan, node, Fetch::Digest(self.offer), responder()),
            Event::RequestFallback(node) => worker.fetch_fallback(plan, node, responder()),
            Event::Response(node, version) => self.record_response(node, version)?,
            Event::Failed { node, .. } => _ = self.source.take_if(|source| *source == node),
            Event::Waiting => self.source = None,
        }
        if self.source.is_none()
            && !self.quorum.is_reached()
            && let Some(node) = self.replies.next_to_fetch()
        {
            self.source = Some(node);
            worker.send(plan, node, Fetch::Record, responder());
        }
        Ok(())
    }

    fn record_response(&mut self, node: NodeId, version: ReplicaVersion) -> Result<(), Stop> {
        self.source.take_if(|source| *source == node);
        self.offer = self.offer.or(version.offer());
        match version.set {
            Some(set) => {
                self.replies.add_record(node, version.digest);
                self.records.push((node, set));
            }
            None => self.replies.add_digest(node, version.digest),
        }
        for (node, _) in self.replies.resolved() {
            self.quorum.tally.ack(node)?;
        }
        Ok(())
    }

    /// Reads the first record, so that it is in the CPU cache when it is decoded.
    fn prefetch(&self) -> u8 {
        let record = self.records.first().map_or(&[][..], |(_, record)| record);
        record.iter().step_by(CACHE_LINE).take(PREFETCH_LINES).fold(0, |sum, byte| sum ^ byte)
    }

    fn outcome(&mut self, worker: &Worker) -> Result<ReadResult, Unfinished> {
        let responders = Responders::from_tally(&self.quorum.tally);
        if responders.owners == 0 {
            Metrics::increment(&worker.metrics.reads_without_owner);
        }
        let (repair, agreed) = (
            read_repair::is_needed(self.plan, &self.replies),
            self.replies.resolved().count() as u32,
        );
        if let ([(node, set)], false) = (&self.records[..], repair) {
            return Ok(ReadResult {
                set: LazySet::from_bytes(set).map_err(|_| Unfinished::Corrupt(*node))?,
                agreed,
                responders,
            });
        }
        let mut sets = self.records.iter().map(|(node, set)| {
            SiblingSet::decode_shared(set).map_err(|_| Unfinished::Corrupt(*node))
        });
        let mut set = sets.next().transpose()?.unwrap_or_default();
        for other in sets {
            set.merge_in(&other?);
        }
        if repair {
            let found = (set, std::mem::take(&mut self.replies), self.quorum.tally.clone());
            return Err(Unfinished::NeedsRepair(Box::new(found)));
        }
        Ok(ReadResult { set: LazySet::Decoded(set), agreed, responders })
    }
}
