//! `kubectl kvasir`: the kubectl plugin for clusters that the operator manages.
//!
//! kubectl itself does the talking, with its contexts and logins, so whoever may use it for a cluster may use
//! this. What is asked of a node is asked in its pod, where address and token are set.

mod forward;
mod kubectl;
mod report;
#[cfg(test)]
mod tests;
mod ui;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::failure::{Exit, Failure};
use crate::finish;
use crate::output::say;
use kubectl::Kubectl;

/// Name under which kubectl looks for the plugin.
const CALLED: &str = "kubectl-kvasir";

/// Inspect and manage a KVCluster.
#[derive(Debug, Parser)]
#[command(
    name = "kubectl-kvasir",
    bin_name = "kubectl kvasir",
    version,
    propagate_version = true,
    after_help = "Examples:
  kubectl kvasir status demo
  kubectl kvasir status demo -n shop -o json
  kubectl kvasir where demo default cart/42
  kubectl kvasir ui demo
  kubectl kvasir report demo"
)]
pub struct Plugin {
    #[command(flatten)]
    place: Place,
    #[command(subcommand)]
    word: Word,
}

/// Cluster selection. Omitted options use kubectl's defaults.
#[derive(Debug, Clone, Default, Args)]
struct Place {
    /// Namespace of the cluster
    #[arg(short, long, global = true, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Kubeconfig context to use
    #[arg(long, global = true, value_name = "CONTEXT")]
    context: Option<String>,
    /// Path to the kubeconfig file
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Word {
    /// Show data safety, nodes and running operations
    Status(Asked),
    /// Show partition ownership
    Ring(Asked),
    /// Show a key's owners and the contents of each replica
    Where {
        /// Name of the KVCluster
        name: String,
        /// The bucket
        bucket: String,
        /// The key
        #[arg(allow_hyphen_values = true)]
        key: String,
        #[command(flatten)]
        how: How,
    },
    /// Forward a local port to the web console
    Ui(ui::Ui),
    /// Restart the nodes one at a time while the ring is healthy
    Restart(Named),
    /// Stop all nodes and keep their volumes
    Hibernate(Named),
    /// Start the nodes of a hibernated cluster
    Wake(Named),
    /// Collect diagnostics into an archive, excluding secrets
    Report(report::Report),
}

/// Arguments of a command that runs in a node's pod.
#[derive(Debug, Args)]
struct Asked {
    /// Name of the KVCluster
    name: String,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, Args)]
struct How {
    /// Output format: table or json
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<String>,
    /// Additional options for the kvasir command (see `kvasir help`)
    #[arg(last = true, value_name = "OPTIONS")]
    more: Vec<String>,
}

#[derive(Debug, Args)]
struct Named {
    /// Name of the KVCluster
    name: String,
}

/// Whether the program was called as the plugin. `called` is the first word of its command line.
pub fn is_called(called: Option<&OsStr>) -> bool {
    called.map(Path::new).and_then(Path::file_stem).is_some_and(|name| name == CALLED)
}

/// Runs the plugin with the arguments of this process.
pub fn run() -> ExitCode {
    let plugin = Plugin::parse();
    let kubectl = Kubectl::new("kubectl".into(), &plugin.place);
    match plugin.word.run(&kubectl) {
        Ok(code) => code,
        Err(failure) => finish(Err(failure)),
    }
}

impl Word {
    fn run(&self, kubectl: &Kubectl) -> Result<ExitCode, Failure> {
        match self {
            Self::Status(Asked { name, how }) => ask(kubectl, name, ("status", &[]), how),
            Self::Ring(Asked { name, how }) => ask(kubectl, name, ("ring", &[]), how),
            Self::Where { name, bucket, key, how } => {
                ask(kubectl, name, ("where", &[bucket, key]), how)
            }
            Self::Ui(ui) => ui.run(kubectl, &best_pod(kubectl, &ui.name)?),
            Self::Restart(Named { name }) => restart(kubectl, name),
            Self::Hibernate(Named { name }) => hibernate(kubectl, name, true),
            Self::Wake(Named { name }) => hibernate(kubectl, name, false),
            Self::Report(report) => report.run(kubectl).map(ExitCode::from),
        }
    }
}

