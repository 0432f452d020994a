//! Asks the nodes for their state.

use futures_util::stream::{self, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use kvasir_core::access::Cluster;
use kvasir_core::admin_api::BucketAnswer;
use kvasir_core::admin_api::problem::code;

use super::secrets::Credentials;
use super::{Eyes, answered, condition};
use crate::access::AccessSeen;
use crate::crd::{KVCluster, OperationType};
use crate::node_admin::{AskError, NodeAdmin};
use crate::render::names;
use crate::snapshot::{NodeAnswer, NodeSeen, OperationSeen, PodSeen};

/// Nodes that are asked at once.
const AT_ONCE: usize = 64;
/// Nodes that are tried for a request that any of them can answer.
const TRIES: usize = 3;

/// The pods with the answers of their nodes. The admin token is sent only where it is required, so that a broken
/// certificate does not hide the state of a node.
pub async fn ask_all(
    eyes: &Eyes<'_>,
    cluster: &KVCluster,
    access: Option<&AccessSeen>,
    mut pods: Vec<PodSeen>,
) -> Result<Vec<PodSeen>, kube::Error> {
    let (operation, repairs) = (asked_for(cluster), is_repair(cluster));
    let operation = operation.as_deref();
    let file = access.and_then(|access| access.generated.content.as_ref());
    let is_closed = file.is_some_and(|file| file.anonymous().cluster == Cluster::None);
    if !is_closed {
        let asked = pods.into_iter().map(|pod| ask(eyes.nodes, pod, operation, repairs));
        pods = stream::iter(asked).buffered(AT_ONCE).collect().await;
    }
    let needs_token =
        |pod: &PodSeen| pod.running && (is_closed || matches!(pod.node, NodeSeen::Denied(_)));
    if !pods.iter().any(needs_token) {
        return Ok(pods);
    }
    let credentials = &Credentials::read(eyes.client, cluster).await?;
    let asked = pods.into_iter().map(|pod| async move {
        if !needs_token(&pod) {
            return pod;
        }
        let host = (!pod.tls_secret.is_empty()).then(|| names::service_host(cluster));
        match credentials.client(eyes.nodes, host.as_deref()) {
            Ok(nodes) => ask(&nodes, pod, operation, repairs).await,
            Err(why) => PodSeen { node: NodeSeen::Denied(why), ..pod },
        }
    });
    Ok(stream::iter(asked).buffered(AT_ONCE).collect().await)
}

/// A bucket's settings, and the node that reported them.
pub struct BucketSeen {
    pub answer: BucketAnswer,
    pub nodes: NodeAdmin,
    pub ip: String,
}

/// Reads a bucket's settings from a ready node. The inner error says why none answered.
pub async fn bucket(
    client: &Client,
    nodes: &NodeAdmin,
    cluster: &KVCluster,
    name: &str,
) -> Result<Result<BucketSeen, String>, kube::Error> {
    let host = cluster.serves_tls().then(|| names::service_host(cluster));
    let nodes = match Credentials::read(client, cluster).await?.client(nodes, host.as_deref()) {
        Ok(nodes) => nodes.on_port(names::HTTP),
        Err(why) => return Ok(Err(why)),
    };
    let api: Api<Pod> = Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let pods =
        answered(api.list(&ListParams::default().labels(&names::selector_text(cluster)))).await?;
    let is_ready = |pod: &Pod| condition(pod, "Ready").is_some_and(|ready| ready.status == "True");
    let ips: Vec<String> = pods
        .into_iter()
        .filter(is_ready)
        .filter_map(|pod| pod.status?.pod_ip)
        .take(TRIES)
        .collect();
    let mut why = "no node is ready".to_owned();
    for ip in ips {
        match nodes.bucket(&ip, name, None).await {
            Ok(answer) => return Ok(Ok(BucketSeen { answer, nodes, ip })),
            Err(error) => why = error.to_string(),
        }
    }
    Ok(Err(why))
}

/// The id in the journal, if it is one that nodes know.
fn asked_for(cluster: &KVCluster) -> Option<String> {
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

/// Is it a repair, whose progress every node tells of itself?
fn is_repair(cluster: &KVCluster) -> bool {
    let journal = cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    journal.is_some_and(|operation| operation.kind == OperationType::Repair)
}

/// The pod with what its node says, if it runs.
async fn ask(
    nodes: &NodeAdmin,
    mut seen: PodSeen,
    operation: Option<&str>,
    repairs: bool,
) -> PodSeen {
    if let (Some(ip), true) = (seen.ip.clone(), seen.running) {
        seen.node = match nodes.status(&ip).await {
            Err(AskError::Refused { problem, .. }) if [401, 403].contains(&problem.status) => {
                NodeSeen::Denied(problem.to_string())
            }
            Err(error) => NodeSeen::Silent(error.to_string()),
            Ok(status) => {
                let operation = match operation {
                    Some(id) => known(nodes.operation(&ip, id).await),
                    None => OperationSeen::Unasked,
                };
                let repair = match repairs {
                    true => nodes.repair(&ip).await.ok().map(Box::new),
                    false => None,
                };
                NodeSeen::Answered(Box::new(NodeAnswer { status, operation, repair }))
            }
        };
    }
    seen
}

fn known(answer: Result<kvasir_core::admin_api::OperationStatus, AskError>) -> OperationSeen {
    match answer {
        Ok(status) => OperationSeen::Known(Box::new(status)),
        Err(AskError::Refused { problem, .. }) if problem.code == code::UNKNOWN_OPERATION => {
            OperationSeen::Unknown
        }
        Err(error) => OperationSeen::Failed(error.to_string()),
    }
}
