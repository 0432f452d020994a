//! Renders backup and restore Jobs, which run `kvasir backup` from the nodes' image.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use super::compare::exceeds;
use super::overlay::overlay;
use super::workload::{container_security_context, pod_security_context};
use super::{add_metadata, certificates, hash, metadata, names, owner_reference};
use crate::crd::{
    Destination, JobResources, KVBackup, KVBackupSchedule, KVCluster, RestoreFrom, S3Destination,
    VolumeDestination,
};
use crate::snapshot::ObservedJob;

/// The subcommand that abandons a restore. Also that Job's [`names::INPUTS`] annotation.
pub const ABANDON: &str = "abandon";
/// The parts of the nodes' `podTemplate` that Jobs inherit. Labels and pod affinity are left out.
pub const INHERITED: [&str; 7] = [
    "/metadata/annotations",
    "/spec/nodeSelector",
    "/spec/tolerations",
    "/spec/affinity/nodeAffinity",
    "/spec/priorityClassName",
    "/spec/runtimeClassName",
    "/spec/schedulerName",
];
/// Kubernetes stores this file in the pod's status.
const REPORT_PATH: &str = "/dev/termination-log";
const JOB_NAME_VAR: &str = "JOB_NAME";
const BACKUPS_DIR: &str = "/backups";
const ADMIN_DIR: &str = "/etc/kvasir/admin";
const CA_DIR: &str = "/etc/kvasir/ca";
const S3_CA_DIR: &str = "/etc/kvasir/s3-ca";
/// Retries of a Job. Each resumes where the previous attempt stopped.
const BACKOFF_LIMIT: i32 = 6;
const RESTORE_DEADLINE_SECONDS: i64 = 604_800;
/// How late a scheduled backup may start, for example because another is still running.
const STARTING_DEADLINE_SECONDS: i64 = 3_600;
/// The feature level from which every image limits the age of reused files.
const FILE_AGE_LEVEL: i32 = 10;

struct BackupJob<'a> {
    cluster: &'a KVCluster,
    destination: Option<&'a Destination>,
    /// Overrides the nodes' ServiceAccount.
    service_account: Option<&'a str>,
    /// The arguments after `kvasir backup`. The second is the destination.
    args: Vec<String>,
    /// Whether the Job authenticates with the admin token.
    with_token: bool,
    deadline: i64,
}

pub fn backup(cluster: &KVCluster, resource: &KVBackup) -> Value {
    let spec = &resource.spec;
    let mut args = create_args(&spec.place, &spec.buckets, None);
    args.extend(reuse_arg(cluster, &spec.place, spec.full, spec.max_file_age_seconds));
    args.extend(spec.allow_without_quorum.then(|| "-r=one".to_owned()));
    let backup_job = BackupJob {
        cluster,
        destination: Some(&spec.place),
        service_account: spec.service_account_name.as_deref(),
        args,
        with_token: cluster.spec.access.is_some(),
        deadline: spec.active_deadline_seconds,
    };
    let name = names::backup(resource.metadata.name.as_deref().unwrap_or_default());
    let mut job = object(cluster, "Job", &name, owner_reference(resource));
    backup_job.fill(&mut job);
    job
}

/// Renders a schedule's CronJob, suspended while the cluster hibernates or awaits its restore.
pub fn schedule(cluster: &KVCluster, resource: &KVBackupSchedule) -> Value {
    let spec = &resource.spec;
    let mut args = create_args(&spec.place, &spec.buckets, spec.keep);
    args.extend(reuse_arg(cluster, &spec.place, spec.full, spec.max_file_age_seconds));
    let backup_job = BackupJob {
        cluster,
        destination: Some(&spec.place),
        service_account: spec.service_account_name.as_deref(),
        args,
        with_token: cluster.spec.access.is_some(),
        deadline: spec.active_deadline_seconds,
    };
    let own_name = resource.metadata.name.as_deref().unwrap_or_default();
    let mut labels = labels(cluster);
    labels[names::SCHEDULE] = json!(own_name);
    let mut cron = object(cluster, "CronJob", &names::backup(own_name), owner_reference(resource));
    cron["metadata"]["labels"] = labels.clone();
    cron["spec"] = json!({
        "schedule": spec.schedule,
        "suspend": spec.suspend || cluster.spec.hibernated || cluster.awaits_restore(),
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": STARTING_DEADLINE_SECONDS,
        "jobTemplate": {"metadata": {"labels": labels}},
    });
    backup_job.fill(&mut cron["spec"]["jobTemplate"]);
    if let Some(zone) = &spec.time_zone {
        cron["spec"]["timeZone"] = json!(zone);
    }
    hash::annotate(&mut cron);
    cron
}

