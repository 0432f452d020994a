//! Reads the sources of a cluster's access file, and the Secrets of a user.

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{secrets, with_timeout};
use crate::access::{
    self, AccessIndex, GeneratedAccessFile, ObservedAccess, SecretData, UserTokens,
};
use crate::certificates::{ObservedSecret, texts};
use crate::crd::{KVBucket, KVCluster, KVUser};
use crate::render::{self, names};

/// Reads the access file and its sources. Returns `None` without `spec.access`.
pub async fn observe_access(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<ObservedAccess>, kube::Error> {
    let Some(spec) = &cluster.spec.access else { return Ok(None) };
    // Read the generated file before its sources. The write is conditional on the version read
    // here, so a file built from stale sources cannot undo a newer revocation.
    let generated = secrets::read_for_cluster(
        client,
        cluster,
        names::access(cluster),
        GeneratedAccessFile::read,
    )
    .await?;
    let handwritten = match spec.secret_name.as_str() {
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
    let users = match with_timeout(api.list(&ListParams::default())).await {
        Ok(list) => Ok(list.into_iter().filter(applies).collect()),
        // The CRDs (404) or the operator's Role (403) may be managed separately and predate KVUser.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        Err(kube::Error::Api(status)) if status.code == 403 => Err(status.message),
        Err(error) => return Err(error),
    };
    Ok(Some(ObservedAccess { handwritten, users, generated }))
}

/// Reads the index of the access file that the nodes mount.
pub async fn index(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<AccessIndex>, kube::Error> {
    Ok(secrets::get(client, cluster, &names::access(cluster))
        .await?
        .as_ref()
        .and_then(AccessIndex::read))
}

/// Reads a user's token Secret and connection Secret.
pub async fn user_secrets(
    client: &Client,
    user: &KVUser,
) -> Result<[ObservedSecret<SecretData>; 2], kube::Error> {
    let data = |secret: &Secret| {
        Some(
            texts(secret)
                .into_iter()
                .map(|(key, text)| (key.to_owned(), text.to_owned()))
                .collect(),
        )
    };
    let read = |name| {
        secrets::read_managed(
            client,
            user,
            name,
            |live| render::user::has_other_owner(user, live),
            data,
        )
    };
    Ok([read(names::user_tokens(user)).await?, read(names::connection(user)).await?])
}

/// Reads the token that `spec.tokenFrom` names. The inner error explains why it is unusable.
pub async fn supplied_token(
    client: &Client,
    user: &KVUser,
) -> Result<Option<Result<String, String>>, kube::Error> {
    let Some(source) = &user.spec.token_from else { return Ok(None) };
    let secret = secrets::get(client, user, &source.secret_name).await?;
    Ok(Some(access::supplied_token(&user.name_any(), source, secret.as_ref())))
}

/// Lists the namespace's KVBuckets if the user has a token but has not yet been ready on this
/// cluster. Otherwise returns an empty list.
pub async fn buckets(
    client: &Client,
    user: &KVUser,
    cluster: Option<&KVCluster>,
    tokens: &ObservedSecret<SecretData>,
) -> Result<Vec<KVBucket>, kube::Error> {
    let current =
        tokens.content.as_ref().and_then(UserTokens::read).and_then(|tokens| tokens.current);
    let ready_cluster_id = user.status.as_ref().and_then(|status| status.cluster_id.as_deref());
    if current.is_none() || ready_cluster_id == cluster.and_then(KVCluster::cluster_id) {
        return Ok(Vec::new());
    }
    let api: Api<KVBucket> = Api::namespaced(client.clone(), &user.namespace().unwrap_or_default());
    Ok(with_timeout(api.list(&ListParams::default())).await?.items)
}
