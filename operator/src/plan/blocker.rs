//! Reasons why the cluster does not match its spec. Each is reported in a status condition, with a
//! stable reason and a message that gives the remedy.

use crate::crd::condition;
use crate::render::names;

/// A problem that blocks a change or degrades the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Blocker {
    /// The spec cannot be rendered.
    #[error("{0}")]
    InvalidSpec(String),
    /// The nodes would refuse a setting in `spec.config`.
    #[error("{0}; pods keep their earlier settings")]
    BadSetting(String),
    /// The API server rejects an object that was rendered from the spec.
    #[error("{0}; this object is unchanged, and the others are still reconciled")]
    ObjectRejected(String),
    #[error(
        "the cluster has not reached feature level 9, so this operator does not change it: go back \
         to the operator of 0.9, set spec.image to 0.9, remove spec.featureLevelMax, and upgrade \
         the operator once status.featureLevel is 9"
    )]
    FeatureLevelTooLow,
    #[error(
        "the volumes belong to cluster `{found}`, but the spec names `{wanted}`, and clusterName \
         cannot change: delete this KVCluster, which retains the volumes, and recreate it with \
         clusterName `{found}`, or use a different metadata.name to get new volumes"
    )]
    ClusterNameMismatch { found: String, wanted: String },
    #[error(
        "the volumes belong to a cluster with replication factors {found}, but the spec has \
         {wanted}: to use them, set replication.factors to {found}, with enough nodes for them, \
         and change it once the cluster is Valid; or use a different metadata.name to get new volumes"
    )]
    ReplicationMismatch { found: String, wanted: String },
    #[error(
        "the spec removes {what}. If that is a mistake, as by a rollback, restore the earlier spec. \
         Otherwise confirm it{request}"
    )]
    RemovalNotConfirmed { what: String, request: String },
    #[error(
        "the volumes belong to a cluster with spec.{field}, and removing that would expose its \
         data: {remedy}"
    )]
    WouldOpen { field: &'static str, remedy: String },
    #[error(
        "spec.clientService.type would let anyone outside Kubernetes read and write all data: set \
         spec.tls and spec.access first, or confirm with spec.unauthenticated: true"
    )]
    WouldExpose,
    #[error(
        "rack {rack} still has nodes in {found}, but the spec puts it in {wanted}: nodes cannot \
         move with their rack; rename the rack in the spec"
    )]
    RackLocationMismatch { rack: String, found: String, wanted: String },
    #[error(
        "the volumes belong to different clusters ({0}), and the operator cannot choose between \
         them: remove the volumes that do not belong here"
    )]
    SeveralClusters(String),
    #[error(
        "pod {pod} cannot join, because its volume belongs to cluster {found}: if you do not need \
         its data, delete PVC {claim} and the pod to start it on an empty volume"
    )]
    ForeignVolume {
        pod: String,
        claim: String,
        /// The cluster that the volume belongs to.
        found: String,
    },
    #[error(
        "the volumes hold cluster {0}, but this KVCluster was formed as another, of which no node \
         responds: to use them, delete and recreate the KVCluster, with \
         spec.storage.retention.whenDeleted at Retain"
    )]
    OtherCluster(String),
    #[error(
        "cluster {0} was already formed, but every responding node has an empty volume, and a \
         cluster is never formed twice: restore its volumes, or delete and recreate the KVCluster"
    )]
    VolumesLost(String),
    /// A new, empty cluster would be formed although an earlier cluster's volumes exist.
    #[error(
        "PVC {claim} was retained from rack {rack}, which the spec does not have: restore the earlier \
         spec.topology.racks to use its data, or delete the retained PVCs to start an empty cluster"
    )]
    RetainedRack { claim: String, rack: String },
    #[error(
        "PVC {claim} was retained, but the spec has no pod for it: raise spec.nodes until rack \
         {rack} has {nodes} to use its data, and lower it again once the cluster is ready, or delete \
         the retained PVCs to start an empty cluster"
    )]
    RetainedPod { claim: String, rack: String, nodes: i32 },
    #[error("{} exists and belongs to another owner: {}", .0, names::remedy_for_taken(.0))]
    NameTaken(String),
    /// The Secret that every pod mounts belongs to another owner.
    #[error(
        "no pods are created, because Secret {secret} exists and belongs to another owner: \
         remove it, or label it kvasir.dev/cluster={cluster} to use its `token` as this \
         cluster's admin token"
    )]
    SecretTaken { secret: String, cluster: String },
    #[error("cannot form the cluster yet: waiting for {0}")]
    NotFormable(String),
    #[error(
        "data center {datacenter} has pods on {workers} Kubernetes nodes, but replication factor \
         {copies} requires {copies}: add Kubernetes nodes, or create the cluster with a lower \
         factor"
    )]
    TooFewKubeNodes {
        datacenter: String,
        /// The number of distinct Kubernetes nodes in the data center.
        workers: usize,
        copies: i32,
    },
    #[error(
        "{pod} cannot leave: the remaining pods in data center {datacenter} run on {machines} \
         Kubernetes nodes, but replication factor {copies} requires {copies}; revert spec.nodes, \
         or add a Kubernetes node and move one of the pods there"
    )]
    TooFewMachines {
        pod: String,
        datacenter: String,
        /// The number of distinct Kubernetes nodes that run the remaining members.
        machines: usize,
        copies: i32,
    },
    #[error(
        "{pod} cannot leave: it holds {bytes} bytes, but the other volumes in its data center \
         have {free} bytes free; increase storage.size, delete data, or revert spec.nodes"
    )]
    TooLittleSpace {
        pod: String,
        bytes: u64,
        /// Total free bytes on the remaining nodes.
        free: u64,
    },
    #[error("cannot schedule {pods}: {help}; the scheduler reports: {said}")]
    Unschedulable {
        pods: String,
        /// The cause, and the field or command that fixes it.
        help: String,
        /// The scheduler's message.
        said: String,
    },
    /// A volume is smaller than its PVC requests.
    #[error("PVC {volume} has {has} of the requested {wanted}: {why}")]
    VolumeExpanding {
        volume: String,
        has: String,
        wanted: String,
        /// The explanation in the PVC's conditions.
        why: String,
    },
    #[error("no node can leave rack {rack} until its replacement has joined: {why}")]
    RackWaiting { rack: String, why: String },
    #[error("the topology change is waiting: {0}")]
    ChangeWaiting(String),
    #[error("cannot identify the node in {0}: it is not removed until it responds")]
    UnidentifiedNode(String),
    #[error("topology changes require a majority of the members: {0}")]
    NoMajority(String),
    #[error("the rollout is waiting: {0}")]
    RingNotHealthy(String),
    /// A member is not up.
    #[error("{0}")]
    MembersDown(String),
    #[error(
        "Kubernetes node {worker} no longer exists, and no other can mount the volume of {pod}; \
         its replicas are rebuilt from the other nodes once the PVC is deleted: {then}"
    )]
    KubeNodeLost {
        pod: String,
        worker: String,
        /// The operator's next action, or the remedy.
        then: String,
    },
    #[error(
        "pod {pod} started on an empty volume (PVC {claim}): the replicas of node {node} are \
         lost; {then}"
    )]
    LostVolume {
        pod: String,
        /// The ID of the lost member.
        node: String,
        claim: String,
        then: &'static str,
    },
    #[error(
        "node {node} is down, and the empty node in {pod} does not replace it, because PVC {claim}, \
         which no pod mounts, may hold it: delete that PVC if it is left from a scale-down, or \
         raise spec.nodes so that a pod mounts it"
    )]
    UnmountedVolume { node: String, pod: String, claim: String },
    /// Nothing is replaced or given up, because of an untried PVC.
    #[error("{0}")]
    VolumeNotStarted(String),
    #[error(
        "too few replicas are intact to rebuild the rest: bring back the volumes of {pods} if you \
         can. Otherwise make sure that their old nodes stay off, and give up {writes}{request}"
    )]
    LossNotAccepted { pods: String, writes: String, request: String },
    #[error(
        "a recovery gave up the node in {pod}, which can never serve again: start it empty with \
         {command}"
    )]
    GivenUp { pod: String, command: String },
    #[error(
        "{claims} being deleted, which cannot be undone. Do not delete or stop pods, since the data \
         goes with them: {then}. Evictions, rollouts and hibernation wait"
    )]
    VolumesDeleting { claims: String, then: &'static str },
    #[error("pod {pod} has taken Kubernetes node {worker} from the member in {member}: {remedy}")]
    Displaced { pod: String, member: String, worker: String, remedy: String },
    #[error("{0}")]
    DiskFull(String),
    /// A member's verdict is not `SAFE`, for a reason that has no blocker of its own.
    #[error("{0}")]
    ReplicasAtRisk(String),
    #[error("pod {pod} takes no clients, because of its {why}; correct spec.podTemplate")]
    SidecarFailing { pod: String, why: String },
    #[error(
        "the node in {pod} is stopped with its volume mounted, for example for {exec} {pod} -- \
         kvasir recover --quarantine /var/lib/kvasir; remove spec.stoppedPod to start it"
    )]
    PodStopped { pod: String, exec: String },
    #[error("spec.stoppedPod names {pod}, which is not stopped yet: {why}")]
    StopWaiting { pod: String, why: String },
    /// An owner reference could not be removed.
    #[error("do not delete this KVCluster, because what it should retain would go with it: {0}")]
    NotRetained(String),
    /// The nodes permanently rejected an operation.
    #[error("the nodes refused operation {id}: {why}")]
    OperationRejected { id: String, why: String },
    #[error("operation {id} failed: {why}")]
    OperationFailed { id: String, why: String },
    #[error(
        "the restore failed: {why}. Fix the cause and delete Job {job} to resume, correct spec.restoreFrom, or \
         remove it to open the cluster as it is"
    )]
    RestoreFailed { why: String, job: String },
    /// A cluster with `restoreFrom` was recreated on retained volumes.
    #[error("{0}")]
    RestoreOverData(String),
    /// A source of the access file cannot be used.
    #[error("{0}")]
    AccessInvalid(String),
    #[error(
        "{pod} does not accept the operator's admin token: {why}; a changed Secret {secret} takes up to two \
         minutes to reach the pods; if the token is refused for longer, delete the Secret so that the operator recreates it"
    )]
    Unauthorized { pod: String, secret: String, why: String },
    /// Kubernetes cannot create or start a pod.
    #[error("{0}")]
    PodBlocked(String),
    #[error(
        "{0}: its failure would lose several replicas at once; add or free a Kubernetes node, \
         and the operator will move them apart"
    )]
    SharedMachine(String),
}

