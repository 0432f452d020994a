//! Tests the diagnosis of unschedulable pods.

use super::*;

const ANTI_AFFINITY_MESSAGE: &str =
    "0/3 nodes are available: 3 node(s) didn't satisfy existing pods anti-affinity rules.";

/// Returns a snapshot with three members, in which all further pods are unschedulable.
fn with_pending_pods(nodes: i32, shared: bool) -> Snapshot {
    let mut snapshot = scenario(nodes, 3).snapshot();
    snapshot.cluster.spec.topology.allow_multiple_nodes_per_worker = shared;
    apply_current_template(&mut snapshot);
    for pod in snapshot.pods.values_mut().skip(3) {
        pod.kube_node.clear();
        (pod.scheduler_message, pod.running, pod.ready_for) =
            (ANTI_AFFINITY_MESSAGE.to_owned(), false, None);
        pod.node = ObservedNode::NotQueried;
        // The pod was recreated from the current spec.
        pod.exclusive = !shared;
        let spec = &snapshot.cluster.spec;
        pod.inputs_hash = inputs(spec, &racks::from_spec(spec)[0]);
    }
    snapshot
}

fn progressing_message(plan: &Plan) -> &str {
    let mut conditions = plan.status.conditions.iter();
    &conditions.find(|entry| entry.type_ == condition::PROGRESSING).unwrap().message
}

#[test]
fn exclusive_pods_are_replaced_once_sharing_is_allowed() {
    let full = plan(&with_pending_pods(5, false));
    assert_eq!(actions(&full), Vec::<&Step>::new());
    assert_eq!(condition_state(&full, condition::PROGRESSING), ("True", "Unschedulable"));
    let message = progressing_message(&full);
    for expected in [
        "demo-default-3, demo-default-4",
        "topology.allowMultipleNodesPerWorker",
        ANTI_AFFINITY_MESSAGE,
    ] {
        assert!(message.contains(expected), "{message}");
    }
    let shared = with_pending_pods(5, true);
    let rolling = plan(&shared);
    let [Step::Evict(pod)] = actions(&rolling)[..] else { panic!("{:?}", rolling.steps) };
    assert_eq!(pod.name, "demo-default-2");
    let message = progressing_message(&rolling);
    assert!(
        message.contains("demo-default-0, demo-default-1, demo-default-2 started before"),
        "{message}"
    );
    // Pending pods must not use up the disruption budget, or the eviction would be rejected.
    let budget = rolling.steps.iter().find_map(|step| match step {
        Step::Apply(object) if object["kind"] == "PodDisruptionBudget" => Some(object),
        _ => None,
    });
    assert_eq!(budget.unwrap()["spec"]["maxUnavailable"], 3);
    // A pod without required anti-affinity would lose its Kubernetes node to a pending pod.
    let mut not_exclusive = shared;
    not_exclusive.pods.values_mut().for_each(|pod| pod.exclusive = false);
    let waiting = plan(&not_exclusive);
    assert_eq!(actions(&waiting), Vec::<&Step>::new());
    assert!(
        progressing_message(&waiting).contains("spec.podTemplate.spec.affinity"),
        "{}",
        progressing_message(&waiting)
    );
}

#[test]
fn volume_affinity_conflict_is_reported_with_a_remedy() {
    let mut zoned = with_pending_pods(4, false);
    let scheduler_message = "0/3 nodes are available: 3 node(s) had volume node affinity conflict.";
    zoned.pods.get_mut("demo-default-3").unwrap().scheduler_message = scheduler_message.to_owned();
    let planned = plan(&zoned);
    assert!(
        progressing_message(&planned).contains("WaitForFirstConsumer"),
        "{}",
        progressing_message(&planned)
    );
    // A member's volume holds data, so the remedy must not be to delete it.
    let idle = scenario(3, 3).snapshot();
    let mut drained = next_snapshot(&idle, &plan(&idle));
    let pod = drained.pods.get_mut("demo-default-2").unwrap();
    pod.kube_node.clear();
    (pod.scheduler_message, pod.running, pod.ready_for) =
        (scheduler_message.to_owned(), false, None);
    pod.node = ObservedNode::NotQueried;
    let planned = plan(&drained);
    assert!(
        progressing_message(&planned).contains("uncordon it"),
        "{}",
        progressing_message(&planned)
    );
    assert!(!progressing_message(&planned).contains("delete"), "{}", progressing_message(&planned));
    drained.pods.get_mut("demo-default-1").unwrap().kube_node = "w2".to_owned();
    let planned = plan(&drained);
    assert!(
        progressing_message(&planned).contains("kubectl drain w2 --disable-eviction"),
        "{}",
        progressing_message(&planned)
    );
}
