//! An expired key that is written again holds exactly the new writes. This is also true if those
//! writes could not read the expired record, because of a partition or because some owners have
//! erased it.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::client::{BatchMode, Outcome};
use super::expiry::DISTANT_MS;
use super::faults::{self, Fault};
use super::snapshot::Fields;
use super::world::{Phase, World};
use crate::sim::database::{Database, sleep_secs};

pub const ERASING: &str = "a key can be reused while its owners erase it";
pub const ERASED: &str = "a key can be reused after a crash undid its erasure";
pub const INCREMENTS: &str = "increments of an expired key count in a minority";
pub const ENDED: &str = "expired data does not return when a partition heals";

/// A write command, the one field and value that it leaves, and whether it sets a TTL.
pub type Reuse = (&'static str, (&'static str, &'static str), bool);

pub const REUSES: [Reuse; 6] = [
    ("INCRBY # 5", ("", "5"), false),
    ("HINCRBY # n 5", ("n", "5"), false),
    ("INCRBY # 5", ("", "5"), true),
    ("HINCRBY # n 5", ("n", "5"), true),
    ("HSET # new 5", ("new", "5"), true),
    ("SADD # new", ("new", ""), true),
];
/// For each entry of `REUSES`, the write that creates the key before it expires.
const FIRST_USES: [&str; 6] =
    ["SET # 100", "HINCRBY # n 100", "INCRBY # 100", "HSET # n 100", "HSET # old 1", "SADD # old"];

/// Writes an expired key again, and registers the contents that later audits must find.
pub async fn reuse(
    phase: &Phase<'_>,
    guarantee: &'static str,
    (host, key): (usize, &str),
    reuse: Reuse,
) {
    let (write, (field, value), has_ttl) = reuse;
    let ttl = has_ttl.then(|| format!("PEXPIREAT # {DISTANT_MS}"));
    let commands = Vec::from_iter([write.to_string()].into_iter().chain(ttl));
    let outcome = send_transaction(phase, (host, key), &commands).await;
    let is_stored = outcome.reply().is_some();
    phase.history.count("expired keys that were reused", is_stored);
    phase.history.count(guarantee, is_stored);
    let (expected, owned_key) = (Fields::from([(field.into(), value.into())]), key.to_string());
    phase.claim(guarantee, key, move |snapshot| {
        let is_as_written = snapshot.fields(&owned_key) == expected
            && snapshot.expires(&owned_key) == has_ttl.then_some(DISTANT_MS);
        is_as_written && outcome != Outcome::Refused || !is_stored && !snapshot.has(&owned_key)
    });
}

/// Sends the commands as a transaction, so that they form one write.
async fn send_transaction(
    phase: &Phase<'_>,
    (host, key): (usize, &str),
    commands: &[String],
) -> Outcome {
    let commands = Vec::from_iter(commands.iter().map(|command| command.replace('#', key)));
    phase.client.send(host, BatchMode::Transaction, &commands).await.remove(0)
}

/// Writes a key that expires after 500 ms. Returns whether the write was acknowledged.
async fn write_with_short_ttl(phase: &Phase<'_>, host_and_key: (usize, &str), write: &str) -> bool {
    send_transaction(phase, host_and_key, &[write.to_string(), "PEXPIRE # 500".to_string()])
        .await
        .reply()
        .is_some()
}

/// Returns the host numbers of the key's owners. The first one leads reclaim for the key.
async fn owners(world: &World, key: &str) -> Vec<usize> {
    let cluster = world.cluster.lock().await;
    let path = format!("/v1/owners?bucket=redis-0&key={key}");
    let request = HttpRequest {
        headers: vec![("host", "localhost".into())],
        ..HttpRequest::new(Method::GET, path)
    };
    let response =
        cluster.client(Duration::from_secs(20)).send("n0:9098", request).await.expect("a response");
    let owners: Value = serde_json::from_slice(&response.body).expect("JSON");
    let host = |owner: &Value| world.node_ids.iter().position(|id| owner["node"] == **id);
    let hosts = owners["owners"].as_array().unwrap_or_else(|| panic!("{owners}")).iter().map(host);
    hosts.collect::<Option<_>>().expect("known nodes")
}

/// Returns `count` unused keys that have exactly these owners.
async fn keys_with_owners(world: &World, required_owners: &[usize], count: usize) -> Vec<String> {
    let mut keys = Vec::new();
    while keys.len() < count {
        let key = world.new_subject("reuse");
        keys.extend((owners(world, &key).await == required_owners).then_some(key));
    }
    keys
}

/// Reuses keys that expired on the other side of a network partition. `cut_off` is a host in the
/// minority that `split` creates. The keys have the same owners as `reference_key`, none of which
/// is in that minority.
pub async fn across_partition(
    phase: &Phase<'_>,
    (reference_key, cut_off): (&str, usize),
    split: impl Future<Output = ()>,
) {
    let owners = owners(phase, reference_key).await;
    let keys = keys_with_owners(phase, &owners, 2 * REUSES.len()).await;
    let owner = *owners.iter().find(|host| **host < phase.hosts).expect("three owners");
    let (before, during) = keys.split_at(REUSES.len());
    for (key, write) in before.iter().zip(FIRST_USES) {
        assert!(write_with_short_ttl(phase, (owner, key), write).await, "there is no fault yet");
    }
    split.await;
    // Wait until the minority uses fallback replicas.
    sleep_secs(11).await;
    let mut expired_in_minority = Vec::new();
    for ((key, write), next_use) in during.iter().zip(FIRST_USES).zip(REUSES) {
        expired_in_minority.extend(
            write_with_short_ttl(phase, (cut_off, key), write)
                .await
                .then_some((owner, key, next_use)),
        );
    }
    sleep_secs(1).await;
    let before = before.iter().zip(REUSES).map(|(key, next_use)| (cut_off, key, next_use));
    for (host, key, next_use @ (.., has_ttl)) in before.chain(expired_in_minority) {
        reuse(phase, if has_ttl { ENDED } else { INCREMENTS }, (host, key), next_use).await;
    }
}

/// Reuses expired keys that only two of the three owners have erased. The third is behind a slow
/// link or, if `crashes`, loses its erasures in a crash before they are synced.
pub async fn during_erasure(world: &World, crashes: bool) {
    let phase = &Phase::begin(world, Some(Fault::Crash), Duration::ZERO).await;
    let owners = owners(world, &world.new_subject("reuse")).await;
    let [leader, writer, late] = owners[..] else { panic!("the owners are {owners:?}") };
    let keys = keys_with_owners(world, &owners, REUSES.len()).await;
    for (key, write) in keys.iter().zip(FIRST_USES) {
        assert!(write_with_short_ttl(phase, (writer, key), write).await, "there is no fault yet");
    }
    // Delay the leader's erasures on their way to the late owner. Also delay that owner's replies
    // to the writer, so that it gets the new writes at once but no read uses its record.
    let set_lag = |cluster: &Database, ms| {
        for (from, to) in [(leader, late), (late, writer)] {
            cluster.network_faults.set_lag(from, to, Duration::from_millis(ms));
        }
    };
    {
        let (mut cluster, started) = (world.cluster.lock().await, Instant::now());
        let watched = if crashes { late } else { writer };
        set_lag(&cluster, if crashes { 0 } else { 400 });
        while cluster.replica(watched, "redis-0", &keys[0]).await.expect("it runs").found {
            let erased = cluster.erased_on(watched);
            while cluster.erased_on(watched) == erased {
                assert!(started.elapsed().as_secs() < 90, "{} is not erased", keys[0]);
                sleep(Duration::from_millis(10)).await;
            }
        }
        if crashes {
            cluster.crash(late, Crash::DropAll).await;
        }
    }
    let guarantee = if crashes { ERASED } else { ERASING };
    let next_use = keys
        .iter()
        .zip(REUSES)
        .map(|(key, next_use)| reuse(phase, guarantee, (writer, key), next_use));
    join_all(next_use).await;
    set_lag(&*world.cluster.lock().await, 0);
    faults::heal(world).await;
    faults::wait_until_healthy(world).await;
}
