//! The commands of a connection take effect in order across keys, in pipelines and transactions.
//!
//! The manual exempts long sequences of commands of one kind. Every batch here has only two keys,
//! so that exception does not apply.

use std::cell::Cell;

use futures_util::future::join_all;

use super::client::BatchMode;
use super::world::Phase;

const ORDER: &str = "the commands of a connection take effect in order";
const DELETED: &str = "a deleted key stays deleted";
const BATCHES: [BatchMode; 2] = [BatchMode::Pipeline, BatchMode::Transaction];

/// Commands that create the key `#`, in three lists: a plain write, writes that take the key's
/// lease, and atomic writes.
const PLAIN: [&str; 1] = ["SET # 1"];
const LEASED: [&str; 3] = ["HSET # field 1", "SADD # member", "INCR #"];
const ATOMIC: [&str; 3] = ["SET # 1 NX", "HSETNX # field 1", "EVAL @call 1 # SADD member"];

pub async fn run(phase: &Phase<'_>) {
    // Test locks only while healthy, because a write that fails does not stop the release after it.
    let locks = if phase.is_healthy() { 2 } else { 0 };
    tokio::join!(
        biased;
        phase.scatter(locks, async || add_under_lock(phase).await),
        phase.scatter(8, async || publish(phase).await),
    );
}

/// Clients add to a sum under a lock. Each batches the acquire with a read, and the write with the
/// release.
async fn add_under_lock(phase: &Phase<'_>) {
    let subject = phase.new_subject("lock");
    let (lock, sum, additions) = (format!("{subject}lock"), format!("{subject}sum"), Cell::new(0));
    let add = async |name: usize| {
        let (host, batch) = (phase.random_host(), phase.pick(&BATCHES));
        let acquire = [format!("SET {lock} {name} NX PX 600000"), format!("GET {sum}")];
        for _ in 0..4 {
            let replies = phase.client.send(host, batch, &acquire).await;
            if !replies[0].is("OK") {
                phase.history.count("contended locks", true);
                continue;
            }
            let read: u64 = replies[1].reply().and_then(|sum| sum.parse().ok()).unwrap_or(0);
            let release = [format!("DEL {lock}"), format!("EVAL @release 1 {lock} {name}")];
            let write_and_release = [format!("SET {sum} {}", read + 1), phase.pick(&release)];
            if !phase.client.send(host, batch, &write_and_release).await[1].is("1") {
                phase.history.record_violation(
                    "a lock has one holder",
                    &subject,
                    format!("{name} lost it"),
                );
            }
            additions.set(additions.get() + 1);
        }
    };
    join_all((0..3).map(add)).await;
    let additions: u64 = additions.get();
    phase.history.count("additions under a lock", additions);
    phase.claim(ORDER, &subject, move |snapshot| snapshot.number(&sum, "") == additions);
    phase.claim(DELETED, &subject, move |snapshot| !snapshot.has(&lock));
}

/// A writer sends an item and then a flag. A reader that sees the flag change must find the item.
async fn publish(phase: &Phase<'_>) {
    let (subject, client) = (phase.new_subject("pair"), &phase.client);
    let (item, flag) = (format!("{subject}item"), format!("{subject}flag"));
    let any = || phase.pick(phase.pick(&[&PLAIN[..], &LEASED, &ATOMIC]));
    // With sloppy quorums, a read is guaranteed to see a write only if both are atomic.
    let (write, read) = match phase.is_exact() {
        true => (any(), format!("EXISTS {item}")),
        false => (phase.pick(&ATOMIC), format!("EVAL @call 1 {item} EXISTS")),
    };
    let (mut signal, mut signalled) = (any(), "1");
    if phase.is_healthy() && phase.random(0..3) == 0 {
        client.send_one(phase.random_host(), format!("SET {flag} 1")).await;
        (signal, signalled) = (phase.pick(&["DEL #", "EVAL @release 1 # 1"]), "0");
    }
    let writes = [write.replace('#', &item), signal.replace('#', &flag)];
    let (reads, is_written) = ([format!("EXISTS {flag}"), read], Cell::new(false));
    let writer = async {
        let outcomes = client.send(phase.random_host(), phase.pick(&BATCHES), &writes).await;
        is_written.set(true);
        outcomes
    };
    let reader = async {
        let (host, batch) = (phase.random_host(), phase.pick(&BATCHES));
        for _ in 0..8 {
            let is_last = is_written.get();
            let seen = client.send(host, batch, &reads).await;
            if seen[0].is(signalled) {
                return Some(seen[1].clone());
            }
            if is_last {
                break;
            }
            phase.random_sleep(1..10).await;
        }
        None
    };
    let (written, found) = tokio::join!(biased; writer, reader);
    phase.history.count("ordered pairs that a reader saw", found.is_some());
    if written[0].reply().is_some() && found.is_some_and(|found| found.is("0")) {
        phase.history.record_violation(
            ORDER,
            &subject,
            "the flag was seen before the item".to_string(),
        );
    }
    if phase.is_healthy() {
        client.send_one(phase.random_host(), format!("DEL {item} {flag}")).await;
        phase.claim(DELETED, &subject, move |found| !found.has(&item) && !found.has(&flag));
    }
}
