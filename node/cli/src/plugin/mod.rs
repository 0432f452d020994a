//! `kubectl kvasir`: the kubectl plugin for clusters that the operator manages.
//!
//! All requests go through kubectl, with its contexts and credentials, so the plugin needs no login
//! of its own. Commands for a node run inside its pod, where the address and token are already set.

mod forward;
mod kubectl;
mod redaction;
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
use crate::output::print_line;
use kubectl::Kubectl;

/// Name under which kubectl looks for the plugin.
const PLUGIN_NAME: &str = "kubectl-kvasir";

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
    kube_options: KubeOptions,
    #[command(subcommand)]
    command: PluginCommand,
}

/// Cluster selection. Omitted options use kubectl's defaults.
#[derive(Debug, Clone, Default, Args)]
struct KubeOptions {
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
enum PluginCommand {
    /// Show data safety, nodes and running operations
    Status(ExecArgs),
    /// Show slow nodes and requests, and the hottest and largest keys
    Top(ExecArgs),
    /// Show partition ownership
    Ring(ExecArgs),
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
        options: ExecOptions,
    },
    /// Forward a local port to the web console
    Ui(ui::UiArgs),
    /// Restart the nodes one at a time while the ring is healthy
    Restart(ClusterName),
    /// Stop all nodes and keep their volumes
    Hibernate(ClusterName),
    /// Start the nodes of a hibernated cluster
    Wake(ClusterName),
    /// Collect diagnostics into an archive, excluding secrets
    Report(report::ReportArgs),
}

/// Arguments of a command that runs in a node's pod.
#[derive(Debug, Args)]
struct ExecArgs {
    /// Name of the KVCluster
    name: String,
    #[command(flatten)]
    options: ExecOptions,
}

#[derive(Debug, Args)]
struct ExecOptions {
    /// Output format: table or json
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<String>,
    /// Additional options for the kvasir command (see `kvasir help`)
    #[arg(last = true, value_name = "OPTIONS")]
    more: Vec<String>,
}

#[derive(Debug, Args)]
struct ClusterName {
    /// Name of the KVCluster
    name: String,
}

/// Whether the program was invoked under the plugin's name.
pub fn is_invoked_as_plugin(argv0: Option<&OsStr>) -> bool {
    argv0.map(Path::new).and_then(Path::file_stem).is_some_and(|name| name == PLUGIN_NAME)
}

pub fn run() -> ExitCode {
    let plugin = Plugin::parse();
    let kubectl = Kubectl::new("kubectl".into(), &plugin.kube_options);
    match plugin.command.run(&kubectl) {
        Ok(code) => code,
        Err(failure) => finish(Err(failure)),
    }
}

impl PluginCommand {
    fn run(&self, kubectl: &Kubectl) -> Result<ExitCode, Failure> {
        match self {
            Self::Status(ExecArgs { name, options }) => {
                exec_in_pod(kubectl, name, ("status", &[]), options)
            }
            Self::Top(ExecArgs { name, options }) => {
                exec_in_pod(kubectl, name, ("top", &[]), options)
            }
            Self::Ring(ExecArgs { name, options }) => {
                exec_in_pod(kubectl, name, ("ring", &[]), options)
            }
            Self::Where { name, bucket, key, options } => {
                exec_in_pod(kubectl, name, ("where", &[bucket, key]), options)
            }
            Self::Ui(ui) => ui.run(kubectl, &best_pod(kubectl, &ui.name)?),
            Self::Restart(ClusterName { name }) => restart(kubectl, name),
            Self::Hibernate(ClusterName { name }) => hibernate(kubectl, name, true),
            Self::Wake(ClusterName { name }) => hibernate(kubectl, name, false),
            Self::Report(report) => report.run(kubectl).map(ExitCode::from),
        }
    }
}

/// Runs a `kvasir` command in one of the cluster's pods, preferring a ready one.
fn exec_in_pod(
    kubectl: &Kubectl,
    name: &str,
    (command, operands): (&str, &[&str]),
    options: &ExecOptions,
) -> Result<ExitCode, Failure> {
    let pod = best_pod(kubectl, name)?;
    let mut args = vec!["exec", &pod, "--container=kvasir", "--", "/kvasir", command];
    args.extend(options.output.iter().flat_map(|format| ["--output", format]));
    args.extend(options.more.iter().map(String::as_str));
    // End the options here, because a key may start with `-`.
    args.push("--");
    args.extend(operands);
    kubectl.run_attached(&args)
}

/// Returns a pod whose node is running, preferring a ready one.
fn best_pod(kubectl: &Kubectl, name: &str) -> Result<String, Failure> {
    let running = kubectl.pods(name)?.into_iter().filter(|pod| pod.is_running);
    let pod = running.max_by_key(|pod| pod.is_ready);
    pod.map(|pod| pod.name).ok_or_else(|| no_running_node_error(kubectl, name))
}

fn no_running_node_error(kubectl: &Kubectl, name: &str) -> Failure {
    match kubectl.cluster(name) {
        Err(failure) => failure,
        Ok(cluster) if cluster["spec"]["hibernated"] == true => hibernated_error(kubectl, name),
        Ok(_) => Failure::new(
            Exit::Unavailable,
            format!("no node of {name} is running"),
            format!("kubectl describe kvc {name}{}", kubectl.options()),
        ),
    }
}

fn hibernated_error(kubectl: &Kubectl, name: &str) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("{name} is hibernated: its nodes are stopped"),
        format!("kubectl kvasir wake {name}{}", kubectl.options()),
    )
}

fn restart(kubectl: &Kubectl, name: &str) -> Result<ExitCode, Failure> {
    let (cluster, flags) = (kubectl.cluster(name)?, kubectl.options());
    if cluster["spec"]["hibernated"] == true {
        return Err(hibernated_error(kubectl, name));
    }
    warn_if_paused(&cluster, name);
    let revision = cluster["spec"]["restartRevision"].as_i64().ok_or_else(|| {
        Failure::error(format!("{name} has no spec.restartRevision"), "upgrade the operator's CRDs")
    })?;
    let patch = serde_json::json!({"spec": {"restartRevision": revision + 1}}).to_string();
    kubectl.output(&["patch", "kvc", name, "--type=merge", "--patch", &patch])?;
    print_line(&format!(
        "the nodes of {name} will restart one at a time while the ring is healthy\nto wait: \
         kubectl wait kvc/{name} --for=condition=Ready --timeout=30m{flags}"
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
    kubectl.output(&["patch", "kvc", name, "--type=merge", "--patch", &patch])?;
    let flags = kubectl.options();
    print_line(&match hibernated {
        true => format!(
            "the nodes of {name} will stop and keep their volumes\nto start them again: kubectl \
             kvasir wake {name}{flags}"
        ),
        false => format!(
            "the nodes of {name} will start from their existing volumes\nto wait: kubectl wait \
             kvc/{name} --for=condition=Ready --timeout=5m{flags}"
        ),
    })?;
    Ok(ExitCode::SUCCESS)
}
