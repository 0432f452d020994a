//! Redis clients that update counters and a Redis set, and a check of the final state. Every
//! acknowledged increment must count exactly once, in whatever order the nodes received it, and
//! every added member must be present.
//!
//! A command with an unknown outcome may have been applied completely or not at all. One client
//! resets counters with GETSET, so the values that GETSET returned plus the final value must equal
//! the sum of the increments.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::RedisClient;
use super::redis::outcome;
use super::resp::Reply;
use crate::check::{Outcome, Violation};

/// The number of counter keys, and of counter fields in one hash.
const COUNTERS: usize = 3;
/// Longest pause between two commands of a client.
const PAUSE_MS: u64 = 300;

/// The range of values that a counter may have.
#[derive(Debug, Clone, Copy, Default)]
struct ExpectedSum {
    certain: i64,
    /// The sums of the negative and of the positive increments whose outcome is unknown.
    uncertain: (i64, i64),
    /// Whether a GETSET with an unknown outcome may have removed an unknown amount.
    is_unknown: bool,
}

/// The expected state, shared by all clients.
#[derive(Default)]
pub struct Tally {
    counters: RefCell<BTreeMap<(String, Option<String>), ExpectedSum>>,
    members: RefCell<BTreeMap<String, Outcome>>,
    next: Cell<u64>,
    acknowledged: Cell<usize>,
    violations: RefCell<Vec<Violation>>,
}

fn split_args(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_string())).collect()
}

fn miscounted(key: &str, found: String, expected: String) -> Violation {
    Violation::Miscounted { key: key.to_string(), found, expected }
}

impl Tally {
    /// Sends commands while `keep_running` returns true. Only one client may set `resets_counters`.
    pub async fn drive(
        &self,
        (seed, resets_counters): (u64, bool),
        servers: &[String],
        client: &RedisClient,
        keep_running: &dyn Fn() -> bool,
    ) {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7a11);
        while keep_running() {
            let server = &servers[rng.random_range(0..servers.len())];
            let number = rng.random_range(0..COUNTERS);
            let amount = rng.random_range(-3..9) * 10_i64.pow(rng.random_range(0..6));
            match rng.random_range(0..10) {
                0..4 => self.add(format!("count-{number}"), None, amount, (server, client)).await,
                4..7 => {
                    let field = Some(format!("f{number}"));
                    self.add("fields".to_string(), field, amount, (server, client)).await;
                }
                7 if resets_counters => {
                    self.reset(format!("count-{number}"), (server, client)).await
                }
                _ => self.add_member(server, client).await,
            }
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..PAUSE_MS))).await;
        }
    }

    async fn send(
        &self,
        line: &str,
        (server, client): (&str, &RedisClient),
    ) -> (Outcome, Option<Reply>) {
        let reply =
            client.send(server, &[split_args(line)]).await.map(|mut replies| replies.remove(0));
        let (outcome, problem) = outcome(&reply);
        match problem
            .filter(|message| ["ERR", "WRONGTYPE"].iter().any(|word| message.starts_with(word)))
        {
            Some(message) => {
                self.violations.borrow_mut().push(miscounted(line, message, "an answer".into()))
            }
            None if outcome == Outcome::Ok => self.acknowledged.set(self.acknowledged.get() + 1),
            None => {}
        }
        (outcome, reply.ok())
    }

    async fn add(
        &self,
        key: String,
        field: Option<String>,
        delta: i64,
        target: (&str, &RedisClient),
    ) {
        let line = match &field {
            None => format!("INCRBY {key} {delta}"),
            Some(field) => format!("HINCRBY {key} {field} {delta}"),
        };
        let (outcome, _) = self.send(&line, target).await;
        let mut counters = self.counters.borrow_mut();
        let sum = counters.entry((key, field)).or_default();
        match outcome {
            Outcome::Ok => sum.certain += delta,
            Outcome::Unknown if delta < 0 => sum.uncertain.0 += delta,
            Outcome::Unknown => sum.uncertain.1 += delta,
            Outcome::Fail => {}
        }
    }

    async fn reset(&self, key: String, target: (&str, &RedisClient)) {
        let (outcome, reply) = self.send(&format!("GETSET {key} 0"), target).await;
        let mut counters = self.counters.borrow_mut();
        let sum = counters.entry((key, None)).or_default();
        match (outcome, reply) {
            (Outcome::Ok, Some(Reply::Bytes(taken))) => {
                let taken =
                    std::str::from_utf8(&taken).ok().and_then(|text| text.parse::<i64>().ok());
                sum.certain -= taken.unwrap_or_default();
            }
            (Outcome::Unknown, _) => sum.is_unknown = true,
            _ => {}
        }
    }

    async fn add_member(&self, server: &str, client: &RedisClient) {
        let name = format!("m{}", self.next.replace(self.next.get() + 1));
        let (outcome, _) = self.send(&format!("SADD members {name}"), (server, client)).await;
        self.members.borrow_mut().insert(name, outcome);
    }

    /// Reads everything from each server, and checks it against the expected state.
    pub async fn check(self, servers: &[String], client: &RedisClient) -> Vec<Violation> {
        let (mut violations, counters, members) =
            (self.violations.take(), self.counters.take(), self.members.take());
        if self.acknowledged.get() == 0 {
            violations.push(Violation::Vacuous("nothing was counted".to_string()));
        }
        for server in servers {
            for ((key, field), sum) in counters.iter().filter(|(_, sum)| !sum.is_unknown) {
                let line = match field {
                    None => format!("GET {key}"),
                    Some(field) => format!("HGET {key} {field}"),
                };
                let reply = client.send(server, &[split_args(&line)]).await;
                let found = match reply.as_deref() {
                    Ok([Reply::Bytes(text)]) => {
                        std::str::from_utf8(text).ok().and_then(|text| text.parse().ok())
                    }
                    Ok([Reply::Null]) => Some(0),
                    _ => None,
                };
                let (min, max) = (sum.certain + sum.uncertain.0, sum.certain + sum.uncertain.1);
                if found.is_none_or(|found| !(min..=max).contains(&found)) {
                    let expected = format!("{min} to {max}");
                    violations.push(miscounted(
                        &format!("{line} at {server}"),
                        format!("{reply:?}"),
                        expected,
                    ));
                }
            }
            let reply = client.send(server, &[split_args("SMEMBERS members")]).await;
            let found: BTreeSet<String> = match reply.as_deref() {
                Ok([Reply::Array(names)]) => names.iter().filter_map(name).collect(),
                _ => BTreeSet::new(),
            };
            for (name, outcome) in &members {
                let is_consistent = match outcome {
                    Outcome::Ok => found.contains(name),
                    Outcome::Fail => !found.contains(name),
                    Outcome::Unknown => true,
                };
                if !is_consistent {
                    violations.push(miscounted(
                        &format!("{name} at {server}"),
                        format!("{}", found.contains(name)),
                        format!("{outcome:?}"),
                    ));
                }
            }
        }
        violations
    }
}

fn name(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Bytes(name) => String::from_utf8(name.to_vec()).ok(),
        _ => None,
    }
}
