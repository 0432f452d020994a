//! The read operation: a quorum read, then a read repair if replicas differ. It is repeated if the
//! owners change, or once there is memory for its records. Any member can coordinate a read, whether it owns the key or not.

pub(super) mod full_disks;
pub(super) mod quorum_read;
pub(super) mod repair;

use std::cell::Cell;
use std::rc::Rc;

use super::quorum::Stop;
use super::request::Responders;
use super::request::error::RequestError;
use super::worker::Worker;
use super::worker::plan::{Plan, QuorumOptions};
use crate::replica::HeldMemory;
use quorum_read::{KnownDigest, Prior, ReadResult, Unfinished};
use repair as read_repair;

pub(super) async fn read(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &QuorumOptions,
) -> Result<ReadResult, RequestError> {
    read_with(worker, plan, options, None).await
}

/// Like [`read`], but one replica has already responded.
pub(super) async fn read_with(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &QuorumOptions,
    known: Option<KnownDigest>,
) -> Result<ReadResult, RequestError> {
    match attempt(worker, plan, options, Prior { known, ..Prior::default() }).await {
        Ok(read) => Ok(read),
        Err(unfinished) => Box::pin(finish(worker, plan.clone(), options, unfinished)).await,
    }
}

pub(super) async fn finish(
    worker: &Worker,
    mut plan: Rc<Plan>,
    options: &QuorumOptions,
    mut unfinished: Unfinished,
) -> Result<ReadResult, RequestError> {
    let (mut corrupt, mut bytes) = (Vec::new(), 0);
    loop {
        let stop = match unfinished {
            Unfinished::Stopped(stop) => stop,
            Unfinished::NeedsMemory(needed) => {
                bytes = needed.max(bytes);
                Stop::Replan(plan.view.epoch())
            }
            Unfinished::Large => Stop::Replan(plan.view.epoch()),
            Unfinished::Corrupt(node) => {
                corrupt.push(node);
                Stop::Replan(plan.view.epoch())
            }
            Unfinished::NeedsRepair(found) => {
                let responders = Responders::from_tally(&found.tally);
                match read_repair::repair(worker, &plan, *found, options).await {
                    Ok((state, agreed)) => return Ok(ReadResult { state, agreed, responders }),
                    Err(stop) => stop,
                }
            }
        };
        let epoch = match stop {
            Stop::Failed(error) => return Err(error),
            Stop::Replan(epoch) => epoch,
        };
        let mut memory = HeldMemory::default();
        worker.serial.memory.reads.wait_for(&mut memory, bytes, options.deadline).await?;
        plan = worker.replan(&plan, epoch, options.deadline).await?;
        let reserved = Some((bytes, &Cell::new(memory)));
        let prior = Prior { corrupt: &corrupt, reserved, ..Prior::default() };
        unfinished = match attempt(worker, &plan, options, prior).await {
            Ok(read) => return Ok(read),
            Err(unfinished) => unfinished,
        };
    }
}

/// Runs one attempt as a batch of one key.
pub(super) async fn attempt(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &QuorumOptions,
    prior: Prior<'_>,
) -> Result<ReadResult, Unfinished> {
    let (plans, mut outcome) = (std::slice::from_ref(plan), None);
    quorum_read::attempt(worker, plans, options, prior, |_, done| outcome = Some(done)).await;
    outcome.expect("every key is reported")
}
