//! What the control thread remembers between measurements of the members' clocks, and whether the
//! node must wait for the cluster time before it serves.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_core::id::NodeId;

/// How long a starting node waits for all members, before a majority will do.
const STARTUP_WAIT_MS: u64 = 2_000;

/// All times are milliseconds since boot.
#[derive(Default)]
pub struct Timekeeping {
    first_round_ms: Option<u64>,
    /// Whether the last round began after [`STARTUP_WAIT_MS`].
    pub(super) has_waited: bool,
    /// Whether the last clocks that answered were too far apart to start from.
    pub(super) is_disputed: bool,
    /// The members that answered in the last round.
    answered: BTreeSet<NodeId>,
    /// Whether the node served before its cluster had cluster time. It does not stop for the raise.
    pub(super) has_served: bool,
    /// How many milliseconds each wrong clock was ahead in the last round.
    pub wrong_clocks: BTreeMap<NodeId, i64>,
}

impl Timekeeping {
    pub(super) fn record(&mut self, began_ms: u64, answered: impl Iterator<Item = NodeId>) {
        self.has_waited =
            began_ms >= *self.first_round_ms.get_or_insert(began_ms) + STARTUP_WAIT_MS;
        self.answered = answered.collect();
    }

    /// Whether a member may yet supply the time, given those that are up. That also applies when a
    /// node that started alone finds its peers. The wait ends only with an answer, or when the
    /// member is down: one that is too slow to tell the time may still complete a quorum.
    pub(super) fn awaits(&self, mut up: impl Iterator<Item = NodeId>) -> bool {
        !self.has_waited || up.any(|node| !self.answered.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_waits_at_its_start_and_for_each_member_that_is_up() {
        let (mut state, peer) = (Timekeeping::default(), NodeId::from_bytes([1; 16]));
        for (began_ms, awaits) in [(500, true), (2_500, false), (60_000, false)] {
            state.record(began_ms, [].into_iter());
            assert_eq!(state.awaits([].into_iter()), awaits);
            assert!(state.awaits([peer].into_iter()));
        }
        state.record(61_000, [peer].into_iter());
        assert!(!state.awaits([peer].into_iter()));
        state.record(62_000, [].into_iter());
        assert!(state.awaits([peer].into_iter()), "it may have learned the time since");
    }
}
