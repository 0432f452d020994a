//! Request statistics of all client protocols: atomics shared by the workers, read by metrics and by
//! background work that yields to clients.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Upper bounds of the latency histogram, in microseconds; one more bucket is unbounded.
pub const LATENCY_BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// What a request wanted, as a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A read of keys.
    Get,
    /// A read that waits for a change.
    Watch,
    /// A write of keys.
    Put,
    /// A deletion of keys.
    Delete,
    /// A page of a list.
    List,
    /// A whole listing.
    ListStream,
    /// `POST /v1/batch`, or flushing a Redis database.
    Batch,
    /// Settings of buckets, read or changed.
    Bucket,
    /// Rejected before it was identified or started, or a Redis command that touches no data.
    Other,
}

impl Operation {
    /// Every operation.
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

    /// Its label value.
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

/// Counts of one operation.
#[derive(Debug, Default)]
pub struct OperationStats {
    /// Answers by the hundreds of their status: index 0 is 1xx.
    pub by_class: [AtomicU64; 5],
    /// Requests by latency bucket, each counted once, the unbounded bucket last.
    pub latency: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    /// Sum of all latencies in microseconds.
    pub latency_sum_us: AtomicU64,
    /// Bytes of request bodies taken in.
    pub request_bytes: AtomicU64,
    /// Bytes of answer bodies.
    pub response_bytes: AtomicU64,
}

impl OperationStats {
    /// Records requests that each took `took`.
    pub fn record(&self, counts: &Counts, took: Duration) {
        let add = |cell: &AtomicU64, amount: u64| {
            if amount > 0 {
                cell.fetch_add(amount, Relaxed);
            }
        };
        self.by_class.iter().zip(counts.by_class).for_each(|(cell, count)| add(cell, count));
        let requests = counts.by_class.iter().sum();
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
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
    /// Bytes received.
    pub request_bytes: u64,
    /// Bytes sent.
    pub response_bytes: u64,
}

impl Counts {
    /// Adds a request that ended with this HTTP status, or its equivalent.
    pub fn add(&mut self, status: u16) {
        self.by_class[usize::from(status / 100).clamp(1, 5) - 1] += 1;
    }
}

/// A client protocol.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    /// The HTTP API.
    Http,
    /// The Redis port.
    Redis,
}

/// Completed requests of a node, by protocol and operation.
#[derive(Debug, Default)]
pub struct RequestStats([[OperationStats; Operation::ALL.len()]; 2]);

impl RequestStats {
    /// The counts of one operation.
    pub fn of(&self, protocol: Protocol, operation: Operation) -> &OperationStats {
        &self.0[protocol as usize][operation as usize]
    }

    /// Requests completed since the start.
    pub fn completed(&self) -> u64 {
        self.0.iter().flatten().map(|stats| sum(&stats.by_class)).sum()
    }

    /// Reads and writes of keys since the start, and their total latency in microseconds.
    pub fn waited(&self) -> (u64, u64) {
        let on_keys = [Operation::Get, Operation::Put, Operation::Delete];
        let all = self.0.iter().flat_map(|protocol| on_keys.map(|op| &protocol[op as usize]));
        all.fold((0, 0), |(count, us), stats| {
            (count + sum(&stats.latency), us + stats.latency_sum_us.load(Relaxed))
        })
    }
}

fn sum(cells: &[AtomicU64]) -> u64 {
    cells.iter().map(|cell| cell.load(Relaxed)).sum()
}

/// Raises a gauge while it lives.
#[derive(Debug)]
pub struct Raised<'a>(&'a AtomicU64, u64);

impl<'a> Raised<'a> {
    /// Raises `gauge` by one.
    pub fn by_one(gauge: &'a AtomicU64) -> Self {
        Self::by(gauge, 1)
    }

    /// Raises `gauge` by `amount`.
    pub fn by(gauge: &'a AtomicU64, amount: u64) -> Self {
        gauge.fetch_add(amount, Relaxed);
        Self(gauge, amount)
    }
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}
