//! What the configuration bounds, for all workers together, and the file descriptors that it takes.
//!
//! A process may have fewer descriptors than its connections and tables would take. Then connections are
//! given up, not tables: the limit of the process is raised as far as it may be, a quarter of it is left to
//! files, and what connections may take of the rest is shared out. Too few for anything is an error of the
//! start, not of a bad moment later.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::backpressure::{Share, Shares, Work};
use crate::config::Config;
use crate::edge::http::framing::HEAD_MAX_BYTES;
use crate::edge::http::limits::HttpLimits;
use crate::edge::http::open_connections::LEAVING_MAX;
use crate::edge::http::server::REFUSALS_MAX;
use crate::edge::redis;
use crate::peer::{Class, ListenerLimits, PoolLimits};
use crate::pubsub;

/// Descriptors that a process has for other things than client connections, peers and tables: the admin
/// port, logs, small files, runtimes.
const OTHERS: u64 = 128;
/// Descriptors left to the files of the stores, beside a quarter of all.
const FILES_MIN: u64 = 128;
/// Threads that wait for reads.
pub const READERS: usize = 8;
/// Connections of each kind and worker below which a node is of no use.
const USEFUL: u64 = 16;
/// Peer connections of a worker that are never given up for watchers: enough for 300 members.
const PEERS_KEPT: u32 = 1_024;

/// What the configuration bounds, for all workers together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// Client connections.
    pub connections: u64,
    /// Bytes of request bodies.
    pub body_bytes: u64,
    /// Bytes of answers that clients did not read yet.
    pub answer_bytes: u64,
    /// Bytes of answers that other nodes did not read yet.
    pub reply_bytes: u64,
    /// Bytes of messages that wait for other nodes.
    pub call_bytes: u64,
    /// Pieces of work of each kind.
    pub work: [u64; Work::ALL.len()],
    /// Open files of the process, connections among them.
    pub descriptors: u64,
    /// Memory by what takes it, in bytes. What the allocator, the program itself and answers that are being made
    /// take comes on top.
    pub memory: [(&'static str, u64); 9],
}

impl Bounds {
    /// All parts of the memory together.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// The process may open too few files for a node to be of use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the open file limit is {limit}, but this process needs {needed}. try: ulimit -n {needed}, \
     or lower workers.count"
)]
pub struct TooFewFiles {
    /// How many it may open.
    limit: u64,
    /// How many a node needs at least.
    needed: u64,
}

