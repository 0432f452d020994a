//! Clients race for a lock and one wins; a minority refuses it, and the majority goes on.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use hyper::Method;

use super::super::cluster::Cluster;
use super::super::{heal, part, tell};
use super::redis::{DATABASE, NIL, announce, send, show};
use super::{ask, expect, first, owners, went_otherwise};
use crate::failure::Failure;

const KEY: &str = "lesson:lock";
const CLIENTS: [&str; 3] = ["alice", "bob", "carol"];
/// Deletes the lock only for its holder.
const RELEASE: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

fn take(client: &str) -> String {
    format!("SET {KEY} {client} NX EX 60")
}

pub(super) async fn tell_of(cluster: &mut Cluster) -> Result<(), Failure> {
    if cluster.shape.n * cluster.shape.datacenters < 3 {
        return Err(Failure::usage(
            "this lesson needs three replicas, so that two of them are a majority",
            "kvasir dev --nodes 3",
        ));
    }
    tell("1. Find the key's owners. Three clients ask them for the lock at the same moment.\n");
    // Any other node would forward to an owner, perhaps to the one that is cut off below.
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?w=all");
    let reply = expect(ask(cluster, first(cluster), Method::PUT, target, None, "-").await?, 204)?;
    let nodes = owners(cluster, &reply);
    if nodes.len() < CLIENTS.len() {
        return Err(went_otherwise("expected three owners"));
    }
    show(cluster, nodes[0], &format!("DEL {KEY}"), |answer| answer.parse::<u8>().is_ok()).await?;
    let commands = CLIENTS.map(take);
    let answers =
        join_all(nodes.iter().zip(&commands).map(|(node, command)| send(cluster, *node, command)))
            .await;
    let mut winners = Vec::new();
    for (index, answer) in answers.into_iter().enumerate() {
        let answer = answer?;
        announce(cluster, nodes[index], &commands[index])?;
        tell(&format!("   {answer}"));
        winners.extend((answer != NIL).then_some((CLIENTS[index], answer)));
    }
    let holder = match &winners[..] {
        [(holder, answer)] if answer == "OK" => holder,
        _ => return Err(went_otherwise("expected exactly one winner")),
    };
    let alone = nodes[2];
    tell(&format!(
        "\n2. Only {holder} won. Now cut node {alone} off: it lacks a majority, and refuses.\n"
    ));
    let others = cluster.numbers().into_iter().filter(|node| *node != alone).collect();
    part(cluster, &[others, BTreeSet::from([alone])]).await;
    tell("");
    show(cluster, alone, &take("dave"), |answer| answer.starts_with("-TRYAGAIN")).await?;
    tell("\n3. The majority goes on. A script releases the lock, but only for its holder.\n");
    show(cluster, nodes[0], &format!("EVAL \"{RELEASE}\" 1 {KEY} dave"), |answer| answer == "0")
        .await?;
    show(cluster, nodes[0], &format!("EVAL \"{RELEASE}\" 1 {KEY} {holder}"), |answer| {
        answer == "1"
    })
    .await?;
    show(cluster, nodes[1], &take("erin"), |answer| answer == "OK").await?;
    tell(&format!(
        "\n4. Heal the partition. Node {alone} missed all that, and still gives the right answer.\n"
    ));
    heal(cluster).await?;
    tell("");
    show(cluster, alone, &take("dave"), |answer| answer == NIL).await?;
    tell(
        "\nEach conditional write is chosen by a majority of the key's owners. There is no leader to fail over.",
    );
    Ok(())
}
