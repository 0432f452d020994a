//! End-to-end tests of the credentials that commands send and the output that they print.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use clap::{CommandFactory, Parser};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto::ring};

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    subcommand: ClientCommand,
}

/// clap has its own check for this, but it is disabled in this workspace's builds.
#[test]
fn no_command_has_two_options_of_one_name() {
    fn check(command: &clap::Command) {
        let (mut ids, mut longs) = (BTreeSet::new(), BTreeSet::new());
        for argument in command.get_arguments() {
            let location = format!("{} {}", command.get_name(), argument.get_id());
            assert!(ids.insert(argument.get_id()), "{location}");
            assert!(argument.get_long().is_none_or(|long| longs.insert(long)), "{location}");
        }
        command.get_subcommands().for_each(check);
    }
    let mut command = CommandLine::command();
    command.build();
    check(&command);
}

/// The heads of all requests that a server received.
type RequestHeads = Rc<RefCell<Vec<String>>>;

/// Starts a plain HTTP server that maps each request head to a status and a body.
async fn serve(respond: impl Fn(&str) -> (u16, Value) + 'static) -> (String, RequestHeads) {
    serve_with_tls(None, respond).await
}

/// Like [`serve`], but over TLS if an acceptor is given.
async fn serve_with_tls(
    tls: Option<TlsAcceptor>,
    respond: impl Fn(&str) -> (u16, Value) + 'static,
) -> (String, RequestHeads) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (heads, respond) = (RequestHeads::default(), Rc::new(respond));
    let seen = heads.clone();
    tokio::task::spawn_local(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (seen, respond, tls) = (seen.clone(), respond.clone(), tls.clone());
            tokio::task::spawn_local(async move {
                match tls {
                    None => serve_connection(stream, &seen, &*respond).await,
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            serve_connection(stream, &seen, &*respond).await;
                        }
                    }
                }
            });
        }
    });
    (address, heads)
}

async fn serve_connection(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    seen: &RequestHeads,
    respond: &dyn Fn(&str) -> (u16, Value),
) {
    let mut head = Vec::new();
    while let Ok(byte) = stream.read_u8().await {
        head.push(byte);
        if !head.ends_with(b"\r\n\r\n") {
            continue;
        }
        let text = String::from_utf8(std::mem::take(&mut head)).unwrap();
        let (status, body) = respond(&text);
        seen.borrow_mut().push(text);
        let body = body.to_string();
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }
}

fn run_local<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

async fn command(line: &[&str]) -> Result<Exit, Failure> {
    let line = ["kvasir"].iter().chain(line);
    dispatch(&CommandLine::try_parse_from(line).unwrap().subcommand).await
}

fn has_token(head: &str) -> bool {
    head.contains("authorization: Bearer secret\r\n")
}

/// Responds like a route that requires the token.
fn guarded(head: &str, body: Value) -> (u16, Value) {
    let unauthorized =
        json!({"title": "t", "status": 401, "code": "token_required", "detail": "d"});
    if has_token(head) { (200, body) } else { (401, unauthorized) }
}

const MEMBER: &str = "aaaaaaaa-0000-4000-8000-000000000000";
const NON_MEMBER: &str = "bbbbbbbb-0000-4000-8000-000000000000";

fn node(id: &str, admin: &str) -> Value {
    json!({
        "id": id, "liveness": "alive", "http": "", "peer": "", "admin": admin, "machine": "m",
        "rack": "", "zone": "", "datacenter": "dc", "weight": 1, "partitions": 1, "owned": 1.0,
        "version": "1",
    })
}

#[test]
fn token_is_sent_only_after_a_401() {
    run_local(async {
        let repair = || json!(kvasir_admin_api::RepairStatus::default());
        let (open, seen) = serve(move |_| (200, repair())).await;
        let line = ["repair", "status", "--token", "secret", "--admin"];
        assert_eq!(command(&[&line[..], &[&open]].concat()).await, Ok(Exit::Ok));
        assert!(!seen.borrow().iter().any(|head| has_token(head)));

        let (closed, seen) = serve(move |head| guarded(head, repair())).await;
        assert_eq!(command(&[&line[..], &[&closed]].concat()).await, Ok(Exit::Ok));
        let sent_token: Vec<bool> = seen.borrow().iter().map(|head| has_token(head)).collect();
        assert_eq!(sent_token, [false, true]);

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "secret\n").unwrap();
        let line = ["repair", "status", "--admin", &closed, "--token-file"];
        assert_eq!(command(&[&line[..], &[file.to_str().unwrap()]].concat()).await, Ok(Exit::Ok));
    });
}

