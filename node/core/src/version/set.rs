//! The set under a key, and its merge.
//!
//! Merge keeps a sibling if both sides hold it, or if one side holds it and the other's context
//! does not cover its dot: covered but not held means that the other side saw it superseded. The
//! context of the result is the union. Merge is commutative, associative, idempotent and only ever
//! grows the context, so replicas may exchange sets and deltas in any order, late and repeatedly.
//!
//! Increments are held beside the siblings and merged by the same rule ([`super::counter`]).
//!
//! A set belongs to one incarnation of its bucket ([`crate::ring::clear`]), and replaces any set of an earlier one.
//!
//! The Paxos state of the key travels with it, and the newer one is kept ([`super::register`]).
//!
//! So does its timeline, which merges by maximum.
//!
//! Invariant: the context covers the dot of every sibling and of every increment. It holds by construction; the decoder
//! refuses bytes that break it.

use super::counter::{Counts, Run};
use super::dot::{Actor, Dot};
use super::register::Register;
use super::sibling::Sibling;
use super::sorted::SortedMap;
use super::timeline::Timeline;
use super::version_vector::Context;

/// A causal context and the siblings among its dots that nothing superseded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SiblingSet {
    context: Context,
    siblings: SortedMap<Dot, Sibling>,
    counts: Counts,
    incarnation: u64,
    register: Option<Box<Register>>,
    /// Never an empty one.
    timeline: Option<Box<Timeline>>,
}

impl SiblingSet {
    /// The set of a key that was never written.
    pub const fn new() -> Self {
        Self {
            context: Context::new(),
            siblings: SortedMap::new(),
            counts: Counts::new(),
            incarnation: 0,
            register: None,
            timeline: None,
        }
    }

    /// What one write adds: the context its client had seen plus the new dot, and one sibling. This
    /// is what travels to the replicas; each merges it.
    pub fn delta(mut seen: Context, dot: Dot, sibling: Sibling) -> Self {
        seen.insert(dot);
        Self { context: seen, siblings: vec![(dot, sibling)].into(), ..Self::new() }
    }

    /// The set with these parts, or `None` if a sibling's dot is not covered by the context.
    pub fn from_parts(context: Context, siblings: SortedMap<Dot, Sibling>) -> Option<Self> {
        let sound = siblings.keys().all(|dot| dot.count > 0 && context.covers(dot));
        sound.then_some(Self { context, siblings, ..Self::new() })
    }

