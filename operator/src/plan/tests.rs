//! Tests the planner on hand-written and random snapshots.

mod conflicting_reports;
mod cut_off;
mod failed_operations;
mod lost_kube_nodes;
mod repair_schedule;
mod requeue;
mod scheduling;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    FeatureLevelStatus, Liveness, OperationKind, OperationStatus, Problem, RepairStatus, Status,
    StatusInputs,
};
use kvasir_core::gossip::{DocumentId, MemberStatus};
use kvasir_core::gossip::{Gossip, GossipConfig, Labels, LocalNode, MemberView};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{
    BucketSettings, Document, FeatureLevel, Member, MemberState, NewCluster,
    Operation as RingOperation, OperationRecord, OperationState, Ring, SealedDocument, TokenSecret,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::view::ClusterView;
use super::{Plan, Step, plan, repair};
use crate::crd::{
    KVCluster, KVClusterStatus, OperationStep, OperationType, RepairRecord, condition,
};
use crate::render::{inputs, racks};
use crate::snapshot::{
    NodeResponse, ObjectName, ObservedNode, ObservedOperation, ObservedPod, ObservedStatefulSet,
    ObservedVolume, OperatorEnv, Snapshot, StepFailure,
};

#[derive(Debug, Clone)]
struct Scenario {
    nodes: i32,
    image: &'static str,
    paused: bool,
    /// Pods by ordinal.
    pods: Vec<PodScenario>,
    /// The first `members` pods are members, and the first three own data. 0 if not yet formed.
    members: u8,
    formed_before: bool,
}

#[derive(Debug, Clone)]
struct PodScenario {
    image: &'static str,
    running: bool,
    ready: bool,
    responds: bool,
    kube_node: String,
}

fn pod(number: usize) -> PodScenario {
    let kube_node = format!("w{number}");
    PodScenario { image: "k:1", running: true, ready: true, responds: true, kube_node }
}

fn scenario(nodes: i32, members: u8) -> Scenario {
    let pods = (0..usize::try_from(nodes).unwrap()).map(pod).collect();
    Scenario { nodes, image: "k:1", paused: false, pods, members, formed_before: members > 0 }
}

fn id(number: usize) -> NodeId {
    NodeId::from_bytes([u8::try_from(number).unwrap() + 1; 16])
}

fn cluster(nodes: i32, image: &str, paused: bool) -> KVCluster {
    serde_json::from_value(json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo", "namespace": "ns", "uid": "u", "generation": 4,
            "resourceVersion": "9"},
        "spec": {"nodes": nodes, "clusterName": "demo", "image": image, "paused": paused,
            "storage": {"size": "1Gi"}},
    }))
    .unwrap()
}

fn document(members: u8) -> SealedDocument {
    let member = |number: usize| Member {
        machine: format!("w{number}"),
        rack: "default".into(),
        zone: String::new(),
        datacenter: "dc1".into(),
        weight: 100,
        state: MemberState::Active,
    };
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([9; 16]),
        cluster_name: "demo".into(),
        seed: 1,
        token_secret: TokenSecret([7; 32]),
        partition_bits: 4,
        members: (0..3).map(|number| (id(number), member(number))).collect(),
        replication: BTreeMap::from([("dc1".to_owned(), 3)]),
        defaults: BucketSettings::default(),
    };
    let (first, _) = Document::first(new).unwrap();
    let mut newest = Document { ..first };
    for number in 3..usize::from(members) {
        newest.members.insert(id(number), member(number));
    }
    SealedDocument::new(newest)
}

impl Scenario {
    fn status_of(&self, number: usize) -> Status {
        let sealed = (self.members > 0 && number < usize::from(self.members))
            .then(|| document(self.members));
        let views: Vec<MemberView> = (0..self.pods.len()).map(|n| self.view(n)).collect();
        let ring = sealed.map(Ring::new);
        let source = StatusInputs {
            node: id(number),
            server_version: "1",
            ring: ring.as_ref(),
            members: &views,
            now_ms: 0,
            load: None,
        };
        let feature_level = ring.is_some().then(|| FeatureLevelStatus {
            current: FeatureLevel::LATEST,
            supported: FeatureLevel::LATEST,
            held_back_by: Vec::new(),
            refused: Vec::new(),
        });
        Status { feature_level, ..source.status() }
    }

