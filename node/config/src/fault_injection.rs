//! Network fault injection for `kvasir dev`: which peer frames a node drops or delays, sent as one
//! line of JSON on the node's standard input.

use std::collections::BTreeSet;

use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// Bounded because delayed frames wait in memory.
pub const DELAY_MAX_MS: u64 = 10_000;

/// The faults that one node injects. Each message replaces all earlier rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct FaultRules {
    /// Frames to these nodes are dropped.
    pub cut: BTreeSet<NodeId>,
    /// The delay of all other frames.
    pub delay_ms: u64,
}
