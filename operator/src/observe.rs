//! Builds a [`Snapshot`] of one cluster from live reads, and writes nothing.
//!
//! Nothing comes from a watch cache, so the planner never sees state from before the current
//! reconcile pass. Objects are found by the cluster's label. Owner UIDs identify those that belong
//! to another `KVCluster` of the same name.

pub mod access;
mod certificates;
mod containers;
pub mod jobs;
mod lost_kube_nodes;
pub mod nodes;
pub mod operators;
pub mod protection;
pub mod secrets;
mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Client, Resource, ResourceExt};
use kvasir_config::STOPPED_HOST_VARIABLE;
use serde_json::{Value, json};

pub use containers::{is_node_ready, is_running};
use protection::Protected;

use crate::access::ObservedAccess;
use crate::crd::{KVCluster, TlsSpec, USUAL_WEIGHT};
use crate::node_admin::NodeAdmin;
use crate::render::compare::is_operator_entry;
use crate::render::racks::{DATACENTER, WEIGHT};
use crate::render::{KINDS, is_custom_kind, names};
use crate::snapshot::{
    ObjectName, ObservedNode, ObservedPod, ObservedStatefulSet, ObservedVolume, OperatorEnv,
    Snapshot, StepFailure,
};

/// Timeout of one API server request. The server itself gives up after a minute.
pub const API_TIMEOUT: Duration = Duration::from_secs(30);

pub struct ObserveContext<'a> {
    pub client: &'a Client,
    pub nodes: &'a NodeAdmin,
    pub env: &'a OperatorEnv,
}

/// Builds the snapshot of a cluster from its freshly read resource and access file. Fails if a read
/// from the API server fails. A node that does not respond is only recorded as such.
pub async fn observe(
    context: ObserveContext<'_>,
    Protected { cluster, protection, has_default_access }: Protected,
    access: Option<ObservedAccess>,
    now: Timestamp,
    failures: Vec<StepFailure>,
) -> Result<Snapshot, kube::Error> {
    let namespace = cluster.namespace().unwrap_or_default();
    let selector = ListParams::default().labels(&names::selector_text(&cluster));
    let manages_tls = cluster.spec.tls.as_ref().is_some_and(TlsSpec::is_kept);
    let is_listed =
        |kind: &str| kind != "PersistentVolumeClaim" && (manages_tls || kind != "Certificate");
    let kinds = KINDS.iter().filter(|(_, kind)| is_listed(kind));
    let found = kinds.map(|(api_version, kind)| list(context.client, &cluster, api_version, kind));
    let objects: BTreeMap<ObjectName, Value> = try_join_all(found)
        .await?
        .into_iter()
        .flatten()
        .map(|object| (ObjectName::from_object(&object), object))
        .collect();
    let stateful_sets = stateful_sets(&cluster, &objects);
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &namespace);
    let found = with_timeout(pods.list(&selector)).await?.items.into_iter();
    let found = found.filter(|pod| is_own_pod(&cluster, &stateful_sets, pod));
    let observed: Vec<ObservedPod> = found.map(|pod| observe_pod(&pod, now)).collect();
    let volumes = volumes(context.client, &cluster, &stateful_sets, &observed).await?;
    let certificates = certificates::observe_certificates(context.client, &cluster).await?;
    let restore = jobs::restore(context.client, &cluster).await?;
    let lost_kube_nodes =
        lost_kube_nodes::find_lost(context.client, &cluster, &observed, &volumes).await?;
    let pod_refusal =
        warnings::pod_refusal(context.client, &namespace, &stateful_sets, &observed).await;
    let blocked = warnings::pod_blocked_reason(context.client, &namespace, &observed).await;
    let pods = nodes::query_all(&context, &cluster, access.as_ref(), observed).await?;
    Ok(Snapshot {
        now,
        stateful_sets,
        pods: pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect(),
        volumes,
        lost_kube_nodes,
        objects,
        certificates,
        access,
        pod_refusal,
        pod_blocked_reason: blocked,
        restore,
        env: context.env.clone(),
        failures,
        cluster,
        protection,
        has_default_access,
    })
}

