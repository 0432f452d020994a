//! Configuration of one node: plain data, validated once.
//!
//! The sources, in increasing precedence, are built-in defaults, a YAML file, environment variables
//! `KVASIR_SECTION__KEY`, and `--set section.key=value`. Unknown fields are errors. Settings that
//! all nodes must agree on are in the cluster document instead.

mod check;
pub mod fault_injection;
mod load;
mod redis;
mod security;
mod slow_log;
mod units;
mod users;

use std::path::PathBuf;

use kvasir_core::gossip::GossipConfig;
use kvasir_core::limits::VALUE_DEFAULT_MAX_BYTES;
use kvasir_storage::{Compression, StoreOptions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use check::OpenPorts;
pub use load::{
    ConfigError, FEATURE_LEVEL_VARIABLE, INSTALLATION_VARIABLE, STOPPED_HOST_VARIABLE,
    UNAUTHENTICATED_VARIABLE, load, parse,
};
pub use redis::RedisConfig;
pub use security::{AccessConfig, TlsConfig, TlsLevel};
pub use slow_log::SlowLogConfig;
pub use units::{Duration, Size};
pub use users::{AccessFile, UserEntry, parse_users, read_users};

/// An annotated configuration file that lists every default.
pub const EXAMPLE: &str = include_str!("../../config.example.yaml");

/// Configuration of a Kvasir node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Data directory, discovery, topology and shutdown.
    #[serde(deserialize_with = "section")]
    pub node: NodeConfig,
    /// The HTTP API for clients.
    #[serde(deserialize_with = "section")]
    pub http: HttpConfig,
    /// The Redis interface. It uses the timeouts and memory limits of the `http` section.
    #[serde(deserialize_with = "section")]
    pub redis: RedisConfig,
    /// Traffic between nodes.
    #[serde(deserialize_with = "section")]
    pub peer: PeerConfig,
    /// The admin API: health probes, metrics and cluster administration.
    #[serde(deserialize_with = "section")]
    pub admin: AdminConfig,
    /// TLS certificates and the TLS level of each port. A `levels` file in `tls.dir` overrides the
    /// levels set here and is reloaded when it changes.
    #[serde(deserialize_with = "section")]
    pub tls: TlsConfig,
    /// Authentication and authorization.
    #[serde(deserialize_with = "section")]
    pub access: AccessConfig,
    /// Gossip membership and the phi accrual failure detector.
    #[serde(deserialize_with = "section")]
    pub gossip: GossipSection,
    /// The LSM storage engine.
    #[serde(deserialize_with = "section")]
    pub storage: StorageConfig,
    /// Hinted handoff: fallback replicas and hints stored for owners that are down.
    #[serde(deserialize_with = "section")]
    pub handoff: HandoffConfig,
    /// Partition transfers during ring operations.
    #[serde(deserialize_with = "section")]
    pub moves: MovesConfig,
    /// Anti-entropy repair with Merkle trees.
    #[serde(deserialize_with = "section")]
    pub repair: RepairConfig,
    /// Reclaiming the disk space of tombstones.
    #[serde(deserialize_with = "section")]
    pub reclaim: ReclaimConfig,
    /// Worker threads that serve requests.
    #[serde(deserialize_with = "section")]
    pub workers: WorkersConfig,
    /// Logging to standard error.
    #[serde(deserialize_with = "section")]
    pub log: LogConfig,
    /// The log of slow requests, which `SLOWLOG`, `kvasir top` and the console show.
    #[serde(deserialize_with = "section")]
    pub slow_log: SlowLogConfig,
}