    fn view(&self, number: usize) -> MemberView {
        let member = number < usize::from(self.members);
        let sealed = member.then(|| document(self.members));
        let me = LocalNode {
            id: id(number),
            boot: 1,
            nonce: 0,
            cluster: sealed.as_ref().map_or(ClusterId::nil(), |entry| entry.cluster_id),
            addresses: Default::default(),
            labels: Labels {
                machine: self.pods[number].kube_node.clone(),
                weight: 100,
                ..Labels::default()
            },
            version: "1".into(),
            mark: 1,
            document: sealed.map(|entry| DocumentId { epoch: entry.epoch, hash: entry.hash().0 }),
            generation: 0,
        };
        let me = LocalNode {
            addresses: kvasir_core::gossip::Addresses {
                peer: format!("p{number}:1"),
                ..me.addresses
            },
            ..me
        };
        let gossip = Gossip::new(me, vec![], GossipConfig::default()).unwrap();
        let up = self.pods[number].running;
        let status = if up { MemberStatus::Alive } else { MemberStatus::Down };
        MemberView { status, ..gossip.members(0).remove(0) }
    }

    fn pod(&self, number: usize) -> ObservedPod {
        let scenario = &self.pods[number];
        let spec = cluster(self.nodes, scenario.image, false).spec;
        let response = || {
            ObservedNode::Responded(Box::new(NodeResponse {
                status: self.status_of(number),
                operation: ObservedOperation::NotQueried,
                repair: Some(Box::default()),
            }))
        };
        ObservedPod {
            access_secret: String::new(),
            tls_secret: String::new(),
            name: format!("demo-default-{number}"),
            uid: format!("pod-{number}-{}", scenario.image),
            rack: "default".into(),
            datacenter: "dc1".to_owned(),
            ordinal: i32::try_from(number).unwrap(),
            age: Duration::from_secs(100),
            scheduled_for: Duration::from_secs(600),
            pending: false,
            ready_for: (scenario.ready && scenario.running).then_some(Duration::from_secs(60)),
            running: scenario.running,
            node_ready: scenario.ready && scenario.running,
            last_error: None,
            sidecar_failure: None,
            image: scenario.image.to_owned(),
            can_stay_stopped: true,
            failure_reason: (!scenario.running).then(|| "ImagePullBackOff".to_owned()),
            deleting: false,
            ip: Some(format!("10.0.0.{number}")),
            kube_node: scenario.kube_node.clone(),
            scheduler_message: String::new(),
            exclusive: true,
            inputs_hash: inputs(&spec, &racks::from_spec(&spec)[0]),
            restarted_at: String::new(),
            config_map: String::new(),
            volume: format!("data-demo-default-{number}"),
            node: if scenario.responds && scenario.running {
                response()
            } else {
                ObservedNode::NotQueried
            },
            weight: 100,
        }
    }

