//! Decides whether a cluster document (`child`) may follow the previous one (`parent`). Every
//! acceptor runs this check before it promises or accepts, so no proposer can commit an illegal
//! change.
//!
//! These never change: the cluster ID and name, the seed, the token secret, the recoveries,
//! the default bucket mode, a declared bucket's mode, and a finished operation. In each
//! partition one replica slot changes at a time (`table`), as planned by running operations
//! (`operations`). A member joins with no slots, and may leave once no slot names it. It may change
//! its weight, rack and zone, but never its data center.
//!
//! A member's machine changes only through a relocate that is recorded in the same epoch and
//! changes nothing else about the member, or through an update. The planner never puts two replicas
//! on one machine, but a relocate may. The node has already moved, and a document that denied it
//! would hide the risk (see `kvasir_admin_api::SharedMachine`).

use crate::id::NodeId;
use crate::ring::document::check::InvalidDocument;
use crate::ring::document::record::{OperationKind, OperationRecord};
use crate::ring::document::{Document, SealedDocument};

mod operations;
mod table;

/// Why a document may not follow its parent. Retrying with the same child fails again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IllegalChange {
    /// The child is invalid on its own.
    #[error("not a valid document: {0}")]
    Invalid(#[from] InvalidDocument),
    #[error("the epoch must be {expected}, not {found}")]
    Epoch { expected: u64, found: u64 },
    #[error("the parent hash does not match the document of the previous epoch")]
    Parent,
    #[error("`{0}` cannot be changed")]
    Identity(&'static str),
    #[error("`replication` cannot be edited. try: kvasir ring apply replicas")]
    Replication,
    /// The level fell, or rose together with a member that has not confirmed it.
    #[error("`featureLevel` cannot be edited: it rises once every member has confirmed it")]
    FeatureLevel,
    /// The number of partitions changed, other than by a legal doubling.
    #[error(
        "`partitionBits` can only increase by one, while no operation is running, and both \
         halves of a partition must keep its slots"
    )]
    PartitionBits,
    #[error("partition {index} changed by more than one step of one slot")]
    Table {
        /// The first such partition.
        index: usize,
    },
    /// No such transition exists, or its proofs are insufficient.
    #[error("illegal slot transition in partition {index}: {missing}")]
    SlotTransition { index: usize, missing: String },
    #[error("partition {index} does not match the move recorded by a running operation")]
    MoveRecord { index: usize },
    #[error("the new owner of partition {index} shares a machine with another replica")]
    MachineShared { index: usize },
    #[error("member {0} still owns partitions and cannot leave")]
    MemberOwns(NodeId),
    #[error("member {0} cannot change its data center")]
    MemberMoved(NodeId),
    #[error("member {0} can change its machine only through a relocate in the same document")]
    MachineChanged(NodeId),
    #[error("operation {0} is a relocate and may change only the machine of one member")]
    Relocate(String),
    #[error("the mode of bucket {0} cannot be changed once the bucket is declared")]
    BucketMode(String),
    #[error("the default bucket mode cannot be changed once the cluster is formed")]
    DefaultsMode,
    #[error("bucket {0} was declared and cannot be undeclared")]
    BucketRemoved(String),
    /// A clear is undone, was not announced, or comes with other changes.
    #[error("`clears` cannot be edited. try: kvasir bucket clear")]
    Clear,
    /// A finished operation changed, or was evicted before an older one.
    #[error("operation {0} is finished and cannot be changed")]
    Operation(String),
    /// A running operation changed other than through its moves' transitions, or ended early.
    #[error(
        "operation {0} is running: only its moves may change, and it ends when they are complete"
    )]
    OperationStep(String),
}

impl IllegalChange {
    /// Returns a stable, machine-readable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "invalid_document",
            Self::Epoch { .. } => "wrong_epoch",
            Self::Parent => "wrong_parent",
            Self::Identity(_) => "identity_changed",
            Self::Replication => "replication_changed",
            Self::FeatureLevel => "feature_level_changed",
            Self::PartitionBits => "partition_bits_changed",
            Self::Table { .. } => "table_changed",
            Self::SlotTransition { .. } => "arrow_refused",
            Self::MoveRecord { .. } => "move_not_recorded",
            Self::MachineShared { .. } => "machine_shared",
            Self::MemberOwns(_) => "member_owns_partitions",
            Self::MemberMoved(_) => "member_moved",
            Self::MachineChanged(_) => "machine_changed",
            Self::Relocate(_) => "relocate_changes_more",
            Self::BucketMode(_) => "bucket_mode_changed",
            Self::DefaultsMode => "defaults_mode_changed",
            Self::BucketRemoved(_) => "bucket_removed",
            Self::Clear => "clears_changed",
            Self::Operation(_) => "finished_operation_changed",
            Self::OperationStep(_) => "running_operation_changed",
        }
    }
}

