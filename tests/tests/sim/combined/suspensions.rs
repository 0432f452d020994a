//! A node stalls while it drains buffers, and is then suspended with writes in its sockets.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;

use super::client::{BatchMode, Outcome};
use super::faults::freeze;
use super::world::Phase;

pub const DRAINED: &str = "a transaction deletes only what it has returned";
pub const FORWARDED: &str = "an abandoned write of a peer does not run";
pub const OVER_REDIS: &str = "an abandoned Redis command does not run";
pub const OVER_HTTP: &str = "an abandoned HTTP request does not run";

pub async fn run(phase: &Phase<'_>) {
    let (hosts, is_over) = (phase.shuffled(0..phase.hosts), Cell::new(false));
    let stalls = async {
        for _ in 0..6 {
            phase.random_sleep(100..300).await;
            freeze(phase, hosts[0], phase.random_sleep(600..800)).await;
        }
        is_over.set(true);
    };
    tokio::join!(biased; stalls, join_all(hosts[1..].iter().map(|other| drain(phase, [hosts[0], *other], &is_over))));
    abandon_writes(phase, hosts[1], &hosts[2..]).await;
}

async fn drain(phase: &Phase<'_>, [drainer, appender]: [usize; 2], is_over: &Cell<bool>) {
    let (key, mut acknowledged, mut drained) =
        (phase.new_subject("buffer"), Vec::new(), String::new());
    let append = async {
        while !is_over.get() {
            let item = phase.history.tick().to_string();
            let outcome = phase.client.send_one(appender, format!("APPEND {key} {item},")).await;
            acknowledged.extend(outcome.reply().map(|_| item));
            phase.random_sleep(50..150).await;
        }
    };
    let take = async {
        let commands = [format!("GET {key}"), format!("DEL {key}")];
        while !is_over.get() {
            match &phase.client.send(drainer, BatchMode::Transaction, &commands).await[0] {
                Outcome::Replied(items) => drained += items,
                Outcome::Refused => phase.random_sleep(1..20).await,
                Outcome::Unknown => return false,
            }
        }
        true
    };
    if let ((), true) = tokio::join!(biased; append, take) {
        phase.history.count(DRAINED, !drained.is_empty());
        phase.claim(DRAINED, &key.clone(), move |snapshot| {
            let all = drained.clone() + &snapshot.fields(&key).remove("").unwrap_or_default();
            let mut distinct = BTreeSet::new();
            all.split(',').all(|item| distinct.insert(item))
                && acknowledged.iter().all(|item| distinct.contains(item.as_str()))
        });
    }
}

async fn abandon_writes(phase: &Phase<'_>, host: usize, others: &[usize]) {
    let cases = [(FORWARDED, 40), (OVER_REDIS, 10), (OVER_HTTP, 2)];
    let cases = cases.map(|(guarantee, count)| {
        (guarantee, Vec::from_iter((0..count).map(|_| phase.new_subject("late"))))
    });
    // Five of these fill a socket.
    let set = |key: &String| format!("SET {key} {}", "s".repeat(16 << 10));
    let pipeline = Vec::from_iter(cases[1].1.iter().map(set));
    let delete = |key| HttpRequest::new(Method::DELETE, format!("/v1/kv/redis-0/{key}"));
    let abandoned = async {
        tokio::join!(
            biased;
            join_all(cases[0].1.iter().map(|key| phase.client.send_one(phase.pick(others), set(key)))),
            phase.client.send(host, BatchMode::Pipeline, &pipeline),
            join_all(cases[2].1.iter().map(|key| phase.client.http(host, delete(key)))),
        )
    };
    let overwrite = async |(guarantee, key): (&'static str, String)| {
        if phase.client.send_one(others[0], format!("EVAL @call 1 {key} SET new")).await.is("OK") {
            phase.history.count(guarantee, true);
            phase.claim(guarantee, &key.clone(), move |snapshot| {
                snapshot.fields(&key).values().eq(["new"])
            });
        }
    };
    let meanwhile = async {
        phase.random_sleep(10_000..60_000).await;
        let all = cases
            .iter()
            .flat_map(|(guarantee, keys)| keys.iter().map(|key| (*guarantee, key.clone())));
        join_all(all.map(overwrite)).await;
    };
    // The node must be frozen before the first write is sent.
    phase.cluster.lock().await.pause(host, true);
    tokio::join!(biased; freeze(phase, host, meanwhile), abandoned);
}
