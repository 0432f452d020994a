//! Counter CRDT: a counter's value is the number of dots (write IDs) that it holds.
//!
//! An increment by k takes k consecutive dots. They are stored as one range, called a *run*, so a
//! million increments take as many bytes as one. Counters merge like all other writes: overwriting
//! a number removes exactly the increments that were read, even if they are only part of a run, and
//! keeps concurrent ones.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::dot::Dot;
use super::version_vector::Context;

/// The target and direction of increments.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Counter {
    /// The hash field or sorted-set member, or `None` for the key itself.
    pub field: Option<Bytes>,
    /// Whether `field` names a member of a sorted set.
    pub is_score: bool,
    /// Whether each dot subtracts one instead of adding one.
    pub down: bool,
}

/// Consecutive dots of one counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IncrementRun<'a> {
    pub first: Dot,
    /// The count of the last dot.
    pub last: u64,
    pub counter: &'a Counter,
}

impl IncrementRun<'_> {
    pub fn amount(&self) -> i128 {
        let dots = i128::from(self.last) - i128::from(self.first.count) + 1;
        if self.counter.down { -dots } else { dots }
    }
}

/// The increments that have not been superseded. Adjacent runs of the same counter are coalesced.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Increments(BTreeMap<Dot, (u64, Counter)>);

impl Increments {
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all runs in the order of their dots.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = IncrementRun<'_>> + '_ {
        self.0.iter().map(|(&first, (last, counter))| IncrementRun { first, last: *last, counter })
    }

    /// Adds a run, none of whose dots may be present yet.
    pub fn add(&mut self, IncrementRun { mut first, mut last, counter }: IncrementRun<'_>) {
        let before = self.0.range(first.actor.dot(0)..first).next_back();
        if let Some((&before, (end, existing))) = before
            && *end == first.count - 1
            && existing == counter
        {
            first = before;
        }
        let next = first.actor.dot(last.saturating_add(1));
        if self.0.get(&next).is_some_and(|(_, existing)| existing == counter)
            && let Some((end, _)) = self.0.remove(&next)
        {
            last = end;
        }
        self.0.insert(first, (last, counter.clone()));
    }

    /// Returns the stored runs, clipped to the dots from `first` to count `last`.
    pub fn within(&self, first: Dot, last: u64) -> impl Iterator<Item = IncrementRun<'_>> + '_ {
        let begin =
            self.0.range(first.actor.dot(0)..=first).next_back().map_or(first, |(dot, _)| *dot);
        let overlapping = self
            .0
            .range(begin..=first.actor.dot(last))
            .filter(move |(_, (end, _))| *end >= first.count);
        overlapping.map(move |(dot, (end, counter))| IncrementRun {
            first: first.max(*dot),
            last: last.min(*end),
            counter,
        })
    }

    /// Whether any run starts between `first` and `last`, inclusive.
    pub fn has_run_in(&self, first: Dot, last: Dot) -> bool {
        self.0.range(first..=last).next().is_some()
    }

    /// Returns the increments that `covered` does not cover.
    #[must_use]
    pub fn without(&self, covered: &Context) -> Self {
        let mut remaining = Self::new();
        for run in self.runs() {
            for (from, last) in covered.missing(run.first, run.last) {
                remaining.add(IncrementRun { first: run.first.actor.dot(from), last, ..run });
            }
        }
        remaining
    }

    /// Merges the increments of two replicas, given their contexts. A dot stays if both have it, or
    /// if one has it and the other's context does not cover it.
    #[must_use]
    pub(super) fn merged(&self, context: &Context, other: &Self, other_context: &Context) -> Self {
        let mut all = self.without(other_context);
        for run in self.runs() {
            for both in other.within(run.first, run.last) {
                // Only corruption gives a dot two counters. Keep the greater to converge.
                all.add(IncrementRun { counter: both.counter.max(run.counter), ..both });
            }
        }
        for run in other.without(context).runs() {
            all.add(run);
        }
        all
    }
}
