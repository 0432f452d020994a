//! A client's write, and the record that it makes of the stored one.

use bytes::Bytes;
use kvasir_core::limits::{SIBLINGS_REFUSE, VALUE_HARD_MAX_BYTES};
use kvasir_core::version::{
    Context, Counter, Dot, Leaf, Life, Minter, Omitted, Payload, Record, Sibling, SiblingSet,
    Stamp, Timing,
};

use super::error::LocalError;
use crate::peer::frame::BODY_MAX_BYTES;
use crate::planted::{Bug, Planted};

/// Up to which size writes may grow the set of one key.
#[derive(Debug, Clone, Copy)]
pub struct SetLimit {
    siblings: usize,
    /// Of all values.
    bytes: usize,
}

impl SetLimit {
    /// Leaves room for merges, so that a set always travels whole.
    pub(super) const CLIENT: Self = Self { siblings: SIBLINGS_REFUSE, bytes: VALUE_HARD_MAX_BYTES };
    /// Whatever merges have made and a backup could read, which is what fits into a frame.
    pub(super) const RESTORE: Self = Self { siblings: usize::MAX, bytes: BODY_MAX_BYTES };
}

/// What a client wants written, before it has a dot.
#[derive(Debug, Clone)]
pub struct Order {
    /// What the client has seen.
    pub context: Context,
    /// What is written.
    pub writes: Writes,
    /// Where the last write wins: a stamp above which it must stand. Then it also supersedes all that this
    /// node holds, seen by the client or not. None elsewhere, and where a write takes the place of exactly what was read.
    pub over: Option<Stamp>,
    /// Of the bucket, from before anything was read for this write.
    pub incarnation: u64,
    /// Whether it may start a timeline in its key. One that exists is always continued.
    pub timed: bool,
}

/// What a write leaves.
#[derive(Debug, Clone)]
pub enum Writes {
    /// A value or a tombstone, and how long it lives, if not for ever.
    One(Payload, Option<Life>),
    /// What commands on the key left.
    Change {
        leaves: Vec<Leaf>,
        /// How many increments of each counter.
        counts: Vec<(Counter, u64)>,
        /// The highest stamp that was read: the write comes after it.
        above: Stamp,
        timing: Timing,
    },
}

impl Writes {
    fn payloads(&self) -> impl Iterator<Item = &Payload> {
        let (one, leaves) = match self {
            Self::One(payload, _) => (Some(payload), &[][..]),
            Self::Change { leaves, .. } => (None, &leaves[..]),
        };
        one.into_iter().chain(leaves.iter().map(|leaf| &leaf.payload))
    }

    /// Bytes of its values.
    pub fn bytes(&self) -> usize {
        self.payloads().filter_map(Payload::value).map(Bytes::len).sum()
    }

    /// Whether it stores anything new, and does not only take away.
    pub fn adds(&self) -> bool {
        let counts = matches!(self, Self::Change { counts, .. } if !counts.is_empty());
        counts || self.payloads().any(|payload| payload.value().is_some())
    }

    /// The same in the place of a set that was read at `now_ms`.
    #[must_use]
    pub fn over(self, read: &SiblingSet, now_ms: u64) -> Self {
        let (leaves, counts) = match self {
            Self::One(payload, life) => {
                let ends_ms = life.map(|life| life.end_ms(Stamp::from_millis(now_ms)));
                (vec![Leaf { payload, ends_ms, stamp: None }], Vec::new())
            }
            Self::Change { leaves, counts, .. } => (leaves, counts),
        };
        let above = read.top().map_or(Stamp::default(), |(_, newest)| newest.stamp);
        Self::Change { leaves, counts, above, timing: Timing::of(read, now_ms) }
    }
}

