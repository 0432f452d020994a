//! Counters, hashes and sets that live through all faults, and are written on every side of them.
//!
//! Each increment counts once, added members stay and removed ones are gone. While the cluster is
//! healthy, the answers are exact too.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use futures_util::future::join_all;

use super::client::{Batch, Outcome};
use super::snapshot::{Snapshot, fields};
use super::world::{Phase, World};

const EXACT: &str = "merging commands give exact answers while the cluster is healthy";
const ONE_WRITE: &str = "a transaction on one key is one write";

/// A write that was not refused, in logical time.
#[derive(Clone, Copy)]
struct Write {
    start: u64,
    /// None if its outcome is unknown.
    end: Option<u64>,
}

impl Write {
    fn ended(world: &World, start: u64, outcome: &Outcome) -> Option<Self> {
        let end = outcome.answer().map(|_| world.history.tick());
        (*outcome != Outcome::Refused).then_some(Self { start, end })
    }

    fn is_certain(self, during: &Range<u64>) -> bool {
        self.end.is_some_and(|end| end < during.start)
    }

    fn is_possible(self, during: &Range<u64>) -> bool {
        self.start < during.end
    }
}

/// A string counter, or a hash of two counters that each transaction increments together.
struct Counter {
    key: String,
    is_hash: bool,
    increments: RefCell<Vec<Write>>,
    deletes: RefCell<Vec<Write>>,
}

