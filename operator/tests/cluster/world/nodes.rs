//! Fake Kvasir nodes: processes in pods, identities on volumes, and a cluster document that follows
//! the real rules.
//!
//! All decisions come from `kvasir_core`: the initial layout, the next version of the cluster
//! document, the progress of moves, legality checks and the status. Anything that takes time is
//! left out. A vote on a new version is decided at once by counting the running nodes, gossip
//! reaches every node in one [turn](super::World::turn), and a node finishes its part of a move by
//! the next turn.

mod clients;
mod copies;
mod safety;

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    DocumentResponse, FeatureLevelStatus, InitRequest, NodeLoad, OperationRequest, OperationStatus,
    PriorityPeer, Problem, RepairStatus, StatusInputs, TreeStatus,
};
use kvasir_core::gossip::{
    Addresses, DocumentId, Gossip, GossipConfig, Labels, LocalNode, MemberStatus, MemberView,
};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::operation::driver::{MemberHealth, MoveLimits, MoveReport, next_child};
use kvasir_core::ring::operation::{self, PlannedOperation};
use kvasir_core::ring::planner::layout;
use kvasir_core::ring::{
    Document, FeatureLevel, Member, MemberState, NewCluster, Ring, SealedDocument, TokenSecret,
    check_child,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::certificates::{self, NodeCertificates};
use super::{kubelet, text};

/// The node state that outlives a pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Volume {
    /// Assigned when a node first starts on this volume.
    pub id: NodeId,
    /// The newest cluster document that the node has.
    pub document: Option<SealedDocument>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RunningNode {
    pub pod: String,
    pub uid: String,
    /// The UID of the volume's claim.
    pub volume: String,
    pub labels: Labels,
    pub image: String,
    /// Whether it and its peers take each other for down.
    pub has_no_dns: bool,
    pub certificates: Option<NodeCertificates>,
    /// The text of the access file that the node has loaded.
    pub access: Option<String>,
}

impl RunningNode {
    pub fn from_pod(pod: &Value, volume: String) -> Self {
        let setting = |name: &str| {
            let mut variables =
                pod["spec"]["containers"][0]["env"].as_array().into_iter().flatten();
            let name = format!("KVASIR_NODE__{name}");
            let found = variables.find(|variable| variable["name"] == name.as_str());
            found.and_then(|found| found["value"].as_str()).unwrap_or_default().to_owned()
        };
        let or_default = |given: String, otherwise: &str| {
            if given.is_empty() { otherwise.to_owned() } else { given }
        };
        Self {
            pod: text(pod, "/metadata/name").to_owned(),
            uid: text(pod, "/metadata/uid").to_owned(),
            volume,
            labels: Labels {
                machine: text(pod, "/spec/nodeName").to_owned(),
                rack: setting("RACK"),
                zone: setting("ZONE"),
                datacenter: or_default(setting("DATACENTER"), "dc1"),
                weight: setting("WEIGHT").parse().unwrap_or(100),
            },
            image: text(pod, "/spec/containers/0/image").to_owned(),
            has_no_dns: kubelet::has_no_dns(pod),
            certificates: None,
            access: None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct FakeNodes {
    volumes: BTreeMap<String, Volume>,
    running: BTreeMap<String, RunningNode>,
    /// The number of clusters formed so far. Tests use it to detect an accidental second cluster.
    pub formed: u8,
    /// If set, repair rounds stall halfway.
    pub repairs_stalled: bool,
    /// The comparisons that every node reports as outstanding.
    pub compared_first: Vec<PriorityPeer>,
    /// If set, every operation is rejected with this code.
    pub rejection_code: Option<&'static str>,
    /// If set, moves stall at their first step.
    pub moves_stalled: bool,
    /// If set, a new cluster document stays on the node that made it.
    pub gossip_stalled: bool,
    /// If set, nodes without DNS report that they are cut off.
    pub report_cut_off: bool,
    /// If set, nodes report this feature level instead of the document's.
    pub reported_level: Option<u8>,
    /// If set, nodes report no feature level, like those before 0.9.
    pub omit_level: bool,
    pub fallback_holders: BTreeSet<NodeId>,
    pub full_disks: BTreeSet<NodeId>,
    /// The UIDs of pods whose containers run, but keep their nodes stopped.
    stopped: BTreeSet<String>,
    /// Descriptions of peer connections that failed because of their TLS settings.
    pub tls_failures: Vec<String>,
    /// The load that every node reports.
    pub load: NodeLoad,
}

type Reply = (u16, Value);

impl FakeNodes {
    /// Starts a node, unless it is already running.
    pub fn start(&mut self, node: RunningNode) {
        let number = self.volumes.len() as u8 + 1;
        self.volumes
            .entry(node.volume.clone())
            .or_insert_with(|| Volume { id: NodeId::from_bytes([number; 16]), document: None });
        self.running.entry(node.uid.clone()).or_insert(node);
    }

    /// Loads certificates into a pod's node, and records resulting connection failures in
    /// `tls_failures`.
    pub fn load_certificates(&mut self, uid: &str, loaded: Option<NodeCertificates>) {
        let Some(node) = self.running.get_mut(uid) else { return };
        if let (Some(old), Some(new)) = (&node.certificates, &loaded)
            && old.is_same_version(new)
        {
            return;
        }
        node.certificates = loaded;
        let all: Vec<&RunningNode> = self.running.values().collect();
        for sender in &all {
            let is_unreachable = |other: &&&RunningNode| {
                !certificates::can_connect(&sender.certificates, &other.certificates)
            };
            if let Some(other) = all.iter().find(is_unreachable) {
                self.tls_failures.push(format!("{} does not reach {}", sender.pod, other.pod));
                break;
            }
        }
    }

    pub fn certificates(&self, uid: &str) -> Option<&NodeCertificates> {
        self.running.get(uid)?.certificates.as_ref()
    }

    /// Whether the node at `host` accepts TLS connections.
    pub fn has_certificates(&self, host: &str) -> bool {
        self.resolve(host).is_some_and(|node| node.certificates.is_some())
    }

    pub fn is_running(&self, uid: &str) -> bool {
        self.running.contains_key(uid)
    }

    pub fn stop(&mut self, uid: &str) {
        self.running.remove(uid);
    }

    /// Returns a volume by the UID of its claim.
    pub fn volume(&self, claim: &str) -> Option<&Volume> {
        self.volumes.get(claim)
    }

    /// Restores a snapshot of one claim's volume into that of another.
    pub fn copy_volume(&mut self, from: &str, to: &str) {
        self.volumes.insert(to.to_owned(), self.volumes[from].clone());
    }

    pub fn swap_volumes(&mut self, one: &str, other: &str) {
        let contents = [one, other].map(|claim| self.volumes[claim].clone());
        self.volumes.extend([other, one].map(str::to_owned).into_iter().zip(contents));
    }

    /// Returns the node ID in a running pod.
    pub fn id_in(&self, pod: &str) -> Option<NodeId> {
        let node = self.running.values().find(|node| node.pod == pod)?;
        Some(self.volumes[&node.volume].id)
    }

    /// Returns the newest document of the cluster that was formed last.
    pub fn document(&self) -> Option<&SealedDocument> {
        let documents = self.volumes.values().filter_map(|volume| volume.document.as_ref());
        documents.max_by_key(|document| (document.cluster_id, document.epoch))
    }

    /// Whether the pod's node is a member according to its own document.
    pub fn is_member(&self, uid: &str) -> bool {
        self.running.get(uid).is_some_and(|node| {
            let volume = &self.volumes[&node.volume];
            let document = volume.document.as_ref();
            document.is_some_and(|document| document.members.contains_key(&volume.id))
        })
    }

    /// Spreads the newest document to every running member. Returns whether any node was updated.
    pub fn gossip(&mut self) -> bool {
        let Some(newest) = self.document().cloned().filter(|_| !self.gossip_stalled) else {
            return false;
        };
        let mut changed = false;
        let running: Vec<String> = self.running.values().map(|node| node.volume.clone()).collect();
        for claim in running {
            let Some(volume) = self.volumes.get_mut(&claim) else { continue };
            let current = volume.document.as_ref();
            let epoch = current.map_or(0, |document| document.epoch);
            let is_member = newest.members.contains_key(&volume.id);
            let is_relevant =
                current.map_or(is_member, |current| current.cluster_id == newest.cluster_id);
            if is_relevant && epoch < newest.epoch {
                volume.document = Some(newest.clone());
                changed = true;
            }
        }
        changed
    }

    /// Advances moves based on the running nodes' reports, and returns whether any advanced.
    pub fn drive_moves(&mut self) -> bool {
        let Some(document) = self.document().cloned() else { return false };
        let up = self.running_ids();
        let mut voters = document.members.keys().filter(|id| up.contains(id));
        let driver = voters.next().copied();
        let Some(driver) = driver.filter(|_| (voters.count() + 1) * 2 > document.members.len())
        else {
            return false;
        };
        let mut move_reports = copies::reports(&document, &up);
        if self.moves_stalled {
            move_reports.values_mut().for_each(|report| *report = MoveReport::default());
        }
        let health = |node: NodeId| {
            if up.contains(&node) { MemberHealth::Up } else { MemberHealth::Unavailable }
        };
        let limits = MoveLimits { incoming: 64, outgoing: 64, total: 256 };
        let Some(child) = next_child(&document, &move_reports, health, &limits) else {
            return false;
        };
        let child = SealedDocument::new(child);
        check_child(&document, &child).expect("the driver proposes what is legal");
        for volume in self.volumes.values_mut().filter(|volume| volume.id == driver) {
            volume.document = Some(child.clone());
        }
        true
    }

    /// Releases the restore lock, as a finished or abandoned restore does.
    pub fn release_restore_lock(&mut self) {
        let Some(newest) = self.document().cloned() else { return };
        let child =
            SealedDocument::new(Document { restores: Default::default(), ..newest.child() });
        for volume in
            self.volumes.values_mut().filter(|volume| volume.document.as_ref() == Some(&newest))
        {
            volume.document = Some(child.clone());
        }
    }

    /// Stops every node whose pod is not in `uids`.
    pub fn keep_only(&mut self, uids: &BTreeSet<String>) {
        self.running.retain(|uid, _| uids.contains(uid));
        self.stopped.retain(|uid| uids.contains(uid));
    }

    pub fn is_healthy(&self) -> bool {
        let Some(newest) = self.document() else { return true };
        let up: Vec<NodeId> = self.running_ids();
        newest.members.keys().all(|id| up.contains(id))
    }

    pub fn running_ids(&self) -> Vec<NodeId> {
        self.running.values().map(|node| self.volumes[&node.volume].id).collect()
    }

    /// Finds the node for an IP address or a pod name, which may be the first label of a DNS name.
    fn resolve(&self, host: &str) -> Option<&RunningNode> {
        let first = host.split('.').next().unwrap_or(host);
        self.running.values().find(|node| node.pod == first || kubelet::address(&node.uid) == host)
    }

    /// Handles a request to the admin port at `host`. Returns `None` if no node listens there.
    pub fn call(&mut self, host: &str, method: &str, path: &str, body: &Value) -> Option<Reply> {
        if self.stopped.iter().any(|uid| kubelet::address(uid) == host) {
            return Some((503, json!("stopped: it is named")));
        }
        let node = self.resolve(host)?.clone();
        let path = path.split('?').next().unwrap_or(path);
        Some(match (method, path) {
            ("GET", "/livez" | "/startupz") => (200, json!("ok")),
            ("GET", "/readyz") if self.is_member(&node.uid) => (200, json!("ok")),
            ("GET", "/readyz") => (503, json!("no document names this node")),
            ("GET", "/v1/status") => (200, self.status(&node)),
            ("GET", "/v1/repair") => (200, self.repair(&node)),
            ("GET", "/v1/cluster/document") => self.get_document(&node),
            ("PUT", "/v1/cluster/document") => {
                self.handle_json(body, |nodes, put| nodes.put_document(&node, put))
            }
            ("POST", "/v1/cluster/init") => {
                self.handle_json(body, |nodes, request| nodes.init(&node, request))
            }
            ("POST", "/v1/cluster/recover") => {
                self.handle_json(body, |nodes, request| nodes.recover(&node, request))
            }
            ("POST", "/v1/operations") => {
                self.handle_json(body, |nodes, request| nodes.post(&node, request))
            }
            ("GET", path) if path.starts_with("/v1/operations/") => {
                self.operation(&node, &path["/v1/operations/".len()..])
            }
            ("DELETE", path) if path.starts_with("/v1/operations/") => {
                self.cancel(&node, &path["/v1/operations/".len()..])
            }
            (_, path) if path.starts_with("/v1/buckets/") => {
                self.bucket(&node, &path["/v1/buckets/".len()..], body)
            }
            _ => error_reply(&Problem::new(code::UNKNOWN_ROUTE, path)),
        })
    }

    fn handle_json<T: DeserializeOwned>(
        &mut self,
        body: &Value,
        act: impl FnOnce(&mut Self, T) -> Result<Value, Box<Problem>>,
    ) -> Reply {
        match serde_json::from_value(body.clone()) {
            Err(error) => error_reply(&Problem::new(code::MALFORMED_BODY, error.to_string())),
            Ok(request) => match act(self, request) {
                Ok(response) => (200, response),
                Err(problem) => error_reply(&problem),
            },
        }
    }

    fn get_document(&self, node: &RunningNode) -> Reply {
        match &self.volumes[&node.volume].document {
            Some(document) => (200, json!(DocumentResponse::new(document, true))),
            None => error_reply(&Problem::new(code::NOT_FORMED, "no document yet")),
        }
    }

    fn status(&self, node: &RunningNode) -> Value {
        let volume = &self.volumes[&node.volume];
        let ring = volume.document.clone().map(Ring::new);
        let members = self.views(node);
        let inputs = StatusInputs {
            node: volume.id,
            server_version: version(&node.image),
            ring: ring.as_ref(),
            members: &members,
            now_ms: 60_000,
            load: Some(self.load.clone()),
        };
        let plain =
            |other: &&RunningNode| other.certificates.as_ref().is_none_or(NodeCertificates::is_off);
        let plain = self.running.values().filter(|other| other.uid != node.uid).filter(plain);
        let tls = node.certificates.as_ref().map(|loaded| loaded.status(plain.count()));
        json!(kvasir_admin_api::Status {
            tls,
            cut_off: node.has_no_dns && self.report_cut_off,
            access: Some(node.access_status()),
            feature_level: volume.document.as_ref().filter(|_| !self.omit_level).map(|document| {
                FeatureLevelStatus {
                    current: self.reported_level.map_or(document.feature_level, FeatureLevel),
                    supported: document.feature_level,
                    held_back_by: Vec::new(),
                    refused: Vec::new(),
                }
            }),
            ..inputs.status()
        })
    }

    /// Reports on the last repair operation that applies to this node. The repair is complete
    /// unless `repairs_stalled` is set.
    fn repair(&self, node: &RunningNode) -> Value {
        let document = self.volumes[&node.volume].document.as_ref();
        let operations = document.into_iter().flat_map(|document| &document.operations);
        let me = self.volumes[&node.volume].id;
        let requested = operations
            .filter(|(_, record)| {
                let requested = &record.operation;
                let repairs = requested.kind == operation::OperationKind::Repair;
                repairs && requested.node.is_none_or(|node| node == me)
            })
            .max_by_key(|(_, record)| record.finished);
        json!(RepairStatus {
            running: requested.is_some() && self.repairs_stalled,
            comparisons_total: 8,
            comparisons_done: if self.repairs_stalled { 4 } else { 8 },
            operation: requested.map(|(id, _)| id.clone()),
            compared_first: self.compared_first.clone(),
            tree: Some(TreeStatus::default()),
            ..RepairStatus::default()
        })
    }

    /// Returns gossip's member list, with one entry per volume. Stopped nodes are marked down.
    fn views(&self, viewer: &RunningNode) -> Vec<MemberView> {
        self.volumes
            .iter()
            .map(|(claim, volume)| {
                let node = self.running.values().find(|node| node.volume == *claim);
                let is_heard = node.is_some_and(|node| {
                    node.uid == viewer.uid || !(node.has_no_dns || viewer.has_no_dns)
                });
                let status = if is_heard { MemberStatus::Alive } else { MemberStatus::Down };
                let has_fallback_replicas = self.fallback_holders.contains(&volume.id);
                let disk_full = self.full_disks.contains(&volume.id);
                MemberView { has_fallback_replicas, disk_full, ..view(volume, node, status) }
            })
            .collect()
    }

    fn init(&mut self, node: &RunningNode, request: InitRequest) -> Result<Value, Box<Problem>> {
        if let Some(document) = &self.volumes[&node.volume].document {
            let newest = json!(DocumentResponse::new(document, false));
            return problem(code::ALREADY_FORMED, "this node belongs to a cluster", Some(newest));
        }
        let mut members = BTreeMap::new();
        for name in &request.nodes {
            let found = self.running.values().find(|node| {
                let volume = &self.volumes[&node.volume];
                let host = name.rsplit_once(':').map_or(name.as_str(), |(host, _)| host);
                volume.id.to_string() == *name
                    || self.resolve(host).is_some_and(|resolved| resolved.uid == node.uid)
            });
            let Some(found) = found else {
                return problem(code::NODES_NOT_READY, name, None);
            };
            let volume = &self.volumes[&found.volume];
            if let Some(document) = &volume.document {
                let newest = json!(DocumentResponse::new(document, false));
                return problem(code::ALREADY_FORMED, name, Some(newest));
            }
            members.insert(volume.id, member(&found.labels));
        }
        let replicas = request.replication.values().sum();
        let bits = request.partition_bits;
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([0xc0 + self.formed; 16]),
            cluster_name: request.cluster_name,
            seed: 42,
            token_secret: TokenSecret([7; 32]),
            partition_bits: bits.unwrap_or_else(|| layout::suggest_bits(members.len(), replicas)),
            members,
            replication: request.replication,
            defaults: request.defaults.unwrap_or_default().settings(),
        };
        let (mut document, _) =
            Document::first(new).map_err(|error| Box::new(Problem::from(error)))?;
        document.feature_level = FeatureLevel::LATEST;
        if request.await_restore {
            document.restores = kvasir_core::ring::RestoreLocks::initial();
        }
        let document = SealedDocument::new(document);
        self.formed += 1;
        for volume in self.volumes.values_mut() {
            if document.members.contains_key(&volume.id) {
                volume.document = Some(document.clone());
            }
        }
        Ok(json!(DocumentResponse::new(&document, true)))
    }

    fn post(
        &mut self,
        node: &RunningNode,
        request: OperationRequest,
    ) -> Result<Value, Box<Problem>> {
        request.validate().map_err(Box::new)?;
        if let Some(code) = self.rejection_code {
            return problem(code, "refused by the test", None);
        }
        let Some(parent) = self.volumes[&node.volume].document.clone() else {
            return problem(code::NOT_FORMED, "no document yet", None);
        };
        let up = self.running_ids();
        let voters = parent.members.keys().filter(|id| up.contains(id)).count();
        if voters * 2 <= parent.members.len() {
            return problem(code::NO_MAJORITY, "too few members run", None);
        }
        if !request.accept_loss.is_empty() {
            return self.accept_loss(node, &parent, &request);
        }
        let joins = matches!(
            request.kind,
            operation::OperationKind::Join | operation::OperationKind::Replace
        );
        let target = self
            .running
            .values()
            .find(|node| request.node.is_some_and(|id| self.volumes[&node.volume].id == id));
        if joins && target.is_none() {
            return problem(code::UNKNOWN_NODE, "gossip does not know it", None);
        }
        let target = match &request.machine {
            Some(machine) => {
                let present = request.node.and_then(|id| parent.members.get(&id)).cloned();
                present.map(|present| Member { machine: machine.clone(), ..present })
            }
            None => target.filter(|_| joins).map(|node| member(&node.labels)),
        };
        let mut wanted = request.operation(target);
        if request.kind == operation::OperationKind::Update {
            let all = self
                .running
                .values()
                .map(|node| (self.volumes[&node.volume].id, member(&node.labels)));
            wanted.updated.extend(
                all.filter(|(id, new)| parent.members.get(id).is_some_and(|old| old != new)),
            );
        }
        let planned = safety::plan(&parent, &request, &wanted, &up)
            .map_err(|rejection| Box::new(Problem::from(rejection)))?;
        let record = match planned {
            PlannedOperation::AlreadyRecorded(record) => *record,
            PlannedOperation::Child(child) => {
                let record = child.operations[&request.id].clone();
                let child = SealedDocument::new(*child);
                let claim = node.volume.clone();
                if let Some(volume) = self.volumes.get_mut(&claim) {
                    volume.document = Some(child);
                }
                self.gossip();
                record
            }
        };
        Ok(json!(OperationStatus::from_record(&request.id, &record)))
    }

    fn cancel(&mut self, node: &RunningNode, id: &str) -> Reply {
        let claim = node.volume.clone();
        let Some(document) = self.volumes[&claim].document.clone() else {
            return error_reply(&Problem::new(code::NOT_FORMED, "no document yet"));
        };
        match operation::cancel(&document, id) {
            Err(error) => return error_reply(&Problem::from(error)),
            Ok(None) => {}
            Ok(Some(child)) => {
                if let Some(volume) = self.volumes.get_mut(&claim) {
                    volume.document = Some(SealedDocument::new(child));
                }
                self.gossip();
            }
        }
        self.operation(node, id)
    }

    fn operation(&self, node: &RunningNode, id: &str) -> Reply {
        let document = self.volumes[&node.volume].document.as_ref();
        match document.map(|document| document.operations.get(id)) {
            None => error_reply(&Problem::new(code::NOT_FORMED, "no document yet")),
            Some(None) => error_reply(&Problem::new(code::UNKNOWN_OPERATION, id)),
            Some(Some(record)) => (200, json!(OperationStatus::from_record(id, record))),
        }
    }
}

/// Returns the image's tag, which a fake node reports as its version.
fn version(image: &str) -> &str {
    image.rsplit_once(':').map_or("0.0.0", |(_, tag)| tag)
}

fn member(labels: &Labels) -> Member {
    Member {
        machine: labels.machine.clone(),
        rack: labels.rack.clone(),
        zone: labels.zone.clone(),
        datacenter: labels.datacenter.clone(),
        weight: labels.weight,
        state: MemberState::Active,
    }
}

fn view(volume: &Volume, node: Option<&RunningNode>, status: MemberStatus) -> MemberView {
    let host = node.map_or_else(|| "gone".to_owned(), |node| kubelet::address(&node.uid));
    let document = volume.document.as_ref();
    let me = LocalNode {
        id: volume.id,
        boot: 1,
        nonce: 0,
        cluster: document.map_or(ClusterId::nil(), |document| document.cluster_id),
        addresses: Addresses {
            peer: format!("{host}:8099"),
            http: format!("{host}:8098"),
            admin: format!("{host}:9098"),
        },
        labels: node.map_or_else(Labels::default, |node| node.labels.clone()),
        version: node.map_or("", |node| version(&node.image)).to_owned(),
        mark: 1,
        document: document
            .map(|document| DocumentId { epoch: document.epoch, hash: document.hash().0 }),
        generation: 0,
    };
    let gossip = Gossip::new(me, vec![], GossipConfig::default()).expect("a plain profile");
    MemberView { status, since_ms: 0, ..gossip.members(0).remove(0) }
}

fn problem<T>(code: &str, detail: &str, newest: Option<Value>) -> Result<T, Box<Problem>> {
    let problem = Problem::new(code, detail);
    Err(Box::new(match newest {
        Some(newest) => problem.fact("newest", newest),
        None => problem,
    }))
}

fn error_reply(problem: &Problem) -> Reply {
    (problem.status, json!(problem))
}
