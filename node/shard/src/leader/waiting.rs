//! The requests that cannot run yet, and the records that they want.
//!
//! A request waits until those are loaded, while others go on. They stay cached until it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use foldhash::HashMap;
use kvasir_commands::Request;
use kvasir_core::id::NodeId;

use super::cache::ENTRY_BYTES;
use super::lookups::Findings;
use crate::host::Key;
use crate::message::{Reply, Verdict};

/// The memory of a waiting request apart from its bytes, and that for each record that it wants.
pub(super) const WAITER_BYTES: usize = 256;

/// The sender of a request, and its number there.
pub(super) type RequestId = (NodeId, u64);

#[derive(Clone)]
pub(super) struct Job {
    pub id: RequestId,
    pub copy: u64,
    pub request: Rc<Request>,
    pub bytes: usize,
    pub may_write: bool,
    /// Decides its random choices, alike in all its runs.
    pub seed: u64,
    pub arrived_ms: u64,
    /// When its last load arrived.
    pub loaded_ms: u64,
    /// Its runs that have met something unloaded.
    pub stalls: u32,
    /// The leaves that its next run asks for on each side of an unloaded one.
    pub read_ahead: usize,
    /// The size of the largest record that was loaded for it.
    pub largest_bytes: usize,
    pub has_large_reply: bool,
    /// Why one of its loads has failed.
    pub failure: Option<Rc<str>>,
    /// The results of its lookups.
    pub found: Option<Rc<Findings>>,
}

impl Job {
    pub fn reply(&self, verdict: Verdict) -> Reply {
        let load_ms = self.loaded_ms - self.arrived_ms;
        Reply { number: self.id.1, copy: self.copy, verdict, load_ms }
    }
}

struct Waiter {
    job: Job,
    keys: Vec<Key>,
    missing: usize,
    /// The memory of the entries that it keeps cached.
    held_bytes: usize,
    /// Whether it waits for a rehearsal, or for a request that holds its keys.
    is_parked: bool,
}

#[derive(Default)]
pub(super) struct Waiting {
    /// By their places, which are in the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    places: BTreeMap<RequestId, u64>,
    /// The places of those that have all they want, and are not parked.
    ready: BTreeSet<u64>,
    /// The places of the requests that want each record, and whether they wait for its load.
    wanted: HashMap<Key, BTreeMap<u64, bool>>,
    last_place: u64,
    bytes: usize,
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the size of the waiting requests.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn wants(&self, key: &Key) -> bool {
        self.wanted.contains_key(key)
    }

    /// Returns whether a request waits for a record's load, if it wants that record.
    pub fn awaits(&self, place: u64, key: &Key) -> Option<bool> {
        self.wanted.get(key)?.get(&place).copied()
    }

    pub fn job(&self, place: u64) -> Option<&Job> {
        self.waiters.get(&place).map(|waiter| &waiter.job)
    }

    pub fn job_mut(&mut self, place: u64) -> &mut Job {
        &mut self.waiters.get_mut(&place).expect("the place is taken").job
    }

    /// Lets a later copy take the place of a waiting one. Returns false if there is none.
    pub fn replace_copy(&mut self, id: RequestId, copy: u64) -> bool {
        let waiter = self.places.get(&id).and_then(|place| self.waiters.get_mut(place));
        waiter.map(|waiter| waiter.job.copy = copy).is_some()
    }

    /// Adds a request that wants nothing so far, and returns its place.
    pub fn add(&mut self, job: Job) -> u64 {
        self.last_place += 1;
        self.bytes += job.bytes + WAITER_BYTES;
        self.places.insert(job.id, self.last_place);
        self.ready.insert(self.last_place);
        let waiter = Waiter { job, keys: Vec::new(), missing: 0, held_bytes: 0, is_parked: false };
        self.waiters.insert(self.last_place, waiter);
        self.last_place
    }

    /// Has a request want a record, which has this size if it is cached. Returns whether it has to
    /// be loaded now.
    pub fn want(&mut self, place: u64, key: &Key, cached_bytes: Option<usize>) -> bool {
        let places = self.wanted.entry(key.clone()).or_default();
        if places.contains_key(&place) {
            return false;
        }
        places.insert(place, cached_bytes.is_none());
        let waiter = self.waiters.get_mut(&place).expect("the place is taken");
        waiter.keys.push(key.clone());
        self.bytes += WAITER_BYTES + key.name.len();
        match cached_bytes {
            Some(bytes) => waiter.held_bytes += ENTRY_BYTES + key.name.len() + bytes,
            None => {
                waiter.missing += 1;
                self.ready.remove(&place);
            }
        }
        cached_bytes.is_none()
    }

