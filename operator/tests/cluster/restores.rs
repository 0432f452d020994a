//! Restores of volume snapshots in which a volume is missing, and another has yet to start.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::api::key;
use crate::moving::{assert_healthy, converge, document, status_and_reason};
use crate::operator::{NS, TestBench};
use crate::shapes::crash;
use crate::world::{bind_volume, set_status, text};

/// How a snapshot gets into the claim of a pod.
#[derive(Clone, Copy, Debug)]
enum Restore {
    /// The claim names a `VolumeSnapshot`.
    DataSource,
    /// The claim names a volume with a copy of the files.
    VolumeName,
    /// A backup tool recreates the claim with its annotations.
    WithMetadata,
    /// A volume with a copy of the files is reserved for the claim.
    ReservedVolume,
}

fn pod(ordinal: usize) -> String {
    format!("demo-default-{ordinal}")
}

/// Hibernates the cluster, deletes its claims, and returns them as snapshots.
async fn take_snapshots(bench: &TestBench) -> Vec<Value> {
    bench.edit(|spec| spec["hibernated"] = json!(true));
    converge(bench).await;
    let take = |name: &String| {
        let claim = bench.object("persistentvolumeclaims", name).expect("it exists");
        bench.delete("persistentvolumeclaims", name);
        claim
    };
    bench.names("persistentvolumeclaims").iter().map(take).collect()
}

/// Restores a snapshot for the pod with this ordinal, on a disk of that Kubernetes node.
fn restore(bench: &TestBench, snapshot: &Value, ordinal: usize, kube_node: &str, how: Restore) {
    let name = format!("data-{}", pod(ordinal));
    let mut claim = json!({"metadata": {}, "spec": {"resources": snapshot["spec"]["resources"]}});
    match how {
        Restore::DataSource => {
            claim["spec"]["dataSource"] = json!({"kind": "VolumeSnapshot", "name": name});
        }
        Restore::WithMetadata => {
            for field in ["labels", "annotations"] {
                claim["metadata"][field] = snapshot["metadata"][field].clone();
            }
        }
        Restore::VolumeName | Restore::ReservedVolume => {}
    }
    bench.world.api.with_store(|store| {
        store.create(key("persistentvolumeclaims", NS, &name), claim).expect("a new name");
        bind_volume(store, &key("pods", NS, &pod(ordinal)), kube_node);
    });
    if matches!(how, Restore::VolumeName) {
        bench.change("persistentvolumeclaims", &name, |claim| {
            claim["metadata"]["annotations"] = json!({});
        });
    }
    let claim = bench.object("persistentvolumeclaims", &name).expect("it exists");
    bench.world.nodes().copy_volume(text(snapshot, "/metadata/uid"), text(&claim, "/metadata/uid"));
}

fn kube_nodes(bench: &TestBench) -> Vec<String> {
    let of = |name: &String| {
        text(&bench.object("pods", name).expect("it exists"), "/spec/nodeName").to_owned()
    };
    bench.names("pods").iter().map(of).collect()
}

fn cordon(bench: &TestBench, kube_node: &str, is_cordoned: bool) {
    bench.world.api.with_store(|store| {
        let key = key("nodes", "", kube_node);
        let mut object = store.get(&key).expect("it exists").clone();
        object["spec"]["unschedulable"] = json!(is_cordoned);
        store.replace(&key, object).expect("it was just read");
    });
}

fn assert_gives_nothing_up(bench: &TestBench, ordinal: usize) {
    for kind in ["Available", "Degraded", "Progressing"] {
        let message = bench.message(kind);
        assert_eq!(bench.printed_annotation(kind), None, "{message}");
        assert!(!message.contains(&format!("pvc/data-{}", pod(ordinal))), "{message}");
    }
}

