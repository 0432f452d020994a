//! Counter CRDT: a counter's value is the number of dots (write IDs) that it holds.
//!
//! An increment by k takes k consecutive dots. They are stored as one range, called a *run*, so a
//! million increments take as many bytes as one. Counters merge like all other writes: overwriting
//! a number removes exactly the increments that were read, even if they are only part of a run, and
//! keeps concurrent ones.

mod index;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::dot::{Actor, Dot};
use super::sorted::{SortedMap, Summary};
use super::version_vector::Context;
use index::{LaneIndex, LazyIndex};

/// The target and direction of increments.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Counter {
    /// The hash field or sorted-set member, or `None` for the key itself.
    pub field: Option<Bytes>,
    /// Whether `field` names a member of a sorted set.
    pub is_score: bool,
    /// Whether each dot subtracts one instead of adding one.
    pub down: bool,
    /// Set on a run that stands for earlier increments. A merge keeps the greater counter, and so
    /// the later fold.
    pub folded: Option<Box<Folded>>,
}

/// Runs of increments that [reclaim](crate::reclaim::fold) has replaced with one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Folded {
    pub runs: u64,
    pub sum: i128,
    /// The other runs of the latest fold, as first dot and last count, until their rows are pruned.
    /// An owner that has missed the fold still holds them.
    pub absorbed: Vec<(Dot, u64)>,
}

/// What kind of number a counter changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Key,
    Field,
    Score,
}

impl Counter {
    pub fn target(&self) -> Target {
        match (&self.field, self.is_score) {
            (None, _) => Target::Key,
            (Some(_), false) => Target::Field,
            (Some(_), true) => Target::Score,
        }
    }

    fn name_hash(&self) -> u64 {
        self.field.as_deref().map_or(0, xxh3_64)
    }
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
        match &self.counter.folded {
            Some(folded) => folded.sum,
            None if self.counter.down => -dots,
            None => dots,
        }
    }

    /// Makes a write with the context `covers` supersede this run, and those that it has absorbed.
    pub fn supersede(self, covers: &mut Context) {
        covers.insert_run(self.first, self.last);
        for (first, last) in self.counter.folded.iter().flat_map(|folded| &folded.absorbed) {
            covers.insert_run(*first, *last);
        }
    }

    /// Returns the part from count `first` to count `last`.
    fn clipped(self, first: u64, last: u64) -> Self {
        Self {
            first: self.first.max(self.first.actor.dot(first)),
            last: self.last.min(last),
            ..self
        }
    }

    /// Returns the parts that `context` does not cover.
    pub(super) fn outside(self, context: &Context) -> impl Iterator<Item = Self> {
        let missing = context.missing(self.first, self.last);
        missing.into_iter().map(move |(first, last)| self.clipped(first, last))
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct RunSummary {
    /// A bit for each [`Target`].
    targets: u8,
    pub has_folded: bool,
    pub absorbed: usize,
    pub name_bytes: usize,
}

impl RunSummary {
    pub fn has(self, target: Target) -> bool {
        self.targets & 1 << target as u8 != 0
    }
}

impl Summary<Dot, (u64, Counter)> for RunSummary {
    fn of(_: &Dot, (_, counter): &(u64, Counter)) -> Self {
        Self {
            targets: 1 << counter.target() as u8,
            has_folded: counter.folded.is_some(),
            absorbed: counter.folded.as_ref().map_or(0, |folded| folded.absorbed.len()),
            name_bytes: counter.field.as_ref().map_or(0, Bytes::len),
        }
    }

    fn join(self, other: Self) -> Self {
        Self {
            targets: self.targets | other.targets,
            has_folded: self.has_folded || other.has_folded,
            absorbed: self.absorbed + other.absorbed,
            name_bytes: self.name_bytes + other.name_bytes,
        }
    }
}

fn to_run<'a>((first, (last, counter)): (&Dot, &'a (u64, Counter))) -> IncrementRun<'a> {
    IncrementRun { first: *first, last: *last, counter }
}

/// The increments that have not been superseded. Adjacent runs of the same counter are coalesced.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Increments(
    /// `None` if there are no runs. Boxed, since every record would otherwise pay for moving it.
    Option<Box<IndexedRuns>>,
);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
struct IndexedRuns {
    runs: RunMap,
    index: LazyIndex,
}

