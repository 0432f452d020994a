//! Hands a whole request to an owner of the key, for a node that owns nothing of it, or has no room for it.
//!
//! Owners are tried in the order of the plan, for a write those last that were found much slower. A write goes
//! to the next owner only when the one before said, or proved, that nothing was applied: forwarding never
//! doubles a write. A forwarded request is never forwarded again.
//!
//! When no owner could be asked at all and the request is sloppy, the next healthy nodes on the ring are
//! tried in the same way, to coordinate as stand-ins; this node, if it is one of them, does it itself.
//!
//! An owner may be none any more, by a document that this node or that owner has not heard of yet. Where all
//! refuse, the newer document is waited for and they are asked again: no client is told of it while time is left.
//!
//! A node that left owns nothing: it hands over whatever clients still ask of it, until it stops.
//!
//! Those in this node's data center come first. A local level means the data center of the node that the
//! client asked, so a request at one never leaves it.

use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Tally};
use tokio::time::{Instant, timeout_at};

use super::error::RequestError;
use super::hedge::{Metrics, PATIENCE};
use super::plan::Plan;
use super::request::KeyRequest;
use super::wire::{Answer, Order};
use super::worker::{AGAIN, Coordinate};
use crate::peer::{Refusal, Reply, Request};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    /// Reads: whatever went wrong, ask the next.
    Always,
    /// Writes: only when nothing was applied for sure.
    NotApplied,
}

impl Coordinate {
    /// Has a node coordinate; how long it takes, or is silent, tells to whom writes are handed next.
    async fn hand_over(
        &self,
        plan: &Plan,
        node: NodeId,
        (order, stand_in): (&Order, bool),
        deadline: Instant,
    ) -> Result<Answer, Refusal> {
        let order = postcard::to_allocvec(order)
            .map_err(|e| Refusal::Malformed(format!("cannot encode the request: {e}")))?;
        let request = match stand_in {
            true => Request::CoordinateAsStandIn(order.into()),
            false => Request::Coordinate(order.into()),
        };
        let asked = Instant::now();
        let mut call = pin!(self.call(plan, node, request, deadline));
        let reply = match timeout_at(asked + PATIENCE, &mut call).await {
            Ok(reply) => reply,
            Err(_) => {
                self.learned.note_task(node, asked.elapsed());
                call.await
            }
        };
        self.learned.note_task(node, asked.elapsed());
        match reply? {
            Reply::Coordinated(bytes) => postcard::from_bytes(&bytes)
                .map_err(|e| Refusal::Unknown(format!("cannot decode the response: {e}"))),
            other => Err(Refusal::Unknown(format!("unexpected response {}", other.name()))),
        }
    }
}

/// What a request that is handed over asks for, as far as it decides to whom.
struct Asked {
    level: Level,
    /// Of the replicas as they are known here; empty.
    tally: Tally,
    sloppy: bool,
}

impl Asked {
    fn of(request: &KeyRequest, plan: &Plan) -> Result<Self, RequestError> {
        let (is_write, settings) = (request.is_write(), &plan.settings);
        let level = request.level().unwrap_or(if is_write { settings.w } else { settings.r });
        let tally = if is_write { plan.tally(level)? } else { plan.read_tally(level)? };
        Ok(Self { level, tally, sloppy: plan.sloppy(request.sloppy()) })
    }
}

/// Whom to try, in order, and whether as a stand-in.
fn targets(this: &Coordinate, plan: &Plan, asked: &Asked, retry: Retry) -> Vec<(NodeId, bool)> {
    let mut owners = this.learned.order_of_coordinators(plan, retry == Retry::NotApplied);
    // An owner that hands a write over has no room for it; nor is it stored around the others.
    let owns = plan.owns();
    owners.retain(|node| !owns || *node != plan.view.me);
    owners.sort_by_cached_key(|node| plan.is_far(*node));
    let bench = (asked.sloppy && !owns).then(|| plan.bench().coordinators(&plan.view.datacenter));
    let owners = owners.into_iter().map(|node| (node, false));
    let all = owners.chain(bench.into_iter().flatten().map(|node| (node, true)));
    all.filter(|(node, _)| !asked.level.is_local() || !plan.is_far(*node)).collect()
}

/// Who coordinates.
pub(super) enum Done {
    /// Another node, which answered.
    There(Answer),
    /// This node, by this plan: as a stand-in, or because it came to own the key meanwhile.
    Here(Rc<Plan>),
}

/// What came of asking one node after the other.
enum Tried {
    Done(Done),
    /// Nobody coordinated, and nothing was applied.
    Nobody {
        error: RequestError,
        /// The newest epoch by whose document somebody owns nothing of the key.
        epoch: Option<u64>,
    },
}

