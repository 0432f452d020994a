//! A new node is closed: the refusal and its commands, the opt-out, and the default for peers.

use crate::setup::run;

/// Shell prelude.
/// - `listeners N` prints the settings of node N. Its ports listen on `127.1`, which is loopback to
///   the system but not to the check, so that no test opens a port to other machines.
/// - `peers_level N` prints the TLS level of its peer port.
const NODES: &str = r#"
listeners() {
  echo --set node.data_dir=data-$1 --set node.machine=m$1 --set workers.count=1 \
    --set node.advertise=127.0.0.1 --set node.seeds=127.0.0.1:$((BASE+101)) \
    --set http.listen=127.1:$((BASE+$1)) --set peer.listen=127.1:$((BASE+100+$1)) \
    --set admin.listen=127.1:$((BASE+200+$1))
}
start() {
  rm -f log-$1; kvasir serve $(listeners $1) "${@:2}" >log-$1 2>&1 &
  soon grep 'the node is up' log-$1
}
get() { { printf 'GET %s HTTP/1.0\r\nHost: localhost\r\n\r\n' $2 >&0; cat; } <>/dev/tcp/127.0.0.1/$((BASE+200+$1)); }
peers_level() { grep -oP 'levels\W+peers=\K\w+' log-$1; }
export KVASIR_URL=127.0.0.1:$((BASE+1)) KVASIR_ADMIN_URL=127.0.0.1:$((BASE+201))
"#;

fn with_nodes(script: &str) -> String {
    run(&format!("{NODES}{script}"))
}

#[test]
fn commands_of_the_refusal_secure_a_cluster() {
    with_nodes(
        r#"
        for command in 'config check' serve; do
          code=0; kvasir $command $(listeners 1) 2>refusal || code=$?
          [ $code = 2 ]; [ ! -e data-1 ]; grep -q 'http.listen=.*admin.listen=.*peer.listen=' refusal
        done
        eval "$(grep '^    ' refusal | grep -v -- --set)"
        settings=$(grep -- '^    --set' refusal)
        kvasir config check -q $(listeners 1) $settings
        for n in 1 2 3; do start $n $settings; done
        kvasir init --nodes 3
        kvasir put customers k milk; [ "$(kvasir get customers k)" = milk ]
        kvasir bucket set customers --ttl 1h
        (unset KVASIR_TOKEN_FILE; fails token_required kvasir get customers k)
        for path in /v1/status /v1/cluster/document /v1/activity /v1/repair; do
          get 1 $path >reply; grep -q '^HTTP/1.. 401' reply
        done
        for path in /livez /startupz /metrics; do
          get 1 $path >reply; grep -q '^HTTP/1.. 200' reply; [ $(grep -c customers reply) = 0 ]
        done

        start 4 --set access.unauthenticated=true
        is_rejected() { get 1 /metrics | grep -P '^kvasir_tls_handshakes_total.*"peers".*"plain_refused". [1-9]'; }
        soon is_rejected
        get 4 /v1/status >reply; grep -q '"m4"' reply; [ $(grep -c '"m1"' reply) = 0 ]"#,
    );
}

#[test]
fn only_a_directory_that_holds_a_cluster_starts_open_without_the_setting() {
    with_nodes(
        r#"
        echo secret >token; export KVASIR_ADMIN__TOKEN_FILE=token KVASIR_TOKEN_FILE=token
        start 1 --set access.unauthenticated=true; stop
        fails access.unauthenticated kvasir config check $(listeners 1)
        KVASIR_UNAUTHENTICATED=true start 1
        kvasir init --replicas 1 --nodes 1; kvasir put b k milk; stop
        kvasir config check -q $(listeners 1)
        start 1; grep -q 'without credentials' log-1
        soon kvasir get b k; stop
        rm -r data-1
        fails access.unauthenticated kvasir serve $(listeners 1)"#,
    );
}

#[test]
fn peers_need_certificates_if_the_node_had_one_when_it_was_new() {
    let output = with_nodes(
        r#"
        kvasir cert ca --out ca >&2; kvasir cert node --ca-dir ca --out tls --name localhost >&2
        echo 'users: {anonymous: {cluster: operate}}' >access.yaml
        export KVASIR_ACCESS__FILE=access.yaml
        fails tls.peers=require kvasir serve $(listeners 1) --set tls.dir=tls --set tls.peers=prefer
        echo 'peers: prefer' >tls/levels
        fails '`levels` file' kvasir config check $(listeners 1) --set tls.dir=tls
        rm tls/levels
        level() { start 1 --set tls.dir=tls "$@"; peers_level 1; stop; }
        form() { start 1 "$@"; kvasir init --replicas 1 --nodes 1 >&2; stop; }
        form --set tls.dir=tls
        level; level --set tls.peers=prefer; level
        rm -r data-1
        level
        form --set access.unauthenticated=true
        level"#,
    );
    assert_eq!(output, "require\nprefer\nrequire\nrequire\nprefer\n");
}

#[test]
fn member_that_had_an_access_file_opens_only_with_the_setting() {
    with_nodes(
        r#"
        echo 'users: {anonymous: {cluster: operate}}' >access.yaml
        start 1 --set access.unauthenticated=true --set access.file=access.yaml
        kvasir init --replicas 1 --nodes 1; stop
        fails 'has had an access file' kvasir config check $(listeners 1)
        fails 'has had an access file' kvasir serve $(listeners 1)
        start 1 --set access.file=access.yaml; stop
        start 1 --set access.unauthenticated=true; stop
        start 1"#,
    );
}
