//! Desired state and drift detection.
//!
//! Rendered objects are applied if missing or changed; fields added by others are left alone. An
//! obsolete object is deleted if the operator owns it and nothing uses it.

use serde_json::Value;

use super::blocker::Blocker;
use super::racks::RackPlan;
use super::step::Step;
use super::{access, certificates};
use crate::certificates::{ObservedCertificates, is_self_issued};
use crate::crd::Rack;
use crate::render::compare::{self, controller_uid, has_other_owner};
use crate::render::{self, metadata, names};
use crate::snapshot::{ObjectName, ObservedPod, Snapshot};

const PRUNABLE_KINDS: [&str; 5] =
    ["ConfigMap", "NetworkPolicy", "PodDisruptionBudget", "PodMonitor", "Certificate"];

/// Renders all objects except the token Secret, with the given number of pods per rack.
fn render_objects(snapshot: &Snapshot, racks: &[RackPlan]) -> Vec<Value> {
    let racks: Vec<(Rack, i32)> =
        racks.iter().map(|plan| (plan.rack.clone(), plan.nodes)).collect();
    let authorities = certificates::client_ca_bundle(snapshot);
    render::objects(render::Desired {
        cluster: &snapshot.cluster,
        authorities: authorities.as_deref(),
        racks: &racks,
        unscheduled_pods: unscheduled_pod_count(snapshot),
        live: &snapshot.objects,
        env: &snapshot.env,
    })
}

/// Counts the unscheduled pods that never ran a member, by which the disruption budget is raised.
/// This is safe because the budget is lowered again before such a pod is asked to join.
fn unscheduled_pod_count(snapshot: &Snapshot) -> usize {
    let rows = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let had_member =
        |pod: &ObservedPod| rows.iter().any(|row| row.pod == pod.name && !row.machine.is_empty());
    snapshot.pods.values().filter(|pod| pod.kube_node.is_empty() && !had_member(pod)).count()
}

/// Renders the StatefulSet of one rack with `nodes` pods.
pub fn stateful_set_with_replicas(
    snapshot: &Snapshot,
    plan: &RackPlan,
    nodes: i32,
) -> Option<Value> {
    let name =
        ObjectName::new("StatefulSet", names::stateful_set(&snapshot.cluster, &plan.rack.name));
    let plan = RackPlan { nodes, ..plan.clone() };
    render_objects(snapshot, &[plan])
        .into_iter()
        .find(|object| ObjectName::from_object(object) == name)
}

/// Whether the pod was created from the current spec, and after the last requested restart.
pub fn is_up_to_date(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let set = snapshot.stateful_sets.get(&pod.rack);
    let restarted = set.map_or("", |set| set.restarted_at.as_str());
    let is_restarted = restarted.is_empty() || pod.restarted_at == restarted;
    is_restarted && is_current(snapshot, &pod.rack, &pod.inputs_hash)
}

/// Whether the pod would be recreated from the current spec. This is false while its StatefulSet
/// has an older template, for example because the API server rejects the new one.
pub fn has_current_template(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    snapshot
        .stateful_sets
        .get(&pod.rack)
        .is_some_and(|set| is_current(snapshot, &pod.rack, &set.inputs_hash))
}

fn is_current(snapshot: &Snapshot, rack: &str, inputs: &str) -> bool {
    let racks = render::racks::from_spec(&snapshot.cluster.spec);
    let rack = racks.iter().find(|known| known.name == rack);
    rack.is_none_or(|rack| render::inputs(&snapshot.cluster.spec, rack) == inputs)
}

