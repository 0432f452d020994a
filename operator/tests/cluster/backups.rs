//! Tests backups, backup schedules and restores into new clusters.

use kvasir_operator::reconcile::ReconcileError;
use serde_json::{Value, json};

use crate::api::Fault;
use crate::api::failure::ApiError;
use crate::api::key;
use crate::moving::status_and_reason;
use crate::operator::{NAME, NS, OperatorRun, TestBench};
use crate::world::jobs::JobOutcome;

const RESTORE: &str = "demo-restore";

fn destination() -> Value {
    json!({"s3": {"bucket": "backups", "prefix": "demo", "credentialsSecret": "s3"}})
}

impl TestBench {
    pub fn create_resource(&self, plural: &str, name: &str, spec: Value) {
        let object = json!({"spec": spec});
        let create =
            |store: &mut crate::api::store::Store| store.create(key(plural, NS, name), object);
        self.world.api.with_store(create).expect("the name is new");
    }

    fn set_job_outcome(&self, job: &str, outcome: JobOutcome) {
        self.world.faults().jobs.insert(job.to_owned(), outcome);
    }

    /// Reconciles a backup several times, and returns its status.
    async fn reconcile_backup(&self, run: &OperatorRun, name: &str) -> Value {
        for _ in 0..5 {
            run.operator.reconcile_backup(NS, name, None).await.expect("a pass");
            self.world.settle();
        }
        self.object("kvbackups", name).expect("the object exists")["status"].clone()
    }

    async fn reconcile_schedule(&self, run: &OperatorRun) -> Value {
        for _ in 0..3 {
            run.operator.reconcile_schedule(NS, "nightly", None).await.expect("a pass");
            self.world.settle();
        }
        self.object("kvbackupschedules", "nightly").expect("the object exists")["status"].clone()
    }

    /// Creates a Job from the CronJob's template, as Kubernetes does when a run is due.
    fn trigger_schedule(&self, job: &str) {
        let cron = self.object("cronjobs", "nightly-backup").expect("the CronJob");
        let mut object = cron["spec"]["jobTemplate"].clone();
        object["metadata"]["ownerReferences"] = json!([{"apiVersion": "batch/v1", "kind": "CronJob",
            "name": "nightly-backup", "uid": cron["metadata"]["uid"], "controller": true}]);
        let create =
            |store: &mut crate::api::store::Store| store.create(key("jobs", NS, job), object);
        self.world.api.with_store(create).expect("a new name");
        self.world.settle();
    }

    fn is_locked(&self) -> bool {
        !self.world.nodes().document().expect("formed").restores.is_empty()
    }

    fn restore_message(&self) -> String {
        self.status()["restore"]["message"].as_str().unwrap_or_default().to_owned()
    }
}

pub fn condition(status: &Value, kind: &str) -> (String, String) {
    let conditions = status["conditions"].as_array().expect("conditions");
    let found = conditions.iter().find(|entry| entry["type"] == kind).expect("of this type");
    let text = |field: &str| found[field].as_str().expect("a string").to_owned();
    (text("status"), text("reason"))
}