/// Checks that `child` may follow `parent`, and returns the first violation found.
pub fn check_child(parent: &SealedDocument, child: &SealedDocument) -> Result<(), IllegalChange> {
    let expected = parent.epoch + 1;
    if child.epoch != expected {
        return Err(IllegalChange::Epoch { expected, found: child.epoch });
    }
    if child.parent_hash != Some(parent.hash()) {
        return Err(IllegalChange::Parent);
    }
    check_identity(parent, child)?;
    check_feature_level(parent, child)?;
    check_members(parent, child)?;
    child.validate()?;
    table::check_table(parent, child)?;
    check_buckets(parent, child)?;
    operations::check_operations(parent, child)
}

fn check_identity(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    let fixed = [
        ("clusterId", parent.cluster_id == child.cluster_id),
        ("clusterName", parent.cluster_name == child.cluster_name),
        ("seed", parent.seed == child.seed),
        ("tokenSecret", parent.token_secret == child.token_secret),
        ("recoveries", parent.recoveries == child.recoveries),
    ];
    if let Some((field, _)) = fixed.into_iter().find(|(_, same)| !same) {
        return Err(IllegalChange::Identity(field));
    }
    if *super::reshaping::replication_after(parent, child) != child.replication {
        return Err(IllegalChange::Replication);
    }
    Ok(())
}

fn check_feature_level(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    let is_legal = child.feature_level == parent.feature_level
        || (child.feature_level > parent.feature_level && child.members == parent.members);
    is_legal.then_some(()).ok_or(IllegalChange::FeatureLevel)
}

fn check_members(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    for (&id, before) in &parent.members {
        match child.members.get(&id) {
            None if parent.owns_anything(id) => return Err(IllegalChange::MemberOwns(id)),
            Some(after) if after.datacenter != before.datacenter => {
                return Err(IllegalChange::MemberMoved(id));
            }
            Some(after)
                if after.machine != before.machine && !has_new_relocate(parent, child, id) =>
            {
                return Err(IllegalChange::MachineChanged(id));
            }
            _ => {}
        }
    }
    check_relocates(parent, child)
}

fn new_records<'a>(
    parent: &'a Document,
    child: &'a Document,
) -> impl Iterator<Item = (&'a String, &'a OperationRecord)> {
    child.operations.iter().filter(|(id, _)| !parent.operations.contains_key(*id))
}

fn has_new_relocate(parent: &Document, child: &Document, node: NodeId) -> bool {
    let is_relocate = |record: &OperationRecord| {
        record.operation.kind == OperationKind::Relocate && record.operation.node == Some(node)
    };
    new_records(parent, child)
        .any(|(_, record)| is_relocate(record) || record.operation.updated.contains_key(&node))
}

/// Checks that each new relocate changes its member's machine as requested, and nothing else.
fn check_relocates(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    for (id, record) in new_records(parent, child) {
        let operation = &record.operation;
        if operation.kind != OperationKind::Relocate {
            continue;
        }
        let entry =
            |document: &Document| operation.node.and_then(|n| document.members.get(&n).cloned());
        let expected = entry(parent).zip(operation.member.as_ref()).map(|(before, requested)| {
            crate::ring::Member { machine: requested.machine.clone(), ..before }
        });
        if expected.is_none() || expected != entry(child) || expected != operation.member {
            return Err(IllegalChange::Relocate(id.clone()));
        }
    }
    Ok(())
}

fn check_buckets(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    if child.defaults.mode != parent.defaults.mode {
        return Err(IllegalChange::DefaultsMode);
    }
    let is_floor_legal = child.fence_floor_us == parent.fence_floor_us
        || (child.fence_floor_us > parent.fence_floor_us && parent.feature_level.has_10());
    if !parent.allows_clears_of(child) || !is_floor_legal {
        return Err(IllegalChange::Clear);
    }
    for (name, before) in &parent.buckets {
        match child.buckets.get(name) {
            None => return Err(IllegalChange::BucketRemoved(name.to_string())),
            Some(after) if after.mode != before.mode => {
                return Err(IllegalChange::BucketMode(name.to_string()));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
