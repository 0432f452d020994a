//! The causal context, Kvasir's vector clock: a set of dots, stored as a version vector plus a dot
//! cloud.
//!
//! A vector entry covers all dots of an actor up to some count. The *cloud* holds the dots after a
//! gap, as *runs* of consecutive dots. Gaps arise when a delta overtakes an earlier one.
//!
//! Invariant (canonical form): no vector entry is 0, and a gap separates each run from its actor's
//! vector entry and other runs. Two contexts are therefore equal if and only if they cover the same
//! dots, and every set of dots has one encoding.

use std::collections::BTreeSet;
use std::fmt;

use smallvec::SmallVec;

use super::dot::{Actor, Dot};
use super::sorted::SortedMap;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Context {
    pub(super) vector: SortedMap<Actor, u64>,
    /// The first dot of each run, and the count of its last.
    pub(super) cloud: SortedMap<Dot, u64>,
}

impl Context {
    pub const fn new() -> Self {
        Self { vector: SortedMap::new(), cloud: SortedMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.cloud.is_empty()
    }

    pub fn covers(&self, dot: &Dot) -> bool {
        dot.count <= self.contiguous(&dot.actor)
            || self.run_at(dot).is_some_and(|(_, last)| dot.count <= last)
    }

    /// Whether the dots from `first` to count `last` are all covered.
    pub(super) fn covers_run(&self, first: &Dot, last: u64) -> bool {
        last <= self.contiguous(&first.actor)
            || self.run_at(first).is_some_and(|(_, end)| last <= end)
    }

    /// Whether every dot of `other` is in this set too.
    pub fn includes(&self, other: &Context) -> bool {
        other.vector.beyond(&self.vector).all(|(actor, &count)| self.contiguous(actor) >= count)
            && other.cloud.beyond(&self.cloud).all(|(first, &last)| self.covers_run(first, last))
    }

    /// Returns the count up to which all dots of `actor` are covered, or 0 if its first dot is not.
    pub fn contiguous(&self, actor: &Actor) -> u64 {
        self.vector.get(actor).copied().unwrap_or(0)
    }

    /// Returns the highest covered count of `actor`, ignoring gaps, or 0 if there is none.
    pub fn highest(&self, actor: &Actor) -> u64 {
        let above = self.run_at(&actor.dot(u64::MAX));
        above.map_or_else(|| self.contiguous(actor), |(_, last)| last)
    }

    /// Adds one dot. A count of 0 identifies no write and is ignored.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_run(dot, dot.count);
    }

    /// Adds the dots of one actor, from `first` up to count `last`.
    pub fn insert_run(&mut self, mut first: Dot, mut last: u64) {
        let (actor, known) = (first.actor, self.contiguous(&first.actor));
        if first.count == 0 || last < first.count || last <= known {
            return;
        }
        if first.count <= known + 1 {
            self.vector.insert(actor, last);
            return self.absorb(actor);
        }
        if let Some((before, end)) = self.run_at(&first)
            && end >= first.count - 1
        {
            (first, last) = (before, last.max(end));
        }
        while let Some((next, end)) = self.next_run(first, last) {
            self.cloud.remove(&next);
            last = last.max(end);
        }
        self.cloud.insert(first, last);
    }

