//! Simulates the scheduler and the kubelets, which place, start and stop pods and report status.

use std::sync::Arc;

use serde_json::{Value, json};

use super::certificates::{self, NodeCertificates};
use super::jobs::is_job_pod;
use super::nodes::{FakeNodes, RunningNode};
use super::{InjectedFaults, is_terminating, pinned_kube_node, secret_text, set_status, text};
use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store, finalizers};

const START_TIME: &str = "2026-01-01T00:00:00Z";

pub fn turn(store: &mut Store, nodes: &mut FakeNodes, faults: &InjectedFaults) {
    for (key, pod) in store.list(by_plural("pods"), "") {
        if is_job_pod(&pod) {
            continue;
        }
        if is_terminating(&pod) {
            stop(store, nodes, faults, &key, &pod);
        } else if pod["spec"].get("nodeName").is_none() {
            schedule(store, faults, &key, &pod);
        } else {
            run(store, nodes, faults, &key, &pod);
        }
    }
}

fn stop(store: &mut Store, nodes: &mut FakeNodes, faults: &InjectedFaults, key: &Key, pod: &Value) {
    if faults.dead_kube_nodes.contains(text(pod, "/spec/nodeName")) {
        nodes.stop(text(pod, "/metadata/uid"));
        set_status(store, key, status(pod, "Running", &ContainerHealth::on_dead_node()));
        return;
    }
    nodes.stop(text(pod, "/metadata/uid"));
    if finalizers(pod).is_empty() {
        store.remove(key);
    }
}

/// Whether the pod refuses to share its Kubernetes node with another pod of its cluster.
fn has_anti_affinity(pod: &Value) -> bool {
    let term = "requiredDuringSchedulingIgnoredDuringExecution";
    pod.pointer(&format!("/spec/affinity/podAntiAffinity/{term}")).is_some()
}

/// Assigns the pod to the eligible Kubernetes node with the fewest pods, or leaves it pending. A
/// pod's anti-affinity also constrains pods scheduled after it.
fn schedule(store: &mut Store, faults: &InjectedFaults, key: &Key, pod: &Value) {
    let cluster = &pod["metadata"]["labels"]["kvasir.dev/cluster"];
    let pods = store.list(by_plural("pods"), "");
    let selector = pod["spec"]["nodeSelector"].as_object();
    let volume = data_claim(store, &key.namespace, pod);
    let pinned_to = volume.and_then(|claim| pinned_kube_node(store, claim));
    let size = volume.map_or("", |claim| text(claim, "/spec/resources/requests/storage"));
    if pinned_to.is_none() && faults.unavailable_sizes.contains(size) {
        return leave_pending(store, key, "pod has unbound immediate PersistentVolumeClaims.");
    }
    let is_usable = |name: &str| {
        let Some(object) = store.get(&crate::api::key("nodes", "", name)) else { return false };
        let labels = &object["metadata"]["labels"];
        selector.into_iter().flatten().all(|(name, value)| labels.get(name) == Some(value))
            && object["spec"]["unschedulable"] != true
            && !faults.dead_kube_nodes.contains(name)
    };
    let best = store
        .list(by_plural("nodes"), "")
        .into_iter()
        .filter(|(kube_node, _)| {
            is_usable(&kube_node.name)
                && pinned_to.is_none_or(|pinned_to| pinned_to == kube_node.name)
        })
        .filter_map(|(kube_node, _)| {
            let here = |pod: &&(Key, Arc<Value>)| text(&pod.1, "/spec/nodeName") == kube_node.name;
            let same_cluster = |pod: &(Key, Arc<Value>)| {
                pod.1["metadata"]["labels"]["kvasir.dev/cluster"] == *cluster
            };
            let here: Vec<&(Key, Arc<Value>)> = pods.iter().filter(here).collect();
            let has_conflict = here.iter().any(|other| {
                same_cluster(other) && (has_anti_affinity(pod) || has_anti_affinity(&other.1))
            });
            (!has_conflict).then_some((here.len(), kube_node.name))
        })
        .min();
    let message = match pinned_to.filter(|name| !is_usable(name)) {
        Some(_) => "0/5 nodes are available: 5 node(s) had volume node affinity conflict.",
        None => {
            "0/5 nodes are available: 5 node(s) didn't satisfy existing pods anti-affinity rules."
        }
    };
    let Some((_, kube_node)) = best else { return leave_pending(store, key, message) };
    let mut object = pod.clone();
    object["spec"]["nodeName"] = json!(kube_node);
    object["status"] = json!({"phase": "Pending"});
    store.replace(key, object).expect("listed above");
    if faults.local_volumes {
        super::bind_volume(store, key, &kube_node);
    }
}

