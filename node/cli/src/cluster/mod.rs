//! `kvasir status`, `ring` and `where`: cluster inspection through the admin API.
//!
//! The node determines data safety and ownership; these commands only render its response. With
//! `-o json` the response is passed through.

pub mod apply;
mod factors;
pub mod init;
pub mod operations;
pub mod plan;
pub(crate) mod progress;
pub mod recover;
mod render;
mod risks;
pub mod running;
pub(super) mod view;
mod wait;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    DocumentResponse, NodeStatus, Problem, ReplicaRead, Status, Verdict, routes,
};
use kvasir_core::id::NodeId;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::AdminTarget;
use super::client::{ApiRequest, Client};
use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::simulate::{Simulate, simulate};
use view::RingView;

/// Arguments of `kvasir status`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir status
  kvasir status --wait
  kvasir status --admin http://10.0.0.7:9098 -o json

The first line reports data safety. SAFE and DEGRADED exit with 0; UNAVAILABLE, MISSING and NOT
FORMED exit with 4.

ST: first letter U up, N up but not serving data, S suspected, D down, ? unknown; second letter M
member, - not a member. LOAD: bytes on disk. FOR: how long the node has been in that state.")]
pub struct StatusArguments {
    /// First wait until another node may be stopped: every member is ready and reports SAFE, has
    /// the writes that it missed, and moves no data.
    /// Exits with 4 after DURATION [default: 10m]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "10m", value_parser = crate::duration)]
    pub wait: Option<Duration>,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// Arguments of `kvasir ring`.
#[derive(Debug, Clone, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
  kvasir ring
  kvasir ring --partitions
  kvasir ring -o json        the cluster document
  kvasir ring plan join 7c1d66f0
  kvasir ring apply join 7c1d66f0
  kvasir ring status
  kvasir ring simulate --nodes 3..100"
)]
pub struct RingArguments {
    /// The subcommand
    #[command(subcommand)]
    pub command: Option<RingCommand>,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
    /// List every partition with its owners
    #[arg(long)]
    pub partitions: bool,
}

/// Subcommands of `kvasir ring`.
#[derive(Debug, Clone, Subcommand)]
pub enum RingCommand {
    /// Show what an operation would move, without changing anything
    Plan(plan::PlanArguments),
    /// Plan an operation, confirm it, start it and wait for it to finish
    Apply(apply::ApplyArguments),
    /// Cancel a running operation
    Cancel(apply::CancelArguments),
    /// Go on after losing a majority of the members, or restoring their volumes from snapshots
    Recover(recover::RecoverArguments),
    /// Show running and finished operations and the data they moved
    Status(running::RunningArguments),
    /// Simulate balance and data movement as a cluster grows and shrinks (offline)
    Simulate(Simulate),
}

/// Arguments of `kvasir where`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir where default cart/42
  kvasir where default cart/42 -o json

