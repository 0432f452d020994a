//! `kubectl kvasir report`: collects the usual troubleshooting data in one archive.
//!
//! Each entry is written as soon as it is fetched, so memory use does not grow with the number of
//! nodes. Entries that cannot be fetched, because permissions are missing or a node does not
//! respond, are listed in the archive and do not stop the report.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use super::forward;
use super::kubectl::{Kubectl, NodePod, selector};
use super::redaction::{redact_objects, redact_text};
use crate::failure::{Exit, Failure};
use crate::output::print_line;

const LOG_TAIL_FLAG: &str = "--tail=20000";
const LOG_BYTES_FLAG: &str = "--limit-bytes=10000000";
const OPERATOR_SELECTOR: &str = "--selector=app.kubernetes.io/name=kvasir-operator";
const OPERATOR_LOG: &str = "operator.log";
/// For the archive and its entries.
const FILE_MODE: u32 = 0o600;
/// The kinds of object that the operator creates, except the Secret with the admin token.
const OWNED_KINDS: &str = "statefulsets,pods,persistentvolumeclaims,services,configmaps,\
                       poddisruptionbudgets,networkpolicies,jobs,cronjobs";
/// Custom resources that refer to their cluster in `spec.cluster`.
const DEPENDENT_KINDS: [&str; 4] = ["kvusers", "kvbuckets", "kvbackups", "kvbackupschedules"];

/// Arguments of `kubectl kvasir report`.
#[derive(Debug, Args)]
#[command(
    after_help = "The archive contains the KVCluster, its users, buckets, backups, objects and events, each
node's logs, status and metrics, and the operator's log. Secrets are not read. Tokens, credentials
in URLs, and the variables, arguments and annotations that the operator did not set are redacted.
Review it before sharing: it includes names, addresses and your labels."
)]
pub struct ReportArgs {
    /// Name of the KVCluster
    name: String,
    /// Output file [default: kvasir-report-NAME.tar.gz]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl ReportArgs {
    /// Writes the archive. Fails if the cluster is not found or the file cannot be written.
    pub fn run(&self, kubectl: &Kubectl) -> Result<Exit, Failure> {
        let name = &self.name;
        let cluster = kubectl.cluster(name)?;
        let folder = format!("kvasir-report-{name}");
        let path = self.file.clone().unwrap_or_else(|| format!("{folder}.tar.gz").into());
        let failed = |error: std::io::Error| {
            let message = format!("{} cannot be written: {error}", path.display());
            Failure::error(message, "pass another file to --file")
        };
        let file = File::options().write(true).create_new(true).mode(FILE_MODE).open(&path);
        let mut archive = Archive::new(file.map_err(failed)?, folder);
        let missing = archive.collect(kubectl, name, cluster).map_err(failed)?;
        archive.finish().map_err(failed)?;
        let mut summary = format!("wrote {} with diagnostics for {name}", path.display());
        for entry in &missing {
            summary += &format!("\nnot collected: {entry}");
        }
        print_line(&summary)?;
        Ok(Exit::Ok)
    }
}

struct Archive {
    tar: tar::Builder<GzEncoder<File>>,
    folder: String,
}

impl Archive {
    fn new(file: File, folder: String) -> Self {
        Self { tar: tar::Builder::new(GzEncoder::new(file, Compression::default())), folder }
    }

    fn add(&mut self, name: &str, content: &[u8]) -> std::io::Result<()> {
        eprintln!("  {name}");
        let content = redact_text(&String::from_utf8_lossy(content));
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(FILE_MODE);
        self.tar.append_data(&mut header, format!("{}/{name}", self.folder), content.as_bytes())
    }

    /// Writes every entry. Returns the missing ones, each with the reason.
    fn collect(
        &mut self,
        kubectl: &Kubectl,
        name: &str,
        cluster: Value,
    ) -> std::io::Result<Vec<String>> {
        let mut missing = Vec::new();
        let entries = cluster_entries(name, cluster["status"]["operatorNamespace"].as_str());
        self.add("cluster.json", &redacted_json(cluster))?;
        let pods = kubectl.pods(name).unwrap_or_default();
        // Names of the objects collected so far, used to select their events.
        let mut names = BTreeSet::from([name.to_owned()]);
        for ArchiveEntry { file, args, output_kind } in
            entries.into_iter().chain(pods.iter().flat_map(node_entries))
        {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            let content = match output_kind {
                OutputKind::Text => kubectl.output(&args),
                OutputKind::Json => kubectl.json(&args).map(|mut all| {
                    names.extend(retain_cluster_items(&mut all, name));
                    redacted_json(all)
                }),
                OutputKind::Events => kubectl.json(&args).map(|all| events(&all, name, &names)),
                OutputKind::Admin => forward::block_on(forward::get(kubectl, args[0], args[1])),
            };
            match content {
                Ok(content) if content.is_empty() && file == OPERATOR_LOG => missing.push(format!(
                    "{file}: no operator pod was found; try: kubectl get pods -A {OPERATOR_SELECTOR}"
                )),
                Ok(content) => self.add(&file, &content)?,
                Err(failure) => missing.push(format!("{file}: {}", failure.message)),
            }
        }
        if !missing.is_empty() {
            self.add("missing.txt", (missing.join("\n") + "\n").as_bytes())?;
        }
        Ok(missing)
    }

