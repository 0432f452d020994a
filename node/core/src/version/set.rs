//! The sibling set of a key, and its merge.
//!
//! A merge keeps a sibling if both sides hold it, or if one side holds it and the other's context
//! does not cover its dot. A dot that is covered but not held has been superseded. The resulting
//! context is the union of both. The merge is commutative, associative and idempotent, and never
//! shrinks the context, so replicas may exchange state in any order, late and repeatedly.
//!
//! A sibling set also has:
//! - Increments, which merge by the same rule ([`super::counter`]).
//! - An incarnation, which changes when the bucket is cleared ([`crate::ring::document::clear`]).
//!   In a merge, the later incarnation replaces the earlier.
//! - The key's Paxos state, of which a merge keeps the newer ([`super::register`]).
//! - A timeline for expiry, which merges by maximum (`timeline.rs`).
//! - A mark for [large collections](crate::collection), which merges by OR.
//! - A [`Form`]. What a leader writes is not merged entry by entry, but replaces what ranks lower.
//!
//! Invariant: the context covers the dot of every sibling and every increment. The constructors
//! ensure this, and the decoder rejects bytes that violate it.

use bytes::Bytes;

use super::counter::{IncrementRun, Increments, Target};
use super::dot::{Actor, Dot};
use super::register;
use super::sibling::Sibling;
use super::siblings::Siblings;
use super::timeline::Timeline;
use super::version_vector::Context;
use crate::invariants;

/// The Paxos state of a key.
pub type Register = register::Register<SiblingSet>;

/// A journal ends with its position, in an encoding that sorts like it.
pub(super) const POSITION_BYTES: usize = 32;

/// What a set stands for. Within an incarnation, a later form replaces an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Form {
    #[default]
    Merging,
    /// See [`super::versioned`].
    Versioned,
    /// See [`super::batch`].
    Journal,
}

/// A causal context, and the siblings in it that have not been superseded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SiblingSet {
    pub(super) context: Context,
    pub(super) siblings: Siblings,
    pub(super) increments: Increments,
    incarnation: u64,
    register: Option<Box<Register>>,
    /// An empty timeline is always stored as `None`.
    timeline: Option<Box<Timeline>>,
    is_large: bool,
    form: Form,
}

// A request moves sets dozens of times. Above this size, each move would be a call of `memcpy`.
const _: () = assert!(size_of::<SiblingSet>() <= 128);

impl SiblingSet {
    pub const fn new() -> Self {
        Self {
            context: Context::new(),
            siblings: Siblings::new(),
            increments: Increments::new(),
            incarnation: 0,
            register: None,
            timeline: None,
            is_large: false,
            form: Form::Merging,
        }
    }

    /// Builds the delta that one write sends to replicas: its sibling, and `seen` plus its dot.
    pub fn delta(mut seen: Context, dot: Dot, sibling: Sibling) -> Self {
        seen.insert(dot);
        Self { context: seen, siblings: vec![(dot, sibling)].into(), ..Self::new() }
    }

    /// Returns `None` if the context does not cover every sibling's dot.
    pub fn from_parts(context: Context, siblings: Siblings) -> Option<Self> {
        let valid = siblings.keys().all(|dot| dot.count > 0 && context.covers(dot));
        valid.then_some(Self { context, siblings, ..Self::new() })
    }