    fn snapshot(&self) -> Snapshot {
        let mut cluster = cluster(self.nodes, self.image, self.paused);
        if self.formed_before {
            let text = ClusterId::from_bytes([9; 16]).to_string();
            cluster.status = Some(KVClusterStatus {
                cluster_id: Some(text),
                feature_level: Some(FeatureLevel::LATEST.0.into()),
                ..KVClusterStatus::default()
            });
        }
        let count = self.pods.len();
        let set = ObservedStatefulSet {
            name: "demo-default".into(),
            uid: "set".into(),
            resource_version: "5".into(),
            replicas: i32::try_from(count).unwrap(),
            inputs_hash: inputs(&cluster.spec, &racks::from_spec(&cluster.spec)[0]),
            restarted_at: String::new(),
            owned: true,
            deleting: false,
        };
        let volume = |number: usize| ObservedVolume {
            metadata: serde_json::Value::Null,
            name: format!("data-demo-default-{number}"),
            uid: format!("volume-{number}"),
            resource_version: "1".into(),
            rack: "default".into(),
            ordinal: i32::try_from(number).unwrap(),
            requested: Quantity("1Gi".into()),
            bound_to: format!("disk-{number}"),
            has_source: false,
            capacity: None,
            resize_status: String::new(),
            owned: false,
            deleting: false,
        };
        let volumes = (0..count).map(volume).map(|volume| (volume.name.clone(), volume));
        let pods = (0..count).map(|number| self.pod(number)).map(|pod| (pod.name.clone(), pod));
        let snapshot = Snapshot {
            protection: Default::default(),
            has_default_access: false,
            access: None,
            pod_refusal: None,
            pod_blocked_reason: None,
            now: "2026-01-01T00:00:00Z".parse().unwrap(),
            cluster,
            stateful_sets: BTreeMap::from([("default".to_owned(), set)]),
            pods: pods.collect(),
            volumes: volumes.collect(),
            lost_kube_nodes: Ok(BTreeMap::new()),
            objects: BTreeMap::new(),
            certificates: None,
            restore: None,
            env: OperatorEnv::default(),
            failures: Vec::new(),
        };
        with_completed_repair(snapshot)
    }
}

/// Records a completed repair, so that none is due.
fn with_completed_repair(mut snapshot: Snapshot) -> Snapshot {
    let layout = repair::layout_hash(&ClusterView::from_snapshot(&snapshot).0);
    if let Some(status) = &mut snapshot.cluster.status {
        let completed_at = Some(Time(snapshot.now));
        status.repair = Some(RepairRecord { layout, completed_at, attempted_at: None });
    }
    snapshot
}

/// Updates the StatefulSets as if the current spec had been applied.
fn apply_current_template(snapshot: &mut Snapshot) {
    let spec = &snapshot.cluster.spec;
    let newest = inputs(spec, &racks::from_spec(spec)[0]);
    snapshot.stateful_sets.values_mut().for_each(|set| set.inputs_hash.clone_from(&newest));
}

/// Returns the plan's steps, except those that apply objects, annotate them or create the admin
/// token.
fn actions(plan: &Plan) -> Vec<&Step> {
    let is_action = |step: &&Step| {
        !matches!(step, Step::Apply(_) | Step::SetMetadata { .. } | Step::CreateToken(_))
    };
    plan.steps.iter().filter(is_action).collect()
}

/// Returns the snapshot with all objects and volume metadata that the plan applies.
fn with_objects_applied(snapshot: &Snapshot) -> Snapshot {
    let mut applied = snapshot.clone();
    for step in plan(snapshot).steps {
        match step {
            Step::Apply(object) | Step::CreateToken(object) => {
                applied.objects.insert(ObjectName::from_object(&object), *object);
            }
            Step::SetMetadata { object, patch, .. } => {
                applied.volumes.get_mut(&object.name).unwrap().metadata =
                    json!({"metadata": patch});
            }
            _ => {}
        }
    }
    applied
}

/// The disruption budget is the one object that is kept up to date in every state.
fn changes_only_the_budget(plan: &Plan) -> bool {
    let is_budget = |object: &Value| object["kind"] == "PodDisruptionBudget";
    plan.steps.iter().all(|step| matches!(step, Step::Apply(object) if is_budget(object)))
}

fn condition_state<'a>(plan: &'a Plan, kind: &str) -> (&'a str, &'a str) {
    let found = plan.status.conditions.iter().find(|entry| entry.type_ == kind).unwrap();
    (&found.status, &found.reason)
}

/// Returns the snapshot with the plan's status and no other change.
fn next_snapshot(snapshot: &Snapshot, plan: &Plan) -> Snapshot {
    let mut next = snapshot.clone();
    next.cluster.status = Some(plan.status.clone());
    next
}

