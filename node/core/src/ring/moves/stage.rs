//! The state machine of a replica slot that moves to another node: its stages, the nodes that serve
//! it in each, and the transitions. The parent module has the diagram and defines *fenced*.

use serde::{Deserialize, Serialize};

/// A node in one *tenure*, a continuous period of holding a replica. Two tenures of the same node
/// are different holders, and data and acknowledgements from one do not count for the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Holder<N> {
    pub node: N,
    /// The tenure: the epoch in which the node gained the partition.
    pub since: u64,
}

/// The stage of a slot. During a move, `from` is the old holder and `to` the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum SlotStage<N> {
    Stable(Holder<N>),
    /// Step 1 of a move. Both holders store writes. The old one serves reads and is copied.
    Copying {
        from: Holder<N>,
        to: Holder<N>,
    },
    /// Step 2 of a move. Both holders store writes, and the new one serves reads.
    Switched {
        from: Holder<N>,
        to: Holder<N>,
    },
    /// Step 1 of a replace or rebuild. The slot counts toward no quorum while the other holders are
    /// being fenced. The new holder already merges from the fenced ones.
    Fencing {
        /// The holder that a cancel restores. `None` in a rebuild, or after step 2 has begun.
        back: Option<Holder<N>>,
        /// The new holder. In a rebuild, this is the same node in a new tenure.
        to: Holder<N>,
    },
    /// Step 2 of a replace or rebuild. The new holder stores writes and merges, but is not read.
    Merging {
        to: Holder<N>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Transition {
    /// A stable slot begins to move.
    Begin,
    /// From step 1 to step 2 of a move.
    Switch,
    /// From step 2 of a move or a replace to the new holder alone.
    Finish,
    /// From step 1 back to the old holder.
    Cancel,
    /// A new tenure replaces a holder that is dead or whose replica is unusable.
    Replace,
    /// From step 1 to step 2 of a replace.
    Admit,
}

impl<N: Copy + Eq> SlotStage<N> {
    /// Returns the holders that must all store a write for the slot to count. If none, it cannot.
    pub fn writers(&self) -> impl Iterator<Item = Holder<N>> + use<N> {
        let both = match *self {
            Self::Stable(holder) => [Some(holder), None],
            Self::Copying { from, to } | Self::Switched { from, to } => [Some(from), Some(to)],
            Self::Fencing { .. } => [None, None],
            Self::Merging { to } => [Some(to), None],
        };
        both.into_iter().flatten()
    }

    pub fn reader(&self) -> Option<Holder<N>> {
        match *self {
            Self::Stable(holder) => Some(holder),
            Self::Copying { from, .. } => Some(from),
            Self::Switched { to, .. } => Some(to),
            Self::Fencing { .. } | Self::Merging { .. } => None,
        }
    }

    /// Whether the slot counts as one acknowledgement, given which holders stored the write.
    ///
    /// An acknowledgement is recorded as the [`Holder`] that sent it. It remains valid under a
    /// newer entry version if and only if that version names the same node in the same tenure.
    pub fn is_acknowledged(&self, stored: impl Fn(Holder<N>) -> bool) -> bool {
        let mut writers = self.writers().peekable();
        writers.peek().is_some() && writers.all(stored)
    }

    /// Whether the slot has received a fallback replica, which may be deleted once this holds for
    /// all slots of one entry version. In `Fencing` no holder can receive it, so handoff waits.
    pub fn is_handoff_complete(&self, stored: impl Fn(Holder<N>) -> bool) -> bool {
        self.is_acknowledged(stored)
    }

    /// Returns the tenure in which this slot names `node`, if any. A holder that a cancel could
    /// restore is still named, so that it keeps its data.
    pub fn tenure(&self, node: N) -> Option<u64> {
        self.holders().find(|holder| holder.node == node).map(|holder| holder.since)
    }

    /// Returns every holder that the slot names. None of these nodes may leave the cluster.
    pub fn holders(&self) -> impl Iterator<Item = Holder<N>> + use<N> {
        let (back, incoming) = match *self {
            Self::Fencing { back, to } => (back, Some(to)),
            _ => (None, None),
        };
        self.writers().chain(back).chain(incoming)
    }

    pub fn is_moving(&self) -> bool {
        !matches!(self, Self::Stable(_))
    }

    pub fn incoming(&self) -> Option<Holder<N>> {
        match *self {
            Self::Stable(_) => None,
            Self::Copying { to, .. }
            | Self::Switched { to, .. }
            | Self::Fencing { to, .. }
            | Self::Merging { to } => Some(to),
        }
    }

    /// Returns the stage after `Begin` in the cluster document of `epoch`, if the slot is stable
    /// and `to` is another node.
    pub fn begin(&self, to: N, epoch: u64) -> Option<Self> {
        match *self {
            Self::Stable(from) if from.node != to => {
                Some(Self::Copying { from, to: Holder { node: to, since: epoch } })
            }
            _ => None,
        }
    }

    pub fn forward(&self) -> Option<(Transition, Self)> {
        match *self {
            Self::Stable(_) => None,
            Self::Copying { from, to } => Some((Transition::Switch, Self::Switched { from, to })),
            Self::Fencing { to, .. } => Some((Transition::Admit, Self::Merging { to })),
            Self::Switched { to, .. } | Self::Merging { to } => {
                Some((Transition::Finish, Self::Stable(to)))
            }
        }
    }

    /// Returns the stage after `Cancel`, if step 2 has not begun and there is a holder to restore.
    pub fn cancel(&self) -> Option<Self> {
        match *self {
            Self::Copying { from, .. } | Self::Fencing { back: Some(from), .. } => {
                Some(Self::Stable(from))
            }
            _ => None,
        }
    }

    /// Returns the stage after `Replace`, which assigns the slot to `to` with tenure `epoch` from
    /// any stage. If `to` is the current holder, this is a rebuild.
    ///
    /// A cancel can restore only a holder that has counted toward quorums so far and is not being
    /// rebuilt. After step 2 there is no such holder, because restoring the move's new holder would
    /// skip the fence of the old one.
    pub fn replace(&self, to: N, epoch: u64) -> Self {
        let back = match *self {
            Self::Stable(from) | Self::Copying { from, .. } => Some(from),
            Self::Fencing { back, .. } => back,
            Self::Switched { .. } | Self::Merging { .. } => None,
        };
        Self::Fencing {
            back: back.filter(|holder| holder.node != to),
            to: Holder { node: to, since: epoch },
        }
    }

    /// Returns the transition that leads to `after` in the document of `epoch`, if there is one.
    pub fn transition_to(&self, after: &Self, epoch: u64) -> Option<Transition> {
        if let Some((transition, _)) = self.forward().filter(|(_, stage)| stage == after) {
            return Some(transition);
        }
        if self.cancel().is_some_and(|stage| stage == *after) {
            return Some(Transition::Cancel);
        }
        match *after {
            Self::Copying { to, .. } if self.begin(to.node, epoch) == Some(*after) => {
                Some(Transition::Begin)
            }
            Self::Fencing { to, .. } if self.replace(to.node, epoch) == *after => {
                Some(Transition::Replace)
            }
            _ => None,
        }
    }
}
