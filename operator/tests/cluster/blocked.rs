//! Whatever blocks progress appears in a condition, with its cause and its remedy.

use serde_json::json;

use crate::api::key;
use crate::moving::{held, rest};
use crate::operator::{Bench, NS};

impl Bench {
    /// Kubernetes reports a problem with an object in an event.
    pub fn warn(&self, plural: &str, name: &str, reason: &str, note: &str) {
        let uid = &self.object(plural, name).expect("it is there")["metadata"]["uid"];
        let event = json!({"regarding": {"uid": uid}, "reason": reason, "note": note});
        self.world
            .api
            .with_store(|store| store.create(key("events", NS, name), event))
            .expect("a new name");
    }

    fn cordon(&self, workers: &[&str], cordoned: bool) {
        for worker in workers {
            self.world.api.with_store(|store| {
                let key = key("nodes", "", worker);
                let mut object = store.get(&key).cloned().expect("a worker");
                object["spec"]["unschedulable"] = json!(cordoned);
                store.replace(&key, object).expect("unchanged");
            });
        }
    }
}

#[tokio::test]
async fn a_replacement_beside_a_member_is_shown_as_refused_and_its_remedy_works() {
    let bench =
        Bench::formed(|spec| spec["topology"] = json!({"allowMultipleNodesPerWorker": true})).await;
    bench.cordon(&["w2", "w3", "w4"], true);
    bench.lose_volume("demo-default-2");
    bench.world.settle();
    rest(&bench).await;
    assert_eq!(bench.condition("Progressing"), held("False", "OperationRefused"));
    assert_eq!(bench.condition("Degraded"), held("True", "OperationRefused"));
    let message = bench.message("Ready");
    assert!(
        message.ends_with("kubectl delete pvc/data-demo-default-2 pod/demo-default-2"),
        "{message}"
    );
    bench.cordon(&["w2"], false);
    bench.lose_volume("demo-default-2");
    bench.world.settle();
    rest(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{}", bench.status());
}

#[tokio::test]
async fn pods_that_a_quota_rejects_are_explained() {
    let bench = Bench::new();
    let mut life = bench.life(None);
    bench.create(|_| {});
    bench.pass(&mut life).await;
    bench.warn("statefulsets", "demo-default", "FailedCreate", "must specify limits.cpu");
    bench.pass(&mut life).await;
    assert!(
        bench.message("Progressing").contains("limits.cpu; adjust spec.resources"),
        "{}",
        bench.status()
    );
    bench.rest(&mut life).await;
    assert_eq!(bench.condition("Ready").0, "True", "the old event no longer matters");
}

#[tokio::test]
async fn a_rollout_that_waits_for_a_secret_names_it() {
    let bench = Bench::formed(|_| {}).await;
    bench.edit(|spec| spec["tls"] = json!({"secretName": "typo"}));
    rest(&bench).await;
    bench.warn("pods", "demo-default-2", "FailedMount", "secret typo not found");
    rest(&bench).await;
    assert!(bench.message("Progressing").contains("secret typo not found"), "{}", bench.status());
}

#[tokio::test]
async fn ready_stays_false_until_a_requested_restart_has_replaced_every_pod() {
    let bench = Bench::formed(|_| {}).await;
    let before = bench.pod_uids();
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    bench.rest_or(&mut bench.life(None), |_| bench.condition("Ready").0 == "True").await;
    assert!(bench.pod_uids().iter().all(|uid| !before.contains(uid)));
    assert_eq!((bench.condition("Ready").0.as_str(), bench.violations()), ("True", vec![]));
}
