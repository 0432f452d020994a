//! The rules for reading and writing in last-write-wins buckets.
//!
//! Merging is the same in every bucket. A read *first* picks the sibling with the highest
//! (timestamp, dot), and *then* checks whether it is live. Filtering out tombstones and expired
//! siblings first would reveal an older value under a newer delete.
//!
//! A write covers (supersedes) every sibling that its coordinator holds. With skewed clocks, a
//! replica may hold a sibling with a higher timestamp, so a later write could lose to an earlier
//! one. The replica reports such siblings ([`SiblingSet::outranks`]), and before it responds the
//! coordinator writes again in another *round*, covering them. It covers their dots, so this works
//! even if a timestamp is too far ahead to advance the clock
//! ([`super::hybrid_clock::AHEAD_MAX_MS`]).
//!
//! A write's timestamp is above everything that it covers ([`SiblingSet::timestamp_above`]),
//! however far ahead that is. Otherwise the write could remove the winning sibling and itself lose
//! to an older value, which would reappear. This applies per key, and does not advance the clock.
//!
//! # In the coordinator
//!
//! - There are at most four rounds. A majority has every write that was acknowledged before the
//!   first round, and the second round is above everything that the majority reported. A sibling
//!   that outranks a later round is concurrent and may win. This requires W > N/2, and no fallback
//!   replica that missed the earlier write.
//! - Only replicas that serve reads count towards that majority, because a replica that is being
//!   rebuilt stores the write but lacks earlier ones.
//! - One round's value can be read and overwritten before the next round, which then covers the
//!   overwrite. A value may thus appear twice. A read-only first round would prevent that, but cost
//!   every write another round trip.
//! - If a round fails after an earlier one was stored, the outcome is unknown, never "not applied".
//! - The token covers the client's context and the dot of the last round, so its size does not
//!   depend on the siblings that the coordinator covered.
//! - A delete without a token does not read first, since it covers any higher siblings anyway.

use super::dot::Dot;
use super::hybrid_clock::Timestamp;

use super::set::SiblingSet;
use super::sibling::Sibling;

/// The maximum number of siblings in one reply. Clients cannot create more under one key.
const OUTRANKED_MAX: usize = crate::limits::SIBLINGS_MAX;

/// The siblings that rank above a write and are not covered by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outranked {
    /// The siblings' dots, highest first, at most 100. Empty if the write leaves increments, fields
    /// or members uncovered, whatever their timestamps; the coordinator must then read a quorum to
    /// find their dots.
    pub dots: Vec<Dot>,
    pub timestamp: Timestamp,
}

impl Outranked {
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        match self.dots.is_empty() || other.dots.is_empty() {
            true => self.dots.clear(),
            false => self.dots.extend(other.dots),
        }
        Self { dots: self.dots, timestamp: self.timestamp.max(other.timestamp) }
    }
}

impl SiblingSet {
    /// Returns the sibling with the highest (timestamp, dot), which may be a tombstone or expired.
    pub fn top(&self) -> Option<(Dot, &Sibling)> {
        let named = self.siblings().summary().newest_named;
        let mut top = named.map(|rank| (rank.dot, &self.siblings()[&rank.dot]));
        for (dot, sibling) in self.siblings().unnamed() {
            if top.is_none_or(|(top_dot, top)| top.rank(top_dot) < sibling.rank(*dot)) {
                top = Some((*dot, sibling));
            }
        }
        top
    }

    /// Returns the timestamp for a write that covers all these siblings: `timestamp`, raised above
    /// theirs if necessary.
    pub fn timestamp_above(&self, timestamp: Timestamp) -> Timestamp {
        self.top().map_or(timestamp, |(_, sibling)| timestamp.max(sibling.timestamp.next()))
    }

    /// Returns the siblings that rank above the write in `delta` and are not covered by it. A
    /// replica calls this after merging `delta`. The coordinator then observes the timestamp, adds
    /// the dots to its context and writes again. Returns `None` if there are no such siblings, or
    /// if `delta` writes no plain value or tombstone.
    ///
    /// Siblings are reported even if the write is already superseded. The superseding write may
    /// come from the same slow clock and never be acknowledged, leaving an earlier value above
    /// both.
    pub fn outranks(&self, delta: &SiblingSet) -> Option<Outranked> {
        let plain = delta.siblings().unnamed().filter(|(_, Sibling { payload, .. })| {
            payload.is_string_entry() && payload.is_ttl_setting()
        });
        let (&written_dot, written_sibling) =
            plain.max_by_key(|(dot, sibling)| sibling.rank(**dot))?;
        if self.has_elements() && self.has_uncovered_elements(delta) {
            return Some(Outranked { dots: Vec::new(), timestamp: written_sibling.timestamp });
        }
        let rank = (written_sibling.timestamp, written_dot);
        let all = self
            .siblings()
            .beyond(delta.siblings())
            .map(|(&dot, sibling)| (sibling.timestamp, dot));
        // An atomic write that has read this write is ordered after it, and needs no new round.
        let follows = |(timestamp, dot): (Timestamp, Dot)| {
            timestamp == written_sibling.timestamp && dot.actor.succeeds(written_dot.actor)
        };
        let mut above: Vec<(Timestamp, Dot)> = all
            .filter(|candidate| {
                *candidate > rank && !delta.context().covers(&candidate.1) && !follows(*candidate)
            })
            .collect();
        above.sort_unstable_by(|a, b| b.cmp(a));
        above.truncate(OUTRANKED_MAX);
        let (timestamp, _) = *above.first()?;
        Some(Outranked { dots: above.into_iter().map(|(_, dot)| dot).collect(), timestamp })
    }

