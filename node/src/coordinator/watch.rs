//! Waits until a key holds something that its client has not seen.
//!
//! The watcher registers with the key's owners and then reads. An owner whose record changes afterwards notifies this node
//! (`replica/watches.rs`), and the watcher registers and reads again. A write reaches every owner, so a majority of
//! registrations survives the loss of one. The watcher also starts over when the owners change, fail or restart.
//!
//! A notification only says when to read. So a lost one delays the answer until the read at the end of the wait, and nothing
//! is answered that an ordinary read would not return.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::version::Context;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, timeout_at};

use super::conditions::{Conditions, Tags, Verdict};
use super::error::RequestError;
use super::inbox::{Inbox, Response};
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::request::{GetOutcome, GetRequest, WatchRequest};
use super::route;
use super::worker::Worker;
use crate::peer::{Operation, Refusal, Reply};

/// How long registrations are waited for, and how soon they are tried again if too few succeeded.
const RETRY: Duration = Duration::from_secs(1);

/// What a client has seen.
struct Seen {
    context: Context,
    /// Whether the client sent the context.
    has_token: bool,
    /// An expiry, or the removal of a field, changes what is shown but not the context.
    shown: Option<(Context, Conditions)>,
}

impl Seen {
    fn new(plan: &Plan, request: &WatchRequest) -> Result<Self, RequestError> {
        let context = plan.context(request.token.as_deref())?;
        let shown = request.etags.clone().map(|tags| (context.clone(), unless(tags)));
        Ok(Self { context, has_token: request.token.is_some(), shown })
    }

    fn is_outdated_by(&mut self, outcome: &GetOutcome) -> bool {
        let (context, etag) =
            (outcome.set.context(), outcome.view().etag().map(|etag| etag.to_string()));
        let by_context = self.has_token || self.shown.is_none();
        // After a clear, or once the tombstone is erased, no context is left.
        let is_erased = context.is_empty() && !self.context.is_empty();
        if by_context && (is_erased || !self.context.includes(context)) {
            return true;
        }
        let Some((then, conditions)) = &self.shown else {
            self.shown =
                etag.map(|etag| (context.clone(), unless(Tags::Listed(vec![(etag, false)]))));
            self.has_token = true;
            return false;
        };
        // A replica that lags shows something else too, but nothing newer.
        context.includes(then) && conditions.judge(etag.as_deref()) == Verdict::Hold
    }
}

fn unless(tags: Tags) -> Conditions {
    Conditions { if_match: None, if_none_match: Some(tags) }
}

/// See [`Coordinator::watch`](super::request::Coordinator::watch).
pub(super) async fn watch(
    worker: &Worker,
    request: WatchRequest,
) -> Result<Option<GetOutcome>, RequestError> {
    let (get, watches, until) = (&request.get, &*worker.watches, Instant::now() + request.wait);
    let timeout = get.deadline.saturating_duration_since(Instant::now());
    let plan = || worker.plan(&get.bucket, &get.key);
    let (mut seen, mut waiter) = plan()
        .and_then(|plan| Ok((Seen::new(&plan, &request)?, watches.waiter(plan.key.hash()))))?;
    let mut topology = worker.views.topology();
    loop {
        waiter.woken.mark_unchanged();
        topology.mark_unchanged();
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
            if seen.is_outdated_by(&outcome) {
                return Ok(Some(outcome));
            }
            for at_ms in outcome.view().groups.iter().filter_map(|group| group.expires_ms) {
                let left = Duration::from_millis(at_ms.saturating_sub(outcome.now_ms) + 1);
                wake = wake.min(Instant::now() + left.min(request.wait));
            }
        }
        if is_last {
            return Ok(None);
        }
        let woken = async {
            tokio::select! {
                biased;
                _ = waiter.woken.changed() => {}
                () = owners.changed(&mut topology, plan) => {}
            }
        };
        let _ = timeout_at(wake, woken).await;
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

    async fn changed(
        &self,
        topology: &mut Receiver<()>,
        plan: impl Fn() -> Result<Plan, RequestError>,
    ) {
        while topology.changed().await.is_ok() && plan().is_ok_and(|plan| Self::of(&plan) == *self)
        {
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
