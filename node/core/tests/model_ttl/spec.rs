//! What a read must show, from the history alone.

use crate::world::Command;

/// By how much the timestamp of an atomic write may lag.
pub const WINDOW_MS: u64 = 25;

/// A bit for each step.
pub type Events = u64;

/// A kind of history in which the rule does not hold exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// A node goes on incrementing past an expiry that it does not know of. Its earlier increments
    /// stay too, unless the TTL's writer had seen them.
    RunOfIncrements,
    /// A write has found the key expired. What it found stays removed, even if the TTL turns out to
    /// have been changed in time.
    ReusedKey,
    /// The setting that decides about a concurrent TTL was replaced, and its time is forgotten.
    ReplacedSetting,
    /// An atomic write is ordered before plain writes that it has not read, within the window.
    AtomicOrder,
}

impl Limit {
    pub const ALL: &[Self] =
        &[Self::RunOfIncrements, Self::ReusedKey, Self::ReplacedSetting, Self::AtomicOrder];
}

pub struct Event {
    pub replica: usize,
    /// [`Command::Wait`] if it wrote nothing.
    pub command: Command,
    pub at_ms: u64,
    /// What its writer knew.
    pub past: Events,
    /// Whether it found no key, and so made a new one without the TTLs that it knew.
    pub creates: bool,
}

impl Event {
    fn adds(&self) -> bool {
        use Command::*;
        matches!(self.command, Set | SetEx(_) | Incr | Hset | Hincrby | AtomicHset)
    }

    /// Whether it removes all that its writer knew.
    fn replaces_all(&self) -> bool {
        matches!(self.command, Command::Set | Command::SetEx(_) | Command::Del | Command::HdelAll)
    }

    fn changes_ttl(&self) -> bool {
        matches!(self.command, Command::Expire(_) | Command::Persist)
    }

    fn sets_ttl(&self) -> bool {
        self.replaces_all() || self.changes_ttl()
    }

    fn deadline_ms(&self) -> Option<u64> {
        match self.command {
            Command::SetEx(ms) | Command::Expire(ms) => Some(self.at_ms + ms),
            _ => None,
        }
    }

    fn saw(&self, index: usize) -> bool {
        self.past >> index & 1 == 1
    }
}

pub struct Spec {
    events: Vec<Event>,
    limits: &'static [Limit],
    /// For each write, the earlier ones that it may have found expired.
    found_expired: Vec<Events>,
}

impl Spec {
    pub fn new(limits: &'static [Limit]) -> Self {
        Self { events: Vec::new(), limits, found_expired: Vec::new() }
    }

    pub fn push(&mut self, event: Event) {
        let may_be_expired = |(index, _): &(usize, &Event)| {
            event.command != Command::Wait && self.expires(*index, event.past, event.at_ms).1
        };
        let found = self.among(event.past).filter(may_be_expired).map(|(index, _)| 1 << index);
        self.found_expired.push(found.sum());
        self.events.push(event);
    }