/// Deserializes a section. An empty one is null in YAML and gets its defaults.
fn section<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Data directory, discovery, topology and shutdown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// Directory for the node's data and identity. Only one process can use it at a time.
    pub data_dir: PathBuf,
    /// Peer addresses (`host:port`) used to discover the cluster. The list may include this node,
    /// and a name may resolve to several nodes.
    pub seeds: Vec<String>,
    /// Host name or address at which others reach this node. If unset, each port's listen host is
    /// used. Required when a port listens on all addresses.
    pub advertise: Option<String>,
    /// Name of the physical machine. Two replicas of a key are never placed on the same machine. If
    /// empty, the host name is used.
    pub machine: String,
    /// Rack of this node, a failure domain for replica placement.
    pub rack: String,
    /// Availability zone of this node, a failure domain for replica placement.
    pub zone: String,
    /// Data center of this node. Each data center has its own replication factor.
    pub datacenter: String,
    /// This node's share of the data, relative to the weights of the other nodes. At least 1.
    pub weight: u32,
    /// How long a stopping node keeps serving while `/readyz` reports not ready, so that load
    /// balancers can remove it. Precedes `node.grace`. Use a few seconds on Kubernetes.
    pub drain_delay: Duration,
    /// How long shutdown waits for requests in flight.
    pub grace: Duration,
    /// Keeps the cluster's feature level from rising above this, so that an upgrade can be rolled
    /// back. Also read from `KVASIR_FEATURE_LEVEL_MAX`, which older versions ignore.
    pub feature_level_max: Option<u8>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("kvasir-data"),
            seeds: Vec::new(),
            advertise: None,
            machine: String::new(),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".to_string(),
            weight: 100,
            drain_delay: Duration::from_millis(0),
            grace: Duration::from_millis(10_000),
            feature_level_max: None,
        }
    }
}

/// The HTTP API for clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpConfig {
    /// Listen address (`host:port`) of the HTTP API.
    pub listen: String,
    /// Maximum size of a value, up to 16 MiB. The buckets of Redis databases also accept values up
    /// to `redis.value_max_bytes`.
    pub value_max_bytes: Size,
    /// Timeout of requests that do not specify one.
    pub timeout: Duration,
    /// Maximum `timeout` or `wait` that a request may specify, up to 10 minutes.
    pub timeout_max: Duration,
    /// Maximum HTTP connections per worker. At the limit, the longest-idle connection is closed; if
    /// none has been idle for a second, the new one is rejected.
    pub connections_max: u32,
    /// Additional connections per worker for clients that watch keys with `wait`. These may also
    /// use half of `http.connections_max`; further ones get 503 `overloaded`.
    pub watch_connections: u32,
    /// Maximum concurrent requests per worker. Further requests get 503 `overloaded`.
    pub requests_max: u32,
    /// Maximum total size of buffered request bodies per worker. Further requests get 503.
    pub bodies_max_bytes: Size,
    /// Maximum total size of responses that clients have not yet read, per worker. Further reads
    /// get 503.
    pub answers_max_bytes: Size,
    /// Time allowed for sending request headers, counted from their first byte. Also limits the
    /// wait for a connection's first request.
    pub head_timeout: Duration,
    /// How long an idle connection stays open between requests.
    pub idle_timeout: Duration,
    /// Time allowed for sending a request body, plus one second per 64 KiB.
    pub body_timeout: Duration,
    /// How long a client may leave a response unread. The whole response may take one more second
    /// per 64 KiB.
    pub write_timeout: Duration,
    /// Origins from which browsers may use the HTTP API, such as `https://shop.example`, or `*` for
    /// all.
    pub origins: Vec<String>,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:8098".to_string(),
            value_max_bytes: Size(VALUE_DEFAULT_MAX_BYTES as u64),
            timeout: Duration::from_millis(5_000),
            timeout_max: Duration::from_millis(60_000),
            connections_max: 4_096,
            watch_connections: 8_192,
            requests_max: 1_024,
            bodies_max_bytes: Size(256 << 20),
            answers_max_bytes: Size(256 << 20),
            head_timeout: Duration::from_millis(10_000),
            idle_timeout: Duration::from_millis(75_000),
            body_timeout: Duration::from_millis(10_000),
            write_timeout: Duration::from_millis(30_000),
            origins: Vec::new(),
        }
    }
}