/// A write that has its dot.
#[derive(Debug, Clone)]
pub struct Minted {
    /// The name of the write.
    pub dot: Dot,
    /// The siblings of the same value that it took the place of unseen.
    pub equals: Vec<Dot>,
    /// What travels to the other owners.
    pub delta: SiblingSet,
    /// The local record with the write in it, as it is stored.
    pub record: Bytes,
}

/// As much of the stored record as a change with this context needs. One from before the incarnation counts as absent.
pub(super) fn excerpt<'a>(
    old: Option<&'a [u8]>,
    touched: &Context,
    incarnation: u64,
) -> Result<(Record, Omitted<'a>), LocalError> {
    let stored = old.map(|old| Record::excerpt(old, touched)).transpose()?;
    let absent =
        || (Record::merged(SiblingSet::new().in_incarnation(incarnation)), Omitted::default());
    Ok(stored.filter(|(record, _)| record.set.incarnation() >= incarnation).unwrap_or_else(absent))
}

pub(super) fn mint_into(
    old: Option<&[u8]>,
    minter: &Minter,
    (Order { mut context, writes, over, incarnation, timed }, own): (Order, Stamp),
    limit: SetLimit,
    planted: Planted,
) -> Result<Minted, LocalError> {
    let (record, omitted) = excerpt(old, &context, incarnation)?;
    if record.set.incarnation() > incarnation {
        return Err(LocalError::Cleared { epoch: record.set.incarnation() });
    }
    let (mut stamp, mut timing) = (own, Timing::default());
    let timed = timed || !record.set.timeline().is_empty();
    if let Some(floor) = over {
        if record.set.has_parts() {
            return Err(LocalError::HoldsParts);
        }
        stamp = record.set.stamp_over(stamp.max(floor.next()));
        context.join(record.set.context());
        if timed {
            timing = Timing::of(&record.set, own.millis());
        }
    }
    let before = Size::of(&record.set);
    let minted = match writes {
        Writes::One(payload, life) => {
            let expires_ms = life.map(|life| life.end_ms(own));
            minter.mint(Some(record), &context, Sibling { stamp, payload, expires_ms })?
        }
        Writes::Change { leaves, counts, above, timing: read } => {
            timing = if over.is_some() { timing } else { read };
            stamp = stamp.max(above.max(timing.floor()).next());
            let siblings = leaves.into_iter().map(|leaf| leaf.sibling(stamp));
            minter.mint_exactly(Some(record), (&context, &[]), siblings, &counts)?
        }
    };
    let timed = timed && !planted.is(Bug::NoTimeline);
    let minted = if timed { minted.timed(timing, stamp) } else { minted };
    before.may_become(Size::of(&minted.record.set), limit)?;
    let kvasir_core::version::Minted { dot, record, mut delta, equals } = minted;
    let record = Bytes::from(record.encode_with(&omitted));
    // A replica that misses this write frees the value when its old TTL is over (`kvasir_core::version::freeing`).
    if over.is_none() && delta.sets_ttl() && !planted.is(Bug::TtlAlone) {
        delta = Record::decode_shared(&record)?.set;
    }
    Ok(Minted { dot, equals, delta, record })
}

/// What limits a set that clients write to. Expired values and tombstones count: they stay until somebody covers them.
#[derive(Clone, Copy)]
pub struct Size {
    /// Of the key as a whole. Parts of a hash or a set are bounded by their bytes.
    siblings: usize,
    /// Of all values.
    bytes: usize,
}

impl Size {
    pub fn of(set: &SiblingSet) -> Self {
        let bytes = |sibling: &Sibling| sibling.payload.value().map_or(0, Bytes::len);
        let siblings = set.siblings().values().filter(|sibling| !sibling.is_part()).count();
        Self { siblings, bytes: set.siblings().values().map(bytes).sum() }
    }

    /// A write that resolves siblings is always taken, even from above the limit.
    ///
    /// # Errors
    /// [`LocalError::TooManySiblings`].
    pub fn may_become(self, after: Self, limit: SetLimit) -> Result<(), LocalError> {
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
