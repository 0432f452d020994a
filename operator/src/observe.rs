//! Fills a [`Snapshot`]: reads only, and all of them live.
//!
//! Nothing is taken from a watch cache, so what the planner sees is at most as old as the pass.
//! Watches only say when to look. Objects are found by the cluster's label; whatever belongs to
//! another `KVCluster` of the same name is marked as not ours by UID.

pub mod access;
mod certificates;
pub mod jobs;
mod lost_workers;
pub mod nodes;
pub mod operators;
pub mod secrets;
mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{ContainerState, PersistentVolumeClaim, Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Client, Resource, ResourceExt};
use serde_json::{Value, json};

use crate::access::AccessSeen;
use crate::crd::{KVCluster, TlsSpec};
use crate::node_admin::NodeAdmin;
use crate::render::compare::is_ours;
use crate::render::{KINDS, is_foreign, names};
use crate::snapshot::{
    Failure, NodeSeen, ObjectName, PodSeen, SetSeen, Snapshot, Surroundings, VolumeSeen,
};

/// Longest wait for one answer of the API server, which gives a request up after a minute itself.
pub const ANSWER: Duration = Duration::from_secs(30);

/// What an observation needs besides the resource.
pub struct Eyes<'a> {
    /// The API server.
    pub client: &'a Client,
    pub nodes: &'a NodeAdmin,
    /// Where the operator runs.
    pub surroundings: &'a Surroundings,
}

/// The snapshot of a cluster that was just read, with its access file.
///
/// # Errors
/// A list that the API server did not answer: without it nothing is planned. A node that does not
/// answer is no error, it is seen as silent.
pub async fn observe(
    eyes: Eyes<'_>,
    cluster: KVCluster,
    access: Option<AccessSeen>,
    now: Timestamp,
    failures: Vec<Failure>,
) -> Result<Snapshot, kube::Error> {
    let namespace = cluster.namespace().unwrap_or_default();
    let mine = ListParams::default().labels(&names::selector_text(&cluster));
    let kept = cluster.spec.tls.as_ref().is_some_and(TlsSpec::is_kept);
    let is_seen = |kind: &str| kind != "PersistentVolumeClaim" && (kept || kind != "Certificate");
    let kinds = KINDS.iter().filter(|(_, kind)| is_seen(kind));
    let found = kinds.map(|(api_version, kind)| list(eyes.client, &cluster, api_version, kind));
    let objects: BTreeMap<ObjectName, Value> = try_join_all(found)
        .await?
        .into_iter()
        .flatten()
        .map(|object| (ObjectName::of(&object), object))
        .collect();
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(eyes.client.clone(), &namespace);
    let volumes = answered(claims.list(&mine)).await?.items.into_iter();
    let volumes = volumes.map(|claim| volume(&cluster, &claim));
    // Somebody may put the label on a claim of their own, such as one for backups. That is never resized or deleted.
    let volumes =
        volumes.filter(|it| it.name == names::volume(&names::pod(&cluster, &it.rack, it.ordinal)));
    let volumes: BTreeMap<String, VolumeSeen> =
        volumes.map(|volume| (volume.name.clone(), volume)).collect();
    let sets = sets(&cluster, &objects);
    let pods: Api<Pod> = Api::namespaced(eyes.client.clone(), &namespace);
    let found = answered(pods.list(&mine)).await?.items.into_iter();
    let found = found.filter(|pod| ours(&cluster, &sets, pod));
    let seen: Vec<PodSeen> = found.map(|pod| of_pod(&pod, now)).collect();
    let certificates = certificates::seen(eyes.client, &cluster).await?;
    let restore = jobs::restore(eyes.client, &cluster).await?;
    let gone_workers = lost_workers::workers(eyes.client, &cluster, &seen, &volumes).await?;
    let blocked = warnings::blocked(eyes.client, &namespace, &sets, &seen).await;
    let pods = nodes::ask_all(&eyes, &cluster, access.as_ref(), seen).await?;
    Ok(Snapshot {
        now,
        sets,
        pods: pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect(),
        volumes,
        gone_workers,
        objects,
        certificates,
        access,
        blocked,
        restore,
        surroundings: eyes.surroundings.clone(),
        failures,
        cluster,
    })
}

/// The answer of the API server, if it comes in time.
pub async fn answered<T>(
    call: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    let late = || kube::Error::Service(format!("no response within {} s", ANSWER.as_secs()).into());
    tokio::time::timeout(ANSWER, call).await.unwrap_or_else(|_| Err(late()))
}

