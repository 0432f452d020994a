//! Counters, hashes, sets and sorted sets that persist through all faults and are written on both
//! sides of a partition.
//!
//! Each increment counts once, added members stay and removed members are gone. The replies are
//! exact and reads are current too, except under faults at local levels.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use futures_util::future::join_all;
use kvasir_core::redis::RedisType;

use super::client::{BatchMode, Outcome};
use super::snapshot::{Snapshot, fields};
use super::world::{Phase, World};

pub const EXACT: &str = "increments, adds and removes give exact answers";
pub const CURRENT: &str = "a read sees every acknowledged write";
pub const READS_UNDER_FAULTS: &str = "current reads under faults";
const ONE_WRITE: &str = "a transaction on one key is one write";

/// The logical start and end time of a write that was not refused.
#[derive(Clone, Copy)]
struct Write {
    start: u64,
    /// `None` if the outcome is unknown.
    end: Option<u64>,
}

impl Write {
    fn from_outcome(world: &World, start: u64, outcome: &Outcome) -> Option<Self> {
        let end = outcome.reply().map(|_| world.history.tick());
        (*outcome != Outcome::Refused).then_some(Self { start, end })
    }

    fn is_certain(self, during: &Range<u64>) -> bool {
        self.end.is_some_and(|end| end < during.start)
    }

    fn is_possible(self, during: &Range<u64>) -> bool {
        self.start < during.end
    }
}

/// A string counter, or a hash or sorted set of two that each transaction increments together.
struct Counter {
    key: String,
    kind: RedisType,
    increments: RefCell<Vec<Write>>,
    deletes: RefCell<Vec<Write>>,
}

impl Counter {
    /// Returns the range of values that the counter can have had within `during`.
    fn bounds(&self, during: &Range<u64>) -> RangeInclusive<u64> {
        let (increments, deletes) = (self.increments.borrow(), self.deletes.borrow());
        let count = |is_counted: &dyn Fn(Write) -> bool| {
            increments.iter().filter(|write| is_counted(**write)).count() as u64
        };
        let last = |is_counted: fn(Write, &Range<u64>) -> bool| {
            deletes.iter().rfind(|delete| is_counted(**delete, during)).map_or(0, |last| last.start)
        };
        let (possible, certain) = (last(Write::is_possible), last(Write::is_certain));
        // An increment with an unknown outcome may take effect after a later delete.
        count(&|write| write.is_certain(during) && write.start > possible)..=count(&|write| {
            write.is_possible(during) && (write.start > certain || write.end.is_none())
        })
    }

    async fn increment(&self, phase: &Phase<'_>) -> Outcome {
        let (key, start) = (&self.key, phase.history.tick());
        // A read may see it while it is under way.
        self.increments.borrow_mut().push(Write { start, end: None });
        let outcome = match self.kind {
            RedisType::String => {
                phase.client.send_one(phase.random_host(), format!("INCR {key}")).await
            }
            kind => {
                let both = ["left", "right"].map(|name| match kind {
                    RedisType::Hash => format!("HINCRBY {key} {name} 1"),
                    _ => format!("ZINCRBY {key} 1 {name}"),
                });
                phase
                    .client
                    .send(phase.random_host(), BatchMode::Transaction, &both)
                    .await
                    .remove(0)
            }
        };
        let mut increments = self.increments.borrow_mut();
        increments.retain(|write| write.start != start);
        increments.extend(Write::from_outcome(phase, start, &outcome));
        outcome
    }

    async fn compare_fields(&self, phase: &Phase<'_>) {
        if self.kind != RedisType::String {
            phase.random_sleep(0..40).await;
            let read = match self.kind {
                RedisType::Hash => format!("HGETALL {}", self.key),
                _ => format!("ZRANGE {} 0 9 WITHSCORES", self.key),
            };
            let read = phase.client.send_one(phase.random_host(), read).await;
            let fields = fields("hash", read.reply().unwrap_or_default());
            if fields.get("left") != fields.get("right") {
                phase.history.record_violation(ONE_WRITE, &self.key, format!("{fields:?}"));
            }
        }
    }

