//! Forwards a request to an owner. This applies to a write if this node does not own the key or has
//! a full disk, and to every request once this node has left the cluster.
//!
//! A write goes to the next owner only if the previous one certainly did not apply it. If no owner
//! is reachable and the quorum is sloppy, fallback nodes are tried. A request at a local
//! consistency level stays in this data center.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::redis::KeyCommand;
use tokio::time::{Instant, sleep};

use super::wire::{ForwardedRequest, ForwardedResponse, WireError};
use crate::coordinator::atomic::serial;
use crate::coordinator::messages::inbox::{Inbox, Response};
use crate::coordinator::messages::outbox::{Envelope, Message};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{KeyOutcome, KeyRequest, Responders};
use crate::coordinator::worker::memory::{UNRESERVED_BYTES, no_memory};
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::BatchKind;
use crate::coordinator::worker::{RETRY_PAUSE, Worker};
use crate::coordinator::write::commands::give_up_at;
use crate::diagnosis::waits::{self, Cause};
use crate::peer::{Operation, Refusal, Reply, encode};

/// An atomic request that spans data centers ends this much earlier at its coordinator, so that the
/// sender learns in time if nothing was proposed.
const REPLY_TIME: Duration = Duration::from_millis(100);

pub(crate) enum Forwarded {
    Done(KeyOutcome),
    /// This node is the next fallback node.
    ToSelf,
    /// Nothing was applied, and the cluster document of this epoch names other owners.
    Replan(u64),
}

struct Forward {
    request: Bytes,
    as_fallback: bool,
    /// The deadline of a write, by the receiver's clock.
    deadline_ms: Option<u64>,
}

impl Message for Forward {
    type Response = Bytes;