/// Reads the nodes' PVCs: those with the cluster's labels, and those that one of its StatefulSets
/// mounts or would mount, such as one that was restored from a snapshot.
async fn volumes(
    client: &Client,
    cluster: &KVCluster,
    stateful_sets: &BTreeMap<String, ObservedStatefulSet>,
    pods: &[ObservedPod],
) -> Result<BTreeMap<String, ObservedVolume>, kube::Error> {
    let claims: Api<PersistentVolumeClaim> =
        Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let own = |claim: &PersistentVolumeClaim| {
        let volume = volume(cluster, claim);
        // Users may put the label on their own PVCs, which must never be resized or deleted.
        let has_own_name = |rack: &&String| {
            volume.name == names::volume(&names::pod(cluster, rack, volume.ordinal))
        };
        let label = claim.labels().get(names::CLUSTER);
        let labelled = label.filter(|name| **name == names::cluster(cluster)).map(|_| &volume.rack);
        let mounted = pods.iter().filter(|pod| pod.volume == volume.name).map(|pod| &pod.rack);
        let unclaimed = stateful_sets.iter().filter(|(_, set)| set.owned && label.is_none());
        let mut racks = labelled.into_iter().chain(mounted).chain(unclaimed.map(|(rack, _)| rack));
        let rack = racks.find(has_own_name)?.clone();
        Some((volume.name.clone(), ObservedVolume { rack, ..volume }))
    };
    let all = with_timeout(claims.list(&ListParams::default())).await?;
    Ok(all.iter().filter_map(own).collect())
}

pub async fn with_timeout<T>(
    call: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    let timed_out =
        || kube::Error::Service(format!("no response within {} s", API_TIMEOUT.as_secs()).into());
    tokio::time::timeout(API_TIMEOUT, call).await.unwrap_or_else(|_| Err(timed_out()))
}

/// Lists the cluster's objects of one kind, without other managers' `managedFields`. For the token
/// Secret, reads only the metadata; the token is read where it is used.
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
        let secret = with_timeout(api.get_metadata_opt(&names::token_secret(cluster))).await?;
        secret.iter().map(serde_json::to_value).collect()
    } else {
        let selector = ListParams::default().labels(&names::selector_text(cluster));
        match with_timeout(api.list(&selector)).await {
            Ok(list) => list.items.iter().map(serde_json::to_value).collect(),
            // The CRD of this optional kind is not installed.
            Err(kube::Error::Api(status)) if is_custom_kind(kind) && status.code == 404 => {
                Ok(Vec::new())
            }
            Err(error) => return Err(error),
        }
    };
    let values = values.map_err(kube::Error::SerdeError)?.into_iter();
    Ok(values.map(|value| normalize(value, (api_version, kind))).collect())
}

/// Reads one object, without other managers' `managedFields`.
pub async fn object(
    client: &Client,
    namespace: &str,
    (api_version, kind): (&str, &str),
    name: &str,
) -> Result<Option<Value>, kube::Error> {
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), namespace, &resource(api_version, kind));
    let Some(found) = with_timeout(api.get_opt(name)).await? else { return Ok(None) };
    let value = serde_json::to_value(found).map_err(kube::Error::SerdeError)?;
    Ok(Some(normalize(value, (api_version, kind))))
}

/// Adds `apiVersion` and `kind`, which list items lack, and drops foreign `managedFields`.
fn normalize(mut value: Value, (api_version, kind): (&str, &str)) -> Value {
    value["apiVersion"] = api_version.into();
    value["kind"] = kind.into();
    if let Some(Value::Array(entries)) = value.pointer_mut("/metadata/managedFields") {
        entries.retain(is_operator_entry);
    }
    value
}

pub fn resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

fn is_owned_by(cluster: &KVCluster, metadata: &Value) -> bool {
    let uid = cluster.metadata.uid.as_deref();
    let owners = metadata["ownerReferences"].as_array();
    owners.into_iter().flatten().any(|owner| uid.is_some() && owner["uid"].as_str() == uid)
}

