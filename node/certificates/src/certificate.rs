//! Parsing X.509 certificates.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use crate::error::CertificateError;
use crate::key;
use crate::subject::Cluster;

/// A parsed certificate. Parsing verifies nothing; that is the caller's responsibility.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    /// The URI subject alternative names, which identify nodes and users to Kvasir.
    pub uris: Vec<String>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    pub is_ca: bool,
    pub der: Vec<u8>,
    public_key: Vec<u8>,
}

impl Certificate {
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let parse_error = |_| {
            CertificateError::new(
                "the certificate cannot be read",
                "copy the file again, or reissue the certificate with `kvasir cert`",
            )
        };
        let (_, parsed) = X509Certificate::from_der(der).map_err(parse_error)?;
        let (mut names, mut uris) = (Vec::new(), Vec::new());
        let alt_names = parsed.subject_alternative_name().ok().flatten();
        for name in alt_names.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => names.extend(format_ip(bytes)),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        Ok(Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            names,
            uris,
            not_before: to_system_time(parsed.validity().not_before),
            not_after: to_system_time(parsed.validity().not_after),
            is_ca: parsed.is_ca(),
            der: der.to_vec(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Parses all certificates in a PEM text, in order. Fails if there is none or any is invalid.
    pub fn all_from_pem(pem: &str) -> Result<Vec<Self>, CertificateError> {
        let no_certificate = || {
            CertificateError::new(
                "the file contains no certificate",
                "use a PEM file with a -----BEGIN CERTIFICATE----- line",
            )
        };
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let found = found.map_err(|_| no_certificate())?;
        if found.is_empty() {
            return Err(no_certificate());
        }
        found.iter().map(|der| Self::from_der(der)).collect()
    }

    /// Returns whether the private key in `pem` belongs to this certificate.
    pub fn matches_key(&self, pem: &str) -> Result<bool, CertificateError> {
        Ok(self.public_key == key::parse(pem)?.public_key_raw())
    }

    /// Returns the cluster that this CA certificate names, if Kvasir created it.
    pub fn cluster(&self) -> Option<Cluster> {
        self.uris.iter().find_map(|uri| Cluster::from_authority_uri(uri))
    }
}

/// Formats a time as RFC 3339, such as `2026-03-31T08:00:00Z`.
pub fn format_rfc3339(instant: SystemTime) -> String {
    let since = instant.duration_since(UNIX_EPOCH).unwrap_or_default();
    let at = rcgen::date_time_ymd(1970, 1, 1) + since;
    let (month, time) = (u8::from(at.month()), (at.hour(), at.minute(), at.second()));
    let (hour, minute, second) = time;
    format!("{:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", at.year(), at.day())
}

fn format_ip(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        _ => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?)),
    };
    Some(address.to_string())
}

fn to_system_time(time: ASN1Time) -> SystemTime {
    let seconds = time.timestamp();
    let distance = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}
