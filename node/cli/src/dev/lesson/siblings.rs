//! A partition, writes on both sides, the conflict shown and resolved.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::Cluster;
use super::super::{heal, part, tell};
use super::{CONTEXT, ask, expect, first, two_owners};
use crate::failure::Failure;

/// What the story is about.
fn cart(query: &str) -> String {
    format!("/v1/kv/lessons/cart?{query}")
}

pub(super) async fn tell_of(cluster: &mut Cluster) -> Result<(), Failure> {
    let first = first(cluster);
    tell("1. Write a cart to all replicas.\n");
    let old = ask(cluster, first, Method::GET, cart("r=all"), None, "").await?;
    let reply =
        ask(cluster, first, Method::PUT, cart("w=all"), old.header(CONTEXT), "milk").await?;
    let reply = expect(reply, 204)?;
    let token = reply.header(CONTEXT);
    let (one, other) = two_owners(cluster, &reply)?;
    tell("\n2. Partition the network. Both sides keep accepting writes (w=1).\n");
    let mut rest = cluster.numbers();
    rest.remove(&one);
    part(cluster, &[BTreeSet::from([one]), rest]).await;
    expect(ask(cluster, one, Method::PUT, cart("w=1"), token, "milk, bread").await?, 204)?;
    expect(ask(cluster, other, Method::PUT, cart("w=1"), token, "milk, eggs").await?, 204)?;
    tell("\n   Each side reads its own write.\n");
    expect(ask(cluster, one, Method::GET, cart("r=1"), None, "").await?, 200)?;
    expect(ask(cluster, other, Method::GET, cart("r=1"), None, "").await?, 200)?;
    tell("\n3. Heal the partition. The writes were concurrent, so both are kept:");
    tell("   the cart has two siblings, and a read returns both.\n");
    heal(cluster).await?;
    let conflict = expect(ask(cluster, other, Method::GET, cart("r=all"), None, "").await?, 300)?;
    tell("\n4. Merge the siblings and write the result with the causal context of that read.\n");
    let merged = "milk, bread, eggs";
    let token = conflict.header(CONTEXT);
    expect(ask(cluster, one, Method::PUT, cart("w=all"), token, merged).await?, 204)?;
    expect(ask(cluster, other, Method::GET, cart("r=all"), None, "").await?, 200)?;
    tell(
        "\nA write replaces the values that its causal context covers. Any others remain as \
         siblings.",
    );
    Ok(())
}
