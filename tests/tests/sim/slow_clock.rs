//! An acknowledged `SET` replaces every earlier one, even if its coordinator has a slow clock and
//! has not seen the earlier value.

use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::moves::SlotStage;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use tokio::time::{sleep, timeout};

use crate::sim::cluster_time::OWN_CLOCKS;
use crate::sim::redis::send_command;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the earlier value, and the frame size limit that keeps it from reaching a host.
const LARGE: usize = 20_000;

fn ok() -> Reply {
    Reply::Simple("OK".to_owned())
}

/// Forms three nodes with one partition. Hosts 1 and 2 hold the earlier value. Host 0, whose clock
/// is behind theirs, never receives it.
async fn with_earlier_value(seed: u64, sloppy: bool) -> (Sim, RedisClient) {
    let mut sim = Sim::new(seed, 3, OWN_CLOCKS);
    sim.redis = true;
    sim.form_with_spares(3, Some(0)).await;
    sleep(Duration::from_secs(3)).await;
    let mut declare = HttpRequest::new(Method::PUT, "/v1/buckets/redis-0");
    declare.body = if sloppy { r#"{"w":"local_quorum"}"# } else { "{}" }.into();
    assert_eq!(sim.client(TIMEOUT).send("n0:8098", declare).await.expect("a response").status, 200);
    sleep(Duration::from_secs(3)).await;
    for host in [1, 2] {
        sim.set_clock_skew(host, 600_000);
        sim.network_faults.limit_frame_size(host, 0, LARGE);
    }
    let client = sim.redis_client(TIMEOUT);
    assert_eq!(send_command(&client, 1, &format!("SET key {}", "e".repeat(LARGE))).await, ok());
    (sim, client)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn later_set_wins_despite_concurrent_set() {
    for seed in 0..20 {
        run(async {
            let (mut sim, client) = with_earlier_value(seed, false).await;
            sim.network_faults
                .set(NetworkConditions { delay_ms: 50, ..NetworkConditions::default() });
            let other = sim.redis_client(TIMEOUT);
            tokio::task::spawn_local(async move {
                sleep(Duration::from_millis(5)).await;
                other.send("n0:6379", &[vec!["SET".into(), "key".into(), "rival".into()]]).await
            });
            assert_eq!(send_command(&client, 0, "SET key later").await, ok());
            // Crash before the concurrent `SET` is repeated with a higher timestamp, which would
            // supersede the earlier value and hide a failure.
            sim.crash(0, Crash::DropAll).await;
            assert_eq!(
                send_command(&client, 1, "STRLEN key").await,
                Reply::Number(5),
                "seed {seed}"
            );
        });
    }
}

/// Like [`with_earlier_value`], but host 2 is being rebuilt: it accepts writes, but lacks that
/// value.
async fn with_empty_replica(sloppy: bool) -> (Sim, RedisClient) {
    let (mut sim, client) = with_earlier_value(7, sloppy).await;
    sim.crash(2, Crash::DropAll).await;
    sim.empty_store(2);
    sim.network_faults.limit_frame_size(1, 2, LARGE);
    sim.start(2);
    let is_merging = |host| {
        sim.document(host).is_some_and(|document| {
            document.table[0]
                .slot_states()
                .iter()
                .any(|(_, state)| matches!(state, SlotStage::Merging { .. }))
        })
    };
    let rebuilding = async {
        while !(0..3).all(is_merging) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, rebuilding).await.expect("the rebuild begins");
    sleep(Duration::from_secs(2)).await;
    (sim, client)
}

#[test]
fn later_set_wins_when_empty_replica_replies_first() {
    for sloppy in [false, true] {
        run(async {
            let (sim, client) = with_empty_replica(sloppy).await;
            sim.set_disk_latency(1, 100);
            assert_eq!(send_command(&client, 0, "SET key later").await, ok());
            sim.network_faults.heal();
            assert_eq!(
                send_command(&client, 1, "STRLEN key").await,
                Reply::Number(5),
                "sloppy: {sloppy}"
            );
        });
    }
}

#[test]
fn strict_set_fails_without_a_complete_remote_replica() {
    for (sloppy, crashes) in [(false, true), (false, false), (true, true), (true, false)] {
        run(async {
            let (mut sim, client) = with_empty_replica(sloppy).await;
            if crashes {
                sim.crash(1, Crash::DropAll).await
            } else {
                sim.pause(1, true)
            }
            sleep(Duration::from_secs(8)).await;
            match send_command(&client, 0, "SET key later").await {
                Reply::Error(error) => assert!(!sloppy && error.starts_with("UNKNOWN"), "{error}"),
                reply => assert!(sloppy && reply == ok(), "{reply:?}"),
            }
        });
    }
}
