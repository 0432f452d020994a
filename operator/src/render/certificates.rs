//! Renders the CA ConfigMap for clients and the Certificate for cert-manager.

use kvasir_certificates::CertificateSubject;
use serde_json::{Value, json};

use super::{datacenters, names, object};
use crate::certificates::{identity, peer_name};
use crate::crd::{KVCluster, TlsSpec};

/// The key of the CA certificates in their ConfigMap, and the name of the mounted file.
pub const CA_FILE: &str = "ca.crt";

/// Renders the ConfigMap with which clients verify the nodes.
pub fn ca_config_map(cluster: &KVCluster, authorities: Option<&str>) -> Option<Value> {
    let mut map = object(cluster, "v1", "ConfigMap", &names::ca_config_map(cluster));
    map["data"] = json!({CA_FILE: authorities?});
    Some(map)
}

/// Returns the subject alternative names of the nodes' certificate, normalized as it stores them.
pub fn certificate_names(cluster: &KVCluster) -> Vec<String> {
    let subject =
        identity(cluster).and_then(|id| CertificateSubject::node(&id, node_names(cluster)));
    subject.map(|subject| subject.names().to_vec()).unwrap_or_default()
}

/// Returns the names under which clients and the operator reach the nodes.
fn node_names(cluster: &KVCluster) -> Vec<String> {
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or("default");
    let forms = |service: &str| {
        let qualified =
            ["", ".svc", ".svc.cluster.local"].map(|end| format!("{service}.{namespace}{end}"));
        [service.to_owned()].into_iter().chain(qualified)
    };
    let mut all = Vec::from_iter(forms(names::cluster(cluster)));
    all.push(format!("*.{}.{namespace}.svc", names::peers(cluster)));
    all.extend(datacenters::service_names(cluster).iter().flat_map(|(_, name)| forms(name)));
    all.extend(cluster.spec.tls.iter().flat_map(|tls| tls.extra_names.iter().cloned()));
    all
}

/// Renders the Certificate for cert-manager. No pod mounts the issued Secret directly: the operator
/// passes the certificate on once every node trusts its CA.
pub fn cert_manager_certificate(cluster: &KVCluster) -> Option<Value> {
    let issuer = cluster.spec.tls.as_ref().and_then(|tls: &TlsSpec| tls.issuer_ref.as_ref())?;
    let names = node_names(cluster).into_iter().chain(["localhost".to_owned()]);
    let (addresses, names): (Vec<_>, Vec<_>) =
        names.partition(|name| name.parse::<std::net::IpAddr>().is_ok());
    let addresses = addresses.into_iter().chain(["127.0.0.1".to_owned(), "::1".to_owned()]);
    let mut certificate =
        object(cluster, "cert-manager.io/v1", "Certificate", &names::issued_secret(cluster));
    certificate["spec"] = json!({
        "secretName": names::issued_secret(cluster),
        "issuerRef": issuer,
        "dnsNames": names,
        "ipAddresses": addresses.collect::<Vec<_>>(),
        "uris": [peer_name(cluster)],
        "usages": ["digital signature", "server auth", "client auth"],
        "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
        "duration": "2160h0m0s",
        "renewBefore": "720h0m0s",
    });
    Some(certificate)
}
