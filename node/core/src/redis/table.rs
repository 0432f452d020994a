//! The fields or members of a key, by name, by score and by the hash of the name.

use std::sync::OnceLock;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::cell::Cell;
use super::execution::element_size;
use super::score::Score;
use crate::version::{Dot, SortedMap};

pub(super) type ScoreOrder = SortedMap<(Score, Bytes), ()>;
pub(super) type HashOrder = SortedMap<(u64, Bytes), ()>;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Element {
    pub cell: Cell,
    /// The stored siblings and runs of increments that make up the cell, ascending.
    pub dots: SmallVec<Dot, 1>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    by_name: SortedMap<Bytes, Element>,
    /// Built when a command first needs it, and kept up to date from then on.
    by_score: OnceLock<ScoreOrder>,
    /// Likewise, for scans.
    by_hash: OnceLock<HashOrder>,
    bytes: usize,
}

fn size(name: &Bytes, element: &Element) -> usize {
    element_size(name, element.cell.bytes())
}

/// A hash is a scan's cursor, so it is the same on all nodes, above 0, and fits any client's integer.
fn hashed(name: &Bytes) -> (u64, Bytes) {
    ((xxh3_64(name) >> 33).max(1), name.clone())
}

impl Table {
    pub fn new(by_name: SortedMap<Bytes, Element>) -> Self {
        let bytes = by_name.iter().map(|(name, element)| size(name, element)).sum();
        Self { by_name, by_score: OnceLock::new(), by_hash: OnceLock::new(), bytes }
    }

    pub fn by_name(&self) -> &SortedMap<Bytes, Element> {
        &self.by_name
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn by_score(&self) -> &ScoreOrder {
        self.by_score.get_or_init(|| {
            let members = self.by_name.iter().map(|(name, one)| (one.cell.score(), name));
            let mut members = Vec::from_iter(members);
            // The sort is stable, so equal scores stay in the order of their names.
            members.sort_by_key(|(score, _)| *score);
            members.into_iter().map(|(score, name)| ((score, name.clone()), ())).collect()
        })
    }

    pub fn by_hash(&self) -> &HashOrder {
        self.by_hash.get_or_init(|| self.by_name.keys().map(|name| (hashed(name), ())).collect())
    }

    pub fn has_orders(&self, by_score: bool, by_hash: bool) -> bool {
        (!by_score || self.by_score.get().is_some()) && (!by_hash || self.by_hash.get().is_some())
    }

    /// Sets or removes an element.
    pub fn set(&mut self, name: &Bytes, new: Option<Element>) {
        let exists = new.is_some();
        let score = self.by_score.get().and(new.as_ref()).map(|new| new.cell.score());
        self.bytes += new.as_ref().map_or(0, |new| size(name, new));
        let old = match new {
            Some(new) => self.by_name.insert(name.clone(), new),
            None => self.by_name.remove(name),
        };
        self.bytes -= old.as_ref().map_or(0, |old| size(name, old));
        if let Some(order) = self.by_score.get_mut() {
            old.iter().for_each(|old| _ = order.remove(&(old.cell.score(), name.clone())));
            score.into_iter().for_each(|score| _ = order.insert((score, name.clone()), ()));
        }
        match self.by_hash.get_mut() {
            Some(order) if !exists => _ = order.remove(&hashed(name)),
            Some(order) if old.is_none() => _ = order.insert(hashed(name), ()),
            _ => {}
        }
    }
}
