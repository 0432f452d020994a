//! Reads Secrets, including the operator's credentials for the nodes.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use kube::api::Api;
use kube::{Client, ResourceExt};
use kvasir_client::Tls;
use serde_json::{Value, json};

use super::with_timeout;
use crate::certificates::{ObservedSecret, texts, trusted_cas};
use crate::crd::KVCluster;
use crate::node_admin::NodeAdmin;
use crate::render::{compare, names};

/// Reads a Secret in the namespace of `resource`.
pub async fn get(
    client: &Client,
    resource: &impl ResourceExt,
    name: &str,
) -> Result<Option<Secret>, kube::Error> {
    let api: Api<Secret> =
        Api::namespaced(client.clone(), &resource.namespace().unwrap_or_default());
    with_timeout(api.get_opt(name)).await
}

/// Reads a Secret, with the version and ownership that the operator needs to write it.
pub async fn read_managed<T>(
    client: &Client,
    resource: &impl ResourceExt,
    name: String,
    is_foreign: impl Fn(&Value) -> bool,
    read: impl Fn(&Secret) -> Option<T>,
) -> Result<ObservedSecret<T>, kube::Error> {
    let live = get(client, resource, &name).await?;
    Ok(ObservedSecret {
        name,
        resource_version: live.as_ref().and_then(ResourceExt::resource_version).unwrap_or_default(),
        has_other_owner: live
            .as_ref()
            .is_some_and(|live| is_foreign(&json!({"metadata": live.metadata}))),
        content: live.as_ref().and_then(read),
        metadata: live.map(|live| live.metadata).unwrap_or_default(),
    })
}

pub async fn read_for_cluster<T>(
    client: &Client,
    cluster: &KVCluster,
    name: String,
    read: impl Fn(&Secret) -> Option<T>,
) -> Result<ObservedSecret<T>, kube::Error> {
    read_managed(client, cluster, name, |live| compare::has_other_owner(cluster, live), read).await
}

fn ca_secret(cluster: &KVCluster) -> Option<String> {
    let tls = cluster.spec.tls.as_ref()?;
    Some(tls.secret_name.clone().unwrap_or_else(|| names::tls_secret(cluster)))
}

/// Reads the CA certificates with which clients verify the nodes.
pub async fn read_ca(client: &Client, cluster: &KVCluster) -> Result<Option<String>, kube::Error> {
    let (Some(tls), Some(name)) = (&cluster.spec.tls, ca_secret(cluster)) else { return Ok(None) };
    let secret = read_for_cluster(client, cluster, name, trusted_cas).await?;
    Ok(secret.content.filter(|_| !(secret.has_other_owner && tls.is_kept())))
}

/// The admin token and the CA of a cluster. Either may be missing.
pub struct Credentials {
    token: Option<String>,
    ca: Option<String>,
}

impl Credentials {
    pub async fn read(client: &Client, cluster: &KVCluster) -> Result<Self, kube::Error> {
        let token = |secret: &Secret| Some(texts(secret).get(names::TOKEN)?.trim().to_owned());
        let secret = read_for_cluster(client, cluster, names::token_secret(cluster), token).await?;
        Ok(Self {
            token: secret.content.filter(|_| !secret.has_other_owner),
            ca: read_ca(client, cluster).await?,
        })
    }

    /// Also trusts the CAs in these Secrets. While the spec names a new one, pods still present
    /// certificates from the one that they mount.
    pub async fn also_trusting(
        mut self,
        client: &Client,
        cluster: &KVCluster,
        mut secrets: BTreeSet<String>,
    ) -> Result<Self, kube::Error> {
        secrets.retain(|name| !name.is_empty() && Some(name) != ca_secret(cluster).as_ref());
        for name in secrets {
            if let Some(ca) = get(client, cluster, &name).await?.as_ref().and_then(trusted_cas) {
                self.ca = Some(format!("{}\n{ca}", self.ca.unwrap_or_default()));
            }
        }
        Ok(self)
    }

    /// Returns a client that sends the token. With `host`, it connects only over TLS, to a node
    /// whose certificate has that name. Fails if the token or the CA is missing.
    pub fn client(&self, nodes: &NodeAdmin, host: Option<&str>) -> Result<NodeAdmin, String> {
        let nodes =
            nodes.clone().authenticated(self.token.as_ref().ok_or("the admin token is missing")?);
        let Some(host) = host else { return Ok(nodes) };
        let ca = self.ca.as_ref().ok_or("the nodes' ca.crt is missing")?;
        let tls = Tls::new(ca.as_bytes(), None).and_then(|tls| tls.for_name(host));
        Ok(nodes.encrypted(tls.map_err(|error| format!("the nodes' ca.crt: {error}"))?))
    }
}
