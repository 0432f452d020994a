//! A k-way merge of sorted runs: keys ascending, and the newest version of each key first.
//!
//! Used by scans (memtables and tables) and by compaction (tables). Invariant: the output is sorted
//! by (key, sequence descending) if every input is; no two inputs hold the same version.

use crate::error::ReadError;
use crate::table::key_prefix;
use crate::version::Version;
use bytes::Bytes;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

pub(crate) type Item = (Bytes, Version);

pub(crate) type Run = Box<dyn Iterator<Item = Result<Item, ReadError>> + Send>;

struct HeapEntry {
    /// The key's first bytes as an integer, which decides most comparisons without reading the key.
    prefix: u64,
    item: Item,
    run: usize,
}

impl HeapEntry {
    fn new(item: Item, run: usize) -> Self {
        Self { prefix: key_prefix(&item.0), item, run }
    }

    fn rank(&self) -> (&Bytes, Reverse<u64>, usize) {
        (&self.item.0, Reverse(self.item.1.sequence), self.run)
    }
}

impl PartialEq for HeapEntry {
    fn eq(&self, other: &Self) -> bool {
        self.rank() == other.rank()
    }
}

impl Eq for HeapEntry {}

impl PartialOrd for HeapEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for HeapEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| self.rank().cmp(&other.rank()))
    }
}

/// The merged run. It ends after the first error.
pub(crate) struct Merge {
    runs: Vec<Run>,
    heads: BinaryHeap<Reverse<HeapEntry>>,
    failed: Option<ReadError>,
}

impl Merge {
    pub(crate) fn new(runs: Vec<Run>) -> Self {
        let mut merge = Self { heads: BinaryHeap::new(), failed: None, runs };
        for run in 0..merge.runs.len() {
            merge.pull(run);
        }
        merge
    }

    fn pull(&mut self, run: usize) {
        match self.runs[run].next() {
            Some(Ok(item)) => self.heads.push(Reverse(HeapEntry::new(item, run))),
            Some(Err(error)) => self.failed = Some(error),
            None => {}
        }
    }

    #[inline]
    fn pop(&mut self) -> Option<Result<Item, ReadError>> {
        if let Some(error) = self.failed.take() {
            self.heads.clear();
            self.runs.clear();
            return Some(Err(error));
        }
        // Replace the top of the heap with the next item of the same run. That takes one sift-down,
        // usually a short one, whereas a pop and a push take two.
        let mut first = self.heads.peek_mut()?;
        let run = first.0.run;
        let item = match self.runs[run].next() {
            Some(Ok(next)) => std::mem::replace(&mut first.0, HeapEntry::new(next, run)).item,
            ended => {
                self.failed = ended.and_then(Result::err);
                PeekMut::pop(first).0.item
            }
        };
        Some(Ok(item))
    }

    /// Yields only the newest version of each key at or below `sequence`, including erase markers.
    /// A fragment is joined with those of its predecessors that the runs have.
    pub(crate) fn newest(self, sequence: u64) -> impl Iterator<Item = Result<Item, ReadError>> {
        let (mut items, mut last) = (self.peekable(), None::<Bytes>);
        std::iter::from_fn(move || {
            let is_newest =
                |(key, version): &Item| version.sequence <= sequence && last.as_ref() != Some(key);
            let (key, version) = match items.find(|item| item.as_ref().map_or(true, is_newest))? {
                Ok(item) => item,
                Err(error) => return Some(Err(error)),
            };
            last = Some(key.clone());
            let version = version.joined(|_| {
                let older = items.next_if(|item| item.as_ref().is_ok_and(|(next, _)| *next == key));
                Some(older?.ok()?.1)
            });
            // The predecessor may be what could not be read.
            let failure = version.is_fragment().then(|| items.next_if(Result::is_err)).flatten();
            failure.or(Some(Ok((key, version))))
        })
    }
}

impl Iterator for Merge {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.pop() {
                Some(Ok((_, version))) if version.is_deferred() => {}
                item => return item,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn run(items: BTreeMap<(u8, Reverse<u64>), Option<u8>>) -> Run {
        Box::new(items.into_iter().map(|((key, Reverse(sequence)), value)| {
            let value = value.map(|byte| Bytes::from(vec![byte]));
            Ok((Bytes::from(vec![key]), Version::whole(sequence, value)))
        }))
    }

    proptest! {
        #[test]
        fn runs_merge_like_one_map(
            changes in prop::collection::vec((0..6u8, prop::option::of(any::<u8>()), 0..4usize), 0..60),
            cut in 0..60u64,
        ) {
            let (mut runs, mut model) = (vec![BTreeMap::new(); 4], BTreeMap::new());
            for (sequence, (key, value, into)) in changes.iter().enumerate() {
                let sequence = sequence as u64 + 1;
                runs[*into].insert((*key, Reverse(sequence)), *value);
                if sequence <= cut {
                    model.insert(*key, (sequence, *value));
                }
            }
            let merged = Merge::new(runs.into_iter().map(run).collect());
            let found: BTreeMap<u8, _> = merged
                .newest(cut)
                .map(|item| item.unwrap())
                .map(|(key, v)| (key[0], (v.sequence, v.value.map(|bytes| bytes[0]))))
                .collect();
            prop_assert_eq!(found, model);
        }
    }

    #[test]
    fn merge_ends_after_an_error() {
        let good: Run = run(BTreeMap::from([((1, Reverse(1)), None), ((3, Reverse(3)), None)]));
        let bad: Run = Box::new([Err(ReadError::Abandoned)].into_iter());
        let all: Vec<_> = Merge::new(vec![good, bad]).collect();
        assert_eq!(all, [Err(ReadError::Abandoned)]);
    }
}
