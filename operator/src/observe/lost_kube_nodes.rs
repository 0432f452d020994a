//! Detects members whose Kubernetes node is lost: the Node object is gone, and no other Kubernetes
//! node can mount the member's volume. The check runs only if the spec enables it and a member's
//! pod is unschedulable. Being unschedulable is not proof, since a short outage looks the same.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
};
use kube::Client;
use kube::api::{Api, ListParams};

use super::with_timeout;
use crate::crd::{KVCluster, NodeState};
use crate::snapshot::{ObservedPod, ObservedVolume};

/// Lost Kubernetes nodes by the name of the pod that ran there, or why the check is forbidden.
type LostKubeNodes = Result<BTreeMap<String, String>, String>;

/// Checks the Kubernetes nodes of members whose pods are unschedulable.
///
/// Missing permission is reported in the inner result, because a namespaced operator may not read
/// Nodes. Other API errors fail the call.
pub async fn find_lost(
    client: &Client,
    cluster: &KVCluster,
    pods: &[ObservedPod],
    volumes: &BTreeMap<String, ObservedVolume>,
) -> Result<LostKubeNodes, kube::Error> {
    let mut lost = BTreeMap::new();
    if cluster.spec.repair.replace_after_seconds == 0 {
        return Ok(Ok(lost));
    }
    for (pod, kube_node, volume) in unschedulable_members(cluster, pods, volumes) {
        match is_lost(client, kube_node, &volume.bound_to).await {
            Ok(true) => drop(lost.insert(pod.name.clone(), kube_node.to_owned())),
            Ok(false) => {}
            Err(kube::Error::Api(status)) if status.code == 403 => return Ok(Err(status.message)),
            Err(error) => return Err(error),
        }
    }
    Ok(Ok(lost))
}

/// Returns each down member's unschedulable pod, its last Kubernetes node and its volume.
fn unschedulable_members<'a>(
    cluster: &'a KVCluster,
    pods: &'a [ObservedPod],
    volumes: &'a BTreeMap<String, ObservedVolume>,
) -> impl Iterator<Item = (&'a ObservedPod, &'a str, &'a ObservedVolume)> {
    let rows = cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let is_unschedulable = |pod: &&ObservedPod| {
        !pod.scheduler_message.is_empty() && pod.kube_node.is_empty() && !pod.deleting
    };
    pods.iter().filter(is_unschedulable).filter_map(move |pod| {
        let member = |row: &&crate::crd::NodeStatus| {
            row.pod == pod.name && row.state == NodeState::Down && !row.machine.is_empty()
        };
        let row = rows.iter().find(member)?;
        let volume = volumes.get(&pod.volume)?;
        // An unbound PVC can still be provisioned anywhere.
        (!volume.deleting && !volume.bound_to.is_empty()).then_some((pod, &*row.machine, volume))
    })
}

async fn is_lost(client: &Client, kube_node: &str, volume: &str) -> Result<bool, kube::Error> {
    let kube_nodes: Api<Node> = Api::all(client.clone());
    if with_timeout(kube_nodes.get_metadata_opt(kube_node)).await?.is_some() {
        return Ok(false);
    }
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let Some(volume) = with_timeout(volumes.get_opt(volume)).await? else { return Ok(true) };
    let affinity = volume.spec.and_then(|spec| spec.node_affinity?.required);
    // Without node affinity, any Kubernetes node can mount the volume.
    let Some(affinity) = affinity else { return Ok(false) };
    for term in &affinity.node_selector_terms {
        let Some(params) = selector(term) else { return Ok(false) };
        if !with_timeout(kube_nodes.list_metadata(&params.limit(1))).await?.items.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Converts a node selector term to a list query. Returns `None` if a query cannot express it.
fn selector(term: &NodeSelectorTerm) -> Option<ListParams> {
    let join_requirements = |terms: &Option<Vec<NodeSelectorRequirement>>,
                             render: fn(&_) -> Option<String>| {
        let texts: Option<Vec<String>> = terms.iter().flatten().map(render).collect();
        texts.map(|texts| texts.join(","))
    };
    let labels = join_requirements(&term.match_expressions, label_selector)?;
    let fields = join_requirements(&term.match_fields, field_selector)?;
    // An empty term matches no Kubernetes node, whereas an empty query would match all.
    (!labels.is_empty() || !fields.is_empty())
        .then(|| ListParams::default().labels(&labels).fields(&fields))
}

fn label_selector(requirement: &NodeSelectorRequirement) -> Option<String> {
    let values = requirement.values.clone().unwrap_or_default();
    let key = &requirement.key;
    match (requirement.operator.as_str(), values.as_slice()) {
        ("In", [value]) => Some(format!("{key}={value}")),
        ("In", list) if !list.is_empty() => Some(format!("{key} in ({})", list.join(","))),
        ("NotIn", list) if !list.is_empty() => Some(format!("{key} notin ({})", list.join(","))),
        ("Exists", []) => Some(key.clone()),
        ("DoesNotExist", []) => Some(format!("!{key}")),
        ("Gt", [min]) => Some(format!("{key}>{min}")),
        ("Lt", [max]) => Some(format!("{key}<{max}")),
        _ => None,
    }
}

fn field_selector(requirement: &NodeSelectorRequirement) -> Option<String> {
    match (requirement.operator.as_str(), requirement.values.as_deref()) {
        ("In", Some([value])) => Some(format!("{}={value}", requirement.key)),
        ("NotIn", Some([value])) => Some(format!("{}!={value}", requirement.key)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn selectors(term: Value) -> Option<(String, String)> {
        let params = selector(&serde_json::from_value(term).expect("a term"))?;
        Some((params.label_selector.unwrap_or_default(), params.field_selector.unwrap_or_default()))
    }

    #[test]
    fn node_affinity_converts_to_label_and_field_selectors() {
        let expression = |key: &str, operator: &str, values: &[&str]| {
            selectors(
                json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]}),
            )
        };
        let labels = |text: &str| Some((text.to_owned(), String::new()));
        assert_eq!(
            expression("kubernetes.io/hostname", "In", &["w1"]),
            labels("kubernetes.io/hostname=w1")
        );
        assert_eq!(expression("zone", "In", &["a", "b"]), labels("zone in (a,b)"));
        assert_eq!(expression("zone", "NotIn", &["a"]), labels("zone notin (a)"));
        assert_eq!(expression("disk", "Exists", &[]), labels("disk"));
        assert_eq!(expression("disk", "DoesNotExist", &[]), labels("!disk"));
        assert_eq!(expression("slots", "Gt", &["3"]), labels("slots>3"));
        let named =
            json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["w1"]}]});
        assert_eq!(selectors(named), Some((String::new(), "metadata.name=w1".to_owned())));
    }

    #[test]
    fn unsupported_node_affinity_yields_no_selector() {
        let unsupported = json!({"matchExpressions": [
            {"key": "zone", "operator": "In", "values": ["a"]},
            {"key": "zone", "operator": "Resembles", "values": ["b"]},
        ]});
        assert_eq!(selectors(unsupported), None);
        assert_eq!(selectors(json!({})), None);
    }
}
