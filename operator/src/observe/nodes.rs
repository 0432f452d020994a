//! Queries the nodes for their state.

use futures_util::future::join;
use futures_util::stream::{self, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use kvasir_admin_api::BucketResponse;
use kvasir_admin_api::problem::code;
use kvasir_core::access::ClusterRole;

use super::secrets::Credentials;
use super::{ObserveContext, condition, with_timeout};
use crate::access::ObservedAccess;
use crate::crd::{KVCluster, OperationType};
use crate::node_admin::{AdminError, NodeAdmin};
use crate::render::names;
use crate::snapshot::{NodeResponse, ObservedNode, ObservedOperation, ObservedPod};

const MAX_CONCURRENT_QUERIES: usize = 64;
/// Number of nodes to try for a request that any node can serve.
const MAX_NODES_TRIED: usize = 3;

/// Queries the node in each pod, and returns the pods with the responses.
pub async fn query_all(
    context: &ObserveContext<'_>,
    cluster: &KVCluster,
    access: Option<&ObservedAccess>,
    pods: Vec<ObservedPod>,
) -> Result<Vec<ObservedPod>, kube::Error> {
    let unready = pods.iter().filter(|pod| pod.running && !pod.node_ready);
    let ips = Vec::from_iter(unready.filter_map(|pod| pod.ip.clone()));
    let probes =
        ips.into_iter().map(|ip| async move { context.nodes.is_stopped(&ip).await.then_some(ip) });
    let probes = stream::iter(probes).buffered(MAX_CONCURRENT_QUERIES).collect::<Vec<_>>();
    // Concurrently, so that an unresponsive pod delays the pass by only one timeout.
    let (stopped, pods) = join(probes, query_nodes(context, cluster, access, pods)).await;
    let mut pods = pods?;
    for pod in pods.iter_mut().filter(|pod| pod.ip.is_some() && stopped.contains(&pod.ip)) {
        pod.node = ObservedNode::Stopped;
    }
    Ok(pods)
}

/// The admin token is sent only if required, because it uses TLS, and a broken certificate would
/// then hide a node's state.
async fn query_nodes(
    context: &ObserveContext<'_>,
    cluster: &KVCluster,
    access: Option<&ObservedAccess>,
    mut pods: Vec<ObservedPod>,
) -> Result<Vec<ObservedPod>, kube::Error> {
    let operation = posted_operation_id(cluster);
    let operation = operation.as_deref();
    let file = access.and_then(|access| access.generated.content.as_ref());
    let requires_token = file.is_some_and(|file| file.anonymous().cluster == ClusterRole::None);
    if !requires_token {
        let queries = pods.into_iter().map(|pod| query_node(context.nodes, pod, operation));
        pods = stream::iter(queries).buffered(MAX_CONCURRENT_QUERIES).collect().await;
    }
    let needs_token = |pod: &ObservedPod| {
        pod.running && (requires_token || matches!(pod.node, ObservedNode::Denied(_)))
    };
    if !pods.iter().any(needs_token) {
        return Ok(pods);
    }
    let mounted = pods.iter().map(|pod| pod.tls_secret.clone()).collect();
    let credentials = Credentials::read(context.client, cluster).await?;
    let credentials = &credentials.also_trusting(context.client, cluster, mounted).await?;
    let queries = pods.into_iter().map(|pod| async move {
        if !needs_token(&pod) {
            return pod;
        }
        let host = (!pod.tls_secret.is_empty()).then(|| names::service_host(cluster));
        let pod = match credentials.client(context.nodes, host.as_deref()) {
            Ok(nodes) => query_node(&nodes, pod, operation).await,
            Err(reason) => ObservedPod { node: ObservedNode::Denied(reason), ..pod },
        };
        match &pod.node {
            ObservedNode::Unreachable(error) if host.is_some() && pod.node_ready => {
                let reason = format!("it needs TLS, which fails; check the certificate: {error}");
                query_despite_tls_failure(context.nodes, pod, operation, reason).await
            }
            _ => pod,
        }
    });
    Ok(stream::iter(queries).buffered(MAX_CONCURRENT_QUERIES).collect().await)
}

/// Asks again in plaintext and without the token, so that a running node with an unusable
/// certificate is not taken to be down.
async fn query_despite_tls_failure(
    nodes: &NodeAdmin,
    pod: ObservedPod,
    operation: Option<&str>,
    reason: String,
) -> ObservedPod {
    let mut pod = query_node(nodes, pod, operation).await;
    if let ObservedNode::Denied(denial) = &mut pod.node {
        *denial = reason;
    }
    pod
}

/// A bucket's settings, and the node that reported them.
pub struct ObservedBucket {
    pub response: BucketResponse,
    pub nodes: NodeAdmin,
    pub ip: String,
}

/// Reads a bucket's settings from a ready node. The inner error explains why no node responded.
pub async fn read_bucket(
    client: &Client,
    nodes: &NodeAdmin,
    cluster: &KVCluster,
    name: &str,
) -> Result<Result<ObservedBucket, String>, kube::Error> {
    let host = cluster.serves_tls().then(|| names::service_host(cluster));
    let nodes = match Credentials::read(client, cluster).await?.client(nodes, host.as_deref()) {
        Ok(nodes) => nodes.on_port(names::HTTP),
        Err(reason) => return Ok(Err(reason)),
    };
    let api: Api<Pod> = Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let pods =
        with_timeout(api.list(&ListParams::default().labels(&names::selector_text(cluster))))
            .await?;
    let is_ready = |pod: &Pod| condition(pod, "Ready").is_some_and(|ready| ready.status == "True");
    let ips: Vec<String> = pods
        .into_iter()
        .filter(is_ready)
        .filter_map(|pod| pod.status?.pod_ip)
        .take(MAX_NODES_TRIED)
        .collect();
    let mut reason = "no node is ready".to_owned();
    for ip in ips {
        match nodes.bucket(&ip, name, None).await {
            Ok(response) => return Ok(Ok(ObservedBucket { response, nodes, ip })),
            Err(error) => reason = error.to_string(),
        }
    }
    Ok(Err(reason))
}

/// Returns the ID of `status.operation`, if that is a kind of operation that the nodes execute.
fn posted_operation_id(cluster: &KVCluster) -> Option<String> {
    let operation = cluster.status.as_ref()?.operation.as_ref()?;
    let posted = matches!(
        operation.kind,
        OperationType::Join
            | OperationType::Leave
            | OperationType::Replace
            | OperationType::Rebalance
            | OperationType::Relocate
            | OperationType::Repair
    );
    posted.then(|| operation.id.clone())
}

/// Queries the pod's node if it is running, and returns the pod with the result.
async fn query_node(
    nodes: &NodeAdmin,
    mut pod: ObservedPod,
    operation: Option<&str>,
) -> ObservedPod {
    if let (Some(ip), true) = (pod.ip.clone(), pod.running) {
        pod.node = match nodes.status(&ip).await {
            Err(AdminError::Refused { problem, .. }) if [401, 403].contains(&problem.status) => {
                ObservedNode::Denied(problem.to_string())
            }
            Err(error) => ObservedNode::Unreachable(error.to_string()),
            Ok(status) => {
                let operation = match operation {
                    Some(id) => observed_operation(nodes.operation(&ip, id).await),
                    None => ObservedOperation::NotQueried,
                };
                let repair = match status.cluster.is_some() {
                    true => nodes.repair(&ip).await.ok().map(Box::new),
                    false => None,
                };
                ObservedNode::Responded(Box::new(NodeResponse { status, operation, repair }))
            }
        };
    }
    pod
}

fn observed_operation(
    response: Result<kvasir_admin_api::OperationStatus, AdminError>,
) -> ObservedOperation {
    match response {
        Ok(status) => ObservedOperation::Known(Box::new(status)),
        Err(AdminError::Refused { problem, .. }) if problem.code == code::UNKNOWN_OPERATION => {
            ObservedOperation::Unknown
        }
        Err(error) => ObservedOperation::Failed(error.to_string()),
    }
}
