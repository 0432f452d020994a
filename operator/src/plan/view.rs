//! The planner's view of the ring, combined from one response per node.
//!
//! A missing response proves nothing. A node counts as a non-member only according to the newest
//! cluster document, and only if a majority of that document's members report it directly.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::{ClusterStatus, Liveness, NodeStatus, Status, Verdict};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use crate::crd::condition;
use crate::snapshot::{ObservedPod, Snapshot};

/// The lowest feature level at which the operator changes a cluster.
const MIN_FEATURE_LEVEL: i32 = 9;

#[derive(Debug)]
pub struct ClusterView<'a> {
    /// Pods whose nodes belong to this cluster, by node id.
    pub own: BTreeMap<NodeId, PodResponse<'a>>,
    /// Pods whose nodes belong to no cluster yet, by node id.
    pub blank: BTreeMap<NodeId, PodResponse<'a>>,
    /// Pods whose nodes belong to another cluster, with its id.
    pub foreign: Vec<(&'a ObservedPod, String)>,
    /// The ID of this cluster, once it is formed.
    pub cluster_id: Option<String>,
    newest: Option<(&'a Status, &'a ClusterStatus)>,
}

#[derive(Debug, Clone, Copy)]
pub struct PodResponse<'a> {
    pub pod: &'a ObservedPod,
    pub status: &'a Status,
}

impl<'a> ClusterView<'a> {
    /// Combines the nodes' responses. Also returns a blocker if it is unclear which cluster is
    /// meant.
    pub fn from_snapshot(snapshot: &'a Snapshot) -> (Self, Option<Blocker>) {
        let recorded =
            snapshot.cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
        let responses: Vec<PodResponse<'a>> = snapshot
            .pods
            .values()
            .filter_map(|pod| Some(PodResponse { pod, status: pod.status()? }))
            .collect();
        let found: BTreeSet<String> = responses
            .iter()
            .filter_map(|response| Some(response.status.cluster.as_ref()?.cluster_id.to_string()))
            .collect();
        let (cluster_id, blocker) = match (recorded, found.len()) {
            (Some(recorded), _) => (Some(recorded), None),
            (None, 0 | 1) => (found.into_iter().next(), None),
            (None, _) => {
                let all: Vec<String> = found.into_iter().collect();
                (None, Some(Blocker::SeveralClusters(all.join(", "))))
            }
        };
        let mut view = Self {
            own: BTreeMap::new(),
            blank: BTreeMap::new(),
            foreign: Vec::new(),
            cluster_id,
            newest: None,
        };
        for response in &responses {
            view.add(*response);
        }
        view.newest = most_informed(responses.iter().filter(|response| view.is_own(response)));
        (view, blocker)
    }

    fn add(&mut self, response: PodResponse<'a>) {
        let id = response.status.answered_by;
        let Some(cluster) = &response.status.cluster else {
            self.blank.insert(id, response);
            return;
        };
        if !self.is_own(&response) {
            self.foreign.push((response.pod, cluster.cluster_id.to_string()));
            return;
        }
        self.own.insert(id, response);
    }

    fn is_own(&self, response: &PodResponse) -> bool {
        let cluster = response.status.cluster.as_ref();
        cluster.is_some_and(|cluster| {
            self.cluster_id.as_deref() == Some(&cluster.cluster_id.to_string())
        })
    }