#[test]
fn bootstrap_waits_until_all_nodes_respond() {
    let mut waiting = scenario(3, 0);
    waiting.pods[2].responds = false;
    let planned = plan(&waiting.snapshot());
    assert_eq!(actions(&planned), Vec::<&Step>::new());
    assert_eq!(condition_state(&planned, condition::PROGRESSING).0, "True");
    let snapshot = scenario(3, 0).snapshot();
    let forming = plan(&snapshot);
    let [Step::Form { pod, request }] = actions(&forming)[..] else {
        panic!("{:?}", forming.steps)
    };
    assert_eq!((pod.name.as_str(), request.nodes.len()), ("demo-default-0", 3));
    let journal = forming.status.operation.as_ref().unwrap();
    assert_eq!((journal.kind, journal.step), (OperationType::Form, OperationStep::Requested));
    let again = plan(&next_snapshot(&snapshot, &forming));
    assert_eq!(actions(&again), actions(&forming), "the request is repeated after a crash");
}

#[test]
fn bootstrap_needs_one_kube_node_per_replica() {
    let mut crowded = scenario(3, 0);
    crowded.pods[2].kube_node = "w1".to_owned();
    let plan = plan(&crowded.snapshot());
    assert_eq!(actions(&plan), Vec::<&Step>::new());
    assert_eq!(condition_state(&plan, condition::DEGRADED), ("True", "TooFewWorkers"));
}

#[test]
fn bootstrap_never_runs_twice() {
    let blank = Scenario { formed_before: true, ..scenario(3, 0) };
    let plan = plan(&blank.snapshot());
    assert_eq!(actions(&plan), Vec::<&Step>::new());
    assert_eq!(condition_state(&plan, condition::DEGRADED), ("True", "VolumesLost"));
    assert_eq!(condition_state(&plan, condition::INITIALIZED).0, "True");
}

#[test]
fn join_is_posted_to_a_member_then_rebalanced() {
    let snapshot = scenario(4, 3).snapshot();
    let joining = plan(&snapshot);
    let [Step::Post { pod, request }] = actions(&joining)[..] else {
        panic!("{:?}", joining.steps)
    };
    assert_eq!(pod.name, "demo-default-0");
    assert_eq!((request.kind, request.rebalance), (OperationKind::Join, None));
    assert_eq!(request.node, Some(id(3)));
    assert_eq!(request.id, joining.status.operation.as_ref().unwrap().id);
    let done = Snapshot {
        cluster: next_snapshot(&snapshot, &joining).cluster,
        ..scenario(4, 4).snapshot()
    };
    let finished = plan(&done);
    assert_eq!((finished.status.operation.clone(), actions(&finished)), (None, vec![]));
    // The node became a member without receiving data, so a rebalance follows.
    assert_eq!(condition_state(&finished, condition::REBALANCE_PENDING), ("True", "MembersIdle"));
    let after = plan(&next_snapshot(&done, &finished));
    let [Step::Post { request, .. }] = actions(&after)[..] else { panic!("{:?}", after.steps) };
    assert_eq!((request.kind, request.node), (OperationKind::Rebalance, None));
    let mut rejected = next_snapshot(&done, &after);
    let failure = StepFailure {
        step: actions(&after)[0].describe(),
        reason: "Refused".to_owned(),
        message: "there is no such table".to_owned(),
        problem: Some(Box::new(Problem::new(code::BAD_REQUEST, "no"))),
        non_blocking: false,
        invalid_spec: false,
        generation: Some(4),
    };
    rejected.failures = vec![failure];
    let abandoned = plan(&rejected);
    assert_eq!(abandoned.status.operation, None, "not retried until something changes");
    let idle = plan(&next_snapshot(&done, &abandoned));
    let [Step::Post { request, .. }] = actions(&idle)[..] else { panic!("{:?}", idle.steps) };
    assert_eq!(request.kind, OperationKind::Repair, "after every change");
}

