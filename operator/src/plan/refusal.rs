//! Why something that the spec asks for is not done. Each refusal stands in the condition that it
//! concerns, with a stable reason and a message that says what to do.

use crate::crd::condition;

/// A refusal. Nothing was changed because of it; what lifts it stands in its message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// The spec cannot be rendered.
    #[error("{0}")]
    Unusable(String),
    /// The API server does not take an object that was made from the spec.
    #[error("{0}; this object is unchanged, and the others are still reconciled")]
    ObjectRefused(String),
    /// The cluster that the volumes hold has another name.
    #[error(
        "the volumes belong to cluster `{found}`, but the spec names `{wanted}`, and clusterName \
         cannot change: delete this KVCluster and recreate it with clusterName `{found}`, or use \
         a different metadata.name to get new volumes"
    )]
    OtherName {
        /// In the document.
        found: String,
        /// In the spec.
        wanted: String,
    },
    /// The document has other copies than the spec.
    #[error(
        "the volumes belong to a cluster with replication factors {found}, but the spec has \
         {wanted}, and neither can change: delete this KVCluster and recreate it with \
         replication.factors {found}, or use a different metadata.name to get new volumes"
    )]
    OtherReplication {
        /// In the document.
        found: String,
        /// In the spec.
        wanted: String,
    },
    /// A rack has members in another place than the spec says.
    #[error(
        "rack {rack} still has nodes in {found}, but the spec puts it in {wanted}: nodes cannot \
         move with their rack; rename the rack in the spec"
    )]
    RackElsewhere {
        rack: String,
        /// Where its members are.
        found: String,
        /// Where the spec puts it.
        wanted: String,
    },
    /// Pods hold volumes of different clusters.
    #[error(
        "the volumes belong to different clusters ({0}), and the operator cannot choose between \
         them: remove the volumes that do not belong here"
    )]
    SeveralClusters(String),
    /// A pod holds a volume of another cluster.
    #[error(
        "pod {pod} cannot join, because its volume belongs to cluster {found}: delete PVC \
         {claim} and the pod to start it on an empty volume"
    )]
    ForeignVolume {
        pod: String,
        claim: String,
        /// The cluster that the volume belongs to.
        found: String,
    },
    /// The cluster was formed before, and no volume holds it any more.
    #[error(
        "cluster {0} was already formed, but every responding node has an empty volume, and a \
         cluster is never formed twice: restore its volumes, or delete and recreate the KVCluster"
    )]
    VolumesLost(String),
    /// A new cluster would be formed beside the data of an earlier one.
    #[error(
        "PVC {claim} was retained from rack {rack}, which the spec does not have: restore the earlier \
         spec.topology.racks to use its data, or delete the retained PVCs to start an empty cluster"
    )]
    RetainedRack { claim: String, rack: String },
    /// An object of the same name belongs to someone else.
    #[error("{0} exists and belongs to another owner: remove it or choose another name")]
    NameTaken(String),
    /// The Secret that every pod mounts belongs to someone else.
    #[error(
        "no pods are created, because Secret {secret} exists and belongs to another owner: \
         remove it, or label it kvasir.dev/cluster={cluster} to use its `token` as this \
         cluster's admin token"
    )]
    SecretTaken { secret: String, cluster: String },
    /// Forming waits for nodes.
    #[error("cannot form the cluster yet: waiting for {0}")]
    NotFormable(String),
    /// The copies need more machines than there are.
    #[error(
        "data center {datacenter} has pods on {workers} Kubernetes nodes, but replication factor \
         {copies} requires {copies}: add Kubernetes nodes, or create the cluster with a lower \
         factor"
    )]
    TooFewWorkers {
        /// Where.
        datacenter: String,
        /// Distinct workers there.
        workers: usize,
        copies: i32,
    },
    /// Without the node that would leave there are too few machines for the copies.
    #[error(
        "{pod} cannot leave: the remaining pods in data center {datacenter} run on {machines} \
         Kubernetes nodes, but replication factor {copies} requires {copies}; revert spec.nodes, \
         or add a Kubernetes node and move one of the pods there"
    )]
    TooFewMachines {
        /// The pod that would go.
        pod: String,
        /// Where.
        datacenter: String,
        /// Distinct workers of the members that stay there.
        machines: usize,
        copies: i32,
    },
    /// What the leaving node holds does not fit on the others.
    #[error(
        "{pod} cannot leave: it holds {bytes} bytes, but the other volumes in its data center \
         have {free} bytes free; increase storage.size, delete data, or revert spec.nodes"
    )]
    TooLittleSpace {
        /// The pod that would go.
        pod: String,
        /// What its store holds.
        bytes: u64,
        /// What is free on all others together.
        free: u64,
    },
    /// Pods find no worker.
    #[error("cannot schedule {pods}: {help}; the scheduler reports: {said}")]
    Unplaced {
        pods: String,
        /// What keeps them out, and which field or command helps.
        help: String,
        /// The scheduler's message.
        said: String,
    },
    /// A volume is smaller than its claim asks for.
    #[error("PVC {volume} has {has} of the requested {wanted}: {why}")]
    VolumeGrows {
        /// The claim.
        volume: String,
        /// Its size.
        has: String,
        /// The size that it asks for.
        wanted: String,
        /// What its conditions say.
        why: String,
    },
    /// Nodes of one rack wait for those that come for them in another.
    #[error("no node can leave rack {rack} until its replacement has joined: {why}")]
    RackWaits {
        /// The rack that has too many nodes.
        rack: String,
        /// What is not there yet.
        why: String,
    },
    /// A change of the topology waits for the nodes.
    #[error("the topology change is waiting: {0}")]
    ChangeWaits(String),
    /// It is not known which node stands behind the pod that would go.
    #[error("cannot identify the node in {0}: it is not removed until it responds")]
    Unidentified(String),
    /// A majority of the members must answer before the topology changes.
    #[error("topology changes require a majority of the members: {0}")]
    NoMajority(String),
    /// The rollout waits for the ring.
    #[error("the rollout is waiting: {0}")]
    RingNotHealthy(String),
    /// A member is not up.
    #[error("{0}")]
    MembersDown(String),
    /// The worker of a member is no more, and its volume with it.
    #[error(
        "Kubernetes node {worker} no longer exists, and no other can mount the volume of {pod}; \
         its replicas are rebuilt from the other nodes once the PVC is deleted: {then}"
    )]
    WorkerGone {
        /// The pod of the member.
        pod: String,
        /// Where it ran.
        worker: String,
        /// What happens next, or what helps.
        then: String,
    },
    /// A pod came up on an empty volume, and the member that it held is gone.
    #[error(
        "pod {pod} started on an empty volume (PVC {claim}): the replicas of node {node} are \
         lost, and the other replicas serve requests; a new node replaces it and rebuilds its \
         data from them"
    )]
    LostVolume {
        pod: String,
        /// The member.
        node: String,
        claim: String,
    },
    /// The nodes refused an operation for good.
    #[error("the nodes refused operation {id}: {why}")]
    OperationRefused {
        id: String,
        /// What they say.
        why: String,
    },
    /// An operation of the nodes ended without having done what it was asked for.
    #[error("operation {id} failed: {why}")]
    OperationFailed {
        id: String,
        /// What they say.
        why: String,
    },
    /// The backup that the cluster was to begin with is not restored.
    #[error(
        "the restore failed: {why}. Fix the cause and delete Job {job} to resume, correct spec.restoreFrom, or \
         remove it to open the cluster as it is"
    )]
    RestoreFailed {
        why: String,
        /// The Job that was given up.
        job: String,
    },
    /// A cluster with `restoreFrom` was recreated on retained volumes.
    #[error("{0}")]
    RestoreOverData(String),
    /// A source of the access file cannot be used.
    #[error("{0}")]
    AccessInvalid(String),
    /// A node does not let the operator read its state.
    #[error(
        "{pod} does not accept the operator's admin token: {why}; a changed Secret {secret} takes up to two \
         minutes to reach the pods; if this lasts longer, delete the Secret so that the operator recreates it"
    )]
    Unauthorized { pod: String, secret: String, why: String },
    /// Kubernetes cannot create or start a pod.
    #[error("{0}")]
    PodBlocked(String),
    /// Copies of the same partitions share a machine.
    #[error(
        "{0}: its failure would lose several replicas at once; add or free a Kubernetes node, \
         and the operator will move them apart"
    )]
    SharedMachine(String),
}

