//! Tests the plugin against a fake kubectl that logs its arguments and responds from files.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

/// Serves `get KIND` from the file of that name, or fails with NotFound if there is none. Most
/// other commands print a fixed word.
const FAKE_SCRIPT: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
echo "$*" >> asked
for word; do
  case $word in
    kv*.kvasir.dev|pods|events|statefulsets,*)
      [ -f "$word" ] || { echo "Error from server (NotFound): $word \"demo\" not found" >&2; exit 1; }
      exec cat "$word" ;;
    version) exec echo '{}' ;;
    nodes) echo 'Error from server (Forbidden): not for you' >&2; exit 1 ;;
    exec) exit 3 ;;
    :9098) [ -f address ] || exit 0; echo "Forwarding from $(cat address) -> 9098"; exec sleep 60 ;;
    1:9098) exit 1 ;;
    2:9098) echo 'Forwarding from 127.0.0.1:2 -> 9098'; exit 1 ;;
  esac
done
echo said
"#;

struct FakeKubectl {
    dir: TempDir,
    kubectl: Kubectl,
}

impl FakeKubectl {
    fn new(responses: &[(&str, Value)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("kubectl");
        fs::write(&program, FAKE_SCRIPT).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        for (name, response) in responses {
            fs::write(dir.path().join(name), response.to_string()).unwrap();
        }
        let kube_options = KubeOptions { namespace: Some("shop".into()), ..KubeOptions::default() };
        Self { kubectl: Kubectl::new(program, &kube_options), dir }
    }

    fn run(&self, args: &[&str]) -> Result<ExitCode, Failure> {
        let plugin = Plugin::try_parse_from([&["kubectl-kvasir"], args].concat()).unwrap();
        plugin.command.run(&self.kubectl)
    }

    /// Returns the logged calls, without the flags common to all.
    fn calls(&self) -> Vec<String> {
        let calls = fs::read_to_string(self.dir.path().join("asked")).unwrap();
        let common_flags = "--namespace shop --request-timeout=60s ";
        let args = |line: &str| line.strip_prefix(common_flags).unwrap_or(line).to_owned();
        calls.lines().map(args).collect()
    }
}

fn pod(name: &str, ready: &str) -> Value {
    let environment =
        json!([{"name": "HTTPS_PROXY", "value": "me:hush@proxy"}, {"name": "ZONE", "value": "a"}]);
    json!({
        "metadata": {"name": name, "managedFields": [{}]},
        "spec": {"containers": [{"name": "kvasir", "env": environment}]},
        "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "containerStatuses": [{"name": "kvasir", "restartCount": 1, "state": {"running": {}}}],
        },
    })
}

fn cluster(hibernated: bool) -> (&'static str, Value) {
    ("kvclusters.kvasir.dev", json!({"spec": {"hibernated": hibernated, "restartRevision": 4}}))
}

#[test]
fn plugin_mode_is_detected_from_program_name() {
    let called = |name: &str| is_invoked_as_plugin(Some(OsStr::new(name)));
    assert!(called("/usr/bin/kubectl-kvasir") && called("kubectl-kvasir.exe"));
    assert!(!called("/usr/bin/kvasir") && !is_invoked_as_plugin(None));
}

#[test]
fn exec_prefers_a_ready_pod() {
    let pods = json!({"items": [pod("demo-a-0", "False"), pod("demo-a-1", "True")]});
    let fake = FakeKubectl::new(&[("pods", pods)]);
    let code = fake.run(&["where", "demo", "b", "-k", "-o", "json"]).unwrap();
    assert_eq!(code, ExitCode::from(3), "the exit code of the command in the pod");
    let exec = "exec demo-a-1 --container=kvasir -- /kvasir where --output json -- b -k";
    assert_eq!(fake.calls()[1], exec);
}

