//! Forwards a request to an owner: a write of a key that this node does not own or has no room for, and any request once this
//! node has left the cluster.
//!
//! A write goes to the next owner only if the previous one certainly did not apply it. If no owner is reachable and the quorum
//! is sloppy, fallback nodes are tried. A request at a local consistency level stays in this data center.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Level;
use tokio::time::{Instant, sleep};

use super::error::RequestError;
use super::inbox::{Inbox, Response};
use super::metrics::Metrics;
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::request::{KeyOutcome, KeyRequest, Responders};
use super::wire::{Answer, Order};
use super::worker::{RETRY_PAUSE, Worker};
use crate::peer::{Operation, Refusal, Reply, encode};

/// The result of forwarding.
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(super) enum Forwarded {
    Done(KeyOutcome),
    /// This node is the next fallback node.
    ToSelf,
    /// Nothing was applied, and the document of this epoch names other owners.
    Replan(u64),
}

struct Forward {
    request: Bytes,
    as_fallback: bool,
}

impl Message for Forward {
    type Response = Bytes;

    fn operation(&self, early: Duration) -> Operation {
        let early_ms = early.as_millis().try_into().unwrap_or(u32::MAX);
        Operation::Coordinate {
            request: self.request.clone(),
            as_fallback: self.as_fallback,
            early_ms,
        }
    }

    fn complete(sent: Envelope<Self>, _: &Worker, node: NodeId, reply: Result<Reply, Refusal>) {
        let answer = reply.and_then(|reply| match reply {
            Reply::Coordinated(answer) => Ok(answer),
            other => Err(other.unexpected()),
        });
        sent.responder.respond(node, answer);
    }

    fn bytes(&self) -> usize {
        self.request.len()
    }
}

/// Tries one coordinator after the other.
pub(super) async fn forward(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<Forwarded, RequestError> {
    let (writes, deadline) = (request.is_write(), request.deadline());
    let level = request.level().unwrap_or(if writes { plan.settings.w } else { plan.settings.r });
    let tally = if writes { plan.write_tally(level)? } else { plan.read_tally(level)? };
    let encoded = Bytes::from(encode(&Order::from(request)));
    Metrics::count(&worker.metrics.forwarded);
    let (mut refusals, mut last_error, mut newer) = (Vec::new(), None, None);
    // What an owner refused because it is full or overloaded must not be stored around it.
    let mut may_fall_back = request.sloppy().unwrap_or(plan.settings.sloppy) && !plan.owns();
    for (node, as_fallback) in coordinators(worker, plan, level) {
        let now = Instant::now();
        if as_fallback && !may_fall_back {
            break;
        } else if now >= deadline {
            return Err(RequestError::late(&tally, false));
        } else if node == plan.view.me {
            return Ok(Forwarded::ToSelf);
        }
        // A read leaves time for another attempt.
        let inbox = Inbox::new(if writes { deadline } else { now + (deadline - now) / 2 });
        worker.send(
            plan,
            node,
            Forward { request: encoded.clone(), as_fallback },
            inbox.responder(),
        );
        match decode(inbox.next(deadline).await).map(Answer::outcome) {
            Ok(Err(error)) if error.is_elsewhere() || (!writes && error.is_short()) => {
                may_fall_back &= as_fallback;
                if let RequestError::Moved { epoch } = error {
                    newer = newer.max(Some(epoch));
                }
                last_error = Some(error);
            }
            Ok(Ok(KeyOutcome::Get(mut read))) => {
                // The response does not say who took part, but its coordinator did.
                read.responders =
                    if as_fallback { Responders::FALLBACK } else { Responders::OWNER };
                return Ok(Forwarded::Done(KeyOutcome::Get(read)));
            }
            Ok(outcome) => return outcome.map(Forwarded::Done),
            Err(Refusal::Unknown(_)) if writes && Instant::now() >= deadline => {
                return Err(RequestError::late(&tally, true));
            }
            Err(Refusal::Unknown(_)) if writes => return Err(RequestError::too_few(&tally, true)),
            Err(why) => {
                may_fall_back &= !matches!(why, Refusal::DiskFull | Refusal::Overloaded { .. });
                if let Refusal::NotOwner { epoch } = why {
                    newer = newer.max(Some(epoch));
                }
                refusals.push(why);
            }
        }
    }
    let newer = newer.max(worker.check(plan).err().map(|other| other.epoch));
    let Some(epoch) = newer.filter(|_| Instant::now() + RETRY_PAUSE < deadline) else {
        let error = last_error.or_else(|| RequestError::shared(&refusals, false));
        return Err(error.unwrap_or_else(|| RequestError::too_few(&tally, false)));
    };
    if epoch <= plan.view.epoch() {
        // It is the owner that lacks the newest document.
        Box::pin(sleep(RETRY_PAUSE)).await;
    }
    Ok(Forwarded::Replan(epoch))
}

/// The other owners, then the fallback nodes; each with whether it is one.
fn coordinators<'a>(
    worker: &Worker,
    plan: &'a Plan,
    level: Level,
) -> impl Iterator<Item = (NodeId, bool)> + 'a {
    let owners = worker.latencies.coordinators(plan).into_iter().map(|node| (node, false));
    let fallbacks = std::iter::once_with(|| plan.fallbacks().coordinators(&plan.view.datacenter));
    let all = owners.chain(fallbacks.flatten().map(|node| (node, true)));
    all.filter(move |(node, _)| !level.is_local() || !plan.is_remote(*node))
}

fn decode(response: Option<(NodeId, Response<Bytes>)>) -> Result<Answer, Refusal> {
    let Some((_, Response::Done(answer))) = response else {
        return Err(Refusal::Unknown("no response before the deadline".to_string()));
    };
    postcard::from_bytes(&answer?)
        .map_err(|error| Refusal::Unknown(format!("cannot decode the response: {error}")))
}
