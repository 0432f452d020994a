//! `kvasir ring recover`: what it keeps, what it refuses, and what the lost members can do later.

use std::ops::Range;
use std::time::Duration;

use hyper::Method;
use kvasir_core::id::NodeId;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{run, seeds};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::administrator::follow_advice;
use super::world::{Fault, World};
use super::{DETECTION, TWO_SITES};

/// Only the recovery itself can spread a write that a survivor has missed.
const NO_REPAIR: &[&str] = &["repair.enabled=false", "handoff.hints_max_age=1s"];

impl World {
    pub async fn ids(&self, hosts: Range<usize>) -> Vec<NodeId> {
        futures_util::future::join_all(hosts.map(|host| self.sim.node_id(host))).await
    }

    /// Cuts the links between the hosts below `first` and the others.
    pub fn split_at(&self, first: usize) {
        let links = (0..first).flat_map(|near| {
            (first..self.sites.len()).flat_map(move |far| [(near, far), (far, near)])
        });
        self.sim.cut_only(links.collect());
    }

    async fn assert_fenced(&mut self, host: usize) {
        let ready =
            self.sim.admin(host, Method::GET, "/readyz", None).await.expect("a response").text();
        assert!(ready.contains("recovered without this node"), "{ready}");
        self.write(host, 1, "w=one").await;
        assert!(!self.expected.contains(&(self.keys - 1)));
    }

    async fn advance_epochs(&self, host: usize) {
        for number in 0..3 {
            self.sim
                .run_operation(
                    host,
                    json!({"id": format!("repair-{host}-{number}"), "kind": "repair"}),
                )
                .await;
        }
    }
}

