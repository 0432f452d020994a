//! Failover against fake servers in this process.

use std::cell::RefCell;
use std::rc::Rc;

use http_body_util::Full;
use hyper::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::Target;
use crate::credentials::Credentials;
use crate::output::Format;
use crate::values::{self, Get, KeyArgs};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// What a fake server does with each request it reads.
#[derive(Clone, Copy)]
enum FakeBehavior {
    Responds(u16, &'static str),
    ReadsAndHangsUp,
    NeverResponds,
    /// Announces a body too large to buffer.
    HugeResponse,
    /// Accepts only requests that are marked as retries.
    AcceptsOnlyRetries,
}

type RequestCount = Rc<RefCell<u32>>;

/// Reads one request: the head and, for a put, its one-byte body.
async fn read_request(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut request = Vec::new();
    let mut buffer = [0; 1024];
    loop {
        match stream.read(&mut buffer).await {
            Ok(read) if read > 0 => request.extend_from_slice(&buffer[..read]),
            _ => return None,
        }
        let end: &[u8] = if request.starts_with(b"PUT") { b"\r\n\r\nv" } else { b"\r\n\r\n" };
        if request.ends_with(end) {
            return Some(request);
        }
    }
}

/// Starts a fake server and counts the requests that reach it.
async fn serve(fake: FakeBehavior) -> (ServerAddress, RequestCount) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = RequestCount::default();
    let counter = requests.clone();
    tokio::task::spawn_local(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let counter = counter.clone();
            tokio::task::spawn_local(async move {
                while let Some(request) = read_request(&mut stream).await {
                    *counter.borrow_mut() += 1;
                    let head = String::from_utf8(request).unwrap();
                    let repeated = head.contains("x-kvasir-repeats: true\r\n");
                    match fake {
                        FakeBehavior::AcceptsOnlyRetries => {
                            let status = if repeated { 204 } else { 400 };
                            let response =
                                format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                            stream.write_all(response.as_bytes()).await.unwrap();
                        }
                        FakeBehavior::HugeResponse => {
                            let response =
                                "HTTP/1.1 200 X\r\ncontent-length: 99999999999999\r\n\r\n";
                            stream.write_all(response.as_bytes()).await.unwrap();
                        }
                        FakeBehavior::ReadsAndHangsUp => return,
                        FakeBehavior::NeverResponds => {
                            // Skip to the client's timeout, which is too long to wait for.
                            tokio::time::pause();
                            tokio::time::advance(ATTEMPT_TIMEOUT).await;
                            tokio::time::resume();
                            std::future::pending().await
                        }
                        FakeBehavior::Responds(status, body) => {
                            let length = body.len();
                            let response = format!(
                                "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}"
                            );
                            stream.write_all(response.as_bytes()).await.unwrap();
                        }
                    }
                }
            });
        }
    });
    (ServerAddress { host: "127.0.0.1".into(), port, tls: false }, requests)
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

fn test_limits(tries: u32) -> RequestLimits {
    RequestLimits { total: 3 * ATTEMPT_TIMEOUT, attempt: ATTEMPT_TIMEOUT, tries }
}

fn client(servers: Vec<ServerAddress>, tries: u32) -> Client {
    Client::new("--server", servers, test_limits(tries))
}

fn dead_server() -> ServerAddress {
    // The listener is dropped, so nothing listens on this port.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    ServerAddress {
        host: "127.0.0.1".into(),
        port: listener.local_addr().unwrap().port(),
        tls: false,
    }
}

fn put(retry: RetryPolicy) -> ApiRequest {
    let (headers, body) = (vec![], Bytes::from_static(b"v"));
    ApiRequest { method: Method::PUT, target: "/v1/kv/b/k".into(), headers, body, retry }
}

const NOT_APPLIED: &str =
    r#"{"title":"t","status":503,"code":"c","detail":"d","may_be_stored":false}"#;
const MAYBE_STORED: &str =
    r#"{"title":"t","status":503,"code":"c","detail":"d","may_be_stored":true}"#;

#[test]
fn failover_skips_a_dead_server() {
    run(async {
        let (good, requests) = serve(FakeBehavior::Responds(204, "")).await;
        let client = client(vec![dead_server(), good], 2);
        let reply = client.send(&put(RetryPolicy::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, reply.retries, reply.may_be_stored), (204, 1, false));
        // Later requests start with the server that responded.
        let reply = client.send(&put(RetryPolicy::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, reply.retries, *requests.borrow()), (204, 0, 2));
    });
}

#[test]
fn failover_retries_any_request_that_was_not_applied() {
    run(async {
        let (busy, _) = serve(FakeBehavior::Responds(503, NOT_APPLIED)).await;
        let (good, requests) = serve(FakeBehavior::Responds(204, "")).await;
        let client = client(vec![busy, good], 2);
        let reply = client.send(&put(RetryPolicy::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, *requests.borrow()), (204, 1));
    });
}

#[test]
fn refusal_of_plaintext_does_not_end_the_retries_of_another_server() {
    const TLS_REQUIRED: &str = r#"{"title":"t","status":400,"code":"tls_required","detail":"d"}"#;
    run(async {
        let (busy, requests) = serve(FakeBehavior::Responds(503, NOT_APPLIED)).await;
        let (plain, _) = serve(FakeBehavior::Responds(400, TLS_REQUIRED)).await;
        let reply = client(vec![busy, plain.clone()], 4).send(&put(RetryPolicy::Always)).await;
        assert_eq!((reply.unwrap().status, *requests.borrow()), (503, 2));
        let reply = client(vec![plain], 0).send(&put(RetryPolicy::Always)).await.unwrap();
        assert_eq!((reply.status, reply.retries), (400, 2), "one address may be three nodes");
    });
}

