//! Replicas that free expired values by themselves answer every quorum read like replicas that never do.
//!
//! One client runs a script of Redis commands on three replicas. Each command reads and repairs any quorum and is stored on any
//! quorum. In between, time passes, replicas repair each other, and any replica frees what has expired by a clock that is ahead.

#![allow(clippy::unwrap_used)] // a failed call fails the test

use kvasir_core::explore::{Model, search};
use kvasir_core::version::{
    Key, Minter, Only, Payload, Record, Sibling, SiblingSet, Stamp, Step, Until, What,
};

/// By how much a clock may be ahead, and for how long an expired value is kept.
const SKEW: u64 = 1;
const END: u64 = 4;
const PAIRS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Real,
    /// The same during an upgrade, when writes have no timeline.
    Untimed,
    /// The whole record goes.
    Erase,
    /// The dots of the values go with them.
    ForgetDots,
    FreedWins,
    TtlAlone,
    FreeNewerParts,
    NoMinAge,
}

/// Each replica's set, and what it would be if nothing were ever freed.
#[derive(Clone, Hash)]
struct State {
    replicas: [[SiblingSet; 2]; 3],
    now: u64,
    done: usize,
}

struct Expiry(Rule, Vec<&'static str>);

fn command(name: &str, now: u64) -> Step {
    let what = match name {
        "set" => What::Set("old".into(), Until::Ever),
        "setex" => What::Set("new".into(), Until::Time(now + 1)),
        "expire" => What::Live(Until::Time(now + 1)),
        "extend" => What::Live(Until::Time(now + 2)),
        "persist" => What::Live(Until::Ever),
        "append" => What::Write(None, "+".into()),
        "del" => What::Delete,
        field => What::Fields(vec![(field.to_owned().into(), "v".into())]),
    };
    Step {
        only: if matches!(what, What::Live(_)) { Only::Present } else { Only::Always },
        what,
        shows: false,
    }
}

impl Expiry {
    fn merge(&self, one: &SiblingSet, other: &SiblingSet) -> SiblingSet {
        let merged = one.merge(other);
        if self.0 != Rule::FreedWins {
            return merged;
        }
        let least = |dot| {
            [one, other]
                .into_iter()
                .filter_map(|set| set.siblings().get(dot))
                .min_by_key(|sibling| sibling.has_value())
        };
        let siblings = merged.siblings().keys().map(|dot| (*dot, least(dot).unwrap().clone()));
        SiblingSet::from_parts(merged.context().clone(), siblings.collect()).unwrap()
    }

    fn free(&self, set: &mut SiblingSet, now: u64) {
        let before = set.clone();
        let min_age = if self.0 == Rule::NoMinAge { 0 } else { SKEW };
        match (set.free_expired(now + SKEW - min_age), self.0) {
            (true, Rule::Erase) => *set = SiblingSet::new(),
            (true, Rule::ForgetDots) => {
                let kept = before.siblings().iter().filter(|(_, sibling)| !sibling.is_part());
                let kept = Vec::from_iter(kept.map(|(dot, _)| (*dot, set.siblings()[dot].clone())));
                let dots = set
                    .context()
                    .vector()
                    .flat_map(|(actor, last)| (1..=last).map(move |count| actor.dot(count)));
                let context = dots.filter(|dot| {
                    before.siblings().get(dot).is_none_or(|sibling| !sibling.is_part())
                });
                *set = SiblingSet::from_parts(context.collect(), kept.into()).unwrap();
            }
            (true, Rule::FreeNewerParts) => {
                let freed = Sibling { payload: Payload::Void, ..Sibling::tombstone(Stamp(0)) };
                let all = set.siblings().iter().map(|(dot, sibling)| {
                    (*dot, if sibling.is_part() { &freed } else { sibling }.clone())
                });
                *set = SiblingSet::from_parts(set.context().clone(), all.collect()).unwrap();
            }
            _ => {}
        }
    }

    fn run(&self, state: &mut State, (at, reader, writer): (usize, usize, usize)) {
        let State { replicas, now, done } = state;
        for world in [0, 1] {
            let read = self.merge(&replicas[at][world], &replicas[reader][world]);
            (replicas[at][world], replicas[reader][world]) = (read.clone(), read.clone());
            let mut key = Key::of(&read, *now);
            key.take(&command(self.1[*done], *now));
            let Some(change) = key.change(&read) else { continue };
            let stamp = Stamp(Stamp::from_millis(*now).0 + *done as u64);
            let siblings = change.leaves.into_iter().map(|leaf| leaf.sibling(stamp));
            let minted = Minter::new(*done as u64)
                .mint_exactly(Some(Record::merged(read)), (&change.covers, &[]), siblings, &[])
                .unwrap();
            // The weakened rules rebuild sets, which would lose a timeline.
            let minted =
                if self.0 == Rule::Real { minted.timed(change.timing, stamp) } else { minted };
            let whole = minted.delta.sets_ttl() && self.0 != Rule::TtlAlone;
            replicas[writer][world] = self.merge(
                &replicas[writer][world],
                if whole { &minted.record.set } else { &minted.delta },
            );
            replicas[at][world] = minted.record.set;
        }
        *done += 1;
    }

    fn read(
        &self,
        state: &State,
        (one, other): (usize, usize),
        world: usize,
    ) -> Option<(Payload, Option<u64>)> {
        let set = self.merge(&state.replicas[one][world], &state.replicas[other][world]);
        set.latest(state.now).map(|shown| (shown.sibling.payload.clone(), shown.expires_ms))
    }
}

impl Model for Expiry {
    type State = State;
    type Step = (&'static str, [usize; 3]);

    fn initial(&self) -> Vec<State> {
        vec![State { replicas: Default::default(), now: 1, done: 0 }]
    }

    fn steps(&self, state: &State, out: &mut Vec<(Self::Step, State)>) {
        let mut step = |name, nodes, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            // The replicas are interchangeable.
            next.replicas.sort();
            out.push(((name, nodes), next));
        };
        step("tick", [0; 3], &|next| next.now = END.min(next.now + 1));
        (0..3).for_each(|at| {
            step("free", [at; 3], &|next| self.free(&mut next.replicas[at][0], next.now))
        });
        for (at, other) in PAIRS {
            let repaired = |world: usize| {
                self.merge(&state.replicas[at][world], &state.replicas[other][world])
            };
            step("repair", [at, other, other], &|next| next.replicas[at] = [0, 1].map(repaired));
            for writer in (0..3).filter(|writer| *writer != at && state.done < self.1.len()) {
                step(self.1[state.done], [at, other, writer], &|next| {
                    self.run(next, (at, other, writer))
                });
            }
        }
    }

    fn broken(&self, state: &State) -> Option<String> {
        PAIRS.into_iter().filter(|(one, other)| one < other).find_map(|quorum| {
            let [got, expected] = [0, 1].map(|world| self.read(state, quorum, world));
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
fn freeing_changes_no_quorum_read() {
    for (script, rule) in
        SCRIPTS.into_iter().flat_map(|one| [(one, Rule::Real), (one, Rule::Untimed)])
    {
        let verdict = search(&Expiry(rule, script.split(' ').collect()), 1_000_000);
        println!("{script}: {verdict}");
        assert!(verdict.holds() && verdict.is_complete(), "{script}: {verdict}");
    }
}

#[test]
#[ignore = "large model: tests/run slow"]
fn nor_does_it_after_any_two_commands_on_a_key_with_a_ttl() {
    let commands = ["set", "setex", "expire", "extend", "persist", "append", "del", "a", "b"];
    for start in [&["setex"][..], &["a", "expire"]] {
        for rest in commands.into_iter().flat_map(|one| commands.map(|other| [one, other])) {
            let verdict = search(&Expiry(Rule::Real, [start, &rest].concat()), 1_000_000);
            assert!(verdict.holds() && verdict.is_complete(), "{start:?} {rest:?}: {verdict}");
        }
    }
}

#[test]
fn each_rule_is_needed() {
    for rule in [
        Rule::Erase,
        Rule::ForgetDots,
        Rule::FreedWins,
        Rule::TtlAlone,
        Rule::FreeNewerParts,
        Rule::NoMinAge,
    ] {
        let breaks = |script: &&'static str| {
            search(&Expiry(rule, script.split(' ').collect()), 1_000_000).broken_in().is_some()
        };
        assert!(SCRIPTS.iter().any(breaks), "{rule:?} is not refuted");
    }
}
