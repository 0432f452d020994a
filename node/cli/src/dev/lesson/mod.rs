//! Guided scenarios for `kvasir dev`. Each step is a request that the user can repeat.

mod counters;
mod datacenter;
mod lock;
mod redis;
mod siblings;

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::Method;
use tokio::time::{Instant, sleep};

use super::child::ProcessState;
use super::cluster::DevCluster;
use super::console::Lesson;
use super::{RESTART_TIMEOUT, heal, print_line};
use crate::client::{ApiRequest, Client, Reply, RequestLimits, RetryPolicy};
use crate::failure::{Exit, Failure};
use crate::{servers, siblings as listed};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONTEXT_HEADER: &str = "x-kvasir-context";

/// Runs a lesson. The network must be fault-free at the start, and is healed at the end.
pub(super) async fn play(cluster: &mut DevCluster, lesson: Lesson) -> Result<(), Failure> {
    if !cluster.links().is_healthy() {
        return Err(Failure::usage("a network partition or delay is active", "type `heal` first"));
    }
    require_all_running(cluster, &format!("lesson {}", lesson.name()))?;
    let result = match lesson {
        Lesson::Siblings => siblings::run(cluster).await,
        Lesson::Counters => counters::run(cluster).await,
        Lesson::Datacenter => datacenter::run(cluster).await,
        Lesson::Lock => lock::run(cluster).await,
    };
    if !cluster.links().is_healthy() {
        heal(cluster).await?;
    }
    result
}

/// Fails unless every node is running. The error suggests running `retry_command` afterwards.
pub(super) fn require_all_running(
    cluster: &DevCluster,
    retry_command: &str,
) -> Result<(), Failure> {
    let is_not_running = |number: &usize| cluster.nodes[*number].state() != ProcessState::Running;
    match cluster.numbers().into_iter().find(is_not_running) {
        None => Ok(()),
        Some(number) => Err(Failure::usage(
            format!("node {number} is not running"),
            format!("`start {number}` or `resume {number}`, then `{retry_command}`"),
        )),
    }
}

/// Returns the lowest node number. Node 0 may have been removed.
fn first_node(cluster: &DevCluster) -> usize {
    cluster.numbers().into_iter().next().expect("a cluster has a node")
}

/// Waits until the node considers exactly `count` nodes up.
async fn wait_for_nodes_up(
    cluster: &DevCluster,
    number: usize,
    count: usize,
) -> Result<(), Failure> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while cluster.nodes_up(&cluster.nodes[number].plan).await? != Some(count) {
        if Instant::now() >= deadline {
            return Err(unexpected_result(&format!("node {number} has not noticed the loss")));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns two owners that acknowledged the write.
fn two_owners(cluster: &DevCluster, write_reply: &Reply) -> Result<(usize, usize), Failure> {
    match owners(cluster, write_reply).as_slice() {
        &[first, second, ..] => Ok((first, second)),
        _ => Err(Failure::usage(
            "this lesson needs a replication factor of at least 2",
            "kvasir dev --nodes 3",
        )),
    }
}

/// Sends a request to one node. Prints the equivalent curl command and a summary of the response.
async fn http_request(
    cluster: &DevCluster,
    number: usize,
    method: Method,
    target: String,
    context: Option<&str>,
    body: &'static str,
) -> Result<Reply, Failure> {
    let url = cluster.nodes[number].plan.http_url();
    let context_flag = context.map_or("", |_| " -H \"X-Kvasir-Context: $CONTEXT\"");
    print_line(&match method {
        Method::PUT => format!("   $ curl -X PUT '{url}{target}'{context_flag} -d '{body}'"),
        _ => format!("   $ curl '{url}{target}'"),
    });
    let limits = RequestLimits { total: REQUEST_TIMEOUT, attempt: REQUEST_TIMEOUT, tries: 1 };
    let client = cluster.with_credentials(Client::new(
        "--server",
        servers::parse("--server", &url, 0)?,
        limits,
    ))?;
    let headers = context.map(|context| (CONTEXT_HEADER, context.to_owned())).into_iter().collect();
    let body = Bytes::from_static(body.as_bytes());
    let reply = client
        .send(&ApiRequest { method, target, headers, body, retry: RetryPolicy::Always })
        .await?;
    print_line(&format!("   {}", describe_reply(cluster, &reply)));
    Ok(reply)
}

fn describe_reply(cluster: &DevCluster, reply: &Reply) -> String {
    match reply.status {
        200 => format!("200: {}", String::from_utf8_lossy(&reply.body)),
        204 => {
            let nodes: Vec<String> =
                owners(cluster, reply).iter().map(|number| format!("node {number}")).collect();
            format!("204, stored by {}", nodes.join(", "))
        }
        300 => {
            let values = listed::parse(&reply.body).unwrap_or_default();
            let text = |sibling: &listed::Sibling| {
                let bytes = BASE64_STANDARD.decode(sibling.value_b64.as_ref()?).ok()?;
                Some(format!("`{}`", String::from_utf8_lossy(&bytes)))
            };
            let values: Vec<String> = values.iter().filter_map(text).collect();
            format!("300, {} values: {}", values.len(), values.join(" and "))
        }
        404 => "404: not found".to_owned(),
        status => {
            let problem: serde_json::Value =
                serde_json::from_slice(&reply.body).unwrap_or_default();
            let body = String::from_utf8_lossy(&reply.body);
            format!("{status}: {}", problem["detail"].as_str().unwrap_or(body.trim()))
        }
    }
}

/// The numbers of the owners that acknowledged a write.
fn owners(cluster: &DevCluster, reply: &Reply) -> Vec<usize> {
    let acks = reply.header("x-kvasir-acks").unwrap_or_default();
    let owners = acks.split(';').find_map(|part| part.trim().strip_prefix("owners="));
    let known = owners.unwrap_or_default().split(',').filter_map(|id| cluster.number_of(id));
    known.collect::<BTreeSet<_>>().into_iter().collect()
}

fn expect_status(reply: Reply, status: u16) -> Result<Reply, Failure> {
    if reply.status == status {
        return Ok(reply);
    }
    Err(unexpected_result(&format!("expected {status}: {}", Failure::from(&reply).message)))
}

fn unexpected_result(message: &str) -> Failure {
    Failure::new(Exit::Error, message, "check `status`, then run the lesson again")
}
