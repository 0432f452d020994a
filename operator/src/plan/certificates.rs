//! Issues and rotates the nodes' certificates.
//!
//! A node must never present a certificate that another node does not trust, and a node that still
//! uses plaintext must not be locked out. So a CA is replaced in steps, and every node must have
//! loaded one step before the next begins:
//!
//! 1. Trust the new CA in addition to the old one. Clients then get a period, the *overlap*, in
//!    which to load the new CA too.
//! 2. Issue the certificate from the new CA.
//! 3. Stop trusting the old CA.
//!
//! TLS levels likewise change one level at a time. A stopped node delays nothing, because it reads
//! the current files when it starts. A running node that does not respond does delay the next step,
//! because it may still be serving.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kvasir_admin_api::TlsStatus;

use super::step::Step;
use crate::certificates::{
    CertificateChange, CertificateSource, NodeCertificates, ObservedCertificates, is_self_issued,
    level_name,
};
use crate::crd::{KVCluster, TlsLevel, TlsLevels, TlsState};
use crate::render::{self, certificate_names, names};
use crate::snapshot::{ObjectName, ObservedPod, Snapshot};

/// A certificate, which is valid for 90 days, is renewed this long before it expires.
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(30 * 24);
const REPLACE_CA_BEFORE: SignedDuration = SignedDuration::from_hours(180 * 24);
/// This close to expiry, a certificate is replaced without waiting for lagging nodes, because an
/// expired one would be rejected by all nodes.
const FORCE_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(7 * 24);
const DEFAULT_OVERLAP_SECONDS: i64 = 86_400;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct CertificatePlan {
    pub steps: Vec<Step>,
    /// A phrase that completes "waiting for ...". Empty if no change is pending.
    pub waits_for: String,
    /// Whether the next step only waits for the end of a new CA's overlap.
    pub waits_for_overlap: bool,
}

impl CertificatePlan {
    /// Whether the next step may be possible within seconds.
    pub fn is_busy(&self) -> bool {
        !self.waits_for.is_empty() && !self.waits_for_overlap
    }
}

pub fn plan(snapshot: &Snapshot) -> CertificatePlan {
    let Some(secrets) = &snapshot.certificates else { return CertificatePlan::default() };
    let waiting = |waits_for: String| CertificatePlan { waits_for, ..CertificatePlan::default() };
    if secrets.foreign_secret_name().is_some() {
        return waiting("the removal of a Secret that belongs to another owner".to_owned());
    }
    let self_issued = is_self_issued(&snapshot.cluster);
    let source = secrets.source.content.as_ref();
    if self_issued
        && source
            .is_none_or(|source| expires_within(REPLACE_CA_BEFORE, source.expires_at, snapshot))
    {
        return CertificatePlan {
            steps: create_authority_steps(snapshot, secrets),
            ..CertificatePlan::default()
        };
    }
    let Some(source) = source else {
        let secret = &secrets.source.name;
        return waiting(format!("cert-manager to issue a certificate into Secret {secret}"));
    };
    let write_now = |change| CertificatePlan {
        steps: vec![write_step(snapshot, secrets, change)],
        ..CertificatePlan::default()
    };
    let Some(nodes) = &secrets.nodes.content else { return write_now(initial_change(snapshot)) };
    let lagging_node = lagging_node(snapshot, nodes);
    let Some((change, must_wait)) = next_change(snapshot, source, nodes) else {
        return match (lagging_node, overlap_end(snapshot, source, nodes)) {
            (None, Some(end)) => {
                let reason = format!(
                    "clients to load the new CA, until {end:.0}: see spec.tls.caOverlapSeconds"
                );
                CertificatePlan { waits_for_overlap: true, ..waiting(reason) }
            }
            (reason, _) => waiting(reason.unwrap_or_default()),
        };
    };
    if !must_wait || expires_within(FORCE_RENEW_BEFORE, nodes.expires_at, snapshot) {
        return write_now(change);
    }
    match lagging_node.or_else(|| plaintext_peer_blocker(snapshot, nodes, &change)) {
        Some(reason) => waiting(reason),
        None => write_now(change),
    }
}

fn recorded_status(snapshot: &Snapshot) -> Option<&TlsState> {
    snapshot.cluster.status.as_ref()?.tls.as_ref()
}

/// Returns when a new CA was published, if the nodes' certificate is not yet issued from it. The
/// time is kept in the status; if that is lost, the overlap restarts.
fn new_authority_since(
    snapshot: &Snapshot,
    source: &CertificateSource,
    nodes: &NodeCertificates,
) -> Option<Time> {
    let published =
        source.authorities.iter().all(|authority| nodes.authorities.contains(authority));
    let has_old = nodes.authorities.iter().any(|authority| !source.authorities.contains(authority));
    let since = recorded_status(snapshot).and_then(|tls| tls.new_authority_since.clone());
    (published && has_old && nodes.source_fingerprint != source.fingerprint)
        .then(|| since.unwrap_or(Time(snapshot.now)))
}

