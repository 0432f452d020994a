//! TLS: which ports use it, which certificate a node presents, and how the other end is
//! authenticated.
//!
//! A port that takes both kinds tells them apart by the first byte, so a cluster changes over without a moment in which
//! anybody is refused. Files are read again while the node runs; what cannot be used changes nothing.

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

pub use encrypted::Encrypted;
pub use files::TlsError;
pub use metrics::{End, Metrics, PORTS, Port};
pub use stream::Accepted;

use crate::config::{TlsConfig, TlsLevel};
use crate::socket::Socket;
use credentials::Credentials;
use files::Files;

/// A plain connection to a node that could not talk encrypted is given up for a new one after this time, which may
/// be encrypted.
const PLAIN_FOR: Duration = Duration::from_secs(30);

/// The certificates and levels of a node. Shared by all its threads.
pub struct Tls {
    configured: TlsConfig,
    now: ArcSwap<State>,
    generation: AtomicU64,
    readings: Arc<AtomicU64>,
    fell_back: AtomicBool,
    renewed: std::sync::Mutex<Option<SystemTime>>,
    /// What happened.
    pub figures: Metrics,
}

/// What is in force, all from one reading of the folder.
struct State {
    files: Files,
    levels: TlsConfig,
    credentials: Credentials,
}

impl State {
    fn new(files: Files, levels: TlsConfig, now: SystemTime) -> Result<Self, TlsError> {
        let strict = levels.peers == TlsLevel::Require;
        let credentials = Credentials::new(&files, strict, now)?;
        if strict && credentials.peers.is_none() {
            let why = "the certificate has no name kvasir:peer:..., which identifies the nodes of a \
                 cluster. try: a certificate issued by kvasir cert node, or tls.peers=off";
            return Err(TlsError::of(&files.dir.join(files::CERTIFICATE), why));
        }
        Ok(Self { files, levels, credentials })
    }

    /// Refuses a reload that would lock clients out, or turn encryption between nodes off unasked.
    fn may_follow(&self, old: &Self) -> Result<(), TlsError> {
        let (new, old) = (&self.credentials, &old.credentials);
        let why = if old.is_vouched_for && !new.is_vouched_for {
            "the certificate cannot be verified by any CA in ca.crt. try: add its CA to ca.crt \
             first, and its intermediates to tls.crt"
        } else if old.peers.is_some() && new.peers.is_none() && self.levels.peers != TlsLevel::Off {
            "the certificate has no name kvasir:peer:..., so peer connections would fall back to \
             plaintext. try: a certificate issued by kvasir cert node, or set the TLS level of \
             peers to off"
        } else {
            return Ok(());
        };
        Err(TlsError::of(&self.files.dir.join(files::CERTIFICATE), why))
    }
}

/// What is in force, for people and the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The level of each port, in the order of [`PORTS`].
    pub levels: [TlsLevel; 4],
    /// Until when the certificate is good, in Unix seconds.
    pub expires: u64,
    /// The same of the authority that ends first.
    pub authority_expires: u64,
    /// Who issued the certificate.
    pub issuer: String,
    /// Tells the certificate from others.
    pub certificate: String,
    /// Tells the authorities that are believed from others.
    pub authorities: String,
}

/// What is in force and what happened, at one moment.
#[derive(Debug, Clone)]
pub struct Report {
    pub now: Summary,
    /// Port, end and count of connections that began encrypted or should have.
    pub begun: Vec<(&'static str, &'static str, u64)>,
    /// Open connections without encryption or proof, by port.
    pub plain: [u64; PORTS.len()],
    /// Whether the files that lie there now cannot be used.
    pub reload_failed: bool,
}

impl Report {
    /// Puts both together.
    pub fn new(now: Summary, figures: &Metrics) -> Self {
        Self {
            now,
            begun: figures.all().collect(),
            plain: PORTS.map(|port| figures.plain_now(port)),
            reload_failed: figures.reload_failed.load(Relaxed),
        }
    }
}

impl Tls {
    /// Reads the folder; none where the configuration names none. Blocks on the disk.
    ///
    /// # Errors
    /// What is there cannot be used.
    pub fn open(configured: &TlsConfig, now: SystemTime) -> Result<Option<Arc<Self>>, TlsError> {
        let Some(dir) = &configured.dir else { return Ok(None) };
        let files = Files::read(dir)?;
        let levels = levels(configured, &files)?.unwrap_or_else(|| configured.clone());
        Ok(Some(Arc::new(Self {
            configured: configured.clone(),
            now: ArcSwap::from_pointee(State::new(files, levels, now)?),
            generation: AtomicU64::new(0),
            readings: Arc::default(),
            fell_back: AtomicBool::new(false),
            renewed: std::sync::Mutex::new(None),
            figures: Metrics::default(),
        })))
    }

