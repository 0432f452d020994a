//! Hands committed changes to their owners. Of several changes to a key, only the last goes out.
//!
//! A store carries the reclaim generation from before a confirmed round. The owners refuse one that
//! is too old, so a deposed leader cannot bring back a key that reclaim has erased.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvasir_journal::Replication;
use kvasir_journal::planted::{Bug, is_planted};

use crate::host::{Change, Key, Store, Ticket};

/// No further store begins while those under way are larger than this.
const UNDER_WAY_MAX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Storing {
    /// Each with its batch.
    uncommitted: VecDeque<(u64, Change)>,
    due: BTreeMap<Key, Bytes>,
    /// The oldest batch with a change that is due, or that a due one supersedes.
    due_since: Option<u64>,
    /// The number of changes under way, by [`Ticket::since`].
    under_way: BTreeMap<u64, usize>,
    under_way_bytes: usize,
    /// The generation that stores carry.
    generation: Option<u64>,
    /// A newer one, with the round that must be confirmed first.
    unconfirmed: Option<(u64, u64)>,
}

impl Storing {
    pub fn add(&mut self, batch: u64, change: Change) {
        self.uncommitted.push_back((if is_planted(Bug::StoreEarly) { 0 } else { batch }, change));
    }

    /// Makes a committed change due, which is its key's last one so far.
    pub fn make_due(&mut self, since: u64, change: Change) {
        self.due_since = Some(self.due_since.map_or(since, |known| known.min(since)));
        self.due.insert(change.key, change.record);
    }

    pub fn advance(&mut self, committed: u64, confirmed: u64) {
        while let Some((batch, change)) =
            self.uncommitted.pop_front_if(|(batch, _)| *batch <= committed)
        {
            self.make_due(batch, change);
        }
        if let Some((generation, _)) = self.unconfirmed.take_if(|(_, round)| *round <= confirmed) {
            self.generation = Some(generation);
        }
    }

    pub fn check_generation(&mut self, current: u64, replication: &mut Replication) {
        if self.generation != Some(current) && self.unconfirmed.is_none() {
            self.unconfirmed = Some((current, replication.confirm(false)));
        }
    }

    pub fn take(&mut self, term: u64) -> Option<Store> {
        let generation = self.generation?;
        let since = self.due_since.take_if(|_| self.under_way_bytes <= UNDER_WAY_MAX_BYTES)?;
        let due = std::mem::take(&mut self.due).into_iter();
        let changes = Vec::from_iter(due.map(|(key, record)| Change { key, record }));
        self.under_way_bytes += changes.iter().map(size).sum::<usize>();
        *self.under_way.entry(since).or_default() += changes.len();
        Some(Store { changes, generation, ticket: Ticket { term, since } })
    }

    pub fn finish(&mut self, ticket: Ticket, change: &Change) {
        self.under_way_bytes -= size(change);
        let left = self.under_way.get_mut(&ticket.since).expect("each change is reported once");
        *left -= 1;
        if *left == 0 {
            self.under_way.remove(&ticket.since);
        }
    }

    /// Whether no change up to this batch is still to be stored.
    pub fn is_settled(&self, batch: u64) -> bool {
        let uncommitted = self.uncommitted.front().map(|(batch, _)| *batch);
        let oldest = [uncommitted, self.due_since, self.under_way.keys().next().copied()];
        oldest.into_iter().flatten().all(|since| since > batch)
    }
}

fn size(change: &Change) -> usize {
    change.key.name.len() + change.record.len()
}
