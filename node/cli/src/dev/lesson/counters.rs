//! A partition, both sides count, and the sum is right after it.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::Cluster;
use super::super::{heal, part, tell};
use super::redis::{DATABASE, show};
use super::{ask, expect, first, two_owners};
use crate::failure::Failure;

/// What is counted.
const KEY: &str = "lesson:visits";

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_has_one_of_the_two_and_half_of_all() {
        let sides = halves(&BTreeSet::from([0, 1, 2, 3, 5]), 0, 1);
        assert_eq!(sides, [BTreeSet::from([0, 2, 5]), BTreeSet::from([1, 3])]);
    }
}
