//! Checks that folding the increments of ended boots never changes a number, on any owner.
//!
//! Three boots have each incremented a field, and left that on one of two owners, in a message or
//! in a fallback replica. A client overwrites the field after reading any one replica, while two
//! leaders fold. Messages are late, lost and repeated. Every record has a copy that is never
//! folded. The wait for generations is taken as given: `model_reclaim` checks it.

use kvasir_core::reclaim::EndedBoots;
use kvasir_core::redis::{KeyOp, RedisKey};
use kvasir_core::version::counter::{IncrementRun, Increments};
use kvasir_core::version::{DotAllocator, SiblingSet, Timestamp};
use kvasir_models::explore::{Model, search};

const NOW_MS: u64 = 10;
const CURRENT_TAG: u64 = 99;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Production,
    /// The sum is written as the field's value, under a new dot.
    Rewrite,
    NoRepair,
    NoWait,
    IgnoreFallbacks,
    OwnRecordOnly,
    IgnoreFingerprint,
    /// The sum does not name the runs that it has absorbed.
    ForgetAbsorbed,
}

/// A sibling set, and what it would be without folds.
type Variants = [SiblingSet; 2];

#[derive(Clone, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    sets: Variants,
    /// A fallback replica is a message that can also be read.
    is_fallback: bool,
    /// For each leader, whether the message is from before its confirmation.
    is_awaited: [bool; 2],
}

#[derive(Clone, Copy, Hash)]
enum Leader {
    Idle,
    Confirmed { fingerprint: u128 },
    Done,
}

#[derive(Clone, Hash)]
struct State {
    owners: [Variants; 2],
    messages: Vec<Message>,
    leaders: [Leader; 2],
    has_overwritten: bool,
}

fn ended() -> EndedBoots {
    EndedBoots { current_tags: vec![CURRENT_TAG], cutoff_ms: NOW_MS }
}

fn merge(a: &Variants, b: &Variants) -> Variants {
    [0, 1].map(|variant| a[variant].merge(&b[variant]))
}

fn delta(tag: u64, read: &SiblingSet, op: KeyOp) -> SiblingSet {
    let (mut key, timestamp) = (RedisKey::from_set(read, NOW_MS), Timestamp::from_millis(NOW_MS));
    key.apply(&op.into());
    let change = key.into_change(read).unwrap();
    let siblings = change.entries.into_iter().map(|entry| entry.into_sibling(timestamp));
    let write = DotAllocator::new(tag).write_exact(
        None,
        (&change.covers, &[]),
        siblings,
        &change.increments,
    );
    write.unwrap().with_timeline(change.timing, timestamp).delta
}

fn set_field(value: &str) -> KeyOp {
    KeyOp::SetFields(vec![("f".into(), value.to_owned().into())])
}

fn value(set: &SiblingSet) -> String {
    let key = RedisKey::from_set(set, NOW_MS);
    key.elements().map(|(_, value)| String::from_utf8(value.into()).unwrap()).collect()
}

fn without_absorbed(set: SiblingSet) -> SiblingSet {
    let mut increments = Increments::new();
    for run in set.increments().runs() {
        let mut counter = run.counter.clone();
        counter.folded.iter_mut().for_each(|folded| folded.absorbed.clear());
        increments.add(IncrementRun { counter: &counter, ..run });
    }
    set.with_increments(increments).unwrap()
}

impl State {
    fn merged(&self) -> Variants {
        merge(&self.owners[0], &self.owners[1])
    }

    fn send(&mut self, sets: Variants, is_fallback: bool) {
        self.messages.push(Message { sets, is_fallback, is_awaited: [false; 2] });
    }

    fn overwrite(&mut self, read: &Variants, is_fallback: bool) {
        self.send(
            read.each_ref().map(|set| delta(CURRENT_TAG, set, set_field("1000"))),
            is_fallback,
        );
        self.has_overwritten = true;
    }
}

impl Rule {
    fn confirm(self, state: &mut State, leader: usize) {
        if self != Self::IgnoreFallbacks && state.messages.iter().any(|one| one.is_fallback) {
            return;
        }
        let merged = state.merged();
        state.leaders[leader] = Leader::Confirmed { fingerprint: ended().fingerprint(&merged[0]) };
        state.messages.iter_mut().for_each(|one| one.is_awaited[leader] = self != Self::NoWait);
        if self != Self::NoRepair {
            state.owners = [merged.clone(), merged];
        }
    }