#[tokio::test]
async fn restored_volume_whose_machine_an_empty_pod_took_is_not_given_up() {
    let original = TestBench::on_local_disks(3, |_| {}).await;
    let (machines, members) = (kube_nodes(&original), document(&original).members.clone());
    let kept = [1, 2].map(|ordinal| original.world.nodes().id_in(&pod(ordinal)).unwrap());
    let snapshots = take_snapshots(&original).await;
    for (how, is_reinstalled) in [
        (Restore::DataSource, false),
        (Restore::VolumeName, true),
        (Restore::WithMetadata, false),
        (Restore::ReservedVolume, true),
    ] {
        let bench = original.fork();
        // The empty pod is scheduled first, and gets the first machine.
        restore(&bench, &snapshots[1], 1, &machines[0], how);
        restore(&bench, &snapshots[2], 2, &machines[2], how);
        match is_reinstalled {
            true => bench.reinstall(|_| {}),
            false => bench.edit(|spec| spec["hibernated"] = json!(false)),
        }
        converge(&bench).await;
        assert_gives_nothing_up(&bench, 1);
        let message = bench.message("Degraded");
        assert!(message.ends_with("pvc/data-demo-default-0 pod/demo-default-0"), "{message}");
        // This scheduler has no queue, in which the pending pod would come first.
        bench.world.faults().pod_quota = Some(2);
        bench.lose_volume(&pod(0));
        bench.world.settle();
        bench.world.faults().pod_quota = None;
        converge(&bench).await;
        assert_healthy(&bench, 3);
        let now = document(&bench).members.clone();
        assert!(kept.iter().all(|id| now.contains_key(id)), "{how:?}: {members:?} {now:?}");
    }
}

#[tokio::test]
async fn volume_on_a_cordoned_machine_is_not_given_up() {
    let original = TestBench::on_local_disks(3, |_| {}).await;
    let machines = kube_nodes(&original);
    let kept = original.fork();
    cordon(&kept, &machines[1], true);
    kept.delete("pods", &pod(1));
    kept.lose_volume(&pod(0));
    let snapshots = take_snapshots(&original).await;
    for ordinal in [1, 2] {
        let machine = &machines[ordinal];
        restore(&original, &snapshots[ordinal], ordinal, machine, Restore::ReservedVolume);
    }
    cordon(&original, &machines[1], true);
    original.reinstall(|_| {});
    for bench in [kept, original] {
        converge(&bench).await;
        assert_gives_nothing_up(&bench, 1);
        assert_eq!(bench.message("Degraded").matches("uncordon").count(), 1);
        assert!(!bench.message("Progressing").contains("was provisioned where"));
        cordon(&bench, &machines[1], false);
        converge(&bench).await;
        assert_healthy(&bench, 3);
    }
}

#[tokio::test]
async fn recovery_that_was_withheld_does_not_run_when_the_pods_return() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let machines = kube_nodes(&bench);
    crash(&bench, &["demo-default-1", "demo-default-2"]);
    converge(&bench).await;
    let annotation = bench.printed_annotation("Degraded").expect("a command");
    cordon(&bench, &machines[1], true);
    bench.delete("pods", &pod(1));
    converge(&bench).await;
    bench.annotate(&annotation);
    cordon(&bench, &machines[1], false);
    converge(&bench).await;
    assert!(bench.message("Degraded").contains("annotation is void"), "{:#}", bench.status());
    assert_eq!(document(&bench).members.len(), 3);
}

#[tokio::test]
async fn member_whose_image_is_not_there_yet_is_not_given_up() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().missing_images.insert("kvasir:1.0.0".to_owned());
    bench.delete("pods", &pod(1));
    bench.world.settle();
    let waiting = bench.object("pods", &pod(1)).expect("it exists")["status"].clone();
    bench.world.faults().missing_images.clear();
    crash(&bench, &["demo-default-1", "demo-default-2"]);
    bench.world.settle();
    let status = |store: &mut _| set_status(store, &key("pods", NS, &pod(1)), waiting);
    bench.world.api.with_store(status);
    bench.pass(&mut bench.new_run(None)).await;
    assert_gives_nothing_up(&bench, 1);
    assert!(bench.message("Degraded").contains("demo-default-1 has not started"));
}

#[tokio::test]
async fn reserved_volume_gets_two_minutes_to_start() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let machines = kube_nodes(&bench);
    let snapshots = take_snapshots(&bench).await;
    for ordinal in [1, 2] {
        restore(&bench, &snapshots[ordinal], ordinal, &machines[ordinal], Restore::ReservedVolume);
    }
    crash(&bench, &["demo-default-1"]);
    bench.edit(|spec| spec["hibernated"] = json!(false));
    // The pods of this world are scheduled at midnight.
    let mut early = bench.new_run(None);
    early.operator.clock = Arc::new(|| "2026-01-01T00:01:50Z".parse().expect("a time"));
    bench.converge(&mut early).await;
    assert_gives_nothing_up(&bench, 1);
    converge(&bench).await;
    assert!(bench.printed_annotation("Degraded").is_some());
}