#[test]
fn ui_forwards_from_ready_pod_to_loopback_only() {
    let pods = json!({"items": [pod("demo-a-0", "True"), pod("demo-a-1", "False")]});
    let fake = FakeKubectl::new(&[("pods", pods)]);
    assert_eq!(fake.run(&["ui", "demo"]).unwrap(), ExitCode::SUCCESS);
    assert_eq!(fake.run(&["ui", "demo", "--port", "0"]).unwrap(), ExitCode::SUCCESS);
    let forward = "--namespace shop port-forward --address=127.0.0.1 pod/demo-a-0";
    assert_eq!(fake.calls()[1], format!("{forward} 9098:9098"));
    assert_eq!(fake.calls()[3], format!("{forward} :9098"));
    let failure = |port| fake.run(&["ui", "demo", "--port", port]).unwrap_err().to_string();
    assert!(failure("1").contains("kubectl kvasir ui demo --port 0"));
    assert!(failure("2").contains("the connection to demo-a-0 was lost"));
}

#[test]
fn status_explains_why_no_node_is_running() {
    let none = ("pods", json!({"items": []}));
    let status_error = |responses: &[(&str, Value)]| {
        let failure = FakeKubectl::new(responses).run(&["status", "demo"]).unwrap_err();
        (failure.exit, failure.to_string())
    };
    let (exit, message) = status_error(&[none.clone(), cluster(true)]);
    assert!(
        exit == Exit::Unavailable && message.contains("kubectl kvasir wake demo --namespace shop"),
        "{message}"
    );
    let (exit, message) = status_error(&[none.clone(), cluster(false)]);
    assert!(
        exit == Exit::Unavailable && message.contains("kubectl describe kvc demo"),
        "{message}"
    );
    let (exit, message) = status_error(&[none]);
    assert!(exit == Exit::NotFound && message.contains("not found"), "{message}");
}

#[test]
fn restart_hibernate_and_wake_call_kubectl() {
    let fake = FakeKubectl::new(&[cluster(false)]);
    for args in [["restart", "demo"], ["hibernate", "demo"], ["wake", "demo"]] {
        assert_eq!(fake.run(&args).unwrap(), ExitCode::SUCCESS);
    }
    let calls = fake.calls();
    assert_eq!(
        [&*calls[1], &*calls[3], &*calls[5]],
        [
            r#"patch kvc demo --type=merge --patch {"spec":{"restartRevision":5}}"#,
            r#"patch kvc demo --type=merge --patch {"spec":{"hibernated":true}}"#,
            r#"patch kvc demo --type=merge --patch {"spec":{"hibernated":false}}"#,
        ]
    );
    let hibernated = FakeKubectl::new(&[cluster(true)]);
    let refused = hibernated.run(&["restart", "demo"]).unwrap_err();
    assert!(
        refused.message.contains("is hibernated") && hibernated.calls().len() == 1,
        "{refused}"
    );
    let absent = FakeKubectl::new(&[]);
    assert_eq!(absent.run(&["restart", "demo"]).unwrap_err().exit, Exit::NotFound);
    assert_eq!(absent.calls().len(), 1, "nothing is changed");
}

#[test]
fn restart_is_refused_if_the_crd_has_no_revision() {
    let fake = FakeKubectl::new(&[("kvclusters.kvasir.dev", json!({"spec": {}}))]);
    assert!(fake.run(&["restart", "demo"]).unwrap_err().hint.contains("CRDs"));
    assert_eq!(fake.calls().len(), 1, "nothing is changed");
}

fn unpacked(path: &Path) -> Vec<(String, String)> {
    let mut archive =
        tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(path).unwrap()));
    let read = |entry: std::io::Result<tar::Entry<'_, _>>| {
        let mut entry = entry.unwrap();
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        (entry.path().unwrap().display().to_string(), text)
    };
    archive.entries().unwrap().map(read).collect()
}

/// Serves one HTTP request on loopback. Returns the listener's address.
fn serve_once(body: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    });
    address
}

