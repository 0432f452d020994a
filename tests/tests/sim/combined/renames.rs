//! `RENAME` is exact while the cluster is healthy, and never loses a write under faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::linearizability::{Operation, is_linearizable};
use tokio::time::{Instant, sleep};

use super::client::{Batch, NO_SUCH_KEY, Outcome};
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
            phase.pause(100..400).await;
        }
    };
    tokio::join!(
        biased;
        phase.scatter(races, async || race(phase).await),
        phase.scatter(if phase.is_healthy() { 2 } else { 8 }, async || alone(phase).await),
        phase.scatter(2, async || compete(phase).await),
        phase.scatter(3, async || overtake(phase, false).await),
        phase.scatter(1, async || drain(phase).await),
        freezes,
    );
}

/// A command on the set `source`.
#[derive(Clone, Copy, Debug)]
enum Call {
    Rename(&'static str),
    Add(&'static str),
    Delete,
}

type Sets = BTreeMap<&'static str, BTreeSet<String>>;

/// What Redis does and answers.
fn apply(before: &Sets, call: Call) -> (Sets, &'static str) {
    let (mut sets, flag) = (before.clone(), |yes| if yes { "1" } else { "0" });
    let answer = match call {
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
    (sets, answer)
}

/// A rename races with other commands on its source. Some order must explain all answers, and
/// what the keys hold afterwards.
async fn race(phase: &Phase<'_>) {
    use Call::{Add, Delete, Rename};
    let subject = phase.subject("race");
    phase.client.ask(phase.host(), format!("SADD {subject}source old")).await;
    let rivals: [&[Call]; 5] =
        [&[Delete], &[Rename("one")], &[Rename("two")], &[Add("a"), Rename("one")], &[Add("b")]];
    let clients = [&[Rename("one")][..], phase.pick(&rivals), phase.pick(&rivals)];
    let client = async |calls: &[Call]| {
        let (host, mut operations) = (phase.host(), Vec::new());
        phase.pause(0..80).await;
        for call in calls {
            let command = match call {
                Rename(to) => format!("RENAME {subject}source {subject}{to}"),
                Add(member) => format!("SADD {subject}source {member}"),
                Delete => format!("DEL {subject}source"),
            };
            let start = phase.history.tick();
            let outcome = phase.client.ask(host, command).await;
            phase.history.count("renames that won a race", outcome.is("OK"));
            phase.history.count("renames that lost a race", outcome.is(NO_SUCH_KEY));
            let (end, what) = (phase.history.tick(), Some((*call, outcome)));
            operations.push(Operation { start, end, optional: false, what });
        }
        operations
    };
    let mut operations = join_all(clients.map(client)).await.concat();
    // The operation without a call is the audit.
    let now = phase.history.tick();
    operations.push(Operation { start: now, end: now, optional: false, what: None });
    phase.claim(EXACT, &subject.clone(), move |found| {
        let members = |name| found.fields(&format!("{subject}{name}")).into_keys().collect();
        let mut last = Sets::from(["source", "one", "two"].map(|name| (name, members(name))));
        last.retain(|_, members| !members.is_empty());
        let first = Sets::from([("source", BTreeSet::from(["old".to_string()]))]);
        is_linearizable(first, &operations, |sets, what| match what {
            Some((call, outcome)) => {
                let (sets, answer) = apply(sets, *call);
                outcome.is(answer).then_some(sets)
            }
            None => (*sets == last).then(|| sets.clone()),
        })
    });
}

/// A rename that nobody disturbs moves any type with its TTL, and its error says what it did.
async fn alone(phase: &Phase<'_>) {
    let subject = phase.subject("move");
    let (from, to) = (format!("{subject}from"), format!("{subject}to"));
    let (write, field) = phase.pick(&[("SET 7", ""), ("INCRBY 7", ""), ("HSET field 7", "field")]);
    // By a script, so that a majority of the owners has it.
    let create = [format!("EVAL @call 1 {from} {write}"), format!("PEXPIREAT {from} {DISTANT_MS}")];
    if !phase.client.send(phase.host(), Batch::Transaction, &create).await[1].is("1") {
        return;
    }
    // So that a fault can begin between the two.
    phase.pause(0..if phase.is_healthy() { 1 } else { 3_000 }).await;
    let outcome = phase.client.ask(phase.host(), format!("RENAME {from} {to}")).await;
    phase.history.count("renames that were interrupted", outcome.answer().is_none());
    phase.claim("RENAME does what its answer says", &subject, move |found| {
        let is_whole =
            |key: &str| found.number(key, field) == 7 && found.expires(key) == Some(DISTANT_MS);
        match outcome {
            Outcome::Answered(_) => !found.has(&from) && is_whole(&to),
            Outcome::Refused => is_whole(&from) && !found.has(&to),
            Outcome::Unknown => is_whole(&from) || is_whole(&to),
        }
    });
}

/// Of two clients that rename one key, at most one succeeds, also under faults.
async fn compete(phase: &Phase<'_>) {
    let subject = phase.subject("claim");
    let keys = ["job", "one", "two"].map(|name| format!("{subject}{name}"));
    if !phase.client.ask(phase.host(), format!("SETNX {} 1", keys[0])).await.is("1") {
        return;
    }
    let rename = |to| phase.client.ask(phase.host(), format!("RENAME {} {to}", keys[0]));
    let outcomes = join_all(keys[1..].iter().map(rename)).await;
    if outcomes.iter().all(|outcome| outcome.is("OK")) {
        phase.history.broken("one RENAME of a key succeeds", &subject, "both did".to_string());
    }
    phase.claim(KEPT, &subject, move |found| keys.iter().any(|key| found.has(key)));
}

/// Two workers claim batches by renaming them, and the second adds to each before it does. The
/// first may be frozen meanwhile, with each of its renames at another step.
async fn overtake(phase: &Phase<'_>, is_frozen: bool) {
    let (hosts, client, began) = (phase.shuffled(0..phase.hosts), &phase.client, Instant::now());
    let create = async |_| {
        let batch = phase.subject("batch");
        let created = client.ask(hosts[0], format!("EVAL @call 1 {batch}from SADD first")).await;
        created.is("1").then_some(batch)
    };
    let batches = join_all((0..if is_frozen { 8 } else { 1 }).map(create)).await;
    let batches = Vec::from_iter(batches.into_iter().flatten());
    // A rename has read its source after about the time of an atomic write. The first worker gets
    // a head start of 0.7 to 1.7 times that.
    let write_ms = began.elapsed().as_millis() as u64 + 1;
    let rename = |host, batch: &str| client.ask(host, format!("RENAME {batch}from {batch}to"));
    let first = join_all(batches.iter().map(async |batch| {
        phase.pause(0..write_ms).await;
        rename(hosts[0], batch).await
    }));
    let second = join_all(batches.iter().map(async |batch| {
        let added = client.ask(hosts[1], format!("SADD {batch}from second")).await;
        (added, rename(hosts[1], batch).await)
    }));
    let second = async {
        sleep(Duration::from_millis(write_ms * 17 / 10)).await;
        if is_frozen { faults::freeze(phase, hosts[0], second).await } else { second.await }
    };
    let (first, second) = tokio::join!(biased; first, second);
    for ((batch, first), (added, renamed)) in batches.into_iter().zip(first).zip(second) {
        phase.history.count("renames that were overtaken", renamed.is("OK") && !first.is("OK"));
        phase.claim(KEPT, &batch.clone(), move |found| {
            let holds = |key, member| found.fields(&format!("{batch}{key}")).contains_key(member);
            let is_kept = |member| holds("from", member) || holds("to", member);
            // Two renames in a row replace the first batch with the second, as in Redis.
            (is_kept("first") || holds("to", "second")) && (is_kept("second") || !added.is("1"))
        });
    }
}

/// A collector renames a counter away while clients increment it.
async fn drain(phase: &Phase<'_>) {
    let (subject, is_healthy) = (phase.subject("drain"), phase.is_healthy());
    let keys = ["hits", "0", "1", "2"].map(|name| format!("{subject}{name}"));
    let writer = async |host| {
        let mut counted = 0;
        for _ in 0..6 {
            let outcome = phase.client.ask(host, format!("HINCRBY {} n 1", keys[0])).await;
            if outcome.answer().is_none() {
                break;
            }
            counted += 1;
        }
        counted
    };
    let collector = async {
        for to in &keys[1..] {
            phase.pause(20..60).await;
            let outcome = phase.client.ask(phase.host(), format!("RENAME {} {to}", keys[0])).await;
            phase.history.count("renames of a busy key", outcome.is("OK"));
        }
    };
    let writers = join_all([phase.host(), phase.host()].map(writer));
    let counted: u64 = tokio::join!(biased; writers, collector).0.iter().sum();
    phase.claim(if is_healthy { EXACT } else { KEPT }, &subject, move |found| {
        let total: u64 = keys.iter().map(|key| found.number(key, "n")).sum();
        if is_healthy { total == counted } else { total >= counted }
    });
}
