//! `kvasir status --wait`: waits until the next node of a rolling restart may be stopped.
//!
//! One node's `SAFE` verdict is not enough: gossip lags behind a restart, and the writes that a
//! restarted node missed show only on the members that hold hints for it. So every member is
//! queried on its own admin port. An obstacle is any reason not to stop a node yet.

use std::time::Duration;

use futures_util::future::join_all;
use kvasir_admin_api::{Liveness, NodeStatus, RepairStatus, Status, Verdict, routes};
use tokio::time::{Instant, sleep, timeout_at};

use super::get_json;
use super::render::short_id;
use crate::AdminTarget;
use crate::client::{ApiRequest, Client};
use crate::failure::{Exit, Failure};
use crate::output::{age, grouped};
use crate::sanitize::escaped;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Waits up to `limit` until two consecutive polls of all members find no obstacle. The second poll
/// catches hints for writes that were still in flight during the first.
pub async fn until_caught_up(
    target: &AdminTarget,
    client: &Client,
    limit: Duration,
) -> Result<(), Failure> {
    let (deadline, mut report_at) = (Instant::now() + limit, Instant::now() + POLL_INTERVAL * 2);
    let (mut was_clear, mut last_obstacle) =
        (false, "the members have not all responded".to_owned());
    while let Ok(obstacle) = timeout_at(deadline, find_obstacle(target, client)).await {
        let obstacle = obstacle?;
        if obstacle.is_none() && was_clear {
            return Ok(());
        }
        was_clear = obstacle.is_none();
        if let Some(reason) = obstacle {
            if Instant::now() >= report_at {
                eprintln!("waiting: {}", escaped(&reason));
                report_at = Instant::now() + REPORT_INTERVAL;
            }
            last_obstacle = reason;
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::new(
        Exit::Unavailable,
        format!("after {} it is not safe to stop a node: {last_obstacle}", age(limit)),
        "keep the other nodes running, and see `kvasir status`",
    ))
}

async fn find_obstacle(target: &AdminTarget, client: &Client) -> Result<Option<String>, Failure> {
    let status: Status = match get_json(client, routes::STATUS).await {
        Ok(status) => status,
        // The server may be the node that is restarting.
        Err(failure) if failure.exit == Exit::Unavailable => return Ok(Some(failure.message)),
        Err(failure) => return Err(failure),
    };
    if let Some(reason) = reported_obstacle(&status) {
        return Ok(Some(reason));
    }
    let members = status.nodes.iter().filter(|node| node.member.is_some());
    let checks = members.map(|node| async {
        let result = match node.id == status.answered_by {
            true => member_obstacle(client, node).await,
            false => {
                async { member_obstacle(&target.node_client(&node.admin, client)?, node).await }
                    .await
            }
        };
        result.unwrap_or_else(|failure| {
            Some(format!("node {} cannot be asked: {}", short_id(node.id), failure.message))
        })
    });
    Ok(join_all(checks).await.into_iter().flatten().next())
}

async fn member_obstacle(client: &Client, node: &NodeStatus) -> Result<Option<String>, Failure> {
    let status: Status = get_json(client, routes::STATUS).await?;
    let name = short_id(node.id);
    if status.answered_by != node.id {
        return Ok(Some(format!(
            "another node responds at {}, the admin address of node {name}",
            node.admin
        )));
    }
    // Check readiness too, because a node that is shutting down still counts as up.
    if client.send(&ApiRequest::get(routes::READYZ)).await?.status != 200 {
        return Ok(Some(format!("node {name} is not ready")));
    }
    if let Some(reason) = reported_obstacle(&status) {
        return Ok(Some(reason));
    }
    let repair: RepairStatus = get_json(client, routes::REPAIR).await?;
    let paused = if repair.paused { ", and its anti-entropy is paused" } else { "" };
    Ok(repair.compared_first.first().map(|peer| {
        let peer = short_id(peer.node);
        format!("node {name} has yet to repair missed writes with node {peer}{paused}")
    }))
}

fn reported_obstacle(status: &Status) -> Option<String> {
    let name = short_id(status.answered_by);
    let mut members = status.nodes.iter().filter(|node| node.member.is_some());
    if let Some(node) = members.find(|node| node.liveness != Liveness::Alive) {
        return Some(format!("node {} is not up", short_id(node.id)));
    }
    if status.safety.verdict != Verdict::Safe {
        return Some(format!("node {name} reports: {}", status.safety.sentence));
    }
    if status.partitions.moving > 0 {
        return Some(format!("{} partitions are moving", status.partitions.moving));
    }
    if status.cluster.as_ref().is_some_and(|cluster| !cluster.settled) {
        return Some("not every member has the latest cluster document".to_owned());
    }
    let pending = status.nodes.iter().find_map(|node| node.load.as_ref()?.handoff.as_ref())?;
    Some(match &pending.failure {
        Some(reason) => format!("hinted handoff is unavailable on node {name}: {reason}"),
        None => {
            let writes = grouped(pending.hints + pending.fallback_replicas);
            format!("node {name} still has {writes} writes to hand off")
        }
    })
}
