//! Request and response types of the admin API, shared by the node, the CLI and the operator.
//!
//! A node serves these on its admin port. `docs/reference/admin.md` documents them, and a test
//! keeps the two in sync. JSON fields are camelCase. Requests reject unknown fields, so that a
//! misspelt option is an error instead of a silent default. Responses may gain fields, and readers
//! ignore unknown ones. Every error is a [`Problem`] with a stable `code`.
//!
//! Fields that end in `Ms` are durations or times in milliseconds, and fields that end in `Bytes`
//! are sizes. Digests and tags are lower-case hexadecimal strings, because JSON readers that store
//! numbers as floats would corrupt 64-bit values.

pub mod activity;
pub mod advice;
pub mod assemble;
pub mod buckets;
pub mod cluster;
pub mod datacenters;
pub mod feature_level;
pub mod health;
pub mod journal;
mod levels;
pub mod location;
pub mod operations;
pub mod owners;
pub mod planned;
pub mod probes;
pub mod problem;
pub mod recovery;
pub mod repair;
pub mod replacement;
pub mod replica;
pub mod routes;
pub mod sharing;
pub mod small_files;
pub mod status;
pub mod stopping;
pub mod text;
pub mod top;
pub mod whoami;

pub use activity::Activity;
pub use assemble::StatusInputs;
pub use buckets::{BucketList, BucketResponse, ClearResponse, ClusterIdentity};
pub use cluster::{BucketDefaults, DocumentPut, DocumentResponse, InitRequest, RecoverRequest};
pub use datacenters::{DatacenterStatus, Outage, Service};
pub use feature_level::{FeatureLevelStatus, LevelBlocker, LevelBlockerReason};
pub use health::{PartitionHealth, Safety, Verdict};
pub use journal::{JournalLeader, JournalStatus};
pub use kvasir_core::ring::operation::loss::Loss;
pub use operations::{
    NodePlan, OperationKind, OperationPlan, OperationRequest, OperationState, OperationStatus,
    PartitionName, PlannedMove, PlannedRemoval, Risk, RiskLevel,
};
pub use owners::{KeyOwner, KeyOwners, ReplicaSummary};
pub use planned::{FewestMachines, MachineRisk};
pub use probes::{Probe, ProbeCheck, ProbeStatus};
pub use problem::{ApiResult, Problem};
pub use recovery::RecoveryPlan;
pub use repair::{
    Comparison, ComparisonCause, LateWrite, PriorityPeer, RepairAction, RepairRequest,
    RepairStatus, TreeStatus,
};
pub use replacement::Replacement;
pub use replica::{ActorName, DotName, ReplicaRead, ReplicaSibling, VersionRow};
pub use sharing::SharedMachine;
pub use status::{
    AccessStatus, Advice, ClusterStatus, DefaultsStatus, DiskDamage, HandoffLoad, Liveness,
    NodeLoad, NodeStatus, PressureLoad, ReclaimBlocker, ReclaimLoad, Status, TlsStatus,
};
pub use stopping::StopObstacle;
pub use top::Top;
pub use whoami::{Denial, Whoami};

#[cfg(test)]
mod tests;
