//! Computes whether data is safe, as a pure function of partition ownership and node liveness.
//!
//! The node, the operator and the CLI share this code, so that they cannot disagree about a
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::levels::{LevelGroup, Levels};
use super::sharing::SharedMachine;
use super::text::named;
use kvasir_core::gossip::{self, MemberView};
use kvasir_core::hinted_handoff::FallbackCandidates;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use kvasir_core::ring::moves::Resize;
use kvasir_core::ring::operation::reports::{MemberHealth, ReplicaHealth};
use kvasir_core::ring::{Document, JOURNAL_KEY, OperationKind, Partition, Ring};

/// Partition counts by health. An owner counts as up while it is alive or suspect, unless it
/// reports that it is not serving or has lost data of the partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartitionHealth {
    pub total: u32,
    /// Every owner is up.
    pub whole: u32,
    /// At least one owner is not up.
    pub under_replicated: u32,
    /// At most half of the owners are up: no majority.
    pub no_quorum: u32,
    /// No owner is up: the data cannot be read now.
    pub no_owner: u32,
    /// The default read level cannot be reached by owners alone.
    pub unreadable: u32,
    /// The default write level cannot be reached by owners alone.
    pub unwritable: u32,
    /// Reads or writes at the levels of some bucket fail, even with the help of fallback nodes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unavailable: u32,
    /// One of the partition's replicas is being moved.
    pub moving: u32,
    /// Two replicas are on one machine; see [`SharedMachine`].
    #[serde(default)]
    pub shared_machine: u32,
    /// Number of partitions by how many of their owners are up.
    pub by_copies: BTreeMap<u32, u32>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The overall state of the data, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// Every partition has all its replicas.
    Safe,
    /// Replicas are missing, but reads and writes at every bucket's levels succeed.
    Degraded,
    /// Reads or writes at the levels of some bucket fail for some partition.
    Unavailable,
    /// Some partition has no replica on a node that is up.
    Missing,
    /// The node belongs to no cluster yet.
    Unformed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Safety {
    pub verdict: Verdict,
    /// A human-readable line, without the cluster's name.
    pub sentence: String,
}