/// Traffic between nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PeerConfig {
    /// Listen address (`host:port`) for other nodes.
    pub listen: String,
    /// Maximum incoming peer connections per worker. Further connections are rejected.
    pub connections_max: u32,
    /// Maximum concurrent requests per worker that peers make on behalf of clients. Hinted handoff,
    /// repair and partition transfers each get an additional eighth of this. Further requests are
    /// rejected.
    pub requests_max: u32,
    /// Maximum total size per worker of the requests counted by `peer.requests_max`.
    pub requests_max_bytes: Size,
    /// Maximum total size of responses that peers have not yet read, per worker. Requests whose
    /// response does not fit are rejected.
    pub replies_max_bytes: Size,
    /// Maximum queued or in-flight requests from one worker to one peer. Further requests fail
    /// immediately, so that a slow peer does not delay others.
    pub queue_max: u32,
    /// Maximum total size, per worker and peer, of the requests counted by `peer.queue_max`.
    pub queue_max_bytes: Size,
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            listen: "127.0.0.1:8099".to_string(),
            connections_max: 4_096,
            requests_max: 4_096,
            requests_max_bytes: Size(128 << 20),
            replies_max_bytes: Size(128 << 20),
            queue_max: 4_096,
            queue_max_bytes: Size(32 << 20),
        }
    }
}

/// The admin API: health probes, metrics and cluster administration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// Listen address (`host:port`) of the admin API.
    pub listen: String,
    /// File containing the admin bearer token, for routes that change state or read replicas.
    /// Without this or `access.file`, those routes work only on a loopback listener.
    pub token_file: Option<PathBuf>,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self { listen: "127.0.0.1:9098".to_string(), token_file: None }
    }
}

/// Gossip membership and the phi accrual failure detector.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct GossipSection {
    /// How often the node increments its heartbeat and gossips its member list.
    pub interval: Duration,
    /// Number of members contacted in each gossip round.
    pub fanout: u32,
    /// Phi threshold at which a member is suspected.
    pub phi_suspect: f64,
    /// Phi threshold at which a member is considered down.
    pub phi_down: f64,
    /// Number of members that probe a suspected member indirectly before it is considered down. At
    /// most 16; 0 disables indirect probes.
    pub probe_helpers: u32,
    /// Maximum members in one gossip message, 64 to 32,768. Larger clusters are gossiped in parts.
    pub rows_max: u32,
}

impl Default for GossipSection {
    fn default() -> Self {
        let built_in = GossipConfig::default();
        Self {
            interval: Duration::from_millis(built_in.interval_ms),
            fanout: built_in.fanout as u32,
            phi_suspect: built_in.phi_suspect,
            phi_down: built_in.phi_down,
            probe_helpers: built_in.probe_helpers as u32,
            rows_max: built_in.rows_max as u32,
        }
    }
}

impl GossipSection {
    pub fn settings(&self) -> GossipConfig {
        GossipConfig {
            interval_ms: self.interval.as_millis(),
            fanout: self.fanout as usize,
            phi_suspect: self.phi_suspect,
            phi_down: self.phi_down,
            probe_helpers: self.probe_helpers as usize,
            rows_max: self.rows_max as usize,
            ..GossipConfig::default()
        }
    }
}

/// The LSM storage engine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StorageConfig {
    /// Size at which a memtable is flushed to an SSTable.
    pub memtable_bytes: Size,
    /// Age at which a memtable is flushed regardless of its size.
    pub flush_age: Duration,
    /// Maximum size of the block cache.
    pub cache_bytes: Size,
    /// Memory for SSTable indexes and Bloom filters, in addition to the block cache. Those that do
    /// not fit are read through the cache.
    pub resident_bytes: Size,
    /// Block compression for new SSTables: `none`, or `lz4` for blocks that shrink by at least an
    /// eighth. Existing SSTables stay readable when this changes.
    pub compression: CompressionName,
    /// Size at which a commit log segment is closed and a new one started.
    pub log_segment_bytes: Size,
    /// How often writes with `periodic` durability are synced to disk.
    pub periodic_sync: Duration,
    /// Target size of SSTables in level 1 and deeper.
    pub table_bytes: Size,
    /// How often all stored data is read to detect corruption. 0 disables scrubbing.
    pub scrub_interval: Duration,
    /// Bytes per second that scrubbing reads.
    pub scrub_rate: Size,
    /// Disk space that is set aside in a file for getting out of a full disk, limited to an eighth
    /// of the volume. Other nodes store new values instead once the free space beside it is below
    /// both this and a sixteenth of the volume.
    pub reserve: Size,
}