/// The cluster's objects of one kind, whole but for what belongs to other field managers. Of the
/// Secret only the metadata: the token is read where it is used.
async fn list(
    client: &Client,
    cluster: &KVCluster,
    api_version: &str,
    kind: &str,
) -> Result<Vec<Value>, kube::Error> {
    let namespace = cluster.namespace().unwrap_or_default();
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), &namespace, &resource(api_version, kind));
    let values: Result<Vec<Value>, _> = if kind == "Secret" {
        let secret = answered(api.get_metadata_opt(&names::token_secret(cluster))).await?;
        secret.iter().map(serde_json::to_value).collect()
    } else {
        let mine = ListParams::default().labels(&names::selector_text(cluster));
        match answered(api.list(&mine)).await {
            Ok(list) => list.items.iter().map(serde_json::to_value).collect(),
            // Who brings the kind is not there.
            Err(kube::Error::Api(status)) if is_foreign(kind) && status.code == 404 => {
                Ok(Vec::new())
            }
            Err(error) => return Err(error),
        }
    };
    let values = values.map_err(kube::Error::SerdeError)?.into_iter();
    Ok(values.map(|value| whole(value, (api_version, kind))).collect())
}

/// One object, whole but for what belongs to other field managers.
pub async fn object(
    client: &Client,
    namespace: &str,
    (api_version, kind): (&str, &str),
    name: &str,
) -> Result<Option<Value>, kube::Error> {
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), namespace, &resource(api_version, kind));
    let Some(found) = answered(api.get_opt(name)).await? else { return Ok(None) };
    let value = serde_json::to_value(found).map_err(kube::Error::SerdeError)?;
    Ok(Some(whole(value, (api_version, kind))))
}

/// What lists leave out, without the entries of other field managers.
fn whole(mut value: Value, (api_version, kind): (&str, &str)) -> Value {
    value["apiVersion"] = api_version.into();
    value["kind"] = kind.into();
    if let Some(Value::Array(entries)) = value.pointer_mut("/metadata/managedFields") {
        entries.retain(is_ours);
    }
    value
}

pub fn resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

fn owned(cluster: &KVCluster, metadata: &Value) -> bool {
    let uid = cluster.metadata.uid.as_deref();
    let owners = metadata["ownerReferences"].as_array();
    owners.into_iter().flatten().any(|owner| uid.is_some() && owner["uid"].as_str() == uid)
}

fn sets(cluster: &KVCluster, objects: &BTreeMap<ObjectName, Value>) -> BTreeMap<String, SetSeen> {
    let of_kind = objects.iter().filter(|(name, _)| name.kind == "StatefulSet");
    let seen = of_kind.map(|(name, set)| {
        let metadata = &set["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
        let template = &set["spec"]["template"]["metadata"];
        let annotation =
            |name: &str| template["annotations"][name].as_str().unwrap_or_default().to_owned();
        let rack = metadata["labels"][names::RACK].as_str().unwrap_or_default().to_owned();
        let seen = SetSeen {
            name: name.name.clone(),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            replicas: set["spec"]["replicas"]
                .as_i64()
                .and_then(|n| i32::try_from(n).ok())
                .unwrap_or(1),
            inputs: annotation(names::INPUTS),
            restarted: annotation(names::RESTARTED),
            ours: owned(cluster, metadata),
            deleting: metadata["deletionTimestamp"].is_string(),
        };
        (rack, seen)
    });
    seen.collect()
}

/// Is it a pod of this very `KVCluster`? One of the same name that was deleted a moment ago still
/// answers: until this one has an identity, it must not take that one's.
fn ours(cluster: &KVCluster, sets: &BTreeMap<String, SetSeen>, pod: &Pod) -> bool {
    let status = cluster.status.as_ref();
    let mut made_by = sets.values().filter(|set| set.ours).map(|set| &set.uid);
    status.is_some_and(|status| status.cluster_id.is_some())
        || made_by.any(|uid| pod.owner_references().iter().any(|owner| owner.uid == *uid))
}

fn ordinal(name: &str) -> i32 {
    name.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).unwrap_or(-1)
}

fn volume(cluster: &KVCluster, claim: &PersistentVolumeClaim) -> VolumeSeen {
    let label = |name: &str| claim.labels().get(name).cloned().unwrap_or_default();
    let spec = claim.spec.as_ref();
    let requests = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let capacity = claim.status.as_ref().and_then(|status| status.capacity.as_ref());
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.as_ref());
    let held = conditions.into_iter().flatten().filter(|held| held.status == "True");
    let resize = held.map(|held| match held.message.as_deref() {
        None | Some("") => held.type_.clone(),
        Some(message) => format!("{}: {message}", held.type_),
    });
    let uid = cluster.metadata.uid.as_deref().unwrap_or_default();
    let mut owners = claim.owner_references().iter();
    // It goes with a KVCluster of the same name that was deleted.
    let goes = owners.any(|owner| owner.kind == KVCluster::kind(&()) && owner.uid != uid);
    VolumeSeen {
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
        resource_version: claim.resource_version().unwrap_or_default(),
        rack: label(names::RACK),
        ordinal: ordinal(&claim.name_any()),
        requested: requests.and_then(|map| map.get("storage")).cloned().unwrap_or_default(),
        bound_to: spec.and_then(|spec| spec.volume_name.clone()).unwrap_or_default(),
        capacity: capacity.and_then(|map| map.get("storage")).cloned(),
        resize: resize.collect::<Vec<_>>().join("; "),
        metadata: json!({"metadata": {"labels": claim.labels(), "annotations": claim.annotations()}}),
        owned: claim.owner_references().iter().any(|owner| owner.uid == uid),
        deleting: goes || claim.metadata.deletion_timestamp.is_some(),
    }
}

