//! Lets a request end although its runs meet unloaded records.
//!
//! Each such run loads what it has lacked. That is not enough for scripts that compute their keys:
//! a thousand that take the next number of a job would all load the same key, and one would get it.
//! So they are *rehearsed* in order on one draft, and share one round of loads. A rehearsal only
//! prefetches, so a wrong guess is harmless.
//!
//! Rivals could still change what a request needs after each of its runs. After four, the oldest
//! such request *holds* the keys that it has met, and writes to them wait until it has ended.

use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::draft::{Draft, Needs};
use super::running::{Obstacle, run_on};
use super::waiting::Waiting;
use crate::host::{Host, Key};
use crate::message::Refusal;

/// The requests of a rehearsal wait this long for each other's loads.
const REHEARSAL_MS: u64 = 150;
/// A rehearsal takes no further request after this much work.
const REHEARSAL_WORK: usize = 500_000;
/// The most leaves that are read ahead on each side of an unloaded one.
const READ_AHEAD_MAX: usize = 127;
const STALLS_BEFORE_HOLDING: u32 = 4;

struct Holder {
    place: u64,
    /// Its time stands still, since it may name its keys by the time.
    clock_us: u64,
    /// The requests that wait for it.
    rivals: Vec<u64>,
}

struct Round {
    places: Vec<u64>,
    /// The first of those that may still lack a record.
    awaited: usize,
    until_ms: u64,
}

#[derive(Default)]
pub(super) struct Rehearsals {
    /// The scripts for the next rehearsal.
    stalled: Vec<u64>,
    round: Option<Round>,
    holder: Option<Holder>,
    pub incomplete_runs: u64,
    pub rehearsed_runs: u64,
}

impl Rehearsals {
    /// Returns the time for the scripts of a request, if that holds its keys.
    pub fn clock_of(&self, place: Option<u64>) -> Option<u64> {
        self.holder.as_ref().filter(|holder| Some(holder.place) == place).map(|one| one.clock_us)
    }

    /// Whether a request other than that at `place` holds a key.
    pub fn holds_against(&self, place: Option<u64>, key: &Key, waiting: &Waiting) -> bool {
        let other = self.holder.as_ref().filter(|holder| Some(holder.place) != place);
        other.is_some_and(|holder| waiting.awaits(holder.place, key).is_some())
    }

    /// Lets the requests go on whose rehearsal or holder has ended. Returns whether there was one.
    fn release(&mut self, waiting: &mut Waiting, now_ms: u64) -> bool {
        let round = self.round.take_if(|round| {
            let rest = round.places[round.awaited..].iter();
            round.awaited += rest.take_while(|place| !waiting.lacks_records(**place)).count();
            round.awaited == round.places.len() || now_ms >= round.until_ms
        });
        let holder = self.holder.take_if(|holder| waiting.job(holder.place).is_none());
        let released = [round.map(|round| round.places), holder.map(|holder| holder.rivals)];
        released.iter().flatten().flatten().for_each(|place| waiting.set_parked(*place, false));
        released.iter().any(Option::is_some)
    }

    /// Lets a request hold its keys, unless an older one does. Returns whether it holds them.
    fn hold(&mut self, place: u64, clock_us: u64, waiting: &mut Waiting) -> bool {
        let yields =
            |holder: &mut Holder| holder.place > place || waiting.job(holder.place).is_none();
        let rivals = self.holder.take_if(yields).into_iter().flat_map(|old| old.rivals);
        rivals.for_each(|rival| waiting.set_parked(rival, false));
        self.holder.get_or_insert(Holder { place, clock_us, rivals: Vec::new() }).place == place
    }
}

impl Leader {
    /// Runs the waiting requests that can, and rehearses the scripts that cannot.
    pub(super) fn run_waiting(&mut self, host: &impl Host) {
        self.rehearsals.release(&mut self.waiting, host.now_ms());
        loop {
            self.run_ready(host);
            self.rehearse(host);
            if !self.rehearsals.release(&mut self.waiting, host.now_ms()) {
                return;
            }
        }
    }

