//! Finds out whether another operator manages a cluster.
//!
//! Leases are per namespace, so an operator for all namespaces can meet another one. The operator
//! in the cluster's own namespace always wins, since it cannot see the others. Among the rest, the
//! one in `status.operatorNamespace` keeps the cluster for as long as it has a ready pod.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{answered, condition};
use crate::crd::KVCluster;
use crate::render::names;

/// The namespace of an operator that takes precedence over the one in `own`.
pub async fn preferred(
    client: &Client,
    cluster: &KVCluster,
    own: &str,
) -> Result<Option<String>, kube::Error> {
    let local = cluster.namespace().unwrap_or_default();
    if local == own {
        return Ok(None);
    }
    let recorded = cluster.status.as_ref().map(|status| status.operator_namespace.clone());
    let recorded = recorded.filter(|other| !["", own, &local].contains(&other.as_str()));
    let operators =
        ListParams::default().labels(&format!("app.kubernetes.io/name={}", names::OPERATOR));
    for namespace in [local.clone()].into_iter().chain(recorded) {
        let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
        let manages = |pod: &Pod| {
            condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
                && (namespace == local || watches_all_namespaces(pod))
        };
        if answered(pods.list(&operators)).await?.iter().any(manages) {
            return Ok(Some(namespace));
        }
    }
    Ok(None)
}

fn watches_all_namespaces(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.containers).any(|container| {
        container.args.iter().flatten().any(|argument| argument == "--all-namespaces")
            || container.env.iter().flatten().any(|variable| {
                variable.name == "KVASIR_OPERATOR_ALL_NAMESPACES"
                    && variable.value.as_deref() == Some("true")
            })
    })
}
