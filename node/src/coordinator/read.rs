//! The read operation: one replica returns its record and the others digests, until R have responded.
//!
//! If a digest differs, the record behind it is fetched and merged, and stale replicas are repaired. Any member can coordinate
//! a read, whether it owns the key or not.

use std::rc::Rc;

use kvasir_core::quorum::{Level, Progress, Replies};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::error::RequestError;
use super::fetch::{Fetch, Version};
use super::latency::SLOW;
use super::metrics::Metrics;
use super::plan::{Options, Plan};
use super::quorum::{Event, Quorum, Stop};
use super::read_repair;
use super::worker::Worker;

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
    if is_local(plan, options.level)
        && let Some(set) = cached(worker, plan)
    {
        return Ok(Read { set, agreed: 1 });
    }
    let mut plan = plan.clone();
    loop {
        if plan.view.left {
            // Replicas take no repairs from a former member.
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        let epoch = match attempt(worker, &plan, options).await {
            Ok(read) => return Ok(read),
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Replan(epoch)) => epoch,
        };
        plan = worker.replan(&plan, epoch, options.deadline).await?;
    }
}

/// Whether the local replica alone meets the level.
pub(super) fn is_local(plan: &Plan, level: Level) -> bool {
    let me = plan.view.me;
    plan.owner(me).is_some_and(|owner| !owner.moving)
        && plan
            .read_tally(level)
            .is_ok_and(|mut tally| tally.required() == 1 && tally.ack(me) == Ok(Progress::Done))
}

/// The local record, if it can be read without waiting for the disk.
pub(super) fn cached(worker: &Worker, plan: &Plan) -> Option<SiblingSet> {
    let found = worker.replica.store().get_cached(&plan.key)?;
    worker.check(plan).ok()?;
    worker.replica.found(&plan.key, found).ok()
}

async fn attempt(worker: &Worker, plan: &Rc<Plan>, options: &Options) -> Result<Read, Stop> {
    let (me, now) = (plan.view.me, Instant::now());
    let mut quorum = Quorum::select(
        &worker.views,
        plan,
        plan.read_tally(options.level)?,
        options,
        (worker.latencies.readers(plan, now), now + SLOW),
    );
    if options.deadline <= now {
        return Err(Stop::Failed(RequestError::late(&quorum.tally, false)));
    }
    if plan.as_fallback {
        quorum.count_local_fallback()?;
        worker.fetch_fallback(plan, me, quorum.responder());
    }
    let (mut merged, mut replies) = (None::<SiblingSet>, Replies::default());
    // The replica whose record is on its way. Meanwhile no other is asked for one.
    let (mut source, mut offer) = (None, None);
    while !quorum.is_reached() {
        match quorum.next().await? {
            Event::Ask(node) if node == me => {
                source = Some(me);
                offer = worker.fetch_local(plan, quorum.responder()).await;
            }
            Event::Ask(node) if source.is_none() && merged.is_none() => {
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
                        merged = merged.take().into_iter().chain([set]).reduce(|a, b| a.merge(&b));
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
    let set = merged.unwrap_or_default();
    if !replies.agree() {
        Metrics::count(&worker.metrics.differing);
    } else if !replies
        .resolved()
        .any(|(node, _)| plan.owner(node).is_some_and(|owner| owner.moving))
    {
        return Ok(Read { set, agreed: replies.resolved().count() as u32 });
    }
    let (set, agreed) =
        Box::pin(read_repair::repair(worker, plan, set, (&replies, &quorum.tally), options))
            .await?;
    Ok(Read { set, agreed })
}