#[test]
fn join_of_several_nodes_moves_data_only_once() {
    let joining = plan(&scenario(5, 3).snapshot());
    let [Step::Post { request, .. }] = actions(&joining)[..] else { panic!("{:?}", joining.steps) };
    assert_eq!((request.node, request.rebalance), (Some(id(3)), Some(false)));
    assert!(joining.status.operation.as_ref().unwrap().without_data);
    let last = plan(&scenario(5, 4).snapshot());
    let [Step::Post { request, .. }] = actions(&last)[..] else { panic!("{:?}", last.steps) };
    assert_eq!((request.node, request.rebalance), (Some(id(4)), None));
}

#[test]
fn replace_starts_for_down_member_with_empty_volume() {
    let idle = scenario(4, 4).snapshot();
    let mut known = next_snapshot(&idle, &plan(&idle));
    known.cluster.status.as_mut().unwrap().operation = None;
    let row = &known.cluster.status.as_ref().unwrap().node_statuses[3];
    assert_eq!((row.node_id.as_str(), row.pod.as_str()), (&*id(3).to_string(), "demo-default-3"));
    // The fourth pod runs a new node, and gossip reports the old one as down.
    let mut lost = known.clone();
    for pod in lost.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        let mut new = response.status.nodes.iter().find(|row| row.id == id(3)).unwrap().clone();
        (new.id, new.member) = (id(7), None);
        for row in response.status.nodes.iter_mut().filter(|row| row.id == id(3)) {
            row.liveness = Liveness::Down;
        }
        response.status.nodes.push(new);
        if response.status.answered_by == id(3) {
            (response.status.answered_by, response.status.cluster) = (id(7), None);
        }
    }
    let replacing = plan(&lost);
    let [Step::Post { request, .. }] = actions(&replacing)[..] else {
        panic!("{:?}", replacing.steps)
    };
    assert_eq!(request.kind, OperationKind::Replace);
    assert_eq!((request.node, request.replaces), (Some(id(7)), Some(id(3))));
    request.validate().unwrap();
    assert_eq!(condition_state(&replacing, condition::DEGRADED), ("True", "LostVolume"));
    // A member that is only a suspect is not lost, even if another node runs in its pod.
    let mut suspected = lost.clone();
    for pod in suspected.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        for row in response.status.nodes.iter_mut().filter(|row| row.id == id(3)) {
            row.liveness = Liveness::Suspect;
        }
    }
    let waits = plan(&suspected);
    assert!(
        actions(&waits).iter().all(|step| !matches!(step, Step::Post { request, .. }
            if matches!(request.kind, OperationKind::Replace | OperationKind::Join))),
        "{:?}",
        waits.steps
    );
}

#[test]
fn leave_removes_pod_only_after_majority_confirms() {
    let four = Scenario { nodes: 3, ..scenario(4, 4) };
    let snapshot = four.snapshot();
    let leaving = plan(&snapshot);
    let [Step::Post { request, .. }] = actions(&leaving)[..] else { panic!("{:?}", leaving.steps) };
    assert_eq!((request.kind, request.node), (OperationKind::Leave, Some(id(3))));
    let mut left = Scenario { members: 3, ..four }.snapshot();
    left.cluster.status = Some(leaving.status.clone());
    left.objects = with_objects_applied(&snapshot).objects;
    let shrinking = plan(&left);
    let [Step::Shrink { uid, pod, object, .. }] = actions(&shrinking)[..] else {
        panic!("{:?}", shrinking.steps)
    };
    assert_eq!((uid.as_str(), pod.uid.as_str()), ("set", "pod-3-k:1"));
    assert_eq!(object["spec"]["replicas"], 3);
    assert!(shrinking.status.operation.as_ref().unwrap().done_epoch.is_some());
    let mut silent = left.clone();
    for pod in silent.pods.values_mut().take(2) {
        pod.node = ObservedNode::Unreachable("no answer".to_owned());
    }
    assert_eq!(actions(&plan(&silent)), Vec::<&Step>::new(), "missing responses prove nothing");
    let owner = plan(&Scenario { nodes: 2, ..scenario(3, 3) }.snapshot());
    assert_eq!(actions(&owner), Vec::<&Step>::new());
}

