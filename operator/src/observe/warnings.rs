//! Causes that Kubernetes reports only in events: a pod that a quota or policy rejects, a volume that cannot be mounted.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::events::v1::Event;
use kube::Client;
use kube::api::{Api, ListParams};

use super::answered;
use crate::snapshot::{PodSeen, SetSeen};

/// Reason of a controller's event when its pod is rejected.
pub const FAILED_CREATE: &str = "FailedCreate";
/// Reason of a pod's event when a volume or Secret is missing.
pub const FAILED_MOUNT: &str = "FailedMount";
/// A younger pod is probably just starting.
const STARTING: Duration = Duration::from_secs(10);

/// The message of an object's newest event with this reason. It only explains, so a failed read is no error.
pub async fn latest(client: &Client, namespace: &str, uid: &str, reason: &str) -> Option<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let about = ListParams::default().fields(&format!("regarding.uid={uid},reason={reason}"));
    let events = answered(api.list(&about)).await.ok()?;
    let time = |event: &Event| {
        event.deprecated_last_timestamp.clone().or(event.metadata.creation_timestamp.clone())
    };
    events.into_iter().max_by_key(time)?.note
}

/// Why a node's pod is missing or does not start.
pub async fn blocked(
    client: &Client,
    namespace: &str,
    sets: &BTreeMap<String, SetSeen>,
    pods: &[PodSeen],
) -> Option<String> {
    for (rack, set) in sets {
        let count = pods.iter().filter(|pod| pod.rack == *rack).count();
        if count < usize::try_from(set.replicas).unwrap_or(0)
            && let Some(why) = latest(client, namespace, &set.uid, FAILED_CREATE).await
        {
            return Some(format!(
                "{why}; adjust spec.resources or spec.podTemplate, or the namespace's quota or policy"
            ));
        }
    }
    let is_late = |pod: &&PodSeen| {
        !pod.running && !pod.deleting && !pod.worker.is_empty() && pod.age >= STARTING
    };
    let pod = pods.iter().find(is_late)?;
    let why = match &pod.trouble {
        Some(trouble) => trouble.clone(),
        None => latest(client, namespace, &pod.uid, FAILED_MOUNT).await?,
    };
    Some(format!(
        "pod {0} does not start: {why}; see its log and kubectl describe pod {0}",
        pod.name
    ))
}
