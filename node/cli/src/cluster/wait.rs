//! `kvasir status --wait`: waits until the next node of a rolling restart may be stopped.
//!
//! One node's `SAFE` is not enough for that. Gossip lags behind a restart, and the writes that a
//! restarted node has missed are known only to the members that hold hints for it. So every
//! member is asked on its own admin port.

use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::admin_api::{Liveness, NodeStatus, Status, Verdict, routes};
use tokio::time::{Instant, sleep, timeout_at};

use super::ask;
use super::render::short;
use crate::AdminTarget;
use crate::client::{Ask, Client};
use crate::failure::{Exit, Failure};
use crate::output::{age, grouped};
use crate::sanitize::escaped;

const POLL: Duration = Duration::from_millis(500);
/// How often the obstacle is printed.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Returns when two consecutive rounds find no obstacle. The second sees hints for writes that
/// were still in flight during the first.
///
/// # Errors
/// `limit` has passed, or the first server refuses the request for good.
pub async fn until_caught_up(
    target: &AdminTarget,
    client: &Client,
    limit: Duration,
) -> Result<(), Failure> {
    let (deadline, mut report_at) = (Instant::now() + limit, Instant::now() + POLL * 2);
    let (mut was_clear, mut last) = (false, "the members have not all responded".to_owned());
    while let Ok(found) = timeout_at(deadline, obstacle(target, client)).await {
        let found = found?;
        if found.is_none() && was_clear {
            return Ok(());
        }
        was_clear = found.is_none();
        if let Some(why) = found {
            if Instant::now() >= report_at {
                eprintln!("waiting: {}", escaped(&why));
                report_at = Instant::now() + REPORT_EVERY;
            }
            last = why;
        }
        if Instant::now() + POLL >= deadline {
            break;
        }
        sleep(POLL).await;
    }
    Err(Failure::new(
        Exit::Unavailable,
        format!("after {} it is not safe to stop a node: {last}", age(limit)),
        "keep the other nodes running, and see `kvasir status`",
    ))
}

/// Why no node should be stopped now.
async fn obstacle(target: &AdminTarget, client: &Client) -> Result<Option<String>, Failure> {
    let status: Status = match ask(client, routes::STATUS).await {
        Ok(status) => status,
        // The server may be the node that is restarting.
        Err(failure) if failure.exit == Exit::Unavailable => return Ok(Some(failure.message)),
        Err(failure) => return Err(failure),
    };
    if let Some(why) = reported_obstacle(&status) {
        return Ok(Some(why));
    }
    let members = status.nodes.iter().filter(|node| node.member.is_some());
    let asked = members.map(|node| async {
        let own = match node.id == status.answered_by {
            true => member_obstacle(client, node).await,
            false => {
                async { member_obstacle(&target.client_of(&node.admin, client)?, node).await }.await
            }
        };
        own.unwrap_or_else(|failure| {
            Some(format!("node {} cannot be asked: {}", short(node.id), failure.message))
        })
    });
    Ok(join_all(asked).await.into_iter().flatten().next())
}

async fn member_obstacle(client: &Client, node: &NodeStatus) -> Result<Option<String>, Failure> {
    let status: Status = ask(client, routes::STATUS).await?;
    let name = short(node.id);
    if status.answered_by != node.id {
        return Ok(Some(format!(
            "another node responds at {}, the admin address of node {name}",
            node.admin
        )));
    }
    // A node that is draining before it stops still counts as up.
    if client.ask(&Ask::get(routes::READYZ)).await?.status != 200 {
        return Ok(Some(format!("node {name} is not ready")));
    }
    Ok(reported_obstacle(&status))
}

/// What the responding node knows of.
fn reported_obstacle(status: &Status) -> Option<String> {
    let name = short(status.answered_by);
    let mut members = status.nodes.iter().filter(|node| node.member.is_some());
    if let Some(node) = members.find(|node| node.liveness != Liveness::Alive) {
        return Some(format!("node {} is not up", short(node.id)));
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
        Some(why) => format!("hinted handoff is unavailable on node {name}: {why}"),
        None => {
            let writes = grouped(pending.hints + pending.stand_in_copies);
            format!("node {name} still has {writes} writes to hand off")
        }
    })
}
