//! Runs kubectl as a subprocess.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use serde_json::Value;
use tokio::process::Child;

use super::KubeOptions;
use crate::failure::{Exit, Failure};

const REQUEST_TIMEOUT_FLAG: &str = "--request-timeout=60s";

/// The kubectl program, with the flags that select a cluster and namespace.
#[derive(Debug)]
pub struct Kubectl {
    program: PathBuf,
    global_args: Vec<OsString>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct NodePod {
    pub name: String,
    /// Whether the `kvasir` container is running.
    pub is_running: bool,
    pub is_ready: bool,
    /// Whether the `kvasir` container has restarted.
    pub restarted: bool,
}

/// Returns the label selector for a cluster's objects.
pub fn selector(name: &str) -> String {
    format!("kvasir.dev/cluster={name}")
}

impl Kubectl {
    pub fn new(program: PathBuf, kube_options: &KubeOptions) -> Self {
        let mut args: Vec<OsString> = Vec::new();
        let options =
            [("--namespace", &kube_options.namespace), ("--context", &kube_options.context)];
        for (option, value) in options {
            args.extend(value.iter().flat_map(|value| [option.into(), value.into()]));
        }
        let file = kube_options.kubeconfig.iter();
        args.extend(file.flat_map(|file| ["--kubeconfig".into(), file.into()]));
        Self { program, global_args: args }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.global_args);
        // Do not time out a forwarded port, which stays open for as long as the user wants.
        if args[0] != "port-forward" {
            command.arg(REQUEST_TIMEOUT_FLAG);
        }
        command.args(args);
        command
    }

    /// Runs kubectl and returns its standard output.
    pub fn output(&self, args: &[&str]) -> Result<Vec<u8>, Failure> {
        let output = self.command(args).stdin(Stdio::null()).output();
        let output = output.map_err(|error| self.spawn_error(&error))?;
        // `kvasir status` in a pod exits nonzero for an unhealthy cluster, but its output is valid.
        let has_exec_output = args[0] == "exec" && !output.stdout.is_empty();
        if output.status.success() || has_exec_output {
            return Ok(output.stdout);
        }
        let message = String::from_utf8_lossy(&output.stderr);
        let (exit, hint) = match message.contains("(NotFound)") {
            true => (Exit::NotFound, "list the clusters: kubectl get kvc --all-namespaces"),
            false => (Exit::Error, "check that kubectl can reach the cluster: kubectl get kvc"),
        };
        let message = match message.trim().trim_start_matches("error: ") {
            "" => format!("kubectl {} failed: {}", args[0], output.status),
            message => message.replace('\n', " "),
        };
        Err(Failure::new(exit, message, hint))
    }

    /// Runs kubectl attached to the terminal, and returns its exit code.
    pub fn run_attached(&self, args: &[&str]) -> Result<ExitCode, Failure> {
        let status = self.command(args).status().map_err(|error| self.spawn_error(&error))?;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        Ok(code.unwrap_or(Exit::Error.code()).into())
    }

    /// Spawns kubectl with its standard output piped. Dropping the child kills it.
    pub fn start(&self, args: &[&str]) -> Result<Child, Failure> {
        let mut command = tokio::process::Command::from(self.command(args));
        command
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| self.spawn_error(&error))
    }

    /// Returns the cluster and namespace flags for suggested commands, each with a leading space.
    pub fn options(&self) -> String {
        self.global_args.iter().map(|arg| format!(" {}", arg.display())).collect()
    }

    fn spawn_error(&self, error: &std::io::Error) -> Failure {
        let program = self.program.display();
        Failure::error(
            format!("{program} cannot be run: {error}"),
            "install kubectl and add it to the PATH",
        )
    }

    /// Runs kubectl with `--output=json` and parses the output.
    pub fn json(&self, args: &[&str]) -> Result<Value, Failure> {
        let output = self.output(&[args, &["--output=json"]].concat())?;
        serde_json::from_slice(&output).map_err(|error| {
            Failure::error(
                format!("kubectl {} returned invalid JSON: {error}", args.join(" ")),
                "run that command and check its output",
            )
        })
    }

    pub fn cluster(&self, name: &str) -> Result<Value, Failure> {
        self.json(&["get", "kvclusters.kvasir.dev", name])
    }

    /// Returns the pods of a cluster's nodes, sorted by name.
    pub fn pods(&self, name: &str) -> Result<Vec<NodePod>, Failure> {
        let found = self.json(&["get", "pods", "--selector", &selector(name)])?;
        let mut pods: Vec<NodePod> =
            found["items"].as_array().into_iter().flatten().map(parse_pod).collect();
        pods.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(pods)
    }
}

fn parse_pod(item: &Value) -> NodePod {
    let status = &item["status"];
    let containers = status["containerStatuses"].as_array().into_iter().flatten();
    let node = containers.clone().find(|container| container["name"] == "kvasir");
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    NodePod {
        name: item["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
        is_running: node.is_some_and(|node| node["state"]["running"].is_object()),
        is_ready: conditions
            .any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
        restarted: node.is_some_and(|node| node["restartCount"].as_u64() > Some(0)),
    }
}
