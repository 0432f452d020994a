//! TLS and access control settings.

use std::fmt;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// TLS certificates and the TLS level of each port. A `levels` file in `tls.dir` overrides the
/// levels set here and is reloaded when it changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TlsConfig {
    /// Directory containing `tls.crt`, `tls.key` and `ca.crt`, as created by `kvasir cert node`.
    /// The files are reloaded when they change. If unset, all connections are plaintext.
    pub dir: Option<PathBuf>,
    /// TLS level between nodes. With `prefer`, a node tries TLS first. With `require`, peers must
    /// present a certificate of the same cluster. If unset, `require` on a node that had a
    /// certificate when it entered its cluster, and otherwise `prefer`.
    pub peers: Option<TlsLevel>,
    /// TLS level of the HTTP API.
    pub http: TlsLevel,
    /// TLS level of the admin API.
    pub admin: TlsLevel,
    /// TLS level of the Redis interface.
    pub redis: TlsLevel,
}

impl TlsConfig {
    /// Returns these settings with the overrides from a `levels` file, which has lines such as
    /// `peers: require`. Fails on any other line.
    pub fn with_levels(&self, text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Levels {
            peers: Option<TlsLevel>,
            http: Option<TlsLevel>,
            admin: Option<TlsLevel>,
            redis: Option<TlsLevel>,
        }
        let levels: Option<Levels> = serde_yaml::from_str(text).map_err(|error| {
            format!("{}: expected lines such as `peers: require`", crate::load::yaml_error(&error))
        })?;
        let Some(levels) = levels else { return Ok(self.clone()) };
        Ok(Self {
            dir: self.dir.clone(),
            peers: levels.peers.or(self.peers),
            http: levels.http.unwrap_or(self.http),
            admin: levels.admin.unwrap_or(self.admin),
            redis: levels.redis.unwrap_or(self.redis),
        })
    }
}

/// Which connections a port accepts. A `levels` file in `tls.dir` overrides the configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TlsLevel {
    /// Plaintext only.
    Off,
    /// TLS and plaintext.
    #[default]
    Prefer,
    /// TLS only.
    Require,
}

impl fmt::Display for TlsLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Off => "off",
            Self::Prefer => "prefer",
            Self::Require => "require",
        })
    }
}

/// Authentication and authorization.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AccessConfig {
    /// File of users, token hashes and permissions, reloaded when it changes. If unset, every
    /// client can read and write.
    pub file: Option<PathBuf>,
    /// Whether to accept tokens over plaintext connections from other machines, where they can be
    /// intercepted.
    pub allow_plain: bool,
    /// Whether loopback listeners serve protected routes without the admin token. Set to false
    /// behind a local proxy, whose clients would all appear to be local. Ignored with
    /// `access.file`.
    pub trust_loopback: bool,
    /// Lets a new node start although other machines can use one of its ports without credentials.
    /// It turns off no authentication that is configured. Also read from `KVASIR_UNAUTHENTICATED`,
    /// which older versions ignore.
    pub unauthenticated: bool,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self { file: None, allow_plain: false, trust_loopback: true, unauthenticated: false }
    }
}
