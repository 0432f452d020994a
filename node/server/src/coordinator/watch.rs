//! Waits until a key has a version that the client has not seen.
//!
//! The watcher registers with the key's owners and then reads. An owner whose record changes
//! afterwards notifies this node (`replica/watches.rs`), and the watcher registers and reads again.
//! A write reaches every owner, so a majority of registrations survives the loss of one. The
//! watcher also starts over when the owners change, fail or restart.
//!
//! A notification only triggers a read. So a lost one merely delays the response until the read at
//! the end of the wait, and a watch returns nothing that an ordinary read would not. [`filter`]
//! keeps a read from lagging replicas from being reported as a change.

pub(super) mod filter;

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::version::Context;
use tokio::time::{Instant, timeout_at};

use super::messages::fetch::{Fetch, ReplicaVersion};
use super::messages::inbox::{Inbox, Response};
use super::messages::outbox::{Envelope, Message};
use super::request::error::RequestError;
use super::request::{GetOutcome, GetRequest, WatchOutcome, WatchRequest};
use super::route;
use super::worker::Worker;
use super::worker::plan::Plan;
use crate::peer::{Operation, Refusal, Reply};
use filter::{ChangeStatus, ClientState};

/// How long to wait for registrations, and how soon to retry if too few succeeded.
const REGISTER_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the contexts of other replicas.
const CONTEXT_TIMEOUT: Duration = Duration::from_millis(500);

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
        (ClientState::new(context, request.etags.clone()), watches.waiter(plan.key.hash()))
    };
    loop {
        waiter.woken.mark_unchanged();
        let is_last = Instant::now() >= until || watches.is_closed();
        let (owners, is_registered) = {
            let plan = Rc::new(plan()?);
            (OwnerSnapshot::from_plan(&plan), is_last || register(worker, &plan, until).await)
        };
        let mut wake_at =
            if is_registered { until } else { until.min(Instant::now() + REGISTER_INTERVAL) };
        {
            let _turn = watches.reads.acquire().await;
            worker.metrics.watch_reads.fetch_add(1, Relaxed);
            let get = GetRequest { deadline: Instant::now() + timeout, ..get.clone() };
            let outcome = Box::pin(route::get(worker, get)).await?;
            if outcome.token == request.token {
                // A token may be abbreviated. An equal one proves that the client saw it all.
                seen.context.join(outcome.set.context());
            }
            let has_changed =
                match outcome.process(request.get.deadline, |read| seen.evaluate(read)).await {
                    ChangeStatus::Unchanged => false,
                    ChangeStatus::Changed => true,
                    // A leader's read is never behind.
                    ChangeStatus::ChangedUnlessBehind if plan()?.has_leader() => true,
                    ChangeStatus::ChangedUnlessBehind => {
                        !Box::pin(is_behind(worker, &Rc::new(plan()?), &outcome, &seen.context))
                            .await
                    }
                };
            let GetOutcome { responders, replicas, .. } = outcome;
            // A client that has seen nothing takes "unchanged" to mean that the key is missing.
            if has_changed || (is_last && request.token.is_none() && request.etags.is_none()) {
                outcome.confirm_if_absent(request.get.sloppy)?;
            }
            if has_changed {
                return Ok(WatchOutcome::Changed(outcome));
            } else if is_last {
                return Ok(WatchOutcome::Unchanged { responders, replicas });
            } else if responders.fallbacks > 0 {
                // The notification may have been for a change that this read could not confirm.
                wake_at = wake_at.min(Instant::now() + REGISTER_INTERVAL);
            }
            for at_ms in outcome.view().groups.iter().filter_map(|group| group.expires_ms) {
                let remaining = Duration::from_millis(at_ms.saturating_sub(outcome.now_ms) + 1);
                wake_at = wake_at.min(Instant::now() + remaining.min(request.wait));
            }
        }
        let woken = async {
            tokio::select! {
                biased;
                _ = waiter.woken.changed() => {}
                () = worker.views.wait_until(|| !plan().is_ok_and(|plan| OwnerSnapshot::from_plan(&plan) == owners)) => {}
            }
        };
        let _ = timeout_at(wake_at, woken).await;
    }
}

