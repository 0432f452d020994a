//! A client's write, and how it changes the stored record.

use kvasir_core::limits::{SIBLINGS_MAX, VALUE_HARD_MAX_BYTES};
use kvasir_core::redis::{PendingEntry, WriteTiming};
use kvasir_core::version::{
    Context, Counter, Dot, DotAllocator, Payload, Record, Sibling, SiblingSet, Timestamp, Ttl,
};

use super::cached::OldRecord;
use super::error::LocalError;
use crate::peer::frame::BODY_MAX_BYTES;
use crate::planted::{Bug, is_planted};

/// The size up to which writes may grow a key's sibling set.
#[derive(Debug, Clone, Copy)]
pub struct SetLimit {
    siblings: usize,
    /// Total size of all values.
    bytes: usize,
}

impl SetLimit {
    /// Leaves headroom for merges, so that a sibling set always fits in one peer frame.
    pub(super) const CLIENT: Self = Self { siblings: SIBLINGS_MAX, bytes: VALUE_HARD_MAX_BYTES };
    /// Allows anything that fits in a peer frame, since merges can grow a key beyond
    /// [`Self::CLIENT`] and a backup may contain such a key.
    pub(super) const RESTORE: Self = Self { siblings: usize::MAX, bytes: BODY_MAX_BYTES };
}

/// A client's write before it is assigned a dot.
#[derive(Debug, Clone)]
pub struct WriteIntent {
    /// The client's causal context.
    pub context: Context,
    pub writes: WriteContent,
    /// For last-write-wins: a timestamp that the write must exceed. The write then also supersedes
    /// everything this node stores, whether or not the client has seen it. `None` in other buckets,
    /// and if the write replaces exactly the siblings that were read.
    pub overwrite_above: Option<Timestamp>,
    /// The bucket's incarnation from before anything was read for this write.
    pub incarnation: u64,
    /// Whether the write may start a timeline (the key's history of TTL changes, used for expiry).
    /// An existing timeline is always continued.
    pub timed: bool,
    /// Whether to return the whole record. It can be far larger than the write, and stays in
    /// memory until the replicas respond.
    pub returns_record: bool,
}

#[derive(Debug, Clone)]
pub enum WriteContent {
    /// A value or a tombstone, with an optional TTL.
    Single(Payload, Option<Ttl>),
    /// The result of running commands on the key's current value.
    Change {
        entries: Vec<PendingEntry>,
        /// The number of increments per counter.
        counts: Vec<(Counter, u64)>,
        /// The highest timestamp that was read. The write is ordered after it.
        above: Timestamp,
        timing: WriteTiming,
    },
}

impl WriteIntent {
    /// Whether the write has so many entries that it should run on a reader thread.
    pub(super) fn is_costly(&self) -> bool {
        matches!(&self.writes, WriteContent::Change { entries, counts, .. } if entries.len() + counts.len() > 2_048)
    }
}

impl WriteContent {
    fn payloads(&self) -> impl Iterator<Item = &Payload> {
        let (single, entries) = match self {
            Self::Single(payload, _) => (Some(payload), &[][..]),
            Self::Change { entries, .. } => (None, &entries[..]),
        };
        single.into_iter().chain(entries.iter().map(|entry| &entry.payload))
    }

    /// Whether the write stores new data, as opposed to only removing data.
    pub fn adds_data(&self) -> bool {
        let has_counts =
            matches!(self, Self::Change { counts: has_counts, .. } if !has_counts.is_empty());
        has_counts || self.payloads().any(Payload::has_value)
    }

    /// Converts the write into one that replaces the siblings in `read`, which were read at
    /// `now_ms`.
    #[must_use]
    pub fn replacing(self, read: &SiblingSet, now_ms: u64) -> Self {
        let (entries, counts) = match self {
            Self::Single(payload, ttl) => {
                let expires_ms = ttl.map(|ttl| ttl.expires_ms(Timestamp::from_millis(now_ms)));
                (vec![PendingEntry { payload, expires_ms, timestamp: None }], Vec::new())
            }
            Self::Change { entries, counts, .. } => (entries, counts),
        };
        let above = read.top().map_or(Timestamp::default(), |(_, newest)| newest.timestamp);
        Self::Change { entries, counts, above, timing: WriteTiming::from_read(read, now_ms) }
    }
}

