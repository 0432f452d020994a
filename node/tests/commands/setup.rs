//! First-time setup as a new user would type it. Each test runs in an empty directory.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::readme::{read_doc, shell_blocks, stdout_of};
use crate::{KVASIR, free_base};

/// Shell helpers. `fails TEXT COMMAND...` expects the command to fail and print the text.
/// `timing_out CHECK...` is for a command that fails at its `--timeout`: that starts short, and grows
/// if the machine is too slow to reach the expected failure in time.
const PRELUDE: &str = r#"
set -eEuo pipefail
stop() { kill $(jobs -p) 2>/dev/null || true; wait; }
trap stop EXIT
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
soon() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; "$@"; }
fails() { if "${@:2}" >said 2>&1 || ! grep -qF -- "$1" said; then echo "expected $*" >&2; cat said >&2; exit 1; fi; }
timing_out() { for limit in 1s 5s; do ("$@" --timeout $limit) && return; done; "$@" --timeout 30s; }
free_ports() {
  export KVASIR_HTTP__LISTEN=127.0.0.1:$BASE KVASIR_PEER__LISTEN=127.0.0.1:$((BASE+100))
  export KVASIR_ADMIN__LISTEN=127.0.0.1:$((BASE+200))
  export KVASIR_URL=$KVASIR_HTTP__LISTEN KVASIR_ADMIN_URL=$KVASIR_ADMIN__LISTEN
}
readyz() { { printf 'GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n' >&0; head -n 1; } <>/dev/tcp/${KVASIR_ADMIN_URL/:/\/} | grep ' 200'; }
ready() { soon readyz; }
"#;

/// Runs a script that must succeed, and returns its output. `BASE` is a free port.
pub fn run(script: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let path = format!(
        "{}:{}",
        Path::new(KVASIR).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("{PRELUDE}{script}")])
        .current_dir(folder.path())
        .stdin(Stdio::null());
    bash.env_clear().env("PATH", path).env("BASE", free_base().to_string());
    stdout_of(&bash.output().unwrap())
}

fn guide_commands(heading: &str) -> String {
    let page = read_doc("docs/operate/nodes.md");
    shell_blocks(page.split("\n## ").find(|section| section.starts_with(heading)).unwrap())
        .concat()
        .trim_end()
        .to_owned()
}

#[test]
fn guide_starts_three_nodes_with_tls_and_access_control() {
    let output = run(&(guide_commands("Three nodes")
        + "
        kvasir init --name prod --admin localhost:7302
        fails 'is named prod' kvasir init --name other --admin localhost:7302
        fails 'cannot be created' kvasir token new ops --out ops.token
        fails tls_required kvasir get fruit pear --server http://localhost:7102
        KVASIR_TOKEN_FILE= fails --token-file kvasir put fruit pear x --server localhost:7102"));
    for expected in ["SAFE", "imported 2 pairs", "\ngreen", "nothing changed"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
}

#[test]
fn default_and_example_configs_start_and_log_next_step() {
    for start in ["kvasir serve".to_owned(), guide_commands("Configure")] {
        let output = run(&format!(
            "free_ports
            {start} >log 2>&1 &
            soon grep 'kvasir init' log
            fails --replicas kvasir init --wait 1ms
            kvasir init --replicas 1
            kvasir put b k milk
            kvasir get b k"
        ));
        assert!(output.trim_end().ends_with("milk"), "{output}");
    }
}

#[test]
fn single_node_needs_no_init_and_keeps_unrelated_files() {
    let start = guide_commands("One node");
    let output = run(&format!(
        "free_ports
        fails node.seeds {start} --set node.seeds=127.0.0.1:1
        mkdir -p kvasir-data/store/log kvasir-data/store/tables
        echo mine >kvasir-data/copies
        fails copies {start}
        mv kvasir-data/copies kvasir-data/notes
        others=$(echo kvasir-data/store/{{log/notes.new,log/2026.log,tables/cafe.table}})
        echo mine | tee $others >/dev/null
        {start} >log 2>&1 &
        ready; kvasir put b k milk >/dev/null; stop
        {start} --set http.listen=0.0.0.0:$BASE --set node.machine=another-container >log 2>&1 &
        ready; cat kvasir-data/notes $others; kvasir get b k"
    ));
    assert_eq!(output.trim_end(), "mine\n".repeat(4) + "milk");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn dev_manages_cluster_that_denies_all_access() {
    let output = run("echo 'users: {anonymous: {cluster: none}}' >access.yaml
        dev=\"kvasir dev --base-port $BASE --set access.file=access.yaml\"
        fails token_required $dev --nodes 1 --exec 'kvasir put b k v'
        printf 'add\nlesson counters\nstatus\nquit\n' | $dev 2>&1
        mkdir -p kept/node-1; echo mine >kept/node-1/config.yaml
        fails 'did not write' $dev --keep kept
        ls kept; cat kept/node-1/config.yaml");
    assert!(
        output.contains("MACHINE")
            && !output.contains("error:")
            && output.ends_with("\nnode-1\nmine\n"),
        "{output}"
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn atomic_write_succeeds_as_first_request() {
    let output = run("for nodes in 1 1 3; do
        kvasir dev --base-port $BASE --nodes $nodes --exec 'curl -s -o /dev/null -w \"%{http_code} \" \
            -X PUT -H \"If-None-Match: *\" -d v ${KVASIR_URL%%,*}/v1/kv/b/k'
        done");
    assert_eq!(output, "204 204 204 ");
}

#[test]
fn config_check_reads_the_certificates() {
    let output = run("kvasir config check -q --set tls.dir=tls 2>&1
        kvasir cert ca --out ca; kvasir cert node --ca-dir ca --out tls --name localhost
        kvasir config check -q --set tls.dir=tls
        cp ca/ca.key tls/tls.key
        fails 'another certificate' kvasir config check -q --set tls.dir=tls");
    assert!(output.starts_with("warning: tls.dir: tls is not on this machine"), "{output}");
}

#[test]
fn import_from_a_pipe_names_a_missing_temporary_directory() {
    run(r#"
        export TMPDIR=$PWD/missing
        import() { echo '{"key": "k", "value": "v"}' | kvasir import - --bucket fruit --server "127.0.0.1:$BASE"; }
        fails "cannot be buffered in $TMPDIR" import
        fails 'set TMPDIR' import
    "#);
}
