//! Actors and dots: the name of every write.
//!
//! A dot must never be given out twice, or a merge would take one write for another and drop an
//! acknowledged value. Nothing on a volume can promise that, because volumes are restored from old
//! copies. So an actor is one *start* of a node: 64 random bits drawn at that start, and a serial
//! that rises in memory. Under one key an actor counts 1, 2, 3. Who may count on which actor is
//! decided in [`super::mint`].
//!
//! An actor counts on several lanes, each 1, 2, 3 and so on. Lane 0 is for all writes but increments; each counter has a
//! lane of its own, so that its dots stay one run ([`super::counter`]). A lane is a part of the serial: whatever keeps
//! rows of actors keeps those of lanes too.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Who mints dots under a key: one start of a node, and one of its serials.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// 64 random bits drawn when the node started.
    pub tag: u64,
    /// Position among the serials of that start, from 0. Each is taken for one key only. 64 bits,
    /// because every key without a record takes a new one.
    pub serial: u64,
}

/// One write: the `count`-th that `actor` minted under a key. Counts start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// Who minted it.
    pub actor: Actor,
    /// 1 for the actor's first write under the key, then 2, 3, ...
    pub count: u64,
}

/// Bits of a serial below its lane: enough for 80 years at 100,000 new keys a second.
const LANE_SHIFT: u32 = 48;

impl Actor {
    /// This actor on lane 0.
    #[must_use]
    pub const fn base(self) -> Self {
        self.on_lane(0)
    }

    /// The lane that it counts on.
    pub const fn lane(self) -> u16 {
        (self.serial >> LANE_SHIFT) as u16
    }

    /// This actor on another lane.
    #[must_use]
    pub const fn on_lane(self, lane: u16) -> Self {
        let own = self.serial & ((1 << LANE_SHIFT) - 1);
        Self { tag: self.tag, serial: own | (lane as u64) << LANE_SHIFT }
    }

    /// The actor of atomic writes that rank directly after those of this one: nothing else has the next tag.
    pub(crate) const fn successor(self, serial: u64) -> Self {
        Self { tag: self.tag.wrapping_add(1), serial }
    }

    /// Whether this is such an actor of `other`.
    pub(super) const fn succeeds(self, other: Self) -> bool {
        self.tag == other.tag.wrapping_add(1) && self.is_atomic()
    }

    /// Whether its serial is one for atomic writes.
    pub(super) const fn is_atomic(self) -> bool {
        self.serial >> (LANE_SHIFT - 1) == 1
    }

    /// A serial for atomic writes, made of random bits. No node counts that far.
    pub(crate) const fn atomic_serial(random: u64) -> u64 {
        random >> (u64::BITS - LANE_SHIFT) | 1 << (LANE_SHIFT - 1)
    }

    /// The dot of this actor's `count`-th write.
    pub const fn dot(self, count: u64) -> Dot {
        Dot { actor: self, count }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}", self.tag, self.serial)
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// `tag.serial:count`, the tag as 16 hexadecimal digits.
impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.actor, self.count)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
