//! Settings of the slow log.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;

/// The log of slow requests, which `SLOWLOG`, `kvasir top` and the console show.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SlowLogConfig {
    /// A request is slow if it takes this long, including its waits for the disk and other nodes.
    pub threshold: Duration,
    /// Number of slow requests that a node keeps in memory, at most 4096. With 0, it only counts them.
    pub entries: u32,
}

impl Default for SlowLogConfig {
    fn default() -> Self {
        Self { threshold: Duration(std::time::Duration::from_millis(10)), entries: 128 }
    }
}
