//! Scenarios in which something is already wrong, and the operator must not make it worse.

use kvasir_admin_api::{HandoffLoad, PriorityPeer};
use serde_json::{Value, json};

use crate::api::failure::ApiError;
use crate::api::process::{CrashPoint, CrashTiming};
use crate::api::{Fault, key, verbs};
use crate::moving::{assert_healthy, converge, document, scale_to, status_and_reason};
use crate::operator::{NAME, NS, TestBench};

fn set_retention(bench: &TestBench, when_deleted: &str) {
    bench.edit(|spec| spec["storage"]["retention"]["whenDeleted"] = json!(when_deleted));
}

/// Deletes a copy of the cluster, and counts the PVCs and Secrets that are left.
fn left_after_deletion(bench: &TestBench) -> (usize, usize) {
    let copy = bench.fork();
    copy.delete("kvclusters", NAME);
    copy.world.settle();
    (copy.names("persistentvolumeclaims").len(), copy.names("secrets").len())
}

#[tokio::test]
async fn retain_takes_effect_in_every_state() {
    let formed = TestBench::formed(|spec| {
        (spec["storage"]["retention"], spec["tls"]) = (json!({"whenDeleted": "Delete"}), json!({}));
    })
    .await;
    assert_eq!(left_after_deletion(&formed), (0, 0));
    let invalid = json!({"node": {"rack": "mine"}});
    for (field, value) in
        [("hibernated", json!(true)), ("paused", json!(true)), ("config", invalid)]
    {
        let bench = formed.fork();
        bench.edit(|spec| spec[field] = value);
        converge(&bench).await;
        set_retention(&bench, "Retain");
        bench.pass(&mut bench.new_run(None)).await;
        assert_eq!(left_after_deletion(&bench), (3, 3), "{field}");
        assert_eq!(bench.violations(), Vec::<String>::new());
        if field == "hibernated" {
            set_retention(&bench, "Delete");
            converge(&bench).await;
            assert_eq!(left_after_deletion(&bench), (0, 0), "the change can be reverted");
        }
    }
}

#[tokio::test]
async fn retention_that_fails_is_reported_with_its_generation() {
    let bench =
        TestBench::formed(|spec| spec["storage"]["retention"] = json!({"whenDeleted": "Delete"}))
            .await;
    let failure = ApiError::new(403, "Forbidden", "cannot set an ownerRef");
    let fault = Fault { verb: "patch", plural: "persistentvolumeclaims", times: 100, failure };
    bench.world.api.state().faults.push(fault);
    set_retention(&bench, "Retain");
    let (mut run, before) = (bench.new_run(None), bench.status());
    bench.pass(&mut run).await;
    assert_eq!(bench.status(), before, "the status must not suggest that the change is in effect");
    bench.pass(&mut run).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "NotRetained"));
}

