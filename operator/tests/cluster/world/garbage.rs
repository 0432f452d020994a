//! The garbage collector, which deletes an object when all of its owners are gone, and the
//! controller that keeps a PVC while a pod uses it.

use std::collections::BTreeSet;

use serde_json::Value;

use super::is_terminating;
use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store};

/// Real PVCs always have this finalizer. Here only those have it that a test deletes under a pod.
pub const CLAIM_IN_USE: &str = "kubernetes.io/pvc-protection";

fn release_claims(store: &mut Store) {
    for (claim, object) in store.list(by_plural("persistentvolumeclaims"), "") {
        let pod = crate::api::key("pods", &claim.namespace, claim.name.trim_start_matches("data-"));
        let is_used = store.get(&pod).is_some_and(|pod| pod["spec"]["nodeName"].is_string());
        if is_terminating(&object)
            && object["metadata"]["finalizers"][0] == CLAIM_IN_USE
            && !is_used
        {
            store.remove(&claim);
        }
    }
}

pub fn turn(store: &mut Store) {
    release_claims(store);
    let uids: BTreeSet<String> = store
        .all()
        .filter_map(|(_, object)| object["metadata"]["uid"].as_str().map(str::to_owned))
        .collect();
    let is_orphan = |object: &Value| {
        let owners = object.pointer("/metadata/ownerReferences").and_then(Value::as_array);
        owners.is_some_and(|owners| {
            !owners.is_empty()
                && owners
                    .iter()
                    .all(|owner| owner["uid"].as_str().is_none_or(|uid| !uids.contains(uid)))
        })
    };
    let orphans: Vec<(Key, bool)> = store
        .all()
        .filter(|(_, object)| is_orphan(object) && !is_terminating(object))
        .map(|(key, object)| {
            let is_running =
                key.kind == by_plural("pods") && object["spec"].get("nodeName").is_some();
            (key.clone(), is_running)
        })
        .collect();
    for (key, is_running) in orphans {
        store.mark_deleted(&key, is_running).expect("listed above");
    }
}
