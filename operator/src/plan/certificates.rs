//! The certificates of the nodes: made before the first pod, renewed in time, and changed in steps of which each is in
//! force on every node before the next one begins. So no node ever shows what another one does not believe, and none
//! that talks plain is shut out.
//!
//! The steps are: the new authority is believed beside the old one, the certificate comes from the new one, the old one
//! is believed no more; and for each port one level after the other. A node whose container does not run holds nothing
//! up, since it finds the present files when it starts; one that runs and is silent does, since it may serve others.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kvasir_core::admin_api::TlsStatus;

use super::step::Step;
use crate::certificates::{Certificates, Change, ForNodes, Source, is_own, word};
use crate::crd::{KVCluster, TlsLevel, TlsLevels, TlsState};
use crate::render::{self, certified_names, names};
use crate::snapshot::{ObjectName, PodSeen, Snapshot};

/// How long before its end a certificate is renewed: of its 90 days.
const RENEWED: SignedDuration = SignedDuration::from_hours(30 * 24);
/// How long before its end an authority gives way to a new one.
const REPLACED: SignedDuration = SignedDuration::from_hours(180 * 24);
/// How long before its end a certificate is replaced whoever has not followed yet: nobody believes it afterwards.
const URGENT: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Default of `spec.tls.caOverlapSeconds`.
const OVERLAP_SECONDS: i64 = 86_400;

/// What is done about the certificates now.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Turn {
    pub steps: Vec<Step>,
    /// What the next step waits for; empty when all is as wanted.
    pub waits_for: String,
    /// Whether that is only the end of a new CA's overlap.
    pub overlaps: bool,
}

impl Turn {
    /// Whether the next step may be possible within seconds.
    pub fn is_busy(&self) -> bool {
        !self.waits_for.is_empty() && !self.overlaps
    }
}

/// The next step, or what it waits for.
pub fn turn(seen: &Snapshot) -> Turn {
    let Some(known) = &seen.certificates else { return Turn::default() };
    let waits = |waits_for: String| Turn { waits_for, ..Turn::default() };
    if known.taken().is_some() {
        return waits("the removal of a Secret that belongs to another owner".to_owned());
    }
    let own = is_own(&seen.cluster);
    let source = known.source.content.as_ref();
    if own && source.is_none_or(|source| ends_within(REPLACED, source.ends, seen)) {
        return Turn { steps: first_steps(seen, known), ..Turn::default() };
    }
    let Some(source) = source else {
        let secret = &known.source.name;
        return waits(format!("cert-manager to issue a certificate into Secret {secret}"));
    };
    let now = |change| Turn { steps: vec![write(seen, known, change)], ..Turn::default() };
    let Some(nodes) = &known.nodes.content else { return now(first(seen)) };
    let unsettled = unsettled(seen, nodes);
    let Some((change, follows)) = next(seen, source, nodes) else {
        return match (unsettled, overlap_end(seen, source, nodes)) {
            (None, Some(end)) => {
                let why = format!(
                    "clients to load the new CA, until {end:.0}: see spec.tls.caOverlapSeconds"
                );
                Turn { overlaps: true, ..waits(why) }
            }
            (why, _) => waits(why.unwrap_or_default()),
        };
    };
    if !follows || ends_within(URGENT, nodes.ends, seen) {
        return now(change);
    }
    match unsettled.or_else(|| shut_out(seen, nodes, &change)) {
        Some(why) => waits(why),
        None => now(change),
    }
}

fn recorded(seen: &Snapshot) -> Option<&TlsState> {
    seen.cluster.status.as_ref()?.tls.as_ref()
}

/// Since when clients have been offered a CA that the nodes do not use yet. A lost status only restarts the overlap.
fn new_authority_since(seen: &Snapshot, source: &Source, nodes: &ForNodes) -> Option<Time> {
    let published = source.authorities.iter().all(|one| nodes.authorities.contains(one));
    let has_old = nodes.authorities.iter().any(|one| !source.authorities.contains(one));
    let since = recorded(seen).and_then(|tls| tls.new_authority_since.clone());
    (published && has_old && nodes.mark != source.mark).then(|| since.unwrap_or(Time(seen.now)))
}

