//! Jobs that back a cluster up or restore it: `kvasir backup` from the image of the nodes, as a client of theirs.

use serde_json::{Value, json};

use super::overlay::overlay;
use super::workload::{confined, security};
use super::{add_metadata, certificates, hash, names, owner};
use crate::crd::{KVBackup, KVBackupSchedule, KVCluster, Place, RestoreFrom, S3Place, VolumePlace};
use crate::snapshot::JobSeen;

/// The command, and the inputs, of the Job that abandons a restore.
pub const ABANDON: &str = "abandon";
/// The parts of the nodes' `podTemplate` that Jobs inherit. Labels and pod affinity are meant for the nodes alone.
pub const INHERITED: [&str; 7] = [
    "/metadata/annotations",
    "/spec/nodeSelector",
    "/spec/tolerations",
    "/spec/affinity/nodeAffinity",
    "/spec/priorityClassName",
    "/spec/runtimeClassName",
    "/spec/schedulerName",
];
/// Where the report goes: Kubernetes keeps it with the pod.
const REPORT: &str = "/dev/termination-log";
/// Variable with the name of the Job.
const JOB: &str = "JOB_NAME";
/// Where the volume with backups is mounted.
const BACKUPS: &str = "/backups";
/// Where the admin token is mounted.
const ADMIN_DIR: &str = "/etc/kvasir/admin";
/// Where the authorities of the nodes are mounted.
const CA_DIR: &str = "/etc/kvasir/ca";
/// Where those of the S3 server are.
const S3_CA_DIR: &str = "/etc/kvasir/s3-ca";
/// Tries of a Job: each goes on where the one before it ended.
const TRIES: i32 = 6;
/// Seconds that a restore may take.
const WEEK: i64 = 604_800;
/// Seconds that a scheduled backup may begin late, as when another one runs.
const LATE: i64 = 3_600;

/// What one container is to do.
struct Run<'a> {
    cluster: &'a KVCluster,
    place: Option<&'a Place>,
    /// Of its own, in the place of that of the nodes.
    service_account: Option<&'a str>,
    /// What comes after `kvasir backup`, the place being the second word.
    words: Vec<String>,
    /// Whether it shows the admin token.
    with_token: bool,
    deadline: i64,
}

/// The Job of a `KVBackup`.
pub fn backup(cluster: &KVCluster, asked: &KVBackup) -> Value {
    let spec = &asked.spec;
    let mut words = create(&spec.place, &spec.buckets, None);
    words.extend(spec.allow_without_quorum.then(|| "-r=one".to_owned()));
    let run = Run {
        cluster,
        place: Some(&spec.place),
        service_account: spec.service_account_name.as_deref(),
        words,
        with_token: cluster.spec.access.is_some(),
        deadline: spec.active_deadline_seconds,
    };
    let name = names::backup(asked.metadata.name.as_deref().unwrap_or_default());
    let mut job = object(cluster, "Job", &name, owner(asked));
    run.fill(&mut job);
    job
}

/// The CronJob of a `KVBackupSchedule`. One of a cluster that sleeps or awaits its restore begins nothing.
pub fn schedule(cluster: &KVCluster, asked: &KVBackupSchedule) -> Value {
    let spec = &asked.spec;
    let run = Run {
        cluster,
        place: Some(&spec.place),
        service_account: spec.service_account_name.as_deref(),
        words: create(&spec.place, &spec.buckets, spec.keep),
        with_token: cluster.spec.access.is_some(),
        deadline: spec.active_deadline_seconds,
    };
    let own_name = asked.metadata.name.as_deref().unwrap_or_default();
    let mut labels = labels(cluster);
    labels[names::SCHEDULE] = json!(own_name);
    let mut cron = object(cluster, "CronJob", &names::backup(own_name), owner(asked));
    cron["metadata"]["labels"] = labels.clone();
    cron["spec"] = json!({
        "schedule": spec.schedule,
        "suspend": spec.suspend || cluster.spec.hibernated || cluster.awaits_restore(),
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": LATE,
        "jobTemplate": {"metadata": {"labels": labels}},
    });
    run.fill(&mut cron["spec"]["jobTemplate"]);
    if let Some(zone) = &spec.time_zone {
        cron["spec"]["timeZone"] = json!(zone);
    }
    hash::sign(&mut cron);
    cron
}

/// The Job that restores a backup into a new cluster.
pub fn restore(cluster: &KVCluster, asked: &RestoreFrom) -> Value {
    let mut words = vec!["restore".to_owned(), address(&asked.place)];
    words.extend(asked.backup.clone());
    let run = Run {
        cluster,
        place: Some(&asked.place),
        service_account: asked.service_account_name.as_deref(),
        words,
        // It declares buckets.
        with_token: true,
        deadline: WEEK,
    };
    restore_job(&run, &restore_inputs(asked))
}

