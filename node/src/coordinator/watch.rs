//! Waits until a key holds something that its client has not seen.
//!
//! The watcher registers with the key's owners and then reads. An owner whose record changes afterwards notifies this node
//! (`replica/watches.rs`), and the watcher registers and reads again. A write reaches every owner, so a majority of
//! registrations survives the loss of one. The watcher also starts over when the owners change, fail or restart.
//!
//! A notification only says when to read. So a lost one delays the answer until the read at the end of the wait, and nothing
//! is answered that an ordinary read would not return. A read that only suggests a change, because the replicas that
//! responded may be behind, is not answered either (`watch_news`).

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::version::{Context, SiblingSet};
use tokio::time::{Instant, timeout_at};

use super::error::RequestError;
use super::fetch::{Fetch, Version};
use super::inbox::{Inbox, Response};
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::request::{GetOutcome, GetRequest, WatchOutcome, WatchRequest};
use super::route;
use super::watch_news::{News, Seen};
use super::worker::Worker;
use crate::peer::{Operation, Refusal, Reply};

/// How long registrations are waited for, and how soon they are tried again if too few succeeded.
const RETRY: Duration = Duration::from_secs(1);
/// How long other replicas have to say what they hold.
const PATIENCE: Duration = Duration::from_millis(500);

/// See [`Coordinator::watch`](super::request::Coordinator::watch).
pub(super) async fn watch(
    worker: &Worker,
    request: WatchRequest,
) -> Result<WatchOutcome, RequestError> {
    let (get, watches, until) = (&request.get, &*worker.watches, Instant::now() + request.wait);
    let timeout = get.deadline.saturating_duration_since(Instant::now());
    let plan = || worker.plan(&get.bucket, &get.key);
    let (mut seen, mut waiter) = {
        let plan = plan()?;
        let context =
            request.token.as_deref().map(|token| plan.context(Some(token))).transpose()?;
        (Seen::new(context, request.etags.clone()), watches.waiter(plan.key.hash()))
    };
    loop {
        waiter.woken.mark_unchanged();
        let is_last = Instant::now() >= until || watches.is_closed();
        let (owners, is_registered) = {
            let plan = Rc::new(plan()?);
            (Owners::of(&plan), is_last || register(worker, &plan, until).await)
        };
        let mut wake = if is_registered { until } else { until.min(Instant::now() + RETRY) };
        {
            let _turn = watches.reads.acquire().await;
            worker.metrics.watch_reads.fetch_add(1, Relaxed);
            let get = GetRequest { deadline: Instant::now() + timeout, ..get.clone() };
            let outcome = Box::pin(route::get(worker, get)).await?;
            if outcome.token == request.token {
                // An abbreviated token stands for the whole context that it was issued for.
                seen.context.join(outcome.set.context());
            }
            let is_news = match outcome.process(request.get.deadline, |read| seen.judge(read)).await
            {
                News::Nothing => false,
                News::Certain => true,
                News::UnlessBehind => {
                    !Box::pin(is_behind(worker, &Rc::new(plan()?), &outcome, &seen.context)).await
                }
            };
            let GetOutcome { responders, replicas, .. } = outcome;
            if is_news {
                return Ok(WatchOutcome::Changed(outcome));
            } else if is_last {
                return Ok(WatchOutcome::Unchanged { responders, replicas });
            } else if responders.fallbacks > 0 {
                // The notification may have been for a change that this read could not confirm.
                wake = wake.min(Instant::now() + RETRY);
            }
            for at_ms in outcome.view().groups.iter().filter_map(|group| group.expires_ms) {
                let left = Duration::from_millis(at_ms.saturating_sub(outcome.now_ms) + 1);
                wake = wake.min(Instant::now() + left.min(request.wait));
            }
        }
        let woken = async {
            tokio::select! {
                biased;
                _ = waiter.woken.changed() => {}
                () = worker.views.until(|| !plan().is_ok_and(|plan| Owners::of(&plan) == owners)) => {}
            }
        };
        let _ = timeout_at(wake, woken).await;
    }
}