impl Default for StorageConfig {
    fn default() -> Self {
        let built_in = StoreOptions::new("");
        Self {
            memtable_bytes: Size(built_in.memtable_bytes as u64),
            flush_age: Duration::from_millis(built_in.flush_age_ms),
            cache_bytes: Size(built_in.cache_bytes as u64),
            resident_bytes: Size(built_in.resident_bytes as u64),
            compression: CompressionName::from(built_in.compression),
            log_segment_bytes: Size(built_in.log_segment_bytes),
            periodic_sync: Duration::from_millis(built_in.periodic_sync_ms),
            table_bytes: Size(built_in.table_bytes),
            scrub_interval: Duration::from_millis(built_in.scrub_interval_ms),
            scrub_rate: Size(built_in.scrub_bytes_per_s),
            reserve: Size(64 << 20),
        }
    }
}

impl StorageConfig {
    pub fn options(&self, dir: PathBuf) -> StoreOptions {
        StoreOptions {
            memtable_bytes: self.memtable_bytes.bytes(),
            flush_age_ms: self.flush_age.as_millis(),
            cache_bytes: self.cache_bytes.bytes(),
            resident_bytes: self.resident_bytes.bytes(),
            compression: self.compression.into(),
            log_segment_bytes: self.log_segment_bytes.0,
            periodic_sync_ms: self.periodic_sync.as_millis(),
            table_bytes: self.table_bytes.0,
            scrub_interval_ms: self.scrub_interval.as_millis(),
            scrub_bytes_per_s: self.scrub_rate.0,
            ..StoreOptions::new(dir)
        }
    }
}

/// Hinted handoff: fallback replicas and hints stored for owners that are down.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HandoffConfig {
    /// Maximum total size of the fallback replicas on this node. At the limit it stops acting as a
    /// fallback node.
    pub standins_max_bytes: Size,
    /// Maximum total size of hints, which record that an owner missed a write. Further hints are
    /// dropped and counted.
    pub hints_max_bytes: Size,
    /// Age at which a hint is dropped.
    pub hints_max_age: Duration,
    /// Maximum bytes per second that this node receives through hinted handoff, from all peers
    /// combined.
    pub rate: Size,
}

impl Default for HandoffConfig {
    fn default() -> Self {
        Self {
            standins_max_bytes: Size(4 << 30),
            hints_max_bytes: Size(64 << 20),
            hints_max_age: Duration::from_millis(3 * 3_600_000),
            rate: Size(32 << 20),
        }
    }
}

impl HandoffConfig {
    /// Returns the options of the hint store, which is small because it is normally empty.
    pub fn options(&self, dir: PathBuf, storage: &StorageConfig) -> StoreOptions {
        let built_in = StoreOptions::new(dir);
        StoreOptions {
            memtable_bytes: built_in.memtable_bytes.min(4 << 20),
            cache_bytes: 4 << 20,
            resident_bytes: 2 << 20,
            log_segment_bytes: 4 << 20,
            table_bytes: 8 << 20,
            level1_bytes: 32 << 20,
            periodic_sync_ms: storage.periodic_sync.as_millis(),
            scrub_interval_ms: storage.scrub_interval.as_millis(),
            scrub_bytes_per_s: storage.scrub_rate.0,
            ..built_in
        }
    }
}

/// Partition transfers during ring operations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MovesConfig {
    /// Maximum bytes per second that this node sends, and receives, in partition transfers. The
    /// rate drops when client latency rises, but not below an eighth of this value.
    pub rate: Size,
}

