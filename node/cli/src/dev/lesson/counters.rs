//! A partition, both sides count, and the sum is right after it.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use hyper::Method;
use kvasir_client::{Dial, Wire};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::Cluster;
use super::super::{heal, part, tell};
use super::{ask, expect, first, two_owners, went_otherwise};
use crate::failure::Failure;

/// The last database of Redis clients, where the story disturbs nobody.
const DATABASE: u8 = 15;
/// What is counted.
const KEY: &str = "lesson:visits";
/// Longest that a side may take to notice who is gone, and nodes to hand back what they kept for others.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two questions.
const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn tell_of(cluster: &mut Cluster) -> Result<(), Failure> {
    let copies = usize::from(cluster.shape.n * cluster.shape.datacenters);
    let (nodes, wanted) = (cluster.numbers().len(), 2 * (copies / 2 + 1));
    if nodes < wanted {
        return Err(Failure::usage(
            format!(
                "this lesson needs {wanted} nodes so that both sides of the partition accept \
                 writes"
            ),
            format!("type `add` {} times, then `lesson counters`", wanted - nodes),
        ));
    }
    let first = first(cluster);
    tell("1. Set a counter to 10. An HTTP write with w=all waits for every replica.\n");
    show(cluster, first, &format!("SET {KEY} 10"), |answer| answer == "OK").await?;
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?w=all");
    let reply = expect(ask(cluster, first, Method::PUT, target, None, "10").await?, 204)?;
    let (one, other) = two_owners(cluster, &reply)?;
    tell("\n2. Partition the network. Redis clients increment the counter on both sides.\n");
    part(cluster, &halves(&cluster.numbers(), one, other)).await;
    tell("");
    let is_number = |answer: &str| answer.parse::<i64>().is_ok();
    show(cluster, one, &format!("INCRBY {KEY} 3"), is_number).await?;
    show(cluster, other, &format!("INCRBY {KEY} 4"), is_number).await?;
    tell("\n3. Heal the partition. Both concurrent increments are kept: 10 + 3 + 4.\n");
    heal(cluster).await?;
    tell("");
    show(cluster, other, &format!("GET {KEY}"), |answer| answer == "17").await?;
    tell(
        "\nA counter tracks increments by their origin, so replicas merge to the same sum in any \
         order.",
    );
    Ok(())
}

/// Two sides of the same size with one of these two nodes each.
fn halves(all: &BTreeSet<usize>, one: usize, other: usize) -> [BTreeSet<usize>; 2] {
    let mut sides = [BTreeSet::from([one]), BTreeSet::from([other])];
    for (turn, number) in all.iter().filter(|number| ![one, other].contains(number)).enumerate() {
        sides[turn % 2].insert(*number);
    }
    sides
}

/// Sends a command to the Redis port of one node until it answers as it should, and shows both. That is safe for an
/// increment: it is answered by an error that says whether anything was stored.
async fn show(
    cluster: &Cluster,
    number: usize,
    command: &str,
    is_good: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let plan = &cluster.nodes[number].plan;
    let Some(port) = plan.redis else {
        let what = format!("node {number} has no port for Redis clients");
        return Err(Failure::usage(what, "start the cluster with a lower --base-port"));
    };
    let credentials = plan.credentials();
    let wire = Wire(credentials.tls()?);
    let ca = credentials.ca.map(|ca| format!(" --tls --cacert '{}'", ca.display()));
    tell(&format!("   $ redis-cli{} -p {port} -n {DATABASE} {command}", ca.unwrap_or_default()));
    let until = Instant::now() + PATIENCE;
    loop {
        let answer = timeout(PATIENCE, say(&wire, port, cluster.token()?, command)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let answer = answer.unwrap_or_else(|error| error.to_string());
        if is_good(&answer) {
            tell(&format!("   {answer}"));
            return Ok(());
        }
        let again = answer.starts_with("-TRYAGAIN") || answer.parse::<i64>().is_ok();
        if !again || Instant::now() >= until {
            return Err(went_otherwise(&format!("node {number} replied `{answer}`")));
        }
        sleep(PAUSE).await;
    }
}

/// What a node answers to a command: a number, a text of one line, or an error. That needs no client library.
async fn say(wire: &Wire, port: u16, token: Option<String>, command: &str) -> io::Result<String> {
    let mut stream = BufReader::new(wire.dial(&format!("127.0.0.1:{port}")).await?);
    if let Some(token) = token {
        stream.write_all(format!("AUTH {token}\r\n").as_bytes()).await?;
        stream.flush().await?;
        // If it is refused, so is the command.
        stream.read_line(&mut String::new()).await?;
    }
    stream.write_all(format!("SELECT {DATABASE}\r\n{command}\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut lines = stream.lines();
    let mut line = async || lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into());
    let selected: String = line().await?;
    let answer: String = if selected.starts_with('+') { line().await? } else { selected };
    match answer.as_bytes().first() {
        Some(b'$') if answer != "$-1" => line().await,
        Some(b':' | b'+') => Ok(answer[1..].to_owned()),
        _ => Ok(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_has_one_of_the_two_and_half_of_all() {
        let sides = halves(&BTreeSet::from([0, 1, 2, 3, 5]), 0, 1);
        assert_eq!(sides, [BTreeSet::from([0, 2, 5]), BTreeSet::from([1, 3])]);
    }
}
