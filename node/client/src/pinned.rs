//! Servers whose own certificate is in the file of trusted CAs.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses for a server. curl accepts it when it
//! is trusted byte for byte, and so does this. Its name and dates are still checked.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use kvasir_certificates::Certificate;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

#[derive(Debug)]
pub struct Pinned {
    pub trusted: Vec<CertificateDer<'static>>,
    /// Verifies all other certificates, and all signatures.
    pub webpki: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(read) = Certificate::from_der(own).ok().filter(|read| read.is_ca) else {
            return self.webpki.verify_server_cert(own, intermediates, name, ocsp, now);
        };
        if !self.trusted.contains(own) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        match UNIX_EPOCH + Duration::from_secs(now.as_secs()) {
            now if now < read.not_before => Err(CertificateError::NotValidYet.into()),
            now if now > read.not_after => Err(CertificateError::Expired.into()),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
