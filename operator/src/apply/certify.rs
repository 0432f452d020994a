//! Steps about certificates: whatever needs a private key happens here.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_client::Tls;
use serde_json::Value;

use super::{ApplyError, Hands, is_taken, of};
use crate::certificates::{self, Change, ISSUED_BY};
use crate::crd::KVCluster;
use crate::node_admin::NodeAdmin;
use crate::plan::PodTarget;
use crate::render::names;

impl Hands {
    pub(super) async fn make_authority(
        &self,
        cluster: &KVCluster,
        (secret, instead_of): (&Value, &str),
        at: Timestamp,
        words: &str,
    ) -> Result<(), ApplyError> {
        let made = certificates::new_authority(cluster, at);
        let made = made.map_err(|why| failed(words, why))?;
        self.put_secret((secret, instead_of), made, words).await
    }

    pub(super) async fn write_certificates(
        &self,
        cluster: &KVCluster,
        (secret, instead_of): (&Value, &str),
        (source, version): &(String, String),
        (change, at): (&Change, Timestamp),
        words: &str,
    ) -> Result<(), ApplyError> {
        let from = self.read_secret(cluster, source, words).await?;
        let from = from
            .filter(|from| version.is_empty() || from.resource_version().as_ref() == Some(version));
        let changed = || ApplyError::Changed(format!("Secret {source}"));
        let from = from.ok_or_else(changed)?;
        let present = match instead_of {
            "" => None,
            _ => self.read_secret(cluster, &names::certificates(cluster), words).await?,
        };
        let made = certificates::changed(cluster, &from, present.as_ref(), change, at);
        let made = made.map_err(|why| failed(words, why))?.ok_or_else(changed)?;
        let mut secret = secret.clone();
        secret["metadata"]["annotations"][ISSUED_BY] = made.mark.into();
        self.put_secret((&secret, instead_of), made.data, words).await
    }

    /// The Secret, unless there is none. One of somebody else is refused.
    async fn read_secret(
        &self,
        cluster: &KVCluster,
        name: &str,
        words: &str,
    ) -> Result<Option<Secret>, ApplyError> {
        let read = self.api::<Secret>(cluster).get_opt(name).await;
        let read = read.map_err(|error| of(error, words, name))?;
        // What cert-manager keeps belongs to it.
        let taken =
            |secret: &Secret| name != names::issued(cluster) && is_taken(cluster, &secret.metadata);
        match read {
            Some(secret) if taken(&secret) => Err(ApplyError::NameTaken(format!("Secret {name}"))),
            read => Ok(read),
        }
    }

    /// The admin API of a node that is to be given a token: encrypted where the node can, so that nobody reads it along
    /// the way.
    pub(super) async fn secured(
        &self,
        cluster: &KVCluster,
        pod: &PodTarget,
    ) -> Result<NodeAdmin, ApplyError> {
        let kept = cluster.spec.tls.as_ref().is_some_and(|tls| tls.is_kept());
        if !kept || !pod.encrypted {
            return Ok(self.nodes.clone());
        }
        let (words, name) = ("read the nodes' CA certificates", names::certificates(cluster));
        let secret = self.read_secret(cluster, &name, words).await?;
        let believed = secret.as_ref().and_then(certificates::believed);
        let believed = believed.ok_or_else(|| ApplyError::Changed(format!("Secret {name}")))?;
        let host = &names::pod_host(cluster, &pod.name);
        let tls = Tls::new(believed.as_bytes(), None).and_then(|tls| tls.for_name(host));
        Ok(self.nodes.clone().encrypted(tls.map_err(|why| failed(words, why))?))
    }
}

fn failed(step: &str, why: impl ToString) -> ApplyError {
    ApplyError::Api { step: step.to_owned(), why: why.to_string() }
}