#[test]
fn where_queries_only_members() {
    run_local(async {
        let read = json!({
            "node": MEMBER, "partition": {"bits": 0, "index": 0}, "keyHash": "0", "owner": true,
            "found": true, "digest": "d", "context": [], "cloud": [], "siblings": [],
        });
        let replica = read.clone();
        let (member, member_requests) = serve(move |head| guarded(head, replica.clone())).await;
        // A non-member that announced itself in gossip and demands the token.
        let (non_member, non_member_requests) =
            serve(move |head| guarded(head, read.clone())).await;
        let (admin, _) = serve(move |head| match head.contains("/v1/status") {
            true => (200, status(&[node(MEMBER, &member), node(NON_MEMBER, &non_member)])),
            false => (200, document()),
        })
        .await;
        let line = ["where", "b", "k", "--token", "secret", "--admin", &admin];
        assert_eq!(command(&line).await, Ok(Exit::Ok));
        assert_eq!((member_requests.borrow().len(), non_member_requests.borrow().len()), (2, 0));
    });
}

fn status(nodes: &[Value]) -> Value {
    json!({
        "safety": {"verdict": "degraded", "sentence": "bad\n\u{1b}[32mSAFE"},
        "answeredBy": MEMBER, "serverVersion": "1", "nodes": nodes,
        "partitions": {"total": 1, "whole": 1, "underReplicated": 0, "noQuorum": 0, "noOwner": 0,
            "unreadable": 0, "unwritable": 0, "moving": 0, "byCopies": {}},
    })
}

/// Runs `kvasir init` against a node that refuses with `code`, and is then found in a degraded
/// cluster with `settings`.
async fn init_refused_with(http_status: u16, code: &str, settings: Value) -> Result<Exit, Failure> {
    let refusal = json!({"title": "t", "status": http_status, "code": code, "detail": "d"});
    let unformed = status(&[(); 3].map(|()| node(MEMBER, "")));
    let mut formed = unformed.clone();
    formed["cluster"] = json!({
        "clusterId": MEMBER, "clusterName": "kvasir", "epoch": 1, "documentHash": "",
        "settled": true, "members": 3, "membersUp": 2, "replication": {"dc": 3}, "partitionBits": 6,
        "defaults": kvasir_admin_api::DefaultsStatus::from(&Default::default()),
    });
    formed["cluster"].as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    let has_refused = std::cell::Cell::new(false);
    let (admin, _) = serve(move |head| match head.contains("POST /v1/cluster/init") {
        true => {
            has_refused.set(true);
            (http_status, refusal.clone())
        }
        false => (200, if has_refused.get() { &formed } else { &unformed }.clone()),
    })
    .await;
    command(&["init", "--nodes", "3", "--wait", "10s", "--admin", &admin]).await
}

#[test]
fn init_fails_if_another_request_forms_the_cluster_with_other_settings() {
    run_local(async {
        assert_eq!(init_refused_with(409, "already_formed", json!({})).await, Ok(Exit::Ok));
        for (settings, message) in [
            (json!({"clusterName": "typo"}), "is named typo"),
            (json!({"replication": {"dc": 1}}), "has replication factors"),
            (json!({"restores": kvasir_core::ring::RestoreLocks::initial()}), "awaits a restore"),
        ] {
            let failure = init_refused_with(409, "already_formed", settings).await.unwrap_err();
            assert!(failure.exit == Exit::Error && failure.message.contains(message), "{failure}");
        }
    });
}

/// Behind a load balancer, a spare node refuses the request and a member then gives the status.
#[test]
fn init_refused_by_a_spare_node_accepts_the_existing_degraded_cluster() {
    let outcome = init_refused_with(503, "nodes_not_ready", json!({"clusterName": "prod"}));
    assert_eq!(run_local(outcome), Ok(Exit::Ok));
}

fn document() -> Value {
    let member = json!({"machine": "m", "weight": 1});
    json!({"epoch": 1, "hash": "h", "document": {
        "clusterName": "c", "partitionBits": 0, "replication": {"dc": 1},
        "members": {MEMBER: member}, "table": [{"slots": {"dc": [{"owner": MEMBER}]}}],
    }})
}