#[tokio::test]
async fn backup_waits_for_its_cluster_and_runs_once() {
    let bench = TestBench::new();
    let mut run = bench.new_run(None);
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    let status = bench.reconcile_backup(&run, "one").await;
    assert_eq!((&status["phase"], bench.names("jobs").len()), (&json!("Pending"), 0));
    assert!(status["message"].as_str().unwrap().contains("no KVCluster demo"), "{status}");
    bench.create(|_| {});
    bench.converge(&mut run).await;
    let status = bench.reconcile_backup(&run, "one").await;
    assert_eq!(status["phase"], "Succeeded");
    assert_eq!(
        (&status["backup"], &status["keys"]),
        (&json!("2026-01-01T00-10-00Z"), &json!(1000))
    );
    assert_eq!(condition(&status, "Complete"), status_and_reason("True", "Succeeded"));
    assert_eq!(condition(&status, "Ready").0, "True");
    bench.delete("jobs", "one-backup");
    // Imitate a status written by 0.7, which lacks the `Ready` condition.
    bench.change("kvbackups", "one", |object| {
        object["status"]["conditions"].as_array_mut().unwrap().truncate(2);
    });
    assert_eq!(bench.reconcile_backup(&run, "one").await, status);
    assert_eq!(bench.names("jobs"), Vec::<String>::new(), "no second Job is created");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn backup_status_reports_delays_and_failures() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let (reason, message) = ("CreateContainerConfigError", "secret \"s3\" not found");
    bench.set_job_outcome("one-backup", JobOutcome::Waits { reason, message });
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    let status = bench.reconcile_backup(&run, "one").await;
    assert_eq!(status["phase"], "Running");
    assert!(status["message"].as_str().unwrap().contains(message), "{status}");
    assert_eq!(condition(&status, "Ready"), status_and_reason("False", "Running"));
    bench.set_job_outcome("one-backup", JobOutcome::Fails("the bucket `backups` does not exist"));
    bench.world.settle();
    let status = bench.reconcile_backup(&run, "one").await;
    assert_eq!(status["phase"], "Failed");
    assert_eq!(status["message"], "the bucket `backups` does not exist");
    assert_eq!(condition(&status, "Failed"), status_and_reason("True", "Failed"));
    assert_eq!(condition(&status, "Stalled"), status_and_reason("True", "Failed"));
}

#[tokio::test]
async fn backups_of_one_cluster_run_sequentially() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    bench.set_job_outcome("one-backup", JobOutcome::Runs);
    for name in ["one", "two"] {
        bench.create_resource("kvbackups", name, json!({"cluster": NAME, "place": destination()}));
        bench.reconcile_backup(&run, name).await;
    }
    let status = bench.reconcile_backup(&run, "two").await;
    assert!(status["message"].as_str().unwrap().contains("waiting for Job one-backup"), "{status}");
    bench.world.faults().jobs.clear();
    bench.world.settle();
    assert_eq!(bench.reconcile_backup(&run, "two").await["phase"], "Succeeded");
}

#[tokio::test]
async fn backup_leaves_a_foreign_job_alone() {
    let bench = TestBench::formed(|_| {}).await;
    let template = json!({"metadata": {"labels": {}}, "spec": {"containers": [{"name": "x"}]}});
    bench.create_resource("jobs", "one-backup", json!({"template": template}));
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    let status = bench.reconcile_backup(&bench.new_run(None), "one").await;
    assert_eq!(status["phase"], "Pending");
    assert!(status["message"].as_str().unwrap().contains("another owner"), "{status}");
}

