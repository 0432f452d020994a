//! A CA: made, loaded, and issuing.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};

use crate::DAYS;
use crate::certificate::Certificate;
use crate::error::Refusal;
use crate::key;
use crate::subject::{Cluster, Holder};

/// How long before its issue a certificate begins: clocks of machines differ.
const BEFORE: Duration = DAYS;
/// The longest lifetime, in days.
const LONGEST: u64 = 100 * 366;
/// The longest common name that X.509 allows.
const TITLE: usize = 64;

/// A certificate with its private key, as PEM texts.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// The certificate, followed by its intermediate CAs.
    pub certificate: String,
    /// Its private key: a secret.
    pub key: String,
}

/// Who vouches for the nodes and users of a cluster.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: Issued,
    certificate: Certificate,
    /// The intermediate CAs from this one up to a root, as PEM text.
    chain: String,
}

impl Authority {
    /// A new CA for the nodes of this cluster and their users. It lives `length`, counted from `now`.
    ///
    /// # Errors
    /// [`Refusal`] where the lifetime is out of reason or the system gives no randomness.
    pub fn create(cluster: &Cluster, now: SystemTime, length: Duration) -> Result<Self, Refusal> {
        let mut wanted = begun(&format!("Kvasir CA of {cluster}"), now)?;
        wanted.not_after = date_time_ymd(1970, 1, 1) + (since_epoch(now)? + lifetime(length)?);
        wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        wanted.subject_alt_names = vec![uri(&cluster.authority_name())?];
        let pair = new_key()?;
        let made = wanted.self_signed(&pair).map_err(failed)?;
        Self::from_pem(&made.pem(), &pair.serialize_pem())
    }

    /// A CA that exists: its certificate and private key. Among several certificates it is the one that the key
    /// belongs to.
    ///
    /// # Errors
    /// [`Refusal`] where a text cannot be read, the key belongs to none of the certificates, or that one is no CA.
    pub fn from_pem(certificates: &str, key: &str) -> Result<Self, Refusal> {
        let pair = key::read(key)?;
        let (all, mut own) = (Certificate::all_from_pem(certificates)?, None);
        for certificate in &all {
            if own.is_none() && certificate.matches_key(key)? {
                own = Some(certificate.clone());
            }
        }
        let certificate = own.ok_or_else(|| {
            Refusal::new(
                "the CA key does not match the CA certificate",
                "use the ca.crt and ca.key that `kvasir cert ca` created together",
            )
        })?;
        if !certificate.is_ca {
            return Err(Refusal::new(
                format!("the certificate of {} is not a CA certificate", certificate.subject),
                "use a CA certificate; `kvasir cert ca` creates one",
            ));
        }
        let pem = Issued { certificate: text_of(&certificate.der), key: pair.serialize_pem() };
        let der = certificate.der.clone().into();
        let issuer = Issuer::from_ca_cert_der(&der, pair).map_err(failed)?;
        let upward = std::iter::successors(Some(&certificate), |below| {
            all.iter().find(|one| one.subject == below.issuer)
        });
        let intermediates = upward.take(all.len()).take_while(|one| one.subject != one.issuer);
        let chain = intermediates.map(|one| text_of(&one.der)).collect();
        Ok(Self { issuer, pem, certificate, chain })
    }

    /// Issues a certificate with a new key. It lives `length`, counted from `now`, but no longer than the CA.
    ///
    /// # Errors
    /// [`Refusal`] where the CA is expired, the lifetime is out of reason or the system gives no randomness.
    pub fn issue(
        &self,
        holder: &Holder,
        now: SystemTime,
        length: Duration,
    ) -> Result<Issued, Refusal> {
        let end = self.certificate.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
        if since_epoch(now)? >= end {
            return Err(Refusal::new(
                format!(
                    "{} has expired and cannot issue trusted certificates",
                    self.certificate.subject
                ),
                "create a new CA with `kvasir cert ca`",
            ));
        }
        let mut wanted = begun(&holder.title, now)?;
        let until = (since_epoch(now)? + lifetime(length)?).min(end);
        wanted.not_after = date_time_ymd(1970, 1, 1) + until;
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !holder.names.is_empty() {
            wanted.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        }
        wanted.subject_alt_names =
            CertificateParams::new(holder.names.clone()).map_err(failed)?.subject_alt_names;
        wanted.subject_alt_names.push(uri(&holder.uri)?);
        let pair = new_key()?;
        let made = wanted.signed_by(&pair, &self.issuer).map_err(failed)?;
        Ok(Issued { certificate: made.pem() + &self.chain, key: pair.serialize_pem() })
    }

    /// Its own certificate and key, as PEM texts.
    pub fn pem(&self) -> &Issued {
        &self.pem
    }

    /// What its own certificate says.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }
}

/// A certificate that begins a day before `now`.
fn begun(title: &str, now: SystemTime) -> Result<CertificateParams, Refusal> {
    let mut wanted = CertificateParams::default();
    let begin = since_epoch(now)?.saturating_sub(BEFORE);
    wanted.not_before = date_time_ymd(1970, 1, 1) + begin;
    wanted.distinguished_name = rcgen::DistinguishedName::new();
    let title: String = title.chars().take(TITLE).collect();
    wanted.distinguished_name.push(DnType::CommonName, title);
    Ok(wanted)
}

fn since_epoch(time: SystemTime) -> Result<Duration, Refusal> {
    // Certificates know no year after 9999.
    let last = Duration::from_secs(253_402_300_799) - DAYS * LONGEST as u32;
    let since = time.duration_since(UNIX_EPOCH).ok().filter(|since| *since < last);
    since.ok_or_else(|| {
        Refusal::new("the system time is out of range", "correct this machine's clock")
    })
}

fn lifetime(length: Duration) -> Result<Duration, Refusal> {
    let days = length.as_secs() / DAYS.as_secs();
    if !(1..=LONGEST).contains(&days) {
        return Err(Refusal::new(
            format!("a validity period of {days} days is out of range"),
            format!("use 1 to {LONGEST} days"),
        ));
    }
    Ok(length)
}

/// A certificate as the PEM text that files hold.
fn text_of(der: &[u8]) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), lines)
}

fn new_key() -> Result<KeyPair, Refusal> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn uri(name: &str) -> Result<SanType, Refusal> {
    Ok(SanType::URI(name.try_into().map_err(failed)?))
}

fn failed(error: rcgen::Error) -> Refusal {
    Refusal::new(
        format!("the certificate cannot be created: {error}"),
        "use a CA from `kvasir cert ca`, and check the system's random number generator",
    )
}
