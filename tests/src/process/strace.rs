//! Fails or delays the system calls of a running process with `strace -e inject`. This tests the
//! production binary against the same errors that a kernel returns.
//!
//! While `strace` is attached, every system call stops twice, which slows the process considerably.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::power::MissingPrerequisite;
use crate::power::volume::run;

const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// An attached `strace`. Dropping it detaches, and the process continues normally.
#[derive(Debug)]
pub struct Strace {
    child: Child,
    trace_file: PathBuf,
}

impl Strace {
    /// Attaches to all threads of a process with `strace -e inject=<calls>:<injection>`, writing
    /// the trace to a file in `dir`. Fails if `strace` is missing or not permitted to trace.
    pub async fn attach(
        pid: u32,
        calls: &str,
        injection: &str,
        dir: &Path,
    ) -> Result<Self, MissingPrerequisite> {
        let trace_file = dir.join(format!("strace-{pid}"));
        let errors = dir.join(format!("strace-{pid}-errors"));
        let missing = |error: std::io::Error| MissingPrerequisite(format!("strace: {error}"));
        let child = Command::new("strace")
            .args(["-f", "-q", "-e", "signal=none", "-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:{injection}"), "-p", &pid.to_string(), "-o"])
            .arg(&trace_file)
            .stdin(Stdio::null())
            .stderr(File::create(&errors).map_err(missing)?)
            .spawn()
            .map_err(missing)?;
        let mut strace = Self { child, trace_file };
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while !is_traced(pid) {
            let exited = strace.child.try_wait().map_err(missing)?.is_some();
            if exited || Instant::now() > deadline {
                let stderr = fs::read_to_string(&errors).unwrap_or_default();
                return Err(MissingPrerequisite(format!(
                    "strace does not attach: {}",
                    stderr.trim()
                )));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(strace)
    }

    /// Returns the number of calls that were failed or delayed.
    pub fn injected(&self) -> usize {
        let trace = fs::read_to_string(&self.trace_file).unwrap_or_default();
        trace
            .lines()
            .filter(|line| line.ends_with("INJECTED)") || line.ends_with("DELAYED)"))
            .count()
    }
}

/// Returns whether every thread of the process has a tracer.
fn is_traced(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let traced =
        |status: String| status.lines().any(|l| l.starts_with("TracerPid:") && !l.ends_with("\t0"));
    threads
        .flatten()
        .all(|thread| fs::read_to_string(thread.path().join("status")).is_ok_and(traced))
}

impl Drop for Strace {
    fn drop(&mut self) {
        // On SIGINT, strace detaches from every thread. It occasionally hangs, in which case it is
        // killed and the kernel detaches it. An error means that it has already exited.
        let _ = run("kill", &["-INT", &self.child.id().to_string()]);
        let deadline = Instant::now() + DETACH_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                let _ = self.child.kill();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
