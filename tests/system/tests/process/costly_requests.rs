//! Redis requests that amplify work or memory use. Each must be served or rejected within 1 GiB of
//! memory, without stalling another client on the same worker.
//!
//! Memory is checked as the process's peak. When run as root, a control group also enforces the
//! limit. The other client's wait is measured in the worker's CPU time, which a busy machine does
//! not inflate.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::cgroup::Cgroup;
use kvasir_tests::process::{Cluster, TIMEOUT, run};

use crate::process::timing::cpu_time;

const MEMORY_MAX: u64 = 1 << 30;
/// Generous enough for an unoptimized build. If the node did not yield to other clients, these
/// requests would block them for ten seconds to several minutes.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The memory budgets are roughly those that a node would choose under a 1 GiB limit.
const SETTINGS: [&str; 4] = [
    "workers.count=1",
    "http.timeout=2s",
    "http.answers_max_bytes=96MiB",
    "http.bodies_max_bytes=96MiB",
];

type Command = Vec<Bytes>;

fn parse_command(line: &str) -> Command {
    line.split(' ').map(|word| Bytes::from(word.to_string())).collect()
}

fn eval(source: &str, keys: &str) -> Command {
    [vec!["EVAL".into(), source.to_string().into()], parse_command(keys)].concat()
}

fn transaction(commands: Vec<Command>) -> Vec<Command> {
    [vec![parse_command("MULTI")], commands, vec![parse_command("EXEC")]].concat()
}

struct Node {
    pid: u32,
    _limit: Option<Cgroup>,
    server: String,
    client: RedisClient,
    other_client: RedisClient,
}

impl Node {
    fn new(cluster: &Cluster) -> Self {
        let [client, other_client] = [(); 2].map(|()| RedisClient::new(Rc::new(TcpDial), TIMEOUT));
        let _limit = Cgroup::limit_process(cluster.pid(0), MEMORY_MAX);
        Self {
            pid: cluster.pid(0),
            _limit,
            server: cluster.redis_servers().remove(0),
            client,
            other_client,
        }
    }

