//! What the planner may ask for. Each step is one write that `apply` carries out, and each may be
//! done again: a crash before, in or after it leaves a state that the next snapshot shows.
//!
//! Whatever takes something away names the UID of what it means, so that a newer thing of the same
//! name is never hit.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kvasir_core::admin_api::{InitRequest, OperationKind, OperationRequest};
use serde_json::Value;

use crate::access::SecretData;
use crate::certificates::Change;
use crate::crd::KVClusterStatus;
use crate::snapshot::ObjectName;

/// The answer of the planner.
///
/// The controller writes `status` first where it differs from what is there, under the
/// resourceVersion of the snapshot: the journal in it is the lock, and a 409 ends the pass with
/// nothing done. Then it takes the steps in their order and stops at the first that fails, unless
/// nothing waits for that one.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// What to do, in this order.
    pub steps: Vec<Step>,
    /// The whole status as it should stand.
    pub status: KVClusterStatus,
    /// When to look again, if nothing that is watched changes before.
    pub requeue: Duration,
}

/// One write.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Server-side apply of an object as rendered. Never makes a StatefulSet smaller.
    Apply(Box<Value>),
    /// Create the Secret with this name and labels, with an admin token drawn at random; if it is
    /// there already, it is left as it is.
    CreateToken(Box<Value>),
    /// Make an authority for the nodes' certificates and put it into the Secret with this name and labels.
    MakeAuthority {
        secret: Box<Value>,
        /// Version of the Secret that it takes the place of; empty where there is none.
        instead_of: String,
        /// The time from which it counts.
        at: Timestamp,
    },
    /// Change what the nodes mount: authorities, certificate and levels.
    WriteCertificates {
        /// The Secret with its name and labels.
        secret: Box<Value>,
        /// Version of the Secret that it takes the place of; empty where there is none.
        instead_of: String,
        /// The Secret that the certificate comes from, and its version; empty where it was not there.
        source: (String, String),
        change: Box<Change>,
        /// The time from which a new certificate counts.
        at: Timestamp,
    },
    /// Write the access file that the nodes mount.
    WriteAccess {
        /// The Secret with its name and labels.
        secret: Box<Value>,
        /// The version that it replaces; empty if there is none.
        instead_of: String,
        data: SecretData,
    },
    /// Change the metadata of a Secret or PVC by a merge patch.
    SetMetadata { object: ObjectName, uid: String, patch: Box<Value> },
    /// Delete an object that is not wanted any more.
    Delete {
        object: ObjectName,
        /// Only this very one.
        uid: String,
    },
    /// Create a Job, unless there is one of its name.
    CreateJob(Box<Value>),
    /// Delete a Job with its pods.
    DeleteJob {
        name: String,
        /// Only this very one.
        uid: String,
    },
    /// Ask the pod's node to form the cluster.
    Form {
        pod: PodTarget,
        /// With whom.
        request: Box<InitRequest>,
    },
    /// Post an operation to the pod's node.
    Post { pod: PodTarget, request: OperationRequest },
    /// Ask the pod's node to take an operation back.
    Cancel {
        pod: PodTarget,
        /// The operation.
        id: String,
    },
    /// Evict a pod: the PodDisruptionBudget may refuse.
    Evict(PodTarget),
    /// Delete a pod without asking the budget: only for one that does not run.
    DeletePod(PodTarget),
    /// Apply a StatefulSet with fewer replicas, if it is still the one that was seen and its
    /// highest pod is still this one or gone already.
    Shrink {
        /// The StatefulSet as rendered.
        object: Box<Value>,
        /// Its UID when it was seen.
        uid: String,
        /// Its version when it was seen.
        resource_version: String,
        /// The pod that goes; the only one.
        pod: PodTarget,
    },
    /// Apply a StatefulSet without any pods, if it is still the one that was seen: the cluster is to sleep.
    Stop {
        /// The StatefulSet as rendered.
        object: Box<Value>,
        /// Its UID when it was seen.
        uid: String,
        /// Its version when it was seen.
        resource_version: String,
    },
    /// Ask for a larger volume. Only for a claim that is bound: the API server refuses others.
    GrowVolume {
        /// The claim.
        name: String,
        /// Only this very one.
        uid: String,
        /// The size, as the spec has it.
        size: String,
    },
    /// Let a claim be deleted together with the `KVCluster`, or not any more.
    OwnVolume {
        /// The claim.
        name: String,
        /// Only this very one.
        uid: String,
        /// Whether it goes with the `KVCluster`.
        owned: bool,
    },
    /// Delete the claim of a node that left.
    DeleteVolume {
        /// The claim.
        name: String,
        /// Only this very one.
        uid: String,
    },
}