/// Returns the steps that sync the objects, and a blocker for each that has another owner.
pub fn sync_objects(snapshot: &Snapshot, racks: &[RackPlan]) -> (Vec<Step>, Vec<Blocker>) {
    let mut steps = Vec::new();
    let mut blockers = Vec::new();
    let token = render::token_secret(&snapshot.cluster);
    let name = ObjectName::from_object(&token);
    let secret = snapshot.objects.get(&name);
    // Every pod mounts this Secret, so no pod is created while it belongs to another owner.
    let foreign = secret.is_some_and(|live| has_other_owner(&snapshot.cluster, live));
    if secret.is_none() {
        steps.push(Step::CreateToken(Box::new(token)));
    } else if foreign {
        let cluster = names::cluster(&snapshot.cluster).to_owned();
        blockers.push(Blocker::SecretTaken { secret: name.name, cluster });
    }
    let certificate_plan = certificates::plan(snapshot);
    let tls_secrets = snapshot.certificates.as_ref();
    // A pod that mounts a missing Secret cannot start, so any restart would take a node down.
    let tls_secret_missing =
        tls_secrets.is_some_and(|tls_secrets| tls_secrets.nodes.content.is_none());
    let defer_pods = foreign
        || access::is_missing(snapshot)
        || (tls_secret_missing && certificate_plan.steps.is_empty());
    let taken_name = tls_secrets.and_then(ObservedCertificates::foreign_secret_name);
    blockers.extend(taken_name.map(|name| Blocker::NameTaken(format!("Secret {name}"))));
    steps.extend(certificate_plan.steps);
    steps.extend(secret_metadata(snapshot, secret));
    // Skip the empty StatefulSet of a removed rack. The operator never deletes StatefulSets.
    let active_racks = racks.iter().filter(|plan| !plan.retired || plan.nodes > 0);
    let all = render_objects(snapshot, &active_racks.cloned().collect::<Vec<_>>());
    for object in &all {
        let name = ObjectName::from_object(object);
        match snapshot.objects.get(&name) {
            _ if defer_pods && name.kind == "StatefulSet" && object["spec"]["replicas"] != 0 => {}
            Some(live) if is_deleting(live) => {}
            Some(live) if has_other_owner(&snapshot.cluster, live) => {
                blockers.push(Blocker::NameTaken(format!("{} {}", name.kind, name.name)));
            }
            Some(live) if !compare::differs(live, object) => {}
            _ => steps.push(Step::Apply(Box::new(object.clone()))),
        }
    }
    steps.extend(prune_steps(snapshot, &all));
    (steps, blockers)
}

/// Updates the labels, annotations and owner of the Secrets that the operator generated. The
/// certificate and admin token Secrets follow the retention policy of the volumes.
fn secret_metadata(snapshot: &Snapshot, token: Option<&Value>) -> Vec<Step> {
    let (cluster, tls_secrets) = (&snapshot.cluster, snapshot.certificates.as_ref());
    let authority = tls_secrets
        .filter(|_| is_self_issued(cluster))
        .map(|tls_secrets| tls_secrets.source.object());
    let retained =
        [token.cloned(), authority, tls_secrets.map(|tls_secrets| tls_secrets.nodes.object())];
    let retained = retained.into_iter().flatten().map(|live| {
        let wanted = render::retained_secret(cluster, &ObjectName::from_object(&live).name);
        (live, wanted)
    });
    let generated = snapshot.access.as_ref().map(|access| &access.generated);
    let generated = generated.map(|file| (file.object(), render::secret(cluster, &file.name)));
    let steps = retained.chain(generated).filter_map(|(live, wanted)| {
        let is_generated = live["metadata"]["labels"][names::MANAGED_BY] == names::OPERATOR;
        (is_generated && !has_other_owner(cluster, &live) && !is_deleting(&live)).then_some(())?;
        Some(Step::SetMetadata {
            object: ObjectName::from_object(&live),
            uid: live["metadata"]["uid"].as_str()?.to_owned(),
            patch: Box::new(metadata::secret_patch(&live, &wanted)?),
        })
    });
    steps.collect()
}

/// Deletes obsolete objects that the cluster owns. A ConfigMap is kept while a pod mounts it.
fn prune_steps(snapshot: &Snapshot, wanted: &[Value]) -> Vec<Step> {
    let names: Vec<ObjectName> = wanted.iter().map(ObjectName::from_object).collect();
    let mounted = |name: &ObjectName| {
        name.kind == "ConfigMap" && snapshot.pods.values().any(|pod| pod.config_map == name.name)
    };
    snapshot
        .objects
        .iter()
        .filter(|(name, live)| {
            PRUNABLE_KINDS.contains(&name.kind.as_str())
                && !names.contains(name)
                && !mounted(name)
                && is_owned(snapshot, live)
                && !is_deleting(live)
        })
        .map(|(name, live)| Step::Delete {
            object: name.clone(),
            uid: live["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
        })
        .collect()
}

fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Whether this `KVCluster`, by UID, controls the object.
fn is_owned(snapshot: &Snapshot, object: &Value) -> bool {
    controller_uid(object).is_some_and(|uid| snapshot.cluster.metadata.uid.as_deref() == Some(uid))
}
