//! Hands committed changes to their owners. Of several changes to a record, only the last goes out.
//! Pages are large and often changed again, so they wait for a second.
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
/// The same for pages, which thus leave room for keys.
const PAGES_UNDER_WAY_MAX_BYTES: usize = 8 << 20;
/// A store takes no further page once it has this size.
const PAGE_STORE_BYTES: usize = 2 << 20;
pub(super) const PAGE_DELAY_MS: u64 = 1_000;

/// The place of a record's last change among all that have waited for their commit.
#[derive(Default)]
pub(super) struct Slot(i64);

#[derive(Default)]
struct Due {
    records: BTreeMap<Key, Bytes>,
    /// The oldest batch with a change that is due, or that a due one supersedes.
    since: Option<u64>,
}

#[derive(Default)]
pub(super) struct Storing {
    /// Each with its batch.
    uncommitted: VecDeque<(u64, Change)>,
    /// The slot of the first of those.
    first_slot: i64,
    uncommitted_page_bytes: usize,
    committed: u64,
    keys: Due,
    pages: Due,
    /// When the due pages go out.
    pages_ms: Option<u64>,
    /// Stores of pages that wait for room. They count as under way.
    queued: VecDeque<(Ticket, Vec<Change>)>,
    /// The number of changes under way, by [`Ticket::since`].
    under_way: BTreeMap<u64, usize>,
    under_way_bytes: usize,
    pub finished_bytes: u64,
    /// The generation that stores carry.
    generation: Option<u64>,
    /// A newer one, with the round that must be confirmed first.
    unconfirmed: Option<(u64, u64)>,
}

impl Due {
    /// Counts its changes as under way, and returns them.
    fn take(
        &mut self,
        (term, through): (u64, u64),
        under_way: &mut BTreeMap<u64, usize>,
    ) -> Option<(Ticket, impl Iterator<Item = Change> + use<>)> {
        let since = self.since.take()?;
        *under_way.entry(since).or_default() += self.records.len();
        let records = std::mem::take(&mut self.records).into_iter();
        Some((Ticket { term, since, through }, records.map(|(key, record)| Change { key, record })))
    }
}

impl Storing {
    /// Adds a change. It takes the place of its record's last one, if that has the same batch.
    pub fn add(&mut self, batch: u64, change: Change, slot: &mut Slot) {
        let batch = if is_planted(Bug::StoreEarly) { 0 } else { batch };
        self.uncommitted_page_bytes += page_size(&change);
        let at = usize::try_from(slot.0 - self.first_slot).ok();
        match at.and_then(|at| self.uncommitted.get_mut(at)) {
            Some((of, old)) if *of == batch && old.key == change.key => {
                self.uncommitted_page_bytes -= page_size(&std::mem::replace(old, change));
            }
            _ => {
                *slot = Slot(self.first_slot + self.uncommitted.len() as i64);
                self.uncommitted.push_back((batch, change));
            }
        }
    }

    /// Adds the only change of a record, in a batch that is before all others.
    pub fn add_earliest(&mut self, batch: u64, change: Change) {
        self.uncommitted_page_bytes += page_size(&change);
        self.uncommitted.push_front((batch, change));
        self.first_slot -= 1;
    }

    pub fn uncommitted_page_bytes(&self) -> usize {
        self.uncommitted_page_bytes
    }

    /// Makes a committed change due, which is its record's last one so far.
    fn make_due(&mut self, since: u64, change: Change) {
        let due = if change.key.is_page() { &mut self.pages } else { &mut self.keys };
        due.since = Some(due.since.map_or(since, |known| known.min(since)));
        due.records.insert(change.key, change.record);
    }

    /// Makes a change due again without a delay, after its store has failed.
    pub fn repeat(&mut self, since: u64, change: Change) {
        self.pages_ms = if change.key.is_page() { Some(0) } else { self.pages_ms };
        self.make_due(since, change);
    }

    pub fn advance(&mut self, committed: u64, confirmed: u64) {
        self.committed = committed;
        while let Some((batch, change)) =
            self.uncommitted.pop_front_if(|(batch, _)| *batch <= committed)
        {
            self.first_slot += 1;
            self.uncommitted_page_bytes -= page_size(&change);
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

    /// Begins the stores that are due. If it `is_urgent`, pages do not wait.
    pub fn take(&mut self, (term, now_ms): (u64, u64), is_urgent: bool, out: &mut Vec<Store>) {
        let Some(generation) = self.generation else { return };
        let mut begin = |bytes: &mut usize, (ticket, changes): (Ticket, Vec<Change>)| {
            *bytes += changes.iter().map(size).sum::<usize>();
            out.push(Store { changes, generation, ticket });
        };
        if self.under_way_bytes <= UNDER_WAY_MAX_BYTES
            && let Some((ticket, keys)) =
                self.keys.take((term, self.committed), &mut self.under_way)
        {
            begin(&mut self.under_way_bytes, (ticket, keys.collect()));
        }
        if self.pages.since.is_some() {
            let is_due = now_ms >= *self.pages_ms.get_or_insert(now_ms + PAGE_DELAY_MS);
            if (is_due || is_urgent) && self.queued.is_empty() {
                self.queue_pages(term);
            }
        }
        while let Some(store) =
            self.queued.pop_front_if(|_| self.under_way_bytes <= PAGES_UNDER_WAY_MAX_BYTES)
        {
            begin(&mut self.under_way_bytes, store);
        }
    }

    fn queue_pages(&mut self, term: u64) {
        let taken = self.pages.take((term, self.committed), &mut self.under_way);
        let (Some((ticket, pages)), mut bytes) = (taken, 0) else { return };
        self.pages_ms = None;
        for page in pages {
            if self.queued.is_empty() || bytes >= PAGE_STORE_BYTES {
                self.queued.push_back((ticket, Vec::new()));
                bytes = 0;
            }
            bytes += size(&page);
            self.queued.back_mut().expect("there is a store").1.push(page);
        }
    }

    /// Whether changed pages are waiting for their turn.
    pub fn delays_pages(&self) -> bool {
        self.pages.since.is_some() || !self.queued.is_empty()
    }

    pub fn finish(&mut self, ticket: Ticket, change: &Change) {
        self.under_way_bytes -= size(change);
        self.finished_bytes += size(change) as u64;
        let left = self.under_way.get_mut(&ticket.since).expect("each change is reported once");
        *left -= 1;
        if *left == 0 {
            self.under_way.remove(&ticket.since);
        }
    }

    /// Whether no change up to this batch is still to be stored.
    pub fn is_settled(&self, batch: u64) -> bool {
        let uncommitted = self.uncommitted.front().map(|(batch, _)| *batch);
        let under_way = self.under_way.keys().next().copied();
        let oldest = [uncommitted, self.keys.since, self.pages.since, under_way];
        oldest.into_iter().flatten().all(|since| since > batch)
    }
}

fn size(change: &Change) -> usize {
    change.key.name.len() + change.record.len()
}

fn page_size(change: &Change) -> usize {
    if change.key.is_page() { size(change) } else { 0 }
}
