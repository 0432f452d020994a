//! Operation metrics: how many are running, waiting or failed, and this node's rebuild progress.
//! Derived from the cluster document and gossip, without counters.

use std::collections::BTreeMap;

use kvasir_admin_api::{OperationKind, OperationStatus};
use kvasir_core::gossip::MemberView;
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::ending;
use kvasir_core::ring::operation::reports::MoveReport;
use kvasir_core::ring::{Document, MoveStage};

/// Counts of the operations in the newest cluster document.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OperationMetrics {
    /// Operations that are moving data and are not blocked.
    pub running: u64,
    /// Operations whose moves wait for a node that is down, not serving or behind.
    pub waiting: u64,
    /// Failed operations whose work is still incomplete.
    pub failed: u64,
    /// This node's replicas in a running rebuild: waiting, moving and done.
    pub rebuilt: [u64; 3],
    /// Bytes of keys and records in the replicas that are done.
    pub rebuilt_bytes: u64,
}

impl OperationMetrics {
    /// `me` is the node whose rebuild is counted.
    pub fn from_document(
        document: &Document,
        members: &[MemberView],
        reports: &BTreeMap<NodeId, MoveReport>,
        me: NodeId,
    ) -> Self {
        let mut metrics = Self::default();
        for (id, record) in &document.operations {
            if ending::is_unresolved_failure(document, record) {
                metrics.failed += 1;
            }
            if !record.is_running() {
                continue;
            }
            let status = OperationStatus::from_record(id, record)
                .with_wait_reason(document, members, reports);
            match status.message {
                None => metrics.running += 1,
                Some(_) => metrics.waiting += 1,
            }
            let is_rebuild = record.operation.kind == OperationKind::Rebuild;
            for replica_move in
                record.moves().iter().filter(|replica_move| is_rebuild && replica_move.to == me)
            {
                let stage = match replica_move.stage {
                    MoveStage::Waiting => 0,
                    MoveStage::Moving => 1,
                    MoveStage::Moved => 2,
                    MoveStage::Dropped => continue,
                };
                metrics.rebuilt[stage] += 1;
                metrics.rebuilt_bytes += replica_move.bytes;
            }
        }
        metrics
    }
}
