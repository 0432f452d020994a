//! Conditional commands and scripts on one key are linearizable, whatever fails. While the cluster
//! is healthy, plain reads and deletes of a string take their place in the same order.

use std::cell::RefCell;

use futures_util::future::join_all;
use kvasir_core::linearizability::Operation;
use kvasir_tests::check::linearizable::{Call, NIL, Recorded, holds};

use super::client::Outcome;
use super::world::Phase;

pub async fn run(phase: &Phase<'_>) {
    phase.scatter(4, async || race(phase).await).await;
}

/// A command and its specification. `seen` is the value that this client last read or wrote.
fn choose(phase: &Phase<'_>, key: &str, seen: &str) -> (String, Call) {
    let (whole, new) = (String::new(), format!("v{}", phase.history.tick()));
    let exchange = |new| Call::Exchange { expected: seen.to_string(), new, weak: false };
    match phase.random(0..if phase.is_healthy() { 9 } else { 7 }) {
        0 => (format!("SETNX {key} {new}"), Call::Create(whole, new)),
        1 => (format!("GETSET {key} {new}"), Call::Swap(whole, new)),
        2 => (format!("GETDEL {key}"), Call::Take(whole)),
        3 => (format!("APPEND {key} {new}"), Call::Append(new)),
        4 => (format!("EVAL @call 1 {key} GET"), Call::Get(whole)),
        5 if seen != NIL => (format!("EVAL @release 1 {key} {seen}"), exchange(None)),
        5 | 6 => (format!("EVAL @exchange 1 {key} {seen} {new}"), exchange(Some(new))),
        7 => (format!("GET {key}"), Call::Get(whole)),
        _ => (format!("DEL {key}"), Call::Remove(whole)),
    }
}

async fn race(phase: &Phase<'_>) {
    let key = phase.subject("atomic");
    let operations = RefCell::new(Vec::<Recorded>::new());
    let client = async |_| {
        let (host, mut seen) = (phase.host(), NIL.to_string());
        for _ in 0..3 {
            let ((command, call), start) = (choose(phase, &key, &seen), phase.history.tick());
            let (end, answer) = match phase.client.ask(host, command).await {
                Outcome::Answered(answer) if answer.is_empty() => {
                    (phase.history.tick(), Some(NIL.to_string()))
                }
                Outcome::Answered(answer) => (phase.history.tick(), Some(answer)),
                Outcome::Unknown => (u64::MAX, None),
                Outcome::Refused => return,
            };
            match (&call, &answer) {
                (Call::Swap(_, value), _) | (Call::Get(_), Some(value)) => seen.clone_from(value),
                _ => {}
            }
            let optional = answer.is_none();
            operations.borrow_mut().push(Operation { start, end, optional, what: (call, answer) });
            if optional {
                return;
            }
        }
    };
    join_all((0..3).map(client)).await;
    let (operations, now) = (operations.into_inner(), phase.history.tick());
    phase.history.count("linearizable histories", operations.len() > 3);
    phase.claim("atomic operations are linearizable", &key.clone(), move |found| {
        let value = found.fields(&key).remove("").unwrap_or_else(|| NIL.to_string());
        let what = (Call::Get(String::new()), Some(value));
        let last = Operation { start: now, end: now + 1, optional: false, what };
        holds(&[&operations[..], &[last]].concat())
    });
}
