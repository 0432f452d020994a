//! An acknowledged `SET` replaces every earlier one, though its coordinator has a slow clock and has not seen the earlier.

use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::moves::Place;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Conditions, Sim, run};
use tokio::time::{sleep, timeout};

use crate::redis::said;

const PATIENCE: Duration = Duration::from_secs(60);
/// Frames of this size are lost on narrowed links. Only the earlier value makes them so large.
const LARGE: usize = 20_000;

fn ok() -> Reply {
    Reply::Word("OK".to_owned())
}

/// Three nodes with one partition. Hosts 1 and 2 hold the earlier value; host 0, whose clock is slow, never gets it.
async fn with_earlier_value(seed: u64, sloppy: bool) -> (Sim, RedisClient) {
    let mut sim = Sim::new(seed, 3, &[]);
    sim.redis = true;
    sim.form_some(3, Some(0)).await;
    sleep(Duration::from_secs(3)).await;
    let mut declare = Ask::new(Method::PUT, "/v1/buckets/redis-0");
    declare.body = format!(r#"{{"sloppy":{sloppy}}}"#).into();
    assert_eq!(sim.client(PATIENCE).ask("n0:8098", declare).await.expect("an answer").status, 200);
    sleep(Duration::from_secs(3)).await;
    for host in [1, 2] {
        sim.clock_wrong_by(host, 600_000);
        sim.weather.narrow(host, 0, LARGE);
    }
    let client = sim.redis_client(PATIENCE);
    assert_eq!(said(&client, 1, &format!("SET key {}", "e".repeat(LARGE))).await, ok());
    (sim, client)
}

#[test]
fn even_if_a_concurrent_set_covers_it_on_the_way() {
    for seed in 0..20 {
        run(async {
            let (mut sim, client) = with_earlier_value(seed, false).await;
            sim.weather.set(Conditions { delay_ms: 50, ..Conditions::default() });
            let other = sim.redis_client(PATIENCE);
            tokio::task::spawn_local(async move {
                sleep(Duration::from_millis(5)).await;
                other.ask("n0:6379", &[vec!["SET".into(), "key".into(), "rival".into()]]).await
            });
            assert_eq!(said(&client, 0, "SET key later").await, ok());
            // The rival gets no second round, in which it would cover the earlier value.
            sim.crash(0, Crash::DropAll).await;
            assert_eq!(said(&client, 1, "STRLEN key").await, Reply::Number(5), "seed {seed}");
        });
    }
}

/// As [`with_earlier_value`], and host 2 is being rebuilt: it stores writes, and does not have the earlier value yet.
async fn with_empty_replica(sloppy: bool) -> (Sim, RedisClient) {
    let (mut sim, client) = with_earlier_value(7, sloppy).await;
    sim.crash(2, Crash::DropAll).await;
    sim.empty_store(2);
    sim.weather.narrow(1, 2, LARGE);
    sim.start(2);
    let merges = |host| {
        sim.document(host).is_some_and(|it| {
            it.table[0].places().iter().any(|(_, place)| matches!(place, Place::Merging { .. }))
        })
    };
    let rebuilding = async {
        while !(0..3).all(merges) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, rebuilding).await.expect("the rebuild begins");
    sleep(Duration::from_secs(2)).await;
    (sim, client)
}

#[test]
fn even_if_an_empty_replica_answers_first() {
    for sloppy in [false, true] {
        run(async {
            let (sim, client) = with_empty_replica(sloppy).await;
            sim.disk_takes(1, 100);
            assert_eq!(said(&client, 0, "SET key later").await, ok());
            sim.weather.heal();
            assert_eq!(said(&client, 1, "STRLEN key").await, Reply::Number(5), "sloppy: {sloppy}");
        });
    }
}

#[test]
fn without_a_replica_that_knows_the_earlier_value_only_a_sloppy_set_succeeds() {
    for (sloppy, crashes) in [(false, true), (false, false), (true, true), (true, false)] {
        run(async {
            let (mut sim, client) = with_empty_replica(sloppy).await;
            if crashes {
                sim.crash(1, Crash::DropAll).await
            } else {
                sim.pause(1, true)
            }
            sleep(Duration::from_secs(8)).await;
            match said(&client, 0, "SET key later").await {
                Reply::Error(why) => assert!(!sloppy && why.starts_with("UNKNOWN"), "{why}"),
                reply => assert!(sloppy && reply == ok(), "{reply:?}"),
            }
        });
    }
}