#[test]
fn retry_after_unknown_outcome_requires_idempotent_request() {
    run(async {
        for fake in [
            FakeBehavior::Responds(503, MAYBE_STORED),
            FakeBehavior::ReadsAndHangsUp,
            FakeBehavior::NeverResponds,
        ] {
            let (bad, _) = serve(fake).await;
            let (good, requests) = serve(FakeBehavior::Responds(204, "")).await;
            let client = client(vec![bad, good], 2);
            let request = put(RetryPolicy::UnlessSent);
            match client.send_from(0, &request).await {
                Ok(reply) => {
                    assert_eq!(reply.status, 503);
                    assert!(Failure::from(&reply).message.contains("may be stored"));
                }
                Err(failure) => {
                    assert_eq!(failure.exit, Exit::Unavailable);
                    assert!(failure.message.contains("may be stored"), "{failure}");
                }
            }
            assert_eq!(*requests.borrow(), 0);
            let reply = client.send_from(0, &put(RetryPolicy::Always)).await.unwrap();
            assert_eq!((reply.status, *requests.borrow()), (204, 1));
        }
    });
}

#[test]
fn retried_put_is_marked_after_unknown_outcome() {
    run(async {
        let silent = serve(FakeBehavior::ReadsAndHangsUp).await.0;
        for (first, status) in [(silent, 204), (dead_server(), 400)] {
            let (second, _) = serve(FakeBehavior::AcceptsOnlyRetries).await;
            let reply =
                client(vec![first, second], 2).send(&put(RetryPolicy::Always)).await.unwrap();
            assert_eq!(reply.status, status);
        }
    });
}

#[test]
fn failover_stops_at_a_final_response() {
    run(async {
        let (first, _) = serve(FakeBehavior::Responds(404, "")).await;
        let (second, requests) = serve(FakeBehavior::Responds(200, "v")).await;
        let client = client(vec![first, second], 2);
        let reply = client.send(&ApiRequest::get("/v1/kv/b/k")).await.unwrap();
        assert_eq!((reply.status, *requests.borrow()), (404, 0));
    });
}

#[test]
fn server_timeout_is_shorter_than_client_timeout() {
    let server_timeout_ms = |total| {
        let [total, attempt] = [total, 300].map(Duration::from_millis);
        let limits = RequestLimits { total, attempt, tries: 1 };
        Client::new("--server", vec![dead_server()], limits).server_timeout().as_millis()
    };
    assert_eq!([server_timeout_ms(5_000), server_timeout_ms(100)], [270, 90]);
}

#[test]
fn not_found_exit_requires_the_not_found_code() {
    run(async {
        for (body, exit) in [
            (r#"{"title":"t","status":404,"code":"not_found","detail":"d"}"#, Exit::NotFound),
            (r#"{"title":"t","status":404,"code":"unknown_route","detail":"d"}"#, Exit::Error),
            ("<html>", Exit::Error),
        ] {
            let (server, _) = serve(FakeBehavior::Responds(404, body)).await;
            let target = Target {
                server: server.to_string(),
                output: Format::Table,
                credentials: Credentials::default(),
            };
            let (bucket, key, timeout) = ("b".into(), "k".into(), ATTEMPT_TIMEOUT);
            let key = KeyArgs { bucket, key, target, timeout, sloppy: None };
            let get = Get { key, r: None, vtag: None, context_to: None };
            assert_eq!(values::get(&get).await.unwrap_err().exit, exit, "{body}");
        }
    });
}

#[test]
fn oversized_response_is_rejected() {
    run(async {
        let (endless, _) = serve(FakeBehavior::HugeResponse).await;
        let failure =
            client(vec![endless], 1).send(&ApiRequest::get("/v1/kv/b/k")).await.unwrap_err();
        assert!(failure.message.contains("longer than 536870912 bytes"), "{failure}");
    });
}

#[test]
fn unreachable_servers_report_that_nothing_changed() {
    run(async {
        let client = client(vec![dead_server(), dead_server()], 2);
        let failure = client.send(&put(RetryPolicy::Always)).await.unwrap_err();
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.message.contains("nothing was changed"), "{failure}");
        assert!(failure.hint.contains("kvasir dev"), "{failure}");
    });
}

/// Refuses every request. It has no socket, so it works on a paused clock.
struct BusyNode;

impl Exchange for BusyNode {
    fn exchange(
        &self,
        _: Request<Full<Bytes>>,
        _: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, SendError>> {
        Box::pin(async { Ok(Response::builder().status(503).body(NOT_APPLIED.into()).unwrap()) })
    }
}

#[tokio::test(start_paused = true)]
async fn unlimited_retries_stop_at_the_deadline() {
    let limits = RequestLimits { total: Duration::from_millis(400), ..test_limits(0) };
    let client =
        Client::with_transport("--server", vec![dead_server()], limits, |_| Box::new(BusyNode));
    let reply = client.send(&put(RetryPolicy::Always)).await.unwrap();
    assert_eq!(reply.status, 503);
    assert!((1..11).contains(&reply.retries), "{} retries", reply.retries);
}
