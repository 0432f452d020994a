//! Forwards a local port to a pod or Service with `kubectl port-forward`, and runs curl through it.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::client::{CommandOutput, command};

/// A running forward; it ends when this is dropped.
pub struct PortForward {
    child: Child,
    address: String,
}

impl PortForward {
    /// Forwards a free local port to `port` of `target`, such as `service/demo`. Panics if kubectl
    /// fails.
    pub fn to(namespace: &str, target: &str, port: u16) -> Self {
        let mut child = Command::new("kubectl")
            .args(["-n", namespace, "port-forward", target, &format!(":{port}")])
            .stdout(Stdio::piped())
            .spawn()
            .expect("kubectl starts");
        let mut line = String::new();
        let mut out = BufReader::new(child.stdout.take().expect("piped"));
        out.read_line(&mut line).expect("a line or the end");
        let address = line.strip_prefix("Forwarding from ").and_then(|l| l.split(' ').next());
        let address = address
            .unwrap_or_else(|| panic!("port-forward to {target}:{port} did not begin: {line}"))
            .to_string();
        // Drain the remaining output, or kubectl would block on a full pipe.
        std::thread::spawn(move || std::io::copy(&mut out, &mut std::io::sink()));
        Self { child, address }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Runs curl on a path. An HTTP error counts as a failure, and its body is still returned.
    pub fn curl(&self, path: &str, arguments: &[&str]) -> CommandOutput {
        let url = format!("http://{}{path}", self.address);
        let common_args = ["-sS", "--fail-with-body", "--max-time", "20"];
        command("curl", &[&common_args, arguments, &[&url]].concat(), "")
    }

    /// Like [`Self::curl`], for many paths over one connection. The bodies are concatenated.
    pub fn curl_all(&self, paths: &[String], arguments: &[&str]) -> CommandOutput {
        let urls: Vec<String> =
            paths.iter().map(|path| format!("http://{}{path}", self.address)).collect();
        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        let common_args = ["-sS", "--fail-with-body", "--max-time", "20"];
        command("curl", &[&common_args, arguments, &urls].concat(), "")
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        // Ignore errors, because kubectl exits by itself when the pod is gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
