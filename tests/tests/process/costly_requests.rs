//! Redis requests that multiply work or memory: each is answered or refused, the node stays within
//! 1 GiB, and another client of the same worker is served meanwhile.
//!
//! The memory is checked as the peak of the process, and as root a control group enforces it too. The
//! other client's wait is checked in the worker's processor time, which a busy machine does not stretch.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::cgroup::Group;
use kvasir_tests::process::{Cluster, PATIENCE, run};

const MEMORY_MAX: u64 = 1 << 30;
/// Generous, for a build without optimization. Without time slices, these requests take from ten
/// seconds to minutes.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The budgets are about what a node chooses under a limit of 1 GiB.
const SETS: [&str; 4] = [
    "workers.count=1",
    "http.timeout=2s",
    "http.answers_max_bytes=96MiB",
    "http.bodies_max_bytes=96MiB",
];

type Command = Vec<Bytes>;

fn words(line: &str) -> Command {
    line.split(' ').map(|word| Bytes::from(word.to_string())).collect()
}

fn eval(source: &str, keys: &str) -> Command {
    [vec!["EVAL".into(), source.to_string().into()], words(keys)].concat()
}

fn transaction(commands: Vec<Command>) -> Vec<Command> {
    [vec![words("MULTI")], commands, vec![words("EXEC")]].concat()
}

struct Node {
    pid: u32,
    _limit: Option<Group>,
    server: String,
    client: RedisClient,
    other: RedisClient,
}

impl Node {
    fn of(cluster: &Cluster) -> Self {
        let [client, other] = [(); 2].map(|()| RedisClient::new(Rc::new(TcpDial), PATIENCE));
        let _limit = Group::limit_process(cluster.pid(0), MEMORY_MAX);
        Self {
            pid: cluster.pid(0),
            _limit,
            server: cluster.redis_servers().remove(0),
            client,
            other,
        }
    }