/// The end of the running overlap. A certificate that is about to expire cuts it short.
fn overlap_end(seen: &Snapshot, source: &Source, nodes: &ForNodes) -> Option<Timestamp> {
    let seconds = seen.cluster.spec.tls.as_ref()?.ca_overlap_seconds.unwrap_or(OVERLAP_SECONDS);
    let end = new_authority_since(seen, source, nodes)?
        .0
        .checked_add(SignedDuration::from_secs(seconds))
        .ok()?;
    (end > seen.now && !ends_within(URGENT, nodes.ends, seen)).then_some(end)
}

fn ends_within(time: SignedDuration, end: Timestamp, seen: &Snapshot) -> bool {
    end.duration_since(seen.now) <= time
}

/// Whoever would be refused by a change since it talks plain.
fn shut_out(seen: &Snapshot, nodes: &ForNodes, change: &Change) -> Option<String> {
    let (before, after) = (nodes.levels.peers, change.levels.peers);
    if before == after || after != TlsLevel::Require {
        return None;
    }
    let talks_plain = |pod: &&PodSeen| {
        let tls = pod.status().and_then(|status| status.tls.as_ref());
        pod.running && tls.is_none_or(|tls| tls.plain_peers > 0)
    };
    let pod = seen.pods.values().find(talks_plain)?;
    Some(format!("{} to close its plaintext peer connections", pod.name))
}

/// The authority; where there is nothing yet, also what the nodes mount, so that pods can be made at once.
fn first_steps(seen: &Snapshot, known: &Certificates) -> Vec<Step> {
    let secret = known.source.or_new(render::lasting_secret(&seen.cluster, &known.source.name));
    let instead_of = known.source.version.clone();
    let authority = Step::MakeAuthority { secret: Box::new(secret), instead_of, at: seen.now };
    let mut steps = vec![authority];
    if known.nodes.version.is_empty() {
        steps.push(write(seen, known, first(seen)));
    }
    steps
}

/// The Secret of a new cluster, of one that gets its first certificates, or in place of a lost one.
fn first(seen: &Snapshot) -> Change {
    let wanted = wanted_levels(&seen.cluster);
    let secret = names::certificates(&seen.cluster);
    let required = |pod: &PodSeen| {
        Some(pod.status()?.tls.as_ref()?.levels.get("http")? == word(TlsLevel::Require))
    };
    let levels = match recorded(seen) {
        _ if seen.sets.is_empty() => wanted,
        Some(tls) => TlsLevels { peers: tls.peers, clients: tls.clients },
        None if seen.pods.values().all(|pod| pod.tls_secret == secret) => wanted,
        // Peers without a certificate from this CA must stay reachable during the rollout.
        None if seen.pods.values().any(|pod| required(pod) == Some(true)) => {
            TlsLevels { peers: TlsLevel::Prefer, ..wanted }
        }
        None => TlsLevels::default(),
    };
    Change { others: Vec::new(), issue: Some(certified_names(&seen.cluster)), levels }
}

fn write(seen: &Snapshot, known: &Certificates, change: Change) -> Step {
    // During an overlap only this Secret holds the old CA, so it is retained too.
    let secret = render::lasting_secret(&seen.cluster, &known.nodes.name);
    Step::WriteCertificates {
        secret: Box::new(known.nodes.or_new(secret)),
        instead_of: known.nodes.version.clone(),
        source: (known.source.name.clone(), known.source.version.clone()),
        change: Box::new(change),
        at: seen.now,
    }
}

