//! TLS handshake failures, classified and worded for users.

use std::error::Error;
use std::io;
use std::net::IpAddr;

use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// Why a TLS connection to a node failed. The node has not received the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsHandshakeError {
    /// The node's certificate was issued by an untrusted CA.
    #[error("its certificate was issued by a CA that is not trusted")]
    UnknownCa,
    /// The node's certificate has expired.
    #[error("its certificate is expired, or the clock of this machine is wrong")]
    Expired,
    /// The node's certificate is not valid yet.
    #[error("its certificate is not valid yet, or the clock of this machine is wrong")]
    NotYetValid,
    /// The node's certificate is for other names.
    #[error("its certificate is for {presented}, not for {expected}")]
    WrongName {
        /// The name that the client expected.
        expected: String,
        /// The names in the certificate.
        presented: String,
    },
    /// The node accepts only plaintext connections.
    #[error("it does not accept TLS connections")]
    PlainOnly,
    /// The node accepts only TLS connections.
    #[error("it requires TLS, but the request was plaintext")]
    TlsOnly,
    /// The node requires a client certificate.
    #[error("it requires a client certificate")]
    CertificateWanted,
    /// The node rejected the client certificate.
    #[error("it rejected the client certificate: {0}")]
    CertificateRefused(&'static str),
    #[error("TLS connection failed: {0}")]
    Other(String),
}

impl TlsHandshakeError {
    /// Whether the node aborted the handshake, and therefore reads nothing that follows.
    pub(crate) fn is_rejected_by_server(&self) -> bool {
        matches!(self, Self::TlsOnly | Self::CertificateWanted | Self::CertificateRefused(_))
    }

    /// Finds a TLS failure in an error or its chain of sources.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(tls_error) = error.downcast_ref::<Self>() {
                return Some(tls_error.clone());
            }
            if let Some(error) = error.downcast_ref::<rustls::Error>() {
                return Some(error.into());
            }
            // `io::Error::source` skips the wrapped error, so unwrap it explicitly.
            let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            next = match inner {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        None
    }
}

impl From<&rustls::Error> for TlsHandshakeError {
    fn from(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(reason) => reason.into(),
            rustls::Error::AlertReceived(alert) => alert.into(),
            // Plaintext arrived instead of a TLS record.
            rustls::Error::InvalidMessage(_) => Self::PlainOnly,
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<&CertificateError> for TlsHandshakeError {
    fn from(error: &CertificateError) -> Self {
        match error {
            // An untrusted CA with the same name as a trusted one causes a bad signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownCa,
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                Self::NotYetValid
            }
            CertificateError::NotValidForNameContext { expected, presented } => {
                let presented =
                    presented.iter().filter_map(|name| display_name(name)).collect::<Vec<_>>();
                let presented = match presented.is_empty() {
                    true => "no server".to_owned(),
                    false => presented.join(", "),
                };
                Self::WrongName { expected: expected.to_str().into_owned(), presented }
            }
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<&AlertDescription> for TlsHandshakeError {
    fn from(alert: &AlertDescription) -> Self {
        Self::CertificateRefused(match alert {
            AlertDescription::CertificateRequired => return Self::CertificateWanted,
            // `DecryptError` occurs if two CAs have the same name.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the issuing CA is not trusted"
            }
            AlertDescription::CertificateExpired => "it is expired",
            AlertDescription::CertificateRevoked => "it is revoked",
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => "it may not be valid for client authentication",
            other => {
                return Self::Other(format!("the server aborted the handshake with {other:?}"));
            }
        })
    }
}

/// Extracts the host from `DnsName("a")` or `IpAddress(::1)`. Other kinds do not name servers.
fn display_name(name: &str) -> Option<String> {
    let (kind, rest) = name.split_once('(')?;
    let inner = rest.strip_suffix(')')?.trim_matches('"');
    let address = || inner.parse().map_or(inner.to_owned(), |ip: IpAddr| ip.to_string());
    matches!(kind, "DnsName" | "IpAddress").then(address)
}
