//! Simulates the rest of Kubernetes and the Kvasir nodes between the operator's actions.
//!
//! In one turn, every controller does all the work that it can: StatefulSets create and remove
//! pods, the scheduler places them, kubelets start and stop them, the garbage collector deletes
//! objects whose owners are gone, and nodes gossip new cluster documents. [`World::settle`] runs
//! turns until nothing changes. A test injects faults by name: a missing image, a pod that does not
//! become ready, a dead Kubernetes node.

pub mod certificates;
pub mod garbage;
pub mod jobs;
pub mod kubelet;
pub mod nodes;
pub mod statefulset;

#[cfg(test)]
mod conformance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};

use crate::api::store::Store;
use crate::api::{Api, key};
use nodes::FakeNodes;

#[derive(Debug, Default)]
pub struct InjectedFaults {
    pub missing_images: BTreeSet<String>,
    /// Images with which no pod is admitted.
    pub refused_images: BTreeSet<String>,
    /// The number of pods that a ResourceQuota allows.
    pub pod_quota: Option<usize>,
    /// The pod name and image of each container that is in a crash loop.
    pub crashing: BTreeSet<(String, String)>,
    /// Pods that run but do not become ready.
    pub unready: BTreeSet<String>,
    /// Pods whose mounted Secrets are not updated yet.
    pub stale_secrets: BTreeSet<String>,
    /// The outcomes of Jobs, by name. Jobs that are not listed succeed at once.
    pub jobs: BTreeMap<String, jobs::JobOutcome>,
    /// Images that know settings which this checkout does not.
    pub newer_images: BTreeSet<String>,
    /// Whether a volume is tied to the Kubernetes node on which its first pod is scheduled.
    pub local_volumes: bool,
    /// The sizes of PVCs for which no volume can be provisioned.
    pub unavailable_sizes: BTreeSet<String>,
    /// Kubernetes nodes whose kubelet has stopped.
    pub dead_kube_nodes: BTreeSet<String>,
    /// Whether the operator's TLS connections to nodes fail.
    pub handshakes_fail: bool,
}

/// A simulated Kubernetes cluster and the Kvasir nodes in it.
pub struct World {
    pub api: Arc<Api>,
    nodes: Mutex<FakeNodes>,
    faults: Mutex<InjectedFaults>,
}

impl World {
    /// Creates a cluster with `kube_nodes` Kubernetes nodes, named `w0`, `w1` and so on.
    pub fn new(kube_nodes: usize) -> Arc<Self> {
        let api = Api::new();
        api.with_store(|store| {
            (0..kube_nodes).for_each(|number| add_kube_node(store, &format!("w{number}")));
        });
        Arc::new(Self { api, nodes: Mutex::default(), faults: Mutex::default() })
    }

    /// Returns an independent copy of this world, without injected faults.
    pub fn fork(&self) -> Arc<Self> {
        let api = Api::new();
        let store = self.api.state().store.clone();
        api.with_store(|other| *other = store);
        let nodes = Mutex::new(self.nodes().clone());
        Arc::new(Self { api, nodes, faults: Mutex::default() })
    }

