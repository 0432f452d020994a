//! The StatefulSet controller. It creates pods and claims by ordinal, all in parallel. It replaces
//! a pod only after the pod is deleted (`OnDelete`), and then uses the newest template.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{InjectedFaults, is_terminating, set_status, text};
use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store};
use crate::api::verbs::{is_condition_true, stable_hash};

pub fn turn(store: &mut Store, faults: &InjectedFaults) {
    for (key, set) in store.list(by_plural("statefulsets"), "") {
        if !is_terminating(&set) {
            reconcile(store, &key, &set, faults);
        }
    }
}

/// Returns the revision name of the StatefulSet's pod template.
pub fn revision(set: &Value) -> String {
    let name = text(set, "/metadata/name");
    format!("{name}-{:010x}", stable_hash(&set["spec"]["template"].to_string()) & 0xff_ffff_ffff)
}

fn reconcile(store: &mut Store, key: &Key, set: &Value, faults: &InjectedFaults) {
    let strategy = text(set, "/spec/updateStrategy/type");
    assert_eq!(strategy, "OnDelete", "the operator decides which pod is replaced when");
    let desired = set["spec"]["replicas"].as_u64().unwrap_or(1);
    let mut is_over_quota = false;
    for ordinal in 0..desired {
        let pod =
            Key { kind: by_plural("pods"), ..sibling_key(key, &format!("{}-{ordinal}", key.name)) };
        create_claims(store, key, set, ordinal);
        let image = text(set, "/spec/template/spec/containers/0/image");
        if store.get(&pod).is_some() || faults.refused_images.contains(image) {
            continue;
        }
        if faults.pod_quota.is_some_and(|quota| store.list(pod.kind, "").len() >= quota) {
            is_over_quota = true;
            report_quota(store, key, set);
        } else {
            store.create(pod, new_pod(key, set, ordinal)).expect("the object does not exist");
        }
    }
    adopt_orphans(store, key, set);
    let uid = &set["metadata"]["uid"];
    let owned_pods: Vec<(Key, Arc<Value>)> = store
        .list(by_plural("pods"), &key.namespace)
        .into_iter()
        .filter(|(_, pod)| pod["metadata"]["ownerReferences"][0]["uid"] == *uid)
        .collect();
    // The real controller gives up at a pod that it cannot create.
    for (pod, object) in owned_pods.iter().filter(|_| !is_over_quota) {
        if ordinal(&pod.name) >= desired && !is_terminating(object) {
            let is_running = object["spec"].get("nodeName").is_some();
            store.mark_deleted(pod, is_running).expect("listed above");
        }
    }
    let newest = revision(set);
    let is_newest = |pod: &&(Key, Arc<Value>)| {
        text(&pod.1, "/metadata/labels/controller-revision-hash") == newest
    };
    let ready = owned_pods.iter().filter(|(_, pod)| is_condition_true(pod, "Ready")).count();
    let updated = owned_pods.iter().filter(is_newest).count();
    let old = text(set, "/status/currentRevision");
    let current = if old.is_empty() || updated == owned_pods.len() { newest.as_str() } else { old };
    let status = json!({
        "observedGeneration": set["metadata"]["generation"], "replicas": owned_pods.len(),
        "readyReplicas": ready, "availableReplicas": ready, "updatedReplicas": updated,
        "currentRevision": current, "updateRevision": newest, "collisionCount": 0,
    });
    set_status(store, key, status);
}

fn report_quota(store: &mut Store, key: &Key, set: &Value) {
    let uid = text(set, "/metadata/uid");
    let event = Key { kind: by_plural("events"), ..sibling_key(key, &format!("quota-{uid}")) };
    let body =
        json!({"regarding": {"uid": uid}, "reason": "FailedCreate", "note": "exceeded quota"});
    if store.get(&event).is_none() {
        store.create(event, body).expect("the object does not exist");
    }
}

fn adopt_orphans(store: &mut Store, key: &Key, set: &Value) {
    for (pod, object) in store.list(by_plural("pods"), &key.namespace) {
        let is_orphan = object["metadata"]["ownerReferences"][0].is_null();
        if is_orphan && crate::api::selector::matches_object(&object, &set["spec"]["selector"]) {
            let mut adopted = Value::clone(&object);
            adopted["metadata"]["ownerReferences"] = owner_references(key, set);
            store.replace(&pod, adopted).expect("listed above");
        }
    }
}

fn owner_references(key: &Key, set: &Value) -> Value {
    json!([{
        "apiVersion": "apps/v1", "kind": "StatefulSet", "name": key.name,
        "uid": set["metadata"]["uid"], "controller": true, "blockOwnerDeletion": true,
    }])
}

pub fn ordinal(pod: &str) -> u64 {
    let digits = pod.rsplit('-').next().unwrap_or_default();
    digits.parse().expect("pods of a StatefulSet end in their ordinal")
}

fn sibling_key(set: &Key, name: &str) -> Key {
    Key { kind: set.kind, namespace: set.namespace.clone(), name: name.to_owned() }
}

fn templates(set: &Value) -> Vec<Value> {
    set["spec"]["volumeClaimTemplates"].as_array().cloned().unwrap_or_default()
}

fn claim_name(set: &Key, template: &Value, ordinal: u64) -> String {
    format!("{}-{}-{ordinal}", text(template, "/metadata/name"), set.name)
}

fn create_claims(store: &mut Store, set: &Key, object: &Value, ordinal: u64) {
    for template in templates(object) {
        let name = claim_name(set, &template, ordinal);
        let claim = Key { kind: by_plural("persistentvolumeclaims"), ..sibling_key(set, &name) };
        if store.get(&claim).is_none() {
            let mut labels = object["spec"]["selector"]["matchLabels"].clone();
            if let Some(more) = template["metadata"]["labels"].as_object() {
                for (label, value) in more {
                    labels[label] = value.clone();
                }
            }
            let mut body = json!({"metadata": {"labels": labels}, "spec": template["spec"],
                "status": {"phase": "Bound"}});
            if let Some(annotations) = template["metadata"].get("annotations") {
                body["metadata"]["annotations"] = annotations.clone();
            }
            store.create(claim, body).expect("the object does not exist");
        }
    }
}

fn new_pod(set: &Key, object: &Value, ordinal: u64) -> Value {
    let template = &object["spec"]["template"];
    let mut metadata = template["metadata"].clone();
    let name = format!("{}-{ordinal}", set.name);
    let labels = &mut metadata["labels"];
    labels["statefulset.kubernetes.io/pod-name"] = json!(name);
    labels["apps.kubernetes.io/pod-index"] = json!(ordinal.to_string());
    labels["controller-revision-hash"] = json!(revision(object));
    metadata["ownerReferences"] = owner_references(set, object);
    let mut spec = template["spec"].clone();
    spec["hostname"] = json!(name);
    spec["subdomain"] = object["spec"]["serviceName"].clone();
    let mut volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
    volumes.extend(templates(object).iter().map(|claim| {
        json!({"name": claim["metadata"]["name"],
            "persistentVolumeClaim": {"claimName": claim_name(set, claim, ordinal)}})
    }));
    spec["volumes"] = json!(volumes);
    json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}})
}
