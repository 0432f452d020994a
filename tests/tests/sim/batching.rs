//! In every cluster topology, requests for many keys are batched into few peer frames, and reads
//! are hedged.

use std::time::Duration;

use bytes::Bytes;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Sim, run};
use tokio::time::sleep;

use crate::sim::database::let_merge;
use crate::sim::redis::send_command;

const KEYS: usize = 600;
const CALLS: &str = "kvasir_peer_calls_total";

async fn form_cluster(mut sim: Sim) -> (Sim, RedisClient) {
    sim.redis = true;
    sim.form(3).await;
    let client = sim.redis_client(Duration::from_secs(30));
    send_command(&client, 0, "SET first 1").await;
    sleep(Duration::from_secs(3)).await;
    (sim, client)
}

async fn sum_metric(sim: &Sim, hosts: usize, metric: &str) -> f64 {
    let mut sum = 0.0;
    for host in 0..hosts {
        sum += sim.metric(host, metric).await;
    }
    sum
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|key| format!("key-{key}"))
}

/// Writes and reads [`KEYS`] keys, and asserts that the first `up` hosts made few peer calls.
async fn assert_batched(sim: &Sim, client: &RedisClient, up: usize) {
    let before = sum_metric(sim, up, CALLS).await;
    let pairs: Vec<String> = keys(KEYS).map(|key| format!("{key} {key}")).collect();
    assert_eq!(
        send_command(client, 0, &format!("MSET {}", pairs.join(" "))).await,
        Reply::Simple("OK".into())
    );
    let values =
        send_command(client, 1, &format!("MGET {}", Vec::from_iter(keys(KEYS)).join(" "))).await;
    assert_eq!(values, Reply::Array(keys(KEYS).map(|key| Reply::Bytes(key.into())).collect()));
    let calls = sum_metric(sim, up, CALLS).await - before;
    assert!(calls < KEYS as f64 / 10.0, "{calls} calls");
    assert_eq!(
        sim.metric(1, "kvasir_coordinator_forwards_total").await,
        0.0,
        "reads are not forwarded"
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn keys_share_frames_with_up_to_two_nodes_down() {
    for up in [6, 5, 4] {
        run(async {
            let (mut sim, client) = form_cluster(Sim::new(531, 6, &[])).await;
            if up == 4 {
                // Some keys are left with one owner, and need fallback replicas.
                let_merge(&sim, 0).await;
            }
            for host in up..6 {
                sim.crash(host, Crash::DropAll).await;
            }
            sleep(Duration::from_secs(30)).await;
            assert_batched(&sim, &client, up).await;
        });
    }
}

#[test]
fn keys_share_frames_between_data_centers() {
    run(async {
        let mut sim = Sim::new(532, 6, &[]);
        (3..6).for_each(|host| sim.set_datacenter(host, "far"));
        let (sim, client) = form_cluster(sim).await;
        assert_batched(&sim, &client, 6).await;
    });
}

#[test]
fn batched_read_handles_read_repair_and_disk_reads() {
    run(async {
        let settings = [
            "repair.enabled=false",
            "handoff.hints_max_bytes=0",
            "storage.memtable_bytes=64KiB",
            "storage.cache_bytes=0",
        ];
        let (mut sim, client) = form_cluster(Sim::new(536, 3, &settings)).await;
        let mset = |step, value| {
            keys(KEYS)
                .step_by(step)
                .fold("MSET".to_string(), |all, key| format!("{all} {key} {value}"))
        };
        send_command(&client, 0, &mset(1, "old")).await;
        sleep(Duration::from_secs(3)).await;
        sim.crash(2, Crash::DropAll).await;
        assert_eq!(send_command(&client, 0, &mset(3, "new")).await, Reply::Simple("OK".into()));
        sim.start(2);
        sim.wait_until_ready(2).await;
        let values =
            send_command(&client, 2, &format!("MGET {}", Vec::from_iter(keys(KEYS)).join(" ")))
                .await;
        let expected =
            (0..KEYS).map(|key| Reply::Bytes(if key % 3 == 0 { "new" } else { "old" }.into()));
        assert_eq!(values, Reply::Array(expected.collect()));
        assert!(sim.metric(2, "kvasir_storage_pool_reads_total").await > 0.0);
        assert_eq!(sim.metric(2, "kvasir_coordinator_read_repairs_total").await, (KEYS / 3) as f64);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hints_are_delivered_in_batches() {
    run(async {
        let (mut sim, client) = form_cluster(Sim::new(533, 3, &[])).await;
        sim.crash(2, Crash::DropAll).await;
        let pairs: Vec<String> = keys(10 * KEYS).map(|key| format!("{key} v")).collect();
        send_command(&client, 0, &format!("MSET {}", pairs.join(" "))).await;
        sleep(Duration::from_secs(30)).await;
        let before = sim.metric(0, CALLS).await;
        sim.start(2);
        sleep(Duration::from_secs(30)).await;
        let delivered = sim.metric(0, "kvasir_handoff_hints_returned_total").await;
        let calls = sim.metric(0, CALLS).await - before;
        assert!(
            delivered == pairs.len() as f64 && calls < delivered / 3.0,
            "{delivered} hints in {calls} calls"
        );
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn large_values_are_read_through_non_owner() {
    run(async {
        let (_sim, client) = form_cluster(Sim::new(534, 6, &["peer.replies_max_bytes=3MiB"])).await;
        let value = Bytes::from(vec![7; 400_000]);
        for key in keys(80) {
            client
                .send("n0:6379", &[vec!["SET".into(), key.into(), value.clone()]])
                .await
                .expect("a reply");
        }
        let values =
            send_command(&client, 1, &format!("MGET {}", Vec::from_iter(keys(80)).join(" "))).await;
        assert!(values == Reply::Array(vec![Reply::Bytes(value); 80]));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn redis_reads_keep_hedging_after_the_initial_budget() {
    run(async {
        let (sim, client) = form_cluster(Sim::new(535, 3, &[])).await;
        for round in 0..100 {
            // Long enough for the previous slow replica to be tried again.
            sleep(Duration::from_secs(11)).await;
            for _ in 0..20 {
                send_command(&client, 0, "GET first").await;
            }
            sim.pause(1 + round % 2, true);
            assert_eq!(send_command(&client, 0, "GET first").await, Reply::Bytes("1".into()));
            sim.pause(1 + round % 2, false);
        }
        let hedged = sim.metric(0, "kvasir_coordinator_reads_hedged_total").await;
        let withheld = sim.metric(0, "kvasir_coordinator_read_hedges_withheld_total").await;
        assert!(hedged > 40.0 && withheld == 0.0, "{hedged} hedged, {withheld} withheld");
    });
}
