//! Pub/Sub between nodes: delivery, ordering, and the effects of failures.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use tokio::time::{Instant, sleep};

use crate::sim::database::Database;
use crate::sim::redis::send_command;

const SECOND: Duration = Duration::from_secs(1);

async fn cluster(seed: u64, hosts: usize) -> Sim {
    let mut sim = Sim::new(seed, hosts, &[]);
    sim.redis = true;
    sim.form(3).await;
    sleep(5 * SECOND).await;
    sim
}

pub struct Subscriber(RedisClient, usize);

impl Subscriber {
    pub async fn new(sim: &Sim, host: usize, command: &str) -> Self {
        let client = sim.redis_client(10 * SECOND);
        assert!(matches!(send_command(&client, host, command).await, Reply::Array(_)));
        Self(client, host)
    }

    /// Collects payloads until none arrives for ten seconds.
    pub async fn payloads(&self) -> Vec<String> {
        self.receive().await.0
    }

    /// Like [`Self::payloads`], and also returns whether the node closed the connection.
    async fn receive(&self) -> (Vec<String>, bool) {
        let (mut payloads, mut last) = (Vec::new(), Instant::now());
        while let Some(Reply::Array(words)) = self.0.next_push(&format!("n{}:6379", self.1)).await {
            last = Instant::now();
            let Some(Reply::Bytes(payload)) = words.last() else { panic!("{words:?}") };
            payloads.push(String::from_utf8_lossy(payload).into_owned());
        }
        (payloads, last.elapsed() < 10 * SECOND)
    }
}

#[test]
fn publish_targets_subscribed_nodes_and_counts_cluster_wide() {
    run(async {
        let mut sim = cluster(1, 6).await;
        sim.crash(5, Crash::KeepAll).await;
        let client = sim.redis_client(10 * SECOND);
        let forwarded = async || sim.metric(0, "kvasir_pubsub_forwarded_total").await;
        assert_eq!(send_command(&client, 0, "PUBLISH news.a 0").await, Reply::Number(0));
        let channel = Subscriber::new(&sim, 1, "SUBSCRIBE news.a").await;
        let pattern = Subscriber::new(&sim, 2, "PSUBSCRIBE news.*").await;
        let local = Subscriber::new(&sim, 0, "SUBSCRIBE news.a").await;
        let _other = Subscriber::new(&sim, 3, "SUBSCRIBE weather").await;
        assert_eq!(send_command(&client, 0, "PUBLISH news.a 1").await, Reply::Number(3));
        assert_eq!(send_command(&client, 0, "PUBLISH news.b 2").await, Reply::Number(1));
        assert_eq!(forwarded().await, 3.0);
        let name = |name: &'static str| Reply::Bytes(name.into());
        for (command, expected) in [
            ("PUBSUB CHANNELS", Reply::Array(vec![name("news.a"), name("weather")])),
            ("PUBSUB NUMSUB news.a", Reply::Array(vec![name("news.a"), Reply::Number(2)])),
            ("PUBSUB NUMPAT", Reply::Number(1)),
        ] {
            assert_eq!(send_command(&client, 4, command).await, expected);
        }
        let gone = Subscriber::new(&sim, 4, "SUBSCRIBE x").await;
        assert_eq!(send_command(&client, 0, "PUBLISH x 3").await, Reply::Number(1));
        drop(gone);
        sleep(SECOND / 10).await;
        assert_eq!(send_command(&client, 0, "PUBLISH x 4").await, Reply::Number(0));
        assert_eq!(forwarded().await, 4.0);
        assert_eq!([channel.payloads().await, local.payloads().await], [["1"], ["1"]]);
        assert_eq!(pattern.payloads().await, ["1", "2"]);
    });
}