#[test]
fn rollout_evicts_one_pod_while_all_replicas_are_up() {
    let newer = Scenario { image: "k:2", ..scenario(3, 3) };
    let snapshot = newer.snapshot();
    let rolling = plan(&snapshot);
    let [Step::Evict(pod)] = actions(&rolling)[..] else { panic!("{:?}", rolling.steps) };
    assert_eq!((pod.name.as_str(), pod.uid.as_str()), ("demo-default-2", "pod-2-k:1"));
    let mut one_down = newer.clone();
    one_down.pods[0].running = false;
    one_down.pods[0].image = "k:2";
    let waiting = plan(&one_down.snapshot());
    assert_eq!(actions(&waiting), Vec::<&Step>::new());
    assert_eq!(condition_state(&waiting, condition::PROGRESSING), ("True", "RingNotHealthy"));
    one_down.pods[0].image = "k:1";
    let repaired = plan(&one_down.snapshot());
    let [Step::DeletePod(pod)] = actions(&repaired)[..] else { panic!("{:?}", repaired.steps) };
    assert_eq!(pod.name, "demo-default-0", "a stopped pod is replaced first");
}

#[test]
fn rollout_restart_replaces_each_pod_once() {
    let mut requested = scenario(3, 3).snapshot();
    requested.stateful_sets.values_mut().for_each(|set| set.restarted_at = "now".to_owned());
    for number in [2, 1, 0] {
        let rolling = plan(&requested);
        let [Step::Evict(pod)] = actions(&rolling)[..] else { panic!("{:?}", rolling.steps) };
        assert_eq!(pod.name, format!("demo-default-{number}"));
        requested.pods.get_mut(&pod.name).unwrap().restarted_at = "now".to_owned();
    }
    assert_eq!(actions(&plan(&requested)), Vec::<&Step>::new());
    assert_eq!(plan(&requested).status.updated_nodes, 3);
}

#[test]
fn rollout_waits_for_the_current_template() {
    let mut rejected = Scenario { image: "k:2", ..scenario(3, 3) };
    let newest = rejected.snapshot();
    let mut older = newest.clone();
    older.stateful_sets.values_mut().for_each(|set| set.inputs_hash = "of k:1".to_owned());
    assert_eq!(actions(&plan(&older)), Vec::<&Step>::new());
    // The rollout also waits if a restart is already recorded, or if a pod is not running.
    let mut begun = next_snapshot(&newest, &plan(&newest));
    begun.stateful_sets.clone_from(&older.stateful_sets);
    assert_eq!(actions(&plan(&begun)), Vec::<&Step>::new());
    rejected.pods[1].running = false;
    let broken = Snapshot { stateful_sets: older.stateful_sets, ..rejected.snapshot() };
    assert_eq!(actions(&plan(&broken)), Vec::<&Step>::new());
}

#[test]
fn rollout_replaces_unready_pod_that_peers_report_down() {
    let isolated = |number: usize, ready: bool| {
        let mut scenario = Scenario { image: "k:2", ..scenario(3, 3) };
        scenario.pods[number].ready = ready;
        let (mut snapshot, isolated) = (scenario.snapshot(), id(number));
        for pod in snapshot.pods.values_mut() {
            let ObservedNode::Responded(response) = &mut pod.node else { continue };
            let status = &mut response.status;
            // Only the other nodes report the isolated node as down.
            let is_other = status.answered_by != isolated;
            for row in status.nodes.iter_mut().filter(|row| is_other && row.id == isolated) {
                row.liveness = Liveness::Down;
            }
        }
        plan(&snapshot)
    };
    for number in 0..3 {
        let replacing = isolated(number, false);
        let [Step::DeleteUnreadyPod(pod)] = actions(&replacing)[..] else {
            panic!("{:?}", replacing.steps)
        };
        assert_eq!(pod.name, format!("demo-default-{number}"));
    }
    assert_eq!(
        actions(&isolated(1, true)),
        Vec::<&Step>::new(),
        "a ready pod may still be serving"
    );
}

