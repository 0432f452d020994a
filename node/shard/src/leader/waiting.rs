//! The requests that cannot run yet, and the loads of their keys.
//!
//! A request waits until its keys are loaded, while others go on. What it needs stays cached until
//! it ends. A load is void once its key is written, because the change might be stored and evicted
//! before the older record arrives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use foldhash::HashMap;
use kvasir_commands::Request;
use kvasir_core::id::NodeId;
use kvasir_journal::planted::{Bug, is_planted};

use super::cache::ENTRY_BYTES;
use super::load_window::LoadWindow;
use crate::host::{Key, Load};

/// The sender of a request, and its number there.
pub(super) type RequestId = (NodeId, u64);

pub(super) struct Job {
    pub id: RequestId,
    pub copy: u64,
    pub request: Request,
    pub bytes: usize,
    pub may_write: bool,
    pub arrived_ms: u64,
    /// When its last load arrived.
    pub loaded_ms: u64,
}

struct Waiter {
    job: Job,
    keys: Vec<Key>,
    missing: usize,
    /// The memory of the entries that it keeps cached.
    held_bytes: usize,
}

#[derive(Default)]
struct WantedKey {
    /// The load that is planned or under way.
    load: Option<u64>,
    /// The places of the requests that need the key.
    places: BTreeSet<u64>,
}

pub(super) struct Waiting {
    term: u64,
    /// By their places, which are in the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    places: BTreeMap<RequestId, u64>,
    /// The places of those that have all their keys.
    ready: BTreeSet<u64>,
    wanted: HashMap<Key, WantedKey>,
    planned: VecDeque<Load>,
    window: LoadWindow,
    /// Numbers places and loads.
    last: u64,
    bytes: usize,
}

impl Waiting {
    pub fn new(term: u64) -> Self {
        let (waiters, places, ready, wanted, planned) = Default::default();
        let window = LoadWindow::new();
        Self { term, waiters, places, ready, wanted, planned, window, last: 0, bytes: 0 }
    }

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

    /// Lets a later copy take the place of a waiting one. Returns false if there is none.
    pub fn replace_copy(&mut self, id: RequestId, copy: u64) -> bool {
        let waiter = self.places.get(&id).and_then(|place| self.waiters.get_mut(place));
        waiter.map(|waiter| waiter.job.copy = copy).is_some()
    }

    /// Adds a request with the keys that it reads. `cached` returns the size of a cached record.
    pub fn add(&mut self, job: Job, keys: Vec<Key>, cached: impl Fn(&Key) -> Option<usize>) {
        self.last += 1;
        let (place, mut missing, mut held_bytes) = (self.last, 0, 0);
        for key in &keys {
            let wanted = self.wanted.entry(key.clone()).or_default();
            if !wanted.places.insert(place) {
                continue;
            }
            let size = cached(key).map(|bytes| ENTRY_BYTES + bytes);
            (missing, held_bytes) =
                (missing + usize::from(size.is_none()), held_bytes + size.unwrap_or(0));
            if size.is_none() && wanted.load.is_none() {
                self.last += 1;
                wanted.load = Some(self.last);
                self.planned.push_back(Load { key: key.clone(), id: (self.term, self.last) });
            }
        }
        if missing == 0 {
            self.ready.insert(place);
        }
        self.bytes += job.bytes;
        self.places.insert(job.id, place);
        self.waiters.insert(place, Waiter { job, keys, missing, held_bytes });
    }

    pub fn take_loads(&mut self, now_ms: u64) -> Vec<Load> {
        let mut loads = Vec::new();
        while let Some(load) = self.planned.pop_front_if(|_| self.window.has_room(now_ms)) {
            if self.is_awaited(&load) {
                self.window.begin();
                loads.push(load);
            }
        }
        if self.planned.is_empty() {
            self.window.release_room();
        }
        loads
    }

    fn is_awaited(&self, load: &Load) -> bool {
        self.wanted.get(&load.key).is_some_and(|wanted| wanted.load == Some(load.id.1))
    }

    /// Notes the end of a load, and returns whether its result counts.
    pub fn finish_load(&mut self, load: &Load, record_bytes: usize) -> bool {
        let is_own = load.id.0 == self.term;
        if is_own {
            self.window.finish(record_bytes);
        }
        is_own && (self.is_awaited(load) || is_planted(Bug::LateLoad))
    }

    /// Notes that a key is cached now, with a record of this size.
    pub fn provide(&mut self, key: &Key, bytes: usize, now_ms: Option<u64>) {
        let wanted = self.wanted.get_mut(key);
        let Some(wanted) = wanted.filter(|wanted| wanted.load.is_some()) else { return };
        wanted.load = None;
        for place in &wanted.places {
            let waiter = self.waiters.get_mut(place).expect("only waiters want keys");
            waiter.job.loaded_ms = now_ms.unwrap_or(waiter.job.loaded_ms);
            waiter.held_bytes += ENTRY_BYTES + bytes;
            waiter.missing -= 1;
            if waiter.missing == 0 {
                self.ready.insert(*place);
            }
        }
    }

    /// Notes that a key was written.
    pub fn cancel_load(&mut self, key: &Key) {
        if !self.wanted.is_empty() {
            self.provide(key, 0, None);
        }
    }

    /// Returns the places of the requests that need a key.
    pub fn places_of(&self, key: &Key) -> Vec<u64> {
        self.wanted
            .get(key)
            .map(|wanted| wanted.places.iter().copied().collect())
            .unwrap_or_default()
    }

    /// Returns how much a request keeps cached while it still lacks keys.
    pub fn held_bytes(&self, place: u64) -> usize {
        self.waiters.get(&place).filter(|one| one.missing > 0).map_or(0, |one| one.held_bytes)
    }

    pub fn oldest(&self) -> Option<(u64, &Job)> {
        self.waiters.first_key_value().map(|(place, waiter)| (*place, &waiter.job))
    }

    /// Returns the first request at or after `from` that has its keys and that `fits`.
    pub fn next_ready(&self, from: u64, fits: impl Fn(&Job) -> bool) -> Option<u64> {
        self.ready.range(from..).copied().find(|place| fits(&self.waiters[place].job))
    }

    /// Drops the requests of a sender below this number.
    pub fn drop_below(&mut self, (node, floor): RequestId) {
        let places = self.places.range((node, 0)..(node, floor)).map(|(_, place)| *place);
        Vec::from_iter(places).into_iter().for_each(|place| drop(self.remove(place)));
    }

    pub fn remove(&mut self, place: u64) -> Job {
        let Waiter { job, keys, .. } = self.waiters.remove(&place).expect("the place is taken");
        for key in &keys {
            let is_unwanted =
                |wanted: &mut WantedKey| wanted.places.remove(&place) && wanted.places.is_empty();
            if self.wanted.get_mut(key).is_some_and(is_unwanted) {
                self.wanted.remove(key);
            }
        }
        self.ready.remove(&place);
        self.places.remove(&job.id);
        self.bytes -= job.bytes;
        job
    }
}
