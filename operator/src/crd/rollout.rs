//! What the operator remembers during a rollout.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// State of a rollout.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// The last pod template that worked, for each rack whose pods or StatefulSet are being
    /// replaced.
    #[serde(default)]
    #[schemars(length(max = 128))]
    pub working: Vec<WorkingTemplate>,
    /// The pod that was given the new template last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<Trial>,
}

/// A pod template to fall back to.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WorkingTemplate {
    /// Name of the rack.
    #[schemars(length(max = 63))]
    pub rack: String,
    /// Hash of the spec fields that the template was rendered from.
    #[schemars(length(max = 16))]
    pub inputs: String,
    /// Feature level at which it worked. Its image may not run at a higher one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<i32>,
    /// The template, as JSON.
    #[schemars(length(max = 1_048_576))]
    pub template: String,
}

/// A pod on which a new template is tried.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    /// Name of the pod.
    #[schemars(length(max = 63))]
    pub pod: String,
    /// UID of the pod that is replaced. Empty if the earlier template could not create one.
    #[serde(rename = "podUID", default)]
    #[schemars(length(max = 64))]
    pub pod_uid: String,
    /// Hash of the spec fields that the new template was rendered from.
    #[schemars(length(max = 16))]
    pub inputs: String,
    /// Whether the pod was ready before, so that a failure is the new template's fault.
    #[serde(default)]
    pub was_ready: bool,
    /// Whether the pod failed on its Kubernetes node before, so that going back would not help it.
    #[serde(default)]
    pub was_failing: bool,
    /// Whether the new template has made it fail. It is then tried again only on a healthy ring.
    #[serde(default)]
    pub has_failed: bool,
    /// Set if Kubernetes does not create the pod from the new template, as under a quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<TrialRefusal>,
}

/// Why the pod of a trial was not created.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TrialRefusal {
    /// Time at which the refusal was first seen.
    pub since: Time,
    /// The reason that Kubernetes gave.
    #[schemars(length(max = 1024))]
    pub message: String,
}