impl Default for MovesConfig {
    fn default() -> Self {
        Self { rate: Size(32 << 20) }
    }
}

/// Anti-entropy repair with Merkle trees.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RepairConfig {
    /// Whether this node maintains a Merkle tree and takes part in anti-entropy. When re-enabled,
    /// the tree is first rebuilt from the data.
    pub enabled: bool,
    /// How often this node compares Merkle trees with each node that shares partitions with it. If
    /// they match, this takes one small request.
    pub interval: Duration,
    /// Depth of the Merkle tree, 16 to 26. A full tree takes 8 * 2^tree_bits bytes of memory. A
    /// node uses the fraction for its share of the ring, and as much again for the snapshot that a
    /// flush stores.
    pub tree_bits: u8,
    /// Period over which the whole Merkle tree is verified against the data. With 0, only the parts
    /// that may be stale are verified.
    pub scrub_interval: Duration,
    /// Whether this node automatically rebuilds replicas lost to a corrupted SSTable or to a
    /// rolled-back, emptied or outdated volume. If false, run `kvasir ring apply rebuild`.
    pub rebuild: bool,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            interval: Duration::from_millis(60_000),
            tree_bits: 20,
            scrub_interval: Duration::from_millis(7 * 24 * 3_600_000),
            rebuild: true,
        }
    }
}

/// Reclaiming the disk space of tombstones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReclaimConfig {
    /// Minimum duration of a generation, 1s to 1h. Data in transit for two generations is rejected,
    /// and a tombstone is erased three generations after all owners confirm it. Must be the same on
    /// all nodes.
    pub generation: Duration,
    /// Minimum age of a tombstone before it can be reclaimed.
    pub min_age: Duration,
    /// Minimum time between two tombstone scans of a partition.
    pub pause: Duration,
    /// Bytes per second that the tombstone scans led by this node read on each owner. There is no
    /// limit while a quarter of the data is dead. With 0, tombstones are never reclaimed.
    pub rate: Size,
}

impl Default for ReclaimConfig {
    fn default() -> Self {
        Self {
            generation: Duration::from_millis(60_000),
            min_age: Duration::from_millis(600_000),
            pause: Duration::from_millis(300_000),
            rate: Size(8 << 20),
        }
    }
}

/// SSTable block compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CompressionName {
    /// No compression.
    None,
    /// LZ4, for blocks that shrink by at least an eighth.
    Lz4,
}

impl From<Compression> for CompressionName {
    fn from(compression: Compression) -> Self {
        match compression {
            Compression::None => Self::None,
            Compression::Lz4 => Self::Lz4,
        }
    }
}

impl From<CompressionName> for Compression {
    fn from(name: CompressionName) -> Self {
        match name {
            CompressionName::None => Self::None,
            CompressionName::Lz4 => Self::Lz4,
        }
    }
}

/// Worker threads that serve requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkersConfig {
    /// Number of worker threads. 0 means one per core.
    pub count: u32,
    /// Queueing delay at which a worker sheds load. If all its work waits longer than this for 100
    /// ms, client requests beyond 16 at a time get 503 `overloaded` until it catches up.
    pub late_max: Duration,
    /// Whether to migrate busy connections to as few workers as possible under light load,
    /// which saves CPU time.
    pub pack: bool,
}

impl Default for WorkersConfig {
    fn default() -> Self {
        Self { count: 0, late_max: Duration::from_millis(300), pack: true }
    }
}

impl WorkersConfig {
    pub fn threads(&self, cores: usize) -> usize {
        if self.count == 0 { cores.max(1) } else { self.count as usize }
    }
}

/// Logging to standard error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Log format: `json`, `text`, or `auto` for text on a terminal and JSON otherwise.
    pub format: LogFormat,
    /// Log level filter, such as `info` or `info,kvasir::peer=debug`.
    pub filter: String,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { format: LogFormat::Auto, filter: "info".to_string() }
    }
}

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    Auto,
    /// One JSON object per line.
    Json,
    /// Human-readable lines.
    Text,
}

#[cfg(test)]
mod tests;