    /// Notes that the load of a record of this size has ended. Returns the places that have waited.
    pub fn provide(&mut self, key: &Key, bytes: usize, now_ms: Option<u64>) -> Vec<u64> {
        let mut places = Vec::new();
        for (place, awaits) in self.wanted.get_mut(key).into_iter().flatten() {
            if std::mem::take(awaits) {
                let waiter = self.waiters.get_mut(place).expect("only waiters want records");
                waiter.job.loaded_ms = now_ms.unwrap_or(waiter.job.loaded_ms);
                waiter.job.largest_bytes = waiter.job.largest_bytes.max(bytes);
                waiter.held_bytes += ENTRY_BYTES + key.name.len() + bytes;
                waiter.missing -= 1;
                self.ready.extend((waiter.missing == 0 && !waiter.is_parked).then_some(*place));
                places.push(*place);
            }
        }
        places
    }

    /// Has a request wait for a lookup.
    pub fn begin_lookup(&mut self, place: u64) {
        self.waiters.get_mut(&place).expect("the place is taken").missing += 1;
        self.ready.remove(&place);
    }

    /// Notes the end of a lookup, whose result the request keeps in this many bytes.
    pub fn end_lookup(&mut self, place: u64, bytes: usize, now_ms: u64) {
        let waiter = self.waiters.get_mut(&place).expect("the place is taken");
        (waiter.job.loaded_ms, waiter.missing) = (now_ms, waiter.missing - 1);
        waiter.job.bytes += bytes;
        self.bytes += bytes;
        self.ready.extend((waiter.missing == 0 && !waiter.is_parked).then_some(place));
    }

    /// Has no effect once the request has ended.
    pub fn set_parked(&mut self, place: u64, is_parked: bool) {
        let Some(waiter) = self.waiters.get_mut(&place) else { return };
        waiter.is_parked = is_parked;
        match waiter.missing == 0 && !is_parked {
            true => self.ready.insert(place),
            false => self.ready.remove(&place),
        };
    }

    pub fn lacks_records(&self, place: u64) -> bool {
        self.waiters.get(&place).is_some_and(|waiter| waiter.missing > 0)
    }

    /// Returns how much a request keeps cached while it still lacks records.
    pub fn held_bytes(&self, place: u64) -> usize {
        self.waiters.get(&place).filter(|one| one.missing > 0).map_or(0, |one| one.held_bytes)
    }

    pub fn oldest(&self) -> Option<(u64, &Job)> {
        self.waiters.first_key_value().map(|(place, waiter)| (*place, &waiter.job))
    }

    /// Returns the first request at or after `from` that is ready and that `fits`.
    pub fn next_ready(&self, from: u64, fits: impl Fn(&Job) -> bool) -> Option<u64> {
        self.ready.range(from..).copied().find(|place| fits(&self.waiters[place].job))
    }

    /// Drops the requests of a sender below this number.
    pub fn drop_below(&mut self, (node, floor): RequestId) {
        let places = self.places.range((node, 0)..(node, floor)).map(|(_, place)| *place);
        Vec::from_iter(places).into_iter().for_each(|place| drop(self.remove(place)));
    }

    pub fn drop_one(&mut self, id: RequestId) {
        self.places.get(&id).copied().into_iter().for_each(|place| drop(self.remove(place)));
    }

    pub fn remove(&mut self, place: u64) -> Job {
        let Waiter { job, keys, .. } = self.waiters.remove(&place).expect("the place is taken");
        for key in &keys {
            let places = self.wanted.get_mut(key).expect("the request wants it");
            self.bytes -= WAITER_BYTES + key.name.len();
            places.remove(&place);
            if places.is_empty() {
                self.wanted.remove(key);
            }
        }
        self.ready.remove(&place);
        self.places.remove(&job.id);
        self.bytes -= job.bytes + WAITER_BYTES;
        job
    }
}
