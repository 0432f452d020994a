//! Checks that freeing the bytes of expired values, which each replica does on its own, never
//! changes the result of a quorum read.
//!
//! One client runs a script of Redis commands on three replicas. Each command reads and repairs any
//! quorum and is stored on any quorum. In between, time passes, replicas repair each other, and any
//! replica frees the values that have expired by a clock that runs ahead.

use kvasir_core::redis::{Condition, Expiry, KeyCommand, KeyOp, RedisKey};
use kvasir_core::version::{DotAllocator, Payload, Record, Sibling, SiblingSet, Timestamp};
use kvasir_models::explore::{Model, search};

/// How far a clock may be ahead, and how long an expired value is kept.
const SKEW_MS: u64 = 1;
const END_MS: u64 = 4;
const PAIRS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Production,
    /// The production rules during an upgrade, when writes carry no expiry timeline.
    NoTimeline,
    /// The whole record is erased.
    Erase,
    /// The dots of freed values are removed too.
    ForgetDots,
    FreedWins,
    TtlAlone,
    FreeNewerElements,
    NoMinAge,
}

/// For each replica, its sibling set and the one that it would have if nothing were ever freed.
#[derive(Clone, Hash)]
struct State {
    replicas: [[SiblingSet; 2]; 3],
    now: u64,
    done: usize,
}