#[tokio::test]
async fn volumes_of_another_replication_factor_are_never_owned() {
    let bench = TestBench::formed(|spec| {
        spec["nodes"] = json!(1);
        spec["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": 1}]});
    })
    .await;
    bench.reinstall(|spec| spec["storage"]["retention"] = json!({"whenDeleted": "Delete"}));
    let mut run = bench.new_run(None);
    for _ in 0..8 {
        bench.pass(&mut run).await;
        bench.world.turn();
        let claim =
            bench.object("persistentvolumeclaims", "data-demo-default-0").expect("retained");
        assert!(claim["metadata"]["ownerReferences"][0].is_null(), "{claim}");
    }
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "ReplicationDiffers"));
    assert_eq!(left_after_deletion(&bench), (3, 1));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn budget_stays_closed_until_a_replacement_is_filled() {
    let formed = TestBench::formed(|_| {}).await;
    for config in [json!({}), json!({"node": {"rack": "makes the spec invalid"}})] {
        let bench = formed.fork();
        bench.edit(|spec| spec["config"] = config);
        bench.world.nodes().moves_stalled = true;
        bench.lose_volume("demo-default-1");
        bench.world.settle();
        assert!(!bench.evict("demo-default-0"), "even while the operator is down");
        converge(&bench).await;
        assert_eq!(bench.world.ready_pods("default").len(), 3);
        assert_eq!(bench.condition("DisruptionAllowed").0, "False");
        assert!(!bench.evict("demo-default-0"));
        bench.world.nodes().moves_stalled = false;
        converge(&bench).await;
        assert_eq!(document(&bench).members.len(), 3);
        assert!(bench.evict("demo-default-0"));
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn full_disk_holds_rollouts_and_evictions_even_while_paused() {
    let bench = TestBench::formed(|_| {}).await;
    let (full, before) = (bench.world.nodes().id_in("demo-default-1"), bench.pod_uids());
    bench.world.nodes().full_disks.extend(full);
    for paused in [true, false] {
        bench.edit(|spec| (spec["restartRevision"], spec["paused"]) = (json!(1), json!(paused)));
        converge(&bench).await;
        assert_eq!(bench.condition("Degraded"), status_and_reason("True", "DiskFull"));
        assert!(bench.message("Ready").contains("demo-default-1"), "{}", bench.message("Ready"));
        assert!(!bench.evict("demo-default-0") && bench.pod_uids() == before);
    }
    bench.world.nodes().full_disks.clear();
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn hints_hold_rollouts_and_evictions_but_are_no_fault() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.pod_uids();
    bench.world.nodes().load.handoff = Some(HandoffLoad { hints: 1_200, ..HandoffLoad::default() });
    converge(&bench).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("False", "CatchingUp"));
    assert_eq!(bench.condition("Degraded").0, "False");
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("1,200 writes to hand off"));
    assert!(!bench.evict("demo-default-0") && bench.pod_uids() == before);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn replicas_that_await_a_comparison_hold_rollouts_and_evictions() {
    let bench = TestBench::formed(|_| {}).await;
    let (before, node) = (bench.pod_uids(), bench.world.nodes().id_in("demo-default-1").unwrap());
    bench.world.nodes().compared_first.push(PriorityPeer {
        node,
        partitions: 7,
        missed_writes: true,
    });
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("(7 partitions to compare)"));
    assert!(!bench.evict("demo-default-0") && bench.pod_uids() == before);
    bench.world.nodes().compared_first.clear();
    converge(&bench).await;
    assert_healthy(&bench, 3);
    assert!(bench.pod_uids() != before);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn member_gets_its_kube_node_back_from_a_pending_pod() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    scale_to(&bench, 5);
    converge(&bench).await;
    assert_eq!(bench.condition("DisruptionAllowed"), status_and_reason("False", "PodPending"));
    assert!(!bench.evict("demo-default-0"));
    bench.delete("pods", "demo-default-0");
    bench.world.settle();
    assert_eq!(bench.world.ready_pods("default").len(), 2, "a pending pod has taken its place");
    converge(&bench).await;
    assert_eq!((document(&bench).members.len(), &bench.status()["readyNodes"]), (3, &json!(3)));
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn spare_pod_is_removed_while_a_member_is_down() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    scale_to(&bench, 4);
    converge(&bench).await;
    bench.world.kill_kube_node("w0");
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_eq!(bench.names("pods").len(), 3, "{:#}", bench.status());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lost_volume_is_replaced_after_a_scale_down_and_a_reinstall() {
    let scaled = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    scale_to(&scaled, 3);
    converge(&scaled).await;
    for is_marked in [true, false] {
        let bench = scaled.fork();
        let left = "data-demo-default-3";
        if !is_marked {
            // As an earlier operator left it.
            bench.change("persistentvolumeclaims", left, |pvc| {
                pvc["metadata"]["annotations"] = json!({})
            });
        }
        bench.reinstall(|_| {});
        bench.delete("persistentvolumeclaims", "data-demo-default-1");
        converge(&bench).await;
        if !is_marked {
            assert_eq!(bench.condition("Degraded"), status_and_reason("True", "UnmountedVolume"));
            assert!(bench.message("Degraded").contains(left));
            bench.delete("persistentvolumeclaims", left);
            converge(&bench).await;
        }
        assert_healthy(&bench, 3);
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn new_volumes_get_the_current_size() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.pod_uids();
    bench.edit(|spec| (spec["storage"]["size"], spec["nodes"]) = (json!("5Gi"), json!(4)));
    let size = |pod: &str| {
        let claim = bench.object("persistentvolumeclaims", &format!("data-{pod}"))?;
        Some(claim["spec"]["resources"]["requests"]["storage"].clone())
    };
    bench.converge_or_until(&mut bench.new_run(None), |_| size("demo-default-3").is_some()).await;
    assert_eq!(size("demo-default-3"), Some(json!("5Gi")), "before it could be expanded");
    converge(&bench).await;
    assert_eq!(bench.pod_uids()[..3], before, "no pod restarts");
    bench.lose_volume("demo-default-0");
    bench.world.settle();
    assert_eq!(size("demo-default-0"), Some(json!("5Gi")));
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
async fn stateful_set_is_recreated_even_if_the_cluster_is_paused_meanwhile() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["storage"]["size"] = json!("5Gi"));
    bench.pass(&mut bench.new_run(None)).await;
    assert!(bench.names("statefulsets").is_empty() && !bench.evict("demo-default-0"));
    bench.edit(|spec| spec["paused"] = json!(true));
    bench.delete("pods", "demo-default-0");
    converge(&bench).await;
    assert_eq!((bench.world.ready_pods("default").len(), bench.violations()), (3, vec![]));
}

#[tokio::test]
async fn node_stops_with_its_volume_and_starts_again() {
    let bench = TestBench::formed(|_| {}).await;
    let (pod, id) = ("demo-default-1", bench.world.nodes().id_in("demo-default-1"));
    bench.world.kill_kube_node("w0");
    bench.edit(|spec| spec["stoppedPod"] = json!(pod));
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.condition("Progressing"), status_and_reason("True", "StopWaits"));
    assert_eq!(bench.world.nodes().id_in(pod), id, "it would be the second node that is down");
    bench.world.faults().dead_kube_nodes.clear();
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "PodStopped"));
    assert!(bench.world.nodes().id_in(pod).is_none() && !bench.evict("demo-default-0"));
    bench.edit(|spec| spec["stoppedPod"] = Value::Null);
    converge(&bench).await;
    assert_eq!(bench.world.nodes().id_in(pod), id);
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn stopped_node_starts_again_although_the_budget_is_closed() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["stoppedPod"] = json!("demo-default-1"));
    converge(&bench).await;
    // As when its kubelet stops: the pod is unready, but its node still serves.
    bench.change("pods", "demo-default-0", |pod| {
        pod["status"]["conditions"][2]["status"] = json!("False")
    });
    bench.edit(|spec| spec["stoppedPod"] = Value::Null);
    let mut run = bench.new_run(None);
    for _ in 0..3 {
        bench.pass(&mut run).await;
    }
    assert!(!bench.evict("demo-default-0"));
    bench.world.settle();
    assert!(bench.world.nodes().id_in("demo-default-1").is_some(), "{:?}", run.failures);
}

