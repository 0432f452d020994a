//! Startup of a node that belongs to no cluster. It forms a single-node cluster if requested, and
//! otherwise logs the next step.

use std::rc::Rc;

use kvasir_admin_api::InitRequest;

use super::node::StartError;
use crate::cluster::{Changes, Control};

pub(super) async fn run(control: &Rc<Control>, single_node: bool) -> Result<(), StartError> {
    if control.acceptor.lock().await.newest().is_some() {
        return Ok(());
    }
    let node = control.identity.node;
    if !single_node {
        tracing::info!(
            "this node is not part of a cluster yet. Next: start the other nodes and run `kvasir \
             init` (for this node alone: `kvasir init --replicas 1`), or add it to a cluster \
             with `kvasir ring apply join {node}`"
        );
        return Ok(());
    }
    let request = InitRequest {
        cluster_name: InitRequest::DEFAULT_NAME.to_owned(),
        replication: [(control.datacenter.clone(), 1)].into(),
        partition_bits: None,
        nodes: vec![node.to_string()],
        defaults: None,
        await_restore: false,
        witnesses: Vec::new(),
    };
    Changes(control.clone())
        .form(request)
        .await
        .map_err(|problem| StartError::SingleNode(problem.detail))?;
    tracing::info!("formed a single-node cluster: every key has one replica");
    Ok(())
}
