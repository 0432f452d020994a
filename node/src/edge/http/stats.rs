//! What the client port counts: plain atomics, shared by all workers, read at scrape.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::problem::Code;
use crate::edge::stats::{Counts, Operation, OperationStats, Protocol, RequestStats};

/// Counts of one port.
#[derive(Debug)]
pub struct HttpStats {
    /// Shared with the Redis port.
    pub requests: Arc<RequestStats>,
    problems: [AtomicU64; Code::ALL.len()],
    /// Connections open now.
    pub connections: AtomicU64,
    /// Connections accepted since the start.
    pub accepted: AtomicU64,
    /// Connections refused because there were too many.
    pub refused_connections: AtomicU64,
    /// Connections ended because the client was too slow to send or to read.
    pub timeouts: AtomicU64,
    /// Connections ended because of malformed requests.
    pub malformed: AtomicU64,
    /// Connections ended because no further request came.
    pub idle: AtomicU64,
    /// Connections that asked for nothing and made room for others.
    pub made_room: AtomicU64,
    /// Connections that a worker serves now for the one that accepted them.
    pub guests: AtomicU64,
    /// Bytes of request bodies held now.
    pub body_bytes: AtomicU64,
    /// Requests being answered now.
    pub in_flight: AtomicU64,
    /// Those of them that wait for a change.
    pub watchers: AtomicU64,
    /// Reads that showed more than one sibling.
    pub conflicts_shown: AtomicU64,
}

impl Default for HttpStats {
    fn default() -> Self {
        Self {
            requests: Arc::default(),
            problems: [const { AtomicU64::new(0) }; Code::ALL.len()],
            connections: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            refused_connections: AtomicU64::new(0),
            timeouts: AtomicU64::new(0),
            malformed: AtomicU64::new(0),
            idle: AtomicU64::new(0),
            made_room: AtomicU64::new(0),
            guests: AtomicU64::new(0),
            body_bytes: AtomicU64::new(0),
            in_flight: AtomicU64::new(0),
            watchers: AtomicU64::new(0),
            conflicts_shown: AtomicU64::new(0),
        }
    }
}

impl HttpStats {
    /// Statistics that record requests in `requests`.
    pub fn new(requests: Arc<RequestStats>) -> Self {
        Self { requests, ..Self::default() }
    }

    /// Notes an error answer.
    pub fn problem(&self, code: Code) {
        self.problems[code as usize].fetch_add(1, Relaxed);
    }

    /// Error answers with this code.
    pub fn problems(&self, code: Code) -> u64 {
        self.problems[code as usize].load(Relaxed)
    }

    /// The counts of one operation.
    pub fn of(&self, operation: Operation) -> &OperationStats {
        self.requests.of(Protocol::Http, operation)
    }

    /// [`RequestStats::waited`], which includes Redis commands.
    pub fn waited(&self) -> (u64, u64) {
        self.requests.waited()
    }

    /// Notes an answered request.
    pub fn answered(&self, operation: Operation, status: u16, took: Duration, bytes: u64) {
        let mut counts = Counts { response_bytes: bytes, ..Counts::default() };
        counts.add(status);
        self.of(operation).record(&counts, took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::stats::Raised;

    #[test]
    fn answers_land_in_their_class_and_bucket() {
        let stats = HttpStats::default();
        stats.answered(Operation::Get, 200, Duration::from_micros(250), 7);
        stats.answered(Operation::Get, 503, Duration::from_micros(251), 0);
        stats.answered(Operation::Get, 504, Duration::from_secs(9), 0);
        let get = stats.of(Operation::Get);
        let read = |cells: &[AtomicU64]| cells.iter().map(|c| c.load(Relaxed)).collect::<Vec<_>>();
        assert_eq!(read(&get.by_class), [0, 1, 0, 0, 2]);
        let latency = read(&get.latency);
        assert_eq!((latency[0], latency[1], latency[14]), (1, 1, 1));
        assert_eq!(get.response_bytes.load(Relaxed), 7);
        assert_eq!(stats.waited(), (3, 250 + 251 + 9_000_000));
        let raised = Raised::by_one(&stats.in_flight);
        assert_eq!(stats.in_flight.load(Relaxed), 1);
        drop(raised);
        assert_eq!(stats.in_flight.load(Relaxed), 0);
    }
}
