//! One attempt to read a batch of keys. For each key, one replica returns its record and the others
//! digests, until R have responded. If a digest differs, its record is fetched and merged.
//!
//! The keys are state machines in one array, with one inbox and one timer. A future and an inbox
//! for each key would take three times the memory, which would be out of the CPU cache by the time
//! the responses arrive.
//!
//! A key keeps a record only if it can reserve memory for it at once. Otherwise, and if a replica
//! reports a record that is too large to fetch on trial, the attempt ends with the size to wait for.

use std::cell::Cell;
use std::hint::black_box;
use std::rc::Rc;

use kvasir_core::id::NodeId;
use kvasir_core::limits::VALUE_DEFAULT_MAX_BYTES;
use kvasir_core::quorum::ReadReplies;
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
use crate::replica::{HeldMemory, KeyState, PROBE_BYTES, ReplicaSet};

const CACHE_LINE: usize = 64;
/// How many cache lines of a record to prefetch. The hardware prefetcher handles longer records.
const PREFETCH_LINES: usize = 6;
/// A peer sends a record up to this size before memory is reserved for it. It covers the largest
/// value of the default configuration, which thus needs no second round trip.
const FETCH_BYTES: usize = VALUE_DEFAULT_MAX_BYTES + (64 << 10);
/// The same if the request needs no value. Up to here, that is cheaper than to ask an owner.
const UNNEEDED_BYTES: usize = 16 << 10;
/// About how much larger a collection is once it is decoded.
const DECODED_FACTOR: usize = 8;

pub(crate) struct ReadResult {
    /// Merged over the replicas that responded.
    pub state: KeyState,
    /// How many replicas held exactly the merged sibling set.
    pub agreed: u32,
    pub responders: Responders,
}

