//! Changes the size and the owner of PVCs.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::{ApplyContext, ApplyError, from_kube_error};
use crate::crd::KVCluster;
use crate::render::names;

impl ApplyContext {
    pub(super) async fn expand_volume(
        &self,
        cluster: &KVCluster,
        (name, uid): (&str, &str),
        size: &str,
        action: &str,
    ) -> Result<(), ApplyError> {
        let grown = json!({"resources": {"requests": {"storage": size}}});
        let patch = json!({"metadata": {"uid": uid}, "spec": grown});
        let result = self.apply_claim_field(cluster, name, "size", patch, action).await;
        result.map_err(|error| match error {
            ApplyError::Refused { message, .. } | ApplyError::Api { message, .. } => {
                ApplyError::ExpansionFailed { volume: name.to_owned(), message }
            }
            other => other,
        })
    }

    /// Applies one field of a PVC under its own field manager. Anything that this manager set
    /// earlier and `patch` omits is removed.
    pub(super) async fn apply_claim_field(
        &self,
        cluster: &KVCluster,
        name: &str,
        field: &str,
        mut patch: Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        patch["apiVersion"] = json!("v1");
        patch["kind"] = json!("PersistentVolumeClaim");
        let params = PatchParams::apply(&format!("{}-{field}", names::MANAGER)).force();
        let claims: Api<PersistentVolumeClaim> = self.api(cluster);
        // Server-side apply would recreate a deleted PVC, so first check that it still exists.
        let read =
            claims.get_opt(name).await.map_err(|error| from_kube_error(error, action, name))?;
        let uid = patch["metadata"]["uid"].as_str();
        if read.is_none_or(|claim| claim.uid().as_deref() != uid) {
            return Err(ApplyError::Changed(format!("PVC {name}")));
        }
        let applied = claims.patch(name, &params, &Patch::Apply(&patch)).await;
        applied.map(drop).map_err(|error| from_kube_error(error, action, name))
    }
}
