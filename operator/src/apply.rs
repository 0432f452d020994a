//! Executes one planned step. Nothing else in the operator writes to the API server or to a node,
//! except for the lease and events.
//!
//! Destructive steps are conditional on the UID of the observed object. A step planned from stale
//! state therefore does nothing, and fails with [`ApplyError::Changed`].

mod buckets;
mod certify;
mod jobs;
mod metadata;
mod secrets;
mod stateful_sets;
mod status;
mod users;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::policy::v1::Eviction;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self as meta, DeleteOptions, ObjectMeta};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use kube::core::{NamespaceResourceScope, Status};
use kube::{Client, Resource, ResourceExt};
use kvasir_admin_api::Problem;
use serde_json::{Value, json};

use crate::crd::KVCluster;
use crate::node_admin::{AdminError, NodeAdmin};
use crate::observe::{is_node_ready, is_running, resource};
use crate::plan::{PodTarget, Step};
use crate::render::compare::has_other_owner;
use crate::render::{self, KINDS, PRUNABLE_KINDS, is_custom_kind, names};
use crate::snapshot::{ObjectName, StepFailure};

/// Time limit for a step, which covers one write to a node and the reads before it.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The object changed after it was observed. Nothing was done.
    #[error("{0} changed after the operator read it")]
    Changed(String),
    /// The disruption budget blocks the eviction. Nothing was done, and the step is retried.
    #[error("the disruption budget blocks the eviction of pod {pod}: {message}")]
    DisruptionBudget { pod: String, message: String },
    /// The kind is not installed in the API server. Nothing was done.
    #[error("the API server does not support the kind {kind}: {help}")]
    UnknownKind {
        kind: String,
        /// How to install the kind, or how to avoid needing it.
        help: &'static str,
    },
    /// An object of that name belongs to another owner, and is left unchanged.
    #[error("{} exists and belongs to another owner: {}", .0, names::remedy_for_taken(.0))]
    NameTaken(String),
    /// A PVC could not be expanded. It is unchanged, and the step is retried.
    #[error(
        "cannot expand PVC {volume}: {message}; enable allowVolumeExpansion in its StorageClass, or \
         revert spec.storage.size"
    )]
    ExpansionFailed { volume: String, message: String },
    /// The API server rejected an object rendered from the spec. The live object is unchanged.
    #[error("the API server rejected {object}, which is generated from the spec: {message}")]
    Invalid {
        /// The object's kind and name.
        object: String,
        /// The API server's message, with field paths mapped to those of the spec.
        message: String,
    },
    /// The API server rejected the request permanently, so a retry would fail too.
    #[error("the API server refused to {step}: {message}")]
    Refused { step: String, message: String },
    /// The API server did not respond, or failed temporarily. The outcome is unknown, but every
    /// step is safe to retry.
    #[error("the API server failed to {step}: {message}")]
    Api { step: String, message: String },
    /// A node rejected the request or did not respond.
    #[error(transparent)]
    Node(#[from] AdminError),
    /// A bug in the operator planned an unsafe step. Nothing was done.
    #[error("internal error: blocked an unsafe plan to {0}; please report this")]
    UnsafePlan(String),
}

impl ApplyError {
    /// Returns the reason for the status condition, the event and the metric label.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Changed(_) => "Changed",
            Self::DisruptionBudget { .. } => "DisruptionBudget",
            Self::UnknownKind { .. } => "UnknownKind",
            Self::NameTaken(_) => "NameTaken",
            Self::ExpansionFailed { .. } => "VolumeNotGrown",
            Self::Invalid { .. } => "ObjectRefused",
            Self::Refused { .. } => "RefusedByApiServer",
            Self::Api { .. } => "ApiServerFailed",
            Self::Node(AdminError::NoResponse { .. }) => "NodeSilent",
            Self::Node(AdminError::Refused { .. }) => "NodeRefused",
            Self::Node(AdminError::InvalidResponse { .. }) => "NodeUnreadable",
            Self::UnsafePlan(_) => "Defect",
        }
    }

    /// Converts the error to a [`StepFailure`], which the next reconcile pass plans with. A failure
    /// that affects only one object does not block other steps.
    pub fn failure(&self, step: &Step, generation: Option<i64>) -> StepFailure {
        let problem: Option<Box<Problem>> = match self {
            Self::Node(AdminError::Refused { problem, .. }) => Some(problem.clone()),
            _ => None,
        };
        let non_blocking = match self {
            _ if matches!(
                step,
                Step::StayReady(_) | Step::SetDefaults { .. } | Step::Recover { .. }
            ) =>
            {
                true
            }
            Self::UnknownKind { .. } | Self::NameTaken(_) | Self::ExpansionFailed { .. } => true,
            Self::Invalid { .. } => true,
            Self::Refused { .. } => step.is_object_sync(),
            _ => false,
        };
        StepFailure {
            step: step.describe(),
            reason: self.reason().to_owned(),
            message: self.to_string(),
            problem,
            non_blocking,
            invalid_spec: matches!(self, Self::Invalid { .. }),
            generation,
        }
    }
}