/// The client port's bounds, as the HTTP room takes them.
pub fn http(config: &Config) -> HttpLimits {
    let http = &config.http;
    HttpLimits {
        value_max_bytes: http.value_max_bytes.bytes(),
        redis_value_max_bytes: config.redis_value_max_bytes().bytes(),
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

/// The bounds of the port for Redis clients.
pub fn redis(config: &Config) -> redis::server::Limits {
    redis::server::Limits {
        connections_max: u64::from(config.redis.connections_max),
        pipeline_max_bytes: config.redis.pipeline_max_bytes.bytes(),
        rest_timeout: config.http.body_timeout.0,
        write_timeout: config.http.write_timeout.0,
    }
}

/// The bounds of the messages that wait for subscribers.
pub fn pubsub(config: &Config) -> pubsub::Limits {
    pubsub::Limits {
        subscriber: config.redis.subscriber_max_bytes.0,
        node: config.http.answers_max_bytes.0,
    }
}

/// The bounds of connections that others open.
pub fn listener(config: &Config) -> ListenerLimits {
    ListenerLimits {
        connections: config.peer.connections_max as usize,
        all_reply_bytes: config.peer.replies_max_bytes.bytes(),
        ..ListenerLimits::default()
    }
}

/// The bounds of connections that this node opens.
pub fn pool(config: &Config) -> PoolLimits {
    let peer = &config.peer;
    PoolLimits {
        queue_count: peer.queue_max as usize,
        // The largest message always fits an empty queue.
        queue_bytes: peer.queue_max_bytes.bytes(),
        ..PoolLimits::default()
    }
}

/// What one worker takes on.
pub fn shares(config: &Config) -> Shares {
    // Their bodies and answers have bounds of their own.
    let clients = Share { count: config.http.requests_max as usize, bytes: usize::MAX };
    let peer = &config.peer;
    let others =
        Share { count: peer.requests_max as usize, bytes: peer.requests_max_bytes.bytes() };
    Shares::new(clients, others)
}

/// All bounds of a process with so many workers, which knows so many members.
pub fn all(config: &Config, workers: u64, members: u64) -> Bounds {
    let (http, peer) = (&config.http, &config.peer);
    let shares = shares(config);
    let each = |count: u32| workers * u64::from(count);
    let engine = config.storage.options("".into()).memory_bytes(READERS);
    let kept = config.handoff.options("".into(), &config.storage).memory_bytes(READERS);
    let requests: u64 = Work::ALL[1..].iter().map(|work| shares.of(*work).bytes as u64).sum();
    // Its sums, and as much again for the copy of them that a flush stores.
    let tree = if config.repair.enabled { 16 << config.repair.tree_bits } else { 0 };
    let body_bytes = workers * http.bodies_max_bytes.0;
    let answer_bytes = workers * http.answers_max_bytes.0;
    let reply_bytes = workers * peer.replies_max_bytes.0;
    // Each worker has a queue to every member for each class of frames.
    let call_bytes = workers * members * Class::ALL.len() as u64 * peer.queue_max_bytes.0;
    Bounds {
        connections: each(http.connections_max),
        body_bytes,
        answer_bytes,
        reply_bytes,
        call_bytes,
        work: Work::ALL.map(|work| workers * shares.of(work).count as u64),
        descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        memory: [
            ("engine", engine),
            ("stand_ins", kept),
            ("tree", tree),
            ("bodies", body_bytes),
            ("answers", answer_bytes),
            (
                "heads",
                each(http.connections_max.saturating_add(http.watch_connections))
                    * HEAD_MAX_BYTES as u64,
            ),
            ("peer_requests", workers * requests),
            ("peer_replies", reply_bytes),
            ("peer_calls", call_bytes),
        ],
    }
}

/// Raises the limit of descriptors as far as it may be, and gives up connections that do not fit it.
///
/// # Errors
/// [`TooFewFiles`].
pub fn fit(config: Config, workers: u64) -> Result<Config, TooFewFiles> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS starts at 256, names no maximum, and may grant no more than its OPEN_MAX.
    let open_max = current.map(|current| current.max(10_240));
    let granted = |limit: &Option<u64>| {
        setrlimit(Resource::Nofile, Rlimit { current: *limit, maximum }).is_ok()
    };
    let limit = [maximum, open_max].into_iter().find(granted).unwrap_or(current);
    fitted(config, workers, limit.unwrap_or(u64::MAX))
}

fn fitted(mut config: Config, workers: u64, limit: u64) -> Result<Config, TooFewFiles> {
    let files = (limit / 4).max(FILES_MIN);
    let fixed = OTHERS + workers * (REFUSALS_MAX + LEAVING_MAX) as u64;
    let left = limit.saturating_sub(files + fixed) / workers.max(1);
    let redis = &mut config.redis.connections_max;
    *redis = (*redis).min(u32::try_from(left / 4).unwrap_or(u32::MAX));
    let left = if config.redis.listen.is_some() { left - u64::from(*redis) } else { left };
    let (http, peer) = (&mut config.http.connections_max, &mut config.peer.connections_max);
    // Connections to others are about as many as those from them.
    if u64::from(*http) + 2 * u64::from(*peer) <= left {
        return Ok(fit_watchers(config, left));
    }
    let clients = (left / 2).min(u64::from(*http));
    let nodes = ((left - clients) / 2).min(u64::from(*peer));
    if clients < USEFUL || nodes < USEFUL {
        // Files take a quarter of the limit, and Redis clients a quarter of the connections.
        let needed = ((fixed + workers * 6 * USEFUL) * 4).div_ceil(3);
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
    Ok(fit_watchers(config, left))
}

/// Watchers get what is left of a worker's descriptors, and those of peer connections that few clusters need.
fn fit_watchers(mut config: Config, descriptors: u64) -> Config {
    let (http, peer) = (&mut config.http, &mut config.peer.connections_max);
    let left = |peer: u32| descriptors - u64::from(http.connections_max) - 2 * u64::from(peer);
    let missing = u64::from(http.watch_connections).saturating_sub(left(*peer));
    *peer -= (missing.div_ceil(2) as u32).min(peer.saturating_sub(PEERS_KEPT));
    http.watch_connections = left(*peer).min(http.watch_connections.into()) as u32;
    config
}

#[cfg(test)]
mod tests {
    use kvasir_core::limits::VALUE_HARD_MAX_BYTES;

    use super::*;
    use crate::config::Size;

    #[test]
    fn connections_are_given_up_where_descriptors_are_few() {
        let fitted = |limit| fitted(Config::default(), 2, limit);
        let plenty = fitted(1 << 20).unwrap();
        assert_eq!((plenty.http.connections_max, plenty.peer.connections_max), (4_096, 4_096));
        let few = fitted(4_096).unwrap();
        let (http, peer) = (few.http.connections_max, few.peer.connections_max);
        assert!(http < 4_096 && peer < 4_096, "{http} {peer}");
        let all = 2 * (u64::from(http) + 2 * u64::from(peer))
            + OTHERS
            + 2 * (REFUSALS_MAX + LEAVING_MAX) as u64
            + 1_024;
        assert!((4_000..=4_096).contains(&all), "{all} of 4,096 are used");
        let common = fitted(40_000).unwrap();
        let (http, peer) = (common.http, common.peer.connections_max);
        assert_eq!((http.connections_max, http.watch_connections, peer), (4_096, 8_192, 1_164));
        let error = fitted(256).unwrap_err().to_string();
        assert!(error.contains("256") && error.contains("ulimit -n"), "{error}");
        for workers in 1..=64 {
            let needed = super::fitted(Config::default(), workers, 256).unwrap_err().needed;
            assert!(super::fitted(Config::default(), workers, needed).is_ok(), "{workers} workers");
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
    fn the_largest_value_fits_every_queue() {
        assert!(Config::default().peer.queue_max_bytes.0 > VALUE_HARD_MAX_BYTES as u64);
    }
}
