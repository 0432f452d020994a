//! One node of a local cluster: a `kvasir serve` child process.
//!
//! Children never outlive `kvasir dev`: each has a pipe as standard input and exits when it closes
//! (see the node's `serve/parent_watch.rs`). Each is in its own process group, so Ctrl-C reaches
//! only `kvasir dev`, which then shuts them down gracefully.

use std::fs::OpenOptions;
use std::net::TcpListener;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::plan::NodePlan;
use crate::failure::Failure;
use kvasir_config::fault_injection::FaultRules;

const FAULT_RULES_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Number of log lines to show when a node exits unexpectedly.
const LOG_LINES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    /// Suspended by SIGSTOP.
    Paused,
    Stopped,
}

pub struct NodeProcess {
    pub plan: NodePlan,
    process: Option<Child>,
    paused: bool,
}

impl NodeProcess {
    pub fn new(plan: NodePlan) -> Self {
        Self { plan, process: None, paused: false }
    }

    pub fn state(&self) -> ProcessState {
        match (&self.process, self.paused) {
            (None, _) => ProcessState::Stopped,
            (Some(_), true) => ProcessState::Paused,
            (Some(_), false) => ProcessState::Running,
        }
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref()?.id()
    }

    /// Writes the node's configuration and starts its process. `settings` are passed as `--set`.
    pub fn start(&mut self, all: &[NodePlan], settings: &[String]) -> Result<(), Failure> {
        self.check_ports()?;
        let failed = |action: &str, error: &dyn std::fmt::Display| {
            Failure::error(
                format!("node {}: {action}: {error}", self.plan.number),
                "choose a writable directory with --keep DIR",
            )
        };
        std::fs::create_dir_all(&self.plan.folder)
            .map_err(|e| failed("cannot create its directory", &e))?;
        let text = self.plan.configuration(all)?;
        std::fs::write(self.plan.config(), text)
            .map_err(|e| failed("cannot write its configuration", &e))?;
        let log = OpenOptions::new().create(true).append(true).open(self.plan.log());
        let log = log.map_err(|e| failed("cannot open its log", &e))?;
        let error_log = log.try_clone().map_err(|e| failed("cannot open its log", &e))?;
        let program = std::env::current_exe()
            .map_err(|e| failed("cannot locate the kvasir executable", &e))?;
        let mut command = Command::new(program);
        command.arg("serve").arg("--config").arg(self.plan.config()).arg("--exit-with-stdin");
        command.arg("--own-seeds");
        for setting in settings {
            command.arg("--set").arg(setting);
        }
        // The user's `KVASIR_` variables are meant for client commands, not for these nodes.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("KVASIR_")) {
                command.env_remove(name);
            }
        }
        command.stdin(Stdio::piped()).stdout(log).stderr(error_log);
        command.process_group(0).kill_on_drop(true);
        self.process = Some(command.spawn().map_err(|e| failed("cannot start its process", &e))?);
        self.paused = false;
        Ok(())
    }

    /// Checks that the ports are free, since another listener could take the node's connections.
    fn check_ports(&self) -> Result<(), Failure> {
        let NodePlan { http, peer, admin, number, .. } = self.plan;
        for port in [http, peer, admin] {
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
                Failure::error(
                    format!("node {number}: port {port} of 127.0.0.1 cannot be used: {error}"),
                    "stop the process using the port (another `kvasir dev`?) or use --base-port \
                     9100",
                )
            })?;
        }
        Ok(())
    }

    /// Sends fault injection rules to the node, and waits until it has applied them. A stopped node
    /// gets its rules when it restarts, and a paused node applies them when it resumes.
    pub async fn send_fault_rules(&mut self, rules: &FaultRules) {
        let paused = self.paused;
        let Some(stdin) = self.process.as_mut().and_then(|process| process.stdin.as_mut()) else {
            return;
        };
        let mut line = serde_json::to_vec(rules).unwrap_or_default();
        line.push(b'\n');
        // The node sends no acknowledgement, so send the line twice: once it has read the second
        // copy, it has applied the first.
        let write_twice = async {
            for _ in 0..2 {
                // The process may have just exited, which `poll_exit` reports.
                if stdin.write_all(&line).await.is_err() {
                    return;
                }
                while !paused && rustix::io::ioctl_fionread(&*stdin).is_ok_and(|unread| unread > 0)
                {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        };
        let _ = timeout(FAULT_RULES_TIMEOUT, write_twice).await;
    }

    /// Returns the exit status if the process has exited by itself, and marks the node as stopped.
    pub fn poll_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().ok().flatten()?;
        self.process = None;
        self.paused = false;
        Some(status)
    }

    pub fn signal(&mut self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // The process may have just exited, which `poll_exit` reports.
            kill_process(pid, signal).ok();
            match signal {
                Signal::STOP => self.paused = true,
                Signal::CONT => self.paused = false,
                _ => {}
            }
        }
    }

    /// Kills the process and waits for it to exit.
    pub async fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().await.ok();
        }
        self.paused = false;
    }

    /// Sends SIGTERM, then SIGKILL after `grace_period`. Returns false if SIGKILL was needed.
    pub async fn stop(&mut self, grace_period: Duration) -> bool {
        if self.process.is_none() {
            return true;
        }
        self.signal(Signal::CONT);
        self.signal(Signal::TERM);
        let Some(mut process) = self.process.take() else { return true };
        let stopped = timeout(grace_period, process.wait()).await.is_ok();
        if !stopped {
            process.kill().await.ok();
        }
        stopped
    }

    pub fn log_tail(&self) -> String {
        let text = std::fs::read(self.plan.log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(LOG_LINES);
        lines[from..].iter().map(|line| format!("  | {line}\n")).collect()
    }
}
