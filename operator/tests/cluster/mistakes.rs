//! Ordinary mistakes of an administrator, none of which may cost data.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::api::key;
use crate::moving::{assert_healthy, converge, document, scale_to, status_and_reason};
use crate::operator::{NAME, NS, TestBench};
use crate::shapes::{assert_reaches, client_datacenter, crash, formed, set_shape};

/// Converges in small steps, and checks after each that no write is lost.
async fn converge_without_loss(bench: &mut TestBench) {
    bench.slow = true;
    bench.converge_or_until(&mut bench.new_run(None), |_| !bench.has_all_data()).await;
    assert!(bench.has_all_data(), "{:#}", bench.status());
    assert_eq!(bench.violations(), Vec::<String>::new());
}

fn claim_uids(bench: &TestBench) -> Vec<Value> {
    let uid = |name: &String| {
        bench.object("persistentvolumeclaims", name).map(|claim| claim["metadata"]["uid"].clone())
    };
    bench.names("persistentvolumeclaims").iter().filter_map(uid).collect()
}

async fn assert_deleted_claims_are_replaced(nodes: usize, copies: usize) {
    let mut bench = TestBench::formed(|spec| {
        spec["nodes"] = json!(nodes);
        spec["replication"]["factors"] = json!([{"datacenter": "dc1", "factor": copies}]);
    })
    .await;
    let (pods, before) = (bench.names("pods"), claim_uids(&bench));
    pods.iter().for_each(|pod| bench.delete_claim(pod));
    bench.edit(|spec| spec["paused"] = json!(true));
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "VolumesDeleting"));
    assert!(!bench.evict(&pods[0]));
    bench.edit(|spec| {
        (spec["paused"], spec["hibernated"]) = (json!(false), json!(true));
        // A new size recreates the StatefulSet.
        (spec["restartRevision"], spec["storage"]["size"]) = (json!(1), json!("2Gi"));
    });
    converge_without_loss(&mut bench).await;
    assert_eq!(bench.condition("Hibernated").0, "True", "{:#}", bench.status());
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge_without_loss(&mut bench).await;
    assert_healthy(&bench, nodes);
    assert!(claim_uids(&bench).iter().all(|uid| !before.contains(uid)));
}

#[tokio::test]
async fn deleted_claims_are_rebuilt_before_the_cluster_hibernates() {
    assert_deleted_claims_are_replaced(3, 3).await;
}

#[tokio::test]
async fn deleted_claim_of_the_only_copy_is_handed_over_to_a_spare_pod() {
    assert_deleted_claims_are_replaced(1, 1).await;
}

#[tokio::test]
async fn reinstall_forms_no_empty_cluster_beside_the_volume_of_a_spare_pod() {
    let bench = formed("dc1=1").await;
    bench.delete_claim("demo-dc1-0");
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    bench.reinstall(|spec| set_shape(spec, "dc1=1"));
    converge(&bench).await;
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "RetainedVolume"));
    scale_to(&bench, 2);
    converge(&bench).await;
    assert_healthy(&bench, 2);
    assert_eq!(bench.world.nodes().formed, 1);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn deleted_claims_are_replaced_in_other_shapes() {
    for (nodes, copies) in [(3, 1), (2, 2), (4, 3)] {
        assert_deleted_claims_are_replaced(nodes, copies).await;
    }
}

#[tokio::test]
async fn failing_pod_keeps_a_deleted_claim_that_nothing_else_can_replace() {
    let mut bench = formed("dc1=1").await;
    bench.delete_claim("demo-dc1-0");
    crash(&bench, &["demo-dc1-0"]);
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.world.settle();
    converge_without_loss(&mut bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "VolumesDeleting"));
}

#[tokio::test]
async fn member_that_is_down_gets_time_to_return_to_its_deleted_claim() {
    let bench = formed("dc1=3").await;
    let before = claim_uids(&bench);
    bench.delete_claim("demo-dc1-0");
    crash(&bench, &["demo-dc1-0"]);
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(claim_uids(&bench), before);
    let mut later = bench.new_run(None);
    later.operator.clock = Arc::new(|| "2026-01-01T01:05:00Z".parse().expect("a time"));
    bench.converge(&mut later).await;
    assert!(!claim_uids(&bench).contains(&before[0]));
}