fn leave_pending(store: &mut Store, key: &Key, message: &str) {
    let status = json!({"phase": "Pending", "conditions": [
        {"type": "PodScheduled", "status": "False", "reason": "Unschedulable",
         "message": message, "lastTransitionTime": START_TIME}]});
    set_status(store, key, status);
}

struct ContainerHealth {
    started: bool,
    ready: bool,
    waiting: Option<&'static str>,
}

impl ContainerHealth {
    fn on_dead_node() -> Self {
        Self { started: true, ready: false, waiting: None }
    }
}

fn run(store: &mut Store, nodes: &mut FakeNodes, faults: &InjectedFaults, key: &Key, pod: &Value) {
    let uid = text(pod, "/metadata/uid");
    if faults.dead_kube_nodes.contains(text(pod, "/spec/nodeName")) {
        nodes.stop(uid);
        return set_status(store, key, status(pod, "Running", &ContainerHealth::on_dead_node()));
    }
    let image = text(pod, "/spec/containers/0/image");
    if faults.missing_images.contains(image) {
        let health =
            ContainerHealth { started: false, ready: false, waiting: Some("ErrImagePull") };
        return set_status(store, key, status(pod, "Pending", &health));
    }
    let bad_setting =
        config_error(store, key, pod).filter(|_| !faults.newer_images.contains(image));
    if faults.crashing.contains(&(key.name.clone(), image.to_owned())) || bad_setting.is_some() {
        nodes.stop(uid);
        return crash(store, key, pod, bad_setting);
    }
    if nodes.stays_stopped(uid) || (!nodes.is_running(uid) && is_named_as_stopped(store, key)) {
        nodes.keep_stopped(uid);
        let health = ContainerHealth { started: true, ready: false, waiting: None };
        return set_status(store, key, status(pod, "Running", &health));
    }
    let Some(claim) = data_claim(store, &key.namespace, pod) else { return };
    let volume = text(claim, "/metadata/uid").to_owned();
    let secret = certificates::mounted_tls_secret(pod);
    let cached = nodes.certificates(uid);
    let loaded_certificates = secret.and_then(|name| {
        NodeCertificates::read(store, &crate::api::key("secrets", &key.namespace, name), cached)
    });
    let access_volume = pod["spec"]["volumes"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|volume| volume["name"] == "kvasir-access");
    let access_file = access_volume.and_then(|volume| {
        let secret = crate::api::key("secrets", &key.namespace, text(volume, "/secret/secretName"));
        secret_text(store.get(&secret)?, "access.yaml")
    });
    let unmounted = (secret.is_some() && loaded_certificates.is_none())
        || (access_volume.is_some() && access_file.is_none());
    // A running pod keeps the files of a deleted Secret.
    if unmounted && nodes.is_running(uid) {
        return;
    }
    if unmounted {
        let health =
            ContainerHealth { started: false, ready: false, waiting: Some("ContainerCreating") };
        return set_status(store, key, status(pod, "Pending", &health));
    }
    let is_starting = !nodes.is_running(uid);
    let is_closed = access_file.is_some()
        && loaded_certificates.as_ref().is_some_and(NodeCertificates::is_required);
    if is_starting && !is_closed && !nodes.holds_cluster(&volume) && !may_be_open(pod) {
        return crash(store, key, pod, Some("a new node would be open".to_owned()));
    }
    nodes.start(RunningNode::from_pod(pod, volume));
    if is_starting || !faults.stale_secrets.contains(&key.name) {
        nodes.load_certificates(uid, loaded_certificates);
        if let Some(access_file) = access_file {
            nodes.load_access(uid, access_file);
        }
    }
    let ready = !faults.unready.contains(&key.name) && nodes.is_member(uid);
    let health = ContainerHealth { started: true, ready, waiting: None };
    set_status(store, key, with_sidecars(status(pod, "Running", &health), pod, faults));
}

fn crash(store: &mut Store, key: &Key, pod: &Value, message: Option<String>) {
    let health =
        ContainerHealth { started: false, ready: false, waiting: Some("CrashLoopBackOff") };
    let mut status = status(pod, "Running", &health);
    status["containerStatuses"][0]["lastState"] =
        json!({"terminated": {"exitCode": 2, "reason": "Error", "message": message}});
    set_status(store, key, status);
}