/// Whether this read is merely behind: other replicas hold the writes that the client has seen and
/// the read lacks. If reclaim had erased those writes, no replica would hold them.
async fn is_behind(worker: &Worker, plan: &Rc<Plan>, read: &GetOutcome, seen: &Context) -> bool {
    let (mut merged, mut candidates, mut fallbacks) =
        (read.set.context().clone(), plan.fallbacks(), Vec::new());
    for owner in &plan.owners {
        fallbacks.extend(std::iter::from_fn(|| candidates.take(&owner.datacenter)));
    }
    // Query fallback nodes first, so that a write handed off meanwhile is then found at an owner.
    join_contexts(worker, plan, &fallbacks, &mut merged).await;
    let owners = plan.readers().filter(|owner| owner.health == 0).map(|owner| owner.node);
    join_contexts(worker, plan, &owners.collect::<Vec<_>>(), &mut merged).await;
    merged.includes(seen)
}

/// Adds the contexts of those nodes that respond in time.
async fn join_contexts(worker: &Worker, plan: &Rc<Plan>, nodes: &[NodeId], merged: &mut Context) {
    let inbox = Inbox::<ReplicaVersion>::new(Instant::now() + CONTEXT_TIMEOUT);
    for &node in nodes {
        if plan.owner(node).is_none() {
            worker.fetch_fallback(plan, node, inbox.responder());
        } else if node != plan.view.me {
            worker.send(plan, node, Fetch::Record(worker.known_versions(plan)), inbox.responder());
        } else if let Some(version) = worker.fetch_local(plan, usize::MAX, || inbox.responder()) {
            inbox.responder().respond(node, version);
        }
    }
    let mut awaited = nodes.len();
    while awaited > 0
        && let Some((_, response)) = inbox.next(inbox.deadline).await
    {
        let Response::Done(version) = response else { continue };
        awaited -= 1;
        let set = version.ok().and_then(|version| Some(version.set?.decode().ok()?.set));
        // A node that has not learned of a clear yet still returns the old record.
        if let Some(set) = set.filter(|set| set.incarnation() >= plan.incarnation()) {
            merged.join(set.context());
        }
    }
}

/// The state of a key's owners. A watcher registers again when it changes.
#[derive(PartialEq)]
struct OwnerSnapshot {
    entry_version: u64,
    incarnation: u64,
    /// Each owner with its health and its process nonce.
    nodes: Vec<(NodeId, u8, Option<u64>)>,
}

impl OwnerSnapshot {
    fn from_plan(plan: &Plan) -> Self {
        let process = |node| plan.view.members.get(&node).map(|member| member.process.1);
        let nodes = plan.owners.iter().map(|owner| (owner.node, owner.health, process(owner.node)));
        Self {
            entry_version: plan.route.version,
            incarnation: plan.incarnation(),
            nodes: nodes.collect(),
        }
    }
}

/// Registers with the owners. Returns whether a majority will notify this node until `until`.
pub(super) async fn register(worker: &Worker, plan: &Rc<Plan>, until: Instant) -> bool {
    let (now, me) = (Instant::now(), plan.view.me);
    let (inbox, watch) = (
        Inbox::new(now + REGISTER_INTERVAL),
        WatchRegistration(until.saturating_duration_since(now) + REGISTER_INTERVAL),
    );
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
    /// Registers `node` for the next local change of a key. Fails if there are too many watchers.
    pub fn serve_watch(&self, key: u64, node: NodeId, duration: Duration) -> Result<(), Refusal> {
        let registered = self.watches.register(key, node, Instant::now() + duration);
        registered
            .then_some(())
            .ok_or(Refusal::Overloaded { retry_after_ms: REGISTER_INTERVAL.as_millis() as u64 })
    }
}

/// A request to register a watcher for this duration.
#[derive(Clone, Copy)]
struct WatchRegistration(Duration);

impl Message for WatchRegistration {
    type Response = ();

    fn operation(&self, _: Duration) -> Operation {
        Operation::Watch { for_ms: self.0.as_millis() as u32 }
    }

    fn complete(sent: Envelope<Self>, _: &Worker, node: NodeId, reply: Result<Reply, Refusal>) {
        sent.responder.respond(node, reply.and_then(Reply::into_write_result).map(drop));
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
