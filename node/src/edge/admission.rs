//! Admission control for client requests, shared by all protocols.
//!
//! A worker that is lagging or has too much in flight rejects requests. It checks before reading
//! the body, and again when processing starts.

use std::rc::Rc;

use crate::backpressure::{Full, Permit, Pressure, Share, Work};
use crate::coordinator::batch::AT_ONCE;

/// What a request for one key, or a page of a list, weighs.
pub const ONE: Share = Share { count: 1, bytes: 0 };
/// What a batch weighs: as many as it works on at once.
pub const BATCH: Share = Share { count: AT_ONCE, bytes: 0 };

/// What so many keys weigh that came in one piece.
pub fn several(keys: usize) -> Share {
    Share { count: keys.min(AT_ONCE), bytes: 0 }
}

/// The gate of one worker.
#[derive(Clone)]
pub struct Gate {
    pressure: Rc<Pressure>,
    /// Bytes of answers that clients may leave unread.
    unread_max: u64,
}

/// A request was turned away before anything was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", match .full {
    Full::Count => "too many requests are in flight",
    Full::Bytes => "the memory limit for responses that clients have not read is reached",
    Full::Behind => "requests are arriving faster than the node can process them",
})]
pub struct TurnedAway {
    full: Full,
    /// When to come back, in milliseconds.
    pub pause_ms: u64,
}

impl Gate {
    /// The gate of a worker with this pressure.
    pub fn new(pressure: Rc<Pressure>, unread_max: u64) -> Self {
        Self { pressure, unread_max }
    }

    /// What the worker has in work.
    pub fn pressure(&self) -> &Rc<Pressure> {
        &self.pressure
    }

    fn told(&self, full: Full) -> TurnedAway {
        TurnedAway { full, pause_ms: self.pressure.pause_ms() }
    }

    /// Refuses early what would not be taken on.
    ///
    /// # Errors
    /// [`TurnedAway`].
    pub fn judge(&self, weight: Share) -> Result<(), TurnedAway> {
        self.pressure.judge(Work::Client, weight).map_err(|full| self.told(full))
    }

    /// Takes a request on until the permit is dropped.
    ///
    /// # Errors
    /// [`TurnedAway`].
    pub fn enter(&self, weight: Share) -> Result<Permit, TurnedAway> {
        self.pressure.enter(Work::Client, weight).map_err(|full| self.told(full))
    }

    /// Whether [`Self::may_tell`] would agree; nothing is counted as refused.
    pub fn has_room_to_tell(&self) -> bool {
        self.pressure.unread_bytes() < self.unread_max
    }

    /// Whether unread answers take less than half of their memory.
    pub fn is_half_empty(&self) -> bool {
        self.pressure.unread_bytes() < self.unread_max / 2
    }

    /// Bytes of answers that clients may leave unread.
    pub fn unread_max(&self) -> u64 {
        self.unread_max
    }

    /// Refuses what would be answered at length while clients leave too much unread. Writes go on.
    ///
    /// # Errors
    /// [`TurnedAway`].
    pub fn may_tell(&self) -> Result<(), TurnedAway> {
        self.pressure.has_room_for_answers(self.unread_max).map_err(|full| self.told(full))
    }
}
