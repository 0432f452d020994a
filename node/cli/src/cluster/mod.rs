//! `kvasir status`, `ring` and `where`: cluster inspection through the admin API.
//!
//! The node determines data safety and ownership; these commands only render its response. With
//! `-o json` the response is passed through.

mod advice;
pub mod apply;
pub mod init;
pub mod operate;
pub mod plan;
pub(crate) mod progress;
mod render;
pub mod running;
pub(super) mod view;
mod wait;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kvasir_core::admin_api::{
    DocumentAnswer, NodeStatus, Problem, ReplicaRead, Status, Verdict, problem::code, routes,
};
use kvasir_core::id::NodeId;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::AdminTarget;
use super::client::{Ask, Client, Reply};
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
    /// First wait until another node may be stopped: every member is ready and reports SAFE,
    /// hinted handoff is finished, and no data is moving. Exits with 4 after DURATION [default: 10m]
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
    pub word: Option<RingWord>,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
    /// List every partition with its owners
    #[arg(long)]
    pub partitions: bool,
}

/// Subcommands of `kvasir ring`.
#[derive(Debug, Clone, Subcommand)]
pub enum RingWord {
    /// Show what an operation would move, without changing anything
    Plan(plan::PlanArguments),
    /// Plan an operation, confirm it, start it and wait for it to finish
    Apply(apply::ApplyArguments),
    /// Cancel a running operation
    Cancel(apply::CancelArguments),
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

/// Is my data safe now?
pub async fn status(arguments: &StatusArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    if let Some(limit) = arguments.wait {
        wait::until_caught_up(&arguments.admin, &client, limit).await?;
    }
    let target = format!("{}?usage=true", routes::STATUS);
    let status: Status = match client.ask(&Ask::get(&target)).await? {
        // 0.6 does not know the parameter.
        reply if reply.status == 400 => ask(&client, routes::STATUS).await?,
        reply => read(&client, &target, &reply)?,
    };
    match arguments.admin.target.output {
        Format::Json => output::say_json(&status)?,
        Format::Table => output::say(&render::status(&status, output::colour_stdout()))?,
    }
    Ok(match status.safety.verdict {
        Verdict::Safe | Verdict::Degraded => Exit::Ok,
        Verdict::Unavailable | Verdict::Missing | Verdict::Unformed => Exit::Unavailable,
    })
}

/// Who owns how much.
pub async fn ring(arguments: &RingArguments) -> Result<Exit, Failure> {
    match &arguments.word {
        Some(RingWord::Plan(arguments)) => return plan::plan(arguments).await,
        Some(RingWord::Apply(arguments)) => return apply::apply(arguments).await,
        Some(RingWord::Cancel(arguments)) => return apply::cancel(arguments).await,
        Some(RingWord::Status(arguments)) => return running::running(arguments).await,
        Some(RingWord::Simulate(arguments)) => return simulate(arguments),
        None => {}
    }
    let client = arguments.admin.client()?;
    let answer: DocumentAnswer = ask(&client, routes::DOCUMENT).await?;
    if arguments.admin.target.output == Format::Json {
        output::say_json(&answer)?;
        return Ok(Exit::Ok);
    }
    let view = RingView::of(&answer)?;
    let status: Status = ask(&client, routes::STATUS).await?;
    output::say(&render::ring(&answer, &view, &status.nodes, arguments.partitions))?;
    Ok(Exit::Ok)
}

/// What one node said about a key, or why it said nothing.
pub type Told = Result<ReplicaRead, String>;

/// Who owns a key, and what each replica holds of it.
pub async fn locate(arguments: &WhereArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let status: Status = ask(&client, routes::STATUS).await?;
    let answer: DocumentAnswer = ask(&client, routes::DOCUMENT).await?;
    let view = RingView::of(&answer)?;
    let told = ask_all(arguments, &client, &view, &status.nodes).await;
    let Some(first) = told.values().find_map(|told| told.as_ref().ok()) else {
        let reasons: Vec<String> = told
            .iter()
            .filter_map(|(node, told)| Some(format!("{node}: {}", told.as_ref().err()?)))
            .collect();
        return Err(Failure::new(
            Exit::Unavailable,
            format!("no replica could be read: {}", reasons.join("; ")),
            "check the admin ports with `kvasir status`; non-loopback ports require --token-file",
        ));
    };
    let owners = view.owners(first.partition.index);
    let nothing = told.values().flatten().all(|read| !read.found);
    match arguments.admin.target.output {
        Format::Table => {
            let name = format!("{}/{}", arguments.bucket, arguments.key);
            output::say(&render::replicas(&name, first, &owners, &told, &status.nodes))?;
        }
        Format::Json => output::say_json(&json!({
            "bucket": arguments.bucket,
            "key": arguments.key,
            "keyHash": first.key_hash,
            "partition": first.partition,
            "owners": owners,
            "replicas": told.values().filter_map(|told| told.as_ref().ok()).collect::<Vec<_>>(),
            "silent": told.iter().filter_map(|(node, told)| {
                Some(json!({"node": node, "reason": told.as_ref().err()?}))
            }).collect::<Vec<_>>(),
        }))?,
    }
    Ok(if nothing { Exit::NotFound } else { Exit::Ok })
}

/// Asks every member for what it alone holds, all at once. Who is none may have named itself and its address, and
/// would be shown the token.
async fn ask_all(
    arguments: &WhereArguments,
    first: &Client,
    view: &RingView,
    nodes: &[NodeStatus],
) -> BTreeMap<NodeId, Told> {
    let target =
        routes::fill(routes::REPLICA, &[arguments.bucket.as_bytes(), arguments.key.as_bytes()]);
    let members = nodes.iter().filter(|node| view.members.contains_key(&node.id));
    let asked = members.map(|node| {
        let target = target.clone();
        async move { (node.id, ask_replica(arguments, first, node, &target).await) }
    });
    join_all(asked).await.into_iter().collect()
}

async fn ask_replica(
    arguments: &WhereArguments,
    first: &Client,
    node: &NodeStatus,
    target: &str,
) -> Told {
    if node.admin.is_empty() {
        return Err("its address is not known".to_owned());
    }
    let client = arguments.admin.client_of(&node.admin, first);
    let client = client.map_err(|failure| failure.message)?;
    ask(&client, target).await.map_err(|failure| failure.message)
}

/// Reads one answer of an admin port.
pub(super) async fn ask<T: DeserializeOwned>(client: &Client, target: &str) -> Result<T, Failure> {
    read(client, target, &client.ask(&Ask::get(target)).await?)
}

fn read<T: DeserializeOwned>(client: &Client, target: &str, reply: &Reply) -> Result<T, Failure> {
    if reply.status != 200 {
        let problem = serde_json::from_slice::<Problem>(&reply.body).ok();
        if problem.is_some_and(|problem| problem.code == code::NOT_FORMED) {
            return Err(Failure::new(
                Exit::Unavailable,
                format!("{} is not part of a cluster yet", reply.server),
                "`kvasir status` says whether to form one with `kvasir init`, or to join one",
            ));
        }
        return Err(reply.failure());
    }
    client.read(reply).map_err(|error| {
        Failure::error(
            format!("invalid response from {} to {target}: {error}", reply.server),
            "check that this is an admin port and that `kvasir version` matches the nodes",
        )
    })
}