Reads each owner separately, without read repair. Equal digests mean equal records. Admin ports
on non-loopback addresses require a bearer token (--token-file).")]
pub struct WhereArguments {
    /// Name of the bucket
    pub bucket: String,
    /// The key
    pub key: String,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

pub async fn status(arguments: &StatusArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    if let Some(limit) = arguments.wait {
        wait::until_caught_up(&arguments.admin, &client, limit).await?;
    }
    let status = member_status(&client, &format!("{}?usage=true", routes::STATUS)).await?;
    match arguments.admin.target.output {
        Format::Json => output::print_json(&status)?,
        Format::Table => output::print_line(&render::status(
            &status,
            crate::now_ms() / 1000,
            output::is_stdout_coloured(),
        ))?,
    }
    Ok(match status.safety.verdict {
        Verdict::Safe | Verdict::Degraded => Exit::Ok,
        Verdict::Unavailable | Verdict::Missing | Verdict::Unformed => Exit::Unavailable,
    })
}

/// Fetches the status from `target`. An empty node cannot judge the cluster that it gossips with,
/// so a member of that cluster is preferred if the client has one among its servers. Later requests
/// go to the same server.
async fn member_status(client: &Client, target: &str) -> Result<Status, Failure> {
    let first: Status = get_json(client, target).await?;
    let members = || first.nodes.iter().filter(|node| node.epoch.is_some());
    if first.cluster.is_some() || members().next().is_none() {
        return Ok(first);
    }
    // Without a member, this comes back to the first server.
    for _ in 0..client.server_count() {
        client.prefer_next();
        let status: Status = get_json(client, target).await?;
        let id = status.answered_by;
        if id == first.answered_by || members().any(|member| member.id == id) {
            return Ok(status);
        }
    }
    Ok(first)
}

pub async fn ring(arguments: &RingArguments) -> Result<Exit, Failure> {
    match &arguments.command {
        Some(RingCommand::Plan(arguments)) => return plan::plan(arguments).await,
        Some(RingCommand::Apply(arguments)) => return apply::apply(arguments).await,
        Some(RingCommand::Cancel(arguments)) => return apply::cancel(arguments).await,
        Some(RingCommand::Recover(arguments)) => return recover::recover(arguments).await,
        Some(RingCommand::Status(arguments)) => return running::running(arguments).await,
        Some(RingCommand::Simulate(arguments)) => return simulate(arguments),
        None => {}
    }
    let client = arguments.admin.client()?;
    let document: DocumentResponse = get_json(&client, routes::DOCUMENT).await?;
    if arguments.admin.target.output == Format::Json {
        output::print_json(&document)?;
        return Ok(Exit::Ok);
    }
    let view = RingView::from_response(&document)?;
    let status: Status = get_json(&client, routes::STATUS).await?;
    output::print_line(&render::ring(&document, &view, &status.nodes, arguments.partitions))?;
    Ok(Exit::Ok)
}

/// One node's replica of a key, or the reason why it could not be read.
pub type ReplicaResult = Result<ReplicaRead, String>;

pub async fn locate(arguments: &WhereArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let status: Status = get_json(&client, routes::STATUS).await?;
    let document: DocumentResponse = get_json(&client, routes::DOCUMENT).await?;
    let view = RingView::from_response(&document)?;
    let results = read_all_replicas(arguments, &client, &view, &status.nodes).await;
    let Some(first) = results.values().find_map(|results| results.as_ref().ok()) else {
        let reasons: Vec<String> = results
            .iter()
            .filter_map(|(node, results)| Some(format!("{node}: {}", results.as_ref().err()?)))
            .collect();
        return Err(Failure::new(
            Exit::Unavailable,
            format!("no replica could be read: {}", reasons.join("; ")),
            "check the admin ports with `kvasir status`; non-loopback ports require --token-file",
        ));
    };
    let owners = view.owners(first.partition.index);
    let not_found = results.values().flatten().all(|replica| !replica.found);
    match arguments.admin.target.output {
        Format::Table => {
            let name = format!("{}/{}", arguments.bucket, arguments.key);
            output::print_line(&render::replicas(&name, first, &owners, &results, &status.nodes))?;
        }
        Format::Json => output::print_json(&json!({
            "bucket": arguments.bucket,
            "key": arguments.key,
            "keyHash": first.key_hash,
            "partition": first.partition,
            "owners": owners,
            "replicas": results.values().filter_map(|results| results.as_ref().ok()).collect::<Vec<_>>(),
            "silent": results.iter().filter_map(|(node, results)| {
                Some(json!({"node": node, "reason": results.as_ref().err()?}))
            }).collect::<Vec<_>>(),
        }))?,
    }
    let read = owners.iter().filter(|owner| results.get(*owner).is_some_and(Result::is_ok));
    if not_found && 2 * read.count() <= owners.len() {
        return Err(Failure::new(
            Exit::Unavailable,
            "too few owners could be read, so it is unknown whether the key exists",
            "`kvasir status` shows which nodes are down; try again when they are back",
        ));
    }
    Ok(if not_found { Exit::NotFound } else { Exit::Ok })
}

/// Reads every member's replica concurrently. Non-members are skipped, because one could advertise
/// any address in gossip and so obtain the bearer token.
async fn read_all_replicas(
    arguments: &WhereArguments,
    cluster_client: &Client,
    view: &RingView,
    nodes: &[NodeStatus],
) -> BTreeMap<NodeId, ReplicaResult> {
    let target =
        routes::fill(routes::REPLICA, &[arguments.bucket.as_bytes(), arguments.key.as_bytes()]);
    let members = nodes.iter().filter(|node| view.members.contains_key(&node.id));
    let reads = members.map(|node| {
        let target = target.clone();
        async move { (node.id, read_replica(arguments, cluster_client, node, &target).await) }
    });
    join_all(reads).await.into_iter().collect()
}

async fn read_replica(
    arguments: &WhereArguments,
    cluster_client: &Client,
    node: &NodeStatus,
    target: &str,
) -> ReplicaResult {
    if node.admin.is_empty() {
        return Err("its address is not known".to_owned());
    }
    let client = arguments.admin.node_client(&node.admin, cluster_client);
    let client = client.map_err(|failure| failure.message)?;
    get_json(&client, target).await.map_err(|failure| failure.message)
}

pub(super) async fn get_json<T: DeserializeOwned>(
    client: &Client,
    target: &str,
) -> Result<T, Failure> {
    let reply = &client.send(&ApiRequest::get(target)).await?;
    if reply.status != 200 {
        let problem = serde_json::from_slice::<Problem>(&reply.body).ok();
        if problem.is_some_and(|problem| problem.code == code::NOT_FORMED) {
            return Err(Failure::new(
                Exit::Unavailable,
                format!("{} is not part of a cluster yet", reply.server),
                "`kvasir status` says whether to form one with `kvasir init`, or to join one",
            ));
        }
        return Err(Failure::from(reply));
    }
    client.parse_json(reply).map_err(|error| {
        Failure::error(
            format!("invalid response from {} to {target}: {error}", reply.server),
            "check that this is an admin port and that `kvasir version` matches the nodes",
        )
    })
}
