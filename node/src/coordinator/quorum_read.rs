//! One attempt to read a batch of keys: one replica of each returns its record and the others digests, until R have responded.
//! If a digest differs, the record behind it is fetched and merged.
//!
//! The keys are state machines in one array, with one inbox and one timer. A future and an inbox for each key would spread
//! three times the memory over the heap, which is out of the CPU cache by the time the responses arrive.

use std::hint::black_box;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Replies, Tally};
use kvasir_core::version::{LazySet, SiblingSet};
use tokio::time::Instant;

use super::error::RequestError;
use super::fetch::{Fetch, Version};
use super::inbox::{Inbox, Response};
use super::latency::SLOW;
use super::metrics::Metrics;
use super::plan::{Options, Plan};
use super::quorum::{Alarm, Event, Quorum, Stop, Woken};
use super::read_repair;
use super::request::{Few, Responders};
use super::worker::Worker;
use crate::peer::{Offer, Refusal};

const CACHE_LINE: usize = 64;
/// Of a record. The hardware prefetcher takes over for longer ones.
const PREFETCH_LINES: usize = 6;

/// The result of a read.
pub(super) struct Read {
    /// Merged over the replicas that responded.
    pub set: LazySet,
    /// How many of them held exactly that.
    pub agreed: u32,
    pub responders: Responders,
}

/// Why an attempt has no result to return.
pub(super) enum Unfinished {
    Stopped(Stop),
    /// The merged set, and who responded with what.
    NeedsRepair(Box<(SiblingSet, Replies<[u8; 16]>, Tally)>),
    /// This replica's record does not decode.
    Corrupt(NodeId),
}

/// Calls `done` once with the index of each plan, as soon as that key's attempt has ended. Replicas in `corrupt` are left out.
pub(super) async fn attempt(
    worker: &Worker,
    plans: &[Rc<Plan>],
    options: &Options,
    corrupt: &[NodeId],
    mut done: impl FnMut(usize, Result<Read, Unfinished>),
) {
    let mut batch = None;
    for (index, plan) in plans.iter().enumerate() {
        if plan.reads_locally(options.level)
            && let Some(set) = cached(worker, plan)
        {
            done(index, Ok(Read { set, agreed: 1, responders: Responders::OWNER }));
            continue;
        }
        let batch = batch.get_or_insert_with(|| Batch::new(worker, corrupt, plans.len(), options));
        batch.start(index, plan, options, &mut done);
    }
    if let Some(batch) = &mut batch {
        batch.run(&mut done).await;
    }
}

/// The local record, if it can be read without waiting for the disk.
pub(super) fn cached(worker: &Worker, plan: &Plan) -> Option<LazySet> {
    let found = worker.replica.store().get_cached(&plan.key)?;
    worker.check(plan).ok()?;
    match found {
        Ok(None) => Some(LazySet::Decoded(SiblingSet::new())),
        found => LazySet::of(&worker.replica.encoded_set(&plan.key, found).ok()?).ok(),
    }
}

/// What the keys of a batch share.
struct Shared<'a> {
    worker: &'a Worker,
    corrupt: &'a [NodeId],
    inbox: Inbox<Version>,
    started: Instant,
}

struct Batch<'a> {
    shared: Shared<'a>,
    /// By the index of their plan; none once done.
    keys: Few<Option<Key<'a>>>,
    open: usize,
    /// No later than that of any open key.
    alarm: Option<Alarm>,
}

/// The read of one key.
struct Key<'a> {
    index: usize,
    plan: &'a Rc<Plan>,
    quorum: Quorum<'a>,
    /// They are decoded only at the end, which keeps a waiting read small.
    records: Few<(NodeId, Bytes)>,
    replies: Replies<[u8; 16]>,
    /// The replica whose record is on its way. Meanwhile no other is asked for one.
    source: Option<NodeId>,
    offer: Option<Offer>,
    /// No peer is asked while the local disk is read: the offer, which saves them their lookup, is worth a short wait.
    reads_disk: bool,
}

trait Done: FnMut(usize, Result<Read, Unfinished>) {}

impl<F: FnMut(usize, Result<Read, Unfinished>)> Done for F {}

impl<'a> Batch<'a> {
    fn new(worker: &'a Worker, corrupt: &'a [NodeId], keys: usize, options: &Options) -> Self {
        let inbox = Inbox::for_keys(keys, options.deadline);
        let shared = Shared { worker, corrupt, inbox, started: Instant::now() };
        Self { shared, keys: Few::with_capacity(keys), open: 0, alarm: None }
    }

    fn start(&mut self, index: usize, plan: &'a Rc<Plan>, options: &Options, done: &mut impl Done) {
        let quorum = match self.shared.quorum(plan, options) {
            Ok(quorum) => quorum,
            Err(stop) => return done(index, Err(Unfinished::Stopped(stop))),
        };
        let (records, replies, source, offer, reads_disk) = Default::default();
        self.keys.resize_with(index + 1, || None);
        self.keys[index] =
            Some(Key { index, plan, quorum, records, replies, source, offer, reads_disk });
        self.open += 1;
        self.advance(index, done, Key::start);
    }

    async fn run(&mut self, done: &mut impl Done) {
        while let Some(alarm) = self.alarm.filter(|_| self.open > 0) {
            match alarm.wait(&self.shared.worker.views, &self.shared.inbox).await {
                Woken::Responses => self.receive(done),
                Woken::Tick => self.advance_all(done, |key, shared| {
                    key.reads_disk = false;
                    let event = key.quorum.on_tick()?;
                    key.handle(event, shared)
                }),
                Woken::Document(epoch) => self.advance_all(done, |key, _| {
                    let newer = key.quorum.alarm.newer.filter(|newer| *newer <= epoch);
                    newer.map_or(Ok(()), |newer| Err(Stop::Replan(newer)))
                }),
            }
        }
    }

