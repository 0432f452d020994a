//! Whether a node may be stopped now. `kvasir status --wait` and the operator both ask every
//! member, and judge the responses here.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::text::{grouped, short_id};
use crate::{Liveness, PriorityPeer, RepairStatus, Status, Verdict};
use kvasir_core::id::NodeId;

/// A reason not to stop a node yet, most serious first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopObstacle {
    NotUp(NodeId),
    /// The verdict of `node` is not `SAFE`.
    Unsafe {
        node: NodeId,
        sentence: String,
    },
    HandoffFailed {
        node: NodeId,
        reason: String,
    },
    /// `peer` missed writes that no hint covers, and one of the two nodes has no Merkle tree.
    Unrepairable {
        node: NodeId,
        peer: NodeId,
    },
    /// The number of partitions that are moving.
    Moving(u32),
    /// Not every member has the latest cluster document.
    Spreading,
    /// `node` holds hints or fallback replicas.
    HandingOff {
        node: NodeId,
        writes: u64,
    },
    /// `peer` has not answered a write of `node`.
    Replicating {
        node: NodeId,
        peer: NodeId,
    },
    /// `node` or `peer` may have missed writes that no hint covers.
    Repairing {
        node: NodeId,
        /// `None` if `node` names none.
        peer: Option<NodeId>,
        partitions: u64,
        paused: bool,
    },
}

impl fmt::Display for StopObstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotUp(node) => write!(out, "node {} is not up", short_id(*node)),
            Self::Unsafe { node, sentence } => {
                write!(out, "node {} reports: {sentence}", short_id(*node))
            }
            Self::HandoffFailed { node, reason } => {
                write!(out, "hinted handoff is unavailable on node {}: {reason}", short_id(*node))
            }
            Self::Moving(count) => write!(out, "{count} partitions are moving"),
            Self::Spreading => out.write_str("not every member has the latest cluster document"),
            Self::HandingOff { node, writes } => {
                let (name, writes) = (short_id(*node), grouped(*writes));
                write!(out, "node {name} still has {writes} writes to hand off")
            }
            Self::Unrepairable { node, peer } => {
                let (name, peer) = (short_id(*node), short_id(*peer));
                write!(
                    out,
                    "node {peer} missed writes for which node {name} has no hints, and only \
                     anti-entropy can bring them: restart both with repair.enabled"
                )
            }
            Self::Replicating { node, peer } => {
                let (name, peer) = (short_id(*node), short_id(*peer));
                write!(out, "node {peer} has yet to confirm writes of node {name}")
            }
            Self::Repairing { node, peer, partitions, paused } => {
                let (name, count) = (short_id(*node), grouped(*partitions));
                let peer = peer.map_or("other nodes".into(), |id| format!("node {}", short_id(id)));
                let paused = match paused {
                    true => ", and its anti-entropy is paused: run `kvasir repair resume` on it",
                    false => "",
                };
                write!(
                    out,
                    "node {name} has yet to repair any missed writes with {peer} \
                     ({count} partitions to compare){paused}"
                )
            }
        }
    }
}

impl Status {
    pub fn stop_obstacle(&self) -> Option<StopObstacle> {
        let node = self.answered_by;
        let mut members = self.nodes.iter().filter(|row| row.member.is_some());
        if let Some(row) = members.find(|row| row.liveness != Liveness::Alive) {
            return Some(StopObstacle::NotUp(row.id));
        }
        if self.safety.verdict != Verdict::Safe {
            return Some(StopObstacle::Unsafe { node, sentence: self.safety.sentence.clone() });
        }
        if self.partitions.moving > 0 {
            return Some(StopObstacle::Moving(self.partitions.moving));
        }
        if self.cluster.as_ref().is_some_and(|cluster| !cluster.settled) {
            return Some(StopObstacle::Spreading);
        }
        let pending = self.nodes.iter().find_map(|row| row.load.as_ref()?.handoff.as_ref())?;
        let writes = pending.hints + pending.fallback_replicas;
        Some(match pending.failure.clone() {
            Some(reason) => StopObstacle::HandoffFailed { node, reason },
            None => StopObstacle::HandingOff { node, writes },
        })
    }
}

impl StopObstacle {
    /// Judges the members' responses to `GET /v1/repair`. A write that has been unanswered for less
    /// than `in_flight` is no obstacle, because a busy cluster always has some.
    pub fn from_repairs(
        members: &BTreeMap<NodeId, &RepairStatus>,
        in_flight: Duration,
    ) -> Option<Self> {
        let has_tree = |node: NodeId| members.get(&node).is_none_or(|it| it.tree.is_some());
        let all_have_trees = members.keys().all(|node| has_tree(*node));
        let mut obstacles = Vec::new();
        for (&node, repair) in members {
            let repairing = |peer, partitions| Self::Repairing {
                node,
                peer,
                partitions,
                paused: repair.paused,
            };
            for &PriorityPeer { node: peer, partitions, missed_writes } in &repair.compared_first {
                if has_tree(node) && has_tree(peer) {
                    obstacles.push(repairing(Some(peer), partitions.into()));
                } else if missed_writes {
                    obstacles.push(Self::Unrepairable { node, peer });
                }
            }
            // A node of 0.9 names no peer for these, as after its restart.
            let unchecked = repair.never_compared.max(repair.differing_partitions);
            if unchecked > 0 && all_have_trees && repair.compared_first.is_empty() {
                obstacles.push(repairing(None, unchecked));
            }
            let late = repair.late_write.filter(|it| Duration::from_millis(it.for_ms) >= in_flight);
            obstacles.extend(late.map(|late| Self::Replicating { node, peer: late.node }));
        }
        obstacles.into_iter().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LateWrite, TreeStatus};
    use kvasir_core::ring::fixtures::node;

    fn idle() -> RepairStatus {
        RepairStatus { tree: Some(TreeStatus::default()), ..RepairStatus::default() }
    }

    fn judge(first: &RepairStatus, second: &RepairStatus) -> Option<StopObstacle> {
        let members = BTreeMap::from([(node(1), first), (node(2), second)]);
        StopObstacle::from_repairs(&members, Duration::from_secs(1))
    }

    #[test]
    fn replicas_that_a_node_has_not_compared_since_its_start_are_an_obstacle() {
        assert_eq!(judge(&idle(), &idle()), None);
        let restarted = RepairStatus { never_compared: 64, ..idle() };
        let text = judge(&restarted, &idle()).unwrap().to_string();
        assert!(text.contains("with other nodes (64 partitions to compare)"), "{text}");
    }

    #[test]
    fn without_a_merkle_tree_only_writes_that_are_known_to_be_missed_are_an_obstacle() {
        let waiting = |missed_writes| RepairStatus {
            compared_first: vec![PriorityPeer { node: node(2), partitions: 3, missed_writes }],
            never_compared: 3,
            ..idle()
        };
        assert!(matches!(judge(&waiting(false), &idle()), Some(StopObstacle::Repairing { .. })));
        assert_eq!(judge(&waiting(false), &RepairStatus::default()), None);
        assert_eq!(
            judge(&waiting(true), &RepairStatus::default()),
            Some(StopObstacle::Unrepairable { node: node(1), peer: node(2) })
        );
    }

    #[test]
    fn recent_writes_in_flight_are_no_obstacle() {
        let late = |for_ms| RepairStatus {
            late_write: Some(LateWrite { node: node(2), for_ms }),
            ..idle()
        };
        assert_eq!(judge(&late(999), &idle()), None);
        assert_eq!(
            judge(&late(1_000), &idle()),
            Some(StopObstacle::Replicating { node: node(1), peer: node(2) })
        );
    }
}
