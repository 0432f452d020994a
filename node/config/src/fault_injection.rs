//! Network fault injection for `kvasir dev`: which peer frames a node drops or delays, sent as one
//! line of JSON on the node's standard input.

use std::collections::BTreeSet;

use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// The longest that frames are held back, in milliseconds: each waits in memory.
pub const DELAY_MAX_MS: u64 = 10_000;

/// The faults that one node injects; replaces all earlier ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Orders {
    /// Frames to these nodes are lost.
    pub cut: BTreeSet<NodeId>,
    /// All others are sent this much later.
    pub delay_ms: u64,
}