/// The Job that opens a cluster whose `spec.restoreFrom` was removed. It takes the name of the one that restores, so the two
/// never exist together.
pub fn abandon(cluster: &KVCluster) -> Value {
    let words = vec![ABANDON.to_owned()];
    restore_job(
        &Run {
            cluster,
            place: None,
            service_account: None,
            words,
            with_token: true,
            deadline: WEEK,
        },
        ABANDON,
    )
}

fn restore_job(run: &Run, inputs: &str) -> Value {
    let mut job = object(run.cluster, "Job", &names::restore(run.cluster), owner(run.cluster));
    job["metadata"]["annotations"][names::INPUTS] = json!(inputs);
    run.fill(&mut job);
    job
}

/// Tells the Job of one `spec.restoreFrom` from that of another.
pub fn restore_inputs(asked: &RestoreFrom) -> String {
    hash::of(&json!(asked))
}

fn create(place: &Place, buckets: &[String], keep: Option<i32>) -> Vec<String> {
    let mut words = vec!["create".to_owned(), address(place)];
    words.extend(buckets.iter().map(|bucket| format!("--bucket={bucket}")));
    words.extend(keep.map(|keep| format!("--keep={keep}")));
    words
}

/// The place as `kvasir backup` takes it.
fn address(place: &Place) -> String {
    let path = |first: &str, rest: Option<&String>| {
        let rest = rest.map_or("", |rest| rest.trim_matches('/'));
        if rest.is_empty() { first.to_owned() } else { format!("{first}/{rest}") }
    };
    match (&place.s3, &place.volume) {
        (Some(s3), _) => path(&format!("s3://{}", s3.bucket), s3.prefix.as_ref()),
        (None, volume) => path(BACKUPS, volume.as_ref().and_then(|volume| volume.path.as_ref())),
    }
}

fn object(cluster: &KVCluster, kind: &str, name: &str, owner: Value) -> Value {
    let mut object = json!({
        "apiVersion": "batch/v1",
        "kind": kind,
        "metadata": {
            "name": name,
            "namespace": cluster.metadata.namespace.as_deref().unwrap_or("default"),
            "labels": labels(cluster),
            "ownerReferences": [owner],
        },
    });
    add_metadata(&mut object, &cluster.spec.object_metadata);
    object
}

/// Labels of Jobs. Their pods have [`names::JOB_OF`] in the place of [`names::CLUSTER`].
fn labels(cluster: &KVCluster) -> Value {
    let mut labels = names::labels(cluster);
    labels.insert("app.kubernetes.io/name".to_owned(), json!("kvasir-backup"));
    Value::Object(labels)
}

/// Whether a Job is stuck on a spec that has changed since. Jobs are immutable, so it has to be replaced.
pub fn is_superseded(job: &JobSeen, wanted: &Value) -> bool {
    job.is_stuck() && wanted["metadata"]["annotations"][names::RENDERED] != job.spec_hash
}

