//! Derives resource limits from the configuration, and fits them to the open file limit.
//!
//! The open file limit is raised as far as possible, but may still be too low for all connections
//! and SSTables. A quarter of it is reserved for files, and the connection limits are lowered to
//! fit the rest. If too few remain, the node fails at startup rather than later under load.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::backpressure::{Quota, Quotas, WorkKind};
use crate::config::Config;
use crate::edge::admission::KEYS_MAX_BYTES;
use crate::edge::http::framing::HEAD_MAX_BYTES;
use crate::edge::http::limits::HttpLimits;
use crate::edge::http::open_connections::EVICTING_MAX;
use crate::edge::http::server::REJECTIONS_MAX;
use crate::edge::redis;
use crate::peer::{Class, ListenerLimits, PoolLimits};
use crate::pubsub;

/// File descriptors set aside for the admin port, logs, small files and async runtimes.
const RESERVED_DESCRIPTORS: u64 = 128;
/// The stores' files get a quarter of all descriptors, but at least this many.
const FILES_MIN: u64 = 128;
/// Threads for blocking disk reads.
pub const READER_THREADS: usize = 8;
/// The fewest client connections, and the fewest peer connections, that a worker needs.
const MIN_CONNECTIONS: u64 = 16;
/// Peer connections per worker that [`fit_watchers`] never takes away: enough for 300 members.
const RESERVED_PEER_CONNECTIONS: u32 = 1_024;

