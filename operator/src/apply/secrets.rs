//! Writes Secrets, each conditional on the version that was read.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{Api, PostParams};
use serde_json::Value;

use super::{ApplyError, Hands, of};
use crate::access::SecretData;
use crate::observe::answered;
use crate::render::names;

pub(super) fn params() -> PostParams {
    PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false }
}

impl Hands {
    /// Replaces the version `instead_of` of a Secret, or creates it if that is empty.
    ///
    /// # Errors
    /// The Secret has changed, or the API server refuses it.
    pub async fn put_secret(
        &self,
        (secret, instead_of): (&Value, &str),
        data: SecretData,
        words: &str,
    ) -> Result<(), ApplyError> {
        let read = serde_json::from_value(secret.clone());
        let mut secret: Secret = read.map_err(|_| ApplyError::Defect(words.to_owned()))?;
        secret.data = Some(
            data.into_iter().map(|(name, text)| (name, ByteString(text.into_bytes()))).collect(),
        );
        let api: Api<Secret> =
            Api::namespaced(self.client.clone(), &secret.namespace().unwrap_or_default());
        let name = secret.name_any();
        let written = if instead_of.is_empty() {
            answered(api.create(&params(), &secret)).await
        } else {
            secret.metadata.resource_version = Some(instead_of.to_owned());
            answered(api.replace(&name, &params(), &secret)).await
        };
        written.map(drop).map_err(|error| of(error, words, &format!("Secret {name}")))
    }
}
