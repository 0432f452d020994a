//! Indexes the record of a hash, set or sorted set by name.
//!
//! A record keeps its entries in the order of their dots, because that is how they merge. An index
//! remembers the record that it describes, and follows a later one by comparing the two. That costs
//! as much as their differences if one was cloned from the other, and is right in any case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::resolve::{RedisType, ResolvedKey};
use super::table::{Element, Table};
use crate::version::counter::IncrementRun;
use crate::version::sorted::MapBuilder;
use crate::version::{Dot, Payload, Sibling, SiblingSet, SortedMap};

/// The index of a key's latest record, if that has fields or members.
#[derive(Debug, Clone, Default)]
pub struct IndexCache(pub(super) Option<Arc<ElementIndex>>);

#[derive(Debug, Clone)]
pub(super) struct ElementIndex {
    set: SiblingSet,
    now_ms: u64,
    pub kind: RedisType,
    /// The visible elements.
    pub table: Table,
    /// The elements and runs that have expired, if only in part, or have another type.
    hidden: SortedMap<Dot, ()>,
}

/// Some of a record's entries, each kind in the order of its dots.
pub(super) struct Entries<'a> {
    set: &'a SiblingSet,
    /// `None` stands for all.
    dots: Option<Vec<Dot>>,
}

#[derive(Clone, Copy)]
enum Entry<'a> {
    Element(&'a Dot, &'a Sibling),
    Run(IncrementRun<'a>),
}

impl IndexCache {
    /// Whether commands on `set` can use this index without building any part of it.
    pub fn is_complete(&self, set: &SiblingSet, now_ms: u64, scans: bool) -> bool {
        let resolved = set.resolve(now_ms);
        let is_complete = |index: &Arc<ElementIndex>| {
            index.can_follow(&resolved)
                && index.table.has_orders(index.kind == RedisType::SortedSet, scans)
        };
        resolved.kind.is_none_or(RedisType::is_single_value)
            || self.0.as_ref().is_some_and(is_complete)
    }

    /// Makes the index describe `set`, and builds what it lacks to be [complete](Self::is_complete).
    #[must_use]
    pub fn completed(mut self, set: &SiblingSet, now_ms: u64, scans: bool) -> Self {
        self.refresh(set, &set.resolve(now_ms), now_ms);
        if let Some(index) = &self.0 {
            (index.kind == RedisType::SortedSet).then(|| index.table.by_score());
            scans.then(|| index.table.by_hash());
        }
        self
    }

    /// Makes the index describe `set`, which was `resolved` at `now_ms`.
    pub(super) fn refresh(&mut self, set: &SiblingSet, resolved: &ResolvedKey<'_>, now_ms: u64) {
        let old = self.0.take();
        let Some(kind) = resolved.kind.filter(|kind| !kind.is_single_value()) else { return };
        self.0 = Some(match old.filter(|old| old.can_follow(resolved)) {
            Some(index) => index.updated(set, resolved, now_ms),
            None => ElementIndex::build(set, kind, resolved, now_ms).into(),
        });
    }

    /// Returns at least the entries of the indexed `set` that are hidden, have no name, or have one
    /// of `names`: all that a write of those names may supersede.
    pub(super) fn affected<'a, 'n>(
        &self,
        set: &'a SiblingSet,
        names: impl Iterator<Item = &'n Bytes>,
    ) -> Entries<'a> {
        let dots = self.0.as_ref().map(|index| {
            let named = names.filter_map(|name| index.table.by_name().get(name));
            let unnamed = set.siblings().unnamed().map(|(dot, _)| dot);
            let dots =
                named.flat_map(|element| &element.dots).chain(unnamed).chain(index.hidden.keys());
            let mut dots = Vec::from_iter(dots.copied());
            dots.sort_unstable();
            dots.dedup();
            dots
        });
        Entries { set, dots }
    }
}

impl<'a> Entries<'a> {
    pub fn all(set: &'a SiblingSet) -> Self {
        Self { set, dots: None }
    }

    pub fn siblings(&self) -> impl Iterator<Item = (&Dot, &'a Sibling)> {
        let siblings = self.set.siblings();
        let listed = self.dots.iter().flatten().filter_map(|dot| Some((dot, siblings.get(dot)?)));
        listed.chain(siblings.iter().map_while(|entry| self.dots.is_none().then_some(entry)))
    }

    pub fn runs(&self) -> impl Iterator<Item = IncrementRun<'a>> {
        let increments = self.set.increments();
        let listed = self.dots.iter().flatten().filter_map(|dot| increments.run_starting_at(*dot));
        listed.chain(increments.runs().take_while(|_| self.dots.is_none()))
    }
}

impl ElementIndex {
    fn can_follow(&self, resolved: &ResolvedKey<'_>) -> bool {
        Some(self.kind) == resolved.kind
            && self.set.expiries(self.now_ms).has_same_past(&resolved.expiries)
    }

