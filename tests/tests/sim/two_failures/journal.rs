//! Every pair of faults, under transactions on a Redis database of mode `serial`. Their histories
//! stay linearizable unless the advice accepts a loss, and the database serves again in any case.

use std::time::Duration;

use kvasir_tests::sim::run;
use kvasir_tests::sim::transactions::{SMALL_CACHE, TransactionLoad};
use tokio::time::sleep;

use super::administrator::follow_advice;
use super::world::{Fault, Layout, World};
use super::{DETECTION, WITH_WITNESS, pairs};

async fn survive(seed: u64, layout: Layout, faults: [(Fault, usize); 2]) {
    println!("seed {seed}, {layout:?}: {faults:?}");
    let mut world = World::new(seed, layout, &[SMALL_CACHE]).await;
    world.write(0, 70, "w=all").await;
    let mut load = TransactionLoad::start(&world.sim, seed, "before").await;
    sleep(Duration::from_secs(3)).await;
    for fault in faults {
        world.inject(fault).await;
    }
    sleep(DETECTION).await;
    let commands = follow_advice(&mut world).await;
    load.stop().await;
    let host = (0..).find(|host| world.sim.is_running(*host) && world.sim.is_serving(*host));
    let host = host.expect("a member");
    assert_eq!(load.read_all(&world.sim, host).await, [""; 0]);
    if commands.concat().contains("--accept-loss") || commands.concat().contains("ring recover") {
        load = TransactionLoad::start(&world.sim, seed, "after").await;
        sleep(Duration::from_secs(4)).await;
        load.stop().await;
        assert_eq!(load.read_all(&world.sim, host).await, [""; 0]);
    }
    assert!(load.outcomes()[0] > 50, "{:?}", load.outcomes());
    assert_eq!(load.violations().first(), None, "after {commands:?}");
}

fn survive_every_pair(layout: Layout, other: usize) {
    pairs(layout, other).for_each(|(seed, faults)| run(survive(seed, layout, faults)));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn three_nodes_survive_every_pair() {
    survive_every_pair(&[(3, 3)], 1);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn two_sites_with_witness_survive_every_pair_across_sites() {
    survive_every_pair(WITH_WITNESS, 3);
}
