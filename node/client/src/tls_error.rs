//! TLS handshake failures, classified and worded for users.

use std::error::Error;
use std::io;
use std::net::IpAddr;

use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// Why a node and whoever asks it do not trust or understand each other. The node has not seen the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Distrust {
    /// The node's certificate is of a CA that the caller does not trust.
    #[error("its certificate was issued by a CA that is not trusted")]
    UnknownCa,
    /// The node's certificate is over.
    #[error("its certificate is expired, or the clock of this machine is wrong")]
    Expired,
    /// The node's certificate has not begun.
    #[error("its certificate is not valid yet, or the clock of this machine is wrong")]
    NotYetValid,
    /// The node's certificate is for other names.
    #[error("its certificate is for {presented}, not for {expected}")]
    WrongName {
        /// What the caller looked for.
        expected: String,
        /// What the certificate bears.
        presented: String,
    },
    /// The node takes plain connections alone.
    #[error("it does not accept TLS connections")]
    PlainOnly,
    /// The node takes encrypted connections alone.
    #[error("it requires TLS, but the request was plaintext")]
    TlsOnly,
    /// The node wants to know who asks.
    #[error("it requires a client certificate")]
    CertificateWanted,
    /// The node does not take the caller's certificate.
    #[error("it rejected the client certificate: {0}")]
    CertificateRefused(&'static str),
    /// Anything else.
    #[error("TLS connection failed: {0}")]
    Other(String),
}

impl Distrust {
    /// Whether the node has ended the greeting, and so reads nothing that follows.
    pub(crate) fn is_of_node(&self) -> bool {
        matches!(self, Self::TlsOnly | Self::CertificateWanted | Self::CertificateRefused(_))
    }

    /// The distrust that an error, or one of its causes, stands for.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(distrust) = error.downcast_ref::<Self>() {
                return Some(distrust.clone());
            }
            if let Some(error) = error.downcast_ref::<rustls::Error>() {
                return Some(error.into());
            }
            // What an I/O error was made from is not among its causes.
            let inside = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            next = match inside {
                Some(inside) => Some(inside),
                None => error.source(),
            };
        }
        None
    }
}

impl From<&rustls::Error> for Distrust {
    fn from(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(why) => why.into(),
            rustls::Error::AlertReceived(alert) => alert.into(),
            // Plain text where a record was to begin.
            rustls::Error::InvalidMessage(_) => Self::PlainOnly,
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<&CertificateError> for Distrust {
    fn from(error: &CertificateError) -> Self {
        match error {
            // Two CAs may have the same name: then the signature tells them apart.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownCa,
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                Self::NotYetValid
            }
            CertificateError::NotValidForNameContext { expected, presented } => {
                let presented = presented.iter().filter_map(|name| host(name)).collect::<Vec<_>>();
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

impl From<&AlertDescription> for Distrust {
    fn from(alert: &AlertDescription) -> Self {
        Self::CertificateRefused(match alert {
            AlertDescription::CertificateRequired => return Self::CertificateWanted,
            // The latter where two CAs have the same name.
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

/// `DnsName("a")` and `IpAddress(::1)` as people write them. Other kinds of names are no names of servers.
fn host(name: &str) -> Option<String> {
    let (kind, rest) = name.split_once('(')?;
    let inside = rest.strip_suffix(')')?.trim_matches('"');
    let address = || inside.parse().map_or(inside.to_owned(), |ip: IpAddr| ip.to_string());
    matches!(kind, "DnsName" | "IpAddress").then(address)
}