/// Generates a random token with enough entropy for admin access.
pub type TokenGenerator = Arc<dyn Fn() -> Result<String, String> + Send + Sync>;

#[derive(Clone)]
pub struct ApplyContext {
    pub client: Client,
    pub nodes: NodeAdmin,
    pub generate_token: TokenGenerator,
}

impl ApplyContext {
    /// Executes one step with a timeout. A step that timed out may still take effect.
    pub async fn execute(&self, cluster: &KVCluster, step: &Step) -> Result<(), ApplyError> {
        let result = tokio::time::timeout(STEP_TIMEOUT, self.execute_step(cluster, step)).await;
        let message = || format!("no response within {} s", STEP_TIMEOUT.as_secs());
        result
            .unwrap_or_else(|_| Err(ApplyError::Api { step: step.describe(), message: message() }))
    }

    async fn execute_step(&self, cluster: &KVCluster, step: &Step) -> Result<(), ApplyError> {
        let action = step.describe();
        match step {
            Step::Apply(object) | Step::AdoptPods(object) => {
                self.apply(cluster, object, &action).await
            }
            Step::CreateToken(secret) => self.create_token(cluster, secret, &action).await,
            Step::CreateUser(user) => self.create_user(cluster, user, &action).await,
            Step::CreateAuthority { secret, expected_version, at } => {
                self.create_ca(cluster, (secret, expected_version), *at, &action).await
            }
            Step::WriteCertificates { secret, expected_version, source, change, at } => {
                let (secret, change) = ((&**secret, &**expected_version), (&**change, *at));
                self.write_certificates(cluster, secret, source, change, &action).await
            }
            Step::WriteAccess { secret, expected_version, data } => {
                self.put_secret((secret, expected_version), data.clone(), &action).await
            }
            Step::SetMetadata { object, uid, patch } => {
                self.set_metadata(cluster, (object, uid), patch, &action).await
            }
            Step::Delete { object, uid } => self.delete(cluster, object, uid, &action).await,
            Step::CreateJob(job) => self.create_job(job, &action).await,
            Step::DeleteJob { name, uid } => {
                self.delete_job(&namespace_of(cluster), (name, uid), &action).await
            }
            Step::Form { pod, .. }
            | Step::Post { pod, .. }
            | Step::Cancel { pod, .. }
            | Step::SetDefaults { pod, .. }
            | Step::Recover { pod, .. }
            | Step::StayReady(pod) => self.call_node(cluster, pod, step).await,
            Step::Evict(pod) => self.evict(cluster, pod, &action).await,
            Step::DeletePod(pod) => self.delete_pod_unless(cluster, pod, is_running, &action).await,
            Step::DeleteUnreadyPod(pod) => {
                self.delete_pod_unless(cluster, pod, is_node_ready, &action).await
            }
            Step::DeleteIsolatedPod(pod) | Step::DiscardPod(pod) => {
                self.delete_pod_unless(cluster, pod, |_| false, &action).await
            }
            Step::Shrink { object, uid, resource_version, pod } => {
                self.shrink(cluster, object, (uid, resource_version), pod, &action).await
            }
            Step::Stop { object, uid, resource_version } => {
                self.stop(cluster, object, (uid, resource_version), &action).await
            }
            Step::RevertTemplate { object, uid, resource_version } => {
                self.apply_if_unchanged(cluster, object, (uid, resource_version), &action).await
            }
            Step::OrphanPods { object, uid } => {
                self.orphan_pods(cluster, object, uid, &action).await
            }
            Step::GrowVolume { name, uid, size } => {
                self.expand_volume(cluster, (name, uid), size, &action).await
            }
            Step::SetVolumeOwner { name, uid, owned } => {
                let patch = owner_patch(cluster, uid, *owned);
                self.apply_claim_field(cluster, name, "owner", patch, &action).await
            }
            Step::DeleteVolume { name, uid } => {
                let claims: Api<PersistentVolumeClaim> = self.api(cluster);
                let deleted = claims.delete(name, &uid_precondition(uid)).await.map(drop);
                ignore_not_found(deleted, &action, name)
            }
        }
    }

