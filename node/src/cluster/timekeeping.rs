//! What the control thread remembers between measurements of the members' clocks, and whether the
//! node must wait for the cluster time before it serves.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;

/// How long a starting node waits for all members, before a majority will do.
const STARTUP_WAIT_MS: u64 = 2_000;
/// How long a node without an agreed time waits for the answer of a member that is up.
const MEMBER_WAIT_MS: u64 = 5_000;

/// All times are milliseconds since boot.
#[derive(Default)]
pub struct Timekeeping {
    first_round_ms: Option<u64>,
    /// Whether the last round began after [`STARTUP_WAIT_MS`].
    pub(super) has_waited: bool,
    /// Whether the last clocks that answered were too far apart to start from.
    pub(super) is_disputed: bool,
    /// For each member that is up, when the wait for its first answer ends.
    awaited_until_ms: BTreeMap<NodeId, u64>,
    /// Whether the node served before its cluster had cluster time. It does not stop for the raise.
    pub(super) has_served: bool,
    /// How many milliseconds each wrong clock was ahead in the last round.
    pub wrong_clocks: BTreeMap<NodeId, i64>,
}

impl Timekeeping {
    /// Records a round, with each member that was asked and whether it has answered.
    pub(super) fn record(&mut self, began_ms: u64, asked: impl Iterator<Item = (NodeId, bool)>) {
        self.has_waited =
            began_ms >= *self.first_round_ms.get_or_insert(began_ms) + STARTUP_WAIT_MS;
        let until = |(node, has_answered): (NodeId, bool)| {
            let earlier = self.awaited_until_ms.get(&node).copied();
            (node, if has_answered { 0 } else { earlier.unwrap_or(began_ms + MEMBER_WAIT_MS) })
        };
        self.awaited_until_ms = asked.map(until).collect();
    }

    /// Whether a member may yet supply the time, given those that are up. That also applies when a
    /// node that started alone finds its peers.
    pub(super) fn awaits(&self, mut up: impl Iterator<Item = NodeId>, now_ms: u64) -> bool {
        let is_pending = |node| self.awaited_until_ms.get(&node).is_none_or(|ms| now_ms < *ms);
        !self.has_waited || up.any(is_pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_waits_at_its_start_and_for_each_member_that_appears() {
        let (mut state, peer) = (Timekeeping::default(), NodeId::from_bytes([1; 16]));
        for (began_ms, awaits) in [(500, true), (2_500, false)] {
            state.record(began_ms, [].into_iter());
            assert_eq!(state.awaits([].into_iter(), began_ms), awaits);
        }
        assert!(state.awaits([peer].into_iter(), 3_000), "it was not asked yet");
        for (began_ms, awaits) in [(3_000, true), (7_000, true), (8_000, false)] {
            state.record(began_ms, [(peer, false)].into_iter());
            assert_eq!(state.awaits([peer].into_iter(), began_ms), awaits);
        }
        state.record(9_000, [].into_iter());
        assert!(state.awaits([peer].into_iter(), 9_000), "it was down, and is back");
        state.record(9_000, [(peer, true)].into_iter());
        assert!(!state.awaits([peer].into_iter(), 9_000));
    }
}
