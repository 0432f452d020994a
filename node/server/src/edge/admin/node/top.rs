//! This node's report for `GET /v1/top`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kvasir_admin_api::top::{HotKey, KeyName, LIMIT_MAX, LargeKey, SlowRequest, Top, TopReport};
use kvasir_core::id::NodeId;
use kvasir_core::ring::document::{Document, Mode};
use kvasir_core::usage::Visibility;
use tokio::time::{Instant, timeout_at};

use crate::peer::{Peers, Request, ScriptRequest};
use crate::replica::ClusterView;
use crate::shared::NodeContext;

/// Less than the command line gives each of three servers by default.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(1_400);
/// How long a report may take to measure round trips and to read sizes.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(600);
/// Each node measures this many others, so that the cost grows linearly with the cluster.
const PROBED_PEERS: usize = 4;
/// The first probe may have to connect, and any can meet a busy moment.
const PROBES: usize = 3;

pub async fn report(shared: &NodeContext, peers: &Peers) -> TopReport {
    let (view, replica) = (shared.views.load(), &shared.replica);
    let Some(formed) = &view.formed else { return TopReport::default() };
    let (document, until) = (formed.ring.document(), Instant::now() + MEASURE_TIMEOUT);
    let sizes = timeout_at(until, replica.usage().largest.confirm(replica.store()));
    let (_, round_trips_ms) = join(sizes, round_trips(peers, &view, document, until)).await;
    let (requests, hot) = shared.hot_keys.estimate();
    let hot = hot
        .into_iter()
        .map(|one| HotKey { name: KeyName::new(&one.bucket, &one.key), requests: one.requests });
    let slow =
        shared.http_stats.requests.slow_log.entries_and_outliers().into_iter().map(|entry| {
            SlowRequest {
                node: view.me,
                ago_ms: (entry.began + entry.duration).elapsed().as_millis() as u64,
                api: entry.api.to_owned(),
                command: entry.command.to_ascii_uppercase(),
                name: KeyName::new(&entry.bucket, &entry.key),
                duration_ms: millis(entry.duration),
                spent: entry.time_spent(),
                client: Some(entry.client),
                count: 1,
                other_commands: entry.others,
            }
        });
    let lists = Top {
        nodes: Vec::new(),
        hot_keys: hot.collect(),
        large_keys: large_keys(shared),
        slow_requests: slow.collect(),
    };
    TopReport { requests, round_trips_ms, lists: lists.first(LIMIT_MAX) }
}

fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1_000.0
}

/// Forgets expired and cleared records, which would keep live ones out of the largest.
pub fn prune_largest(NodeContext { replica, views, .. }: &NodeContext) {
    let Some(formed) = views.load().formed.clone() else { return };
    let document = formed.ring.document();
    let now = Visibility::Until { expires_ms: replica.key_now_ms(), ttl_ms: u64::MAX };
    replica.usage().largest.retain(|key, summary| {
        let keeps_siblings = document.settings(key.bucket()).mode == Mode::Siblings;
        let visibility = if keeps_siblings { summary.any } else { summary.latest };
        visibility > now && summary.incarnation >= replica.incarnation(key.bucket())
    });
}

fn large_keys(shared: &NodeContext) -> Vec<LargeKey> {
    prune_largest(shared);
    let keys = shared.replica.usage().largest.list().into_iter().map(|(key, bytes)| LargeKey {
        name: KeyName::new(key.bucket(), key.key()),
        stored_bytes: bytes as u64,
    });
    keys.collect()
}

/// Probes the next members of this data center. Requests avoid a slow peer where they can, so their
/// own latencies would often miss it.
async fn round_trips(
    peers: &Peers,
    view: &ClusterView,
    document: &Document,
    until: Instant,
) -> BTreeMap<NodeId, f64> {
    let members = document.members.range(view.me..).chain(document.members.range(..view.me));
    let local =
        members.filter(|(id, member)| **id != view.me && member.datacenter == view.datacenter);
    let probed = local.filter_map(|(id, _)| Some((*id, view.reachable(*id)?))).take(PROBED_PEERS);
    let probes = probed.map(async |(node, address)| {
        Some((node, millis(round_trip(peers, node, address, until).await?)))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// If no probe returns in time, the result is how long the first has waited.
async fn round_trip(
    peers: &Peers,
    node: NodeId,
    address: &str,
    until: Instant,
) -> Option<Duration> {
    let mut shortest: Option<Duration> = None;
    for _ in 0..PROBES {
        let (request, sent) = (Request::Script(ScriptRequest::Get(String::new())), Instant::now());
        // The call's own timeout could close a connection that clients' requests are using.
        let call = peers.call(node, address, None, request, until + REPORT_TIMEOUT);
        match timeout_at(until, call).await {
            Ok(Ok(_)) => shortest = shortest.into_iter().chain([sent.elapsed()]).min(),
            Ok(Err(_)) => break,
            Err(_) => return shortest.or(Some(sent.elapsed())),
        }
    }
    shortest
}