    /// Sends a step's request to the node in `pod`, if that pod is unchanged.
    async fn call_node(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
        step: &Step,
    ) -> Result<(), ApplyError> {
        self.check_pod_unchanged(cluster, pod, true).await?;
        let nodes = self.secure_admin_client(cluster, pod).await?;
        let (ip, token) = (&pod.ip, &self.admin_token(cluster).await?);
        match step {
            Step::Form { request, .. } => drop(nodes.init(ip, token, request).await?),
            Step::Post { request, .. } => drop(nodes.post(ip, token, request).await?),
            Step::Cancel { id, .. } => drop(nodes.cancel(ip, token, id).await?),
            Step::SetDefaults { change, .. } => drop(nodes.set_defaults(ip, token, change).await?),
            Step::Recover { request, .. } => drop(nodes.recover(ip, token, request).await?),
            Step::StayReady(_) => drop(nodes.stay_ready(ip, token).await?),
            _ => return Err(ApplyError::UnsafePlan(step.describe())),
        }
        Ok(())
    }

    fn api<K>(&self, cluster: &KVCluster) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.client.clone(), &namespace_of(cluster))
    }

    fn dynamic_api(
        &self,
        cluster: &KVCluster,
        kind: &str,
    ) -> Result<Api<DynamicObject>, ApplyError> {
        let known = KINDS.iter().find(|(_, known)| *known == kind);
        let Some((api_version, kind)) = known else {
            return Err(ApplyError::UnsafePlan(format!("write a {kind}")));
        };
        let resource = resource(api_version, kind);
        Ok(Api::namespaced_with(self.client.clone(), &namespace_of(cluster), &resource))
    }

    async fn apply(
        &self,
        cluster: &KVCluster,
        object: &Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        let name = ObjectName::from_object(object);
        let api = self.dynamic_api(cluster, &name.kind)?;
        let live =
            api.get_opt(&name.name).await.map_err(|e| from_kube_error(e, action, &name.name))?;
        let Some(live) = live else { return self.patch(&api, &name, object, action).await };
        // Check the owner here: the snapshot has only objects with this cluster's label.
        if is_owned_elsewhere(cluster, &live.metadata) {
            return Err(ApplyError::NameTaken(format!("{} {}", name.kind, name.name)));
        }
        if name.kind != "StatefulSet" {
            return self.patch(&api, &name, object, action).await;
        }
        let current_replicas = live.data["spec"]["replicas"].as_i64().unwrap_or(0);
        if object["spec"]["replicas"].as_i64().unwrap_or(1) < current_replicas {
            return Err(ApplyError::UnsafePlan(format!("{action} with fewer pods")));
        }
        // Make the write conditional on the version just checked. Otherwise it could arrive after
        // the lease is lost and a new leader has scaled up, and would remove members' pods.
        let mut object = object.clone();
        object["metadata"]["uid"] = json!(live.uid());
        object["metadata"]["resourceVersion"] = json!(live.resource_version());
        self.patch(&api, &name, &object, action).await
    }

    async fn patch(
        &self,
        api: &Api<DynamicObject>,
        name: &ObjectName,
        object: &Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        let params = PatchParams::apply(names::MANAGER).force();
        match api.patch(&name.name, &params, &Patch::Apply(object)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 && is_custom_kind(&name.kind) => {
                let help = match name.kind.as_str() {
                    "PodMonitor" => {
                        "install the CRDs of the Prometheus operator, or set spec.monitoring.podMonitor to false"
                    }
                    _ => "install cert-manager, or remove spec.tls.issuerRef",
                };
                Err(ApplyError::UnknownKind { kind: name.kind.clone(), help })
            }
            Err(kube::Error::Api(status)) if is_invalid(&status) => Err(ApplyError::Invalid {
                object: format!("{} {}", name.kind, name.name),
                message: map_to_spec_fields(&name.kind, &status.message),
            }),
            Err(error) => Err(from_kube_error(error, action, &name.name)),
        }
    }

    async fn create_token(
        &self,
        cluster: &KVCluster,
        secret: &Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        let failed = |message: String| ApplyError::Api { step: action.to_owned(), message };
        let mut secret: Secret =
            serde_json::from_value(secret.clone()).map_err(|error| failed(error.to_string()))?;
        let token = (self.generate_token)().map_err(failed)?;
        secret.string_data = Some([(names::TOKEN.to_owned(), token)].into());
        let params = PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false };
        let api = self.api::<Secret>(cluster);
        match api.create(&params, &secret).await {
            Ok(_) => Ok(()),
            // Another operator instance may have created it, with an equally good token.
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                let name = secret.name_any();
                let current =
                    api.get_metadata(&name).await.map_err(|e| from_kube_error(e, action, &name))?;
                if is_owned_elsewhere(cluster, &current.metadata) {
                    return Err(ApplyError::Changed(format!("Secret {name}")));
                }
                Ok(())
            }
            Err(error) => Err(from_kube_error(error, action, &secret.name_any())),
        }
    }

    async fn admin_token(&self, cluster: &KVCluster) -> Result<String, ApplyError> {
        let name = names::token_secret(cluster);
        let read = self.api::<Secret>(cluster).get(&name).await;
        let secret = read.map_err(|error| from_kube_error(error, "read the admin token", &name))?;
        if is_owned_elsewhere(cluster, &secret.metadata) {
            return Err(ApplyError::NameTaken(format!("Secret {name}")));
        }
        let token = secret.data.and_then(|mut data| data.remove(names::TOKEN));
        let token = token.and_then(|token| String::from_utf8(token.0).ok());
        let token = token.map(|token| token.trim().to_owned()).filter(|token| !token.is_empty());
        token.ok_or_else(|| ApplyError::Refused {
            step: "read the admin token".to_owned(),
            message: format!(
                "Secret {name} has no key {}: delete the Secret so that the operator recreates it",
                names::TOKEN
            ),
        })
    }

    /// Fails unless the pod still has the observed UID and, if `check_ip`, the observed IP address.
    async fn check_pod_unchanged(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
        check_ip: bool,
    ) -> Result<(), ApplyError> {
        let read = self.api::<Pod>(cluster).get_opt(&pod.name).await;
        let current = read.map_err(|error| from_kube_error(error, "read a pod", &pod.name))?;
        let is_unchanged = current.is_some_and(|current| {
            let ip = current.status.as_ref().and_then(|status| status.pod_ip.as_deref());
            current.uid().as_deref() == Some(&pod.uid) && (!check_ip || ip == Some(&pod.ip))
        });
        is_unchanged.then_some(()).ok_or_else(|| ApplyError::Changed(format!("pod {}", pod.name)))
    }

    /// Deletes a pod that is not in use. The delete is conditional on the resource version, so a
    /// pod that has started since is kept.
    async fn delete_pod_unless(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
        is_in_use: fn(&Pod) -> bool,
        action: &str,
    ) -> Result<(), ApplyError> {
        let pods: Api<Pod> = self.api(cluster);
        let read = pods
            .get_opt(&pod.name)
            .await
            .map_err(|error| from_kube_error(error, action, &pod.name))?;
        let idle =
            |current: &Pod| current.uid().as_deref() == Some(&pod.uid) && !is_in_use(current);
        let Some(current) = read.filter(idle) else {
            return Err(ApplyError::Changed(format!("pod {}", pod.name)));
        };
        let preconditions =
            Preconditions { uid: current.uid(), resource_version: current.resource_version() };
        let params = DeleteParams::default().preconditions(preconditions);
        let deleted = pods.delete(&pod.name, &params).await.map(drop);
        ignore_not_found(deleted, action, &pod.name)
    }

    async fn evict(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
        action: &str,
    ) -> Result<(), ApplyError> {
        self.check_pod_unchanged(cluster, pod, false).await?;
        // Avoid `Api::evict` of kube 5.0. It sends the options as `delete_options`, which the API
        // server ignores, so it would evict any pod with this name.
        let eviction = Eviction {
            metadata: ObjectMeta { name: Some(pod.name.clone()), ..ObjectMeta::default() },
            delete_options: Some(DeleteOptions {
                preconditions: Some(meta::Preconditions {
                    uid: Some(pod.uid.clone()),
                    resource_version: None,
                }),
                ..DeleteOptions::default()
            }),
        };
        let pods = self.api::<Pod>(cluster);
        let params = PostParams::default();
        let sent: kube::Result<Value> =
            pods.create_subresource("eviction", &pod.name, &params, &eviction).await;
        match sent {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 429 => {
                Err(ApplyError::DisruptionBudget { pod: pod.name.clone(), message: status.message })
            }
            Err(error) => ignore_not_found(Err(error), action, &pod.name),
        }
    }

    async fn delete(
        &self,
        cluster: &KVCluster,
        object: &ObjectName,
        uid: &str,
        action: &str,
    ) -> Result<(), ApplyError> {
        // Pods, volumes and StatefulSets have steps of their own.
        let is_main_service = object.kind == "Service"
            && [names::cluster(cluster), &names::peers(cluster)].contains(&&*object.name);
        if !PRUNABLE_KINDS.contains(&object.kind.as_str()) || is_main_service {
            return Err(ApplyError::UnsafePlan(action.to_owned()));
        }
        let api = self.dynamic_api(cluster, &object.kind)?;
        let deleted = api.delete(&object.name, &uid_precondition(uid)).await.map(drop);
        ignore_not_found(deleted, action, &object.name)
    }
}

