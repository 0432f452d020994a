//! Finds out how a cluster's data is protected, which decides the defaults of its spec.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{volume, with_timeout};
use crate::crd::{KVCluster, Protection};
use crate::render::names;

/// A cluster whose spec has its defaults.
pub struct Protected {
    pub cluster: KVCluster,
    pub protection: Protection,
    /// Whether the cluster has access control only by default.
    pub has_default_access: bool,
}

/// Completes the spec by the record in the status, or else on the volumes. Without one, a cluster
/// that has been formed stays as it is. Any other is new, even if it has volumes: they may come from
/// a cluster that was locked.
pub async fn complete(client: &Client, mut cluster: KVCluster) -> Result<Protected, kube::Error> {
    let recorded = match cluster.status.as_ref().and_then(|status| status.protection) {
        None => on_volumes(client, &cluster).await?,
        in_status => in_status,
    };
    let protection = recorded.unwrap_or_else(|| match cluster.cluster_id() {
        Some(_) => Protection::default(),
        None => Protection::for_new(&cluster.spec),
    });
    let lacked_access = cluster.spec.access.is_none();
    protection.complete(&mut cluster.spec);
    let has_default_access = lacked_access && cluster.spec.access.is_some();
    Ok(Protected { cluster, protection, has_default_access })
}

async fn on_volumes(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<Protection>, kube::Error> {
    let claims: Api<PersistentVolumeClaim> =
        Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let selector = ListParams::default().labels(&names::selector_text(cluster));
    let claims = with_timeout(claims.list(&selector)).await?.items;
    let volumes = claims.iter().map(|claim| volume(cluster, claim));
    let records = volumes
        .filter(|volume| !volume.deleting || cluster.cluster_id().is_some())
        .filter_map(|volume| serde_json::from_str(volume.annotation(names::PROTECTION)?).ok());
    Ok(records.reduce(Protection::or))
}
