//! Reads the sources of a cluster's access file, and the Secrets of a user.

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{answered, secrets};
use crate::access::{self, AccessSeen, Generated, Index, SecretData, Tokens};
use crate::certificates::{Held, texts};
use crate::crd::{KVBucket, KVCluster, KVUser};
use crate::render::{self, names};

/// None without `spec.access`.
pub async fn seen(client: &Client, cluster: &KVCluster) -> Result<Option<AccessSeen>, kube::Error> {
    let Some(spec) = &cluster.spec.access else { return Ok(None) };
    // Before its sources: a write is conditional on this version, so it cannot undo a newer revocation.
    let generated =
        secrets::of_cluster(client, cluster, names::access(cluster), Generated::read).await?;
    let written = match spec.secret_name.as_str() {
        "" => Ok(Default::default()),
        name => match secrets::get(client, cluster, name).await? {
            None => Err("it does not exist".to_owned()),
            Some(secret) => access::read_file(&secret),
        },
    };
    let api: Api<KVUser> =
        Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let applies = |user: &KVUser| {
        user.spec.cluster == names::cluster(cluster) && user.metadata.deletion_timestamp.is_none()
    };
    let users = match answered(api.list(&ListParams::default())).await {
        Ok(list) => Ok(list.into_iter().filter(applies).collect()),
        // CRDs and Roles that are managed separately may predate KVUser.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        Err(kube::Error::Api(status)) if status.code == 403 => Err(status.message),
        Err(error) => return Err(error),
    };
    Ok(Some(AccessSeen { written, users, generated }))
}

/// The index of the access file that the nodes mount.
pub async fn index(client: &Client, cluster: &KVCluster) -> Result<Option<Index>, kube::Error> {
    Ok(secrets::get(client, cluster, &names::access(cluster)).await?.as_ref().and_then(Index::read))
}

/// A user's token Secret and connection Secret.
pub async fn of_user(client: &Client, user: &KVUser) -> Result<[Held<SecretData>; 2], kube::Error> {
    let data = |secret: &Secret| {
        Some(
            texts(secret)
                .into_iter()
                .map(|(key, text)| (key.to_owned(), text.to_owned()))
                .collect(),
        )
    };
    let read =
        |name| secrets::held(client, user, name, |live| render::user::taken(user, live), data);
    Ok([read(names::user_tokens(user)).await?, read(names::connection(user)).await?])
}

/// The token that `spec.tokenFrom` names, or why it cannot be used.
pub async fn supplied_token(
    client: &Client,
    user: &KVUser,
) -> Result<Option<Result<String, String>>, kube::Error> {
    let Some(source) = &user.spec.token_from else { return Ok(None) };
    let secret = secrets::get(client, user, &source.secret_name).await?;
    Ok(Some(access::supplied_token(&user.name_any(), source, secret.as_ref())))
}

/// The KVBuckets beside a user that has a token, but has not been ready on this cluster; otherwise none.
pub async fn buckets(
    client: &Client,
    user: &KVUser,
    cluster: Option<&KVCluster>,
    tokens: &Held<SecretData>,
) -> Result<Vec<KVBucket>, kube::Error> {
    let current = tokens.content.as_ref().and_then(Tokens::read).and_then(|tokens| tokens.current);
    let known = user.status.as_ref().and_then(|status| status.cluster_id.as_deref());
    if current.is_none() || known == cluster.and_then(KVCluster::cluster_id) {
        return Ok(Vec::new());
    }
    let api: Api<KVBucket> = Api::namespaced(client.clone(), &user.namespace().unwrap_or_default());
    Ok(answered(api.list(&ListParams::default())).await?.items)
}
