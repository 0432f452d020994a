//! Tests of `kubectl kvasir` that need a real process.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::KVASIR;

/// A fake kubectl that reports one running pod, and keeps a port forward open for a minute.
const KUBECTL: &str = r#"#!/bin/sh
case "$*" in
  *port-forward*) echo 'Forwarding from 127.0.0.1:1 -> 9098'; exec /bin/sleep 60 ;;
  *) echo '{"items": [{"metadata": {"name": "demo-a-0"},
       "status": {"containerStatuses": [{"name": "kvasir", "state": {"running": {}}}]}}]}' ;;
esac
"#;

#[test]
fn terminating_ui_ends_its_port_forward() {
    let dir = tempfile::tempdir().unwrap();
    let [kubectl, plugin] = ["kubectl", "kubectl-kvasir"].map(|name| dir.path().join(name));
    fs::write(&kubectl, KUBECTL).unwrap();
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(KVASIR, &plugin).unwrap();
    let mut command = Command::new(plugin);
    command.args(["ui", "demo"]).env("PATH", dir.path());
    let mut ui = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(ui.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("http://127.0.0.1:1/ui/"));
    let began = Instant::now();
    Command::new("sh").args(["-c", &format!("kill {}", ui.id())]).status().unwrap();
    // The plugin and kubectl share this pipe, so it closes only when both have exited.
    ui.stderr.take().unwrap().read_to_end(&mut Vec::new()).unwrap();
    assert!(ui.wait().unwrap().success() && began.elapsed() < Duration::from_secs(50));
}