    async fn check_read(&self, phase: &Phase<'_>) {
        let (key, start) = (&self.key, phase.history.tick());
        let read = match self.kind {
            RedisType::String => format!("GET {key}"),
            RedisType::Hash => format!("HGET {key} left"),
            _ => format!("ZSCORE {key} left"),
        };
        let outcome = phase.client.send_one(phase.random_host(), read).await;
        let Some(reply) = outcome.reply() else { return };
        let bounds = self.bounds(&(start..phase.history.tick()));
        if !bounds.contains(&reply.parse().unwrap_or(0)) {
            phase.history.record_violation(CURRENT, key, format!("{reply:?} is not {bounds:?}"));
        }
        phase.history.count(READS_UNDER_FAULTS, !phase.is_healthy());
    }

    /// Reads through random nodes for a whole phase, whether or not increments have to wait.
    async fn check_reads(&self, phase: &Phase<'_>) {
        phase
            .scatter(if phase.is_exact() { 12 } else { 0 }, async || self.check_read(phase).await)
            .await;
    }

    async fn run(&self, phase: &Phase<'_>) {
        while !phase.is_over() {
            let start = phase.history.tick();
            let increments = join_all((0..3).map(|_| self.increment(phase)));
            let (outcomes, ()) = tokio::join!(biased; increments, self.compare_fields(phase));
            let replies = outcomes.iter().filter_map(|outcome| outcome.reply()?.parse().ok());
            let replies = BTreeSet::<u64>::from_iter(replies);
            if phase.is_exact() {
                let answered = outcomes.iter().filter_map(Outcome::reply).count();
                let (min, max) = self.bounds(&(start..u64::MAX)).into_inner();
                if replies.len() < answered || replies.iter().any(|n| *n <= min || *n > max) {
                    let detail = format!("{outcomes:?} are not distinct, above {min}, to {max}");
                    phase.history.record_violation(EXACT, &self.key, detail);
                }
            }
            let counter_name =
                if phase.is_healthy() { "exact increments" } else { "increments under faults" };
            phase.history.count(counter_name, replies.len() as u64);
            phase.random_sleep(300..1_500).await;
        }
    }

    /// Deletes the counter. Depending on how far reclaim has got, the next increments find a
    /// tombstone, a tombstone that only some owners have erased, or no record.
    async fn delete(&self, phase: &Phase<'_>) {
        let start = phase.history.tick();
        let outcome = phase.client.send_one(phase.random_host(), format!("DEL {}", self.key)).await;
        self.deletes.borrow_mut().extend(Write::from_outcome(phase, start, &outcome));
        phase.history.count("deleted keys that were reused", outcome.is("1"));
    }

    fn audit(&self, world: &World, snapshot: &Snapshot, during: &Range<u64>) {
        let (key, bounds) = (&self.key, self.bounds(during));
        let names = if self.kind == RedisType::String { ["", ""] } else { ["left", "right"] };
        let [left, right] = names.map(|name| snapshot.number(key, name));
        if !bounds.contains(&left) {
            let detail = format!("must be {bounds:?} {}", snapshot.describe(key));
            world.history.record_violation("each increment counts exactly once", key, detail);
        }
        if left != right {
            world.history.record_violation(ONE_WRITE, key, snapshot.describe(key));
        }
    }
}

/// A member or field, which is added once and removed at most once.
struct Member {
    added: Option<Write>,
    removed: Option<Write>,
}

struct Collection {
    key: String,
    kind: RedisType,
    members: RefCell<BTreeMap<String, Member>>,
}

impl Collection {
    async fn add(&self, phase: &Phase<'_>) -> Outcome {
        let (key, start) = (&self.key, phase.history.tick());
        let command = match self.kind {
            RedisType::Hash => format!("HSET {key} m{start} 1"),
            RedisType::SortedSet => format!("ZADD {key} {start} m{start}"),
            _ => format!("SADD {key} m{start}"),
        };
        let outcome = phase.client.send_one(phase.random_host(), command).await;
        let member = Member { added: Write::from_outcome(phase, start, &outcome), removed: None };
        self.members.borrow_mut().insert(format!("m{start}"), member);
        outcome
    }

    async fn remove(&self, phase: &Phase<'_>, name: String) -> Outcome {
        let (key, start, score) = (&self.key, phase.history.tick(), &name[1..]);
        let command = match self.kind {
            RedisType::Hash => format!("HDEL {key} {name}"),
            RedisType::SortedSet if start % 2 == 0 => format!("ZREM {key} {name}"),
            RedisType::SortedSet => format!("ZREMRANGEBYSCORE {key} {score} {score}"),
            _ => format!("SREM {key} {name}"),
        };
        let outcome = phase.client.send_one(phase.random_host(), command).await;
        let mut removed = Write::from_outcome(phase, start, &outcome);
        // A remove that did not reply 1 has not seen the add, so the member may survive. Treat its
        // outcome as unknown.
        removed.iter_mut().filter(|_| !outcome.is("1")).for_each(|write| write.end = None);
        self.members.borrow_mut().get_mut(&name).expect("a member").removed = removed;
        phase.history.count("removed members", outcome.is("1"));
        outcome
    }

