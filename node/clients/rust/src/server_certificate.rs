//! Fetches the certificate that a server presents, without verifying its issuer.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, ClientConfig, Error};

use crate::tls::server_name;
use crate::tls_error::TlsHandshakeError;
use crate::{Dial, SendError, Tcp};

/// Returns the certificate chain of `host:port` in DER, leaf first. Only the TLS handshake is sent.
/// The chain is not verified, so use it only for inspection.
///
/// # Errors
/// The server does not respond, or does not speak TLS.
pub async fn shown_certificates(
    address: &str,
    deadline: Instant,
) -> Result<Vec<Vec<u8>>, SendError> {
    let not_sent = |error: &dyn std::fmt::Display| SendError::NotSent(error.to_string());
    let timed_out = |_| SendError::NotSent("no answer in time".to_owned());
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let provider = Arc::new(ring::default_provider());
    let verifier =
        Arc::new(RecordingVerifier { provider: provider.clone(), seen: Mutex::default() });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| not_sent(&error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_no_client_auth();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = server_name(host).ok_or_else(|| not_sent(&"invalid host name"))?;
    let tcp = timeout_at(deadline, Tcp.dial(address)).await.map_err(timed_out)?;
    let tcp = tcp.map_err(|error| not_sent(&error))?;
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let result = timeout_at(deadline, handshake).await.map_err(timed_out)?;
    let seen = std::mem::take(&mut *verifier.seen.lock().unwrap_or_else(PoisonError::into_inner));
    match result {
        // Ignore a failed handshake once the chain is known: a server that requires a client
        // certificate aborts only after presenting its own.
        _ if !seen.is_empty() => Ok(seen),
        Ok(_) => Err(not_sent(&"the TLS handshake included no certificate")),
        Err(error) => Err(TlsHandshakeError::of(&error)
            .map_or(SendError::Untrusted(TlsHandshakeError::PlainOnly), SendError::Untrusted)),
    }
}

/// Accepts any certificate chain and records it.
#[derive(Debug)]
struct RecordingVerifier {
    provider: Arc<CryptoProvider>,
    seen: Mutex<Vec<Vec<u8>>>,
}

impl ServerCertVerifier for RecordingVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(end_entity)
            .chain(intermediates)
            .map(|certificate| certificate.to_vec())
            .collect();
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = chain;
        Ok(ServerCertVerified::assertion())
    }

    crate::verify_handshake_signatures!();
}
