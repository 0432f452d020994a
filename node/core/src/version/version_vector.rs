//! The causal context, Kvasir's vector clock: a set of dots, stored as a version vector plus a dot
//! cloud.
//!
//! The vector says "everything this actor minted up to count n"; the cloud holds what lies beyond a
//! hole, as runs of dots. Holes are legal (a delta may overtake an earlier one) and are kept until filled.
//!
//! Invariant (canonical form): no vector entry is 0, and between the vector, the runs of an actor and each other
//! there is always a hole. Hence two contexts are equal as values exactly if they cover the same dots,
//! and every set of dots has one encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::dot::{Actor, Dot};
use super::sorted::SortedMap;

/// A set of dots in canonical form.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Context {
    vector: SortedMap<Actor, u64>,
    /// The first dot of each run, and the count of its last.
    cloud: BTreeMap<Dot, u64>,
}

impl Context {
    /// The context that covers nothing.
    pub const fn new() -> Self {
        Self { vector: SortedMap::new(), cloud: BTreeMap::new() }
    }

    /// Whether no dot is covered.
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.cloud.is_empty()
    }

    /// Whether `dot` is in the set.
    pub fn covers(&self, dot: &Dot) -> bool {
        dot.count <= self.contiguous(&dot.actor)
            || self.run_at(dot).is_some_and(|(_, last)| dot.count <= last)
    }

    /// Whether every dot of `other` is in this set too.
    pub fn includes(&self, other: &Context) -> bool {
        let holds = |first: &Dot, last: u64| {
            last <= self.contiguous(&first.actor)
                || self.run_at(first).is_some_and(|(_, end)| last <= end)
        };
        other.vector.iter().all(|(actor, &count)| self.contiguous(actor) >= count)
            && other.cloud.iter().all(|(first, &last)| holds(first, last))
    }

    /// The count up to which everything of `actor` is covered; 0 if not even its first dot is.
    pub fn contiguous(&self, actor: &Actor) -> u64 {
        self.vector.get(actor).copied().unwrap_or(0)
    }

    /// The highest count covered of `actor`, holes or not; 0 if none.
    pub fn highest(&self, actor: &Actor) -> u64 {
        let above = self.run_at(&actor.dot(u64::MAX));
        above.map_or_else(|| self.contiguous(actor), |(_, last)| last)
    }

    /// Adds one dot. A count of 0 names no write and is ignored.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_run(dot, dot.count);
    }

    /// Adds the dots from one to the count of another of its actor.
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

    /// Adds every dot of `other`.
    pub fn join(&mut self, other: &Context) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        let mut new = Vec::new();
        for (actor, count) in other.vector() {
            match self.vector.get_mut(&actor) {
                Some(known) => *known = count.max(*known),
                None => new.push((actor, count)),
            }
        }
        self.vector.extend(new);
        other.vector.keys().for_each(|actor| self.absorb(*actor));
        for (&first, &last) in &other.cloud {
            self.insert_run(first, last);
        }
    }

    /// The vector part: each actor with the count up to which it is covered without a hole.
    pub fn vector(&self) -> impl ExactSizeIterator<Item = (Actor, u64)> + '_ {
        self.vector.iter().map(|(&actor, &count)| (actor, count))
    }

    /// The cloud part: runs of dots beyond a hole, in order; each as its first dot and the count of its last.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = (Dot, u64)> + '_ {
        self.cloud.iter().map(|(&first, &last)| (first, last))
    }

    /// The same dots one by one. Where increments were missed there may be millions of them.
    pub fn cloud(&self) -> impl Iterator<Item = Dot> + '_ {
        self.runs().flat_map(|(first, last)| (first.count..=last).map(move |c| first.actor.dot(c)))
    }

    /// Whether increments lie beyond a hole: there may be so many that only runs hold them.
    pub(super) fn misses_counts(&self) -> bool {
        self.cloud.keys().any(|dot| dot.actor.lane() > 0)
    }

    /// Each actor that occurs, with the highest count covered of it, in order.
    pub fn rows(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let mut actors: BTreeSet<Actor> = self.vector.keys().copied().collect();
        actors.extend(self.cloud.keys().map(|dot| dot.actor));
        actors.into_iter().map(|actor| (actor, self.highest(&actor)))
    }

    /// The row of one actor as dots: the one up to which it is covered without a hole, with count 0 where not
    /// even the first is, and each one beyond a hole, in order.
    pub fn row(&self, actor: Actor) -> impl Iterator<Item = Dot> + '_ {
        let beyond = self.cloud.range(actor.dot(0)..=actor.dot(u64::MAX));
        let beyond = beyond.flat_map(move |(first, &last)| {
            (first.count..=last).map(move |count| actor.dot(count))
        });
        std::iter::once(actor.dot(self.contiguous(&actor))).chain(beyond)
    }

    /// The rows of the actors with this tag.
    pub(crate) fn rows_of_tag(&self, tag: u64) -> impl Iterator<Item = (Actor, u64)> + '_ {
        let first = Actor { tag, serial: 0 };
        let last = Actor { tag, serial: u64::MAX };
        let vector = self.vector.range(first..=last).iter().copied();
        let cloud = self.cloud.range(first.dot(0)..=last.dot(u64::MAX));
        vector.chain(cloud.map(|(dot, &last)| (dot.actor, last)))
    }

    /// Whether any dot of an actor is covered without a hole before it, on whichever lane.
    pub(super) fn counts_on(&self, actor: Actor) -> bool {
        self.contiguous(&actor) > 0
            || self
                .rows_of_tag(actor.tag)
                .any(|(one, _)| one.base() == actor && self.contiguous(&one) > 0)
    }

    /// The parts of a run that are not in the set, in order: the first and the last count of each.
    pub(super) fn missing(&self, first: Dot, last: u64) -> Vec<(u64, u64)> {
        let (actor, mut missing) = (first.actor, Vec::new());
        let Some(next) = self.contiguous(&actor).checked_add(1) else { return missing };
        let mut from = first.count.max(next);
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

    /// Forgets every dot of an actor.
    pub(super) fn forget(&mut self, actor: &Actor) {
        self.vector.retain(|known| known != actor);
        self.cloud.retain(|dot, _| dot.actor != *actor);
    }

    /// The context with these parts, or `None` if they are not in canonical form.
    pub(super) fn from_canonical(
        vector: SortedMap<Actor, u64>,
        cloud: BTreeMap<Dot, u64>,
    ) -> Option<Self> {
        let context = Self { vector, cloud };
        let mut before: Option<Dot> = None;
        let beyond_a_hole = |(first, &last): (&Dot, &u64)| {
            let end = before.filter(|end| end.actor == first.actor).map(|end| end.count);
            let end = end.unwrap_or_else(|| context.contiguous(&first.actor));
            before = Some(first.actor.dot(last));
            first.count.saturating_sub(1) > end && last >= first.count
        };
        let canonical = context.cloud.iter().all(beyond_a_hole);
        let counted = context.vector.values().all(|&count| count > 0);
        (canonical && counted).then_some(context)
    }

    /// The last run of an actor that begins at a dot or before it.
    fn run_at(&self, dot: &Dot) -> Option<(Dot, u64)> {
        if self.cloud.is_empty() {
            return None;
        }
        let (first, last) = self.cloud.range(dot.actor.dot(0)..=*dot).next_back()?;
        Some((*first, *last))
    }

    /// The next run that overlaps with one, or follows it without a hole.
    fn next_run(&self, first: Dot, last: u64) -> Option<(Dot, u64)> {
        let until = first.actor.dot(last.saturating_add(1));
        self.cloud.range(first..=until).next().map(|(next, end)| (*next, *end))
    }

    /// Moves into the vector what is next in line for it.
    fn absorb(&mut self, actor: Actor) {
        if self.cloud.is_empty() {
            return;
        }
        let mut count = self.contiguous(&actor);
        while let Some((next, end)) = self.next_run(actor.dot(0), count) {
            self.cloud.remove(&next);
            count = count.max(end);
        }
        self.vector.insert(actor, count);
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