    fn receive(&mut self, done: &mut impl Done) {
        let responses = self.shared.inbox.take();
        // In a loop this short, the cache misses of many keys overlap.
        let keys = responses.iter().filter_map(|(index, ..)| self.keys[*index].as_ref());
        black_box(keys.fold(0, |sum, key| sum ^ key.prefetch()));
        for (index, node, response) in responses {
            self.advance(index, done, |key, shared| key.receive(node, response, shared));
        }
    }

    fn advance_all(
        &mut self,
        done: &mut impl Done,
        step: impl Fn(&mut Key<'a>, &Shared<'a>) -> Result<(), Stop>,
    ) {
        self.alarm = None;
        (0..self.keys.len()).for_each(|index| self.advance(index, done, &step));
    }

    /// Takes a step with a key that is still open, and sends what follows from it.
    fn advance(
        &mut self,
        index: usize,
        done: &mut impl Done,
        step: impl FnOnce(&mut Key<'a>, &Shared<'a>) -> Result<(), Stop>,
    ) {
        let Some(key) = &mut self.keys[index] else { return };
        let outcome = match step(key, &self.shared).and_then(|()| key.ask(&self.shared)) {
            Ok(()) if key.quorum.is_reached() => key.outcome(self.shared.worker),
            Ok(()) => {
                let alarm = key.quorum.alarm;
                self.alarm = Some(self.alarm.map_or(alarm, |other| other.earlier(alarm)));
                return;
            }
            Err(stop) => Err(Unfinished::Stopped(stop)),
        };
        self.keys[index] = None;
        self.open -= 1;
        self.shared.inbox.close(index);
        done(index, outcome);
    }
}

impl<'a> Shared<'a> {
    fn quorum(&self, plan: &'a Plan, options: &Options) -> Result<Quorum<'a>, Stop> {
        if plan.view.left {
            // Replicas take no repairs from a former member.
            return Err(Stop::Failed(RequestError::Moved { epoch: plan.view.epoch() }));
        }
        let (tally, now) = (plan.read_tally(options.level)?, self.started);
        if options.deadline <= now {
            return Err(Stop::Failed(RequestError::late(&tally, false)));
        }
        let candidates = (self.worker.latencies.readers(plan, now), now + SLOW);
        Ok(Quorum::select(&self.worker.views, plan, tally, options, candidates))
    }
}

impl Key<'_> {
    fn start(&mut self, shared: &Shared<'_>) -> Result<(), Stop> {
        let plan = self.plan;
        if plan.as_fallback && !shared.corrupt.contains(&plan.view.me) {
            self.quorum.count_local_fallback()?;
            shared.worker.fetch_fallback(plan, plan.view.me, shared.inbox.responder_of(self.index));
        }
        Ok(())
    }

    /// Asks replicas until the read has to wait, or is complete.
    fn ask(&mut self, shared: &Shared<'_>) -> Result<(), Stop> {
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
        response: Response<Version>,
        shared: &Shared<'_>,
    ) -> Result<(), Stop> {
        self.reads_disk &= node != self.plan.view.me;
        let event = self.quorum.on_response(node, response)?;
        self.handle(event, shared)
    }

    fn handle(&mut self, event: Event<Version>, shared: &Shared<'_>) -> Result<(), Stop> {
        let (worker, plan, index) = (shared.worker, self.plan, self.index);
        let responder = || shared.inbox.responder_of(index);
        match event {
            Event::Ask(node) | Event::AskFallback(node) if shared.corrupt.contains(&node) => {
                responder().respond(
                    node,
                    Err(Refusal::ReadFailed("cannot decode the record".to_string())),
                );
            }
            Event::Ask(node) if node == plan.view.me => {
                self.source = Some(node);
                match worker.fetch_local(plan, responder) {
                    Some(version) => return self.receive(node, Response::Done(version), shared),
                    None => self.reads_disk = true,
                }
            }
            Event::Ask(node) if self.source.is_none() && self.records.is_empty() => {
                self.source = Some(node);
                worker.send(plan, node, Fetch::Record, responder());
            }
            Event::Ask(node) => worker.send(plan, node, Fetch::Digest(self.offer), responder()),
            Event::AskFallback(node) => worker.fetch_fallback(plan, node, responder()),
            Event::Response(node, version) => self.count(node, version)?,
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

    fn count(&mut self, node: NodeId, version: Version) -> Result<(), Stop> {
        self.source.take_if(|source| *source == node);
        self.offer = self.offer.or(version.offer());
        match version.set {
            Some(set) => {
                self.replies.record(node, version.digest);
                self.records.push((node, set));
            }
            None => self.replies.digest(node, version.digest),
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

    /// Merges the records, once the quorum is reached.
    fn outcome(&mut self, worker: &Worker) -> Result<Read, Unfinished> {
        let responders = Responders::of(&self.quorum.tally);
        if responders.owners == 0 {
            Metrics::count(&worker.metrics.reads_without_owner);
        }
        let (repair, agreed) = (
            read_repair::is_needed(self.plan, &self.replies),
            self.replies.resolved().count() as u32,
        );
        if let ([(node, set)], false) = (&self.records[..], repair) {
            return Ok(Read {
                set: LazySet::of(set).map_err(|_| Unfinished::Corrupt(*node))?,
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
        Ok(Read { set: LazySet::Decoded(set), agreed, responders })
    }
}
