//! What the links of a pool share: their bounds, and why a call has no reply.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::handshake::{Goodbye, Me};
use super::message::Refusal;
use super::stats::PeerStats;
use crate::world::Net;

/// Bounds and times of a pool.
#[derive(Debug, Clone)]
pub struct PoolLimits {
    /// Time to connect, and again to exchange hellos.
    pub connect: Duration,
    /// A connection without any traffic for this long is closed.
    pub idle: Duration,
    /// A write, or a frame that began to arrive, must make progress within this time.
    pub stall: Duration,
    /// A connection on which a call ran out of time is closed when nothing was heard on it for
    /// this long: a path that swallows bytes is opened anew.
    pub silence: Duration,
    /// First rest after a failure; doubled with each further one.
    pub backoff_first: Duration,
    /// Longest rest.
    pub backoff_max: Duration,
    /// Requests and notices that may wait for one connection, and requests that may wait for their answers
    /// on it, whether written or not.
    pub queue_count: usize,
    /// Bytes of each.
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

/// Why a call has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the request left: nothing was applied. Another node, or a later retry, may help.
    #[error("not sent: {0}")]
    NotSent(String),
    /// One of the two nodes will not talk to the other. Nothing was applied; a retry does not help
    /// until somebody acted, except after [`Goodbye::Busy`] and [`Goodbye::Draining`].
    #[error("connection refused: {0}")]
    Refused(Goodbye),
    /// Bytes of the request may have left and no answer came: it may be applied or not.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The deadline passed. Applied or not where `sent`; not applied otherwise.
    #[error("the deadline passed ({})", if *.sent { "sent, outcome unknown" } else { "not sent" })]
    Deadline {
        /// Whether bytes of the request may have left.
        sent: bool,
    },
}

impl CallError {
    /// Whether nothing was applied for sure.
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

/// What every link of a pool shares.
pub(super) struct Shared {
    pub net: Rc<dyn Net>,
    pub me: Me,
    pub limits: PoolLimits,
    pub stats: Arc<PeerStats>,
    random: RefCell<SmallRng>,
}

impl Shared {
    pub fn new(
        net: Rc<dyn Net>,
        me: Me,
        limits: PoolLimits,
        stats: Arc<PeerStats>,
        seed: u64,
    ) -> Self {
        Self { net, me, limits, stats, random: RefCell::new(SmallRng::seed_from_u64(seed)) }
    }

    /// The rest after this many failures in a row (at least 1), with up to a quarter of jitter.
    pub fn backoff(&self, failures: u32) -> Duration {
        let doubled =
            self.limits.backoff_first.saturating_mul(1 << failures.min(16).saturating_sub(1));
        let jitter = self.random.borrow_mut().random_range(0.75..=1.0);
        doubled.min(self.limits.backoff_max).mul_f64(jitter)
    }
}
