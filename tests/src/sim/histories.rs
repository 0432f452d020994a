//! Records what concurrent clients observe, in histories that are short enough to check.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use kvasir_client::SendError;
use kvasir_models::linearizability::Operation;

use crate::check::linearizable::{Call, NIL, RecordedCall, is_valid_history};
use crate::load::RedisClient;
use crate::load::resp::Reply;

/// A history is replaced by a new one after this many unknown outcomes, or `OPERATIONS_MAX`
/// operations, to keep its linearizability check fast.
const UNKNOWN_MAX: usize = 4;
const OPERATIONS_MAX: usize = 300;
/// The Redis errors that promise that nothing was stored.
const REFUSALS: [&str; 4] = ["-TRYAGAIN", "-NOTRUN", "-MISCONF", "-LOADING"];

pub(super) enum Outcome {
    Replied(String),
    Rejected,
    Unknown,
}

#[derive(Default)]
pub(super) struct Histories {
    /// The name that is in use for each prefix.
    current: BTreeMap<String, String>,
    pub keys: BTreeMap<String, Vec<RecordedCall>>,
    /// Operation counts: replied, rejected, unknown.
    pub outcomes: [u64; 3],
    /// A logical clock that orders starts and ends, even within one millisecond.
    clock: u64,
}

impl Histories {
    pub fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the name of a history that has room for another operation.
    pub fn key(&mut self, prefix: String) -> String {
        let is_usable = |history: &Vec<RecordedCall>| {
            history.len() < OPERATIONS_MAX
                && history.iter().filter(|operation| operation.optional).count() < UNKNOWN_MAX
        };
        match self.current.get(&prefix) {
            Some(key) if self.keys.get(key).is_none_or(is_usable) => key.clone(),
            _ => {
                let key = format!("{prefix}-{}", self.tick());
                self.current.insert(prefix, key.clone());
                key
            }
        }
    }

    /// Runs a request, records it in a history and returns its reply.
    pub async fn record(
        histories: &RefCell<Self>,
        (key, call): (&str, Call),
        request: impl Future<Output = Outcome>,
    ) -> Option<String> {
        let start = histories.borrow_mut().tick();
        let outcome = request.await;
        let histories = &mut *histories.borrow_mut();
        let (kind, end, reply) = match outcome {
            Outcome::Replied(reply) => (0, histories.tick(), Some(reply)),
            Outcome::Rejected => (1, 0, None),
            Outcome::Unknown => (2, u64::MAX, None),
        };
        histories.outcomes[kind] += 1;
        if reply.is_some() || (end > 0 && call.may_write()) {
            let operation =
                Operation { start, end, optional: reply.is_none(), call: (call, reply.clone()) };
            histories.keys.entry(key.to_string()).or_default().push(operation);
        }
        reply
    }

    /// Lists each history that is not linearizable.
    pub fn violations(&self) -> impl Iterator<Item = String> {
        self.keys.iter().filter(|(_, history)| !is_valid_history(history)).map(|(key, history)| {
            let lines = history.iter().map(|operation| {
                format!("\n  {}..{} {:?}", operation.start, operation.end, operation.call)
            });
            format!("{key} is not linearizable:{}", String::from_iter(lines))
        })
    }
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Simple(word) => word,
        Reply::Error(message) => format!("-{message}"),
        Reply::Number(number) => number.to_string(),
        Reply::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Reply::Null => NIL.to_string(),
        Reply::Array(replies) => Vec::from_iter(replies.into_iter().map(text)).join(" "),
    }
}

/// Sends Redis commands in one pipeline, and returns the outcome of the last.
pub(super) async fn send(client: &RedisClient, host: usize, commands: &[&[&str]]) -> Outcome {
    let words =
        |words: &&[&str]| Vec::from_iter(words.iter().map(|word| Bytes::from(word.to_string())));
    let replies =
        client.send(&format!("n{host}:6379"), &Vec::from_iter(commands.iter().map(words))).await;
    match replies.map(|replies| Reply::last_of(replies).map(text)) {
        Err(SendError::NotSent(_)) => Outcome::Rejected,
        Ok(Some(reply)) if REFUSALS.iter().any(|code| reply.starts_with(code)) => Outcome::Rejected,
        // Any other error is recorded as a reply, which the specification then rejects.
        Ok(Some(reply)) if !reply.starts_with("-UNKNOWN") => Outcome::Replied(reply),
        _ => Outcome::Unknown,
    }
}
