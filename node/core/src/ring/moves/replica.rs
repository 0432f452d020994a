//! Rules for when a node may keep its replica of a partition, serve reads from it, or send it to
//! other nodes. The parent module defines *slot*, *entry*, *holder*, *tenure* and *fenced*.
//!
//! A node serves a request only under the entry version that it has persisted. An older request is
//! rejected; a newer one makes the node fetch and persist the newer cluster document first
//! ([`admit`]). A request holds a guard from this check until its change is visible, and the node
//! counts as fenced only once no older request still holds one (`node/server/src/replica/view.rs`).

use super::stage::{Holder, SlotStage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Serve,
    /// The request's version is newer. Fetch and persist that document, then check again.
    AdoptFirst,
    /// The request's version is older. Reject it without applying it, and return the newer entry.
    Refuse,
}

pub fn admit(local_version: u64, request_version: u64) -> Admission {
    match request_version.cmp(&local_version) {
        std::cmp::Ordering::Less => Admission::Refuse,
        std::cmp::Ordering::Equal => Admission::Serve,
        std::cmp::Ordering::Greater => Admission::AdoptFirst,
    }
}

/// Whether a replica may have lost data, or forgotten the fences and copies that it reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicaCondition {
    Intact,
    /// Data may be missing, or may include keys that other replicas have erased, because an SSTable
    /// was quarantined or the node missed two reclaim generations. The node's earlier reports still
    /// hold, and it accepts and keeps new writes.
    Incomplete,
    /// The volume was rolled back, so the node may also have forgotten fences that it reported. The
    /// replica serves neither writes nor reads.
    RolledBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LocalReplica<N> {
    /// The node, and the tenure in which it collected this data.
    pub holder: Holder<N>,
    /// Possible losses during this tenure. Only a new tenure resets the condition.
    pub condition: ReplicaCondition,
}

/// The action a node takes on its replica after it persists a partition entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaAction<N> {
    /// The slot names the node in the replica's tenure, so nothing changes.
    Keep,
    /// A new tenure begins. Start empty, and set the old data aside; it must never be served,
    /// merged or streamed.
    Begin(Holder<N>),
    /// The slot names the node in a tenure that has already begun, but the volume has no record of
    /// it, so the volume was rolled back. Set the data aside, mark this tenure `RolledBack`, and
    /// request a rebuild.
    Lost(Holder<N>),
    /// The slot does not name the node, which stops serving it. This alone deletes no data.
    Retired,
}

/// Chooses the action for the local replica, if any, when the node persists `version` of an entry
/// in which its slot is in `stage`.
///
/// A tenure can begin in step 1, in step 2 of a replace (if the node was slow), or in the first
/// document. In any other stage the node must have begun it already, or the slot could not have
/// advanced that far.
///
/// `rollback_floor` is 0 until the node detects that its volume was rolled back. It is then the
/// highest epoch, accepted or chosen, that the node saw while recovering its Paxos votes. A tenure
/// up to that epoch may predate the rollback, so the node may already have reported a complete copy
/// that it has since lost.
pub fn replica_action<N: Copy + Eq>(
    replica: Option<LocalReplica<N>>,
    node: N,
    stage: &SlotStage<N>,
    version: u64,
    rollback_floor: u64,
) -> ReplicaAction<N> {
    let Some(since) = stage.tenure(node) else { return ReplicaAction::Retired };
    let holder = Holder { node, since };
    if replica.is_some_and(|replica| replica.holder == holder) {
        return ReplicaAction::Keep;
    }
    let may_begin = match *stage {
        SlotStage::Stable(_) => version == since,
        SlotStage::Switched { .. } => false,
        SlotStage::Copying { to, .. }
        | SlotStage::Fencing { to, .. }
        | SlotStage::Merging { to } => to == holder,
    };
    if may_begin && since > rollback_floor {
        ReplicaAction::Begin(holder)
    } else {
        ReplicaAction::Lost(holder)
    }
}

impl<N: Copy + Eq> LocalReplica<N> {
    /// Returns the holder to name in write acknowledgements, or `None` if writes are refused.
    pub fn acknowledges_as(&self, stage: &SlotStage<N>) -> Option<Holder<N>> {
        let named = stage.writers().find(|holder| *holder == self.holder);
        named.filter(|_| self.condition != ReplicaCondition::RolledBack)
    }

    pub fn serves_reads(&self, stage: &SlotStage<N>) -> bool {
        self.is_intact() && stage.reader() == Some(self.holder)
    }

    /// Whether the new holder may copy this replica. `version` is the entry version that the node
    /// has persisted, which must be that of step 1 or later.
    pub fn may_be_streamed(&self, stage: &SlotStage<N>, version: u64) -> bool {
        match *stage {
            SlotStage::Copying { from, to } => {
                self.is_intact() && from == self.holder && version >= to.since
            }
            _ => false,
        }
    }

    /// Whether the slot's new holder may merge from this replica, which belongs to *another* slot.
    /// `version` is the entry version that the node has persisted.
    pub fn may_be_merged(&self, stage: &SlotStage<N>, version: u64) -> bool {
        match *stage {
            SlotStage::Fencing { to, .. } | SlotStage::Merging { to } => {
                self.is_intact() && to.node != self.holder.node && version >= to.since
            }
            _ => false,
        }
    }

    /// Whether the node is the slot's new holder and may report its copy as complete.
    pub fn can_issue_proof(&self, stage: &SlotStage<N>) -> bool {
        self.is_intact() && stage.incoming() == Some(self.holder)
    }

    fn is_intact(&self) -> bool {
        self.condition == ReplicaCondition::Intact
    }
}
