//! What a write adds to the [timeline](super::timeline) of its key.
//!
//! That depends on what the write has read, and on the dots and the timestamp that it gets later.
//! [`Timing`] carries the former to the place where the latter are known.

use super::dot::Dot;
use super::expiry::TtlSetting;
use super::hybrid_clock::Stamp;
use super::mint::Minted;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::timeline::{LaneTimes, PastExpiry, Timeline, TtlDetails, VersionVector};

/// See the module. The default is that of a write that has read nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timing {
    /// Boxed, since most writes have nothing to say.
    read: Option<Box<ReadTimes>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ReadTimes {
    /// The expiry that the write has seen, and the increments that it removed.
    timeline: Timeline,
    /// The setting that was in force, with its deadline.
    deadline: Option<(Dot, u64)>,
    /// For a TTL change.
    details: TtlDetails,
    /// When the write removed the last field or member.
    emptied_ms: Option<u64>,
}

impl Timing {
    /// Of a write that has read this set at `now_ms`, and that removes what has expired in it.
    pub fn of(read: &SiblingSet, now_ms: u64) -> Self {
        let times = ReadTimes::of(read, now_ms);
        Self { read: (times != ReadTimes::default()).then(|| times.into()) }
    }

    /// The same for a write that changes only the TTL, or that repeats it.
    pub(super) fn of_ttl_change(read: &SiblingSet, now_ms: u64, has_deadline: bool) -> Self {
        let (mut times, expiries) = (ReadTimes::of(read, now_ms), read.expiries(now_ms));
        let expired_stamp = expiries.last().map(|expiry| expiry.stamp);
        let replaced = read.siblings().iter().filter_map(TtlSetting::of);
        let replaced = replaced.filter(|ttl| ttl.is_change && Some(ttl.stamp) > expired_stamp);
        let since_ms = replaced.map(|ttl| ttl.since_ms(read.timeline())).fold(now_ms, u64::min);
        // Of an actor's rows the later one stays, which is the higher.
        let beyond_holes = read.context().runs().map(|(first, last)| (first.actor, last));
        let seen = read.context().vector().chain(beyond_holes).filter(|_| has_deadline).collect();
        times.details = TtlDetails { since_ms: Some(since_ms), seen };
        Self { read: Some(times.into()) }
    }

    /// The same for a write that removes the last field or member. Its tombstone takes the timestamp
    /// of what it has read, and must not cancel a TTL that has ended since.
    #[must_use]
    pub(super) fn emptying(mut self, now_ms: u64) -> Self {
        self.read.get_or_insert_default().emptied_ms = Some(now_ms);
        self
    }

    /// The write must not be dated before the expiry that it has seen, or that would remove it.
    pub fn floor(&self) -> Stamp {
        let expiry = self.read.as_ref().and_then(|read| read.timeline.last_expiry);
        Stamp::from_millis(expiry.map_or(0, |expiry| expiry.at_ms))
    }

    /// The timeline of a write with this timestamp. `merged` is a set that includes its `delta`.
    pub(crate) fn timeline(
        self,
        delta: &SiblingSet,
        merged: &SiblingSet,
        stamp: Stamp,
    ) -> Timeline {
        let ReadTimes { mut timeline, deadline, details, emptied_ms } =
            self.read.map(|read| *read).unwrap_or_default();
        if delta.siblings().keys().any(|dot| dot.actor.is_atomic()) {
            let expired_ms = timeline.last_expiry.map_or(0, |expiry| expiry.at_ms);
            timeline.atomic_from_ms = expired_ms.max(merged.timeline().atomic_from_ms);
        }
        let lanes = delta.counts().runs().map(|run| {
            let mut lane = LaneTimes { written_ms: stamp.millis(), expired_count: 0 };
            lane.join(&merged.timeline().lane(run.first.actor));
            (run.first.actor, lane)
        });
        timeline.lanes.join(&lanes.collect(), LaneTimes::join);

        let tombstones =
            delta.siblings().iter().filter(|(_, one)| one.payload == Payload::Tombstone);
        for (dot, _) in tombstones.filter(|_| emptied_ms.is_some()) {
            timeline
                .ttls
                .insert(*dot, TtlDetails { since_ms: emptied_ms, ..TtlDetails::default() });
        }
        let written = delta.siblings().iter().filter_map(TtlSetting::of);
        let setting = written.filter(|ttl| ttl.is_change || ttl.deadline_ms.is_some()).last();
        let (dot, deadline_ms, mut details) = match (setting, deadline) {
            (Some(ttl), _) if ttl.is_change => {
                let own_ms = timeline.time_ms(ttl.dot, ttl.stamp);
                let since_ms = Some(details.since_ms.map_or(own_ms, |since| since.min(own_ms)));
                (ttl.dot, ttl.deadline_ms, TtlDetails { since_ms, ..details })
            }
            (Some(ttl), _) => (ttl.dot, ttl.deadline_ms, TtlDetails::default()),
            (None, Some((dot, at_ms))) if !delta.context().covers(&dot) => {
                (dot, Some(at_ms), TtlDetails::default())
            }
            (None, _) => return timeline,
        };
        if let Some(deadline_ms) = deadline_ms {
            let late = dated_from(deadline_ms, delta, &timeline);
            details.seen.join(&late, |own, other| *own = *other.max(own));
        }
        if details != TtlDetails::default() {
            timeline.ttls.insert(dot, details);
        }
        timeline
    }
}

