//! Version vector pruning: removes obsolete rows from a record's causal context. A *row* is all the
//! dots of one actor.
//!
//! A context gains a row for every boot of a node that writes the key. Once an actor has no sibling
//! left, its row only serves to reject its superseded writes if they arrive late. When none of
//! those writes can still be in flight or stored anywhere, every replica may drop the row.
//! [`crate::reclaim`] determines this as it does for tombstones. Reads are unaffected. If the row
//! comes back, from an old token or a lagging replica, it only wastes space again.
//!
//! A row with gaps is pruned in the same way, identified by its exact dots. A gap is a write that
//! no owner has received. The row does not cover that write, so if it turns up, it survives with or
//! without the row.
//!
//! To keep dots unique, a node never prunes the rows of its current boot, because its next write
//! continues from them ([`DotAllocator::prune_rows`]). Pruning the rows of another running node
//! would only create gaps, so owners report the tags of their current boots, whose rows are kept.

use super::dot::{Actor, Dot};
use super::dot_allocator::DotAllocator;
use super::record::Record;
use super::set::SiblingSet;

/// Rows with more than this many dots after a gap are not pruned, which keeps row listings small.
const MAX_CLOUD_DOTS: usize = 8;

impl SiblingSet {
    /// Returns, in order, the rows whose actor has no sibling and no increment left. Each has the
    /// form of [`super::Context::row`].
    pub fn obsolete_rows(&self) -> impl Iterator<Item = Vec<Dot>> + '_ {
        let rows = self.context().rows().map(|(actor, _)| self.context().row(actor));
        // Take one dot more than the limit, to detect longer rows.
        let rows = rows.map(|row| row.take(MAX_CLOUD_DOTS + 2).collect::<Vec<Dot>>());
        rows.filter(|row| row.len() <= MAX_CLOUD_DOTS + 1 && self.is_obsolete_row(row))
    }

    /// Returns the sibling set without those of `rows`, a concatenation of rows, that are obsolete.
    #[must_use]
    pub fn without_rows(self, rows: &[Dot]) -> Self {
        let obsolete = split_rows(rows).filter(|row| self.is_obsolete_row(row));
        let actors = Vec::from_iter(obsolete.map(|row| row[0].actor));
        if actors.is_empty() { self } else { self.without_actors(actors.into_iter()) }
    }

    /// Whether the context has exactly this row, and its actor has no sibling or increment left.
    pub fn is_obsolete_row(&self, row: &[Dot]) -> bool {
        let (Some(first), Some(last)) = (row.first(), row.last()) else { return false };
        last.count > 0
            && self.context().row(first.actor).eq(row.iter().copied())
            && self.siblings().range(dot_range(first.actor)).next().is_none()
            && !self.increments().has_run_in(first.actor.dot(0), first.actor.dot(u64::MAX))
    }
}

pub fn split_rows(dots: &[Dot]) -> impl Iterator<Item = &[Dot]> {
    dots.chunk_by(|dot, next| dot.actor == next.actor)
}

fn dot_range(actor: Actor) -> std::ops::RangeInclusive<Dot> {
    actor.dot(0)..=actor.dot(u64::MAX)
}

impl DotAllocator {
    /// Returns the record without `rows`, a concatenation of rows. Returns `None` unless all are
    /// obsolete, none belongs to this boot, and the record has no uncommitted Paxos proposal. If
    /// the row of the record's current actor is pruned, the actor is cleared too.
    pub fn prune_rows(&self, mut record: Record, rows: &[Dot]) -> Option<Record> {
        let is_from_this_boot =
            |row: &[Dot]| row.iter().any(|dot| dot.actor.is_of_boot(self.tag()));
        let is_prunable = |row: &[Dot]| !is_from_this_boot(row) && record.set.is_obsolete_row(row);
        if rows.is_empty() || record.set.has_open_proposal() || !split_rows(rows).all(is_prunable) {
            return None;
        }
        record.set = record.set.without_actors(rows.iter().map(|row| row.actor));
        let is_pruned = |actor: &Actor| !record.set.context().has_contiguous_dots(*actor);
        record.current_actor = record.current_actor.filter(|actor| !is_pruned(actor));
        Some(record)
    }
}