fn stateful_sets(
    cluster: &KVCluster,
    objects: &BTreeMap<ObjectName, Value>,
) -> BTreeMap<String, ObservedStatefulSet> {
    let of_kind = objects.iter().filter(|(name, _)| name.kind == "StatefulSet");
    let observed = of_kind.map(|(name, set)| {
        let metadata = &set["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
        let template = &set["spec"]["template"]["metadata"];
        let annotation =
            |name: &str| template["annotations"][name].as_str().unwrap_or_default().to_owned();
        let rack = metadata["labels"][names::RACK].as_str().unwrap_or_default().to_owned();
        let observed = ObservedStatefulSet {
            name: name.name.clone(),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            replicas: set["spec"]["replicas"]
                .as_i64()
                .and_then(|n| i32::try_from(n).ok())
                .unwrap_or(1),
            inputs_hash: annotation(names::INPUTS),
            restarted_at: annotation(names::RESTARTED),
            owned: is_owned_by(cluster, metadata),
            deleting: metadata["deletionTimestamp"].is_string(),
        };
        (rack, observed)
    });
    observed.collect()
}

/// Whether a pod belongs to this `KVCluster`. Pods of a just deleted cluster with the same name may
/// still respond, and a new cluster must not adopt the cluster ID that they report.
fn is_own_pod(
    cluster: &KVCluster,
    stateful_sets: &BTreeMap<String, ObservedStatefulSet>,
    pod: &Pod,
) -> bool {
    let status = cluster.status.as_ref();
    let mut set_uids = stateful_sets.values().filter(|set| set.owned).map(|set| &set.uid);
    status.is_some_and(|status| status.cluster_id.is_some())
        || set_uids.any(|uid| pod.owner_references().iter().any(|owner| owner.uid == *uid))
}

fn ordinal(name: &str) -> i32 {
    name.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).unwrap_or(-1)
}

fn volume(cluster: &KVCluster, claim: &PersistentVolumeClaim) -> ObservedVolume {
    let label = |name: &str| claim.labels().get(name).cloned().unwrap_or_default();
    let spec = claim.spec.as_ref();
    let requests = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let capacity = claim.status.as_ref().and_then(|status| status.capacity.as_ref());
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.as_ref());
    let condition = conditions.into_iter().flatten().filter(|condition| condition.status == "True");
    let resize = condition.map(|condition| match condition.message.as_deref() {
        None | Some("") => condition.type_.clone(),
        Some(message) => format!("{}: {message}", condition.type_),
    });
    let uid = cluster.metadata.uid.as_deref().unwrap_or_default();
    let mut owners = claim.owner_references().iter();
    // The PVC will be garbage collected with a deleted KVCluster of the same name.
    let has_deleted_owner =
        owners.any(|owner| owner.kind == KVCluster::kind(&()) && owner.uid != uid);
    let has_source = spec.is_some_and(|spec| {
        let is_chosen = !claim.annotations().contains_key("pv.kubernetes.io/bound-by-controller");
        spec.data_source.is_some()
            || spec.data_source_ref.is_some()
            || (spec.volume_name.is_some() && is_chosen)
    });
    ObservedVolume {
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
        resource_version: claim.resource_version().unwrap_or_default(),
        rack: label(names::RACK),
        ordinal: ordinal(&claim.name_any()),
        requested: requests.and_then(|map| map.get("storage")).cloned().unwrap_or_default(),
        bound_to: spec.and_then(|spec| spec.volume_name.clone()).unwrap_or_default(),
        has_source,
        capacity: capacity.and_then(|map| map.get("storage")).cloned(),
        resize_status: resize.collect::<Vec<_>>().join("; "),
        metadata: json!({"metadata": {"labels": claim.labels(), "annotations": claim.annotations()}}),
        owned: claim.owner_references().iter().any(|owner| owner.uid == uid),
        deleting: has_deleted_owner || claim.metadata.deletion_timestamp.is_some(),
    }
}

