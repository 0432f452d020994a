//! Tests which response the planner trusts when nodes disagree.

use kvasir_admin_api::Verdict;

use super::*;

#[test]
fn view_ignores_just_started_or_partitioned_node() {
    let plan_with_isolated_node = |liveness: Liveness| {
        let mut snapshot = scenario(3, 3).snapshot();
        let pod = snapshot.pods.get_mut("demo-default-0").unwrap();
        let ObservedNode::Responded(response) = &mut pod.node else { panic!("the node responds") };
        for row in response.status.nodes.iter_mut().filter(|row| row.id != id(0)) {
            row.liveness = liveness;
        }
        response.status.safety.verdict = Verdict::Missing;
        plan(&snapshot)
    };
    for liveness in [Liveness::Unheard, Liveness::Down] {
        let planned = plan_with_isolated_node(liveness);
        assert_eq!(
            condition_state(&planned, condition::AVAILABLE),
            ("True", "Serving"),
            "{liveness:?}"
        );
        assert_eq!(condition_state(&planned, condition::DEGRADED).0, "False", "{liveness:?}");
    }
}
