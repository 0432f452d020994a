//! Tests single steps on objects that changed after the step was planned. A step that removes an
//! object or contacts a node must then do nothing and return an error.

use hyper::http;
use kube::client::Body;
use kvasir_admin_api::{OperationKind, OperationRequest};
use kvasir_operator::apply::ApplyError;
use kvasir_operator::crd::KVCluster;
use kvasir_operator::plan::{PodTarget, Step};
use kvasir_operator::reconcile::ReconcileError;
use kvasir_operator::snapshot::ObjectName;
use serde_json::{Value, json};

use crate::api::failure::ApiError;
use crate::api::store::Store;
use crate::api::{Fault, key};
use crate::operator::{NAME, NS, OperatorRun, TestBench};

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn pod_target(bench: &TestBench, name: &str) -> PodTarget {
    let pod = bench.object("pods", name).expect("the pod exists");
    let (uid, ip) = (text(&pod["metadata"]["uid"]), text(&pod["status"]["podIP"]));
    PodTarget { name: name.to_owned(), uid, ip, encrypted: false }
}

async fn run_step(bench: &TestBench, run: &OperatorRun, step: Step) -> Result<(), ApplyError> {
    let cluster = bench.object("kvclusters", NAME).expect("the resource exists");
    let cluster: KVCluster = serde_json::from_value(cluster).expect("a plain resource");
    run.operator.apply_context.execute(&cluster, &step).await
}

fn post_leave(pod: PodTarget) -> Step {
    let request = OperationRequest {
        id: "leave-1-x".to_owned(),
        kind: OperationKind::Leave,
        node: None,
        replaces: None,
        machine: None,
        rebalance: Some(false),
        also: std::collections::BTreeSet::new(),
        accept_loss: Default::default(),
        replication: Default::default(),
    };
    Step::Post { pod, request }
}

fn is_changed(result: &Result<(), ApplyError>) -> bool {
    matches!(result, Err(ApplyError::Changed(_)))
}

#[tokio::test]
async fn pod_steps_ignore_another_pod_with_the_same_name() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let real = pod_target(&bench, "demo-default-1");
    let other = PodTarget { uid: "an older one".to_owned(), ..real.clone() };
    let moved = PodTarget { ip: "10.0.0.99".to_owned(), ..real.clone() };
    let gone = PodTarget { name: "demo-default-7".to_owned(), ..real.clone() };
    for pod in [other.clone(), gone] {
        let cancel = Step::Cancel { pod: pod.clone(), id: "leave-1-x".to_owned() };
        let removals = [Step::Evict(pod.clone()), Step::DeletePod(pod.clone())];
        for step in removals.into_iter().chain([cancel, post_leave(pod.clone())]) {
            let result = run_step(&bench, &run, step).await;
            assert!(is_changed(&result), "{result:?}");
        }
    }
    let result = run_step(&bench, &run, post_leave(moved)).await;
    assert!(is_changed(&result), "another process may have the address by now: {result:?}");
    assert_eq!(run.process.writes(), 0, "nothing was sent");
    assert_eq!(pod_target(&bench, "demo-default-1"), real);
}

#[tokio::test]
async fn running_pod_is_only_evicted_within_the_budget() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let pod = pod_target(&bench, "demo-default-1");
    let result = run_step(&bench, &run, Step::DeletePod(pod.clone())).await;
    assert!(
        is_changed(&result),
        "the deletion was planned for a pod that was not running: {result:?}"
    );
    assert_eq!(run.process.writes(), 0);
    bench.world.faults().unready.insert("demo-default-0".to_owned());
    bench.change("pods", "demo-default-0", |pod| {
        for entry in pod["status"]["conditions"].as_array_mut().expect("conditions") {
            entry["status"] = json!("False");
        }
    });
    let result = run_step(&bench, &run, Step::Evict(pod.clone())).await;
    assert!(matches!(result, Err(ApplyError::DisruptionBudget { .. })), "{result:?}");
    assert_eq!(pod_target(&bench, "demo-default-1"), pod);
}

#[tokio::test]
async fn stateful_set_shrinks_only_through_the_shrink_step() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    let run = bench.new_run(None);
    let set = bench.object("statefulsets", "demo-default").expect("the StatefulSet exists");
    let mut smaller = set.clone();
    smaller["spec"]["replicas"] = json!(3);
    for field in ["managedFields", "uid", "resourceVersion"] {
        smaller["metadata"].as_object_mut().expect("metadata").remove(field);
    }
    let result = run_step(&bench, &run, Step::Apply(Box::new(smaller.clone()))).await;
    assert!(matches!(result, Err(ApplyError::UnsafePlan(_))), "{result:?}");
    let shrink = |version: &str, pod: PodTarget| Step::Shrink {
        object: Box::new(smaller.clone()),
        uid: text(&set["metadata"]["uid"]),
        resource_version: version.to_owned(),
        pod,
    };
    let version = text(&set["metadata"]["resourceVersion"]);
    let wrong =
        run_step(&bench, &run, shrink(&version, pod_target(&bench, "demo-default-2"))).await;
    assert!(matches!(wrong, Err(ApplyError::UnsafePlan(_))), "not the last pod: {wrong:?}");
    let stale = run_step(&bench, &run, shrink("1", pod_target(&bench, "demo-default-3"))).await;
    assert!(is_changed(&stale), "{stale:?}");
    let now = bench.object("statefulsets", "demo-default").expect("the StatefulSet exists");
    assert_eq!(now["spec"]["replicas"], 4);
}

