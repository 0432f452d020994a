//! Verifies that a peer is a node of the same cluster.
//!
//! The peer's certificate must chain to a CA that this node trusts, and carry the same
//! `kvasir:peer:...` name as this node's own. Host names are ignored because nodes move and change
//! addresses. If the port also accepts plaintext, a peer that fails verification stays connected
//! but unauthenticated, which is no worse than plaintext.

use std::sync::Arc;

use kvasir_certificates::Certificate;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};

/// Verifies peer certificates, on both the client and the server side.
#[derive(Debug, Clone)]
pub struct PeerVerifier {
    pub authorities: Arc<RootCertStore>,
    /// The name in the certificates of all nodes of the cluster.
    pub name: String,
    /// Whether failed verification closes the connection.
    pub strict: bool,
    pub provider: Arc<CryptoProvider>,
}

#[derive(Debug, thiserror::Error)]
#[error("the certificate does not belong to a node of {0}")]
struct ForeignCertificate(String);

impl PeerVerifier {
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(certificate)?;
        let authorities = &self.authorities;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            authorities,
            intermediates,
            now,
            algorithms,
        )?;
        let names = Certificate::from_der(certificate).map(|cert| cert.uris).unwrap_or_default();
        if names.contains(&self.name) {
            return Ok(());
        }
        let foreign = OtherError(Arc::new(ForeignCertificate(self.name.clone())));
        Err(Error::InvalidCertificate(CertificateError::Other(foreign)))
    }

    fn verify_if_strict(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(certificate, intermediates, now).or_else(|error| match self.strict {
            true => Err(error),
            false => Ok(()),
        })
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_if_strict(certificate, intermediates, now)
            .map(|()| ClientCertVerified::assertion())
    }

    kvasir_client::verify_handshake_signatures!();
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_if_strict(certificate, intermediates, now)
            .map(|()| ServerCertVerified::assertion())
    }

    kvasir_client::verify_handshake_signatures!();
}
