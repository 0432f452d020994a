//! Scenarios in which a change of the spec is bad. It must reach at most one pod.

use serde_json::json;

use crate::api::key;
use crate::moving::{assert_healthy, converge, scale_to, status_and_reason};
use crate::operator::TestBench;
use crate::world::kubelet::has_no_dns;

fn ready_count(bench: &TestBench) -> usize {
    bench.world.ready_pods("default").len()
}

/// Returns a cluster whose rollout has stopped at its last pod.
async fn with_missing_image() -> TestBench {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().missing_images.insert("kvasir:typo".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:typo"));
    converge(&bench).await;
    assert_eq!(bench.world.ready_pods("default"), ["demo-default-0", "demo-default-1"]);
    bench
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn invalid_setting_is_named_and_restarts_nothing() {
    let image = json!(concat!("kvasir:", env!("CARGO_PKG_VERSION")));
    let bench = TestBench::formed(|spec| spec["image"] = image).await;
    let before = bench.pod_uids();
    for (config, setting) in [
        (json!({"log": {"filtre": "debug"}}), "spec.config.log.filtre: "),
        (json!({"moves": {"rate": "fast"}}), "spec.config.moves.rate: "),
        (json!({"repair": {"tree_bits": 99}}), "spec.config.repair.tree_bits: "),
    ] {
        bench.edit(|spec| spec["config"] = config);
        converge(&bench).await;
        assert_eq!(bench.condition("Valid"), status_and_reason("False", "BadConfig"));
        assert!(bench.message("Valid").starts_with(setting), "{}", bench.message("Valid"));
        assert_eq!(bench.pod_uids(), before);
    }
    bench.delete("pods", "demo-default-0");
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_eq!(ready_count(&bench), 4, "pods start with the earlier settings");
    bench.edit(|spec| spec["config"] = json!({}));
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
async fn unknown_setting_is_tried_on_one_pod_of_a_newer_image() {
    let bench = TestBench::formed(|spec| spec["image"] = json!("kvasir:99.0.0")).await;
    bench.edit(|spec| spec["config"] = json!({"log": {"colour": true}}));
    converge(&bench).await;
    assert_eq!((bench.condition("Valid").0.as_str(), ready_count(&bench)), ("True", 2));
    let message = bench.message("Progressing");
    assert!(message.contains("spec.config.log.colour"), "{message}");
    bench.world.faults().newer_images.insert("kvasir:99.1.0".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:99.1.0"));
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn lost_pod_returns_on_the_last_working_template() {
    let bench = with_missing_image().await;
    bench.delete("pods", "demo-default-0");
    bench.world.settle();
    assert_eq!(ready_count(&bench), 2, "without the operator's help");
    bench.edit(|spec| spec["image"] = json!("kvasir:1.0.0"));
    converge(&bench).await;
    assert_healthy(&bench, 3);
    assert!(bench.status()["rollout"].is_null());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn failed_trial_gives_way_to_a_lost_volume() {
    let bench = with_missing_image().await;
    let lost = bench.world.nodes().id_in("demo-default-0").expect("it runs");
    bench.lose_volume("demo-default-0");
    converge(&bench).await;
    assert!(!crate::moving::document(&bench).members.contains_key(&lost), "{:#}", bench.status());
    assert_eq!((ready_count(&bench), bench.violations()), (2, vec![]));
}

#[tokio::test]
async fn pausing_takes_an_untried_template_back() {
    let bench = TestBench::formed(|_| {}).await;
    let image = || {
        let set = bench.object("statefulsets", "demo-default").expect("it exists");
        set["spec"]["template"]["spec"]["containers"][0]["image"].clone()
    };
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.pass(&mut bench.new_run(None)).await;
    assert_eq!(image(), "kvasir:2.0.0");
    bench.edit(|spec| spec["paused"] = json!(true));
    converge(&bench).await;
    assert_eq!((image(), bench.violations()), (json!("kvasir:1.0.0"), vec![]));
}

#[tokio::test]
async fn corrected_sidecar_is_rolled_out() {
    let bench = TestBench::new();
    let sidecar =
        |image: &str| json!({"spec": {"containers": [{"name": "proxy", "image": image}]}});
    bench.world.faults().missing_images.insert("proxy:typo".to_owned());
    bench.create(|spec| spec["podTemplate"] = sidecar("proxy:typo"));
    converge(&bench).await;
    assert_eq!(bench.condition("Available"), status_and_reason("False", "NoPodReady"));
    assert!(bench.message("Degraded").contains("container proxy: ImagePullBackOff"));
    bench.edit(|spec| spec["podTemplate"] = sidecar("proxy:1"));
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn cluster_wakes_without_an_image_that_has_failed() {
    let bench = with_missing_image().await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    bench.edit(|spec| spec["hibernated"] = json!(false));
    bench.pass(&mut bench.new_run(None)).await;
    bench.world.settle();
    assert_eq!(ready_count(&bench), 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rack_that_is_removed_while_it_wakes_keeps_its_members() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    // The new size has the StatefulSet recreated, so only the status still knows the rack.
    bench.edit(|spec| (spec["hibernated"], spec["storage"]["size"]) = (json!(false), json!("8Gi")));
    bench.pass(&mut bench.new_run(None)).await;
    bench.world.settle();
    assert_eq!(bench.names("statefulsets"), [""; 0]);
    bench.edit(|spec| spec["topology"] = json!({"racks": [{"name": "new"}]}));
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{}", bench.message("Degraded"));
    assert_eq!(bench.world.ready_pods("default"), ["demo-new-0", "demo-new-1", "demo-new-2"]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn template_that_a_quota_refuses_is_withdrawn_and_retried_later() {
    let bench = TestBench::formed(|_| {}).await;
    let mut run = bench.new_run(None);
    let mut converge_at = async |time: &str| {
        let now = format!("2026-01-01T{time}Z").parse().expect("a time");
        run.operator.clock = std::sync::Arc::new(move || now);
        bench.converge(&mut run).await;
    };
    bench.world.faults().refused_images.insert("kvasir:large".to_owned());
    bench.add_warning_event("statefulsets", "demo-default", "FailedCreate", "exceeded quota");
    bench.edit(|spec| spec["image"] = json!("kvasir:large"));
    converge_at("01:00:00").await;
    assert_eq!(ready_count(&bench), 2);
    converge_at("01:00:20").await;
    assert_eq!(ready_count(&bench), 3, "the pod returns with the old template");
    assert!(bench.message("Progressing").contains("exceeded quota"), "{}", bench.status());
    bench.world.faults().refused_images.clear();
    let before = bench.pod_uids();
    converge_at("01:09:00").await;
    assert_eq!(bench.pod_uids(), before);
    converge_at("01:11:00").await;
    assert_healthy(&bench, 3);
    assert!(bench.pod_uids().iter().all(|uid| !before.contains(uid)));
}

#[tokio::test]
async fn pod_that_got_a_bad_template_during_a_drain_is_restored_when_another_is_lost() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let worker_of = |pod: &str| {
        let pod = bench.object("pods", pod).expect("a pod");
        pod["spec"]["nodeName"].as_str().expect("scheduled").to_owned()
    };
    let (drained, lost) = (worker_of("demo-default-2"), worker_of("demo-default-1"));
    bench.cordon(&[&drained], true);
    assert!(bench.evict("demo-default-2"));
    bench.world.faults().missing_images.insert("kvasir:typo".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:typo"));
    converge(&bench).await;
    bench.cordon(&[&drained], false);
    converge(&bench).await;
    assert_eq!(ready_count(&bench), 2);
    bench.world.faults().dead_kube_nodes.insert(lost);
    converge(&bench).await;
    assert_eq!(bench.world.ready_pods("default"), ["demo-default-0", "demo-default-2"]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn unschedulable_template_reaches_one_pod_under_on_delete() {
    let bench =
        TestBench::formed(|spec| spec["updateStrategy"] = json!({"type": "OnDelete"})).await;
    bench.edit(|spec| spec["podTemplate"] = json!({"spec": {"nodeSelector": {"pool": "none"}}}));
    for pod in ["demo-default-2", "demo-default-0"] {
        converge(&bench).await;
        bench.delete("pods", pod);
        converge(&bench).await;
    }
    assert!(ready_count(&bench) >= 2, "{}", bench.status());
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    converge(&bench).await;
    bench.delete("pods", "demo-default-2");
    converge(&bench).await;
    bench.edit(|spec| spec["podTemplate"] = json!({}));
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("delete the pod"), "{}", bench.status());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rack_that_is_retired_in_hibernation_wakes_without_an_untried_image() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().missing_images.insert("kvasir:typo".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:typo"));
    converge(&bench).await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    bench.edit(|spec| spec["topology"]["racks"] = json!([{"name": "new"}]));
    converge(&bench).await;
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge(&bench).await;
    assert_eq!(ready_count(&bench), 3, "{:#}", bench.status());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn readiness_gate_that_nothing_sets_reaches_one_pod() {
    let bench = TestBench::formed(|_| {}).await;
    let gates = json!([{"conditionType": "example.org/registered"}]);
    bench.edit(|spec| spec["podTemplate"] = json!({"spec": {"readinessGates": gates}}));
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("readiness gates"), "{:#}", bench.status());
    bench.delete("pods", "demo-default-0");
    converge(&bench).await;
    assert_eq!(ready_count(&bench), 2, "a lost pod returns without the gate");
    bench.edit(|spec| spec["podTemplate"] = json!({}));
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn volume_size_that_cannot_be_provisioned_can_be_taken_back() {
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    let bench =
        TestBench::on_local_disks(4, |spec| spec["topology"]["racks"] = racks.clone()).await;
    let with_size = |size: &str| {
        let mut racks = racks.as_array().cloned().unwrap_or_default();
        racks.push(json!({"name": "new", "storage": {"size": size}}));
        bench.edit(|spec| (spec["nodes"], spec["topology"]["racks"]) = (json!(4), json!(racks)));
    };
    bench.world.faults().unavailable_sizes.insert("9Ti".to_owned());
    with_size("9Ti");
    converge(&bench).await;
    with_size("1Gi");
    converge(&bench).await;
    let message = bench.message("Progressing");
    assert!(
        message.contains("kubectl delete -n default pvc/data-demo-new-0 pod/demo-new-0"),
        "{message}"
    );
    bench.lose_volume("demo-new-0");
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
async fn change_that_is_reverted_in_a_pause_reaches_no_pod() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().missing_images.insert("kvasir:typo".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:typo"));
    bench.pass(&mut bench.new_run(None)).await;
    bench.edit(|spec| (spec["image"], spec["paused"]) = (json!("kvasir:1.0.0"), json!(true)));
    converge(&bench).await;
    bench.delete("pods", "demo-default-0");
    converge(&bench).await;
    assert_eq!((ready_count(&bench), &bench.status()["rollout"]), (3, &json!(null)));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn failed_template_stays_withdrawn_under_on_delete() {
    let bench =
        TestBench::formed(|spec| spec["updateStrategy"] = json!({"type": "OnDelete"})).await;
    let recreate = async |pods: &[&str]| {
        converge(&bench).await;
        pods.iter().for_each(|pod| bench.delete("pods", pod));
        bench.world.settle();
        ready_count(&bench)
    };
    bench.world.faults().missing_images.insert("kvasir:2.0.0".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    assert_eq!(recreate(&["demo-default-0"]).await, 2);
    assert_eq!(recreate(&["demo-default-0"]).await, 3);
    assert_eq!(recreate(&["demo-default-1", "demo-default-2"]).await, 3);
    assert!(bench.message("Progressing").contains("raise spec.restartRevision"));
    bench.world.faults().missing_images.clear();
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    for pod in bench.names("pods") {
        assert_eq!(recreate(&[&pod]).await, 3);
    }
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn template_whose_pod_is_ready_but_reaches_no_peer_reaches_one_pod() {
    let without_dns = |bench: &TestBench| {
        let pods = bench.names("pods").into_iter().filter_map(|pod| bench.object("pods", &pod));
        pods.filter(has_no_dns).count()
    };
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["podTemplate"] = json!({"spec": {"dnsPolicy": "None"}}));
    converge(&bench).await;
    assert!(bench.message("Degraded").contains("demo-default-2 runs but reaches no peer"));
    bench.delete("pods", "demo-default-0");
    bench.world.settle();
    assert_eq!((ready_count(&bench), without_dns(&bench)), (3, 1));

    let outage = bench.fork();
    outage.world.kill_kube_node("w0");
    outage.world.settle();
    converge(&outage).await;
    assert_eq!((without_dns(&outage), outage.violations()), (0, vec![]));

    for report_cut_off in [false, true] {
        let bench = bench.fork();
        bench.world.nodes().report_cut_off = report_cut_off;
        bench.edit(|spec| spec["podTemplate"] = json!({}));
        converge(&bench).await;
        assert_healthy(&bench, 3);
    }
}

#[tokio::test]
async fn rack_that_is_added_again_gets_its_new_storage_class() {
    let racks = |class: &str| json!([{"name": "fast", "storage": {"storageClassName": class}}]);
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    for racks in [racks("sdd"), json!([]), racks("ssd")] {
        bench.edit(|spec| spec["topology"]["racks"] = racks);
        converge(&bench).await;
    }
    bench.lose_volume("demo-fast-0");
    bench.world.settle();
    let claim = bench.object("persistentvolumeclaims", "data-demo-fast-0").expect("recreated");
    assert_eq!(claim["spec"]["storageClassName"], "ssd");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn nodes_on_local_disks_move_to_another_pool() {
    let template = |pool: &str| json!({"spec": {"nodeSelector": {"pool": pool}}});
    for is_drained in [false, true] {
        let bench = TestBench::with_kube_nodes(0);
        for (pool, number) in ["old", "new"].into_iter().cycle().zip(0..6) {
            let labels = json!({"metadata": {"labels": {"pool": pool}}, "spec": {}});
            let name = key("nodes", "", &format!("w{number}"));
            bench.world.api.with_store(|store| store.create(name, labels)).expect("a new name");
        }
        bench.world.faults().local_volumes = true;
        bench.create(|spec| spec["podTemplate"] = template("old"));
        converge(&bench).await;
        bench.cordon(&["w0", "w2", "w4"], is_drained);
        bench.edit(|spec| spec["podTemplate"] = template("new"));
        for pod in bench.names("pods").iter().rev() {
            converge(&bench).await;
            let (claim, advice) = (format!("data-{pod}"), bench.message("Progressing"));
            assert!(advice.contains(&format!("kubectl delete -n default pvc {claim}")), "{advice}");
            match is_drained {
                true => bench.lose_volume(pod),
                false => bench.delete("persistentvolumeclaims", &claim),
            }
            bench.world.settle();
        }
        converge(&bench).await;
        assert_healthy(&bench, 3);
    }
}

#[tokio::test]
async fn deleting_an_older_pod_is_advised_only_where_it_makes_room_for_a_member() {
    let bench = TestBench::with_kube_nodes(3);
    bench.create(|_| {});
    converge(&bench).await;
    bench.edit(|spec| spec["topology"]["allowMultipleNodesPerWorker"] = json!(true));

    let (growing, full) = (bench.fork(), bench.world.nodes().id_in("demo-default-0"));
    growing.world.nodes().full_disks.extend(full);
    scale_to(&growing, 4);
    converge(&growing).await;
    assert!(!growing.message("Progressing").contains("delete that older pod"));

    bench.world.remove_kube_node("w2");
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("delete that older pod"));
    bench.delete("pods", "demo-default-0");
    bench.world.settle();
    assert_eq!(ready_count(&bench), 3);
}
