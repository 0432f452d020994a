//! Why a node serves no data though it runs. One place decides, so that probes, metrics, clients and
//! peers are told the same.
//!
//! The machine of a member changes by a recorded relocate alone. Whatever else could change it (a document put by
//! hand, a second join) would let two copies come to share a machine unseen. With the rule, that happens only where
//! the node itself says so, and every status then names the copies.

use kvasir_core::gossip::NotServing;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{Document, OperationKind, OperationRecord, OperationState};

/// The reason, the gravest first. Nothing stored is changed by any of them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// Another process runs on a copy of this volume, and the cluster listens to that one. Final for
    /// this start.
    #[error(
        "the cluster uses another process at {address}, which runs on a clone of this volume \
         (boot {boot}). try: stop that process and restart this node, or start this node with an \
         empty data directory"
    )]
    Twin {
        /// The boot of the other.
        boot: u64,
        /// Its peer address.
        address: String,
    },
    /// The volume was put back to an older state, say, and copies on it that count were not rebuilt yet.
    /// Passes when they are.
    #[error("{0}")]
    PutBack(String),
    /// The volume belongs to another cluster than the nodes that it was told to ask. Passes when a
    /// member of its own cluster is heard, or at the next start with other seeds.
    #[error(
        "the volume belongs to cluster {own}, but the seed {seed} belongs to cluster {other}. \
         try: use seeds of the volume's cluster, or an empty data directory to join the other \
         cluster"
    )]
    OtherCluster {
        /// That of the volume.
        own: ClusterId,
        /// That of the seed.
        other: ClusterId,
        /// Which seed answered so.
        seed: String,
    },
    /// The newest document does not name the node. Passes when it joins.
    #[error("node {node} is not a member as of epoch {epoch}")]
    NotMember {
        node: NodeId,
        /// Of the document.
        epoch: u64,
    },
    /// It has no generation yet: a majority of the members was not heard. Passes when it is.
    #[error(
        "this member has no generation yet: it has not heard from a majority of the other \
         members. try: again in 2 s"
    )]
    NoGeneration,
    /// The others have not been asked yet, or it is not known where they are. Passes within seconds.
    #[error(
        "starting: discovering the other members and checking for a volume rollback. try: again \
         in 2 s"
    )]
    Starting,
}

impl Unfit {
    /// Every stable code.
    pub const CODES: [&'static str; 6] =
        ["twin", "put_back", "other_cluster", "not_member", "starting", "no_generation"];

    /// A stable word for metrics.
    pub fn code(&self) -> &'static str {
        let number = match self {
            Self::Twin { .. } => 0,
            Self::PutBack(_) => 1,
            Self::OtherCluster { .. } => 2,
            Self::NotMember { .. } => 3,
            Self::Starting => 4,
            Self::NoGeneration => 5,
        };
        Self::CODES[number]
    }

    /// What the others are told of it. A twin and a node of another cluster are not heard, and a start is
    /// over within seconds.
    pub fn told(&self) -> Option<NotServing> {
        match self {
            Self::PutBack(_) => Some(NotServing::NeedsRebuild),
            Self::NotMember { .. } => Some(NotServing::NotMember),
            Self::Twin { .. } | Self::OtherCluster { .. } | Self::Starting | Self::NoGeneration => {
                None
            }
        }
    }

    /// Is this a node that left with everything given away, which is the last that the document remembers of it?
    /// It may stand between clients and owners until it stops. One that was replaced may not.
    pub fn has_left(&self, document: &Document) -> bool {
        let Self::NotMember { node, .. } = self else { return false };
        let names = |record: &&OperationRecord| {
            [record.operation.node, record.replaces()].contains(&Some(*node))
        };
        let last = document.operations.values().filter(names).max_by_key(|record| record.started);
        last.is_some_and(|record| {
            let ended = matches!(record.state, OperationState::Done | OperationState::Finished(_));
            record.operation.kind == OperationKind::Leave && ended
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use kvasir_core::ring::{
        BucketSettings, Member, MemberState, NewCluster, Operation, Summary, TokenSecret,
    };

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn document() -> Document {
        let place = Member {
            machine: "m".into(),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".into(),
            weight: 1,
            state: MemberState::Active,
        };
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([1; 32]),
            partition_bits: 1,
            members: BTreeMap::from([(id(1), place)]),
            replication: BTreeMap::from([("dc1".into(), 1)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("a machine for one copy").0
    }

    #[test]
    fn only_whose_last_operation_is_a_leave_that_ended_has_left() {
        let summary = |replaces| Summary { replaces, moves: 4, moved: 4, bytes: 0 };
        let (left, back) = (OperationKind::Leave, OperationKind::Join);
        let finished = || OperationState::Finished(summary(None));
        let cancelled = || OperationState::Cancelled(summary(None));
        let of = |records: &[(OperationKind, u8, OperationState)]| {
            let mut document = document();
            for (at, (kind, node, state)) in records.iter().enumerate() {
                let (kind, node, also) = (*kind, Some(id(*node)), BTreeSet::new());
                let operation = Operation { kind, node, member: None, rebalance: true, also };
                let (state, started) = (state.clone(), at as u64 + 2);
                let record = OperationRecord { operation, state, started, finished: started };
                // The ids say nothing of the order.
                document.operations.insert(format!("{}", 9 - at), record);
            }
            Unfit::NotMember { node: id(2), epoch: 9 }.has_left(&document)
        };
        assert!(of(&[(left, 2, finished())]) && of(&[(left, 2, OperationState::Done)]));
        assert!(of(&[(back, 2, finished()), (left, 2, finished()), (left, 3, cancelled())]));
        assert!(!of(&[]) && !of(&[(left, 3, finished())]) && !of(&[(left, 2, cancelled())]));
        // It left and came back, and then another took its place.
        let replaced = OperationState::Finished(summary(Some(id(2))));
        let replaced = (OperationKind::Replace, 4, replaced);
        assert!(!of(&[(left, 2, finished()), (back, 2, finished()), replaced.clone()]));
        assert!(!of(&[(left, 2, cancelled()), replaced]));
        assert!(!Unfit::Starting.has_left(&document()));
    }
}