fn observe_pod(pod: &Pod, now: Timestamp) -> ObservedPod {
    let since =
        |then: Timestamp| Duration::try_from(now.duration_since(then)).unwrap_or(Duration::ZERO);
    let label = |name: &str| pod.labels().get(name).cloned().unwrap_or_default();
    let status = pod.status.as_ref();
    let spec = pod.spec.as_ref();
    let running = is_running(pod);
    let ready = condition(pod, "Ready").filter(|ready| ready.status == "True");
    let volumes = spec.and_then(|spec| spec.volumes.as_ref());
    let volume = |name: &str| volumes?.iter().find(|volume| volume.name == name);
    let config_map = volume("config").and_then(|volume| volume.config_map.as_ref());
    let claim = volume(names::DATA).and_then(|volume| volume.persistent_volume_claim.as_ref());
    let secret = |name: &str| volume(name)?.secret.as_ref()?.secret_name.clone();
    let mut all = spec.into_iter().flat_map(|spec| &spec.containers);
    let container = all.find(|container| container.name == names::CONTAINER);
    let variable = |name: &str| container?.env.as_ref()?.iter().find(|found| found.name == name);
    ObservedPod {
        name: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
        rack: label(names::RACK),
        datacenter: variable(DATACENTER).and_then(|found| found.value.clone()).unwrap_or_default(),
        weight: variable(WEIGHT)
            .and_then(|found| found.value.as_ref()?.parse().ok())
            .unwrap_or(USUAL_WEIGHT),
        ordinal: ordinal(&pod.name_any()),
        age: pod.creation_timestamp().map_or(Duration::ZERO, |at| since(at.0)),
        scheduled_for: condition(pod, "PodScheduled")
            .filter(|scheduled| scheduled.status == "True")
            .and_then(|scheduled| scheduled.last_transition_time.as_ref())
            .map_or(Duration::ZERO, |at| since(at.0)),
        pending: status.and_then(|status| status.phase.as_deref()) == Some("Pending"),
        ready_for: ready.map(|ready| {
            ready.last_transition_time.as_ref().map_or(Duration::ZERO, |at| since(at.0))
        }),
        running,
        node_ready: is_node_ready(pod),
        failure_reason: failure_reason(pod),
        last_error: containers::last_error(pod),
        sidecar_failure: containers::sidecar_failure(pod),
        image: container.and_then(|container| container.image.clone()).unwrap_or_default(),
        can_stay_stopped: variable(STOPPED_HOST_VARIABLE).is_some(),
        deleting: pod.metadata.deletion_timestamp.is_some(),
        ip: status.and_then(|status| status.pod_ip.clone()).filter(|ip| !ip.is_empty()),
        kube_node: spec.and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        scheduler_message: unschedulable_condition(pod)
            .and_then(|scheduled| scheduled.message.clone())
            .unwrap_or_default(),
        exclusive: has_required_anti_affinity(pod),
        inputs_hash: pod.annotations().get(names::INPUTS).cloned().unwrap_or_default(),
        restarted_at: pod.annotations().get(names::RESTARTED).cloned().unwrap_or_default(),
        config_map: config_map.map(|map| map.name.clone()).unwrap_or_default(),
        volume: claim.map(|claim| claim.claim_name.clone()).unwrap_or_default(),
        access_secret: secret(names::ACCESS).unwrap_or_default(),
        tls_secret: secret(names::TLS).unwrap_or_default(),
        node: ObservedNode::NotQueried,
    }
}

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.as_ref()?.iter();
    conditions.find(|condition| condition.type_ == kind)
}

/// Returns why the node is not running, or `None` if it is running or starting normally.
fn failure_reason(pod: &Pod) -> Option<String> {
    if let Some(state) = containers::node_state(pod) {
        return containers::failure(state);
    }
    unschedulable_condition(pod).and_then(|scheduled| scheduled.reason.clone())
}

fn unschedulable_condition(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "PodScheduled").filter(|scheduled| scheduled.status == "False")
}

/// Whether the pod's anti-affinity excludes other pods of its cluster from its Kubernetes node. The
/// scheduler also enforces that for later pods, whatever their own specs.
fn has_required_anti_affinity(pod: &Pod) -> bool {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = anti_affinity.and_then(|anti_affinity| {
        anti_affinity.required_during_scheduling_ignored_during_execution.as_deref()
    });
    terms.unwrap_or_default().iter().any(|term| {
        let selector = term.label_selector.as_ref();
        let labels = selector.and_then(|selector| selector.match_labels.as_ref());
        labels.is_some_and(|labels| labels.get(names::CLUSTER) == pod.labels().get(names::CLUSTER))
    })
}

#[cfg(test)]
mod tests;
