//! Asks all members at once: for their counts, whether they know of a clear, or about scripts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::ring::check::MAX_BUCKETS;
use kvasir_core::usage::{ClusterUsage, Report, Selection, combine};
use tokio::time::{Instant, timeout_at};

use super::error::RequestError;
use super::worker::{Worker, serves_clients};
use crate::peer::{Peers, Reply, Request, ScriptRequest};
use crate::planted::Bug;
use crate::replica::View;

/// For how long members that are not needed are waited for.
const GRACE: Duration = Duration::from_millis(200);
/// The same about scripts. A client that is told `NOSCRIPT` loads the script again.
const SCRIPT_PATIENCE: Duration = Duration::from_millis(500);

/// The reports of the other members, under the view's document or a later one. Up to `spare` members need not respond.
pub async fn survey(
    (peers, view): (&Peers, &View),
    selection: Selection,
    spare: usize,
    deadline: Instant,
) -> BTreeMap<NodeId, Report> {
    let members =
        view.formed.iter().flat_map(|formed| formed.ring.document().members.keys().copied());
    let others = Vec::from_iter(members.filter(|node| *node != view.me));
    let request = &Request::Usage { epoch: view.epoch(), selection };
    let mut calls =
        FuturesUnordered::from_iter(
            others.iter().filter_map(|&node| {
                let address = view.reachable(node).filter(|_| !view.members[&node].outdated)?;
                Some(async move {
                    (node, peers.call(node, address, None, request.clone(), deadline).await)
                })
            }),
        );
    let (mut reports, soon) = (BTreeMap::new(), deadline.min(Instant::now() + GRACE));
    loop {
        let until = if others.len() - reports.len() <= spare { soon } else { deadline };
        match timeout_at(until, calls.next()).await {
            Ok(Some((node, Ok(Reply::Usage(report))))) => _ = reports.insert(node, *report),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return reports,
        }
    }
}

/// See [`Coordinator::ask_peers`](super::request::Coordinator::ask_peers).
pub(super) async fn scripts(
    worker: &Worker,
    request: ScriptRequest,
    deadline: Instant,
) -> Option<Bytes> {
    let (view, deadline) = (worker.views.load(), deadline.min(Instant::now() + SCRIPT_PATIENCE));
    let members =
        view.formed.as_ref()?.ring.document().members.keys().filter(|node| **node != view.me);
    let mut calls = FuturesUnordered::from_iter(members.filter_map(|&node| {
        let address = view.reachable(node).filter(|_| !view.members[&node].outdated)?;
        Some(worker.peers.call(node, address, None, Request::Script(request.clone()), deadline))
    }));
    while let Some(reply) = calls.next().await {
        if let Ok(Reply::Script(Some(source))) = reply {
            return Some(source);
        }
    }
    None
}

/// See [`Coordinator::usage`](super::request::Coordinator::usage).
pub(super) async fn usage(
    worker: &Worker,
    selection: Selection,
    deadline: Instant,
) -> Result<ClusterUsage, RequestError> {
    let view = worker.views.load();
    let document = view.formed.as_ref().ok_or(RequestError::NotFormed)?.ring.document();
    serves_clients(&view)?;
    let minority = document.replication.values().sum::<u32>() as usize / 2;
    let others = survey((&worker.peers, &view), selection.clone(), minority, deadline).await;
    let own = worker.replica.usage_report(&worker.views.load(), &worker.standins, &selection);
    Ok(combine(document.partition_bits, others.values().chain([&own])))
}

/// See [`Coordinator::fence`](super::request::Coordinator::fence).
pub(super) async fn fence(
    worker: &Worker,
    bucket: &[u8],
    epoch: u64,
    deadline: Instant,
) -> Option<Vec<NodeId>> {
    let view = worker.views.reach(epoch, deadline).await.then(|| worker.views.load())?;
    let document = view.formed.as_ref()?.ring.document();
    let cleared = &document.clears.buckets;
    if view.has_outdated()
        || view.left
        || (cleared.len() >= MAX_BUCKETS && !cleared.contains_key(bucket))
    {
        return None;
    }
    let mut spare = (document.members.len() - 1) / 2;
    if !worker.planted.is(Bug::ClearUnconfirmed) {
        spare = spare.min(document.fewest_writers(bucket).saturating_sub(1) as usize);
    }
    let confirmed =
        survey((&worker.peers, &view), Selection::Buckets(Vec::new()), spare, deadline).await;
    let silent = Vec::from_iter(
        document
            .members
            .keys()
            .copied()
            .filter(|node| *node != view.me && !confirmed.contains_key(node)),
    );
    (silent.len() <= spare).then_some(silent)
}
