//! Tests when the next pass is due.

use super::*;
use crate::plan::{BUSY_REQUEUE, IDLE_REQUEUE};

#[test]
fn ready_cluster_is_polled_while_its_budget_is_closed() {
    let ready = with_objects_applied(&scenario(3, 3).snapshot());
    let idle = plan(&ready);
    assert_eq!(idle.requeue, IDLE_REQUEUE);

    let mut spreading = next_snapshot(&ready, &idle);
    for pod in spreading.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        response.status.cluster.as_mut().unwrap().settled = false;
    }
    let closed = plan(&with_objects_applied(&spreading));
    assert_eq!(closed.steps, []);
    assert_eq!(condition_state(&closed, condition::READY).0, "True");
    assert_eq!(condition_state(&closed, condition::DISRUPTION_ALLOWED), ("False", "Spreading"));
    assert_eq!(closed.requeue, BUSY_REQUEUE);
}
