//! Tests the arguments of backup Jobs, and that Kubernetes accepts every field.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

fn cluster(overrides: Value) -> KVCluster {
    let mut spec = json!({
        "nodes": 3, "clusterName": "demo", "image": "kvasir:1", "storage": {"size": "20Gi"},
    });
    super::super::overlay::overlay(&mut spec, &overrides);
    read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo", "namespace": "prod", "uid": "u-1"}, "spec": spec}))
}

fn backup_resource(destination: Value) -> KVBackup {
    read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVBackup",
        "metadata": {"name": "one", "namespace": "prod", "uid": "u-2"},
        "spec": {"cluster": "demo", "place": destination, "buckets": ["cart", "$(HOME)"]}}))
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
    let args = container(job)["args"].as_array().expect("arguments");
    args.iter().map(|arg| arg.as_str().expect("a string")).collect()
}

/// Asserts that Kubernetes defines every field of `object`. It would silently drop others.
fn assert_fields_known<K: DeserializeOwned + Serialize>(object: &Value) {
    let read: K = read(object.clone());
    let kept = serde_json::to_value(read).expect("JSON");
    let mut fields = Vec::new();
    collect_dropped_fields("", object, &kept, &mut fields);
    assert_eq!(fields, Vec::<String>::new());
}

fn collect_dropped_fields(path: &str, original: &Value, kept: &Value, found: &mut Vec<String>) {
    match original {
        Value::Object(original) => original.iter().for_each(|(name, value)| {
            collect_dropped_fields(&format!("{path}.{name}"), value, &kept[name], found);
        }),
        Value::Array(original) => original.iter().enumerate().for_each(|(at, value)| {
            collect_dropped_fields(&format!("{path}[{at}]"), value, &kept[at], found);
        }),
        original => found.extend((original != kept).then(|| path.to_owned())),
    }
}

#[test]
fn jobs_use_only_known_kubernetes_fields() {
    let secured = json!({"tls": {}, "access": {"secretName": "users"}});
    let volume = json!({"volume": {"claim": "disk", "path": "demo"}});
    for cluster in [cluster(json!({})), cluster(secured)] {
        for destination in [s3(), volume.clone()] {
            assert_fields_known::<Job>(&backup(&cluster, &backup_resource(destination.clone())));
            assert_fields_known::<Job>(&restore(&cluster, &read(json!({"place": destination}))));
            let spec = json!({"cluster": "demo", "schedule": "@daily", "timeZone": "Asia/Tokyo",
                "keep": 7, "place": destination});
            let resource =
                read(json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVBackupSchedule",
                "metadata": {"name": "nightly", "namespace": "prod", "uid": "u-3"}, "spec": spec}));
            let cron = schedule(&cluster, &resource);
            assert_fields_known::<CronJob>(&cron);
            let args = arguments(&cron["spec"]["jobTemplate"]);
            assert!(args.contains(&"--keep=7"), "{args:?}");
        }
    }
}

#[test]
fn backup_of_open_cluster_uses_no_token() {
    let job = backup(&cluster(json!({})), &backup_resource(s3()));
    assert_eq!(
        arguments(&job),
        [
            "backup",
            "create",
            "s3://backups/prod/demo",
            "--bucket=cart",
            "--bucket=$$(HOME)",
            "--full",
            "--run=$(JOB_NAME)",
            "--server=http://demo.prod.svc:8098",
            "--report=/dev/termination-log",
        ]
    );
    let variables = container(&job)["env"].as_array().expect("variables");
    let names: Vec<&str> =
        variables.iter().filter_map(|variable| variable["name"].as_str()).collect();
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
    let identified =
        backup(&cluster(json!({})), &backup_resource(json!({"s3": {"bucket": "backups"}})));
    let label = "metadata.labels['batch.kubernetes.io/job-name']";
    let own_name = json!({"name": "JOB_NAME", "valueFrom": {"fieldRef": {"fieldPath": label}}});
    assert_eq!(container(&identified)["env"], json!([own_name]));
}

