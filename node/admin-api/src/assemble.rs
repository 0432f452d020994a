//! Builds the response of `GET /v1/status` from the cluster document, gossip and the local store.

use std::collections::BTreeMap;

use crate::health::{assess, member_health};
use crate::{
    ClusterStatus, DatacenterStatus, Liveness, NodeLoad, NodeStatus, OperationStatus,
    PartitionHealth, Safety, SharedMachine, Status, location,
};
use kvasir_core::gossip::MemberView;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::Ring;
use kvasir_core::ring::operation::reports::{MoveReport, ReplicaHealth};
use kvasir_core::ring::operation::{ending, loss};
use kvasir_core::ring::{Document, Member, OperationRecord, Partition};

/// The local state from which a node builds its status.
#[derive(Debug)]
pub struct StatusInputs<'a> {
    pub node: NodeId,
    pub server_version: &'a str,
    /// `None` until the cluster is formed.
    pub ring: Option<&'a Ring>,
    /// All nodes in gossip, including this one.
    pub members: &'a [MemberView],
    /// The current time, on the same clock as the timestamps in `members`.
    pub now_ms: u64,
    pub load: Option<NodeLoad>,
}

impl StatusInputs<'_> {
    pub fn status(self) -> Status {
        self.status_with(&BTreeMap::new())
    }

    /// Builds the status with the replicas that members have reported as lost.
    pub fn status_with(self, reports: &BTreeMap<NodeId, MoveReport>) -> Status {
        let views: BTreeMap<NodeId, &MemberView> =
            self.members.iter().map(|view| (view.id, view)).collect();
        let mut partitions = PartitionHealth::default();
        let mut safety = partitions.safety((ConsistencyLevel::Quorum, ConsistencyLevel::Quorum));
        let (mut datacenters, mut losses) = (Vec::new(), BTreeMap::new());
        if let Some(ring) = self.ring {
            let document = ring.document();
            let replicas = ReplicaHealth::new(document, reports, member_health(self.members));
            let is_up = |node| views.get(&node).is_some_and(|view| view.status.is_up());
            (partitions, safety) = self.judge(ring, &replicas);
            datacenters = DatacenterStatus::all(document, &document.members, is_up);
            losses = loss::losses(document, &replicas);
        }
        let down = datacenters.iter().filter(|datacenter| datacenter.members_up == 0);
        let down = Vec::from_iter(down.map(|datacenter| &*datacenter.name));
        let mut nodes = self.rows(&views);
        for node in &mut nodes {
            node.lost_replicas = reports.get(&node.id).map(|report| report.lost.len() as u32);
        }
        let mut status = Status {
            recovery: None,
            safety: safety.with_datacenters_down(&down),
            answered_by: self.node,
            server_version: self.server_version.to_owned(),
            cluster: self.ring.map(|ring| cluster_status(ring, &views)),
            partitions,
            tls: None,
            access: None,
            feature_level: None,
            journal: None,
            cut_off: false,
            wrong_clocks: BTreeMap::new(),
            datacenters,
            losses,
            next: None,
            shared_machines: self
                .ring
                .map(|ring| SharedMachine::all(ring.document()))
                .unwrap_or_default(),
            nodes,
            operations: self
                .ring
                .map(|ring| active_operations(ring.document(), self.members, reports))
                .unwrap_or_default(),
        };
        if let Some(document) = self.ring.map(Ring::document) {
            let replicas = ReplicaHealth::new(document, reports, member_health(self.members));
            let is_needed = status.needs_recovery(document, &replicas);
            status.recovery = is_needed.then(|| status.recover_request(document, reports));
        }
        status
    }

    fn judge(&self, ring: &Ring, replicas: &ReplicaHealth) -> (PartitionHealth, Safety) {
        let members = &ring.document().members;
        let local = members.get(&self.node).map_or("", |member| &member.datacenter);
        let (partitions, mut safety) = assess(ring, self.members, replicas, local);
        let damage = self.load.as_ref().and_then(|load| load.damage);
        let mut all = Partition::all(ring.document().partition_bits);
        // Damage that is not traced to partitions may be in any of them.
        if damage.is_some_and(|damage| damage.lost_ranges > 0)
            && !all.any(|partition| replicas.is_damaged(partition, self.node))
        {
            let others =
                Vec::from_iter(self.members.iter().filter(|view| view.id != self.node).cloned());
            safety = safety.with_lost_ranges(&assess(ring, &others, replicas, local).0);
        }
        let is_full = |view: &&MemberView| {
            members.contains_key(&view.id) && view.is_serving() && view.disk_full
        };
        (partitions, safety.with_full_disks(self.members.iter().filter(is_full).count()))
    }

    fn rows(&self, views: &BTreeMap<NodeId, &MemberView>) -> Vec<NodeStatus> {
        let members = self.ring.map(|ring| &ring.document().members);
        let counts = self.ring.map(replica_counts).unwrap_or_default();
        let total: u32 = counts.values().sum();
        let member_ids = members.into_iter().flat_map(|members| members.keys());
        let mut ids: Vec<NodeId> = member_ids.chain(views.keys()).copied().collect();
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter()
            .map(|id| {
                let member = members.and_then(|members| members.get(&id));
                let mut row = row(id, member, views.get(&id).copied(), self.now_ms);
                row.partitions = counts.get(&id).copied().unwrap_or(0);
                row.given_up =
                    self.ring.is_some_and(|ring| ring.document().recoveries.given_up.contains(&id));
                row.owned = f64::from(row.partitions) / f64::from(total.max(1));
                row.load = if id == self.node { self.load.clone() } else { None };
                row
            })
            .collect()
    }
}