    /// Reads the folder again and puts what changed in force; true if something did. Blocks on the disk.
    ///
    /// # Errors
    /// What is there now cannot be used: what was in force stays so.
    pub fn look_again(&self, now: SystemTime) -> Result<bool, TlsError> {
        self.renew_plain_ones(now);
        let state = self.now.load_full();
        let files = Files::read(&state.files.dir)?;
        if files == state.files {
            return Ok(false);
        }
        // Where the file of the levels vanished, they stay.
        let levels = levels(&self.configured, &files)?.unwrap_or_else(|| state.levels.clone());
        let new = State::new(files, levels, now)?;
        new.may_follow(&state)?;
        self.now.store(Arc::new(new));
        self.generation.fetch_add(1, Relaxed);
        self.readings.fetch_add(1, Relaxed);
        Ok(true)
    }

    /// Has connections to nodes that could not talk encrypted rebuilt from time to time.
    fn renew_plain_ones(&self, now: SystemTime) {
        let mut renewed = self.renewed.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let recent = renewed.and_then(|then| now.duration_since(then).ok());
        if self.fell_back.load(Relaxed) && recent.is_none_or(|since| since >= PLAIN_FOR) {
            self.fell_back.store(false, Relaxed);
            *renewed = Some(now);
            self.generation.fetch_add(1, Relaxed);
        }
    }

    /// Rises with every change. Connections to other nodes that were opened before are not used for new requests.
    pub fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    /// Which connections a port takes.
    pub fn level(&self, port: Port) -> TlsLevel {
        let state = self.now.load();
        match port {
            Port::Peers if state.credentials.peers.is_none() => TlsLevel::Off,
            Port::Peers => state.levels.peers,
            Port::Http => state.levels.http,
            Port::Admin => state.levels.admin,
            Port::Redis => state.levels.redis,
        }
    }

    /// What is in force.
    pub fn summary(&self) -> Summary {
        let state = self.now.load();
        let [certificate, authorities] = state.files.marks();
        Summary {
            levels: PORTS.map(|port| self.level(port)),
            expires: state.credentials.expires,
            authority_expires: state.credentials.authority_expires,
            issuer: state.credentials.issuer.clone(),
            certificate,
            authorities,
        }
    }

    /// What is in force and what happened.
    pub fn report(&self) -> Report {
        Report::new(self.summary(), &self.figures)
    }

    fn accepting(&self, port: Port) -> Arc<ServerConfig> {
        let state = self.now.load();
        match (&state.credentials.peers, port) {
            (Some(peers), Port::Peers) => peers.accepting.clone(),
            _ => state.credentials.clients.clone(),
        }
    }

    /// Whether this chain of certificates proves a node of the cluster.
    fn proves(&self, chain: &[CertificateDer<'_>]) -> bool {
        let state = self.now.load();
        let Some(peers) = &state.credentials.peers else { return false };
        let Some((first, between)) = chain.split_first() else { return false };
        peers.judge.judge(first, between, UnixTime::now()).is_ok()
    }

    /// Whether a port would now let somebody in who encrypts and shows this chain of certificates, or none.
    fn takes(&self, port: Port, chain: &[CertificateDer<'_>]) -> bool {
        if port == Port::Peers {
            return self.level(port) != TlsLevel::Require || self.proves(chain);
        }
        let verifier = &self.now.load().credentials.verifier;
        chain.split_first().is_none_or(|(first, between)| {
            verifier.verify_client_cert(first, between, UnixTime::now()).is_ok()
        })
    }

    /// Talks encrypted to another node over a fresh connection. The caller sets the deadline.
    ///
    /// # Errors
    /// The other end does not, or it is no node of this cluster.
    pub async fn dial(&self, address: &str, stream: TcpStream) -> io::Result<Encrypted> {
        let state = self.now.load_full();
        let peers = state.credentials.peers.as_ref();
        let peers = peers
            .ok_or_else(|| io::Error::other("this node has no peer certificate to present"))?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        // It tells sessions apart; who answers is judged by the certificate.
        let name = ServerName::try_from(host).or_else(|_| ServerName::try_from("node"));
        let name = name.map_err(io::Error::other)?;
        let shaken = TlsConnector::from(peers.dialing.clone()).connect(name, Socket(stream)).await;
        let end = if shaken.is_ok() { End::Good } else { End::Failed };
        self.figures.dialed(end);
        shaken.map(Encrypted::new)
    }

    /// Notes that a node could only be talked to in the clear.
    pub fn fell_back(&self, address: &str, error: &io::Error) {
        if !self.fell_back.swap(true, Relaxed) {
            tracing::info!(address, %error, "the peer does not accept TLS yet; connected in plaintext");
        }
    }
}

/// What the file says where it is there, over what is configured.
fn levels(configured: &TlsConfig, files: &Files) -> Result<Option<TlsConfig>, TlsError> {
    let Some(text) = &files.levels else { return Ok(None) };
    let wrong = |why| TlsError::of(&files.dir.join(files::LEVELS), why);
    configured.with_levels(text).map(Some).map_err(wrong)
}
