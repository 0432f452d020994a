//! Changes the metadata of a Secret or PVC, if it still has the observed UID.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::secrets::post_params;
use super::{ApplyContext, ApplyError, from_kube_error};
use crate::crd::KVCluster;
use crate::render::metadata::merge;
use crate::snapshot::ObjectName;

impl ApplyContext {
    pub(super) async fn set_metadata(
        &self,
        cluster: &KVCluster,
        (ObjectName { kind, name }, uid): (&ObjectName, &str),
        patch: &Value,
        action: &str,
    ) -> Result<(), ApplyError> {
        let failed = |error| from_kube_error(error, action, name);
        if kind != "Secret" {
            let mut patch = json!({"metadata": patch});
            patch["metadata"]["uid"] = json!(uid);
            let options = PatchParams {
                field_manager: post_params().field_manager,
                ..PatchParams::default()
            };
            let claims = self.api::<PersistentVolumeClaim>(cluster);
            return claims
                .patch(name, &options, &Patch::Merge(patch))
                .await
                .map(drop)
                .map_err(failed);
        }
        // The operator's RBAC role allows `update` on Secrets, but not `patch`.
        let secrets = self.api::<Secret>(cluster);
        let read = secrets.get_opt(name).await.map_err(failed)?;
        let unchanged = read.filter(|secret| secret.uid().as_deref() == Some(uid));
        let mut secret = unchanged.ok_or_else(|| ApplyError::Changed(format!("Secret {name}")))?;
        let mut metadata = json!(secret.metadata);
        merge(&mut metadata, patch);
        secret.metadata = serde_json::from_value(metadata)
            .map_err(|_| ApplyError::UnsafePlan(action.to_owned()))?;
        secrets.replace(name, &post_params(), &secret).await.map(drop).map_err(failed)
    }
}
