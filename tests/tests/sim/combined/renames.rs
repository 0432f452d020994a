//! While the cluster is healthy, `RENAME` is exact: it behaves as in Redis. Under faults, it never
//! loses a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_models::linearizability::{Operation, is_linearizable};
use tokio::time::{Instant, sleep};

use super::client::{BatchMode, NO_SUCH_KEY, Outcome};
use super::expiry::DISTANT_MS;
use super::faults::{self, Fault};
use super::world::Phase;

const EXACT: &str = "RENAME is exact while the cluster is healthy";
const KEPT: &str = "RENAME never loses an acknowledged write";

pub async fn run(phase: &Phase<'_>) {
    let races = if phase.is_healthy() { 8 } else { 0 };
    let freezes = async {
        while phase.fault == Some(Fault::Freezes) && !phase.is_over() {
            overtake(phase, true).await;
            phase.random_sleep(100..400).await;
        }
    };
    tokio::join!(
        biased;
        phase.scatter(races, async || race(phase).await),
        phase.scatter(if phase.is_healthy() { 2 } else { 8 }, async || uncontended(phase).await),
        phase.scatter(2, async || compete(phase).await),
        phase.scatter(3, async || overtake(phase, false).await),
        phase.scatter(1, async || drain(phase).await),
        freezes,
    );
}

