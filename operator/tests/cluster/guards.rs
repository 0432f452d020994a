//! Safety invariants, checked against the true state of the nodes before each request runs.

use std::sync::{Arc, Weak};

use kvasir_core::id::NodeId;
use serde_json::Value;

use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store};
use crate::api::verbs::is_condition_true;
use crate::api::{Call, key};
use crate::operator::{NAME, NS};
use crate::world::kubelet::has_no_dns;
use crate::world::statefulset::ordinal;
use crate::world::{World, pinned_kube_node, text};

pub fn install(world: &Arc<World>) {
    let weak = Arc::downgrade(world);
    world.api.state().guards.push(Box::new(move |call, store| check_request(&weak, call, store)));
}

fn check_request(world: &Weak<World>, call: &Call, store: &Store) -> Option<String> {
    let world = world.upgrade()?;
    let kind = call.target.kind.plural;
    let name = call.target.name.clone().unwrap_or_default();
    match (call.verb, kind, call.target.subresource.as_str()) {
        ("get" | "list" | "watch", ..) => None,
        (_, "kvclusters", "status") => check_status(call, store),
        (_, "kvclusters", _) => Some("the spec belongs to the user".to_owned()),
        _ if is_paused(store) && !is_protection(call, store, &name) => {
            Some("a paused cluster was written to".to_owned())
        }
        ("create", "pods", "eviction") => {
            check_pod_removal(&world, store, &name, &call.body["deleteOptions"])
        }
        ("delete", "pods", _) => check_pod_removal(&world, store, &name, &call.body),
        ("delete", "persistentvolumeclaims", _) => {
            check_pvc_deletion(&world, store, &name, &call.body)
        }
        ("delete", "statefulsets", _)
            if call.body["propagationPolicy"] == "Orphan"
                && call.body["preconditions"]["uid"].is_string() =>
        {
            None
        }
        ("delete", "services", _) if name.starts_with("demo-in-") => None,
        ("delete", "statefulsets" | "secrets" | "services" | "serviceaccounts", _) => {
            Some("this object must never be deleted".to_owned())
        }
        (_, "statefulsets", _) => check_scale_down(&world, call, store, &name),
        _ => None,
    }
}

fn cluster(store: &Store) -> Option<&Value> {
    store.get(&key("kvclusters", NS, NAME))
}

fn is_paused(store: &Store) -> bool {
    cluster(store).is_some_and(|cluster| cluster["spec"]["paused"] == true)
}

/// Whether a write only retains a volume or Secret, adjusts the budget, or returns a StatefulSet to
/// the template of the pods that it had before.
fn is_protection(call: &Call, store: &Store, name: &str) -> bool {
    let live = store.get(&Key { kind: call.target.kind, ..key("pods", NS, name) });
    let owner = |object: &Value| object["metadata"]["ownerReferences"][0].clone();
    match (call.verb, call.target.kind.plural, live) {
        ("patch", "poddisruptionbudgets", _) => true,
        (_, "persistentvolumeclaims" | "secrets", Some(live)) => {
            call.verb != "delete" && !owner(live).is_null() && owner(&call.body).is_null()
        }
        ("patch", "statefulsets", live) => {
            let status = cluster(store).map_or(&Value::Null, |cluster| &cluster["status"]);
            let inputs =
                &call.body["spec"]["template"]["metadata"]["annotations"]["kvasir.dev/inputs"];
            let mut working = status["rollout"]["working"].as_array().into_iter().flatten();
            live.is_none_or(|live| call.body["spec"]["replicas"] == live["spec"]["replicas"])
                && working.any(|working| working["inputs"] == *inputs)
        }
        _ => false,
    }
}

/// Checks that conditions have the current generation, and that `Ready` is never wrongly true.
fn check_status(call: &Call, store: &Store) -> Option<String> {
    let (body, live) = (&call.body, cluster(store)?);
    if body["metadata"]["resourceVersion"].as_str().is_none_or(str::is_empty) {
        return Some("a status write without a resourceVersion".to_owned());
    }
    if live["status"]["clusterID"].is_string()
        && live["status"]["clusterID"] != body["status"]["clusterID"]
    {
        return Some("the identity of the cluster changed".to_owned());
    }
    let generation = &body["metadata"]["generation"];
    let conditions = body["status"]["conditions"].as_array()?;
    if conditions.iter().any(|entry| entry["observedGeneration"] != *generation) {
        return Some("a condition of another generation".to_owned());
    }
    let mut commands =
        conditions.iter().flat_map(|it| text(it, "/message").split("kubectl ").skip(1));
    let is_namespaced =
        |command: &&str| !command.starts_with("explain") && !command.starts_with("drain");
    if let Some(command) = commands.find(|it| is_namespaced(it) && !it.contains(" -n default ")) {
        return Some(format!("a command without its namespace: kubectl {command}"));
    }
    let current = body["metadata"]["resourceVersion"] == live["metadata"]["resourceVersion"];
    if is_condition_true(body, "Ready") && current {
        let pods = store.list(by_plural("pods"), NS);
        let ready = pods.iter().filter(|(_, pod)| is_condition_true(pod, "Ready")).count() as u64;
        let image = &live["spec"]["image"];
        let old = pods.iter().filter(|(_, pod)| pod["spec"]["containers"][0]["image"] != *image);
        if ready != live["spec"]["nodes"].as_u64()? || old.count() > 0 {
            return Some(format!("reported as ready with {ready} ready pods"));
        }
    }
    None
}

