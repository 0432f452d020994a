//! Reads Secrets, among them the credentials with which the operator reads from nodes.

use k8s_openapi::api::core::v1::Secret;
use kube::api::Api;
use kube::{Client, ResourceExt};
use kvasir_client::Tls;
use serde_json::{Value, json};

use super::answered;
use crate::certificates::{Held, believed, texts};
use crate::crd::KVCluster;
use crate::node_admin::NodeAdmin;
use crate::render::{compare, names};

/// A Secret in the namespace of `beside`.
pub async fn get(
    client: &Client,
    beside: &impl ResourceExt,
    name: &str,
) -> Result<Option<Secret>, kube::Error> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &beside.namespace().unwrap_or_default());
    answered(api.get_opt(name)).await
}

/// A Secret that the operator may have to write.
pub async fn held<T>(
    client: &Client,
    beside: &impl ResourceExt,
    name: String,
    taken: impl Fn(&Value) -> bool,
    read: impl Fn(&Secret) -> Option<T>,
) -> Result<Held<T>, kube::Error> {
    let there = get(client, beside, &name).await?;
    Ok(Held {
        name,
        version: there.as_ref().and_then(ResourceExt::resource_version).unwrap_or_default(),
        taken: there.as_ref().is_some_and(|there| taken(&json!({"metadata": there.metadata}))),
        content: there.as_ref().and_then(read),
        metadata: there.map(|there| there.metadata).unwrap_or_default(),
    })
}

/// The same for a Secret of a cluster.
pub async fn of_cluster<T>(
    client: &Client,
    cluster: &KVCluster,
    name: String,
    read: impl Fn(&Secret) -> Option<T>,
) -> Result<Held<T>, kube::Error> {
    held(client, cluster, name, |live| compare::taken(cluster, live), read).await
}

/// The CA certificates by which clients verify the nodes.
pub async fn ca(client: &Client, cluster: &KVCluster) -> Result<Option<String>, kube::Error> {
    let Some(tls) = &cluster.spec.tls else { return Ok(None) };
    let name = tls.secret_name.clone().unwrap_or_else(|| names::certificates(cluster));
    let secret = of_cluster(client, cluster, name, believed).await?;
    Ok(secret.content.filter(|_| !(secret.taken && tls.is_kept())))
}

/// The admin token and the CA of a cluster, as far as they exist.
pub struct Credentials {
    token: Option<String>,
    ca: Option<String>,
}

impl Credentials {
    pub async fn read(client: &Client, cluster: &KVCluster) -> Result<Self, kube::Error> {
        let token = |secret: &Secret| Some(texts(secret).get(names::TOKEN)?.trim().to_owned());
        let secret = of_cluster(client, cluster, names::token_secret(cluster), token).await?;
        Ok(Self { token: secret.content.filter(|_| !secret.taken), ca: ca(client, cluster).await? })
    }

    /// A client that sends the token; with `host`, only over TLS to a node that has this name.
    ///
    /// # Errors
    /// What is missing.
    pub fn client(&self, nodes: &NodeAdmin, host: Option<&str>) -> Result<NodeAdmin, String> {
        let nodes =
            nodes.clone().authenticated(self.token.as_ref().ok_or("the admin token is missing")?);
        let Some(host) = host else { return Ok(nodes) };
        let ca = self.ca.as_ref().ok_or("the nodes' ca.crt is missing")?;
        let tls = Tls::new(ca.as_bytes(), None).and_then(|tls| tls.for_name(host));
        Ok(nodes.encrypted(tls.map_err(|why| format!("the nodes' ca.crt: {why}"))?))
    }
}
