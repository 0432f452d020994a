//! The `add` and `remove N` console commands, which grow and shrink a running cluster.
//!
//! Both submit ordinary ring operations, like `kvasir ring apply`. A removed node's process stops
//! only after the node has left. Its directory is kept, and its number is not reused.

use std::collections::BTreeSet;
use std::time::Duration;

use kvasir_admin_api::{
    OperationKind, OperationPlan, OperationRequest, OperationState, OperationStatus, routes,
};
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::cluster::DevCluster;
use super::{RESTART_TIMEOUT, exports, lesson, print_line};
use crate::client::Client;
use crate::cluster::progress::{OperationProgress, summary};
use crate::cluster::{operations, plan};
use crate::failure::{Exit, Failure};
use crate::output::{bytes, grouped};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for an operation. It continues in the background after that.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Starts a new node, joins it, and waits until it has its share of the data.
pub(super) async fn add(cluster: &mut DevCluster) -> Result<(), Failure> {
    require_healthy(cluster, "add")?;
    let number = cluster.add_node()?;
    let submitted = start_and_join(cluster, number).await;
    let operation = match submitted {
        Ok(operation) => operation,
        Err(failure) => {
            cluster.remove_last_node().await;
            return Err(failure);
        }
    };
    // The cluster has accepted the join, so save the node even if the wait below fails.
    cluster.save()?;
    let client = cluster.admin_client_excluding(number, REQUEST_TIMEOUT)?;
    let ended = wait_until_done(&client, operation).await?;
    cluster.wait(number, Instant::now() + RESTART_TIMEOUT, routes::READYZ).await?;
    print_line(&format!("{}; node {number} is ready\n", summary(&ended)));
    print_line(&exports(&cluster.plans()));
    Ok(())
}

async fn start_and_join(
    cluster: &mut DevCluster,
    number: usize,
) -> Result<OperationStatus, Failure> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    cluster.start(number).await?;
    cluster.wait(number, deadline, routes::STATUS).await?;
    let id = cluster.discover_id(number).await?;
    cluster.wait_for_gossip(deadline).await?;
    print_line(&format!("node {number} has started and is joining as {id}"));
    let client = cluster.admin_client_excluding(number, REQUEST_TIMEOUT)?;
    submit(&client, OperationKind::Join, id).await
}

/// Moves a node's data to the others, waits for it to leave, and stops it.
pub(super) async fn remove(cluster: &mut DevCluster, number: usize) -> Result<(), Failure> {
    require_healthy(cluster, &format!("remove {number}"))?;
    if cluster.numbers().len() == 1 {
        return Err(Failure::usage("the only node cannot be removed", "`add` first"));
    }
    let client = cluster.admin_client_excluding(number, REQUEST_TIMEOUT)?;
    let submitted = submit(&client, OperationKind::Leave, cluster.id_of(number)).await?;
    let ended = wait_until_done(&client, submitted).await?;
    let stopped = cluster.retire(number).await?;
    let outcome = if stopped { "has stopped" } else { "did not stop in time and was killed" };
    let folder = cluster.nodes[number].plan.folder.display().to_string();
    print_line(&format!("{}; node {number} {outcome}", summary(&ended)));
    print_line(&format!("its directory is kept but no longer used: {folder}\n"));
    print_line(&exports(&cluster.plans()));
    Ok(())
}

/// Fails if there is a network fault or a node is not running, because moves would stall.
fn require_healthy(cluster: &DevCluster, retry_command: &str) -> Result<(), Failure> {
    if !cluster.links().is_healthy() {
        return Err(Failure::usage("a network partition or delay is active", "type `heal` first"));
    }
    lesson::require_all_running(cluster, retry_command)
}

/// Prints how much data an operation moves, and submits it.
async fn submit(
    client: &Client,
    kind: OperationKind,
    node: NodeId,
) -> Result<OperationStatus, Failure> {
    let request = OperationRequest {
        id: operations::id_for(kind, Some(node)),
        kind,
        node: Some(node),
        replaces: None,
        machine: None,
        rebalance: None,
        also: BTreeSet::new(),
        accept_loss: Default::default(),
        replication: Default::default(),
    };
    let plan = plan::fetch_plan(client, &request).await?;
    print_line(&describe_moves(&plan));
    operations::post(client, &request).await
}

fn describe_moves(plan: &OperationPlan) -> String {
    let (count, size) = (grouped(plan.moves.len() as u64), bytes(plan.total_bytes));
    format!("moving {count} partition replicas, about {size}; the cluster keeps serving requests")
}

/// Waits for an operation to end, and fails unless it succeeded.
async fn wait_until_done(
    client: &Client,
    operation: OperationStatus,
) -> Result<OperationStatus, Failure> {
    let id = operation.request.id;
    let mut progress = OperationProgress::new();
    let ended =
        operations::watch(client, &id, OPERATION_TIMEOUT, |status| progress.show(status)).await?;
    if ended.state == OperationState::Done {
        return Ok(ended);
    }
    let hint = "the node is still running; type `status` to check the cluster";
    Err(Failure::new(Exit::Error, summary(&ended), hint))
}
