//! Pods that find no worker, and what helps them.

use super::*;

const FULL: &str =
    "0/3 nodes are available: 3 node(s) didn't satisfy existing pods anti-affinity rules.";

/// Three members on three workers, and more pods that find none.
fn crowded(nodes: i32, shared: bool) -> Snapshot {
    let mut snapshot = scene(nodes, 3).snapshot();
    snapshot.cluster.spec.topology.allow_multiple_nodes_per_worker = shared;
    template_of_now(&mut snapshot);
    for pod in snapshot.pods.values_mut().skip(3) {
        pod.worker.clear();
        (pod.unplaced, pod.running, pod.ready_for) = (FULL.to_owned(), false, None);
        pod.node = NodeSeen::Unasked;
        // It was rebuilt since.
        pod.alone = !shared;
        let spec = &snapshot.cluster.spec;
        pod.inputs = inputs(spec, &racks::of(spec)[0]);
    }
    snapshot
}

fn said(plan: &Plan) -> &str {
    let mut conditions = plan.status.conditions.iter();
    &conditions.find(|held| held.type_ == condition::PROGRESSING).unwrap().message
}

#[test]
fn a_pod_that_lets_none_beside_it_is_replaced_once_workers_are_shared() {
    let full = plan(&crowded(5, false));
    assert_eq!(acts(&full), Vec::<&Step>::new());
    assert_eq!(holds(&full, condition::PROGRESSING), ("True", "Unschedulable"));
    let told = said(&full);
    for word in ["demo-default-3, demo-default-4", "topology.allowMultipleNodesPerWorker", FULL] {
        assert!(told.contains(word), "{told}");
    }
    let shared = crowded(5, true);
    let rolling = plan(&shared);
    let [Step::Evict(pod)] = acts(&rolling)[..] else { panic!("{:?}", rolling.steps) };
    assert_eq!(pod.name, "demo-default-2");
    let told = said(&rolling);
    assert!(
        told.contains("demo-default-0, demo-default-1, demo-default-2 started before"),
        "{told}"
    );
    // Pods that wait use up nothing of the disruption budget: the eviction would be refused.
    let budget = rolling.steps.iter().find_map(|step| match step {
        Step::Apply(object) if object["kind"] == "PodDisruptionBudget" => Some(object),
        _ => None,
    });
    assert_eq!(budget.unwrap()["spec"]["maxUnavailable"], 3);
    // What keeps nobody out would lose its worker to those that wait.
    let mut beside = shared;
    beside.pods.values_mut().for_each(|pod| pod.alone = false);
    let waiting = plan(&beside);
    assert_eq!(acts(&waiting), Vec::<&Step>::new());
    assert!(said(&waiting).contains("spec.podTemplate.spec.affinity"), "{}", said(&waiting));
}

#[test]
fn a_volume_that_is_elsewhere_is_named_with_what_helps() {
    let mut zoned = crowded(4, false);
    let said_by = "0/3 nodes are available: 3 node(s) had volume node affinity conflict.";
    zoned.pods.get_mut("demo-default-3").unwrap().unplaced = said_by.to_owned();
    let told = plan(&zoned);
    assert!(said(&told).contains("WaitForFirstConsumer"), "{}", said(&told));
    // That of a member holds data: nobody is told to delete it.
    let calm = scene(3, 3).snapshot();
    let mut drained = next(&calm, &plan(&calm));
    let pod = drained.pods.get_mut("demo-default-2").unwrap();
    pod.worker.clear();
    (pod.unplaced, pod.running, pod.ready_for) = (said_by.to_owned(), false, None);
    pod.node = NodeSeen::Unasked;
    let told = plan(&drained);
    assert!(said(&told).contains("uncordon it"), "{}", said(&told));
    assert!(!said(&told).contains("delete"), "{}", said(&told));
    drained.pods.get_mut("demo-default-1").unwrap().worker = "w2".to_owned();
    let told = plan(&drained);
    assert!(said(&told).contains("kubectl drain w2 --disable-eviction"), "{}", said(&told));
}