    /// This set, which had no increments, with these, or `None` if one of them is not covered by the context.
    pub fn with_counts(self, counts: Counts) -> Option<Self> {
        let covered = |run: Run<'_>| {
            run.first.count > 0 && self.context.missing(run.first, run.last).is_empty()
        };
        let sound = counts.runs().all(covered);
        sound.then_some(Self { counts, ..self })
    }

    /// The same content in another incarnation of its bucket.
    #[must_use]
    pub fn in_incarnation(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }

    /// The epoch of the last clear of its bucket before it was written; 0 if there was none.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The same content with this Paxos state.
    #[must_use]
    pub fn with_register(self, register: Option<Register>) -> Self {
        Self { register: register.map(Box::new), ..self }
    }

    /// The Paxos state; none unless an atomic operation has changed the key.
    pub fn register(&self) -> Option<&Register> {
        self.register.as_deref()
    }

    /// Whether it holds a proposal that may yet be committed. Reclaim must leave such a record alone: a copy of the proposal
    /// would bring back what the erased dots had superseded.
    pub fn has_open_proposal(&self) -> bool {
        self.register().is_some_and(|register| register.open.is_some())
    }

    /// What expiry needs to know beside the siblings.
    pub fn timeline(&self) -> &Timeline {
        self.timeline.as_deref().unwrap_or(Timeline::EMPTY)
    }

    /// The same content, which had no timeline, with this one.
    #[must_use]
    pub(super) fn with_timeline(mut self, timeline: Timeline) -> Self {
        self.timeline = Some(timeline).filter(|timeline| !timeline.is_empty()).map(Box::new);
        self
    }

    /// Merges a timeline, and drops what it says about superseded TTL settings.
    pub(crate) fn add_timeline(&mut self, other: &Timeline) {
        if self.timeline.is_none() && other.is_empty() {
            return;
        }
        let mut timeline = self.timeline.take().unwrap_or_default();
        timeline.join(other);
        timeline.ttls.retain(|dot| !self.is_superseded(dot));
        self.timeline = Some(timeline).filter(|timeline| !timeline.is_empty());
    }

    pub(super) fn is_superseded(&self, dot: &Dot) -> bool {
        self.context.covers(dot) && !self.siblings.contains_key(dot)
    }

    /// The context must cover the dot.
    pub(super) fn insert(&mut self, dot: Dot, sibling: Sibling) {
        self.siblings.insert(dot, sibling);
    }

    pub(super) fn siblings_mut(&mut self) -> impl Iterator<Item = &mut Sibling> {
        self.siblings.values_mut()
    }

    /// Every dot this set has heard of.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The siblings by dot: tombstones and expired ones included.
    pub fn siblings(&self) -> &SortedMap<Dot, Sibling> {
        &self.siblings
    }

    /// The increments of its numbers.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Whether it holds what stands only in buckets of the `redis` mode.
    pub fn is_typed(&self) -> bool {
        self.has_parts() || self.siblings.values().any(|sibling| sibling.payload.is_typed())
    }

    /// Whether it holds increments, fields or members: what no later write takes the place of as a whole.
    pub fn has_parts(&self) -> bool {
        !self.counts.is_empty() || self.siblings.values().any(Sibling::is_part)
    }

    /// Whether nothing was ever written or proposed here. A set of tombstones is not empty.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty() && self.register.is_none() && self.timeline.is_none()
    }

    /// The siblings that a read at `now_ms` (Unix milliseconds) shows.
    pub fn live(&self, now_ms: u64) -> impl Iterator<Item = (Dot, &Sibling)> + '_ {
        let all = self.siblings.iter().map(|(&dot, sibling)| (dot, sibling));
        all.filter(move |(_, sibling)| sibling.is_live(now_ms))
    }

    /// This set without the rows of these actors, none of which has a sibling.
    pub(super) fn without(mut self, actors: impl Iterator<Item = Actor>) -> Self {
        for actor in actors {
            self.context.forget(&actor);
            self.timeline.iter_mut().for_each(|timeline| timeline.forget(actor));
        }
        self.timeline.take_if(|timeline| timeline.is_empty());
        self
    }

    /// The merge of two sets.
    #[must_use]
    pub fn merge(&self, other: &SiblingSet) -> SiblingSet {
        let mut merged = self.clone();
        merged.merge_in(other);
        merged
    }

    /// Merges `other` into this set; says whether anything changed.
    pub fn merge_in(&mut self, other: &SiblingSet) -> bool {
        if self.incarnation != other.incarnation {
            let newer = other.incarnation > self.incarnation;
            if newer {
                self.clone_from(other);
            }
            return newer;
        }
        let mut changed = self.merge_counts(other);
        if other.register > self.register {
            self.register.clone_from(&other.register);
            changed = true;
        }
        self.siblings.retain(|dot| {
            let keep = !other.context.covers(dot) || other.siblings.contains_key(dot);
            changed |= !keep;
            keep
        });
        for (dot, sibling) in &other.siblings {
            // One dot names one write, but one side may have freed its value. Should corruption
            // make them differ otherwise, the greater one is kept everywhere and replicas still agree.
            let loses = |mine: &Sibling| (mine.has_value(), mine) < (sibling.has_value(), sibling);
            if let Some(mine) = self.siblings.get_mut(dot).filter(|mine| loses(mine)) {
                mine.clone_from(sibling);
                changed = true;
            }
        }
        if !self.context.includes(&other.context) {
            let new = other.siblings.iter().filter(|(dot, _)| !self.context.covers(dot));
            self.siblings.extend(new.map(|(dot, sibling)| (*dot, sibling.clone())));
            self.context.join(&other.context);
            changed = true;
        }
        let before = (!changed).then(|| self.timeline.clone());
        self.add_timeline(other.timeline());
        before.is_none_or(|before| before != self.timeline)
    }

    /// Merges the increments of `other`, whose context is not joined yet; says whether they changed.
    fn merge_counts(&mut self, other: &SiblingSet) -> bool {
        if self.counts.is_empty() && other.counts.is_empty() {
            return false;
        }
        let merged = self.counts.merged(&self.context, &other.counts, &other.context);
        let changed = merged != self.counts;
        self.counts = merged;
        changed
    }
}