/// Returns the end of the current overlap. A certificate that is about to expire cuts it short.
fn overlap_end(
    snapshot: &Snapshot,
    source: &CertificateSource,
    nodes: &NodeCertificates,
) -> Option<Timestamp> {
    let seconds =
        snapshot.cluster.spec.tls.as_ref()?.ca_overlap_seconds.unwrap_or(DEFAULT_OVERLAP_SECONDS);
    let end = new_authority_since(snapshot, source, nodes)?
        .0
        .checked_add(SignedDuration::from_secs(seconds))
        .ok()?;
    (end > snapshot.now && !expires_within(FORCE_RENEW_BEFORE, nodes.expires_at, snapshot))
        .then_some(end)
}

fn expires_within(time: SignedDuration, end: Timestamp, snapshot: &Snapshot) -> bool {
    end.duration_since(snapshot.now) <= time
}

/// If the change makes peer TLS mandatory, describes a pod that this would lock out.
fn plaintext_peer_blocker(
    snapshot: &Snapshot,
    nodes: &NodeCertificates,
    change: &CertificateChange,
) -> Option<String> {
    let (before, after) = (nodes.levels.peers, change.levels.peers);
    if before == after || after != TlsLevel::Require {
        return None;
    }
    let uses_plaintext = |pod: &&ObservedPod| {
        let tls = pod.status().and_then(|status| status.tls.as_ref());
        pod.running && tls.is_none_or(|tls| tls.plain_peers > 0)
    };
    let pod = snapshot.pods.values().find(uses_plaintext)?;
    Some(format!("{} to close its plaintext peer connections", pod.name))
}

/// Creates the CA, and also the nodes' Secret if it is missing, so that pods can start at once.
fn create_authority_steps(snapshot: &Snapshot, secrets: &ObservedCertificates) -> Vec<Step> {
    let secret =
        secrets.source.or_new(render::retained_secret(&snapshot.cluster, &secrets.source.name));
    let expected_version = secrets.source.resource_version.clone();
    let authority =
        Step::CreateAuthority { secret: Box::new(secret), expected_version, at: snapshot.now };
    let mut steps = vec![authority];
    if secrets.nodes.resource_version.is_empty() {
        steps.push(write_step(snapshot, secrets, initial_change(snapshot)));
    }
    steps
}

/// Returns the initial contents of the nodes' Secret: for a new cluster, for a cluster that enables
/// TLS, or after the Secret was lost.
fn initial_change(snapshot: &Snapshot) -> CertificateChange {
    let wanted = wanted_levels(&snapshot.cluster);
    let secret = names::tls_secret(&snapshot.cluster);
    let requires_client_tls = |pod: &ObservedPod| {
        Some(pod.status()?.tls.as_ref()?.levels.get("http")? == level_name(TlsLevel::Require))
    };
    let levels = match recorded_status(snapshot) {
        _ if snapshot.stateful_sets.is_empty() => wanted,
        Some(tls) => TlsLevels { peers: tls.peers, clients: tls.clients },
        None if snapshot.pods.values().all(|pod| pod.tls_secret == secret) => wanted,
        // Peers without a certificate from this CA must stay reachable during the rollout.
        None if snapshot.pods.values().any(|pod| requires_client_tls(pod) == Some(true)) => {
            TlsLevels { peers: TlsLevel::Prefer, ..wanted }
        }
        None => TlsLevels::default(),
    };
    CertificateChange {
        extra_authorities: Vec::new(),
        issue_for: Some(certificate_names(&snapshot.cluster)),
        levels,
    }
}

fn write_step(
    snapshot: &Snapshot,
    secrets: &ObservedCertificates,
    change: CertificateChange,
) -> Step {
    // This Secret must be retained with the volumes: during an overlap, only it has the old CA.
    let secret = render::retained_secret(&snapshot.cluster, &secrets.nodes.name);
    Step::WriteCertificates {
        secret: Box::new(secrets.nodes.or_new(secret)),
        expected_version: secrets.nodes.resource_version.clone(),
        source: (secrets.source.name.clone(), secrets.source.resource_version.clone()),
        change: Box::new(change),
        at: snapshot.now,
    }
}

