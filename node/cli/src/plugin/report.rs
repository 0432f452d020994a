//! `kubectl kvasir report`: what somebody who looks for a fault asks for first, in one archive.
//!
//! Each part is written as it comes, so that many nodes take time and no memory. What cannot be had, for want of
//! rights or because a node is silent, is named in the archive and holds up nothing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use super::forward;
use super::kubectl::{Kubectl, Pod, selector};
use crate::failure::{Exit, Failure};
use crate::output::say;

/// Newest lines of each log.
const LINES: &str = "--tail=20000";
/// Most bytes of each log.
const BYTES: &str = "--limit-bytes=10000000";
const OPERATOR: &str = "--selector=app.kubernetes.io/name=kvasir-operator";
const OPERATOR_LOG: &str = "operator.log";
/// What stands in the place of a secret.
const LEFT_OUT: &str = "(redacted)";
/// Words in the names of variables whose values are secrets.
const SECRET: [&str; 6] = ["TOKEN", "PASSWORD", "PASSWD", "SECRET", "CREDENTIAL", "KEY"];
/// Objects that the operator makes, but for the one with the admin token.
const OBJECTS: &str = "statefulsets,pods,persistentvolumeclaims,services,configmaps,\
                       poddisruptionbudgets,networkpolicies,jobs,cronjobs";
/// Resources that name their cluster in the spec.
const DEPENDENTS: [&str; 4] = ["kvusers", "kvbuckets", "kvbackups", "kvbackupschedules"];

/// Arguments of `kubectl kvasir report`.
#[derive(Debug, Args)]
#[command(
    after_help = "The archive contains the KVCluster, its users, buckets, backups, objects and events, each
node's logs, status and metrics, and the operator's log. Secrets are not read; token hashes and
variables with secret-like names are redacted. Review it before sharing: it includes names,
addresses and your labels."
)]
pub struct Report {
    /// Name of the KVCluster
    name: String,
    /// Output file [default: kvasir-report-NAME.tar.gz]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Report {
    /// Collects all parts.
    ///
    /// # Errors
    /// The cluster is not there, or the file cannot be written.
    pub fn run(&self, kubectl: &Kubectl) -> Result<Exit, Failure> {
        let name = &self.name;
        let cluster = kubectl.cluster(name)?;
        let folder = format!("kvasir-report-{name}");
        let path = self.file.clone().unwrap_or_else(|| format!("{folder}.tar.gz").into());
        let failed = |error: std::io::Error| {
            let message = format!("{} cannot be written: {error}", path.display());
            Failure::error(message, "pass another file to --file")
        };
        let file = File::create_new(&path).map_err(failed)?;
        let mut archive = Archive::new(file, folder);
        let missing = archive.fill(kubectl, name, cluster).map_err(failed)?;
        archive.end().map_err(failed)?;
        let mut told = format!("wrote {} with diagnostics for {name}", path.display());
        for part in &missing {
            told += &format!("\nnot collected: {part}");
        }
        say(&told)?;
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
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        self.tar.append_data(&mut header, format!("{}/{name}", self.folder), content)
    }

