//! Counter CRDT: a counter's value is the number of dots that it holds.
//!
//! An increment by k takes k consecutive dots, stored as a run, so a million increments take as
//! many bytes as one. Counters merge like all other writes: overwriting a number removes exactly
//! the increments that were read, not concurrent ones.
//!
//! A run holds dots of one counter. Where a part of it was taken away elsewhere, the rest stays.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::dot::Dot;
use super::version_vector::Context;

/// What increments are of, and which way they go.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Counter {
    /// The field of a hash; none: the key itself.
    pub field: Option<Bytes>,
    /// Each takes one away.
    pub down: bool,
}

/// Dots of one counter without a hole between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run<'a> {
    /// The first of them.
    pub first: Dot,
    /// The count of the last.
    pub last: u64,
    /// What they count.
    pub of: &'a Counter,
}

impl Run<'_> {
    /// What it adds to the number.
    pub fn amount(&self) -> i128 {
        let dots = i128::from(self.last) - i128::from(self.first.count) + 1;
        if self.of.down { -dots } else { dots }
    }
}

/// The increments that nothing superseded. Runs of one counter that touch are one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Counts(BTreeMap<Dot, (u64, Counter)>);

impl Counts {
    /// None.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All runs in the order of their dots.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = Run<'_>> + '_ {
        self.0.iter().map(|(&first, (last, of))| Run { first, last: *last, of })
    }

    /// Adds a run of dots that are not held yet.
    pub fn add(&mut self, Run { mut first, mut last, of }: Run<'_>) {
        let before = self.0.range(first.actor.dot(0)..first).next_back();
        if let Some((&before, (end, one))) = before
            && *end == first.count - 1
            && one == of
        {
            first = before;
        }
        let next = first.actor.dot(last.saturating_add(1));
        if self.0.get(&next).is_some_and(|(_, one)| one == of)
            && let Some((end, _)) = self.0.remove(&next)
        {
            last = end;
        }
        self.0.insert(first, (last, of.clone()));
    }

    /// What is held of a run of dots, piece by piece.
    pub fn within(&self, first: Dot, last: u64) -> impl Iterator<Item = Run<'_>> + '_ {
        let begin =
            self.0.range(first.actor.dot(0)..=first).next_back().map_or(first, |(dot, _)| *dot);
        let held = self
            .0
            .range(begin..=first.actor.dot(last))
            .filter(move |(_, (end, _))| *end >= first.count);
        held.map(move |(dot, (end, of))| Run { first: first.max(*dot), last: last.min(*end), of })
    }

    /// Whether any dot of an actor is held.
    pub fn has(&self, first: Dot, last: Dot) -> bool {
        self.0.range(first..=last).next().is_some()
    }

    /// What is left once these dots are covered.
    #[must_use]
    pub fn without(&self, covered: &Context) -> Self {
        let mut left = Self::new();
        for run in self.runs() {
            for (from, last) in covered.missing(run.first, run.last) {
                left.add(Run { first: run.first.actor.dot(from), last, ..run });
            }
        }
        left
    }

    /// Merges what is held and known here with what is held and known elsewhere: a dot stays if both hold it, or if one
    /// does and the other has not heard of it.
    #[must_use]
    pub(super) fn merged(&self, known: &Context, other: &Self, known_there: &Context) -> Self {
        let mut all = self.without(known_there);
        for run in self.runs() {
            for both in other.within(run.first, run.last) {
                // One dot counts for one counter. Should corruption make them differ, the greater one is kept everywhere.
                all.add(Run { of: both.of.max(run.of), ..both });
            }
        }
        for run in other.without(known).runs() {
            all.add(run);
        }
        all
    }
}
