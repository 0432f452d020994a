//! The protection of a cluster's data: the defaults that lock a new cluster, and the record that
//! keeps a recreated resource from changing them.
//!
//! The defaults cannot be in the schema, since the API server would give them to existing clusters
//! too. The operator adds them to each spec that it reads, and never writes them back.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{AccessSpec, KVClusterSpec, TlsLevel, TlsSpec};

/// How the data is protected. Each PVC has a copy of this in the annotation
/// `kvasir.dev/protection`.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Protection {
    /// Whether the cluster was created locked, so that TLS, tokens and the Redis port are its
    /// defaults.
    pub locked_by_default: bool,
    /// Whether it was created with `tls.secretName`. Its ports then require TLS by default.
    pub own_certificates: bool,
    /// Whether clients need credentials.
    pub access: bool,
    /// Whether the nodes have certificates from the operator.
    pub tls: bool,
}

impl KVClusterSpec {
    /// Whether `config` names an access file, which `podTemplate` mounts.
    pub fn has_own_access_file(&self) -> bool {
        self.config.get("access").is_some_and(|section| section["file"].is_string())
    }
}

impl Protection {
    /// Returns the protection of a cluster that is created from this spec.
    pub fn for_new(spec: &KVClusterSpec) -> Self {
        let own_certificates = spec.tls.as_ref().is_some_and(|tls| !tls.is_kept());
        Self { locked_by_default: !spec.unauthenticated, own_certificates, ..Self::default() }
    }

    /// Combines the records of two volumes. The stricter one wins.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            locked_by_default: self.locked_by_default || other.locked_by_default,
            own_certificates: self.own_certificates || other.own_certificates,
            access: self.access || other.access,
            tls: self.tls || other.tls,
        }
    }

    /// Fills in what a locked cluster's spec leaves out. What `spec.config` sets up by hand stays.
    pub fn complete(self, spec: &mut KVClusterSpec) {
        if !self.locked_by_default {
            return;
        }
        let is_set = |spec: &KVClusterSpec, section: &str, key: &str| {
            spec.config.get(section).is_some_and(|section| !section[key].is_null())
        };
        if !spec.unauthenticated && !spec.has_own_access_file() {
            spec.access.get_or_insert_with(AccessSpec::default);
        }
        if spec.access.is_some() && !is_set(spec, "redis", "listen") {
            spec.client_service.redis.get_or_insert(true);
        }
        if is_set(spec, "tls", "dir") {
            return;
        }
        let tls = spec.tls.get_or_insert_with(TlsSpec::default);
        if tls.is_kept() {
            tls.clients.get_or_insert(TlsLevel::Require);
        } else if self.own_certificates {
            let section = spec.config.entry("tls").or_insert_with(|| json!({}));
            let Some(levels) = section.as_object_mut() else { return };
            for port in ["peers", "http", "redis"] {
                levels.entry(port).or_insert_with(|| json!("require"));
            }
        }
    }
}