/// Runs a command in a node of the cluster, one that is ready before others.
fn ask(
    kubectl: &Kubectl,
    name: &str,
    (command, about): (&str, &[&str]),
    how: &How,
) -> Result<ExitCode, Failure> {
    let pod = best_pod(kubectl, name)?;
    let mut words = vec!["exec", &pod, "--container=kvasir", "--", "/kvasir", command];
    words.extend(how.output.iter().flat_map(|format| ["--output", format]));
    words.extend(how.more.iter().map(String::as_str));
    // A key may look like an option.
    words.push("--");
    words.extend(about);
    kubectl.hand_over(&words)
}

/// A pod whose node runs, and is ready if any is.
fn best_pod(kubectl: &Kubectl, name: &str) -> Result<String, Failure> {
    let running = kubectl.pods(name)?.into_iter().filter(|pod| pod.runs);
    let pod = running.max_by_key(|pod| pod.is_ready);
    pod.map(|pod| pod.name).ok_or_else(|| nobody_runs(kubectl, name))
}

/// Why there is no node to ask.
fn nobody_runs(kubectl: &Kubectl, name: &str) -> Failure {
    match kubectl.cluster(name) {
        Err(failure) => failure,
        Ok(cluster) if cluster["spec"]["hibernated"] == true => is_hibernated(kubectl, name),
        Ok(_) => Failure::new(
            Exit::Unavailable,
            format!("no node of {name} is running"),
            format!("kubectl describe kvc {name}{}", kubectl.options()),
        ),
    }
}

fn is_hibernated(kubectl: &Kubectl, name: &str) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("{name} is hibernated: its nodes are stopped"),
        format!("kubectl kvasir wake {name}{}", kubectl.options()),
    )
}

fn restart(kubectl: &Kubectl, name: &str) -> Result<ExitCode, Failure> {
    let (cluster, place) = (kubectl.cluster(name)?, kubectl.options());
    if cluster["spec"]["hibernated"] == true {
        return Err(is_hibernated(kubectl, name));
    }
    warn_if_paused(&cluster, name);
    // The API server defaults the field, so it is absent only with a CRD before 0.7.
    let next = if let Some(revision) = cluster["spec"]["restartRevision"].as_i64() {
        let patch = serde_json::json!({"spec": {"restartRevision": revision + 1}}).to_string();
        kubectl.answer(&["patch", "kvc", name, "--type=merge", "--patch", &patch])?;
        format!("to wait: kubectl wait kvc/{name} --for=condition=Ready --timeout=30m{place}")
    } else {
        let selector = kubectl::selector(name);
        kubectl.answer(&["rollout", "restart", "statefulset", "--selector", &selector])?;
        format!("to watch: kubectl get pods -l {selector} -w{place}")
    };
    say(&format!(
        "the nodes of {name} will restart one at a time while the ring is healthy\n{next}"
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn warn_if_paused(cluster: &serde_json::Value, name: &str) {
    if cluster["spec"]["paused"] == true {
        eprintln!("warning: {name} is paused, so nothing happens until spec.paused is false");
    }
}

fn hibernate(kubectl: &Kubectl, name: &str, hibernated: bool) -> Result<ExitCode, Failure> {
    warn_if_paused(&kubectl.cluster(name)?, name);
    let patch = serde_json::json!({"spec": {"hibernated": hibernated}}).to_string();
    kubectl.answer(&["patch", "kvc", name, "--type=merge", "--patch", &patch])?;
    let place = kubectl.options();
    say(&match hibernated {
        true => format!(
            "the nodes of {name} will stop and keep their volumes\nto start them again: kubectl \
             kvasir wake {name}{place}"
        ),
        false => format!(
            "the nodes of {name} will start from their existing volumes\nto wait: kubectl wait \
             kvc/{name} --for=condition=Ready --timeout=5m{place}"
        ),
    })?;
    Ok(ExitCode::SUCCESS)
}