#[tokio::test]
async fn delete_steps_spare_irreplaceable_objects() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    for (kind, name) in [
        ("StatefulSet", "demo-default"),
        ("Service", NAME),
        ("Secret", "demo-admin"),
        ("Pod", "demo-default-0"),
        ("PersistentVolumeClaim", "data-demo-default-0"),
    ] {
        let step = Step::Delete { object: ObjectName::new(kind, name), uid: "any".to_owned() };
        let result = run_step(&bench, &run, step).await;
        assert!(matches!(result, Err(ApplyError::UnsafePlan(_))), "{kind}: {result:?}");
    }
    let claim = "data-demo-default-0".to_owned();
    let uid = "an older one".to_owned();
    let older = Step::DeleteVolume { name: claim.clone(), uid: uid.clone() };
    assert!(is_changed(&run_step(&bench, &run, older).await));
    for name in [claim, "data-demo-default-9".to_owned()] {
        let grow =
            Step::GrowVolume { name: name.clone(), uid: uid.clone(), size: "9Gi".to_owned() };
        assert!(is_changed(&run_step(&bench, &run, grow).await), "{name}");
        let own = Step::SetVolumeOwner { name: name.clone(), uid: uid.clone(), owned: true };
        assert!(is_changed(&run_step(&bench, &run, own).await), "{name}");
    }
    assert_eq!(bench.names("persistentvolumeclaims").len(), 3, "no PVC was created");
    assert_eq!(bench.unrejected_violations(), Vec::<String>::new());
}

#[tokio::test]
async fn admin_token_is_created_once_and_reported_if_empty() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let before = bench.object("secrets", "demo-admin").expect("the Secret exists");
    let again = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "demo-admin"}});
    run_step(&bench, &run, Step::CreateToken(Box::new(again)))
        .await
        .expect("the Secret already exists");
    assert_eq!(bench.object("secrets", "demo-admin").expect("still there"), before);
    bench.change("secrets", "demo-admin", |secret| secret["data"] = json!({}));
    let result = run_step(&bench, &run, post_leave(pod_target(&bench, "demo-default-0"))).await;
    let Err(ApplyError::Refused { message: reason, .. }) = result else { panic!("{result:?}") };
    assert!(reason.contains("demo-admin") && reason.contains("delete the Secret"), "{reason}");
}

#[tokio::test]
async fn api_errors_map_to_distinct_reasons() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x"}});
    for (code, reason) in [
        (403, "RefusedByApiServer"),
        (422, "ObjectRefused"),
        (409, "Changed"),
        (429, "ApiServerFailed"),
        (500, "ApiServerFailed"),
    ] {
        let failure = ApiError::new(code, "Injected", "injected");
        let fault = Fault { verb: "patch", plural: "configmaps", times: 1, failure };
        bench.world.api.state().faults.push(fault);
        let result = run_step(&bench, &run, Step::Apply(Box::new(map.clone()))).await;
        assert_eq!(result.expect_err("injected").reason(), reason, "{code}");
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn missing_pod_monitor_crd_blocks_no_other_step() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| {
        spec["monitoring"] = json!({"podMonitor": true});
        spec["nodes"] = json!(4);
    });
    let mut run = bench.new_run(None);
    for _ in 0..20 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert!(
        run.failures.iter().any(|failure| failure.contains("PodMonitor")),
        "{:?}",
        run.failures
    );
    assert_eq!(bench.names("pods").len(), 4);
    assert_eq!(bench.condition("Progressing").1, "UnknownKind");
}

#[tokio::test(start_paused = true)]
async fn pass_times_out_when_the_api_server_hangs() {
    let bench = TestBench::formed(|_| {}).await;
    bench.delete("services", NAME);
    for (method, expected) in
        [("GET", "cannot read from the API server"), ("PATCH", "failed to apply Service demo")]
    {
        let mut run = bench.new_run(None);
        let client = run.operator.apply_context.client.clone();
        let hanging = tower::service_fn(move |request: http::Request<Body>| {
            let client = client.clone();
            async move {
                if request.method() == method {
                    std::future::pending::<()>().await;
                }
                client.send(request).await
            }
        });
        run.operator.apply_context.client = kube::Client::new(hanging, NS);
        let started = tokio::time::Instant::now();
        assert!(!bench.pass(&mut run).await);
        assert!(started.elapsed().as_secs() < 60, "{method}: {:?}", started.elapsed());
        assert!(run.failures[0].contains(expected), "{:?}", run.failures);
    }
}

