//! Tests that a cluster below feature level 9 is left as it is, and that its user learns the step.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::moving::{assert_healthy, converge, status_and_reason};
use crate::operator::TestBench;

const NEW_IMAGE: &str = "kvasir:0.10.0";

/// Returns a cluster as an earlier operator left it, with a spec that asks for a new image and a
/// fourth node. Its nodes report `level`.
async fn upgrade_from(image: &str, level: Option<u8>) -> TestBench {
    let bench = TestBench::formed(|spec| spec["image"] = json!(image)).await;
    bench.world.nodes().reported_level = level;
    bench.world.nodes().omit_level = level.is_none();
    bench.change("kvclusters", "demo", |cluster| cluster["status"]["featureLevel"] = json!(level));
    bench.edit(|spec| (spec["image"], spec["nodes"]) = (json!(NEW_IMAGE), json!(4)));
    bench
}

fn images(bench: &TestBench) -> Vec<Value> {
    let pods = bench.names("pods").into_iter().filter_map(|name| bench.object("pods", &name));
    pods.map(|pod| pod["spec"]["containers"][0]["image"].clone()).collect()
}

fn assert_step_is_named(bench: &TestBench) {
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "FeatureLevelTooLow"));
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "FeatureLevelTooLow"));
    let message = bench.message("Ready");
    for step in ["operator of 0.9", "spec.image to 0.9", "remove spec.featureLevelMax"] {
        assert!(message.contains(step), "{message}");
    }
}

#[tokio::test]
async fn cluster_below_level_9_is_neither_rolled_nor_scaled() {
    for (image, level) in [("kvasir:0.8.0", None), ("kvasir:0.9.0", Some(8))] {
        let bench = upgrade_from(image, level).await;
        let set = || bench.object("statefulsets", "demo-default").unwrap()["spec"].clone();
        let before = (bench.pod_uids(), set());
        converge(&bench).await;
        assert_step_is_named(&bench);
        assert_eq!((bench.pod_uids(), set()), before);
        assert_eq!(bench.condition("Available").0, "True");

        // Neither an outage nor hibernation lets the new image in.
        bench.world.nodes().keep_only(&BTreeSet::new());
        assert!(bench.pass(&mut bench.new_run(None)).await);
        assert_eq!(bench.condition("Available"), status_and_reason("False", "NoAnswer"));
        assert_step_is_named(&bench);
        bench.names("pods").iter().for_each(|pod| bench.delete("pods", pod));
        bench.edit(|spec| spec["hibernated"] = json!(true));
        converge(&bench).await;
        assert_eq!((images(&bench), set()), (vec![json!(image); 3], before.1));
        assert_eq!(bench.violations(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn changes_resume_at_level_9() {
    let bench = upgrade_from("kvasir:0.9.0", Some(8)).await;
    converge(&bench).await;
    assert_step_is_named(&bench);
    bench.world.nodes().reported_level = Some(9);
    converge(&bench).await;
    assert_healthy(&bench, 4);
    assert_eq!(images(&bench), vec![json!(NEW_IMAGE); 4]);
}