impl Refusal {
    /// The reason of the condition.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Unusable(_) => "Unusable",
            Self::ObjectRefused(_) => "ObjectRefused",
            Self::OtherName { .. } => "ClusterNameDiffers",
            Self::OtherReplication { .. } => "ReplicationDiffers",
            Self::RackElsewhere { .. } => "RackElsewhere",
            Self::SeveralClusters(_) => "SeveralClusters",
            Self::ForeignVolume { .. } => "ForeignVolume",
            Self::VolumesLost(_) => "VolumesLost",
            Self::RetainedRack { .. } => "RetainedRack",
            Self::NameTaken(_) | Self::SecretTaken { .. } => "NameTaken",
            Self::NotFormable(_) => "WaitingForNodes",
            Self::TooFewWorkers { .. } => "TooFewWorkers",
            Self::TooFewMachines { .. } => "TooFewMachines",
            Self::TooLittleSpace { .. } => "TooLittleSpace",
            Self::Unplaced { .. } => "Unschedulable",
            Self::VolumeGrows { .. } => "VolumeGrows",
            Self::RackWaits { .. } => "RackWaits",
            Self::ChangeWaits(_) => "ChangeWaits",
            Self::Unidentified(_) => "NodeUnknown",
            Self::NoMajority(_) => "NoMajority",
            Self::RingNotHealthy(_) => "RingNotHealthy",
            Self::MembersDown(_) => "MembersDown",
            Self::WorkerGone { .. } => "WorkerGone",
            Self::LostVolume { .. } => "LostVolume",
            Self::OperationRefused { .. } => "OperationRefused",
            Self::OperationFailed { .. } => "OperationFailed",
            Self::RestoreFailed { .. } | Self::RestoreOverData(_) => "RestoreFailed",
            Self::AccessInvalid(_) => "AccessInvalid",
            Self::Unauthorized { .. } => "Unauthorized",
            Self::PodBlocked(_) => "PodBlocked",
            Self::SharedMachine(_) => "SharedMachine",
        }
    }

    /// The condition that it stands in.
    pub fn condition(&self) -> &'static str {
        match self {
            Self::Unusable(_)
            | Self::ObjectRefused(_)
            | Self::OtherName { .. }
            | Self::OtherReplication { .. }
            | Self::RetainedRack { .. }
            | Self::RackElsewhere { .. } => condition::VALID,
            Self::SeveralClusters(_)
            | Self::ForeignVolume { .. }
            | Self::VolumesLost(_)
            | Self::NameTaken(_)
            | Self::SecretTaken { .. }
            | Self::TooFewWorkers { .. }
            | Self::MembersDown(_)
            | Self::WorkerGone { .. }
            | Self::LostVolume { .. }
            | Self::OperationRefused { .. }
            | Self::OperationFailed { .. }
            | Self::RestoreFailed { .. }
            | Self::RestoreOverData(_)
            | Self::AccessInvalid(_)
            | Self::Unauthorized { .. }
            | Self::SharedMachine(_) => condition::DEGRADED,
            Self::NotFormable(_)
            | Self::TooFewMachines { .. }
            | Self::TooLittleSpace { .. }
            | Self::Unplaced { .. }
            | Self::VolumeGrows { .. }
            | Self::RackWaits { .. }
            | Self::ChangeWaits(_)
            | Self::Unidentified(_)
            | Self::NoMajority(_)
            | Self::PodBlocked(_)
            | Self::RingNotHealthy(_) => condition::PROGRESSING,
        }
    }

    /// Whether only a change of the spec lifts it: nothing is under way on its account.
    pub fn needs_the_user(&self) -> bool {
        matches!(self, Self::TooFewMachines { .. } | Self::TooLittleSpace { .. })
    }

    /// Whether waiting is certain not to help. Helm and Flux give up at once, and may roll back, so
    /// this excludes what a Secret or a Kubernetes node that is still being created would resolve.
    pub fn is_stalled(&self) -> bool {
        self.condition() == condition::VALID
            || self.needs_the_user()
            || matches!(
                self,
                Self::SeveralClusters(_)
                    | Self::VolumesLost(_)
                    | Self::RestoreFailed { .. }
                    | Self::RestoreOverData(_)
            )
    }

    /// Whether nothing at all may be changed while it stands.
    pub fn stops_everything(&self) -> bool {
        match self {
            Self::ObjectRefused(_) => false,
            Self::SeveralClusters(_) => true,
            _ => self.condition() == condition::VALID,
        }
    }
}