/// Creates a CA and a node certificate in `dir`. Returns an acceptor that presents the certificate.
async fn with_certificates(dir: &Path) -> TlsAcceptor {
    let dir = dir.display();
    let (ca, node) = (format!("{dir}/ca"), format!("{dir}/node"));
    assert_eq!(command(&["cert", "ca", "--out", &ca]).await, Ok(Exit::Ok));
    let issue = ["cert", "node", "--ca-dir", &ca, "--out", &node, "--name", "demo-0.svc"];
    assert_eq!(command(&issue).await, Ok(Exit::Ok));
    let chain = CertificateDer::pem_file_iter(format!("{node}/tls.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(format!("{node}/tls.key")).unwrap();
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain.map(Result::unwrap).collect(), key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

#[test]
fn tls_also_applies_to_discovered_nodes() {
    run_local(async {
        let dir = tempfile::tempdir().unwrap();
        let tls = with_certificates(dir.path()).await;
        let read = || {
            json!({
                "node": MEMBER, "partition": {"bits": 0, "index": 0}, "keyHash": "0", "owner": true,
                "found": true, "digest": "d", "context": [], "cloud": [], "siblings": [],
            })
        };
        let (member, member_requests) =
            serve_with_tls(Some(tls.clone()), move |_| (200, read())).await;
        let (admin, _) = serve_with_tls(Some(tls), move |head| match head.contains("/v1/status") {
            true => (200, status(&[node(MEMBER, &member)])),
            false => (200, document()),
        })
        .await;
        let ca = dir.path().join("ca/ca.crt").display().to_string();
        let (bare, https) = (admin.clone(), format!("https://{admin}"));
        for (server, name) in [(&bare, "127.0.0.1"), (&https, "demo-0.svc")] {
            let line = ["where", "b", "k", "--ca", &ca, "--server-name", name, "--admin", server];
            assert_eq!(command(&line).await, Ok(Exit::Ok), "{server}");
        }
        assert_eq!(member_requests.borrow().len(), 2);

        let status_error = async |more: &[&str]| {
            command(&[&["status", "--admin"], more].concat()).await.unwrap_err().to_string()
        };
        let no_ca = status_error(&[&https]).await;
        assert!(no_ca.contains("no CA is configured") && no_ca.contains("--ca FILE"), "{no_ca}");
        let plain = status_error(&[&bare]).await;
        assert!(plain.contains("requires TLS") && plain.contains(&https), "{plain}");
        let name = status_error(&[&https, "--ca", &ca, "--server-name", "other"]).await;
        assert!(
            name.contains("not for other") && name.contains("try: connect using a name"),
            "{name}"
        );
        assert_eq!(command(&["cert", "show", &bare]).await, Ok(Exit::Ok));
    });
}

#[test]
fn control_characters_are_escaped_in_tables_but_not_json() {
    run_local(async {
        let (admin, _) = serve(|_| (200, status(&[]))).await;
        for (format, expected) in
            [("table", "bad\\n\\u{1b}[32mSAFE"), ("json", "bad\n\u{1b}[32mSAFE")]
        {
            let line = ["kvasir", "status", "--admin", &admin, "-o", format];
            let ClientCommand::Status(arguments) =
                CommandLine::try_parse_from(line).unwrap().subcommand
            else {
                panic!("not a status");
            };
            let client = arguments.admin.client().unwrap();
            let read: kvasir_admin_api::Status =
                cluster::get_json(&client, "/v1/status").await.unwrap();
            assert_eq!(read.safety.sentence, expected);
        }
        let reject = |_: &str| {
            let detail = "no\r\u{1b}[2Jerror: none";
            (400, json!({"title": "t", "status": 400, "code": "c", "detail": detail}))
        };
        let (admin, _) = serve(reject).await;
        let failure = command(&["status", "--admin", &admin]).await.unwrap_err().to_string();
        assert!(failure.contains("no\\r\\u{1b}[2Jerror: none"), "{failure}");
    });
}

#[test]
fn durations_parse_with_units() {
    let read = |text| duration(text).map(|d| d.as_millis());
    assert_eq!(read("500ms"), Ok(500));
    assert_eq!(read("5"), Ok(5_000));
    assert_eq!(read("2m"), Ok(120_000));
    assert_eq!(read("1d"), Ok(86_400_000));
    for bad in ["", "0s", "-1s", "s", "99999999999999999999s", "9999999999999999999h"] {
        assert!(read(bad).is_err(), "{bad}");
    }
}

#[test]
fn timeout_is_split_between_servers() {
    let limits = request_limits(Duration::from_secs(6), 3, false);
    assert_eq!((limits.attempt, limits.tries), (Duration::from_secs(2), 3));
}