struct ExpiryModel(Rule, Vec<&'static str>);

fn command(name: &str, now: u64) -> KeyCommand {
    let op = match name {
        "set" => KeyOp::Set("old".into(), Expiry::Never),
        "setex" => KeyOp::Set("new".into(), Expiry::At(now + 1)),
        "expire" => KeyOp::SetExpiry(Expiry::At(now + 1)),
        "extend" => KeyOp::SetExpiry(Expiry::At(now + 2)),
        "persist" => KeyOp::SetExpiry(Expiry::Never),
        "append" => KeyOp::WriteRange(None, "+".into()),
        "del" => KeyOp::Delete,
        field => KeyOp::SetFields(vec![(field.to_owned().into(), "v".into())]),
    };
    KeyCommand {
        condition: if matches!(op, KeyOp::SetExpiry(_)) {
            Condition::Present
        } else {
            Condition::Always
        },
        op,
        return_value: false,
    }
}

impl ExpiryModel {
    fn merge(&self, first: &SiblingSet, second: &SiblingSet) -> SiblingSet {
        let merged = first.merge(second);
        if self.0 != Rule::FreedWins {
            return merged;
        }
        let prefer_freed = |dot| {
            [first, second]
                .into_iter()
                .filter_map(|set| set.siblings().get(dot))
                .min_by_key(|sibling| sibling.has_value())
        };
        let siblings =
            merged.siblings().keys().map(|dot| (*dot, prefer_freed(dot).unwrap().clone()));
        SiblingSet::from_parts(merged.context().clone(), siblings.collect()).unwrap()
    }

    fn free(&self, set: &mut SiblingSet, now: u64) {
        let before = set.clone();
        let min_age = if self.0 == Rule::NoMinAge { 0 } else { SKEW_MS };
        match (set.free_expired(now + SKEW_MS - min_age), self.0) {
            (true, Rule::Erase) => *set = SiblingSet::new(),
            (true, Rule::ForgetDots) => {
                let kept = before.siblings().iter().filter(|(_, sibling)| !sibling.is_element());
                let kept = Vec::from_iter(kept.map(|(dot, _)| (*dot, set.siblings()[dot].clone())));
                let dots = set
                    .context()
                    .vector()
                    .flat_map(|(actor, last)| (1..=last).map(move |count| actor.dot(count)));
                let context = dots.filter(|dot| {
                    before.siblings().get(dot).is_none_or(|sibling| !sibling.is_element())
                });
                *set = SiblingSet::from_parts(context.collect(), kept.into()).unwrap();
            }
            (true, Rule::FreeNewerElements) => {
                let freed = Sibling {
                    payload: Payload::KeepTtlTombstone,
                    ..Sibling::tombstone(Timestamp(0))
                };
                let all = set.siblings().iter().map(|(dot, sibling)| {
                    (*dot, if sibling.is_element() { &freed } else { sibling }.clone())
                });
                *set = SiblingSet::from_parts(set.context().clone(), all.collect()).unwrap();
            }
            _ => {}
        }
    }

    fn run(&self, state: &mut State, (at, reader, writer): (usize, usize, usize)) {
        let State { replicas, now, done } = state;
        for variant in [0, 1] {
            let read = self.merge(&replicas[at][variant], &replicas[reader][variant]);
            (replicas[at][variant], replicas[reader][variant]) = (read.clone(), read.clone());
            let mut key = RedisKey::from_set(&read, *now);
            key.apply(&command(self.1[*done], *now));
            let Some(change) = key.into_change(&read) else { continue };
            let timestamp = Timestamp(Timestamp::from_millis(*now).0 + *done as u64);
            let siblings = change.entries.into_iter().map(|entry| entry.into_sibling(timestamp));
            let local_write = DotAllocator::new(*done as u64)
                .write_exact(Some(Record::from_set(read)), (&change.covers, &[]), siblings, &[])
                .unwrap();
            // The weakened rules rebuild sibling sets from parts, which would drop the timeline.
            let local_write = if self.0 == Rule::Production {
                local_write.with_timeline(change.timing, timestamp)
            } else {
                local_write
            };
            let sends_whole_set = local_write.delta.has_ttl_change() && self.0 != Rule::TtlAlone;
            replicas[writer][variant] = self.merge(
                &replicas[writer][variant],
                if sends_whole_set { &local_write.record.set } else { &local_write.delta },
            );
            replicas[at][variant] = local_write.record.set;
        }
        *done += 1;
    }

    fn read(
        &self,
        state: &State,
        (first, second): (usize, usize),
        variant: usize,
    ) -> Option<(Payload, Option<u64>)> {
        let set = self.merge(&state.replicas[first][variant], &state.replicas[second][variant]);
        set.latest(state.now).map(|group| (group.sibling.payload.clone(), group.expires_ms))
    }
}

impl Model for ExpiryModel {
    type State = State;
    type Step = (&'static str, [usize; 3]);

    fn initial(&self) -> Vec<State> {
        vec![State { replicas: Default::default(), now: 1, done: 0 }]
    }

    fn steps(&self, state: &State, out: &mut Vec<(Self::Step, State)>) {
        let mut step = |name, nodes, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            // The replicas are interchangeable, so sort them to merge symmetric states.
            next.replicas.sort();
            out.push(((name, nodes), next));
        };
        step("tick", [0; 3], &|next| next.now = END_MS.min(next.now + 1));
        (0..3).for_each(|at| {
            step("free", [at; 3], &|next| self.free(&mut next.replicas[at][0], next.now))
        });
        for (at, second) in PAIRS {
            let repaired = |variant: usize| {
                self.merge(&state.replicas[at][variant], &state.replicas[second][variant])
            };
            step("repair", [at, second, second], &|next| next.replicas[at] = [0, 1].map(repaired));
            for writer in (0..3).filter(|writer| *writer != at && state.done < self.1.len()) {
                step(self.1[state.done], [at, second, writer], &|next| {
                    self.run(next, (at, second, writer))
                });
            }
        }
    }

    fn violation(&self, state: &State) -> Option<String> {
        PAIRS.into_iter().filter(|(first, second)| first < second).find_map(|quorum| {
            let [got, expected] = [0, 1].map(|variant| self.read(state, quorum, variant));
            (got != expected).then(|| format!("{quorum:?} read {got:?} instead of {expected:?}"))
        })
    }
}

const SCRIPTS: [&str; 9] = [
    "set setex extend",
    "setex persist expire",
    "setex append extend",
    "setex del persist",
    "set expire append persist",
    "a expire b extend",
    "a expire persist b",
    "a expire del b",
    "setex persist append",
];

#[test]
#[ignore = "takes long: tests/run slow"]
fn freeing_changes_no_quorum_read() {
    for (script, rule) in
        SCRIPTS.into_iter().flat_map(|first| [(first, Rule::Production), (first, Rule::NoTimeline)])
    {
        let verdict = search(&ExpiryModel(rule, script.split(' ').collect()), 1_000_000);
        println!("{script}: {verdict}");
        assert!(verdict.holds() && verdict.is_complete(), "{script}: {verdict}");
    }
}

#[test]
#[ignore = "large model: tests/run slow"]
fn freeing_changes_no_read_after_any_two_commands() {
    let commands = ["set", "setex", "expire", "extend", "persist", "append", "del", "a", "b"];
    for start in [&["setex"][..], &["a", "expire"]] {
        for rest in commands.into_iter().flat_map(|first| commands.map(|second| [first, second])) {
            let verdict =
                search(&ExpiryModel(Rule::Production, [start, &rest].concat()), 1_000_000);
            assert!(verdict.holds() && verdict.is_complete(), "{start:?} {rest:?}: {verdict}");
        }
    }
}

#[test]
fn freeing_needs_each_of_its_rules() {
    for rule in [
        Rule::Erase,
        Rule::ForgetDots,
        Rule::FreedWins,
        Rule::TtlAlone,
        Rule::FreeNewerElements,
        Rule::NoMinAge,
    ] {
        let is_violated = |script: &&'static str| {
            search(&ExpiryModel(rule, script.split(' ').collect()), 1_000_000)
                .steps_to_violation()
                .is_some()
        };
        assert!(SCRIPTS.iter().any(is_violated), "{rule:?} is not refuted");
    }
}
