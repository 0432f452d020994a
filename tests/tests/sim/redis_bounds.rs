//! Redis commands whose results are larger than their arguments, and which commands `WATCH` counts
//! as writes. With five nodes, each key is also used through non-owners, which forward commands.

use std::time::Duration;

use bytes::Bytes;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Sim, run};

use crate::sim::database::let_merge;
use crate::sim::redis::{configure, send_command};

const HOSTS: usize = 5;

async fn cluster(settings: &[&str]) -> (Sim, RedisClient) {
    let mut sim = Sim::new(1, HOSTS, settings);
    sim.redis = true;
    sim.form(3).await;
    let client = sim.redis_client(Duration::from_secs(120));
    (sim, client)
}

async fn pipeline(client: &RedisClient, host: usize, lines: &[&str]) -> Vec<Reply> {
    let words = |line: &&str| line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    let commands = Vec::from_iter(lines.iter().map(words));
    client.send(&format!("n{host}:6379"), &commands).await.expect("replies")
}

async fn exec(client: &RedisClient, host: usize, lines: &[&str]) -> Vec<Reply> {
    match pipeline(client, host, &[&["MULTI"], lines, &["EXEC"]].concat()).await.pop() {
        Some(Reply::Array(replies)) => replies,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_error(reply: &Reply, prefix: &str, cause: &str) {
    let Reply::Error(error) = reply else { panic!("no error with {cause:?}") };
    assert!(error.starts_with(prefix) && error.contains(cause), "{error}");
}

#[test]
fn value_limit_applies_to_what_append_and_setrange_produce() {
    for atomic in ["conditional", "off"] {
        run(async {
            let (sim, client) = cluster(&["redis.value_max_bytes=1KiB"]).await;
            configure(&sim, format!(r#"{{"w": "local_quorum", "atomic": "{atomic}"}}"#)).await;
            let append = format!("APPEND k {}", "v".repeat(600));
            assert_eq!(send_command(&client, 0, &append).await, Reply::Number(600));
            let script = "EVAL return(redis.call('SETRANGE',KEYS[1],1024,'x')) 1 k";
            let commands = [&append, "SETRANGE k 1024 x", script];
            for host in 0..HOSTS {
                for command in &commands[..if atomic == "off" { 2 } else { 3 }] {
                    assert_error(
                        &send_command(&client, host, command).await,
                        "ERR",
                        "value_max_bytes",
                    );
                }
            }
            assert_eq!(send_command(&client, 0, "STRLEN k").await, Reply::Number(600));
            assert_eq!(send_command(&client, 0, "SETRANGE k 1023 x").await, Reply::Number(1_024));
        });
    }
}

#[test]
fn append_in_transaction_leaves_earlier_replies_unchanged() {
    run(async {
        let (_sim, client) = cluster(&[]).await;
        let lines = ["APPEND k a", "APPEND k b", "GET k", "SETRANGE k 0 c", "APPEND k d", "GET k"];
        let replies = exec(&client, 0, &lines).await;
        assert_eq!(
            [&replies[2], &replies[5]],
            [&Reply::Bytes("ab".into()), &Reply::Bytes("cbd".into())]
        );
    });
}

#[test]
fn reply_limit_refuses_reads_that_repeat_a_large_value() {
    run(async {
        let (_sim, client) = cluster(&[]).await;
        let (large, fields) = ("v".repeat(1_000_000), " f".repeat(600));
        pipeline(&client, 0, &[&format!("SADD s {large}"), &format!("HSET h f {large}")]).await;
        for command in
            ["SRANDMEMBER s -400", "HRANDFIELD h -400 WITHVALUES", &format!("HMGET h{fields}")]
        {
            let replies = pipeline(&client, 0, &[command, "SCARD s"]).await;
            assert_error(&replies[0], "ERR", "http.answers_max_bytes");
            assert_eq!(replies[1], Reply::Number(1));
        }
        let member = Reply::Bytes(large.into());
        assert!(
            send_command(&client, 0, "SRANDMEMBER s -12").await
                == Reply::Array(vec![member.clone(); 12])
        );
        let union = send_command(&client, 0, &format!("SUNION{}", " s".repeat(1_000))).await;
        assert!(union == Reply::Array(vec![member]));
        assert_eq!(send_command(&client, 0, "SDIFF s none s").await, Reply::Array(Vec::new()));
    });
}

#[test]
fn reply_limit_of_an_atomic_transaction_stores_nothing() {
    run(async {
        let (_sim, client) = cluster(&[]).await;
        send_command(&client, 0, "SETRANGE k 999999 x").await;
        let lines = [&["APPEND k y"][..], &["GET k"; 100]].concat();
        for host in 0..HOSTS {
            for reply in exec(&client, host, &lines).await {
                assert_error(&reply, "ERR", "nothing was stored");
            }
        }
        assert_eq!(send_command(&client, 0, "STRLEN k").await, Reply::Number(1_000_000));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reply_limit_fails_only_the_later_reads_of_a_large_set() {
    run(async {
        let (sim, client) = cluster(&[]).await;
        let_merge(&sim, 0).await;
        let members: String = (0..20_000).map(|member| format!(" {member}")).collect();
        send_command(&client, 0, &format!("SADD s{members}")).await;
        let lines = [&["SADD s new"][..], &["SINTERCARD 1 s"; 150]].concat();
        let replies = exec(&client, 0, &lines).await;
        assert_eq!(replies[..2], [Reply::Number(1), Reply::Number(20_001)]);
        assert_error(&replies[150], "ERR", "http.answers_max_bytes");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn large_atomic_writes_wait_for_memory_and_take_effect_once() {
    run(async {
        let (_sim, client) = cluster(&[]).await;
        let both = |key| [format!("SETRANGE {key} 4500000 x"), format!("APPEND {key} y")];
        let lines = Vec::from_iter((0..10).flat_map(both));
        let replies = pipeline(&client, 0, &Vec::from_iter(lines.iter().map(String::as_str))).await;
        for (key, replies) in replies.chunks(2).enumerate() {
            assert_eq!(replies, [Reply::Number(4_500_001), Reply::Number(4_500_002)]);
            assert_eq!(
                send_command(&client, 1, &format!("STRLEN {key}")).await,
                Reply::Number(4_500_002)
            );
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pattern_limit_refuses_costly_but_not_long_patterns() {
    run(async {
        let (_sim, client) = cluster(&[]).await;
        let long = "a".repeat(200_000);
        send_command(&client, 0, &format!("SADD s {long}{long}{long}")).await;
        let nothing = Reply::Array(vec![Reply::Bytes("0".into()), Reply::Array(Vec::new())]);
        assert_eq!(send_command(&client, 0, &format!("SSCAN s 0 MATCH *{long}b*")).await, nothing);
        let stars = "*".repeat(9_000_000);
        for command in [
            format!("SSCAN s 0 MATCH *?{long}b*"),
            format!("SCAN 0 MATCH {stars}"),
            format!("KEYS {stars}"),
            format!("CONFIG GET {stars}"),
        ] {
            assert_error(
                &send_command(&client, 0, &command).await,
                "ERR",
                "pattern takes too long",
            );
        }
    });
}

#[test]
fn watch_sees_writes_that_leave_value_unchanged() {
    run(async {
        let (sim, client) = cluster(&[]).await;
        let other = sim.redis_client(Duration::from_secs(10));
        pipeline(&client, 0, &["SET n 5", "HSET h f 5"]).await;
        for (key, between, runs) in [
            ("n", &["GET n"][..], true),
            ("n", &["INCRBY n 0"], false),
            ("n", &["INCR n", "DECR n"], false),
            ("h", &["HINCRBY h f 0"], false),
            ("absent", &["SET absent 1", "DEL absent"], false),
        ] {
            send_command(&client, 0, &format!("WATCH {key}")).await;
            pipeline(&other, 1, between).await;
            let replies = pipeline(&client, 0, &["MULTI", &format!("EXISTS {key}"), "EXEC"]).await;
            assert_eq!(replies[2] != Reply::Null, runs, "{between:?}: {replies:?}");
        }
        let five = Reply::Bytes("5".into());
        assert_eq!(pipeline(&client, 2, &["GET n", "HGET h f"]).await, [five.clone(), five]);
    });
}
