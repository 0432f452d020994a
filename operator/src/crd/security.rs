//! TLS and access control settings.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::KVCluster;

/// TLS settings. The operator manages the node certificates unless `secretName` is set.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(concat!(
        "!has(self.secretName) || ",
        "!(has(self.issuerRef) || has(self.peers) || has(self.clients) || has(self.extraNames))"
    ))
    .message("secretName cannot be combined with peers, clients, extraNames or issuerRef: the Secret \
         defines the names and TLS levels itself"))]
pub struct TlsSpec {
    /// Your own Secret in the same namespace, with `tls.crt`, `tls.key` and `ca.crt` as written by
    /// `kvasir cert node`. All nodes share it and load changes within two minutes. Its optional key
    /// `levels` sets the TLS level of each port; by default ports accept both plaintext and TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: Option<String>,
    /// The cert-manager issuer of the node certificates. If unset, the operator creates a CA for
    /// this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer_ref: Option<IssuerRef>,
    /// TLS level between nodes: Off (plaintext only), Prefer (plaintext or TLS) or Require (mutual
    /// TLS only). Defaults to Require. A change takes a few minutes and isolates no node. In YAML,
    /// put "Off" in quotes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<TlsLevel>,
    /// TLS level for HTTP and Redis clients: Off (plaintext only), Prefer (plaintext or TLS) or
    /// Require (TLS only). Defaults to Require in a cluster that was created locked, and otherwise
    /// to Prefer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<TlsLevel>,
    /// DNS names and IP addresses to add to the node certificate, besides the names that Kubernetes
    /// assigns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 253)))]
    pub extra_names: Vec<String>,
    /// Seconds for which a new CA is published to clients before the nodes use it. Defaults to a
    /// day. Set 0 to replace a compromised CA at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_209_600))]
    pub ca_overlap_seconds: Option<i64>,
}

impl TlsSpec {
    /// Whether the operator manages the certificates.
    pub fn is_kept(&self) -> bool {
        self.secret_name.is_none()
    }

    /// Returns the desired TLS levels, with defaults applied.
    pub fn levels(&self) -> TlsLevels {
        TlsLevels {
            peers: self.peers.unwrap_or(TlsLevel::Require),
            clients: self.clients.unwrap_or(TlsLevel::Prefer),
        }
    }
}

/// Which connections a port accepts.
#[derive(
    JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub enum TlsLevel {
    /// Plaintext only.
    Off,
    /// Plaintext or TLS.
    #[default]
    Prefer,
    /// TLS only; peers must present a certificate of the same cluster.
    Require,
}

/// TLS levels of the ports.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TlsLevels {
    /// TLS level between nodes.
    pub peers: TlsLevel,
    /// TLS level for HTTP and Redis clients.
    pub clients: TlsLevel,
}

/// Reference to a cert-manager issuer.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct IssuerRef {
    /// Name of the issuer. An Issuer must be in the same namespace.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Kind of the issuer: Issuer, ClusterIssuer, or the kind of an external issuer.
    #[serde(default = "issuer")]
    #[schemars(length(min = 1, max = 63))]
    pub kind: String,
    /// API group of the issuer.
    #[serde(default = "cert_manager")]
    #[schemars(length(min = 1, max = 253))]
    pub group: String,
}

impl Default for IssuerRef {
    fn default() -> Self {
        Self { name: String::new(), kind: issuer(), group: cert_manager() }
    }
}

fn issuer() -> String {
    "Issuer".to_owned()
}

fn cert_manager() -> String {
    "cert-manager.io".to_owned()
}

/// State of the operator-managed certificates that the nodes mount.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct TlsState {
    /// Current TLS level between nodes.
    pub peers: TlsLevel,
    /// Current TLS level for clients.
    pub clients: TlsLevel,
    /// Expiry time of the node certificate. It is renewed a month earlier.
    pub expires_at: Time,
    /// Expiry time of the CA certificate.
    pub authority_expires_at: Time,
    /// Time since which a new CA has been published but not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_authority_since: Option<Time>,
    /// What the next step of a TLS change is waiting for. Empty if no change is pending.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub waits_for: String,
}

impl Default for TlsState {
    fn default() -> Self {
        Self {
            peers: TlsLevel::default(),
            clients: TlsLevel::default(),
            expires_at: Time(Default::default()),
            authority_expires_at: Time(Default::default()),
            new_authority_since: None,
            waits_for: String::new(),
        }
    }
}

/// Access control.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccessSpec {
    /// Optional Secret in the same namespace with a hand-written access file under the key
    /// `access.yaml`. The operator checks it and adds the KVUsers. Changes reach the nodes within
    /// about two minutes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// Access control as the nodes enforce it.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccessState {
    /// Open if any node has no access control, Anonymous if the access file lets clients without
    /// credentials reach some data, otherwise Locked.
    pub mode: AccessMode,
    /// Fingerprint of the current access file, once every serving node has loaded it.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub loaded: String,
    /// Fingerprint of the oldest access file among the serving nodes. Empty if that is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 16))]
    pub oldest_loaded: String,
    /// What a change of users is waiting for. Empty if no change is pending.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub waits_for: String,
}

/// Whether clients need credentials.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessMode {
    /// Every client can read and write.
    #[default]
    Open,
    /// Clients without credentials can reach some data.
    Anonymous,
    /// All data requires credentials.
    Locked,
}

impl KVCluster {
    /// The ID assigned to the cluster when it was formed.
    pub fn cluster_id(&self) -> Option<&str> {
        self.status.as_ref()?.cluster_id.as_deref()
    }

    /// Whether the nodes currently accept TLS from clients.
    pub fn serves_tls(&self) -> bool {
        let Some(tls) = &self.spec.tls else { return false };
        let current = self.status.as_ref().and_then(|status| status.tls.as_ref());
        let level = current.map_or(tls.levels().clients, |state| state.clients);
        !tls.is_kept() || level != TlsLevel::Off
    }
}