/// A command on the Redis set named `source`.
#[derive(Clone, Copy, Debug)]
enum Call {
    Rename(&'static str),
    Add(&'static str),
    Delete,
}

type Sets = BTreeMap<&'static str, BTreeSet<String>>;

/// Models Redis: returns the sets after the call, and the reply.
fn apply(before: &Sets, call: Call) -> (Sets, &'static str) {
    let (mut sets, flag) = (before.clone(), |yes| if yes { "1" } else { "0" });
    let reply = match call {
        Call::Rename(to) => match sets.remove("source") {
            Some(members) => {
                sets.insert(to, members);
                "OK"
            }
            None => NO_SUCH_KEY,
        },
        Call::Add(member) => flag(sets.entry("source").or_default().insert(member.to_string())),
        Call::Delete => flag(sets.remove("source").is_some()),
    };
    (sets, reply)
}

/// Races a rename with other commands on its source. Some serial order must explain all replies and
/// the final contents of the keys.
async fn race(phase: &Phase<'_>) {
    use Call::{Add, Delete, Rename};
    let subject = phase.new_subject("race");
    phase.client.send_one(phase.random_host(), format!("SADD {subject}source old")).await;
    let rivals: [&[Call]; 5] =
        [&[Delete], &[Rename("one")], &[Rename("two")], &[Add("a"), Rename("one")], &[Add("b")]];
    let clients = [&[Rename("one")][..], phase.pick(&rivals), phase.pick(&rivals)];
    let client = async |calls: &[Call]| {
        let (host, mut operations) = (phase.random_host(), Vec::new());
        phase.random_sleep(0..80).await;
        for call in calls {
            let command = match call {
                Rename(to) => format!("RENAME {subject}source {subject}{to}"),
                Add(member) => format!("SADD {subject}source {member}"),
                Delete => format!("DEL {subject}source"),
            };
            let start = phase.history.tick();
            let outcome = phase.client.send_one(host, command).await;
            phase.history.count("renames that won a race", outcome.is("OK"));
            phase.history.count("renames that lost a race", outcome.is(NO_SUCH_KEY));
            let (end, call_and_outcome) = (phase.history.tick(), Some((*call, outcome)));
            operations.push(Operation { start, end, optional: false, call: call_and_outcome });
        }
        operations
    };
    let mut operations = join_all(clients.map(client)).await.concat();
    // An operation without a call stands for the audit's final read of all keys.
    let now = phase.history.tick();
    operations.push(Operation { start: now, end: now, optional: false, call: None });
    phase.claim(EXACT, &subject.clone(), move |snapshot| {
        let members = |name| snapshot.fields(&format!("{subject}{name}")).into_keys().collect();
        let mut last = Sets::from(["source", "one", "two"].map(|name| (name, members(name))));
        last.retain(|_, members| !members.is_empty());
        let first = Sets::from([("source", BTreeSet::from(["old".to_string()]))]);
        is_linearizable(first, &operations, |sets, call_and_outcome| match call_and_outcome {
            Some((call, outcome)) => {
                let (sets, reply) = apply(sets, *call);
                outcome.is(reply).then_some(sets)
            }
            None => (*sets == last).then(|| sets.clone()),
        })
    });
}

/// An uncontended rename moves a value of any type with its TTL, and its reply or error matches its
/// effect.
async fn uncontended(phase: &Phase<'_>) {
    let subject = phase.new_subject("move");
    let (from, to) = (format!("{subject}from"), format!("{subject}to"));
    let (write, field) = phase.pick(&[("SET 7", ""), ("INCRBY 7", ""), ("HSET field 7", "field")]);
    // A script is atomic, so a majority of the owners stores the key.
    let create = [format!("EVAL @call 1 {from} {write}"), format!("PEXPIREAT {from} {DISTANT_MS}")];
    if !phase.client.send(phase.random_host(), BatchMode::Transaction, &create).await[1].is("1") {
        return;
    }
    // Lets a fault begin between the write and the rename.
    phase.random_sleep(0..if phase.is_healthy() { 1 } else { 3_000 }).await;
    let outcome = phase.client.send_one(phase.random_host(), format!("RENAME {from} {to}")).await;
    phase.history.count("renames that were interrupted", outcome.reply().is_none());
    phase.claim("the effect of RENAME matches its reply", &subject, move |snapshot| {
        let is_intact = |key: &str| {
            snapshot.number(key, field) == 7 && snapshot.expires(key) == Some(DISTANT_MS)
        };
        match outcome {
            Outcome::Replied(_) => !snapshot.has(&from) && is_intact(&to),
            Outcome::Refused => is_intact(&from) && !snapshot.has(&to),
            Outcome::Unknown => is_intact(&from) || is_intact(&to),
        }
    });
}

/// Checks that at most one of two concurrent renames of a key succeeds, also under faults.
async fn compete(phase: &Phase<'_>) {
    let subject = phase.new_subject("claim");
    let keys = ["job", "one", "two"].map(|name| format!("{subject}{name}"));
    if !phase.client.send_one(phase.random_host(), format!("SETNX {} 1", keys[0])).await.is("1") {
        return;
    }
    let rename =
        |to| phase.client.send_one(phase.random_host(), format!("RENAME {} {to}", keys[0]));
    let outcomes = join_all(keys[1..].iter().map(rename)).await;
    if outcomes.iter().all(|outcome| outcome.is("OK")) {
        phase.history.record_violation(
            "one RENAME of a key succeeds",
            &subject,
            "both did".to_string(),
        );
    }
    phase.claim(KEPT, &subject, move |snapshot| keys.iter().any(|key| snapshot.has(key)));
}

/// Two clients race to rename the same sets ("batches"), and the second adds a member to each set
/// first. If `is_frozen`, the first client's node is frozen meanwhile, with each of its renames at
/// a different step.
async fn overtake(phase: &Phase<'_>, is_frozen: bool) {
    let (hosts, client, started) = (phase.shuffled(0..phase.hosts), &phase.client, Instant::now());
    let create = async |_| {
        let batch = phase.new_subject("batch");
        let created =
            client.send_one(hosts[0], format!("EVAL @call 1 {batch}from SADD first")).await;
        created.is("1").then_some(batch)
    };
    let batches = join_all((0..if is_frozen { 8 } else { 1 }).map(create)).await;
    let batches = Vec::from_iter(batches.into_iter().flatten());
    // A rename takes about as long to read its source as the atomic writes above took. The first
    // client gets a head start of 0.7 to 1.7 times that.
    let write_ms = started.elapsed().as_millis() as u64 + 1;
    let rename = |host, batch: &str| client.send_one(host, format!("RENAME {batch}from {batch}to"));
    let first = join_all(batches.iter().map(async |batch| {
        phase.random_sleep(0..write_ms).await;
        rename(hosts[0], batch).await
    }));
    let second = join_all(batches.iter().map(async |batch| {
        let added = client.send_one(hosts[1], format!("SADD {batch}from second")).await;
        (added, rename(hosts[1], batch).await)
    }));
    let second = async {
        sleep(Duration::from_millis(write_ms * 17 / 10)).await;
        if is_frozen { faults::freeze(phase, hosts[0], second).await } else { second.await }
    };
    let (first, second) = tokio::join!(biased; first, second);
    for ((batch, first), (added, renamed)) in batches.into_iter().zip(first).zip(second) {
        phase.history.count("renames that were overtaken", renamed.is("OK") && !first.is("OK"));
        phase.claim(KEPT, &batch.clone(), move |snapshot| {
            let contains =
                |key, member| snapshot.fields(&format!("{batch}{key}")).contains_key(member);
            let is_kept = |member| contains("from", member) || contains("to", member);
            // The member `first` may be gone if the second rename overwrote the result of the
            // first, as it would in Redis.
            (is_kept("first") || contains("to", "second")) && (is_kept("second") || !added.is("1"))
        });
    }
}

/// A collector renames a counter away while clients increment it.
async fn drain(phase: &Phase<'_>) {
    let (subject, is_healthy) = (phase.new_subject("drain"), phase.is_healthy());
    let keys = ["hits", "0", "1", "2"].map(|name| format!("{subject}{name}"));
    let writer = async |host| {
        let mut counted = 0;
        for _ in 0..6 {
            let outcome = phase.client.send_one(host, format!("HINCRBY {} n 1", keys[0])).await;
            if outcome.reply().is_none() {
                break;
            }
            counted += 1;
        }
        counted
    };
    let collector = async {
        for to in &keys[1..] {
            phase.random_sleep(20..60).await;
            let outcome = phase
                .client
                .send_one(phase.random_host(), format!("RENAME {} {to}", keys[0]))
                .await;
            phase.history.count("renames of a busy key", outcome.is("OK"));
        }
    };
    let writers = join_all([phase.random_host(), phase.random_host()].map(writer));
    let counted: u64 = tokio::join!(biased; writers, collector).0.iter().sum();
    phase.claim(if is_healthy { EXACT } else { KEPT }, &subject, move |snapshot| {
        let total: u64 = keys.iter().map(|key| snapshot.number(key, "n")).sum();
        if is_healthy { total == counted } else { total >= counted }
    });
}
