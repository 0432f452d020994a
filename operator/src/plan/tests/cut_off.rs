//! Tests pods that are unready because their nodes have lost their peers.

use super::*;

fn with_cut_off(mut scenario: Scenario, numbers: &[usize]) -> Snapshot {
    numbers.iter().for_each(|number| scenario.pods[*number].ready = false);
    let (mut snapshot, ids) = (scenario.snapshot(), Vec::from_iter(numbers.iter().map(|n| id(*n))));
    for pod in snapshot.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        let Status { answered_by, nodes, cut_off, .. } = &mut response.status;
        *cut_off = ids.contains(answered_by);
        let others = nodes.iter_mut().filter(|row| row.id != *answered_by);
        others.filter(|row| *cut_off || ids.contains(&row.id)).for_each(|row| {
            row.liveness = Liveness::Down;
        });
    }
    snapshot
}

fn described(snapshot: &Snapshot) -> Vec<String> {
    actions(&plan(snapshot)).into_iter().map(Step::describe).collect()
}

#[test]
fn cut_off_pod_is_left_alone_while_others_serve() {
    let rolling = Scenario { image: "k:2", ..scenario(3, 3) };
    assert_eq!(described(&with_cut_off(rolling, &[1])), Vec::<String>::new());
}

#[test]
fn cut_off_pods_stay_ready_if_no_other_serves() {
    let mut survivor = with_cut_off(scenario(3, 3), &[0]);
    for lost in survivor.pods.values_mut().skip(1) {
        lost.node = ObservedNode::Unreachable("no response".to_owned());
    }
    assert_eq!(described(&survivor), ["keep pod demo-default-0 ready"]);
    let mut all = with_cut_off(scenario(3, 3), &[0, 1, 2]);
    all.cluster.spec.paused = true;
    assert_eq!(described(&all), [0, 1, 2].map(|n| format!("keep pod demo-default-{n} ready")));
}
