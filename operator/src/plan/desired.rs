//! Desired state and drift detection.
//!
//! Rendered objects are applied if missing or changed; fields added by others are left alone. An
//! obsolete object is deleted if the operator owns it and nothing uses it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::blocker::Blocker;
use super::racks::RackPlan;
use super::step::Step;
use super::view::ClusterView;
use super::{access, certificates, protection, retention, settings, volumes};
use crate::certificates::ObservedCertificates;
use crate::crd::Rack;
use crate::render::compare::{self, controller_uid, has_other_owner};
use crate::render::{self, Budget, PRUNABLE_KINDS, metadata, names};
use crate::snapshot::{ObjectName, ObservedPod, Snapshot};

/// What the planner has decided, beyond the spec.
#[derive(Debug, Clone, Copy)]
pub struct WantedObjects<'a> {
    pub racks: &'a [RackPlan],
    /// The pod templates that replace those of the spec, by rack.
    pub templates: &'a BTreeMap<String, Value>,
    pub budget: Budget,
    pub client_datacenter: Option<&'a str>,
}

/// Renders all objects except the token Secret.
fn render_objects(snapshot: &Snapshot, wanted: WantedObjects) -> Vec<Value> {
    // The empty StatefulSet of a removed rack stays as it is. A missing one has a pod to remove.
    let active = wanted.racks.iter().filter(|plan| {
        !plan.retired || plan.nodes > 0 || !snapshot.stateful_sets.contains_key(&plan.rack.name)
    });
    let racks: Vec<(Rack, i32)> = active.map(|plan| (plan.rack.clone(), plan.nodes)).collect();
    let authorities = certificates::client_ca_bundle(snapshot);
    render::objects(render::Desired {
        cluster: &snapshot.cluster,
        authorities: authorities.as_deref(),
        racks: &racks,
        templates: wanted.templates,
        budget: wanted.budget,
        client_datacenter: wanted.client_datacenter,
        live: &snapshot.objects,
        env: &snapshot.env,
    })
}

/// Returns the step that updates only the disruption budget, of a cluster that has been started.
pub fn budget_step(snapshot: &Snapshot, budget: Budget) -> Option<Step> {
    let object = render::disruption_budget(&snapshot.cluster, budget)?;
    let has_started = snapshot.stateful_sets.values().any(|set| set.owned);
    sync_object(snapshot, &object).ok()?.filter(|_| has_started)
}

/// Returns the step that applies an object, if it differs. Fails if it has another owner.
fn sync_object(snapshot: &Snapshot, object: &Value) -> Result<Option<Step>, Blocker> {
    let name = ObjectName::from_object(object);
    match snapshot.objects.get(&name) {
        Some(live) if is_deleting(live) => Ok(None),
        Some(live) if has_other_owner(&snapshot.cluster, live) => {
            Err(Blocker::NameTaken(format!("{} {}", name.kind, name.name)))
        }
        Some(live) if !compare::differs(live, object) => Ok(None),
        _ => Ok(Some(Step::Apply(Box::new(object.clone())))),
    }
}

/// Whether the pod was created from the current spec, and after the last requested restart.
pub fn is_up_to_date(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let set = snapshot.stateful_sets.get(&pod.rack);
    let restarted = set.map_or("", |set| set.restarted_at.as_str());
    let is_restarted = restarted.is_empty() || pod.restarted_at == restarted;
    // The weight is not among the hashed inputs, which must stay the same for existing pods.
    let live = snapshot.live_stateful_set(&pod.rack);
    let rack = live.and_then(|set| render::racks::from_stateful_set(set, &Default::default()));
    is_restarted
        && rack.is_none_or(|rack| rack.weight == pod.weight)
        && is_current(snapshot, &pod.rack, &pod.inputs_hash)
}