/// A pod by name and identity, with where to reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTarget {
    pub name: String,
    /// Only this very one.
    pub uid: String,
    /// Its address; empty where the step does not speak to it.
    pub ip: String,
    /// Whether it takes encrypted connections.
    pub encrypted: bool,
}

impl Step {
    /// What it does, in words, for logs, events and conditions.
    pub fn words(&self) -> String {
        let name = |object: &Value| {
            let object = ObjectName::of(object);
            format!("{} {}", object.kind, object.name)
        };
        match self {
            Self::Apply(object) => format!("apply {}", name(object)),
            Self::CreateToken(object) => format!("create {}", name(object)),
            Self::MakeAuthority { secret, .. } => format!("create a CA in {}", name(secret)),
            Self::SetMetadata { object, .. } => {
                format!("update the metadata of {} {}", object.kind, object.name)
            }
            Self::WriteCertificates { secret, .. } | Self::WriteAccess { secret, .. } => {
                format!("write {}", name(secret))
            }
            Self::Delete { object, .. } => format!("delete {} {}", object.kind, object.name),
            Self::CreateJob(job) => format!("create {}", name(job)),
            Self::DeleteJob { name, .. } => format!("delete Job {name}"),
            Self::Form { pod, .. } => format!("form the cluster through pod {}", pod.name),
            Self::Post { pod, request } => {
                format!("post operation {} through pod {}", request.id, pod.name)
            }
            Self::Cancel { pod, id } => {
                format!("cancel operation {id} through pod {}", pod.name)
            }
            Self::Evict(pod) => format!("evict pod {}", pod.name),
            Self::DeletePod(pod) => format!("delete pod {}", pod.name),
            Self::Shrink { object, pod, .. } => {
                format!("scale down {} by removing {}", name(object), pod.name)
            }
            Self::Stop { object, .. } => format!("stop all pods of {}", name(object)),
            Self::GrowVolume { name, size, .. } => format!("expand PVC {name} to {size}"),
            Self::OwnVolume { name, owned: true, .. } => format!("set the owner of PVC {name}"),
            Self::OwnVolume { name, .. } => format!("remove the owner of PVC {name}"),
            Self::DeleteVolume { name, .. } => format!("delete PVC {name}"),
        }
    }

    /// The name of the kind of step: the label of metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Apply(_) => "apply",
            Self::CreateToken(_) => "create_token",
            Self::MakeAuthority { .. } => "make_authority",
            Self::WriteCertificates { .. } => "write_certificates",
            Self::WriteAccess { .. } => "write_access",
            Self::SetMetadata { .. } => "set_metadata",
            Self::Delete { .. } => "delete",
            Self::CreateJob(_) => "create_job",
            Self::DeleteJob { .. } => "delete_job",
            Self::Form { .. } => "form",
            Self::Post { .. } => "post",
            Self::Cancel { .. } => "cancel",
            Self::Evict(_) => "evict",
            Self::DeletePod(_) => "delete_pod",
            Self::Shrink { .. } => "shrink",
            Self::Stop { .. } => "stop",
            Self::GrowVolume { .. } => "grow_volume",
            Self::OwnVolume { .. } => "own_volume",
            Self::DeleteVolume { .. } => "delete_volume",
        }
    }

    /// Whether it only keeps an object as it should be.
    pub fn is_upkeep(&self) -> bool {
        matches!(
            self,
            Self::Apply(_)
                | Self::CreateToken(_)
                | Self::MakeAuthority { .. }
                | Self::WriteCertificates { .. }
                | Self::WriteAccess { .. }
                | Self::SetMetadata { .. }
                | Self::Delete { .. }
                | Self::CreateJob(_)
                | Self::DeleteJob { .. }
                | Self::OwnVolume { .. }
        )
    }

    /// Whether it only has the nodes compare what they hold: the cluster is as it is wanted meanwhile.
    pub fn asks_for_repair(&self) -> bool {
        matches!(self, Self::Post { request, .. } if request.kind == OperationKind::Repair)
    }

    /// Whether pods cannot start without what it makes.
    pub fn is_mounted(&self) -> bool {
        let kinds = ["ConfigMap", "ServiceAccount"];
        match self {
            Self::Apply(object) => kinds.iter().any(|kind| object["kind"] == *kind),
            Self::WriteCertificates { instead_of, .. } => instead_of.is_empty(),
            step => matches!(step, Self::CreateToken(_)),
        }
    }

    /// Whether pods are made from what it writes.
    pub fn makes_pods(&self) -> bool {
        matches!(self, Self::Apply(object) if object["kind"] == "StatefulSet")
    }
}
