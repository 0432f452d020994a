//! The working copy of a hash, set or sorted set, which notes what commands have changed.
//!
//! Changes lie on top of the index that was read. Applying them would copy its trees' nodes, so that
//! waits for a command that needs the elements in order.

use std::sync::{Arc, OnceLock};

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
    changes: SortedMap<Bytes, ElementChange>,
    /// The origin with the changes, kept up to date once it exists.
    applied: OnceLock<Table>,
    len: usize,
    bytes: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ElementChange {
    /// `None` if the element was removed.
    pub cell: Option<Cell>,
    /// Whether the element was set or removed.
    pub is_replaced: bool,
    /// The sum of the increments since then, if any.
    pub added: Option<i128>,
}

impl ElementChange {
    fn replacing(cell: Option<Cell>) -> Self {
        Self { cell, is_replaced: true, added: None }
    }

    fn apply(&self, name: &Bytes, table: &mut Table) {
        table.set(name, self.cell.clone().map(|cell| Element { cell, ..Element::default() }));
    }
}

impl Elements {
    pub fn new(kind: RedisType) -> Self {
        Self {
            kind,
            origin: None,
            changes: SortedMap::new(),
            applied: OnceLock::new(),
            len: 0,
            bytes: 0,
        }
    }

    pub fn from_index(index: &Arc<ElementIndex>) -> Self {
        let (len, bytes) = (index.table.by_name().len(), index.table.bytes());
        Self { origin: Some(index.clone()), len, bytes, ..Self::new(index.kind) }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, name: &Bytes) -> Option<&Cell> {
        self.changes.get(name).map_or_else(|| self.original(name), |change| change.cell.as_ref())
    }

    fn original(&self, name: &Bytes) -> Option<&Cell> {
        self.origin.as_ref()?.table.by_name().get(name).map(|element| &element.cell)
    }

    fn table(&self) -> &Table {
        let origin = self.origin.as_ref().map(|index| &index.table);
        let apply = || {
            let mut table = origin.cloned().unwrap_or_default();
            self.changes.iter().for_each(|(name, change)| change.apply(name, &mut table));
            table
        };
        origin
            .filter(|_| self.changes.is_empty())
            .unwrap_or_else(|| self.applied.get_or_init(apply))
    }

    /// Returns the elements in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Cell)> {
        self.table().by_name().iter().map(|(name, element)| (name, &element.cell))
    }

    pub fn name_at(&self, rank: usize) -> Option<&Bytes> {
        self.table().by_name().at_rank(rank).map(|(name, _)| name)
    }

    pub fn by_score(&self) -> &ScoreOrder {
        // Sort the origin first, so that its other working copies need not.
        self.origin.iter().for_each(|index| _ = index.table.by_score());
        self.table().by_score()
    }

    pub fn by_hash(&self) -> &HashOrder {
        self.origin.iter().for_each(|index| _ = index.table.by_hash());
        self.table().by_hash()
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
        self.check_room(elements.clone().map(|(name, value)| (name, value.len())), run)?;
        let before = self.len();
        elements.for_each(|(name, value)| self.rewrite(name, Cell::new(value.clone())));
        Ok((self.len() - before) as u64)
    }

    /// Checks that the elements may be set to values of these sizes.
    fn check_room<'a>(
        &self,
        sizes: impl Iterator<Item = (&'a Bytes, usize)> + Clone,
        run: &Execution,
    ) -> Result<(), CommandError> {
        // Only near the limit does it matter which of them exist.
        let if_new = sizes.clone().map(|(name, bytes)| element_size(name, bytes));
        let growth = sizes.map(|(name, bytes)| self.growth(name, bytes));
        run.check_growth(self.bytes, if_new.sum())
            .or_else(|_| run.check_growth(self.bytes, growth.sum()))
    }

    pub fn update(
        &mut self,
        name: &Bytes,
        update: Update,
        run: &Execution,
    ) -> Result<(), CommandError> {
        let (cell, change) = match update {
            Update::Rewrite(cell) => (cell, ElementChange::replacing(None)),
            Update::Increment(by) => {
                run.check_increment(self.bytes())?;
                let mut cell = self.get(name).cloned().unwrap_or_default();
                let mut change = self.changes.get(name).cloned().unwrap_or_default();
                cell.add(by.into());
                *change.added.get_or_insert(0) += i128::from(by);
                (cell, change)
            }
        };
        // Earlier increments must not keep an existing number from gaining a digit.
        let overhead_bytes = if self.get(name).is_some() { 0 } else { run.overhead_bytes };
        Execution { overhead_bytes, ..*run }
            .check_growth(self.bytes(), self.growth(name, cell.bytes()))?;
        self.store(name, ElementChange { cell: Some(cell), ..change });
        Ok(())
    }

    /// The caller has checked the size limit.
    pub fn rewrite(&mut self, name: &Bytes, cell: Cell) {
        self.store(name, ElementChange::replacing(Some(cell)));
    }

    /// Returns how many of the elements existed.
    pub fn remove<'a>(&mut self, names: impl IntoIterator<Item = &'a Bytes>) -> u64 {
        let before = self.len();
        for name in names {
            if self.get(name).is_some() {
                self.store(name, ElementChange::replacing(None));
            }
        }
        (before - self.len()) as u64
    }

    fn store(&mut self, name: &Bytes, change: ElementChange) {
        if let Some(table) = self.applied.get_mut() {
            change.apply(name, table);
        }
        let size = |cell: Option<&Cell>| cell.map(|cell| element_size(name, cell.bytes()));
        let new = size(change.cell.as_ref());
        let old = match self.changes.insert(name.clone(), change) {
            Some(earlier) => size(earlier.cell.as_ref()),
            None => size(self.original(name)),
        };
        self.len = self.len + usize::from(new.is_some()) - usize::from(old.is_some());
        self.bytes = self.bytes + new.unwrap_or(0) - old.unwrap_or(0);
    }

    fn growth(&self, name: &Bytes, value_bytes: usize) -> usize {
        match self.get(name) {
            Some(cell) => value_bytes.saturating_sub(cell.bytes()),
            None => element_size(name, value_bytes),
        }
    }
}
