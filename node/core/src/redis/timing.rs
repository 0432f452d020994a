//! Computes the expiry metadata that a write adds to the [timeline](crate::version::timeline) of
//! its key.
//!
//! A write first reads the key, and gets its dots and timestamp later. The metadata depends on both
//! steps, so [`WriteTiming`] carries the facts from the first to the second.

use super::expiry::TtlSetting;
use super::index::Entries;
use crate::version::dot::Dot;
use crate::version::dot_allocator::LocalWrite;
use crate::version::hybrid_clock::Timestamp;
use crate::version::rank::WriteTime;
use crate::version::set::SiblingSet;
use crate::version::sibling::{Payload, Sibling};
use crate::version::timeline::{LaneTimes, PastExpiry, Timeline, TtlDetails, VersionVector};

/// The TTL state that a write found when it read the key. The default is for a blind write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteTiming {
    /// Boxed, since most writes have no TTL state.
    read: Option<Box<ReadTimes>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ReadTimes {
    /// The key's last expiry, and the increments that expired with it.
    timeline: Timeline,
    /// The dot of the write that set the current TTL, and the TTL's deadline.
    deadline: Option<(Dot, u64)>,
    /// The details to record if the write changes only the TTL.
    details: TtlDetails,
    /// When the write removed the last field or member.
    emptied_ms: Option<u64>,
}

impl WriteTiming {
    /// Captures the TTL state of `read` at `now_ms`, for a write that removes its expired entries.
    pub fn from_read(read: &SiblingSet, now_ms: u64) -> Self {
        Self::from_entries(read, &Entries::all(read), now_ms)
    }

    /// Like [`Self::from_read`], given `entries` that include all expired ones.
    pub(super) fn from_entries(read: &SiblingSet, entries: &Entries<'_>, now_ms: u64) -> Self {
        Self { read: ReadTimes::from_read(read, entries, now_ms) }
    }

    /// For a write that only changes or repeats the TTL.
    #[must_use]
    pub(super) fn with_ttl_change(
        mut self,
        read: &SiblingSet,
        now_ms: u64,
        has_deadline: bool,
    ) -> Self {
        let expiries = read.expiries(now_ms);
        let replaced = read.siblings().unnamed().filter_map(TtlSetting::from_sibling);
        let replaced = replaced.filter(|ttl| ttl.is_change && expiries.precede(ttl));
        let WriteTime(since_ms) =
            replaced.map(|ttl| ttl.since(read.timeline())).fold(WriteTime(now_ms), Ord::min);
        let seen =
            if has_deadline { read.context().highest_counts() } else { VersionVector::new() };
        self.read.get_or_insert_default().details = TtlDetails { since_ms: Some(since_ms), seen };
        self
    }

    /// Records the real time of a write that removes the last field or member. Its tombstone reuses
    /// an older timestamp, and would otherwise cancel a TTL that has expired in between.
    #[must_use]
    pub(super) fn emptied_at(mut self, now_ms: u64) -> Self {
        self.read.get_or_insert_default().emptied_ms = Some(now_ms);
        self
    }

    /// Returns the lowest timestamp that the write may have: the key's last expiry. An earlier
    /// timestamp would make the write count as expired.
    pub fn floor(&self) -> Timestamp {
        let expiry = self.read.as_ref().and_then(|read| read.timeline.last_expiry);
        Timestamp::from_millis(expiry.map_or(0, |expiry| expiry.at_ms))
    }

    /// Builds the timeline of a write with this timestamp. `merged` must include the write's
    /// `delta`.
    pub(crate) fn timeline(
        self,
        delta: &SiblingSet,
        merged: &SiblingSet,
        timestamp: Timestamp,
    ) -> Timeline {
        let ReadTimes { mut timeline, deadline, details, emptied_ms } =
            self.read.map(|read| *read).unwrap_or_default();
        if delta.siblings().keys().any(|dot| dot.actor.is_atomic()) {
            let expired_ms = timeline.last_expiry.map_or(0, |expiry| expiry.at_ms);
            timeline.atomic_from_ms = expired_ms.max(merged.timeline().atomic_from_ms);
        }
        let lanes = delta.increments().runs().map(|run| {
            let mut lane = LaneTimes { written_ms: timestamp.millis(), expired_count: 0 };
            lane.join(&merged.timeline().lane(run.first.actor));
            (run.first.actor, lane)
        });
        timeline.lanes.join(&lanes.collect(), LaneTimes::join);

        let tombstones =
            delta.siblings().iter().filter(|(_, sibling)| sibling.payload == Payload::Tombstone);
        for (dot, _) in tombstones.filter(|_| emptied_ms.is_some()) {
            timeline
                .ttls
                .insert(*dot, TtlDetails { since_ms: emptied_ms, ..TtlDetails::default() });
        }
        let written = delta.siblings().iter().filter_map(TtlSetting::from_sibling);
        let ttl_write = written.filter(|ttl| ttl.is_change || ttl.deadline_ms.is_some()).last();
        let (dot, deadline_ms, mut details) = match (ttl_write, deadline) {
            (Some(ttl), _) if ttl.is_change => {
                let WriteTime(written_ms) = timeline.time(ttl.rank);
                let since_ms =
                    Some(details.since_ms.map_or(written_ms, |since| since.min(written_ms)));
                (ttl.rank.dot, ttl.deadline_ms, TtlDetails { since_ms, ..details })
            }
            (Some(ttl), _) => (ttl.rank.dot, ttl.deadline_ms, TtlDetails::default()),
            (None, Some((dot, at_ms))) if !delta.context().covers(&dot) => {
                (dot, Some(at_ms), TtlDetails::default())
            }
            (None, _) => return timeline,
        };
        if let Some(deadline_ms) = deadline_ms {
            let late = entries_past_deadline(deadline_ms, delta, &timeline);
            details.seen.join(&late, |local, other| *local = *other.max(local));
        }
        if details != TtlDetails::default() {
            timeline.ttls.insert(dot, details);
        }
        timeline
    }
}