    pub(super) fn wait_for(&mut self, place: u64, obstacle: Obstacle, host: &impl Host) {
        match obstacle {
            Obstacle::Unloaded(needs, clock_us) => self.stall(place, (needs, clock_us), host),
            Obstacle::HeldKey => {
                self.rehearsals.holder.iter_mut().for_each(|holder| holder.rivals.push(place));
                self.waiting.set_parked(place, true);
            }
            Obstacle::LargeReply => self.waiting.job_mut(place).has_large_reply = true,
        }
    }

    fn stall(&mut self, place: u64, (needs, clock_us): (Needs, u64), host: &impl Host) {
        self.rehearsals.incomplete_runs += 1;
        let has_failed = |(key, _): &(Key, _)| self.waiting.awaits(place, key) == Some(false);
        if needs.missing.iter().any(has_failed) {
            let reason =
                self.waiting.job_mut(place).failure.as_deref().unwrap_or_default().to_string();
            return self.refuse_waiting(place, Refusal::Unreadable(reason));
        }
        let job = self.waiting.job_mut(place);
        job.stalls += 1;
        job.read_ahead += usize::from(needs.lacks_leaf) * (job.read_ahead + 1);
        job.read_ahead = job.read_ahead.min(READ_AHEAD_MAX);
        let (stalls, has_scripts) = (job.stalls, job.request.scripts() > 0);
        // Pages are about half full at least, so these need not be loaded to be refused.
        let mut pages =
            Vec::from_iter(needs.missing.iter().map(|(key, _)| key).filter(|key| key.is_page()));
        pages.sort_unstable();
        pages.dedup();
        if !has_scripts && pages.len() * self.limits.page_bytes / 2 > self.read_max_bytes() {
            return self.refuse_for_reading(place);
        }
        self.want_all(place, &needs);
        needs.queries.into_iter().for_each(|query| self.look_up(place, query, host));
        let holds = stalls >= STALLS_BEFORE_HOLDING
            && !is_planted(Bug::NoHolding)
            && self.rehearsals.hold(place, clock_us, &mut self.waiting);
        if has_scripts && !holds && !is_planted(Bug::NoRehearsal) {
            self.rehearsals.stalled.push(place);
            self.waiting.set_parked(place, true);
        }
    }

    fn want_all(&mut self, place: u64, needs: &Needs) {
        needs.missing.iter().for_each(|(key, version)| self.want(place, key, *version));
        needs.cached.iter().flatten().for_each(|key| self.want(place, key, None));
    }

    /// Begins a rehearsal, unless one is under way.
    fn rehearse(&mut self, host: &impl Host) {
        if self.rehearsals.round.is_some() || self.rehearsals.stalled.is_empty() {
            return;
        }
        let mut places = std::mem::take(&mut self.rehearsals.stalled);
        places.sort_unstable();
        let ((version, context), max_bytes) = (self.next_run(host), self.pages_max_bytes());
        let mut draft =
            Draft::new((&mut self.cache, &self.lookups), host, (version, self.time_ms), max_bytes);
        let (mut found, mut work) = (Vec::new(), 0);
        // A lone request would only find again what it has just lacked.
        let is_needed = places.len() > 1 || !self.waiting.lacks_records(places[0]);
        for (place, job) in
            places.iter().filter_map(|place| Some((*place, self.waiting.job(*place)?)))
        {
            if !is_needed || work >= REHEARSAL_WORK || draft.exceeded_bytes().is_some() {
                break;
            }
            work += run_on(&mut draft, job, context).work;
            found.push((place, std::mem::take(&mut draft.needs)));
        }
        drop(draft);
        self.turn_work += work;
        self.rehearsals.rehearsed_runs += found.len() as u64;
        found.into_iter().for_each(|(place, needs)| self.want_all(place, &needs));
        let until_ms = host.now_ms() + REHEARSAL_MS;
        self.rehearsals.round = Some(Round { places, awaited: 0, until_ms });
    }
}