    fn finish(self) -> std::io::Result<()> {
        let mut file = self.tar.into_inner()?.finish()?;
        file.flush()
    }
}

/// A file in the archive, and the kubectl arguments that produce it.
struct ArchiveEntry {
    file: String,
    args: Vec<String>,
    output_kind: OutputKind,
}

enum OutputKind {
    Text,
    Json,
    Events,
    /// The arguments are a pod and a path on its admin port.
    Admin,
}

impl ArchiveEntry {
    fn new(file: impl Into<String>, output_kind: OutputKind, args: &[&str]) -> Self {
        let args = args.iter().map(|word| (*word).to_owned()).collect();
        Self { file: file.into(), args, output_kind }
    }
}

fn cluster_entries(name: &str, operator_namespace: Option<&str>) -> Vec<ArchiveEntry> {
    let job_pods = format!("kvasir.dev/job-of={name}");
    let mut log = vec!["logs", OPERATOR_SELECTOR, "--prefix", LOG_TAIL_FLAG, LOG_BYTES_FLAG];
    log.extend(operator_namespace.into_iter().flat_map(|namespace| ["--namespace", namespace]));
    let mut entries = vec![
        ArchiveEntry::new(
            "objects.json",
            OutputKind::Json,
            &["get", OWNED_KINDS, "--selector", &selector(name)],
        ),
        ArchiveEntry::new(
            "job-pods.json",
            OutputKind::Json,
            &["get", "pods", "--selector", &job_pods],
        ),
    ];
    entries.extend(DEPENDENT_KINDS.map(|kind| {
        ArchiveEntry::new(
            format!("{kind}.json"),
            OutputKind::Json,
            &["get", &format!("{kind}.kvasir.dev")],
        )
    }));
    entries.extend([
        ArchiveEntry::new("events.txt", OutputKind::Events, &["get", "events"]),
        ArchiveEntry::new("versions.json", OutputKind::Json, &["version"]),
        ArchiveEntry::new("workers.txt", OutputKind::Text, &["get", "nodes", "--output=wide"]),
        ArchiveEntry::new(OPERATOR_LOG, OutputKind::Text, &log),
    ]);
    entries
}

/// Removes the items of a list that name another cluster, and returns the names of the rest.
fn retain_cluster_items(list: &mut Value, cluster: &str) -> Vec<String> {
    let Some(items) = list.get_mut("items").and_then(Value::as_array_mut) else {
        return Vec::new();
    };
    items.retain(|item| item["spec"]["cluster"].as_str().is_none_or(|named| named == cluster));
    items.iter().filter_map(|item| Some(item["metadata"]["name"].as_str()?.to_owned())).collect()
}

fn node_entries(pod: &NodePod) -> Vec<ArchiveEntry> {
    let name = &pod.name;
    let path = |file: &str| format!("nodes/{name}/{file}");
    let log = ["logs", name, "--container=kvasir", LOG_TAIL_FLAG, LOG_BYTES_FLAG];
    let mut entries = vec![ArchiveEntry::new(path("log.txt"), OutputKind::Text, &log)];
    if pod.restarted {
        let before = [&log[..], &["--previous"]].concat();
        entries.push(ArchiveEntry::new(path("log-before-restart.txt"), OutputKind::Text, &before));
    }
    if pod.is_running {
        let status = ["exec", name, "--container=kvasir", "--", "/kvasir", "status", "-o", "json"];
        entries.push(ArchiveEntry::new(path("status.json"), OutputKind::Text, &status));
        entries.push(ArchiveEntry::new(
            path("metrics.txt"),
            OutputKind::Admin,
            &[name, "/metrics"],
        ));
    }
    entries
}

/// Pretty-prints JSON, without secrets and the API server's bookkeeping.
fn redacted_json(mut value: Value) -> Vec<u8> {
    redact_objects(&mut value);
    format!("{value:#}\n").into_bytes()
}

/// Formats the events of a cluster and its objects, one per line, oldest first.
fn events(all: &Value, name: &str, names: &BTreeSet<String>) -> Vec<u8> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (pod_prefix, volume_prefix) = (format!("{name}-"), format!("data-{name}-"));
    let mut lines = Vec::new();
    for event in all["items"].as_array().into_iter().flatten() {
        let object_name = text(&event["involvedObject"]["name"]);
        if !names.contains(&object_name)
            && !object_name.starts_with(&pod_prefix)
            && !object_name.starts_with(&volume_prefix)
        {
            continue;
        }
        let times =
            ["lastTimestamp", "eventTime", "firstTimestamp"].map(|field| text(&event[field]));
        let time = times.into_iter().find(|time| !time.is_empty()).unwrap_or_default();
        let kind = text(&event["involvedObject"]["kind"]);
        let (reason, message) = (text(&event["reason"]), text(&event["message"]));
        lines.push(format!(
            "{time} {} {kind}/{object_name} {reason}: {message}\n",
            text(&event["type"])
        ));
    }
    lines.sort();
    lines.concat().into_bytes()
}
