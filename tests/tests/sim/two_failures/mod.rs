//! Every pair of faults. Whether or not a majority is left, the status's advice leads back to
//! `SAFE` with every write that a surviving replica held.

mod administrator;
mod journal;
mod operations;
mod recovery;
mod restore;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use kvasir_admin_api::Verdict;
use kvasir_tests::sim::{run, seeds};
use serde_json::json;
use tokio::time::sleep;

use administrator::follow_advice;
use world::Fault::{self, Corruption, Crash, FullDisk, LostSite, LostVolume, Move, Rollback};
use world::{Layout, VALUE_BYTES, World};

const FAULTS: [Fault; 7] = [Move, Crash, LostVolume, Rollback, Corruption, FullDisk, LostSite];
const WITH_WITNESS: Layout = &[(3, 3), (3, 3), (1, 0)];
const TWO_SITES: Layout = &[(3, 3), (3, 3)];
const THREE_SITES: Layout = &[(2, 2), (2, 2), (1, 1)];
/// Long enough to notice every fault.
const DETECTION: Duration = Duration::from_secs(12);

async fn survive(seed: u64, layout: Layout, faults: [(Fault, usize); 2]) {
    println!("seed {seed}, {layout:?}: {faults:?}");
    let mut world = World::new(seed, layout, &[]).await;
    world.write(0, 70, "w=all").await;
    assert_eq!(world.expected.len(), 70);
    // The replicas differ: host 2 misses these writes, and the first victim has the hints.
    world.sim.isolate(2);
    world.write(0, 20, "timeout=100ms&sloppy=false").await;
    let mut held = Vec::new();
    for host in 0..world.sites.len() - 1 {
        held.push(world.held_by(host).await);
    }
    world.sim.heal();
    let mut destroyed = BTreeSet::new();
    for fault in faults {
        destroyed.extend(world.destroyed_by(fault));
        world.inject(fault).await;
    }
    let members = held.len() + usize::from(faults[0].0 == Move);
    let has_majority = world.lost.len() * 2 < members && destroyed.len() * 2 <= members;
    sleep(DETECTION).await;
    for (_, host) in faults.iter().filter(|(fault, _)| *fault == Corruption) {
        held[*host] = world.held_by(*host).await;
    }
    let survivors = held.into_iter().enumerate().filter(|(host, _)| !destroyed.contains(host));
    world.expected = &world.expected & &survivors.flat_map(|(_, keys)| keys).collect();
    let commands = follow_advice(&mut world).await;
    assert_eq!(commands.concat().contains("ring recover"), !has_majority, "{commands:?}");
    let harmed = destroyed.len() + faults.iter().filter(|(fault, _)| *fault == Corruption).count();
    assert!(harmed > 1 || !commands.concat().contains("--accept-loss"), "{commands:?}");
    let is_member =
        |host: &usize| world.sim.is_running(*host) && world.sim.document(*host).is_some();
    let host = (0..).find(is_member).expect("a member");
    world.assert_readable(host, "all").await;
}