/// Whether other replicas hold the writes that the client has seen and this read lacks. Reclaim removes them from all.
async fn is_behind(worker: &Worker, plan: &Rc<Plan>, read: &GetOutcome, seen: &Context) -> bool {
    let (mut held, mut candidates, mut fallbacks) =
        (read.set.context().clone(), plan.fallbacks(), Vec::new());
    for owner in &plan.owners {
        fallbacks.extend(std::iter::from_fn(|| candidates.take(&owner.datacenter)));
    }
    // Fallback nodes first: a write that one of them hands off meanwhile is then found at an owner.
    join_contexts(worker, plan, &fallbacks, &mut held).await;
    let owners = plan.readers().filter(|owner| owner.health == 0).map(|owner| owner.node);
    join_contexts(worker, plan, &owners.collect::<Vec<_>>(), &mut held).await;
    held.includes(seen)
}

/// Adds the contexts of those nodes that respond in time.
async fn join_contexts(worker: &Worker, plan: &Rc<Plan>, nodes: &[NodeId], held: &mut Context) {
    let inbox = Inbox::<Version>::new(Instant::now() + PATIENCE);
    for &node in nodes {
        if plan.owner(node).is_none() {
            worker.fetch_fallback(plan, node, inbox.responder());
        } else if node != plan.view.me {
            worker.send(plan, node, Fetch::Record, inbox.responder());
        } else if let Some(version) = worker.fetch_local(plan, || inbox.responder()) {
            inbox.responder().respond(node, version);
        }
    }
    let mut awaited = nodes.len();
    while awaited > 0
        && let Some((_, response)) = inbox.next(inbox.deadline).await
    {
        let Response::Done(version) = response else { continue };
        awaited -= 1;
        let set = version.ok().and_then(|version| SiblingSet::decode_shared(&version.set?).ok());
        // A node that has not heard of a clear yet still returns the old record.
        if let Some(set) = set.filter(|set| set.incarnation() >= plan.incarnation()) {
            held.join(set.context());
        }
    }
}

/// What the registrations of a watcher depend on.
#[derive(PartialEq)]
struct Owners {
    entry_version: u64,
    incarnation: u64,
    /// Each with its health and its process.
    nodes: Vec<(NodeId, u8, Option<u64>)>,
}

impl Owners {
    fn of(plan: &Plan) -> Self {
        let process = |node| plan.view.members.get(&node).map(|member| member.process.1);
        let nodes = plan.owners.iter().map(|owner| (owner.node, owner.health, process(owner.node)));
        Self {
            entry_version: plan.route.version,
            incarnation: plan.incarnation(),
            nodes: nodes.collect(),
        }
    }
}

/// Whether a majority of the owners will notify this node until then.
async fn register(worker: &Worker, plan: &Rc<Plan>, until: Instant) -> bool {
    let (now, me) = (Instant::now(), plan.view.me);
    let (inbox, watch) =
        (Inbox::new(now + RETRY), Watch(until.saturating_duration_since(now) + RETRY));
    for owner in &plan.owners {
        match owner.node == me {
            true => inbox.responder().respond(me, worker.serve_watch(plan.key.hash(), me, watch.0)),
            false => worker.send(plan, owner.node, watch, inbox.responder()),
        }
    }
    let mut registered = 0;
    for _ in &plan.owners {
        let Some((_, response)) = inbox.next(inbox.deadline).await else { break };
        registered += u32::from(matches!(response, Response::Done(Ok(()))));
        if registered >= plan.majority() {
            return true;
        }
    }
    false
}

impl Worker {
    /// Registers a node for the next change of a key here.
    ///
    /// # Errors
    /// There are too many registrations.
    pub fn serve_watch(&self, key: u64, node: NodeId, time: Duration) -> Result<(), Refusal> {
        let registered = self.watches.register(key, node, Instant::now() + time);
        registered
            .then_some(())
            .ok_or(Refusal::Overloaded { retry_after_ms: RETRY.as_millis() as u64 })
    }
}

/// A registration for so long.
#[derive(Clone, Copy)]
struct Watch(Duration);

impl Message for Watch {
    type Response = ();

    fn operation(&self, _: Duration) -> Operation {
        Operation::Watch { for_ms: self.0.as_millis() as u32 }
    }

    fn complete(sent: Envelope<Self>, _: &Worker, node: NodeId, reply: Result<Reply, Refusal>) {
        sent.responder.respond(node, reply.and_then(Reply::stored).map(drop));
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
