//! Metrics of the client port: atomics shared by all workers and read at scrape time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::problem::Code;
use crate::edge::stats::{Counts, Operation, OperationStats, Protocol, RequestStats};

#[derive(Debug)]
pub struct HttpStats {
    /// Shared with the Redis port.
    pub requests: Arc<RequestStats>,
    problems: [AtomicU64; Code::ALL.len()],
    /// Currently open connections.
    pub connections: AtomicU64,
    pub accepted: AtomicU64,
    /// Connections rejected at the connection limit.
    pub refused_connections: AtomicU64,
    /// Connections ended because the client was too slow to send or to read.
    pub timeouts: AtomicU64,
    /// Connections ended because of malformed requests.
    pub malformed: AtomicU64,
    /// Connections closed by the idle timeout.
    pub idle: AtomicU64,
    /// Idle connections evicted to make room for others.
    pub evicted: AtomicU64,
    /// Connections currently served by a worker other than the one that accepted them.
    pub migrated: AtomicU64,
    /// Bytes of request bodies currently in memory.
    pub body_bytes: Arc<AtomicU64>,
    pub in_flight: AtomicU64,
    /// Requests in flight that are waiting for a key to change.
    pub watchers: AtomicU64,
    /// Reads that returned more than one sibling.
    pub conflicts_returned: AtomicU64,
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
            evicted: AtomicU64::new(0),
            migrated: AtomicU64::new(0),
            body_bytes: Arc::default(),
            in_flight: AtomicU64::new(0),
            watchers: AtomicU64::new(0),
            conflicts_returned: AtomicU64::new(0),
        }
    }
}

impl HttpStats {
    pub fn new(requests: Arc<RequestStats>) -> Self {
        Self { requests, ..Self::default() }
    }

    pub fn record_problem(&self, code: Code) {
        self.problems[code as usize].fetch_add(1, Relaxed);
    }

    pub fn problems(&self, code: Code) -> u64 {
        self.problems[code as usize].load(Relaxed)
    }

    pub fn operation(&self, operation: Operation) -> &OperationStats {
        self.requests.get(Protocol::Http, operation)
    }

    /// Returns the count and total latency (µs) of key requests, including Redis commands.
    pub fn key_latency_totals(&self) -> (u64, u64) {
        self.requests.key_latency_totals()
    }

    pub fn record_response(
        &self,
        operation: Operation,
        status: u16,
        latency: Duration,
        bytes: u64,
    ) {
        let mut counts = Counts { response_bytes: bytes, ..Counts::default() };
        counts.add(status);
        self.operation(operation).record(&counts, latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::stats::GaugeGuard;

    #[test]
    fn responses_are_counted_by_class_and_latency() {
        let stats = HttpStats::default();
        stats.record_response(Operation::Get, 200, Duration::from_micros(250), 7);
        stats.record_response(Operation::Get, 503, Duration::from_micros(251), 0);
        stats.record_response(Operation::Get, 504, Duration::from_secs(9), 0);
        let get = stats.operation(Operation::Get);
        let read = |cells: &[AtomicU64]| cells.iter().map(|c| c.load(Relaxed)).collect::<Vec<_>>();
        assert_eq!(read(&get.by_class), [0, 1, 0, 0, 2]);
        let latency = read(&get.latency);
        assert_eq!((latency[0], latency[1], latency[14]), (1, 1, 1));
        assert_eq!(get.response_bytes.load(Relaxed), 7);
        assert_eq!(stats.key_latency_totals(), (3, 250 + 251 + 9_000_000));
        let guard = GaugeGuard::by_one(&stats.in_flight);
        assert_eq!(stats.in_flight.load(Relaxed), 1);
        drop(guard);
        assert_eq!(stats.in_flight.load(Relaxed), 0);
    }
}
