//! A limit of rates as programs write it for Redis: INCR, and EXPIRE by whoever is told 1. Two sides of a partition
//! count with clocks that are seconds apart: every key comes to an end, and whatever was counted counts until then.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

const HOSTS: usize = 6;
/// Whose requests are counted.
const CALLERS: usize = 5;
/// By how much the clocks of the hosts are wrong.
const WRONG_MS: [i64; HOSTS] = [0, 3_000, -2_000, 1_000, -3_000, 2_000];
/// How long a key is to live.
const LIFE_S: u64 = 60;
/// Longest that a life may last by clocks that are so wrong.
const LIFE_MAX_MS: i64 = 66_000;

/// What is known of the increments of one caller.
#[derive(Clone, Copy, Default)]
struct Counted {
    surely: i64,
    perhaps: i64,
}

async fn ask(client: &RedisClient, host: usize, words: &str) -> Option<Reply> {
    let words = words.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    client.ask(&format!("n{host}:6379"), &[words]).await.ok().map(|mut replies| replies.remove(0))
}

/// Counts one request. Whoever may be the first sets the end, until that is answered.
async fn count(client: &RedisClient, host: usize, caller: usize, to: &mut [Counted]) {
    let end = match ask(client, host, &format!("INCR caller:{caller}")).await {
        Some(Reply::Number(number)) => {
            to[caller].surely += 1;
            if number > 1 {
                return;
            }
            format!("EXPIRE caller:{caller} {LIFE_S}")
        }
        Some(Reply::Error(why)) if why.starts_with("TRYAGAIN") => return,
        None | Some(Reply::Error(_)) => {
            to[caller].perhaps += 1;
            format!("EXPIRE caller:{caller} {LIFE_S} NX")
        }
        Some(other) => panic!("{other:?}"),
    };
    while !matches!(ask(client, host, &end).await, Some(Reply::Number(_))) {
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn a_rate_limit_holds_through_a_partition_and_wrong_clocks() {
    run(async {
        let mut sim = Sim::new(6380, HOSTS, &[]);
        sim.redis = true;
        sim.form(3).await;
        for (host, ms) in WRONG_MS.into_iter().enumerate() {
            sim.clock_wrong_by(host, ms);
        }
        let client = Rc::new(sim.redis_client(Duration::from_secs(3)));
        let until = Instant::now() + Duration::from_secs(25);
        let counts = |host: usize| {
            let client = client.clone();
            tokio::task::spawn_local(async move {
                let mut counted = [Counted::default(); CALLERS];
                for turn in host.. {
                    if Instant::now() >= until {
                        break;
                    }
                    count(&client, host, turn % CALLERS, &mut counted).await;
                    sleep(Duration::from_millis(100)).await;
                }
                counted
            })
        };
        let tasks: Vec<_> = (0..HOSTS).map(counts).collect();
        sleep(Duration::from_secs(4)).await;
        let apart = |(one, other): &(usize, usize)| (*one < 3) != (*other < 3);
        let links = (0..HOSTS).flat_map(|one| (0..HOSTS).map(move |other| (one, other)));
        sim.cut_only(links.filter(apart).collect::<BTreeSet<_>>());
        sleep(Duration::from_secs(14)).await;
        sim.heal();
        let mut counted = Vec::new();
        for task in tasks {
            counted.push(task.await.expect("a client ends"));
        }
        // What stand-ins held for others is handed back.
        sleep(Duration::from_secs(15)).await;
        for caller in 0..CALLERS {
            let surely: i64 = counted.iter().map(|of| of[caller].surely).sum();
            let perhaps: i64 = counted.iter().map(|of| of[caller].perhaps).sum();
            println!("caller {caller}: {surely} counted, {perhaps} perhaps");
            assert!(surely > 100, "caller {caller} was counted {surely} times only");
            for host in 0..HOSTS {
                let shown = ask(&client, host, &format!("INCRBY caller:{caller} 0")).await;
                let Some(Reply::Number(shown)) = shown else { panic!("{shown:?}") };
                assert!((surely..=surely + perhaps).contains(&shown), "{shown} of {surely}");
                let left = ask(&client, host, &format!("PTTL caller:{caller}")).await;
                let Some(Reply::Number(left)) = left else { panic!("{left:?}") };
                assert!((1..=LIFE_MAX_MS).contains(&left), "caller {caller} has {left} ms left");
            }
        }
        sleep(Duration::from_secs(LIFE_S)).await;
        for caller in 0..CALLERS {
            for host in 0..HOSTS {
                let gone = ask(&client, host, &format!("GET caller:{caller}")).await;
                assert_eq!(gone, Some(Reply::Nothing), "caller {caller} at host {host}");
            }
            let again = ask(&client, caller, &format!("INCR caller:{caller}")).await;
            assert_eq!(again, Some(Reply::Number(1)), "the next minute begins anew");
        }
    });
}
