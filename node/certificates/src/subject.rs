//! Certificate subjects and their subject alternative names.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::error::CertificateError;

/// Prefixes of the URI names in certificates. A cluster or user name follows the prefix.
const PEER_URI_PREFIX: &str = "kvasir:peer:";
const USER_URI_PREFIX: &str = "kvasir:user:";
const CA_URI_PREFIX: &str = "kvasir:ca:";
/// Names that reach a node from its own machine, and through a forwarded port.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A cluster name in certificates: `NAMESPACE/NAME`. The namespace defaults to `default`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Cluster(String);

impl Cluster {
    /// Returns the URI name by which this cluster's nodes authenticate each other.
    pub fn peer_name(&self) -> String {
        format!("{PEER_URI_PREFIX}{self}")
    }

    pub(crate) fn authority_name(&self) -> String {
        format!("{CA_URI_PREFIX}{self}")
    }

    pub(crate) fn from_authority_uri(uri: &str) -> Option<Self> {
        uri.strip_prefix(CA_URI_PREFIX)?.parse().ok()
    }
}

impl FromStr for Cluster {
    type Err = CertificateError;

    fn from_str(text: &str) -> Result<Self, CertificateError> {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        if !is_valid_name(namespace) || !is_valid_name(name) {
            return Err(CertificateError::new(
                format!("`{}` is not a valid cluster name", text.escape_debug()),
                "use NAME or NAMESPACE/NAME, each 1 to 63 letters, digits, `-`, `_` or `.`",
            ));
        }
        Ok(Self(format!("{namespace}/{name}")))
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The node or user that a certificate is issued to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSubject {
    pub(crate) common_name: String,
    /// DNS names and IP addresses that clients connect to. Empty for a user.
    pub(crate) names: Vec<String>,
    /// The URI name that identifies the subject to Kvasir.
    pub(crate) uri: String,
}

impl CertificateSubject {
    /// Returns the subject for a node of `cluster`, with the loopback names added to `names`. Fails
    /// if a name is neither a DNS name nor an IP address.
    pub fn node<T: AsRef<str>>(
        cluster: &Cluster,
        names: impl IntoIterator<Item = T>,
    ) -> Result<Self, CertificateError> {
        let mut all: Vec<String> = Vec::new();
        let given: Vec<T> = names.into_iter().collect();
        for name in given.iter().map(AsRef::as_ref).chain(LOOPBACK) {
            let name = normalize_host(name)?;
            if !all.contains(&name) {
                all.push(name);
            }
        }
        Ok(Self { common_name: all[0].clone(), names: all, uri: cluster.peer_name() })
    }

    /// Returns the DNS names and IP addresses, normalized as in the certificate.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the subject for a user. Fails if `name` is not valid in a URI name.
    pub fn user(name: &str) -> Result<Self, CertificateError> {
        if !is_valid_name(name) {
            return Err(CertificateError::new(
                format!("`{}` is not a valid user name", name.escape_debug()),
                "use 1 to 63 letters, digits, `-`, `_` or `.`",
            ));
        }
        Ok(Self {
            common_name: name.to_owned(),
            names: Vec::new(),
            uri: format!("{USER_URI_PREFIX}{name}"),
        })
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Validates an IP address or DNS name, and returns the form used in certificates.
fn normalize_host(text: &str) -> Result<String, CertificateError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let labels = name.strip_prefix("*.").unwrap_or(name);
    let is_valid_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // Clients would treat a name with a numeric last label as a (malformed) IP address.
    let numeric = labels.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
    if name.len() > 253 || numeric || !labels.split('.').all(is_valid_label) {
        return Err(CertificateError::new(
            format!("`{}` is neither a DNS name nor an IP address", text.escape_debug()),
            "omit the scheme and port, as in node1.example.org, *.example.org or 10.0.0.7",
        ));
    }
    Ok(name.to_ascii_lowercase())
}
