//! `kvasir status --wait`: waits until the next node of a rolling restart may be stopped.
//!
//! One node's `SAFE` verdict is not enough: gossip lags behind a restart, and the writes that a
//! restarted node missed show only on the members that hold hints for it, or have yet to compare
//! their replicas with it. So every member is queried on its own admin port. An obstacle is any
//! reason not to stop a node yet.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_admin_api::{NodeStatus, RepairStatus, Status, StopObstacle, routes};
use tokio::time::{Instant, sleep, timeout_at};

use super::get_json;
use super::render::short_id;
use crate::AdminTarget;
use crate::client::{ApiRequest, Client};
use crate::failure::{Exit, Failure};
use crate::output::age;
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
    let started = Instant::now();
    let (deadline, mut report_at) = (started + limit, started + POLL_INTERVAL * 2);
    let (mut was_clear, mut last_obstacle) =
        (false, "the members have not all responded".to_owned());
    while let Ok(obstacle) = timeout_at(deadline, find_obstacle(target, client, started)).await {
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

/// Of the writes in flight, only those from before `started` are waited for.
async fn find_obstacle(
    target: &AdminTarget,
    client: &Client,
    started: Instant,
) -> Result<Option<String>, Failure> {
    let in_flight = started.elapsed();
    let status: Status = match get_json(client, routes::STATUS).await {
        Ok(status) => status,
        // The server may be the node that is restarting.
        Err(failure) if failure.exit == Exit::Unavailable => return Ok(Some(failure.message)),
        Err(failure) => return Err(failure),
    };
    if let Some(obstacle) = status.stop_obstacle() {
        return Ok(Some(obstacle.to_string()));
    }
    let members = Vec::from_iter(status.nodes.iter().filter(|node| node.member.is_some()));
    let checks = members.iter().map(|node| async {
        let result = match node.id == status.answered_by {
            true => ask_member(client, node).await,
            false => {
                async { ask_member(&target.node_client(&node.admin, client)?, node).await }.await
            }
        };
        result.unwrap_or_else(|failure| {
            Err(format!("node {} cannot be asked: {}", short_id(node.id), failure.message))
        })
    });
    let repairs: Vec<RepairStatus> = match join_all(checks).await.into_iter().collect() {
        Ok(repairs) => repairs,
        Err(obstacle) => return Ok(Some(obstacle)),
    };
    let repairs = BTreeMap::from_iter(members.iter().map(|node| node.id).zip(&repairs));
    Ok(StopObstacle::from_repairs(&repairs, in_flight).map(|obstacle| obstacle.to_string()))
}

/// Returns the state of a member's repairs, or an obstacle that comes before them.
async fn ask_member(
    client: &Client,
    node: &NodeStatus,
) -> Result<Result<RepairStatus, String>, Failure> {
    let status: Status = get_json(client, routes::STATUS).await?;
    let name = short_id(node.id);
    if status.answered_by != node.id {
        return Ok(Err(format!(
            "another node responds at {}, the admin address of node {name}",
            node.admin
        )));
    }
    // Check readiness too, because a node that is shutting down still counts as up.
    if client.send(&ApiRequest::get(routes::READYZ)).await?.status != 200 {
        return Ok(Err(format!("node {name} is not ready")));
    }
    if let Some(obstacle) = status.stop_obstacle() {
        return Ok(Err(obstacle.to_string()));
    }
    get_json(client, routes::REPAIR).await.map(Ok)
}
