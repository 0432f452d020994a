//! Writes Secrets, each conditional on the version that was read.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{Api, PostParams};
use serde_json::Value;

use super::{ApplyContext, ApplyError, from_kube_error};
use crate::access::SecretData;
use crate::observe::with_timeout;
use crate::render::names;

pub(super) fn post_params() -> PostParams {
    PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false }
}

impl ApplyContext {
    /// Replaces a Secret if it is still at `replaces_version`. An empty version creates it.
    pub async fn put_secret(
        &self,
        (secret, replaces_version): (&Value, &str),
        data: SecretData,
        action: &str,
    ) -> Result<(), ApplyError> {
        let read = serde_json::from_value(secret.clone());
        let mut secret: Secret = read.map_err(|_| ApplyError::UnsafePlan(action.to_owned()))?;
        secret.data = Some(
            data.into_iter().map(|(name, text)| (name, ByteString(text.into_bytes()))).collect(),
        );
        let api: Api<Secret> =
            Api::namespaced(self.client.clone(), &secret.namespace().unwrap_or_default());
        let name = secret.name_any();
        let written = if replaces_version.is_empty() {
            with_timeout(api.create(&post_params(), &secret)).await
        } else {
            secret.metadata.resource_version = Some(replaces_version.to_owned());
            with_timeout(api.replace(&name, &post_params(), &secret)).await
        };
        written.map(drop).map_err(|error| from_kube_error(error, action, &format!("Secret {name}")))
    }
}