impl Run<'_> {
    fn fill(&self, job: &mut Value) {
        job["spec"] = self.job();
        job["metadata"]["annotations"][names::RENDERED] = json!(hash::of(&job["spec"]));
    }

    /// `spec` of the Job.
    fn job(&self) -> Value {
        let mut labels = names::labels(self.cluster);
        labels.remove(names::CLUSTER);
        labels.insert("app.kubernetes.io/name".to_owned(), json!("kvasir-backup"));
        labels.insert(names::JOB_OF.to_owned(), json!(names::cluster(self.cluster)));
        let mut template = json!({"metadata": {"labels": labels}, "spec": self.pod()});
        add_metadata(&mut template, &self.cluster.spec.object_metadata);
        let spec = &self.cluster.spec;
        let (own, nodes) = (json!(spec.jobs.pod_template), json!(spec.pod_template));
        for path in INHERITED {
            if let Some(value) = own.pointer(path).or(nodes.pointer(path)) {
                overlay(
                    path.split('/').skip(1).fold(&mut template, |at, field| &mut at[field]),
                    value,
                );
            }
        }
        overlay(&mut template["spec"]["containers"][0]["resources"], &json!(spec.jobs.resources));
        json!({
            "backoffLimit": TRIES,
            "activeDeadlineSeconds": self.deadline,
            // A pod that its worker had to give up is no failed try. What cannot be used (2) or is not there (3) stays so.
            "podFailurePolicy": {"rules": [
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailJob", "onExitCodes": {
                    "containerName": names::CONTAINER, "operator": "In", "values": [2, 3],
                }},
            ]},
            "template": template,
        })
    }

    fn pod(&self) -> Value {
        let spec = &self.cluster.spec;
        let account = self.service_account.or(spec.service_account_name.as_deref());
        let mounts = self.mounts();
        let volumes: Vec<&Value> = mounts.iter().map(|(volume, _)| volume).collect();
        let mounted: Vec<&Value> = mounts.iter().map(|(_, mount)| mount).collect();
        let mut env = self.s3().map(environment).unwrap_or_default();
        env.extend(self.creates().then(own_job));
        json!({
            "restartPolicy": "Never",
            "serviceAccountName": account.unwrap_or(names::cluster(self.cluster)),
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "imagePullSecrets": spec.image_pull_secrets,
            "securityContext": security(spec.fixed_user),
            "containers": [{
                "name": names::CONTAINER,
                "image": spec.image,
                "imagePullPolicy": spec.image_pull_policy,
                "args": self.arguments(),
                "env": env,
                "resources": {
                    "requests": {"cpu": "100m", "memory": "128Mi"},
                    "limits": {"memory": "512Mi"},
                },
                "securityContext": confined(),
                "terminationMessagePath": REPORT,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": mounted,
            }],
            "volumes": volumes,
        })
    }

    fn s3(&self) -> Option<&S3Place> {
        self.place?.s3.as_ref()
    }

    fn creates(&self) -> bool {
        self.words.first().is_some_and(|word| word == "create")
    }

    fn arguments(&self) -> Vec<String> {
        let server = format!("--server={}", names::url(self.cluster));
        let mut all = vec!["backup".to_owned()];
        // Kubernetes would put a variable in the place of `$(NAME)`.
        all.extend(self.words.iter().map(|word| word.replace("$(", "$$(")));
        if self.creates() {
            // A pod goes on with what another one of its Job left, and with nothing that was begun for somebody else.
            all.push(format!("--run=$({JOB})"));
        }
        all.push(server);
        all.extend(self.place.map(|_| format!("--report={REPORT}")));
        if self.cluster.serves_tls() {
            all.push(format!("--ca={CA_DIR}/{}", certificates::AUTHORITIES));
        }
        if self.with_token {
            all.push(format!("--token-file={ADMIN_DIR}/{}", names::TOKEN));
        }
        all
    }

    /// Volumes, each with its mount.
    fn mounts(&self) -> Vec<(Value, Value)> {
        let read = |name: &str, mut source: Value, place: &str| {
            source["name"] = json!(name);
            (source, json!({"name": name, "mountPath": place, "readOnly": true}))
        };
        let authorities = |secret: &str| {
            let file = certificates::AUTHORITIES;
            json!({"secret": {"secretName": secret, "items": [{"key": file, "path": file}]}})
        };
        let mut all = Vec::new();
        if self.with_token {
            let secret = names::token_secret(self.cluster);
            all.push(read("admin", json!({"secret": {"secretName": secret}}), ADMIN_DIR));
        }
        if let Some(tls) = self.cluster.spec.tls.as_ref().filter(|_| self.cluster.serves_tls()) {
            let source = match &tls.secret_name {
                Some(secret) => authorities(secret),
                None => json!({"configMap": {"name": names::authorities(self.cluster)}}),
            };
            all.push(read("ca", source, CA_DIR));
        }
        if let Some(secret) = self.s3().and_then(|s3| s3.ca_secret.as_deref()) {
            all.push(read("s3-ca", authorities(secret), S3_CA_DIR));
        }
        if let Some(VolumePlace { claim, .. }) = self.place.and_then(|place| place.volume.as_ref())
        {
            let source = json!({"name": "backups", "persistentVolumeClaim": {"claimName": claim}});
            all.push((source, json!({"name": "backups", "mountPath": BACKUPS})));
        }
        all
    }
}

/// The name of the Job, as Kubernetes labels its pods.
fn own_job() -> Value {
    let label = "metadata.labels['batch.kubernetes.io/job-name']";
    json!({"name": JOB, "valueFrom": {"fieldRef": {"fieldPath": label}}})
}

/// How the S3 server is reached, in the variables that all its clients know.
fn environment(s3: &S3Place) -> Vec<Value> {
    let set = |name: &str, value: &str| json!({"name": name, "value": value.replace("$(", "$$(")});
    let mut all = Vec::new();
    all.extend(s3.endpoint.as_ref().map(|endpoint| set("AWS_ENDPOINT_URL", endpoint)));
    all.extend(s3.region.as_ref().map(|region| set("AWS_REGION", region)));
    let bundle = format!("{S3_CA_DIR}/{}", certificates::AUTHORITIES);
    all.extend(s3.ca_secret.as_ref().map(|_| set("AWS_CA_BUNDLE", &bundle)));
    for (name, optional) in [
        ("AWS_ACCESS_KEY_ID", false),
        ("AWS_SECRET_ACCESS_KEY", false),
        ("AWS_SESSION_TOKEN", true),
    ] {
        let Some(secret) = &s3.credentials_secret else { break };
        let mut key = json!({"name": secret, "key": name});
        if optional {
            key["optional"] = json!(true);
        }
        all.push(json!({"name": name, "valueFrom": {"secretKeyRef": key}}));
    }
    all
}

#[cfg(test)]
mod tests;
