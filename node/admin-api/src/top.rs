//! `GET /v1/top`: the cluster's slow nodes, slow requests, and hottest and largest keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::text::short_id;

pub const LIMIT_DEFAULT: usize = 10;
/// The most entries of each list, also in a member's report.
pub const LIMIT_MAX: usize = 128;
/// A node is slow if it takes this many times as long as the fastest, and this much longer.
const SLOW_FACTOR: f64 = 3.0;
const SLOW_MARGIN_MS: f64 = 8.0;
/// Within a data center, this is slow even if no node is faster.
const SLOW_MS: f64 = 50.0;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Top {
    /// All members. Those without a report come first, then the slow ones.
    pub nodes: Vec<TopNode>,
    pub hot_keys: Vec<HotKey>,
    pub large_keys: Vec<LargeKey>,
    pub slow_requests: Vec<SlowRequest>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopNode {
    pub id: NodeId,
    pub machine: String,
    /// The shortest round trip to it that other nodes of its data center have just measured.
    pub round_trip_ms: Option<f64>,
    /// Whether that is far longer than usual, or than to the fastest node.
    pub slow: bool,
    /// Estimated requests for keys from its clients in the last minute.
    pub requests: u64,
    /// Why its keys and requests are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A bucket and a key. A name that is not UTF-8 is approximated, and also given in Base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyName {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bucket: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket_base64: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    #[serde(flatten)]
    pub name: KeyName,
    /// Estimated requests in the last minute.
    pub requests: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LargeKey {
    #[serde(flatten)]
    pub name: KeyName,
    /// The size of its largest replica, with siblings and metadata, before compression.
    pub stored_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlowRequest {
    /// The node that received it.
    pub node: NodeId,
    /// The time since it ended.
    pub ago_ms: u64,
    pub api: String,
    pub command: String,
    /// The number of other commands that ran with it, in a pipeline or transaction.
    pub other_commands: usize,
    /// Its first key. This and `client` are absent unless the caller may read the bucket.
    #[serde(flatten)]
    pub name: KeyName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    pub duration_ms: f64,
    pub spent: TimeSpent,
    /// How many logged requests it stands for: those with the same node, command and key.
    pub count: u64,
}

/// The parts of a request's duration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TimeSpent {
    pub queue_ms: f64,
    pub lease_ms: f64,
    pub disk_ms: f64,
    pub peer_ms: f64,
    /// In a database of mode `serial`: until a leader answered, for its loads, and for its commit.
    #[serde(default)]
    pub leader_ms: f64,
    #[serde(default)]
    pub load_ms: f64,
    #[serde(default)]
    pub commit_ms: f64,
    pub other_ms: f64,
    /// The peer with the longest single wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<NodeId>,
}

/// One member's contribution to a [`Top`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TopReport {
    pub requests: u64,
    pub round_trips_ms: BTreeMap<NodeId, f64>,
    /// Its own lists, without `nodes`.
    pub lists: Top,
}

pub struct MemberReport {
    pub id: NodeId,
    pub machine: String,
    pub report: Result<TopReport, String>,
}

impl KeyName {
    pub fn new(bucket: &[u8], key: &[u8]) -> Self {
        let text = |name| String::from_utf8_lossy(name).into_owned();
        let exact = |name| str::from_utf8(name).is_err().then(|| BASE64_STANDARD.encode(name));
        Self {
            bucket: text(bucket),
            bucket_base64: exact(bucket),
            key: text(key),
            key_base64: exact(key),
        }
    }

    /// Returns the bucket and the key.
    pub fn to_bytes(&self) -> [Vec<u8>; 2] {
        [(&self.bucket, &self.bucket_base64), (&self.key, &self.key_base64)].map(|(text, exact)| {
            let decode = |exact| BASE64_STANDARD.decode(exact).unwrap_or_default();
            exact.as_ref().map_or_else(|| text.clone().into_bytes(), decode)
        })
    }
}

/// Names the parts that took at least a twentieth of the time, longest first.
impl fmt::Display for TimeSpent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = self.peer.map_or("peer".to_owned(), |node| format!("peer {}", short_id(node)));
        let mut parts = [
            ("other", self.other_ms),
            ("queue", self.queue_ms),
            ("lease", self.lease_ms),
            ("disk", self.disk_ms),
            (&peer, self.peer_ms),
            ("leader", self.leader_ms),
            ("load", self.load_ms),
            ("commit", self.commit_ms),
        ];
        parts.sort_by(|a, b| b.1.total_cmp(&a.1));
        let least = parts.iter().map(|(_, ms)| ms).sum::<f64>() / 20.0;
        let shown = parts.iter().filter(|(_, ms)| *ms > least);
        out.write_str(
            &Vec::from_iter(shown.map(|(name, ms)| format!("{name}: {ms:.1} ms"))).join(", "),
        )
    }
}