#[test]
fn half_of_two_sites_keeps_every_quorum_write_and_fences_the_other() {
    run(async {
        let mut world = World::new(1, TWO_SITES, NO_REPAIR).await;
        let request = json!({"lost": world.ids(3..6).await});
        assert_eq!(world.recover(0, request.clone()).await.1["rule"], "node_responds");
        // These writes reach a single survivor.
        world.split_at(2);
        sleep(DETECTION).await;
        world.write(3, 60, "sloppy=false").await;
        assert_eq!(world.expected.len(), 60);
        for host in 3..6 {
            world.inject((Fault::Crash, host)).await;
        }
        assert_eq!(world.recover(0, request.clone()).await.1["code"], "nodes_not_ready");
        sleep(DETECTION).await;
        world.sim.heal();
        sleep(DETECTION).await;
        assert!(world.held_by(0).await.is_empty());

        let (started, (code, plan)) = (Instant::now(), world.recover(0, request.clone()).await);
        assert_eq!((code, &plan["replication"]), (200, &json!({"dc0": 3})), "{plan}");
        let unread = world.expected.split_off(&20);
        world.assert_readable(0, "quorum").await;
        assert!(started.elapsed() < Duration::from_secs(3));
        world.expected.extend(unread);
        assert_eq!(follow_advice(&mut world).await, [""; 0]);
        assert_eq!(world.held_by(1).await, world.expected);

        let recovered = world.sim.wait_for_same_document(&[0, 1, 2]).await;
        (3..6).for_each(|host| world.sim.start(host));
        let before = world.expected.clone();
        for turn in 0..120 {
            world.write(3 + turn % 3, 1, "w=local_one").await;
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(world.expected, before, "the lost site took writes while it started");
        world.assert_fenced(4).await;
        assert_eq!(world.recover(1, request).await.1["needed"], false);
        assert_eq!(world.sim.document(0), Some(recovered));
    });
}

#[test]
fn majority_that_went_on_cannot_undo_a_recovery() {
    run(async {
        let mut world = World::new(1, &[(3, 3)], &[]).await;
        world.write(0, 20, "w=all").await;
        let lost = world.ids(1..3).await;
        world.split_at(1);
        sleep(DETECTION).await;
        assert_eq!(world.recover(0, json!({"lost": lost})).await.1["rule"], "loses_writes");
        assert_eq!(world.recover(0, json!({"lost": lost, "acceptLoss": true})).await.0, 200);
        world.advance_epochs(1).await;
        // Only one of them reaches the survivor, and tells the other.
        world.sim.cut_only([(0, 2), (2, 0)].into());
        sleep(DETECTION * 3).await;
        world.assert_fenced(2).await;
        let (code, refusal) = world
            .sim
            .submit_operation(0, json!({"id": "j", "kind": "join", "node": lost[0]}))
            .await;
        assert!(code == 422 && refusal.to_string().contains("empty data directory"), "{refusal}");

        world.split_at(1);
        world.inject((Fault::Crash, 1)).await;
        world.sim.start(1);
        sleep(DETECTION).await;
        world.assert_fenced(1).await;
        world.assert_readable(0, "all").await;
    });
}

#[test]
fn sides_that_both_recover_ignore_each_other() {
    run(async {
        let mut world = World::new(1, &[(2, 2), (2, 2)], &[]).await;
        let (near, far) = (world.ids(0..2).await, world.ids(2..4).await);
        world.split_at(2);
        sleep(DETECTION).await;
        assert_eq!(world.recover(0, json!({"lost": far})).await.0, 200);
        assert_eq!(world.recover(2, json!({"lost": near})).await.0, 200);
        world.inject((Fault::Crash, 3)).await;
        assert_eq!(world.recover(2, json!({"lost": [far[1]], "acceptLoss": true})).await.0, 200);
        world.sim.heal();
        sleep(DETECTION * 3).await;
        world.advance_epochs(0).await;
        let document = world.sim.wait_for_same_document(&[0, 1]).await;
        assert!(near.iter().all(|node| document.members.contains_key(node)));
        let advice = world.status(0).await.expect("a member").next.expect("advice").text;
        assert!(advice.contains("may still take writes"), "{advice}");
    });
}

#[test]
fn replace_that_loses_its_new_volume_is_ended() {
    run(async {
        let mut world = World::new(1, &[(3, 3)], &[]).await;
        world.write(0, 40, "").await;
        let lost = world.sim.node_id(2).await;
        world.inject((Fault::LostVolume, 2)).await;
        world.sim.start(2);
        sleep(DETECTION).await;
        let replace = json!({"id": "r", "kind": "replace", "node": world.sim.node_id(2).await, "replaces": lost});
        world.sim.submit_operation(0, replace).await;
        sleep(Duration::from_millis(500)).await;
        world.inject((Fault::LostVolume, 2)).await;
        sleep(DETECTION).await;
        let commands = follow_advice(&mut world).await.concat();
        assert!(
            commands.contains("ring recover") && !commands.contains("--accept-loss"),
            "{commands}"
        );
        world.assert_readable(0, "all").await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn snapshots_of_all_volumes_come_back_with_one_command() {
    for seed in seeds(1..2) {
        run(async {
            let mut world = World::new(seed, &[(4, 3)], &["reclaim.generation=2s"]).await;
            world.write(0, 60, "").await;
            // The snapshots differ in their generations, and in how far a join has got.
            world.inject((Fault::Move, 0)).await;
            let mut snapshots = Vec::new();
            for host in (0..5).map(|turn| (turn + seed as usize) % 5) {
                snapshots.push((host, world.sim.disk(host).image(Crash::KeepAll, 0)));
                sleep(Duration::from_secs(5)).await;
            }
            for (host, snapshot) in snapshots {
                world.sim.crash(host, Crash::DropAll).await;
                world.sim.replace_disk(host, snapshot);
            }
            (0..5).for_each(|host| world.sim.start(host));
            sleep(DETECTION).await;
            assert_eq!(world.recover(0, json!({})).await.1["rule"], "rolled_back");
            assert_eq!(follow_advice(&mut world).await, ["kvasir ring recover --trust-volumes"]);
            for host in 0..5 {
                world.inject((Fault::Crash, host)).await;
                world.sim.start(host);
            }
            sleep(DETECTION).await;
            world.assert_readable(0, "all").await;
        });
    }
}

#[test]
fn snapshots_from_before_a_move_keep_what_its_target_lacks() {
    run(async {
        let mut world = World::new(1, &[(3, 1)], &[]).await;
        world.write(0, 60, "").await;
        let snapshots = [0, 1].map(|host| (host, world.sim.disk(host).image(Crash::KeepAll, 0)));
        let drain = json!({"id": "d", "kind": "drain", "node": world.sim.node_id(0).await});
        world.sim.run_operation(0, drain).await;
        sleep(DETECTION).await;
        for (host, snapshot) in snapshots {
            world.sim.crash(host, Crash::DropAll).await;
            world.sim.replace_disk(host, snapshot);
        }
        (0..2).for_each(|host| world.sim.start(host));
        sleep(DETECTION).await;
        world.inject((Fault::Crash, 0)).await;
        world.sim.start(0);
        sleep(DETECTION).await;
        assert_eq!(world.recover(2, json!({"trustVolumes": true})).await.0, 200);
        follow_advice(&mut world).await;
        world.assert_readable(2, "all").await;
    });
}

#[test]
fn weak_reads_are_right_while_a_data_center_is_refilled() {
    run(async {
        let mut world = World::new(1, &[(4, 1), (1, 1)], NO_REPAIR).await;
        world.write(0, 40, "w=all").await;
        let request = json!({"lost": world.ids(1..4).await, "acceptLoss": true});
        for host in 1..4 {
            world.inject((Fault::Crash, host)).await;
        }
        world.sim.network_faults.set_lag(4, 0, Duration::from_millis(100));
        sleep(DETECTION).await;
        assert_eq!(world.recover(0, request).await.0, 200);
        world.assert_readable(0, "local_one").await;
    });
}

/// The proposer or another survivor crashes at each stage of a recovery.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn interrupted_recovery_is_finished_by_repeating_it() {
    for (victim, delay_ms) in (0..24).map(|case| (case % 2, case as u64 / 2 * 40)) {
        run(async {
            let mut world = World::new(delay_ms, &[(2, 2), (2, 2)], &[]).await;
            world.write(0, 20, "").await;
            let body = json!({"lost": world.ids(2..4).await}).to_string().into();
            world.inject((Fault::LostSite, 2)).await;
            sleep(DETECTION).await;
            for (from, to) in [(0, 1), (1, 0)] {
                world.sim.network_faults.set_lag(from, to, Duration::from_millis(50));
            }
            let (client, headers) = (
                world.sim.client(DETECTION),
                vec![("content-type", "application/json".to_owned())],
            );
            let request = HttpRequest {
                body,
                headers,
                ..HttpRequest::new(Method::POST, "/v1/cluster/recover")
            };
            tokio::task::spawn_local(async move { client.send("n0:9098", request).await });
            sleep(Duration::from_millis(delay_ms)).await;
            world.inject((Fault::Crash, victim)).await;
            world.sim.start(victim);
            sleep(DETECTION).await;
            follow_advice(&mut world).await;
            world.assert_readable(1, "all").await;
        });
    }
}