    pub fn join(&mut self, other: &Context) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        let new: SmallVec<_, 4> = other.ranges_beyond(self).collect();
        new.into_iter().for_each(|(first, last)| self.insert_run(first, last));
    }

    /// Returns at least those of [`Self::ranges`] that `other` does not have too.
    pub(super) fn ranges_beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (Dot, u64)> {
        let vector = self.vector.beyond(&other.vector).map(|(actor, last)| (actor.dot(1), *last));
        vector.chain(self.cloud.beyond(&other.cloud).map(|(first, last)| (*first, *last)))
    }

    pub fn range_count(&self) -> usize {
        self.vector.len() + self.cloud.len()
    }

    /// Returns the highest count of each actor. The result shares the version vector's memory.
    pub(crate) fn highest_counts(&self) -> SortedMap<Actor, u64> {
        let mut counts = self.vector.clone();
        self.runs().for_each(|(first, last)| _ = counts.insert(first.actor, last));
        counts
    }

    /// Returns each actor with the count up to which its dots are covered without a gap.
    pub fn vector(&self) -> impl ExactSizeIterator<Item = (Actor, u64)> + '_ {
        self.vector.iter().map(|(&actor, &count)| (actor, count))
    }

    /// Returns the dot cloud as ordered runs, each given by its first dot and its last count.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = (Dot, u64)> + '_ {
        self.cloud.iter().map(|(&first, &last)| (first, last))
    }

    /// Returns all dots as runs: those of the version vector, and then those of the cloud.
    pub fn ranges(&self) -> impl Iterator<Item = (Dot, u64)> + '_ {
        self.vector().map(|(actor, last)| (actor.dot(1), last)).chain(self.runs())
    }

    /// Returns the dots of the cloud one by one. If increments were missed, there may be millions.
    pub fn cloud(&self) -> impl Iterator<Item = Dot> + '_ {
        self.runs().flat_map(|(first, last)| (first.count..=last).map(move |c| first.actor.dot(c)))
    }

    /// Whether the cloud contains increments. There may be too many to encode except as runs.
    pub(super) fn has_increment_gaps(&self) -> bool {
        self.cloud.keys().any(|dot| dot.actor.lane() > 0)
    }

    /// Returns each actor, in order, with its highest covered count.
    pub fn rows(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let mut actors: BTreeSet<Actor> = self.vector.keys().copied().collect();
        actors.extend(self.cloud.keys().map(|dot| dot.actor));
        actors.into_iter().map(|actor| (actor, self.highest(&actor)))
    }

    /// Returns the row of one actor: its last contiguous dot (with count 0 if there is none),
    /// followed by each of its dots in the cloud.
    pub fn row(&self, actor: Actor) -> impl Iterator<Item = Dot> + '_ {
        let beyond = self.cloud.range(actor.dot(0)..=actor.dot(u64::MAX));
        let beyond = beyond.flat_map(move |(first, &last)| {
            (first.count..=last).map(move |count| actor.dot(count))
        });
        std::iter::once(actor.dot(self.contiguous(&actor))).chain(beyond)
    }

    /// Returns the last count of each vector entry and run whose actor has this tag.
    pub(crate) fn rows_of_tag(&self, tag: u64) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let first = Actor { tag, serial: 0 };
        let last = Actor { tag, serial: u64::MAX };
        let vector = self.vector.range(first..=last).map(|(actor, count)| (*actor, *count));
        let cloud = self.cloud.range(first.dot(0)..=last.dot(u64::MAX));
        vector.chain(cloud.map(|(dot, &last)| (dot.actor, last)))
    }

    /// Whether the version vector has an entry for `actor` on any lane.
    pub(super) fn has_contiguous_dots(&self, actor: Actor) -> bool {
        self.contiguous(&actor) > 0
            || self
                .rows_of_tag(actor.tag)
                .any(|(other, _)| other.base() == actor && self.contiguous(&other) > 0)
    }

    /// Returns the ranges of a run that are not covered, in order, as (first count, last count).
    pub(super) fn missing(&self, first: Dot, last: u64) -> SmallVec<(u64, u64), 1> {
        let (actor, mut missing) = (first.actor, SmallVec::new());
        let Some(next) = self.contiguous(&actor).checked_add(1) else { return missing };
        let mut from = first.count.max(next);
        if from > last {
            return missing;
        }
        let begin = self.run_at(&actor.dot(from)).map_or(actor.dot(from), |(before, _)| before);
        for (run, &end) in self.cloud.range(begin..=actor.dot(last.max(begin.count))) {
            if run.count > last {
                break;
            }
            if run.count > from {
                missing.push((from, run.count - 1));
            }
            let Some(next) = end.checked_add(1) else { return missing };
            from = from.max(next);
        }
        if from <= last {
            missing.push((from, last));
        }
        missing
    }

    pub(super) fn forget(&mut self, actor: &Actor) {
        self.vector.remove(actor);
        while let Some((first, _)) = self.run_at(&actor.dot(u64::MAX)) {
            self.cloud.remove(&first);
        }
    }

    /// Returns `None` unless `vector` and `cloud` are in canonical form.
    pub(super) fn from_canonical(
        vector: SortedMap<Actor, u64>,
        cloud: SortedMap<Dot, u64>,
    ) -> Option<Self> {
        let context = Self { vector, cloud };
        let mut before: Option<Dot> = None;
        let follows_gap = |(first, &last): (&Dot, &u64)| {
            let end = before.filter(|end| end.actor == first.actor).map(|end| end.count);
            let end = end.unwrap_or_else(|| context.contiguous(&first.actor));
            before = Some(first.actor.dot(last));
            first.count.saturating_sub(1) > end && last >= first.count
        };
        let canonical = context.cloud.iter().all(follows_gap);
        let nonzero = context.vector.values().all(|&count| count > 0);
        (canonical && nonzero).then_some(context)
    }

    /// Returns the actor's last run that starts at or before `dot`.
    fn run_at(&self, dot: &Dot) -> Option<(Dot, u64)> {
        let (first, last) = self.cloud.floor(dot).filter(|(first, _)| first.actor == dot.actor)?;
        Some((*first, *last))
    }

    /// Returns the first run that starts within the given run or directly after it.
    fn next_run(&self, first: Dot, last: u64) -> Option<(Dot, u64)> {
        let until = first.actor.dot(last.saturating_add(1));
        self.cloud.range(first..=until).next().map(|(next, end)| (*next, *end))
    }

    /// Moves the actor's runs that have become contiguous from the cloud into the vector.
    fn absorb(&mut self, actor: Actor) {
        if self.cloud.is_empty() {
            return;
        }
        let mut count = self.contiguous(&actor);
        while let Some((next, end)) = self.next_run(actor.dot(0), count) {
            self.cloud.remove(&next);
            count = count.max(end);
            self.vector.insert(actor, count);
        }
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Context::new();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

/// `{a:1..=3 b:5..=5}`: ranges from the vector, then those from the cloud.
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (actor, count) in &self.vector {
            write!(f, " {actor}:1..={count}")?;
        }
        for (dot, last) in &self.cloud {
            write!(f, " {dot}..={last}")?;
        }
        f.write_str(" }")
    }
}
