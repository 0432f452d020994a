//! The working copy of a hash, set or sorted set, which notes what commands have changed.

use std::sync::Arc;

use bytes::Bytes;

use super::cell::{Cell, Update};
use super::execution::{Execution, element_size};
use super::index::ElementIndex;
use super::resolve::RedisType;
use super::result::CommandError;
use super::table::{Element, HashOrder, ScoreOrder, Table};
use crate::version::SortedMap;

#[derive(Debug, Clone)]
pub(super) struct Elements {
    pub kind: RedisType,
    /// What was read, unless the commands have created the collection.
    origin: Option<Arc<ElementIndex>>,
    table: Table,
    changes: SortedMap<Bytes, ElementChange>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ElementChange {
    /// Whether the element was set or removed.
    pub is_replaced: bool,
    /// The sum of the increments since then, if any.
    pub added: Option<i128>,
}

const REPLACED: ElementChange = ElementChange { is_replaced: true, added: None };

impl Elements {
    pub fn new(kind: RedisType) -> Self {
        Self { kind, origin: None, table: Table::default(), changes: SortedMap::new() }
    }

    pub fn from_index(index: &Arc<ElementIndex>) -> Self {
        Self { origin: Some(index.clone()), table: index.table.clone(), ..Self::new(index.kind) }
    }

    pub fn len(&self) -> usize {
        self.table.by_name().len()
    }

    pub fn bytes(&self) -> usize {
        self.table.bytes()
    }

    pub fn get(&self, name: &Bytes) -> Option<&Cell> {
        self.table.by_name().get(name).map(|element| &element.cell)
    }

    /// Returns the elements in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Cell)> {
        self.table.by_name().iter().map(|(name, element)| (name, &element.cell))
    }

    pub fn name_at(&self, rank: usize) -> Option<&Bytes> {
        self.table.by_name().at_rank(rank).map(|(name, _)| name)
    }

    pub fn by_score(&self) -> &ScoreOrder {
        self.table.by_score(self.origin.as_ref().map(|index| &index.table))
    }

    pub fn by_hash(&self) -> &HashOrder {
        self.table.by_hash()
    }

    pub fn changes(&self) -> &SortedMap<Bytes, ElementChange> {
        &self.changes
    }

    /// Sets all of the elements or none, and returns how many are new.
    pub fn put<'a>(
        &mut self,
        elements: impl Iterator<Item = (&'a Bytes, &'a Bytes)> + Clone,
        run: &Execution,
    ) -> Result<u64, CommandError> {
        let growth = elements.clone().map(|(name, value)| self.growth(name, value.len()));
        run.check_growth(self.bytes(), growth.sum())?;
        let before = self.len();
        elements.for_each(|(name, value)| self.rewrite(name, Cell::new(value.clone())));
        Ok((self.len() - before) as u64)
    }

    pub fn update(
        &mut self,
        name: &Bytes,
        update: Update,
        run: &Execution,
    ) -> Result<(), CommandError> {
        let (cell, change) = match update {
            Update::Rewrite(cell) => (cell, REPLACED),
            Update::Increment(by) => {
                run.check_increment(self.bytes())?;
                let mut cell = self.get(name).cloned().unwrap_or_default();
                let mut change = self.changes.get(name).copied().unwrap_or_default();
                cell.add(by.into());
                *change.added.get_or_insert(0) += i128::from(by);
                (cell, change)
            }
        };
        // Earlier increments must not keep an existing number from gaining a digit.
        let overhead_bytes = if self.get(name).is_some() { 0 } else { run.overhead_bytes };
        Execution { overhead_bytes, ..*run }
            .check_growth(self.bytes(), self.growth(name, cell.bytes()))?;
        self.store(name, cell, change);
        Ok(())
    }

    /// The caller has checked the size limit.
    pub fn rewrite(&mut self, name: &Bytes, cell: Cell) {
        self.store(name, cell, REPLACED);
    }

    /// Returns how many of the elements existed.
    pub fn remove<'a>(&mut self, names: impl IntoIterator<Item = &'a Bytes>) -> u64 {
        let before = self.len();
        for name in names {
            if self.table.set(name, None) {
                self.changes.insert(name.clone(), REPLACED);
            }
        }
        (before - self.len()) as u64
    }

    fn store(&mut self, name: &Bytes, cell: Cell, change: ElementChange) {
        self.table.set(name, Some(Element { cell, ..Element::default() }));
        self.changes.insert(name.clone(), change);
    }

    fn growth(&self, name: &Bytes, value_bytes: usize) -> usize {
        match self.get(name) {
            Some(cell) => value_bytes.saturating_sub(cell.bytes()),
            None => element_size(name, value_bytes),
        }
    }
}
