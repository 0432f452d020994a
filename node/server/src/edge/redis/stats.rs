//! Statistics of the Redis port. Commands are counted in plain integers and published once per
//! pipeline, since a clock read and several atomics would be a noticeable part of a pipelined GET.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::redis::{KeyOp, OpResult};
use tokio::time::Instant;

use super::clients::Clients;
use super::codec::RedisReply;
use super::command::CommandPlan;
use super::refusals::Refusals;
use crate::edge::stats::{Counts, GaugeGuard, Operation, Protocol, RequestStats};
use crate::pubsub::PubSubStats;

/// Redis error codes, each with the equivalent HTTP status. Unlisted codes count as `err`.
const ERROR_CODES: [(&str, u16); 12] = [
    ("err", 400),
    ("wrongtype", 400),
    ("execabort", 400),
    ("noproto", 400),
    ("noauth", 401),
    ("wrongpass", 403),
    ("noperm", 403),
    ("tryagain", 503),
    ("notrun", 503),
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
    pub clients: Arc<Clients>,
    problems: [AtomicU64; ERROR_CODES.len()],
    pub connections: AtomicU64,
    /// Connections that another worker serves than the one that accepted them.
    pub migrated: AtomicU64,
    /// Connections in a blocking pop.
    pub blocked: AtomicU64,
    /// Those in the mode `serial` whose items went back, and whose items may be lost.
    pub pops_undone: AtomicU64,
    pub pops_lost: AtomicU64,
    pub accepted: AtomicU64,
    /// Reads of existing and of missing keys.
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    /// Connections rejected at the connection limit.
    pub refused_connections: AtomicU64,
    /// Commands currently being processed.
    pub in_flight: AtomicU64,
    /// Commands replied to.
    pub commands: AtomicU64,
    pub errors: AtomicU64,
}

impl RedisStats {
    /// `boot_nonce` is random.
    pub fn new(requests: Arc<RequestStats>, boot_nonce: u64) -> Self {
        Self { requests, clients: Arc::new(Clients::new(boot_nonce)), ..Self::default() }
    }

    /// Failed commands by error code.
    pub fn problems(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ERROR_CODES
            .iter()
            .zip(&self.problems)
            .map(|((code, _), count)| (*code, count.load(Relaxed)))
    }

    pub(super) fn count_lookups(&self, hits: u64, misses: u64) {
        for (sum, count) in [(&self.hits, hits), (&self.misses, misses)] {
            if count > 0 {
                sum.fetch_add(count, Relaxed);
            }
        }
    }

    /// Counts an error and returns its equivalent HTTP status.
    fn record_error(&self, message: &str) -> u16 {
        let word = message.split(' ').next().unwrap_or_default();
        let index = ERROR_CODES.iter().position(|(code, _)| code.eq_ignore_ascii_case(word));
        let index = index.unwrap_or_default();
        self.problems[index].fetch_add(1, Relaxed);
        ERROR_CODES[index].1
    }
}

/// The hits and misses of one batch.
#[derive(Default)]
pub(super) struct Lookups {
    hits: u64,
    misses: u64,
}

impl Lookups {
    pub fn count(&mut self, result: &OpResult) {
        *(if result.was_present() { &mut self.hits } else { &mut self.misses }) += 1;
    }

    pub fn publish(self, stats: &RedisStats) {
        stats.count_lookups(self.hits, self.misses);
    }
}

/// The counts of one pipeline, published on drop. All its commands share one latency.
pub(super) struct PipelineStats<'a> {
    stats: &'a RedisStats,
    pub started: Instant,
    /// When the last command or group of commands ended.
    pub lap: Instant,
    counts: [Option<Counts>; Operation::ALL.len()],
    replies: u64,
    _in_flight: GaugeGuard<'a>,
}

impl<'a> PipelineStats<'a> {
    pub fn start(stats: &'a RedisStats, commands: usize) -> Self {
        let started = Instant::now();
        Self {
            stats,
            started,
            lap: started,
            counts: Default::default(),
            replies: 0,
            _in_flight: GaugeGuard::by(&stats.in_flight, commands as u64),
        }
    }

    pub fn received(&mut self, operation: Operation, args: &[Bytes]) {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        self.counts[operation as usize].get_or_insert_default().request_bytes += bytes as u64;
    }

    /// Counts the outcome of a command. In a transaction, that is its part of the reply to `EXEC`.
    pub fn completed(&mut self, operation: Operation, reply: &RedisReply) {
        let status = match reply {
            RedisReply::Error(message) => self.stats.record_error(message),
            _ => 200,
        };
        self.counts[operation as usize].get_or_insert_default().add(status);
    }

    /// Like [`Self::completed`], but also counts a refusal under the command's name.
    pub fn completed_as(&mut self, name: &[u8], operation: Operation, reply: &RedisReply) {
        if let RedisReply::Error(message) = reply {
            self.stats.refusals.record(name, message);
        }
        self.completed(operation, reply);
    }

    /// Counts a sent reply. `QUEUED` is counted here too, although its command has not completed.
    pub fn replied(&mut self, operation: Operation, reply: &RedisReply, bytes: usize) {
        self.replies += 1;
        self.counts[operation as usize].get_or_insert_default().response_bytes += bytes as u64;
        if matches!(reply, RedisReply::Error(_)) {
            self.stats.errors.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for PipelineStats<'_> {
    fn drop(&mut self) {
        let latency = self.started.elapsed();
        self.stats.commands.fetch_add(self.replies, Relaxed);
        for (operation, counts) in Operation::ALL.into_iter().zip(&self.counts) {
            if let Some(counts) = counts {
                self.stats.requests.get(Protocol::Redis, operation).record(counts, latency);
            }
        }
    }
}

/// Returns the metrics label of a command on keys.
pub(super) fn key_operation(command: &CommandPlan) -> Operation {
    match command.steps.iter().find(|(_, step)| !step.is_read_only()).map(|(_, step)| &step.op) {
        None => Operation::Get,
        Some(KeyOp::Watch) => Operation::Get,
        Some(KeyOp::Delete) => Operation::Delete,
        Some(_) => Operation::Put,
    }
}

/// Returns the metrics label of a command that is not planned as key operations.
pub(super) fn session_operation(name: &[u8]) -> Operation {
    let named = [
        ("scan", Operation::List),
        ("randomkey", Operation::List),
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
