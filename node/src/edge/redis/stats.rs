//! Statistics of the Redis port. Commands are counted in plain integers and published once per
//! pipeline, since a clock read and several atomics would be a noticeable part of a pipelined GET.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::version::{Told, What};
use tokio::time::Instant;

use super::codec::Answer;
use super::command::Planned;
use super::refusals::Refusals;
use crate::edge::stats::{Counts, Operation, Protocol, Raised, RequestStats};
use crate::pubsub::PubSubStats;

/// The first words of error replies, each with the HTTP status of the same failure. A word that is
/// not listed counts as `err`.
const ERROR_CODES: [(&str, u16); 11] = [
    ("err", 400),
    ("wrongtype", 400),
    ("execabort", 400),
    ("noproto", 400),
    ("noauth", 401),
    ("wrongpass", 403),
    ("noperm", 403),
    ("tryagain", 503),
    ("unknown", 503),
    ("loading", 503),
    ("misconf", 507),
];

/// Counters of all workers of a node.
#[derive(Debug, Default)]
pub struct RedisStats {
    /// Shared with the HTTP port.
    pub requests: Arc<RequestStats>,
    pub pubsub: Arc<PubSubStats>,
    pub refusals: Refusals,
    problems: [AtomicU64; ERROR_CODES.len()],
    /// Connections now.
    pub connections: AtomicU64,
    /// Connections since the start.
    pub accepted: AtomicU64,
    /// Reads of a key that was there, and of one that was not.
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    /// Connections that were one too many.
    pub refused_connections: AtomicU64,
    /// Commands being processed now.
    pub in_flight: AtomicU64,
    /// Commands that were answered.
    pub commands: AtomicU64,
    /// Answers that were errors.
    pub errors: AtomicU64,
}

impl RedisStats {
    /// Statistics that record commands in `requests`.
    pub fn new(requests: Arc<RequestStats>) -> Self {
        Self { requests, ..Self::default() }
    }

    /// Failed commands by error code.
    pub fn problems(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ERROR_CODES
            .iter()
            .zip(&self.problems)
            .map(|((code, _), count)| (*code, count.load(Relaxed)))
    }

    /// Counts an error and returns its status.
    fn problem(&self, message: &str) -> u16 {
        let word = message.split(' ').next().unwrap_or_default();
        let at = ERROR_CODES.iter().position(|(code, _)| code.eq_ignore_ascii_case(word));
        let at = at.unwrap_or_default();
        self.problems[at].fetch_add(1, Relaxed);
        ERROR_CODES[at].1
    }
}

/// The reads of keys in one batch.
#[derive(Default)]
pub(super) struct Lookups {
    hits: u64,
    misses: u64,
}

impl Lookups {
    pub fn count(&mut self, told: &Told) {
        *(if told.present { &mut self.hits } else { &mut self.misses }) += 1;
    }

    pub fn publish(self, stats: &RedisStats) {
        for (sum, count) in [(&stats.hits, self.hits), (&stats.misses, self.misses)] {
            if count > 0 {
                sum.fetch_add(count, Relaxed);
            }
        }
    }
}

/// The counts of one pipeline, published when it is dropped. Its replies are sent together, so all
/// its commands have the same latency.
pub(super) struct PipelineStats<'a> {
    stats: &'a RedisStats,
    started: Instant,
    counts: [Counts; Operation::ALL.len()],
    replies: u64,
    _in_flight: Raised<'a>,
}

impl<'a> PipelineStats<'a> {
    pub fn start(stats: &'a RedisStats, commands: usize) -> Self {
        Self {
            stats,
            started: Instant::now(),
            counts: Default::default(),
            replies: 0,
            _in_flight: Raised::by(&stats.in_flight, commands as u64),
        }
    }

    pub fn received(&mut self, operation: Operation, args: &[Bytes]) {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        self.counts[operation as usize].request_bytes += bytes as u64;
    }

    /// Counts the outcome of a command. In a transaction, that is its part of the reply to `EXEC`.
    pub fn completed(&mut self, operation: Operation, answer: &Answer) {
        let status = match answer {
            Answer::Error(message) => self.stats.problem(message),
            _ => 200,
        };
        self.counts[operation as usize].add(status);
    }

    /// The same for a command whose name is known, so that a refusal is counted by it.
    pub fn completed_as(&mut self, name: &[u8], operation: Operation, answer: &Answer) {
        if let Answer::Error(reply) = answer {
            self.stats.refusals.record(name, reply);
        }
        self.completed(operation, answer);
    }

    /// Counts a reply, which may be only `QUEUED`.
    pub fn replied(&mut self, operation: Operation, answer: &Answer, bytes: usize) {
        self.replies += 1;
        self.counts[operation as usize].response_bytes += bytes as u64;
        if matches!(answer, Answer::Error(_)) {
            self.stats.errors.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for PipelineStats<'_> {
    fn drop(&mut self) {
        let took = self.started.elapsed();
        self.stats.commands.fetch_add(self.replies, Relaxed);
        for (operation, counts) in Operation::ALL.into_iter().zip(&self.counts) {
            if *counts != Counts::default() {
                self.stats.requests.of(Protocol::Redis, operation).record(counts, took);
            }
        }
    }
}

/// The label of a command on keys.
pub(super) fn key_operation(command: &Planned) -> Operation {
    match command.steps.iter().map(|(_, step)| &step.what).find(|what| !what.looks()) {
        None => Operation::Get,
        Some(What::Watch) => Operation::Get,
        Some(What::Delete) => Operation::Delete,
        Some(_) => Operation::Put,
    }
}

/// The label of any other command.
pub(super) fn session_operation(name: &[u8]) -> Operation {
    let named = [
        ("scan", Operation::List),
        ("keys", Operation::ListStream),
        ("dbsize", Operation::ListStream),
        ("copy", Operation::Put),
        ("rename", Operation::Put),
        ("renamenx", Operation::Put),
        ("flushdb", Operation::Batch),
        ("flushall", Operation::Batch),
    ];
    let found = named.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.map_or(Operation::Other, |(_, operation)| *operation)
}