    /// Of its busiest thread.
    fn processor_time(&self) -> Duration {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid)).expect("it runs");
        let ticks = threads.flatten().filter_map(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
            let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
            times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()
        });
        Duration::from_millis(10 * ticks.max().expect("a thread"))
    }

    fn peak_bytes(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.pid)).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") << 10
    }

    async fn prepare(&self, line: &str) {
        let reply = self.client.ask(&self.server, &[words(line)]).await.expect("a reply");
        assert!(!matches!(reply[0], Reply::Error(_)), "{reply:?}");
    }

    /// Sends commands while the other client keeps asking. Each reply is a result, or an error that
    /// contains one of `causes`.
    async fn survives(&self, name: &str, commands: &[Command], causes: &[&str]) {
        let (done, began, mut longest) = (Cell::new(false), Instant::now(), Duration::ZERO);
        let costly = async {
            let replies = self.client.ask(&self.server, commands).await;
            done.set(true);
            replies.unwrap_or_else(|error| panic!("{name}: {error:?}"))
        };
        let other = async {
            while !done.get() {
                let before = self.processor_time();
                let reply = self.other.ask(&self.server, &[words("PING")]).await;
                assert_eq!(reply.expect(name), [Reply::Word("PONG".to_string())]);
                longest = longest.max(self.processor_time().saturating_sub(before));
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let (mut replies, ()) = tokio::join!(costly, other);
        if let Some(Reply::List(last)) = replies.pop_if(|last| matches!(last, Reply::List(_))) {
            replies.extend(last);
        }
        for reply in &replies {
            let Reply::Error(why) = reply else { continue };
            assert!(causes.iter().any(|cause| why.contains(cause)), "{name}: {why}");
        }
        let peak = self.peak_bytes();
        println!(
            "{name}: {:?}, the other waited {longest:?}, peak {} MiB",
            began.elapsed(),
            peak >> 20
        );
        assert!(longest < WAIT_MAX && peak < MEMORY_MAX, "{name}: {longest:?}, {peak} bytes");
    }
}

const LATE: [&str; 2] = ["deadline passed", "took too long"];
const LARGE: [&str; 2] = ["replies exceed the memory limit", "replies for one key exceed"];

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_computations_leave_time_for_other_clients() {
    run(async {
        let cluster = Cluster::formed_for_redis(1, 1, &SETS).await;
        let node = Node::of(&cluster);
        let busy = "local n = 0 for i = 1, 100000 do n = n + 1 end return n";
        for keys in ["1 k", "0"] {
            node.survives("2,000 scripts", &transaction(vec![eval(busy, keys); 2_000]), &LATE)
                .await;
        }
        let endless = |key| eval("while true do end", &format!("1 {key}"));
        let causes = [LATE[0], "exceeded its time limit"];
        node.survives("640 endless scripts", &transaction(vec![endless(0); 640]), &causes).await;
        let apart = transaction((0..640).map(endless).collect());
        node.survives("the same on 640 keys", &apart, &causes).await;

        node.prepare("SETRANGE log 4000000 x").await;
        let appends = transaction(vec![words("APPEND log x"); 20_000]);
        node.survives("20,000 appends", &appends, &LATE).await;

        let long = "a".repeat(200_000);
        node.prepare(&format!("SADD s {}", "a".repeat(450_000))).await;
        let scans = [format!("*{long}b"), format!("*?{long}b*")];
        let scans = scans.map(|pattern| words(&format!("SSCAN s 0 MATCH {pattern}")));
        node.survives("long patterns", &scans, &["pattern takes too long"]).await;

        let subscriber = RedisClient::new(Rc::new(TcpDial), PATIENCE);
        let patterns =
            (0..1_000).map(|number| format!("PSUBSCRIBE *?{}b{number}*", &long[..2_000]));
        let patterns = Vec::from_iter(patterns.map(|line| words(&line)));
        subscriber.ask(&node.server, &patterns).await.expect("confirmations");
        let publish = words(&format!("PUBLISH {} hello", &long[..4_096]));
        node.survives("1,000 patterns", &[publish], &[]).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_replies_and_values_stay_within_a_gibibyte() {
    run(async {
        let cluster = Cluster::formed_for_redis(1, 1, &SETS).await;
        let (node, large) = (Node::of(&cluster), "v".repeat(1_000_000));
        let members: String = (0..40_000).map(|member| format!(" {member}")).collect();
        for line in ["SADD s", "HSET h f", "SET k"].map(|command| format!("{command} {large}")) {
            node.prepare(&line).await;
        }
        node.prepare(&format!("SADD many{members}")).await;
        // The client's own replies fill the memory for the rest of its commands.
        let causes = [&LATE[..], &LARGE, &["memory limit for responses"]].concat();
        let repeat = |line: &str, count| transaction(vec![words(line); count]);
        let reply = "local s = string.rep('x', 1000000) local t = {} for i = 1, 15 do t[i] = s end return t";
        for (name, commands) in [
            ("a repeated member", vec![words("SRANDMEMBER s -4000")]),
            ("a repeated field", vec![words(&format!("HMGET h{}", " f".repeat(6_000)))]),
            ("a repeated key", vec![words(&format!("MGET{}", " k".repeat(6_000)))]),
            ("a repeated set", vec![words(&format!("SUNION{}", " many".repeat(6_000)))]),
            ("repeated counts", repeat("SINTERCARD 1 many", 6_000)),
            ("repeated atomic reads", repeat("SET k v NX GET", 6_000)),
            ("repeated descriptions", repeat("COMMAND", 5_000)),
            (
                "script replies",
                transaction((0..100).map(|key| eval(reply, &format!("1 {key}"))).collect()),
            ),
        ] {
            let causes = [&causes[..], &["exceeded its time limit"]].concat();
            node.survives(name, &commands, &causes).await;
        }
        let setrange = |key| words(&format!("SETRANGE big{key} 16777215 x"));
        let causes = [LATE[0], "too many requests"];
        node.survives("160 writes of 16 MiB", &vec![setrange(0); 160], &causes).await;
        let apart = Vec::from_iter((0..160).map(setrange));
        node.survives("the same on 160 keys", &apart, &causes).await;
    });
}
