//! The certificates of the fake nodes. They are read from the Secret that each pod mounts, and
//! verified as real nodes verify each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use k8s_openapi::api::core::v1::Secret;
use kvasir_admin_api::TlsStatus;
use kvasir_certificates::{Certificate, DAYS};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;
use serde_json::Value;

use super::text;
use crate::api::store::{Key, Store};

/// The TLS material that a node has loaded.
#[derive(Debug, Clone)]
pub struct NodeCertificates {
    secret_version: String,
    certificate: Vec<u8>,
    trusts: Arc<RootCertStore>,
    fingerprints: [String; 2],
    levels: BTreeMap<String, String>,
}

pub fn mounted_tls_secret(pod: &Value) -> Option<&str> {
    let mut volumes = pod["spec"]["volumes"].as_array()?.iter();
    let volume = volumes.find(|volume| volume["name"] == "kvasir-tls")?;
    Some(text(volume, "/secret/secretName"))
}

impl NodeCertificates {
    /// Parses the Secret, or returns `cached` if it has the same resource version. Returns `None`
    /// if the Secret does not exist.
    pub fn read(store: &Store, secret: &Key, cached: Option<&Self>) -> Option<Self> {
        let secret = store.get(secret)?;
        let version = text(secret, "/metadata/resourceVersion");
        if let Some(cached) = cached.filter(|cached| cached.secret_version == version) {
            return Some(cached.clone());
        }
        let secret: Secret = serde_json::from_value(secret.clone()).expect("a Secret");
        let data = secret.data.expect("it holds something");
        let text = |name: &str| std::str::from_utf8(&data[name].0).expect("a text");
        let own = Certificate::all_from_pem(text("tls.crt")).expect("a certificate").remove(0);
        assert!(
            own.matches_key(text("tls.key")).expect("a key"),
            "the key belongs to another certificate"
        );
        let mut roots = RootCertStore::empty();
        for authority in Certificate::all_from_pem(text("ca.crt")).expect("authorities") {
            roots.add(authority.der.into()).expect("an authority");
        }
        let lines = text("levels").lines().filter_map(|line| line.split_once(": "));
        Some(Self {
            secret_version: secret.metadata.resource_version.expect("it was read"),
            certificate: own.der,
            trusts: Arc::new(roots),
            fingerprints: ["tls.crt", "ca.crt"].map(|name| TlsStatus::fingerprint(text(name))),
            levels: lines.map(|(port, level)| (port.to_owned(), level.to_owned())).collect(),
        })
    }

    fn trusts(&self, other: &Self) -> bool {
        let certificate = other.certificate.as_slice().into();
        let parsed = ParsedCertificate::try_from(&certificate).expect("a certificate");
        let own = Certificate::from_der(&other.certificate).expect("a certificate");
        let valid_at = own.not_after.duration_since(UNIX_EPOCH).expect("a date") - DAYS;
        #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
        let algorithms = ring::default_provider().signature_verification_algorithms.all;
        let now = UnixTime::since_unix_epoch(valid_at);
        let roots = &self.trusts;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, &[], now, algorithms).is_ok()
    }

    pub fn is_same_version(&self, other: &Self) -> bool {
        self.secret_version == other.secret_version
    }

    fn level(&self) -> &str {
        &self.levels["peers"]
    }

    pub fn is_required(&self) -> bool {
        self.level() == "require"
    }

    /// Whether the node uses plaintext for peer connections.
    pub fn is_off(&self) -> bool {
        self.level() == "off"
    }

    pub fn status(&self, plain_peers: usize) -> TlsStatus {
        TlsStatus {
            levels: self.levels.clone(),
            issuer: String::new(),
            expires: 0,
            authority_expires: 0,
            certificate: self.fingerprints[0].clone(),
            authorities: self.fingerprints[1].clone(),
            plain_peers: plain_peers as u64,
            reload_failed: false,
        }
    }
}

/// Compares the contents and ignores the Secret's version.
impl PartialEq for NodeCertificates {
    fn eq(&self, other: &Self) -> bool {
        (&self.fingerprints, &self.levels) == (&other.fingerprints, &other.levels)
    }
}

pub fn can_connect(from: &Option<NodeCertificates>, to: &Option<NodeCertificates>) -> bool {
    let level = |node: &Option<NodeCertificates>| match node {
        Some(certified) => certified.level().to_owned(),
        None => "off".to_owned(),
    };
    let trusts =
        |one: &Option<NodeCertificates>, other: &Option<NodeCertificates>| match (one, other) {
            (Some(one), Some(other)) => one.trusts(other),
            _ => false,
        };
    match (&*level(from), &*level(to)) {
        ("require", "off") | ("off", "require") => false,
        ("require", "require") => trusts(from, to) && trusts(to, from),
        ("require", _) => trusts(from, to),
        (_, "require") => trusts(to, from),
        _ => true,
    }
}
