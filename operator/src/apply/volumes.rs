//! Changes the size and the owner of PVCs.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::{ApplyError, Hands, of};
use crate::crd::KVCluster;
use crate::render::names;

impl Hands {
    pub(super) async fn grow(
        &self,
        cluster: &KVCluster,
        (name, uid): (&str, &str),
        size: &str,
        words: &str,
    ) -> Result<(), ApplyError> {
        let grown = json!({"resources": {"requests": {"storage": size}}});
        let patch = json!({"metadata": {"uid": uid}, "spec": grown});
        let done = self.claim(cluster, name, "size", patch, words).await;
        done.map_err(|error| match error {
            ApplyError::Refused { why, .. } | ApplyError::Api { why, .. } => {
                ApplyError::NotGrown { volume: name.to_owned(), why }
            }
            other => other,
        })
    }

    /// Applies one field of a claim, under a manager of its own: what it leaves out goes.
    pub(super) async fn claim(
        &self,
        cluster: &KVCluster,
        name: &str,
        part: &str,
        mut patch: Value,
        words: &str,
    ) -> Result<(), ApplyError> {
        patch["apiVersion"] = json!("v1");
        patch["kind"] = json!("PersistentVolumeClaim");
        let params = PatchParams::apply(&format!("{}-{part}", names::MANAGER)).force();
        let claims: Api<PersistentVolumeClaim> = self.api(cluster);
        // Apply makes what is not there: a claim without a pod must not come back.
        let read = claims.get_opt(name).await.map_err(|error| of(error, words, name))?;
        let uid = patch["metadata"]["uid"].as_str();
        if read.is_none_or(|claim| claim.uid().as_deref() != uid) {
            return Err(ApplyError::Changed(format!("PVC {name}")));
        }
        let applied = claims.patch(name, &params, &Patch::Apply(&patch)).await;
        applied.map(drop).map_err(|error| of(error, words, name))
    }
}