/// Renders the Job that restores a backup into a new cluster.
pub fn restore(cluster: &KVCluster, source: &RestoreFrom) -> Value {
    let mut args = vec!["restore".to_owned(), destination_arg(&source.place)];
    args.extend(source.backup.clone());
    let backup_job = BackupJob {
        cluster,
        destination: Some(&source.place),
        service_account: source.service_account_name.as_deref(),
        args,
        // A restore declares buckets, which needs the token.
        with_token: true,
        deadline: RESTORE_DEADLINE_SECONDS,
    };
    restore_job(&backup_job, &restore_inputs(source))
}

/// Renders the Job that unlocks a cluster whose `spec.restoreFrom` was removed. It has the same
/// name as the restore Job, so the two never exist together.
pub fn abandon(cluster: &KVCluster) -> Value {
    let args = vec![ABANDON.to_owned()];
    restore_job(
        &BackupJob {
            cluster,
            destination: None,
            service_account: None,
            args,
            with_token: true,
            deadline: RESTORE_DEADLINE_SECONDS,
        },
        ABANDON,
    )
}

fn restore_job(backup_job: &BackupJob, inputs: &str) -> Value {
    let mut job = object(
        backup_job.cluster,
        "Job",
        &names::restore(backup_job.cluster),
        owner_reference(backup_job.cluster),
    );
    job["metadata"]["annotations"][names::INPUTS] = json!(inputs);
    backup_job.fill(&mut job);
    job
}

/// Returns the hash that identifies the Job of this `spec.restoreFrom`.
pub fn restore_inputs(source: &RestoreFrom) -> String {
    hash::digest(&json!(source))
}

fn create_args(destination: &Destination, buckets: &[String], keep: Option<i32>) -> Vec<String> {
    let mut args = vec!["create".to_owned(), destination_arg(destination)];
    args.extend(buckets.iter().map(|bucket| format!("--bucket={bucket}")));
    args.extend(keep.map(|keep| format!("--keep={keep}")));
    args
}

/// Returns the argument that limits the reuse of files. An image of 0.9 reuses them at any age and
/// rejects `--max-file-age`. Until the feature level rules that image out, a backup that needs a
/// limit reuses nothing.
fn reuse_arg(
    cluster: &KVCluster,
    destination: &Destination,
    full: bool,
    max_age_seconds: Option<i64>,
) -> Option<String> {
    let level = cluster.status.as_ref().and_then(|status| status.feature_level);
    let needs_limit = destination.s3.is_some() || max_age_seconds.is_some();
    if full || needs_limit && level < Some(FILE_AGE_LEVEL) {
        return Some("--full".to_owned());
    }
    max_age_seconds.map(|seconds| format!("--max-file-age={seconds}s"))
}