    /// Checks what a replica shows at `now_ms` that knows of these events.
    pub fn judge(&self, known: Events, now_ms: u64, shown: Events) -> Result<(), String> {
        for (index, event) in self.among(known).filter(|(_, event)| event.adds()) {
            // Of concurrent strings and deletes the latest wins.
            let is_deleted = self.among(known).any(|(later, other)| {
                other.replaces_all() && (other.saw(index) || event.replaces_all() && later > index)
            });
            let (must_expire, may_expire) = self.expires(index, known, now_ms);
            match shown >> index & 1 == 1 {
                true if is_deleted || must_expire => {
                    return Err(format!("write {index} has returned at {now_ms}"));
                }
                false if !is_deleted && !may_expire => {
                    return Err(format!("write {index} is lost at {now_ms}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn among(&self, known: Events) -> impl Iterator<Item = (usize, &Event)> + Clone {
        self.events.iter().enumerate().filter(move |(index, _)| known >> index & 1 == 1)
    }

    fn has(&self, limit: Limit) -> bool {
        self.limits.contains(&limit)
    }

    /// Whether a write must, and whether it may, have expired.
    fn expires(&self, index: usize, known: Events, now_ms: u64) -> (bool, bool) {
        let write = &self.events[index];
        // Its tombstone also hides strings that are older than the TTL.
        let was_found = |(writer, event): (usize, &Event)| {
            let is_later_ttl = |(ttl, one): (usize, &Event)| {
                ttl > index && one.deadline_ms().is_some_and(|at_ms| at_ms < event.at_ms)
            };
            let found = self.found_expired[writer];
            found >> index & 1 == 1
                || found != 0 && write.replaces_all() && self.among(event.past).any(is_later_ttl)
        };
        let (mut must, mut may) =
            (false, self.has(Limit::ReusedKey) && self.among(known).any(was_found));
        for (ttl, setting) in self.among(known) {
            let Some(deadline_ms) = setting.deadline_ms().filter(|at| *at <= now_ms) else {
                continue;
            };
            let (must_act, may_act) = self.acts(ttl, deadline_ms, known);
            let is_earlier = write.at_ms < deadline_ms;
            let is_in_run = self.has(Limit::RunOfIncrements)
                && !setting.saw(index)
                && matches!(write.command, Command::Incr | Command::Hincrby)
                && self.among(known).any(|(_, later)| {
                    (later.replica, later.command) == (write.replica, write.command)
                        && later.at_ms > deadline_ms
                        && !later.saw(ttl)
                });
            let is_backdated = self.has(Limit::AtomicOrder)
                && write.command == Command::AtomicHset
                && !write.saw(ttl)
                && write.at_ms < deadline_ms + WINDOW_MS;
            must |= must_act && is_earlier && !is_in_run;
            may |= may_act && (is_earlier || is_backdated);
        }
        (must, may)
    }

    /// Whether a TTL must, and whether it may, act at its deadline.
    fn acts(&self, ttl: usize, deadline_ms: u64, known: Events) -> (bool, bool) {
        let later = || self.among(known).filter(move |(index, _)| *index > ttl);
        let replaces = |one: &Event| one.sets_ttl() || one.creates && one.saw(ttl);
        let mut in_time = later().filter(|(_, one)| replaces(one) && one.at_ms < deadline_ms);
        let is_forgotten = |(index, setting): (usize, &Event)| {
            let is_replaced = later().any(|(writer, other)| {
                other.saw(index)
                    && (other.replaces_all() || other.creates || self.found_expired[writer] != 0)
            });
            let is_concurrent = !setting.saw(ttl)
                || later()
                    .any(|(_, one)| one.saw(ttl) && !one.saw(index) && one.at_ms > deadline_ms);
            // HDEL removes only what it has seen, and that goes for TTLs too.
            setting.command == Command::HdelAll && !setting.saw(ttl)
                || self.has(Limit::ReplacedSetting) && is_replaced && is_concurrent
        };
        if in_time.clone().next().is_some() {
            return (false, in_time.all(is_forgotten));
        }
        // A series of changes around the TTL counts as if one of them had been in time.
        let is_in_series = self.has(Limit::ReplacedSetting)
            && later().any(|(_, last)| {
                last.changes_ttl()
                    && !last.saw(ttl)
                    && self.among(last.past).any(|(first, one)| first < ttl && one.changes_ttl())
            });
        // A key remembers one past expiry: a later one displaces it, even if that is then cancelled.
        let is_displaced = self.has(Limit::ReplacedSetting)
            && later().any(|(other, setting)| {
                setting.deadline_ms().is_some_and(|at_ms| {
                    let found_it =
                        |(_, writer): (_, &Event)| writer.saw(other) && writer.at_ms > at_ms;
                    later().any(found_it) && !self.acts(other, at_ms, known).0
                })
            });
        // An atomic write that finds the key expired deletes it, and that too is dated back.
        let is_deleted_before = self.has(Limit::AtomicOrder)
            && later().any(|(index, write)| {
                write.command == Command::AtomicHset
                    && self.found_expired[index] != 0
                    && !write.saw(ttl)
                    && write.at_ms < deadline_ms + WINDOW_MS
            });
        (!is_in_series && !is_displaced && !is_deleted_before, true)
    }
}