    fn has_uncovered_elements(&self, delta: &SiblingSet) -> bool {
        let (covered, mut siblings) = (delta.context(), self.siblings().beyond(delta.siblings()));
        siblings.any(|(dot, sibling)| sibling.is_element() && !covered.covers(dot))
            || self
                .increments()
                .runs_beyond(delta.increments())
                .any(|run| !covered.missing(run.first, run.last).is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Actor;
    use crate::version::Context;

    fn dot(count: u64) -> Dot {
        Actor { tag: 1, serial: count }.dot(1)
    }

    fn write(seen: &[u64], number: u64, timestamp: u64) -> SiblingSet {
        let mut context = Context::new();
        seen.iter().for_each(|count| context.insert(dot(*count)));
        SiblingSet::delta(
            context,
            dot(number),
            Sibling::value(Timestamp(timestamp), number.to_string()),
        )
    }

    /// Builds a replica with concurrent writes 1 to 3, at timestamps 10, 30 and 20.
    fn replica() -> SiblingSet {
        let all =
            [(1, 10), (2, 30), (3, 20)].map(|(number, timestamp)| write(&[], number, timestamp));
        all.iter().fold(SiblingSet::new(), |set, delta| set.merge(delta))
    }

    #[test]
    fn outranks_names_exactly_the_higher_uncovered_siblings() {
        let outranked = |delta: &SiblingSet| {
            let outranked = replica().merge(delta).outranks(delta);
            outranked.map(|above| (above.dots, above.timestamp))
        };
        assert_eq!(outranked(&write(&[], 4, 15)), Some((vec![dot(2), dot(3)], Timestamp(30))));
        assert_eq!(outranked(&write(&[2], 4, 15)), Some((vec![dot(3)], Timestamp(20))));
        assert_eq!(outranked(&write(&[2, 3], 4, 15)), None);
        assert_eq!(outranked(&write(&[], 4, 31)), None);
        // The dot breaks ties between equal timestamps, identically on every replica.
        assert_eq!(outranked(&write(&[], 4, 30)), None);
        assert_eq!(outranked(&write(&[], 0, 30)), Some((vec![dot(2)], Timestamp(30))));
    }

    #[test]
    fn outranks_also_reports_for_a_covered_write() {
        let old = write(&[], 1, 10);
        let stored = write(&[], 3, 90).merge(&write(&[1], 2, 20));
        assert_eq!(stored.merge(&old).outranks(&old).unwrap().dots, [dot(3), dot(2)]);
    }

    #[test]
    fn covering_the_winner_does_not_revive_the_loser() {
        let old = write(&[], 1, 3_600_000);
        let winner = write(&[], 2, 3_600_001);
        let at = SiblingSet::new().merge(&winner);
        let timestamp = at.timestamp_above(Timestamp(5));
        assert_eq!(timestamp, Timestamp(3_600_002));
        let next = SiblingSet::delta(
            at.context().clone(),
            dot(3),
            Sibling::value(timestamp, "written without the old value"),
        );
        let merged = old.merge(&next);
        assert_eq!(merged.top().map(|(dot, _)| dot), Some(dot(3)));
        assert_eq!(SiblingSet::new().timestamp_above(Timestamp(5)), Timestamp(5));
    }

    #[test]
    fn second_round_makes_the_write_win() {
        let first = write(&[], 4, 1);
        let above = replica().merge(&first).outranks(&first).unwrap();
        let mut seen = first.context().clone();
        above.dots.iter().for_each(|dot| seen.insert(*dot));
        let again = SiblingSet::delta(seen, dot(5), Sibling::value(Timestamp(2), "again"));
        let set = replica().merge(&first).merge(&again);
        assert_eq!(set.outranks(&again), None);
        assert_eq!(set.top().map(|(dot, _)| dot), Some(dot(5)));
    }

    #[test]
    fn outranks_is_bounded_and_reports_the_rest_next_round() {
        let all = (0..150).map(|number| write(&[], number, 1_000 + number));
        let replica = all.fold(SiblingSet::new(), |set, delta| set.merge(&delta));
        let outranked = |delta: &SiblingSet| replica.merge(delta).outranks(delta).unwrap();
        let above = outranked(&write(&[], 200, 1));
        assert_eq!((above.dots.len(), above.dots[0]), (100, dot(149)));
        let seen: Vec<u64> = (50..150).collect();
        let rest = outranked(&write(&seen, 200, 1));
        assert_eq!((rest.dots.len(), rest.timestamp), (50, Timestamp(1_049)));
    }
}
