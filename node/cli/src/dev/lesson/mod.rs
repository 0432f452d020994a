//! Guided scenarios for `kvasir dev`. Each step is a request that the user can repeat.

mod counters;
mod lock;
mod redis;
mod siblings;

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::Method;

use super::child::Life;
use super::cluster::Cluster;
use super::console::Lesson;
use super::{heal, tell};
use crate::client::{Ask, Bounds, Client, Repeat, Reply};
use crate::failure::{Exit, Failure};
use crate::{servers, siblings as listed};

/// Longest that one request may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// Header of the token.
const CONTEXT: &str = "x-kvasir-context";

/// Plays a lesson on a whole network, and leaves a whole one.
pub(super) async fn play(cluster: &mut Cluster, lesson: Lesson) -> Result<(), Failure> {
    if !cluster.links().are_whole() {
        return Err(Failure::usage("a network partition or delay is active", "type `heal` first"));
    }
    all_run(cluster, &format!("lesson {}", lesson.word()))?;
    let told = match lesson {
        Lesson::Siblings => siblings::tell_of(cluster).await,
        Lesson::Counters => counters::tell_of(cluster).await,
        Lesson::Lock => lock::tell_of(cluster).await,
    };
    if !cluster.links().are_whole() {
        heal(cluster).await?;
    }
    told
}

/// Refuses what needs every node while one does not run.
pub(super) fn all_run(cluster: &Cluster, then: &str) -> Result<(), Failure> {
    let stands = |number: &usize| cluster.nodes[*number].life() != Life::Running;
    match cluster.numbers().into_iter().find(stands) {
        None => Ok(()),
        Some(number) => Err(Failure::usage(
            format!("node {number} is not running"),
            format!("`start {number}` or `resume {number}`, then `{then}`"),
        )),
    }
}

/// The node with the lowest number: node 0 may have been removed.
fn first(cluster: &Cluster) -> usize {
    cluster.numbers().into_iter().next().expect("a cluster has a node")
}

/// Two nodes that hold copies of what was written.
fn two_owners(cluster: &Cluster, written: &Reply) -> Result<(usize, usize), Failure> {
    match owners(cluster, written).as_slice() {
        &[one, other, ..] => Ok((one, other)),
        _ => Err(Failure::usage(
            "this lesson needs a replication factor of at least 2",
            "kvasir dev --nodes 3",
        )),
    }
}

/// Sends a request to one node, shows it as a command and its answer as a few words.
async fn ask(
    cluster: &Cluster,
    number: usize,
    method: Method,
    target: String,
    token: Option<&str>,
    body: &'static str,
) -> Result<Reply, Failure> {
    let url = cluster.nodes[number].plan.http_url();
    let with = token.map_or("", |_| " -H \"X-Kvasir-Context: $CONTEXT\"");
    tell(&match method {
        Method::PUT => format!("   $ curl -X PUT '{url}{target}'{with} -d '{body}'"),
        _ => format!("   $ curl '{url}{target}'"),
    });
    let bounds = Bounds { total: PATIENCE, attempt: PATIENCE, tries: 1 };
    let client = cluster.authorized(Client::new(
        "--server",
        servers::parse("--server", &url, 0)?,
        bounds,
    ))?;
    let headers = token.map(|token| (CONTEXT, token.to_owned())).into_iter().collect();
    let body = Bytes::from_static(body.as_bytes());
    let reply = client.ask(&Ask { method, target, headers, body, repeat: Repeat::Always }).await?;
    tell(&format!("   {}", in_words(cluster, &reply)));
    Ok(reply)
}

fn in_words(cluster: &Cluster, reply: &Reply) -> String {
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
        status => format!("{status}: {}", String::from_utf8_lossy(&reply.body).trim()),
    }
}

/// The numbers of the owners that acknowledged a write.
fn owners(cluster: &Cluster, reply: &Reply) -> Vec<usize> {
    let acks = reply.header("x-kvasir-acks").unwrap_or_default();
    let owners = acks.split(';').find_map(|part| part.trim().strip_prefix("owners="));
    let known = owners.unwrap_or_default().split(',').filter_map(|id| cluster.number_of(id));
    known.collect::<BTreeSet<_>>().into_iter().collect()
}

fn expect(reply: Reply, status: u16) -> Result<Reply, Failure> {
    if reply.status == status {
        return Ok(reply);
    }
    Err(went_otherwise(&format!("expected {status}: {}", reply.failure().message)))
}

fn went_otherwise(what: &str) -> Failure {
    Failure::new(Exit::Error, what, "check `status`, then run the lesson again")
}
