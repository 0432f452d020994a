//! Desired state and drift detection.
//!
//! Rendered objects are applied if missing or changed; fields added by others are left alone. An obsolete object is
//! deleted if the operator owns it and nothing uses it.

use serde_json::Value;

use super::racks::RackPlan;
use super::refusal::Refusal;
use super::step::Step;
use super::{access, certificates};
use crate::certificates::{Certificates, is_own};
use crate::crd::Rack;
use crate::render::compare::{self, controller, taken};
use crate::render::{self, metadata, names};
use crate::snapshot::{ObjectName, PodSeen, Snapshot};

/// Kinds that are taken away when they are not wanted any more.
const PASSING: [&str; 5] =
    ["ConfigMap", "NetworkPolicy", "PodDisruptionBudget", "PodMonitor", "Certificate"];

/// All objects but the token, with these pods in each rack.
fn rendered(seen: &Snapshot, racks: &[RackPlan]) -> Vec<Value> {
    let racks: Vec<(Rack, i32)> =
        racks.iter().map(|plan| (plan.rack.clone(), plan.nodes)).collect();
    let authorities = certificates::for_clients(seen);
    render::objects(render::Wanted {
        cluster: &seen.cluster,
        authorities: authorities.as_deref(),
        racks: &racks,
        spare: spare(seen),
        live: &seen.objects,
        surroundings: &seen.surroundings,
    })
}

/// Pods that have no worker and never held a member. One that finds a worker counts before it can join: the budget is
/// applied in every pass, and joins are asked for after that.
fn spare(seen: &Snapshot) -> usize {
    let rows = seen.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let holds =
        |pod: &PodSeen| rows.iter().any(|row| row.pod == pod.name && !row.machine.is_empty());
    seen.pods.values().filter(|pod| pod.worker.is_empty() && !holds(pod)).count()
}

/// The StatefulSet of one rack with so many pods.
pub fn sized(seen: &Snapshot, plan: &RackPlan, nodes: i32) -> Option<Value> {
    let name = ObjectName::new("StatefulSet", names::set(&seen.cluster, &plan.rack.name));
    let plan = RackPlan { nodes, ..plan.clone() };
    rendered(seen, &[plan]).into_iter().find(|object| ObjectName::of(object) == name)
}

/// Is the pod made from what the spec says now, and since the last restart that was asked for?
pub fn updated(seen: &Snapshot, pod: &PodSeen) -> bool {
    let set = seen.sets.get(&pod.rack);
    let restarted = set.map_or("", |set| set.restarted.as_str());
    let is_restarted = restarted.is_empty() || pod.restarted == restarted;
    is_restarted && is_current(seen, &pod.rack, &pod.inputs)
}

/// Would the pod be rebuilt from what the spec says now? Not while its StatefulSet has an older template,
/// as when the API server does not take the new one.
pub fn would_update(seen: &Snapshot, pod: &PodSeen) -> bool {
    seen.sets.get(&pod.rack).is_some_and(|set| is_current(seen, &pod.rack, &set.inputs))
}

fn is_current(seen: &Snapshot, rack: &str, inputs: &str) -> bool {
    let racks = render::racks::of(&seen.cluster.spec);
    let rack = racks.iter().find(|known| known.name == rack);
    rack.is_none_or(|rack| render::inputs(&seen.cluster.spec, rack) == inputs)
}

