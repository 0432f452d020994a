//! One client sends random commands, transactions and scripts to a few keys, through all nodes of a
//! healthy cluster. Every reply must be that of Redis at some moment during its request.

mod model;
mod requests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kvasir::planted::{Bug, Planted};
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{ALL_LARGE, NetworkConditions, run, seeds};
use rand::RngExt;
use tokio::time::sleep;

use crate::sim::database::{Database, let_merge};
use model::Redis;
use requests::{Form, KEYS, Requests};

const HOSTS: usize = 4;
const COMMANDS_PER_SEED: usize = 10_000;
/// With these, long waits erase dead keys.
const QUICK_RECLAIM: &[&str] = &["reclaim.generation=2s", "reclaim.min_age=6s", "reclaim.pause=2s"];
/// Runs each argument as a command.
const SCRIPT: &str = "local replies = {} for i, line in ipairs(ARGV) do local words = {} \
    for word in line:gmatch('%S+') do words[#words + 1] = word end \
    replies[i] = redis.pcall(unpack(words)) end return replies";

struct Comparison {
    cluster: Database,
    client: RedisClient,
    /// The states that explain all replies. They differ in when TTLs were set.
    states: BTreeSet<Redis>,
    log: Vec<String>,
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<Bytes> {
    words.into_iter().map(|word| Bytes::from(word.to_owned())).collect()
}

fn without_message(reply: &Reply) -> Reply {
    match reply {
        Reply::Error(text) => Reply::Error(text.split(' ').take(1).collect()),
        other => other.clone(),
    }
}

impl Comparison {
    fn now(&self) -> i64 {
        self.cluster.wall_ms() as i64
    }

    async fn compare(
        &mut self,
        host: usize,
        form: Form,
        commands: &[String],
    ) -> Result<(), String> {
        let (server, lines) = (format!("n{host}:6379"), commands.iter().map(String::as_str));
        let request = match form {
            Form::Command => words(commands[0].split(' ')),
            Form::Script(key) => words(["EVAL", SCRIPT, "1", key].into_iter().chain(lines)),
            Form::Transaction(wait) => {
                let queue = ["MULTI"].into_iter().chain(lines).map(|line| words(line.split(' ')));
                self.client.send(&server, &Vec::from_iter(queue)).await.expect("replies");
                sleep(wait).await;
                words(["EXEC"])
            }
        };
        let sent = self.now();
        let reply = self.client.send(&server, &[request]).await.expect("a reply").remove(0);
        let during = sent..=self.now();
        self.log.push(format!("{during:?} n{host} {form:?} {commands:?} -> {reply:?}"));
        let replies = match (form, &reply) {
            (Form::Script(_) | Form::Transaction(_), Reply::Array(all)) => &all[..],
            _ => std::slice::from_ref(&reply),
        };
        let candidates =
            during.flat_map(|now| self.states.iter().map(move |state| (state.clone(), now)));
        let states = BTreeSet::from_iter(candidates.filter_map(|(mut state, now)| {
            let expected = commands.iter().map(|command| state.run(command, now));
            let explains = expected.eq(replies.iter().map(without_message));
            state.remove_dead(self.now());
            explains.then_some(state)
        }));
        if states.is_empty() {
            let recent = self.log[self.log.len().saturating_sub(40)..].join("\n");
            return Err(format!("{recent}\nRedis replies otherwise in {:?}", self.states));
        }
        self.states = states;
        Ok(())
    }
}

async fn simulate(
    seed: u64,
    commands: usize,
    is_merging: bool,
    planted: Planted,
) -> Result<(), String> {
    let settings = if seed % 4 < 2 { &[] } else { QUICK_RECLAIM };
    let settings = &[settings, if seed % 3 == 1 { &[ALL_LARGE] } else { &[] }].concat();
    let cluster = Database::new(seed, (HOSTS, HOSTS), settings, planted).await;
    if is_merging {
        let_merge(&cluster, 0).await;
    }
    cluster.network_faults.set(NetworkConditions { delay_ms: seed % 2 * 2, ..Default::default() });
    let client = cluster.redis_client(Duration::from_secs(60));
    let mut comparison =
        Comparison { cluster, client, states: [Redis::default()].into(), log: Vec::new() };
    let (mut requests, mut sent) = (Requests::new(seed), 0);
    while sent < commands {
        sleep(requests.wait()).await;
        let mut state = comparison.states.last().expect("a state").clone();
        state.remove_dead(comparison.now());
        let (form, commands) = requests.next(&state, comparison.now());
        let host = requests.rng.random_range(0..HOSTS);
        comparison.compare(host, form, &commands).await?;
        sent += commands.len();
        // Reading the deadlines keeps the number of states small.
        for key in KEYS {
            let entries =
                BTreeSet::from_iter(comparison.states.iter().map(|state| state.0.get(key)));
            if entries.len() > 1 {
                comparison.compare(host, Form::Command, &[format!("PEXPIRETIME {key}")]).await?;
            }
        }
    }
    Ok(())
}

fn check(seeds: Range<u64>, commands: usize) {
    for (seed, is_merging) in seeds.flat_map(|seed| [(seed, false), (seed, true)]) {
        if let Err(report) = run(simulate(seed, commands, is_merging, Planted::default())) {
            panic!(
                "{report}\nmerging: {is_merging}\nreplay: KVASIR_FIRST_SEED={seed} KVASIR_SEEDS=1 tests/run slow sequential::replies"
            );
        }
    }
}

#[test]
fn short_runs_reply_like_redis() {
    check(0..2, 1_000);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn replies_equal_those_of_redis() {
    check(seeds(0..8), COMMANDS_PER_SEED);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn planted_ttl_bugs_are_found() {
    for (bug, is_merging) in [(Bug::RankAsTime, true), (Bug::TtlFromReceipt, false)] {
        let is_found =
            |seed| run(simulate(seed, COMMANDS_PER_SEED, is_merging, Planted::bug(bug))).is_err();
        assert!((0..8).any(is_found), "{bug:?}");
    }
}