#[tokio::test]
async fn wrong_reinstall_prints_no_recovery_and_gives_nobody_up() {
    let bench = formed("dc1=3").await;
    let members = document(&bench).members.clone();
    bench.reinstall(|spec| set_shape(spec, "dc1=1"));
    converge(&bench).await;
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "ReplicationDiffers"));
    assert_eq!(
        [bench.printed_annotation("Degraded"), bench.printed_annotation("Available")],
        [None, None]
    );
    let ids = Vec::from_iter(members.keys().skip(1).map(|id| format!("{:.8}", id.to_string())));
    let now = (bench.new_run(None).operator.clock)().as_second();
    bench.annotate(&format!("kvasir.dev/recover={now}:{},accept-loss", ids.join(",")));
    bench.edit(|spec| set_shape(spec, "dc1=3"));
    crash(&bench, &["demo-dc1-1", "demo-dc1-2"]);
    converge(&bench).await;
    assert!(bench.message("Degraded").contains("has not started"), "{:#}", bench.status());
    crash(&bench, &["demo-dc1-1"]);
    converge(&bench).await;
    crash(&bench, &["demo-dc1-2"]);
    converge(&bench).await;
    crash(&bench, &["demo-dc1-1", "demo-dc1-2"]);
    converge(&bench).await;
    assert!(bench.message("Degraded").contains("annotation is void"), "{:#}", bench.status());
    crash(&bench, &[]);
    assert_reaches(&bench, "dc1=3").await;
    assert_eq!(document(&bench).members, members);
}

#[tokio::test]
async fn recovery_is_void_once_the_spec_has_changed() {
    let bench = formed("dc1=3").await;
    crash(&bench, &["demo-dc1-1", "demo-dc1-2"]);
    converge(&bench).await;
    bench.annotate(&bench.printed_annotation("Degraded").expect("a command"));
    bench.edit(|spec| spec["repair"]["intervalSeconds"] = json!(7_200));
    converge(&bench).await;
    assert!(bench.message("Degraded").contains("annotation is void"));
    assert_eq!(document(&bench).members.len(), 3);
}

#[tokio::test]
async fn copies_are_removed_only_by_the_printed_command_and_only_once() {
    let bench = formed("dc1=3").await;
    bench.edit(|spec| set_shape(spec, "dc1=1"));
    converge(&bench).await;
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "RemovalNotConfirmed"));
    assert!(bench.message("Valid").contains("2 of the 3 copies in data center dc1"));
    assert_eq!((document(&bench).replication["dc1"], bench.names("pods").len()), (3, 3));
    bench.annotate(&bench.printed_annotation("Valid").expect("a command"));
    assert_reaches(&bench, "dc1=1").await;
    assert_eq!(bench.condition("SingleCopy").0, "True");

    bench.edit(|spec| set_shape(spec, "dc1=3"));
    assert_reaches(&bench, "dc1=3").await;
    assert_eq!(bench.condition("SingleCopy").0, "False");
    bench.edit(|spec| set_shape(spec, "dc1=1"));
    converge(&bench).await;
    assert!(bench.message("Valid").contains("annotation is void"), "{}", bench.message("Valid"));
    assert_eq!(document(&bench).replication["dc1"], 3);
}

#[tokio::test]
async fn copies_are_not_reduced_onto_a_pod_that_is_terminating() {
    let mut bench = formed("dc1=3").await;
    bench.edit(|spec| spec["replication"]["factors"][0]["factor"] = json!(1));
    converge(&bench).await;
    let annotation = bench.printed_annotation("Valid").expect("a command");
    bench.delete_claim("demo-dc1-1");
    bench.delete("pods", "demo-dc1-1");
    bench.annotate(&annotation);
    // Kubernetes takes no turn, so the node in the deleted pod still responds.
    let mut run = bench.new_run(None);
    for _ in 0..4 {
        bench.pass(&mut run).await;
        assert_eq!(bench.status()["operation"], Value::Null);
    }
    converge_without_loss(&mut bench).await;
    assert_healthy(&bench, 3);
    assert_eq!(document(&bench).replication["dc1"], 1);
}

#[tokio::test]
async fn survivor_on_a_deleted_claim_gets_its_copies_back_also_before_hibernation() {
    let bench = formed("dc1=3").await;
    let before = claim_uids(&bench);
    bench.delete_claim("demo-dc1-2");
    ["demo-dc1-0", "demo-dc1-1"].iter().for_each(|pod| bench.lose_volume(pod));
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    let printed = ["Degraded", "Available"].map(|kind| bench.printed_annotation(kind));
    bench.annotate(&printed.into_iter().flatten().next().expect("a command"));
    converge(&bench).await;
    assert_eq!(bench.condition("Hibernated").0, "True", "{:#}", bench.status());
    bench.edit(|spec| spec["hibernated"] = json!(false));
    assert_reaches(&bench, "dc1=3").await;
    assert!(claim_uids(&bench).iter().all(|uid| !before.contains(uid)));
}

