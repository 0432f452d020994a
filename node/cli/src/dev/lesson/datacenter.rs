//! The data center lesson: one is cut off. Local levels go on, and a quorum or a lock does only if
//! a majority of all replicas is left.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::DevCluster;
use super::super::{heal, partition, print_line};
use super::redis::{DATABASE, NIL, run_and_print};
use super::{expect_status, first_node, http_request, wait_for_nodes_up};
use crate::failure::Failure;

const KEY: &str = "lesson:order";
const LOCK_COMMAND: &str = "SET lesson:leader alice NX EX 5";

pub(super) async fn run(cluster: &mut DevCluster) -> Result<(), Failure> {
    let datacenter = |number: &usize| &cluster.nodes[*number].plan.datacenter;
    let (near, all) = (first_node(cluster), cluster.numbers());
    let Some(&far) = all.iter().find(|number| datacenter(number) != datacenter(&near)) else {
        return Err(Failure::usage(
            "this lesson needs at least two data centers",
            "kvasir dev --nodes 6 --datacenters 2",
        ));
    };
    let name = datacenter(&far).clone();
    let (lost, left): (BTreeSet<_>, _) = all.iter().partition(|number| *datacenter(number) == name);
    print_line("1. Write a key. With w=each_quorum, every data center has it before the reply.\n");
    run_and_print(cluster, near, &format!("SET {KEY} new"), |reply| reply == "OK").await?;
    request(cluster, near, "w=each_quorum", Some("paid"), 204).await?;
    print_line(&format!("\n2. Lose {name}, and wait until the others have noticed.\n"));
    let members_left = left.len();
    partition(cluster, &[left, lost]).await;
    wait_for_nodes_up(cluster, near, members_left).await?;
    print_line("\n3. local_quorum counts only the replicas in the client's data center.\n");
    request(cluster, near, "r=local_quorum", None, 200).await?;
    request(cluster, near, "w=local_quorum", Some("shipped"), 204).await?;
    let has_majority = cluster.topology.datacenters > 2;
    print_line(&format!(
        "\n4. quorum and locks need a majority of all replicas. {}\n",
        if has_majority { "It is still there." } else { "Half is not enough." }
    ));
    request(cluster, near, "r=quorum&sloppy=false", None, if has_majority { 200 } else { 503 })
        .await?;
    run_and_print(cluster, near, LOCK_COMMAND, |reply| match has_majority {
        true => reply == "OK" || reply == NIL,
        false => reply.starts_with("-TRYAGAIN"),
    })
    .await?;
    print_line(&format!("\n5. Bring {name} back. Hints and reads bring it what it missed.\n"));
    heal(cluster).await?;
    print_line("");
    request(cluster, far, "r=each_quorum", None, 200).await?;
    print_line(
        "\nOf two data centers, either one goes on alone at local levels. Quorums and locks need a \
         third.",
    );
    Ok(())
}

/// Writes `value` to the key, or reads the key, and expects `status`.
async fn request(
    cluster: &DevCluster,
    number: usize,
    query: &str,
    value: Option<&'static str>,
    status: u16,
) -> Result<(), Failure> {
    let method = if value.is_some() { Method::PUT } else { Method::GET };
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?{query}");
    let reply = http_request(cluster, number, method, target, None, value.unwrap_or("")).await?;
    expect_status(reply, status).map(drop)
}
