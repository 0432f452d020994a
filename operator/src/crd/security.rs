//! Who can read along on a connection, and who may do what.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Encrypted connections. Unless it names a Secret, the operator keeps the certificates of the nodes itself.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(concat!(
        "!has(self.secretName) || ",
        "!(has(self.issuerRef) || has(self.peers) || has(self.clients) || has(self.extraNames))"
    ))
    .message("a Secret of your own brings its names and levels: leave out peers, clients, extraNames and issuerRef, or secretName"))]
pub struct TlsSpec {
    /// Secret of your own in the same namespace with `tls.crt`, `tls.key` and `ca.crt`, as `kvasir cert node` makes
    /// them. All nodes take the same; they see within two minutes that it changed. Its key `levels` says which
    /// connections the ports take: both kinds without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// Issuer of cert-manager that certificates come from; when absent, the operator makes an authority for this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer_ref: Option<IssuerRef>,
    /// Connections between nodes; when absent, Require. A change takes some minutes, and no node is cut off by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<TlsLevel>,
    /// Connections of HTTP and Redis clients; when absent, Prefer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<TlsLevel>,
    /// DNS names and IP addresses at which clients reach the nodes, besides those that Kubernetes gives them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 253)))]
    pub extra_names: Vec<String>,
}

impl TlsSpec {
    /// Whether the operator keeps the certificates.
    pub fn is_kept(&self) -> bool {
        self.secret_name.is_none()
    }

    /// The connections that are wanted.
    pub fn levels(&self) -> TlsLevels {
        TlsLevels {
            peers: self.peers.unwrap_or(TlsLevel::Require),
            clients: self.clients.unwrap_or(TlsLevel::Prefer),
        }
    }
}

/// Which connections a port takes.
#[derive(
    JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub enum TlsLevel {
    /// Plain ones alone.
    Off,
    /// Plain and encrypted ones.
    #[default]
    Prefer,
    /// Encrypted ones alone; other nodes show a certificate of the same cluster.
    Require,
}

/// Which connections the ports take.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TlsLevels {
    /// Those of other nodes.
    pub peers: TlsLevel,
    /// Those of HTTP and Redis clients.
    pub clients: TlsLevel,
}

/// An issuer of cert-manager.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct IssuerRef {
    /// Its name: an Issuer is in the same namespace.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Issuer, ClusterIssuer, or the kind of an issuer from elsewhere.
    #[serde(default = "issuer")]
    #[schemars(length(min = 1, max = 63))]
    pub kind: String,
    /// Its API group.
    #[serde(default = "cert_manager")]
    #[schemars(length(min = 1, max = 253))]
    pub group: String,
}

fn issuer() -> String {
    "Issuer".to_owned()
}

fn cert_manager() -> String {
    "cert-manager.io".to_owned()
}

/// The certificates that the operator keeps, as the nodes mount them.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct TlsState {
    /// Which connections between nodes are taken now.
    pub peers: TlsLevel,
    /// Which connections of clients are.
    pub clients: TlsLevel,
    /// Until when the certificate is good; it is renewed a month before.
    pub expires_at: Time,
    /// Until when the authority is.
    pub authority_expires_at: Time,
    /// What the next step of a change waits for; empty when all is as wanted.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub waits_for: String,
}

/// Who may do what.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccessSpec {
    /// Secret in the same namespace with the access file under the key `access.yaml`. The nodes see within two minutes
    /// that it changed.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}
