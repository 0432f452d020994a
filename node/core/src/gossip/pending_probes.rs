//! Outstanding failure detector probes that this node sent or is relaying.

use std::collections::BTreeSet;

use crate::id::NodeId;

/// Intervals between the first question and the end of patience.
pub(super) const ANSWER_INTERVALS: u64 = 2;

/// Others that wait for a sign of life of a member.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) askers: Vec<NodeId>,
    /// What was known of the member when it was pinged: (refutation, counter).
    pub(super) known: (u32, u64),
    pub(super) asked_ms: u64,
}

/// The helpers of the last round, and whether any of them answered.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) helpers: BTreeSet<NodeId>,
    pub(super) answered: bool,
}