impl Blocker {
    pub fn reason(&self) -> &'static str {
        match self {
            Self::InvalidSpec(_) => "Unusable",
            Self::BadSetting(_) => "BadConfig",
            Self::ObjectRejected(_) => "ObjectRefused",
            Self::FeatureLevelTooLow => "FeatureLevelTooLow",
            Self::ClusterNameMismatch { .. } => "ClusterNameDiffers",
            Self::ReplicationMismatch { .. } => "ReplicationDiffers",
            Self::RemovalNotConfirmed { .. } => "RemovalNotConfirmed",
            Self::WouldOpen { .. } => "WouldOpen",
            Self::WouldExpose => "WouldExpose",
            Self::VolumesDeleting { .. } => "VolumesDeleting",
            Self::RackLocationMismatch { .. } => "RackElsewhere",
            Self::SeveralClusters(_) => "SeveralClusters",
            Self::ForeignVolume { .. } => "ForeignVolume",
            Self::OtherCluster(_) => "OtherCluster",
            Self::VolumesLost(_) => "VolumesLost",
            Self::RetainedRack { .. } => "RetainedRack",
            Self::RetainedPod { .. } => "RetainedVolume",
            Self::NameTaken(_) | Self::SecretTaken { .. } => "NameTaken",
            Self::NotFormable(_) => "WaitingForNodes",
            Self::TooFewKubeNodes { .. } => "TooFewWorkers",
            Self::TooFewMachines { .. } => "TooFewMachines",
            Self::TooLittleSpace { .. } => "TooLittleSpace",
            Self::Unschedulable { .. } => "Unschedulable",
            Self::VolumeExpanding { .. } => "VolumeGrows",
            Self::RackWaiting { .. } => "RackWaits",
            Self::ChangeWaiting(_) => "ChangeWaits",
            Self::UnidentifiedNode(_) => "NodeUnknown",
            Self::NoMajority(_) => "NoMajority",
            Self::RingNotHealthy(_) => "RingNotHealthy",
            Self::MembersDown(_) => "MembersDown",
            Self::KubeNodeLost { .. } => "WorkerGone",
            Self::LostVolume { .. } => "LostVolume",
            Self::UnmountedVolume { .. } => "UnmountedVolume",
            Self::VolumeNotStarted(_) => "VolumeNotStarted",
            Self::LossNotAccepted { .. } => "LossNotAccepted",
            Self::GivenUp { .. } => "GivenUp",
            Self::Displaced { .. } => "Displaced",
            Self::DiskFull(_) => "DiskFull",
            Self::ReplicasAtRisk(_) => "ReplicasAtRisk",
            Self::SidecarFailing { .. } => "SidecarFailing",
            Self::PodStopped { .. } => "PodStopped",
            Self::StopWaiting { .. } => "StopWaits",
            Self::NotRetained(_) => "NotRetained",
            Self::OperationRejected { .. } => "OperationRefused",
            Self::OperationFailed { .. } => "OperationFailed",
            Self::RestoreFailed { .. } | Self::RestoreOverData(_) => "RestoreFailed",
            Self::AccessInvalid(_) => "AccessInvalid",
            Self::Unauthorized { .. } => "Unauthorized",
            Self::PodBlocked(_) => "PodBlocked",
            Self::SharedMachine(_) => "SharedMachine",
        }
    }

    /// Returns the type of the condition that reports this blocker.
    pub fn condition(&self) -> &'static str {
        match self {
            Self::InvalidSpec(_)
            | Self::BadSetting(_)
            | Self::ObjectRejected(_)
            | Self::FeatureLevelTooLow
            | Self::ClusterNameMismatch { .. }
            | Self::ReplicationMismatch { .. }
            | Self::RetainedRack { .. }
            | Self::RetainedPod { .. }
            | Self::RemovalNotConfirmed { .. }
            | Self::WouldOpen { .. }
            | Self::WouldExpose
            | Self::RackLocationMismatch { .. } => condition::VALID,
            Self::SeveralClusters(_)
            | Self::ForeignVolume { .. }
            | Self::OtherCluster(_)
            | Self::VolumesLost(_)
            | Self::NameTaken(_)
            | Self::SecretTaken { .. }
            | Self::TooFewKubeNodes { .. }
            | Self::MembersDown(_)
            | Self::KubeNodeLost { .. }
            | Self::LostVolume { .. }
            | Self::UnmountedVolume { .. }
            | Self::VolumeNotStarted(_)
            | Self::LossNotAccepted { .. }
            | Self::GivenUp { .. }
            | Self::VolumesDeleting { .. }
            | Self::Displaced { .. }
            | Self::DiskFull(_)
            | Self::ReplicasAtRisk(_)
            | Self::SidecarFailing { .. }
            | Self::PodStopped { .. }
            | Self::NotRetained(_)
            | Self::OperationRejected { .. }
            | Self::OperationFailed { .. }
            | Self::RestoreFailed { .. }
            | Self::RestoreOverData(_)
            | Self::AccessInvalid(_)
            | Self::Unauthorized { .. }
            | Self::SharedMachine(_) => condition::DEGRADED,
            Self::NotFormable(_)
            | Self::TooFewMachines { .. }
            | Self::TooLittleSpace { .. }
            | Self::Unschedulable { .. }
            | Self::VolumeExpanding { .. }
            | Self::RackWaiting { .. }
            | Self::ChangeWaiting(_)
            | Self::StopWaiting { .. }
            | Self::UnidentifiedNode(_)
            | Self::NoMajority(_)
            | Self::PodBlocked(_)
            | Self::RingNotHealthy(_) => condition::PROGRESSING,
        }
    }

    /// Whether only a spec change resolves the blocker. The cluster is then not `Progressing`.
    pub fn needs_spec_change(&self) -> bool {
        matches!(self, Self::TooFewMachines { .. } | Self::TooLittleSpace { .. })
    }

    /// Whether waiting cannot help, which sets the `Stalled` condition. Helm and Flux then fail at
    /// once and may roll back, so this excludes problems that may resolve themselves, such as a
    /// Secret or Kubernetes node that is still being created.
    pub fn is_stalled(&self) -> bool {
        self.condition() == condition::VALID
            || self.needs_spec_change()
            || matches!(
                self,
                Self::SeveralClusters(_)
                    | Self::VolumesLost(_)
                    | Self::RestoreFailed { .. }
                    | Self::RestoreOverData(_)
            )
    }

    /// Whether the cluster may only be protected: it is too old, or the volumes hold another one
    /// than the spec describes.
    pub fn freezes_cluster(&self) -> bool {
        matches!(
            self,
            Self::FeatureLevelTooLow
                | Self::ClusterNameMismatch { .. }
                | Self::ReplicationMismatch { .. }
                | Self::RetainedRack { .. }
                | Self::RetainedPod { .. }
                | Self::WouldOpen { .. }
                | Self::SeveralClusters(_)
        )
    }

    pub fn blocks_all_changes(&self) -> bool {
        match self {
            Self::ObjectRejected(_) | Self::BadSetting(_) => false,
            Self::SeveralClusters(_) => true,
            _ => self.condition() == condition::VALID,
        }
    }
}
