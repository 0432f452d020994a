//! Actors and dots, which identify every write.
//!
//! A dot must never be assigned twice, or a merge would mistake one write for another and drop an
//! acknowledged value. State on a volume cannot guarantee this, because volumes get restored from
//! old snapshots. An actor therefore belongs to one *boot* of a node: it is 64 random bits drawn at
//! boot, plus a serial that increases in memory. An actor numbers its writes to a key 1, 2, 3 and
//! so on. [`super::dot_allocator`] decides which actor a write uses.
//!
//! An actor has several lanes, each numbered independently. Lane 0 is for all writes except
//! increments. Each counter has its own lane, so that its dots form a single run
//! ([`super::counter`]). The lane is stored in the serial's top bits, so a context treats each lane
//! as a separate actor. A key with more counters than an actor has lanes uses further *banks* of
//! lanes, whose tags differ from the actor's in the top byte.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The source of dots for a key: one boot of a node, and one of that boot's serials.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// 64 random bits drawn when the node started.
    pub tag: u64,
    /// Unique within the boot, starting at 0, and used for one key only. It has 64 bits because
    /// every key without a record takes a new one.
    pub serial: u64,
}

/// The ID of a write: the `count`-th write of `actor` to a key. Counts start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    pub actor: Actor,
    pub count: u64,
}

/// Bits of a serial below the lane: enough for 80 years at 100,000 new keys a second.
const LANE_SHIFT: u32 = 48;
const BANK_SHIFT: u32 = 56;

impl Actor {
    #[must_use]
    pub const fn base(self) -> Self {
        self.on_lane(0)
    }

    pub const fn lane(self) -> u16 {
        (self.serial >> LANE_SHIFT) as u16
    }

    #[must_use]
    pub const fn on_lane(self, lane: u16) -> Self {
        let base_serial = self.serial & ((1 << LANE_SHIFT) - 1);
        Self { tag: self.tag, serial: base_serial | (lane as u64) << LANE_SHIFT }
    }

    /// Returns the actor of a further bank of lanes. Bank 0 is this actor.
    pub(super) const fn in_bank(self, bank: u8) -> Self {
        Self { tag: self.tag ^ (bank as u64) << BANK_SHIFT, ..self }
    }

    /// Whether this actor, in any bank, belongs to the boot that drew `tag`.
    pub const fn is_of_boot(self, tag: u64) -> bool {
        (self.tag ^ tag).trailing_zeros() >= BANK_SHIFT
    }

    /// Returns an actor for atomic writes. Its tag is this actor's plus one, which no other actor
    /// uses, so its dots sort directly after this actor's.
    pub(crate) const fn successor(self, serial: u64) -> Self {
        Self { tag: self.tag.wrapping_add(1), serial }
    }

    /// Whether this actor is a [`Self::successor`] of `other`.
    pub(super) const fn succeeds(self, other: Self) -> bool {
        self.tag == other.tag.wrapping_add(1) && self.is_atomic()
    }

    /// Whether the serial is in the range reserved for atomic writes.
    pub(crate) const fn is_atomic(self) -> bool {
        self.serial >> (LANE_SHIFT - 1) == 1
    }

    /// Builds a serial for atomic writes from random bits. Ordinary serials never reach this range.
    pub(crate) const fn atomic_serial(random: u64) -> u64 {
        random >> (u64::BITS - LANE_SHIFT) | 1 << (LANE_SHIFT - 1)
    }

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
