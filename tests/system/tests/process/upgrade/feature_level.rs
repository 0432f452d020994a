//! Nodes of the previous version can return until the feature level rises, and are refused then.

use std::process::Command;
use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::{Cluster, binary, run};
use serde_json::json;

use super::atomic::{self, send_command};
use super::{OLD_KVASIR, assert_version, eventually, terminate, wait_until_safe};

/// Waits until every new node reports this level, held back for these reasons.
pub async fn wait_for(cluster: &Cluster, level: u8, reasons: &[&str]) {
    for node in cluster.running().into_iter().filter(|n| cluster.nodes[*n].program.is_none()) {
        eventually(async || {
            let (_, status) = cluster.json(node, Method::GET, "/v1/status", None).await;
            let found = &status["featureLevel"];
            let blockers = found["heldBackBy"].as_array().into_iter().flatten();
            let matches = found["current"] == level && blockers.map(|b| &b["why"]).eq(reasons);
            matches.then_some(()).ok_or_else(|| format!("node {node} reports {found}"))
        })
        .await;
    }
}

/// Starts old nodes, and forms a cluster of the first `members`.
async fn old_cluster((nodes, members): (usize, usize)) -> Cluster {
    let settings = ["workers.count=1", "workers.late_max=5s"];
    let mut cluster = Cluster::on_loopback(&vec!["dc1"; nodes], &settings);
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(OLD_KVASIR.clone()));
    cluster.enable_redis();
    cluster.start_all().await;
    cluster.form(members, 3).await;
    cluster
}

async fn switch(cluster: &mut Cluster, node: usize, to_old: bool) {
    terminate(cluster, node).await;
    cluster.nodes[node].program = to_old.then(|| OLD_KVASIR.clone());
    cluster.restart(node).await;
    assert_version(cluster, node).await;
}

fn printed_status(cluster: &Cluster) -> String {
    let admin = format!("http://{}", cluster.nodes[0].admin);
    let status =
        Command::new(binary()).args(["status", "--admin", &admin]).output().expect("it runs");
    String::from_utf8(status.stdout).expect("text")
}

/// Adds to a key of each type, and checks that it then has `count` writes.
async fn write_all_types(cluster: &Cluster, node: usize, count: i64) {
    // So long that the collections are large.
    let member = count.to_string().repeat(5_000);
    for (write, read) in [
        ("APPEND string x", "STRLEN string"),
        ("INCR counter", "INCRBY counter 0"),
        ("HINCRBY hash @ 1", "HLEN hash"),
        ("SADD set @", "SCARD set"),
        ("ZINCRBY sorted 1 @", "ZCARD sorted"),
        ("RPUSH list @", "LLEN list"),
    ] {
        let write = Vec::from_iter(write.split(' ').map(|w| if w == "@" { &member } else { w }));
        send_command(cluster, node, &write).await;
        send_command(cluster, node, &["EXPIRE", write[1], "3600"]).await;
        send_command(cluster, node, &["EVAL", "return redis.call('TIME')", "1", write[1]]).await;
        let found = send_command(cluster, node, &Vec::from_iter(read.split(' '))).await;
        assert_eq!(found, Reply::Number(count), "{read} on node {node}");
    }
    assert!(replace_lock(cluster, node, count == 1).await.is_some());
}

