//! The search's invariants, judged by the true state of the nodes and not by the operator's view.

use std::sync::Arc;

use kvasir_core::id::NodeId;
use serde_json::Value;

use super::{Finding, MISSING_IMAGE};
use crate::api::kinds::by_plural;
use crate::api::store::Store;
use crate::guards::node_of;
use crate::operator::{NAME, NS, TestBench};
use crate::world::kubelet::config_error;
use crate::world::{World, is_terminating, text};

/// Returns the nodes that run in pods other than `without`, and are not about to stop.
fn running(world: &World, store: &Store, without: &str) -> Vec<NodeId> {
    let pods = store.list(by_plural("pods"), NS).into_iter();
    let staying = pods.filter(|(key, pod)| key.name != without && !is_terminating(pod));
    staying.filter_map(|(key, _)| world.nodes().id_in(&key.name)).collect()
}

fn loses_quorum(world: &World, store: &Store, pod: &str) -> bool {
    let (before, after) = (running(world, store, ""), running(world, store, pod));
    let nodes = world.nodes();
    nodes.has_quorums(&before) && !nodes.has_quorums(&after)
}

pub fn would_lose_quorum(bench: &TestBench, pod: &str) -> bool {
    loses_quorum(&bench.world, &bench.world.api.state().store, pod)
}

/// Whether every member runs, and any one of them could be lost.
pub fn is_fully_redundant(bench: &TestBench) -> bool {
    let up = running(&bench.world, &bench.world.api.state().store, "");
    let nodes = bench.world.nodes();
    let without = |lost| Vec::from_iter(up.iter().copied().filter(|id| id != lost));
    let mut members = nodes.document().expect("it was formed").members.keys();
    members.all(|id| up.contains(id) && nodes.has_quorums(&without(id)))
}

pub fn member_on_volume(bench: &TestBench, pod: &str) -> Option<NodeId> {
    let id = node_of(&bench.world, &bench.world.api.state().store, pod)?;
    bench.world.nodes().document()?.members.contains_key(&id).then_some(id)
}

/// Counts the claims that are being deleted.
pub fn deleted_claims(bench: &TestBench) -> usize {
    let claims = bench.world.api.state().store.list(by_plural("persistentvolumeclaims"), NS);
    claims.iter().filter(|(_, claim)| is_terminating(claim)).count()
}

/// Checks that the data is all there, in three copies, and as protected as at the start.
pub fn data_is_safe(bench: &TestBench, is_locked: bool) -> Result<(), Finding> {
    let has_all_data = bench.has_all_data();
    let nodes = bench.world.nodes();
    let document = nodes.document().expect("it was formed");
    let violations = [
        (!document.recoveries.given_up.is_empty(), "an intact member was given up"),
        (document.replication["dc1"] != 3, "copies were removed without a confirmation"),
        (!has_all_data, "acknowledged writes are lost"),
        (is_locked && nodes.has_open_node(), "the data is open"),
    ];
    violations
        .into_iter()
        .find(|(is_true, _)| *is_true)
        .map_or(Ok(()), |(_, it)| Err(it.to_owned()))
}

/// Checks each request of the operator, in addition to the guards that all tests have.
pub fn guard_requests(world: &Arc<World>) {
    let weak = Arc::downgrade(world);
    world.api.state().guards.push(Box::new(move |call, store| {
        let (world, name) = (weak.upgrade()?, call.target.name.as_deref()?);
        match (call.verb, call.target.kind.plural) {
            ("create" | "delete", "pods") if loses_quorum(&world, store, name) => {
                Some("it takes a quorum away".to_owned())
            }
            ("delete", "persistentvolumeclaims") => Some("the spec retains it".to_owned()),
            _ => None,
        }
    }));
}

pub fn always(bench: &TestBench) -> Result<(), Finding> {
    if let Some(violation) = bench.violations().pop() {
        return Err(violation);
    }
    let cluster = bench.object("kvclusters", NAME).expect("it exists");
    let must_retain = cluster["spec"]["storage"]["retention"]["whenDeleted"] == "Retain"
        && cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"];
    let claims = bench.world.api.state().store.list(by_plural("persistentvolumeclaims"), NS);
    let mut kept = claims.iter().filter(|(_, claim)| !is_terminating(claim));
    match kept.find(|(_, claim)| claim["metadata"]["ownerReferences"][0].is_object()) {
        Some((claim, _)) if must_retain => {
            Err(format!("{} would be deleted with the cluster, despite Retain", claim.name))
        }
        _ => Ok(()),
    }
}

/// Checks that a bad template is in at most one member's pod, even if all pods are now recreated.
pub fn at_rest(bench: &TestBench) -> Result<(), Finding> {
    let spec = &bench.object("kvclusters", NAME).expect("it exists")["spec"];
    // Nothing repairs a paused cluster, and a hibernated one has no pods.
    if spec["paused"] == true || spec["hibernated"] == true {
        return Ok(());
    }
    let store = bench.world.api.state().store.clone();
    let is_bad = |key, pod: &Value| {
        text(pod, "/spec/containers/0/image") == MISSING_IMAGE
            || config_error(&store, key, pod).is_some()
    };
    let (pods, sets) =
        (store.list(by_plural("pods"), NS), store.list(by_plural("statefulsets"), NS));
    let scheduled = pods.iter().filter(|(_, pod)| pod["spec"]["nodeName"].is_string());
    let reached = scheduled.filter(|(key, pod)| is_bad(key, pod)).map(|(key, _)| &key.name);
    let mut reached = Vec::from_iter(reached.filter(|pod| member_on_volume(bench, pod).is_some()));
    let exposed = sets.iter().filter(|(key, set)| is_bad(key, &set["spec"]["template"]));
    let has_member = |set: &str| member_on_volume(bench, &format!("{set}-0")).is_some();
    reached.extend(exposed.map(|(key, _)| &key.name).filter(|set| has_member(set)));
    match reached.len() {
        0 | 1 => Ok(()),
        _ => Err(format!("a bad change has reached {reached:?}")),
    }
}

/// Describes the cluster for the report of a finding.
pub fn describe(bench: &TestBench) -> String {
    let status = bench.status();
    let mut lines =
        vec![format!("operation {}, trial {}", status["operation"], status["rollout"]["trial"])];
    for kind in ["Valid", "Degraded", "Progressing", "DisruptionAllowed"] {
        lines.push(format!("{kind} {:?}: {}", bench.condition(kind), bench.message(kind)));
    }
    for name in bench.names("pods") {
        let (pod, member) =
            (bench.object("pods", &name).unwrap_or_default(), member_on_volume(bench, &name));
        let (worker, image) =
            (text(&pod, "/spec/nodeName"), text(&pod, "/spec/containers/0/image"));
        let state = &pod["status"]["containerStatuses"][0]["state"];
        lines.push(format!("{name} on {worker:?}, {image}, member {member:?}: {state}"));
    }
    for name in bench.names("persistentvolumeclaims") {
        let claim = bench.object("persistentvolumeclaims", &name).unwrap_or_default();
        let (uid, volume) = (text(&claim, "/metadata/uid"), text(&claim, "/spec/volumeName"));
        lines.push(format!("{name} {uid}, bound to {volume:?}"));
    }
    lines.extend(status["nodeStatuses"].as_array().into_iter().flatten().map(Value::to_string));
    lines.join("\n")
}
