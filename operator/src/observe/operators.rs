//! Finds out whether another operator manages a cluster.
//!
//! Leader election works per namespace, so operators in different namespaces can watch the same
//! cluster. The operator in the cluster's own namespace always wins, since it cannot see the
//! others. Otherwise the one in `status.operatorNamespace` keeps the cluster while it has a ready
//! pod.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{condition, with_timeout};
use crate::crd::KVCluster;
use crate::render::names;

/// Returns the namespace of an operator that takes precedence over the one in `own_namespace`.
pub async fn find_preferred(
    client: &Client,
    cluster: &KVCluster,
    own_namespace: &str,
) -> Result<Option<String>, kube::Error> {
    let cluster_namespace = cluster.namespace().unwrap_or_default();
    if cluster_namespace == own_namespace {
        return Ok(None);
    }
    let recorded = cluster.status.as_ref().map(|status| status.operator_namespace.clone());
    let recorded =
        recorded.filter(|other| !["", own_namespace, &cluster_namespace].contains(&other.as_str()));
    let operators =
        ListParams::default().labels(&format!("app.kubernetes.io/name={}", names::OPERATOR));
    for namespace in [cluster_namespace.clone()].into_iter().chain(recorded) {
        let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
        let manages = |pod: &Pod| {
            condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
                && (namespace == cluster_namespace || watches_all_namespaces(pod))
        };
        if with_timeout(pods.list(&operators)).await?.iter().any(manages) {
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
