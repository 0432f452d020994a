//! Counters of the peer protocol, shared by all workers of a node and read by the metrics page.

use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};

use std::collections::BTreeSet;

use super::frame::FrameError;
use super::handshake::CloseReason;

/// Maximum number of warnings remembered so that each is logged only once.
const LOGGED_WARNINGS_MAX: usize = 1024;

/// Counters since the node started, and a few gauges.
#[derive(Debug, Default)]
pub struct PeerStats {
    /// Outgoing connections that completed the handshake.
    pub dialed: AtomicU64,
    /// Connections that could not be opened.
    pub dial_failed: AtomicU64,
    /// Incoming connections that completed the handshake.
    pub accepted: AtomicU64,
    /// Gauge: open connections in both directions.
    pub open: AtomicU64,
    pub frames_out: AtomicU64,
    pub bytes_out: AtomicU64,
    /// Writes to a stream; fewer than frames if frames were coalesced.
    pub writes: AtomicU64,
    pub frames_in: AtomicU64,
    pub bytes_in: AtomicU64,
    pub calls: AtomicU64,
    /// Calls that ended without a reply.
    pub calls_failed: AtomicU64,
    /// Gauge: calls awaiting a reply.
    pub calls_open: AtomicU64,
    /// Gauge: total request size of the calls awaiting a reply.
    pub calls_open_bytes: AtomicU64,
    /// Calls and one-way messages refused because the peer's queue was full.
    pub queue_full: AtomicU64,
    /// Requests refused because a connection had too many in flight.
    pub overloaded: AtomicU64,
    /// Replies that were not sent because the peer had left too many unread.
    pub replies_refused: AtomicU64,
    /// Duplicate requests that were ignored.
    pub repeated: AtomicU64,
    /// One-way messages dropped because a connection had too many in flight.
    pub notices_dropped: AtomicU64,
    /// Valid frames whose body did not decode.
    pub bad_bodies: AtomicU64,
    /// Connections closed because of an invalid frame.
    pub bad_frames: AtomicU64,
    close_counts: [AtomicU64; CloseReason::CODES.len()],
    logged_warnings: Mutex<BTreeSet<(String, &'static str)>>,
}

pub(super) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

impl PeerStats {
    /// Returns the number of connections that either side closed or refused, by reason code.
    pub fn close_counts(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        CloseReason::CODES
            .into_iter()
            .zip(&self.close_counts)
            .map(|(code, count)| (code, count.load(Ordering::Relaxed)))
    }

    /// Counts a close reason that was sent or received. Warns only once per host and code, so that
    /// a misconfigured peer cannot flood the log.
    pub(super) fn record_close(&self, address: &str, reason: &CloseReason) {
        self.count_close(address, reason, reason.is_alarming());
    }

    /// Like [`Self::record_close`], for a reason that this node sends. The frames of an older process
    /// prove no clone, since they may have waited here while it was restarted. Gossip finds a clone.
    pub(super) fn record_refusal(&self, address: &str, reason: &CloseReason) {
        let is_alarming = reason.is_alarming() && *reason != CloseReason::DuplicateProcess;
        self.count_close(address, reason, is_alarming);
    }

    #[cfg(test)]
    pub(super) fn has_warned(&self) -> bool {
        !self.logged_warnings.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn count_close(&self, address: &str, reason: &CloseReason, is_alarming: bool) {
        if let Some(counter) = self.close_counts.get(reason.index()) {
            add(counter, 1);
        }
        if is_alarming && self.is_first_warning(address, reason.code()) {
            tracing::warn!(peer = address, code = reason.code(), "connection refused: {reason}");
        } else {
            tracing::debug!(peer = address, code = reason.code(), "connection ended: {reason}");
        }
    }

    /// Counts an invalid frame, and warns once per host and kind of error.
    pub(super) fn record_bad_frame(&self, address: &str, error: FrameError) {
        add(&self.bad_frames, 1);
        if self.is_first_warning(address, error.code()) {
            tracing::warn!(
                peer = address,
                code = error.code(),
                "closing a peer connection: {error}"
            );
        } else {
            tracing::debug!(
                peer = address,
                code = error.code(),
                "closing a peer connection: {error}"
            );
        }
    }

    fn is_first_warning(&self, address: &str, code: &'static str) -> bool {
        let mut logged_warnings =
            self.logged_warnings.lock().unwrap_or_else(PoisonError::into_inner);
        // Remember only the host, because the port differs for each accepted connection.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_string();
        logged_warnings.len() < LOGGED_WARNINGS_MAX && logged_warnings.insert((host, code))
    }
}