fn cluster_status(ring: &Ring, views: &BTreeMap<NodeId, &MemberView>) -> ClusterStatus {
    let document = ring.document();
    let up = || {
        let views = document.members.keys().filter_map(|id| views.get(id));
        views.filter(|view| view.status.is_up())
    };
    let current = (ring.epoch(), ring.hash().0);
    let uses_current = |view: &&MemberView| {
        view.document.is_some_and(|document| (document.epoch, document.hash) == current)
    };
    ClusterStatus {
        cluster_id: document.cluster_id,
        cluster_name: document.cluster_name.clone(),
        epoch: document.epoch,
        document_hash: ring.hash().to_string(),
        settled: up().all(uses_current),
        members: document.members.len() as u32,
        members_up: up().count() as u32,
        replication: document.replication.clone(),
        partition_bits: document.partition_bits,
        defaults: (&document.defaults).into(),
        restores: document.restores.clone(),
    }
}

/// Returns the running operations, and failed ones whose goal is still unmet.
fn active_operations(
    document: &Document,
    members: &[MemberView],
    reports: &BTreeMap<NodeId, MoveReport>,
) -> Vec<OperationStatus> {
    let is_listed = |(_, record): &(&String, &OperationRecord)| {
        record.is_running() || ending::is_unresolved_failure(document, record)
    };
    let records = document.operations.iter().filter(is_listed);
    let status = |(id, record): (&String, &OperationRecord)| {
        OperationStatus::from_record(id, record).with_wait_reason(document, members, reports)
    };
    records.map(status).collect()
}

/// Counts partition replicas by owner.
fn replica_counts(ring: &Ring) -> BTreeMap<NodeId, u32> {
    let mut replica_counts = BTreeMap::new();
    for slot in ring.document().table.iter().flat_map(|entry| entry.slots.values().flatten()) {
        *replica_counts.entry(slot.owner).or_default() += 1;
    }
    replica_counts
}

