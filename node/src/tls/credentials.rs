//! What a node shows and believes, made from the files of its folder.
//!
//! Everything is rebuilt from changed files, the memory of earlier sessions included: a session that was begun under
//! an authority that is believed no more is not gone on with.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvasir_certificates::{Certificate, check_key};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::files::{AUTHORITIES, CERTIFICATE, Files, KEY, TlsError};
use super::same_cluster::SameCluster;

/// Sessions that a client may go on with later, on whichever worker it lands.
const SESSIONS: usize = 16_384;

/// See the head of this file.
pub struct Credentials {
    /// For clients, who may show a certificate.
    pub clients: Arc<ServerConfig>,
    /// Judges what they show.
    pub verifier: Arc<dyn ClientCertVerifier>,
    /// Between nodes; none where the certificate names no cluster.
    pub peers: Option<Peers>,
    /// Whether an authority in `ca.crt` vouches for the certificate. One for clients alone may be of a public CA instead.
    pub is_vouched_for: bool,
    /// When the first certificate of this node's chain expires, in Unix seconds.
    pub expires: u64,
    /// The same of the authority that ends first.
    pub authority_expires: u64,
    /// Who issued this node's certificate.
    pub issuer: String,
}

/// Both ends of connections between nodes.
pub struct Peers {
    pub accepting: Arc<ServerConfig>,
    pub dialing: Arc<ClientConfig>,
    pub judge: SameCluster,
}

impl Credentials {
    /// Reads certificates and key. `strict`: other nodes must prove that they belong to the cluster.
    ///
    /// # Errors
    /// A text is no certificate or no key, the two do not belong together, or a certificate has expired.
    pub fn new(files: &Files, strict: bool, now: SystemTime) -> Result<Self, TlsError> {
        let at = |name: &str| files.dir.join(name);
        let (own_path, ca_path) = (at(CERTIFICATE), at(AUTHORITIES));
        let chain = certificates(&files.certificate, &own_path)?;
        let authorities = certificates(&files.authorities, &ca_path)?;
        let own = Certificate::from_der(&chain[0]).map_err(|why| TlsError::of(&own_path, why))?;
        if own.not_after <= now {
            let why = "the certificate has expired. try: issue a new one (kvasir cert node), or \
                 correct this machine's clock";
            return Err(TlsError::of(&own_path, why));
        }
        let intermediates = chain[1..].iter().filter_map(|one| Certificate::from_der(one).ok());
        let expires = intermediates.fold(own.not_after, |first, one| first.min(one.not_after));
        let provider = Arc::new(ring::default_provider());
        let key = private_key(&files.key, &at(KEY), &provider)?;
        let (mut roots, mut first_end) = (RootCertStore::empty(), u64::MAX);
        for authority in &authorities {
            let read =
                Certificate::from_der(authority).map_err(|why| TlsError::of(&ca_path, why))?;
            first_end = first_end.min(unix(read.not_after));
            let added = roots.add(authority.clone());
            added.map_err(|error| TlsError::of(&ca_path, error))?;
        }
        let roots = Arc::new(roots);
        let is_vouched_for =
            authorities.contains(&chain[0]) || leads_to(&roots, &chain, &provider, now);
        let shown = Shown { chain, key, path: &own_path, provider: &provider };
        let name = own.uris.iter().find(|name| name.starts_with("kvasir:peer:")).cloned();
        let peers = name.map(|name| {
            let (authorities, provider) = (roots.clone(), provider.clone());
            shown.to_peers(SameCluster { authorities, name, strict, provider }, now)
        });
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|error| TlsError::of(&own_path, error))?;
        Ok(Self {
            clients: shown.to_clients(verifier.clone())?,
            verifier,
            peers: peers.transpose()?,
            is_vouched_for,
            expires: unix(expires),
            authority_expires: first_end,
            issuer: own.issuer,
        })
    }
}

/// What this node shows.
struct Shown<'a> {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    path: &'a Path,
    provider: &'a Arc<CryptoProvider>,
}

impl Shown<'_> {
    fn wrong(&self, error: rustls::Error) -> TlsError {
        match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError::of(self.path, "the key in tls.key belongs to another certificate")
            }
            error => TlsError::of(self.path, error),
        }
    }

    fn to_clients(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| self.wrong(error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.wrong(error))?;
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS);
        Ok(Arc::new(config))
    }

    fn to_peers(&self, judge: SameCluster, now: SystemTime) -> Result<Peers, TlsError> {
        let since = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let proof =
            judge.judge(&self.chain[0], &self.chain[1..], UnixTime::since_unix_epoch(since));
        proof.map_err(|error| {
            let why = format!(
                "the certificate cannot be verified by any CA in ca.crt, so other nodes \
                     would reject it: {error}"
            );
            TlsError::of(self.path, why)
        })?;
        let accepting = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.wrong(error))?
            .with_client_cert_verifier(Arc::new(judge.clone()))
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.wrong(error))?;
        let dialing = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.wrong(error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(judge.clone()))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.wrong(error))?;
        Ok(Peers { accepting: Arc::new(accepting), dialing: Arc::new(dialing), judge })
    }
}

fn private_key(
    text: &str,
    path: &Path,
    provider: &CryptoProvider,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).ok();
    let key = key.filter(|key| provider.key_provider.load_private_key(key.clone_key()).is_ok());
    key.ok_or_else(|| match check_key(text) {
        Err(why) => TlsError::of(path, why),
        Ok(()) => TlsError::of(path, "the private key cannot be used for TLS"),
    })
}

fn leads_to(
    roots: &RootCertStore,
    chain: &[CertificateDer<'_>],
    provider: &CryptoProvider,
    now: SystemTime,
) -> bool {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(unix(now)));
    let algorithms = provider.signature_verification_algorithms.all;
    ParsedCertificate::try_from(&chain[0])
        .and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, roots, &chain[1..], now, algorithms)
        })
        .is_ok()
}

fn certificates(text: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let read = read.map_err(|error| TlsError::of(path, error))?;
    if read.is_empty() {
        return Err(TlsError::of(path, "the file contains no certificate in PEM format"));
    }
    Ok(read)
}

fn unix(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
