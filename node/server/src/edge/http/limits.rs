//! Limits of the client port, taken from the configuration.

use std::time::Duration;

use kvasir_core::limits::{COLLECTION_DEFAULT_MAX_BYTES, VALUE_DEFAULT_MAX_BYTES};
use kvasir_core::ring::DATABASES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpLimits {
    /// Maximum size of a value, and thus of its request body.
    pub value_max_bytes: usize,
    /// Maximum size of a value on the Redis port.
    pub redis_value_max_bytes: usize,
    /// Maximum size of a Redis hash, set, sorted set or list.
    pub collection_max_bytes: usize,
    /// Timeout of a request without a `timeout` parameter.
    pub timeout_default: Duration,
    /// Maximum value of the `timeout` parameter.
    pub timeout_max: Duration,
    /// Time allowed for a request head, from its first byte or from accepting the connection.
    pub head_timeout: Duration,
    /// Time allowed between two requests on one connection.
    pub idle_timeout: Duration,
    /// Time allowed for a body, plus one second for each `body_bytes_per_second` received.
    pub body_timeout: Duration,
    /// Minimum rate for sending a body after `body_timeout`, and for reading a response after
    /// `write_timeout`.
    pub body_bytes_per_second: usize,
    /// Time allowed for reading a response, plus one second for each `body_bytes_per_second` read.
    pub write_timeout: Duration,
    pub connections_max: usize,
    /// Additional connections allowed for requests that wait for a key to change.
    pub watch_connections: usize,
    /// Memory for request bodies on this listener. Requests beyond it get 503.
    pub bodies_max_bytes: usize,
    /// Memory for responses that this listener's clients have not read. Beyond it, reads get 503
    /// and each unread response must be read within `write_timeout`.
    pub answers_max_bytes: u64,
    /// Origins allowed to use this port from a browser (CORS).
    pub origins: Vec<String>,
}

impl HttpLimits {
    /// Returns the maximum value size in a bucket. Redis databases also allow the Redis port's
    /// limit, so that values stored by Redis clients can be restored or imported over HTTP.
    pub fn value_max_bytes_for(&self, bucket: &[u8]) -> usize {
        match DATABASES.iter().any(|name| name.as_bytes() == bucket) {
            true => self.value_max_bytes.max(self.redis_value_max_bytes),
            false => self.value_max_bytes,
        }
    }
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            value_max_bytes: VALUE_DEFAULT_MAX_BYTES,
            redis_value_max_bytes: VALUE_DEFAULT_MAX_BYTES,
            collection_max_bytes: COLLECTION_DEFAULT_MAX_BYTES,
            timeout_default: Duration::from_secs(5),
            timeout_max: Duration::from_secs(60),
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(10),
            body_bytes_per_second: 64 * 1024,
            write_timeout: Duration::from_secs(30),
            connections_max: 4_096,
            watch_connections: 8_192,
            bodies_max_bytes: 256 << 20,
            answers_max_bytes: 256 << 20,
            origins: Vec::new(),
        }
    }
}

/// Limit on migrated connections per host and port. Batches gain little from more.
const MIGRATION_SLOTS_MAX: usize = 64;

/// Returns how many migrated connections a host accepts. They may use at most a sixteenth of its
/// `requests_max`, and a quarter of its memory budget if each transfers a value of maximum size.
pub fn migration_slots(limits: &HttpLimits, requests_max: usize) -> usize {
    let bytes = (limits.bodies_max_bytes as u64).min(limits.answers_max_bytes);
    let values = bytes / 4 / limits.value_max_bytes.max(1) as u64;
    MIGRATION_SLOTS_MAX.min(requests_max / 16).min(usize::try_from(values).unwrap_or(usize::MAX))
}
