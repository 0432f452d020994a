//! An expired key that is used again holds exactly the new writes, also if these could not read the
//! expired record: across a partition, or because some owners have erased it.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::Ask;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::client::{Batch, Outcome};
use super::expiry::DISTANT_MS;
use super::faults::{self, Fault};
use super::snapshot::Fields;
use super::world::{Phase, World};
use crate::database::{Database, wait};

pub const ERASING: &str = "a key can be reused while its owners erase it";
pub const ERASED: &str = "a key can be reused after a crash undid its erasure";
pub const INCREMENTS: &str = "increments of an expired key count in a minority";
pub const ENDED: &str = "expired data does not return when a partition heals";

/// A write that leaves one field, and whether it gives the key a TTL.
pub type Reuse = (&'static str, (&'static str, &'static str), bool);

pub const REUSES: [Reuse; 6] = [
    ("INCRBY # 5", ("", "5"), false),
    ("HINCRBY # n 5", ("n", "5"), false),
    ("INCRBY # 5", ("", "5"), true),
    ("HINCRBY # n 5", ("n", "5"), true),
    ("HSET # new 5", ("new", "5"), true),
    ("SADD # new", ("new", ""), true),
];
/// What each of them replaces.
const FIRST_USES: [&str; 6] =
    ["SET # 100", "HINCRBY # n 100", "INCRBY # 100", "HSET # n 100", "HSET # old 1", "SADD # old"];

/// Writes an expired key again, and claims what it holds from now on.
pub async fn reuse(
    phase: &Phase<'_>,
    promise: &'static str,
    (host, key): (usize, &str),
    reuse: Reuse,
) {
    let (write, (field, value), has_ttl) = reuse;
    let ttl = has_ttl.then(|| format!("PEXPIREAT # {DISTANT_MS}"));
    let commands = Vec::from_iter([write.to_string()].into_iter().chain(ttl));
    let outcome = send(phase, (host, key), &commands).await;
    let is_stored = outcome.answer().is_some();
    phase.history.count("expired keys that were reused", is_stored);
    phase.history.count(promise, is_stored);
    let (expected, owned) = (Fields::from([(field.into(), value.into())]), key.to_string());
    phase.claim(promise, key, move |found| {
        let holds = found.fields(&owned) == expected
            && found.expires(&owned) == has_ttl.then_some(DISTANT_MS);
        holds && outcome != Outcome::Refused || !is_stored && !found.has(&owned)
    });
}

/// As one write.
async fn send(phase: &Phase<'_>, (host, key): (usize, &str), commands: &[String]) -> Outcome {
    let commands = Vec::from_iter(commands.iter().map(|command| command.replace('#', key)));
    phase.client.send(host, Batch::Transaction, &commands).await.remove(0)
}

/// Writes a key that expires at once. Returns whether that is certain.
async fn use_briefly(phase: &Phase<'_>, at: (usize, &str), write: &str) -> bool {
    send(phase, at, &[write.to_string(), "PEXPIRE # 500".to_string()]).await.answer().is_some()
}

/// As hosts, the first of which leads reclaim.
async fn owners(world: &World, key: &str) -> Vec<usize> {
    let cluster = world.cluster.lock().await;
    let path = format!("/v1/owners?bucket=redis-0&key={key}");
    let ask = Ask { headers: vec![("host", "localhost".into())], ..Ask::new(Method::GET, path) };
    let answer =
        cluster.client(Duration::from_secs(20)).ask("n0:9098", ask).await.expect("a response");
    let owners: Value = serde_json::from_slice(&answer.body).expect("JSON");
    let host = |owner: &Value| world.node_ids.iter().position(|id| owner["node"] == **id);
    let hosts = owners["owners"].as_array().unwrap_or_else(|| panic!("{owners}")).iter().map(host);
    hosts.collect::<Option<_>>().expect("known nodes")
}

/// New keys with these owners.
async fn keys_on(world: &World, wanted: &[usize], count: usize) -> Vec<String> {
    let mut keys = Vec::new();
    while keys.len() < count {
        let key = world.subject("reuse");
        keys.extend((owners(world, &key).await == wanted).then_some(key));
    }
    keys
}

/// `cut_off` is a host of the minority that `split` makes, which has no owner of the key `like`.
pub async fn across_partition(
    phase: &Phase<'_>,
    (like, cut_off): (&str, usize),
    split: impl Future<Output = ()>,
) {
    let owners = owners(phase, like).await;
    let keys = keys_on(phase, &owners, 2 * REUSES.len()).await;
    let owner = *owners.iter().find(|host| **host < phase.hosts).expect("three owners");
    let (before, during) = keys.split_at(REUSES.len());
    for (key, write) in before.iter().zip(FIRST_USES) {
        assert!(use_briefly(phase, (owner, key), write).await, "there is no fault yet");
    }
    split.await;
    // Until the minority uses fallback replicas.
    wait(11).await;
    let mut ended = Vec::new();
    for ((key, write), again) in during.iter().zip(FIRST_USES).zip(REUSES) {
        ended
            .extend(use_briefly(phase, (cut_off, key), write).await.then_some((owner, key, again)));
    }
    wait(1).await;
    let before = before.iter().zip(REUSES).map(|(key, again)| (cut_off, key, again));
    for (host, key, again @ (.., has_ttl)) in before.chain(ended) {
        reuse(phase, if has_ttl { ENDED } else { INCREMENTS }, (host, key), again).await;
    }
}

/// Reuses keys when two owners have erased them. The third is behind a slow link, or it `crashes`
/// before its erasures are synced.
pub async fn during_erasure(world: &World, crashes: bool) {
    let phase = &Phase::begin(world, Some(Fault::Crash), Duration::ZERO).await;
    let owners = owners(world, &world.subject("reuse")).await;
    let [leader, writer, late] = owners[..] else { panic!("the owners are {owners:?}") };
    let keys = keys_on(world, &owners, REUSES.len()).await;
    for (key, write) in keys.iter().zip(FIRST_USES) {
        assert!(use_briefly(phase, (writer, key), write).await, "there is no fault yet");
    }
    // The late owner gets the writer's messages at once, but no read waits for its replies.
    let set_lag = |cluster: &Database, ms| {
        for (from, to) in [(leader, late), (late, writer)] {
            cluster.weather.set_lag(from, to, Duration::from_millis(ms));
        }
    };
    {
        let (mut cluster, began) = (world.cluster.lock().await, Instant::now());
        let watched = if crashes { late } else { writer };
        set_lag(&cluster, if crashes { 0 } else { 400 });
        while cluster.replica(watched, "redis-0", &keys[0]).await.expect("it runs").found {
            let erased = cluster.erased_on(watched);
            while cluster.erased_on(watched) == erased {
                assert!(began.elapsed().as_secs() < 90, "{} is not erased", keys[0]);
                sleep(Duration::from_millis(10)).await;
            }
        }
        if crashes {
            cluster.crash(late, Crash::DropAll).await;
        }
    }
    let promise = if crashes { ERASED } else { ERASING };
    let again =
        keys.iter().zip(REUSES).map(|(key, again)| reuse(phase, promise, (writer, key), again));
    join_all(again).await;
    set_lag(&*world.cluster.lock().await, 0);
    faults::repair(world).await;
    faults::settle(world).await;
}