fn destination_arg(destination: &Destination) -> String {
    let path = |first: &str, rest: Option<&String>| {
        let rest = rest.map_or("", |rest| rest.trim_matches('/'));
        if rest.is_empty() { first.to_owned() } else { format!("{first}/{rest}") }
    };
    match (&destination.s3, &destination.volume) {
        (Some(s3), _) => path(&format!("s3://{}", s3.bucket), s3.prefix.as_ref()),
        (None, volume) => {
            path(BACKUPS_DIR, volume.as_ref().and_then(|volume| volume.path.as_ref()))
        }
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

/// Returns the labels of Jobs. Their pods have [`names::JOB_OF`] instead of [`names::CLUSTER`].
fn labels(cluster: &KVCluster) -> Value {
    let mut labels = names::labels(cluster);
    labels.insert("app.kubernetes.io/name".to_owned(), json!("kvasir-backup"));
    Value::Object(labels)
}

/// Whether a Job is stuck with an outdated spec. Jobs are immutable, so it must be replaced.
pub fn is_superseded(job: &ObservedJob, wanted: &Value) -> bool {
    job.is_stuck() && wanted["metadata"]["annotations"][names::RENDERED] != job.spec_hash
}

impl BackupJob<'_> {
    fn fill(&self, job: &mut Value) {
        job["spec"] = self.job_spec();
        job["metadata"]["annotations"][names::RENDERED] = json!(hash::digest(&job["spec"]));
    }

    fn job_spec(&self) -> Value {
        let mut labels = names::labels(self.cluster);
        labels.remove(names::CLUSTER);
        labels.insert("app.kubernetes.io/name".to_owned(), json!("kvasir-backup"));
        labels.insert(names::JOB_OF.to_owned(), json!(names::cluster(self.cluster)));
        let mut template = json!({"metadata": {"labels": {}}, "spec": self.pod_spec()});
        add_metadata(&mut template, &self.cluster.spec.object_metadata);
        let spec = &self.cluster.spec;
        let (jobs_template, nodes_template) =
            (json!(spec.jobs.pod_template), json!(spec.pod_template));
        for path in INHERITED {
            if let Some(value) = jobs_template.pointer(path).or(nodes_template.pointer(path)) {
                overlay(
                    path.split('/').skip(1).fold(&mut template, |at, field| &mut at[field]),
                    value,
                );
            }
        }
        let own_labels = jobs_template["metadata"]["labels"].as_object().into_iter().flatten();
        for (name, value) in own_labels {
            template["metadata"]["labels"][name] = value.clone();
        }
        // Jobs are rendered even if the spec is invalid, and must never be taken for nodes.
        if let Some(all) = template["metadata"]["labels"].as_object_mut() {
            all.retain(|name, _| !is_reserved_label(name));
            all.extend(labels);
        }
        add_environment(&mut template["spec"]["containers"][0], &jobs_template);
        json!({
            "backoffLimit": BACKOFF_LIMIT,
            "activeDeadlineSeconds": self.deadline,
            // A disrupted pod does not count as a failed attempt. Exit codes 2 (unusable input) and
            // 3 (not found) are permanent.
            "podFailurePolicy": {"rules": [
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailJob", "onExitCodes": {
                    "containerName": names::CONTAINER, "operator": "In", "values": [2, 3],
                }},
            ]},
            "template": template,
        })
    }

    fn pod_spec(&self) -> Value {
        let spec = &self.cluster.spec;
        let account = self.service_account.or(spec.service_account_name.as_deref());
        let mounts = self.mounts();
        let volumes: Vec<&Value> = mounts.iter().map(|(volume, _)| volume).collect();
        let mounted: Vec<&Value> = mounts.iter().map(|(_, mount)| mount).collect();
        let mut env = self.s3().map(s3_environment).unwrap_or_default();
        env.extend(self.is_create().then(job_name_var));
        json!({
            "restartPolicy": "Never",
            "serviceAccountName": account.unwrap_or(names::cluster(self.cluster)),
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "imagePullSecrets": spec.image_pull_secrets,
            "securityContext": pod_security_context(spec.fixed_user),
            "containers": [{
                "name": names::CONTAINER,
                "image": spec.image,
                "imagePullPolicy": spec.image_pull_policy,
                "args": self.arguments(),
                "env": env,
                "resources": resources(&spec.jobs.resources),
                "securityContext": container_security_context(),
                "terminationMessagePath": REPORT_PATH,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": mounted,
            }],
            "volumes": volumes,
        })
    }

    fn s3(&self) -> Option<&S3Destination> {
        self.destination?.s3.as_ref()
    }

    fn is_create(&self) -> bool {
        self.args.first().is_some_and(|arg| arg == "create")
    }

    fn arguments(&self) -> Vec<String> {
        let server = format!("--server={}", names::url(self.cluster));
        let mut all = vec!["backup".to_owned()];
        // Escape `$(`, which Kubernetes would expand as a variable.
        all.extend(self.args.iter().map(|arg| arg.replace("$(", "$$(")));
        if self.is_create() {
            // `--backup_job` lets a retry resume this Job's unfinished backup, but no other Job's.
            all.push(format!("--run=$({JOB_NAME_VAR})"));
        }
        all.push(server);
        all.extend(self.destination.map(|_| format!("--report={REPORT_PATH}")));
        if self.cluster.serves_tls() {
            all.push(format!("--ca={CA_DIR}/{}", certificates::CA_FILE));
        }
        if self.with_token {
            all.push(format!("--token-file={ADMIN_DIR}/{}", names::TOKEN));
        }
        all
    }

    /// Returns pairs of a volume and its mount.
    fn mounts(&self) -> Vec<(Value, Value)> {
        let read_only = |name: &str, mut source: Value, location: &str| {
            source["name"] = json!(name);
            (source, json!({"name": name, "mountPath": location, "readOnly": true}))
        };
        let authorities = |secret: &str| {
            let file = certificates::CA_FILE;
            json!({"secret": {"secretName": secret, "items": [{"key": file, "path": file}]}})
        };
        let mut all = Vec::new();
        if self.with_token {
            let secret = names::token_secret(self.cluster);
            all.push(read_only("admin", json!({"secret": {"secretName": secret}}), ADMIN_DIR));
        }
        if let Some(tls) = self.cluster.spec.tls.as_ref().filter(|_| self.cluster.serves_tls()) {
            let source = match &tls.secret_name {
                Some(secret) => authorities(secret),
                None => json!({"configMap": {"name": names::ca_config_map(self.cluster)}}),
            };
            all.push(read_only("ca", source, CA_DIR));
        }
        if let Some(secret) = self.s3().and_then(|s3| s3.ca_secret.as_deref()) {
            all.push(read_only("s3-ca", authorities(secret), S3_CA_DIR));
        }
        if let Some(VolumeDestination { claim, .. }) =
            self.destination.and_then(|location| location.volume.as_ref())
        {
            let source = json!({"name": "backups", "persistentVolumeClaim": {"claimName": claim}});
            all.push((source, json!({"name": "backups", "mountPath": BACKUPS_DIR})));
        }
        all
    }
}

