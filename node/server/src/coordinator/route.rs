//! Chooses the coordinator. A read is coordinated where it arrives. A write needs an owner, because
//! its dot continues the counter in that owner's record. The mode `serial` goes through its leader.

mod delegate;
pub mod flat_result;
pub(super) mod forward;
pub(super) mod head;
pub(super) mod keys;
pub(super) mod leader;
mod query;
pub(super) mod retried_put;
pub mod wire;

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::redis::{KeyCommand, KeyOp};
use kvasir_core::version::SiblingSet;
use kvasir_storage::TableKey;
use tokio::time::Instant;

use super::atomic::serial;
use super::read::quorum_read::ReadResult;
use super::read::read;
use super::request::error::RequestError;
use super::request::{GetOutcome, GetRequest, KeyOutcome, KeyRequest, UpdateRequest};
use super::worker::Worker;
use super::worker::plan::Plan;
use super::worker::queue::BatchKind;
use super::write::{delete, put, update};
use crate::diagnosis::waits::{self, Cause};
use forward::{Forwarded, forward};

pub(super) async fn get(worker: &Worker, get: GetRequest) -> Result<GetOutcome, RequestError> {
    worker.shared_reads.get(&get, async || plan_get(worker, &get).await).await
}

async fn plan_get(worker: &Worker, get: &GetRequest) -> Result<GetOutcome, RequestError> {
    let plan = Rc::new(worker.plan(&get.bucket, &get.key)?);
    if plan.has_leader() {
        return Box::pin(leader::get(worker, &plan, get.deadline, usize::MAX)).await;
    }
    match coordinate_get(worker, &plan, get).await {
        // This node has left the cluster, or the bucket was cleared.
        Err(RequestError::Moved { .. }) => Box::pin(reroute_get(worker, get)).await,
        done => done,
    }
}

/// Reads through another node if necessary. Its response does not say whether fallback replicas
/// were counted, so a read that finds no value is repeated among the owners.
async fn reroute_get(worker: &Worker, get: &GetRequest) -> Result<GetOutcome, RequestError> {
    let read_with = async |sloppy| match request(
        worker,
        &KeyRequest::Get(GetRequest { sloppy, ..get.clone() }),
    )
    .await?
    {
        KeyOutcome::Get(outcome) => Ok(outcome),
        _ => Err(RequestError::unexpected_reply(false)),
    };
    let mut outcome = read_with(get.sloppy).await?;
    if get.sloppy.is_none() && outcome.view().groups.is_empty() {
        outcome = read_with(Some(false)).await?;
    } else if get.sloppy != Some(false) {
        return Ok(outcome);
    }
    // In a strict read, every replica that agreed is an owner.
    outcome.responders.owners = outcome.responders.owners.max(outcome.agreed);
    Ok(outcome)
}

async fn coordinate_get(
    worker: &Worker,
    plan: &Rc<Plan>,
    get: &GetRequest,
) -> Result<GetOutcome, RequestError> {
    let options = plan.read_options(get.r, get.sloppy, get.deadline);
    Ok(get_outcome(worker, plan, read(worker, plan, &options).await?))
}

fn get_outcome(worker: &Worker, plan: &Plan, read: ReadResult) -> GetOutcome {
    let ReadResult { state, agreed, responders } = read;
    let (set, memory) = (state.set, state.memory);
    let token = plan.read_token(&set);
    let (conflict_mode, replicas, now_ms) =
        (plan.conflict_mode(), plan.replicas(), plan.now_ms(&worker.replica));
    GetOutcome { set, conflict_mode, token, agreed, responders, replicas, now_ms, memory }
}

pub(super) async fn request(
    worker: &Worker,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    let (bucket, key) = request.bucket_and_key();
    run(worker, Rc::new(worker.plan(bucket, key)?), request).await
}