/// The next change, and whether all nodes must have followed the one before.
fn next(seen: &Snapshot, source: &Source, nodes: &ForNodes) -> Option<(Change, bool)> {
    let others: Vec<String> =
        nodes.authorities.iter().filter(|one| !source.authorities.contains(one)).cloned().collect();
    let wanted = wanted_levels(&seen.cluster);
    // A retained Secret has the levels of an earlier spec, and new nodes must not start with those.
    let current = if seen.sets.is_empty() && seen.pods.is_empty() { wanted } else { nodes.levels };
    let as_it_is = Change { others: others.clone(), issue: None, levels: current };
    if source.authorities.iter().any(|one| !nodes.authorities.contains(one)) {
        return Some((as_it_is, true));
    }
    let names = certified_names(&seen.cluster);
    let own = is_own(&seen.cluster);
    let is_in = |some: &[String], all: &[String]| some.iter().all(|name| all.contains(name));
    let other_names = own && !(is_in(&names, &nodes.names) && is_in(&nodes.names, &names));
    let old = own && ends_within(RENEWED, nodes.ends, seen);
    let elsewhere = nodes.mark != source.mark;
    let overlaps = overlap_end(seen, source, nodes).is_some();
    if (elsewhere || other_names || old) && !overlaps {
        // What the same authority issues is believed already.
        let waits = elsewhere && !others.is_empty();
        return Some((Change { issue: Some(names), ..as_it_is }, waits));
    }
    if !others.is_empty() && !overlaps {
        return Some((Change { others: Vec::new(), ..as_it_is }, true));
    }
    let levels = TlsLevels {
        peers: toward(current.peers, wanted.peers),
        clients: toward(current.clients, wanted.clients),
    };
    (levels != nodes.levels).then_some((Change { levels, ..as_it_is }, true))
}

/// One level on the way to the wanted one.
fn toward(now: TlsLevel, wanted: TlsLevel) -> TlsLevel {
    match (now, wanted) {
        (TlsLevel::Off, TlsLevel::Require) | (TlsLevel::Require, TlsLevel::Off) => TlsLevel::Prefer,
        _ => wanted,
    }
}

fn wanted_levels(cluster: &KVCluster) -> TlsLevels {
    cluster.spec.tls.as_ref().map(crate::crd::TlsSpec::levels).unwrap_or_default()
}

/// The first node on which what is mounted is not in force yet, and why.
fn unsettled(seen: &Snapshot, nodes: &ForNodes) -> Option<String> {
    let mut running = seen.pods.values().filter(|pod| pod.running);
    running.find_map(|pod| {
        let name = &pod.name;
        let Some(status) = pod.status() else { return Some(format!("{name} to respond")) };
        match &status.tls {
            None => Some(format!("{name} to be recreated with a certificate")),
            Some(tls) if is_in_force(tls, nodes) => None,
            Some(tls) if tls.reload_failed => {
                Some(format!("{name} to load the new certificates: the reload failed, see its log"))
            }
            Some(_) => {
                Some(format!("{name} to receive the updated Secret, which takes up to two minutes"))
            }
        }
    })
}

fn is_in_force(tls: &TlsStatus, nodes: &ForNodes) -> bool {
    let levels = [("peers", nodes.levels.peers), ("http", nodes.levels.clients)];
    [&tls.certificate, &tls.authorities] == nodes.marks.each_ref()
        && levels
            .iter()
            .all(|(port, level)| tls.levels.get(*port).is_some_and(|said| said == word(*level)))
}

/// What the status says of them.
pub fn told(seen: &Snapshot) -> Option<TlsState> {
    let known = seen.certificates.as_ref()?;
    // The levels must outlive their Secret.
    let Some(nodes) = &known.nodes.content else { return recorded(seen).cloned() };
    let source = known.source.content.as_ref();
    Some(TlsState {
        peers: nodes.levels.peers,
        clients: nodes.levels.clients,
        expires_at: Time(nodes.ends),
        authority_expires_at: Time(source.map_or(nodes.ends, |source| source.ends)),
        new_authority_since: source.and_then(|source| new_authority_since(seen, source, nodes)),
        waits_for: turn(seen).waits_for,
    })
}

impl Certificates {
    /// A Secret that is needed and belongs to somebody else.
    pub fn taken(&self) -> Option<&str> {
        let names = [(&self.source.name, self.source.taken), (&self.nodes.name, self.nodes.taken)];
        names.into_iter().find(|(_, taken)| *taken).map(|(name, _)| name.as_str())
    }
}

/// The file with the authorities that clients believe, for their ConfigMap.
pub fn for_clients(seen: &Snapshot) -> Option<String> {
    if let Some(nodes) = &seen.certificates.as_ref()?.nodes.content {
        return Some(nodes.authorities_text());
    }
    let published =
        seen.objects.get(&ObjectName::new("ConfigMap", names::authorities(&seen.cluster)))?;
    published["data"][render::AUTHORITIES].as_str().map(str::to_owned)
}
