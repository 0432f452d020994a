//! Request statistics of all client protocols: atomics shared by the workers, read by metrics and
//! by background work that yields to clients.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::diagnosis::slow_log::SlowLog;

/// Upper bounds of the latency histogram, in microseconds; one more bucket is unbounded.
pub const LATENCY_BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// The kind of a request, used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Get,
    /// A read that waits for a change, or a blocking pop.
    Watch,
    Put,
    Delete,
    /// One page of a listing.
    List,
    /// A complete, streamed listing.
    ListStream,
    /// `POST /v1/batch`, or flushing a Redis database.
    Batch,
    /// A read or change of bucket settings.
    Bucket,
    /// Rejected before it was identified or started, or a Redis command that touches no data.
    Other,
}

impl Operation {
    pub const ALL: [Operation; 9] = [
        Self::Get,
        Self::Watch,
        Self::Put,
        Self::Delete,
        Self::List,
        Self::ListStream,
        Self::Batch,
        Self::Bucket,
        Self::Other,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Watch => "watch",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::List => "list",
            Self::ListStream => "list_stream",
            Self::Batch => "batch",
            Self::Bucket => "bucket",
            Self::Other => "other",
        }
    }
}

#[derive(Debug, Default)]
pub struct OperationStats {
    /// Responses by status class: index 0 is 1xx.
    pub by_class: [AtomicU64; 5],
    /// Requests per latency bucket (not cumulative), the unbounded bucket last.
    pub latency: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    pub latency_sum_us: AtomicU64,
    pub request_bytes: AtomicU64,
    pub response_bytes: AtomicU64,
}

impl OperationStats {
    /// Records a group of requests, each with the latency `elapsed`.
    pub fn record(&self, counts: &Counts, elapsed: Duration) {
        let add = |cell: &AtomicU64, amount: u64| {
            if amount > 0 {
                cell.fetch_add(amount, Relaxed);
            }
        };
        self.by_class.iter().zip(counts.by_class).for_each(|(cell, count)| add(cell, count));
        let requests = counts.by_class.iter().sum();
        let us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        add(&self.latency[LATENCY_BOUNDS_US.partition_point(|bound| *bound < us)], requests);
        add(&self.latency_sum_us, us.saturating_mul(requests));
        add(&self.request_bytes, counts.request_bytes);
        add(&self.response_bytes, counts.response_bytes);
    }
}

/// Requests of one operation that are recorded together.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requests by status class: index 0 is 1xx.
    pub by_class: [u64; 5],
    pub request_bytes: u64,
    pub response_bytes: u64,
}

impl Counts {
    /// Adds a request that ended with this HTTP status, or its equivalent.
    pub fn add(&mut self, status: u16) {
        self.by_class[usize::from(status / 100).clamp(1, 5) - 1] += 1;
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    Http,
    Redis,
}

/// Completed requests of a node, by protocol and operation.
#[derive(Debug, Default)]
pub struct RequestStats {
    operations: [[OperationStats; Operation::ALL.len()]; 2],
    pub slow_log: SlowLog,
}

impl RequestStats {
    pub fn new(slow_log: SlowLog) -> Self {
        Self { slow_log, ..Self::default() }
    }

    pub fn get(&self, protocol: Protocol, operation: Operation) -> &OperationStats {
        &self.operations[protocol as usize][operation as usize]
    }

    /// Requests completed since the start.
    pub fn completed(&self) -> u64 {
        self.operations.iter().flatten().map(|stats| sum(&stats.by_class)).sum()
    }

    /// Returns the count of gets, puts and deletes, and their total latency in microseconds.
    pub fn key_latency_totals(&self) -> (u64, u64) {
        let key_operations = [Operation::Get, Operation::Put, Operation::Delete];
        let all = self
            .operations
            .iter()
            .flat_map(|protocol| key_operations.map(|op| &protocol[op as usize]));
        all.fold((0, 0), |(count, us), stats| {
            (count + sum(&stats.latency), us + stats.latency_sum_us.load(Relaxed))
        })
    }
}

fn sum(cells: &[AtomicU64]) -> u64 {
    cells.iter().map(|cell| cell.load(Relaxed)).sum()
}

/// Adds to a gauge, and subtracts the same amount when dropped.
#[derive(Debug)]
pub struct GaugeGuard<'a>(&'a AtomicU64, u64);

impl<'a> GaugeGuard<'a> {
    pub fn by_one(gauge: &'a AtomicU64) -> Self {
        Self::by(gauge, 1)
    }

    pub fn by(gauge: &'a AtomicU64, amount: u64) -> Self {
        gauge.fetch_add(amount, Relaxed);
        Self(gauge, amount)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}
