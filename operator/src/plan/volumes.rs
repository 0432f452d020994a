//! Keeps the size and metadata of PVCs in line with the spec.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;

use super::blocker::Blocker;
use super::protection;
use super::step::Step;
use super::view::ClusterView;
use crate::crd::Rack;
use crate::render::compare::parse_quantity;
use crate::render::{self, metadata, names};
use crate::snapshot::{ObjectName, Snapshot};

pub fn sync_pvcs(snapshot: &Snapshot, view: &ClusterView) -> Vec<Step> {
    let spec = &snapshot.cluster.spec;
    let racks = render::racks::from_spec(spec);
    let (mut steps, protection) = (Vec::new(), json!(protection::record(snapshot)).to_string());
    for volume in snapshot.volumes.values().filter(|volume| !volume.deleting) {
        let (name, uid) = (volume.name.clone(), volume.uid.clone());
        // If the PVC's rack was removed from the spec, the PVC keeps its size.
        let rack = racks.iter().find(|rack| rack.name == volume.rack);
        let size = rack.map_or(&volume.requested, |rack| render::racks::volume_size(spec, rack));
        let too_small = match (parse_quantity(&volume.requested.0), parse_quantity(&size.0)) {
            (Some(current), Some(wanted)) => current < wanted,
            _ => false,
        };
        // A PVC may stay unbound until its pod is scheduled, and cannot be expanded before that.
        let mut pods = snapshot.pods.values().filter(|pod| !pod.kube_node.is_empty());
        if too_small && pods.any(|pod| pod.volume == volume.name) {
            let (name, uid, size) = (name.clone(), uid.clone(), size.0.clone());
            steps.push(Step::GrowVolume { name, uid, size });
        }
        let mut wanted = render::volume_metadata(&snapshot.cluster);
        // A PVC that was restored from a snapshot may lack these.
        wanted["metadata"]["labels"][names::CLUSTER] = json!(names::cluster(&snapshot.cluster));
        wanted["metadata"]["labels"][names::RACK] = json!(volume.rack);
        wanted["metadata"]["annotations"][names::PROTECTION] = json!(protection);
        // Record what the volume holds, for when no pod mounts it any more.
        let mut nodes = view.own.iter().chain(&view.blank);
        let node =
            nodes.find(|(_, response)| response.pod.volume == name && !response.pod.deleting);
        if let (Some((node, _)), Some(cluster)) = (node, &view.cluster_id) {
            wanted["metadata"]["annotations"][names::CLUSTER_ID] = json!(cluster);
            wanted["metadata"]["annotations"][names::NODE_ID] = json!(node);
        }
        if let Some(patch) = metadata::patch(&volume.metadata, &wanted) {
            let object = ObjectName::new("PersistentVolumeClaim", &name);
            steps.push(Step::SetMetadata { object, uid, patch: Box::new(patch) });
        }
    }
    steps
}

/// Returns the size in a rack's claim template, from which new volumes are made.
pub fn claim_size(snapshot: &Snapshot, rack: &str) -> Option<u128> {
    let claim = &snapshot.live_stateful_set(rack)?["spec"]["volumeClaimTemplates"][0]["spec"];
    parse_quantity(claim["resources"]["requests"]["storage"].as_str()?)
}

/// Whether a rack's claim template has another size than the spec. The empty StatefulSet of a rack
/// that was removed and added again can also have another StorageClass.
pub fn has_old_claim(snapshot: &Snapshot, rack: &str) -> bool {
    let spec = &snapshot.cluster.spec;
    let differs = || {
        let current = claim_size(snapshot, rack)?;
        let set = &snapshot.live_stateful_set(rack)?["spec"];
        let rack = render::racks::from_spec(spec).into_iter().find(|known| known.name == rack)?;
        let class = &set["volumeClaimTemplates"][0]["spec"]["storageClassName"];
        let has_old_class =
            set["replicas"] == 0 && *class != json!(render::racks::volume_class(spec, &rack));
        Some(
            has_old_class || current != parse_quantity(&render::racks::volume_size(spec, &rack).0)?,
        )
    };
    // Until the cluster has an ID, only their StatefulSet shows that pods belong to it.
    snapshot.cluster.cluster_id().is_some() && differs() == Some(true)
}

/// Returns the step that lets such a StatefulSet be recreated, since its claim template is
/// immutable, and whether that step failed in the last pass.
pub fn renew_claim_template(snapshot: &Snapshot, rack: &str) -> Option<(Step, bool)> {
    let set = snapshot.stateful_sets.get(rack).filter(|set| set.owned && !set.deleting)?;
    let live = snapshot.live_stateful_set(rack).filter(|_| has_old_claim(snapshot, rack))?;
    let object =
        Box::new(render::unchanged_but_for(live, set.replicas, render::live_template(live)));
    let step = Step::OrphanPods { object, uid: set.uid.clone() };
    let has_failed = snapshot.failures.iter().any(|last| last.step == step.describe());
    Some((step, has_failed))
}

/// Reports a volume whose expansion is in progress or has failed.
pub fn expansion_blocker(snapshot: &Snapshot) -> Option<Blocker> {
    let mut volumes = snapshot.volumes.values().filter(|volume| !volume.deleting);
    volumes.find_map(|volume| {
        let current = volume.capacity.as_ref()?;
        let too_small = parse_quantity(&current.0)? < parse_quantity(&volume.requested.0)?;
        let reason = match volume.resize_status.as_str() {
            "" => "expansion is in progress",
            reason => reason,
        };
        too_small.then(|| Blocker::VolumeExpanding {
            volume: volume.name.clone(),
            has: current.0.clone(),
            wanted: volume.requested.0.clone(),
            why: reason.to_owned(),
        })
    })
}

/// Returns the smallest request among the PVCs whose size comes from `spec.storage`.
pub fn smallest_request(snapshot: &Snapshot) -> Option<Quantity> {
    let racks = render::racks::from_spec(&snapshot.cluster.spec);
    let overrides_size =
        |rack: &Rack| rack.storage.as_ref().is_some_and(|storage| storage.size.is_some());
    let has_own_size =
        |name: &str| racks.iter().any(|rack| rack.name == name && overrides_size(rack));
    let volumes = snapshot.volumes.values();
    let volumes = volumes.filter(|volume| !volume.deleting && !has_own_size(&volume.rack));
    let sizes = volumes
        .filter_map(|volume| Some((parse_quantity(&volume.requested.0)?, &volume.requested)));
    sizes.min_by_key(|(amount, _)| *amount).map(|(_, size)| size.clone())
}
