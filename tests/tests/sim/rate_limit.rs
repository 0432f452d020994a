//! The usual Redis rate limiter: `INCR`, then `EXPIRE` if the reply is 1. Clients run it on both
//! sides of a network partition, with clocks that are seconds apart. Every key must expire, and
//! keep all of its increments until then.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

const HOSTS: usize = 6;
/// The number of callers whose requests are counted.
const CALLERS: usize = 5;
/// Each host's clock offset.
const SKEW_MS: [i64; HOSTS] = [0, 3_000, -2_000, 1_000, -3_000, 2_000];
const TTL_S: u64 = 60;
/// The longest remaining TTL. The two middle clocks differ by a second.
const TTL_MAX_MS: i64 = 61_000;

/// The increments of one caller, by outcome.
#[derive(Clone, Copy, Default)]
struct IncrementCounts {
    acknowledged: i64,
    unknown: i64,
}

async fn send(client: &RedisClient, host: usize, words: &str) -> Option<Reply> {
    let words = words.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    client.send(&format!("n{host}:6379"), &[words]).await.ok().map(|mut replies| replies.remove(0))
}

/// Counts one request. If the increment may have been the first, retries `EXPIRE` until it
/// succeeds.
async fn count_request(
    client: &RedisClient,
    host: usize,
    caller: usize,
    counts: &mut [IncrementCounts],
) {
    let expire = match send(client, host, &format!("INCR caller:{caller}")).await {
        Some(Reply::Number(number)) => {
            counts[caller].acknowledged += 1;
            if number > 1 {
                return;
            }
            format!("EXPIRE caller:{caller} {TTL_S}")
        }
        Some(Reply::Error(error)) if error.starts_with("TRYAGAIN") => return,
        None | Some(Reply::Error(_)) => {
            counts[caller].unknown += 1;
            format!("EXPIRE caller:{caller} {TTL_S} NX")
        }
        Some(other) => panic!("{other:?}"),
    };
    while !matches!(send(client, host, &expire).await, Some(Reply::Number(_))) {
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn rate_limiter_survives_partition_and_clock_skew() {
    run(async {
        let mut sim = Sim::new(6380, HOSTS, &[]);
        sim.redis = true;
        sim.form(3).await;
        for (host, ms) in SKEW_MS.into_iter().enumerate() {
            sim.set_clock_skew(host, ms);
        }
        let client = Rc::new(sim.redis_client(Duration::from_secs(3)));
        let deadline = Instant::now() + Duration::from_secs(25);
        let spawn_client = |host: usize| {
            let client = client.clone();
            tokio::task::spawn_local(async move {
                let mut counted = [IncrementCounts::default(); CALLERS];
                for turn in host.. {
                    if Instant::now() >= deadline {
                        break;
                    }
                    count_request(&client, host, turn % CALLERS, &mut counted).await;
                    sleep(Duration::from_millis(100)).await;
                }
                counted
            })
        };
        let tasks: Vec<_> = (0..HOSTS).map(spawn_client).collect();
        sleep(Duration::from_secs(4)).await;
        let crosses_partition = |(one, other): &(usize, usize)| (*one < 3) != (*other < 3);
        let links = (0..HOSTS).flat_map(|one| (0..HOSTS).map(move |other| (one, other)));
        sim.cut_only(links.filter(crosses_partition).collect::<BTreeSet<_>>());
        sleep(Duration::from_secs(14)).await;
        sim.heal();
        let mut counted = Vec::new();
        for task in tasks {
            counted.push(task.await.expect("a client ends"));
        }
        // Let hinted handoff deliver the fallback replicas.
        sleep(Duration::from_secs(15)).await;
        for caller in 0..CALLERS {
            let acknowledged: i64 =
                counted.iter().map(|per_caller| per_caller[caller].acknowledged).sum();
            let unknown: i64 = counted.iter().map(|per_caller| per_caller[caller].unknown).sum();
            println!("caller {caller}: {acknowledged} counted, {unknown} perhaps");
            assert!(acknowledged > 100, "caller {caller} was counted {acknowledged} times only");
            for host in 0..HOSTS {
                let value = send(&client, host, &format!("INCRBY caller:{caller} 0")).await;
                let Some(Reply::Number(value)) = value else { panic!("{value:?}") };
                assert!(
                    (acknowledged..=acknowledged + unknown).contains(&value),
                    "{value} of {acknowledged}"
                );
                let ttl_ms = send(&client, host, &format!("PTTL caller:{caller}")).await;
                let Some(Reply::Number(ttl_ms)) = ttl_ms else { panic!("{ttl_ms:?}") };
                assert!((1..=TTL_MAX_MS).contains(&ttl_ms), "caller {caller} has {ttl_ms} ms left");
            }
        }
        sleep(Duration::from_secs(TTL_S)).await;
        for caller in 0..CALLERS {
            for host in 0..HOSTS {
                let gone = send(&client, host, &format!("GET caller:{caller}")).await;
                assert_eq!(gone, Some(Reply::Null), "caller {caller} at host {host}");
            }
            let again = send(&client, caller, &format!("INCR caller:{caller}")).await;
            assert_eq!(again, Some(Reply::Number(1)), "the next window starts at 1");
        }
    });
}
