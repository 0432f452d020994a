//! The expiry rule for all Redis types, which determines the entries that a key's TTLs removed.
//!
//! Writers on two sides of a network partition do not see each other's TTLs, so an expiry cannot
//! rely on the next write to remove expired entries. It acts as a delete at its deadline instead.
//! In this module, a *setting* is a write that sets or clears the key's TTL ([`TtlSetting`]).
//!
//! - A setting is *cancelled* if a later setting was made before its deadline.
//! - Otherwise it removes exactly the entries that are older than the deadline, and those that its
//!   writer had seen.
//!
//! Only the newest setting depends on the reader's clock. An older one that was not cancelled was
//! followed by a setting after its deadline, which proves that the deadline has passed.
//!
//! `docs/internals/expiry.md` describes the limits of the rule, and `model_ttl` checks it.

use smallvec::SmallVec;

use crate::version::dot::{Actor, Dot};
use crate::version::hybrid_clock::Timestamp;
use crate::version::rank::{Rank, WriteTime};
use crate::version::sibling::{Payload, Sibling};
use crate::version::timeline::{PastExpiry, Timeline, TtlDetails};

/// A sibling that sets or clears the key's TTL: a value, a tombstone or a TTL change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TtlSetting {
    pub rank: Rank,
    pub deadline_ms: Option<u64>,
    /// Whether the sibling changes only the TTL, as `EXPIRE` and `PERSIST` do.
    pub is_change: bool,
}

pub(crate) type TtlSettings = SmallVec<TtlSetting, 2>;

impl TtlSetting {
    pub fn from_sibling((&dot, sibling): (&Dot, &Sibling)) -> Option<Self> {
        let (deadline_ms, is_change) = (sibling.expires_ms, sibling.payload == Payload::Ttl);
        let setting = Self { rank: sibling.rank(dot), deadline_ms, is_change };
        sibling.payload.is_ttl_setting().then_some(setting)
    }

    /// Whether this is a TTL change that was written without a timeline.
    pub fn is_untimed_change(&self, timeline: &Timeline) -> bool {
        self.is_change && timeline.ttls.get(&self.rank.dot).is_none_or(|ttl| ttl.since_ms.is_none())
    }

    /// Returns the time from which this setting cancels the deadlines of earlier ones. A TTL change
    /// inherits the time of the changes that it replaced. A change that was written without a
    /// timeline cancels all earlier settings, as in Kvasir 0.7.
    pub fn since(&self, timeline: &Timeline) -> WriteTime {
        let since_ms = timeline.ttls.get(&self.rank.dot).and_then(|ttl| ttl.since_ms);
        since_ms.or(self.is_change.then_some(0)).map_or_else(|| timeline.time(self.rank), WriteTime)
    }
}

/// A deadline that has passed and was not cancelled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiryEvent<'a> {
    pub at_ms: u64,
    /// Ranks the expiry among settings. It does not tell which writes came after the deadline.
    timestamp: Timestamp,
    /// The dot of the TTL setting, or `None` if a write has replaced the setting.
    dot: Option<Dot>,
    details: Option<&'a TtlDetails>,
}

impl ExpiryEvent<'_> {
    fn seen_count(&self, actor: Actor) -> u64 {
        self.details.and_then(|ttl| ttl.seen.get(&actor)).copied().unwrap_or(0)
    }
}

/// The expiries of a record up to some time.
#[derive(Debug, Clone)]
pub(crate) struct Expiries<'a> {
    timeline: &'a Timeline,
    past: SmallVec<ExpiryEvent<'a>, 2>,
    newest: Option<TtlSetting>,
    is_newest_past: bool,
}

impl<'a> Expiries<'a> {
    pub fn new(mut settings: TtlSettings, timeline: &'a Timeline, now_ms: u64) -> Self {
        settings.sort_unstable_by_key(|setting| std::cmp::Reverse(setting.rank));
        let newest = settings.first().copied();
        let is_newest_past = newest.and_then(|ttl| ttl.deadline_ms).is_some_and(|at| at <= now_ms);
        let (mut past, mut changed) = (SmallVec::new(), None::<WriteTime>);
        let mut replaced = timeline.last_expiry;
        for setting in &settings {
            let TtlSetting { rank: Rank { timestamp, dot }, deadline_ms, .. } = *setting;
            let in_force_until = changed.unwrap_or(WriteTime(now_ms));
            if let Some(at_ms) = deadline_ms.filter(|at| !in_force_until.is_before(*at)) {
                let details = timeline.ttls.get(&dot);
                past.push(ExpiryEvent { at_ms, timestamp, dot: Some(dot), details });
            }
            let since = setting.since(timeline);
            changed = Some(changed.map_or(since, |later| later.min(since)));
            // Removing a key's last element leaves a tombstone that reuses the newest timestamp
            // that it read. On a tie, that tombstone is therefore the later write.
            let is_emptied = !setting.is_change && since > WriteTime(timestamp.millis());
            let is_later = |earlier| timestamp > earlier || timestamp == earlier && is_emptied;
            replaced.take_if(|expiry| is_later(expiry.timestamp) && since.is_before(expiry.at_ms));
        }
        if let Some(PastExpiry { timestamp, at_ms }) = replaced {
            past.push(ExpiryEvent { at_ms, timestamp, dot: None, details: None });
        }
        Self { timeline, past, newest, is_newest_past }
    }