/// Returns each seed with each pair. The first fault strikes host 0, and the second `other`.
fn pairs(layout: Layout, other: usize) -> impl Iterator<Item = (u64, [(Fault, usize); 2])> {
    let mut all = Vec::new();
    for (index, first) in FAULTS.into_iter().enumerate() {
        // Only one move runs at a time.
        for second in FAULTS.into_iter().skip(index.max(1)) {
            let spares_first = other >= layout[0].0 || (first == Move && layout.len() > 1);
            let loses_all = first == LostSite && layout.iter().filter(|(_, n)| *n > 0).count() < 3;
            if second != LostSite || (spares_first && !loses_all) {
                all.push([(first, 0), (second, other)]);
            }
        }
    }
    seeds(1..2).flat_map(move |seed| all.clone().into_iter().map(move |pair| (seed, pair)))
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
fn five_nodes_survive_every_pair() {
    survive_every_pair(&[(5, 3)], 1);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn two_sites_with_witness_survive_every_pair_in_one_site() {
    survive_every_pair(WITH_WITNESS, 1);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn two_sites_with_witness_survive_every_pair_across_sites() {
    survive_every_pair(WITH_WITNESS, 3);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn three_sites_survive_every_pair_in_one_site() {
    survive_every_pair(THREE_SITES, 1);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn three_sites_survive_every_pair_across_sites() {
    survive_every_pair(THREE_SITES, 3);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn two_sites_alone_survive_any_fault_and_the_loss_of_one() {
    for first in FAULTS.into_iter().filter(|fault| *fault != LostSite) {
        run(survive(1, TWO_SITES, [(first, 0), (LostSite, 3)]));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn witness_and_another_node_are_replaced() {
    run(survive(1, WITH_WITNESS, [(LostVolume, 0), (LostSite, 6)]));
}

#[test]
fn witness_cannot_leave_while_a_site_is_down() {
    run(async {
        let mut world = World::new(1, &[(1, 1), (1, 1), (1, 0)], &[]).await;
        world.inject((LostSite, 1)).await;
        sleep(DETECTION).await;
        let node = world.sim.node_id(2).await;
        let leave = json!({"id": "l", "kind": "leave", "node": node, "rebalance": false});
        assert_eq!(world.sim.submit_operation(0, leave).await.0, 409);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn corrupted_replicas_keep_the_writes_that_only_they_have() {
    run(async {
        let mut world =
            World::new(1, &[(3, 3)], &["repair.enabled=false", "handoff.hints_max_age=1s"]).await;
        world.sim.isolate(2);
        world.write(0, 100, "w=2").await;
        sleep(DETECTION).await;
        world.inject((Corruption, 0)).await;
        world.inject((Corruption, 1)).await;
        world.sim.heal();
        sleep(DETECTION * 2).await;
        let status = world.status(2).await.expect("a member");
        assert_eq!((status.safety.verdict, status.partitions.moving), (Verdict::Unavailable, 0));
        assert!(world.held_by(2).await.len() < 50, "the intact replica has caught up");
        world.expected = &world.held_by(0).await | &world.held_by(1).await;
        assert!(world.expected.len() > 50);
        let commands = follow_advice(&mut world).await;
        assert!(commands[0].ends_with("--accept-loss"), "{commands:?}");
        world.assert_readable(2, "quorum").await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn replacement_takes_its_data_once_and_from_nearby() {
    run(async {
        let mut world = World::new(1, WITH_WITNESS, &[]).await;
        world.write(0, 300, "w=all").await;
        world.inject((LostVolume, 3)).await;
        sleep(DETECTION).await;
        follow_advice(&mut world).await;
        let traffic = |host| world.sim.move_metrics(host).expect("a node");
        let (received, remote) =
            (traffic(3).received.0, (0..3).map(|host| traffic(host).sent.0).sum::<u64>());
        let data = 300 * VALUE_BYTES as u64;
        println!("{data} bytes of values: {received} received, {remote} from the other site");
        assert!((data..data * 5 / 4).contains(&received) && remote < data / 20);
        assert!(world.held_by(3).await.is_superset(&(0..300).collect()));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn replacement_fetches_the_writes_that_it_missed_while_being_fenced() {
    run(async {
        let mut world = World::new(1, WITH_WITNESS, &["repair.interval=1h"]).await;
        let lost = world.sim.node_id(3).await;
        world.inject((LostVolume, 3)).await;
        world.sim.start(3);
        sleep(DETECTION).await;
        let by = world.sim.node_id(3).await;
        let replace = json!({"id": "r", "kind": "replace", "node": by, "replaces": lost});
        world.sim.submit_operation(0, replace).await;
        while world.sim.operation_status(0, "r").await["state"] == "running" {
            world.write(0, 4, "w=local_quorum").await;
            sleep(Duration::from_millis(10)).await;
        }
        sleep(DETECTION).await;
        assert_eq!(world.held_by(3).await, world.expected);
    });
}
