//! Tests the parts of the test cluster's scripts that need no cluster, mainly that they signal the
//! right process.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use kvasir_tests::kube::repo_root;

/// Runs shell lines with the functions of `processes.sh` and the given state directory.
fn shell(state: &Path, lines: &str) -> Output {
    let kube = repo_root().join("tests/kube");
    let prelude = "set -euo pipefail; source $HERE/settings.sh; source $HERE/processes.sh\n";
    let out = Command::new("bash")
        .args(["-c", &format!("{prelude}{lines}")])
        .env("HERE", &kube)
        .env("KVASIR_KUBE_STATE", state)
        .output();
    out.expect("bash runs")
}

fn run_ok(state: &Path, lines: &str) -> String {
    let out = shell(state, lines);
    let (stdout, err) =
        (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(out.status.success(), "{lines}\n{stdout}{err}");
    stdout.trim().to_string()
}

/// Shell code that waits until the process has written its PID file.
const WAIT_UNTIL_RECORDED: &str =
    "for _ in $(seq 100); do alive sleeper && break; sleep 0.05; done; alive sleeper;";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn process_script_starts_once_and_stops() {
    let state = tempfile::tempdir().expect("a temporary directory");
    let pid =
        |lines: &str| run_ok(state.path(), &format!("{lines} cut -d' ' -f1 <$STATE/pid/sleeper"));
    let first = pid(&format!("start sleeper sleep 300; {WAIT_UNTIL_RECORDED}"));
    let second = pid("start sleeper sleep 300;");
    assert_eq!(first, second, "it ran already");
    run_ok(state.path(), "stop 20 sleeper; ! alive sleeper; [ -z \"$(names '')\" ]");
    // A zombie counts as dead, because its new parent may not have reaped it yet.
    let stat = std::fs::read_to_string(format!("/proc/{first}/stat")).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z "), "{first} still runs: {stat}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn process_script_ignores_a_reused_pid() {
    let state = tempfile::tempdir().expect("a temporary directory");
    let mut other = Command::new("sleep").arg("300").spawn().expect("sleep runs");
    std::fs::create_dir(state.path().join("pid")).expect("a folder");
    let record = |text: String| {
        std::fs::write(state.path().join("pid/sleeper"), text + "\n").expect("a file")
    };
    for text in [format!("{} 12345", other.id()), format!("{}", other.id()), String::new()] {
        record(text);
        run_ok(state.path(), "! alive sleeper; stop 0 sleeper");
        assert!(other.try_wait().expect("a child").is_none(), "a foreign process was signalled");
    }
    // The same PID with the right start time must match, or the check above would prove nothing.
    let started = run_ok(state.path(), &format!("started {}", other.id()));
    record(format!("{} {started}", other.id()));
    run_ok(state.path(), "alive sleeper");
    other.kill().expect("a child");
    // The process dies asynchronously and stays a zombie until the `wait` below.
    let deadline = Instant::now() + Duration::from_secs(20);
    while shell(state.path(), "alive sleeper").status.success() {
        assert!(Instant::now() < deadline, "killed and not yet waited for: a zombie is not alive");
    }
    other.wait().expect("a child");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn process_script_kills_a_process_that_ignores_sigterm() {
    let state = tempfile::tempdir().expect("a temporary directory");
    let stubborn = "start sleeper bash -c 'trap \"\" TERM; while :; do sleep 0.1; done';";
    run_ok(
        state.path(),
        &format!("{stubborn} {WAIT_UNTIL_RECORDED} sleep 0.2; stop 3 sleeper; ! alive sleeper"),
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn parallel_clusters_share_only_the_audit_directory() {
    let state = tempfile::tempdir().expect("a temporary directory");
    let settings_of = |lane: u32| {
        let names = "$STATE $BIN $PKI $LOCK $GROUP $NETWORK $AUDIT";
        let line = format!("KVASIR_KUBE_LANE={lane}; source $HERE/settings.sh; echo {names}");
        let output = run_ok(state.path(), &line);
        output.split_whitespace().map(str::to_string).collect::<Vec<_>>()
    };
    let (first, second) = (settings_of(1), settings_of(2));
    assert!(first.iter().zip(&second).all(|(value, other)| value != other), "{first:?} {second:?}");
    // The second cluster's state is inside the first's, so tearing down the first removes both. The
    // audit logs share a directory, because the `usage` test reads both.
    assert!(Path::new(&second[0]).starts_with(&first[0]), "{first:?} {second:?}");
    let folder = |lane: &[String]| Path::new(&lane[6]).parent().map(Path::to_path_buf);
    assert_eq!(folder(&first), folder(&second));
}
