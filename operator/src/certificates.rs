//! The certificates that the operator keeps for the nodes of a cluster, as its Secrets hold them.
//!
//! One Secret has the authority, or what cert-manager issued, and no pod mounts it. The other has what all nodes mount.
//! Here they are read and made; when which of them changes is decided in [`crate::plan::certificates`], which never
//! sees a private key.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kvasir_certificates::{Authority, Certificate, Cluster, DAYS, Holder, Refusal};
use kvasir_core::admin_api::TlsStatus;
use serde_json::{Value, json};

use crate::crd::{KVCluster, TlsLevel, TlsLevels};

/// How long an authority lives.
const AUTHORITY: Duration = Duration::from_secs(3_650 * DAYS.as_secs());
/// How long the certificate of the nodes lives.
const CERTIFICATE: Duration = Duration::from_secs(90 * DAYS.as_secs());
/// Annotation of the Secret that nodes mount: where their certificate came from.
pub const ISSUED_BY: &str = "kvasir.dev/issued-by";

const CA_CRT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const TLS_CRT: &str = "tls.crt";
const TLS_KEY: &str = "tls.key";
const LEVELS: &str = "levels";

/// What is known of both Secrets, without the private keys.
#[derive(Debug, Clone, PartialEq)]
pub struct Certificates {
    /// Where the certificate of the nodes comes from.
    pub source: Held<Source>,
    /// What the nodes mount.
    pub nodes: Held<ForNodes>,
}

/// A Secret.
#[derive(Debug, Clone, PartialEq)]
pub struct Held<T> {
    pub name: String,
    /// Its version; empty where there is none of that name.
    pub version: String,
    /// Whether it belongs to somebody else.
    pub taken: bool,
    pub metadata: ObjectMeta,
    /// What it holds; none where that cannot be read.
    pub content: Option<T>,
}

impl<T> Held<T> {
    /// The object, without its data.
    pub fn object(&self) -> Value {
        json!({"kind": "Secret", "metadata": self.metadata})
    }

    /// What to write new data into: `new` if the Secret does not exist. Otherwise its metadata stays
    /// as it is, so that no label of the spec can make the write fail.
    pub fn or_new(&self, mut new: Value) -> Value {
        if !self.version.is_empty() {
            new["metadata"] = json!(self.metadata);
        }
        new
    }
}

/// Where the certificate of the nodes comes from.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    /// Certificates of the authorities, as PEM texts.
    pub authorities: Vec<String>,
    /// Until when the first of them to end is good.
    pub ends: Timestamp,
    /// Tells what comes from it now from what came from another one, or earlier.
    pub mark: String,
}

/// What the nodes mount.
#[derive(Debug, Clone, PartialEq)]
pub struct ForNodes {
    /// Certificates of the authorities that they believe, as PEM texts.
    pub authorities: Vec<String>,
    /// What tells the certificate, and these authorities, from others, as nodes say it.
    pub marks: [String; 2],
    /// The [`Source::mark`] of their certificate.
    pub mark: String,
    /// DNS names and IP addresses in it.
    pub names: Vec<String>,
    /// Until when it is good.
    pub ends: Timestamp,
    /// Which connections they take.
    pub levels: TlsLevels,
}

/// What the nodes are to mount.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// Authorities that are believed besides those of the source.
    pub others: Vec<String>,
    /// For which names there is a new certificate; when absent, the present one stays.
    pub issue: Option<Vec<String>>,
    /// Which connections they are to take.
    pub levels: TlsLevels,
}

/// The texts of a Secret.
pub fn texts(secret: &Secret) -> BTreeMap<&str, &str> {
    let data = secret.data.iter().flatten();
    data.filter_map(|(name, bytes)| Some((name.as_str(), std::str::from_utf8(&bytes.0).ok()?)))
        .collect()
}

/// The certificates of a PEM text, each as a text of its own that is the same however it was written.
fn each(pem: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let blocks = pem.split_inclusive(END).filter(|block| block.ends_with(END));
    let trimmed = blocks.map(|block| {
        let lines = block.lines().map(str::trim).skip_while(|line| !line.starts_with("-----BEGIN"));
        lines.map(|line| format!("{line}\n")).collect()
    });
    trimmed.collect()
}

fn first_end(certificates: &[Certificate]) -> Option<Timestamp> {
    let first = certificates.iter().map(|certificate| certificate.not_after).min()?;
    Timestamp::try_from(first).ok()
}

impl Source {
    /// What the operator's own authority, or cert-manager, keeps in this Secret.
    pub fn read(cluster: &KVCluster, secret: &Secret) -> Option<Self> {
        let texts = texts(secret);
        let authorities = *texts.get(CA_CRT)?;
        let mark = match is_own(cluster) {
            true => {
                Authority::from_pem(authorities, texts.get(CA_KEY)?).ok()?.pem().certificate.clone()
            }
            false => {
                texts.get(TLS_KEY)?;
                (*texts.get(TLS_CRT)?).to_owned()
            }
        };
        Some(Self {
            authorities: each(authorities),
            ends: first_end(&Certificate::all_from_pem(authorities).ok()?)?,
            mark: TlsStatus::mark_of(&mark),
        })
    }
}

/// Does the operator issue the certificates itself?
pub fn is_own(cluster: &KVCluster) -> bool {
    cluster.spec.tls.as_ref().is_none_or(|tls| tls.issuer_ref.is_none())
}