    /// Returns the newest setting, unless its deadline has passed.
    pub fn current(&self) -> Option<TtlSetting> {
        self.newest.filter(|_| !self.is_newest_past)
    }

    pub fn newest_past(&self) -> Option<TtlSetting> {
        self.newest.filter(|_| self.is_newest_past)
    }

    pub fn last(&self) -> Option<&ExpiryEvent<'a>> {
        self.past.iter().max_by_key(|expiry| (expiry.at_ms, expiry.timestamp))
    }

    /// Returns the last deadline, with a timestamp that replaces all earlier expiries in a merge.
    pub fn to_past_expiry(&self) -> Option<PastExpiry> {
        let timestamp = self.past.iter().map(|expiry| expiry.timestamp).max()?;
        Some(PastExpiry { at_ms: self.last()?.at_ms, timestamp })
    }

    /// Whether a setting was made after all expiries, and so belongs to the key's current contents.
    pub fn precede(&self, setting: &TtlSetting) -> bool {
        if crate::planted::is_planted(crate::planted::Bug::RankAsTime) {
            return Some(setting.rank.timestamp) > self.last().map(|expiry| expiry.timestamp);
        }
        !self.removes_until(setting.since(self.timeline))
    }

    /// Whether the record holds a setting whose deadline has passed. The next write replaces it.
    pub fn has_expired_setting(&self) -> bool {
        self.past.iter().any(|expiry| expiry.dot.is_some())
    }

    /// Whether both remove the same elements, and the same increments of lanes with equal times.
    pub fn has_same_past(&self, other: &Expiries<'_>) -> bool {
        let events = self.past.iter().map(|expiry| (expiry.at_ms, expiry.details));
        events.eq(other.past.iter().map(|expiry| (expiry.at_ms, expiry.details)))
            && self.is_newest_past == other.is_newest_past
            && self.timeline.atomic_from_ms == other.timeline.atomic_from_ms
    }

    /// Whether all entries written up to `time` are removed.
    pub fn removes_until(&self, time: WriteTime) -> bool {
        self.past.iter().any(|expiry| time.is_before(expiry.at_ms))
    }

    /// Whether a setting is removed, along with its value if it has one. A setting that ranks above
    /// an expired one stays: it was made after the deadline, or it would have cancelled the expiry.
    pub fn removes_setting(&self, rank: Rank) -> bool {
        let mut expired = self
            .past
            .iter()
            .filter_map(|expiry| Some(Rank { timestamp: expiry.timestamp, dot: expiry.dot? }));
        expired.any(|expired| rank <= expired)
    }

    pub fn removes_element(&self, rank: Rank) -> bool {
        let (time, dot) = (self.timeline.time(rank), rank.dot);
        let removes = |expiry: &ExpiryEvent<'_>| {
            time.is_before(expiry.at_ms) || dot.count <= expiry.seen_count(dot.actor)
        };
        self.past.iter().any(removes)
    }

    /// Whether a string that kept its key's TTL is removed. If the expired TTL change has no
    /// timeline, the string always is, since its timestamp may have been assigned just after the
    /// deadline.
    pub fn removes_keep_ttl(&self, rank: Rank) -> bool {
        let is_untimed = self.newest_past().is_some_and(|ttl| ttl.is_untimed_change(self.timeline));
        is_untimed || self.removes_setting(rank) || self.removes_element(rank)
    }

    /// Returns the count up to which a lane's increments are removed. Increments whose time is not
    /// in the timeline expire with the newest setting, as in Kvasir 0.7.
    pub fn removed_count(&self, lane: Actor) -> u64 {
        if self.past.is_empty() {
            return 0;
        }
        let times = self.timeline.lane(lane);
        let are_all_removed = match times.written_ms {
            0 => self.is_newest_past,
            written_ms => self.removes_until(WriteTime(written_ms)),
        };
        let seen = self.past.iter().map(|expiry| expiry.seen_count(lane));
        if are_all_removed { u64::MAX } else { seen.fold(times.expired_count, u64::max) }
    }

    pub fn removes(&self, dot: Dot, sibling: &Sibling) -> bool {
        match sibling.payload {
            _ if self.past.is_empty() => false,
            Payload::Field { .. } | Payload::Member(_) | Payload::Scored { .. } => {
                self.removes_element(sibling.rank(dot))
            }
            // This tombstone must keep hiding older strings until the key expires again.
            Payload::KeepTtlTombstone if !self.has_expired_setting() => false,
            Payload::KeepTtl(_)
            | Payload::KeepTtlTombstone
            | Payload::List { keeps_ttl: true, .. } => self.removes_keep_ttl(sibling.rank(dot)),
            Payload::Value { .. } | Payload::Tombstone | Payload::Ttl | Payload::List { .. } => {
                self.removes_setting(sibling.rank(dot))
            }
        }
    }
}
