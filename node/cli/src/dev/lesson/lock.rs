//! The lock lesson: clients race for a lock and one wins. During a partition the minority rejects
//! requests, while the majority stays available.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use hyper::Method;

use super::super::cluster::DevCluster;
use super::super::{heal, partition, print_line};
use super::redis::{DATABASE, NIL, print_command, run_and_print, send};
use super::{expect_status, first_node, http_request, owners, unexpected_result};
use crate::failure::Failure;

const KEY: &str = "lesson:lock";
const CLIENTS: [&str; 3] = ["alice", "bob", "carol"];
/// Deletes the lock only for its holder.
const RELEASE_SCRIPT: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

fn acquire_command(client: &str) -> String {
    format!("SET {KEY} {client} NX EX 60")
}

pub(super) async fn run(cluster: &mut DevCluster) -> Result<(), Failure> {
    if cluster.topology.n * cluster.topology.datacenters < 3 {
        return Err(Failure::usage(
            "this lesson needs three replicas, so that two of them are a majority",
            "kvasir dev --nodes 3",
        ));
    }
    print_line(
        "1. Find the key's owners. Three clients ask them for the lock at the same moment.\n",
    );
    // Write the key to learn its owners, and use only those. Any other node would forward commands
    // to an owner, perhaps to the one that step 2 cuts off.
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?w=all");
    let reply = expect_status(
        http_request(cluster, first_node(cluster), Method::PUT, target, None, "-").await?,
        204,
    )?;
    let nodes = owners(cluster, &reply);
    if nodes.len() < CLIENTS.len() {
        return Err(unexpected_result("expected three owners"));
    }
    run_and_print(cluster, nodes[0], &format!("DEL {KEY}"), |response| {
        response.parse::<u8>().is_ok()
    })
    .await?;
    let commands = CLIENTS.map(acquire_command);
    let responses =
        join_all(nodes.iter().zip(&commands).map(|(node, command)| send(cluster, *node, command)))
            .await;
    let mut winners = Vec::new();
    for (index, response) in responses.into_iter().enumerate() {
        let response = response?;
        print_command(cluster, nodes[index], &commands[index])?;
        print_line(&format!("   {response}"));
        winners.extend((response != NIL).then_some((CLIENTS[index], response)));
    }
    let holder = match &winners[..] {
        [(holder, response)] if response == "OK" => holder,
        _ => return Err(unexpected_result("expected exactly one winner")),
    };
    let isolated = nodes[2];
    print_line(&format!(
        "\n2. Only {holder} won. Now cut node {isolated} off: it lacks a majority, and refuses.\n"
    ));
    let others = cluster.numbers().into_iter().filter(|node| *node != isolated).collect();
    partition(cluster, &[others, BTreeSet::from([isolated])]).await;
    print_line("");
    run_and_print(cluster, isolated, &acquire_command("dave"), |response| {
        response.starts_with("-TRYAGAIN")
    })
    .await?;
    print_line("\n3. The majority goes on. A script releases the lock, but only for its holder.\n");
    for (client, expected) in [("dave", "0"), (holder, "1")] {
        let release = format!("EVAL \"{RELEASE_SCRIPT}\" 1 {KEY} {client}");
        run_and_print(cluster, nodes[0], &release, |response| response == expected).await?;
    }
    run_and_print(cluster, nodes[1], &acquire_command("erin"), |response| response == "OK").await?;
    print_line(&format!(
        "\n4. Heal the partition. Node {isolated} missed all that, and still gives the right answer.\n"
    ));
    heal(cluster).await?;
    print_line("");
    run_and_print(cluster, isolated, &acquire_command("dave"), |response| response == NIL).await?;
    print_line(
        "\nEach conditional write is chosen by a majority of the key's owners. There is no leader to fail over.",
    );
    Ok(())
}
