//! TLS: which ports use it, which certificate a node presents, and how the other end is
//! authenticated.
//!
//! A port that accepts both TLS and plaintext distinguishes them by the first byte, so a cluster
//! can switch to TLS without refusing any connection. The files are reloaded while the node runs;
//! invalid files leave the active configuration unchanged.

mod credentials;
mod encrypted;
mod files;
mod metrics;
mod same_cluster;
mod stream;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub use encrypted::EncryptedStream;
pub use files::TlsError;
pub use metrics::{HandshakeOutcome, Metrics, PORTS, Port};
pub use stream::AcceptedStream;

use crate::config::{TlsConfig, TlsLevel};
use crate::socket::Socket;
use credentials::Credentials;
use files::TlsFiles;

/// A connection that fell back to plaintext is reopened after this time, to try TLS again.
const PLAINTEXT_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A node's certificates and TLS levels, shared by all its threads.
pub struct Tls {
    configured: TlsConfig,
    state: ArcSwap<State>,
    generation: AtomicU64,
    reloads: Arc<AtomicU64>,
    fell_back: AtomicBool,
    last_plaintext_retry: std::sync::Mutex<Option<SystemTime>>,
    pub metrics: Metrics,
}

/// The active configuration, built from a single read of the TLS directory.
struct State {
    files: TlsFiles,
    levels: TlsConfig,
    credentials: Credentials,
}

impl State {
    fn new(files: TlsFiles, levels: TlsConfig, now: SystemTime) -> Result<Self, TlsError> {
        let strict = levels.peers == Some(TlsLevel::Require);
        let credentials = Credentials::new(&files, strict, now)?;
        if strict && credentials.peers.is_none() {
            let reason = "the certificate has no name kvasir:peer:..., which identifies the nodes of a \
                 cluster. try: a certificate issued by kvasir cert node, or tls.peers=off";
            return Err(TlsError::new(&files.dir.join(files::CERTIFICATE), reason));
        }
        Ok(Self { files, levels, credentials })
    }

    /// Rejects a reload that would lock clients out or implicitly turn off encryption between
    /// nodes.
    fn check_reload(&self, old: &Self) -> Result<(), TlsError> {
        let (new, old) = (&self.credentials, &old.credentials);
        let reason = if old.is_signed_by_ca && !new.is_signed_by_ca {
            "the certificate cannot be verified by any CA in ca.crt. try: add its CA to ca.crt \
             first, and its intermediates to tls.crt"
        } else if old.peers.is_some()
            && new.peers.is_none()
            && self.levels.peers != Some(TlsLevel::Off)
        {
            "the certificate has no name kvasir:peer:..., so peer connections would fall back to \
             plaintext. try: a certificate issued by kvasir cert node, or set the TLS level of \
             peers to off"
        } else {
            return Ok(());
        };
        Err(TlsError::new(&self.files.dir.join(files::CERTIFICATE), reason))
    }
}

/// The active TLS configuration, for status output and the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The level of each port, in the order of [`PORTS`].
    pub levels: [TlsLevel; 4],
    /// When the certificate expires, in Unix seconds.
    pub expires: u64,
    /// The earliest expiry of any trusted CA, in Unix seconds.
    pub authority_expires: u64,
    pub issuer: String,
    /// Fingerprint of the certificate.
    pub certificate: String,
    /// Fingerprint of the trusted CAs.
    pub authorities: String,
}

#[derive(Debug, Clone)]
pub struct Report {
    pub summary: Summary,
    /// Port, outcome and count of the connections that used TLS or were required to.
    pub handshakes: Vec<(&'static str, &'static str, u64)>,
    /// Open connections that are plaintext or from an unauthenticated peer, by port.
    pub open_plaintext: [u64; PORTS.len()],
    /// Whether the files currently on disk are invalid.
    pub reload_failed: bool,
}

impl Report {
    pub fn new(now: Summary, metrics: &Metrics) -> Self {
        Self {
            summary: now,
            handshakes: metrics.all().collect(),
            open_plaintext: PORTS.map(|port| metrics.open_plaintext(port)),
            reload_failed: metrics.reload_failed.load(Relaxed),
        }
    }
}

impl Tls {
    /// Loads the TLS directory, or returns `None` if none is configured. Blocks on disk I/O.
    pub fn open(configured: &TlsConfig, now: SystemTime) -> Result<Option<Arc<Self>>, TlsError> {
        let Some(dir) = &configured.dir else { return Ok(None) };
        let files = TlsFiles::read(dir)?;
        let levels = levels(configured, &files)?.unwrap_or_else(|| configured.clone());
        Ok(Some(Arc::new(Self {
            configured: configured.clone(),
            state: ArcSwap::from_pointee(State::new(files, levels, now)?),
            generation: AtomicU64::new(0),
            reloads: Arc::default(),
            fell_back: AtomicBool::new(false),
            last_plaintext_retry: std::sync::Mutex::new(None),
            metrics: Metrics::default(),
        })))
    }