#[tokio::test]
async fn survivor_keeps_its_deleted_claim_while_the_new_pods_do_not_start() {
    let bench = formed("dc1=3").await;
    let (survivor, before) = (bench.world.nodes().id_in("demo-dc1-2"), claim_uids(&bench));
    bench.delete_claim("demo-dc1-2");
    crash(&bench, &["demo-dc1-0", "demo-dc1-1"]);
    ["demo-dc1-0", "demo-dc1-1"].iter().for_each(|pod| bench.lose_volume(pod));
    converge(&bench).await;
    let printed = ["Degraded", "Available"].map(|kind| bench.printed_annotation(kind));
    bench.annotate(&printed.into_iter().flatten().next().expect("a command"));
    converge(&bench).await;
    assert_eq!(bench.world.nodes().id_in("demo-dc1-2"), survivor);
    assert_eq!(document(&bench).members.len(), 1);
    crash(&bench, &[]);
    assert_reaches(&bench, "dc1=3").await;
    assert!(claim_uids(&bench).iter().all(|uid| !before.contains(uid)));
}

#[tokio::test]
async fn members_restored_on_other_machines_are_relocated_before_a_lost_one_is_replaced() {
    let hibernated = TestBench::on_local_disks(3, |_| {}).await;
    hibernated.edit(|spec| spec["hibernated"] = json!(true));
    converge(&hibernated).await;
    let claims = claim_uids(&hibernated);
    for (rotation, lost) in [[0, 1], [1, 0]].into_iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)])
    {
        let bench = hibernated.fork();
        for other in rotation {
            let [one, other] = [2, other].map(|at| claims[at].as_str().unwrap());
            bench.world.nodes().swap_volumes(one, other);
        }
        bench.delete("persistentvolumeclaims", &format!("data-demo-default-{lost}"));
        bench.reinstall(|_| {});
        converge(&bench).await;
        assert_healthy(&bench, 3);
    }
}

#[tokio::test]
async fn site_is_removed_although_a_claim_is_deleted_in_it_or_in_the_other() {
    for (from, to, pod, is_deleted_first) in [
        ("dc1=1,dc2=2", "dc1=1", "demo-dc1-0", false),
        ("dc1=2,dc2=1", "dc1=2", "demo-dc2-0", true),
    ] {
        // The handover needs a Kubernetes node of the removed site.
        let mut bench = TestBench::on_local_disks(3, |spec| set_shape(spec, from)).await;
        let before = claim_uids(&bench);
        bench.edit(|spec| set_shape(spec, to));
        converge(&bench).await;
        bench.annotate(&bench.printed_annotation("Valid").expect("a command"));
        if !is_deleted_first {
            let is_reshaped = |_: &_| document(&bench).replication.len() == 1;
            bench.converge_or_until(&mut bench.new_run(None), is_reshaped).await;
        }
        bench.delete_claim(pod);
        converge_without_loss(&mut bench).await;
        assert_reaches(&bench, to).await;
        let claim = bench.object("persistentvolumeclaims", &format!("data-{pod}"));
        assert!(claim.is_none_or(|claim| !before.contains(&claim["metadata"]["uid"])));
    }
}

#[tokio::test]
async fn volumes_restored_under_a_new_empty_cluster_are_not_advised_away() {
    let bench = formed("dc1=3").await;
    let (restored, cluster) = (claim_uids(&bench), bench.status()["clusterID"].clone());
    bench.names("pods").iter().for_each(|pod| bench.lose_volume(pod));
    bench.reinstall(|spec| set_shape(spec, "dc1=3"));
    converge(&bench).await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    for (empty, old) in claim_uids(&bench).iter().zip(&restored) {
        bench.world.nodes().swap_volumes(empty.as_str().unwrap(), old.as_str().unwrap());
    }
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "OtherCluster"));
    assert!(!bench.message("Degraded").contains("delete PVC"));
    bench.reinstall(|spec| set_shape(spec, "dc1=3"));
    converge(&bench).await;
    assert_eq!(bench.status()["clusterID"], cluster);
}