impl Counter {
    /// The values that it can have had within a time.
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
        let outcome = match self.is_hash {
            true => {
                let both = ["left", "right"].map(|field| format!("HINCRBY {key} {field} 1"));
                phase.client.send(phase.host(), Batch::Transaction, &both).await.remove(0)
            }
            false => phase.client.ask(phase.host(), format!("INCR {key}")).await,
        };
        self.increments.borrow_mut().extend(Write::ended(phase, start, &outcome));
        outcome
    }

    async fn compare_fields(&self, phase: &Phase<'_>) {
        if self.is_hash {
            phase.pause(0..40).await;
            let read = phase.client.ask(phase.host(), format!("HGETALL {}", self.key)).await;
            let fields = fields("hash", read.answer().unwrap_or_default());
            if fields.get("left") != fields.get("right") {
                phase.history.broken(ONE_WRITE, &self.key, format!("{fields:?}"));
            }
        }
    }

    async fn run(&self, phase: &Phase<'_>) {
        while !phase.is_over() {
            let start = phase.history.tick();
            let increments = join_all((0..3).map(|_| self.increment(phase)));
            let (outcomes, ()) = tokio::join!(biased; increments, self.compare_fields(phase));
            let answers = outcomes.iter().filter_map(|outcome| outcome.answer()?.parse().ok());
            let answers = BTreeSet::<u64>::from_iter(answers);
            if phase.is_healthy() {
                let (least, most) = self.bounds(&(start..u64::MAX)).into_inner();
                if answers.len() < 3 || answers.iter().any(|n| *n <= least || *n > most) {
                    let detail = format!("{outcomes:?} are not distinct, above {least}, to {most}");
                    phase.history.broken(EXACT, &self.key, detail);
                }
            }
            let what =
                if phase.is_healthy() { "exact increments" } else { "increments under faults" };
            phase.history.count(what, answers.len() as u64);
            phase.pause(300..1_500).await;
        }
    }

    /// The next increments meet a tombstone, or its erasure, or nothing.
    async fn delete(&self, phase: &Phase<'_>) {
        let start = phase.history.tick();
        let outcome = phase.client.ask(phase.host(), format!("DEL {}", self.key)).await;
        self.deletes.borrow_mut().extend(Write::ended(phase, start, &outcome));
        phase.history.count("deleted keys that were reused", outcome.is("1"));
    }

    fn audit(&self, world: &World, found: &Snapshot, during: &Range<u64>) {
        let (key, bounds) = (&self.key, self.bounds(during));
        let names = if self.is_hash { ["left", "right"] } else { ["", ""] };
        let [left, right] = names.map(|name| found.number(key, name));
        if !bounds.contains(&left) {
            let detail = format!("must be {bounds:?} {}", found.show(key));
            world.history.broken("each increment counts exactly once", key, detail);
        }
        if left != right {
            world.history.broken(ONE_WRITE, key, found.show(key));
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
    is_hash: bool,
    members: RefCell<BTreeMap<String, Member>>,
}

impl Collection {
    async fn add(&self, phase: &Phase<'_>) -> Outcome {
        let (key, start) = (&self.key, phase.history.tick());
        let command = match self.is_hash {
            true => format!("HSET {key} m{start} 1"),
            false => format!("SADD {key} m{start}"),
        };
        let outcome = phase.client.ask(phase.host(), command).await;
        let member = Member { added: Write::ended(phase, start, &outcome), removed: None };
        self.members.borrow_mut().insert(format!("m{start}"), member);
        outcome
    }

    async fn remove(&self, phase: &Phase<'_>, name: String) -> Outcome {
        let (verb, start) = (if self.is_hash { "HDEL" } else { "SREM" }, phase.history.tick());
        let outcome = phase.client.ask(phase.host(), format!("{verb} {} {name}", self.key)).await;
        let mut removed = Write::ended(phase, start, &outcome);
        // A remove that has not seen the add is concurrent with it, and loses.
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
        members.iter().filter(|(_, one)| is_present(one)).map(|(name, _)| name.clone()).collect()
    }

    async fn run(&self, phase: &Phase<'_>) {
        while !phase.is_over() {
            let doomed = phase.shuffled(self.present(&(u64::MAX..u64::MAX))).pop();
            let (mut outcomes, removed) = tokio::join!(
                biased;
                join_all((0..2).map(|_| self.add(phase))),
                join_all(doomed.map(|name| self.remove(phase, name))),
            );
            outcomes.extend(removed);
            if phase.is_healthy() && !outcomes.iter().all(|outcome| outcome.is("1")) {
                phase.history.broken(EXACT, &self.key, format!("{outcomes:?} are not all 1"));
            }
            phase.pause(300..1_500).await;
        }
    }

    fn audit(&self, world: &World, found: &Snapshot, during: &Range<u64>) {
        let (found, members) = (found.fields(&self.key), self.members.borrow());
        for name in self.present(during).into_iter().filter(|name| !found.contains_key(name)) {
            world.history.broken("an added member stays", &self.key, format!("lacks {name}"));
        }
        let may_exist = |member: &Member| {
            member.added.is_some_and(|write| write.is_possible(during))
                && !member.removed.is_some_and(|write| write.is_certain(during))
        };
        for name in found.keys().filter(|name| !members.get(*name).is_some_and(may_exist)) {
            let promise = "a removed or refused member is absent";
            world.history.broken(promise, &self.key, format!("has {name}"));
        }
    }
}

pub struct Merging {
    /// Never deleted.
    counters: [Counter; 2],
    /// Deleted at the end of each healthy phase.
    reused: [Counter; 2],
    collections: [Collection; 2],
}

impl Merging {
    pub fn new(world: &World) -> Self {
        let counter = |is_hash| Counter {
            key: world.subject("counter"),
            is_hash,
            increments: RefCell::default(),
            deletes: RefCell::default(),
        };
        let collection = |is_hash| Collection {
            key: world.subject("members"),
            is_hash,
            members: RefCell::default(),
        };
        Self {
            counters: [false, true].map(counter),
            reused: [false, true].map(counter),
            collections: [false, true].map(collection),
        }
    }

    pub async fn run(&self, phase: &Phase<'_>) {
        let reuse = async |counter: &Counter| {
            if phase.is_healthy() {
                counter.run(phase).await;
                counter.delete(phase).await;
            } else if phase.random(0..2) == 0 {
                // Otherwise the tombstone is left to reclaim.
                counter.run(phase).await;
            }
        };
        tokio::join!(
            biased;
            join_all(self.counters.iter().map(|counter| counter.run(phase))),
            join_all(self.reused.iter().map(reuse)),
            join_all(self.collections.iter().map(|collection| collection.run(phase))),
        );
    }

    /// Checks what was read of these keys within a logical time.
    pub fn audit(&self, world: &World, found: &Snapshot, during: &Range<u64>) {
        for counter in self.counters.iter().chain(&self.reused) {
            counter.audit(world, found, during);
        }
        for collection in &self.collections {
            collection.audit(world, found, during);
        }
    }
}
