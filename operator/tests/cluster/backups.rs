//! Backups, their schedules, and clusters that begin with one.

use kvasir_operator::reconcile::PassError;
use serde_json::{Value, json};

use crate::api::Fault;
use crate::api::failure::Failure;
use crate::api::key;
use crate::moving::held;
use crate::operator::{Bench, Life, NAME, NS};
use crate::world::jobs::Outcome;

const RESTORE: &str = "demo-restore";

fn place() -> Value {
    json!({"s3": {"bucket": "backups", "prefix": "demo", "credentialsSecret": "s3"}})
}

impl Bench {
    pub fn ask(&self, plural: &str, name: &str, spec: Value) {
        let object = json!({"spec": spec});
        let create =
            |store: &mut crate::api::store::Store| store.create(key(plural, NS, name), object);
        self.world.api.with_store(create).expect("it was not there");
    }

    fn outcome(&self, job: &str, outcome: Outcome) {
        self.world.holds().jobs.insert(job.to_owned(), outcome);
    }

    /// Passes over a backup until it says when to stop.
    async fn back_up(&self, life: &Life, name: &str) -> Value {
        for _ in 0..5 {
            life.operator.back_up(NS, name, None).await.expect("a pass");
            self.world.settle();
        }
        self.object("kvbackups", name).expect("it is there")["status"].clone()
    }

    async fn keep_schedule(&self, life: &Life) -> Value {
        for _ in 0..3 {
            life.operator.keep_schedule(NS, "nightly", None).await.expect("a pass");
            self.world.settle();
        }
        self.object("kvbackupschedules", "nightly").expect("it is there")["status"].clone()
    }