    /// Reloads the TLS directory and returns whether anything changed. On error, the previous
    /// configuration stays active. Blocks on disk I/O.
    pub fn reload(&self, now: SystemTime) -> Result<bool, TlsError> {
        self.renew_plaintext_connections(now);
        let state = self.state.load_full();
        let files = TlsFiles::read(&state.files.dir)?;
        if files == state.files {
            return Ok(false);
        }
        // Keep the current levels if the levels file was removed.
        let levels = levels(&self.configured, &files)?.unwrap_or_else(|| state.levels.clone());
        let new = State::new(files, levels, now)?;
        new.check_reload(&state)?;
        self.state.store(Arc::new(new));
        self.generation.fetch_add(1, Relaxed);
        self.reloads.fetch_add(1, Relaxed);
        Ok(true)
    }

    /// Periodically forces connections that fell back to plaintext to be reopened.
    fn renew_plaintext_connections(&self, now: SystemTime) {
        let mut renewed =
            self.last_plaintext_retry.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let recent = renewed.and_then(|then| now.duration_since(then).ok());
        if self.fell_back.load(Relaxed)
            && recent.is_none_or(|since| since >= PLAINTEXT_RETRY_INTERVAL)
        {
            self.fell_back.store(false, Relaxed);
            *renewed = Some(now);
            self.generation.fetch_add(1, Relaxed);
        }
    }

    /// Increases with every change. Peer connections opened earlier are not used for new requests.
    pub fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    pub fn level(&self, port: Port) -> TlsLevel {
        let state = self.state.load();
        match port {
            Port::Peers if state.credentials.peers.is_none() => TlsLevel::Off,
            Port::Peers => state.levels.peers.unwrap_or_default(),
            Port::Http => state.levels.http,
            Port::Admin => state.levels.admin,
            Port::Redis => state.levels.redis,
        }
    }

    pub fn summary(&self) -> Summary {
        let state = self.state.load();
        let [certificate, authorities] = state.files.fingerprints();
        Summary {
            levels: PORTS.map(|port| self.level(port)),
            expires: state.credentials.expires,
            authority_expires: state.credentials.authority_expires,
            issuer: state.credentials.issuer.clone(),
            certificate,
            authorities,
        }
    }

    pub fn report(&self) -> Report {
        Report::new(self.summary(), &self.metrics)
    }

    fn server_config(&self, port: Port) -> Arc<ServerConfig> {
        let state = self.state.load();
        match (&state.credentials.peers, port) {
            (Some(peers), Port::Peers) => peers.server.clone(),
            _ => state.credentials.clients.clone(),
        }
    }

    /// Whether this certificate chain authenticates a node of the cluster.
    fn is_peer_chain(&self, chain: &[CertificateDer<'_>]) -> bool {
        let state = self.state.load();
        let Some(peers) = &state.credentials.peers else { return false };
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        peers.verifier.verify(leaf, intermediates, UnixTime::now()).is_ok()
    }

    /// Whether `port` would now accept a TLS client that presents `chain`, which may be empty.
    fn accepts_chain(&self, port: Port, chain: &[CertificateDer<'_>]) -> bool {
        if port == Port::Peers {
            return self.level(port) != TlsLevel::Require || self.is_peer_chain(chain);
        }
        let verifier = &self.state.load().credentials.verifier;
        chain.split_first().is_none_or(|(leaf, intermediates)| {
            verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok()
        })
    }

    /// Performs the TLS handshake on a new connection to a peer. The caller sets the deadline.
    /// Fails if the other end does not speak TLS, or is not a node of this cluster.
    pub async fn dial(&self, address: &str, stream: TcpStream) -> io::Result<EncryptedStream> {
        let state = self.state.load_full();
        let peers = state.credentials.peers.as_ref();
        let peers = peers
            .ok_or_else(|| io::Error::other("this node has no peer certificate to present"))?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        // The name only keys the session cache. The peer is authenticated by its certificate.
        let name = ServerName::try_from(host).or_else(|_| ServerName::try_from("node"));
        let name = name.map_err(io::Error::other)?;
        let handshake =
            TlsConnector::from(peers.client.clone()).connect(name, Socket(stream)).await;
        let outcome =
            if handshake.is_ok() { HandshakeOutcome::Succeeded } else { HandshakeOutcome::Failed };
        self.metrics.dialed(outcome);
        handshake.map(EncryptedStream::new)
    }

    /// Records that a peer connection fell back to plaintext.
    pub fn fell_back(&self, address: &str, error: &io::Error) {
        if !self.fell_back.swap(true, Relaxed) {
            tracing::info!(address, %error, "the peer does not accept TLS yet; connected in plaintext");
        }
    }
}

/// Applies the levels file on top of the configuration. Returns `None` if there is no such file.
fn levels(configured: &TlsConfig, files: &TlsFiles) -> Result<Option<TlsConfig>, TlsError> {
    let Some(text) = &files.levels else { return Ok(None) };
    let to_error = |reason| TlsError::new(&files.dir.join(files::LEVELS), reason);
    configured.with_levels(text).map(Some).map_err(to_error)
}