fn with_witness(spec: &mut Value) {
    set_shape(spec, "dc1=2,dc2=2");
    let witness = json!({"name": "w", "datacenter": "dc3", "witness": true});
    spec["topology"]["racks"].as_array_mut().expect("a list").push(witness);
    spec["nodes"] = json!(5);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn one_confirmation_names_every_site_that_is_removed() {
    let both = TestBench::formed(with_witness).await;
    let bench = both.fork();
    bench.reinstall(|spec| set_shape(spec, "dc1=2,dc2=2"));
    converge(&bench).await;
    assert!(bench.printed_annotation("Valid").is_some_and(|it| it.ends_with(":dc3=witness")));

    both.edit(|spec| set_shape(spec, "dc1=1"));
    converge(&both).await;
    let annotation = both.printed_annotation("Valid").expect("a command");
    assert!(annotation.ends_with(":dc1=2to1,dc2=2to0,dc3=witness"), "{annotation}");
    both.annotate(annotation.trim_end_matches(",dc3=witness"));
    converge(&both).await;
    assert_eq!(document(&both).members.len(), 5);
    both.annotate(&annotation);
    assert_reaches(&both, "dc1=1").await;
    assert_eq!(both.names("services"), ["demo", "demo-in-dc1", "demo-peers"]);
}

#[tokio::test]
async fn pod_that_a_quota_refuses_never_keeps_a_member_out() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().pod_quota = Some(3);
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_eq!(bench.condition("DisruptionAllowed"), status_and_reason("False", "PodMissing"));
    assert!(!bench.evict("demo-default-0"));
    // The StatefulSet creates pods in any order, so the fourth may get the quota.
    bench.world.faults().pod_quota = Some(4);
    bench.world.settle();
    bench.world.faults().pod_quota = Some(3);
    bench.delete("pods", "demo-default-0");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.status()["readyNodes"], 3, "{:#}", bench.status());
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn clients_stay_in_the_intact_site_while_the_other_is_rebuilt() {
    let bench = TestBench::with_kube_nodes(7);
    bench.create(|spec| {
        with_witness(spec);
        spec["replication"]["readQuorum"] = json!("local_quorum");
        spec["replication"]["writeQuorum"] = json!("local_quorum");
    });
    converge(&bench).await;
    bench.world.nodes().moves_stalled = true;
    ["demo-dc1-0", "demo-dc1-1"].iter().for_each(|pod| bench.lose_volume(pod));
    converge(&bench).await;
    assert_eq!(client_datacenter(&bench), "dc2");
    bench.annotate(&bench.printed_annotation("Degraded").expect("a command"));
    converge(&bench).await;
    assert_eq!(client_datacenter(&bench), "dc2");
    bench.world.nodes().moves_stalled = false;
    assert_reaches(&bench, "dc1=2,dc2=2").await;
}

#[tokio::test]
async fn restored_claims_without_labels_are_adopted() {
    let bench = TestBench::formed(|_| {}).await;
    for claim in bench.names("persistentvolumeclaims") {
        bench.change("persistentvolumeclaims", &claim, |claim| {
            (claim["metadata"]["labels"], claim["metadata"]["annotations"]) =
                (json!({}), json!({}));
        });
    }
    bench.edit(|spec| spec["storage"]["size"] = json!("2Gi"));
    converge(&bench).await;
    let claim = bench.object("persistentvolumeclaims", "data-demo-default-1").expect("it exists");
    assert_eq!(claim["metadata"]["labels"]["kvasir.dev/cluster"], NAME);
    assert_eq!(bench.status()["volumeSize"], "2Gi");
}

#[tokio::test]
async fn member_restored_under_another_ordinal_replaces_nobody() {
    let mut bench = TestBench::formed(|_| {}).await;
    let moved = bench.world.nodes().id_in("demo-default-1");
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(&bench).await;
    let claims = claim_uids(&bench);
    bench.world.nodes().swap_volumes(claims[0].as_str().unwrap(), claims[1].as_str().unwrap());
    bench.delete_claim("demo-default-1");
    // The operator sees the moved member before the empty node.
    bench.world.faults().crashing.insert(("demo-default-1".to_owned(), "kvasir:1.0.0".to_owned()));
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge_without_loss(&mut bench).await;
    assert_eq!(bench.status()["operation"], Value::Null);
    bench.world.faults().crashing.clear();
    converge_without_loss(&mut bench).await;
    assert_healthy(&bench, 3);
    assert_eq!(bench.world.nodes().id_in("demo-default-0"), moved);
}

#[tokio::test]
async fn full_disk_is_named_beside_a_lost_volume() {
    let bench = TestBench::formed(|_| {}).await;
    let full = bench.world.nodes().id_in("demo-default-0");
    bench.world.nodes().full_disks.extend(full);
    bench.world.nodes().moves_stalled = true;
    bench.lose_volume("demo-default-1");
    converge(&bench).await;
    let message = bench.message("Degraded");
    assert!(
        message.contains("demo-default-0 is full") && message.contains("empty volume"),
        "{message}"
    );
}

#[tokio::test]
async fn no_pod_runs_under_the_service_account_of_another() {
    let bench = TestBench::new();
    let account = key("serviceaccounts", NS, NAME);
    bench.world.api.with_store(|store| store.create(account, json!({}))).expect("a new name");
    bench.create(|_| {});
    let mut run = bench.new_run(None);
    for _ in 0..3 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert!(bench.names("pods").is_empty());
    let message = bench.message("Progressing");
    assert!(message.contains("spec.serviceAccountName"), "{message}");
    let account = bench.object("serviceaccounts", NAME).expect("it exists");
    assert!(account["metadata"]["ownerReferences"].is_null());
    bench.edit(|spec| spec["serviceAccountName"] = json!(NAME));
    converge(&bench).await;
    assert_healthy(&bench, 3);
}