#[tokio::test]
async fn schedule_reports_successes_failures_and_overdue_backups() {
    let bench = TestBench::formed(|_| {}).await;
    let mut run = bench.new_run(None);
    let spec = json!({"cluster": NAME, "schedule": "0 4 * * *", "keep": 7, "place": destination()});
    bench.create_resource("kvbackupschedules", "nightly", spec);
    let status = bench.reconcile_schedule(&run).await;
    assert_eq!(condition(&status, "Valid"), status_and_reason("True", "Accepted"));
    assert_eq!(condition(&status, "BackupOverdue"), status_and_reason("False", "InTime"));
    let cron = bench.object("cronjobs", "nightly-backup").expect("the CronJob is created");
    assert_eq!(cron["spec"]["concurrencyPolicy"], "Forbid");
    assert_eq!(
        condition(&bench.reconcile_schedule(&run).await, "Ready"),
        status_and_reason("True", "Applied")
    );
    let writes = run.process.writes();
    bench.reconcile_schedule(&run).await;
    assert_eq!(run.process.writes(), writes, "nothing changed, so nothing is written");

    bench.set_job_outcome("nightly-backup-1", JobOutcome::Fails("no route"));
    bench.trigger_schedule("nightly-backup-1");
    let status = bench.reconcile_schedule(&run).await;
    assert_eq!(status["lastFailure"]["message"], "no route");
    run.operator.clock = std::sync::Arc::new(|| "2026-01-02T13:00:00Z".parse().expect("a time"));
    let status = bench.reconcile_schedule(&run).await;
    assert_eq!(condition(&status, "BackupOverdue"), status_and_reason("True", "Overdue"));
    let page = run.operator.metrics.encode().unwrap();
    let labels = r#"{kvcluster="default/demo",schedule="nightly"}"#;
    assert!(page.contains(&format!("kvasir_operator_backup_overdue{labels} 1")), "{page}");

    run.operator.clock = std::sync::Arc::new(|| "2026-01-01T01:00:00Z".parse().expect("a time"));
    bench.trigger_schedule("nightly-backup-2");
    bench.reconcile_schedule(&run).await;
    bench.delete("jobs", "nightly-backup-2");
    let status = bench.reconcile_schedule(&run).await;
    assert_eq!(status["lastBackup"]["name"], "2026-01-01T00-10-00Z");
    assert_eq!(condition(&status, "BackupOverdue"), status_and_reason("False", "InTime"));

    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.reconcile_schedule(&run).await;
    let cron = bench.object("cronjobs", "nightly-backup").expect("the object exists");
    let pod = &cron["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["image"], "kvasir:2.0.0", "the image follows the cluster");
    assert_eq!(cron["spec"]["suspend"], true, "no backup starts during hibernation");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn schedule_reports_a_rejected_cron_job() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let spec = json!({"cluster": NAME, "schedule": "often", "place": destination()});
    bench.create_resource("kvbackupschedules", "nightly", spec);
    let failure = ApiError::new(422, "Invalid", "spec.schedule: Invalid value: \"often\"");
    bench.world.api.state().faults.push(Fault {
        verb: "patch",
        plural: "cronjobs",
        times: 1,
        failure,
    });
    let rejected = run.operator.reconcile_schedule(NS, "nightly", None).await;
    let Err(ReconcileError::Write(error)) = rejected else { panic!("{rejected:?}") };
    let rejected = Some(error.to_string());
    run.operator.reconcile_schedule(NS, "nightly", rejected).await.expect("a pass");
    let status = bench.object("kvbackupschedules", "nightly").unwrap()["status"].clone();
    assert_eq!(condition(&status, "Valid"), status_and_reason("False", "ObjectRefused"));
    assert_eq!(condition(&status, "Stalled"), status_and_reason("True", "ObjectRefused"));
}

#[tokio::test]
async fn restore_into_a_new_cluster_runs_once() {
    let bench = TestBench::new();
    bench.set_job_outcome(RESTORE, JobOutcome::Runs);
    bench.create(|spec| spec["restoreFrom"] = json!({"place": destination()}));
    let mut run = bench.new_run(None);
    bench.converge(&mut run).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("False", "Restoring"));
    assert_eq!(bench.condition("Available").0, "True");
    assert_eq!(bench.status()["phase"], "Restoring");

    // Other operations continue during the restore.
    bench.edit(|spec| spec["nodes"] = json!(4));
    bench.converge(&mut run).await;
    assert_eq!(bench.world.nodes().document().unwrap().members.len(), 4);
    bench.world.faults().jobs.clear();
    bench.converge(&mut run).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    let restored = bench.status()["restore"].clone();
    assert_eq!((&restored["phase"], &restored["keys"]), (&json!("Succeeded"), &json!(1000)));

    bench.delete("jobs", RESTORE);
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.names("jobs"), Vec::<String>::new(), "it is never restored again");
    assert_eq!(bench.status()["restore"], restored);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn restore_is_retried_after_the_spec_is_corrected() {
    let bench = TestBench::new();
    bench.set_job_outcome(
        RESTORE,
        JobOutcome::Fails("there is no complete backup in s3://backups/demo"),
    );
    bench.create(|spec| spec["restoreFrom"] = json!({"place": destination()}));
    let mut run = bench.new_run(None);
    bench.converge(&mut run).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("False", "RestoreFailed"));
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "RestoreFailed"));
    assert!(bench.restore_message().contains("no complete backup"));
    let first = bench.object("jobs", RESTORE).unwrap()["metadata"]["uid"].clone();

    bench.world.faults().jobs.clear();
    bench.edit(|spec| spec["restoreFrom"]["place"]["s3"]["prefix"] = json!("shop"));
    bench.converge(&mut run).await;
    assert_eq!(bench.condition("Ready").0, "True");
    let second = bench.object("jobs", RESTORE).unwrap();
    assert_ne!(second["metadata"]["uid"], first);
    let arguments = &second["spec"]["template"]["spec"]["containers"][0]["args"];
    assert_eq!(arguments[2], "s3://backups/shop");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn restore_removed_from_spec_unlocks_the_cluster() {
    let bench = TestBench::new();
    bench.set_job_outcome(RESTORE, JobOutcome::Fails("bucket `cart` holds data"));
    bench.create(|spec| spec["restoreFrom"] = json!({"place": destination()}));
    bench.converge(&mut bench.new_run(None)).await;
    assert!(bench.is_locked());
    bench.edit(|spec| drop(spec.as_object_mut().unwrap().remove("restoreFrom")));
    bench.converge(&mut bench.new_run(None)).await;
    assert!(!bench.is_locked() && bench.status()["restore"].is_null());
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    assert_eq!(bench.names("jobs"), Vec::<String>::new());
}

