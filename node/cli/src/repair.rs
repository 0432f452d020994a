//! `kvasir repair`: starts, monitors and pauses anti-entropy on a node.
//!
//! Nodes run anti-entropy continuously, so these commands are only needed to repair at once or to
//! watch progress. Each command applies to one node: the first admin server that responds.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use kvasir_admin_api::{
    DocumentResponse, PartitionName, RepairAction, RepairRequest, RepairStatus, routes,
};

use super::AdminTarget;
use super::client::{ApiRequest, Client, RetryPolicy};
use super::cluster::{get_json, view::RingView};
use super::failure::{Exit, Failure};
use super::output::{self, Format};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Subcommands of `kvasir repair`.
#[derive(Debug, Clone, Subcommand)]
pub enum RepairCommand {
    /// Start a repair of the node's replicas, selected partitions or one bucket
    Start(StartArgs),
    /// Show repair progress and replica consistency
    Status(CommonArgs),
    /// Pause all anti-entropy on the node until it is resumed or the node restarts
    Pause(CommonArgs),
    /// Resume anti-entropy
    Resume(CommonArgs),
}

/// Arguments of `kvasir repair start`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir repair start --wait
  kvasir repair start --bucket cart
  kvasir repair start --partitions 3,8-15

Exit code 4 with --wait: some pairs of replicas could not be compared.")]
pub struct StartArgs {
    /// Repair only this bucket
    #[arg(long)]
    pub bucket: Option<String>,
    /// Repair only these partitions, such as 3,8-15
    #[arg(long, value_name = "LIST", value_parser = partitions)]
    pub partitions: Option<PartitionIndexes>,
    /// Wait for completion and show progress
    #[arg(long)]
    pub wait: bool,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// Arguments of the other subcommands.
#[derive(Debug, Clone, Args)]
pub struct CommonArgs {
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionIndexes(Vec<u32>);

/// Parses a list such as `3,8-15`.
fn partitions(text: &str) -> Result<PartitionIndexes, String> {
    let usage = || "expected partition numbers or ranges, as in 3,8-15".to_owned();
    let number = |text: &str| text.parse::<u32>().ok().filter(|n| *n < 1 << 16).ok_or_else(usage);
    let mut all = Vec::new();
    for part in text.split(',') {
        let (first, last) = match part.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None => (number(part)?, number(part)?),
        };
        if first > last {
            return Err(usage());
        }
        all.extend(first..=last);
    }
    all.sort_unstable();
    all.dedup();
    Ok(PartitionIndexes(all))
}

pub async fn run(command: &RepairCommand) -> Result<Exit, Failure> {
    match command {
        RepairCommand::Start(arguments) => start(arguments).await,
        RepairCommand::Status(CommonArgs { admin }) => {
            let status: RepairStatus = get_json(&admin.client()?, routes::REPAIR).await?;
            print_status(admin, &status)
        }
        RepairCommand::Pause(CommonArgs { admin }) => send_action(admin, RepairAction::Pause).await,
        RepairCommand::Resume(CommonArgs { admin }) => {
            send_action(admin, RepairAction::Resume).await
        }
    }
}

async fn send_action(admin: &AdminTarget, action: RepairAction) -> Result<Exit, Failure> {
    let request = RepairRequest { action, ..RepairRequest::default() };
    let (status, _) = post(&admin.client()?, &request).await?;
    print_status(admin, &status)
}

async fn start(arguments: &StartArgs) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let partitions = match &arguments.partitions {
        None => None,
        Some(PartitionIndexes(indexes)) => {
            let response: DocumentResponse = get_json(&client, routes::DOCUMENT).await?;
            let bits = RingView::from_response(&response)?.partition_bits;
            let name = |index: &u32| PartitionName { bits, index: *index };
            Some(indexes.iter().map(name).collect())
        }
    };
    let bucket = arguments.bucket.clone();
    let request = RepairRequest { action: RepairAction::Start, partitions, bucket };
    let (mut status, server) = post(&client, &request).await?;
    if !arguments.wait {
        return print_status(&arguments.admin, &status);
    }
    // Poll the node that accepted the request, because only that node reports its progress.
    let client = AdminTarget { admin: Some(server), ..arguments.admin.clone() }.client()?;
    while status.running {
        if output::is_stderr_interactive() {
            eprint!("\r{}", progress(&status));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        status = get_json(&client, routes::REPAIR).await?;
    }
    if output::is_stderr_interactive() {
        eprintln!("\r{}", progress(&status));
    }
    print_status(&arguments.admin, &status)?;
    Ok(if status.comparisons_skipped == 0 { Exit::Ok } else { Exit::Unavailable })
}

async fn post(client: &Client, request: &RepairRequest) -> Result<(RepairStatus, String), Failure> {
    let body = serde_json::to_vec(request).map_err(|e| {
        Failure::error(
            format!("the request cannot be encoded as JSON: {e}"),
            "report this as a bug",
        )
    })?;
    let http_request = ApiRequest {
        method: Method::POST,
        target: routes::REPAIR.to_owned(),
        headers: vec![("content-type", "application/json".to_owned())],
        body: Bytes::from(body),
        // A retry is harmless, because it only compares the replicas again.
        retry: RetryPolicy::Always,
    };
    let reply = client.send(&http_request).await?;
    if reply.status != 202 {
        return Err(Failure::from(&reply));
    }
    let status = client.parse_json(&reply).map_err(|error| {
        Failure::error(
            format!("invalid response from {}: {error}", reply.server),
            "check that this is an admin port and that `kvasir version` matches the nodes",
        )
    })?;
    Ok((status, reply.server))
}

fn print_status(admin: &AdminTarget, status: &RepairStatus) -> Result<Exit, Failure> {
    match admin.target.output {
        Format::Json => output::print_json(status)?,
        Format::Table => output::print_line(&render_status(status))?,
    }
    Ok(Exit::Ok)
}

fn progress(status: &RepairStatus) -> String {
    format!(
        "{} of {} comparisons done, {} skipped; {} keys repaired, {} transferred",
        output::grouped(status.comparisons_done.into()),
        output::grouped(status.comparisons_total.into()),
        output::grouped(status.comparisons_skipped.into()),
        output::grouped(status.keys_repaired),
        output::bytes(status.exchanged_bytes),
    )
}

fn render_status(status: &RepairStatus) -> String {
    let mut lines = Vec::new();
    let state = match (status.running, status.comparisons_total) {
        (true, _) => "running",
        (false, 0) => "none requested",
        (false, _) => "finished",
    };
    let scope = match (&status.operation, &status.bucket) {
        (Some(id), _) => format!(" (operation {id})"),
        (None, Some(bucket)) => format!(" (bucket {bucket})"),
        (None, None) => String::new(),
    };
    lines.push(format!("round       {state}{scope}"));
    if status.comparisons_total > 0 {
        lines.push(format!("            {}", progress(status)));
    }
    let paused = if status.paused { "PAUSED; " } else { "" };
    lines.push(format!(
        "replicas    {paused}{} partitions known to differ, {} pairs never compared, oldest comparison {} ago",
        output::grouped(status.differing_partitions),
        output::grouped(status.never_compared),
        output::age(Duration::from_millis(status.oldest_comparison_ms)),
    ));
    lines.push(format!(
        "since start {} comparisons, {} keys repaired, {}",
        output::grouped(status.comparisons_ever),
        output::grouped(status.keys_repaired_ever),
        output::bytes(status.bytes_ever),
    ));
    if !status.compared_first.is_empty() {
        let first = status.compared_first.iter();
        let first = first.map(|peer| format!("{} ({} partitions)", peer.node, peer.partitions));
        lines.push(format!("priority    {}", first.collect::<Vec<_>>().join(", ")));
    }
    match status.tree {
        None => lines.push("Merkle tree off".to_owned()),
        Some(tree) => lines.push(format!(
            "Merkle tree 2^{} leaves, {} of at most {}, {} chunks unverified, {} rebuilt, {} \
             wrong leaves",
            tree.bits,
            output::bytes(tree.memory_bytes),
            output::bytes(tree.memory_max_bytes),
            output::grouped(tree.doubtful_chunks),
            output::grouped(tree.rebuilt_chunks),
            output::grouped(tree.wrong_leaves),
        )),
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_read_as_indexes_and_ranges() {
        assert_eq!(partitions("3,8-10,9"), Ok(PartitionIndexes(vec![3, 8, 9, 10])));
        for bad in ["", "a", "3,", "9-8", "-1", "70000", "1-70000", "1-2-3"] {
            assert!(partitions(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn status_table_shows_progress_and_replica_state() {
        let status = RepairStatus {
            running: true,
            comparisons_total: 128,
            comparisons_done: 17,
            keys_repaired: 3,
            exchanged_bytes: 2_048,
            differing_partitions: 2,
            oldest_comparison_ms: 61_000,
            paused: true,
            ..RepairStatus::default()
        };
        let text = render_status(&status);
        for part in
            ["running", "17 of 128", "3 keys", "2.0 KiB", "PAUSED", "2 partitions", "1 m ago"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.ends_with("Merkle tree off"));
    }
}
