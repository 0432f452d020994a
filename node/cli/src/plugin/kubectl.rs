//! Calls of kubectl.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use serde_json::Value;
use tokio::process::Child;

use super::Place;
use crate::failure::{Exit, Failure};

/// Longest that the API server may take for an answer.
const DEADLINE: &str = "--request-timeout=60s";

/// kubectl, told which cluster and namespace.
#[derive(Debug)]
pub struct Kubectl {
    program: PathBuf,
    place: Vec<OsString>,
}

/// The pod of a node.
#[derive(Debug, PartialEq, Eq)]
pub struct Pod {
    pub name: String,
    /// Whether the container of the node runs.
    pub runs: bool,
    /// Whether it is ready.
    pub is_ready: bool,
    /// Whether the container ended before and was started again.
    pub restarted: bool,
}

/// By which all that belongs to a cluster is found.
pub fn selector(name: &str) -> String {
    format!("kvasir.dev/cluster={name}")
}

impl Kubectl {
    /// Calls of this program, for this place.
    pub fn new(program: PathBuf, place: &Place) -> Self {
        let mut words: Vec<OsString> = Vec::new();
        let options = [("--namespace", &place.namespace), ("--context", &place.context)];
        for (option, value) in options {
            words.extend(value.iter().flat_map(|value| [option.into(), value.into()]));
        }
        let file = place.kubeconfig.iter();
        words.extend(file.flat_map(|file| ["--kubeconfig".into(), file.into()]));
        Self { program, place: words }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.place);
        // A forwarded port stays open for as long as the user wants.
        if words[0] != "port-forward" {
            command.arg(DEADLINE);
        }
        command.args(words);
        command
    }

    /// What it writes to standard output.
    ///
    /// # Errors
    /// It is not there, or ends with an error.
    pub fn answer(&self, words: &[&str]) -> Result<Vec<u8>, Failure> {
        let output = self.command(words).stdin(Stdio::null()).output();
        let output = output.map_err(|error| self.absent(&error))?;
        // A command in a pod says by its exit code how things are, and has written what was asked for.
        let told = words[0] == "exec" && !output.stdout.is_empty();
        if output.status.success() || told {
            return Ok(output.stdout);
        }
        let said = String::from_utf8_lossy(&output.stderr);
        let (exit, next) = match said.contains("(NotFound)") {
            true => (Exit::NotFound, "list the clusters: kubectl get kvc --all-namespaces"),
            false => (Exit::Error, "check that kubectl can reach the cluster: kubectl get kvc"),
        };
        let said = match said.trim().trim_start_matches("error: ") {
            "" => format!("kubectl {} failed: {}", words[0], output.status),
            said => said.replace('\n', " "),
        };
        Err(Failure::new(exit, said, next))
    }

    /// Lets it use the terminal, and ends as it does.
    ///
    /// # Errors
    /// It is not there.
    pub fn hand_over(&self, words: &[&str]) -> Result<ExitCode, Failure> {
        let status = self.command(words).status().map_err(|error| self.absent(&error))?;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        Ok(code.unwrap_or(Exit::Error.code()).into())
    }

    /// Starts it with its standard output in a pipe. It is killed when it is dropped.
    ///
    /// # Errors
    /// It is not there.
    pub fn start(&self, words: &[&str]) -> Result<Child, Failure> {
        let mut command = tokio::process::Command::from(self.command(words));
        command
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| self.absent(&error))
    }

    /// The options that select cluster and namespace, each after a space, for a command that the user is to type.
    pub fn options(&self) -> String {
        self.place.iter().map(|word| format!(" {}", word.display())).collect()
    }

    fn absent(&self, error: &std::io::Error) -> Failure {
        let program = self.program.display();
        Failure::error(
            format!("{program} cannot be run: {error}"),
            "install kubectl and add it to the PATH",
        )
    }

    /// What it answers as JSON.
    ///
    /// # Errors
    /// As [`Kubectl::answer`].
    pub fn json(&self, words: &[&str]) -> Result<Value, Failure> {
        let answer = self.answer(&[words, &["--output=json"]].concat())?;
        serde_json::from_slice(&answer).map_err(|error| {
            Failure::error(
                format!("kubectl {} returned invalid JSON: {error}", words.join(" ")),
                "run that command and check its output",
            )
        })
    }

    /// The `KVCluster`.
    ///
    /// # Errors
    /// It is not there, or may not be read.
    pub fn cluster(&self, name: &str) -> Result<Value, Failure> {
        self.json(&["get", "kvclusters.kvasir.dev", name])
    }

    /// The pods of its nodes, by name.
    ///
    /// # Errors
    /// They may not be read.
    pub fn pods(&self, name: &str) -> Result<Vec<Pod>, Failure> {
        let found = self.json(&["get", "pods", "--selector", &selector(name)])?;
        let mut pods: Vec<Pod> = found["items"].as_array().into_iter().flatten().map(pod).collect();
        pods.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(pods)
    }
}

fn pod(item: &Value) -> Pod {
    let status = &item["status"];
    let containers = status["containerStatuses"].as_array().into_iter().flatten();
    let node = containers.clone().find(|container| container["name"] == "kvasir");
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    Pod {
        name: item["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
        runs: node.is_some_and(|node| node["state"]["running"].is_object()),
        is_ready: conditions.any(|held| held["type"] == "Ready" && held["status"] == "True"),
        restarted: node.is_some_and(|node| node["restartCount"].as_u64() > Some(0)),
    }
}
