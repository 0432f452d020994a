//! The reasons why a running node serves no data. They are decided in one place, so that probes,
//! metrics, clients and peers all get the same reason.
//!
//! Running on another machine than the cluster document lists is not such a reason. The document
//! changes a member's machine only through a relocate operation, since any other way could put two
//! replicas on one machine unnoticed. After a relocate, every status lists such replicas.

use kvasir_core::gossip::NotServingCause;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{Document, OperationKind, OperationRecord, OperationState};

/// Ordered by severity, highest first. None of them changes stored data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotServingReason {
    /// A recovery has given this node up. Permanent.
    #[error(
        "the cluster was recovered without this node, which serves nothing any more. try: stop it, \
         delete its data directory, and let it join as a new node"
    )]
    GivenUp,
    /// The cluster uses another process that runs on a clone of this volume. Lasts until restart.
    #[error(
        "the cluster uses another process at {address}, which runs on a clone of this volume \
         (boot {boot}). try: stop the process on the copy or on the older directory, and restart \
         the other"
    )]
    DuplicateProcess {
        /// The other process's boot number.
        boot: u64,
        /// The other process's peer address.
        address: String,
    },
    /// The volume has stale data, for example after a rollback. Ends when all replicas are rebuilt.
    #[error("{0}")]
    RolledBack(String),
    /// The volume and the seeds belong to different clusters. Clears on contact with a majority of
    /// the volume's cluster, or after a restart with other seeds.
    #[error(
        "the volume belongs to cluster {own}, but the seed {seed} belongs to cluster {other}. \
         try: use seeds of the volume's cluster, or, if you do not need this volume's data, an \
         empty data directory to join the other cluster"
    )]
    OtherCluster {
        /// The volume's cluster.
        own: ClusterId,
        /// The seed's cluster.
        other: ClusterId,
        seed: String,
    },
    /// The newest document does not list the node. Clears when it joins.
    #[error("node {node} is not a member as of epoch {epoch}")]
    NotMember { node: NodeId, epoch: u64 },
    /// The node has no reclaim generation until it has reached a majority of the members.
    #[error(
        "this member has no generation yet: it has not heard from a majority of the other \
         members. try: again in 2 s"
    )]
    NoGeneration,
    /// The peers have not been discovered or queried yet. Clears within seconds.
    #[error(
        "starting: discovering the other members and checking for a volume rollback. try: again \
         in 2 s"
    )]
    Starting,
    /// No running member has the cluster time, and their clocks are too far apart to give one.
    /// Clears when enough members agree, or the wrong clock is corrected.
    #[error(
        "the members that have started disagree about the time by more than 2 s, and too few \
         agree to tell which clock is right. try: start the other members, or synchronize the clocks \
         (timedatectl)"
    )]
    ClocksDisagree,
    /// The cluster was last run by an older version. Clears when a majority has raised the level.
    #[error(
        "the cluster is at feature level 8, at which this version serves nothing. try: stop the \
         members that run an older version, and start a majority on this one; or run 0.9 on every \
         node, without a hold, until `kvasir status` shows level 9"
    )]
    LevelTooLow,
    /// The node has received a newer cluster document and cannot store it. Clears when it can.
    #[error(
        "this node cannot store the cluster document of epoch {epoch}: {cause}. try: use another \
         node, and free space on this one's volume, expand it or repair it"
    )]
    DocumentNotStored { epoch: u64, cause: String },
}

impl NotServingReason {
    pub const CODES: [&'static str; 10] = [
        "twin",
        "put_back",
        "other_cluster",
        "not_member",
        "starting",
        "no_generation",
        "given_up",
        "clocks_disagree",
        "level_too_low",
        "document_not_stored",
    ];

