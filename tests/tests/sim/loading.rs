//! A node that serves no data looks to Redis clients like a Redis that is loading.

use std::time::Duration;

use bytes::Bytes;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Sim, run};
use tokio::time::sleep;

use crate::sim::redis::send_command;

const SECOND: Duration = Duration::from_secs(1);

fn is_loading(info: &Reply) -> bool {
    let Reply::Bytes(text) = info else { panic!("{info:?}") };
    String::from_utf8_lossy(text).contains("loading:1\r\n")
}

#[test]
fn node_without_a_cluster_refuses_only_ping_and_commands_on_data() {
    run(async {
        let mut sim = Sim::new(1, 1, &[]);
        sim.redis = true;
        sim.start(0);
        sleep(SECOND).await;
        let client = sim.redis_client(10 * SECOND);
        assert!(is_loading(&send_command(&client, 0, "INFO").await));
        for command in ["SELECT 1", "CLIENT SETNAME app", "HELLO 2", "CONFIG GET save", "ECHO a"] {
            let reply = send_command(&client, 0, command).await;
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
        }
        let on_keys = ["GET k", "SET k v", "BLPOP k 0", "EVAL return 0", "RENAME k l", "WATCH k"];
        for command in on_keys.iter().chain(&["PING", "SCAN 0", "FLUSHALL", "SUBSCRIBE a"]) {
            let reply = send_command(&client, 0, command).await;
            let is_refused = matches!(&reply, Reply::Error(text) if text.starts_with("LOADING "));
            assert!(is_refused, "{command}: {reply:?}");
        }
    });
}

/// Returns a cluster whose host 2 has just restarted, and takes a moment to reach the others.
async fn restarting_cluster() -> Sim {
    let mut sim = Sim::new(2, 3, &[]);
    sim.redis = true;
    sim.form(3).await;
    let reply = send_command(&sim.redis_client(10 * SECOND), 0, "SET k v").await;
    assert_eq!(reply, Reply::Simple("OK".into()));
    sim.crash(2, Crash::Process).await;
    (0..2).for_each(|host| sim.network_faults.set_lag(host, 2, SECOND / 10));
    sim.start(2);
    let info = [vec![Bytes::from("INFO")]];
    loop {
        match sim.redis_client(SECOND).send("n2:6379", &info).await {
            Ok(replies) => break assert!(is_loading(&replies[0])),
            Err(_) => sleep(SECOND / 1_000).await,
        }
    }
    sim
}

#[test]
fn restarted_node_serves_as_soon_as_it_says_that_it_is_loaded() {
    run(async {
        let sim = restarting_cluster().await;
        let client = sim.redis_client(10 * SECOND);
        while is_loading(&send_command(&client, 2, "INFO persistence").await) {
            sleep(SECOND / 1_000).await;
        }
        assert_eq!(send_command(&client, 2, "GET k").await, Reply::Bytes("v".into()));
        assert_eq!(send_command(&client, 2, "PING").await, Reply::Simple("PONG".into()));
    });
}

#[test]
fn subscription_waits_for_a_starting_node() {
    run(async {
        let sim = restarting_cluster().await;
        let reply = send_command(&sim.redis_client(10 * SECOND), 2, "SUBSCRIBE a").await;
        assert!(matches!(reply, Reply::Array(_)), "{reply:?}");
    });
}

#[test]
fn transaction_does_not_run_after_a_starting_node_has_refused_its_watch() {
    run(async {
        let sim = restarting_cluster().await;
        let client = sim.redis_client(10 * SECOND);
        assert!(matches!(send_command(&client, 2, "WATCH k").await, Reply::Error(_)));
        sim.wait_until_ready(2).await;
        for command in ["MULTI", "SET k unguarded", "EXEC"] {
            send_command(&client, 2, command).await;
        }
        assert_eq!(send_command(&client, 2, "GET k").await, Reply::Bytes("v".into()));
    });
}
