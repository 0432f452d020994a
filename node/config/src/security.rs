//! Who can read along on a connection, and who may do what.

use std::fmt;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Encrypted connections.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TlsConfig {
    /// Folder with `tls.crt`, `tls.key` and `ca.crt`, read again when they change; none: all connections are plain.
    pub dir: Option<PathBuf>,
    /// Connections between nodes.
    pub peers: TlsLevel,
    /// The client API.
    pub http: TlsLevel,
    /// Probes, metrics, cluster administration.
    pub admin: TlsLevel,
    /// The port for Redis clients.
    pub redis: TlsLevel,
}

impl TlsConfig {
    /// These settings under a file of levels: lines such as `peers: require`, for the ports that it names.
    ///
    /// # Errors
    /// A line is none of these.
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
            format!("{}: write lines such as `peers: require`", error.without_snippet())
        })?;
        let Some(levels) = levels else { return Ok(self.clone()) };
        Ok(Self {
            dir: self.dir.clone(),
            peers: levels.peers.unwrap_or(self.peers),
            http: levels.http.unwrap_or(self.http),
            admin: levels.admin.unwrap_or(self.admin),
            redis: levels.redis.unwrap_or(self.redis),
        })
    }
}

/// Which connections a port takes. A file `levels` in the folder of the certificates wins over the configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TlsLevel {
    /// Plain ones alone.
    Off,
    /// Both. To other nodes it opens encrypted ones, and plain ones where that fails.
    #[default]
    Prefer,
    /// Encrypted ones alone; other nodes show a certificate of the same cluster.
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

/// Who may do what on the ports for clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AccessConfig {
    /// File with users, their tokens and rights, read again when it changes; none: every client may read and write.
    pub file: Option<PathBuf>,
    /// Whether tokens are taken on plain connections that come from other machines, where others can read them.
    pub allow_plain: bool,
    /// Whether ports that only this machine reaches open their guarded routes without a token. Not behind a proxy on
    /// this machine: all its callers would come from here.
    pub trust_loopback: bool,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self { file: None, allow_plain: false, trust_loopback: true }
    }
}