/// Steps that bring the objects to what they should be, and names that belong to others.
pub fn upkeep(seen: &Snapshot, racks: &[RackPlan]) -> (Vec<Step>, Vec<Refusal>) {
    let mut steps = Vec::new();
    let mut refusals = Vec::new();
    let token = render::token_secret(&seen.cluster);
    let name = ObjectName::of(&token);
    let secret = seen.objects.get(&name);
    // Every pod mounts the Secret of that name, whatever it holds: none is made while it is somebody else's.
    let foreign = secret.is_some_and(|live| taken(&seen.cluster, live));
    if secret.is_none() {
        steps.push(Step::CreateToken(Box::new(token)));
    } else if foreign {
        let cluster = names::cluster(&seen.cluster).to_owned();
        refusals.push(Refusal::SecretTaken { secret: name.name, cluster });
    }
    let certified = certificates::turn(seen);
    let known = seen.certificates.as_ref();
    // Pods that mount what is not there yet would hang, and each restart cost one.
    let missing = known.is_some_and(|known| known.nodes.content.is_none());
    let held_back = foreign || access::is_missing(seen) || (missing && certified.steps.is_empty());
    let taken_name = known.and_then(Certificates::taken);
    refusals.extend(taken_name.map(|name| Refusal::NameTaken(format!("Secret {name}"))));
    steps.extend(certified.steps);
    steps.extend(secret_metadata(seen, secret));
    // The empty set of a rack that is no more stays as it is: the operator deletes none.
    let with_set = racks.iter().filter(|plan| !plan.retired || plan.nodes > 0);
    let all = rendered(seen, &with_set.cloned().collect::<Vec<_>>());
    for object in &all {
        let name = ObjectName::of(object);
        match seen.objects.get(&name) {
            _ if held_back && name.kind == "StatefulSet" && object["spec"]["replicas"] != 0 => {}
            Some(live) if deleting(live) => {}
            Some(live) if taken(&seen.cluster, live) => {
                refusals.push(Refusal::NameTaken(format!("{} {}", name.kind, name.name)));
            }
            Some(live) if !compare::differs(live, object) => {}
            _ => steps.push(Step::Apply(Box::new(object.clone()))),
        }
    }
    steps.extend(leftovers(seen, &all));
    (steps, refusals)
}

/// Gives the cluster's Secrets the labels and annotations of the spec, and their owner. Those with
/// certificates and the admin token last as long as the volumes. One that the user supplied is left alone.
fn secret_metadata(seen: &Snapshot, token: Option<&Value>) -> Vec<Step> {
    let (cluster, known) = (&seen.cluster, seen.certificates.as_ref());
    let authority = known.filter(|_| is_own(cluster)).map(|known| known.source.object());
    let lasting = [token.cloned(), authority, known.map(|known| known.nodes.object())];
    let lasting = lasting.into_iter().flatten().map(|live| {
        let wanted = render::lasting_secret(cluster, &ObjectName::of(&live).name);
        (live, wanted)
    });
    let generated = seen.access.as_ref().map(|access| &access.generated);
    let generated = generated.map(|file| (file.object(), render::secret(cluster, &file.name)));
    let steps = lasting.chain(generated).filter_map(|(live, wanted)| {
        let is_generated = live["metadata"]["labels"][names::MANAGED_BY] == names::OPERATOR;
        (is_generated && !taken(cluster, &live) && !deleting(&live)).then_some(())?;
        Some(Step::SetMetadata {
            object: ObjectName::of(&live),
            uid: live["metadata"]["uid"].as_str()?.to_owned(),
            patch: Box::new(metadata::secret_patch(&live, &wanted)?),
        })
    });
    steps.collect()
}

/// Objects of ours that are not wanted any more. A ConfigMap stays while a pod mounts it.
fn leftovers(seen: &Snapshot, wanted: &[Value]) -> Vec<Step> {
    let names: Vec<ObjectName> = wanted.iter().map(ObjectName::of).collect();
    let mounted = |name: &ObjectName| {
        name.kind == "ConfigMap" && seen.pods.values().any(|pod| pod.config_map == name.name)
    };
    seen.objects
        .iter()
        .filter(|(name, live)| {
            PASSING.contains(&name.kind.as_str())
                && !names.contains(name)
                && !mounted(name)
                && ours(seen, live)
                && !deleting(live)
        })
        .map(|(name, live)| Step::Delete {
            object: name.clone(),
            uid: live["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
        })
        .collect()
}

fn deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Is it controlled by this very resource?
fn ours(seen: &Snapshot, object: &Value) -> bool {
    controller(object).is_some_and(|uid| seen.cluster.metadata.uid.as_deref() == Some(uid))
}