    fn operation(&self, early: Duration) -> Operation {
        let early_ms = early.as_millis().try_into().unwrap_or(u32::MAX);
        let (request, as_fallback) = (self.request.clone(), self.as_fallback);
        match self.deadline_ms {
            Some(deadline_ms) => {
                Operation::CoordinateBy { request, as_fallback, early_ms, deadline_ms }
            }
            None => Operation::Coordinate { request, as_fallback, early_ms },
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        let response = reply.and_then(|reply| match reply {
            Reply::Coordinated(response) => Ok(response),
            Reply::CoordinatedAt { outcome, clock_ms } => {
                worker.peer_clocks.record(node, clock_ms);
                outcome.ok_or(Refusal::Deadline)
            }
            other => Err(other.unexpected()),
        });
        sent.responder.respond(node, response);
    }

    fn bytes(&self) -> usize {
        self.request.len()
    }
}

/// Forwards a write to one owner. Returns `None` if that refused it, and so applied nothing.
pub(super) async fn forward_to(
    worker: &Worker,
    plan: &Rc<Plan>,
    node: NodeId,
    request: &KeyRequest,
) -> Result<Option<KeyOutcome>, RequestError> {
    if Instant::now() + REPLY_TIME >= request.deadline() {
        return Ok(None);
    }
    Metrics::increment(&worker.metrics.forwarded);
    let response = exchange(worker, plan, (node, false), request).await;
    match response.map(|response| response.into_outcome(request.commands())) {
        Ok(Err(error)) if error.is_retryable_elsewhere() => Ok(None),
        Ok(outcome) => outcome.map(Some),
        Err(Refusal::Unknown(_)) if Instant::now() >= request.deadline() => {
            Err(plan.deadline_error(true))
        }
        Err(Refusal::Unknown(_)) => Err(RequestError::quorum_not_reached(
            &plan.write_tally(ConsistencyLevel::Quorum)?,
            true,
        )),
        Err(_) => Ok(None),
    }
}

/// Tries the candidate coordinators in turn.
pub(crate) async fn forward(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<Forwarded, RequestError> {
    let (is_write, deadline) = (request.is_write(), request.deadline());
    let level = request.level().unwrap_or(if is_write { plan.settings.w } else { plan.settings.r });
    let tally = if is_write { plan.write_tally(level)? } else { plan.read_tally(level)? };
    Metrics::increment(&worker.metrics.forwarded);
    let (mut refusals, mut last_error, mut newer_epoch) = (Vec::new(), None, None);
    // Cleared if an owner is full or overloaded, so that its load does not go to fallback nodes.
    let mut may_fall_back = request.sloppy().unwrap_or(plan.settings.sloppy) && !plan.owns();
    for (node, as_fallback) in coordinators(worker, plan, level) {
        if as_fallback && !may_fall_back {
            break;
        } else if Instant::now() >= deadline {
            return Err(RequestError::deadline_exceeded(&tally, false));
        } else if node == plan.view.me {
            return Ok(Forwarded::ToSelf);
        }
        let response = exchange(worker, plan, (node, as_fallback), request).await;
        match response.map(|response| response.into_outcome(request.commands())) {
            Ok(Err(error))
                if error.is_retryable_elsewhere() || (!is_write && error.is_quorum_failure()) =>
            {
                may_fall_back &= as_fallback;
                if let RequestError::Moved { epoch } = error {
                    newer_epoch = newer_epoch.max(Some(epoch));
                }
                last_error = Some(error);
            }
            Ok(Ok(KeyOutcome::Get(mut read))) => {
                // The response omits the responders, so report only the node that coordinated it.
                read.responders =
                    if as_fallback { Responders::FALLBACK } else { Responders::OWNER };
                return Ok(Forwarded::Done(KeyOutcome::Get(read)));
            }
            Ok(Err(error)) if !level.is_local() => return Err(plan.explain(error, |_| false)),
            Ok(outcome) => return outcome.map(Forwarded::Done),
            Err(Refusal::Unknown(_)) if is_write && Instant::now() >= deadline => {
                return Err(RequestError::deadline_exceeded(&tally, true));
            }
            Err(Refusal::Unknown(_)) if is_write => {
                return Err(RequestError::quorum_not_reached(&tally, true));
            }
            Err(reason) => {
                may_fall_back &= !matches!(reason, Refusal::DiskFull | Refusal::Overloaded { .. });
                if let Refusal::NotOwner { epoch } = reason {
                    newer_epoch = newer_epoch.max(Some(epoch));
                }
                refusals.push(reason);
            }
        }
    }
    let newer_epoch = newer_epoch.max(worker.check_entry(plan).err().map(|other| other.epoch));
    let Some(epoch) = newer_epoch.filter(|_| Instant::now() + RETRY_PAUSE < deadline) else {
        // An owner forwards because its own disk is full.
        refusals.extend((refusals.is_empty() && plan.owns()).then_some(Refusal::DiskFull));
        let error = last_error.or_else(|| RequestError::common_cause(&refusals, false));
        return Err(error.unwrap_or_else(|| RequestError::quorum_not_reached(&tally, false)));
    };
    if epoch <= plan.view.epoch() {
        // The owner, not this node, lacks the newest document. Give it time to catch up.
        Box::pin(sleep(RETRY_PAUSE)).await;
    }
    Ok(Forwarded::Replan(epoch))
}

/// Sends the request to one node, and has memory ready for its results, since those of a write
/// cannot be fetched again. If they would be larger, the node stores nothing and reports their size.
async fn exchange(
    worker: &Worker,
    plan: &Rc<Plan>,
    to: (NodeId, bool),
    request: &KeyRequest,
) -> Result<ForwardedResponse, Refusal> {
    let send_up_to = async |results_max_bytes: Option<usize>| {
        let mut forwarded = ForwardedRequest::from(request);
        if let Some(bytes) = results_max_bytes {
            forwarded = forwarded.with_results_up_to(bytes);
        }
        let encoded = Bytes::from(encode(&forwarded));
        drop(forwarded);
        send(worker, plan, to, (request, &encoded)).await
    };
    let limit = match request {
        KeyRequest::Update(update) if update.commands.iter().any(KeyCommand::returns_data) => {
            update.results_max_bytes
        }
        _ => return send_up_to(None).await,
    };
    match (limit, plan.formed.ring.document().feature_level.has_10()) {
        (None, true) => {}
        // The receiver would ignore the limit.
        (Some(_), false) => return Ok(Err(no_memory()).into()),
        _ => return send_up_to(limit).await,
    }
    let pools = &worker.serial.memory;
    let (mut memory, mut room) = (pools.forwarded.reservation(), UNRESERVED_BYTES);
    loop {
        match send_up_to(Some(room)).await? {
            ForwardedResponse::Error(WireError::NoRoomForResults(bytes)) if bytes > room => {
                // The margin is for a key that grows meanwhile.
                room = bytes.saturating_add(bytes / 8);
                if memory.wait_for(room, request.deadline()).await.is_err() || pools.is_backed_up()
                {
                    return Ok(ForwardedResponse::Error(WireError::NoRoomForResults(bytes)));
                }
            }
            response => return Ok(response),
        }
    }
}

/// If the node finds the request late although it is not, its clock was misjudged. The refusal
/// corrects that, so the request is sent once more.
async fn send(
    worker: &Worker,
    plan: &Rc<Plan>,
    (node, as_fallback): (NodeId, bool),
    (request, encoded): (&KeyRequest, &Bytes),
) -> Result<ForwardedResponse, Refusal> {
    let (is_write, deadline) = (request.is_write(), request.deadline());
    let ends_early =
        plan.has_remote_owners() && serial::kind(plan, request) == Some(BatchKind::Atomic);
    let end = if ends_early { give_up_at(deadline).max(deadline - REPLY_TIME) } else { deadline };
    let send = async || {
        // A read gets half of the remaining time, which leaves time for another attempt.
        let now = Instant::now();
        let inbox = Inbox::new(if is_write { deadline } else { now + (deadline - now) / 2 });
        let deadline_ms =
            is_write.then(|| worker.peer_clocks.translate(node, end, worker.replica.now_ms()));
        let message = Forward { request: encoded.clone(), as_fallback, deadline_ms };
        worker.send(plan, node, message, inbox.responder());
        let response = inbox.next(deadline).await;
        waits::record(Cause::Peer(node), now);
        decode(response)
    };
    match send().await {
        Err(Refusal::Deadline) if Instant::now() < deadline => send().await,
        response => response,
    }
}

/// Returns the other owners, then the fallback nodes. The flag is true for a fallback node.
fn coordinators<'a>(
    worker: &Worker,
    plan: &'a Plan,
    level: ConsistencyLevel,
) -> impl Iterator<Item = (NodeId, bool)> + 'a {
    let owners = worker.latencies.coordinators(plan).into_iter().map(|node| (node, false));
    let fallbacks = std::iter::once_with(|| plan.fallbacks().coordinators(&plan.view.datacenter));
    let all = owners.chain(fallbacks.flatten().map(|node| (node, true)));
    all.filter(move |(node, _)| !level.is_local() || !plan.is_remote(*node))
}

fn decode(response: Option<(NodeId, Response<Bytes>)>) -> Result<ForwardedResponse, Refusal> {
    let Some((_, Response::Done(response))) = response else {
        return Err(Refusal::Unknown("no response before the deadline".to_string()));
    };
    postcard::from_bytes(&response?)
        .map_err(|error| Refusal::Unknown(format!("cannot decode the response: {error}")))
}