    fn present(&self, during: &Range<u64>) -> Vec<String> {
        let is_present = |member: &Member| {
            member.added.is_some_and(|write| write.is_certain(during))
                && !member.removed.is_some_and(|write| write.is_possible(during))
        };
        let members = self.members.borrow();
        members
            .iter()
            .filter(|(_, member)| is_present(member))
            .map(|(name, _)| name.clone())
            .collect()
    }

    async fn run(&self, phase: &Phase<'_>) {
        while !phase.is_over() {
            let to_remove = phase.shuffled(self.present(&(u64::MAX..u64::MAX))).pop();
            let (mut outcomes, removed) = tokio::join!(
                biased;
                join_all((0..2).map(|_| self.add(phase))),
                join_all(to_remove.map(|name| self.remove(phase, name))),
            );
            outcomes.extend(removed);
            if phase.is_exact() && outcomes.iter().filter_map(Outcome::reply).any(|n| n != "1") {
                phase.history.record_violation(
                    EXACT,
                    &self.key,
                    format!("{outcomes:?} are not all 1"),
                );
            }
            phase.random_sleep(300..1_500).await;
        }
    }

    fn audit(&self, world: &World, snapshot: &Snapshot, during: &Range<u64>) {
        let (snapshot, members) = (snapshot.fields(&self.key), self.members.borrow());
        for name in self.present(during).into_iter().filter(|name| !snapshot.contains_key(name)) {
            world.history.record_violation(
                "an added member stays",
                &self.key,
                format!("lacks {name}"),
            );
        }
        let may_exist = |member: &Member| {
            member.added.is_some_and(|write| write.is_possible(during))
                && !member.removed.is_some_and(|write| write.is_certain(during))
        };
        for name in snapshot.keys().filter(|name| !members.get(*name).is_some_and(may_exist)) {
            let guarantee = "a removed or refused member is absent";
            world.history.record_violation(guarantee, &self.key, format!("has {name}"));
        }
    }
}

pub struct Merging {
    /// Never deleted.
    counters: [Counter; 3],
    /// Deleted at the end of each healthy phase.
    reused: [Counter; 3],
    collections: [Collection; 3],
}

impl Merging {
    pub fn new(world: &World) -> Self {
        let counter = |kind| Counter {
            key: world.new_subject("counter"),
            kind,
            increments: RefCell::default(),
            deletes: RefCell::default(),
        };
        let collection = |kind| Collection {
            key: world.new_subject("members"),
            kind,
            members: RefCell::default(),
        };
        Self {
            counters: [RedisType::String, RedisType::Hash, RedisType::SortedSet].map(counter),
            reused: [RedisType::String, RedisType::Hash, RedisType::SortedSet].map(counter),
            collections: [RedisType::Set, RedisType::Hash, RedisType::SortedSet].map(collection),
        }
    }

    pub async fn run(&self, phase: &Phase<'_>) {
        let reuse = async |counter: &Counter| {
            if phase.is_healthy() {
                counter.run(phase).await;
                counter.delete(phase).await;
            } else if phase.random(0..2) == 0 {
                // In the other half of the faulty phases, reclaim gets to erase the tombstone.
                counter.run(phase).await;
            }
        };
        tokio::join!(
            biased;
            join_all(self.counters.iter().map(|counter| counter.run(phase))),
            join_all(self.counters.iter().map(|counter| counter.check_reads(phase))),
            join_all(self.reused.iter().map(reuse)),
            join_all(self.collections.iter().map(|collection| collection.run(phase))),
        );
    }

    /// Checks these keys in a snapshot that was taken within the logical time `during`.
    pub fn audit(&self, world: &World, snapshot: &Snapshot, during: &Range<u64>) {
        for counter in self.counters.iter().chain(&self.reused) {
            counter.audit(world, snapshot, during);
        }
        for collection in &self.collections {
            collection.audit(world, snapshot, during);
        }
    }
}