/// Whether the pod would be recreated from the current spec. This is false while its StatefulSet
/// has an older template: outside a trial, or because the API server rejects the new one.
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
pub fn sync_objects(
    snapshot: &Snapshot,
    view: &ClusterView,
    wanted: WantedObjects,
) -> (Vec<Step>, Vec<Blocker>) {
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
    let account = ObjectName::new("ServiceAccount", names::cluster(&snapshot.cluster));
    let account = snapshot
        .objects
        .get(&account)
        .filter(|_| snapshot.cluster.spec.service_account_name.is_none());
    let defer_pods = foreign
        || account.is_some_and(|live| has_other_owner(&snapshot.cluster, live))
        || access::is_missing(snapshot)
        || (tls_secret_missing && certificate_plan.steps.is_empty());
    let taken_name = tls_secrets.and_then(ObservedCertificates::foreign_secret_name);
    blockers.extend(taken_name.map(|name| Blocker::NameTaken(format!("Secret {name}"))));
    steps.extend(certificate_plan.steps);
    steps.extend(secret_metadata(snapshot, view));
    steps.extend(protection::first_user_step(snapshot));
    let has_bad_setting = settings::blocker(snapshot).is_some();
    let all = render_objects(snapshot, wanted);
    for object in &all {
        if object["kind"] == "StatefulSet" && object["spec"]["replicas"] != 0 {
            let rack = object["metadata"]["labels"][names::RACK].as_str().unwrap_or_default();
            if defer_pods || (has_bad_setting && !wanted.templates.contains_key(rack)) {
                continue;
            }
            // The StatefulSet must not grow before its successor can give pods the right volumes.
            if let Some((step, is_refused)) = volumes::renew_claim_template(snapshot, rack) {
                steps.push(step);
                if !is_refused {
                    continue;
                }
            }
        }
        match sync_object(snapshot, object) {
            Ok(step) => steps.extend(step),
            Err(blocker) => blockers.push(blocker),
        }
    }
    steps.extend(prune_steps(snapshot, &all));
    (steps, blockers)
}

/// Updates the labels, annotations and owner of the Secrets that the operator generated. Removing
/// the owner is left to [`retention`].
fn secret_metadata(snapshot: &Snapshot, view: &ClusterView) -> Vec<Step> {
    let (cluster, may_own) = (&snapshot.cluster, retention::may_own(snapshot, view));
    let is_retaining = !retention::retain_steps(snapshot, view).is_empty();
    let retained = retention::secrets(snapshot).into_iter().filter(|_| !is_retaining).map(|live| {
        let name = ObjectName::from_object(&live).name;
        match may_own || is_owned(snapshot, &live) {
            true => (live, render::secret(cluster, &name)),
            false => (live, render::unowned_secret(cluster, &name)),
        }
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

/// Deletes obsolete objects that the cluster owns. A ConfigMap is kept while a pod or a template
/// mounts it, and a data center's Service while that has pods.
fn prune_steps(snapshot: &Snapshot, wanted: &[Value]) -> Vec<Step> {
    let names: Vec<ObjectName> = wanted.iter().map(ObjectName::from_object).collect();
    let saved = snapshot.cluster.status.iter().filter_map(|status| status.rollout.as_ref());
    let saved = saved.flat_map(|saved| &saved.working);
    let saved = saved.filter_map(|working| serde_json::from_str(&working.template).ok());
    let live = names.iter().filter_map(|name| snapshot.objects.get(name));
    let templates: Vec<Value> =
        saved.chain(live.map(|set| set["spec"]["template"].clone())).collect();
    let mounted = |name: &ObjectName| {
        let mut volumes =
            templates.iter().filter_map(|one| one["spec"]["volumes"].as_array()).flatten();
        name.kind == "ConfigMap"
            && (snapshot.pods.values().any(|pod| pod.config_map == name.name)
                || volumes.any(|volume| volume["configMap"]["name"] == name.name))
    };
    let routes = |live: &Value| {
        let datacenter = render::datacenter_of(&snapshot.cluster, live);
        let has_pods = |name| snapshot.pods.values().any(|pod| pod.datacenter == name);
        live["kind"] == "Service" && datacenter.is_none_or(has_pods)
    };
    let obsolete = snapshot.objects.iter().filter(|(name, live)| {
        PRUNABLE_KINDS.contains(&name.kind.as_str())
            && !names.contains(name)
            && !mounted(name)
            && !routes(live)
    });
    obsolete.filter_map(|(name, _)| delete_step(snapshot, name)).collect()
}

/// Returns the step that deletes an object, if the cluster owns it.
pub fn delete_step(snapshot: &Snapshot, name: &ObjectName) -> Option<Step> {
    let live = snapshot.objects.get(name)?;
    let uid = live["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    (is_owned(snapshot, live) && !is_deleting(live))
        .then(|| Step::Delete { object: name.clone(), uid })
}

fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Whether this `KVCluster`, by UID, controls the object.
fn is_owned(snapshot: &Snapshot, object: &Value) -> bool {
    controller_uid(object).is_some_and(|uid| snapshot.cluster.metadata.uid.as_deref() == Some(uid))
}
