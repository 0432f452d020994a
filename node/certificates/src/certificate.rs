//! What a certificate says.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

use crate::error::Refusal;
use crate::key;
use crate::subject::Cluster;

/// What a certificate says. Nothing of it is verified: that is up to whoever is shown it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// For whom it is.
    pub subject: String,
    /// Who issued it.
    pub issuer: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    /// URI names, by which Kvasir knows nodes and users.
    pub uris: Vec<String>,
    /// From when on it is valid.
    pub not_before: SystemTime,
    /// Until when it is valid.
    pub not_after: SystemTime,
    /// Whether it may issue others.
    pub is_ca: bool,
    /// The certificate itself.
    pub der: Vec<u8>,
    public_key: Vec<u8>,
}

impl Certificate {
    /// Reads one certificate.
    ///
    /// # Errors
    /// [`Refusal`] where it is none.
    pub fn from_der(der: &[u8]) -> Result<Self, Refusal> {
        let broken = |_| {
            Refusal::new(
                "the certificate cannot be read",
                "copy the file again, or reissue the certificate with `kvasir cert`",
            )
        };
        let (_, read) = X509Certificate::from_der(der).map_err(broken)?;
        let (mut names, mut uris) = (Vec::new(), Vec::new());
        let others = read.subject_alternative_name().ok().flatten();
        for name in others.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => names.extend(address(bytes)),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        Ok(Self {
            subject: read.subject().to_string(),
            issuer: read.issuer().to_string(),
            names,
            uris,
            not_before: moment(read.validity().not_before),
            not_after: moment(read.validity().not_after),
            is_ca: read.is_ca(),
            der: der.to_vec(),
            public_key: read.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Reads all certificates of a PEM text, in their order; there is at least one.
    ///
    /// # Errors
    /// [`Refusal`] where there is none, or one that cannot be read.
    pub fn all_from_pem(pem: &str) -> Result<Vec<Self>, Refusal> {
        let none = || {
            Refusal::new(
                "the file contains no certificate",
                "use a PEM file with a -----BEGIN CERTIFICATE----- line",
            )
        };
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let found = found.map_err(|_| none())?;
        if found.is_empty() {
            return Err(none());
        }
        found.iter().map(|der| Self::from_der(der)).collect()
    }

    /// Whether this private key belongs to it.
    ///
    /// # Errors
    /// [`Refusal`] where the PEM text holds no private key.
    pub fn matches_key(&self, pem: &str) -> Result<bool, Refusal> {
        Ok(self.public_key == key::read(pem)?.public_key_raw())
    }

    /// The cluster that a CA made by [`Authority::create`](crate::Authority::create) vouches for.
    pub fn cluster(&self) -> Option<Cluster> {
        self.uris.iter().find_map(|uri| Cluster::of_authority(uri))
    }
}

/// A moment as programs read it: `2026-03-31T08:00:00Z`.
pub fn date(moment: SystemTime) -> String {
    let since = moment.duration_since(UNIX_EPOCH).unwrap_or_default();
    let at = rcgen::date_time_ymd(1970, 1, 1) + since;
    let (month, time) = (u8::from(at.month()), (at.hour(), at.minute(), at.second()));
    let (hour, minute, second) = time;
    format!("{:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", at.year(), at.day())
}

fn address(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        _ => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?)),
    };
    Some(address.to_string())
}

fn moment(time: ASN1Time) -> SystemTime {
    let seconds = time.timestamp();
    let distance = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}