    fn peak_bytes(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.pid)).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") << 10
    }

    async fn prepare(&self, line: &str) {
        let reply = self.client.send(&self.server, &[parse_command(line)]).await.expect("a reply");
        assert!(!matches!(reply[0], Reply::Error(_)), "{reply:?}");
    }

    /// Sends `commands` while the other client pings continuously. Each reply must be a result or
    /// contain one of `allowed_errors`.
    async fn check_bounded_impact(
        &self,
        name: &str,
        commands: &[Command],
        allowed_errors: &[&str],
    ) {
        let (done, start, mut longest) = (Cell::new(false), Instant::now(), Duration::ZERO);
        let costly = async {
            let replies = self.client.send(&self.server, commands).await;
            done.set(true);
            replies.unwrap_or_else(|error| panic!("{name}: {error:?}"))
        };
        let other = async {
            while !done.get() {
                let ping = [parse_command("PING")];
                let (reply, waited) =
                    cpu_time(self.pid, self.other_client.send(&self.server, &ping)).await;
                assert_eq!(reply.expect(name), [Reply::Simple("PONG".to_string())]);
                longest = longest.max(waited);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let (mut replies, ()) = tokio::join!(costly, other);
        if let Some(Reply::Array(last)) = replies.pop_if(|last| matches!(last, Reply::Array(_))) {
            replies.extend(last);
        }
        for reply in &replies {
            let Reply::Error(message) = reply else { continue };
            assert!(
                allowed_errors.iter().any(|cause| message.contains(cause)),
                "{name}: {message}"
            );
        }
        let peak = self.peak_bytes();
        println!(
            "{name}: {:?}, the other waited {longest:?}, peak {} MiB",
            start.elapsed(),
            peak >> 20
        );
        assert!(longest < WAIT_MAX && peak < MEMORY_MAX, "{name}: {longest:?}, {peak} bytes");
    }
}

const TIMEOUT_ERRORS: [&str; 2] = ["deadline passed", "took too long"];
const SIZE_ERRORS: [&str; 2] = ["replies exceed the memory limit", "replies for one key exceed"];

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_computations_leave_time_for_other_clients() {
    run(async {
        let cluster = Cluster::formed_for_redis(1, 1, &SETTINGS).await;
        let node = Node::new(&cluster);
        let busy = "local n = 0 for i = 1, 100000 do n = n + 1 end return n";
        for keys in ["1 k", "0"] {
            node.check_bounded_impact(
                "2,000 scripts",
                &transaction(vec![eval(busy, keys); 2_000]),
                &TIMEOUT_ERRORS,
            )
            .await;
        }
        let endless = |key| eval("while true do end", &format!("1 {key}"));
        let allowed_errors = [TIMEOUT_ERRORS[0], "exceeded its time limit"];
        node.check_bounded_impact(
            "640 endless scripts",
            &transaction(vec![endless(0); 640]),
            &allowed_errors,
        )
        .await;
        let distinct_keys = transaction((0..640).map(endless).collect());
        node.check_bounded_impact("the same on 640 keys", &distinct_keys, &allowed_errors).await;

        node.prepare("SETRANGE log 4000000 x").await;
        let appends = transaction(vec![parse_command("APPEND log x"); 20_000]);
        node.check_bounded_impact("20,000 appends", &appends, &TIMEOUT_ERRORS).await;

        let long = "a".repeat(200_000);
        node.prepare(&format!("SADD s {}", "a".repeat(450_000))).await;
        let scans = [format!("*{long}b"), format!("*?{long}b*")];
        let scans = scans.map(|pattern| parse_command(&format!("SSCAN s 0 MATCH {pattern}")));
        node.check_bounded_impact("long patterns", &scans, &["pattern takes too long"]).await;

        let subscriber = RedisClient::new(Rc::new(TcpDial), TIMEOUT);
        let patterns =
            (0..1_000).map(|number| format!("PSUBSCRIBE *?{}b{number}*", &long[..2_000]));
        let patterns = Vec::from_iter(patterns.map(|line| parse_command(&line)));
        subscriber.send(&node.server, &patterns).await.expect("confirmations");
        let publish = parse_command(&format!("PUBLISH {} hello", &long[..4_096]));
        node.check_bounded_impact("1,000 patterns", &[publish], &[]).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_replies_and_values_stay_within_a_gibibyte() {
    run(async {
        let cluster = Cluster::formed_for_redis(1, 1, &SETTINGS).await;
        let (node, large) = (Node::new(&cluster), "v".repeat(1_000_000));
        let members: String = (0..40_000).map(|member| format!(" {member}")).collect();
        for line in ["SADD s", "HSET h f", "SET k"].map(|command| format!("{command} {large}")) {
            node.prepare(&line).await;
        }
        node.prepare(&format!("SADD many{members}")).await;
        // The client's earlier replies can use up the memory budget for its later commands.
        let allowed_errors = [
            &TIMEOUT_ERRORS[..],
            &SIZE_ERRORS,
            &["memory limit for responses", "too many requests"],
        ]
        .concat();
        let repeat = |line: &str, count| transaction(vec![parse_command(line); count]);
        let reply = "local s = string.rep('x', 1000000) local t = {} for i = 1, 15 do t[i] = s end return t";
        for (name, commands) in [
            ("a repeated member", vec![parse_command("SRANDMEMBER s -4000")]),
            ("a repeated field", vec![parse_command(&format!("HMGET h{}", " f".repeat(6_000)))]),
            ("a repeated key", vec![parse_command(&format!("MGET{}", " k".repeat(6_000)))]),
            ("a repeated set", vec![parse_command(&format!("SUNION{}", " many".repeat(6_000)))]),
            ("repeated counts", repeat("SINTERCARD 1 many", 6_000)),
            ("repeated atomic reads", repeat("SET k v NX GET", 6_000)),
            ("repeated descriptions", repeat("COMMAND", 5_000)),
            (
                "script replies",
                transaction((0..100).map(|key| eval(reply, &format!("1 {key}"))).collect()),
            ),
        ] {
            let allowed_errors = [&allowed_errors[..], &["exceeded its time limit"]].concat();
            node.check_bounded_impact(name, &commands, &allowed_errors).await;
        }
        let setrange = |key| parse_command(&format!("SETRANGE big{key} 16777215 x"));
        let allowed_errors = [TIMEOUT_ERRORS[0], "too many requests"];
        node.check_bounded_impact("160 writes of 16 MiB", &vec![setrange(0); 160], &allowed_errors)
            .await;
        let distinct_keys = Vec::from_iter((0..160).map(setrange));
        node.check_bounded_impact("the same on 160 keys", &distinct_keys, &allowed_errors).await;
    });
}