#[tokio::test]
async fn pass_runs_no_steps_after_a_status_conflict() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["nodes"] = json!(4));
    let failure = ApiError::conflict("somebody else wrote");
    let fault = Fault { verb: "update", plural: "kvclusters", times: 1, failure };
    bench.world.api.state().faults.push(fault);
    let run = bench.new_run(None);
    let result = run.operator.reconcile_cluster(NS, NAME, Vec::new()).await;
    assert!(matches!(result, Err(ReconcileError::Status(ApplyError::Changed(_)))), "{result:?}");
    assert_eq!(run.process.writes(), 1, "only the status write was attempted");
    assert_eq!(bench.names("pods").len(), 3);
}

#[tokio::test]
async fn pass_ignores_deleted_and_terminating_clusters() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    assert!(matches!(run.operator.reconcile_cluster(NS, "nobody", Vec::new()).await, Ok(None)));
    bench.change("kvclusters", NAME, |cluster| {
        cluster["metadata"]["finalizers"] = json!(["somebody/else"]);
    });
    bench.edit(|spec| spec["nodes"] = json!(5));
    bench.delete("kvclusters", NAME);
    assert!(matches!(run.operator.reconcile_cluster(NS, NAME, Vec::new()).await, Ok(None)));
    assert_eq!(run.process.writes(), 0);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn foreign_objects_with_required_names_are_left_alone() {
    let bench = TestBench::new();
    let foreign = ["services", "networkpolicies"];
    for plural in foreign {
        let object = json!({"metadata": {"labels": {"app": "theirs"}}});
        let create = |store: &mut Store| store.create(key(plural, NS, NAME), object);
        bench.world.api.with_store(create).expect("a new name");
    }
    let live_objects = || foreign.map(|plural| bench.object(plural, NAME));
    let before = live_objects();
    bench.create(|_| {});
    let mut run = bench.new_run(None);
    for round in 0..40 {
        bench.pass(&mut run).await;
        bench.world.settle();
        if round == 20 {
            bench.change("poddisruptionbudgets", NAME, |budget| {
                budget["metadata"]["labels"] = json!({});
            });
        }
    }
    assert_eq!(live_objects(), before);
    assert_eq!(bench.condition("Progressing"), ("True".to_owned(), "NameTaken".to_owned()));
    assert_eq!(bench.world.nodes().formed, 1, "the other steps still run");
    let budget = bench.object("poddisruptionbudgets", NAME).expect("the object exists");
    assert_eq!(
        budget["metadata"]["labels"]["kvasir.dev/cluster"], NAME,
        "an owned object gets its label back"
    );
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    assert_eq!(live_objects(), before);
}

/// Creates an unrelated ServiceAccount token Secret under the admin token Secret's name.
fn create_foreign_secret(bench: &TestBench) {
    let object = json!({
        "metadata": {"labels": {"app": "theirs"}}, "type": "kubernetes.io/service-account-token",
        "data": {"token": "dGhlaXJz"},
    });
    let create = |store: &mut Store| store.create(key("secrets", NS, "demo-admin"), object);
    bench.world.api.with_store(create).expect("a new name");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn foreign_token_secret_is_mounted_only_once_labelled() {
    let bench = TestBench::new();
    create_foreign_secret(&bench);
    let foreign = bench.object("secrets", "demo-admin");
    bench.create(|_| {});
    let mut run = bench.new_run(None);
    for _ in 0..20 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert_eq!(bench.names("pods"), Vec::<String>::new());
    assert_eq!(bench.condition("Degraded"), ("True".to_owned(), "NameTaken".to_owned()));
    assert_eq!(bench.object("secrets", "demo-admin"), foreign);
    bench.change("secrets", "demo-admin", |secret| {
        secret["metadata"]["labels"]["kvasir.dev/cluster"] = json!(NAME);
    });
    for _ in 0..40 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert_eq!(bench.world.nodes().formed, 1, "formed with the existing token");
    assert_eq!(bench.names("pods").len(), 3);
}

#[tokio::test]
async fn foreign_secret_created_concurrently_is_not_used_as_token() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let own = bench.object("secrets", "demo-admin").expect("the Secret exists");
    let create = || Step::CreateToken(Box::new(own.clone()));
    run_step(&bench, &run, create()).await.expect("the cluster already owns the Secret");
    bench.change("secrets", "demo-admin", |secret| {
        secret["metadata"]["labels"] = json!({});
        secret["metadata"]["ownerReferences"] = json!([]);
    });
    assert!(is_changed(&run_step(&bench, &run, create()).await));
    let result = run_step(&bench, &run, post_leave(pod_target(&bench, "demo-default-1"))).await;
    assert!(matches!(result, Err(ApplyError::NameTaken(_))), "{result:?}");
}
