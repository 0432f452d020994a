//! Whether a node may be stopped now. `kvasir status --wait` and the operator both ask every
//! member, and judge the responses here.

use std::fmt;

use crate::text::{grouped, short_id};
use crate::{Liveness, RepairStatus, Status, Verdict};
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
    /// The number of partitions that are moving.
    Moving(u32),
    /// Not every member has the latest cluster document.
    Spreading,
    /// `node` holds hints or fallback replicas.
    HandingOff {
        node: NodeId,
        writes: u64,
    },
    /// `peer` missed writes that no hint covers.
    Repairing {
        node: NodeId,
        peer: NodeId,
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
            Self::Repairing { node, peer, paused } => {
                let (name, peer) = (short_id(*node), short_id(*peer));
                let paused = if *paused { ", and its anti-entropy is paused" } else { "" };
                write!(out, "node {name} has yet to repair missed writes with node {peer}{paused}")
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

impl RepairStatus {
    /// `node` is the member that gave this response.
    pub fn stop_obstacle(&self, node: NodeId) -> Option<StopObstacle> {
        let peer = self.compared_first.first()?.node;
        Some(StopObstacle::Repairing { node, peer, paused: self.paused })
    }
}
