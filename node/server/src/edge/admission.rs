//! Admission control for client requests, shared by all protocols.
//!
//! A worker that is lagging or has too much in flight rejects requests. It checks before reading
//! the body, and again when processing starts.

use std::rc::Rc;

use kvasir_core::limits::VALUE_HARD_MAX_BYTES;

use crate::backpressure::{Permit, Pressure, Quota, ShedReason, WorkKind};
use crate::coordinator::request::batch::MAX_CONCURRENT_ITEMS;

/// The weight of a request for one key, or for a page of a list.
pub const SINGLE_WEIGHT: Quota = Quota { count: 1, bytes: 0 };
/// The weight of a batch: the number of items that it runs concurrently.
pub const BATCH_WEIGHT: Quota = Quota { count: MAX_CONCURRENT_ITEMS, bytes: 0 };

/// The most that the keys of one request count towards the memory of all requests.
pub const KEYS_MAX_BYTES: usize = 32 << 20;
/// Approximate memory of a key's step and result.
const KEY_BYTES: usize = 512;
/// Up to this many keys count as no memory, so that larger requests cannot crowd them out.
const FEW_KEYS: usize = 256;

/// The record that a put returns is never omitted up to this size.
const KEPT_RECORD_BYTES: u64 = 128 << 10;

pub fn weight_of_keys(keys: usize) -> Quota {
    let bytes = if keys > FEW_KEYS { (keys * KEY_BYTES).min(KEYS_MAX_BYTES) } else { 0 };
    Quota { count: keys.min(MAX_CONCURRENT_ITEMS), bytes }
}

/// The admission control of one worker.
#[derive(Clone)]
pub struct AdmissionGate {
    pressure: Rc<Pressure>,
    /// Limit on the response bytes that clients have not read yet.
    unread_max: u64,
}

/// The error for a request that was rejected before it had any effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", match .full {
    ShedReason::Count => "too many requests are in flight",
    ShedReason::Bytes => "the memory limit for requests in flight, or for responses that clients have not read, is reached",
    ShedReason::Behind => "requests are arriving faster than the node can process them",
})]
pub struct Rejected {
    full: ShedReason,
    /// How long the client should wait before it retries.
    pub pause_ms: u64,
}

impl AdmissionGate {
    pub fn new(pressure: Rc<Pressure>, unread_max: u64) -> Self {
        Self { pressure, unread_max }
    }

    pub fn pressure(&self) -> &Rc<Pressure> {
        &self.pressure
    }

    fn rejection(&self, full: ShedReason) -> Rejected {
        Rejected { full, pause_ms: self.pressure.pause_ms() }
    }

    /// Returns the error for a request that got no memory in time, and counts it.
    pub fn lack_of_memory(&self) -> Rejected {
        self.rejection(self.pressure.count_lack_of_memory())
    }

    /// Checks early whether a request would be admitted, without admitting it.
    pub fn check(&self, weight: Quota) -> Result<(), Rejected> {
        self.pressure.check(WorkKind::Client, weight).map_err(|reason| self.rejection(reason))
    }

    /// Admits a request, which counts as in flight until the permit is dropped.
    pub fn enter(&self, weight: Quota) -> Result<Permit, Rejected> {
        self.pressure.enter(WorkKind::Client, weight).map_err(|reason| self.rejection(reason))
    }

    /// Like [`Self::check_response_budget`], but does not count a rejection in the metrics.
    pub fn has_response_budget(&self) -> bool {
        self.pressure.unread_bytes() < self.unread_max
    }

    /// Whether unread responses use less than half of their budget.
    pub fn has_half_response_budget(&self) -> bool {
        self.pressure.unread_bytes() < self.unread_max / 2
    }

    /// Whether a put must omit the record that it was to return, which a read can still fetch. The
    /// pools stop such puts well before this, so only those that other nodes have run get here.
    pub fn must_omit_record(&self, bytes: u64) -> bool {
        bytes > KEPT_RECORD_BYTES
            && self.pressure.unread_bytes() > 2 * self.unread_max + 4 * VALUE_HARD_MAX_BYTES as u64
    }

    pub fn unread_max(&self) -> u64 {
        self.unread_max
    }

    /// Fails while unread responses fill their budget. Only requests whose response may be large
    /// need this check, so writes skip it.
    pub fn check_response_budget(&self) -> Result<(), Rejected> {
        self.pressure
            .check_response_capacity(self.unread_max)
            .map_err(|reason| self.rejection(reason))
    }
}