/// Whether the API server rejected the object as invalid. An unknown field yields status 500.
fn is_invalid(status: &Status) -> bool {
    status.code == 422
        || status.code == 400
        || (status.code == 500 && status.message.contains("failed to create typed patch object"))
}

/// Rewrites the object's field paths in `message` to the matching paths of the `KVCluster` spec.
fn map_to_spec_fields(kind: &str, message: &str) -> String {
    const POD: [(&str, &str); 5] = [
        ("spec.template.spec.containers[0].resources", "spec.resources"),
        ("spec.template.spec.containers[name=\"kvasir\"].resources", "spec.resources"),
        ("spec.template.spec.containers[0].image", "spec.image"),
        ("spec.template.", "spec.podTemplate."),
        ("spec.volumeClaimTemplates[0].spec", "spec.storage"),
    ];
    const POLICY: [(&str, &str); 2] = [
        ("spec.ingress[0].from", "spec.networkPolicy.clients"),
        ("spec.ingress[2].from", "the operator and spec.networkPolicy.metrics"),
    ];
    let fields: &[(&str, &str)] = match kind {
        "StatefulSet" => &POD[..],
        "NetworkPolicy" => &POLICY,
        "Service" => &[("spec.", "spec.clientService.")],
        "PodMonitor" => &[("spec.podMetricsEndpoints[0].", "spec.monitoring.")],
        _ => &[],
    };
    fields.iter().fold(message.to_owned(), |message, (object_path, spec_path)| {
        message.replace(object_path, spec_path)
    })
}

