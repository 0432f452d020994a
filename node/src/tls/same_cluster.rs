//! Whether the other end of a connection between nodes is a node of the same cluster.
//!
//! Its certificate must come from an authority of this node and bear the same name `kvasir:peer:...` as this node's
//! own. Host names say nothing here: nodes move, and their addresses with them. Where plain connections are taken too,
//! a proof that fails costs the name and not the connection: nobody is worse off than without encryption.

use std::sync::Arc;

use kvasir_certificates::Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

/// The judge of both sides.
#[derive(Debug, Clone)]
pub struct SameCluster {
    /// Authorities that are believed.
    pub authorities: Arc<RootCertStore>,
    /// The name that all nodes of the cluster bear.
    pub name: String,
    /// Whether a connection without proof ends.
    pub strict: bool,
    /// The cryptography.
    pub provider: Arc<CryptoProvider>,
}

/// The certificate is good and of somebody else.
#[derive(Debug, thiserror::Error)]
#[error("the certificate does not belong to a node of {0}")]
struct Foreign(String);

impl SameCluster {
    /// Whether this certificate proves a node of the cluster.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn judge(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(certificate)?;
        let authorities = &self.authorities;
        verify_server_cert_signed_by_trust_anchor(&parsed, authorities, between, now, algorithms)?;
        let names = Certificate::from_der(certificate).map(|read| read.uris).unwrap_or_default();
        if names.contains(&self.name) {
            return Ok(());
        }
        let foreign = OtherError(Arc::new(Foreign(self.name.clone())));
        Err(Error::InvalidCertificate(CertificateError::Other(foreign)))
    }

    fn verdict(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.judge(certificate, between, now).or_else(|error| match self.strict {
            true => Err(error),
            false => Ok(()),
        })
    }
}

impl ClientCertVerifier for SameCluster {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verdict(certificate, between, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for SameCluster {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verdict(certificate, between, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ClientCertVerifier::supported_verify_schemes(self)
    }
}
