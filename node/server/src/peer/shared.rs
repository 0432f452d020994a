//! State shared by the links of a pool, their limits, and call errors.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::handshake::{CloseReason, LocalHello};
use super::message::Refusal;
use super::stats::PeerStats;
use crate::world::Net;

#[derive(Debug, Clone)]
pub struct PoolLimits {
    /// Timeout for connecting, and separately for the handshake.
    pub connect: Duration,
    /// A connection without any traffic for this long is closed.
    pub idle: Duration,
    /// A write, or a frame that began to arrive, must make progress within this time.
    pub stall: Duration,
    /// When a call times out, its connection is closed if nothing was received on it for this long.
    /// This recovers from a network path that silently drops packets.
    pub silence: Duration,
    /// Backoff after the first failure; it doubles with each further one.
    pub backoff_first: Duration,
    pub backoff_max: Duration,
    /// Per-connection limit, applied separately to queued messages and to calls awaiting a reply.
    pub queue_count: usize,
    /// Like `queue_count`, in bytes.
    pub queue_bytes: usize,
}

impl Default for PoolLimits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(1),
            idle: Duration::from_secs(60),
            stall: Duration::from_secs(10),
            silence: Duration::from_secs(3),
            backoff_first: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            queue_count: 4096,
            queue_bytes: 32 * 1024 * 1024,
        }
    }
}

/// The reason a call got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the request was sent. Another node or a later retry may succeed.
    #[error("not sent: {0}")]
    NotSent(String),
    /// One of the two nodes refused the connection, and nothing was applied. Except after
    /// [`CloseReason::Busy`] and [`CloseReason::Draining`], retrying does not help until an
    /// administrator fixes the cause.
    #[error("connection refused: {0}")]
    Refused(CloseReason),
    /// The request may have been sent and no reply arrived, so it may or may not have been applied.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The deadline passed. The request may have been applied only if `sent` is true.
    #[error("the deadline passed ({})", if *.sent { "sent, outcome unknown" } else { "not sent" })]
    Deadline { sent: bool },
}

impl CallError {
    /// Whether it is certain that nothing was applied.
    pub fn not_applied(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Refused(_) | Self::Deadline { sent: false })
    }
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Self {
        match error.not_applied() {
            true => Self::NotServing(error.to_string()),
            false => Self::Unknown(error.to_string()),
        }
    }
}

pub(super) struct PoolContext {
    pub net: Rc<dyn Net>,
    pub me: LocalHello,
    pub limits: PoolLimits,
    pub stats: Arc<PeerStats>,
    rng: RefCell<SmallRng>,
}

impl PoolContext {
    pub fn new(
        net: Rc<dyn Net>,
        me: LocalHello,
        limits: PoolLimits,
        stats: Arc<PeerStats>,
        seed: u64,
    ) -> Self {
        Self { net, me, limits, stats, rng: RefCell::new(SmallRng::seed_from_u64(seed)) }
    }

    /// Returns the backoff after `failures` (at least 1) failures in a row, less up to 25% jitter.
    pub fn backoff(&self, failures: u32) -> Duration {
        let doubled =
            self.limits.backoff_first.saturating_mul(1 << failures.min(16).saturating_sub(1));
        let jitter = self.rng.borrow_mut().random_range(0.75..=1.0);
        doubled.min(self.limits.backoff_max).mul_f64(jitter)
    }
}