#[test]
fn relocation_precedes_joins_and_rollouts() {
    let mut moved = Scenario { image: "k:2", ..scenario(4, 3) };
    moved.pods[1].kube_node = "w9".to_owned();
    moved.pods[1].image = "k:2";
    let plan = plan(&moved.snapshot());
    let [Step::Post { request, .. }] = actions(&plan)[..] else { panic!("{:?}", plan.steps) };
    assert_eq!(request.kind, OperationKind::Relocate);
    assert_eq!((request.node, request.machine.as_deref()), (Some(id(1)), Some("w9")));
    request.validate().unwrap();
}

#[test]
fn volumes_expand_once_bound_and_never_shrink() {
    let mut snapshot = scenario(3, 3).snapshot();
    snapshot.volumes.get_mut("data-demo-default-0").unwrap().requested = Quantity("512Mi".into());
    snapshot.pods.get_mut("demo-default-0").unwrap().kube_node.clear();
    snapshot.volumes.get_mut("data-demo-default-1").unwrap().requested = Quantity("512Mi".into());
    snapshot.volumes.get_mut("data-demo-default-2").unwrap().requested = Quantity("2Gi".into());
    let plan = plan(&snapshot);
    let [Step::GrowVolume { name, uid, size }] = actions(&plan)[..] else {
        panic!("{:?}", plan.steps)
    };
    let wanted = ("data-demo-default-1", "volume-1", "1Gi");
    assert_eq!((name.as_str(), uid.as_str(), size.as_str()), wanted);
    assert_eq!(plan.status.volume_size, Some(Quantity("512Mi".into())));
}

#[test]
fn volume_expansion_completes_when_capacity_matches_request() {
    let mut snapshot = scenario(3, 3).snapshot();
    let volume = snapshot.volumes.get_mut("data-demo-default-1").unwrap();
    volume.capacity = Some(Quantity("512Mi".into()));
    volume.resize_status = "ControllerResizeError: quota is used up".to_owned();
    let growing = plan(&snapshot);
    assert_eq!(condition_state(&growing, condition::PROGRESSING), ("True", "VolumeGrows"));
    assert_eq!(condition_state(&growing, condition::READY).0, "False");
    let reported =
        &growing.status.conditions.iter().find(|entry| entry.reason == "VolumeGrows").unwrap();
    assert!(
        reported.message.contains("512Mi of the requested 1Gi")
            && reported.message.contains("quota is used up")
    );
    let volume = snapshot.volumes.get_mut("data-demo-default-1").unwrap();
    volume.capacity = Some(Quantity("1024Mi".into()));
    assert_ne!(condition_state(&plan(&snapshot), condition::PROGRESSING).1, "VolumeGrows");
}

#[test]
fn cluster_name_mismatch_blocks_all_changes() {
    let mut snapshot = scenario(3, 3).snapshot();
    snapshot.cluster.spec.cluster_name = "other".to_owned();
    let plan = plan(&snapshot);
    assert!(changes_only_the_budget(&plan), "{:?}", plan.steps);
    assert_eq!(condition_state(&plan, condition::VALID), ("False", "ClusterNameDiffers"));
    let reported =
        plan.status.conditions.iter().find(|entry| entry.type_ == condition::VALID).unwrap();
    assert!(
        reported.message.contains("recreate it with clusterName `demo`"),
        "{}",
        reported.message
    );
    assert_eq!(condition_state(&plan, condition::READY).0, "False");
}