/// A write that was assigned a dot and applied locally.
#[derive(Debug, Clone)]
pub struct LocalWrite {
    pub dot: Dot,
    /// Siblings with an equal value that the write replaced, although the client had not seen them.
    pub duplicates: Vec<Dot>,
    /// The delta to replicate to the other owners.
    pub delta: SiblingSet,
    /// The local record, including the write, if the intent asks for it.
    pub record: Option<Box<SiblingSet>>,
    /// If `delta` is the whole of a cached collection, the version before the write.
    pub base: Option<Box<SiblingSet>>,
}

/// Returns the write, and what `store` makes of the new record. A collection above `large_bytes` is
/// marked as large.
pub(super) fn apply_intent<T>(
    old: OldRecord<'_>,
    dots: &DotAllocator,
    (intent, local_time): (WriteIntent, Timestamp),
    (limit, large_bytes): (SetLimit, Option<usize>),
    store: impl FnOnce(&Record) -> T,
) -> Result<(T, LocalWrite), LocalError> {
    let WriteIntent { mut context, writes, overwrite_above, incarnation, timed, returns_record } =
        intent;
    let record = old.decode(incarnation)?;
    if record.set.incarnation() > incarnation {
        return Err(LocalError::Cleared { epoch: record.set.incarnation() });
    }
    let (mut timestamp, mut timing) = (local_time, WriteTiming::default());
    let timed = timed || !record.set.timeline().is_empty();
    if let Some(floor) = overwrite_above {
        if record.set.has_elements() {
            return Err(LocalError::HoldsElements);
        }
        timestamp = record.set.timestamp_above(timestamp.max(floor.next()));
        context.join(record.set.context());
        if timed {
            timing = WriteTiming::from_read(&record.set, local_time.millis());
        }
    }
    let (before, mut is_large) = (SetSize::of(&record.set), record.set.is_large());
    let written = match writes {
        WriteContent::Single(payload, ttl) => {
            let expires_ms = ttl.map(|ttl| ttl.expires_ms(local_time));
            dots.write(Some(record), &context, Sibling { timestamp, payload, expires_ms })?
        }
        WriteContent::Change { mut entries, counts, above, timing: read } => {
            is_large = record.set.becomes_large(&mut entries, large_bytes);
            timing = if overwrite_above.is_some() { timing } else { read };
            timestamp = timestamp.max(above.max(timing.floor()).next());
            let siblings = entries.into_iter().map(|entry| entry.into_sibling(timestamp));
            dots.write_exact(Some(record), (&context, &[]), siblings, &counts)?
        }
    };
    let timed = timed && !is_planted(Bug::NoTimeline);
    let written = if timed { written.with_timeline(timing, timestamp) } else { written };
    before.check_growth(SetSize::of(&written.record.set), limit)?;
    let kvasir_core::version::LocalWrite { dot, mut record, delta, duplicates } = written;
    record.set = record.set.marked_large(is_large);
    let (stored, mut delta, mut base) = (store(&record), delta.marked_large(is_large), None);
    // A TTL change is replicated with the key's values. A replica that gets it late may have freed
    // them when the old TTL expired (`kvasir_core::reclaim::freeing`).
    if overwrite_above.is_none() && delta.has_ttl_change() && !is_planted(Bug::TtlAlone) {
        (delta, base) = (record.set.clone(), old.cached.map(|old| old.set().clone().into()));
    }
    let record = returns_record.then(|| record.set.into());
    Ok((stored, LocalWrite { dot, duplicates, delta, record, base }))
}

/// The size of a sibling set, as limited by [`SetLimit`]. Expired values and tombstones count,
/// because they stay until a write covers them.
#[derive(Clone, Copy)]
pub struct SetSize {
    /// Excludes the elements of a Redis collection, which are limited only by their size.
    siblings: usize,
    bytes: usize,
}

impl SetSize {
    pub fn of(set: &SiblingSet) -> Self {
        let summary = set.siblings().summary();
        Self { siblings: set.siblings().len() - summary.elements, bytes: summary.value_bytes }
    }

    /// Checks that growing to `after` stays within `limit`. A key above the limit may still be
    /// written if it does not grow, so that its siblings can be resolved.
    pub fn check_growth(self, after: Self, limit: SetLimit) -> Result<(), LocalError> {
        let Self { siblings, bytes } = self;
        if after.siblings > limit.siblings.max(siblings) {
            return Err(LocalError::TooManySiblings { siblings, limit: limit.siblings });
        }
        if after.bytes > limit.bytes.max(bytes) {
            return Err(LocalError::TooManySiblings { siblings, limit: siblings });
        }
        Ok(())
    }
}