/// Returns the next change, and whether it must wait until all nodes have loaded the previous one.
fn next_change(
    snapshot: &Snapshot,
    source: &CertificateSource,
    nodes: &NodeCertificates,
) -> Option<(CertificateChange, bool)> {
    let old_authorities: Vec<String> = nodes
        .authorities
        .iter()
        .filter(|authority| !source.authorities.contains(authority))
        .cloned()
        .collect();
    let wanted = wanted_levels(&snapshot.cluster);
    // With no pods yet, go straight to the desired levels. A retained Secret may have others.
    let current = if snapshot.stateful_sets.is_empty() && snapshot.pods.is_empty() {
        wanted
    } else {
        nodes.levels
    };
    let unchanged = CertificateChange {
        extra_authorities: old_authorities.clone(),
        issue_for: None,
        levels: current,
    };
    if source.authorities.iter().any(|authority| !nodes.authorities.contains(authority)) {
        return Some((unchanged, true));
    }
    let names = certificate_names(&snapshot.cluster);
    let self_issued = is_self_issued(&snapshot.cluster);
    let is_subset =
        |subset: &[String], all: &[String]| subset.iter().all(|name| all.contains(name));
    let names_changed =
        self_issued && !(is_subset(&names, &nodes.names) && is_subset(&nodes.names, &names));
    let expires_soon = self_issued && expires_within(RENEW_BEFORE, nodes.expires_at, snapshot);
    let source_changed = nodes.source_fingerprint != source.fingerprint;
    let in_overlap = overlap_end(snapshot, source, nodes).is_some();
    if (source_changed || names_changed || expires_soon) && !in_overlap {
        // Wait only if the CA changes, because all nodes trust a certificate from the current CA.
        let must_wait = source_changed && !old_authorities.is_empty();
        return Some((CertificateChange { issue_for: Some(names), ..unchanged }, must_wait));
    }
    if !old_authorities.is_empty() && !in_overlap {
        return Some((CertificateChange { extra_authorities: Vec::new(), ..unchanged }, true));
    }
    let levels = TlsLevels {
        peers: next_level(current.peers, wanted.peers),
        clients: next_level(current.clients, wanted.clients),
    };
    (levels != nodes.levels).then_some((CertificateChange { levels, ..unchanged }, true))
}

/// Moves one TLS level toward `wanted`.
fn next_level(current: TlsLevel, wanted: TlsLevel) -> TlsLevel {
    match (current, wanted) {
        (TlsLevel::Off, TlsLevel::Require) | (TlsLevel::Require, TlsLevel::Off) => TlsLevel::Prefer,
        _ => wanted,
    }
}

fn wanted_levels(cluster: &KVCluster) -> TlsLevels {
    cluster.spec.tls.as_ref().map(crate::crd::TlsSpec::levels).unwrap_or_default()
}

/// Describes the first running node that has not loaded the current Secret.
fn lagging_node(snapshot: &Snapshot, nodes: &NodeCertificates) -> Option<String> {
    let mut running = snapshot.pods.values().filter(|pod| pod.running);
    running.find_map(|pod| {
        let name = &pod.name;
        let Some(status) = pod.status() else { return Some(format!("{name} to respond")) };
        match &status.tls {
            None => Some(format!("{name} to be recreated with a certificate")),
            Some(tls) if is_loaded(tls, nodes) => None,
            Some(tls) if tls.reload_failed => {
                Some(format!("{name} to load the new certificates: the reload failed, see its log"))
            }
            Some(_) => {
                Some(format!("{name} to receive the updated Secret, which takes up to two minutes"))
            }
        }
    })
}

fn is_loaded(tls: &TlsStatus, nodes: &NodeCertificates) -> bool {
    let levels = [("peers", nodes.levels.peers), ("http", nodes.levels.clients)];
    [&tls.certificate, &tls.authorities] == nodes.fingerprints.each_ref()
        && levels.iter().all(|(port, level)| {
            tls.levels.get(*port).is_some_and(|reported| reported == level_name(*level))
        })
}

/// Computes `status.tls`.
pub fn tls_status(snapshot: &Snapshot) -> Option<TlsState> {
    let secrets = snapshot.certificates.as_ref()?;
    // If the Secret is lost, keep the old status, so that it is recreated with the same levels.
    let Some(nodes) = &secrets.nodes.content else { return recorded_status(snapshot).cloned() };
    let source = secrets.source.content.as_ref();
    Some(TlsState {
        peers: nodes.levels.peers,
        clients: nodes.levels.clients,
        expires_at: Time(nodes.expires_at),
        authority_expires_at: Time(source.map_or(nodes.expires_at, |source| source.expires_at)),
        new_authority_since: source.and_then(|source| new_authority_since(snapshot, source, nodes)),
        waits_for: plan(snapshot).waits_for,
    })
}

impl ObservedCertificates {
    /// Returns the name of a required Secret that belongs to another owner.
    pub fn foreign_secret_name(&self) -> Option<&str> {
        let names = [
            (&self.source.name, self.source.has_other_owner),
            (&self.nodes.name, self.nodes.has_other_owner),
        ];
        names.into_iter().find(|(_, is_foreign)| *is_foreign).map(|(name, _)| name.as_str())
    }
}

/// Returns the CA certificates that clients must trust, for their ConfigMap.
pub fn client_ca_bundle(snapshot: &Snapshot) -> Option<String> {
    if let Some(nodes) = &snapshot.certificates.as_ref()?.nodes.content {
        return Some(nodes.authorities_text());
    }
    let published = snapshot
        .objects
        .get(&ObjectName::new("ConfigMap", names::ca_config_map(&snapshot.cluster)))?;
    published["data"][render::CA_FILE].as_str().map(str::to_owned)
}