/// Whether the pod has the opt-out, or no settings at all and so listens on loopback.
fn may_be_open(pod: &Value) -> bool {
    let opt_out = json!({"name": kvasir_config::UNAUTHENTICATED_VARIABLE, "value": "true"});
    pod["spec"]["containers"][0]["env"].as_array().is_none_or(|all| all.contains(&opt_out))
}

/// Adds the sidecars whose image is missing, which keep the pod pending and unready.
fn with_sidecars(mut status: Value, pod: &Value, faults: &InjectedFaults) -> Value {
    for sidecar in pod["spec"]["containers"].as_array().into_iter().flatten().skip(1) {
        if faults.missing_images.contains(text(sidecar, "/image")) {
            let waiting = json!({
                "name": sidecar["name"], "image": sidecar["image"], "imageID": "", "restartCount": 0,
                "ready": false, "state": {"waiting": {"reason": "ImagePullBackOff"}},
            });
            status["containerStatuses"].as_array_mut().expect("a list").push(waiting);
            status["phase"] = json!("Pending");
            (1..3).for_each(|at| status["conditions"][at]["status"] = json!("False"));
        }
    }
    status
}

/// Returns why a node would refuse the configuration file that the pod mounts.
pub fn config_error(store: &Store, key: &Key, pod: &Value) -> Option<String> {
    let mut volumes = pod["spec"]["volumes"].as_array()?.iter();
    let name = text(volumes.find(|volume| volume["name"] == "config")?, "/configMap/name");
    let map = store.get(&crate::api::key("configmaps", &key.namespace, name))?;
    let file = map["data"]["kvasir.yaml"].as_str().filter(|file| *file != "{}\n")?;
    kvasir_config::parse("kvasir.yaml", file, &[], std::iter::empty()).err().map(|e| e.to_string())
}

pub fn has_no_dns(pod: &Value) -> bool {
    pod["spec"]["dnsPolicy"] == "None"
}

fn is_named_as_stopped(store: &Store, key: &Key) -> bool {
    let map = store.get(&crate::api::key("configmaps", &key.namespace, "demo-stopped"));
    map.is_some_and(|map| text(map, "/data/host").split('.').next() == Some(&key.name))
}

/// Returns the PVC that holds the node's data.
fn data_claim<'a>(store: &'a Store, namespace: &str, pod: &Value) -> Option<&'a Value> {
    let volumes = pod["spec"]["volumes"].as_array()?;
    let mut claims = volumes.iter().map(|volume| text(volume, "/persistentVolumeClaim/claimName"));
    let name = claims.rfind(|name| !name.is_empty())?;
    store.get(&crate::api::key("persistentvolumeclaims", namespace, name))
}

/// Derives a pod's IP address from its UID, so that no two pods ever share one.
pub fn address(uid: &str) -> String {
    let number = u32::from_str_radix(&uid[uid.len().saturating_sub(6)..], 16).unwrap_or(0);
    format!("10.{}.{}.{}", number >> 16, (number >> 8) & 255, number & 255)
}

fn status(pod: &Value, phase: &str, health: &ContainerHealth) -> Value {
    let condition_status = |is_true: bool| if is_true { "True" } else { "False" };
    let condition = |kind: &str, is_true: bool| json!({"type": kind, "status": condition_status(is_true), "lastTransitionTime": START_TIME});
    let container = &pod["spec"]["containers"][0];
    let state = match health.waiting {
        Some(reason) => json!({"waiting": {"reason": reason, "message": "not found"}}),
        None => json!({"running": {"startedAt": START_TIME}}),
    };
    let mut status = json!({
        "phase": phase, "startTime": START_TIME,
        "conditions": [
            condition("PodScheduled", true),
            condition("ContainersReady", health.ready),
            // Nothing in this world sets the condition of a readiness gate.
            condition("Ready", health.ready && pod["spec"]["readinessGates"].is_null()),
        ],
        "containerStatuses": [{
            "name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0,
            "ready": health.ready, "started": health.started, "state": state,
        }],
    });
    if has_no_dns(pod) {
        // It came after the pods that formed the cluster.
        status["conditions"][2]["lastTransitionTime"] = json!("2026-01-01T00:30:00Z");
    }
    if health.waiting.is_none() {
        let ip = address(text(pod, "/metadata/uid"));
        status["podIP"] = json!(ip);
        status["podIPs"] = json!([{"ip": ip}]);
    }
    status
}