/// Builds one node's status. Its location comes from the cluster document if it is a member, and
/// from gossip otherwise.
fn row(id: NodeId, member: Option<&Member>, view: Option<&MemberView>, now_ms: u64) -> NodeStatus {
    let labels = view.map(|view| view.labels.clone()).unwrap_or_default();
    let addresses = view.map(|view| view.addresses.clone()).unwrap_or_default();
    let location = member.map_or(
        (labels.machine, labels.rack, labels.zone, labels.datacenter, labels.weight),
        |member| {
            let Member { machine, rack, zone, datacenter, weight, .. } = member.clone();
            (machine, rack, zone, datacenter, weight)
        },
    );
    let (machine, rack, zone, datacenter, weight) = location;
    NodeStatus {
        id,
        liveness: view.map_or(Liveness::Unheard, |view| view.status.into()),
        for_ms: view.map(|view| now_ms.saturating_sub(view.since_ms)),
        member: member.map(|member| member.state),
        http: addresses.http,
        peer: addresses.peer,
        admin: addresses.admin,
        machine,
        rack,
        zone,
        datacenter,
        weight,
        configured: member
            .zip(view)
            .map(|(member, view)| location::changes(member, &view.labels))
            .unwrap_or_default(),
        given_up: false,
        partitions: 0,
        owned: 0.0,
        epoch: view.and_then(|view| view.document).map(|document| document.epoch),
        boot: view.map(|view| view.heartbeat.boot),
        mark: view.map(|view| view.mark),
        generation: view.map(|view| view.generation),
        phi: view.map(|view| (view.phi * 100.0).round() / 100.0),
        version: view.map(|view| view.version.clone()).unwrap_or_default(),
        not_serving: view.and_then(|view| view.not_serving),
        lost_replicas: None,
        keeps_copies: view.is_some_and(|view| view.has_fallback_replicas),
        disk_full: view.is_some_and(|view| view.disk_full),
        load: None,
        usage: None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::Verdict;
    use kvasir_core::gossip::{
        DocumentId, Gossip, GossipConfig, LocalNode, MemberStatus, NotServingCause,
    };
    use kvasir_core::id::ClusterId;
    use kvasir_core::ring::SealedDocument;
    use kvasir_core::ring::fixtures::{cluster, node};

    pub fn view(number: u8, status: MemberStatus, document: Option<DocumentId>) -> MemberView {
        let me = LocalNode {
            id: node(number),
            boot: 3,
            nonce: 0,
            cluster: ClusterId::nil(),
            addresses: kvasir_core::gossip::Addresses {
                peer: format!("n{number}:8099"),
                ..Default::default()
            },
            labels: Default::default(),
            version: "0.1.0".to_owned(),
            mark: 7,
            document,
            generation: 0,
        };
        let gossip = Gossip::new(me, vec![], GossipConfig::default()).unwrap();
        MemberView { status, since_ms: 500, ..gossip.members(0).remove(0) }
    }

    #[test]
    fn status_lists_down_unheard_and_non_member_nodes() {
        let ring = Ring::new(SealedDocument::new(cluster(4, 3)));
        let document = Some(DocumentId { epoch: 1, hash: ring.hash().0 });
        let members = [
            view(0, MemberStatus::Alive, document),
            view(1, MemberStatus::Suspect, document),
            view(2, MemberStatus::Down, None),
            view(7, MemberStatus::Alive, None),
        ];
        let inputs = StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: Some(&ring),
            members: &members,
            now_ms: 2_000,
            load: Some(NodeLoad { disk_bytes: 5, ..NodeLoad::default() }),
        };
        let status = inputs.status();
        let summary = status.cluster.as_ref().unwrap();
        assert_eq!((summary.members, summary.members_up, summary.settled), (4, 2, true));
        assert_eq!(status.nodes.len(), 5);
        let by_id = |number: u8| status.nodes.iter().find(|row| row.id == node(number)).unwrap();
        assert_eq!(by_id(0).load.as_ref().unwrap().disk_bytes, 5);
        assert_eq!((by_id(2).liveness, by_id(2).for_ms), (Liveness::Down, Some(1_500)));
        assert_eq!((by_id(3).liveness, by_id(3).for_ms), (Liveness::Unheard, None));
        assert_eq!(by_id(3).machine, "machine3");
        assert_eq!((by_id(7).member, by_id(7).partitions), (None, 0));
        assert_eq!(by_id(1).peer, "n1:8099");
        let shares: f64 = status.nodes.iter().map(|row| row.owned).sum();
        assert!((shares - 1.0).abs() < 1e-9);
        // Two of four nodes are up and each partition has three owners, so some partitions have
        // only one replica up.
        assert_eq!(status.safety.verdict, Verdict::Unavailable);
        assert!(status.headline().starts_with("test  UNAVAILABLE"), "{}", status.headline());
    }

    #[test]
    fn status_is_unsettled_while_live_member_has_another_document() {
        let ring = Ring::new(SealedDocument::new(cluster(3, 3)));
        let document = Some(DocumentId { epoch: 1, hash: ring.hash().0 });
        let members = [
            view(0, MemberStatus::Alive, document),
            view(1, MemberStatus::Alive, document),
            view(2, MemberStatus::Alive, Some(DocumentId { epoch: 1, hash: [0; 32] })),
        ];
        let inputs = |members| StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: Some(&ring),
            members,
            now_ms: 0,
            load: None,
        };
        let status = inputs(&members).status();
        assert_eq!(status.safety.verdict, Verdict::Safe);
        assert!(!status.cluster.unwrap().settled);
        assert!(inputs(&members[..2]).status().cluster.unwrap().settled);
    }

    #[test]
    fn non_serving_member_is_not_counted_as_replica() {
        let ring = Ring::new(SealedDocument::new(cluster(3, 3)));
        let mut members = [0, 1, 2].map(|number| view(number, MemberStatus::Alive, None));
        members[1].not_serving = Some(NotServingCause::NeedsRebuild);
        let inputs = StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: Some(&ring),
            members: &members,
            now_ms: 0,
            load: None,
        };
        let status = inputs.status();
        assert_eq!(status.safety.verdict, Verdict::Degraded);
        assert_eq!(status.partitions.under_replicated, status.partitions.total);
        assert_eq!(
            status.cluster.as_ref().unwrap().members_up,
            3,
            "a member that is not serving still counts as up"
        );
        let row = status.nodes.iter().find(|row| row.id == node(1)).unwrap();
        assert_eq!(row.not_serving, Some(NotServingCause::NeedsRebuild));
        let json = serde_json::to_value(row).unwrap();
        assert_eq!(
            (&json["notServing"], &json["liveness"]),
            (&"needsRebuild".into(), &"alive".into())
        );
    }

    /// Returns the verdict of node 0 when it has lost `lost_ranges` key ranges and the first `up`
    /// nodes are running.
    fn safety(document: Document, up: u8, lost_ranges: u64) -> crate::Safety {
        let members = Vec::from_iter((0..up).map(|number| view(number, MemberStatus::Alive, None)));
        let damage = Some(crate::DiskDamage { lost_ranges, ..Default::default() });
        let inputs = StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: Some(&Ring::new(SealedDocument::new(document))),
            members: &members,
            now_ms: 0,
            load: Some(NodeLoad { damage, ..NodeLoad::default() }),
        };
        inputs.status().safety
    }

    #[test]
    fn fallback_nodes_keep_a_cluster_available_unless_it_is_strict() {
        let mut document = cluster(5, 3);
        let sloppy = safety(document.clone(), 3, 0);
        assert_eq!(sloppy.verdict, Verdict::Degraded);
        assert!(sloppy.sentence.contains("strict and atomic requests fail for"), "{sloppy:?}");
        document.defaults.sloppy = false;
        assert_eq!(safety(document, 3, 0).verdict, Verdict::Unavailable);
        assert_eq!(safety(cluster(3, 3), 1, 0).verdict, Verdict::Unavailable);
    }

    #[test]
    fn verdict_follows_each_buckets_levels_in_each_datacenter() {
        let mut document = kvasir_core::ring::fixtures::multi_dc_cluster(6, 3, 2);
        let mut local = document.defaults.clone();
        (local.r, local.w) = (ConsistencyLevel::LocalQuorum, ConsistencyLevel::LocalQuorum);
        let safety = |document: &Document, up: &[u8]| {
            let members = &Vec::from_iter(up.iter().map(|up| view(*up, MemberStatus::Alive, None)));
            let ring = Some(&Ring::new(SealedDocument::new(document.clone())));
            let inputs = StatusInputs {
                node: node(0),
                server_version: "",
                ring,
                members,
                now_ms: 0,
                load: None,
            };
            inputs.status().headline()
        };
        let assert_says = |line: String, parts: &[&str]| {
            assert!(parts.iter().all(|part| line.contains(part)), "{line}");
        };
        assert_says(safety(&document, &[0, 1, 2, 4]), &["DEGRADED"]);
        document
            .buckets
            .insert(kvasir_core::ring::BucketName::new(&b"b"[..]).unwrap(), local.clone());
        let bucket = "bucket b (r=local_quorum, w=local_quorum)";
        assert_says(
            safety(&document, &[0, 1, 2, 4]),
            &["UNAVAILABLE", &format!("{bucket} fail only in data center dc2")],
        );
        assert_says(safety(&document, &[0, 2, 4]), &["dc2 is down", &format!("{bucket} work")]);
        document.defaults = local;
        assert_says(safety(&document, &[0, 2, 4]), &["DEGRADED", "atomic requests fail"]);
    }

    #[test]
    fn lost_key_ranges_lower_the_verdict() {
        assert_eq!(safety(cluster(1, 1), 1, 0).verdict, Verdict::Safe);
        assert_eq!(safety(cluster(1, 1), 1, 1).verdict, Verdict::Missing);
        assert_eq!(safety(cluster(3, 3), 3, 1).verdict, Verdict::Degraded);
        assert_eq!(safety(cluster(3, 3), 2, 1).verdict, Verdict::Unavailable);
    }

    #[test]
    fn full_disk_degrades_the_verdict() {
        let ring = Ring::new(SealedDocument::new(cluster(3, 3)));
        let mut members = [0, 1, 2].map(|number| view(number, MemberStatus::Alive, None));
        members[2].disk_full = true;
        let inputs = StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: Some(&ring),
            members: &members,
            now_ms: 0,
            load: None,
        };
        let status = inputs.status();
        assert_eq!(status.safety.verdict, Verdict::Degraded);
        assert!(status.safety.sentence.starts_with("the disk of 1 node is full"), "{status:?}");
        assert_eq!(status.partitions.verdict(), Verdict::Safe, "existing data is fully replicated");
        let full: Vec<bool> = status.nodes.iter().map(|row| row.disk_full).collect();
        assert_eq!(full.iter().filter(|full| **full).count(), 1);
    }

    #[test]
    fn status_reports_unformed_cluster() {
        let members = [view(0, MemberStatus::Alive, None)];
        let inputs = StatusInputs {
            node: node(0),
            server_version: "0.1.0",
            ring: None,
            members: &members,
            now_ms: 0,
            load: None,
        };
        let status = inputs.status();
        assert_eq!(status.headline(), "NOT FORMED  this node is not part of a cluster yet");
        assert_eq!((status.summary(), status.nodes.len()), (None, 1));
    }
}