#[tokio::test]
async fn restore_stops_during_hibernation() {
    let bench = TestBench::new();
    bench.set_job_outcome(RESTORE, JobOutcome::Runs);
    bench.create(|spec| spec["restoreFrom"] = json!({"place": destination()}));
    bench.converge(&mut bench.new_run(None)).await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.status()["phase"], "Hibernated");
    assert_eq!(bench.names("jobs"), Vec::<String>::new());
    bench.world.faults().jobs.clear();
    bench.edit(|spec| spec["hibernated"] = json!(false));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    assert_eq!(bench.status()["restore"]["phase"], "Succeeded");
}

#[tokio::test]
async fn backups_wait_until_the_restore_succeeds() {
    let bench = TestBench::new();
    bench.set_job_outcome(RESTORE, JobOutcome::Fails("there is no complete backup `misspelt`"));
    bench.create(|spec| spec["restoreFrom"] = json!({"place": destination()}));
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    bench.create_resource(
        "kvbackupschedules",
        "nightly",
        json!({"cluster": NAME, "schedule": "* * * * *", "keep": 1, "place": destination()}),
    );
    let mut run = bench.new_run(None);
    for (is_waiting, phase) in [(true, "Pending"), (false, "Succeeded")] {
        bench.converge(&mut run).await;
        assert_eq!(bench.is_locked(), is_waiting);
        assert_eq!(bench.reconcile_backup(&run, "one").await["phase"], phase);
        assert_eq!(
            bench.reconcile_schedule(&run).await.to_string().contains("restoreFrom"),
            is_waiting
        );
        assert_eq!(
            bench.object("cronjobs", "nightly-backup").unwrap()["spec"]["suspend"],
            is_waiting
        );
        bench.world.faults().jobs.clear();
        bench.delete("jobs", RESTORE);
    }
}

#[tokio::test]
async fn backup_pvc_with_cluster_label_is_not_adopted() {
    let bench =
        TestBench::formed(|spec| spec["storage"]["retention"] = json!({"whenDeleted": "Delete"}))
            .await;
    let node_pvc =
        bench.object("persistentvolumeclaims", &bench.names("persistentvolumeclaims")[0]).unwrap();
    assert!(node_pvc["metadata"]["ownerReferences"].is_array());
    let claim =
        json!({"metadata": {"labels": node_pvc["metadata"]["labels"]}, "spec": node_pvc["spec"]});
    bench
        .world
        .api
        .with_store(|store| store.create(key("persistentvolumeclaims", NS, "backups-7"), claim))
        .unwrap();
    bench.converge(&mut bench.new_run(None)).await;
    assert!(
        bench.object("persistentvolumeclaims", "backups-7").unwrap()["metadata"]["ownerReferences"]
            .is_null()
    );
}

