//! What the containers are told, and that Kubernetes knows every field.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

fn cluster(more: Value) -> KVCluster {
    let mut spec = json!({
        "nodes": 3, "clusterName": "demo", "image": "kvasir:1", "storage": {"size": "20Gi"},
    });
    super::super::overlay::overlay(&mut spec, &more);
    read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo", "namespace": "prod", "uid": "u-1"}, "spec": spec}))
}

fn asked(place: Value) -> KVBackup {
    read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVBackup",
        "metadata": {"name": "one", "namespace": "prod", "uid": "u-2"},
        "spec": {"cluster": "demo", "place": place, "buckets": ["cart", "$(HOME)"]}}))
}

fn read<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("the right types")
}

fn s3() -> Value {
    json!({"s3": {"bucket": "backups", "prefix": "/prod/demo/", "endpoint": "https://s3.local:9000",
        "region": "eu", "credentialsSecret": "keys", "caSecret": "s3-ca"}})
}

fn container(job: &Value) -> &Value {
    &job["spec"]["template"]["spec"]["containers"][0]
}

fn arguments(job: &Value) -> Vec<&str> {
    let words = container(job)["args"].as_array().expect("arguments");
    words.iter().map(|word| word.as_str().expect("a word")).collect()
}

/// Fields that Kubernetes does not know would be dropped without a word.
fn known<K: DeserializeOwned + Serialize>(object: &Value) {
    let read: K = read(object.clone());
    let kept = serde_json::to_value(read).expect("JSON");
    let mut fields = Vec::new();
    lost("", object, &kept, &mut fields);
    assert_eq!(fields, Vec::<String>::new());
}

fn lost(path: &str, given: &Value, kept: &Value, found: &mut Vec<String>) {
    match given {
        Value::Object(given) => given.iter().for_each(|(name, value)| {
            lost(&format!("{path}.{name}"), value, &kept[name], found);
        }),
        Value::Array(given) => given.iter().enumerate().for_each(|(at, value)| {
            lost(&format!("{path}[{at}]"), value, &kept[at], found);
        }),
        given => found.extend((given != kept).then(|| path.to_owned())),
    }
}

#[test]
fn kubernetes_knows_every_field() {
    let secured = json!({"tls": {}, "access": {"secretName": "users"}});
    let volume = json!({"volume": {"claim": "disk", "path": "demo"}});
    for cluster in [cluster(json!({})), cluster(secured)] {
        for place in [s3(), volume.clone()] {
            known::<Job>(&backup(&cluster, &asked(place.clone())));
            known::<Job>(&restore(&cluster, &read(json!({"place": place}))));
            let spec = json!({"cluster": "demo", "schedule": "@daily", "timeZone": "Asia/Tokyo",
                "keep": 7, "place": place});
            let asked =
                read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVBackupSchedule",
                "metadata": {"name": "nightly", "namespace": "prod", "uid": "u-3"}, "spec": spec}));
            let cron = schedule(&cluster, &asked);
            known::<CronJob>(&cron);
            let words = arguments(&cron["spec"]["jobTemplate"]);
            assert!(words.contains(&"--keep=7"), "{words:?}");
        }
    }
}

#[test]
fn a_plain_cluster_is_read_without_a_token() {
    let job = backup(&cluster(json!({})), &asked(s3()));
    assert_eq!(
        arguments(&job),
        [
            "backup",
            "create",
            "s3://backups/prod/demo",
            "--bucket=cart",
            "--bucket=$$(HOME)",
            "--run=$(JOB_NAME)",
            "--server=http://demo.prod.svc:8098",
            "--report=/dev/termination-log",
        ]
    );
    let variables = container(&job)["env"].as_array().expect("variables");
    let names: Vec<&str> = variables.iter().filter_map(|it| it["name"].as_str()).collect();
    let expected = [
        "AWS_ENDPOINT_URL",
        "AWS_REGION",
        "AWS_CA_BUNDLE",
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "JOB_NAME",
    ];
    assert_eq!(names, expected);
    let identified = backup(&cluster(json!({})), &asked(json!({"s3": {"bucket": "backups"}})));
    let label = "metadata.labels['batch.kubernetes.io/job-name']";
    let own_name = json!({"name": "JOB_NAME", "valueFrom": {"fieldRef": {"fieldPath": label}}});
    assert_eq!(container(&identified)["env"], json!([own_name]));
}