type RunMap = SortedMap<Dot, (u64, Counter), RunSummary>;

impl Increments {
    pub const fn new() -> Self {
        Self(None)
    }

    /// The runs must be disjoint and coalesced.
    pub(super) fn from_canonical(runs: impl Into<RunMap>) -> Self {
        let runs = Some(runs.into()).filter(|runs| !runs.is_empty());
        Self(runs.map(|runs| IndexedRuns { runs, index: LazyIndex::default() }.into()))
    }

    #[inline]
    pub(super) fn map(&self) -> &RunMap {
        self.0.as_ref().map_or(const { &RunMap::new() }, |all| &all.runs)
    }

    pub(super) fn into_map(self) -> RunMap {
        self.0.map(|all| all.runs).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[inline]
    pub(crate) fn summary(&self) -> RunSummary {
        self.0.as_ref().map(|all| all.runs.summary()).unwrap_or_default()
    }

    /// Returns all runs in the order of their dots.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = IncrementRun<'_>> + '_ {
        self.map().iter().map(to_run)
    }

    pub fn run_starting_at(&self, first: Dot) -> Option<IncrementRun<'_>> {
        self.map().get(&first).map(|run| to_run((&first, run)))
    }

    pub fn runs_with_target(&self, target: Target) -> impl Iterator<Item = IncrementRun<'_>> {
        self.map().search(move |summary| summary.has(target)).map(to_run)
    }

    pub fn runs_on(&self, lane: Actor) -> impl DoubleEndedIterator<Item = IncrementRun<'_>> {
        self.map().range(lane.dot(0)..=lane.dot(u64::MAX)).map(to_run)
    }

    /// Returns the runs of one counter, in the order of their dots.
    pub(super) fn runs_of(&self, counter: &Counter) -> SmallVec<IncrementRun<'_>, 4> {
        let is_wanted = |run: &IncrementRun<'_>| run.counter == counter;
        let Some(index) = self.index() else { return self.runs().filter(is_wanted).collect() };
        let candidates = index.runs_named(counter.name_hash());
        candidates.filter_map(|first| self.run_starting_at(first)).filter(is_wanted).collect()
    }

    /// Returns the first lane of an actor, from the one in `from` on, that has no run.
    pub(super) fn unused_lane(&self, from: Actor) -> Option<u16> {
        let is_unused = |lane: &u16| self.runs_on(from.on_lane(*lane)).next().is_none();
        match self.index() {
            Some(index) => index.unused_lane(from),
            None => (from.lane()..=u16::MAX).find(is_unused),
        }
    }

    /// Returns `None` if there are so few runs that a scan is quicker.
    fn index(&self) -> Option<&LaneIndex> {
        let runs = || self.runs().map(|run| (run.counter.name_hash(), run.first));
        self.0.as_ref().filter(|all| !all.runs.is_small()).map(|all| all.index.get_or_build(runs))
    }

    /// Takes over the index of an equal value, so that it need not be built again.
    pub(super) fn adopt_index(&mut self, equal: &Self) {
        if let (Some(own), Some(equal)) = (&mut self.0, &equal.0) {
            own.index.clone_from(&equal.index);
        }
    }

    /// Returns at least the runs that `other` does not have too.
    pub(super) fn runs_beyond<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = IncrementRun<'a>> {
        self.map().beyond(other.map()).map(to_run)
    }

    /// Returns the first dots of the runs that are not the same in `other`, in either direction.
    pub fn diff<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Dot> {
        self.map().diff(other.map()).map(|(first, ..)| *first)
    }

    /// Adds a run, none of whose dots may be present yet.
    pub fn add(&mut self, IncrementRun { mut first, mut last, counter }: IncrementRun<'_>) {
        if let Some(before) = self.map().floor(&first).map(to_run)
            && before.first.actor.dot(before.last) == first.actor.dot(first.count - 1)
            && before.counter == counter
        {
            first = before.first;
        }
        let next = first.actor.dot(last.saturating_add(1));
        if let Some(after) = self.run_starting_at(next).filter(|after| after.counter == counter) {
            last = after.last;
            self.remove(next);
        }
        let all = self.0.get_or_insert_default();
        if all.runs.insert(first, (last, counter.clone())).is_none()
            && let Some(index) = all.index.get_mut()
        {
            index.add(counter.name_hash(), first);
        }
    }

    /// Removes the run that starts at `first`.
    pub(crate) fn remove(&mut self, first: Dot) {
        let Some(all) = &mut self.0 else { return };
        if let Some(((_, counter), index)) = all.runs.remove(&first).zip(all.index.get_mut()) {
            index.remove(counter.name_hash(), first);
        }
        self.0.take_if(|all| all.runs.is_empty());
    }

    /// Forgets the absorbed runs that are no longer in the record's `context`.
    pub(super) fn forget_pruned(&mut self, context: &Context) {
        for (first, (last, counter)) in self.map().clone().search(|summary| summary.absorbed > 0) {
            let mut counter = counter.clone();
            if let Some(folded) = &mut counter.folded {
                folded.absorbed.retain(|(first, _)| context.covers(first));
            }
            self.remove(*first);
            self.add(IncrementRun { first: *first, last: *last, counter: &counter });
        }
    }

    /// Returns the runs that have any of the dots from `first` to count `last`.
    fn overlapping(&self, first: Dot, last: u64) -> impl Iterator<Item = IncrementRun<'_>> {
        let (runs, end) = (self.map(), first.actor.dot(last));
        let from = runs.partition_point(|dot| *dot <= first).saturating_sub(1);
        let near = runs.slice(from..runs.len()).map(to_run).take_while(move |run| run.first <= end);
        near.filter(move |run| run.first.actor.dot(run.last) >= first)
    }

    /// Returns the stored runs, clipped to the dots from `first` to count `last`.
    pub fn within(&self, first: Dot, last: u64) -> impl Iterator<Item = IncrementRun<'_>> + '_ {
        self.overlapping(first, last).map(move |run| run.clipped(first.count, last))
    }

    /// Whether any run starts between `first` and `last`, inclusive.
    pub fn has_run_in(&self, first: Dot, last: Dot) -> bool {
        self.map().floor(&last).is_some_and(|(dot, _)| *dot >= first)
    }

    /// Merges the increments of another replica, given both contexts, and returns whether they
    /// changed. A dot stays if both have it, or if one has it and the other's context does not
    /// cover it. Only the runs that differ, or that the other context touches, are visited.
    pub(super) fn merge_in(
        &mut self,
        context: &Context,
        other: &Self,
        other_context: &Context,
    ) -> bool {
        if self.is_empty() && other.is_empty() {
            return false;
        }
        let is_disputed =
            |run: &IncrementRun<'_>| other.within(run.first, run.last).next() != Some(*run);
        let mut touched: SmallVec<_, 2> = if self.map().resembles(other.map())
            || other_context.range_count() > self.map().len()
        {
            self.runs_beyond(other).filter(is_disputed).collect()
        } else {
            let touched =
                other_context.ranges().flat_map(|(first, last)| self.overlapping(first, last));
            touched.filter(is_disputed).collect()
        };
        if touched.is_empty() {
            drop(touched);
            let new: SmallVec<_, 2> = other.runs_beyond(self).map(|run| run.first).collect();
            let new = new.into_iter().filter_map(|first| other.run_starting_at(first));
            let mut changed = false;
            for part in new.flat_map(|run| run.outside(context)) {
                self.add(part);
                changed = true;
            }
            return changed;
        }
        touched.sort_unstable_by_key(|run| run.first);
        touched.dedup_by_key(|run| run.first);
        let mut merged = Self::new();
        for run in &touched {
            run.outside(other_context).for_each(|part| merged.add(part));
            for both in other.within(run.first, run.last) {
                // The counters of a dot differ if one side has folded it, or by corruption.
                merged.add(IncrementRun { counter: both.counter.max(run.counter), ..both });
            }
        }
        other
            .runs_beyond(self)
            .flat_map(|run| run.outside(context))
            .for_each(|part| merged.add(part));
        if merged.runs().eq(touched.iter().copied()) {
            return false;
        }
        let replaced: SmallVec<Dot, 2> = touched.into_iter().map(|run| run.first).collect();
        replaced.into_iter().for_each(|first| self.remove(first));
        merged.runs().for_each(|run| self.add(run));
        true
    }
}
