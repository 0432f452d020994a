//! The counters lesson: increments on both sides of a partition add up after healing.

use std::collections::BTreeSet;

use hyper::Method;

use super::super::cluster::DevCluster;
use super::super::{heal, partition, print_line};
use super::redis::{DATABASE, run_and_print};
use super::{expect_status, first_node, http_request, two_owners, wait_for_nodes_up};
use crate::failure::Failure;

const KEY: &str = "lesson:visits";

pub(super) async fn run(cluster: &mut DevCluster) -> Result<(), Failure> {
    let replicas = usize::from(cluster.topology.n * cluster.topology.datacenters);
    let (nodes, required) = (cluster.numbers().len(), 2 * (replicas / 2 + 1));
    if nodes < required {
        return Err(Failure::usage(
            format!(
                "this lesson needs {required} nodes so that both sides of the partition accept \
                 writes"
            ),
            format!("type `add` until there are {required}, then `lesson counters`"),
        ));
    }
    let first = first_node(cluster);
    print_line("1. Set a counter to 10. An HTTP write with w=all waits for every replica.\n");
    run_and_print(cluster, first, &format!("SET {KEY} 10"), |response| response == "OK").await?;
    let target = format!("/v1/kv/redis-{DATABASE}/{KEY}?w=all");
    let reply =
        expect_status(http_request(cluster, first, Method::PUT, target, None, "10").await?, 204)?;
    let (left, right) = two_owners(cluster, &reply)?;
    print_line(
        "\n2. Partition the network. Once both sides have noticed, each increments the counter.\n",
    );
    let sides = halves(&cluster.numbers(), left, right);
    partition(cluster, &sides).await;
    // An increment that races failure detection can end as UNKNOWN, and must not be repeated.
    for (number, side) in [left, right].into_iter().zip(&sides) {
        wait_for_nodes_up(cluster, number, side.len()).await?;
    }
    print_line("");
    let is_number = |response: &str| response.parse::<i64>().is_ok();
    run_and_print(cluster, left, &format!("INCRBY {KEY} 3"), is_number).await?;
    run_and_print(cluster, right, &format!("INCRBY {KEY} 4"), is_number).await?;
    print_line("\n3. Heal the partition. Both concurrent increments are kept: 10 + 3 + 4.\n");
    heal(cluster).await?;
    print_line("");
    run_and_print(cluster, right, &format!("GET {KEY}"), |response| response == "17").await?;
    print_line(
        "\nA counter tracks increments by their origin, so replicas merge to the same sum in any \
         order.",
    );
    Ok(())
}

/// Splits the nodes into two halves, with `left` in the first and `right` in the second.
fn halves(all: &BTreeSet<usize>, left: usize, right: usize) -> [BTreeSet<usize>; 2] {
    let mut sides = [BTreeSet::from([left]), BTreeSet::from([right])];
    for (turn, number) in all.iter().filter(|number| ![left, right].contains(number)).enumerate() {
        sides[turn % 2].insert(*number);
    }
    sides
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halves_separate_the_two_nodes_and_balance_the_rest() {
        let sides = halves(&BTreeSet::from([0, 1, 2, 3, 5]), 0, 1);
        assert_eq!(sides, [BTreeSet::from([0, 2, 5]), BTreeSet::from([1, 3])]);
    }
}
