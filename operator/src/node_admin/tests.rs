//! Tests requests and response parsing over an in-memory transport, and once over TCP.

use std::sync::Mutex;

use kvasir_admin_api::problem::code;
use serde_json::json;

use super::*;

/// Records all requests, and gives the same response to each.
struct FakeTransport {
    response: Result<(u16, String), String>,
    requests: Mutex<Vec<(String, String, Option<String>)>>,
}

impl FakeTransport {
    fn new(response: Result<(u16, String), String>) -> Arc<Self> {
        Arc::new(Self { response, requests: Mutex::default() })
    }
}

impl Transport for FakeTransport {
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        _: Option<&'a Tls>,
        request: Request<Full<Bytes>>,
    ) -> ResponseFuture<'a> {
        let token = request.headers().get(AUTHORIZATION);
        let token = token.map(|value| value.to_str().unwrap().to_owned());
        let line = format!("{} {}", request.method(), request.uri());
        self.requests.lock().unwrap().push((address.to_owned(), line, token));
        let response = self.response.clone().map(|(status, body)| {
            Response::builder().status(status).body(Bytes::from(body)).unwrap()
        });
        Box::pin(async move { response })
    }
}

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(work)
}

#[test]
fn token_is_sent_only_when_required() {
    let body = json!({"epoch": 1, "hash": "h", "document": {}}).to_string();
    let transport = FakeTransport::new(Ok((200, body)));
    let nodes = NodeAdmin::new(transport.clone(), 9098);
    let request = InitRequest {
        await_restore: false,
        cluster_name: "demo".to_owned(),
        replication: [("dc1".to_owned(), 3)].into(),
        partition_bits: None,
        nodes: Vec::new(),
        defaults: None,
        witnesses: Vec::new(),
    };
    assert_eq!(run(nodes.init("10.0.0.7", "secret", &request)).unwrap().epoch, 1);
    assert!(matches!(
        run(nodes.status("fd00::7")),
        Err(AdminError::InvalidResponse { status: 200, .. })
    ));
    assert!(run(nodes.operation("10.0.0.7", "a/b")).is_err());
    assert!(run(nodes.cancel("10.0.0.7", "secret", "join-4")).is_err());
    let requests = transport.requests.lock().unwrap();
    let expected = [
        ("10.0.0.7:9098", "POST /v1/cluster/init", Some("Bearer secret")),
        ("[fd00::7]:9098", "GET /v1/status", None),
        ("10.0.0.7:9098", "GET /v1/operations/a/b", None),
        ("10.0.0.7:9098", "DELETE /v1/operations/join-4", Some("Bearer secret")),
    ];
    let actual = requests
        .iter()
        .map(|(address, line, token)| (address.as_str(), line.as_str(), token.as_deref()));
    assert_eq!(actual.collect::<Vec<_>>(), expected);
}

#[test]
fn rejection_includes_the_nodes_problem() {
    let problem = Problem::new(code::NODES_NOT_READY, "node x is not blank");
    let body = serde_json::to_string(&problem).unwrap();
    let nodes = NodeAdmin::new(FakeTransport::new(Ok((503, body))), 9098);
    match run(nodes.status("10.0.0.7")) {
        Err(AdminError::Refused { problem: actual, .. }) => assert_eq!(*actual, problem),
        other => panic!("{other:?}"),
    }
    let nodes = NodeAdmin::new(FakeTransport::new(Ok((502, "<html>".to_owned()))), 9098);
    assert!(matches!(run(nodes.status("x")), Err(AdminError::InvalidResponse { status: 502, .. })));
    let nodes = NodeAdmin::new(FakeTransport::new(Err("refused".to_owned())), 9098);
    let error = run(nodes.status("10.0.0.7")).unwrap_err().to_string();
    assert_eq!(error, "10.0.0.7:9098 did not respond: refused");
}

#[test]
fn request_to_hung_node_times_out() {
    struct HangingTransport;
    impl Transport for HangingTransport {
        fn exchange<'a>(
            &'a self,
            _: &'a str,
            _: Option<&'a Tls>,
            _: Request<Full<Bytes>>,
        ) -> ResponseFuture<'a> {
            Box::pin(std::future::pending())
        }
    }
    let error = run(NodeAdmin::new(Arc::new(HangingTransport), 1).status("x")).unwrap_err();
    assert!(error.to_string().contains("no response within 3 s"), "{error}");
}

#[test]
fn tcp_transport_sends_request_and_parses_response() {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut head = Vec::new();
        let mut byte = [0];
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        let problem =
            serde_json::to_string(&Problem::new(code::UNKNOWN_OPERATION, "none")).unwrap();
        let response = format!(
            "HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{problem}",
            problem.len()
        );
        stream.write_all(response.as_bytes()).unwrap();
        String::from_utf8(head).unwrap()
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let nodes = NodeAdmin::new(Arc::new(TcpTransport), port);
    let response = runtime.block_on(nodes.operation("127.0.0.1", "join-1"));
    assert!(matches!(response, Err(AdminError::Refused { problem, .. }) if problem.status == 404));
    let head = server.join().unwrap();
    assert!(head.starts_with("GET /v1/operations/join-1 HTTP/1.1\r\n"), "{head}");
    assert!(head.to_lowercase().contains(&format!("host: 127.0.0.1:{port}")), "{head}");
}