    /// Returns the summary of the newest cluster document, if any node of this cluster responds.
    pub fn cluster(&self) -> Option<&'a ClusterStatus> {
        self.newest.map(|(_, cluster)| cluster)
    }

    /// Returns the best response with the newest cluster document, as chosen by `most_informed`.
    pub fn newest(&self) -> Option<&'a Status> {
        self.newest.map(|(status, _)| status)
    }

    pub fn epoch(&self) -> i64 {
        self.cluster().map_or(0, |cluster| i64::try_from(cluster.epoch).unwrap_or(i64::MAX))
    }

    /// The level never falls, so the recorded one holds while no node reports a higher one.
    pub fn feature_level(&self, snapshot: &Snapshot) -> Option<i32> {
        let reported = self.own.values().filter_map(|node| node.status.feature_level.as_ref());
        let recorded = snapshot.cluster.status.as_ref().and_then(|status| status.feature_level);
        reported.map(|level| level.current.0.into()).chain(recorded).max()
    }

    /// Whether the cluster is formed, but has never been seen at `MIN_FEATURE_LEVEL`. Nodes before
    /// 0.9 report no level. Silence proves no upgrade, so this holds during an outage too.
    pub fn is_too_old(&self, snapshot: &Snapshot) -> bool {
        self.cluster_id.is_some()
            && self.feature_level(snapshot).is_none_or(|level| level < MIN_FEATURE_LEVEL)
    }

    pub fn members(&self) -> impl Iterator<Item = &'a NodeStatus> + use<'a> {
        let rows = self.newest.map(|(status, _)| &status.nodes);
        rows.into_iter().flatten().filter(|row| row.member.is_some())
    }

    pub fn member(&self, id: NodeId) -> Option<&'a NodeStatus> {
        self.members().find(|row| row.id == id)
    }

    /// Whether a recovery has given the node up for good.
    pub fn is_given_up(&self, id: NodeId) -> bool {
        self.newest()
            .is_some_and(|status| status.nodes.iter().any(|row| row.id == id && row.given_up))
    }

    /// Whether the node is no member, but can become one.
    pub fn is_newcomer(&self, id: NodeId) -> bool {
        self.member(id).is_none() && !self.is_given_up(id)
    }

    pub fn member_by_id_str(&self, id: &str) -> Option<&'a NodeStatus> {
        self.members().find(|row| row.id.to_string() == id)
    }

    /// Returns the pod that responds as node `id`, which need not be a member.
    pub fn pod_of(&self, id: NodeId) -> Option<&'a ObservedPod> {
        self.own.get(&id).or_else(|| self.blank.get(&id)).map(|response| response.pod)
    }

    pub fn node_id_of(&self, pod: &ObservedPod) -> Option<NodeId> {
        let all = self.own.iter().chain(&self.blank);
        all.filter(|(_, response)| response.pod.uid == pod.uid).map(|(id, _)| *id).next()
    }

    /// Whether the node that responds from `pod` is a member.
    pub fn has_member(&self, pod: &ObservedPod) -> bool {
        self.node_id_of(pod).is_some_and(|id| self.member(id).is_some())
    }

    pub fn has_running_node(&self, id: &str) -> bool {
        self.own.keys().chain(self.blank.keys()).any(|running| running.to_string() == id)
    }

    /// Counts the members that responded with the newest cluster document.
    fn up_to_date_count(&self) -> usize {
        let Some(cluster) = self.cluster() else { return 0 };
        let is_up_to_date = |response: &PodResponse| {
            response.status.cluster.as_ref().is_some_and(|document| {
                document.epoch == cluster.epoch && document.document_hash == cluster.document_hash
            })
        };
        self.members().filter(|row| self.own.get(&row.id).is_some_and(is_up_to_date)).count()
    }

    /// Checks that a majority of the members responded with the newest cluster document.
    pub fn check_majority(&self) -> Result<(), String> {
        let all = self.members().count();
        let agreeing = self.up_to_date_count();
        if all > 0 && agreeing * 2 > all {
            return Ok(());
        }
        Err(format!("{agreeing} of {all} members respond with the latest cluster document"))
    }

    /// Whether all members respond with the newest cluster document, and gossip confirms that.
    pub fn is_settled(&self) -> bool {
        let all_agree = self.up_to_date_count() == self.members().count();
        all_agree && self.cluster().is_some_and(|cluster| cluster.settled)
    }

    /// Whether a majority and every member that is up have the newest cluster document. One that is
    /// down fetches it when it returns, so an operation need not wait for it.
    pub fn has_spread(&self) -> bool {
        let up = self.members().filter(|row| row.liveness.is_up()).count();
        self.check_majority().is_ok()
            && self.up_to_date_count() >= up
            && self.cluster().is_some_and(|cluster| cluster.settled)
    }

    /// Checks that all members are up, have the same cluster document, and report no replica at
    /// risk.
    pub fn check_healthy(&self) -> Result<(), String> {
        if self.cluster().is_none() {
            return Err("no node of the cluster responds".to_owned());
        }
        if let Some(row) = self.members().find(|row| row.liveness != Liveness::Alive) {
            return Err(format!("node {} is not up", row.id));
        }
        // Gossip notices only later. The pod may take its volume along.
        if let Some(row) =
            self.members().find(|row| self.pod_of(row.id).is_none_or(|pod| pod.deleting))
        {
            return Err(format!("the pod of node {} is terminating, or does not respond", row.id));
        }
        let at_risk = self.own.values().find(|response| {
            let member = self.member(response.status.answered_by).is_some();
            // This verdict ignores full disks, so that they do not block a scale-up.
            member && response.status.partitions.verdict() != Verdict::Safe
        });
        if let Some(response) = at_risk {
            return Err(format!(
                "{} reports: {}",
                response.pod.name, response.status.safety.sentence
            ));
        }
        if !self.is_settled() {
            return Err("not every member has the latest cluster document".to_owned());
        }
        Ok(())
    }

    /// Returns the pod to send requests to: the first responding member by pod name.
    pub fn contact_pod(&self) -> Option<&'a ObservedPod> {
        let members = self.own.iter().filter(|(id, _)| self.member(**id).is_some());
        members.map(|(_, response)| response.pod).min_by(|a, b| a.name.cmp(&b.name))
    }
}

