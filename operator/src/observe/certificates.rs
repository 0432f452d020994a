//! The Secrets with the certificates that the operator keeps. Private keys are left where they are.

use kube::Client;

use super::secrets::of_cluster;
use crate::certificates::{Certificates, ForNodes, Source, is_own};
use crate::crd::KVCluster;
use crate::render::names;

/// What they hold; none where the operator keeps no certificates.
pub async fn seen(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<Certificates>, kube::Error> {
    if !cluster.spec.tls.as_ref().is_some_and(|tls| tls.is_kept()) {
        return Ok(None);
    }
    let own = is_own(cluster);
    let name = if own { names::authority(cluster) } else { names::issued(cluster) };
    let mut source =
        of_cluster(client, cluster, name, |secret| Source::read(cluster, secret)).await?;
    // What cert-manager keeps belongs to it.
    source.taken &= own;
    let nodes = of_cluster(client, cluster, names::certificates(cluster), ForNodes::read).await?;
    Ok(Some(Certificates { source, nodes }))
}
