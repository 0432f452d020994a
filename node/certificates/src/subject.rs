//! Certificate subjects and their subject alternative names.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::error::Refusal;

/// What the URI name of a node begins with; its cluster follows.
const PEER: &str = "kvasir:peer:";
/// What the URI name of a user begins with.
const USER: &str = "kvasir:user:";
/// What the URI name of a CA begins with; the cluster whose nodes it vouches for follows.
const AUTHORITY: &str = "kvasir:ca:";
/// Names that reach a node from its own machine, and through a forwarded port.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A cluster as certificates name it: `NAMESPACE/NAME`. A name alone stands in the namespace `default`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Cluster(String);

impl Cluster {
    /// The URI name that all nodes of the cluster bear, and by which they know each other.
    pub fn peer_name(&self) -> String {
        format!("{PEER}{self}")
    }

    /// The URI name of a CA that vouches for the cluster.
    pub(crate) fn authority_name(&self) -> String {
        format!("{AUTHORITY}{self}")
    }

    /// The cluster in the URI name of a CA.
    pub(crate) fn of_authority(uri: &str) -> Option<Self> {
        uri.strip_prefix(AUTHORITY)?.parse().ok()
    }
}

impl FromStr for Cluster {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        if !is_plain(namespace) || !is_plain(name) {
            return Err(Refusal::new(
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

/// For whom a certificate is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// What people see in lists.
    pub(crate) title: String,
    /// DNS names and IP addresses at which clients find it. None for a user.
    pub(crate) names: Vec<String>,
    /// Who it is, for Kvasir.
    pub(crate) uri: String,
}

impl Holder {
    /// A node of this cluster that is reached under these DNS names and IP addresses, and from its own machine.
    ///
    /// # Errors
    /// [`Refusal`] where a name is neither.
    pub fn node<T: AsRef<str>>(
        cluster: &Cluster,
        names: impl IntoIterator<Item = T>,
    ) -> Result<Self, Refusal> {
        let mut all: Vec<String> = Vec::new();
        let given: Vec<T> = names.into_iter().collect();
        for name in given.iter().map(AsRef::as_ref).chain(LOOPBACK) {
            let name = host(name)?;
            if !all.contains(&name) {
                all.push(name);
            }
        }
        Ok(Self { title: all[0].clone(), names: all, uri: cluster.peer_name() })
    }

    /// The DNS names and IP addresses in its certificate, as that writes them.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// A user, whom nodes know by this name.
    ///
    /// # Errors
    /// [`Refusal`] where the name holds what a URI name cannot.
    pub fn user(name: &str) -> Result<Self, Refusal> {
        if !is_plain(name) {
            return Err(Refusal::new(
                format!("`{}` is not a valid user name", name.escape_debug()),
                "use 1 to 63 letters, digits, `-`, `_` or `.`",
            ));
        }
        Ok(Self { title: name.to_owned(), names: Vec::new(), uri: format!("{USER}{name}") })
    }
}

fn is_plain(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// An IP address or a DNS name, written as certificates write it.
fn host(text: &str) -> Result<String, Refusal> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let labels = name.strip_prefix("*.").unwrap_or(name);
    let fits = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // What ends in a number is an address that went wrong, and clients take it for one.
    let numeric = labels.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
    if name.len() > 253 || numeric || !labels.split('.').all(fits) {
        return Err(Refusal::new(
            format!("`{}` is neither a DNS name nor an IP address", text.escape_debug()),
            "omit the scheme and port, as in node1.example.org, *.example.org or 10.0.0.7",
        ));
    }
    Ok(name.to_ascii_lowercase())
}