/// What the API server says about a pod.
fn of_pod(pod: &Pod, now: Timestamp) -> PodSeen {
    let since =
        |then: Timestamp| Duration::try_from(now.duration_since(then)).unwrap_or(Duration::ZERO);
    let label = |name: &str| pod.labels().get(name).cloned().unwrap_or_default();
    let status = pod.status.as_ref();
    let spec = pod.spec.as_ref();
    let running = runs(pod);
    let ready = condition(pod, "Ready").filter(|ready| ready.status == "True");
    let volumes = spec.and_then(|spec| spec.volumes.as_ref());
    let volume = |name: &str| volumes?.iter().find(|volume| volume.name == name);
    let config_map = volume("config").and_then(|volume| volume.config_map.as_ref());
    let claim = volume(names::DATA).and_then(|volume| volume.persistent_volume_claim.as_ref());
    let secret = |name: &str| volume(name)?.secret.as_ref()?.secret_name.clone();
    PodSeen {
        name: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
        rack: label(names::RACK),
        ordinal: ordinal(&pod.name_any()),
        age: pod.creation_timestamp().map_or(Duration::ZERO, |at| since(at.0)),
        ready_for: ready.map(|ready| {
            ready.last_transition_time.as_ref().map_or(Duration::ZERO, |at| since(at.0))
        }),
        running,
        trouble: trouble(pod),
        deleting: pod.metadata.deletion_timestamp.is_some(),
        ip: status.and_then(|status| status.pod_ip.clone()).filter(|ip| !ip.is_empty()),
        worker: spec.and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        unplaced: unplaced(pod).and_then(|told| told.message.clone()).unwrap_or_default(),
        alone: is_alone(pod),
        inputs: pod.annotations().get(names::INPUTS).cloned().unwrap_or_default(),
        restarted: pod.annotations().get(names::RESTARTED).cloned().unwrap_or_default(),
        config_map: config_map.map(|map| map.name.clone()).unwrap_or_default(),
        volume: claim.map(|claim| claim.claim_name.clone()).unwrap_or_default(),
        access_secret: secret(names::ACCESS).unwrap_or_default(),
        tls_secret: secret(names::TLS).unwrap_or_default(),
        node: NodeSeen::Unasked,
    }
}

/// Does the node's container run?
pub fn runs(pod: &Pod) -> bool {
    node_container(pod).is_some_and(|state| state.running.is_some())
}

fn node_container(pod: &Pod) -> Option<&ContainerState> {
    let mut all = pod.status.as_ref()?.container_statuses.as_ref()?.iter();
    all.find(|container| container.name == names::CONTAINER)?.state.as_ref()
}

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.as_ref()?.iter();
    conditions.find(|condition| condition.type_ == kind)
}

/// Why the node does not run, if something is wrong: a pod that is merely being made has none.
fn trouble(pod: &Pod) -> Option<String> {
    if let Some(state) = node_container(pod) {
        if let Some(waiting) = &state.waiting {
            let reason = waiting.reason.clone().unwrap_or_default();
            let usual = ["", "ContainerCreating", "PodInitializing"].contains(&reason.as_str());
            return (!usual).then_some(reason);
        }
        let ended = state.terminated.as_ref()?;
        let reason = ended.reason.as_deref().unwrap_or("Terminated");
        return Some(format!("{reason} (exit code {})", ended.exit_code));
    }
    unplaced(pod).and_then(|told| told.reason.clone())
}

/// What the scheduler says of a pod that has no worker.
fn unplaced(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "PodScheduled").filter(|scheduled| scheduled.status == "False")
}

/// Does it let no other pod of its cluster on its worker? The scheduler keeps to that for the pods that
/// come later too, whatever these say themselves.
fn is_alone(pod: &Pod) -> bool {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let apart = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = apart
        .and_then(|apart| apart.required_during_scheduling_ignored_during_execution.as_deref());
    terms.unwrap_or_default().iter().any(|term| {
        let selector = term.label_selector.as_ref();
        let labels = selector.and_then(|selector| selector.match_labels.as_ref());
        labels.is_some_and(|labels| labels.get(names::CLUSTER) == pod.labels().get(names::CLUSTER))
    })
}

#[cfg(test)]
mod tests;
