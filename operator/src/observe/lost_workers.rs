//! Detects members whose Kubernetes node is lost: the Node object no longer exists, and no other can mount the
//! volume. The check runs only if the spec enables it and a member's pod is unschedulable.
//!
//! The scheduler's message is not evidence: it is the same during a short outage.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
};
use kube::Client;
use kube::api::{Api, ListParams};

use super::answered;
use crate::crd::{KVCluster, NodeState};
use crate::snapshot::{PodSeen, VolumeSeen};

/// The workers that are gone for good, by the pod that ran there; why that is not known, if the operator may not ask.
type Gone = Result<BTreeMap<String, String>, String>;

/// Looks after the workers of members whose pods find none.
///
/// # Errors
/// The API server did not answer. That it refuses is no error, since the operator of one namespace has no such right.
pub async fn workers(
    client: &Client,
    cluster: &KVCluster,
    pods: &[PodSeen],
    volumes: &BTreeMap<String, VolumeSeen>,
) -> Result<Gone, kube::Error> {
    let mut gone = BTreeMap::new();
    if cluster.spec.repair.replace_after_seconds == 0 {
        return Ok(Ok(gone));
    }
    for (pod, worker, volume) in homeless(cluster, pods, volumes) {
        match is_gone(client, worker, &volume.bound_to).await {
            Ok(true) => drop(gone.insert(pod.name.clone(), worker.to_owned())),
            Ok(false) => {}
            Err(kube::Error::Api(status)) if status.code == 403 => return Ok(Err(status.message)),
            Err(error) => return Err(error),
        }
    }
    Ok(Ok(gone))
}

/// Pods of members that are down and find no worker, with the one that they ran on and their volume.
fn homeless<'a>(
    cluster: &'a KVCluster,
    pods: &'a [PodSeen],
    volumes: &'a BTreeMap<String, VolumeSeen>,
) -> impl Iterator<Item = (&'a PodSeen, &'a str, &'a VolumeSeen)> {
    let rows = cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let waits = |pod: &&PodSeen| !pod.unplaced.is_empty() && pod.worker.is_empty() && !pod.deleting;
    pods.iter().filter(waits).filter_map(move |pod| {
        let member = |row: &&crate::crd::NodeStatus| {
            row.pod == pod.name && row.state == NodeState::Down && !row.machine.is_empty()
        };
        let row = rows.iter().find(member)?;
        let volume = volumes.get(&pod.volume)?;
        // One that is not bound can still be made anywhere.
        (!volume.deleting && !volume.bound_to.is_empty()).then_some((pod, &*row.machine, volume))
    })
}

async fn is_gone(client: &Client, worker: &str, volume: &str) -> Result<bool, kube::Error> {
    let workers: Api<Node> = Api::all(client.clone());
    if answered(workers.get_metadata_opt(worker)).await?.is_some() {
        return Ok(false);
    }
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let Some(volume) = answered(volumes.get_opt(volume)).await? else { return Ok(true) };
    let affinity = volume.spec.and_then(|spec| spec.node_affinity?.required);
    // It can be used anywhere.
    let Some(affinity) = affinity else { return Ok(false) };
    for term in &affinity.node_selector_terms {
        let Some(fitting) = selector(term) else { return Ok(false) };
        if !answered(workers.list_metadata(&fitting.limit(1))).await?.items.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// What asks the API server for the workers that a term names; none where it cannot be asked for.
fn selector(term: &NodeSelectorTerm) -> Option<ListParams> {
    let all = |terms: &Option<Vec<NodeSelectorRequirement>>, written: fn(&_) -> Option<String>| {
        let texts: Option<Vec<String>> = terms.iter().flatten().map(written).collect();
        texts.map(|texts| texts.join(","))
    };
    let labels = all(&term.match_expressions, label)?;
    let fields = all(&term.match_fields, field)?;
    // A term without anything names no worker.
    (!labels.is_empty() || !fields.is_empty())
        .then(|| ListParams::default().labels(&labels).fields(&fields))
}

fn label(asked: &NodeSelectorRequirement) -> Option<String> {
    let values = asked.values.clone().unwrap_or_default();
    let key = &asked.key;
    match (asked.operator.as_str(), values.as_slice()) {
        ("In", [one]) => Some(format!("{key}={one}")),
        ("In", many) if !many.is_empty() => Some(format!("{key} in ({})", many.join(","))),
        ("NotIn", many) if !many.is_empty() => Some(format!("{key} notin ({})", many.join(","))),
        ("Exists", []) => Some(key.clone()),
        ("DoesNotExist", []) => Some(format!("!{key}")),
        ("Gt", [least]) => Some(format!("{key}>{least}")),
        ("Lt", [most]) => Some(format!("{key}<{most}")),
        _ => None,
    }
}

fn field(asked: &NodeSelectorRequirement) -> Option<String> {
    match (asked.operator.as_str(), asked.values.as_deref()) {
        ("In", Some([one])) => Some(format!("{}={one}", asked.key)),
        ("NotIn", Some([one])) => Some(format!("{}!={one}", asked.key)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn asked(term: Value) -> Option<(String, String)> {
        let params = selector(&serde_json::from_value(term).expect("a term"))?;
        Some((params.label_selector.unwrap_or_default(), params.field_selector.unwrap_or_default()))
    }

    #[test]
    fn the_workers_of_a_volume_are_asked_for_by_labels_and_fields() {
        let one = |key: &str, operator: &str, values: &[&str]| {
            asked(
                json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]}),
            )
        };
        let labels = |text: &str| Some((text.to_owned(), String::new()));
        assert_eq!(
            one("kubernetes.io/hostname", "In", &["w1"]),
            labels("kubernetes.io/hostname=w1")
        );
        assert_eq!(one("zone", "In", &["a", "b"]), labels("zone in (a,b)"));
        assert_eq!(one("zone", "NotIn", &["a"]), labels("zone notin (a)"));
        assert_eq!(one("disk", "Exists", &[]), labels("disk"));
        assert_eq!(one("disk", "DoesNotExist", &[]), labels("!disk"));
        assert_eq!(one("slots", "Gt", &["3"]), labels("slots>3"));
        let named =
            json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["w1"]}]});
        assert_eq!(asked(named), Some((String::new(), "metadata.name=w1".to_owned())));
    }

    #[test]
    fn what_cannot_be_asked_for_never_calls_a_worker_gone() {
        let odd = json!({"matchExpressions": [
            {"key": "zone", "operator": "In", "values": ["a"]},
            {"key": "zone", "operator": "Resembles", "values": ["b"]},
        ]});
        assert_eq!(asked(odd), None);
        assert_eq!(asked(json!({})), None);
    }
}