/// Adds the default resources. Each gives way where a request would exceed its limit.
fn resources(given: &JobResources) -> JobResources {
    let mut all = given.clone();
    for (name, amount) in [("cpu", "100m"), ("memory", "128Mi")] {
        let default = Quantity(amount.to_owned());
        let lower = given.limits.get(name).filter(|limit| exceeds(&default, limit));
        all.requests.entry(name.to_owned()).or_insert(lower.cloned().unwrap_or(default));
    }
    let default = Quantity("512Mi".to_owned());
    let higher = given.requests.get("memory").filter(|request| exceeds(request, &default));
    all.limits.entry("memory".to_owned()).or_insert(higher.cloned().unwrap_or(default));
    all
}

/// Whether the operator or the Job controller identifies a Job's pods by this label.
pub fn is_reserved_label(name: &str) -> bool {
    metadata::is_reserved(name)
        || name.starts_with("batch.kubernetes.io/")
        || ["job-name", "controller-uid"].contains(&name)
}

/// Whether the variable could change which cluster or run a Job works on.
pub fn is_reserved_variable(name: &str) -> bool {
    name == JOB_NAME_VAR || name.starts_with("KVASIR_")
}

/// Adds the variables of `spec.jobs.podTemplate`. They apply to all destinations, so those that one
/// destination sets take precedence.
fn add_environment(container: &mut Value, template: &Value) {
    let mut containers = template["spec"]["containers"].as_array().into_iter().flatten();
    let Some(given) = containers.find(|given| given["name"] == names::CONTAINER) else { return };
    if let Some(sources) = given.get("envFrom") {
        container["envFrom"] = sources.clone();
    }
    let Some(env) = container["env"].as_array_mut() else { return };
    for variable in given["env"].as_array().into_iter().flatten() {
        let name = variable["name"].as_str().unwrap_or_default();
        if !is_reserved_variable(name) && env.iter().all(|set| set["name"] != name) {
            env.push(variable.clone());
        }
    }
}

fn job_name_var() -> Value {
    let label = "metadata.labels['batch.kubernetes.io/job-name']";
    json!({"name": JOB_NAME_VAR, "valueFrom": {"fieldRef": {"fieldPath": label}}})
}

/// Returns the standard AWS environment variables for the S3 server.
fn s3_environment(s3: &S3Destination) -> Vec<Value> {
    let env_var =
        |name: &str, value: &str| json!({"name": name, "value": value.replace("$(", "$$(")});
    let mut all = Vec::new();
    all.extend(s3.endpoint.as_ref().map(|endpoint| env_var("AWS_ENDPOINT_URL", endpoint)));
    all.extend(s3.region.as_ref().map(|region| env_var("AWS_REGION", region)));
    let bundle = format!("{S3_CA_DIR}/{}", certificates::CA_FILE);
    all.extend(s3.ca_secret.as_ref().map(|_| env_var("AWS_CA_BUNDLE", &bundle)));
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