#[tokio::test]
async fn recovery_stays_valid_while_the_successors_of_deleted_claims_start() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    crash(&bench, &["demo-default-1", "demo-default-2"]);
    converge(&bench).await;
    let annotation = bench.printed_annotation("Degraded").expect("a command");
    [1, 2].into_iter().for_each(|ordinal| bench.lose_volume(&pod(ordinal)));
    bench.world.settle();
    let mut early = bench.new_run(None);
    early.operator.clock = Arc::new(|| "2026-01-01T00:00:10Z".parse().expect("a time"));
    bench.converge(&mut early).await;
    assert_eq!(bench.printed_annotation("Degraded"), None);
    bench.annotate(&annotation);
    crash(&bench, &[]);
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn restored_volume_that_does_not_start_is_given_up_only_with_its_claim() {
    let bench = TestBench::on_local_disks(3, |_| {}).await;
    let machines = kube_nodes(&bench);
    let snapshots = take_snapshots(&bench).await;
    for ordinal in [1, 2] {
        restore(&bench, &snapshots[ordinal], ordinal, &machines[ordinal], Restore::DataSource);
    }
    crash(&bench, &["demo-default-1"]);
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge(&bench).await;
    assert_gives_nothing_up(&bench, 1);
    assert!(bench.message("Degraded").contains("PVC data-demo-default-1"));
    bench.lose_volume(&pod(1));
    converge(&bench).await;
    bench.annotate(&bench.printed_annotation("Degraded").expect("a command"));
    converge(&bench).await;
    assert_eq!(document(&bench).members.len(), 2, "the survivor and the empty node");
}

#[tokio::test]
async fn member_is_not_replaced_while_a_restored_volume_may_hold_it() {
    let bench = TestBench::on_local_disks(5, |spec| spec["nodes"] = json!(5)).await;
    let (machines, moved) = (kube_nodes(&bench), bench.world.nodes().id_in(&pod(0)).unwrap());
    let snapshots = take_snapshots(&bench).await;
    for (snapshot, ordinal) in [(0, 1), (2, 2), (3, 3), (4, 4)] {
        restore(&bench, &snapshots[snapshot], ordinal, &machines[ordinal], Restore::DataSource);
    }
    crash(&bench, &["demo-default-1"]);
    bench.edit(|spec| spec["hibernated"] = json!(false));
    converge(&bench).await;
    assert_eq!(bench.status()["operation"], Value::Null);
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "VolumeNotStarted"));
    assert_gives_nothing_up(&bench, 1);
    crash(&bench, &[]);
    converge(&bench).await;
    assert_healthy(&bench, 5);
    assert!(document(&bench).members.contains_key(&moved));
}

#[tokio::test]
async fn restored_claims_get_pods_although_the_spec_has_too_few() {
    let bench = TestBench::on_local_disks(7, |spec| spec["nodes"] = json!(7)).await;
    let machines = kube_nodes(&bench);
    for (ordinal, snapshot) in take_snapshots(&bench).await.iter().enumerate() {
        restore(&bench, snapshot, ordinal, &machines[ordinal], Restore::DataSource);
    }
    bench.reinstall(|_| {});
    converge(&bench).await;
    assert_eq!(bench.printed_annotation("Degraded"), None);
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn no_loss_is_offered_for_a_volume_that_only_lacks_a_kubernetes_node() {
    let bench = TestBench::with_kube_nodes(5);
    bench.create(|spec| spec["nodes"] = json!(5));
    converge(&bench).await;
    let machines = kube_nodes(&bench);
    bench.lose_volume(&pod(0));
    bench.world.nodes().moves_stalled = true;
    converge(&bench).await;
    bench.world.faults().dead_kube_nodes.insert(machines[1].clone());
    bench.world.settle();
    bench.world.api.with_store(|store| store.remove(&key("pods", NS, &pod(1))));
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_gives_nothing_up(&bench, 1);
    assert!(bench.message("Degraded").contains("or add a Kubernetes node"), "{:#}", bench.status());
    bench.world.add_kube_node("worker-new");
    converge(&bench).await;
    assert_healthy(&bench, 5);
}