impl PartitionHealth {
    /// Counts partitions by health, ignoring fallback nodes. Each item gives a partition's owners
    /// with their data centers, and whether one of its replicas is moving. The consistency levels
    /// `r` and `w` are evaluated for a coordinator in the data center `local`.
    pub fn count<'a, D: AsRef<str> + 'a>(
        partitions: impl IntoIterator<Item = (&'a [(NodeId, D)], bool)>,
        is_up: impl Fn(NodeId) -> bool,
        (r, w): (ConsistencyLevel, ConsistencyLevel),
        local: &str,
    ) -> Self {
        let mut health = Self::default();
        for (owners, moving) in partitions {
            let up = owners.iter().filter(|(node, _)| is_up(*node)).count();
            let reaches =
                |level| reaches(level, owners, &is_up, local, FallbackCandidates::default());
            health.total += 1;
            health.whole += u32::from(up == owners.len());
            health.under_replicated += u32::from(up < owners.len());
            health.no_quorum += u32::from(up * 2 <= owners.len());
            health.no_owner += u32::from(up == 0);
            health.unreadable += u32::from(!reaches(r));
            health.unwritable += u32::from(!reaches(w));
            health.unavailable += u32::from(!reaches(r) || !reaches(w));
            health.moving += u32::from(moving);
            *health.by_copies.entry(up as u32).or_default() += 1;
        }
        health
    }

    /// Counts a ring's partitions as seen from the data center `local`, without asking any node.
    pub fn from_ring(ring: &Ring, members: &[MemberView], local: &str) -> Self {
        let replicas =
            ReplicaHealth::new(ring.document(), &BTreeMap::new(), member_health(members));
        assess(ring, members, &replicas, local).0
    }

    pub fn verdict(&self) -> Verdict {
        if self.total == 0 {
            Verdict::Unformed
        } else if self.no_owner > 0 {
            Verdict::Missing
        } else if self.unavailable > 0 {
            Verdict::Unavailable
        } else if self.under_replicated > 0 {
            Verdict::Degraded
        } else {
            Verdict::Safe
        }
    }

    /// Returns the verdict with its explanation. `r` and `w` must be the levels used for counting.
    pub fn safety(&self, (r, w): (ConsistencyLevel, ConsistencyLevel)) -> Safety {
        let verdict = self.verdict();
        let of_total = |count: u32| format!("{count} of {} partitions", self.total);
        let fewest = self.by_copies.keys().next().copied().unwrap_or(0);
        let sentence = match verdict {
            Verdict::Safe => {
                format!("all replicas are up (r={r}, w={w})")
            }
            Verdict::Degraded if self.no_quorum + self.unreadable + self.unwritable > 0 => format!(
                "plain requests work at r={r} and w={w}, but reads may be stale; {}",
                self.describe_strict_failures()
            ),
            Verdict::Degraded => format!(
                "all data readable at r={r} and writable at w={w}; {} have replicas on nodes \
                 that are down or not serving data (fewest replicas up: {fewest})",
                of_total(self.under_replicated)
            ),
            Verdict::Unavailable => format!(
                "requests at r={r} or w={w} fail for {}; every partition still has a replica up, \
                 which r=one can read",
                of_total(self.unavailable)
            ),
            Verdict::Missing => {
                format!("{} have no replica up", of_total(self.no_owner))
            }
            Verdict::Unformed => "this node is not part of a cluster yet".to_owned(),
        };
        let shared = match self.shared_machine {
            0 => String::new(),
            count => format!("; {} have two replicas on one machine", of_total(count)),
        };
        Safety { verdict, sentence: sentence + &shared }
    }

    /// Describes the failures of strict and atomic requests, which count only owners.
    fn describe_strict_failures(&self) -> String {
        let total = self.total;
        match (self.unreadable.max(self.unwritable), self.no_quorum) {
            (0, atomic) => format!("atomic requests fail for {atomic} of {total} partitions"),
            (strict, 0) => format!("strict requests fail for {strict} of {total} partitions"),
            (strict, atomic) if strict == atomic => {
                format!("strict and atomic requests fail for {strict} of {total} partitions")
            }
            (strict, atomic) => format!(
                "strict requests fail for {strict} and atomic ones for {atomic} of {total} partitions"
            ),
        }
    }
}

/// Returns the health of nodes, given their gossip. A suspect one counts as up.
pub fn member_health<'a>(
    members: impl IntoIterator<Item = &'a MemberView>,
) -> impl Fn(NodeId) -> MemberHealth {
    let health = |member: &MemberView| match member.not_serving {
        None => (member.id, MemberHealth::Up),
        Some(_) => (member.id, MemberHealth::NotServing),
    };
    let up = members.into_iter().filter(|member| member.status.is_up());
    let up = BTreeMap::from_iter(up.map(health));
    move |node| up.get(&node).copied().unwrap_or(MemberHealth::Unavailable)
}

/// The partitions in which one group of buckets fails, and the data centers whose clients see it.
#[derive(Default)]
struct Failures<'a> {
    partitions: u32,
    datacenters: BTreeSet<&'a str>,
    /// Whether the group depends on the journal, whose partition is among them.
    lacks_journal: bool,
}

/// Returns the data centers of the `serving` nodes that have a replica of every partition.
fn client_sites<'a>(
    document: &'a Document,
    serving: impl Iterator<Item = &'a NodeId>,
    local: &'a str,
) -> BTreeSet<&'a str> {
    let mut sites =
        BTreeSet::from_iter(serving.filter_map(|id| Some(&*document.members.get(id)?.datacenter)));
    sites.retain(|name| {
        document.replication.contains_key(*name)
            && document.table.iter().all(|entry| entry.slots.contains_key(*name))
    });
    // While all data moves elsewhere, there is none.
    if sites.is_empty() && document.reshaping().is_some() {
        sites.insert(local);
    }
    sites
}

