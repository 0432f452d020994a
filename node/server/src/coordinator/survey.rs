//! Requests that go to all members at once: usage counts, the checks of a clear, scripts, and
//! orders for Redis connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::quorum::QuorumProgress;
use kvasir_core::ring::document::check::MAX_BUCKETS;
use kvasir_core::ring::{Mode, Partition};
use kvasir_core::usage::{ClusterUsage, UsageQuery, UsageReport, combine};
use tokio::time::{Instant, sleep, timeout_at};

use super::request::error::RequestError;
use super::worker::{RETRY_PAUSE, Worker, serves_clients};
use crate::diagnosis::waits::{self, Cause};
use crate::peer::{Peers, PopReport, Reply, Request, ScriptRequest};
use crate::planted::{Bug, is_planted};
use crate::replica::ClusterView;

/// How long to wait for members whose response is optional.
const GRACE: Duration = Duration::from_millis(200);
/// How long to wait for peers' scripts. The client then gets `NOSCRIPT` and loads the script again.
const SCRIPT_TIMEOUT: Duration = Duration::from_millis(500);
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(1);
const POP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Collects usage reports from the other members, each of which first adopts this node's cluster
/// document. Once at most `max_missing` reports are outstanding, waits no longer than `GRACE`.
pub async fn survey(
    (peers, view): (&Peers, &ClusterView),
    selection: UsageQuery,
    max_missing: usize,
    deadline: Instant,
) -> BTreeMap<NodeId, UsageReport> {
    let members =
        view.formed.iter().flat_map(|formed| formed.ring.document().members.keys().copied());
    let others = Vec::from_iter(members.filter(|node| *node != view.me));
    let request = &Request::Usage { epoch: view.epoch(), selection };
    let mut calls =
        FuturesUnordered::from_iter(
            others.iter().filter_map(|&node| {
                let address = view.reachable(node)?;
                Some(async move {
                    (node, peers.call(node, address, None, request.clone(), deadline).await)
                })
            }),
        );
    let (mut reports, mut failed, sent) = (BTreeMap::new(), Vec::new(), Instant::now());
    let grace_deadline = deadline.min(sent + GRACE);
    loop {
        let until =
            if others.len() - reports.len() <= max_missing { grace_deadline } else { deadline };
        match timeout_at(until, calls.next()).await {
            Ok(Some((node, Ok(Reply::Usage(report))))) => _ = reports.insert(node, *report),
            Ok(Some((node, _))) => failed.push(node),
            Ok(None) => return reports,
            Err(_) => {
                // Only a call that ends records its own wait.
                let mut asked = others.iter().filter(|node| view.reachable(**node).is_some());
                let late = asked.find(|node| !reports.contains_key(node) && !failed.contains(node));
                waits::record(late.map_or(Cause::Peers, |node| Cause::Peer(*node)), sent);
                return reports;
            }
        }
    }
}

/// See
/// [`Coordinator::broadcast_script_request`](super::request::Coordinator::broadcast_script_request).
pub(super) async fn scripts(
    worker: &Worker,
    request: ScriptRequest,
    deadline: Instant,
) -> Option<Bytes> {
    let (view, deadline) = (worker.views.load(), deadline.min(Instant::now() + SCRIPT_TIMEOUT));
    let members =
        view.formed.as_ref()?.ring.document().members.keys().filter(|node| **node != view.me);
    let mut calls = FuturesUnordered::from_iter(members.filter_map(|&node| {
        let address = view.reachable(node)?;
        Some(worker.peers.call(node, address, None, Request::Script(request.clone()), deadline))
    }));
    while let Some(reply) = calls.next().await {
        if let Ok(Reply::Script(Some(source))) = reply {
            return Some(source);
        }
    }
    None
}

/// See [`Coordinator::order_clients`](super::request::Coordinator::order_clients).
pub(super) async fn clients(worker: &Worker, order: Bytes) -> Vec<Bytes> {
    let (view, deadline) = (worker.views.load(), Instant::now() + CLIENTS_TIMEOUT);
    let document = view.formed.as_ref().map(|formed| formed.ring.document());
    let members = document.into_iter().filter(|one| one.feature_level.has_10());
    let ask = async |node: &NodeId| {
        let (address, request) = (view.reachable(*node)?, Request::Clients(order.clone()));
        match worker.peers.call(*node, address, None, request, deadline).await {
            Ok(Reply::Message(reply)) => Some(reply),
            _ => None,
        }
    };
    let others = members.flat_map(|one| one.members.keys()).filter(|node| **node != view.me);
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

/// See [`Coordinator::usage`](super::request::Coordinator::usage).
pub(super) async fn usage(
    worker: &Worker,
    selection: UsageQuery,
    deadline: Instant,
) -> Result<ClusterUsage, RequestError> {
    let view = worker.views.load();
    let document = view.formed.as_ref().ok_or(RequestError::NotFormed)?.ring.document();
    serves_clients(&view)?;
    let minority = *document.replica_range().start() as usize / 2;
    let others = survey((&worker.peers, &view), selection.clone(), minority, deadline).await;
    let own = worker.replica.usage_report(&worker.views.load(), &worker.hint_store, &selection);
    let reports = || others.iter().chain([(&view.me, &own)]);
    let mut usage = combine(document.partition_bits, reports().map(|(_, report)| report));
    let bucket: &[u8] = match &selection {
        UsageQuery::Buckets(names) if names.len() == 1 => names[0].as_bytes(),
        _ => b"",
    };
    usage.complete = usage.complete && has_read_quorums(worker, &view, bucket, reports());
    Ok(usage)
}

/// Whether a majority of the owners has counted each partition, or as many as a read of `bucket`
/// needs. Fewer may all have missed a write.
fn has_read_quorums<'a>(
    worker: &Worker,
    view: &Arc<ClusterView>,
    bucket: &[u8],
    reports: impl Iterator<Item = (&'a NodeId, &'a UsageReport)>,
) -> bool {
    let Some(formed) = &view.formed else { return false };
    let mut reporters = BTreeMap::<Partition, Vec<NodeId>>::new();
    for (node, report) in reports {
        for (partition, _) in &report.partitions {
            reporters.entry(*partition).or_default().push(*node);
        }
    }
    let reaches_level = |partition, nodes: &[NodeId]| {
        let plan = worker.plan_partition(view.clone(), bucket, partition).ok()?;
        let mut tally = plan.read_tally(plan.settings.r).ok()?;
        Some(nodes.iter().any(|node| tally.ack(*node) == Ok(QuorumProgress::Done)))
    };
    Partition::all(formed.ring.document().partition_bits).all(|partition| {
        let nodes = reporters.remove(&partition).unwrap_or_default();
        2 * nodes.len() > formed.ring.slots(partition).len()
            || reaches_level(partition, &nodes) == Some(true)
    })
}