impl Top {
    /// Combines the reports for a caller. The empty bucket name stands for all buckets.
    pub fn from_reports(members: Vec<MemberReport>, can_read: impl Fn(&[u8]) -> bool) -> Self {
        let nodes = nodes(&members);
        let is_readable = |name: &KeyName| can_read(&name.to_bytes()[0]);
        let (mut hot, mut large, mut slow_requests) =
            (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for TopReport { lists, .. } in members.into_iter().filter_map(|member| member.report.ok()) {
            for HotKey { name, requests } in lists.hot_keys {
                let sum = hot.entry(name).or_insert(0);
                *sum = requests.saturating_add(*sum);
            }
            for LargeKey { name, stored_bytes } in lists.large_keys {
                let largest = large.entry(name).or_insert(0);
                *largest = stored_bytes.max(*largest);
            }
            slow_requests.extend(lists.slow_requests);
        }
        for request in slow_requests.iter_mut().filter(|request| !is_readable(&request.name)) {
            (request.name, request.client) = Default::default();
        }
        let [hot, large] =
            [hot, large].map(|keys| keys.into_iter().filter(|(name, _)| is_readable(name)));
        Self {
            nodes,
            hot_keys: hot.map(|(name, requests)| HotKey { name, requests }).collect(),
            large_keys: large.map(|(name, stored_bytes)| LargeKey { name, stored_bytes }).collect(),
            slow_requests,
        }
    }

    /// Sorts and shortens the lists. Slow requests go by their age in minutes first, so that a past
    /// incident does not hide the current one.
    #[must_use]
    pub fn first(mut self, limit: usize) -> Self {
        self.hot_keys.sort_by_key(|key| Reverse(key.requests));
        self.large_keys.sort_by_key(|key| Reverse(key.stored_bytes));
        self.slow_requests.sort_by(|a, b| {
            (a.ago_ms / 60_000)
                .cmp(&(b.ago_ms / 60_000))
                .then(b.duration_ms.total_cmp(&a.duration_ms))
        });
        self.slow_requests = without_repeats(self.slow_requests);
        self.hot_keys.truncate(limit);
        self.large_keys.truncate(limit);
        self.slow_requests.truncate(limit);
        self
    }
}

/// Keeps the first of similar requests, so that one hot key does not fill the list.
fn without_repeats(requests: Vec<SlowRequest>) -> Vec<SlowRequest> {
    let (mut kept, mut indexes) = (Vec::<SlowRequest>::new(), BTreeMap::new());
    for request in requests {
        let id = (request.node, request.api.clone(), request.command.clone(), request.name.clone());
        let index = *indexes.entry(id).or_insert(kept.len());
        match kept.get_mut(index) {
            Some(first) => first.count = first.count.saturating_add(request.count),
            None => kept.push(request),
        }
    }
    kept
}

fn nodes(members: &[MemberReport]) -> Vec<TopNode> {
    // To a slow node all peers look slow, so the best measurement counts.
    let mut best = BTreeMap::new();
    for (node, ms) in members.iter().flat_map(|one| &one.report).flat_map(|one| &one.round_trips_ms)
    {
        let least = best.entry(*node).or_insert(*ms);
        *least = ms.min(*least);
    }
    let fastest = best.values().copied().reduce(f64::min).unwrap_or(0.0);
    let slow_ms = (fastest * SLOW_FACTOR).max(fastest + SLOW_MARGIN_MS).min(SLOW_MS);
    let mut nodes =
        Vec::from_iter(members.iter().map(|MemberReport { id, machine, report }| TopNode {
            id: *id,
            machine: machine.clone(),
            round_trip_ms: best.get(id).copied(),
            slow: best.get(id).is_some_and(|ms| *ms >= slow_ms),
            requests: report.as_ref().map_or(0, |report| report.requests),
            failure: report.as_ref().err().cloned(),
        }));
    nodes.sort_by_cached_key(|node| (node.failure.is_none(), !node.slow, node.machine.clone()));
    nodes
}
