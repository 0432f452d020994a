//! Bounds of the client port, all from the configuration. Plain data.

use std::time::Duration;

use kvasir_core::limits::VALUE_DEFAULT_MAX_BYTES;
use kvasir_core::ring::DATABASES;

/// What one listener allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpLimits {
    /// Largest request body in bytes: the largest value.
    pub value_max_bytes: usize,
    /// Largest value of the Redis port.
    pub redis_value_max_bytes: usize,
    /// Deadline of a request without `timeout`.
    pub timeout_default: Duration,
    /// Largest `timeout`.
    pub timeout_max: Duration,
    /// From the first byte of a head, or from accepting the connection, to the end of the head.
    pub head_timeout: Duration,
    /// Between two requests on one connection.
    pub idle_timeout: Duration,
    /// A body may take this long, and longer by one second for each `body_bytes_per_second`.
    pub body_timeout: Duration,
    /// Slowest body that is waited for once `body_timeout` is over, and slowest reader of an answer once
    /// `write_timeout` is.
    pub body_bytes_per_second: usize,
    /// How long a client may leave an answer unread before it is cut off. It may take longer for it by one second
    /// for each `body_bytes_per_second`.
    pub write_timeout: Duration,
    /// Connections of this listener.
    pub connections_max: usize,
    /// Further ones that watch keys.
    pub watch_connections: usize,
    /// Bytes of request bodies held at once by this listener; more is refused with 503.
    pub bodies_max_bytes: usize,
    /// Bytes of answers that clients of this listener have not read. Beyond it reads are refused with 503, and each
    /// of these answers must be read within `write_timeout`.
    pub answers_max_bytes: u64,
    /// Pages whose browsers may use this port.
    pub origins: Vec<String>,
}

impl HttpLimits {
    /// The largest value of a bucket. What a Redis client stored must fit when it is restored or imported.
    pub fn value_max_bytes_of(&self, bucket: &[u8]) -> usize {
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
