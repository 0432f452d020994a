//! Outstanding failure detector probes that this node sent or is relaying.

use std::collections::BTreeSet;

use crate::id::NodeId;

/// Intervals after the first probe at which probing times out.
pub(super) const PROBE_TIMEOUT_INTERVALS: u64 = 2;

/// An indirect probe that this node runs on behalf of other nodes.
#[derive(Debug)]
pub(super) struct ProbeRelay {
    pub(super) requesters: Vec<NodeId>,
    /// The member's (refutation, counter) when it was pinged.
    pub(super) pinged_version: (u32, u64),
    pub(super) pinged_ms: u64,
}

/// The members last asked to probe indirectly, and whether any of them replied.
#[derive(Debug, Default)]
pub(super) struct ProbeRound {
    pub(super) helpers: BTreeSet<NodeId>,
    pub(super) replied: bool,
}