/// The configured resource limits, summed over all workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    pub connections: u64,
    pub body_bytes: u64,
    /// Bytes of responses that clients have not read yet.
    pub response_bytes: u64,
    /// Bytes of replies that peers have not read yet.
    pub reply_bytes: u64,
    /// Bytes of messages that are queued for peers.
    pub call_bytes: u64,
    /// Tasks in flight, by kind.
    pub work: [u64; WorkKind::ALL.len()],
    /// The process's limit on open files, including connections.
    pub descriptors: u64,
    /// Memory in bytes, by component. Excludes the allocator's overhead, the binary and responses
    /// that are being built.
    pub memory: [(&'static str, u64); 10],
}

impl Bounds {
    pub fn memory_bytes(&self) -> u64 {
        self.memory.iter().map(|(_, bytes)| bytes).sum()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the open file limit is {limit}, but this process needs {needed}. try: ulimit -n {needed}, \
     or lower workers.count"
)]
pub struct TooFewFiles {
    limit: u64,
    needed: u64,
}

pub fn http(config: &Config) -> HttpLimits {
    let http = &config.http;
    HttpLimits {
        value_max_bytes: http.value_max_bytes.bytes(),
        redis_value_max_bytes: config.redis_value_max_bytes().bytes(),
        collection_max_bytes: config.redis.collection_max_bytes.bytes(),
        timeout_default: http.timeout.0,
        timeout_max: http.timeout_max.0,
        connections_max: http.connections_max as usize,
        watch_connections: http.watch_connections as usize,
        bodies_max_bytes: http.bodies_max_bytes.bytes(),
        answers_max_bytes: http.answers_max_bytes.0,
        head_timeout: http.head_timeout.0,
        idle_timeout: http.idle_timeout.0,
        body_timeout: http.body_timeout.0,
        write_timeout: http.write_timeout.0,
        origins: http.origins.clone(),
        ..HttpLimits::default()
    }
}

pub fn redis(config: &Config) -> redis::server::ConnectionLimits {
    redis::server::ConnectionLimits {
        connections_max: u64::from(config.redis.connections_max),
        pipeline_max_bytes: config.redis.pipeline_max_bytes.bytes(),
        command_read_timeout: config.http.body_timeout.0,
        write_timeout: config.http.write_timeout.0,
    }
}

pub fn pubsub(config: &Config) -> pubsub::MailboxLimits {
    pubsub::MailboxLimits {
        subscriber: config.redis.subscriber_max_bytes.0,
        node: config.http.answers_max_bytes.0,
    }
}

pub fn listener(config: &Config) -> ListenerLimits {
    ListenerLimits {
        connections: config.peer.connections_max as usize,
        all_reply_bytes: config.peer.replies_max_bytes.bytes(),
        ..ListenerLimits::default()
    }
}

pub fn pool(config: &Config) -> PoolLimits {
    let peer = &config.peer;
    PoolLimits {
        queue_count: peer.queue_max as usize,
        // The largest message always fits an empty queue.
        queue_bytes: peer.queue_max_bytes.bytes(),
        ..PoolLimits::default()
    }
}

/// The admission limits of one worker.
pub fn quotas(config: &Config) -> Quotas {
    // These bytes are the state of requests on many keys. Bodies and responses have their own limits.
    let bytes = config.http.bodies_max_bytes.bytes().max(KEYS_MAX_BYTES);
    let clients = Quota { count: config.http.requests_max as usize, bytes };
    let peer = &config.peer;
    let peers = Quota { count: peer.requests_max as usize, bytes: peer.requests_max_bytes.bytes() };
    Quotas::new(clients, peers)
}

/// Returns all limits of a node with the given numbers of workers and cluster members.
pub fn all(config: &Config, workers: u64, members: u64) -> Bounds {
    let (http, peer) = (&config.http, &config.peer);
    let quotas = quotas(config);
    let all_workers = |count: u32| workers * u64::from(count);
    let engine = config.storage.options("".into()).memory_bytes(READER_THREADS);
    let hint_store =
        config.handoff.options("".into(), &config.storage).memory_bytes(READER_THREADS);
    let requests: u64 = WorkKind::ALL[1..].iter().map(|work| quotas.get(*work).bytes as u64).sum();
    // The Merkle tree's hash sums, plus the copy of them that a flush stores.
    let tree = if config.repair.enabled { 16 << config.repair.tree_bits } else { 0 };
    let body_bytes = workers * http.bodies_max_bytes.0;
    let response_bytes = workers * http.answers_max_bytes.0;
    let reply_bytes = workers * peer.replies_max_bytes.0;
    // Each worker has a queue to every member for each class of frames.
    let call_bytes = workers * members * Class::ALL.len() as u64 * peer.queue_max_bytes.0;
    Bounds {
        connections: all_workers(http.connections_max),
        body_bytes,
        response_bytes,
        reply_bytes,
        call_bytes,
        work: WorkKind::ALL.map(|work| workers * quotas.get(work).count as u64),
        descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        memory: [
            ("engine", engine),
            ("stand_ins", hint_store),
            ("tree", tree),
            ("collections", config.redis.collection_cache_bytes() as u64),
            ("bodies", body_bytes),
            ("answers", response_bytes),
            (
                "heads",
                all_workers(http.connections_max.saturating_add(http.watch_connections))
                    * HEAD_MAX_BYTES as u64,
            ),
            ("peer_requests", workers * requests),
            ("peer_replies", reply_bytes),
            ("peer_calls", call_bytes),
        ],
    }
}

/// Raises the open file limit as far as possible, and lowers the connection limits to fit it.
pub fn fit_to_file_limit(config: Config, workers: u64) -> Result<Config, TooFewFiles> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS starts at 256, reports no maximum, and may grant no more than its OPEN_MAX.
    let open_max = current.map(|current| current.max(10_240));
    let granted = |limit: &Option<u64>| {
        setrlimit(Resource::Nofile, Rlimit { current: *limit, maximum }).is_ok()
    };
    let limit = [maximum, open_max].into_iter().find(granted).unwrap_or(current);
    fit_to_limit(config, workers, limit.unwrap_or(u64::MAX))
}

fn fit_to_limit(mut config: Config, workers: u64, limit: u64) -> Result<Config, TooFewFiles> {
    let files = (limit / 4).max(FILES_MIN);
    let fixed = RESERVED_DESCRIPTORS + workers * (REJECTIONS_MAX + EVICTING_MAX) as u64;
    let available = limit.saturating_sub(files + fixed) / workers.max(1);
    let redis = &mut config.redis.connections_max;
    *redis = (*redis).min(u32::try_from(available / 4).unwrap_or(u32::MAX));
    let available =
        if config.redis.listen.is_some() { available - u64::from(*redis) } else { available };
    let (http, peer) = (&mut config.http.connections_max, &mut config.peer.connections_max);
    // There are about as many outbound peer connections as inbound ones.
    if u64::from(*http) + 2 * u64::from(*peer) <= available {
        return Ok(fit_watchers(config, available));
    }
    let clients = (available / 2).min(u64::from(*http));
    let nodes = ((available - clients) / 2).min(u64::from(*peer));
    if clients < MIN_CONNECTIONS || nodes < MIN_CONNECTIONS {
        // Invert the shares above: a quarter for files, and a quarter of the rest for Redis.
        let needed = ((fixed + workers * 6 * MIN_CONNECTIONS) * 4).div_ceil(3);
        return Err(TooFewFiles { limit, needed });
    }
    tracing::warn!(
        limit,
        http_connections = clients,
        peer_connections = nodes,
        "the open file limit is too low for the configured number of connections; raise it with \
         `ulimit -n`"
    );
    (*http, *peer) = (clients as u32, nodes as u32);
    Ok(fit_watchers(config, available))
}