/// Makes a conditional write, and returns its fencing number.
async fn replace_lock(cluster: &Cluster, node: usize, is_first: bool) -> Option<String> {
    let mut write = HttpRequest::new(Method::PUT, "/v1/kv/b/fenced");
    write.headers.push((if is_first { "if-none-match" } else { "if-match" }, "*".to_owned()));
    let response = cluster.request(node, write).await.expect("a response");
    assert_eq!(response.status, 204, "{}", response.text());
    response.header("x-kvasir-fence").map(str::to_owned)
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn new_node_forwards_relative_ttls_to_old_owners() {
    run(async {
        let mut cluster = old_cluster((4, 4)).await;
        atomic::fill(&cluster).await;
        switch(&mut cluster, 0, false).await;
        wait_until_safe(&cluster).await;
        for key in (0..100).map(|number| format!("ttl{number}")) {
            send_command(&cluster, 0, &["SET", &key, "v", "EX", "3600"]).await;
            let ttl = send_command(&cluster, 1, &["TTL", &key]).await;
            assert!(matches!(ttl, Reply::Number(3_000..=3_600)), "{key}: {ttl:?}");
        }
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn new_node_reads_the_size_of_large_values_from_old_owners() {
    run(async {
        let mut cluster = old_cluster((4, 4)).await;
        atomic::fill(&cluster).await;
        switch(&mut cluster, 0, false).await;
        wait_until_safe(&cluster).await;
        for key in (0..30).map(|number| format!("large{number}")) {
            send_command(&cluster, 1, &["SET", &key, &"v".repeat(50_000)]).await;
            assert_eq!(send_command(&cluster, 0, &["STRLEN", &key]).await, Reply::Number(50_000));
            let head = HttpRequest::new(Method::HEAD, format!("/v1/kv/redis-0/{key}"));
            let head = cluster.request(0, head).await.expect("a response");
            assert_eq!((head.status, head.header("content-length")), (200, Some("50000")));
        }
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn both_versions_read_the_results_that_the_other_returns() {
    // A node that is no owner forwards the whole transaction, including its reads.
    const COMMANDS: &str = "SET @ 1 GET,INCR @,INCRBYFLOAT @ 0.5,APPEND @ 1,SETNX @ 2,GETDEL @,\
        HSET @ a 1 b 2,HINCRBY @ a 2,HMGET @ x a,HEXISTS @ a,HGETALL @,LPUSH @ x,DEL @,SADD @ a b,\
        SMISMEMBER @ x a,SREM @ a,SMEMBERS @,SPOP @,ZADD @ 1 a 2 b,ZINCRBY @ 5 a,ZMSCORE @ x a,\
        ZRANK @ a WITHSCORE,ZRANGE @ 0 -1 WITHSCORES,ZCOUNT @ 0 3,ZPOPMIN @ 2,RPUSH @ a b c,\
        LPOS @ c,LSET @ 9 x,LINSERT @ AFTER a z,RPOPLPUSH @ @,LREM @ 0 b,LTRIM @ 0 1,LPOP @ 5";
    run(async {
        let mut cluster = old_cluster((4, 4)).await;
        atomic::fill(&cluster).await;
        let replies = async |cluster: &Cluster, node: usize, key: usize| {
            let commands = format!("MULTI,{COMMANDS},EXEC").replace('@', &format!("types{key}"));
            let commands =
                Vec::from_iter(commands.split(',').map(|line| Vec::from_iter(line.split(' '))));
            atomic::send_commands(cluster, node, &commands).await
        };
        let expected = replies(&cluster, 0, 0).await;
        assert!(matches!(expected, Reply::Array(_)), "{expected:?}");
        // First a new node among old owners, and then an old node among new ones.
        for (upgraded, client_node) in [(0..1, 0), (1..3, 3)] {
            for node in upgraded {
                switch(&mut cluster, node, false).await;
                wait_until_safe(&cluster).await;
            }
            for key in 0..40 {
                assert_eq!(replies(&cluster, client_node, key).await, expected, "key {key}");
            }
        }
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn member_that_nobody_has_heard_from_returns_on_the_old_version() {
    run(async {
        let mut cluster = old_cluster((3, 3)).await;
        atomic::fill(&cluster).await;
        write_all_types(&cluster, 0, 1).await;
        let last = cluster.id(2).await;
        for node in 0..3 {
            terminate(&mut cluster, node).await;
        }
        for node in 0..2 {
            cluster.nodes[node].program = None;
            cluster.spawn(node);
        }
        cluster.wait_until_ready(0).await;
        cluster.wait_until_ready(1).await;
        wait_for(&cluster, 9, &["unconfirmed"]).await;
        write_all_types(&cluster, 1, 2).await;

        cluster.restart(2).await;
        wait_until_safe(&cluster).await;
        write_all_types(&cluster, 2, 3).await;
        wait_for(&cluster, 9, &["olderVersion"]).await;
        let status = printed_status(&cluster);
        let expected = format!("level 10 is held back by\n    an older version on {}", &last[..8]);
        assert!(status.contains(&expected), "{status}");
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn upgrade_with_a_held_level_takes_writes_and_rolls_back() {
    run(async {
        let mut cluster = old_cluster((3, 3)).await;
        atomic::fill(&cluster).await;
        for node in &mut cluster.nodes {
            node.env_vars.push(("KVASIR_FEATURE_LEVEL_MAX".into(), "9".into()));
        }
        for (count, node) in (1..).zip([0, 1, 2, 0, 1, 2]) {
            switch(&mut cluster, node, count > 3).await;
            wait_until_safe(&cluster).await;
            if count == 3 {
                wait_for(&cluster, 9, &["held"; 3]).await;
                super::declare_bucket(&cluster, "declared-by-new-nodes", &json!({"w": "all"}))
                    .await;
            }
            write_all_types(&cluster, node, count).await;
        }
        atomic::assert_works(&cluster).await;
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn cluster_that_is_held_at_level_8_is_told_the_step_and_can_take_it() {
    run(async {
        let mut cluster = Cluster::on_loopback(&["dc1"; 3], &["workers.count=1"]);
        cluster.enable_redis();
        for node in &mut cluster.nodes {
            node.program = Some(OLD_KVASIR.clone());
            node.env_vars.push(("KVASIR_FEATURE_LEVEL_MAX".into(), "8".into()));
        }
        cluster.start_all().await;
        cluster.form(3, 3).await;
        atomic::fill(&cluster).await;

        terminate(&mut cluster, 0).await;
        cluster.nodes[0].program = None;
        for refusal in ["is held at feature level 8", "or holds that level"] {
            cluster.spawn(0);
            assert_eq!(cluster.wait(0), Some(2));
            assert!(cluster.log(0).contains(refusal), "{}", cluster.log(0));
            cluster.nodes[0].env_vars.retain(|(name, _)| name != "KVASIR_FEATURE_LEVEL_MAX");
        }
        cluster.nodes[0].program = Some(OLD_KVASIR.clone());
        cluster.restart(0).await;
        for node in 1..3 {
            cluster.nodes[node].env_vars.pop();
            switch(&mut cluster, node, true).await;
        }
        let level = async || cluster.metric(0, "kvasir_ring_feature_level").await;
        eventually(async || (level().await == 9.0).then_some(()).ok_or("level 8".into())).await;
        switch(&mut cluster, 0, false).await;
        wait_until_safe(&cluster).await;
        atomic::assert_works(&cluster).await;
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn old_nodes_are_refused_once_the_level_has_risen() {
    run(async {
        let mut cluster = old_cluster((4, 3)).await;
        let join = json!({"id": "join", "kind": "join", "node": cluster.id(3).await});
        for node in 0..3 {
            switch(&mut cluster, node, false).await;
        }
        wait_for(&cluster, 10, &[]).await;
        assert!(replace_lock(&cluster, 0, true).await.is_some());
        let (_, plan) = cluster.json(0, Method::POST, "/v1/operations?dryRun", Some(join)).await;
        assert_eq!(plan["rule"], "member_too_old", "{plan}");

        terminate(&mut cluster, 2).await;
        cluster.nodes[2].program = Some(OLD_KVASIR.clone());
        cluster.spawn(2);
        assert_ne!(cluster.wait(2), Some(0));
        assert!(cluster.log(2).contains("start a newer version"), "{}", cluster.log(2));
        cluster.nodes[2].program = None;
        cluster.restart(2).await;
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn old_node_on_a_snapshot_from_before_the_raise_accepts_no_write() {
    run(async {
        let mut cluster = old_cluster((3, 3)).await;
        let refused = format!("node {} is refused as too old", &cluster.id(2).await[..8]);
        let (data, snapshot) = (cluster.nodes[2].dir.join("data"), cluster.dir().join("snapshot"));
        terminate(&mut cluster, 2).await;
        assert!(Command::new("cp").arg("-R").args([&data, &snapshot]).status().unwrap().success());
        cluster.restart(2).await;
        for node in 0..3 {
            switch(&mut cluster, node, false).await;
        }
        wait_for(&cluster, 10, &[]).await;

        terminate(&mut cluster, 2).await;
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&snapshot, &data).unwrap();
        cluster.nodes[2].program = Some(OLD_KVASIR.clone());
        cluster.restart_until_live(2).await;
        // Longer than a starting node waits for its peers.
        for _ in 0..150 {
            let write = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=one");
            if let Ok(response) = cluster.request(2, write).await {
                assert_eq!(response.status, 503);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let fenced = cluster.metric(2, "kvasir_node_unfit").await;
        assert_eq!(fenced, 1.0);
        eventually(async || {
            let status = printed_status(&cluster);
            status.contains(&refused).then_some(()).ok_or(status)
        })
        .await;

        switch(&mut cluster, 2, false).await;
        wait_until_safe(&cluster).await;
        assert!(!printed_status(&cluster).contains(&refused));
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn new_node_replaces_a_member_from_old_sources() {
    run(async {
        let mut cluster = old_cluster((4, 3)).await;
        // It is not a member yet, and so cannot declare the bucket.
        terminate(&mut cluster, 3).await;
        atomic::fill(&cluster).await;
        switch(&mut cluster, 0, false).await;
        cluster.nodes[3].program = None;
        cluster.restart_until_live(3).await;
        write_all_types(&cluster, 0, 1).await;
        let (lost, by) = (cluster.id(2).await, cluster.id(3).await);
        cluster.wait_for_liveness(3, &by, &["alive"]).await;
        cluster.kill(2);
        let replace = json!({"id": "replace", "kind": "replace", "node": by, "replaces": lost});
        cluster.run_operation(0, replace).await;
        eventually(async || {
            let (_, replace) = cluster.json(3, Method::GET, "/v1/operations/replace", None).await;
            (replace["state"] == "done").then_some(()).ok_or(replace.to_string())
        })
        .await;
        assert_eq!(cluster.replica(3, atomic::BUCKET, b"hash").await["found"], true);
        write_all_types(&cluster, 3, 2).await;
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn open_cluster_stays_reachable_and_takes_only_new_nodes_that_opt_out() {
    run(async {
        let mut cluster = Cluster::on_loopback(&["dc1"; 4], &["workers.count=1"]);
        for node in &mut cluster.nodes {
            // A node takes this for the name of a public address, but it opens nothing to others.
            node.http = node.http.replace("127.0.0.1", "127.1");
            node.program = Some(OLD_KVASIR.clone());
        }
        for node in 0..3 {
            cluster.restart_until_live(node).await;
        }
        cluster.form(3, 3).await;
        let assert_open = async |cluster: &Cluster| {
            for node in cluster.running() {
                let path = format!("/v1/kv/b/{node}");
                for (method, status) in [(Method::PUT, 204), (Method::GET, 200)] {
                    let response = cluster.request(node, HttpRequest::new(method, &path)).await;
                    assert_eq!(response.expect("a response").status, status, "node {node}");
                }
            }
        };
        for node in 0..3 {
            switch(&mut cluster, node, false).await;
            wait_until_safe(&cluster).await;
            assert_open(&cluster).await;
        }
        wait_for(&cluster, 10, &[]).await;

        cluster.nodes[3].program = None;
        cluster.spawn(3);
        assert_eq!(cluster.wait(3), Some(2));
        assert!(cluster.log(3).contains("without credentials"), "{}", cluster.log(3));
        cluster.nodes[3].env_vars.push(("KVASIR_UNAUTHENTICATED".into(), "true".into()));
        cluster.restart_until_live(3).await;
        let join = json!({"id": "join", "kind": "join", "node": cluster.id(3).await});
        cluster.run_operation(0, join).await;
        cluster.wait_until_ready(3).await;
        assert_open(&cluster).await;
    });
}
