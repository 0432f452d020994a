//! Reads the Secrets of operator-managed certificates. The snapshot gets no private keys.

use kube::Client;

use super::secrets::read_for_cluster;
use crate::certificates::{
    CertificateSource, NodeCertificates, ObservedCertificates, is_self_issued,
};
use crate::crd::KVCluster;
use crate::render::names;

/// Returns `None` if the operator does not manage the certificates.
pub async fn observe_certificates(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<ObservedCertificates>, kube::Error> {
    if !cluster.spec.tls.as_ref().is_some_and(|tls| tls.is_kept()) {
        return Ok(None);
    }
    let self_issued = is_self_issued(cluster);
    let name = if self_issued { names::ca_secret(cluster) } else { names::issued_secret(cluster) };
    let mut source =
        read_for_cluster(client, cluster, name, |secret| CertificateSource::read(cluster, secret))
            .await?;
    // The Secret that cert-manager issues is expected to belong to cert-manager.
    source.has_other_owner &= self_issued;
    let nodes =
        read_for_cluster(client, cluster, names::tls_secret(cluster), NodeCertificates::read)
            .await?;
    Ok(Some(ObservedCertificates { source, nodes }))
}
