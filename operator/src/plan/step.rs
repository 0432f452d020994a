//! The planner's output. Each step is one write that `apply` executes, and is safe to repeat after
//! a crash. A step that removes an object carries its UID, so that it never affects a newer object
//! with the same name.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kvasir_admin_api::{InitRequest, OperationKind, OperationRequest, RecoverRequest};
use kvasir_core::ring::SettingsChange;
use serde_json::Value;

use crate::access::SecretData;
use crate::certificates::CertificateChange;
use crate::crd::KVClusterStatus;
use crate::snapshot::ObjectName;

/// The result of planning one reconcile pass.
///
/// The controller writes `status` if it has changed, conditional on the snapshot's resourceVersion.
/// This acts as a lock: a conflict ends the pass before any step runs, except those that
/// [retain](Step::retains). The steps then run in order, up to the first failure that later steps
/// may depend on.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub status: KVClusterStatus,
    /// Delay until the next pass, unless a watched object changes earlier.
    pub requeue: Duration,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Server-side apply a rendered object. Never scales a StatefulSet down.
    Apply(Box<Value>),
    /// Create this Secret with a random admin token, unless it already exists.
    CreateToken(Box<Value>),
    /// Create the cluster's first KVUser.
    CreateUser(Box<Value>),
    /// Create a CA for the nodes' certificates, and store it in `secret`.
    CreateAuthority {
        secret: Box<Value>,
        /// The resourceVersion of the Secret to replace; empty if there is none.
        expected_version: String,
        /// The start of the CA's validity.
        at: Timestamp,
    },
    /// Update the CAs, certificate and TLS levels that the nodes mount.
    WriteCertificates {
        /// The Secret's name and labels.
        secret: Box<Value>,
        /// The resourceVersion of the Secret to replace; empty if there is none.
        expected_version: String,
        /// Name and resourceVersion (empty if absent) of the certificate's source Secret.
        source: (String, String),
        change: Box<CertificateChange>,
        /// The start of a new certificate's validity.
        at: Timestamp,
    },
    /// Write the access file that the nodes mount.
    WriteAccess {
        /// The Secret's name and labels.
        secret: Box<Value>,
        /// The resourceVersion of the Secret to replace; empty if there is none.
        expected_version: String,
        data: SecretData,
    },
    /// Change the metadata of a Secret or PVC by a merge patch.
    SetMetadata {
        object: ObjectName,
        uid: String,
        patch: Box<Value>,
    },
    Delete {
        object: ObjectName,
        uid: String,
    },
    /// Create a Job, unless one with its name exists.
    CreateJob(Box<Value>),
    /// Delete a Job with its pods.
    DeleteJob {
        name: String,
        uid: String,
    },
    /// Form the cluster through the pod's node.
    Form {
        pod: PodTarget,
        request: Box<InitRequest>,
    },
    /// Post an operation to the pod's node.
    Post {
        pod: PodTarget,
        request: OperationRequest,
    },
    Cancel {
        pod: PodTarget,
        id: String,
    },
    /// Go on without a majority, through a survivor.
    Recover {
        pod: PodTarget,
        request: RecoverRequest,
    },
    /// Change the default consistency levels through the pod's node.
    SetDefaults {
        pod: PodTarget,
        change: SettingsChange,
    },
    /// Make a node that is cut off take clients again.
    StayReady(PodTarget),
    /// Evict a pod. The PodDisruptionBudget may reject this.
    Evict(PodTarget),
    /// Delete a pod, bypassing the PodDisruptionBudget. Only for pods that are not running.
    DeletePod(PodTarget),
    /// Likewise, for a pod whose container runs but whose node is not ready and serves no peer.
    DeleteUnreadyPod(PodTarget),
    /// Likewise, for a pod that is ready, but from which no peer hears.
    DeleteIsolatedPod(PodTarget),
    /// Likewise, for a pod that holds no member, or whose member is rebuilt on a new volume.
    DiscardPod(PodTarget),
    /// Apply a StatefulSet with fewer replicas, provided that it is unchanged since the snapshot
    /// and its highest pod is still `pod` or already deleted.
    Shrink {
        object: Box<Value>,
        uid: String,
        resource_version: String,
        /// The only pod that is removed.
        pod: PodTarget,
    },
    /// Scale a StatefulSet to zero for hibernation, if it is unchanged since the snapshot.
    Stop {
        object: Box<Value>,
        uid: String,
        resource_version: String,
    },
    /// Give a StatefulSet an earlier pod template, if it is unchanged since the snapshot.
    RevertTemplate {
        object: Box<Value>,
        uid: String,
        resource_version: String,
    },
    /// Delete a StatefulSet but not its pods, so that it is recreated with a new claim template.
    OrphanPods {
        /// Like its successor, which the API server must be willing to create.
        object: Box<Value>,
        uid: String,
    },
    /// Create the successor of that StatefulSet in a cluster that is paused or invalid by now.
    AdoptPods(Box<Value>),
    /// Expand a PVC. It must be bound, or the API server rejects the request.
    GrowVolume {
        name: String,
        uid: String,
        /// The size, as written in the spec.
        size: String,
    },
    /// Add or remove the owner reference that deletes a PVC together with the `KVCluster`.
    SetVolumeOwner {
        name: String,
        uid: String,
        owned: bool,
    },
    /// Delete the PVC of a node that has left or is lost.
    DeleteVolume {
        name: String,
        uid: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTarget {
    pub name: String,
    pub uid: String,
    /// Empty if the step does not contact the pod.
    pub ip: String,
    /// Whether the node accepts TLS connections.
    pub encrypted: bool,
}

impl PodTarget {
    /// Returns a pod that does not exist, with the UID that it had, if any.
    pub fn absent(name: &str, uid: &str) -> Self {
        Self { name: name.to_owned(), uid: uid.to_owned(), ip: String::new(), encrypted: false }
    }
}

impl Step {
    pub fn describe(&self) -> String {
        let name = |object: &Value| {
            let object = ObjectName::from_object(object);
            format!("{} {}", object.kind, object.name)
        };
        match self {
            Self::Apply(object) => format!("apply {}", name(object)),
            Self::CreateToken(object) | Self::CreateUser(object) => {
                format!("create {}", name(object))
            }
            Self::CreateAuthority { secret, .. } => format!("create a CA in {}", name(secret)),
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
            Self::Recover { pod, .. } => format!("recover the cluster through pod {}", pod.name),
            Self::SetDefaults { pod, .. } => {
                format!("change the default levels through pod {}", pod.name)
            }
            Self::RevertTemplate { object, .. } => {
                format!("revert the pod template of {}", name(object))
            }
            Self::OrphanPods { object, .. } => {
                format!("recreate {} for a new volume size", name(object))
            }
            Self::AdoptPods(object) => format!("create {}", name(object)),
            Self::StayReady(pod) => format!("keep pod {} ready", pod.name),
            Self::Evict(pod) => format!("evict pod {}", pod.name),
            Self::DeletePod(pod)
            | Self::DeleteUnreadyPod(pod)
            | Self::DeleteIsolatedPod(pod)
            | Self::DiscardPod(pod) => {
                format!("delete pod {}", pod.name)
            }
            Self::Shrink { object, pod, .. } => {
                format!("scale down {} by removing {}", name(object), pod.name)
            }
            Self::Stop { object, .. } => format!("stop all pods of {}", name(object)),
            Self::GrowVolume { name, size, .. } => format!("expand PVC {name} to {size}"),
            Self::SetVolumeOwner { name, owned: true, .. } => {
                format!("set the owner of PVC {name}")
            }
            Self::SetVolumeOwner { name, .. } => format!("remove the owner of PVC {name}"),
            Self::DeleteVolume { name, .. } => format!("delete PVC {name}"),
        }
    }

    /// Returns the kind of step, as a label for metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Apply(_) => "apply",
            Self::CreateToken(_) => "create_token",
            Self::CreateUser(_) => "create_user",
            Self::CreateAuthority { .. } => "make_authority",
            Self::WriteCertificates { .. } => "write_certificates",
            Self::WriteAccess { .. } => "write_access",
            Self::SetMetadata { object, patch, .. }
                if object.kind == "Secret" && patch.get("ownerReferences").is_some() =>
            {
                "own_secret"
            }
            Self::SetMetadata { .. } => "set_metadata",
            Self::Delete { .. } => "delete",
            Self::CreateJob(_) => "create_job",
            Self::DeleteJob { .. } => "delete_job",
            Self::Form { .. } => "form",
            Self::Post { .. } => "post",
            Self::Cancel { .. } => "cancel",
            Self::Recover { .. } => "recover",
            Self::SetDefaults { .. } => "set_defaults",
            Self::RevertTemplate { .. } => "revert_template",
            Self::OrphanPods { .. } => "orphan_pods",
            Self::AdoptPods(_) => "adopt_pods",
            Self::StayReady(_) => "stay_ready",
            Self::Evict(_) => "evict",
            Self::DeletePod(_)
            | Self::DeleteUnreadyPod(_)
            | Self::DeleteIsolatedPod(_)
            | Self::DiscardPod(_) => "delete_pod",
            Self::Shrink { .. } => "shrink",
            Self::Stop { .. } => "stop",
            Self::GrowVolume { .. } => "grow_volume",
            Self::SetVolumeOwner { .. } => "own_volume",
            Self::DeleteVolume { .. } => "delete_volume",
        }
    }

    /// Whether the step only keeps an object in its desired state.
    pub fn is_object_sync(&self) -> bool {
        matches!(
            self,
            Self::Apply(_)
                | Self::CreateToken(_)
                | Self::CreateUser(_)
                | Self::CreateAuthority { .. }
                | Self::WriteCertificates { .. }
                | Self::WriteAccess { .. }
                | Self::SetMetadata { .. }
                | Self::Delete { .. }
                | Self::CreateJob(_)
                | Self::DeleteJob { .. }
                | Self::SetVolumeOwner { .. }
                | Self::OrphanPods { .. }
                | Self::RevertTemplate { .. }
        )
    }

    /// Whether the step keeps a PVC or Secret from being deleted with the `KVCluster`.
    pub fn retains(&self) -> bool {
        match self {
            Self::SetVolumeOwner { owned, .. } => !owned,
            Self::SetMetadata { patch, .. } => patch["ownerReferences"]
                .as_array()
                .is_some_and(|owners| owners.iter().all(|owner| owner["controller"] != true)),
            _ => false,
        }
    }

    pub fn is_budget(&self) -> bool {
        matches!(self, Self::Apply(object) if object["kind"] == "PodDisruptionBudget")
    }

    /// Whether the step only guards against a loss or an outage, and so runs even while paused.
    pub fn protects(&self) -> bool {
        self.retains()
            || self.is_budget()
            || matches!(self, Self::StayReady(_) | Self::RevertTemplate { .. } | Self::AdoptPods(_))
    }

    pub fn writes_stateful_set(&self) -> bool {
        self.creates_pods() || matches!(self, Self::OrphanPods { .. } | Self::RevertTemplate { .. })
    }

    pub fn removed_pod(&self) -> Option<&PodTarget> {
        match self {
            Self::Evict(pod)
            | Self::DeletePod(pod)
            | Self::DeleteUnreadyPod(pod)
            | Self::DeleteIsolatedPod(pod)
            | Self::DiscardPod(pod)
            | Self::Shrink { pod, .. } => Some(pod),
            _ => None,
        }
    }

    pub fn is_account(&self) -> bool {
        matches!(self, Self::Apply(object) if object["kind"] == "ServiceAccount")
    }

    pub fn is_repair_request(&self) -> bool {
        matches!(self, Self::Post { request, .. } if request.kind == OperationKind::Repair)
    }

    /// Whether pods cannot start without the object that the step creates.
    pub fn is_pod_dependency(&self) -> bool {
        let kinds = ["ConfigMap", "ServiceAccount"];
        match self {
            Self::Apply(object) => kinds.iter().any(|kind| object["kind"] == *kind),
            Self::WriteCertificates { expected_version, .. } => expected_version.is_empty(),
            step => matches!(step, Self::CreateToken(_)),
        }
    }

    /// Whether the step applies a StatefulSet.
    pub fn creates_pods(&self) -> bool {
        matches!(self, Self::Apply(object) if object["kind"] == "StatefulSet")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::render::metadata::secret_patch;

    #[test]
    fn changing_the_owner_of_a_secret_has_its_own_metric_label() {
        let label = |live: &Value, wanted: &Value| {
            let patch = Box::new(secret_patch(live, wanted).unwrap());
            let object = ObjectName::new("Secret", "demo-ca");
            Step::SetMetadata { object, uid: String::new(), patch }.name()
        };
        let plain = json!({"metadata": {}});
        let owned = json!({"metadata": {"ownerReferences": [{"controller": true, "uid": "1"}]}});
        assert_eq!([label(&plain, &owned), label(&owned, &plain)], ["own_secret"; 2]);
        assert_eq!(label(&plain, &json!({"metadata": {"labels": {"a": "b"}}})), "set_metadata");
    }
}