fn any_pod(number: usize) -> impl Strategy<Value = PodScenario> {
    let image = prop_oneof![Just("k:1"), Just("k:2")];
    let kube_node = prop_oneof![4 => Just(format!("w{number}")), 1 => Just("w9".to_owned())];
    (image, any::<bool>(), any::<bool>(), any::<bool>(), kube_node).prop_map(
        |(image, running, ready, responds, kube_node)| PodScenario {
            image,
            running,
            ready,
            responds,
            kube_node,
        },
    )
}

fn any_scenario() -> impl Strategy<Value = Scenario> {
    let pods = prop::collection::vec(any::<u8>(), 3..=6).prop_flat_map(|all| {
        let pods: Vec<_> = (0..all.len()).map(any_pod).collect();
        pods
    });
    let image = prop_oneof![Just("k:1"), Just("k:2")];
    (pods, 3..=6i32, image, prop_oneof![Just(0u8), 3..=6u8], any::<bool>(), any::<bool>()).prop_map(
        |(pods, nodes, image, members, paused, before)| {
            let members = members.min(u8::try_from(pods.len()).unwrap());
            let formed_before = before || members > 0;
            Scenario { nodes, image, paused, pods, members, formed_before }
        },
    )
}

/// For any snapshot: planning is deterministic, there is at most one action and none while
/// paused, a cluster is never formed twice, a running pod is evicted only while every member is
/// up, and every action has a journal entry.
fn check_invariants(scenario: &Scenario) -> Result<(), TestCaseError> {
    let snapshot = scenario.snapshot();
    let planned = plan(&snapshot);
    prop_assert_eq!(&planned, &plan(&snapshot));
    let actions = actions(&planned);
    prop_assert!(actions.len() <= 1, "{:?}", actions);
    prop_assert!(!scenario.paused || changes_only_the_budget(&planned));
    prop_assert!(actions.is_empty() || planned.status.operation.is_some());
    let all_up = (0..usize::from(scenario.members))
        .all(|member| scenario.pods[member].running && scenario.pods[member].ready);
    match actions.first() {
        Some(Step::Form { .. }) => {
            prop_assert!(!scenario.formed_before);
            prop_assert!(scenario.pods.iter().all(|pod| pod.running && pod.responds));
        }
        Some(Step::Evict(pod)) => {
            let number: usize = pod.name.rsplit('-').next().unwrap().parse().unwrap();
            prop_assert!(
                all_up
                    || scenario.members == 0
                    || number >= usize::from(scenario.members)
                    || (0..usize::from(scenario.members))
                        .all(|member| scenario.pods[member].running)
            );
            prop_assert!(scenario.pods[number].image != scenario.image);
        }
        Some(Step::DeletePod(pod)) => {
            let number: usize = pod.name.rsplit('-').next().unwrap().parse().unwrap();
            prop_assert!(!scenario.pods[number].running);
            prop_assert!(scenario.pods[number].image != scenario.image);
        }
        Some(Step::Post { request, .. }) if request.kind == OperationKind::Leave => {
            let leaver = request.node.unwrap();
            prop_assert!((0..3).all(|owner| id(owner) != leaver));
        }
        _ => {}
    }
    for entry in &planned.status.conditions {
        prop_assert_eq!(entry.observed_generation, Some(4));
    }
    if condition_state(&planned, condition::READY).0 == "True" {
        prop_assert_eq!(scenario.nodes as usize, scenario.pods.len());
        let all = scenario
            .pods
            .iter()
            .all(|pod| pod.running && pod.ready && pod.responds && pod.image == scenario.image);
        prop_assert!(all);
        prop_assert_eq!(usize::from(scenario.members), scenario.pods.len());
    }
    let text = serde_json::to_value(&planned.status).unwrap();
    prop_assert!(text["conditions"].as_array().map_or(0, Vec::len) == condition::ALL.len());
    prop_assert!(text != Value::Null);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn plans_keep_safety_invariants(scenario in any_scenario()) {
        check_invariants(&scenario)?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    #[ignore = "many cases: tests/run slow"]
    fn many_plans_keep_safety_invariants(scenario in any_scenario()) {
        check_invariants(&scenario)?;
    }
}
