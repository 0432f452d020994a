//! Verifies servers whose own certificate is in the file of trusted CAs.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, which webpki rejects as a server
//! certificate. Like curl, this verifier accepts it if it matches a trusted certificate byte for
//! byte. Its name and validity period are still checked.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{self, CertificateError, Error, crypto::CryptoProvider};
use x509_parser::parse_x509_certificate;

#[derive(Debug)]
pub struct PinnedVerifier {
    pub trusted: Vec<CertificateDer<'static>>,
    pub provider: Arc<CryptoProvider>,
    /// Verifies all other certificates.
    pub webpki: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some((_, parsed)) =
            parse_x509_certificate(end_entity).ok().filter(|(_, it)| it.is_ca())
        else {
            return self.webpki.verify_server_cert(end_entity, intermediates, name, ocsp, now);
        };
        if !self.trusted.contains(end_entity) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
        match now.as_secs().cast_signed() {
            now if now < parsed.validity().not_before.timestamp() => {
                Err(CertificateError::NotValidYet.into())
            }
            now if now > parsed.validity().not_after.timestamp() => {
                Err(CertificateError::Expired.into())
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    crate::verify_handshake_signatures!();
}
