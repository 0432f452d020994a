//! The node's source of [cluster time](kvasir_core::cluster_time). The control thread sets it, and
//! every request reads it without a lock. Below feature level 10 it shows the wall clock.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use kvasir_core::cluster_time::fence_clock::FenceClock;
use kvasir_core::cluster_time::{self, ClusterTime, LEAD_MAX_MS, Reading, TOLERANCE_US};
use kvasir_core::ring::Document;
use tokio::time::Instant;

use crate::planted::{Bug, is_planted};
use crate::world::Clock;

/// The origin before the first measurement.
const UNSET: i64 = i64::MIN;

pub struct ClusterClock {
    wall: Arc<dyn Clock>,
    started: Instant,
    /// The fields of a [`ClusterTime`].
    origin: AtomicI64,
    is_agreed: AtomicBool,
    /// Whether the cluster's feature level has no cluster time.
    is_local: AtomicBool,
    /// The state of a [`FenceClock`].
    fence_clock: AtomicU64,
}

impl ClusterClock {
    pub(super) fn new(wall: Arc<dyn Clock>) -> Self {
        Self {
            wall,
            started: Instant::now(),
            origin: AtomicI64::new(UNSET),
            is_agreed: AtomicBool::new(false),
            is_local: AtomicBool::new(false),
            fence_clock: AtomicU64::new(0),
        }
    }

    pub(super) fn adopt(&self, document: &Document) {
        let is_local = !document.feature_level.has_10() || is_planted(Bug::OwnClock);
        self.is_local.store(is_local, Relaxed);
        self.raise_fences(document.fence_floor_us);
    }

    /// Whether every node goes by its own wall clock.
    pub fn is_local(&self) -> bool {
        self.is_local.load(Relaxed)
    }

    /// Whether the time is final enough to drop data by it.
    pub fn is_settled(&self) -> bool {
        self.is_agreed.load(Acquire) || self.is_local()
    }

    /// Returns the cluster time in Unix milliseconds, if clients may drop data by it.
    pub fn settled_ms(&self) -> Option<u64> {
        self.is_settled().then(|| self.now_us() / 1_000)
    }

    pub fn monotonic_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Returns the cluster time in Unix microseconds.
    pub fn now_us(&self) -> u64 {
        match self.origin.load(Relaxed) {
            UNSET => self.wall.wall_us(),
            origin => self.monotonic_us().saturating_add_signed(origin),
        }
    }

    /// Returns the origin of the wall clock.
    pub fn wall_origin(&self) -> i64 {
        // The thread may be preempted between the two clocks, which makes an attempt too early.
        let attempt = |_| cluster_time::origin(self.wall.wall_us(), self.monotonic_us());
        (0..3).map(attempt).fold(i64::MIN, i64::max)
    }

    pub fn time(&self) -> ClusterTime {
        match (self.is_agreed.load(Acquire), self.origin.load(Relaxed)) {
            (_, UNSET) => ClusterTime::start(self.wall_origin()),
            (is_agreed, origin) => ClusterTime { origin, is_agreed },
        }
    }

    pub fn set(&self, time: ClusterTime) {
        let last = self.time();
        // Other nodes may have just issued fencing numbers by the time that is given up.
        if last.is_agreed && last.origin - time.origin > TOLERANCE_US {
            self.raise_fences(self.now_us());
        }
        self.origin.store(time.origin, Relaxed);
        self.is_agreed.store(time.is_agreed, Release);
    }

    /// Returns the answer to a peer that asks for the time.
    pub fn reading(&self) -> Reading {
        Reading {
            wall_us: self.wall.wall_us(),
            cluster_us: self.is_agreed.load(Acquire).then(|| self.now_us()),
            fence_us: self.fence_us(),
        }
    }

    /// Reads the fence clock, which a new fencing number must exceed.
    pub fn fence_us(&self) -> u64 {
        FenceClock(self.fence_clock.load(Relaxed)).read(self.monotonic_us())
    }

    /// Returns a number above the cluster's fencing numbers so far, to record where they are lost.
    /// It allows for nodes that are a little ahead of this one.
    pub fn fence_floor_us(&self) -> u64 {
        self.fence_us().max(self.now_us()).saturating_add(LEAD_MAX_MS * 1_000)
    }

    pub fn raise_fences(&self, fence_us: u64) {
        self.fence_clock.fetch_max(FenceClock::showing(fence_us, self.monotonic_us()).0, Relaxed);
    }
}
