//! The one rule for expiry, for all types: which entries of a record its TTLs have removed.
//!
//! Writers on two sides of a partition do not see each other's TTLs, so an expiry cannot rely on the
//! next write to remove what has expired. It acts as a delete at its deadline instead:
//!
//! - A TTL setting is *cancelled* if a later setting was made before its deadline.
//! - Otherwise it removes the entries that are older than the deadline, and those that its writer had
//!   seen. It never removes any other.
//!
//! Only the newest setting depends on the reader's clock. An older one that was not cancelled was
//! followed by a setting after its deadline, which proves that the time has passed.
//!
//! `docs/internals/expiry.md` has the limits of the rule, and `tests/model_ttl.rs` checks it.

use smallvec::SmallVec;

use super::dot::{Actor, Dot};
use super::hybrid_clock::Stamp;
use super::sibling::{Payload, Sibling};
use super::timeline::{PastExpiry, Timeline, TtlDetails};

/// A sibling that sets the key's TTL, or says that it has none: a value, a tombstone or a TTL change.
#[derive(Debug, Clone, Copy)]
pub(super) struct TtlSetting {
    pub stamp: Stamp,
    pub dot: Dot,
    pub deadline_ms: Option<u64>,
    /// It changes only the TTL, as `EXPIRE` and `PERSIST` do.
    pub is_change: bool,
}

pub(super) type TtlSettings = SmallVec<[TtlSetting; 2]>;

impl TtlSetting {
    pub fn of((&dot, sibling): (&Dot, &Sibling)) -> Option<Self> {
        let (deadline_ms, is_change) = (sibling.expires_ms, sibling.payload == Payload::Life);
        let setting = Self { stamp: sibling.stamp, dot, deadline_ms, is_change };
        sibling.payload.tells_life().then_some(setting)
    }

    pub fn rank(&self) -> (Stamp, Dot) {
        (self.stamp, self.dot)
    }

    /// Whether it is a TTL change that was written without a timeline.
    pub fn is_untimed_change(&self, timeline: &Timeline) -> bool {
        self.is_change && timeline.ttls.get(&self.dot).is_none_or(|ttl| ttl.since_ms.is_none())
    }

    /// It cancels earlier settings whose deadline is after this time. A change replaces the changes
    /// before it, and so acts for them. One without a timeline cancels all, as it did when it was written.
    pub fn since_ms(&self, timeline: &Timeline) -> u64 {
        let since_ms = timeline.ttls.get(&self.dot).and_then(|ttl| ttl.since_ms);
        since_ms.unwrap_or(if self.is_change { 0 } else { timeline.time_ms(self.dot, self.stamp) })
    }
}

/// A deadline that has passed and was not cancelled.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expiry<'a> {
    pub at_ms: u64,
    pub stamp: Stamp,
    /// Of its setting; none if a write has replaced that.
    dot: Option<Dot>,
    details: Option<&'a TtlDetails>,
}

impl Expiry<'_> {
    fn seen_count(&self, actor: Actor) -> u64 {
        self.details.and_then(|ttl| ttl.seen.get(&actor)).copied().unwrap_or(0)
    }
}

/// The expiries of a record up to some time.
#[derive(Debug, Clone)]
pub(super) struct Expiries<'a> {
    timeline: &'a Timeline,
    past: SmallVec<[Expiry<'a>; 2]>,
    newest: Option<TtlSetting>,
    is_newest_past: bool,
}

impl<'a> Expiries<'a> {
    /// Those up to `now_ms`.
    pub fn new(mut settings: TtlSettings, timeline: &'a Timeline, now_ms: u64) -> Self {
        settings.sort_unstable_by_key(|setting| std::cmp::Reverse(setting.rank()));
        let newest = settings.first().copied();
        let is_newest_past = newest.and_then(|ttl| ttl.deadline_ms).is_some_and(|at| at <= now_ms);
        let (mut past, mut changed_ms) = (SmallVec::new(), None::<u64>);
        let mut replaced = timeline.last_expiry;
        for setting in &settings {
            let TtlSetting { stamp, dot, deadline_ms, .. } = *setting;
            if let Some(at_ms) = deadline_ms.filter(|at| *at <= changed_ms.unwrap_or(now_ms)) {
                let details = timeline.ttls.get(&dot);
                past.push(Expiry { at_ms, stamp, dot: Some(dot), details });
            }
            let since_ms = setting.since_ms(timeline);
            changed_ms = Some(changed_ms.map_or(since_ms, |later| later.min(since_ms)));
            // The tombstone of an emptied key has the timestamp of the TTL that it removed.
            let is_emptied = !setting.is_change && since_ms > stamp.millis();
            let is_later = |earlier| stamp > earlier || stamp == earlier && is_emptied;
            replaced.take_if(|expiry| is_later(expiry.stamp) && since_ms < expiry.at_ms);
        }
        if let Some(PastExpiry { stamp, at_ms }) = replaced {
            past.push(Expiry { at_ms, stamp, dot: None, details: None });
        }
        Self { timeline, past, newest, is_newest_past }
    }

