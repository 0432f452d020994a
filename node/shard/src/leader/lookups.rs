//! Gets listings and counts of subscribers for scripts, and keeps them until their request ends.
//!
//! A listing is loaded like a record. It comes from the owners after the shard was settled, so it has
//! all changes from before it was asked for. The leader notes the later ones, which correct it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::Entry;
use kvasir_core::version::{RedisType, Versioned};
use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::admission::WAITING_MAX_BYTES;
use super::running::too_large;
use super::waiting::Waiting;
use crate::host::{Change, Host};
use crate::lookup::{Found, ListedKey, Lookup, Query};
use crate::message::Refusal;

/// Limits what one request keeps, with its own size.
const FOUND_MAX_BYTES: usize = 32 << 20;
/// The first listing of a request asks for at least this many keys, and each further one for more.
const LISTED_MIN: usize = 128;
const LISTED_GROWTH: usize = 8;
const LISTED_MAX: usize = 50_000;

/// A key's database, cursor and name.
pub(super) type Position = (u8, u64, Bytes);
/// The type and deadline of a key, unless it is deleted.
pub(super) type Presence = Option<(RedisType, Option<u64>)>;

pub(super) fn presence(entry: Option<&Entry>) -> Presence {
    entry.map(|entry| (entry.kind, entry.deadline_ms))
}

/// Returns the positions of a database's keys with these cursors.
pub(super) fn between(database: u8, cursors: Range<u64>) -> Range<Position> {
    (database, cursors.start, Bytes::new())..(database, cursors.end, Bytes::new())
}

#[derive(Clone)]
pub(super) struct Listing {
    database: u8,
    pattern: Bytes,
    pub incarnation: u64,
    pub cursors: Range<u64>,
    pub keys: Vec<ListedKey>,
}

#[derive(Clone, Default)]
pub(super) struct Findings {
    listings: Vec<Listing>,
    pub receivers: HashMap<Bytes, u64>,
}

impl Findings {
    pub fn has_listings(&self) -> bool {
        !self.listings.is_empty()
    }

    pub fn listing(&self, database: u8, pattern: &Bytes, cursor: u64) -> Option<&Listing> {
        self.listings.iter().find(|one| {
            (one.database, &one.pattern) == (database, pattern) && one.cursors.contains(&cursor)
        })
    }

    /// Returns the memory that it adds.
    fn add(&mut self, lookup: Lookup, found: Found) -> usize {
        match (lookup.query, found) {
            (Query::Keys { database, pattern, cursor, .. }, Found::Keys { keys, end }) => {
                let names: usize = keys.iter().map(|key| key.name.len()).sum();
                let bytes = size_of::<Listing>() + pattern.len() + size_of_val(&keys[..]) + names;
                let (incarnation, cursors) = (lookup.incarnation, cursor..end);
                self.listings.push(Listing { database, pattern, incarnation, cursors, keys });
                bytes
            }
            (Query::Receivers(channel), Found::Receivers(count)) => {
                let bytes = size_of::<(Bytes, u64)>() + channel.len();
                self.receivers.insert(channel, count);
                bytes
            }
            _ => unreachable!("a lookup finds what it has asked for"),
        }
    }
}

/// The last change of a key.
pub(super) struct Changed {
    pub presence: Presence,
    pub incarnation: u64,
    batch: u64,
}

#[derive(Default)]
pub(super) struct Lookups {
    pub planned: Vec<Lookup>,
    /// The places of the requests with listings, each with the batch that was open at its first.
    listers: BTreeMap<u64, u64>,
    /// The keys that have changed since the oldest of those, and the last batch with such a change.
    pub changed: BTreeMap<Position, Changed>,
    pub last_batch: u64,
}

impl Lookups {
    pub fn note(&mut self, Change { key, record }: &Change, batch: u64, host: &impl Host) {
        if self.listers.is_empty() || is_planted(Bug::StaleListing) {
            return;
        }
        let record = Versioned::decode_record(record).expect("the leader has encoded it");
        let (incarnation, presence) =
            (record.incarnation, presence(Entry::of_record(record).as_ref()));
        let position = (key.database, host.cursor(key), Bytes::copy_from_slice(&key.name));
        self.changed.insert(position, Changed { presence, incarnation, batch });
        self.last_batch = batch;
    }

    pub fn forget_ended(&mut self, waiting: &Waiting) {
        let oldest = |listers: &BTreeMap<u64, u64>| listers.values().copied().min();
        let before = oldest(&self.listers);
        self.listers.retain(|place, _| waiting.job(*place).is_some());
        let after = oldest(&self.listers);
        if after != before {
            self.changed.retain(|_, one| after.is_some_and(|batch| one.batch >= batch));
        }
    }
}

impl Leader {
    /// Has a waiting request wait for the answer to a query.
    pub(super) fn look_up(&mut self, place: u64, mut query: Query, host: &impl Host) {
        let found = self.waiting.job_mut(place).found.as_deref();
        let (listings, mut incarnation) = (found.map_or(0, |found| found.listings.len()), 0);
        if let Query::Keys { database, limit, .. } = &mut query {
            let growth = LISTED_GROWTH.saturating_pow(listings as u32);
            *limit = LISTED_MIN.max(*limit).saturating_mul(growth).min(LISTED_MAX);
            incarnation = host.incarnation(*database);
            self.lookups.listers.entry(place).or_insert(self.pins.open());
        }
        let (id, generation) = ((self.ballot().round, place), host.generation());
        let lookup = Lookup { query, settles: listings == 0, id, generation, incarnation };
        self.lookups.planned.push(lookup);
        self.waiting.begin_lookup(place);
    }

    pub fn found(&mut self, lookup: Lookup, found: Result<Found, String>, host: &impl Host) {
        let ((term, place), generation) = (lookup.id, host.generation());
        if term != self.ballot().round || self.waiting.job(place).is_none() {
            return;
        }
        let found = match found {
            // As for a load, one owner may have listed a key whose tombstone another has erased.
            Ok(Found::Keys { .. }) if lookup.generation != generation => {
                return self.lookups.planned.push(Lookup { generation, ..lookup });
            }
            Ok(found) => found,
            Err(reason) => return self.refuse_waiting(place, Refusal::Unreadable(reason)),
        };
        let findings = self.waiting.job_mut(place).found.get_or_insert_default();
        let bytes = Rc::make_mut(findings).add(lookup, found);
        self.waiting.end_lookup(place, bytes, host.now_ms());
        let job = self.waiting.job_mut(place);
        if job.bytes > FOUND_MAX_BYTES && job.found.as_ref().is_some_and(|one| one.has_listings()) {
            let refusal = too_large(job, &format!("its listings exceed {FOUND_MAX_BYTES} bytes"));
            self.refuse_waiting(place, refusal);
        } else if self.waiting.bytes() > WAITING_MAX_BYTES {
            self.refuse_waiting(place, Refusal::Overloaded);
        }
    }
}
