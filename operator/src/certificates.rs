//! Reads and builds the two Secrets that hold a cluster's TLS certificates.
//!
//! The *source* Secret holds the CA, or the certificate from cert-manager, and no pod mounts it.
//! The *nodes'* Secret is derived from it and mounted by every node. [`crate::plan::certificates`]
//! decides when they change, and never sees a private key.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kvasir_admin_api::TlsStatus;
use kvasir_certificates::{
    Authority, Certificate, CertificateError, CertificateSubject, Cluster, DAYS,
};
use serde_json::{Value, json};

use crate::crd::{KVCluster, TlsLevel, TlsLevels};

const CA_VALIDITY: Duration = Duration::from_secs(3_650 * DAYS.as_secs());
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(90 * DAYS.as_secs());
/// Annotation of the nodes' Secret that identifies the source of their certificate.
pub const ISSUED_BY: &str = "kvasir.dev/issued-by";

const CA_CRT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const TLS_CRT: &str = "tls.crt";
const TLS_KEY: &str = "tls.key";
const LEVELS: &str = "levels";

/// The observed state of both Secrets, without private keys.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedCertificates {
    pub source: ObservedSecret<CertificateSource>,
    pub nodes: ObservedSecret<NodeCertificates>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ObservedSecret<T> {
    pub name: String,
    /// Empty if the Secret does not exist.
    pub resource_version: String,
    pub has_other_owner: bool,
    pub metadata: ObjectMeta,
    /// `None` if the content cannot be parsed.
    pub content: Option<T>,
}

impl<T> ObservedSecret<T> {
    /// Returns the Secret as JSON, without its data.
    pub fn object(&self) -> Value {
        json!({"kind": "Secret", "metadata": self.metadata})
    }

    /// Returns `new`, with the existing Secret's metadata if there is one. Keeping that metadata
    /// means that an invalid label in the spec cannot make a write of the data fail.
    pub fn or_new(&self, mut new: Value) -> Value {
        if !self.resource_version.is_empty() {
            new["metadata"] = json!(self.metadata);
        }
        new
    }
}

/// The source of the nodes' certificate: the operator's CA or cert-manager.
#[derive(Debug, Clone, PartialEq)]
pub struct CertificateSource {
    /// CA certificates in PEM format.
    pub authorities: Vec<String>,
    /// The earliest expiry of the CA certificates.
    pub expires_at: Timestamp,
    /// Changes when the operator's CA, or the certificate from cert-manager, is replaced.
    pub fingerprint: String,
}

/// The contents of the Secret that the nodes mount.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeCertificates {
    /// The CA certificates that the nodes trust, in PEM format.
    pub authorities: Vec<String>,
    /// Fingerprints of the certificate chain and of the CA bundle, as the nodes report them.
    pub fingerprints: [String; 2],
    /// The [`CertificateSource::fingerprint`] from which the certificate was issued.
    pub source_fingerprint: String,
    /// DNS names and IP addresses in the certificate.
    pub names: Vec<String>,
    pub expires_at: Timestamp,
    /// Whether peer and client connections use TLS.
    pub levels: TlsLevels,
}

/// A planned change to the nodes' Secret.
#[derive(Debug, Clone, PartialEq)]
pub struct CertificateChange {
    /// CAs to trust in addition to those of the source.
    pub extra_authorities: Vec<String>,
    /// The names to issue a new certificate for. `None` keeps the current certificate.
    pub issue_for: Option<Vec<String>>,
    pub levels: TlsLevels,
}

/// Returns the entries of a Secret that are valid UTF-8.
pub fn texts(secret: &Secret) -> BTreeMap<&str, &str> {
    let data = secret.data.iter().flatten();
    data.filter_map(|(name, bytes)| Some((name.as_str(), std::str::from_utf8(&bytes.0).ok()?)))
        .collect()
}

/// Splits a PEM bundle into certificates, with normalised white space.
fn split_pem(pem: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let blocks = pem.split_inclusive(END).filter(|block| block.ends_with(END));
    let trimmed = blocks.map(|block| {
        let lines = block.lines().map(str::trim).skip_while(|line| !line.starts_with("-----BEGIN"));
        lines.map(|line| format!("{line}\n")).collect()
    });
    trimmed.collect()
}

fn earliest_expiry(certificates: &[Certificate]) -> Option<Timestamp> {
    let first = certificates.iter().map(|certificate| certificate.not_after).min()?;
    Timestamp::try_from(first).ok()
}

impl CertificateSource {
    /// Parses the Secret of the operator's CA or of cert-manager.
    pub fn read(cluster: &KVCluster, secret: &Secret) -> Option<Self> {
        let texts = texts(secret);
        let authorities = *texts.get(CA_CRT)?;
        let fingerprint = match is_self_issued(cluster) {
            true => {
                Authority::from_pem(authorities, texts.get(CA_KEY)?).ok()?.pem().certificate.clone()
            }
            false => {
                texts.get(TLS_KEY)?;
                (*texts.get(TLS_CRT)?).to_owned()
            }
        };
        Some(Self {
            authorities: split_pem(authorities),
            expires_at: earliest_expiry(&Certificate::all_from_pem(authorities).ok()?)?,
            fingerprint: TlsStatus::fingerprint(&fingerprint),
        })
    }
}

/// Whether the operator, rather than cert-manager, issues the certificates.
pub fn is_self_issued(cluster: &KVCluster) -> bool {
    cluster.spec.tls.as_ref().is_none_or(|tls| tls.issuer_ref.is_none())
}