/// Has somebody coordinate. Where nobody does, and somebody refused by another document than the one of the
/// plan, all are asked again once both sides know the newer one.
pub(super) async fn any(
    this: &Coordinate,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<Done, RequestError> {
    let (order, asked) = (&Order::from(request), &Asked::of(request, plan)?);
    let deadline = request.deadline();
    let retry = if request.is_write() { Retry::NotApplied } else { Retry::Always };
    if !request.is_write() {
        this.learned.begin();
    }
    Metrics::count(&this.learned.figures.forwarded);
    let mut plan = plan.clone();
    loop {
        let (error, told) = match each(this, &plan, (order, asked), deadline, retry).await? {
            Tried::Done(done) => return Ok(done),
            Tried::Nobody { error, epoch } => (error, epoch),
        };
        let again = Instant::now() + AGAIN;
        let Some(epoch) = told.max(this.overtaken(&plan)).filter(|_| again < deadline) else {
            return Err(error);
        };
        tracing::debug!(epoch, %error, "no coordinator accepted the request under its cluster document; retrying");
        match epoch > plan.view.epoch() {
            true => this.hears_of(epoch, deadline).await?,
            false => tokio::time::sleep_until(again).await,
        }
        plan = Rc::new(Plan::for_client(this.views.load(), &plan.bucket, &plan.key)?);
        if plan.owns() {
            return Ok(Done::Here(plan));
        }
    }
}

/// What was found out while asking.
struct Trial<'a> {
    asked: &'a Asked,
    deadline: Instant,
    retry: Retry,
    failures: Vec<Refusal>,
    /// The newest epoch by whose document somebody owns nothing of the key.
    epoch: Option<u64>,
    last: RequestError,
    /// An owner that was reached, whatever it said, leaves no room for stand-ins: what it refused, for want of
    /// room or time, must not be stored around it.
    met_owner: bool,
}

impl<'a> Trial<'a> {
    fn new(asked: &'a Asked, deadline: Instant, retry: Retry) -> Self {
        let last = RequestError::too_few(&asked.tally, false);
        Self { asked, deadline, retry, failures: Vec::new(), epoch: None, last, met_owner: false }
    }

    /// What came of one; nothing if another one is to be asked.
    fn judge(
        &mut self,
        (node, stand_in): (NodeId, bool),
        said: Result<Answer, Refusal>,
    ) -> Option<Result<Done, RequestError>> {
        let read = self.retry == Retry::Always;
        match said {
            Ok(Answer::Error(error)) => {
                let error = RequestError::from(error);
                if !(error.is_elsewhere() || read && error.is_short()) {
                    return Some(Err(error));
                }
                self.met_owner |= !stand_in;
                if let RequestError::Moved { epoch } = error {
                    self.epoch = self.epoch.max(Some(epoch));
                }
                self.last = error;
            }
            Ok(answer) => return Some(Ok(Done::There(answer))),
            Err(Refusal::Unknown(reason)) if !read => {
                tracing::debug!(%node, reason, "the outcome of a forwarded write is unknown");
                return Some(Err(self.unknown()));
            }
            Err(failure) => {
                tracing::debug!(%node, ?failure, "forwarding failed, trying the next node");
                self.met_owner |= matches!(failure, Refusal::DiskFull | Refusal::Overloaded { .. });
                if let Refusal::NotOwner { epoch } = failure {
                    self.epoch = self.epoch.max(Some(epoch));
                }
                self.failures.push(failure);
            }
        }
        None
    }

    /// A write was handed over, and what became of it is not known.
    fn unknown(&self) -> RequestError {
        let tally = &self.asked.tally;
        if Instant::now() >= self.deadline {
            return RequestError::late(tally, true);
        }
        RequestError::too_few(tally, true)
    }

    fn nobody(self, owners: usize) -> Tried {
        let all = self.failures.len() >= owners;
        let error =
            RequestError::shared(&self.failures, false).filter(|_| all).unwrap_or(self.last);
        Tried::Nobody { error, epoch: self.epoch }
    }
}

/// Asks one node after the other, by one plan. A read whose owner is silent for long is handed to the next one
/// beside it, within the budget of such reads, and the first good answer counts; a write that was sent is not
/// sent again.
async fn each(
    this: &Coordinate,
    plan: &Rc<Plan>,
    (order, asked): (&Order, &Asked),
    deadline: Instant,
    retry: Retry,
) -> Result<Tried, RequestError> {
    let mut left: VecDeque<(NodeId, bool)> = targets(this, plan, asked, retry).into();
    let owners = left.iter().filter(|(_, stand_in)| !stand_in).count();
    let (mut trial, mut waiting) = (Trial::new(asked, deadline, retry), FuturesUnordered::new());
    loop {
        let now = Instant::now();
        if now >= deadline && !(left.is_empty() && waiting.is_empty()) {
            // A write whose coordinator did not answer yet may be stored.
            return Err(RequestError::late(
                &trial.asked.tally,
                retry == Retry::NotApplied && !waiting.is_empty(),
            ));
        }
        // A read leaves time for those that are left.
        let until = match retry {
            Retry::Always => now + (deadline - now) / left.len().max(1) as u32,
            Retry::NotApplied => deadline,
        };
        match left.pop_front().filter(|(_, stand_in)| !stand_in || !trial.met_owner) {
            Some((node, _)) if node == plan.view.me => {
                return Ok(Tried::Done(Done::Here(plan.clone())));
            }
            Some(target) => {
                let call = this.hand_over(plan, target.0, (order, target.1), until);
                waiting.push(call.map(move |said| (target, said)));
            }
            None if waiting.is_empty() => return Ok(trial.nobody(owners)),
            None => left.clear(),
        }
        let more = retry == Retry::Always && matches!(left.front(), Some((_, false)));
        let mut said = None;
        if more {
            said = timeout_at(until.min(now + PATIENCE), waiting.next()).await.ok();
            if said.is_none() && this.learned.may_hedge() {
                continue;
            }
        }
        let said = match said {
            Some(said) => said,
            None => timeout_at(until, waiting.next()).await.ok().flatten(),
        };
        let done = said.and_then(|(target, said)| trial.judge(target, said));
        if let Some(done) = done.transpose()? {
            return Ok(Tried::Done(done));
        }
    }
}
