//! The counters lesson: during a partition, an increment is exact or refused.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::DevCluster;
use super::super::{heal, partition, print_line};
use super::redis::{DATABASE, run_and_print};
use super::{expect_status, first_node, http_request, owners};
use crate::failure::Failure;

const KEY: &str = "lesson:visits";

pub(super) async fn run(cluster: &mut DevCluster) -> Result<(), Failure> {
    let first = first_node(cluster);
    print_line("1. Set a counter to 10. An HTTP write with w=all waits for every replica.\n");
    run_and_print(cluster, first, &format!("SET {KEY} 10"), |response| response == "OK").await?;
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?w=all");
    let reply =
        expect_status(http_request(cluster, first, Method::PUT, target, None, "10").await?, 204)?;
    let [connected, _, .., isolated] = owners(cluster, &reply)[..] else {
        return Err(Failure::usage(
            "this lesson needs three replicas, so that two of them are a majority",
            "kvasir dev --nodes 3",
        ));
    };
    print_line(&format!(
        "\n2. Cut node {isolated} off. Only the side with most of the key's owners can count.\n"
    ));
    let others = cluster.numbers().into_iter().filter(|node| *node != isolated).collect();
    partition(cluster, &[others, BTreeSet::from([isolated])]).await;
    print_line("");
    let add_four = format!("INCRBY {KEY} 4");
    run_and_print(cluster, isolated, &add_four, |reply| reply.starts_with("-TRYAGAIN")).await?;
    run_and_print(cluster, connected, &format!("INCRBY {KEY} 3"), |reply| reply == "13").await?;
    print_line("\n3. Heal the partition. TRYAGAIN stored nothing, so it is safe to repeat.\n");
    heal(cluster).await?;
    print_line("");
    run_and_print(cluster, isolated, &add_four, |reply| reply == "17").await?;
    run_and_print(cluster, connected, &format!("GET {KEY}"), |reply| reply == "17").await?;
    print_line("\nA majority of the key's owners decides each increment, so no number repeats.");
    Ok(())
}