    fn build(set: &SiblingSet, kind: RedisType, resolved: &ResolvedKey<'_>, now_ms: u64) -> Self {
        let siblings = set.siblings().iter().filter_map(Entry::from_sibling);
        let (mut hidden, mut named) = (Vec::new(), Vec::with_capacity(set.siblings().len()));
        siblings.chain(set.increments().runs().map(Entry::Run)).for_each(|entry| {
            hidden.extend(entry.is_hidden(resolved).then(|| (entry.dot(), ())));
            named.extend(entry.name().map(|name| (name, entry)));
        });
        let mut order =
            Vec::from_iter(named.iter().map(|(name, entry)| ((prefix(name), *name), entry)));
        order.sort_unstable_by_key(|(name, _)| *name);
        let mut elements = MapBuilder::new(order.len());
        for same in order.chunk_by(|a, b| a.0 == b.0) {
            let ((_, name), _) = same[0];
            if let Some(element) = element(same.iter().map(|(_, entry)| **entry), resolved) {
                elements.push(name.clone(), element);
            }
        }
        Self {
            set: set.clone(),
            now_ms,
            kind,
            table: Table::new(elements.finish()),
            hidden: hidden.into(),
        }
    }

    fn updated(
        mut self: Arc<Self>,
        set: &SiblingSet,
        resolved: &ResolvedKey<'_>,
        now_ms: u64,
    ) -> Arc<Self> {
        let siblings = self.set.siblings().diff(set.siblings()).map(|(dot, ..)| *dot);
        let runs = self.set.increments().diff(set.increments());
        // The time of a lane decides whether its runs have expired.
        let lanes = self.set.timeline().lanes.diff(&set.timeline().lanes);
        let dated = lanes.flat_map(|(lane, ..)| set.increments().runs_on(*lane));
        let changed = Vec::from_iter(siblings.chain(runs).chain(dated.map(|run| run.first)));
        if changed.is_empty() {
            return self;
        }
        let index = Arc::make_mut(&mut self);
        let old = std::mem::replace(&mut index.set, set.clone());
        index.now_ms = now_ms;
        let mut by_name = BTreeMap::<&Bytes, BTreeSet<Dot>>::new();
        for dot in &changed {
            let new = Entry::find(set, dot);
            for name in [Entry::find(&old, dot), new].into_iter().filter_map(|entry| entry?.name())
            {
                by_name.entry(name).or_default().insert(*dot);
            }
            match new.is_some_and(|entry| entry.is_hidden(resolved)) {
                true => index.hidden.insert(*dot, ()),
                false => index.hidden.remove(dot),
            };
        }
        for (name, mut dots) in by_name {
            dots.extend(index.table.by_name().get(name).into_iter().flat_map(|old| &old.dots));
            let entries = dots.iter().filter_map(|dot| Entry::find(set, dot));
            index
                .table
                .set(name, element(entries.filter(|one| one.name() == Some(name)), resolved));
        }
        self
    }
}

/// Returns a number that orders most names without a look at their bytes.
fn prefix(name: &[u8]) -> u128 {
    let (mut bytes, length) = ([0; 16], name.len().min(16));
    bytes[..length].copy_from_slice(&name[..length]);
    u128::from_be_bytes(bytes)
}

/// Combines the entries of one name: the newest text, plus all increments. Returns `None` if none
/// is visible.
#[inline(always)]
fn element<'a>(
    entries: impl Iterator<Item = Entry<'a>>,
    resolved: &ResolvedKey<'_>,
) -> Option<Element> {
    let (mut element, mut newest) = (Element::default(), None);
    for entry in entries {
        match entry {
            Entry::Element(..) if entry.is_hidden(resolved) => continue,
            Entry::Element(dot, sibling) if Some(sibling.rank(*dot)) < newest => {}
            Entry::Element(dot, sibling) => {
                newest = Some(sibling.rank(*dot));
                element.cell.text = match &sibling.payload {
                    Payload::Member(_) => Some(Bytes::new()),
                    payload => payload.value().cloned(),
                };
            }
            Entry::Run(run) => match resolved.visible_run(run) {
                Some(visible) => element.cell.add(visible.amount()),
                None => continue,
            },
        }
        element.dots.push(entry.dot());
    }
    element.dots.sort_unstable();
    (!element.dots.is_empty()).then_some(element)
}

impl<'a> Entry<'a> {
    fn from_sibling((dot, sibling): (&'a Dot, &'a Sibling)) -> Option<Self> {
        sibling.payload.element_name().map(|_| Self::Element(dot, sibling))
    }

    fn find(set: &'a SiblingSet, dot: &'a Dot) -> Option<Self> {
        let element = set.siblings().get(dot).and_then(|one| Self::from_sibling((dot, one)));
        element.or_else(|| set.increments().run_starting_at(*dot).map(Self::Run))
    }

    fn dot(self) -> Dot {
        match self {
            Self::Element(dot, _) => *dot,
            Self::Run(run) => run.first,
        }
    }

    fn name(self) -> Option<&'a Bytes> {
        match self {
            Self::Element(_, sibling) => sibling.payload.element_name(),
            Self::Run(run) => run.counter.field.as_ref(),
        }
    }

    fn is_hidden(self, resolved: &ResolvedKey<'_>) -> bool {
        match self {
            Self::Element(dot, sibling) => resolved.is_hidden(*dot, sibling),
            Self::Run(run) => resolved.visible_run(run).is_none_or(|part| part.first != run.first),
        }
    }
}
