//! The plugin beside a kubectl that notes what it is asked and answers from files.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

/// Answers `get KIND` from a file of that name, everything else with a word; what is not there is not found.
const FAKE: &str = r#"#!/bin/sh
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

struct Fake {
    dir: TempDir,
    kubectl: Kubectl,
}

impl Fake {
    fn new(answers: &[(&str, Value)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("kubectl");
        fs::write(&program, FAKE).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        for (name, answer) in answers {
            fs::write(dir.path().join(name), answer.to_string()).unwrap();
        }
        let place = Place { namespace: Some("shop".into()), ..Place::default() };
        Self { kubectl: Kubectl::new(program, &place), dir }
    }

    fn run(&self, words: &[&str]) -> Result<ExitCode, Failure> {
        let plugin = Plugin::try_parse_from([&["kubectl-kvasir"], words].concat()).unwrap();
        plugin.word.run(&self.kubectl)
    }

    /// What it was asked, without what stands in every call.
    fn asked(&self) -> Vec<String> {
        let asked = fs::read_to_string(self.dir.path().join("asked")).unwrap();
        let always = "--namespace shop --request-timeout=60s ";
        let words = |line: &str| line.strip_prefix(always).unwrap_or(line).to_owned();
        asked.lines().map(words).collect()
    }
}

fn pod(name: &str, ready: &str) -> Value {
    let environment = json!([{"name": "A_TOKEN", "value": "hush"}, {"name": "ZONE", "value": "a"}]);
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
    let object = json!({"metadata": {"namespace": "shop"}, "spec": {"hibernated": hibernated}});
    ("kvclusters.kvasir.dev", object)
}

#[test]
fn it_is_called_by_its_name() {
    let called = |name: &str| is_called(Some(OsStr::new(name)));
    assert!(called("/usr/bin/kubectl-kvasir") && called("kubectl-kvasir.exe"));
    assert!(!called("/usr/bin/kvasir") && !is_called(None));
}

#[test]
fn a_node_that_is_ready_is_asked() {
    let pods = json!({"items": [pod("demo-a-0", "False"), pod("demo-a-1", "True")]});
    let fake = Fake::new(&[("pods", pods)]);
    let code = fake.run(&["where", "demo", "b", "-k", "-o", "json"]).unwrap();
    assert_eq!(code, ExitCode::from(3), "as the command in the node ended");
    let exec = "exec demo-a-1 --container=kvasir -- /kvasir where --output json -- b -k";
    assert_eq!(fake.asked()[1], exec);
}

#[test]
fn the_console_is_forwarded_from_a_ready_node_to_loopback_only() {
    let pods = json!({"items": [pod("demo-a-0", "True"), pod("demo-a-1", "False")]});
    let fake = Fake::new(&[("pods", pods)]);
    assert_eq!(fake.run(&["ui", "demo"]).unwrap(), ExitCode::SUCCESS);
    fake.run(&["ui", "demo", "--port", "0"]).unwrap();
    let forward = "--namespace shop port-forward --address=127.0.0.1 pod/demo-a-0";
    assert_eq!(fake.asked()[1], format!("{forward} 9098:9098"));
    assert_eq!(fake.asked()[3], format!("{forward} :9098"));
    let failure = |port| fake.run(&["ui", "demo", "--port", port]).unwrap_err().to_string();
    assert!(failure("1").contains("kubectl kvasir ui demo --port 0"));
    assert!(failure("2").contains("the connection to demo-a-0 was lost"));
}

#[test]
fn where_no_node_runs_it_is_said_why() {
    let none = ("pods", json!({"items": []}));
    let told = |answers: &[(&str, Value)]| {
        let failure = Fake::new(answers).run(&["status", "demo"]).unwrap_err();
        (failure.exit, failure.to_string())
    };
    let (exit, said) = told(&[none.clone(), cluster(true)]);
    assert!(
        exit == Exit::Unavailable && said.contains("kubectl kvasir wake demo --namespace shop"),
        "{said}"
    );
    let (exit, said) = told(&[none.clone(), cluster(false)]);
    assert!(exit == Exit::Unavailable && said.contains("kubectl describe kvc demo"), "{said}");
    let (exit, said) = told(&[none]);
    assert!(exit == Exit::NotFound && said.contains("not found"), "{said}");
}

#[test]
fn what_is_asked_of_a_cluster_reaches_kubectl() {
    let fake = Fake::new(&[cluster(false)]);
    for words in [["restart", "demo"], ["hibernate", "demo"], ["wake", "demo"]] {
        fake.run(&words).unwrap();
    }
    let asked = fake.asked();
    assert_eq!(
        [&*asked[1], &*asked[3], &*asked[5]],
        [
            "rollout restart statefulset --selector kvasir.dev/cluster=demo",
            r#"patch kvc demo --type=merge --patch {"spec":{"hibernated":true}}"#,
            r#"patch kvc demo --type=merge --patch {"spec":{"hibernated":false}}"#,
        ]
    );
    let hibernated = Fake::new(&[cluster(true)]);
    let refused = hibernated.run(&["restart", "demo"]).unwrap_err();
    assert!(
        refused.message.contains("is hibernated") && hibernated.asked().len() == 1,
        "{refused}"
    );
    let absent = Fake::new(&[]);
    assert_eq!(absent.run(&["restart", "demo"]).unwrap_err().exit, Exit::NotFound);
    assert_eq!(absent.asked().len(), 1, "nothing is changed");
}

#[test]
fn a_restart_changes_the_spec_so_that_ready_can_be_awaited() {
    let fake = Fake::new(&[("kvclusters.kvasir.dev", json!({"spec": {"restartRevision": 4}}))]);
    fake.run(&["restart", "demo"]).unwrap();
    assert_eq!(
        fake.asked()[1..],
        [r#"patch kvc demo --type=merge --patch {"spec":{"restartRevision":5}}"#]
    );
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

/// Answers one HTTP request on loopback, and returns its address.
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
fn a_report_lists_the_log_of_an_operator_that_is_not_found_as_missing() {
    let fake = Fake::new(&[cluster(false)]);
    fs::write(fake.dir.path().join("kubectl"), FAKE.replace("echo said", "")).unwrap();
    let file = fake.dir.path().join("report.tar.gz");
    fake.run(&["report", "demo", "--file", file.to_str().unwrap()]).unwrap();
    let (_, missing) = unpacked(&file).pop().unwrap();
    assert!(missing.contains("operator.log: no operator pod was found"), "{missing}");
}

#[test]
fn a_report_has_what_can_be_had_and_no_secrets() {
    let event = |name: &str| json!({"involvedObject": {"name": name}, "message": name});
    let pods = json!({"items": [pod("demo-a-0", "True")]});
    let objects = "statefulsets,pods,persistentvolumeclaims,services,configmaps,\
                   poddisruptionbudgets,networkpolicies,jobs,cronjobs";
    let user = |name, cluster| json!({"metadata": {"name": name}, "spec": {"cluster": cluster}, "status": {"tokenHashes": ["hush"]}});
    let fake = Fake::new(&[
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
    let words = ["report", "demo", "--file", file.to_str().unwrap()];
    fake.run(&words).unwrap();
    let parts = unpacked(&file);
    let part = |name: &str| {
        let path = format!("kvasir-report-demo/{name}");
        let found = parts.iter().find(|(there, _)| *there == path);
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
        |asked: &String| asked.starts_with("logs") && asked.ends_with("--namespace system");
    assert!(fake.asked().iter().any(is_in_system), "{:?}", fake.asked());
    let missing = part("missing.txt");
    assert!(missing.contains("workers.txt") && missing.contains("Forbidden"), "{missing}");
    assert!(missing.contains("nodes/demo-a-0/status.json"), "{missing}");
    let again = fake.run(&words).unwrap_err();
    assert!(again.message.contains("cannot be written"), "an earlier report is kept: {again}");
}
