//! Forms the cluster exactly once, from all its pods.
//!
//! The nodes enforce this too. A node that has accepted a first cluster document answers any other
//! proposal with that document, and the first document needs the consent of every node that it
//! lists. So the operator can safely retry after a crash.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::{BucketDefaults, InitRequest};
use kvasir_core::quorum::LevelError;

use super::blocker::Blocker;
use super::racks::{RackPlan, total_nodes};
use super::step::{PodTarget, Step};
use super::view::{ClusterView, is_initialized};
use crate::crd::{KVCluster, KVClusterSpec};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the step that forms the cluster, or the reason why it cannot be formed.
pub fn plan_formation(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
) -> Result<Step, Blocker> {
    if is_initialized(snapshot) {
        let status = snapshot.cluster.status.as_ref();
        let id = status.and_then(|status| status.cluster_id.clone()).unwrap_or_default();
        return Err(Blocker::VolumesLost(id));
    }
    let first = check_all_blank(snapshot, view, racks)?;
    check_enough_kube_nodes(snapshot, racks)?;
    let ids: BTreeSet<String> = view.blank.keys().map(ToString::to_string).collect();
    let discovered: BTreeSet<String> = first
        .status()
        .into_iter()
        .flat_map(|status| &status.nodes)
        .map(|row| row.id.to_string())
        .collect();
    if let Some(undiscovered) = ids.iter().find(|id| !discovered.contains(*id)) {
        return Err(Blocker::NotFormable(format!(
            "{} to discover node {undiscovered}",
            first.name
        )));
    }
    // If a restore is pending, form the cluster with its buckets locked, so that clients never see
    // it empty.
    let await_restore = snapshot.cluster.awaits_restore();
    let request = request(&snapshot.cluster.spec, ids.into_iter().collect(), await_restore)
        .map_err(|error| Blocker::InvalidSpec(error.to_string()))?;
    Ok(Step::Form { pod: pod_target(first), request: Box::new(request) })
}

pub fn pod_target(pod: &ObservedPod) -> PodTarget {
    let ip = pod.ip.clone().unwrap_or_default();
    let encrypted = pod.status().is_some_and(|status| status.tls.is_some());
    PodTarget { name: pod.name.clone(), uid: pod.uid.clone(), ip, encrypted }
}

/// Checks that all pods exist and belong to no cluster. Returns the pod to send the request to:
/// ordinal 0 of the first non-empty rack.
fn check_all_blank<'a>(
    snapshot: &'a Snapshot,
    view: &ClusterView<'a>,
    racks: &[RackPlan],
) -> Result<&'a ObservedPod, Blocker> {
    let wanted = snapshot.cluster.spec.nodes;
    if total_nodes(racks) != wanted {
        return Err(Blocker::NotFormable(format!("{wanted} pods; found {}", total_nodes(racks))));
    }
    if let Some(plan) = racks.iter().find(|plan| plan.nodes != plan.wanted) {
        let (rack, wanted) = (&plan.rack.name, plan.wanted);
        let message = format!("{wanted} pods in rack {rack}; found {}", plan.nodes);
        return Err(Blocker::NotFormable(message));
    }
    let mut first = None;
    for plan in racks {
        let rack = &plan.rack.name;
        for ordinal in 0..plan.nodes {
            let mut pods = snapshot.pods.values();
            let pod = pods.find(|pod| pod.rack == *rack && pod.ordinal == ordinal);
            let Some(pod) = pod.filter(|pod| !pod.deleting) else {
                let message = format!(
                    "pod {ordinal} of rack {rack}; if an earlier one stays Terminating on a \
                     Kubernetes node that is off, delete it with --force"
                );
                return Err(Blocker::NotFormable(message));
            };
            let blank = view.node_id_of(pod).is_some_and(|id| view.blank.contains_key(&id));
            if !blank {
                let reason =
                    pod.failure_reason.as_deref().unwrap_or("its node is not responding yet");
                return Err(Blocker::NotFormable(format!("pod {}: {reason}", pod.name)));
            }
            first = first.or(Some(pod));
        }
    }
    first.ok_or_else(|| Blocker::NotFormable("pods".to_owned()))
}

fn check_enough_kube_nodes(snapshot: &Snapshot, racks: &[RackPlan]) -> Result<(), Blocker> {
    for factor in &snapshot.cluster.spec.replication.factors {
        let in_datacenter = |pod: &&ObservedPod| {
            let mut racks = racks.iter();
            racks
                .any(|plan| plan.rack.name == pod.rack && plan.rack.datacenter == factor.datacenter)
        };
        let kube_nodes: BTreeSet<&str> = snapshot
            .pods
            .values()
            .filter(in_datacenter)
            .map(|pod| pod.kube_node.as_str())
            .collect();
        if (kube_nodes.len() as i64) < i64::from(factor.factor) {
            return Err(Blocker::TooFewKubeNodes {
                datacenter: factor.datacenter.clone(),
                workers: kube_nodes.len(),
                copies: factor.factor,
            });
        }
    }
    Ok(())
}

fn request(
    spec: &KVClusterSpec,
    nodes: Vec<String>,
    await_restore: bool,
) -> Result<InitRequest, LevelError> {
    let replication = &spec.replication;
    let partitions = spec.ring.initial_partitions;
    let bits = partitions.and_then(|count| u32::try_from(count).ok()).map(u32::ilog2);
    let witnesses = spec.topology.racks.iter().filter(|rack| rack.witness);
    Ok(InitRequest {
        cluster_name: spec.cluster_name.clone(),
        replication: replication_factors(spec),
        partition_bits: bits.and_then(|bits| u8::try_from(bits).ok()),
        nodes,
        await_restore,
        defaults: Some(BucketDefaults {
            r: Some(replication.read_level()?),
            w: Some(replication.write_level()?),
            sloppy: Some(replication.sloppy_quorum),
            ..BucketDefaults::default()
        }),
        witnesses: BTreeSet::from_iter(witnesses.map(|rack| rack.datacenter.clone()))
            .into_iter()
            .collect(),
    })
}

pub fn replication_factors(spec: &KVClusterSpec) -> BTreeMap<String, u32> {
    let factors = spec.replication.factors.iter();
    factors.map(|f| (f.datacenter.clone(), u32::try_from(f.factor).unwrap_or(0))).collect()
}

/// Returns the factors of the ring as of the last status, or those of the spec before that.
pub fn recorded_factors(cluster: &KVCluster) -> BTreeMap<String, u32> {
    let parse = |part: &str| {
        let (datacenter, factor) = part.split_once('=')?;
        Some((datacenter.to_owned(), factor.parse().ok()?))
    };
    let ring = cluster.status.as_ref().and_then(|status| status.ring.as_ref());
    let recorded = ring.and_then(|ring| ring.factors.split(',').map(parse).collect());
    recorded.unwrap_or_else(|| replication_factors(&cluster.spec))
}