/// Judges a ring by the levels of all its buckets, for the clients of every data center that has a
/// node up. The counts for strict requests are those of the default levels in `local`.
pub(crate) fn assess(
    ring: &Ring,
    members: &[MemberView],
    replicas: &ReplicaHealth,
    local: &str,
) -> (PartitionHealth, Safety) {
    let document = ring.document();
    let serving = members.iter().filter(|member| member.is_serving());
    let serving: BTreeMap<_, _> = serving.map(|member| (member.id, member.status)).collect();
    let sites = client_sites(document, serving.keys(), local);
    // A witness has no clients of its own.
    let local = sites.get(local).or(sites.first()).copied().unwrap_or(local);
    let (groups, journal) = (LevelGroup::all(document), ring.locate(b"", JOURNAL_KEY).1);
    let mut failures = Vec::from_iter(groups.iter().map(|_| Failures::default()));
    let (is_up, mut all, mut unavailable) = (|node| serving.contains_key(&node), Vec::new(), 0);
    for partition in Partition::all(document.partition_bits) {
        let is_damaged = |node: &NodeId| is_up(*node) && replicas.is_damaged(partition, *node);
        let resize = ring.resize(partition);
        let slots = ring
            .slots(partition)
            .iter()
            .filter(|slot| resize.is_none() || resize != slot.reader.map(Resize::Adding));
        let owners = Vec::from_iter(slots.zip(0..=u8::MAX).map(|(slot, number)| {
            let reader = slot.reader.filter(|node| !is_damaged(node));
            (reader.unwrap_or(no_reader(number)), &*slot.datacenter)
        }));
        if !owners.iter().all(|(node, _)| is_up(*node)) {
            // Coordinators do not pick a suspect node as a fallback.
            let is_spare = |node| serving.get(&node) == Some(&gossip::MemberStatus::Alive);
            let (fallbacks, mut fails) =
                (FallbackCandidates::new(ring, partition, is_spare), false);
            for (group, failures) in groups.iter().zip(&mut failures) {
                let needs_all = resize == Some(Resize::Recovering);
                let is_served = |site: &str| {
                    !needs_all && serves(group.levels, &owners, is_up, site, &fallbacks)
                };
                let failing = Vec::from_iter(sites.iter().copied().filter(|site| !is_served(site)));
                fails |= !failing.is_empty();
                failures.partitions += u32::from(!failing.is_empty());
                failures.lacks_journal |=
                    group.levels.serial && partition == journal && !failing.is_empty();
                failures.datacenters.extend(failing);
            }
            unavailable += u32::from(fails || sites.is_empty());
        }
        all.push(owners);
    }
    let moving = document.table.iter().map(|entry| entry.is_changing());
    let levels = (document.defaults.r, document.defaults.w);
    let health = PartitionHealth {
        unavailable,
        shared_machine: SharedMachine::partitions_in(&SharedMachine::all(document)),
        ..PartitionHealth::count(all.iter().map(Vec::as_slice).zip(moving), is_up, levels, local)
    };
    let mut safety = health.safety(levels);
    if safety.verdict == Verdict::Unavailable && (groups.len() > 1 || sites.len() > 1) {
        safety.sentence = describe_failures(&groups, &failures, health.total, sites.len());
    }
    if safety.verdict == Verdict::Safe
        && document
            .reshaping()
            .is_some_and(|(_, record)| record.operation.kind == OperationKind::Recover)
    {
        let sentence = "the survivors of a recovery are merging their replicas: keep them all up";
        safety = Safety { verdict: Verdict::Degraded, sentence: sentence.to_owned() };
    }
    (health, safety)
}

