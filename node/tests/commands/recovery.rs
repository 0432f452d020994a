//! Runs the procedures of `docs/operate/recovery.md` on real nodes, and compares every key.

use crate::readme::{read_doc, shell_blocks};
use crate::setup::run;

/// Shell helpers for a cluster. Node N runs on `machine-N` in the data center `DC[N]`. Client
/// commands go to node 1.
pub const NODES: &str = r#"
export KVASIR_URL=127.0.0.1:$((BASE+1)) KVASIR_ADMIN_URL=127.0.0.1:$((BASE+201))
seeds="\"127.0.0.1:$((BASE+101))\", \"127.0.0.1:$((BASE+102))\", \"127.0.0.1:$((BASE+103))\""
start() {
  for n in "$@"; do
    kvasir serve --set node.data_dir=data-$n --set node.machine=machine-$n --set workers.count=1 \
      --set node.datacenter=${DC[n]:-dc1} --set "node.seeds=[$seeds]" \
      --set http.listen=127.0.0.1:$((BASE+n)) --set peer.listen=127.0.0.1:$((BASE+100+n)) \
      --set admin.listen=127.0.0.1:$((BASE+200+n)) >log-$n 2>&1 &
    pid[n]=$!
  done
}
crash() { for n in "$@"; do kill -9 ${pid[n]}; wait ${pid[n]} || true; done; }
lose() { crash "$@"; for n in "$@"; do rm -r data-$n; done; }
says() { kvasir status "${@:2}" >status || true; grep -- "$1" status; }
sees_empty() {
  kvasir status -o json --admin 127.0.0.1:$((BASE+200+$1)) >own || true
  id=$(grep -oP '"answeredBy": *"\K[^"]+' own) && says $id -o json
}
follow_advice() {
  soon says 'next: .*: kvasir ring apply replace'
  $(sed -n 's/^next: .*: kvasir/kvasir/p' status) --yes
}
keys() { kvasir export orders "$@" | sort; }
fill() {
  kvasir bucket set orders --mode siblings -w all
  seq 500 | sed 's|.*|order/&\t& pieces|' >orders.tsv
  kvasir import orders.tsv --bucket orders
  keys >before; [ $(wc -l <before) = 500 ]
}
intact() { keys -r all | diff before -; kvasir bucket list | grep '^orders .* all '; }
"#;

fn run_procedure(heading: &str, script: &str) {
    run_sections("docs/operate/recovery.md", &[heading], script);
}

/// Runs `script` with `STEP1`, `STEP2`, ... replaced by the page's shell blocks under `headings`.
pub fn run_sections(page: &str, headings: &[&str], script: &str) {
    let page = read_doc(page);
    let section = |heading| page.split("\n## ").find(|text| text.starts_with(heading)).unwrap();
    let mut script = format!("{NODES}{script}");
    let blocks = headings.iter().flat_map(|heading| shell_blocks(section(*heading)));
    let steps = blocks.filter(|block| !block.contains("kubectl"));
    for (number, commands) in (1..).zip(steps) {
        let step = format!("STEP{number}");
        assert!(script.contains(&step), "nothing runs {commands}");
        script = script.replace(&step, &commands);
    }
    run(&script);
}

