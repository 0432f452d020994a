//! The siblings lesson: writes on both sides of a partition conflict, and are then merged.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::DevCluster;
use super::super::{heal, partition, print_line};
use super::{CONTEXT_HEADER, expect_status, first_node, http_request, two_owners};
use crate::failure::Failure;

fn cart_path(query: &str) -> String {
    format!("/v1/kv/lessons/cart?{query}")
}

pub(super) async fn run(cluster: &mut DevCluster) -> Result<(), Failure> {
    let first = first_node(cluster);
    print_line("1. Write a cart to all replicas.\n");
    let old = http_request(cluster, first, Method::GET, cart_path("r=all"), None, "").await?;
    let reply = http_request(
        cluster,
        first,
        Method::PUT,
        cart_path("w=all"),
        old.header(CONTEXT_HEADER),
        "milk",
    )
    .await?;
    let reply = expect_status(reply, 204)?;
    let context = reply.header(CONTEXT_HEADER);
    let (left, right) = two_owners(cluster, &reply)?;
    print_line("\n2. Partition the network. Both sides keep accepting writes (w=1).\n");
    let mut rest = cluster.numbers();
    rest.remove(&left);
    partition(cluster, &[BTreeSet::from([left]), rest]).await;
    expect_status(
        http_request(cluster, left, Method::PUT, cart_path("w=1"), context, "milk, bread").await?,
        204,
    )?;
    expect_status(
        http_request(cluster, right, Method::PUT, cart_path("w=1"), context, "milk, eggs").await?,
        204,
    )?;
    print_line("\n   Each side reads its own write.\n");
    expect_status(
        http_request(cluster, left, Method::GET, cart_path("r=1"), None, "").await?,
        200,
    )?;
    expect_status(
        http_request(cluster, right, Method::GET, cart_path("r=1"), None, "").await?,
        200,
    )?;
    print_line("\n3. Heal the partition. The writes were concurrent, so both are kept:");
    print_line("   the cart has two siblings, and a read returns both.\n");
    heal(cluster).await?;
    let conflict = expect_status(
        http_request(cluster, right, Method::GET, cart_path("r=all"), None, "").await?,
        300,
    )?;
    print_line(
        "\n4. Merge the siblings and write the result with the causal context of that read.\n",
    );
    let merged = "milk, bread, eggs";
    let context = conflict.header(CONTEXT_HEADER);
    expect_status(
        http_request(cluster, left, Method::PUT, cart_path("w=all"), context, merged).await?,
        204,
    )?;
    expect_status(
        http_request(cluster, right, Method::GET, cart_path("r=all"), None, "").await?,
        200,
    )?;
    print_line(
        "\nA write replaces the values that its causal context covers. Any others remain as \
         siblings.",
    );
    Ok(())
}