    fn fold(self, state: &mut State, leader: usize, fingerprint: u128) {
        if state.messages.iter().any(|message| message.is_awaited[leader]) {
            return;
        }
        state.leaders[leader] = Leader::Done;
        let [read, unfolded] =
            if self == Self::OwnRecordOnly { state.owners[leader].clone() } else { state.merged() };
        if ended().fingerprint(&read) != fingerprint && self != Self::IgnoreFingerprint {
            return;
        }
        let folded = match self {
            Self::Rewrite if !read.is_empty() => {
                read.merge(&delta(100 + leader as u64, &read, set_field(&value(&read))))
            }
            Self::ForgetAbsorbed => without_absorbed(ended().fold(&read, NOW_MS)),
            _ => ended().fold(&read, NOW_MS),
        };
        state.send([folded, unfolded], false);
    }
}

/// A rule, and how many of the increments may still be on their way at first.
struct FoldModel(Rule, usize);

impl Model for FoldModel {
    type State = State;
    type Step = (&'static str, usize);

    fn initial(&self) -> Vec<State> {
        let place = |places: usize| {
            let (owners, messages) = Default::default();
            let mut state =
                State { owners, messages, leaders: [Leader::Idle; 2], has_overwritten: false };
            for (boot, by) in [2, -10, 100].into_iter().enumerate() {
                let set =
                    delta(boot as u64, &SiblingSet::new(), KeyOp::IncrBy(Some("f".into()), by));
                let sets = [set.clone(), set];
                match places >> (2 * boot) & 3 {
                    owner @ (0 | 1) => state.owners[owner] = merge(&state.owners[owner], &sets),
                    other => state.send(sets, other == 3),
                }
            }
            state
        };
        (0..64).map(place).filter(|state| state.messages.len() <= self.1).collect()
    }

    fn steps(&self, state: &State, out: &mut Vec<(Self::Step, State)>) {
        let mut step = |name, index, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            next.messages.sort();
            out.push(((name, index), next));
        };
        for (at, owner) in state.owners.iter().enumerate() {
            step("repair", at, &|next| next.owners[at] = state.merged());
            for message in &state.messages {
                step("deliver to", at, &|next| next.owners[at] = merge(owner, &message.sets));
            }
            if !state.has_overwritten {
                step("overwrite", at, &|next| next.overwrite(owner, false));
            }
            match state.leaders[at] {
                Leader::Idle => step("confirm", at, &|next| self.0.confirm(next, at)),
                Leader::Confirmed { fingerprint } => {
                    step("fold", at, &|next| self.0.fold(next, at, fingerprint))
                }
                Leader::Done => {}
            }
        }
        for (index, message) in state.messages.iter().enumerate() {
            step("drop", index, &|next| _ = next.messages.remove(index));
            if message.is_fallback && !state.has_overwritten {
                step("overwrite on a fallback node", index, &|next| {
                    next.overwrite(&message.sets, true)
                });
            }
        }
    }

    fn violation(&self, state: &State) -> Option<String> {
        state.owners.iter().chain([&state.merged()]).find_map(|read| {
            let [got, expected] = read.each_ref().map(value);
            (got != expected).then(|| format!("the field is {got} instead of {expected}"))
        })
    }
}

#[test]
fn folding_changes_no_number() {
    let verdict = search(&FoldModel(Rule::Production, 1), 2_000_000);
    assert!(verdict.holds() && verdict.is_complete(), "{verdict}");
}

#[test]
#[ignore = "large model: tests/run slow"]
fn folding_changes_no_number_if_all_increments_are_late() {
    let verdict = search(&FoldModel(Rule::Production, 3), 2_000_000);
    assert!(verdict.holds() && verdict.is_complete(), "{verdict}");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn folding_needs_each_of_its_rules() {
    use Rule::*;
    for rule in [
        Rewrite,
        NoRepair,
        NoWait,
        IgnoreFallbacks,
        OwnRecordOnly,
        IgnoreFingerprint,
        ForgetAbsorbed,
    ] {
        assert!(!search(&FoldModel(rule, 1), 2_000_000).holds(), "{rule:?} is not refuted");
    }
}