#[test]
#[ignore = "waits for long: tests/run slow"]
fn lost_volume_messages_include_replace_command() {
    run_procedure(
        "One volume",
        r#"start 1 2 3; kvasir init --nodes 3; fill
        lose 3; start 3
        soon says 'next: .*ring apply replace'
        command=$(grep -o 'kvasir ring apply replace .*' status)
        blank="--server 127.0.0.1:$((BASE+3)) --admin 127.0.0.1:$((BASE+203))"
        soon says "$command --admin" $blank
        fails "$command" kvasir get orders order/1 --server 127.0.0.1:$((BASE+3))
        grep "$command" log-3
        kvasir ring plan join machine-3 2>warning; grep "$command" warning
        fails 'is not up' kvasir status --wait 2s
        KVASIR_ADMIN_URL=127.0.0.1:$((BASE+203)),$KVASIR_ADMIN_URL
        STEP1
        intact"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn two_lost_volumes_of_five_are_rebuilt_in_place() {
    run_procedure(
        "Several replicas",
        "start 1 2 3 4 5; kvasir init --nodes 5; fill
        lose 4 5; start 4 5; soon says 'next: .*ring apply replace .* --accept-loss'
        soon sees_empty 4; soon sees_empty 5
        { STEP1 } >output 2>&1 || { cat output >&2; false; }
        grep -- --accept-loss output
        intact",
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn lost_member_leaves_without_a_replacement() {
    run_procedure(
        "A machine",
        "start 1 2 3 4; kvasir init --nodes 4; fill
        lose 4; soon says '(3 up'
        STEP1
        says SAFE; intact",
    );
}

#[test]
fn lost_majority_recovers_in_place_and_grows_back() {
    run_procedure(
        "A majority",
        r#"start 1 2 3; kvasir init --nodes 3; fill
        fails responded kvasir ring recover --lost machine-2,machine-3 --accept-loss --yes
        lose 2; crash 3; soon says 'next: 2 of 3 members .* ring recover --lost .* --accept-loss'
        timing_out fails 'all survivors' kvasir ring recover --lost machine-2 --yes
        fails --accept-loss kvasir ring recover --lost machine-2,machine-3 --yes
        STEP1
        intact; start 3; soon says 'next: a recovery gave up'
        soon grep 'recovered without this node' log-3
        lose 3; start 2 3; soon sees_empty 2; soon sees_empty 3
        STEP2
        intact; crash 1; keys --server 127.0.0.1:$((BASE+2)) | diff before -"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn snapshots_of_all_volumes_are_trusted() {
    run_procedure(
        "Snapshots",
        r#"start 1 2 3; kvasir init --nodes 3; fill
        for n in 1 2 3; do
          crash $n; cp -r data-$n snapshot-$n; start $n; kvasir status --wait; sleep 5
        done
        lose 1 2 3; for n in 1 2 3; do mv snapshot-$n data-$n; done
        start 1 2 3; soon says 'ring recover --trust-volumes'
        fails --trust-volumes kvasir ring recover --yes
        STEP1
        intact; crash 1 2 3; start 1 2 3; kvasir status --wait; intact"#,
    );
}

#[test]
#[ignore = "waits for long: tests/run slow"]
fn lost_majority_is_restored_from_restarted_survivor() {
    run_procedure(
        "Move to a new cluster",
        r#"start 1 2 3; kvasir init --nodes 3; fill
        kvasir backup create rescue
        lose 2 3; start 2 3; soon says 'next: 2 of 3 members .* kvasir ring recover'
        timing_out fails 'kvasir ring recover' kvasir ring apply replace machine-2 --by machine-2 --yes
        timing_out fails '-r one' kvasir backup create rescue
        timing_out fails '-r one' kvasir backup create rescue --server $KVASIR_URL,127.0.0.1:$((BASE+2))
        soon says "ask a member .* $KVASIR_ADMIN_URL" --admin 127.0.0.1:$((BASE+202))
        says 'next: .* kvasir ring recover' --admin 127.0.0.1:$((BASE+202)),$KVASIR_ADMIN_URL
        crash 1; start 1; soon kvasir get orders order/1 -r one
        STEP1
        kvasir backup create rescue -r one --keep 1 2>warning; grep 'recent writes' warning
        kvasir backup list rescue >list
        [ $(grep -c 'no quorum' list) = 1 ]; grep complete list
        lose 1 2 3; start 1 2 3
        { STEP2 } 2>warning; grep 'recent writes may be missing' warning
        intact"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn survivor_backup_reports_lost_partitions_and_keeps_other_keys() {
    run_procedure(
        "Move to a new cluster",
        r#"start 1 2 3 4 5; kvasir init --nodes 5; fill
        lose 3 4 5; start 4 5; soon says MISSING
        kvasir ring recover --lost machine-3,machine-4,machine-5 --dry-run | grep 'NO REPLICA IS LEFT'
        lost=$(grep -o '[0-9]* of [0-9]* partitions' status)
        keys -r one --partial >left; [ $(wc -l <left) -lt 500 ]; grep -cFf left before
        { STEP1 } 2>warning; grep "$lost had no replica left" warning
        lose 1 2 4 5; start 1 2 3
        { STEP2 } 2>warning; grep "$lost had no replica left" warning
        mv left before; intact"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn lost_data_center_is_given_up_and_added_again() {
    run_procedure(
        "A data center",
        r#"DC=([4]=dc2 [5]=dc2 [6]=dc2); start 1 2 3 4 5 6
        kvasir init --nodes 6 --replicas dc1=3,dc2=3; fill
        lose 4 5 6; soon says 'next: .* has every quorum write: kvasir ring recover'
        keys -r local_quorum | diff before -
        STEP1
        intact; start 4 5 6; for n in 4 5 6; do soon sees_empty $n; done
        STEP2
        intact"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn lost_cluster_is_restored_from_backup() {
    run_procedure(
        "Everything",
        "start 1 2 3; kvasir init --nodes 3; fill; kvasir backup create nightly
        lose 1 2 3; start 1 2 3
        STEP1
        intact",
    );
}

#[test]
fn keys_deleted_by_mistake_are_copied_back() {
    run_procedure(
        "Data deleted",
        "start 1; kvasir init --nodes 1 --replicas 1; fill; kvasir backup create nightly
        for key in 42 420 429; do kvasir del orders order/$key; done
        kvasir put orders order/501 later; keys --prefix order/501 | sort -o before before -
        STEP1
        intact",
    );
}

#[test]
fn ls_finds_the_keys_that_have_conflicts() {
    run(&format!(
        r#"{NODES} start 1; kvasir init --nodes 1 --replicas 1
        seq 2500 | sed 's|.*|k&\tv|' >keys.tsv; kvasir import keys.tsv --bucket orders
        for key in k7 k1500 k2222; do kvasir put orders $key other; done
        kvasir ls orders --conflicts -o json | cut -d'"' -f4 | sort | xargs | grep -x 'k1500 k2222 k7'
        [ $(kvasir ls orders --conflicts --limit 2 -o json | wc -l) = 2 ]"#
    ));
}

#[test]
fn status_is_not_safe_while_the_only_replica_has_lost_data() {
    run(&format!(
        r#"{NODES} start 1; kvasir init --nodes 1 --replicas 1; fill
        says 'each key has one replica'; grep SAFE status
        kill ${{pid[1]}}; wait ${{pid[1]}}
        for table in $(find data-1 -name '*.table'); do truncate -s 10 $table; done
        kvasir recover --quarantine data-1
        start 1; soon says MISSING
        fails '' kvasir get orders order/1; fails '' kvasir status"#
    ));
}

#[test]
fn status_waits_until_a_restarted_node_has_the_writes_that_it_missed() {
    run(&format!(
        r#"{NODES} start 1 2 3; kvasir init --nodes 3
        crash 3; seq 6000 | sed 's|.*|k&\tv|' >keys.tsv; kvasir import keys.tsv --bucket orders
        start 3; kvasir status --wait --admin 127.0.0.1:$((BASE+203))
        crash 1 2; [ $(keys -r one --server 127.0.0.1:$((BASE+3)) | wc -l) = 6000 ]"#
    ));
}

#[test]
#[ignore = "waits for long: tests/run slow"]
fn status_waits_for_the_repair_of_dropped_hints() {
    run(&format!(
        r#"{NODES} export KVASIR_HANDOFF__HINTS_MAX_AGE=1s
        start 1 2 3; kvasir init --nodes 3; kvasir repair pause
        crash 3; soon says 'is down'; kvasir put orders k v; sleep 3
        start 3; soon says SAFE
        waits() {{ ! kvasir status --wait 3s 2>said && grep 'yet to repair' said; }}
        waits || waits || waits
        kvasir repair resume; kvasir status --wait"#
    ));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn copy_of_a_cluster_leaves_its_original_alone() {
    run_procedure(
        "A clone",
        r#"start 1 2 3; kvasir init --nodes 3; fill
        cluster() { kvasir status -o json | grep clusterId; }
        for n in 1 2 3; do
          crash $n; cp -r data-$n copy-$n; start $n; kvasir status --wait
        done
        original=$(cluster); kvasir backup create backups
        copy() {
          exec kvasir serve --set node.data_dir=copy-$1 --set node.machine=machine-$1 --set workers.count=1 \
            --set "node.seeds=[$2]" --set http.listen=127.0.0.1:$((BASE+3+$1)) \
            --set peer.listen=127.0.0.1:$((BASE+103+$1)) --set admin.listen=127.0.0.1:$((BASE+203+$1)) "${@:3}"
        }
        cp copy-1/member member
        if (copy 1 "$seeds") 2>refusal; then exit 1; fi
        grep -- 'already running at .* --clone NAME' refusal; cmp member copy-1/member
        # A cloned machine still advertises the original's address.
        if (copy 1 "" --set peer.listen=127.0.0.2:$((BASE+101)) --set node.advertise=127.0.0.1) 2>refusal; then exit 1; fi
        grep 'already running at' refusal
        # A stopped original cannot object.
        crash 1; cp -r copy-1 untouched
        for wrong in "" "--moved-from 127.0.0.1:1"; do
          if (copy 1 "$seeds" $wrong) 2>refusal; then exit 1; fi
          grep -- "--clone NAME.* --moved-from 127.0.0.1:$((BASE+101))" refusal; diff -r untouched copy-1
        done
        # Nor does it become a clone by mistake.
        if (copy 1 "" --set node.data_dir=data-1 --clone drill) 2>refusal; then exit 1; fi
        grep 'this very directory' refusal
        start 1

        # Even the original's seeds do not lead it there.
        copy 1 "$seeds" --clone drill >log-11 2>&1 & pid[11]=$!
        soon grep 'another cluster' log-11; crash 11

        own="\"127.0.0.1:$((BASE+104))\", \"127.0.0.1:$((BASE+105))\""
        for n in 1 2 3; do copy $n "$own" --clone drill >log-1$n 2>&1 & pid[10+n]=$!; done
        (
          export KVASIR_URL=127.0.0.1:$((BASE+4)) KVASIR_ADMIN_URL=127.0.0.1:$((BASE+204))
          soon says 'ring recover --trust-volumes'
          STEP1
          kvasir status --wait; intact; [ "$(cluster)" != "$original" ]
          kvasir put orders only-in-the-copy 1
          fails 'is a clone' kvasir backup create backups; kvasir backup create backups-of-the-copy
        )
        # A clone at its address is not mistaken for the node.
        crash 11 1; copy 1 "$own" --clone drill --set peer.listen=127.0.0.1:$((BASE+101)) >log-11 2>&1 & pid[11]=$!
        soon grep 'the node is up' log-11
        if (copy 1 "$seeds" --set node.data_dir=data-1) 2>refusal; then exit 1; fi
        grep 'Address already in use' refusal
        crash 11; start 1; copy 1 "$own" --clone drill >log-11 2>&1 &
        kvasir status --wait --admin 127.0.0.1:$((BASE+205))
        kvasir status --wait; intact; [ "$(cluster)" = "$original" ]; kvasir backup create backups
        [ -z "$(grep -h 'cloned\|clone of' log-1 log-2 log-3)" ]"#,
    );
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn moved_node_starts_once_the_move_is_declared() {
    run(&format!(
        r#"{NODES}start 1 2 3; kvasir init --nodes 3; fill; kvasir status --wait
        crash 3; cp -r data-3 moved
        elsewhere() {{
          exec kvasir serve --set node.data_dir=moved --set node.machine=machine-$1 --set workers.count=1 \
            --set "node.seeds=[$seeds]" --set http.listen=127.0.0.1:$((BASE+$1)) \
            --set peer.listen=127.0.0.1:$((BASE+100+$1)) --set admin.listen=127.0.0.1:$((BASE+200+$1)) "${{@:2}}"
        }}
        serves() {{ soon kvasir get orders order/1 -r all --server 127.0.0.1:$((BASE+$1)); kvasir status --wait; intact; }}
        if (elsewhere 4) 2>refusal; then exit 1; fi
        elsewhere 4 $(tail -n 1 refusal | grep -o -- '--moved-from .*') >log-4 2>&1 & pid[4]=$!
        serves 4
        # Only the seeds know where the node went.
        start 3; if wait ${{pid[3]}}; then exit 1; fi; grep 'already running where .* reaches it' log-3
        # So do members that have just started, and that the old directory does not have as seeds.
        crash 1 2; start 1 2; soon grep 'the node is up' log-1
        seeds= start 3; if wait ${{pid[3]}}; then exit 1; fi; grep 'already running where .* reaches it' log-3
        crash 4; elsewhere 4 >log-4 2>&1 & pid[4]=$!
        serves 4; crash 4
        KVASIR_MOVED_FROM=anywhere elsewhere 5 >log-5 2>&1 &
        serves 5
        [ -z "$(grep -h 'is not served' log-4 log-5)" ]"#
    ));
}

/// A cloned virtual machine differs from its original only in its address.
#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn recovery_is_refused_at_an_address_that_the_cluster_has_not_accepted() {
    run(&format!(
        r#"{NODES}start 1 2 3; kvasir init --nodes 3; fill; kvasir status --wait
        readdress() {{ crash 1; KVASIR_NODE__ADVERTISE=localhost start 1; }}
        recover() {{ kvasir ring recover --lost machine-2,machine-3 --accept-loss --yes; }}
        crash 2 3; readdress; soon says 'ring recover'
        fails 'may run on a copy' recover; grep -- '--clone NAME.* --moved-from' said
        readdress; soon says 'ring recover'; fails 'may run on a copy' recover

        # Two copies do not confirm each other.
        KVASIR_NODE__ADVERTISE=localhost start 2; soon kvasir get orders order/1; sleep 2
        fails 'may run on a copy' kvasir ring recover --lost machine-3 --accept-loss --yes
        start 3; kvasir status --wait; soon grep localhost data-1/location
        crash 2 3; readdress; soon says 'ring recover'; recover; intact"#
    ));
}

/// Started together, neither of two directories of a node finds the other before it runs.
#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn recovery_is_refused_while_a_node_runs_twice() {
    run(&format!(
        r#"{NODES}start 1 2 3; kvasir init --nodes 3; fill; kvasir status --wait
        crash 3; cp -r data-3 moved; start 3; kvasir status --wait
        kill -STOP ${{pid[3]}}
        kvasir serve --set node.data_dir=moved --set node.machine=machine-3 --set workers.count=1 \
          --set "node.seeds=[$seeds]" --set http.listen=127.0.0.1:$((BASE+4)) --moved-from anywhere \
          --set peer.listen=127.0.0.1:$((BASE+104)) --set admin.listen=127.0.0.1:$((BASE+204)) >log-4 2>&1 &
        soon grep 'the node is up' log-4; kill -CONT ${{pid[3]}}
        is_refused() {{ kvasir ring recover --trust-volumes --dry-run &>said && return 1; grep 'runs twice, at 127' said; }}
        soon is_refused"#
    ));
}
