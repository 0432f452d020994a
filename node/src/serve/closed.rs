//! Keeps a new node closed: it does not start with an open port, and if it has a certificate it
//! requires one from its peers.
//!
//! A node is new until its data directory holds a cluster. From then on it starts with any
//! settings, so that an upgrade stops no cluster and TLS can be enabled one node at a time. An
//! empty marker file lets a node that began with a certificate go on requiring them.

use std::path::Path;
use std::sync::Arc;

use kvasir_storage::{Disk, IoFailure, RealDisk};

use super::node::StartError;
use super::tls::{log_summary, now};
use crate::cluster::{IdentityError, identity};
use crate::config::{Config, OpenPorts, TlsConfig, TlsLevel};
use crate::tls::{Port, Tls, TlsError};

const MARKER_FILE: &str = "peers-need-certificates";

/// How a starting node authenticates its peers.
pub struct PeerSecurity {
    pub tls: Option<Arc<Tls>>,
    is_new: bool,
    requires_by_default: bool,
}

impl PeerSecurity {
    /// Loads the certificates, and refuses a new node with an open port. Writes nothing.
    pub fn for_start(config: &Config) -> Result<Self, StartError> {
        // Opening the volume explains an unreadable directory better, so without a store it counts
        // as new.
        let dir = &config.node.data_dir;
        let is_new = match identity::holds_cluster(&RealDisk, dir) {
            Ok(holds_cluster) => !holds_cluster,
            Err(_) if !dir.join("store").is_dir() => true,
            Err(error) => return Err(error.into()),
        };
        let security = Self::load(config, is_new)?;
        match config.open_ports(security.requires_certificates()) {
            Some(open) if is_new => return Err(open.into()),
            Some(open) => tracing::warn!(
                listeners = open.listeners.join(" "),
                "other machines can use these ports without credentials. try: access.file and \
                 tls.peers=require; a new node needs them, or access.unauthenticated=true"
            ),
            None => {}
        }
        security.tls.as_deref().into_iter().for_each(log_summary);
        Ok(security)
    }

    fn load(config: &Config, is_new: bool) -> Result<Self, TlsError> {
        let mut tls = Tls::open(&config.tls, now())?;
        let requires_by_default = match is_new {
            // A certificate without a peer name serves only clients.
            true => tls.as_ref().is_some_and(|tls| tls.level(Port::Peers) != TlsLevel::Off),
            false => config.node.data_dir.join(MARKER_FILE).try_exists().unwrap_or(true),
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

    /// Makes a new node's default durable. Call it once the data directory is locked, and before
    /// the node can enter a cluster.
    pub fn record(&self, dir: &Path) -> Result<(), IdentityError> {
        let marker = dir.join(MARKER_FILE);
        if !self.is_new {
            return Ok(());
        }
        let changed = match (marker.exists(), self.requires_by_default) {
            (false, true) => RealDisk.create(&marker).and_then(|mut file| file.sync()),
            (true, false) => RealDisk.remove(&marker),
            _ => Ok(()),
        };
        let synced = changed.and_then(|()| RealDisk.sync_dir(dir));
        synced.map_err(|error| IoFailure::new(&marker, "write", &error).into())
    }
}

/// Checks a configuration as a start would. Fails if the certificates are unusable, and returns the
/// ports for which the node would be refused. Certificates that are not on this machine are taken
/// to be those of a node.
pub fn check(config: &Config) -> Result<Option<OpenPorts>, String> {
    let holds_cluster = identity::holds_cluster(&RealDisk, &config.node.data_dir);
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
    Ok(config.open_ports(requires_certificates).filter(|_| is_new))
}
