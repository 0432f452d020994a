//! Derives from the history alone which writes a read must return.
//!
//! The rule is that an expiry acts as a delete at its deadline, unless the TTL was changed before
//! then. A *TTL write* is any command that sets or clears the key's TTL. [`Limit`] lists the
//! permitted exceptions, which `docs/internals/expiry.md` illustrates.

use super::world::Command;

/// How far the timestamp of an atomic write may lag the clock.
pub const WINDOW_MS: u64 = 25;

/// A bit set of indices into the history.
pub type Events = u64;

/// A kind of history in which the rule does not hold exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// A node keeps incrementing past an expiry that it has not seen. Its earlier increments
    /// survive too, unless the TTL's writer had seen them.
    RunOfIncrements,
    /// A write has found the key expired. The expired data stays removed, even if the TTL turns out
    /// to have been changed in time.
    ReusedKey,
    /// The TTL write that would cancel a concurrent TTL was itself replaced, so its time is lost.
    ReplacedTtlWrite,
    /// An atomic write is ordered before plain writes that it has not read, by up to [`WINDOW_MS`].
    AtomicOrder,
}

impl Limit {
    pub const ALL: &[Self] =
        &[Self::RunOfIncrements, Self::ReusedKey, Self::ReplacedTtlWrite, Self::AtomicOrder];
}

pub struct Event {
    pub replica: usize,
    /// [`Command::Wait`] if the step wrote nothing.
    pub command: Command,
    pub at_ms: u64,
    /// The events that the writer had seen.
    pub past: Events,
    /// Whether the write found no key, and so created a new one without the TTLs that it had seen.
    pub creates: bool,
}

impl Event {
    fn adds(&self) -> bool {
        use Command::*;
        matches!(self.command, Set | SetEx(_) | KeepTtl | Incr | Hset | Hincrby | AtomicHset)
    }

    /// Returns whether the command removes everything that its writer had seen.
    fn replaces_all(&self) -> bool {
        use Command::*;
        matches!(self.command, Set | SetEx(_) | KeepTtl | Del | HdelAll)
    }

    fn changes_ttl(&self) -> bool {
        matches!(self.command, Command::Expire(_) | Command::Persist)
    }

    fn sets_ttl(&self) -> bool {
        let keeps_ttl = self.command == Command::KeepTtl && !self.creates;
        self.replaces_all() && !keeps_ttl || self.changes_ttl()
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
    /// For each write, the earlier writes that it may have found expired.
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
        let found = self.events_in(event.past).filter(may_be_expired).map(|(index, _)| 1 << index);
        self.found_expired.push(found.sum());
        self.events.push(event);
    }