/// Why an attempt has no result to return.
pub(crate) enum Unfinished {
    Stopped(Stop),
    NeedsRepair(Box<read_repair::DivergentRead>),
    /// The key is a large collection, which [`Prior::skips_large`].
    Large,
    /// The records take this many bytes, which must be reserved first.
    NeedsMemory(usize),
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
    /// Whether a node that is no owner leaves a large collection unread, instead of fetching it.
    pub skips_large: bool,
    /// Whether the request for the plan at an index needs no value. `None` if all of them do.
    pub needs_no_value: Option<&'a dyn Fn(usize) -> bool>,
    /// The size that an earlier attempt has asked for, and its reservation, which this one takes.
    pub reserved: Option<(usize, &'a Cell<HeldMemory>)>,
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
            && prior.reserved.is_none()
            && let Some(state) = cached(worker, plan)
        {
            done(index, Ok(ReadResult { state, agreed: 1, responders: Responders::OWNER }));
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

/// The local record, if it can be read without waiting for the disk or for memory.
pub(crate) fn cached(worker: &Worker, plan: &Plan) -> Option<KeyState> {
    let record = worker.replica.lookup_cached(&plan.key)?.ok()?;
    worker.check_entry(plan).ok()?;
    let mut memory = HeldMemory::default();
    worker.serial.memory.reads.try_grow(&mut memory, record.uncached_bytes()).then_some(())?;
    let mut state = record.into_state().ok()?;
    state.memory = memory;
    Some(state)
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
    records: InlineVec<(NodeId, ReplicaSet)>,
    /// Reserved for `records`, which take `bytes`.
    memory: HeldMemory,
    bytes: usize,
    /// Set once a record did not fit `memory`.
    lacks_memory: bool,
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
        let memory = self.shared.prior.reserved.map(|(_, held)| held.take()).unwrap_or_default();
        while self.keys.len() < index {
            self.keys.push(None);
        }
        self.keys.push(Some(KeyRead {
            index,
            plan,
            quorum,
            records,
            memory,
            bytes: 0,
            lacks_memory: false,
            replies,
            source,
            offer,
            reads_disk,
        }));
        self.pending += 1;
        self.advance(index, done, KeyRead::start);
    }

    async fn run(&mut self, done: &mut impl OnDone) {
        while let Some(alarm) = self.alarm.filter(|_| self.pending > 0) {
            match alarm.wait(&self.shared.worker.views, &self.shared.inbox).await {
                WakeReason::Responses => self.receive(done),
                WakeReason::Tick => self.advance_all(done, |key, shared| {
                    key.reads_disk = false;
                    key.quorum.record_wait(None, shared.started);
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
        if let Some((key, node)) =
            responses.iter().find_map(|(index, node, _)| Some((self.keys[*index].as_ref()?, *node)))
        {
            key.quorum.record_wait(Some(node), self.shared.started);
        }
        // Prefetch all records in one short loop, so that their cache misses overlap.
        let keys = responses.iter().filter_map(|(index, ..)| self.keys[*index].as_ref());
        black_box(keys.fold(0, |sum, key| sum ^ key.prefetch()));
        for (index, node, response) in responses {
            match response {
                Response::Done(Err(Refusal::UnknownBase { .. })) if self.keys[index].is_some() => {
                    self.end(index, done, Err(Unfinished::Large))
                }
                Response::Done(Err(Refusal::TooLarge { bytes }))
                    if let Some(key) = &self.keys[index]
                        && bytes as usize > self.shared.reserved_bytes() =>
                {
                    let bytes = key.bytes.saturating_add(bytes as usize);
                    self.end(index, done, Err(Unfinished::NeedsMemory(bytes)))
                }
                _ => self.advance(index, done, |key, shared| key.receive(node, response, shared)),
            }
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
            Ok(()) if key.lacks_memory => Err(Unfinished::NeedsMemory(key.bytes)),
            Ok(()) if key.quorum.is_reached() => key.outcome(self.shared.worker),
            Ok(()) => {
                let alarm = key.quorum.alarm;
                self.alarm = Some(self.alarm.map_or(alarm, |other| other.earlier(alarm)));
                return;
            }
            Err(stop) => Err(Unfinished::Stopped(stop)),
        };
        self.end(index, done, outcome);
    }

    #[inline(always)]
    fn end(
        &mut self,
        index: usize,
        done: &mut impl OnDone,
        outcome: Result<ReadResult, Unfinished>,
    ) {
        self.keys[index] = None;
        self.pending -= 1;
        self.shared.inbox.close(index);
        done(index, outcome);
    }
}

impl<'a> BatchContext<'a> {
    fn reserved_bytes(&self) -> usize {
        self.prior.reserved.map_or(0, |(bytes, _)| bytes)
    }

    fn fetch(&self, plan: &Plan, index: usize) -> Fetch {
        let skips_large = self.prior.skips_large && plan.may_be_large();
        if plan.owns() {
            Fetch::Record(self.worker.known_versions(plan))
        } else if plan.formed.ring.document().feature_level.has_10() {
            let max_bytes = match self.prior.needs_no_value.is_some_and(|test| test(index)) {
                true => UNNEEDED_BYTES,
                false => FETCH_BYTES.max(self.reserved_bytes()),
            };
            Fetch::RecordUpTo { max_bytes: max_bytes.try_into().unwrap_or(u32::MAX), skips_large }
        } else if skips_large {
            Fetch::RecordIfSmall
        } else {
            Fetch::Record(None)
        }
    }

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

/// Returns the memory that a read needs for a record. An owner's collections share that of its cache.
#[inline]
fn memory_of(plan: &Plan, set: &ReplicaSet) -> usize {
    match set {
        ReplicaSet::Decoded(state) if state.set.is_large() && plan.owns() => 0,
        ReplicaSet::Decoded(state) if state.set.is_large() => set.bytes() * DECODED_FACTOR,
        _ => set.bytes(),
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
            && !(self.reads_disk || self.lacks_memory)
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
                match worker.fetch_local(plan, PROBE_BYTES.max(shared.reserved_bytes()), responder)
                {
                    Some(version) => return self.receive(node, Response::Done(version), shared),
                    None => self.reads_disk = true,
                }
            }
            Event::Request(node) if shared.prior.known.is_some_and(|known| known.node == node) => {
                let digest = shared.prior.known.and_then(|known| known.digest);
                self.record_response(worker, node, ReplicaVersion::from_digest(digest))?;
            }
            Event::Request(node) if self.source.is_none() && self.records.is_empty() => {
                self.source = Some(node);
                worker.send(plan, node, shared.fetch(plan, index), responder());
            }
            Event::Request(node) => worker.send(plan, node, Fetch::Digest(self.offer), responder()),
            Event::RequestFallback(node) => worker.fetch_fallback(plan, node, responder()),
            Event::Response(node, version) => self.record_response(worker, node, version)?,
            Event::Failed { node, .. } => _ = self.source.take_if(|source| *source == node),
            Event::Waiting => self.source = None,
        }
        if self.source.is_none()
            && !self.quorum.is_reached()
            && let Some(node) = self.replies.next_to_fetch()
        {
            self.source = Some(node);
            worker.send(plan, node, shared.fetch(plan, index), responder());
        }
        Ok(())
    }

    fn record_response(
        &mut self,
        worker: &Worker,
        node: NodeId,
        version: ReplicaVersion,
    ) -> Result<(), Stop> {
        self.source.take_if(|source| *source == node);
        self.offer = self.offer.or(version.offer());
        match version.set {
            Some(set) => {
                self.bytes += memory_of(self.plan, &set);
                self.lacks_memory =
                    !worker.serial.memory.reads.try_grow(&mut self.memory, self.bytes);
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
        let Some((_, ReplicaSet::Encoded(record))) = self.records.first() else { return 0 };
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
        let mut states = self
            .records
            .iter()
            .map(|(node, set)| set.decode().map_err(|_| Unfinished::Corrupt(*node)));
        let mut state = states.next().transpose()?.unwrap_or_default();
        for other in states {
            state.merge_in(other?);
        }
        state.memory = std::mem::take(&mut self.memory);
        if repair {
            let (records, replies) =
                (std::mem::take(&mut self.records), std::mem::take(&mut self.replies));
            let found = read_repair::DivergentRead {
                merged: state,
                records,
                replies,
                tally: self.quorum.tally.clone(),
            };
            return Err(Unfinished::NeedsRepair(found.into()));
        }
        Ok(ReadResult { state, agreed, responders })
    }
}