/// Stands for a replica that is damaged or being recreated. It is never up, and coordinators use no
/// fallback node in its place.
fn no_reader(slot: u8) -> NodeId {
    NodeId::from_bytes(u128::from(slot).to_be_bytes())
}

fn serves(
    levels: Levels,
    owners: &[(NodeId, &str)],
    is_up: impl Fn(NodeId) -> bool,
    local: &str,
    fallbacks: &FallbackCandidates,
) -> bool {
    let reaches = |level, sloppy: bool| {
        let fallbacks = if sloppy { fallbacks.clone() } else { FallbackCandidates::default() };
        reaches(level, owners, &is_up, local, fallbacks)
    };
    reaches(levels.r, levels.sloppy)
        && reaches(levels.w, levels.sloppy)
        && (!levels.needs_majority() || reaches(ConsistencyLevel::Quorum, false))
}

fn describe_failures(
    groups: &[LevelGroup],
    failures: &[Failures],
    total: u32,
    sites: usize,
) -> String {
    let (mut parts, mut working) = (Vec::new(), Vec::new());
    for (group, Failures { partitions, datacenters, lacks_journal }) in groups.iter().zip(failures)
    {
        let place = match datacenters.len() {
            0 => {
                working.push(group);
                continue;
            }
            count if count == sites => String::new(),
            _ => format!(" only in {},", named("data center", datacenters)),
        };
        let buckets = LevelGroup::describe([group]);
        parts.push(match lacks_journal {
            true => format!("all requests to {buckets} fail, since the journal has no majority"),
            false => {
                format!("requests to {buckets} fail{place} for {partitions} of {total} partitions")
            }
        });
    }
    if !working.is_empty() {
        parts.push(format!("those to {} work", LevelGroup::describe(working)));
    }
    parts.join("; ") + "; every partition still has a replica up, which r=one can read"
}

impl Safety {
    /// Begins the sentence with the data centers that are down, if there are any.
    #[must_use]
    pub fn with_datacenters_down(self, names: &[&str]) -> Self {
        let verb = match names.len() {
            0 => return self,
            1 => "is",
            _ => "are",
        };
        let sentence = format!("{} {verb} down: {}", named("data center", names), self.sentence);
        Self { sentence, ..self }
    }

    /// Adjusts the verdict for a node that has lost key ranges, which only other replicas can
    /// serve. `others` counts the partitions without that node.
    #[must_use]
    pub fn with_lost_ranges(self, others: &PartitionHealth) -> Self {
        let verdict = match others.verdict() {
            // Fallback nodes do not make up for a replica that responds with an error.
            Verdict::Degraded if others.unreadable > 0 => Verdict::Unavailable,
            verdict => verdict,
        };
        if verdict <= self.verdict {
            return self;
        }
        let effect = match verdict {
            Verdict::Missing => "reads of them fail, since no other replica is up",
            Verdict::Unavailable => "reads of them may fail, since too few other replicas are up",
            _ => "other replicas serve them until they are rebuilt",
        };
        Self { verdict, sentence: format!("this node has lost key ranges: {effect}") }
    }

    /// Adjusts the verdict for nodes that miss new writes because their disks are full.
    #[must_use]
    pub fn with_full_disks(self, node_count: usize) -> Self {
        let full = match node_count {
            0 => return self,
            1 => "the disk of 1 node is full".to_owned(),
            _ => format!("the disks of {node_count} nodes are full"),
        };
        match self.verdict {
            Verdict::Safe => Self {
                verdict: Verdict::Degraded,
                sentence: format!(
                    "{full}: new writes are under-replicated; existing data is fully replicated"
                ),
            },
            verdict => Self { verdict, sentence: format!("{}; {full}", self.sentence) },
        }
    }
}

