//! The rest of Kubernetes and the nodes: what happens between two acts of the operator.
//!
//! One turn lets every controller do all that it can do now: StatefulSets make and remove pods, the
//! scheduler places them, kubelets start and stop them, the garbage collector takes what lost its
//! owner, nodes hear of new documents. [`World::settle`] takes turns until nothing changes any more.
//! A test holds things up by name: an image that does not exist, a pod that does not become ready,
//! a worker that is dead.

pub mod certified;
pub mod garbage;
pub mod jobs;
pub mod kubelet;
pub mod nodes;
pub mod statefulset;

#[cfg(test)]
mod laws;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};

use crate::api::store::Store;
use crate::api::{Api, key};
use nodes::Nodes;

/// What a test holds up.
#[derive(Debug, Default)]
pub struct Holds {
    /// Images that no registry has.
    pub missing_images: BTreeSet<String>,
    /// Pods that end again and again, with the image that does it.
    pub crashing: BTreeSet<(String, String)>,
    /// Pods that run but do not become ready.
    pub unready: BTreeSet<String>,
    /// Pods that do not see yet that a Secret changed.
    pub blind: BTreeSet<String>,
    /// Jobs that do not succeed at once.
    pub jobs: BTreeMap<String, jobs::Outcome>,
    /// Workers whose kubelet does nothing any more.
    pub dead_workers: BTreeSet<String>,
}

/// Kubernetes and the nodes.
pub struct World {
    /// The API server.
    pub api: Arc<Api>,
    nodes: Mutex<Nodes>,
    holds: Mutex<Holds>,
}

impl World {
    /// A cluster with this many workers, named `w0`, `w1` and so on.
    pub fn new(workers: usize) -> Arc<Self> {
        let api = Api::new();
        api.with_store(|store| {
            (0..workers).for_each(|number| add_worker(store, &format!("w{number}")));
        });
        Arc::new(Self { api, nodes: Mutex::default(), holds: Mutex::default() })
    }

    /// Another world that begins as this one is now, with nothing held up.
    pub fn fork(&self) -> Arc<Self> {
        let api = Api::new();
        let store = self.api.state().store.clone();
        api.with_store(|other| *other = store);
        let nodes = Mutex::new(self.nodes().clone());
        Arc::new(Self { api, nodes, holds: Mutex::default() })
    }

    /// Does everything go on here as it does there, if nothing is held up? Versions of objects may differ.
    pub fn is_like(&self, other: &Self) -> bool {
        *self.nodes() == *other.nodes() && self.api.state().store.is_like(&other.api.state().store)
    }

    /// The nodes, locked.
    pub fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock().expect("no request panics")
    }

    /// What is held up, locked.
    pub fn holds(&self) -> MutexGuard<'_, Holds> {
        self.holds.lock().expect("no request panics")
    }

    /// One turn of every controller; says whether anything changed.
    pub fn turn(&self) -> bool {
        let holds = self.holds();
        let mut nodes = self.nodes();
        let before = self.api.state().store.revision();
        let heard = self.api.with_store(|store| {
            statefulset::turn(store);
            jobs::turn(store, &mut nodes, &holds.jobs);
            kubelet::turn(store, &mut nodes, &holds);
            garbage::turn(store);
            let pods = store.list(crate::api::kinds::by_plural("pods"), "");
            let uids = pods.iter().map(|(_, pod)| text(pod, "/metadata/uid").to_owned());
            nodes.keep_only(&uids.collect());
            let heard = nodes.gossip();
            let went_on = nodes.drive();
            nodes.gossip() || heard || went_on
        });
        heard || self.api.state().store.revision() != before
    }

    /// Takes turns until nothing changes.
    pub fn settle(&self) {
        for _ in 0..100 {
            if !self.turn() {
                return;
            }
        }
        panic!("the world does not come to rest: two controllers undo each other's work");
    }

    /// The API server is put back to what it held then; processes of pods that it does not know end.
    pub fn restore(&self, older: Store) {
        self.api.with_store(|store| store.put_back(older));
        self.settle();
    }

    /// A worker stops answering: its pods are not ready any more and are not removed.
    pub fn kill_worker(&self, name: &str) {
        self.holds().dead_workers.insert(name.to_owned());
    }

    /// Every volume that is in use is a disk of its worker from now on.
    pub fn bind_volumes(&self) {
        self.api.with_store(|store| {
            for (pod, object) in store.list(crate::api::kinds::by_plural("pods"), "") {
                let claim =
                    key("persistentvolumeclaims", &pod.namespace, &format!("data-{}", pod.name));
                let Some(mut bound) = store.get(&claim).cloned() else { continue };
                let disk = format!("disk-of-{}", pod.name);
                let here = json!({"key": "kubernetes.io/hostname", "operator": "In",
                    "values": [object["spec"]["nodeName"]]});
                let terms = json!([{"matchExpressions": [here]}]);
                let volume =
                    json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
                store.create(key("persistentvolumes", "", &disk), volume).expect("a new name");
                bound["spec"]["volumeName"] = json!(disk);
                store.replace(&claim, bound).expect("it was there a line ago");
            }
        });
    }

    /// A worker is taken out of the cluster, and what ran there goes with it.
    pub fn remove_worker(&self, name: &str) {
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

    /// A worker joins the cluster.
    pub fn add_worker(&self, name: &str) {
        self.api.with_store(|store| add_worker(store, name));
        self.settle();
    }

    /// Names of the pods that are ready.
    pub fn ready_pods(&self, namespace: &str) -> Vec<String> {
        let state = self.api.state();
        let pods = state.store.list(crate::api::kinds::by_plural("pods"), namespace);
        pods.into_iter()
            .filter(|(_, pod)| crate::api::verbs::condition(pod, "Ready"))
            .map(|(key, _)| key.name)
            .collect()
    }
}

fn add_worker(store: &mut Store, name: &str) {
    let labels = json!({"kubernetes.io/hostname": name});
    let worker = json!({"metadata": {"labels": labels}, "spec": {}});
    store.create(key("nodes", "", name), worker).expect("a new name");
}

/// The worker whose disk a claim is; none while any worker can use its volume.
pub fn home<'a>(store: &'a Store, claim: &Value) -> Option<&'a str> {
    let volume = store.get(&key("persistentvolumes", "", text(claim, "/spec/volumeName")))?;
    let terms = "/spec/nodeAffinity/required/nodeSelectorTerms";
    volume.pointer(&format!("{terms}/0/matchExpressions/0/values/0"))?.as_str()
}

/// Text at a pointer; empty when there is none.
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The text under a key of a Secret.
pub fn secret_text(secret: &Value, key: &str) -> Option<String> {
    let bytes: k8s_openapi::ByteString =
        serde_json::from_value(secret["data"][key].clone()).ok()?;
    String::from_utf8(bytes.0).ok()
}

/// Is it being deleted?
pub fn terminating(object: &Value) -> bool {
    object.pointer("/metadata/deletionTimestamp").is_some()
}

/// Writes the status of an object if it differs.
pub fn set_status(store: &mut Store, key: &crate::api::store::Key, status: Value) {
    let Some(live) = store.get(key) else { return };
    if live.get("status") != Some(&status) {
        let mut object = live.clone();
        object["status"] = status;
        store.replace(key, object).expect("it was there a line ago");
    }
}