#[tokio::test]
async fn schedule_change_deletes_only_stuck_jobs() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    let spec =
        json!({"cluster": NAME, "schedule": "* * * * *", "place": {"volume": {"claim": "typo"}}});
    bench.create_resource("kvbackupschedules", "nightly", spec);
    bench.reconcile_schedule(&run).await;
    let message = "persistentvolumeclaim typo not found";
    bench.set_job_outcome("first", JobOutcome::Waits { reason: "Unschedulable", message });
    bench.trigger_schedule("first");
    let status = bench.reconcile_schedule(&run).await;
    assert_eq!(condition(&status, "Degraded"), status_and_reason("True", "JobStuck"));
    assert!(status.to_string().contains(message), "{status}");
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    assert!(bench.reconcile_backup(&run, "one").await["message"].to_string().contains(message));

    bench.change("kvbackupschedules", "nightly", |object| object["spec"]["place"] = destination());
    assert_eq!(condition(&bench.reconcile_schedule(&run).await, "Degraded").0, "False");
    assert_eq!(bench.reconcile_backup(&run, "one").await["phase"], "Succeeded");

    bench.set_job_outcome("second", JobOutcome::Runs);
    bench.trigger_schedule("second");
    bench.change("kvbackupschedules", "nightly", |object| object["spec"]["keep"] = json!(3));
    bench.reconcile_schedule(&run).await;
    assert_eq!(bench.names("jobs"), ["one-backup", "second"]);
}

#[tokio::test]
async fn backup_rejected_by_quota_starts_once_limits_are_set() {
    let bench = TestBench::formed(|_| {}).await;
    let run = bench.new_run(None);
    bench.create_resource("kvbackups", "one", json!({"cluster": NAME, "place": destination()}));
    // The simulation does not advance, so the Job gets no pod.
    run.operator.reconcile_backup(NS, "one", None).await.unwrap();
    bench.add_warning_event("jobs", "one-backup", "FailedCreate", "must specify limits.cpu");
    run.operator.reconcile_backup(NS, "one", None).await.unwrap();
    let message = bench.object("kvbackups", "one").unwrap()["status"]["message"].to_string();
    assert!(message.contains("limits.cpu; adjust spec.jobs"), "{message}");
    bench.edit(|spec| spec["jobs"]["resources"]["limits"] = json!({"cpu": "1"}));
    assert_eq!(bench.reconcile_backup(&run, "one").await["phase"], "Succeeded");
    let job = bench.object("jobs", "one-backup").unwrap();
    assert_eq!(job["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");
}

#[tokio::test]
async fn restore_on_retained_volumes_advises_removing_restore_from() {
    let restored = |spec: &mut Value| spec["restoreFrom"] = json!({"place": destination()});
    let bench = TestBench::formed(restored).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.set_job_outcome(
        RESTORE,
        JobOutcome::Fails(
            "nothing was restored: the cluster already contains data; restore into a new cluster",
        ),
    );
    bench.create(restored);
    bench.converge(&mut bench.new_run(None)).await;
    for kind in ["Ready", "Degraded"] {
        assert!(
            bench.message(kind).ends_with("remove spec.restoreFrom to use that data"),
            "{}",
            bench.status()
        );
    }
    bench.edit(|spec| drop(spec.as_object_mut().unwrap().remove("restoreFrom")));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready").0, "True");
}

#[tokio::test(start_paused = true)]
async fn schedule_is_suspended_immediately_on_hibernation() {
    let bench = TestBench::formed(|_| {}).await;
    bench.create_resource(
        "kvbackupschedules",
        "nightly",
        json!({"cluster": NAME, "schedule": "@daily", "place": destination()}),
    );
    let run = kvasir_operator::controller::run(
        bench.new_run(None).operator,
        None,
        std::future::pending(),
    );
    tokio::pin!(run);
    for hibernated in [false, true] {
        bench.edit(|spec| spec["hibernated"] = json!(hibernated));
        tokio::time::timeout(std::time::Duration::from_secs(3), &mut run).await.unwrap_err();
        assert_eq!(
            bench.object("cronjobs", "nightly-backup").unwrap()["spec"]["suspend"],
            hibernated
        );
    }
}
