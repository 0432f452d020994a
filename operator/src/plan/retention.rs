//! Decides which PVCs and Secrets are deleted with the `KVCluster`.
//!
//! They get an owner reference only once the nodes have shown that the volumes match the spec.
//! Removing it protects data, and so happens in every state of the cluster.

use kvasir_admin_api::text;
use serde_json::{Value, json};

use super::blocker::Blocker;
use super::bootstrap::replication_factors;
use super::step::Step;
use super::view::ClusterView;
use crate::certificates::is_self_issued;
use crate::crd::{Keep, OperationType};
use crate::render::compare::controller_uid;
use crate::render::{self, metadata, names};
use crate::snapshot::{ObjectName, ObservedVolume, Snapshot};

/// Returns the name and replication factors that the volumes have, as last reported.
fn found(snapshot: &Snapshot, view: &ClusterView) -> Option<(String, String)> {
    let reported = view.cluster().map(|c| (c.cluster_name.clone(), text::factors(&c.replication)));
    let ring = snapshot.cluster.status.as_ref().and_then(|status| status.ring.as_ref());
    let ring = ring.filter(|ring| !ring.factors.is_empty());
    reported.or(ring.map(|ring| (ring.cluster_name.clone(), ring.factors.clone())))
}

/// Whether this resource formed the cluster, or has had its factors. A reinstall with wrong values
/// must not remove replicas.
pub fn is_adopted(snapshot: &Snapshot, view: &ClusterView) -> bool {
    let status = snapshot.cluster.status.as_ref();
    let wanted = text::factors(&replication_factors(&snapshot.cluster.spec));
    status.and_then(|status| status.ring.as_ref()).is_some_and(|ring| ring.adopted)
        || status
            .and_then(|status| status.operation.as_ref())
            .is_some_and(|last| last.kind == OperationType::Form)
        || found(snapshot, view).is_some_and(|(_, factors)| factors == wanted)
}

/// Reports where the cluster on the volumes contradicts the spec.
pub fn mismatches(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let Some((name, factors)) = found(snapshot, view) else { return Vec::new() };
    let spec = &snapshot.cluster.spec;
    let (mut blockers, wanted) = (Vec::new(), text::factors(&replication_factors(spec)));
    if name != spec.cluster_name {
        let wanted = spec.cluster_name.clone();
        blockers.push(Blocker::ClusterNameMismatch { found: name, wanted });
    }
    if !is_adopted(snapshot, view) {
        blockers.push(Blocker::ReplicationMismatch { found: factors, wanted });
    }
    blockers
}

fn must_retain(snapshot: &Snapshot, view: &ClusterView) -> bool {
    snapshot.cluster.spec.storage.retention.when_deleted == Keep::Retain
        || !mismatches(snapshot, view).is_empty()
        || (view.cluster_id.is_none() && !view.foreign.is_empty())
}

/// Whether the spec asks for deletion, and is known to describe the cluster on the volumes.
pub fn may_own(snapshot: &Snapshot, view: &ClusterView) -> bool {
    !must_retain(snapshot, view) && found(snapshot, view).is_some()
}

fn is_foreign(view: &ClusterView, volume: &ObservedVolume) -> bool {
    view.foreign.iter().any(|(pod, _)| pod.volume == volume.name)
}

/// Returns the certificate and admin token Secrets, which follow the retention of the volumes.
pub fn secrets(snapshot: &Snapshot) -> Vec<Value> {
    let (cluster, tls) = (&snapshot.cluster, snapshot.certificates.as_ref());
    let token = snapshot.objects.get(&ObjectName::new("Secret", names::token_secret(cluster)));
    let authority = tls.filter(|_| is_self_issued(cluster)).map(|tls| tls.source.object());
    [token.cloned(), authority, tls.map(|tls| tls.nodes.object())].into_iter().flatten().collect()
}

/// Returns the steps that remove owner references.
pub fn retain_steps(snapshot: &Snapshot, view: &ClusterView) -> Vec<Step> {
    let (cluster, must_retain) = (&snapshot.cluster, must_retain(snapshot, view));
    let volumes = snapshot.volumes.values().filter(|volume| volume.owned && !volume.deleting);
    let volumes = volumes.filter(|volume| must_retain || is_foreign(view, volume));
    let mut steps = Vec::from_iter(volumes.map(|volume| set_owner(volume, false)));
    let secrets = secrets(snapshot).into_iter().filter(|_| must_retain).filter_map(|live| {
        (controller_uid(&live)? == cluster.metadata.uid.as_deref()?).then_some(())?;
        let object = ObjectName::from_object(&live);
        let all = metadata::secret_patch(&live, &render::unowned_secret(cluster, &object.name))?;
        let labels = json!({names::INSTANCE: null});
        let patch = Box::new(json!({"ownerReferences": all["ownerReferences"], "labels": labels}));
        Some(Step::SetMetadata { object, uid: live["metadata"]["uid"].as_str()?.to_owned(), patch })
    });
    steps.extend(secrets);
    steps
}

/// Reports a step of [`retain_steps`] that has failed.
pub fn blocker(snapshot: &Snapshot, steps: &[Step]) -> Option<Blocker> {
    let mut failures = snapshot.failures.iter();
    let failure =
        failures.find(|failure| steps.iter().any(|step| step.describe() == failure.step))?;
    Some(Blocker::NotRetained(failure.message.clone()))
}

/// Returns the steps that give owner references to the PVCs that are empty or hold this cluster.
pub fn own_steps(snapshot: &Snapshot, view: &ClusterView) -> Vec<Step> {
    let (must_retain, may_own) = (must_retain(snapshot, view), may_own(snapshot, view));
    let rows = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let is_due = |volume: &&ObservedVolume| {
        let is_blank = view.blank.values().any(|response| response.pod.volume == volume.name);
        let is_known = rows.iter().any(|row| row.volume_uid == volume.uid)
            || volume.annotation(names::CLUSTER_ID) == view.cluster_id.as_deref();
        !(must_retain || volume.owned || volume.deleting || is_foreign(view, volume))
            && (is_blank || (may_own && is_known))
    };
    snapshot.volumes.values().filter(is_due).map(|volume| set_owner(volume, true)).collect()
}

fn set_owner(volume: &ObservedVolume, owned: bool) -> Step {
    Step::SetVolumeOwner { name: volume.name.clone(), uid: volume.uid.clone(), owned }
}
