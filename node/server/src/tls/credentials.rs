//! Builds the rustls configurations from a node's certificate, key and trusted CAs.
//!
//! A reload rebuilds everything, including the session cache, so a session that was established
//! under a CA that has since been removed cannot be resumed.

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

use super::files::{AUTHORITIES, CERTIFICATE, KEY, TlsError, TlsFiles};
use super::same_cluster::PeerVerifier;

/// Number of client sessions cached for resumption. All workers share the cache.
const SESSION_CACHE_SIZE: usize = 16_384;

pub struct Credentials {
    /// For client connections, where a client certificate is optional.
    pub clients: Arc<ServerConfig>,
    pub verifier: Arc<dyn ClientCertVerifier>,
    /// For connections between nodes. `None` if the certificate names no cluster.
    pub peers: Option<PeerConfigs>,
    /// Whether the certificate chains to a CA in `ca.crt`. A certificate that only serves clients
    /// may come from a public CA instead.
    pub is_signed_by_ca: bool,
    /// The earliest expiry in this node's certificate chain, in Unix seconds.
    pub expires: u64,
    /// The earliest expiry of any trusted CA, in Unix seconds.
    pub authority_expires: u64,
    pub issuer: String,
}

pub struct PeerConfigs {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub verifier: PeerVerifier,
}

impl Credentials {
    /// With `strict`, peers must prove that they belong to the cluster. Fails if a file is
    /// malformed, the key does not match the certificate, or the certificate has expired.
    pub fn new(files: &TlsFiles, strict: bool, now: SystemTime) -> Result<Self, TlsError> {
        let path_of = |name: &str| files.dir.join(name);
        let (own_path, ca_path) = (path_of(CERTIFICATE), path_of(AUTHORITIES));
        let chain = parse_certificates(&files.certificate, &own_path)?;
        let authorities = parse_certificates(&files.authorities, &ca_path)?;
        let own =
            Certificate::from_der(&chain[0]).map_err(|reason| TlsError::new(&own_path, reason))?;
        if own.not_after <= now {
            let reason = "the certificate has expired. try: issue a new one (kvasir cert node), or \
                 correct this machine's clock";
            return Err(TlsError::new(&own_path, reason));
        }
        let intermediates = chain[1..].iter().filter_map(|cert| Certificate::from_der(cert).ok());
        let expires = intermediates.fold(own.not_after, |first, cert| first.min(cert.not_after));
        #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
        let provider = Arc::new(ring::default_provider());
        let key = private_key(&files.key, &path_of(KEY), &provider)?;
        let (mut roots, mut earliest_ca_expiry) = (RootCertStore::empty(), u64::MAX);
        for authority in &authorities {
            let parsed = Certificate::from_der(authority)
                .map_err(|reason| TlsError::new(&ca_path, reason))?;
            earliest_ca_expiry = earliest_ca_expiry.min(unix_seconds(parsed.not_after));
            let added = roots.add(authority.clone());
            added.map_err(|error| TlsError::new(&ca_path, error))?;
        }
        let roots = Arc::new(roots);
        let is_signed_by_ca =
            authorities.contains(&chain[0]) || chains_to_root(&roots, &chain, &provider, now);
        let identity = LocalIdentity { chain, key, path: &own_path, provider: &provider };
        let name = own.uris.iter().find(|name| name.starts_with("kvasir:peer:")).cloned();
        let peers = name.map(|name| {
            let (authorities, provider) = (roots.clone(), provider.clone());
            identity.configs_for_peers(PeerVerifier { authorities, name, strict, provider }, now)
        });
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|error| TlsError::new(&own_path, error))?;
        Ok(Self {
            clients: identity.config_for_clients(verifier.clone())?,
            verifier,
            peers: peers.transpose()?,
            is_signed_by_ca,
            expires: unix_seconds(expires),
            authority_expires: earliest_ca_expiry,
            issuer: own.issuer,
        })
    }
}

/// The certificate chain and key that this node presents.
struct LocalIdentity<'a> {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    path: &'a Path,
    provider: &'a Arc<CryptoProvider>,
}

impl LocalIdentity<'_> {
    fn to_tls_error(&self, error: rustls::Error) -> TlsError {
        match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError::new(self.path, "the key in tls.key belongs to another certificate")
            }
            error => TlsError::new(self.path, error),
        }
    }

    fn config_for_clients(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| self.to_tls_error(error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.to_tls_error(error))?;
        config.session_storage = ServerSessionMemoryCache::new(SESSION_CACHE_SIZE);
        Ok(Arc::new(config))
    }

    fn configs_for_peers(
        &self,
        verifier: PeerVerifier,
        now: SystemTime,
    ) -> Result<PeerConfigs, TlsError> {
        let since = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        let verified =
            verifier.verify(&self.chain[0], &self.chain[1..], UnixTime::since_unix_epoch(since));
        verified.map_err(|error| {
            let reason = format!(
                "the certificate cannot be verified by any CA in ca.crt, so other nodes \
                     would reject it: {error}"
            );
            TlsError::new(self.path, reason)
        })?;
        let server = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.to_tls_error(error))?
            .with_client_cert_verifier(Arc::new(verifier.clone()))
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.to_tls_error(error))?;
        let client = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.to_tls_error(error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.clone()))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| self.to_tls_error(error))?;
        Ok(PeerConfigs { server: Arc::new(server), client: Arc::new(client), verifier })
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
        Err(reason) => TlsError::new(path, reason),
        Ok(()) => TlsError::new(path, "the private key cannot be used for TLS"),
    })
}

fn chains_to_root(
    roots: &RootCertStore,
    chain: &[CertificateDer<'_>],
    provider: &CryptoProvider,
    now: SystemTime,
) -> bool {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(unix_seconds(now)));
    let algorithms = provider.signature_verification_algorithms.all;
    ParsedCertificate::try_from(&chain[0])
        .and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, roots, &chain[1..], now, algorithms)
        })
        .is_ok()
}

fn parse_certificates(text: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let parsed = parsed.map_err(|error| TlsError::new(path, error))?;
    if parsed.is_empty() {
        return Err(TlsError::new(path, "the file contains no certificate in PEM format"));
    }
    Ok(parsed)
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
