//! `kvasir backup` against real nodes: errors, messages, and requests that a restore blocks.

use crate::readme::{read_doc, shell_blocks};
use crate::setup::run;

/// Shell prelude that starts one node with two keys.
/// - `fresh [OPTION...]` replaces the cluster with an empty one.
/// - `says TEXT COMMAND...` asserts that the command succeeds and prints the text.
/// - `stuck_restore` leaves a restore unfinished in its write phase, by running it as a user who
///   may lock buckets but not write to them.
const CLUSTER: &str = r#"
free_ports
start() { stop; kvasir serve --single-node --set redis.listen=127.0.0.1:$((BASE+1)) "$@" >log 2>&1 & ready; }
fresh() { stop; rm -rf kvasir-data; start "$@"; }
says() { "${@:2}" >said 2>&1 && grep -qF -- "$1" said || { echo "expected $*" >&2; cat said >&2; exit 1; }; }
redis() { exec 3<>/dev/tcp/127.0.0.1/$((BASE+1)); printf '%s\r\n' "$1" >&3; head -n 1 <&3; }
fresh
kvasir put orders a old; kvasir put people b a-rather-large-value
echo "users: {locker: {tokens: [$(kvasir token new locker --out locker)], grants: [{bucket: '*', may: [read, admin]}]}}" >locker.yaml
stuck_restore() {
  KVASIR_ACCESS__FILE=locker.yaml KVASIR_TOKEN_FILE=locker fresh
  fails abandon kvasir backup restore place --token-file locker; start
}
"#;

fn with_cluster(script: &str) -> String {
    run(&format!("{CLUSTER}{script}"))
}

#[test]
#[ignore = "needs curl: tests/run slow"]
fn unfinished_restore_blocks_clients_and_other_backups() {
    with_cluster(
        r#"
        kvasir backup create place
        kvasir del orders a; kvasir backup create newer
        stuck_restore
        cp -r newer/* place; start
        says 'retry-after: 1' curl -si $KVASIR_URL/v1/kv/orders/a
        says restoring curl -s $KVASIR_URL/v1/batch -d '{"op":"put","bucket":"x","key":"k","value":"v"}'
        fails restoring kvasir del orders a
        for command in 'SET k v' 'GET k' DBSIZE FLUSHALL; do says -LOADING redis "$command"; done
        says 'is unfinished' kvasir status
        says 'kvasir_ring_restores 1' curl -s $KVASIR_ADMIN_URL/metrics
        fails 'no backup was made' kvasir backup create place
        fails 'is unfinished' kvasir backup restore newer
        says resuming kvasir backup restore place
        says old kvasir get orders a; says +OK redis 'SET k v'

        stuck_restore
        says abandoned kvasir backup abandon
        kvasir put orders new v
        fails 'already contains data' kvasir backup restore place
        kvasir get orders new"#,
    );
}

#[test]
fn await_restore_cluster_stays_closed_after_rejected_restore() {
    with_cluster(
        "kvasir backup create place; stop; rm -r kvasir-data
        kvasir serve >log 2>&1 &
        kvasir init --replicas 1 --nodes 1 --await-restore
        fails 'no bucket `ordres`' kvasir backup restore place --bucket ordres
        fails restoring kvasir put other k v
        kvasir backup restore place; says old kvasir get orders a",
    );
}

#[test]
fn partial_backup_lists_buckets_and_preserves_expiry() {
    with_cluster(
        "kvasir bucket set orders --ttl 1h
        says '`ordres` has no keys' kvasir backup create other --bucket ordres
        kvasir backup create other --bucket people
        kvasir backup create place --bucket orders
        fresh; kvasir bucket set orders --ttl 1h
        fails 'covers all buckets' kvasir backup restore other
        says 'only orders' kvasir backup restore place
        kvasir put orders new v
        [ $(kvasir export orders | grep -c expires_ms) = 1 ]",
    );
}

#[test]
#[ignore = "needs curl: tests/run slow"]
fn restore_with_access_file_requires_admin_and_keeps_settings() {
    with_cluster(
        r#"
        user() { echo "  $1: {tokens: [$(kvasir token new $1 --out $1)], grants: [{bucket: '*', may: [$2]}]}"; }
        { echo users:; user ops 'read, write, admin'; user app 'read, write'; } >access.yaml
        kvasir bucket set orders --ttl 1h
        export KVASIR_ACCESS__FILE=access.yaml KVASIR_TOKEN_FILE=ops
        start; kvasir backup create place; stuck_restore
        fails not_allowed kvasir backup restore place --token-file app
        fails not_allowed kvasir backup abandon --token-file app
        says not_allowed curl -s $KVASIR_URL/v1/kv/orders/a -H 'X-Kvasir-Restore: 2' -H "Authorization: Bearer $(cat app)"
        start; kvasir backup restore place
        says 3600 kvasir bucket list -o json"#,
    );
}

#[test]
fn backup_report_never_shows_stale_success() {
    with_cluster(
        r#"
        for signal in KILL TERM; do
          kvasir backup create place --report report; grep '"complete":true' report
          kvasir backup create place --report report --server 127.0.0.1:$((BASE+2)) &
          soon grep '"complete":false' report
          kill -$signal $!; wait $! || true
        done
        grep interrupted report"#,
    );
}

#[test]
fn backups_of_0_6_are_usable_and_never_expire() {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixture/backup-0.6");
    let page = read_doc("docs/operate/backup.md");
    let manual_restore = shell_blocks(&page).pop().unwrap();
    with_cluster(&format!(
        r#"
        cp -r '{fixture}' place; all=(place/backups/*); NAME=$(basename ${{all[1]}} .json)
        fresh; kvasir backup verify place
        says '21 keys' kvasir backup restore place
        says 3600 kvasir bucket show sessions -o json
        for _ in 1 2; do says 'record no cluster' kvasir backup create place --keep 1; done
        [ $(kvasir backup list place | grep -c complete) = 3 ]
        echo cut >${{all[0]}}
        says unusable kvasir backup list place
        fails "$NAME: 21 keys" kvasir backup verify place
        kvasir backup delete place $(basename ${{all[0]}} .json); kvasir backup verify place
        fresh; cd place
        {manual_restore}
        [ $(kvasir export orders | wc -l) = 21 ]"#
    ));
}

#[test]
fn output_files_replace_only_earlier_output() {
    with_cluster("echo mine >notes
        for command in 'backup create place --report' 'get orders a --context-to' 'ring simulate --nodes 3..4 --svg'; do
          kvasir $command out; kvasir $command out; rm out
          fails 'not overwritten' kvasir $command notes
        done
        grep -x mine notes");
}
