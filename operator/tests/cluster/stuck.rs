//! Stories in which a pod does not come up: it holds up the rollout, and nothing else.

use kvasir_core::admin_api::OperationKind;
use serde_json::{Value, json};

use crate::moving::{document, held, is_well, nodes, owned, rest, summaries};
use crate::operator::Bench;

fn image(bench: &Bench, pod: &str) -> Value {
    bench.object("pods", pod).expect("it is there")["spec"]["containers"][0]["image"].clone()
}

#[tokio::test]
async fn more_nodes_than_workers_are_taken_back_while_an_image_is_rolled_out() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    nodes(&bench, 6);
    rest(&bench).await;
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    rest(&bench).await;
    assert_eq!(bench.status()["operation"]["pod"], "demo-default-5", "it has no worker");
    nodes(&bench, 5);
    rest(&bench).await;
    is_well(&bench, 5);
}

#[tokio::test]
async fn members_come_and_are_replaced_while_a_pod_does_not_get_ready_again() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.holds().unready.insert("demo-default-2".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    rest(&bench).await;
    assert_eq!(bench.status()["operation"]["type"], "Restart");
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    nodes(&bench, 4);
    rest(&bench).await;
    assert_eq!(summaries(&bench, OperationKind::Replace).len(), 1);
    assert_eq!(document(&bench).members.len(), 4);
    assert_eq!(image(&bench, "demo-default-0"), "kvasir:1.0.0", "the rollout waits");
    bench.world.holds().unready.clear();
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn a_repaired_spec_reaches_a_member_that_crashes_while_data_moves() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 4);
    rest(&bench).await;
    let join = bench.status()["operation"]["id"].clone();
    let crashing = ("demo-default-1".to_owned(), "kvasir:1.0.0".to_owned());
    bench.world.holds().crashing.insert(crashing);
    bench.world.settle();
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    rest(&bench).await;
    let images = (image(&bench, "demo-default-0"), image(&bench, "demo-default-1"));
    assert_eq!(images, (json!("kvasir:1.0.0"), json!("kvasir:2.0.0")), "this one alone");
    assert_eq!(bench.status()["operation"]["id"], join);
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn no_member_loses_its_worker_to_a_pod_that_waits_for_one() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.edit(|spec| {
        spec["nodes"] = json!(6);
        spec["image"] = json!("kvasir:2.0.0");
    });
    rest(&bench).await;
    assert_eq!(bench.status()["readyNodes"], 5);
    assert_eq!(bench.condition("Progressing"), held("True", "RingNotHealthy"));
    assert!(bench.message("Progressing").contains("cannot schedule demo-default-5"));
    nodes(&bench, 5);
    rest(&bench).await;
    is_well(&bench, 5);
}

#[tokio::test]
async fn nodes_beyond_the_workers_run_once_workers_may_be_shared() {
    for at_once in [false, true] {
        let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
        if !at_once {
            nodes(&bench, 7);
            rest(&bench).await;
            assert_eq!(bench.condition("Progressing"), held("True", "Unschedulable"));
            assert!(bench.message("Progressing").contains("allowMultipleNodesPerWorker"));
        }
        bench.edit(|spec| {
            spec["nodes"] = json!(7);
            spec["topology"]["allowMultipleNodesPerWorker"] = json!(true);
        });
        rest(&bench).await;
        assert_eq!(bench.condition("Ready"), held("True", "AllNodesServe"), "{:#}", bench.status());
        // Several share the worker that was free first, and no two copies of a key: so their shares are smaller.
        assert!(owned(&bench).values().all(|copies| *copies > 0) && owned(&bench).len() == 7);
        assert_eq!(bench.violations(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn an_image_that_does_not_run_takes_one_pod_and_no_other() {
    let bench = Bench::formed(|_| {}).await;
    let crashes = |pod: &str, image: &str| {
        bench.world.holds().crashing.insert((pod.to_owned(), image.to_owned()));
        bench.world.settle();
    };
    crashes("demo-default-2", "kvasir:2.0.0");
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    rest(&bench).await;
    assert_eq!(image(&bench, "demo-default-2"), "kvasir:2.0.0");
    // One of the others ends as well, and would come back by itself.
    crashes("demo-default-1", "kvasir:1.0.0");
    rest(&bench).await;
    assert_eq!(image(&bench, "demo-default-1"), "kvasir:1.0.0", "it stays as it is");
    bench.world.holds().crashing.clear();
    bench.world.settle();
    rest(&bench).await;
    is_well(&bench, 3);
}