#[test]
fn reuse_of_files_is_limited_with_every_image() {
    let volume = json!({"volume": {"claim": "disk"}});
    for (level, mut spec, expected) in [
        (10, json!({"place": s3()}), None),
        (10, json!({"place": s3(), "maxFileAgeSeconds": 3600}), Some("--max-file-age=3600s")),
        (10, json!({"place": s3(), "maxFileAgeSeconds": 3600, "full": true}), Some("--full")),
        (9, json!({"place": s3()}), Some("--full")),
        (9, json!({"place": volume}), None),
        (9, json!({"place": volume, "maxFileAgeSeconds": 3600}), Some("--full")),
    ] {
        let mut cluster = cluster(json!({}));
        cluster.status.get_or_insert_default().feature_level = Some(level);
        (spec["cluster"], spec["schedule"]) = (json!("demo"), json!("@daily"));
        let once = backup(&cluster, &KVBackup::new("one", read(spec.clone())));
        let cron = schedule(&cluster, &KVBackupSchedule::new("nightly", read(spec.clone())));
        for job in [&once, &cron["spec"]["jobTemplate"]] {
            let mut found = arguments(job);
            found.retain(|arg| *arg == "--full" || arg.starts_with("--max-file-age"));
            assert_eq!(found, Vec::from_iter(expected), "level {level}: {spec}");
        }
    }
}

#[test]
fn jobs_get_ca_and_token_only_when_needed() {
    let uses_tls_ca_token = |cluster: &KVCluster| {
        let args = backup(cluster, &backup_resource(s3()));
        let args = arguments(&args).join(" ");
        ["https://demo.prod.svc:8098", "--ca=/etc/kvasir/ca/ca.crt", "--token-file="]
            .map(|arg| args.contains(arg))
    };
    assert_eq!(uses_tls_ca_token(&cluster(json!({"tls": {}}))), [true, true, false]);
    assert_eq!(
        uses_tls_ca_token(&cluster(json!({"tls": {"clients": "Off"}}))),
        [false, false, false]
    );
    let users = json!({"secretName": "users"});
    assert_eq!(uses_tls_ca_token(&cluster(json!({"access": users}))), [false, false, true]);
    // While TLS is being enabled, the level currently in effect applies.
    let mut changing = cluster(json!({"tls": {"clients": "Require"}}));
    changing.status = Some(read(json!({"tls": {"peers": "Off", "clients": "Off",
        "expiresAt": "2026-01-01T00:00:00Z", "authorityExpiresAt": "2026-01-01T00:00:00Z"}})));
    assert_eq!(uses_tls_ca_token(&changing), [false, false, false]);
    let own = cluster(json!({"tls": {"secretName": "mine"}}));
    let job = backup(&own, &backup_resource(s3()));
    let volumes = job["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(volumes.contains("mine") && !volumes.contains("tls.key"), "{volumes}");
    let restore = restore(&cluster(json!({})), &read(json!({"place": s3(), "backup": "b"})));
    let args = arguments(&restore);
    assert_eq!(args[..4], ["backup", "restore", "s3://backups/prod/demo", "b"]);
    assert!(args.contains(&"--token-file=/etc/kvasir/admin/token"), "{args:?}");
}

#[test]
fn job_pods_are_labelled_as_clients() {
    let clients = json!([{"podSelector": {"matchLabels": {"app": "shop"}}}]);
    let cluster = cluster(json!({"networkPolicy": {"clients": clients}}));
    let job = backup(&cluster, &backup_resource(s3()));
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels.get(names::CLUSTER), None, "Services, budgets and the operator select by it");
    assert_eq!(labels[names::JOB_OF], "demo");
    let env = crate::snapshot::OperatorEnv::default();
    let policy = super::super::network::policy(&cluster, &env).expect("a policy");
    let from = policy["spec"]["ingress"][0]["from"].as_array().expect("clients");
    assert_eq!(from[1]["podSelector"]["matchLabels"], json!({names::JOB_OF: "demo"}));
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(container(&job)["securityContext"]["readOnlyRootFilesystem"], true);
}