/// Runs a request here or on another node.
pub(super) async fn run(
    worker: &Worker,
    mut plan: Rc<Plan>,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    if plan.has_leader() {
        return Box::pin(leader::run(worker, &plan, request)).await;
    }
    let delay = worker.replica.write_delay();
    if !delay.is_zero() && request.is_write() {
        // Cap the throttling delay, so that it does not make the write miss its deadline.
        let remaining = request.deadline().saturating_duration_since(Instant::now());
        Box::pin(waits::on(Cause::Queue, tokio::time::sleep(delay.min(remaining / 4)))).await;
        plan = Rc::new(worker.plan(plan.key.bucket(), plan.key.key())?);
    }
    loop {
        if plan.owns() || plan.as_fallback || !(request.is_write() || plan.view.left) {
            match coordinate(worker, &plan, request).await {
                // Fall through and forward, since another owner may have free space.
                Err(RequestError::DiskFull { may_be_stored: false }) if plan.owns() => {}
                Err(RequestError::Moved { epoch }) if Instant::now() < request.deadline() => {
                    Box::pin(worker.views.wait_for_epoch(epoch, request.deadline())).await;
                    plan = Rc::new(worker.plan(plan.key.bucket(), plan.key.key())?);
                    continue;
                }
                done => return done,
            }
        }
        let epoch = match Box::pin(forward(worker, &plan, request)).await? {
            Forwarded::Done(outcome) => return Ok(outcome),
            Forwarded::ToSelf => {
                Rc::make_mut(&mut plan).as_fallback = true;
                continue;
            }
            Forwarded::Replan(epoch) => epoch,
        };
        plan = worker.plan_again(&plan, epoch, request.deadline()).await?;
    }
}

/// Runs a request here. Each branch is boxed, so that a future is only as large as its branch.
async fn coordinate(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    if let Some(kind) = serial::kind(plan, request) {
        if kind == BatchKind::Atomic && delegate::find(worker, plan).is_some() {
            return Box::pin(delegate::run(worker, plan, request)).await;
        }
        return Box::pin(serial::run(worker, plan, request, kind)).await;
    }
    Ok(match request {
        KeyRequest::Get(get) => KeyOutcome::Get(Box::pin(coordinate_get(worker, plan, get)).await?),
        KeyRequest::Put(put) => KeyOutcome::Put(Box::pin(put::put(worker, plan, put)).await?),
        KeyRequest::Delete(delete) => {
            KeyOutcome::Delete(Box::pin(delete::delete(worker, plan, delete)).await?)
        }
        KeyRequest::Update(update) => {
            KeyOutcome::Update(Box::pin(update::update(worker, plan, update)).await?)
        }
    })
}

impl Worker {
    /// Returns the merge of a key's records on a majority of its owners.
    pub async fn read_majority(
        &self,
        bucket: &[u8],
        key: &[u8],
        deadline: Instant,
    ) -> Result<SiblingSet, RequestError> {
        let plan = Rc::new(self.plan(bucket, key)?);
        let options = plan.read_options(Some(ConsistencyLevel::Quorum), Some(false), deadline);
        Ok(read(self, &plan, &options).await?.state.set)
    }

    /// Runs a Paxos round without commands, which decides any uncommitted proposal and deletes
    /// expired data. A failure is only logged.
    pub async fn empty_round(&self, key: &TableKey, deadline: Instant) {
        let commands = [KeyCommand::from(KeyOp::Watch)].into();
        let (bucket, key) =
            (Bytes::copy_from_slice(key.bucket()), Bytes::copy_from_slice(key.key()));
        let update = UpdateRequest::new(bucket, key, commands, deadline);
        if let Err(error) = request(self, &KeyRequest::Update(update)).await {
            tracing::debug!(%error, "an empty round failed");
        }
    }

    /// Coordinates a request that another node forwarded. It goes no further than to a delegate.
    pub async fn coordinate_forwarded(
        &self,
        request: &KeyRequest,
        as_fallback: bool,
    ) -> Result<KeyOutcome, RequestError> {
        let (bucket, key) = request.bucket_and_key();
        let mut plan = self.plan(bucket, key)?;
        let sloppy = request.sloppy().unwrap_or(plan.settings.sloppy);
        plan.as_fallback =
            as_fallback && sloppy && !plan.view.left && plan.owner(plan.view.me).is_none();
        if plan.has_leader() || (!plan.owns() && !plan.as_fallback) {
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        coordinate(self, &Rc::new(plan), request).await
    }
}