    /// Returns a stable label for metrics.
    pub fn code(&self) -> &'static str {
        let number = match self {
            Self::DuplicateProcess { .. } => 0,
            Self::RolledBack(_) => 1,
            Self::OtherCluster { .. } => 2,
            Self::NotMember { .. } => 3,
            Self::Starting => 4,
            Self::NoGeneration => 5,
            Self::GivenUp => 6,
            Self::ClocksDisagree => 7,
            Self::LevelTooLow => 8,
            Self::DocumentNotStored { .. } => 9,
        };
        Self::CODES[number]
    }

    /// Returns the reason to gossip, if any. The other reasons need none, because peers ignore a
    /// duplicate process and a node of another cluster, and startup and the raise after it
    /// end within seconds. A node that lacks a document gossips its old epoch and its full disk.
    pub fn to_gossip(&self) -> Option<NotServingCause> {
        match self {
            Self::RolledBack(_) => Some(NotServingCause::NeedsRebuild),
            Self::NotMember { .. } | Self::GivenUp => Some(NotServingCause::NotMember),
            Self::ClocksDisagree => Some(NotServingCause::ClocksDisagree),
            Self::DuplicateProcess { .. }
            | Self::OtherCluster { .. }
            | Self::Starting
            | Self::LevelTooLow
            | Self::DocumentNotStored { .. }
            | Self::NoGeneration => None,
        }
    }

    /// Whether the last recorded operation on this node is a completed leave. Such a node may
    /// forward client requests to owners until it stops. A replaced node may not.
    pub fn has_left(&self, document: &Document) -> bool {
        let Self::NotMember { node, .. } = self else { return false };
        let involves_node = |record: &&OperationRecord| {
            [record.operation.node, record.replaces()].contains(&Some(*node))
        };
        let last =
            document.operations.values().filter(involves_node).max_by_key(|record| record.started);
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
        BucketSettings, Member, MemberState, NewCluster, Operation, OperationSummary, TokenSecret,
    };

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn document() -> Document {
        let member = Member {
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
            members: BTreeMap::from([(id(1), member)]),
            replication: BTreeMap::from([("dc1".into(), 1)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("one machine suffices for one replica").0
    }

    #[test]
    fn has_left_requires_a_completed_leave_as_last_operation() {
        let summary = |replaces| OperationSummary { replaces, moves: 4, moved: 4, bytes: 0 };
        let (leave, join) = (OperationKind::Leave, OperationKind::Join);
        let finished = || OperationState::Finished(summary(None));
        let cancelled = || OperationState::Cancelled(summary(None));
        let has_left_after = |records: &[(OperationKind, u8, OperationState)]| {
            let mut document = document();
            for (at, (kind, node, state)) in records.iter().enumerate() {
                let (kind, node, also) = (*kind, Some(id(*node)), BTreeSet::new());
                let operation = Operation { node, also, ..Operation::new(kind) };
                let (state, started) = (state.clone(), at as u64 + 2);
                let record = OperationRecord { operation, state, started, finished: started };
                // The IDs deliberately do not follow the order of the operations.
                document.operations.insert(format!("{}", 9 - at), record);
            }
            NotServingReason::NotMember { node: id(2), epoch: 9 }.has_left(&document)
        };
        assert!(
            has_left_after(&[(leave, 2, finished())])
                && has_left_after(&[(leave, 2, OperationState::Done)])
        );
        assert!(has_left_after(&[
            (join, 2, finished()),
            (leave, 2, finished()),
            (leave, 3, cancelled())
        ]));
        assert!(
            !has_left_after(&[])
                && !has_left_after(&[(leave, 3, finished())])
                && !has_left_after(&[(leave, 2, cancelled())])
        );
        // The node left, rejoined, and was then replaced.
        let replaced = OperationState::Finished(summary(Some(id(2))));
        let replaced = (OperationKind::Replace, 4, replaced);
        assert!(!has_left_after(&[
            (leave, 2, finished()),
            (join, 2, finished()),
            replaced.clone()
        ]));
        assert!(!has_left_after(&[(leave, 2, cancelled()), replaced]));
        assert!(!NotServingReason::Starting.has_left(&document()));
    }
}