#[test]
fn jobs_inherit_node_placement_unless_overridden() {
    let nodes = json!({
        "metadata": {"annotations": {"team": "shop"}, "labels": {"role": "node"}},
        "spec": {"tolerations": [{"key": "db"}], "nodeSelector": {"disk": "ssd"}, "containers": [{"name": "sidecar"}]},
    });
    let jobs = json!({"resources": {"limits": {"cpu": "1"}}, "podTemplate": {"spec": {"nodeSelector": {"pool": "batch"}}}});
    let cluster = cluster(json!({"podTemplate": nodes, "jobs": jobs}));
    for job in
        [backup(&cluster, &backup_resource(s3())), restore(&cluster, &read(json!({"place": s3()})))]
    {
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

#[test]
fn jobs_take_labels_and_variables() {
    let proxy = json!({"name": "HTTPS_PROXY", "value": "http://proxy:3128"});
    let sources = json!([{"secretRef": {"name": "proxy"}}]);
    let cluster = cluster(json!({"jobs": {"podTemplate": {
        "metadata": {"labels": {"sidecar.istio.io/inject": "false"}},
        "spec": {"containers": [
            {"name": "kvasir", "env": [proxy, {"name": "AWS_REGION", "value": "us"}], "envFrom": sources},
        ]},
    }}}));
    assert_eq!(crate::render::check::check(&cluster.spec), []);
    for job in
        [backup(&cluster, &backup_resource(s3())), restore(&cluster, &read(json!({"place": s3()})))]
    {
        assert_fields_known::<Job>(&job);
        let labels = &job["spec"]["template"]["metadata"]["labels"];
        assert_eq!(labels["sidecar.istio.io/inject"], "false");
        let env = container(&job)["env"].as_array().expect("variables");
        assert!(env.contains(&proxy) && container(&job)["envFrom"] == sources, "{env:?}");
        let regions = env.iter().filter(|variable| variable["name"] == "AWS_REGION");
        assert_eq!(Vec::from_iter(regions.map(|region| &region["value"])), ["eu"]);
    }
}

#[test]
fn reserved_labels_and_variables_are_refused_and_never_rendered() {
    let label = |name: &str, value: Value| json!({"metadata": {"labels": {name: value}}});
    let containers = |container: Value| json!({"spec": {"containers": [container]}});
    let variable = |name: &str, value: Value| {
        containers(json!({"name": "kvasir", "env": [{"name": name, "value": value}]}))
    };
    let pod = |spec| backup(&cluster(spec), &backup_resource(s3()))["spec"]["template"].clone();
    let assert_refused = |template: &Value, expected: &str| {
        let spec = cluster(json!({"jobs": {"podTemplate": template}})).spec;
        let errors = crate::render::check::check(&spec);
        assert!(errors.len() == 1 && errors[0].to_string().contains(expected), "{errors:?}");
    };
    for (template, expected) in [
        (label(names::CLUSTER, json!("demo")), "labels[kvasir.dev/cluster] is reserved"),
        (label(names::JOB_OF, json!("other")), "labels[kvasir.dev/job-of] is reserved"),
        (label("batch.kubernetes.io/job-name", json!("x")), "job-name] is reserved"),
        (variable("JOB_NAME", json!("x")), "env[JOB_NAME] is reserved"),
        (variable("KVASIR_TOKEN", json!("x")), "env[KVASIR_TOKEN] is reserved"),
        (containers(json!({"name": "sidecar"})), "containers[sidecar] is not supported"),
        (containers(json!({"name": "kvasir", "image": "x"})), "image is not supported"),
    ] {
        assert_refused(&template, expected);
        assert_eq!(pod(json!({"jobs": {"podTemplate": template}})), pod(json!({})));
    }
    assert_refused(&label("inject", json!(false)), "labels[inject] must be a string");
    assert_refused(&variable("PORT", json!(1)), "env[PORT].value must be a string");
    let everywhere = json!({"objectMetadata": {"labels": {names::CLUSTER: "demo"}}});
    assert_eq!(pod(everywhere), pod(json!({})));
}

#[test]
fn default_job_resources_give_way() {
    let rendered = |resources: Value| {
        let cluster = cluster(json!({"jobs": {"resources": resources}}));
        container(&backup(&cluster, &backup_resource(s3())))["resources"].clone()
    };
    assert_eq!(
        rendered(json!({"requests": {"cpu": 0.5, "memory": "2Gi"}})),
        json!({"requests": {"cpu": "0.5", "memory": "2Gi"}, "limits": {"memory": "2Gi"}})
    );
    assert_eq!(
        rendered(json!({"limits": {"memory": "64Mi"}})),
        json!({"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "64Mi"}})
    );
}
