//! Statistics and rate limits of incoming and outgoing partition moves.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvasir_core::hinted_handoff::AdaptiveThrottle;
use kvasir_core::id::NodeId;
use kvasir_core::ring::moves::Resize;
use kvasir_core::ring::{Document, Handovers};
use tokio::time::Instant;

/// Totals for one direction since startup.
#[derive(Debug, Default)]
pub struct TransferCounters {
    /// Bytes of keys and sibling sets.
    pub bytes: AtomicU64,
    pub chunks: AtomicU64,
}

impl TransferCounters {
    pub fn record_chunk(&self, bytes: u64) {
        self.chunks.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }
}

#[derive(Debug)]
pub struct TransferDirection {
    throttle: Mutex<AdaptiveThrottle>,
    pub traffic: TransferCounters,
}

impl TransferDirection {
    fn new(bytes_per_s: u64) -> Self {
        Self {
            throttle: Mutex::new(AdaptiveThrottle::new(bytes_per_s)),
            traffic: TransferCounters::default(),
        }
    }

    /// Returns the current rate limit in bytes per second.
    pub fn rate(&self) -> u64 {
        self.throttle().rate()
    }

    fn throttle(&self) -> MutexGuard<'_, AdaptiveThrottle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Move statistics since startup, shared by all threads of a node.
#[derive(Debug)]
pub struct MoveStats {
    started: Instant,
    pub incoming: TransferDirection,
    pub outgoing: TransferDirection,
    /// Chunks that were corrupted in transit.
    pub bad_chunks: AtomicU64,
    /// Completed incoming transfers.
    pub copied: AtomicU64,
    /// Interruptions of incoming transfers, which later resume at their cursor.
    pub interrupted: AtomicU64,
    /// Total duration of transfers, including interrupted ones.
    pub copying_ms: AtomicU64,
    /// Replicas that were handed over and removed.
    pub removed: AtomicU64,
    /// Replicas that are moving to other nodes, or were handed over but not yet removed.
    leaving: AtomicU64,
}

/// A snapshot of [`MoveStats`], which documents the counters of the same names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveMetrics {
    /// Bytes and chunks received.
    pub received: (u64, u64),
    /// Bytes and chunks sent.
    pub sent: (u64, u64),
    /// Current incoming and outgoing rate limits, in bytes per second.
    pub rates: (u64, u64),
    pub bad_chunks: u64,
    pub copied: u64,
    pub interrupted: u64,
    pub copying_ms: u64,
    pub removed: u64,
    pub leaving: u64,
    /// Numbers of replica slots moving to and from this node in the newest cluster document.
    pub slots: (u64, u64),
}

impl MoveStats {
    pub fn new(bytes_per_s: u64) -> Self {
        Self {
            started: Instant::now(),
            incoming: TransferDirection::new(bytes_per_s),
            outgoing: TransferDirection::new(bytes_per_s),
            bad_chunks: AtomicU64::new(0),
            copied: AtomicU64::new(0),
            interrupted: AtomicU64::new(0),
            copying_ms: AtomicU64::new(0),
            removed: AtomicU64::new(0),
            leaving: AtomicU64::new(0),
        }
    }

    /// Returns the pause in milliseconds after transferring `bytes`. `client_latency` is the number
    /// of client requests since startup and their total latency in microseconds.
    pub fn pause(
        &self,
        direction: &TransferDirection,
        bytes: u64,
        client_latency: (u64, u64),
    ) -> u64 {
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut throttle = direction.throttle();
        throttle.record_latency(now_ms, client_latency.0, client_latency.1);
        throttle.consume(now_ms, bytes)
    }

    pub fn set_leaving(&self, handovers: &Handovers) {
        self.leaving.store(handovers.len() as u64, Relaxed);
    }

    /// `document` is the newest cluster document.
    pub fn metrics(&self, document: Option<&Document>, me: NodeId) -> MoveMetrics {
        let moving = document.into_iter().flat_map(|document| &document.table);
        let count =
            |resize| moving.clone().filter(|entry| entry.resize == Some(resize)).count() as u64;
        let resizing = (count(Resize::Adding(me)), count(Resize::Removing(me)));
        let slots =
            moving.filter_map(|entry| Some(entry.moving()?.1)).fold(resizing, |sum, slot| {
                let is_incoming = slot.stage().incoming().is_some_and(|to| to.node == me);
                (
                    sum.0 + u64::from(is_incoming),
                    sum.1 + u64::from(!is_incoming && slot.owner == me),
                )
            });
        let read = |count: &AtomicU64| count.load(Relaxed);
        let traffic = |counters: &TransferCounters| (read(&counters.bytes), read(&counters.chunks));
        MoveMetrics {
            received: traffic(&self.incoming.traffic),
            sent: traffic(&self.outgoing.traffic),
            rates: (self.incoming.rate(), self.outgoing.rate()),
            bad_chunks: read(&self.bad_chunks),
            copied: read(&self.copied),
            interrupted: read(&self.interrupted),
            copying_ms: read(&self.copying_ms),
            removed: read(&self.removed),
            leaving: read(&self.leaving),
            slots,
        }
    }
}
