//! One operator process. Counts its writes, and crashes it before, after or during the n-th write.
//!
//! In a crash, the request's future never completes. The caller races the operator against
//! [`Process::died`] and then drops it. Writes to Kubernetes and to nodes both count. Events and
//! leases do not, because no decision depends on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::Notify;

/// When the process crashes relative to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashTiming {
    /// The write is not sent.
    Before,
    /// The write is applied, but its response is lost.
    After,
    /// The write stays in flight until the test delivers it, and its response is lost. This models
    /// a write from a leader that has since lost its lease.
    InFlight,
}

/// The write at which a process crashes, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashPoint {
    pub write: usize,
    pub timing: CrashTiming,
}

#[derive(Debug)]
pub struct Process {
    /// The name in the audit log.
    pub name: String,
    crash_point: Option<CrashPoint>,
    writes: AtomicUsize,
    dead: AtomicBool,
    died: Notify,
    sent: Notify,
    arrival: Notify,
}

impl Process {
    /// Creates a process that runs until `crash_point`, or until it is dropped.
    pub fn new(name: impl Into<String>, crash_point: Option<CrashPoint>) -> Arc<Self> {
        Arc::new(Self {
            name: name.into(),
            crash_point,
            writes: AtomicUsize::new(0),
            dead: AtomicBool::new(false),
            died: Notify::new(),
            sent: Notify::new(),
            arrival: Notify::new(),
        })
    }

    pub fn writes(&self) -> usize {
        self.writes.load(Ordering::SeqCst)
    }

    /// Sets the write count, for a process in a forked simulation.
    pub fn set_writes(&self, writes: usize) {
        self.writes.store(writes, Ordering::SeqCst);
    }

    pub fn is_dead(&self) -> bool {
        self.dead.load(Ordering::SeqCst)
    }

    pub fn kill(&self) {
        self.dead.store(true, Ordering::SeqCst);
        self.died.notify_waiters();
        self.died.notify_one();
    }

    pub async fn died(&self) {
        while !self.is_dead() {
            self.died.notified().await;
        }
    }

    /// Waits until the delayed write is in flight.
    pub async fn wait_in_flight(&self) {
        self.sent.notified().await;
    }

    /// Delivers the delayed write.
    pub fn deliver(&self) {
        self.arrival.notify_one();
    }

    /// Sends one request. `is_write` marks a write that counts toward the crash point.
    pub async fn send<R>(&self, is_write: bool, request: impl FnOnce() -> R) -> R {
        if self.is_dead() {
            return std::future::pending().await;
        }
        let number = if is_write { self.writes.fetch_add(1, Ordering::SeqCst) + 1 } else { 0 };
        let crashes =
            |timing| is_write && self.crash_point == Some(CrashPoint { write: number, timing });
        if crashes(CrashTiming::Before) {
            self.kill();
            return std::future::pending().await;
        }
        if crashes(CrashTiming::InFlight) {
            self.sent.notify_one();
            self.arrival.notified().await;
        }
        let response = request();
        if crashes(CrashTiming::After) || crashes(CrashTiming::InFlight) {
            self.kill();
            return std::future::pending().await;
        }
        response
    }
}