/// Returns the node ID stored on a pod's volume.
pub fn node_of(world: &World, store: &Store, pod: &str) -> Option<NodeId> {
    let pvc = store.get(&key("persistentvolumeclaims", NS, &format!("data-{pod}")))?;
    world.nodes().volume(text(pvc, "/metadata/uid")).map(|volume| volume.id)
}

fn is_member(world: &World, id: Option<NodeId>) -> bool {
    let nodes = world.nodes();
    let document = nodes.document();
    id.is_some_and(|id| document.is_some_and(|document| document.members.contains_key(&id)))
}

fn has_uid_precondition(live: &Value, options: &Value) -> bool {
    options["preconditions"]["uid"] == live["metadata"]["uid"]
}

/// Checks that a pod is deleted by UID and, if running, only while all other members serve.
fn check_pod_removal(world: &World, store: &Store, name: &str, options: &Value) -> Option<String> {
    let pod = store.get(&key("pods", NS, name))?;
    if options["preconditions"]["uid"].as_str().is_none_or(str::is_empty) {
        return Some("a pod deleted by name".to_owned());
    }
    if !has_uid_precondition(pod, options) {
        return None;
    }
    let is_running = pod.pointer("/status/containerStatuses/0/state/running").is_some();
    if !is_running || has_no_dns(pod) || world.nodes().stays_stopped(text(pod, "/metadata/uid")) {
        return None;
    }
    if !is_member(world, node_of(world, store, name)) && pod_is_spare(store, name) {
        return None;
    }
    // A sidecar can keep a pod unready while its node serves.
    let is_node_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
    let others = store.list(by_plural("pods"), NS).into_iter().filter(|(key, _)| key.name != name);
    let mut serving: Vec<NodeId> = others
        .filter(|(_, pod)| {
            is_node_ready(pod) && !has_no_dns(pod) && !crate::world::is_terminating(pod)
        })
        .filter_map(|(key, _)| node_of(world, store, &key.name))
        .collect();
    serving.extend(node_of(world, store, name));
    let nodes = world.nodes();
    let members = nodes.document().map(|document| document.members.keys());
    let missing = members.into_iter().flatten().find(|id| !serving.contains(id));
    missing.map(|id| format!("a running pod is removed while node {id} does not serve"))
}

/// Whether the pod's StatefulSet no longer wants it, or its claim is being deleted.
fn pod_is_spare(store: &Store, name: &str) -> bool {
    let set = name.rsplit_once('-').and_then(|(set, _)| store.get(&key("statefulsets", NS, set)));
    let claim = store.get(&key("persistentvolumeclaims", NS, &format!("data-{name}")));
    set.is_some_and(|set| set["spec"]["replicas"].as_u64() <= Some(ordinal(name)))
        || claim.is_some_and(crate::world::is_terminating)
}

/// Checks that a PVC is deleted by UID, and a member's only if its Kubernetes node is gone.
fn check_pvc_deletion(world: &World, store: &Store, name: &str, options: &Value) -> Option<String> {
    let pvc = store.get(&key("persistentvolumeclaims", NS, name))?;
    if !has_uid_precondition(pvc, options) {
        return Some("a volume deleted by name".to_owned());
    }
    let is_gone = |kube_node: &str| store.get(&key("nodes", "", kube_node)).is_none();
    if pinned_kube_node(store, pvc).is_some_and(is_gone) {
        return None;
    }
    let id = world.nodes().volume(text(pvc, "/metadata/uid")).map(|volume| volume.id);
    is_member(world, id).then(|| "the volume of a member".to_owned())
}

/// Checks that a StatefulSet shrinks by one pod, with UID and version preconditions, and only if
/// that pod's node is not a member.
fn check_scale_down(world: &World, call: &Call, store: &Store, name: &str) -> Option<String> {
    let live = store.get(&Key { kind: by_plural("statefulsets"), ..key("pods", NS, name) })?;
    let wanted = call.body["spec"]["replicas"].as_u64()?;
    let current = live["spec"]["replicas"].as_u64()?;
    if wanted >= current {
        return None;
    }
    let is_hibernated = cluster(store).is_some_and(|cluster| cluster["spec"]["hibernated"] == true);
    if wanted == 0 && is_hibernated && call.body["metadata"]["resourceVersion"].is_string() {
        return None;
    }
    if wanted + 1 != current {
        return Some(format!("{} pods at once", current - wanted));
    }
    for field in ["uid", "resourceVersion"] {
        if call.body["metadata"][field].as_str().is_none_or(str::is_empty) {
            return Some(format!("a StatefulSet scaled down without its {field}"));
        }
    }
    let stale = call.body["metadata"]["resourceVersion"] != live["metadata"]["resourceVersion"];
    let pod = format!("{name}-{wanted}");
    assert_eq!(ordinal(&pod), wanted);
    let member = is_member(world, node_of(world, store, &pod));
    (member && !stale).then(|| format!("{pod} is a member"))
}