    /// Replaces the increments. Returns `None` if the context does not cover them all.
    pub fn with_increments(self, increments: Increments) -> Option<Self> {
        let covered = |run: IncrementRun<'_>| {
            run.first.count > 0 && self.context.covers_run(&run.first, run.last)
        };
        let valid = increments.runs().all(covered);
        valid.then_some(Self { increments, ..self })
    }

    #[must_use]
    pub fn in_incarnation(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }

    /// Returns the epoch of the bucket's last clear before these writes, or 0 if there was none.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub fn form(&self) -> Form {
        self.form
    }

    #[must_use]
    pub(super) fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// Returns the encoded batches, if this is a journal.
    pub(super) fn journal(&self) -> Option<&Bytes> {
        self.siblings().values().next().filter(|_| self.form() == Form::Journal)?.payload.value()
    }

    /// Whether the key is stored and sent as [changes](crate::collection).
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    /// Sets the mark if `is_large`. It stays until the record is erased.
    #[must_use]
    pub fn marked_large(self, is_large: bool) -> Self {
        Self { is_large: self.is_large || is_large, ..self }
    }

    #[must_use]
    pub fn with_register(self, register: Option<Register>) -> Self {
        Self { register: register.map(Box::new), ..self }
    }

    /// Returns the Paxos state, which exists once an atomic operation has changed the key.
    pub fn register(&self) -> Option<&Register> {
        self.register.as_deref()
    }

    /// Whether a Paxos proposal is accepted but not committed. Reclaim must not erase such a
    /// record: another replica may still commit the proposal, and would bring back values that only
    /// the erased context marked as superseded.
    pub fn has_open_proposal(&self) -> bool {
        self.register().is_some_and(|register| register.open.is_some())
    }

    /// Returns the open proposal: the key's next state, without a register.
    pub fn proposal(&self) -> Option<&Self> {
        self.register()?.open.as_deref()
    }

    /// Turns a committed state into what an acceptor merges: nothing but a register that proposes it.
    #[must_use]
    pub fn into_open(mut self) -> Self {
        let (register, empty) =
            (self.register.take(), Self::new().in_incarnation(self.incarnation));
        empty.with_register(
            register.map(|register| Register { open: Some(self.into()), ..*register }),
        )
    }

    pub fn timeline(&self) -> &Timeline {
        self.timeline.as_deref().unwrap_or(Timeline::EMPTY)
    }

    #[must_use]
    pub(crate) fn with_timeline(mut self, timeline: Timeline) -> Self {
        self.timeline = Some(timeline).filter(|timeline| !timeline.is_empty()).map(Box::new);
        self
    }

    pub(super) fn take_timeline(&mut self) -> Timeline {
        self.timeline.take().map(|timeline| *timeline).unwrap_or_default()
    }

    /// Merges a timeline, and drops its entries for superseded TTL writes. Returns whether anything
    /// changed.
    pub(crate) fn add_timeline(&mut self, other: &Timeline) -> bool {
        if self.timeline.is_none() && other.is_empty() {
            return false;
        }
        let mut timeline = self.timeline.take().unwrap_or_default();
        let changed = timeline.join(other, |dot| self.is_superseded(dot));
        self.timeline = Some(timeline).filter(|timeline| !timeline.is_empty());
        changed
    }

    pub(crate) fn is_superseded(&self, dot: &Dot) -> bool {
        self.context.covers(dot) && !self.siblings.contains_key(dot)
    }

    /// Inserts a sibling, whose dot the context must already cover.
    pub(crate) fn insert(&mut self, dot: Dot, sibling: Sibling) {
        self.siblings.insert(dot, sibling);
    }

    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns the siblings by dot, including tombstones and expired ones.
    pub fn siblings(&self) -> &Siblings {
        &self.siblings
    }

    pub fn increments(&self) -> &Increments {
        &self.increments
    }

    /// Whether any entry is of a kind that occurs only in `redis` buckets.
    pub fn is_redis_only(&self) -> bool {
        self.has_elements()
            || self.siblings.unnamed().any(|(_, sibling)| sibling.payload.is_redis_only())
    }

    /// Whether there are increments, fields or members, which merge instead of being overwritten.
    pub fn has_elements(&self) -> bool {
        !self.increments.is_empty() || self.siblings.summary().elements > 0
    }

    /// Whether any entry is a list or belongs to a sorted set.
    pub(crate) fn has_ordered_type(&self) -> bool {
        self.siblings.summary().has_ordered_type || self.increments.summary().has(Target::Score)
    }

    /// Whether nothing was ever written or proposed. Tombstones count as writes.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty() && self.register.is_none() && self.timeline.is_none()
    }

    /// Returns the siblings that are visible at `now_ms` (Unix milliseconds).
    pub fn live(&self, now_ms: u64) -> impl Iterator<Item = (Dot, &Sibling)> + '_ {
        let all = self.siblings.iter().map(|(&dot, sibling)| (dot, sibling));
        all.filter(move |(_, sibling)| sibling.is_live(now_ms))
    }

    /// Removes these actors from the context. None of them may have a sibling.
    pub(crate) fn without_actors(mut self, actors: impl Iterator<Item = Actor>) -> Self {
        for actor in actors {
            self.context.forget(&actor);
            self.timeline.iter_mut().for_each(|timeline| timeline.forget(actor));
        }
        self.increments.forget_pruned(&self.context);
        self.timeline.take_if(|timeline| timeline.is_empty());
        self
    }

    #[must_use]
    pub fn merge(&self, other: &SiblingSet) -> SiblingSet {
        let mut merged = self.clone();
        merged.merge_in(other);
        merged
    }

    /// Merges `other` into this set, and returns whether anything changed.
    pub fn merge_in(&mut self, other: &SiblingSet) -> bool {
        if invariants::are_checked() {
            self.assert_merge_laws(other);
        }
        self.join(other)
    }

    fn assert_merge_laws(&self, other: &Self) {
        // These checks take linear time, which a change to a large collection must not.
        if self.stored_bytes() + other.stored_bytes() > 8 << 10 {
            return;
        }
        let (mut merged, mut reversed) = (self.clone(), other.clone());
        assert_eq!(
            merged.join(other),
            merged != *self,
            "a merge misreports its effect: {self:?} {other:?}"
        );
        reversed.join(self);
        assert_eq!(merged, reversed, "a merge depends on its order");
        assert!(!reversed.join(other), "a merge is not idempotent: {self:?} {other:?}");
        let is_merged = |part: &&Self| part.rank() == merged.rank();
        for part in [self, other].into_iter().filter(is_merged) {
            assert!(merged.context.includes(&part.context), "a merge forgets writes of {part:?}");
            let is_kept = |dot| merged.siblings.contains_key(dot);
            let is_replaced =
                |dot| [self, other].into_iter().filter(is_merged).any(|one| one.is_superseded(dot));
            assert!(
                part.siblings.keys().all(|dot| is_kept(dot) != is_replaced(dot)),
                "a merge loses or revives a sibling: {self:?} {other:?}"
            );
        }
        let Self { context, siblings, increments, .. } = merged;
        let valid =
            Self::from_parts(context, siblings).and_then(|set| set.with_increments(increments));
        assert!(valid.is_some(), "a merge leaves a dot outside its context: {self:?} {other:?}");
    }

    /// A set replaces one of a lower rank.
    fn rank(&self) -> (u64, Form, Option<&Dot>, Option<&[u8; POSITION_BYTES]>) {
        let version = (self.form == Form::Versioned).then(|| self.siblings.keys().next()).flatten();
        let position = self.journal().and_then(|batches| batches.last_chunk());
        (self.incarnation, self.form, version, position)
    }

    fn join(&mut self, other: &Self) -> bool {
        if self.incarnation != other.incarnation || self.form.max(other.form) != Form::Merging {
            let newer = other.rank() > self.rank();
            if newer {
                self.clone_from(other);
            }
            return newer;
        }
        let mut changed = other.is_large && !std::mem::replace(&mut self.is_large, true);
        match self.context.is_empty() {
            true => self.increments.clone_from(&other.increments),
            false => {
                changed |=
                    self.increments.merge_in(&self.context, &other.increments, &other.context)
            }
        }
        if other.register > self.register {
            self.register.clone_from(&other.register);
            changed = true;
        }
        changed |= self.merge_siblings(other);
        if !self.context.includes(&other.context) {
            self.context.join(&other.context);
            changed = true;
        }
        self.add_timeline(other.timeline()) || changed
    }

    /// Of a large set, this visits only the siblings that differ, or the dots in the other context.
    fn remove_superseded(&mut self, other: &SiblingSet) {
        let own = &mut self.siblings;
        if own.is_small() {
            return own.retain(|dot| !other.is_superseded(dot));
        }
        let superseded = |(dot, _): (&Dot, &Sibling)| other.is_superseded(dot).then_some(*dot);
        let dots: Vec<Dot> = if own.resembles(&other.siblings)
            || other.context.range_count() > own.len()
        {
            own.beyond(&other.siblings).filter_map(superseded).collect()
        } else {
            let mut dots = Vec::new();
            for (first, last) in other.context.ranges() {
                match first.count == last {
                    true => dots.extend(own.get(&first).and_then(|one| superseded((&first, one)))),
                    false => {
                        dots.extend(own.range(first..=first.actor.dot(last)).filter_map(superseded))
                    }
                }
            }
            dots
        };
        own.remove_all(&dots);
    }

    /// Call it before joining the contexts.
    fn merge_siblings(&mut self, other: &SiblingSet) -> bool {
        if self.context.is_empty() {
            self.siblings.clone_from(&other.siblings);
            return !self.siblings.is_empty();
        }
        let before = self.siblings.len();
        self.remove_superseded(other);
        let mut changed = self.siblings.len() < before;
        // A collection that replaces another is adopted as a tree, not sibling by sibling.
        if self.siblings.is_small()
            && !other.siblings.is_small()
            && !other.siblings.keys().any(|dot| self.context.covers(dot))
        {
            let own = std::mem::replace(&mut self.siblings, other.siblings.clone());
            own.iter().for_each(|(dot, sibling)| _ = self.siblings.insert(*dot, sibling.clone()));
            return true;
        }
        let known = if self.siblings.resembles(&other.siblings) {
            self.siblings.clone()
        } else {
            Siblings::new()
        };
        for (dot, sibling) in other.siblings.beyond(&known) {
            // Under one dot, a value wins over its expired form whose bytes were freed. Any other
            // difference is corruption, and all replicas keep the greater sibling to converge.
            let loses =
                |local: &Sibling| (local.has_value(), local) < (sibling.has_value(), sibling);
            if !self.context.covers(dot) || self.siblings.get(dot).is_some_and(loses) {
                self.siblings.insert(*dot, sibling.clone());
                changed = true;
            }
        }
        changed
    }
}
