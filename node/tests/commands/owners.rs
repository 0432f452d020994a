//! Tests client commands while the nodes that store a key are down, and tests waiting for a key to
//! change (`kvasir watch`) over real connections.

use crate::setup::run;

/// Shell prelude that starts two nodes with one replica per key, and imports 60 keys. While the
/// second node is down, the first stores its writes as fallback replicas.
const TWO_NODES: &str = r#"
free_ports
node() {
  kvasir serve --set node.data_dir=node$1 --set node.machine=m$1 --set workers.count=1 \
    --set "node.seeds=[\"127.0.0.1:$((BASE+100))\"]" --set http.listen=127.0.0.1:$((BASE+$1)) \
    --set peer.listen=127.0.0.1:$((BASE+100+$1)) --set admin.listen=127.0.0.1:$((BASE+200+$1)) >log$1 2>&1 &
}
exits() { local code=0; "${@:2}" >out 2>said || code=$?; [ $code = $1 ] || { echo "$code: $*" >&2; cat said >&2; exit 1; }; }
node 0; node 1; second=$!
kvasir init --nodes 2 --replicas 1
seq 60 | sed 's/.*/k&\tv/' >keys.tsv
kvasir import keys.tsv --bucket b
"#;

const THIRD_NODE: &str = "node 2; kvasir init --nodes 3 --replicas 2";

#[test]
fn commands_fail_or_warn_when_no_owner_responds() {
    run(&format!(
        r#"{TWO_NODES}
        kill -9 $second; wait $second || true
        exits 4 kvasir ls b; grep 'keys cannot be listed' said
        exits 4 kvasir ls b --sloppy true -o json; grep 'listing is incomplete' said
        lost=$(cut -f1 keys.tsv | grep -vxFf <(cut -d'"' -f4 out) | sed -n 1p)
        exits 4 kvasir get b $lost; grep 'unknown whether the key exists' said
        exits 4 kvasir watch b $lost
        exits 4 kvasir bucket clear b --yes
        exits 0 kvasir export b --partial --out part -o json
        grep 'export is incomplete' said; grep '"complete": false' out
        suggests_partial() {{ exits 4 "$@"; grep -- --partial said; }}
        timing_out suggests_partial kvasir export b --out all --page 2
        exits 4 kvasir del b $lost; grep 'too few owners' said
        kvasir put b $lost v
        exits 4 kvasir del b $lost; grep 'may survive' said
        kvasir put b $lost v
        exits 0 kvasir get b $lost -o json; grep 'may be outdated' said; grep '"owners": "0/1"' out
        node 1
        exits 0 kvasir export b --out all
        [ $(wc -l <all) = 60 ] && [ $(sort -u all | wc -l) = 60 ]"#
    ));
}

/// With two replicas on three nodes, one owner of some keys is left, and a fallback node.
#[test]
fn commands_take_no_absence_from_a_minority_of_owners() {
    let three_nodes = TWO_NODES.replace("kvasir init --nodes 2 --replicas 1", THIRD_NODE);
    run(&format!(
        r#"{three_nodes}
        kill -9 $second; wait $second || true
        for key in $(seq 60); do kvasir get b none$key || [ $? = 3 ] || break; done
        exits 4 kvasir get b none$key; grep 'unknown whether the key exists' said
        exits 4 kvasir watch b none$key
        exits 4 kvasir where b none$key
        exits 3 kvasir get b none$key --sloppy true
        exits 3 kvasir get b none$key -r one
        exits 4 kvasir ls b
        exits 0 kvasir ls b -r one
        exits 0 kvasir bucket list; grep 'counts are incomplete' said
        timing_out exits 4 kvasir export b --out all -o json; grep '"complete": false' out
        exits 4 kvasir export b --timeout 5s; [ $(grep -c 'waiting up to 5s for enough owners' said) = 1 ]
        exits 0 kvasir export b --sloppy true --out some -o json; grep '"complete": false' out"#
    ));
}

#[test]
fn watch_warns_while_no_owner_responds_and_prints_no_delete() {
    run(&format!(
        r#"{TWO_NODES}
        kill -9 $second; wait $second || true
        for key in $(cut -f1 keys.tsv); do kvasir get b $key || break; done
        node 1; second=$!; soon kvasir get b $key
        kvasir watch b $key --wait 500ms --count 2 >states 2>warnings & watch=$!
        soon grep v states
        kill -9 $second
        soon grep 'too few owners' warnings
        node 1; soon kvasir get b $key --context-to context
        kvasir put b $key w --context @context
        wait $watch; [ "$(echo $(cat states))" = 'v w' ]"#
    ));
}

#[test]
#[ignore = "waits for long: tests/run slow"]
fn watch_prints_the_value_of_a_restored_cluster() {
    run(r#"
        free_ports
        kvasir serve --single-node >log 2>&1 & node=$!
        ready; kvasir put b k saved; kvasir backup create place
        kvasir get b k --context-to context; kvasir put b k later --context @context
        kvasir watch b k --wait 200ms --timeout 15s --count 2 >states 2>warnings & watch=$!
        soon grep later states
        kill $node; wait $node; rm -r kvasir-data
        kvasir serve >log 2>&1 &
        kvasir init --replicas 1 --nodes 1 --await-restore
        soon grep 'being restored' warnings
        kvasir backup restore place
        wait $watch; [ "$(echo $(cat states))" = 'later saved' ]"#);
}

#[test]
fn watch_responds_before_later_pipelined_request() {
    let output = run(r#"
        free_ports
        kvasir serve --single-node >log 2>&1 & ready
        kvasir put b other value >/dev/null
        exec 3<>/dev/tcp/127.0.0.1/$BASE
        printf 'GET /v1/kv/b/k?wait=1s HTTP/1.1\r\nHost: x\r\n\r\n' >&3
        sleep 0.3
        printf 'GET /v1/kv/b/other HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n' >&3
        cat <&3"#);
    assert!(output.contains("HTTP/1.1 304") && output.ends_with("\r\n\r\nvalue"), "{output}");
}

#[test]
fn admin_data_routes_count_owners_and_reject_conditions() {
    let output = run(r#"
        free_ports
        kvasir serve --single-node >log 2>&1 & ready
        admin() { { printf '%s HTTP/1.0\r\nHost: localhost\r\n%b' "$@" >&0; cat; } <>/dev/tcp/127.0.0.1/$((BASE+200)); }
        kvasir put b k kept
        batch='[{"op":"delete","bucket":"b","key":"k"}]'
        admin 'POST /v1/data/batch' "If-None-Match: *\r\nContent-Length: ${#batch}\r\n\r\n$batch"
        admin 'GET /v1/data/kv/b' '\r\n'
        kvasir get b k"#);
    for expected in ["If-None-Match is not supported", "x-kvasir-owners: 1/1", "kept"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
}

#[test]
fn watch_over_tls_ends_when_client_is_killed() {
    run(r#"
        free_ports
        kvasir cert ca --out ca
        kvasir cert node --ca-dir ca --out tls --name localhost
        kvasir serve --single-node --set tls.dir=tls --set tls.admin=off >log 2>&1 & ready
        watchers() { { printf 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' >&0; cat; } <>/dev/tcp/127.0.0.1/$((BASE+200)) | grep -x "kvasir_watchers $1"; }
        kvasir watch b k --wait 60s --server https://localhost:$BASE --ca ca/ca.crt & watch=$!
        soon watchers 1
        kill -9 $watch
        soon watchers 0"#);
}
