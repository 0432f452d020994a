//! Tests the conversion of pods and PVCs, as the API server returns them, into observed state.

use serde_json::{Value, json};

use super::*;

fn pod(status: Value) -> ObservedPod {
    let pod = serde_json::from_value(json!({
        "metadata": {
            "name": "demo-r1-12", "namespace": "prod", "uid": "p-1",
            "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {names::CLUSTER: "demo", names::RACK: "r1"},
            "annotations": {names::INPUTS: "abc"},
        },
        "spec": {
            "nodeName": "w1",
            "containers": [{"name": "kvasir"}],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data-demo-r1-12"}},
                {"name": "config", "configMap": {"name": "demo-config-1"}},
            ],
        },
        "status": status,
    }))
    .unwrap();
    observe_pod(&pod, "2026-01-01T00:01:00Z".parse().unwrap())
}

fn state(state: Value) -> Value {
    json!({"podIP": "10.0.0.7", "containerStatuses": [
        {"name": "side", "state": {"running": {}}, "ready": true, "restartCount": 0, "image": "", "imageID": ""},
        {"name": "kvasir", "state": state, "ready": false, "restartCount": 0, "image": "", "imageID": ""},
    ]})
}

#[test]
fn running_pod_is_observed_with_its_identifiers() {
    let mut status = state(json!({"running": {"startedAt": "2026-01-01T00:00:10Z"}}));
    status["conditions"] = json!([
        {"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:20Z"},
    ]);
    let observed = pod(status);
    assert_eq!(
        (observed.rack.as_str(), observed.ordinal, observed.uid.as_str()),
        ("r1", 12, "p-1")
    );
    assert_eq!((observed.age.as_secs(), observed.ready_for.unwrap().as_secs()), (60, 40));
    assert!(observed.running && !observed.deleting && observed.failure_reason.is_none());
    assert_eq!(
        (observed.volume.as_str(), observed.config_map.as_str()),
        ("data-demo-r1-12", "demo-config-1")
    );
    assert_eq!((observed.inputs_hash.as_str(), observed.kube_node.as_str()), ("abc", "w1"));
    assert_eq!(observed.ip.as_deref(), Some("10.0.0.7"));
}

#[test]
fn failure_reason_ignores_normal_startup() {
    let waiting = |reason: &str| pod(state(json!({"waiting": {"reason": reason}}))).failure_reason;
    assert_eq!(waiting("ContainerCreating"), None);
    assert_eq!(waiting("ImagePullBackOff").as_deref(), Some("ImagePullBackOff"));
    let ended = state(json!({"terminated": {"exitCode": 65, "reason": "Error"}}));
    assert_eq!(pod(ended).failure_reason.as_deref(), Some("Error (exit code 65)"));
    let unschedulable = json!({"conditions": [{
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no room",
    }]});
    let observed = pod(unschedulable);
    assert_eq!(observed.scheduler_message, "no room");
    assert_eq!(observed.failure_reason.as_deref(), Some("Unschedulable"));
    assert!(!observed.running && observed.ready_for.is_none() && observed.ip.is_none());
    assert_eq!(pod(json!({})).failure_reason, None);
}

#[test]
fn pvc_ownership_is_matched_by_uid() {
    let cluster = |uid: &str| -> KVCluster {
        serde_json::from_value(json!({
            "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
            "metadata": {"name": "demo", "namespace": "prod", "uid": uid},
            "spec": {"nodes": 3, "clusterName": "d", "image": "i", "storage": {"size": "1Gi"}},
        }))
        .unwrap()
    };
    let claim = serde_json::from_value(json!({
        "metadata": {
            "name": "data-demo-r1-3", "uid": "c-1", "resourceVersion": "9",
            "labels": {names::RACK: "r1"},
            "ownerReferences": [
                {"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster", "name": "demo", "uid": "u-1"},
            ],
        },
        "spec": {"resources": {"requests": {"storage": "1Gi"}}},
        "status": {"capacity": {"storage": "2Gi"}, "conditions": [
            {"type": "Resizing", "status": "True", "message": ""},
            {"type": "ControllerResizeError", "status": "True", "message": "quota is used up"},
            {"type": "FileSystemResizePending", "status": "False", "message": "was"},
        ]},
    }))
    .unwrap();
    let observed = volume(&cluster("u-1"), &claim);
    assert!(observed.owned && !observed.deleting);
    assert_eq!((observed.ordinal, observed.requested.0.as_str()), (3, "1Gi"));
    assert_eq!(observed.capacity.unwrap().0, "2Gi");
    assert_eq!(observed.resize_status, "Resizing; ControllerResizeError: quota is used up");
    let foreign = volume(&cluster("u-2"), &claim);
    assert!(!foreign.owned && foreign.deleting, "it is deleted with the other cluster");
}