#[test]
fn report_lists_absent_operator_log_as_missing() {
    let fake = FakeKubectl::new(&[cluster(false)]);
    fs::write(fake.dir.path().join("kubectl"), FAKE_SCRIPT.replace("echo said", "")).unwrap();
    let file = fake.dir.path().join("report.tar.gz");
    assert_eq!(
        fake.run(&["report", "demo", "--file", file.to_str().unwrap()]).unwrap(),
        ExitCode::SUCCESS
    );
    let (_, missing) = unpacked(&file).pop().unwrap();
    assert!(missing.contains("operator.log: no operator pod was found"), "{missing}");
}

#[test]
fn report_collects_available_data_and_redacts_secrets() {
    let event = |name: &str| json!({"involvedObject": {"name": name}, "message": format!("{name} http://me:hush@proxy")});
    let pods = json!({"items": [pod("demo-a-0", "True")]});
    let objects = "statefulsets,pods,persistentvolumeclaims,services,configmaps,\
                   poddisruptionbudgets,networkpolicies,jobs,cronjobs";
    let user = |name, cluster| json!({"metadata": {"name": name}, "spec": {"cluster": cluster}, "status": {"tokenHashes": ["hush"]}});
    let fake = FakeKubectl::new(&[
        ("kvclusters.kvasir.dev", json!({"status": {"operatorNamespace": "system"}})),
        ("kvusers.kvasir.dev", json!({"items": [user("web", "demo"), user("other", "second")]})),
        ("pods", pods.clone()),
        (objects, pods),
        (
            "events",
            json!({"items": [event("demo-a-0"), event("other"), event("data-demo-a-0"), event("web")]}),
        ),
    ]);
    fs::write(fake.dir.path().join("address"), serve_once("kvasir_up 1\n")).unwrap();
    let file = fake.dir.path().join("report.tar.gz");
    let args = ["report", "demo", "--file", file.to_str().unwrap()];
    assert_eq!(fake.run(&args).unwrap(), ExitCode::SUCCESS);
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&file).unwrap());
    assert_eq!(mode & 0o777, 0o600);
    let parts = unpacked(&file);
    let part = |name: &str| {
        let path = format!("kvasir-report-demo/{name}");
        let found = parts.iter().find(|(entry_path, _)| *entry_path == path);
        found.unwrap_or_else(|| panic!("{name} is missing in {parts:?}")).1.as_str()
    };
    let objects = part("objects.json");
    assert!(objects.contains("(redacted)") && objects.contains("ZONE"), "{objects}");
    assert!(parts.iter().all(|(_, text)| !text.contains("hush") && !text.contains("managed")));
    let events = part("events.txt");
    assert!(events.lines().count() == 3 && !events.contains("other"), "{events}");
    assert_eq!((part("nodes/demo-a-0/log.txt"), part("operator.log")), ("said\n", "said\n"));
    part("nodes/demo-a-0/log-before-restart.txt");
    assert_eq!(part("nodes/demo-a-0/metrics.txt"), "kvasir_up 1\n");
    assert!(part("kvusers.json").contains("web") && !part("kvusers.json").contains("other"));
    let is_in_system =
        |call: &String| call.starts_with("logs") && call.ends_with("--namespace system");
    assert!(fake.calls().iter().any(is_in_system), "{:?}", fake.calls());
    let missing = part("missing.txt");
    assert!(missing.contains("workers.txt") && missing.contains("Forbidden"), "{missing}");
    assert!(missing.contains("nodes/demo-a-0/status.json"), "{missing}");
    let again = fake.run(&args).unwrap_err();
    assert!(again.message.contains("cannot be written"), "an earlier report is kept: {again}");
}

#[test]
fn report_lists_metrics_as_missing_if_forwarding_fails() {
    let pods = json!({"items": [pod("demo-a-0", "True")]});
    let fake = FakeKubectl::new(&[cluster(false), ("pods", pods)]);
    let file = fake.dir.path().join("report.tar.gz");
    assert_eq!(
        fake.run(&["report", "demo", "--file", file.to_str().unwrap()]).unwrap(),
        ExitCode::SUCCESS
    );
    let (_, missing) = unpacked(&file).pop().unwrap();
    assert!(missing.contains("nodes/demo-a-0/metrics.txt: "), "{missing}");
}
