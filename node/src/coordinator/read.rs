//! The read operation: one replica returns its record and the others digests, until R have responded.
//!
//! If a digest differs, the record behind it is fetched and merged, and stale replicas are repaired. Any member can coordinate
//! a read, whether it owns the key or not.

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Replies;
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::error::RequestError;
use super::fetch::{Fetch, Version};
use super::latency::SLOW;

use super::plan::{Options, Plan};
use super::quorum::{Event, Quorum, Stop};
use super::read_repair;
use super::request::Few;
use super::worker::Worker;
use crate::peer::Refusal;

/// The result of a read.
pub(super) struct Read {
    /// Merged over the replicas that responded.
    pub set: SiblingSet,
    /// How many of them held exactly that.
    pub agreed: u32,
}

/// Reads one key.
pub(super) async fn read(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &Options,
) -> Result<Read, RequestError> {
    if plan.reads_locally(options.level)
        && let Some(set) = cached(worker, plan)
    {
        return Ok(Read { set, agreed: 1 });
    }
    let (mut plan, mut corrupt) = (plan.clone(), Vec::new());
    loop {
        if plan.view.left {
            // Replicas take no repairs from a former member.
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        let epoch = match attempt(worker, &plan, options, &mut corrupt).await {
            Ok(read) => return Ok(read),
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Replan(epoch)) => epoch,
        };
        plan = worker.replan(&plan, epoch, options.deadline).await?;
    }
}

/// The local record, if it can be read without waiting for the disk.
pub(super) fn cached(worker: &Worker, plan: &Plan) -> Option<SiblingSet> {
    let found = worker.replica.store().get_cached(&plan.key)?;
    worker.check(plan).ok()?;
    worker.replica.found(&plan.key, found).ok()
}

/// Replicas in `corrupt` have returned a record that does not decode, and are left out.
async fn attempt(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &Options,
    corrupt: &mut Vec<NodeId>,
) -> Result<Read, Stop> {
    let (me, mut quorum) = (plan.view.me, start(worker, plan, options, corrupt)?);
    let (mut records, mut replies) = (Few::new(), Replies::default());
    // The replica whose record is on its way. Meanwhile no other is asked for one.
    let (mut source, mut offer) = (None, None);
    while !quorum.is_reached() {
        match quorum.next().await? {
            Event::Ask(node) | Event::AskFallback(node) if corrupt.contains(&node) => {
                quorum.responder().respond(
                    node,
                    Err(Refusal::ReadFailed("cannot decode the record".to_string())),
                );
            }
            Event::Ask(node) if node == me => {
                source = Some(me);
                offer = worker.fetch_local(plan, quorum.responder()).await;
            }
            Event::Ask(node) if source.is_none() && records.is_empty() => {
                source = Some(node);
                worker.send(plan, node, Fetch::Record, quorum.responder());
            }
            Event::Ask(node) => worker.send(plan, node, Fetch::Digest(offer), quorum.responder()),
            Event::AskFallback(node) => worker.fetch_fallback(plan, node, quorum.responder()),
            Event::Response(node, Version { digest, set }) => {
                source.take_if(|source| *source == node);
                match set {
                    Some(set) => {
                        replies.record(node, digest);
                        records.push((node, set));
                    }
                    None => replies.digest(node, digest),
                }
                for (node, _) in replies.resolved() {
                    quorum.tally.ack(node)?;
                }
            }
            Event::Failed { node, .. } => source = source.filter(|source| *source != node),
            Event::Waiting => source = None,
        }
        if source.is_none()
            && !quorum.is_reached()
            && let Some(node) = replies.next_to_fetch()
        {
            source = Some(node);
            worker.send(plan, node, Fetch::Record, quorum.responder());
        }
    }
    let set = merge(&records).map_err(|node| {
        corrupt.push(node);
        Stop::Replan(plan.view.epoch())
    })?;
    if !read_repair::is_needed(plan, &replies) {
        return Ok(Read { set, agreed: replies.resolved().count() as u32 });
    }
    let repair =
        Box::pin(read_repair::repair(worker, plan, set, (&replies, &quorum.tally), options));
    repair.await.map(|(set, agreed)| Read { set, agreed })
}

fn start<'a>(
    worker: &'a Worker,
    plan: &'a Rc<Plan>,
    options: &Options,
    corrupt: &[NodeId],
) -> Result<Quorum<'a, Version>, Stop> {
    let (tally, now) = (plan.read_tally(options.level)?, Instant::now());
    if options.deadline <= now {
        return Err(Stop::Failed(RequestError::late(&tally, false)));
    }
    let candidates = (worker.latencies.readers(plan, now), now + SLOW);
    let mut quorum = Quorum::select(&worker.views, plan, tally, options, candidates);
    if plan.as_fallback && !corrupt.contains(&plan.view.me) {
        quorum.count_local_fallback()?;
        worker.fetch_fallback(plan, plan.view.me, quorum.responder());
    }
    Ok(quorum)
}

/// Records are decoded only now, which keeps a waiting read small. The error is a replica whose record does not decode.
fn merge(records: &[(NodeId, Bytes)]) -> Result<SiblingSet, NodeId> {
    let mut sets =
        records.iter().map(|(node, set)| SiblingSet::decode_shared(set).map_err(|_| *node));
    let mut merged = sets.next().transpose()?.unwrap_or_default();
    for set in sets {
        merged.merge_in(&set?);
    }
    Ok(merged)
}