/// Chooses the response to trust among those with the newest cluster document. It prefers nodes
/// that have had contact with the most members, which excludes a node that just started. Among
/// those it prefers the most common set of live members, which excludes a partitioned node. Ties go
/// to the first response.
fn most_informed<'a, 'b>(
    responses: impl Iterator<Item = &'b PodResponse<'a>> + Clone,
) -> Option<(&'a Status, &'a ClusterStatus)>
where
    'a: 'b,
{
    let epoch =
        |response: &PodResponse| response.status.cluster.as_ref().map(|cluster| cluster.epoch);
    let newest = responses.clone().filter_map(epoch).max()?;
    let candidates: Vec<(&PodResponse<'a>, usize, Vec<NodeId>)> = responses
        .filter(|response| epoch(response) == Some(newest))
        .map(|response| {
            let members = response.status.nodes.iter().filter(|row| row.member.is_some());
            let contacted = members.clone().filter(|row| row.liveness != Liveness::Unheard).count();
            let up = members.filter(|row| row.liveness.is_up()).map(|row| row.id).collect();
            (response, contacted, up)
        })
        .collect();
    let mut agreeing: BTreeMap<&[NodeId], usize> = BTreeMap::new();
    for (_, _, up) in &candidates {
        *agreeing.entry(up).or_default() += 1;
    }
    let score =
        |contacted: usize, up: &[NodeId]| (contacted, agreeing.get(up).copied().unwrap_or(0));
    let best = candidates.iter().map(|(_, contacted, up)| score(*contacted, up)).max()?;
    let (response, ..) =
        candidates.iter().find(|(_, contacted, up)| score(*contacted, up) == best)?;
    let status = response.status;
    Some((status, status.cluster.as_ref()?))
}

/// Whether the status records that the cluster was ever formed.
pub fn is_initialized(snapshot: &Snapshot) -> bool {
    let Some(status) = &snapshot.cluster.status else { return false };
    let mut conditions = status.conditions.iter();
    status.cluster_id.is_some()
        || conditions.any(|entry| entry.type_ == condition::INITIALIZED && entry.status == "True")
}