fn is_owned_elsewhere(cluster: &KVCluster, live: &ObjectMeta) -> bool {
    has_other_owner(cluster, &json!({"metadata": live}))
}

fn owner_patch(cluster: &KVCluster, uid: &str, is_owned: bool) -> Value {
    let mut patch = json!({"metadata": {"uid": uid}});
    if is_owned {
        let mut owner = render::owner_reference(cluster);
        owner["controller"] = json!(false);
        patch["metadata"]["ownerReferences"] = json!([owner]);
    }
    patch
}

fn namespace_of(cluster: &KVCluster) -> String {
    cluster.namespace().unwrap_or_default()
}

fn uid_precondition(uid: &str) -> DeleteParams {
    let preconditions = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
    DeleteParams::default().preconditions(preconditions)
}

fn ignore_not_found(
    result: Result<(), kube::Error>,
    action: &str,
    name: &str,
) -> Result<(), ApplyError> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => result.map_err(|error| from_kube_error(error, action, name)),
    }
}

fn from_kube_error(error: kube::Error, step: &str, name: &str) -> ApplyError {
    let step = step.to_owned();
    match error {
        kube::Error::Api(status) => match status.code {
            409 => ApplyError::Changed(name.to_owned()),
            400 | 401 | 403 | 404 | 405 | 422 => ApplyError::Refused {
                step,
                message: format!("{} ({})", status.message, status.reason),
            },
            _ => ApplyError::Api { step, message: status.message },
        },
        other => ApplyError::Api { step, message: other.to_string() },
    }
}