impl NodeCertificates {
    pub fn read(secret: &Secret) -> Option<Self> {
        let texts = texts(secret);
        let authorities = *texts.get(CA_CRT)?;
        let chain = *texts.get(TLS_CRT)?;
        let certificate = Certificate::all_from_pem(chain).ok()?.remove(0);
        certificate.matches_key(texts.get(TLS_KEY)?).ok().filter(|matches| *matches)?;
        let annotations = secret.metadata.annotations.as_ref();
        Some(Self {
            authorities: split_pem(authorities),
            fingerprints: [chain, authorities].map(TlsStatus::fingerprint),
            source_fingerprint: annotations
                .and_then(|all| all.get(ISSUED_BY))
                .cloned()
                .unwrap_or_default(),
            names: certificate.names,
            expires_at: Timestamp::try_from(certificate.not_after).ok()?,
            levels: read_levels(texts.get(LEVELS)?),
        })
    }

    /// Returns the CA bundle with which clients verify the nodes.
    pub fn authorities_text(&self) -> String {
        self.authorities.concat()
    }
}

/// Returns a level's name as used in the nodes' files and responses.
pub fn level_name(level: TlsLevel) -> &'static str {
    match level {
        TlsLevel::Off => "off",
        TlsLevel::Prefer => "prefer",
        TlsLevel::Require => "require",
    }
}

/// Renders the file of TLS levels. The admin port stays at `prefer`, because probes and metrics
/// scrapers use plaintext.
fn write_levels(levels: TlsLevels) -> String {
    let clients = level_name(levels.clients);
    let peers = level_name(levels.peers);
    format!("peers: {peers}\nhttp: {clients}\nredis: {clients}\nadmin: prefer\n")
}

fn read_levels(text: &str) -> TlsLevels {
    let level = |port: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(port)).map(str::trim);
        let all = [TlsLevel::Off, TlsLevel::Prefer, TlsLevel::Require];
        all.into_iter().find(|level| value == Some(level_name(*level))).unwrap_or_default()
    };
    TlsLevels { peers: level("peers:"), clients: level("http:") }
}

/// Returns the Secret data of a new CA. Fails without randomness, or if the clock is far off.
pub fn new_authority(
    cluster: &KVCluster,
    now: Timestamp,
) -> Result<BTreeMap<String, String>, CertificateError> {
    let authority = Authority::create(&identity(cluster)?, SystemTime::from(now), CA_VALIDITY)?;
    let pem = authority.pem().clone();
    Ok([(CA_CRT.to_owned(), pem.certificate), (CA_KEY.to_owned(), pem.key)].into())
}

pub fn identity(cluster: &KVCluster) -> Result<Cluster, CertificateError> {
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or("default");
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    format!("{namespace}/{name}").parse()
}

/// Returns the name by which a cluster's nodes authenticate each other.
pub fn peer_name(cluster: &KVCluster) -> String {
    identity(cluster).map(|cluster| cluster.peer_name()).unwrap_or_default()
}

/// New content for the Secret that the nodes mount.
pub struct NodeSecretContent {
    pub data: BTreeMap<String, String>,
    pub source_fingerprint: String,
}

/// Computes the nodes' Secret after `change`. Returns `None` if the source or the current Secret
/// lacks required data. Fails if the CA cannot issue a certificate.
pub fn apply_change(
    cluster: &KVCluster,
    source: &Secret,
    current: Option<&Secret>,
    change: &CertificateChange,
    now: Timestamp,
) -> Result<Option<NodeSecretContent>, CertificateError> {
    let Some(parsed_source) = CertificateSource::read(cluster, source) else { return Ok(None) };
    let source_data = texts(source);
    let current_data = current.map(texts).unwrap_or_default();
    let text = |texts: &BTreeMap<&str, &str>, name| texts.get(name).map(|text| (*text).to_owned());
    let (pair, fingerprint) = match &change.issue_for {
        Some(names) if is_self_issued(cluster) => {
            let authority = Authority::from_pem(source_data[CA_CRT], source_data[CA_KEY])?;
            let subject = CertificateSubject::node(&identity(cluster)?, names)?;
            let issued = authority.issue(&subject, SystemTime::from(now), CERTIFICATE_VALIDITY)?;
            ((Some(issued.certificate), Some(issued.key)), parsed_source.fingerprint)
        }
        Some(_) => {
            ((text(&source_data, TLS_CRT), text(&source_data, TLS_KEY)), parsed_source.fingerprint)
        }
        None => {
            let fingerprint =
                current.and_then(|secret| secret.metadata.annotations.as_ref()?.get(ISSUED_BY));
            (
                (text(&current_data, TLS_CRT), text(&current_data, TLS_KEY)),
                fingerprint.cloned().unwrap_or_default(),
            )
        }
    };
    let (Some(certificate), Some(key)) = pair else { return Ok(None) };
    let mut authorities = parsed_source.authorities;
    let others = change.extra_authorities.iter().filter(|other| !authorities.contains(other));
    let others: Vec<String> = others.cloned().collect();
    authorities.extend(others);
    let data = [
        (CA_CRT, authorities.concat()),
        (TLS_CRT, certificate),
        (TLS_KEY, key),
        (LEVELS, write_levels(change.levels)),
    ];
    let data = data.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
    Ok(Some(NodeSecretContent { data, source_fingerprint: fingerprint }))
}

/// Returns the CA bundle in the nodes' Secret, which the operator trusts when it connects to them.
pub fn trusted_cas(secret: &Secret) -> Option<String> {
    texts(secret).get(CA_CRT).map(|text| (*text).to_owned())
}