impl ReadTimes {
    fn of(read: &SiblingSet, now_ms: u64) -> Self {
        let expiries = read.expiries(now_ms);
        let deadline = expiries.current().and_then(|ttl| Some((ttl.dot, ttl.deadline_ms?)));
        let mut times = Self { deadline, ..Self::default() };
        let Some(expiry) = expiries.last().filter(|expiry| expiry.at_ms > 0) else { return times };
        // The tombstone that replaces these takes their timestamp, and must not cancel the expiry.
        let is_replaced = |(dot, sibling): &(&Dot, &Sibling)| {
            sibling.payload.part().is_none() && expiries.removes(**dot, sibling)
        };
        let stamps = read.siblings().iter().filter(is_replaced).map(|(_, one)| one.stamp);
        let stamp = stamps.fold(expiry.stamp, Stamp::max);
        times.timeline.last_expiry = Some(PastExpiry { at_ms: expiry.at_ms, stamp });
        let expired = read.counts().runs().filter_map(|run| {
            let expired_count = expiries.removed_count(run.first.actor).min(run.last);
            let lane = LaneTimes { written_ms: 0, expired_count };
            (expired_count >= run.first.count).then_some((run.first.actor, lane))
        });
        times.timeline.lanes = expired.collect();
        times
    }
}

/// The entries of a write that would outlive the deadline under which it was made. Its timestamp is
/// assigned after the command has run, and is raised above those of faster clocks.
fn dated_from(deadline_ms: u64, delta: &SiblingSet, timeline: &Timeline) -> VersionVector {
    let siblings = delta.siblings().iter().filter(|(dot, sibling)| {
        let has_own_time = sibling.is_part() || matches!(sibling.payload, Payload::Kept(_));
        has_own_time && timeline.time_ms(**dot, sibling.stamp) >= deadline_ms
    });
    let runs = delta.counts().runs();
    let runs = runs.filter(|run| timeline.lane(run.first.actor).written_ms >= deadline_ms);
    let siblings = siblings.map(|(dot, _)| (dot.actor, dot.count));
    siblings.chain(runs.map(|run| (run.first.actor, run.last))).collect()
}

impl SiblingSet {
    /// Ties entries that have no time to the expiry that has removed them by `now_ms`. Returns
    /// whether there were any. They expire only with the newest TTL setting, so a later setting that
    /// has not seen this record would show them again.
    pub fn date_expired(&mut self, now_ms: u64) -> bool {
        let (expiries, known) = (self.expiries(now_ms), self.timeline());
        let Some(expired) = expiries.newest_past() else { return false };
        let runs = self.counts().runs().filter(|run| known.lane(run.first.actor).written_ms == 0);
        let kept = self.siblings().iter().filter(|(_, sibling)| {
            matches!(sibling.payload, Payload::Kept(_)) && expired.is_untimed_change(known)
        });
        let dots = runs.map(|run| (run.first.actor, run.last));
        let seen: VersionVector = dots.chain(kept.map(|(dot, _)| (dot.actor, dot.count))).collect();
        if seen.is_empty() {
            return false;
        }
        let (before, mut dated) = (known.clone(), Timeline::default());
        dated.ttls.insert(expired.dot, TtlDetails { since_ms: None, seen });
        drop(expiries);
        self.add_timeline(&dated);
        *self.timeline() != before
    }
}

impl Minted {
    /// The same write with its timeline.
    #[must_use]
    pub fn timed(mut self, timing: Timing, stamp: Stamp) -> Self {
        let timeline = timing.timeline(&self.delta, &self.record.set, stamp);
        self.record.set.add_timeline(&timeline);
        self.delta.add_timeline(&timeline);
        self
    }
}