    /// The setting that is in force, unless its deadline has passed.
    pub fn current(&self) -> Option<TtlSetting> {
        self.newest.filter(|_| !self.is_newest_past)
    }

    /// The newest setting if its deadline has passed.
    pub fn newest_past(&self) -> Option<TtlSetting> {
        self.newest.filter(|_| self.is_newest_past)
    }

    pub fn last(&self) -> Option<&Expiry<'a>> {
        self.past.iter().max_by_key(|expiry| (expiry.at_ms, expiry.stamp))
    }

    /// Whether the record holds a setting whose deadline has passed. The next write replaces it.
    pub fn has_expired_setting(&self) -> bool {
        self.past.iter().any(|expiry| expiry.dot.is_some())
    }

    /// Whether everything up to this time is removed.
    pub fn removes_until(&self, time_ms: u64) -> bool {
        self.past.iter().any(|expiry| time_ms < expiry.at_ms)
    }

    /// Whether a setting is removed, with its value if it has one. One that ranks above an expired
    /// setting was made after the deadline, or it would have cancelled that.
    pub fn removes_setting(&self, dot: Dot, stamp: Stamp) -> bool {
        let outranks = |expiry: &Expiry<'_>, own| (stamp, dot) <= (expiry.stamp, own);
        self.past.iter().any(|expiry| expiry.dot.is_some_and(|own| outranks(expiry, own)))
    }

    /// Whether a field or a member is removed.
    pub fn removes_part(&self, dot: Dot, stamp: Stamp) -> bool {
        let time_ms = self.timeline.time_ms(dot, stamp);
        let removes = |expiry: &Expiry<'_>| {
            time_ms < expiry.at_ms || dot.count <= expiry.seen_count(dot.actor)
        };
        self.past.iter().any(removes)
    }

    /// Whether a string that kept its key's TTL is removed. Without a timeline its timestamp says
    /// nothing: it may have been assigned just after the deadline.
    pub fn removes_kept(&self, dot: Dot, stamp: Stamp) -> bool {
        let is_untimed = self.newest_past().is_some_and(|ttl| ttl.is_untimed_change(self.timeline));
        is_untimed || self.removes_setting(dot, stamp) || self.removes_part(dot, stamp)
    }

    /// Up to which count the increments on a lane are removed. Those without a time expire with the
    /// newest setting, as they did when they were written.
    pub fn removed_count(&self, lane: Actor) -> u64 {
        if self.past.is_empty() {
            return 0;
        }
        let times = self.timeline.lane(lane);
        let are_all_removed = match times.written_ms {
            0 => self.is_newest_past,
            written_ms => self.removes_until(written_ms),
        };
        let seen = self.past.iter().map(|expiry| expiry.seen_count(lane));
        if are_all_removed { u64::MAX } else { seen.fold(times.expired_count, u64::max) }
    }

    /// Whether a sibling is removed.
    pub fn removes(&self, dot: Dot, sibling: &Sibling) -> bool {
        match sibling.payload {
            _ if self.past.is_empty() => false,
            Payload::Field { .. } | Payload::Member(_) => self.removes_part(dot, sibling.stamp),
            // It stands for a removed string, and stays until the key expires again.
            Payload::Void if !self.has_expired_setting() => false,
            Payload::Kept(_) | Payload::Void => self.removes_kept(dot, sibling.stamp),
            Payload::Value { .. } | Payload::Tombstone | Payload::Life => {
                self.removes_setting(dot, sibling.stamp)
            }
        }
    }
}
