//! What `kvasir dev` tells its nodes to do with their frames, to show what a bad network does: one line of JSON over
//! the standard input that ties each node to it.

use std::collections::BTreeSet;

use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// The longest that frames are held back, in milliseconds: each waits in memory.
pub const DELAY_MAX_MS: u64 = 10_000;

/// Everything that one node is to do; replaces what it was told before.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Orders {
    /// Frames to these nodes are lost.
    pub cut: BTreeSet<NodeId>,
    /// All others are sent this much later.
    pub delay_ms: u64,
}