    /// What the CronJob does when it is due.
    fn run_schedule(&self, job: &str) {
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

    fn message_of_restore(&self) -> String {
        self.status()["restore"]["message"].as_str().unwrap_or_default().to_owned()
    }
}

pub fn condition(status: &Value, kind: &str) -> (String, String) {
    let conditions = status["conditions"].as_array().expect("conditions");
    let found = conditions.iter().find(|held| held["type"] == kind).expect("of this type");
    let text = |field: &str| found[field].as_str().expect("a text").to_owned();
    (text("status"), text("reason"))
}

#[tokio::test]
async fn a_backup_waits_for_its_cluster_and_is_made_once() {
    let bench = Bench::new();
    let mut life = bench.life(None);
    bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
    let status = bench.back_up(&life, "one").await;
    assert_eq!((&status["phase"], bench.names("jobs").len()), (&json!("Pending"), 0));
    assert!(status["message"].as_str().unwrap().contains("no KVCluster demo"), "{status}");
    bench.create(|_| {});
    bench.rest(&mut life).await;
    let status = bench.back_up(&life, "one").await;
    assert_eq!(status["phase"], "Succeeded");
    assert_eq!(
        (&status["backup"], &status["keys"]),
        (&json!("2026-01-01T00-10-00Z"), &json!(1000))
    );
    assert_eq!(condition(&status, "Complete"), held("True", "Succeeded"));
    assert_eq!(condition(&status, "Ready").0, "True");
    bench.delete("jobs", "one-backup");
    // As 0.7 left it.
    bench.change("kvbackups", "one", |it| {
        it["status"]["conditions"].as_array_mut().unwrap().truncate(2);
    });
    assert_eq!(bench.back_up(&life, "one").await, status);
    assert_eq!(bench.names("jobs"), Vec::<String>::new(), "no second one is made");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn a_backup_says_what_it_waits_for_and_why_it_failed() {
    let bench = Bench::formed(|_| {}).await;
    let life = bench.life(None);
    let (reason, message) = ("CreateContainerConfigError", "secret \"s3\" not found");
    bench.outcome("one-backup", Outcome::Waits { reason, message });
    bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
    let status = bench.back_up(&life, "one").await;
    assert_eq!(status["phase"], "Running");
    assert!(status["message"].as_str().unwrap().contains(message), "{status}");
    assert_eq!(condition(&status, "Ready"), held("False", "Running"));
    bench.outcome("one-backup", Outcome::Fails("the bucket `backups` does not exist"));
    bench.world.settle();
    let status = bench.back_up(&life, "one").await;
    assert_eq!(status["phase"], "Failed");
    assert_eq!(status["message"], "the bucket `backups` does not exist");
    assert_eq!(condition(&status, "Failed"), held("True", "Failed"));
    assert_eq!(condition(&status, "Stalled"), held("True", "Failed"));
}

#[tokio::test]
async fn two_backups_of_a_cluster_are_made_one_after_the_other() {
    let bench = Bench::formed(|_| {}).await;
    let life = bench.life(None);
    bench.outcome("one-backup", Outcome::Runs);
    for name in ["one", "two"] {
        bench.ask("kvbackups", name, json!({"cluster": NAME, "place": place()}));
        bench.back_up(&life, name).await;
    }
    let status = bench.back_up(&life, "two").await;
    assert!(status["message"].as_str().unwrap().contains("waiting for Job one-backup"), "{status}");
    bench.world.holds().jobs.clear();
    bench.world.settle();
    assert_eq!(bench.back_up(&life, "two").await["phase"], "Succeeded");
}

#[tokio::test]
async fn a_job_of_somebody_else_is_left_alone() {
    let bench = Bench::formed(|_| {}).await;
    let template = json!({"metadata": {"labels": {}}, "spec": {"containers": [{"name": "x"}]}});
    bench.ask("jobs", "one-backup", json!({"template": template}));
    bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
    let status = bench.back_up(&bench.life(None), "one").await;
    assert_eq!(status["phase"], "Pending");
    assert!(status["message"].as_str().unwrap().contains("another owner"), "{status}");
}

#[tokio::test]
async fn a_schedule_tells_of_successes_failures_and_their_absence() {
    let bench = Bench::formed(|_| {}).await;
    let mut life = bench.life(None);
    let spec = json!({"cluster": NAME, "schedule": "0 4 * * *", "keep": 7, "place": place()});
    bench.ask("kvbackupschedules", "nightly", spec);
    let status = bench.keep_schedule(&life).await;
    assert_eq!(condition(&status, "Valid"), held("True", "Accepted"));
    assert_eq!(condition(&status, "BackupOverdue"), held("False", "InTime"));
    let cron = bench.object("cronjobs", "nightly-backup").expect("it is made");
    assert_eq!(cron["spec"]["concurrencyPolicy"], "Forbid");
    assert_eq!(condition(&bench.keep_schedule(&life).await, "Ready"), held("True", "Applied"));
    let writes = life.process.writes();
    bench.keep_schedule(&life).await;
    assert_eq!(life.process.writes(), writes, "nothing changed, so nothing is written");

    bench.outcome("nightly-backup-1", Outcome::Fails("no route"));
    bench.run_schedule("nightly-backup-1");
    let status = bench.keep_schedule(&life).await;
    assert_eq!(status["lastFailure"]["message"], "no route");
    life.operator.clock = std::sync::Arc::new(|| "2026-01-02T13:00:00Z".parse().expect("a time"));
    let status = bench.keep_schedule(&life).await;
    assert_eq!(condition(&status, "BackupOverdue"), held("True", "Overdue"));
    let page = life.operator.metrics.page().unwrap();
    let labels = r#"{kvcluster="default/demo",schedule="nightly"}"#;
    assert!(page.contains(&format!("kvasir_operator_backup_overdue{labels} 1")), "{page}");

    life.operator.clock = std::sync::Arc::new(|| "2026-01-01T01:00:00Z".parse().expect("a time"));
    bench.run_schedule("nightly-backup-2");
    bench.keep_schedule(&life).await;
    bench.delete("jobs", "nightly-backup-2");
    let status = bench.keep_schedule(&life).await;
    assert_eq!(status["lastBackup"]["name"], "2026-01-01T00-10-00Z");
    assert_eq!(condition(&status, "BackupOverdue"), held("False", "InTime"));

    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.keep_schedule(&life).await;
    let cron = bench.object("cronjobs", "nightly-backup").expect("it is there");
    let pod = &cron["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["image"], "kvasir:2.0.0", "it follows the cluster");
    assert_eq!(cron["spec"]["suspend"], true, "nothing begins while the cluster sleeps");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn a_schedule_that_kubernetes_refuses_says_so() {
    let bench = Bench::formed(|_| {}).await;
    let life = bench.life(None);
    let spec = json!({"cluster": NAME, "schedule": "often", "place": place()});
    bench.ask("kvbackupschedules", "nightly", spec);
    let failure = Failure::new(422, "Invalid", "spec.schedule: Invalid value: \"often\"");
    bench.world.api.state().faults.push(Fault {
        verb: "patch",
        plural: "cronjobs",
        times: 1,
        failure,
    });
    let refused = life.operator.keep_schedule(NS, "nightly", None).await;
    let Err(PassError::Write(error)) = refused else { panic!("{refused:?}") };
    let refused = Some(error.to_string());
    life.operator.keep_schedule(NS, "nightly", refused).await.expect("a pass");
    let status = bench.object("kvbackupschedules", "nightly").unwrap()["status"].clone();
    assert_eq!(condition(&status, "Valid"), held("False", "ObjectRefused"));
    assert_eq!(condition(&status, "Stalled"), held("True", "ObjectRefused"));
}

#[tokio::test]
async fn a_new_cluster_begins_with_a_backup_and_restores_it_once() {
    let bench = Bench::new();
    bench.outcome(RESTORE, Outcome::Runs);
    bench.create(|spec| spec["restoreFrom"] = json!({"place": place()}));
    let mut life = bench.life(None);
    bench.rest(&mut life).await;
    assert_eq!(bench.condition("Ready"), held("False", "Restoring"));
    assert_eq!(bench.condition("Available").0, "True");
    assert_eq!(bench.status()["phase"], "Restoring");

    // Other work goes on meanwhile.
    bench.edit(|spec| spec["nodes"] = json!(4));
    bench.rest(&mut life).await;
    assert_eq!(bench.world.nodes().document().unwrap().members.len(), 4);
    bench.world.holds().jobs.clear();
    bench.rest(&mut life).await;
    assert_eq!(bench.condition("Ready"), held("True", "AllNodesServe"));
    let restored = bench.status()["restore"].clone();
    assert_eq!((&restored["phase"], &restored["keys"]), (&json!("Succeeded"), &json!(1000)));

    bench.delete("jobs", RESTORE);
    bench.rest(&mut bench.life(None)).await;
    assert_eq!(bench.names("jobs"), Vec::<String>::new(), "it is never restored again");
    assert_eq!(bench.status()["restore"], restored);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn a_restore_that_failed_is_tried_again_when_its_cause_is_repaired() {
    let bench = Bench::new();
    bench.outcome(RESTORE, Outcome::Fails("there is no complete backup in s3://backups/demo"));
    bench.create(|spec| spec["restoreFrom"] = json!({"place": place()}));
    let mut life = bench.life(None);
    bench.rest(&mut life).await;
    assert_eq!(bench.condition("Ready"), held("False", "RestoreFailed"));
    assert_eq!(bench.condition("Degraded"), held("True", "RestoreFailed"));
    assert!(bench.message_of_restore().contains("no complete backup"));
    let first = bench.object("jobs", RESTORE).unwrap()["metadata"]["uid"].clone();

    bench.world.holds().jobs.clear();
    bench.edit(|spec| spec["restoreFrom"]["place"]["s3"]["prefix"] = json!("shop"));
    bench.rest(&mut life).await;
    assert_eq!(bench.condition("Ready").0, "True");
    let second = bench.object("jobs", RESTORE).unwrap();
    assert_ne!(second["metadata"]["uid"], first);
    let arguments = &second["spec"]["template"]["spec"]["containers"][0]["args"];
    assert_eq!(arguments[2], "s3://backups/shop");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn a_cluster_may_be_used_without_the_backup_that_cannot_be_had() {
    let bench = Bench::new();
    bench.outcome(RESTORE, Outcome::Fails("bucket `cart` holds data"));
    bench.create(|spec| spec["restoreFrom"] = json!({"place": place()}));
    bench.rest(&mut bench.life(None)).await;
    assert!(bench.is_locked());
    bench.edit(|spec| drop(spec.as_object_mut().unwrap().remove("restoreFrom")));
    bench.rest(&mut bench.life(None)).await;
    assert!(!bench.is_locked() && bench.status()["restore"].is_null());
    assert_eq!(bench.condition("Ready"), held("True", "AllNodesServe"));
    assert_eq!(bench.names("jobs"), Vec::<String>::new());
}

#[tokio::test]
async fn a_restore_stops_while_the_cluster_sleeps() {
    let bench = Bench::new();
    bench.outcome(RESTORE, Outcome::Runs);
    bench.create(|spec| spec["restoreFrom"] = json!({"place": place()}));
    bench.rest(&mut bench.life(None)).await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.rest(&mut bench.life(None)).await;
    assert_eq!(bench.status()["phase"], "Hibernated");
    assert_eq!(bench.names("jobs"), Vec::<String>::new());
    bench.world.holds().jobs.clear();
    bench.edit(|spec| spec["hibernated"] = json!(false));
    bench.rest(&mut bench.life(None)).await;
    assert_eq!(bench.condition("Ready"), held("True", "AllNodesServe"));
    assert_eq!(bench.status()["restore"]["phase"], "Succeeded");
}

#[tokio::test]
async fn no_backup_starts_before_the_restore_has_succeeded() {
    // Nodes of 0.6 would refuse to be formed locked.
    for (image, locks) in [("kvasir:0.7.0", true), ("kvasir:0.6.0", false)] {
        let bench = Bench::new();
        bench.outcome(RESTORE, Outcome::Fails("there is no complete backup `misspelt`"));
        bench.create(|spec| {
            (spec["restoreFrom"], spec["image"]) = (json!({"place": place()}), json!(image))
        });
        bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
        bench.ask(
            "kvbackupschedules",
            "nightly",
            json!({"cluster": NAME, "schedule": "* * * * *", "keep": 1, "place": place()}),
        );
        let mut life = bench.life(None);
        for (waits, phase) in [(true, "Pending"), (false, "Succeeded")] {
            bench.rest(&mut life).await;
            assert_eq!(bench.is_locked(), waits && locks);
            assert_eq!(bench.back_up(&life, "one").await["phase"], phase);
            assert_eq!(bench.keep_schedule(&life).await.to_string().contains("restoreFrom"), waits);
            assert_eq!(
                bench.object("cronjobs", "nightly-backup").unwrap()["spec"]["suspend"],
                waits
            );
            bench.world.holds().jobs.clear();
            bench.delete("jobs", RESTORE);
        }
    }
}

#[tokio::test]
async fn a_claim_for_backups_does_not_go_with_the_cluster_whose_label_it_has() {
    let bench =
        Bench::formed(|spec| spec["storage"]["retention"] = json!({"whenDeleted": "Delete"})).await;
    let of_node =
        bench.object("persistentvolumeclaims", &bench.names("persistentvolumeclaims")[0]).unwrap();
    assert!(of_node["metadata"]["ownerReferences"].is_array());
    let claim =
        json!({"metadata": {"labels": of_node["metadata"]["labels"]}, "spec": of_node["spec"]});
    bench
        .world
        .api
        .with_store(|store| store.create(key("persistentvolumeclaims", NS, "backups-7"), claim))
        .unwrap();
    bench.rest(&mut bench.life(None)).await;
    assert!(
        bench.object("persistentvolumeclaims", "backups-7").unwrap()["metadata"]["ownerReferences"]
            .is_null()
    );
}

#[tokio::test]
async fn a_corrected_schedule_drops_its_stuck_job_but_not_a_running_one() {
    let bench = Bench::formed(|_| {}).await;
    let life = bench.life(None);
    let spec =
        json!({"cluster": NAME, "schedule": "* * * * *", "place": {"volume": {"claim": "typo"}}});
    bench.ask("kvbackupschedules", "nightly", spec);
    bench.keep_schedule(&life).await;
    let message = "persistentvolumeclaim typo not found";
    bench.outcome("first", Outcome::Waits { reason: "Unschedulable", message });
    bench.run_schedule("first");
    let status = bench.keep_schedule(&life).await;
    assert_eq!(condition(&status, "Degraded"), held("True", "JobStuck"));
    assert!(status.to_string().contains(message), "{status}");
    bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
    assert!(bench.back_up(&life, "one").await["message"].to_string().contains(message));

    bench.change("kvbackupschedules", "nightly", |it| it["spec"]["place"] = place());
    assert_eq!(condition(&bench.keep_schedule(&life).await, "Degraded").0, "False");
    assert_eq!(bench.back_up(&life, "one").await["phase"], "Succeeded");

    bench.outcome("second", Outcome::Runs);
    bench.run_schedule("second");
    bench.change("kvbackupschedules", "nightly", |it| it["spec"]["keep"] = json!(3));
    bench.keep_schedule(&life).await;
    assert_eq!(bench.names("jobs"), ["one-backup", "second"]);
}

#[tokio::test]
async fn a_backup_that_a_quota_rejects_says_so_and_starts_once_it_has_limits() {
    let bench = Bench::formed(|_| {}).await;
    let life = bench.life(None);
    bench.ask("kvbackups", "one", json!({"cluster": NAME, "place": place()}));
    // The world takes no turn, so the Job gets no pod.
    life.operator.back_up(NS, "one", None).await.unwrap();
    bench.warn("jobs", "one-backup", "FailedCreate", "must specify limits.cpu");
    life.operator.back_up(NS, "one", None).await.unwrap();
    let message = bench.object("kvbackups", "one").unwrap()["status"]["message"].to_string();
    assert!(message.contains("limits.cpu; adjust spec.jobs"), "{message}");
    bench.edit(|spec| spec["jobs"]["resources"]["limits"] = json!({"cpu": "1"}));
    assert_eq!(bench.back_up(&life, "one").await["phase"], "Succeeded");
    let job = bench.object("jobs", "one-backup").unwrap();
    assert_eq!(job["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");
}

#[tokio::test]
async fn a_restored_cluster_on_its_retained_volumes_is_told_to_drop_restore_from() {
    let restored = |spec: &mut Value| spec["restoreFrom"] = json!({"place": place()});
    let bench = Bench::formed(restored).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.outcome(
        RESTORE,
        Outcome::Fails(
            "nothing was restored: the cluster already contains data; restore into a new cluster",
        ),
    );
    bench.create(restored);
    bench.rest(&mut bench.life(None)).await;
    for kind in ["Ready", "Degraded"] {
        assert!(
            bench.message(kind).ends_with("remove spec.restoreFrom to use that data"),
            "{}",
            bench.status()
        );
    }
    bench.edit(|spec| drop(spec.as_object_mut().unwrap().remove("restoreFrom")));
    bench.rest(&mut bench.life(None)).await;
    assert_eq!(bench.condition("Ready").0, "True");
}

#[tokio::test(start_paused = true)]
async fn a_schedule_is_suspended_as_soon_as_its_cluster_hibernates() {
    let bench = Bench::formed(|_| {}).await;
    bench.ask(
        "kvbackupschedules",
        "nightly",
        json!({"cluster": NAME, "schedule": "@daily", "place": place()}),
    );
    let run =
        kvasir_operator::controller::run(bench.life(None).operator, None, std::future::pending());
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