impl ReadTimes {
    /// Returns `None` if the key has neither a deadline nor a past expiry.
    fn from_read(read: &SiblingSet, entries: &Entries<'_>, now_ms: u64) -> Option<Box<Self>> {
        let expiries = read.expiries(now_ms);
        let deadline = expiries.current().and_then(|ttl| Some((ttl.rank.dot, ttl.deadline_ms?)));
        let new = || Box::new(Self { deadline, ..Self::default() });
        let Some(expiry) = expiries.to_past_expiry().filter(|expiry| expiry.at_ms > 0) else {
            return deadline.map(|_| new());
        };
        let mut times = new();
        // The write replaces expired TTL entries with a tombstone that has their highest timestamp.
        // Record the expiry with that timestamp too, since a later tombstone would cancel it.
        let is_replaced = |(dot, sibling): &(&Dot, &Sibling)| {
            sibling.payload.is_ttl_setting() && expiries.removes(**dot, sibling)
        };
        let timestamps =
            read.siblings().unnamed().filter(is_replaced).map(|(_, sibling)| sibling.timestamp);
        let timestamp = timestamps.fold(expiry.timestamp, Timestamp::max);
        times.timeline.last_expiry = Some(PastExpiry { at_ms: expiry.at_ms, timestamp });
        let expired = entries.runs().filter_map(|run| {
            let expired_count = expiries.removed_count(run.first.actor).min(run.last);
            let lane = LaneTimes { written_ms: 0, expired_count };
            (expired_count >= run.first.count).then_some((run.first.actor, lane))
        });
        times.timeline.lanes = expired.collect();
        Some(times)
    }
}

/// Returns the entries of a write that ran before its key's deadline but is dated after it, and
/// would therefore not expire. This happens because the timestamp is assigned after the command has
/// run, and is raised above the timestamps from faster clocks.
fn entries_past_deadline(
    deadline_ms: u64,
    delta: &SiblingSet,
    timeline: &Timeline,
) -> VersionVector {
    let siblings = delta.siblings().iter().filter(|(dot, sibling)| {
        let has_own_time = sibling.is_element() || sibling.payload.is_keep_ttl_value();
        has_own_time && !timeline.time(sibling.rank(**dot)).is_before(deadline_ms)
    });
    let runs = delta.increments().runs();
    let runs = runs.filter(|run| timeline.lane(run.first.actor).written_ms >= deadline_ms);
    let siblings = siblings.map(|(dot, _)| (dot.actor, dot.count));
    siblings.chain(runs.map(|run| (run.first.actor, run.last))).collect()
}

impl SiblingSet {
    /// Lists expired entries that were written without a timeline under the TTL that removed them
    /// by `now_ms`, and returns whether the timeline changed. Unlisted, they count as expired only
    /// while that TTL is the newest, so a later TTL write that has not seen them would revive them.
    pub fn date_expired(&mut self, now_ms: u64) -> bool {
        let (expiries, timeline) = (self.expiries(now_ms), self.timeline());
        let Some(expired) = expiries.newest_past() else { return false };
        let runs =
            self.increments().runs().filter(|run| timeline.lane(run.first.actor).written_ms == 0);
        let keep_ttl_strings = self.siblings().iter().filter(|(_, sibling)| {
            sibling.payload.is_keep_ttl_value() && expired.is_untimed_change(timeline)
        });
        let dots = runs.map(|run| (run.first.actor, run.last));
        let seen: VersionVector =
            dots.chain(keep_ttl_strings.map(|(dot, _)| (dot.actor, dot.count))).collect();
        if seen.is_empty() {
            return false;
        }
        let mut dated = Timeline::default();
        dated.ttls.insert(expired.rank.dot, TtlDetails { since_ms: None, seen });
        drop(expiries);
        self.add_timeline(&dated)
    }
}

impl LocalWrite {
    /// Adds the write's timeline to its record and delta.
    #[must_use]
    pub fn with_timeline(mut self, timing: WriteTiming, timestamp: Timestamp) -> Self {
        let timeline = timing.timeline(&self.delta, &self.record.set, timestamp);
        self.record.set.add_timeline(&timeline);
        self.delta.add_timeline(&timeline);
        self
    }
}
