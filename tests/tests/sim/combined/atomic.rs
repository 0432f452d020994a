//! Conditional commands and scripts on one key are linearizable under any fault. So are a plain
//! `GET` and `DEL`, except under faults at local levels.

use std::cell::RefCell;

use futures_util::future::join_all;
use kvasir_models::linearizability::Operation;
use kvasir_tests::check::linearizable::{Call, NIL, RecordedCall, is_valid_history};

use super::client::Outcome;
use super::world::Phase;

pub async fn run(phase: &Phase<'_>) {
    phase.scatter(4, async || race(phase).await).await;
}

/// Returns a random command and its call in the linearizability model. `seen` is the value that
/// this client last read or wrote.
fn random_command(phase: &Phase<'_>, key: &str, seen: &str) -> (String, Call) {
    let (no_field, new) = (String::new(), format!("v{}", phase.history.tick()));
    let exchange = |new| Call::Exchange { expected: seen.to_string(), new, weak: false };
    match phase.random(0..if phase.is_exact() { 9 } else { 7 }) {
        0 => (format!("SETNX {key} {new}"), Call::Create(no_field, new)),
        1 => (format!("GETSET {key} {new}"), Call::Swap(no_field, new)),
        2 => (format!("GETDEL {key}"), Call::Take(no_field)),
        3 => (format!("APPEND {key} {new}"), Call::Append(new)),
        4 => (format!("EVAL @call 1 {key} GET"), Call::Get(no_field)),
        5 if seen != NIL => (format!("EVAL @release 1 {key} {seen}"), exchange(None)),
        5 | 6 => (format!("EVAL @exchange 1 {key} {seen} {new}"), exchange(Some(new))),
        7 => (format!("GET {key}"), Call::Get(no_field)),
        _ => (format!("DEL {key}"), Call::Remove(no_field)),
    }
}

async fn race(phase: &Phase<'_>) {
    let key = phase.new_subject("atomic");
    let operations = RefCell::new(Vec::<RecordedCall>::new());
    let client = async |_| {
        let (host, mut seen) = (phase.random_host(), NIL.to_string());
        for _ in 0..3 {
            let ((command, call), start) =
                (random_command(phase, &key, &seen), phase.history.tick());
            let (end, reply) = match phase.client.send_one(host, command).await {
                Outcome::Replied(reply) if reply.is_empty() => {
                    (phase.history.tick(), Some(NIL.to_string()))
                }
                Outcome::Replied(reply) => (phase.history.tick(), Some(reply)),
                Outcome::Unknown => (u64::MAX, None),
                Outcome::Refused => return,
            };
            match (&call, &reply) {
                (Call::Swap(_, value), _) | (Call::Get(_), Some(value)) => seen.clone_from(value),
                _ => {}
            }
            let optional = reply.is_none();
            operations.borrow_mut().push(Operation { start, end, optional, call: (call, reply) });
            if optional {
                return;
            }
        }
    };
    join_all((0..3).map(client)).await;
    let (operations, now) = (operations.into_inner(), phase.history.tick());
    phase.history.count("linearizable histories", operations.len() > 3);
    phase.claim("atomic operations are linearizable", &key.clone(), move |snapshot| {
        let value = snapshot.fields(&key).remove("").unwrap_or_else(|| NIL.to_string());
        let call_and_reply = (Call::Get(String::new()), Some(value));
        let last = Operation { start: now, end: now + 1, optional: false, call: call_and_reply };
        is_valid_history(&[&operations[..], &[last]].concat())
    });
}
