//! The read operation: a quorum read, followed by a read repair if replicas differ, and repeated if the owners change.
//!
//! Any member can coordinate a read, whether it owns the key or not.

use std::rc::Rc;

use kvasir_core::id::NodeId;
use kvasir_core::version::LazySet;

use super::error::RequestError;
use super::plan::{Options, Plan};
use super::quorum::Stop;
use super::quorum_read::{self, Read, Unfinished};
use super::read_repair;
use super::request::Responders;
use super::worker::Worker;

/// Reads one key.
pub(super) async fn read(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &Options,
) -> Result<Read, RequestError> {
    match attempt(worker, plan, options, &[]).await {
        Ok(read) => Ok(read),
        Err(rest) => Box::pin(finish(worker, plan.clone(), options, rest)).await,
    }
}

/// Completes a read whose first attempt did not.
pub(super) async fn finish(
    worker: &Worker,
    mut plan: Rc<Plan>,
    options: &Options,
    mut rest: Unfinished,
) -> Result<Read, RequestError> {
    let mut corrupt = Vec::new();
    loop {
        let stop = match rest {
            Unfinished::Stopped(stop) => stop,
            Unfinished::Corrupt(node) => {
                corrupt.push(node);
                Stop::Replan(plan.view.epoch())
            }
            Unfinished::NeedsRepair(found) => {
                let (set, replies, tally) = *found;
                match read_repair::repair(worker, &plan, set, (&replies, &tally), options).await {
                    Ok((set, agreed)) => {
                        let (set, responders) = (LazySet::Decoded(set), Responders::of(&tally));
                        return Ok(Read { set, agreed, responders });
                    }
                    Err(stop) => stop,
                }
            }
        };
        plan = match stop {
            Stop::Failed(error) => return Err(error),
            Stop::Replan(epoch) => worker.replan(&plan, epoch, options.deadline).await?,
        };
        rest = match attempt(worker, &plan, options, &corrupt).await {
            Ok(read) => return Ok(read),
            Err(rest) => rest,
        };
    }
}

/// A batch of one.
async fn attempt(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &Options,
    corrupt: &[NodeId],
) -> Result<Read, Unfinished> {
    let (plans, mut outcome) = (std::slice::from_ref(plan), None);
    quorum_read::attempt(worker, plans, options, corrupt, |_, done| outcome = Some(done)).await;
    outcome.expect("every key is reported")
}
