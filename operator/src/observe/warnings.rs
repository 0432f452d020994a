//! Finds out why a pod does not start, for causes that Kubernetes reports only in events: a quota
//! or policy that rejects the pod, or a volume that cannot be mounted.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::events::v1::Event;
use kube::Client;
use kube::api::{Api, ListParams};

use super::with_timeout;
use crate::snapshot::{ObservedPod, ObservedStatefulSet};

/// Reason of a controller's event when its pod is rejected.
pub const FAILED_CREATE: &str = "FailedCreate";
/// Reason of a pod's event when a volume or Secret is missing.
pub const FAILED_MOUNT: &str = "FailedMount";
/// A pod younger than this is probably just starting.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// Returns the message of an object's newest event with this reason. Ignores read errors.
pub async fn latest_message(
    client: &Client,
    namespace: &str,
    uid: &str,
    reason: &str,
) -> Option<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let params = ListParams::default().fields(&format!("regarding.uid={uid},reason={reason}"));
    let events = with_timeout(api.list(&params)).await.ok()?;
    let time = |event: &Event| {
        event.deprecated_last_timestamp.clone().or(event.metadata.creation_timestamp.clone())
    };
    events.into_iter().max_by_key(time)?.note
}

/// Returns why a node's pod is missing.
pub async fn pod_refusal(
    client: &Client,
    namespace: &str,
    stateful_sets: &BTreeMap<String, ObservedStatefulSet>,
    pods: &[ObservedPod],
) -> Option<String> {
    for (rack, set) in stateful_sets {
        let count = pods.iter().filter(|pod| pod.rack == *rack).count();
        if count < usize::try_from(set.replicas).unwrap_or(0)
            && let Some(reason) = latest_message(client, namespace, &set.uid, FAILED_CREATE).await
        {
            return Some(format!(
                "{reason}; adjust spec.resources, spec.podTemplate or spec.serviceAccountName, or the namespace's quota or policy"
            ));
        }
    }
    None
}

/// Returns why a node's pod does not start or become ready.
pub async fn pod_blocked_reason(
    client: &Client,
    namespace: &str,
    pods: &[ObservedPod],
) -> Option<String> {
    let is_late = |pod: &&ObservedPod| {
        !pod.running && !pod.deleting && !pod.kube_node.is_empty() && pod.age >= STARTUP_GRACE
    };
    let Some(pod) = pods.iter().find(is_late) else {
        let is_held =
            |pod: &&ObservedPod| pod.node_ready && pod.ready_for.is_none() && !pod.deleting;
        let pod = pods.iter().filter(is_held).find(|pod| pod.age >= STARTUP_GRACE)?;
        return Some(format!(
            "pod {0} is not ready although its node's container is: check its sidecars, readiness \
             gates and Kubernetes node with kubectl describe -n {namespace} pod {0}",
            pod.name
        ));
    };
    let reason =
        match (pod.failure_reason.as_ref().or(pod.sidecar_failure.as_ref()), &pod.last_error) {
            (Some(reason), Some(last_error)) => format!("{reason} after: {last_error}"),
            (Some(reason), None) => reason.clone(),
            (None, _) => latest_message(client, namespace, &pod.uid, FAILED_MOUNT).await?,
        };
    Some(format!(
        "pod {0} does not start: {reason}; see its log and kubectl describe -n {namespace} pod {0}",
        pod.name
    ))
}
