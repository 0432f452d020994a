//! Finds the members of a sorted set that ranges can contain, in one pass over its encoded record.
//!
//! The pass sees stored entries, not scores: concurrent writes can leave two entries of one member,
//! and increments are stored apart. It therefore yields *candidates*, which are then decoded. A
//! member that is no candidate has no increments, and all its entries lie outside the ranges.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::redis::sorted_set::{MemberFilter, Selection};
use crate::redis::{IndexRange, Score};
use crate::redis::{RedisKey, RedisType};
use crate::version::SiblingSet;
use crate::version::reader::Reader;

/// Extra candidates at each end, in case some turn out to have a worse score than their entry.
const SPARE_CANDIDATES: usize = 8;

/// The ranges that a batch of commands reads or removes.
#[derive(Default)]
pub(super) struct Ranges<'a> {
    filters: Vec<&'a MemberFilter>,
    /// How many members are needed from the low end and from the high end.
    depths: [usize; 2],
}

/// At each end, the innermost candidate, if any entry lies beyond it.
#[derive(Default)]
pub(super) struct Cutoffs<'a>([Option<(Score, &'a [u8])>; 2]);

impl<'a> Ranges<'a> {
    pub fn add_filter(&mut self, filter: &'a MemberFilter) -> Option<()> {
        // Each filter is tried on every entry, so many are slower than decoding all.
        const FILTERS_MAX: usize = 16;
        if !self.filters.contains(&filter) {
            self.filters.push(filter);
        }
        (self.filters.len() <= FILTERS_MAX).then_some(())
    }

    /// Returns `None` if the selection depends on all members.
    pub fn add(&mut self, selection: &'a Selection) -> Option<()> {
        let (is_from_end, depth) = match (&selection.filter, selection.ranks) {
            (MemberFilter::All, IndexRange { start: 0.., stop: stop @ 0.. }) => (false, stop),
            (MemberFilter::All, IndexRange { start: start @ ..0, stop: ..0 }) => (true, !start),
            (MemberFilter::All, _) => return None,
            (filter, _) => return self.add_filter(filter),
        };
        let end = &mut self.depths[usize::from(is_from_end != selection.descending)];
        *end = (*end).max(usize::try_from(u32::try_from(depth).ok()?).ok()? + 1);
        Some(())
    }

    pub fn has_ranks(&self) -> bool {
        self.depths != [0; 2]
    }

    /// Goes deeper at the ends, for commands that may move or remove this many members.
    pub fn deepen(&mut self, members: usize) {
        self.depths.iter_mut().filter(|depth| **depth > 0).for_each(|depth| *depth += members);
    }

    /// Passes the name of each candidate to `visit`. Returns `None` if the record is invalid.
    pub fn find_candidates<'r>(
        &self,
        record: &'r Bytes,
        mut visit: impl FnMut(&[u8]),
    ) -> Option<Cutoffs<'r>> {
        if self.filters.is_empty() && !self.has_ranks() {
            return Some(Cutoffs::default());
        }
        let [lowest, highest] =
            self.depths.map(|depth| if depth > 0 { depth + SPARE_CANDIDATES } else { 0 });
        let (mut low, mut high, mut entries) = (BinaryHeap::new(), BinaryHeap::new(), 0);
        let set = SiblingSet::read_omitting(Reader::shared(record), |_, reader| {
            let sibling = reader.skip_sibling().ok();
            let Some((score, name)) =
                sibling.and_then(|one| Some((Score::decode(one.score()?)?, one.name)))
            else {
                return false;
            };
            if self.filters.iter().any(|filter| filter.matches(score, name)) {
                visit(name);
            }
            keep_smallest(&mut low, lowest, (score, name));
            keep_smallest(&mut high, highest, Reverse((score, name)));
            entries += 1;
            // The decoder needs one entry to accept the record's layout.
            entries > 1
        });
        set.ok()?
            .increments()
            .runs()
            .filter_map(|run| run.counter.field.as_ref())
            .for_each(|name| visit(name));
        low.iter().chain(high.iter().map(|entry| &entry.0)).for_each(|(_, name)| visit(name));
        Some(Cutoffs([
            low.peek().copied().filter(|_| lowest < entries),
            high.peek().map(|entry| entry.0).filter(|_| highest < entries),
        ]))
    }

    /// Whether the decoded candidates fill the ends, so that no omitted member belongs there.
    pub fn are_filled(&self, excerpt: &SiblingSet, cutoffs: Cutoffs<'_>, now_ms: u64) -> bool {
        let Cutoffs([low, high]) = cutoffs;
        if low.is_none() && high.is_none() {
            return true;
        }
        let key = RedisKey::from_set(excerpt, now_ms);
        let members = || key.scores().map(|(score, name)| (score, &name[..]));
        key.kind() == Some(RedisType::SortedSet)
            && low.is_none_or(|low| members().filter(|one| *one <= low).count() >= self.depths[0])
            && high
                .is_none_or(|high| members().filter(|one| *one >= high).count() >= self.depths[1])
    }
}

#[inline]
fn keep_smallest<T: Ord>(heap: &mut BinaryHeap<T>, count: usize, item: T) {
    if heap.len() < count {
        heap.push(item);
    } else if let Some(mut largest) = heap.peek_mut().filter(|largest| item < **largest) {
        *largest = item;
    }
}