/// Gives the rest of a worker's `descriptors` to watch connections. If that is too few, takes more
/// from the peer connection limit, which few clusters reach.
fn fit_watchers(mut config: Config, descriptors: u64) -> Config {
    let (http, peer) = (&mut config.http, &mut config.peer.connections_max);
    let left = |peer: u32| descriptors - u64::from(http.connections_max) - 2 * u64::from(peer);
    let missing = u64::from(http.watch_connections).saturating_sub(left(*peer));
    *peer -= (missing.div_ceil(2) as u32).min(peer.saturating_sub(RESERVED_PEER_CONNECTIONS));
    http.watch_connections = left(*peer).min(http.watch_connections.into()) as u32;
    config
}

#[cfg(test)]
mod tests {
    use kvasir_core::limits::VALUE_HARD_MAX_BYTES;

    use super::*;
    use crate::config::Size;

    #[test]
    fn connection_limits_shrink_to_fit_the_file_limit() {
        let fit_to_limit = |limit| fit_to_limit(Config::default(), 2, limit);
        let plenty = fit_to_limit(1 << 20).unwrap();
        assert_eq!((plenty.http.connections_max, plenty.peer.connections_max), (4_096, 4_096));
        let few = fit_to_limit(4_096).unwrap();
        let (http, peer) = (few.http.connections_max, few.peer.connections_max);
        assert!(http < 4_096 && peer < 4_096, "{http} {peer}");
        let all = 2 * (u64::from(http) + 2 * u64::from(peer))
            + RESERVED_DESCRIPTORS
            + 2 * (REJECTIONS_MAX + EVICTING_MAX) as u64
            + 1_024;
        assert!((4_000..=4_096).contains(&all), "{all} of 4,096 are used");
        let common = fit_to_limit(40_000).unwrap();
        let (http, peer) = (common.http, common.peer.connections_max);
        assert_eq!((http.connections_max, http.watch_connections, peer), (4_096, 8_192, 1_164));
        let error = fit_to_limit(256).unwrap_err().to_string();
        assert!(error.contains("256") && error.contains("ulimit -n"), "{error}");
        for workers in 1..=64 {
            let needed = super::fit_to_limit(Config::default(), workers, 256).unwrap_err().needed;
            assert!(
                super::fit_to_limit(Config::default(), workers, needed).is_ok(),
                "{workers} workers"
            );
            assert!(needed <= 1_024 * workers, "node/pgo/build checks for this much");
        }
    }

    #[test]
    fn bounds_follow_the_configuration() {
        let mut config = Config::default();
        let before = all(&config, 2, 3);
        assert_eq!(before.work[0], 2 * 1_024);
        assert_eq!(before.connections, 2 * 4_096);
        config.http.bodies_max_bytes = Size(1 << 20);
        config.repair.enabled = false;
        let after = all(&config, 2, 3);
        let less = before.memory_bytes() - after.memory_bytes();
        assert_eq!(less, 2 * (255 << 20) + (16 << 20));
        config.http.answers_max_bytes = Size(1 << 20);
        config.peer.replies_max_bytes = Size(1 << 20);
        let unread = after.memory_bytes() - all(&config, 2, 3).memory_bytes();
        assert_eq!(unread, 2 * ((255 << 20) + (127 << 20)));
        let member = all(&config, 2, 4).memory_bytes() - all(&config, 2, 3).memory_bytes();
        assert_eq!(member, 2 * 3 * (32 << 20));
    }

    #[test]
    fn peer_queues_fit_the_largest_value() {
        assert!(Config::default().peer.queue_max_bytes.0 > VALUE_HARD_MAX_BYTES as u64);
    }
}