    /// Whether both worlds would behave identically without injected faults. Resource versions may
    /// differ.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        *self.nodes() == *other.nodes()
            && self.api.state().store.is_equivalent(&other.api.state().store)
    }

    pub fn nodes(&self) -> MutexGuard<'_, FakeNodes> {
        self.nodes.lock().expect("no request panics")
    }

    pub fn faults(&self) -> MutexGuard<'_, InjectedFaults> {
        self.faults.lock().expect("no request panics")
    }

    /// Runs every controller once. Returns whether anything changed.
    pub fn turn(&self) -> bool {
        let faults = self.faults();
        let mut nodes = self.nodes();
        let before = self.api.state().store.revision();
        let gossiped = self.api.with_store(|store| {
            statefulset::turn(store, &faults);
            jobs::turn(store, &mut nodes, &faults.jobs);
            kubelet::turn(store, &mut nodes, &faults);
            garbage::turn(store);
            let pods = store.list(crate::api::kinds::by_plural("pods"), "");
            let uids = pods.iter().map(|(_, pod)| text(pod, "/metadata/uid").to_owned());
            nodes.keep_only(&uids.collect());
            let gossiped = nodes.gossip();
            let progressed = nodes.drive_moves();
            nodes.gossip() || gossiped || progressed
        });
        gossiped || self.api.state().store.revision() != before
    }

    /// Runs turns until nothing changes.
    pub fn settle(&self) {
        for _ in 0..100 {
            if !self.turn() {
                return;
            }
        }
        panic!("the world does not settle: two controllers undo each other's work");
    }

    /// Rolls the API server back to `older`, and stops the nodes whose pods did not exist then.
    pub fn restore(&self, older: Store) {
        self.api.with_store(|store| store.roll_back(older));
        self.settle();
    }

    /// Makes a Kubernetes node unresponsive. Its pods become unready and are not removed.
    pub fn kill_kube_node(&self, name: &str) {
        self.faults().dead_kube_nodes.insert(name.to_owned());
    }

    /// Turns every volume in use into a local disk of its pod's Kubernetes node.
    pub fn bind_volumes(&self) {
        self.api.with_store(|store| {
            for (pod, object) in store.list(crate::api::kinds::by_plural("pods"), "") {
                bind_volume(store, &pod, text(&object, "/spec/nodeName"));
            }
        });
    }

    /// Removes a Kubernetes node and its pods.
    pub fn remove_kube_node(&self, name: &str) {
        self.api.with_store(|store| {
            store.remove(&key("nodes", "", name));
            for (pod, object) in store.list(crate::api::kinds::by_plural("pods"), "") {
                if text(&object, "/spec/nodeName") == name {
                    store.remove(&pod);
                }
            }
        });
        self.settle();
    }

    pub fn add_kube_node(&self, name: &str) {
        self.api.with_store(|store| add_kube_node(store, name));
        self.settle();
    }

    pub fn ready_pods(&self, namespace: &str) -> Vec<String> {
        let state = self.api.state();
        let pods = state.store.list(crate::api::kinds::by_plural("pods"), namespace);
        pods.into_iter()
            .filter(|(_, pod)| crate::api::verbs::is_condition_true(pod, "Ready"))
            .map(|(key, _)| key.name)
            .collect()
    }
}

fn add_kube_node(store: &mut Store, name: &str) {
    let labels = json!({"kubernetes.io/hostname": name});
    let kube_node = json!({"metadata": {"labels": labels}, "spec": {}});
    store.create(key("nodes", "", name), kube_node).expect("a new name");
}

/// Binds a pod's claim to a new local disk, unless it is bound already.
pub fn bind_volume(store: &mut Store, pod: &crate::api::store::Key, kube_node: &str) {
    let claim = key("persistentvolumeclaims", &pod.namespace, &format!("data-{}", pod.name));
    let unbound = store.get(&claim).filter(|claim| claim["spec"]["volumeName"].is_null());
    let Some(mut bound) = unbound.cloned() else { return };
    let disk = format!("disk-{}", text(&bound, "/metadata/uid"));
    let on_this_node =
        json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [kube_node]});
    let terms = json!([{"matchExpressions": [on_this_node]}]);
    let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
    store.create(key("persistentvolumes", "", &disk), volume).expect("a new name");
    bound["spec"]["volumeName"] = json!(disk);
    bound["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"] = json!("yes");
    store.replace(&claim, bound).expect("the object was just read");
}

/// Returns the Kubernetes node that a claim's volume is local to, or `None` if any node can use it.
pub fn pinned_kube_node<'a>(store: &'a Store, claim: &Value) -> Option<&'a str> {
    let volume = store.get(&key("persistentvolumes", "", text(claim, "/spec/volumeName")))?;
    let terms = "/spec/nodeAffinity/required/nodeSelectorTerms";
    volume.pointer(&format!("{terms}/0/matchExpressions/0/values/0"))?.as_str()
}

/// Returns the string at a JSON pointer, or an empty string.
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn secret_text(secret: &Value, key: &str) -> Option<String> {
    let bytes: k8s_openapi::ByteString =
        serde_json::from_value(secret["data"][key].clone()).ok()?;
    String::from_utf8(bytes.0).ok()
}

pub fn is_terminating(object: &Value) -> bool {
    object.pointer("/metadata/deletionTimestamp").is_some()
}

/// Writes an object's status, unless it is unchanged.
pub fn set_status(store: &mut Store, key: &crate::api::store::Key, status: Value) {
    let Some(live) = store.get(key) else { return };
    if live.get("status") != Some(&status) {
        let mut object = live.clone();
        object["status"] = status;
        store.replace(key, object).expect("the object was just read");
    }
}
