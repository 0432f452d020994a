//! Keeps a new node closed: it does not start with an open port, and if it has a certificate it
//! requires one from its peers.
//!
//! A node is new until its data directory holds a cluster. From then on it may start with open
//! ports, so that an upgrade stops no cluster and TLS can be enabled one node at a time. Empty marker
//! files keep a forgotten setting from opening a node that was closed.

use std::path::Path;
use std::sync::Arc;

use kvasir_storage::{Disk, IoFailure, RealDisk};

use super::node::StartError;
use super::tls::{log_summary, now};
use crate::cluster::{IdentityError, identity};
use crate::config::{Config, OpenPorts, TlsConfig, TlsLevel};
use crate::tls::{Port, Tls, TlsError};

/// The node began with a certificate, and so requires one from its peers by default.
const PEERS_MARKER: &str = "peers-need-certificates";
/// The node has run with an access file.
const CLIENTS_MARKER: &str = "clients-need-credentials";

/// How a starting node authenticates its peers.
pub struct PeerSecurity {
    pub tls: Option<Arc<Tls>>,
    is_new: bool,
    requires_by_default: bool,
}

impl PeerSecurity {
    /// Loads the certificates, and refuses open ports that the node must not have. Writes nothing.
    pub fn for_start(config: &Config) -> Result<Self, StartError> {
        // Opening the volume explains an unreadable directory better, so without a store it counts
        // as new.
        let dir = &config.node.data_dir;
        let is_new = match identity::stored_document(&RealDisk, dir) {
            Ok(document) => document.is_none(),
            Err(_) if !dir.join("store").is_dir() => true,
            Err(error) => return Err(error.into()),
        };
        let security = Self::load(config, is_new)?;
        if let Some(open) = refusal(config, is_new, security.requires_certificates()) {
            return Err(open.into());
        }
        if let Some(open) = config.open_ports(security.requires_certificates()) {
            tracing::warn!(
                listeners = open.listeners.join(" "),
                "other machines can use these ports without credentials. try: access.file and \
                 tls.peers=require; a new node needs them, or access.unauthenticated=true"
            );
        }
        security.tls.as_deref().into_iter().for_each(log_summary);
        Ok(security)
    }

    fn load(config: &Config, is_new: bool) -> Result<Self, TlsError> {
        let mut tls = Tls::open(&config.tls, now())?;
        let requires_by_default = match is_new {
            // A certificate without a peer name serves only clients.
            true => tls.as_ref().is_some_and(|tls| tls.level(Port::Peers) != TlsLevel::Off),
            false => has_marker(config, PEERS_MARKER),
        };
        if requires_by_default && config.tls.peers.is_none() {
            let required = TlsConfig { peers: Some(TlsLevel::Require), ..config.tls.clone() };
            tls = Tls::open(&required, now())?;
        }
        Ok(Self { tls, is_new, requires_by_default })
    }

    fn requires_certificates(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.level(Port::Peers) == TlsLevel::Require)
    }

    /// Updates the markers. Call it once the data directory is locked, and before the node can enter
    /// a cluster.
    pub fn record(&self, config: &Config) -> Result<(), IdentityError> {
        let dir = &config.node.data_dir;
        if self.is_new {
            set_marker(dir, PEERS_MARKER, self.requires_by_default)?;
        }
        let has_users = config.access.file.is_some();
        // A member must be able to start on a full disk.
        if (has_users || config.access.unauthenticated)
            && let Err(error) = set_marker(dir, CLIENTS_MARKER, has_users)
        {
            tracing::warn!(%error, "cannot record whether this node has an access file");
        }
        Ok(())
    }
}

fn has_marker(config: &Config, name: &str) -> bool {
    config.node.data_dir.join(name).try_exists().unwrap_or(true)
}

fn set_marker(dir: &Path, name: &str, is_set: bool) -> Result<(), IoFailure> {
    let marker = dir.join(name);
    let changed = match (marker.exists(), is_set) {
        (false, true) => RealDisk.create(&marker).and_then(|mut file| file.sync()),
        (true, false) => RealDisk.remove(&marker),
        _ => Ok(()),
    };
    let synced = changed.and_then(|()| RealDisk.sync_dir(dir));
    synced.map_err(|error| IoFailure::new(&marker, "write", &error))
}

/// Returns the open ports with which the node must not start.
fn refusal(config: &Config, is_new: bool, requires_certificates: bool) -> Option<OpenPorts> {
    match is_new {
        true => config.open_ports(requires_certificates),
        false => config.reopened_ports().filter(|_| has_marker(config, CLIENTS_MARKER)),
    }
}

/// Checks a configuration as a start would. Fails if the certificates are unusable, and returns the
/// ports for which the node would be refused. Certificates that are not on this machine are taken
/// to be those of a node.
pub fn check(config: &Config) -> Result<Option<OpenPorts>, String> {
    let holds_cluster =
        identity::stored_document(&RealDisk, &config.node.data_dir).map(|stored| stored.is_some());
    let is_new = !holds_cluster.unwrap_or_else(|error| {
        eprintln!("warning: node.data_dir: {error}; the node is checked as a new one");
        false
    });
    let requires_certificates = match &config.tls.dir {
        Some(dir) if !dir.exists() => {
            config.tls.peers.is_none_or(|level| level == TlsLevel::Require)
        }
        _ => PeerSecurity::load(config, is_new)
            .map_err(|error| error.to_string())?
            .requires_certificates(),
    };
    Ok(refusal(config, is_new, requires_certificates))
}
