//! Tests the manual's systemd unit and HAProxy configuration with the real programs.

use crate::readme::read_doc;
use crate::recovery::NODES;
use crate::setup::run;

/// Returns shell code that saves the page's first `language` code block to a file of that name.
fn save_block(language: &str) -> String {
    let page = read_doc("docs/operate/hosts.md");
    let block = page.split("```").find_map(|block| block.strip_prefix(language)).unwrap();
    format!("cat >{language} <<'END'{block}END\n")
}

#[test]
#[ignore = "needs systemd-analyze: tests/run slow"]
fn systemd_accepts_the_unit_without_a_warning() {
    let output = run(&(save_block("ini")
        + r#"sed "s|/usr/local/bin/kvasir|$(command -v kvasir)|" ini >kvasir.service
        systemd-analyze verify ./kvasir.service 2>&1"#));
    assert!(!output.contains("kvasir"), "{output}");
}

#[test]
#[ignore = "needs HAProxy: tests/run slow"]
fn haproxy_rolling_restart_fails_no_request() {
    run(&(save_block("ini")
        + &save_block("haproxy")
        + NODES
        + r#"
        export KVASIR_NODE__DRAIN_DELAY=$(grep -oP 'drain_delay=\K\w+' ini)
        start 1 2 3; kvasir init --nodes 3
        sed -i "s/bind :8098/bind 127.0.0.1:$BASE/" haproxy
        for n in 1 2 3; do
          sed -i "s/node-$n:8098 port 9098/127.0.0.1:$((BASE+n)) port $((BASE+200+n))/" haproxy
        done
        PATH=$PATH:/usr/sbin haproxy -db -f haproxy >haproxy.log 2>&1 &
        soon curl -f 127.0.0.1:$BASE/v1/buckets
        client() {
          for round in $(seq 5000); do
            [ ! -e finished ] || break
            keys="127.0.0.1:$BASE/v1/kv/b/$1-$round-[1-20]"
            curl -s -w '%{stderr}%{http_code}\n' -X PUT -d v "$keys" || true
            curl -s -w '%{stderr}%{http_code}\n' "$keys" || true
          done >/dev/null 2>codes-$1
        }
        client a & a=$!; client b & b=$!
        for n in 1 2 3; do
          kvasir status --wait 2m
          kill ${pid[n]}; wait ${pid[n]}; start $n
        done
        kvasir status --wait 2m
        touch finished; wait $a $b
        sort codes-* | uniq -c >&2; cat haproxy.log >&2
        [ "$(echo $(sort -u codes-*))" = '200 204' ]; [ $(cat codes-* | wc -l) -gt 1000 ]
        kvasir put b last value -w all
        trap 'kill -CONT ${pid[2]} ${pid[3]}; stop' EXIT; kill -STOP ${pid[2]} ${pid[3]}
        soon grep 'kvasir.* has no server available' haproxy.log
        soon curl -fm 2 "127.0.0.1:$BASE/v1/kv/b/last?r=one""#));
}
