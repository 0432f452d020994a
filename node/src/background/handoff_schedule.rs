//! Hinted handoff schedule: when to scan each shelf (a hash range of the hint store). Time is an
//! argument.
//!
//! A shelf is scanned when it gets its first entry, when a node goes up or down, and when the
//! cluster document changes. It is scanned after a pause when entries were added or a delivery
//! failed. Otherwise it costs nothing, whatever its size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::Shelf;

/// A shelf on which something did not get through, or on which entries were put, waits this long.
pub const AGAIN: Duration = Duration::from_secs(3);
/// So long if the last look found nothing to give: its owners are down, and looking costs reading. Twice as
/// long after each further look in vain, eight times at most; who comes back is given all at once.
const LATER: Duration = Duration::from_secs(15);

/// See the top of the file.
#[derive(Debug, Default)]
pub struct Agenda {
    seen: BTreeMap<Shelf, Seen>,
    /// When each of those is due that are to be looked at.
    dates: BTreeMap<Shelf, Instant>,
    due: BTreeSet<(Instant, Shelf)>,
}

/// What became of the last look at a shelf.
#[derive(Debug, Clone, Copy)]
struct Seen {
    at: Instant,
    through: bool,
    /// Looks in a row that found nothing to give.
    idle: u32,
}

/// How a look ended.
#[derive(Debug, Clone, Copy)]
pub struct Look {
    /// Nothing is worth trying again soon.
    pub through: bool,
    /// Something was given to its owner.
    pub gave: bool,
    /// Nothing lies there any more.
    pub empty: bool,
}

impl Seen {
    /// How long to wait before the next look, if anything calls for one.
    fn pause(&self) -> Duration {
        match self.idle {
            looks if looks > 0 && self.through => LATER * (1 << (looks - 1).min(3)),
            _ => AGAIN,
        }
    }
}

impl Agenda {
    /// Something was put on these.
    pub fn put(&mut self, shelves: impl IntoIterator<Item = Shelf>, now: Instant) {
        for shelf in shelves {
            let date = self.seen.get(&shelf).map_or(now, |seen| seen.at + seen.pause());
            self.set(shelf, date);
        }
    }

    /// These have something on them, and may be given to others than before.
    pub fn anew(&mut self, shelves: impl IntoIterator<Item = Shelf>, now: Instant) {
        *self = Self::default();
        shelves.into_iter().for_each(|shelf| self.set(shelf, now));
    }

    /// The next that is due.
    pub fn next(&mut self, now: Instant) -> Option<Shelf> {
        let first @ (_, shelf) = *self.due.first().filter(|(date, _)| *date <= now)?;
        self.due.remove(&first);
        self.dates.remove(&shelf);
        Some(shelf)
    }

    /// A look has ended.
    pub fn looked(&mut self, shelf: Shelf, look: Look, now: Instant) {
        let before = self.seen.remove(&shelf).map_or(0, |seen| seen.idle);
        if look.empty {
            return;
        }
        let idle = if look.gave { 0 } else { before.saturating_add(1) };
        let seen = Seen { at: now, through: look.through, idle };
        self.seen.insert(shelf, seen);
        if !look.through {
            self.set(shelf, now + seen.pause());
        }
    }

    /// Has a shelf looked at, unless it is sooner anyway.
    fn set(&mut self, shelf: Shelf, date: Instant) {
        match self.dates.get(&shelf) {
            Some(sooner) if *sooner <= date => return,
            Some(later) => _ = self.due.remove(&(*later, shelf)),
            None => {}
        }
        self.dates.insert(shelf, date);
        self.due.insert((date, shelf));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_storage::TableKey;

    const IN_VAIN: Look = Look { through: true, gave: false, empty: false };

    fn shelf(number: u64) -> Shelf {
        Shelf::of(&TableKey::first_of(number << 48))
    }

    /// How long after `now` the next shelf is due.
    fn wait(agenda: &Agenda, now: Instant) -> Option<Duration> {
        agenda.due.first().map(|(date, _)| date.saturating_duration_since(now))
    }

    #[test]
    fn a_shelf_is_looked_at_at_once_and_again_only_if_something_calls_for_it() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        agenda.put([shelf(2), shelf(1)], now);
        assert_eq!([agenda.next(now), agenda.next(now)], [Some(shelf(1)), Some(shelf(2))]);
        agenda.looked(shelf(1), IN_VAIN, now);
        agenda.looked(shelf(2), Look { empty: true, ..IN_VAIN }, now);
        assert_eq!(wait(&agenda, now), None, "whatever lies there");
        agenda.put([shelf(2)], now);
        assert_eq!(wait(&agenda, now), Some(Duration::ZERO), "it was empty");
        agenda.anew([shelf(1)], now);
        assert_eq!([agenda.next(now), agenda.next(now)], [Some(shelf(1)), None]);
    }

    #[test]
    fn who_gives_in_vain_looks_less_and_less_often() {
        let (mut agenda, mut now) = (Agenda::default(), Instant::now());
        agenda.put([shelf(1)], now);
        for times in [1, 2, 4, 8, 8, 8] {
            assert_eq!(agenda.next(now), Some(shelf(1)));
            agenda.looked(shelf(1), IN_VAIN, now);
            agenda.put([shelf(1)], now);
            agenda.put([shelf(1)], now + AGAIN);
            assert_eq!(wait(&agenda, now), Some(LATER * times));
            assert_eq!(agenda.next(now + LATER * times - AGAIN), None);
            now += LATER * times;
        }
        agenda.next(now);
        agenda.looked(shelf(1), Look { gave: true, ..IN_VAIN }, now);
        agenda.put([shelf(1)], now);
        assert_eq!(wait(&agenda, now), Some(AGAIN), "somebody took something");
    }

    #[test]
    fn what_did_not_get_through_is_tried_again() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        agenda.put([shelf(1)], now);
        agenda.next(now);
        agenda.looked(shelf(1), Look { through: false, ..IN_VAIN }, now);
        assert_eq!(wait(&agenda, now), Some(AGAIN));
    }
}