    /// Checks the writes that are `visible` at `now_ms` on a replica that has seen the `known`
    /// events.
    pub fn check_read(&self, known: Events, now_ms: u64, visible: Events) -> Result<(), String> {
        for (index, event) in self.events_in(known).filter(|(_, event)| event.adds()) {
            // Among concurrent string writes and deletes, the latest wins.
            let is_deleted = self.events_in(known).any(|(later, other)| {
                other.replaces_all() && (other.saw(index) || event.replaces_all() && later > index)
            });
            let (must_expire, may_expire) = self.expires(index, known, now_ms);
            match visible >> index & 1 == 1 {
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

    fn events_in(&self, known: Events) -> impl Iterator<Item = (usize, &Event)> + Clone {
        self.events.iter().enumerate().filter(move |(index, _)| known >> index & 1 == 1)
    }

    fn allows(&self, limit: Limit) -> bool {
        self.limits.contains(&limit)
    }

    /// Returns whether a write must have expired, and whether it may have.
    fn expires(&self, index: usize, known: Events, now_ms: u64) -> (bool, bool) {
        let write = &self.events[index];
        // A write that finds the key expired leaves a tombstone. That tombstone also hides
        // concurrent strings that are older than the expired TTL.
        let was_found = |(writer, event): (usize, &Event)| {
            let is_later_ttl = |(ttl, candidate): (usize, &Event)| {
                ttl > index && candidate.deadline_ms().is_some_and(|at_ms| at_ms < event.at_ms)
            };
            let found = self.found_expired[writer];
            found >> index & 1 == 1
                || found != 0
                    && write.replaces_all()
                    && self.events_in(event.past).any(is_later_ttl)
        };
        let (mut must, mut may) =
            (false, self.allows(Limit::ReusedKey) && self.events_in(known).any(was_found));
        for (ttl, ttl_write) in self.events_in(known) {
            let Some(deadline_ms) = ttl_write.deadline_ms().filter(|at| *at <= now_ms) else {
                continue;
            };
            let (must_apply, may_apply) = self.ttl_applies(ttl, deadline_ms, known);
            let is_earlier = write.at_ms < deadline_ms;
            let keeps_incrementing = self.allows(Limit::RunOfIncrements)
                && !ttl_write.saw(index)
                && matches!(write.command, Command::Incr | Command::Hincrby)
                && self.events_in(known).any(|(_, later)| {
                    (later.replica, later.command) == (write.replica, write.command)
                        && later.at_ms > deadline_ms
                        && !later.saw(ttl)
                });
            let is_backdated = self.allows(Limit::AtomicOrder)
                && write.command == Command::AtomicHset
                && !write.saw(ttl)
                && write.at_ms < deadline_ms + WINDOW_MS;
            must |= must_apply && is_earlier && !keeps_incrementing;
            may |= may_apply && (is_earlier || is_backdated);
        }
        (must, may)
    }

    /// Returns whether a TTL must take effect at its deadline, and whether it may.
    fn ttl_applies(&self, ttl: usize, deadline_ms: u64, known: Events) -> (bool, bool) {
        let later = || self.events_in(known).filter(move |(index, _)| *index > ttl);
        let replaces =
            |candidate: &Event| candidate.sets_ttl() || candidate.creates && candidate.saw(ttl);
        let mut in_time =
            later().filter(|(_, candidate)| replaces(candidate) && candidate.at_ms < deadline_ms);
        let is_forgotten = |(index, ttl_write): (usize, &Event)| {
            let is_replaced = later().any(|(writer, other)| {
                other.saw(index)
                    && (other.replaces_all() || other.creates || self.found_expired[writer] != 0)
            });
            let is_concurrent = !ttl_write.saw(ttl)
                || later().any(|(_, candidate)| {
                    candidate.saw(ttl) && !candidate.saw(index) && candidate.at_ms > deadline_ms
                });
            // An HDEL that has not seen the TTL cannot cancel it.
            ttl_write.command == Command::HdelAll && !ttl_write.saw(ttl)
                || self.allows(Limit::ReplacedTtlWrite) && is_replaced && is_concurrent
        };
        if in_time.clone().next().is_some() {
            return (false, in_time.all(is_forgotten));
        }
        // Of successive TTL changes, a record keeps only the time of the first. If they began
        // before this TTL and continued after it, they count as having cancelled it in time.
        // KEEPTTL can be the first, because it rewrites the TTL that it has read.
        let begins_series = |(first, candidate): (usize, &Event)| match candidate.command {
            Command::KeepTtl => candidate.past & ((1 << ttl) - 1) != 0,
            _ => first < ttl && candidate.changes_ttl(),
        };
        let is_in_series = self.allows(Limit::ReplacedTtlWrite)
            && later().any(|(_, last)| {
                last.changes_ttl() && !last.saw(ttl) && self.events_in(last.past).any(begins_series)
            });
        // A record keeps only one past expiry. A later expiry displaces this one, even if the later
        // one is then cancelled.
        let is_displaced = self.allows(Limit::ReplacedTtlWrite)
            && later().any(|(other, ttl_write)| {
                ttl_write.deadline_ms().is_some_and(|at_ms| {
                    let found_it_expired =
                        |(_, writer): (_, &Event)| writer.saw(other) && writer.at_ms > at_ms;
                    later().any(found_it_expired) && !self.ttl_applies(other, at_ms, known).0
                })
            });
        // An atomic write that finds the key expired deletes it. That delete is backdated like the
        // write, so it may cancel this TTL.
        let is_deleted_before = self.allows(Limit::AtomicOrder)
            && later().any(|(index, write)| {
                write.command == Command::AtomicHset
                    && self.found_expired[index] != 0
                    && !write.saw(ttl)
                    && write.at_ms < deadline_ms + WINDOW_MS
            });
        (!is_in_series && !is_displaced && !is_deleted_before, true)
    }
}