#[test]
fn messages_arrive_once_subscription_is_confirmed() {
    run(async {
        let mut sim = cluster(2, 3).await;
        sim.network_faults.set(NetworkConditions {
            delay_ms: 20,
            duplicate_permille: 100,
            ..NetworkConditions::default()
        });
        let round = async |sim: &Sim, number: usize| {
            let _subscriber = Subscriber::new(sim, 1, &format!("SUBSCRIBE task{number}")).await;
            let (client, host) = (sim.redis_client(10 * SECOND), 2 * (number % 2));
            assert_eq!(
                send_command(&client, host, &format!("PUBLISH task{number} done")).await,
                Reply::Number(1),
                "{number}"
            );
        };
        for first in (0..200).step_by(10) {
            futures_util::future::join_all((first..first + 10).map(|number| round(&sim, number)))
                .await;
        }
        for host in [0, 1] {
            sim.crash(host, Crash::KeepAll).await;
            sim.start(host);
            sim.wait_until_ready(host).await;
            round(&sim, 1_000 + 2 * host).await;
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn network_faults_neither_duplicate_nor_reorder_messages() {
    for seed in 0..4 {
        run(async {
            let sim = cluster(seed, 3).await;
            let (loss_permille, duplicate_permille, late_permille) = (10, 200, 20);
            sim.network_faults.set(NetworkConditions {
                loss_permille,
                duplicate_permille,
                delay_ms: 20,
                late_permille,
                late_ms: 9_000,
            });
            let publish = async |publisher: usize| {
                let client = sim.redis_client(30 * SECOND);
                for first in (0..1_000).step_by(5) {
                    let command = |number| {
                        ["PUBLISH".into(), "a".into(), Bytes::from(format!("{publisher} {number}"))]
                    };
                    let pipeline =
                        Vec::from_iter((first..first + 5).map(|number| command(number).to_vec()));
                    client
                        .send(&format!("n{}:6379", publisher % 2), &pipeline)
                        .await
                        .expect("replies");
                    sleep(SECOND / 4).await;
                }
            };
            let is_done = Cell::new(false);
            let publishers = async {
                tokio::join!(publish(0), publish(1), publish(2));
                is_done.set(true);
            };
            let subscribers = async {
                let mut connections = Vec::new();
                while !is_done.get() {
                    connections
                        .push(Subscriber::new(&sim, 2, "SUBSCRIBE a").await.payloads().await);
                }
                connections
            };
            let ((), connections) = tokio::join!(publishers, subscribers);
            let mut last = BTreeMap::new();
            for (connection, payloads) in connections.iter().enumerate() {
                for (publisher, number) in payloads.iter().filter_map(|it| it.split_once(' ')) {
                    let number: u32 = number.parse().expect("a number");
                    let follows = |(on, before): (usize, u32)| {
                        number == before + 1 || (number > before && on != connection)
                    };
                    let before = last.insert(publisher, (connection, number));
                    assert!(before.is_none_or(follows), "seed {seed}: {number} after {before:?}");
                }
            }
            let count = connections.concat().len();
            assert!((1_500..=3_000).contains(&count), "seed {seed}: {count}");
        });
    }
}

#[test]
fn unreachable_node_delays_publishers_once_and_counts_losses() {
    run(async {
        let sim = cluster(3, 3).await;
        let near = Subscriber::new(&sim, 1, "SUBSCRIBE a").await;
        let _far = Subscriber::new(&sim, 2, "SUBSCRIBE a").await;
        let client = sim.redis_client(10 * SECOND);
        assert_eq!(send_command(&client, 0, "PUBLISH a first").await, Reply::Number(2));
        sim.isolate(2);
        let started = Instant::now();
        for _ in 0..100 {
            assert_eq!(send_command(&client, 0, "PUBLISH a next").await, Reply::Number(1));
        }
        assert!(started.elapsed() < 2 * SECOND, "{:?}", started.elapsed());
        assert_eq!(near.payloads().await.len(), 101);
        sleep(10 * SECOND).await;
        assert_eq!(sim.metric(0, "kvasir_pubsub_lost_total").await, 100.0);
        sim.heal();
        sleep(30 * SECOND).await;
        // The node closed its connections while it was cut off, and `near` could not hear it.
        let _far = Subscriber::new(&sim, 2, "SUBSCRIBE a").await;
        send_command(&client, 0, "PUBLISH a healed").await;
        sleep(SECOND).await;
        assert_eq!(
            send_command(&client, 0, "PUBLISH a last").await,
            Reply::Number(1),
            "only `far` is left"
        );
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pubsub_reaches_subscriber_on_restarted_node() {
    for seed in 0..4 {
        run(async {
            let mut sim = cluster(seed, 5).await;
            sim.crash(4, Crash::KeepAll).await;
            let publisher = sim.redis_client(10 * SECOND);
            for host in 0..4 {
                assert_eq!(
                    send_command(&publisher, host, "PUBLISH news early").await,
                    Reply::Number(0)
                );
            }
            // Wait until all nodes have marked host 4 down.
            sleep(20 * SECOND).await;
            sim.start(4);
            let client = sim.redis_client(10 * SECOND);
            let subscribe = [vec![Bytes::from("SUBSCRIBE"), Bytes::from("news")]];
            while !matches!(
                client.send("n4:6379", &subscribe).await.as_deref(),
                Ok([Reply::Array(_)])
            ) {
                sleep(Duration::from_millis(1)).await;
            }
            for host in 0..4 {
                let count = send_command(&publisher, host, &format!("PUBLISH news {host}")).await;
                assert_eq!(count, Reply::Number(1), "seed {seed}, host {host}");
            }
            assert_eq!(Subscriber(client, 4).payloads().await, ["0", "1", "2", "3"], "seed {seed}");
        });
    }
}

#[test]
fn pubsub_matches_among_many_long_remote_patterns() {
    run(async {
        let (sim, long) = (cluster(5, 3).await, "a".repeat(4_000));
        let patterns = Vec::from_iter((0..200).map(|number| format!("*{long}{number:03}*")));
        let command = format!("PSUBSCRIBE {}", patterns.join(" "));
        let _subscriber = Subscriber::new(&sim, 1, &command).await;
        let client = sim.redis_client(10 * SECOND);
        for (host, end, count) in [(0, "199", 1), (1, "199", 1), (0, "200", 0), (0, "000", 1)] {
            let reply = send_command(&client, host, &format!("PUBLISH {long}{end} hello")).await;
            assert_eq!(reply, Reply::Number(count), "{host} {end}");
        }
    });
}

fn cut_link(sim: &Sim, a: usize, b: usize) {
    sim.network_faults.cut(a, b);
    sim.network_faults.cut(b, a);
}

async fn publish(sim: &Sim, payload: &str) {
    let reply =
        send_command(&sim.redis_client(10 * SECOND), 1, &format!("PUBLISH a {payload}")).await;
    assert!(matches!(reply, Reply::Number(_)), "{reply:?}");
}

/// Returns a cluster with a subscriber on host 0, which has been sent `first` through host 1.
async fn subscribed_cluster() -> (Sim, Subscriber) {
    let sim = cluster(6, 3).await;
    let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
    publish(&sim, "first").await;
    (sim, subscriber)
}

async fn assert_closed_after_first(subscriber: &Subscriber) {
    assert_eq!(subscriber.receive().await, (vec!["first".to_string()], true));
}

#[test]
fn subscriber_is_disconnected_before_the_message_after_a_lost_one() {
    run(async {
        let (sim, subscriber) = subscribed_cluster().await;
        // The checks are small enough to pass.
        sim.network_faults.limit_frame_size(1, 0, 2_000);
        publish(&sim, &"x".repeat(4_000)).await;
        publish(&sim, "next").await;
        assert_closed_after_first(&subscriber).await;
        assert_eq!(sim.metric(0, "kvasir_pubsub_interrupted_total").await, 1.0);
        let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
        publish(&sim, "again").await;
        assert_eq!(subscriber.receive().await, (vec!["again".to_string()], false));
    });
}

#[test]
fn subscriber_is_disconnected_if_the_last_message_is_lost() {
    run(async {
        let (sim, subscriber) = subscribed_cluster().await;
        sim.network_faults.limit_frame_size(1, 0, 2_000);
        publish(&sim, &"x".repeat(4_000)).await;
        assert_closed_after_first(&subscriber).await;
    });
}

#[test]
fn subscriber_is_disconnected_if_a_publishing_node_dies_with_its_message() {
    for restarts in [false, true] {
        run(async {
            let (mut sim, subscriber) = subscribed_cluster().await;
            cut_link(&sim, 0, 1);
            publish(&sim, "lost").await;
            sim.crash(1, Crash::Process).await;
            sim.heal();
            if restarts {
                sim.start(1);
            }
            assert_closed_after_first(&subscriber).await;
            let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
            sleep(90 * SECOND).await;
            assert_eq!(subscriber.receive().await, (Vec::new(), false), "only once");
        });
    }
}

#[test]
fn subscribers_are_disconnected_for_as_long_as_a_publishing_node_is_unreachable() {
    run(async {
        let (sim, subscriber) = subscribed_cluster().await;
        cut_link(&sim, 0, 1);
        publish(&sim, "lost").await;
        assert_closed_after_first(&subscriber).await;
        let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
        publish(&sim, "lost").await;
        sleep(70 * SECOND).await;
        assert_eq!(subscriber.receive().await, (Vec::new(), true));
    });
}

#[test]
fn subscriber_is_disconnected_if_a_node_skipped_it_as_down() {
    run(async {
        let sim = cluster(7, 3).await;
        sim.isolate(1);
        sleep(30 * SECOND).await;
        let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
        publish(&sim, "lost").await;
        sim.heal();
        assert_eq!(subscriber.receive().await, (Vec::new(), true));
    });
}

#[test]
fn orderly_restart_of_a_publishing_node_disconnects_no_subscriber() {
    run(async {
        let (mut sim, subscriber) = subscribed_cluster().await;
        sim.drain(1);
        sleep(SECOND).await;
        sim.crash(1, Crash::Process).await;
        sleep(20 * SECOND).await;
        sim.start(1);
        sim.wait_until_ready(1).await;
        publish(&sim, "second").await;
        let (payloads, is_closed) = subscriber.receive().await;
        assert_eq!((payloads.join(" "), is_closed), ("first second".to_string(), false));
    });
}

#[test]
fn subscriber_is_disconnected_if_a_whole_run_of_a_publishing_node_was_cut_off() {
    run(async {
        let (mut sim, subscriber) = subscribed_cluster().await;
        sim.drain(1);
        sleep(SECOND).await;
        sim.crash(1, Crash::Process).await;
        sleep(20 * SECOND).await;
        sim.isolate(1);
        sim.start(1);
        sleep(15 * SECOND).await;
        publish(&sim, "lost").await;
        sim.crash(1, Crash::Process).await;
        sim.heal();
        sim.start(1);
        sim.wait_until_ready(1).await;
        assert_closed_after_first(&subscriber).await;
    });
}

#[test]
fn subscriber_is_disconnected_for_a_cut_off_node_that_had_restarted_before_it_subscribed() {
    run(async {
        let mut sim = cluster(6, 3).await;
        sim.drain(1);
        sleep(SECOND).await;
        sim.crash(1, Crash::Process).await;
        sim.start(1);
        sleep(15 * SECOND).await;
        sim.isolate(1);
        sleep(15 * SECOND).await;
        let subscriber = Subscriber::new(&sim, 0, "SUBSCRIBE a").await;
        publish(&sim, "lost").await;
        sleep(70 * SECOND).await;
        assert_eq!(subscriber.receive().await, (Vec::new(), true));
    });
}

#[test]
fn crash_of_a_node_that_has_not_joined_disconnects_no_subscriber() {
    run(async {
        let mut database = Database::new(1, (4, 3), &[], Planted::default()).await;
        let subscriber = Subscriber::new(&database, 0, "SUBSCRIBE a").await;
        sleep(5 * SECOND).await;
        database.crash(3, Crash::Process).await;
        sleep(30 * SECOND).await;
        assert_eq!(subscriber.receive().await, (Vec::new(), false));
    });
}
