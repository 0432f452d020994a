//! Creating and loading a CA, and issuing certificates with it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

use crate::DAYS;
use crate::certificate::Certificate;
use crate::error::CertificateError;
use crate::key;
use crate::subject::{CertificateSubject, Cluster};

/// How far certificates are backdated, to allow for clock skew between machines.
const BACKDATE: Duration = DAYS;
const MAX_LIFETIME_DAYS: u64 = 100 * 366;
/// The longest common name that X.509 allows.
const MAX_COMMON_NAME_LEN: usize = 64;

/// A certificate with its private key, as PEM texts.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The certificate, followed by its intermediate CAs.
    pub certificate: String,
    pub key: String,
}

/// The certificate authority for a cluster's nodes and users.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: IssuedCertificate,
    certificate: Certificate,
    /// The intermediate CAs from this one up to a root, as PEM text.
    chain: String,
}

impl Authority {
    /// Creates a self-signed CA for `cluster`, valid for `validity` (at least a day) from `now`.
    pub fn create(
        cluster: &Cluster,
        now: SystemTime,
        validity: Duration,
    ) -> Result<Self, CertificateError> {
        let mut params = base_params(&format!("Kvasir CA of {cluster}"), now)?;
        params.not_after =
            date_time_ymd(1970, 1, 1) + (since_epoch(now)? + check_lifetime(validity)?);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names = vec![uri(&cluster.authority_name())?];
        let pair = new_key()?;
        let signed = params.self_signed(&pair).map_err(creation_error)?;
        Self::from_pem(&signed.pem(), &pair.serialize_pem())
    }

    /// Loads the CA among `certificates` that matches `key`. Fails if none matches, or if the
    /// matching certificate is not a CA.
    pub fn from_pem(certificates: &str, key: &str) -> Result<Self, CertificateError> {
        let pair = key::parse(key)?;
        let (all, mut matching) = (Certificate::all_from_pem(certificates)?, None);
        for certificate in &all {
            if matching.is_none() && certificate.matches_key(key)? {
                matching = Some(certificate.clone());
            }
        }
        let certificate = matching.ok_or_else(|| {
            CertificateError::new(
                "the CA key does not match the CA certificate",
                "use the ca.crt and ca.key that `kvasir cert ca` created together",
            )
        })?;
        if !certificate.is_ca {
            return Err(CertificateError::new(
                format!("the certificate of {} is not a CA certificate", certificate.subject),
                "use a CA certificate; `kvasir cert ca` creates one",
            ));
        }
        let pem = IssuedCertificate {
            certificate: der_to_pem(&certificate.der),
            key: pair.serialize_pem(),
        };
        let der = certificate.der.clone().into();
        let issuer = Issuer::from_ca_cert_der(&der, pair).map_err(creation_error)?;
        let upward = std::iter::successors(Some(&certificate), |child| {
            all.iter().find(|candidate| candidate.subject == child.issuer)
        });
        let intermediates =
            upward.take(all.len()).take_while(|candidate| candidate.subject != candidate.issuer);
        let chain = intermediates.map(|candidate| der_to_pem(&candidate.der)).collect();
        Ok(Self { issuer, pem, certificate, chain })
    }

    /// Issues a certificate with a new key. It expires `validity` after `now`, or with the CA if
    /// that is earlier. Fails if the CA has expired.
    pub fn issue(
        &self,
        subject: &CertificateSubject,
        now: SystemTime,
        validity: Duration,
    ) -> Result<IssuedCertificate, CertificateError> {
        let end = self.certificate.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
        if since_epoch(now)? >= end {
            return Err(CertificateError::new(
                format!(
                    "{} has expired and cannot issue trusted certificates",
                    self.certificate.subject
                ),
                "create a new CA with `kvasir cert ca`",
            ));
        }
        let mut params = base_params(&subject.common_name, now)?;
        let until = (since_epoch(now)? + check_lifetime(validity)?).min(end);
        params.not_after = date_time_ymd(1970, 1, 1) + until;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.names.is_empty() {
            params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.subject_alt_names = CertificateParams::new(subject.names.clone())
            .map_err(creation_error)?
            .subject_alt_names;
        params.subject_alt_names.push(uri(&subject.uri)?);
        let pair = new_key()?;
        let signed = params.signed_by(&pair, &self.issuer).map_err(creation_error)?;
        Ok(IssuedCertificate { certificate: signed.pem() + &self.chain, key: pair.serialize_pem() })
    }

    pub fn pem(&self) -> &IssuedCertificate {
        &self.pem
    }

    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }
}

fn base_params(common_name: &str, now: SystemTime) -> Result<CertificateParams, CertificateError> {
    let mut params = CertificateParams::default();
    let begin = since_epoch(now)?.saturating_sub(BACKDATE);
    params.not_before = date_time_ymd(1970, 1, 1) + begin;
    params.distinguished_name = rcgen::DistinguishedName::new();
    let common_name: String = common_name.chars().take(MAX_COMMON_NAME_LEN).collect();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

fn since_epoch(time: SystemTime) -> Result<Duration, CertificateError> {
    // X.509 dates end with the year 9999, so leave room for the longest lifetime.
    let last = Duration::from_secs(253_402_300_799) - DAYS * MAX_LIFETIME_DAYS as u32;
    let since = time.duration_since(UNIX_EPOCH).ok().filter(|since| *since < last);
    since.ok_or_else(|| {
        CertificateError::new("the system time is out of range", "correct this machine's clock")
    })
}

fn check_lifetime(validity: Duration) -> Result<Duration, CertificateError> {
    let days = validity.as_secs() / DAYS.as_secs();
    if !(1..=MAX_LIFETIME_DAYS).contains(&days) {
        return Err(CertificateError::new(
            format!("a validity period of {days} days is out of range"),
            format!("use 1 to {MAX_LIFETIME_DAYS} days"),
        ));
    }
    Ok(validity)
}

fn der_to_pem(der: &[u8]) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), lines)
}

fn new_key() -> Result<KeyPair, CertificateError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_error)
}

fn uri(name: &str) -> Result<SanType, CertificateError> {
    Ok(SanType::URI(name.try_into().map_err(creation_error)?))
}

fn creation_error(error: rcgen::Error) -> CertificateError {
    CertificateError::new(
        format!("the certificate cannot be created: {error}"),
        "use a CA from `kvasir cert ca`, and check the system's random number generator",
    )
}