/// See [`Coordinator::fence`](super::request::Coordinator::fence).
pub(super) async fn fence(
    worker: &Worker,
    bucket: &[u8],
    epoch: u64,
    deadline: Instant,
) -> Option<Vec<NodeId>> {
    let view = worker.views.wait_for_epoch(epoch, deadline).await.then(|| worker.views.load())?;
    let document = view.formed.as_ref()?.ring.document();
    let cleared = &document.clears.buckets;
    if view.left || (cleared.len() >= MAX_BUCKETS && !cleared.contains_key(bucket)) {
        return None;
    }
    let mut max_missing = (document.members.len() - 1) / 2;
    if !is_planted(Bug::ClearUnconfirmed) {
        max_missing = max_missing.min(document.min_write_acks(bucket).saturating_sub(1) as usize);
    }
    let confirmed =
        survey((&worker.peers, &view), UsageQuery::Buckets(Vec::new()), max_missing, deadline)
            .await;
    let unconfirmed = Vec::from_iter(
        document
            .members
            .keys()
            .copied()
            .filter(|node| *node != view.me && !confirmed.contains_key(node)),
    );
    (unconfirmed.len() <= max_missing).then_some(unconfirmed)
}

/// See [`Coordinator::await_pops`](super::request::Coordinator::await_pops).
pub(super) async fn await_pops(
    worker: &Worker,
    bucket: &Bytes,
    since: Instant,
    timeout: Duration,
) -> bool {
    let (view, deadline) = (&worker.views.load(), Instant::now() + timeout);
    let Some(document) = view.formed.as_ref().map(|formed| formed.ring.document()) else {
        return true;
    };
    let asks_others = document.settings(bucket).mode == Mode::Redis;
    let members = document.members.keys().filter(|node| asks_others && **node != view.me);
    let ask = async |node| -> Option<PopReport> {
        if node == view.me {
            return Some(worker.pop_report(bucket));
        }
        let (request, deadline) =
            (Request::PopReport { bucket: bucket.clone() }, Instant::now() + timeout / 4);
        match worker.peers.call(node, view.reachable(node)?, None, request, deadline).await {
            Ok(Reply::PopReport(report)) => Some(report),
            _ => None,
        }
    };
    let is_quiet = async |node: &NodeId| {
        let Some(first) = ask(*node).await else { return true };
        let mut report = first;
        while report.oldest.is_some_and(|oldest| oldest <= first.tick) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POP_POLL_INTERVAL).await;
            let Some(next) = ask(*node).await else { return false };
            report = next;
        }
        // The reply's travel time counts as elapsed, which errs on the safe side.
        report.undo_age.is_none_or(|age| age > since.elapsed())
    };
    !join_all(members.chain([&view.me]).map(is_quiet)).await.contains(&false)
}

impl Worker {
    /// Returns a member whose cluster document is newer than `epoch`, if one says so in time.
    pub async fn member_ahead_of(&self, epoch: u64, deadline: Instant) -> Option<NodeId> {
        let view = self.views.load();
        let members = view.formed.as_ref()?.ring.document().members.keys();
        let calls =
            members.filter(|node| **node != view.me).filter_map(|&node| {
                let (address, request) =
                    (view.reachable(node)?, Request::FetchDocument { have_epoch: epoch });
                Some(async move {
                    (node, self.peers.call(node, address, None, request, deadline).await)
                })
            });
        let mut calls = FuturesUnordered::from_iter(calls);
        while let Some((node, reply)) = calls.next().await {
            if let Ok(Reply::Document(Some(_))) = reply {
                return Some(node);
            }
        }
        None
    }

    /// Waits until all reachable members have this node's cluster document, or for the deadline.
    pub async fn spread_document(&self, deadline: Instant) {
        while Instant::now() < deadline {
            let (view, nothing) = (self.views.load(), UsageQuery::Buckets(Vec::new()));
            let confirmed = survey((&self.peers, &view), nothing, 0, deadline).await;
            let mut members =
                view.formed.iter().flat_map(|formed| formed.ring.document().members.keys());
            if members.all(|node| {
                *node == view.me || confirmed.contains_key(node) || view.reachable(*node).is_none()
            }) {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
