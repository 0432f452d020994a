//! Resolves a record of a `redis` bucket to its type, value and TTL at a given time.
//!
//! 1. **TTL.** The latest write by (timestamp, dot) that sets or clears the TTL is in force.
//!    Entries that an expiry has removed do not count (`super::expiry`).
//! 2. **Type.** The latest entry decides: a string, a list, a field or a member. Without entries,
//!    increments make a string, a hash or a sorted set, in this order of precedence.
//! 3. **Value.** A string or field is its latest text plus its increments. Increments of a
//!    non-numeric text are ignored. A score is likewise the latest one plus its increments.
//!
//! A key thus has one type, the same on every node. Entries of another type are hidden until the
//! next write removes them.

use super::expiry::{Expiries, TtlSetting, TtlSettings};

pub use crate::version::RedisType;
use crate::version::counter::{IncrementRun, Target};
use crate::version::dot::Dot;
use crate::version::rank::{Rank, WriteTime};
use crate::version::set::SiblingSet;
use crate::version::sibling::{Payload, Sibling};

impl RedisType {
    /// Whether the key's contents are one entry, which each write replaces.
    pub(super) fn is_single_value(self) -> bool {
        matches!(self, Self::String | Self::List)
    }
}

impl Payload {
    fn kind(&self) -> Option<RedisType> {
        match self {
            Self::Value { .. } | Self::KeepTtl(_) => Some(RedisType::String),
            Self::Field { .. } => Some(RedisType::Hash),
            Self::Member(_) => Some(RedisType::Set),
            Self::Scored { .. } => Some(RedisType::SortedSet),
            Self::List { .. } => Some(RedisType::List),
            Self::Tombstone | Self::KeepTtlTombstone | Self::Ttl => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct ResolvedKey<'a> {
    /// The key's type, or `None` if the key does not exist.
    pub kind: Option<RedisType>,
    /// The newest string entry, if the key is a list, or a string that has one.
    pub text: Option<(Dot, &'a Sibling)>,
    pub expires_ms: Option<u64>,
    pub expiries: Expiries<'a>,
}

impl SiblingSet {
    pub(crate) fn expiries(&self, now_ms: u64) -> Expiries<'_> {
        let mut settings = TtlSettings::new();
        self.siblings()
            .unnamed()
            .filter_map(TtlSetting::from_sibling)
            .for_each(|setting| settings.push(setting));
        Expiries::new(settings, self.timeline(), now_ms)
    }

    /// Returns the highest rank among the fields and members that have not expired.
    fn newest_element(&self, expiries: &Expiries<'_>) -> Option<Rank> {
        let newest = self.siblings().summary().newest_named?;
        if !expiries.removes_element(newest) {
            return Some(newest);
        }
        let may_survive =
            |rank: Rank| !expiries.removes_until(self.timeline().latest_time(rank.timestamp));
        let recent =
            self.siblings().search(|summary| summary.newest_named.is_some_and(may_survive));
        let ranks = recent.map(|(dot, sibling)| sibling.rank(*dot));
        ranks.filter(|rank| !expiries.removes_element(*rank)).max()
    }

    pub fn kind(&self, now_ms: u64) -> Option<RedisType> {
        self.resolve(now_ms).kind.map(|kind| self.versioned_kind().unwrap_or(kind))
    }

    pub fn expires_ms(&self, now_ms: u64) -> Option<u64> {
        self.resolve(now_ms).expires_ms
    }

    fn has_surviving_run(&self, target: Target, expiries: &Expiries<'_>) -> bool {
        let survives = |run: IncrementRun<'_>| run.last > expiries.removed_count(run.first.actor);
        if expiries.newest_past().is_none() {
            return self.increments().runs_with_target(target).any(survives);
        }
        // Usually all have expired, and the times of the lanes show that without a pass.
        let recent =
            self.timeline().lanes.search(|last| !expiries.removes_until(WriteTime(last.0)));
        let mut runs = recent.flat_map(|(lane, _)| self.increments().runs_on(*lane));
        runs.any(|run| run.counter.target() == target && survives(run))
    }

    /// Resolves the key at `now_ms` (Unix milliseconds).
    pub(super) fn resolve(&self, now_ms: u64) -> ResolvedKey<'_> {
        let expiries = self.expiries(now_ms);
        let texts = self.siblings().unnamed().filter(|(_, one)| one.payload.is_string_entry());
        let text = texts.map(|(dot, text)| (text.rank(*dot), text)).max_by_key(|(rank, _)| *rank);
        let element =
            self.newest_element(&expiries).map(|rank| (rank, &self.siblings()[&rank.dot]));
        let text =
            text.filter(|(rank, text)| text.has_value() && !expiries.removes(rank.dot, text));
        let newest = text.into_iter().chain(element).max_by_key(|(rank, _)| *rank);
        let kind = match newest {
            Some((.., sibling)) => sibling.payload.kind(),
            None => {
                let is_present = |target: &Target| self.has_surviving_run(*target, &expiries);
                [Target::Key, Target::Field, Target::Score]
                    .into_iter()
                    .find(is_present)
                    .map(RedisType::from)
            }
        };
        ResolvedKey {
            kind,
            text: text
                .filter(|_| kind.is_some_and(RedisType::is_single_value))
                .map(|(rank, sibling)| (rank.dot, sibling)),
            expires_ms: kind.and(expiries.current()).and_then(|ttl| ttl.deadline_ms),
            expiries,
        }
    }
}

/// The type of a key that has only such increments.
impl From<Target> for RedisType {
    fn from(target: Target) -> Self {
        match target {
            Target::Key => Self::String,
            Target::Field => Self::Hash,
            Target::Score => Self::SortedSet,
        }
    }
}

impl ResolvedKey<'_> {
    /// Whether an entry is hidden because it has expired or has another type.
    pub fn is_hidden(&self, dot: Dot, sibling: &Sibling) -> bool {
        sibling.payload.kind().is_some_and(|kind| self.kind != Some(kind))
            || self.expiries.removes(dot, sibling)
    }

    /// Returns the unexpired suffix of a range of increments, or `None` if none is visible.
    pub fn visible_run<'r>(&self, run: IncrementRun<'r>) -> Option<IncrementRun<'r>> {
        let removed = self.expiries.removed_count(run.first.actor);
        let first = run.first.max(run.first.actor.dot(removed.checked_add(1)?));
        (self.kind == Some(run.counter.target().into()) && first.count <= run.last)
            .then_some(IncrementRun { first, ..run })
    }
}