#[test]
fn certificates_and_tokens_go_where_they_are_needed() {
    let told = |cluster: &KVCluster| {
        let words = backup(cluster, &asked(s3()));
        let words = arguments(&words).join(" ");
        ["https://demo.prod.svc:8098", "--ca=/etc/kvasir/ca/ca.crt", "--token-file="]
            .map(|word| words.contains(word))
    };
    assert_eq!(told(&cluster(json!({"tls": {}}))), [true, true, false]);
    assert_eq!(told(&cluster(json!({"tls": {"clients": "Off"}}))), [false, false, false]);
    let users = json!({"secretName": "users"});
    assert_eq!(told(&cluster(json!({"access": users}))), [false, false, true]);
    // On the way from plain to encrypted, what is in force now counts.
    let mut changing = cluster(json!({"tls": {"clients": "Require"}}));
    changing.status = Some(read(json!({"tls": {"peers": "Off", "clients": "Off",
        "expiresAt": "2026-01-01T00:00:00Z", "authorityExpiresAt": "2026-01-01T00:00:00Z"}})));
    assert_eq!(told(&changing), [false, false, false]);
    let own = cluster(json!({"tls": {"secretName": "mine"}}));
    let job = backup(&own, &asked(s3()));
    let volumes = job["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(volumes.contains("mine") && !volumes.contains("tls.key"), "{volumes}");
    let restore = restore(&cluster(json!({})), &read(json!({"place": s3(), "backup": "b"})));
    let words = arguments(&restore);
    assert_eq!(words[..4], ["backup", "restore", "s3://backups/prod/demo", "b"]);
    assert!(words.contains(&"--token-file=/etc/kvasir/admin/token"), "{words:?}");
}

#[test]
fn pods_of_jobs_are_clients_and_no_nodes() {
    let clients = json!([{"podSelector": {"matchLabels": {"app": "shop"}}}]);
    let cluster = cluster(json!({"networkPolicy": {"clients": clients}}));
    let job = backup(&cluster, &asked(s3()));
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels.get(names::CLUSTER), None, "Services, budgets and the operator go by it");
    assert_eq!(labels[names::JOB_OF], "demo");
    let surroundings = crate::snapshot::Surroundings::default();
    let policy = super::super::network::policy(&cluster, &surroundings).expect("a policy");
    let from = policy["spec"]["ingress"][0]["from"].as_array().expect("clients");
    assert_eq!(from[1]["podSelector"]["matchLabels"], json!({names::JOB_OF: "demo"}));
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(container(&job)["securityContext"]["readOnlyRootFilesystem"], true);
}

#[test]
fn jobs_inherit_the_placement_of_the_nodes_unless_it_is_overridden() {
    let nodes = json!({
        "metadata": {"annotations": {"team": "shop"}, "labels": {"role": "node"}},
        "spec": {"tolerations": [{"key": "db"}], "nodeSelector": {"disk": "ssd"}, "containers": [{"name": "sidecar"}]},
    });
    let jobs = json!({"resources": {"limits": {"cpu": "1"}}, "podTemplate": {"spec": {"nodeSelector": {"pool": "batch"}}}});
    let cluster = cluster(json!({"podTemplate": nodes, "jobs": jobs}));
    for job in [backup(&cluster, &asked(s3())), restore(&cluster, &read(json!({"place": s3()})))] {
        let pod = &job["spec"]["template"];
        assert_eq!(pod["metadata"]["annotations"], nodes["metadata"]["annotations"]);
        assert_eq!(pod["spec"]["tolerations"], nodes["spec"]["tolerations"]);
        assert_eq!(pod["spec"]["nodeSelector"], json!({"pool": "batch"}));
        assert_eq!(container(&job)["resources"]["limits"], json!({"cpu": "1", "memory": "512Mi"}));
        assert!(
            pod["metadata"]["labels"]["role"].is_null() && pod["spec"]["containers"][1].is_null()
        );
    }
    assert_eq!(crate::render::check::check(&cluster.spec), []);
    let typo = self::cluster(json!({"jobs": {"podTemplate": {"spec": {"nodeSelektor": {}}}}}));
    assert!(
        crate::render::check::check(&typo.spec)[0]
            .to_string()
            .starts_with("spec.jobs.podTemplate.spec.nodeSelektor")
    );
}
