//! Fetches the certificate that a server presents, without verifying its issuer.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::tls::server_name;
use crate::tls_error::Distrust;
use crate::{Broken, Dial, Tcp};

/// Asks `host:port` for its certificates, in DER, its own first. Nothing is sent but the greeting, and nothing of it is
/// trusted: this is for looking at them.
///
/// # Errors
/// [`Broken`] where nobody answers, or not in TLS.
pub async fn shown_certificates(address: &str, until: Instant) -> Result<Vec<Vec<u8>>, Broken> {
    let not_sent = |why: &dyn std::fmt::Display| Broken::NotSent(why.to_string());
    let late = |_| Broken::NotSent("no answer in time".to_owned());
    let provider = Arc::new(ring::default_provider());
    let looks = Arc::new(Looks { provider: provider.clone(), seen: Mutex::default() });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| not_sent(&error))?
        .dangerous()
        .with_custom_certificate_verifier(looks.clone())
        .with_no_client_auth();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = server_name(host).ok_or_else(|| not_sent(&"invalid host name"))?;
    let tcp = timeout_at(until, Tcp.dial(address)).await.map_err(late)?;
    let tcp = tcp.map_err(|error| not_sent(&error))?;
    let greeting = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let greeted = timeout_at(until, greeting).await.map_err(late)?;
    let seen = std::mem::take(&mut *looks.seen.lock().unwrap_or_else(PoisonError::into_inner));
    match greeted {
        // Whoever wants a certificate of the caller ends the greeting, after it has shown its own.
        _ if !seen.is_empty() => Ok(seen),
        Ok(_) => Err(not_sent(&"the TLS handshake included no certificate")),
        Err(error) => {
            Err(Distrust::of(&error)
                .map_or(Broken::Untrusted(Distrust::PlainOnly), Broken::Untrusted))
        }
    }
}

/// Takes every certificate and remembers it.
#[derive(Debug)]
struct Looks {
    provider: Arc<CryptoProvider>,
    seen: Mutex<Vec<Vec<u8>>>,
}

impl ServerCertVerifier for Looks {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let all = std::iter::once(own).chain(others).map(|one| one.to_vec()).collect();
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = all;
        Ok(ServerCertVerified::assertion())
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