#[tokio::test]
async fn stateful_set_stays_if_its_successor_would_be_refused() {
    let bench = TestBench::formed(|_| {}).await;
    let failure = ApiError::new(403, "Forbidden", "exceeded quota");
    let fault = Fault { verb: "create", plural: "statefulsets", times: 100, failure };
    bench.world.api.state().faults.push(fault);
    bench.edit(|spec| spec["storage"]["size"] = json!("5Gi"));
    let mut run = bench.new_run(None);
    for _ in 0..3 {
        bench.pass(&mut run).await;
    }
    assert_eq!(bench.count_requests("delete", "statefulsets"), 0);
    assert!(
        bench.message("Progressing").contains("exceeded quota") && bench.evict("demo-default-0")
    );
}

#[tokio::test]
async fn pending_pod_does_not_take_the_place_of_a_replacement() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let lost = bench.world.nodes().id_in("demo-default-1").expect("it runs");
    scale_to(&bench, 4);
    converge(&bench).await;
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    converge(&bench).await;
    let members = document(&bench).members.clone();
    assert!(members.len() == 3 && !members.contains_key(&lost), "{:#}", bench.status());
}

#[tokio::test]
async fn cancelled_replace_is_submitted_again_for_the_same_node() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    bench.lose_volume("demo-default-1");
    converge(&bench).await;
    let path =
        format!("/v1/operations/{}", bench.status()["operation"]["id"].as_str().expect("an ID"));
    bench.world.nodes().call("demo-default-0", "DELETE", &path, &Value::Null);
    bench.world.settle();
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 3);
    assert_eq!(bench.names("persistentvolumeclaims").len(), 3, "no fourth pod was needed");
}