/// Returns whether a request can reach `level` when fallback nodes replace the owners that are
/// down. Returns `false` if the partition has too few owners ever to satisfy the level.
fn reaches<D: AsRef<str>>(
    level: ConsistencyLevel,
    owners: &[(NodeId, D)],
    is_up: impl Fn(NodeId) -> bool,
    local: &str,
    mut fallbacks: FallbackCandidates,
) -> bool {
    let Ok(mut tally) = QuorumTally::new(level, owners, local) else { return false };
    let mut counts = |(owner, datacenter): &(NodeId, D)| {
        let node = match *owner {
            owner if is_up(owner) => owner,
            owner if owner <= no_reader(u8::MAX) => return None,
            _ => fallbacks.take(datacenter.as_ref())?,
        };
        if node != *owner {
            tally.add_fallback(*owner, node).ok()?;
        }
        tally.ack(node).ok()
    };
    owners.iter().any(|owner| counts(owner) == Some(QuorumProgress::Done))
}

impl Verdict {
    /// Returns the label shown on the first line of `kvasir status`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Safe => "SAFE",
            Self::Degraded => "DEGRADED",
            Self::Unavailable => "UNAVAILABLE",
            Self::Missing => "MISSING",
            Self::Unformed => "NOT FORMED",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assemble::tests::view;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn health(down: &[u8]) -> PartitionHealth {
        // Five nodes, five partitions of three neighbouring owners each.
        let owners: Vec<Vec<(NodeId, &str)>> =
            (0..5).map(|p| (0..3).map(|i| (node((p + i) % 5), "dc")).collect()).collect();
        let down_ids: Vec<NodeId> = down.iter().map(|number| node(*number)).collect();
        PartitionHealth::count(
            owners.iter().map(|list| (list.as_slice(), false)),
            |id| !down_ids.contains(&id),
            (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum),
            "dc",
        )
    }

    #[test]
    fn all_up_is_safe() {
        let health = health(&[]);
        assert_eq!((health.total, health.whole, health.under_replicated), (5, 5, 0));
        assert_eq!(health.verdict(), Verdict::Safe);
        assert_eq!(health.by_copies, BTreeMap::from([(3, 5)]));
    }

    #[test]
    fn one_down_is_degraded_two_neighbours_unavailable_three_missing() {
        let one = health(&[0]);
        assert_eq!((one.under_replicated, one.no_quorum, one.unreadable), (3, 0, 0));
        assert_eq!(one.verdict(), Verdict::Degraded);
        assert!(
            one.safety((ConsistencyLevel::Quorum, ConsistencyLevel::Quorum))
                .sentence
                .contains("3 of 5 partitions")
        );
        let two = health(&[0, 1]);
        assert_eq!((two.no_quorum, two.unwritable, two.no_owner), (2, 2, 0));
        assert_eq!(two.verdict(), Verdict::Unavailable);
        assert_eq!(health(&[0, 1, 2]).verdict(), Verdict::Missing);
    }

    #[test]
    fn shared_machine_is_reported_even_when_safe() {
        let mut document = kvasir_core::ring::fixtures::cluster(3, 3);
        let levels = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
        let all = [0, 1, 2].map(|number| view(number, gossip::MemberStatus::Alive, None));
        let apart = Ring::new(kvasir_core::ring::SealedDocument::new(document.clone()));
        let apart = PartitionHealth::from_ring(&apart, &all, "dc1");
        assert_eq!(apart.shared_machine, 0);
        assert!(!apart.safety(levels).sentence.contains("machine"));
        document.members.values_mut().for_each(|member| member.machine = "w1".into());
        let shared = Ring::new(kvasir_core::ring::SealedDocument::new(document));
        let shared = PartitionHealth::from_ring(&shared, &all, "dc1");
        assert_eq!((shared.shared_machine, shared.verdict()), (shared.total, Verdict::Safe));
        let sentence = shared.safety(levels).sentence;
        assert!(sentence.ends_with("partitions have two replicas on one machine"), "{sentence}");
    }

    #[test]
    fn verdict_is_unformed_without_partitions() {
        assert_eq!(PartitionHealth::default().verdict(), Verdict::Unformed);
    }
}
