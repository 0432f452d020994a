//! Settings of the Redis interface.

use kvasir_core::limits::{
    COLLECTION_DEFAULT_MAX_BYTES, VALUE_DEFAULT_MAX_BYTES, VALUE_HARD_MAX_BYTES,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Config, Size};

/// The Redis interface. It uses the timeouts and memory limits of the `http` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RedisConfig {
    /// Listen address (`host:port`) for Redis clients, such as `127.0.0.1:6379`. If unset, the
    /// interface is disabled. Must be a loopback address unless `access.file` or
    /// `access.unauthenticated` is set.
    pub listen: Option<String>,
    /// Maximum Redis connections per worker. Further connections are rejected.
    pub connections_max: u32,
    /// Maximum size of a value, up to 16 MiB. If unset, 16 MiB, or `http.value_max_bytes` if that
    /// is below its default.
    pub value_max_bytes: Option<Size>,
    /// Size up to which clients may grow a hash, set, sorted set or list, at most 16 MiB. Use
    /// the same value on all nodes.
    pub collection_max_bytes: Size,
    /// Memory for the large collections that are in use. A command on one that is not in this cache
    /// first loads it whole. If unset, a quarter of the memory limit, or 512 MiB without a limit.
    pub collection_cache_bytes: Option<Size>,
    /// Size above which a collection is large: it is cached, and stored and sent as changes.
    pub large_collection_bytes: Size,
    /// Size of the pages into which a database of mode `serial` divides its collections, from 64B
    /// to 1MiB. It applies to each page when that is next written.
    pub page_bytes: Size,
    /// Maximum total size of the commands that a connection buffers while its client does not read
    /// replies. Beyond it, they and all later ones get an error.
    pub pipeline_max_bytes: Size,
    /// Maximum total size of the messages that wait for one subscriber. Beyond it, the subscriber
    /// is disconnected.
    pub subscriber_max_bytes: Size,
    /// For test clusters: a database that is created by its first command gets the mode `serial`
    /// instead of `redis`. Use the same value on all nodes.
    pub serial_by_default: bool,
}

impl RedisConfig {
    /// Returns the size of the collection cache, given that any memory limit has been applied.
    pub fn collection_cache_bytes(&self) -> usize {
        self.collection_cache_bytes.map_or(512 << 20, |size| size.bytes())
    }
}

impl Default for RedisConfig {
    fn default() -> Self {
        Self {
            listen: None,
            connections_max: 1_024,
            value_max_bytes: None,
            collection_max_bytes: Size(COLLECTION_DEFAULT_MAX_BYTES as u64),
            collection_cache_bytes: None,
            large_collection_bytes: Size(4 << 10),
            page_bytes: Size(4 << 10),
            pipeline_max_bytes: Size(64 << 20),
            subscriber_max_bytes: Size(32 << 20),
            serial_by_default: false,
        }
    }
}

impl Config {
    /// Returns the value size limit of the Redis interface. If it is unset, an HTTP limit below the
    /// default applies to Redis too.
    pub fn redis_value_max_bytes(&self) -> Size {
        let lowered =
            Some(self.http.value_max_bytes).filter(|size| size.0 < VALUE_DEFAULT_MAX_BYTES as u64);
        self.redis.value_max_bytes.or(lowered).unwrap_or(Size(VALUE_HARD_MAX_BYTES as u64))
    }
}
