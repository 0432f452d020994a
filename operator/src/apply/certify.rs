//! Executes the steps that write certificates. No other step uses private keys.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_client::Tls;
use serde_json::Value;

use super::{ApplyContext, ApplyError, from_kube_error, is_owned_elsewhere};
use crate::certificates::{self, CertificateChange, ISSUED_BY};
use crate::crd::KVCluster;
use crate::node_admin::NodeAdmin;
use crate::plan::PodTarget;
use crate::render::names;

impl ApplyContext {
    pub(super) async fn create_ca(
        &self,
        cluster: &KVCluster,
        (secret, replaces_version): (&Value, &str),
        now: Timestamp,
        action: &str,
    ) -> Result<(), ApplyError> {
        let content = certificates::new_authority(cluster, now);
        let content = content.map_err(|error| failed(action, error))?;
        self.put_secret((secret, replaces_version), content, action).await
    }

    pub(super) async fn write_certificates(
        &self,
        cluster: &KVCluster,
        (secret, replaces_version): (&Value, &str),
        (source, version): &(String, String),
        (change, now): (&CertificateChange, Timestamp),
        action: &str,
    ) -> Result<(), ApplyError> {
        let source_secret = self.read_secret(cluster, source, action).await?;
        let source_secret = source_secret.filter(|source_secret| {
            version.is_empty() || source_secret.resource_version().as_ref() == Some(version)
        });
        let changed = || ApplyError::Changed(format!("Secret {source}"));
        let source_secret = source_secret.ok_or_else(changed)?;
        let current = match replaces_version {
            "" => None,
            _ => self.read_secret(cluster, &names::tls_secret(cluster), action).await?,
        };
        let content =
            certificates::apply_change(cluster, &source_secret, current.as_ref(), change, now);
        let content = content.map_err(|error| failed(action, error))?.ok_or_else(changed)?;
        let mut secret = secret.clone();
        secret["metadata"]["annotations"][ISSUED_BY] = content.source_fingerprint.into();
        self.put_secret((&secret, replaces_version), content.data, action).await
    }

    /// Reads a Secret if it exists. Fails if it belongs to another owner.
    async fn read_secret(
        &self,
        cluster: &KVCluster,
        name: &str,
        action: &str,
    ) -> Result<Option<Secret>, ApplyError> {
        let read = self.api::<Secret>(cluster).get_opt(name).await;
        let read = read.map_err(|error| from_kube_error(error, action, name))?;
        // The Secret that cert-manager issues is expected to belong to cert-manager.
        let is_foreign = |secret: &Secret| {
            name != names::issued_secret(cluster) && is_owned_elsewhere(cluster, &secret.metadata)
        };
        match read {
            Some(secret) if is_foreign(&secret) => {
                Err(ApplyError::NameTaken(format!("Secret {name}")))
            }
            read => Ok(read),
        }
    }

    /// Returns an admin client for sending a token to a node. Uses TLS if the node supports it, so
    /// that the token cannot be intercepted.
    pub(super) async fn secure_admin_client(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
    ) -> Result<NodeAdmin, ApplyError> {
        let is_managed = cluster.spec.tls.as_ref().is_some_and(|tls| tls.is_kept());
        if !is_managed || !pod.encrypted {
            return Ok(self.nodes.clone());
        }
        let (action, name) = ("read the nodes' CA certificates", names::tls_secret(cluster));
        let secret = self.read_secret(cluster, &name, action).await?;
        let trusted_cas = secret.as_ref().and_then(certificates::trusted_cas);
        let trusted_cas =
            trusted_cas.ok_or_else(|| ApplyError::Changed(format!("Secret {name}")))?;
        let host = &names::pod_host(cluster, &pod.name);
        let tls = Tls::new(trusted_cas.as_bytes(), None).and_then(|tls| tls.for_name(host));
        Ok(self.nodes.clone().encrypted(tls.map_err(|error| failed(action, error))?))
    }
}

fn failed(step: &str, error: impl ToString) -> ApplyError {
    ApplyError::Api { step: step.to_owned(), message: error.to_string() }
}