    /// Writes every part, and tells which are missing and why.
    fn fill(
        &mut self,
        kubectl: &Kubectl,
        name: &str,
        cluster: Value,
    ) -> std::io::Result<Vec<String>> {
        let mut missing = Vec::new();
        let parts = of_the_cluster(name, cluster["status"]["operatorNamespace"].as_str());
        self.add("cluster.json", &readable(cluster))?;
        let pods = kubectl.pods(name).unwrap_or_default();
        // Of all objects that are collected before the events.
        let mut names = BTreeSet::from([name.to_owned()]);
        for Part { file, words, form } in parts.into_iter().chain(pods.iter().flat_map(of_a_node)) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let content = match form {
                Form::Text => kubectl.answer(&words),
                Form::Json => kubectl.json(&words).map(|mut all| {
                    names.extend(keep_those_of(&mut all, name));
                    readable(all)
                }),
                Form::Events => kubectl.json(&words).map(|all| events(&all, name, &names)),
                Form::Admin => forward::block_on(forward::get(kubectl, words[0], words[1])),
            };
            match content {
                Ok(content) if content.is_empty() && file == OPERATOR_LOG => missing.push(format!(
                    "{file}: no operator pod was found; try: kubectl get pods -A {OPERATOR}"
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

    fn end(self) -> std::io::Result<()> {
        let mut file = self.tar.into_inner()?.finish()?;
        file.flush()
    }
}

/// A file of the archive, and what kubectl is asked for it.
struct Part {
    file: String,
    words: Vec<String>,
    form: Form,
}

/// What is made of an answer.
enum Form {
    Text,
    Json,
    Events,
    /// The words are a pod, and a path on its admin port.
    Admin,
}

impl Part {
    fn new(file: impl Into<String>, form: Form, words: &[&str]) -> Self {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        Self { file: file.into(), words, form }
    }
}

fn of_the_cluster(name: &str, operator_namespace: Option<&str>) -> Vec<Part> {
    let job_pods = format!("kvasir.dev/job-of={name}");
    let mut log = vec!["logs", OPERATOR, "--prefix", LINES, BYTES];
    log.extend(operator_namespace.into_iter().flat_map(|namespace| ["--namespace", namespace]));
    let mut parts = vec![
        Part::new("objects.json", Form::Json, &["get", OBJECTS, "--selector", &selector(name)]),
        Part::new("job-pods.json", Form::Json, &["get", "pods", "--selector", &job_pods]),
    ];
    parts.extend(DEPENDENTS.map(|kind| {
        Part::new(format!("{kind}.json"), Form::Json, &["get", &format!("{kind}.kvasir.dev")])
    }));
    parts.extend([
        Part::new("events.txt", Form::Events, &["get", "events"]),
        Part::new("versions.json", Form::Json, &["version"]),
        Part::new("workers.txt", Form::Text, &["get", "nodes", "--output=wide"]),
        Part::new(OPERATOR_LOG, Form::Text, &log),
    ]);
    parts
}

/// Removes the items of a list that name another cluster, and returns the names of the rest.
fn keep_those_of(list: &mut Value, cluster: &str) -> Vec<String> {
    let Some(items) = list.get_mut("items").and_then(Value::as_array_mut) else {
        return Vec::new();
    };
    items.retain(|item| item["spec"]["cluster"].as_str().is_none_or(|named| named == cluster));
    items.iter().filter_map(|item| Some(item["metadata"]["name"].as_str()?.to_owned())).collect()
}

fn of_a_node(pod: &Pod) -> Vec<Part> {
    let name = &pod.name;
    let at = |file: &str| format!("nodes/{name}/{file}");
    let log = ["logs", name, "--container=kvasir", LINES, BYTES];
    let mut parts = vec![Part::new(at("log.txt"), Form::Text, &log)];
    if pod.restarted {
        let before = [&log[..], &["--previous"]].concat();
        parts.push(Part::new(at("log-before-restart.txt"), Form::Text, &before));
    }
    if pod.runs {
        let status = ["exec", name, "--container=kvasir", "--", "/kvasir", "status", "-o", "json"];
        parts.push(Part::new(at("status.json"), Form::Text, &status));
        parts.push(Part::new(at("metrics.txt"), Form::Admin, &[name, "/metrics"]));
    }
    parts
}

/// JSON for people, without secrets and without what only the API server needs.
fn readable(mut value: Value) -> Vec<u8> {
    scrub(&mut value);
    format!("{value:#}\n").into_bytes()
}

fn scrub(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(scrub),
        Value::Object(fields) => {
            fields.remove("managedFields");
            // It repeats the whole object, with whatever stands in it.
            fields.remove("kubectl.kubernetes.io/last-applied-configuration");
            if let Some(hashes) = fields.get_mut("tokenHashes").and_then(Value::as_array_mut) {
                hashes.fill(LEFT_OUT.into());
            }
            let name = fields.get("name").and_then(Value::as_str).unwrap_or_default();
            let name = name.to_ascii_uppercase();
            if SECRET.iter().any(|word| name.contains(word)) && fields.contains_key("value") {
                fields.insert("value".to_owned(), LEFT_OUT.into());
            }
            fields.values_mut().for_each(scrub);
        }
        _ => {}
    }
}

/// The events of a cluster and of what belongs to it, a line each, the oldest first.
fn events(all: &Value, name: &str, names: &BTreeSet<String>) -> Vec<u8> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (own, data) = (format!("{name}-"), format!("data-{name}-"));
    let mut lines = Vec::new();
    for event in all["items"].as_array().into_iter().flatten() {
        let about = text(&event["involvedObject"]["name"]);
        if !names.contains(&about) && !about.starts_with(&own) && !about.starts_with(&data) {
            continue;
        }
        let times = ["lastTimestamp", "eventTime", "firstTimestamp"].map(|at| text(&event[at]));
        let time = times.into_iter().find(|time| !time.is_empty()).unwrap_or_default();
        let kind = text(&event["involvedObject"]["kind"]);
        let (reason, message) = (text(&event["reason"]), text(&event["message"]));
        lines.push(format!("{time} {} {kind}/{about} {reason}: {message}\n", text(&event["type"])));
    }
    lines.sort();
    lines.concat().into_bytes()
}