#[tokio::test]
async fn cluster_stays_ready_while_a_repair_closes_the_budget() {
    let bench = TestBench::formed(|_| {}).await;
    let mut run = bench.new_run(None);
    run.operator.clock = std::sync::Arc::new(|| "2027-01-01T00:00:00Z".parse().expect("a time"));
    for (is_stalled, reason) in [(true, "Spreading"), (false, "AllCaughtUp")] {
        bench.world.nodes().gossip_stalled = is_stalled;
        for _ in 0..5 {
            bench.world.settle();
            bench.pass(&mut run).await;
            assert_eq!(bench.condition("Ready").0, "True", "{}", bench.message("Ready"));
        }
        assert_eq!(bench.condition("DisruptionAllowed").1, reason);
        assert_eq!(bench.evict("demo-default-0"), !is_stalled);
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn unschedulable_spare_pod_goes_before_a_member_of_another_rack() {
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    let formed = TestBench::on_local_disks(5, |spec| spec["topology"] = json!({"racks": racks}));
    let formed = formed.await;
    for last in ["demo-a-1", "demo-b-1", "demo-c-1"] {
        let bench = formed.fork();
        bench.world.faults().local_volumes = true;
        scale_to(&bench, 6);
        bench.pass(&mut bench.new_run(None)).await;
        // The pod that is created last finds no Kubernetes node.
        bench.world.settle();
        bench.lose_volume(last);
        bench.world.settle();
        converge(&bench).await;
        let members = Vec::from_iter(document(&bench).members.keys().copied());
        scale_to(&bench, 5);
        converge(&bench).await;
        assert_eq!(bench.condition("Ready").0, "True", "{}", bench.message("Ready"));
        assert!(members.iter().all(|id| document(&bench).members.contains_key(id)), "{last}");
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn leave_is_completed_after_hibernation() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 3);
    for hibernated in [false, true, false] {
        bench.edit(|spec| spec["hibernated"] = json!(hibernated));
        converge(&bench).await;
    }
    assert_eq!(bench.world.ready_pods("default").len(), 4, "it has yet to hand over its data");
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn racks_stay_even_when_scaled_beyond_the_kube_nodes() {
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    let bench =
        TestBench::on_local_disks(5, |spec| spec["topology"] = json!({"racks": racks})).await;
    for nodes in [7, 5] {
        scale_to(&bench, nodes);
        converge(&bench).await;
    }
    assert_eq!(bench.condition("Ready").0, "True", "{}", bench.message("Ready"));
}

#[tokio::test]
async fn volume_of_a_member_is_remembered_when_its_claim_goes_first() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.status()["nodeStatuses"].clone();
    bench.delete("persistentvolumeclaims", "data-demo-default-1");
    bench.pass(&mut bench.new_run(None)).await;
    assert_eq!(bench.status()["nodeStatuses"], before);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rack_is_renamed_although_another_takes_the_spare_kube_node() {
    let racks = |first: &str| json!([{"name": first}, {"name": "b"}, {"name": "c"}]);
    let bench = TestBench::on_local_disks(5, |spec| spec["topology"]["racks"] = racks("a")).await;
    scale_to(&bench, 6);
    converge(&bench).await;
    bench.edit(|spec| (spec["nodes"], spec["topology"]["racks"]) = (json!(5), racks("new")));
    bench.world.add_kube_node("spare");
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{}", bench.message("Ready"));
}

#[tokio::test]
async fn replacement_cannot_be_evicted_before_its_pod_is_ready() {
    let bench = TestBench::formed(|_| {}).await;
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    bench.pass(&mut bench.new_run(None)).await;
    assert_eq!((document(&bench).members.len(), bench.world.ready_pods("default").len()), (4, 2));
    assert!(!bench.evict("demo-default-1"), "two of four members are no majority");
}

#[tokio::test]
async fn budget_stays_closed_while_one_of_several_stateful_sets_is_recreated() {
    let racks = |size: &str| json!([{"name": "a", "storage": {"size": size}}, {"name": "b"}]);
    let bench = TestBench::formed(|spec| spec["topology"]["racks"] = racks("1Gi")).await;
    bench.edit(|spec| spec["topology"]["racks"] = racks("5Gi"));
    bench.pass(&mut bench.new_run(None)).await;
    assert_eq!(bench.names("statefulsets"), ["demo-b"]);
    assert!(!bench.evict("demo-a-0"), "nothing would recreate it");
    converge(&bench).await;
    assert!(bench.evict("demo-a-0"));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn first_pod_of_a_new_rack_gets_the_spare_kube_node_from_a_later_one() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let racks = json!([{"name": "new"}]);
    bench.edit(|spec| (spec["nodes"], spec["topology"]["racks"]) = (json!(5), racks));
    converge(&bench).await;
    bench.world.add_kube_node("spare");
    bench.lose_volume("demo-new-0");
    bench.world.settle();
    assert!(bench.world.nodes().id_in("demo-new-1").is_some(), "it has taken the spare one");
    scale_to(&bench, 3);
    converge(&bench).await;
    assert!(bench.world.ready_pods("default").contains(&"demo-new-0".to_owned()));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn retired_rack_is_emptied_whenever_its_stateful_set_disappears() {
    let racks = |first: &str| json!([{"name": first}, {"name": "b"}, {"name": "c"}]);
    let moving = TestBench::formed(|spec| spec["topology"]["racks"] = racks("a")).await;
    moving.edit(|spec| spec["topology"]["racks"] = racks("new"));
    let (set, orphan) = (key("statefulsets", NS, "demo-a"), json!({"propagationPolicy": "Orphan"}));
    for pass in 0..30 {
        // The second leaves the journal ahead of the pass's steps.
        for crashes in [false, true] {
            let bench = moving.fork();
            if crashes {
                let crash = CrashPoint { write: 1, timing: CrashTiming::After };
                bench.converge(&mut bench.new_run(Some(crash))).await;
            }
            bench.world.api.with_store(|store| verbs::delete(store, &set, &orphan)).expect("a set");
            converge(&bench).await;
            assert_eq!(bench.names("pods"), ["demo-b-0", "demo-c-0", "demo-new-0"], "pass {pass}");
            assert_eq!((bench.condition("Ready").0, bench.violations()), ("True".into(), vec![]));
        }
        moving.pass(&mut moving.new_run(None)).await;
        moving.world.settle();
        if moving.object("pods", "demo-a-0").is_none() {
            return;
        }
    }
    panic!("the rack is not emptied: {:#}", moving.status());
}

#[tokio::test]
async fn stopped_node_starts_again_although_the_spec_is_invalid() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["stoppedPod"] = json!("demo-default-1"));
    converge(&bench).await;
    assert_eq!(bench.world.ready_pods(NS).len(), 2);
    let invalid = json!({"node": {"rack": "mine"}});
    bench.edit(|spec| (spec["stoppedPod"], spec["config"]) = (Value::Null, invalid));
    converge(&bench).await;
    assert_eq!((bench.world.ready_pods(NS).len(), bench.violations()), (3, vec![]));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn pod_that_has_left_but_is_still_ready_allows_no_eviction() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    let full = bench.world.nodes().id_in("demo-default-1");
    bench.world.nodes().full_disks.extend(full);
    scale_to(&bench, 3);
    // The nodes go on, but no kubelet probes them.
    for _ in 0..20 {
        bench.pass(&mut bench.new_run(None)).await;
        bench.world.nodes().drive_moves();
        bench.world.nodes().gossip();
    }
    let set = bench.object("statefulsets", "demo-default").expect("it exists");
    assert_eq!((&set["spec"]["replicas"], bench.world.ready_pods(NS).len()), (&json!(3), 4));
    assert!(!bench.evict("demo-default-0"));
}
