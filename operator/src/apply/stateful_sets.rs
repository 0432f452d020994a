//! The writes to a StatefulSet that could remove pods. Each is conditional on the observed object.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, PostParams, PropagationPolicy};
use serde_json::{Value, json};

use super::{ApplyContext, ApplyError, from_kube_error, ignore_not_found, uid_precondition};
use crate::crd::KVCluster;
use crate::plan::PodTarget;
use crate::snapshot::ObjectName;

/// The UID and resource version of the observed StatefulSet.
type Observed<'a> = (&'a str, &'a str);

impl ApplyContext {
    pub(super) async fn shrink(
        &self,
        cluster: &KVCluster,
        object: &Value,
        observed: Observed<'_>,
        pod: &PodTarget,
        action: &str,
    ) -> Result<(), ApplyError> {
        let read = self.api::<Pod>(cluster).get_opt(&pod.name).await;
        let current = read.map_err(|error| from_kube_error(error, action, &pod.name))?;
        if current.is_some_and(|current| current.uid().as_deref() != Some(&pod.uid)) {
            return Err(ApplyError::Changed(format!("pod {}", pod.name)));
        }
        let name = ObjectName::from_object(object);
        let last = object["spec"]["replicas"].as_i64().unwrap_or(-1);
        if name.kind != "StatefulSet" || pod.name != format!("{}-{last}", name.name) {
            return Err(ApplyError::UnsafePlan(action.to_owned()));
        }
        self.apply_if_unchanged(cluster, object, observed, action).await
    }

    /// Scales a StatefulSet to zero. A delayed request cannot stop a cluster that has since left
    /// hibernation.
    pub(super) async fn stop(
        &self,
        cluster: &KVCluster,
        object: &Value,
        observed: Observed<'_>,
        action: &str,
    ) -> Result<(), ApplyError> {
        let is_stop = object["kind"] == "StatefulSet" && object["spec"]["replicas"] == 0;
        if !is_stop || !cluster.spec.hibernated {
            return Err(ApplyError::UnsafePlan(action.to_owned()));
        }
        self.apply_if_unchanged(cluster, object, observed, action).await
    }

    pub(super) async fn apply_if_unchanged(
        &self,
        cluster: &KVCluster,
        object: &Value,
        (uid, resource_version): Observed<'_>,
        action: &str,
    ) -> Result<(), ApplyError> {
        let (name, mut object) = (ObjectName::from_object(object), object.clone());
        object["metadata"]["uid"] = json!(uid);
        object["metadata"]["resourceVersion"] = json!(resource_version);
        self.patch(&self.dynamic_api(cluster, &name.kind)?, &name, &object, action).await
    }

    /// Deletes a StatefulSet, unless a quota or policy would refuse its successor. Its pods keep
    /// running, and the successor adopts them.
    pub(super) async fn orphan_pods(
        &self,
        cluster: &KVCluster,
        object: &Value,
        uid: &str,
        action: &str,
    ) -> Result<(), ApplyError> {
        let api = self.dynamic_api(cluster, "StatefulSet")?;
        let successor: DynamicObject = serde_json::from_value(object.clone())
            .map_err(|_| ApplyError::UnsafePlan(action.to_owned()))?;
        let name = &successor.name_any();
        match api.create(&PostParams { dry_run: true, field_manager: None }, &successor).await {
            // The name is checked last, after admission.
            Err(kube::Error::Api(status)) if status.is_already_exists() => {}
            Err(error) => return Err(from_kube_error(error, action, name)),
            Ok(_) => return Ok(()),
        }
        let propagation_policy = Some(PropagationPolicy::Orphan);
        let params = DeleteParams { propagation_policy, ..uid_precondition(uid) };
        ignore_not_found(api.delete(name, &params).await.map(drop), action, name)
    }
}