impl ForNodes {
    /// What the Secret that nodes mount says.
    pub fn read(secret: &Secret) -> Option<Self> {
        let texts = texts(secret);
        let authorities = *texts.get(CA_CRT)?;
        let chain = *texts.get(TLS_CRT)?;
        let certificate = Certificate::all_from_pem(chain).ok()?.remove(0);
        certificate.matches_key(texts.get(TLS_KEY)?).ok().filter(|matches| *matches)?;
        let annotations = secret.metadata.annotations.as_ref();
        Some(Self {
            authorities: each(authorities),
            marks: [chain, authorities].map(TlsStatus::mark_of),
            mark: annotations.and_then(|all| all.get(ISSUED_BY)).cloned().unwrap_or_default(),
            names: certificate.names,
            ends: Timestamp::try_from(certificate.not_after).ok()?,
            levels: read_levels(texts.get(LEVELS)?),
        })
    }

    /// The file by which clients know the nodes.
    pub fn authorities_text(&self) -> String {
        self.authorities.concat()
    }
}

/// The word of a level in the nodes' files and answers.
pub fn word(level: TlsLevel) -> &'static str {
    match level {
        TlsLevel::Off => "off",
        TlsLevel::Prefer => "prefer",
        TlsLevel::Require => "require",
    }
}

/// Probes and whoever reads the metrics talk plain to the admin port.
fn write_levels(levels: TlsLevels) -> String {
    let clients = word(levels.clients);
    let peers = word(levels.peers);
    format!("peers: {peers}\nhttp: {clients}\nredis: {clients}\nadmin: prefer\n")
}

fn read_levels(text: &str) -> TlsLevels {
    let level = |port: &str| {
        let said = text.lines().find_map(|line| line.strip_prefix(port)).map(str::trim);
        let all = [TlsLevel::Off, TlsLevel::Prefer, TlsLevel::Require];
        all.into_iter().find(|level| said == Some(word(*level))).unwrap_or_default()
    };
    TlsLevels { peers: level("peers:"), clients: level("http:") }
}

/// A new authority for a cluster, as its Secret holds it.
///
/// # Errors
/// The system gives no randomness, or its clock is far off.
pub fn new_authority(
    cluster: &KVCluster,
    now: Timestamp,
) -> Result<BTreeMap<String, String>, Refusal> {
    let made = Authority::create(&identity(cluster)?, SystemTime::from(now), AUTHORITY)?;
    let pem = made.pem().clone();
    Ok([(CA_CRT.to_owned(), pem.certificate), (CA_KEY.to_owned(), pem.key)].into())
}

/// The cluster as certificates name it.
pub fn identity(cluster: &KVCluster) -> Result<Cluster, Refusal> {
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or("default");
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    format!("{namespace}/{name}").parse()
}

/// The name by which nodes of a cluster know each other.
pub fn peer_name(cluster: &KVCluster) -> String {
    identity(cluster).map(|cluster| cluster.peer_name()).unwrap_or_default()
}

/// What the Secret that nodes mount is to hold.
pub struct Made {
    pub data: BTreeMap<String, String>,
    /// For its annotation [`ISSUED_BY`].
    pub mark: String,
}

/// What a change makes of the Secret that nodes mount; none where the source or the present Secret lacks what the change
/// needs.
///
/// # Errors
/// The authority cannot issue a certificate.
pub fn changed(
    cluster: &KVCluster,
    source: &Secret,
    present: Option<&Secret>,
    change: &Change,
    now: Timestamp,
) -> Result<Option<Made>, Refusal> {
    let Some(known) = Source::read(cluster, source) else { return Ok(None) };
    let from = texts(source);
    let there = present.map(texts).unwrap_or_default();
    let text = |texts: &BTreeMap<&str, &str>, name| texts.get(name).map(|text| (*text).to_owned());
    let (pair, mark) = match &change.issue {
        Some(names) if is_own(cluster) => {
            let authority = Authority::from_pem(from[CA_CRT], from[CA_KEY])?;
            let holder = Holder::node(&identity(cluster)?, names)?;
            let issued = authority.issue(&holder, SystemTime::from(now), CERTIFICATE)?;
            ((Some(issued.certificate), Some(issued.key)), known.mark)
        }
        Some(_) => ((text(&from, TLS_CRT), text(&from, TLS_KEY)), known.mark),
        None => {
            let mark =
                present.and_then(|secret| secret.metadata.annotations.as_ref()?.get(ISSUED_BY));
            ((text(&there, TLS_CRT), text(&there, TLS_KEY)), mark.cloned().unwrap_or_default())
        }
    };
    let (Some(certificate), Some(key)) = pair else { return Ok(None) };
    let mut authorities = known.authorities;
    let others = change.others.iter().filter(|other| !authorities.contains(other));
    let others: Vec<String> = others.cloned().collect();
    authorities.extend(others);
    let data = [
        (CA_CRT, authorities.concat()),
        (TLS_CRT, certificate),
        (TLS_KEY, key),
        (LEVELS, write_levels(change.levels)),
    ];
    let data = data.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
    Ok(Some(Made { data, mark }))
}

/// The text of the authorities in a Secret that nodes mount: whom the operator believes when it speaks to them.
pub fn believed(secret: &Secret) -> Option<String> {
    texts(secret).get(CA_CRT).map(|text| (*text).to_owned())
}
