//! Failover against fake servers in this process.

use std::cell::RefCell;
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::Target;
use crate::credentials::Credentials;
use crate::output::Format;
use crate::values::{self, Get, Key};

/// What a fake server does with each request it reads.
#[derive(Clone, Copy)]
enum Fake {
    Answers(u16, &'static str),
    ReadsAndHangsUp,
    NeverAnswers,
    /// Says that more will come than anybody can hold.
    NeverEnds,
    /// Takes only what says that it was sent before.
    TakesRepeated,
}

type Seen = Rc<RefCell<u32>>;

/// Reads one request: a head, and the one byte of body that a put has here.
async fn request_read(stream: &mut TcpStream) -> Option<Vec<u8>> {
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
async fn serve(fake: Fake) -> (Server, Seen) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let seen = Seen::default();
    let counted = seen.clone();
    tokio::task::spawn_local(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let counted = counted.clone();
            tokio::task::spawn_local(async move {
                while let Some(request) = request_read(&mut stream).await {
                    *counted.borrow_mut() += 1;
                    let head = String::from_utf8(request).unwrap();
                    let repeated = head.contains("x-kvasir-repeats: true\r\n");
                    match fake {
                        Fake::TakesRepeated => {
                            let status = if repeated { 204 } else { 400 };
                            let answer =
                                format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                            stream.write_all(answer.as_bytes()).await.unwrap();
                        }
                        Fake::NeverEnds => {
                            let answer = "HTTP/1.1 200 X\r\ncontent-length: 99999999999999\r\n\r\n";
                            stream.write_all(answer.as_bytes()).await.unwrap();
                        }
                        Fake::ReadsAndHangsUp => return,
                        Fake::NeverAnswers => std::future::pending().await,
                        Fake::Answers(status, body) => {
                            let length = body.len();
                            let answer = format!(
                                "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}"
                            );
                            stream.write_all(answer.as_bytes()).await.unwrap();
                        }
                    }
                }
            });
        }
    });
    (Server { host: "127.0.0.1".into(), port, tls: false }, seen)
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

fn bounds(tries: u32) -> Bounds {
    Bounds { total: Duration::from_secs(5), attempt: Duration::from_millis(300), tries }
}

fn client(servers: Vec<Server>, tries: u32) -> Client {
    Client::new("--server", servers, bounds(tries))
}

fn nobody() -> Server {
    // Bound and dropped: nothing listens there.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    Server { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port(), tls: false }
}

fn put(repeat: Repeat) -> Ask {
    let (headers, body) = (vec![], Bytes::from_static(b"v"));
    Ask { method: Method::PUT, target: "/v1/kv/b/k".into(), headers, body, repeat }
}

const NOT_APPLIED: &str =
    r#"{"title":"t","status":503,"code":"c","detail":"d","may_be_stored":false}"#;
const MAYBE: &str = r#"{"title":"t","status":503,"code":"c","detail":"d","may_be_stored":true}"#;

#[test]
fn a_dead_server_is_passed_over() {
    run(async {
        let (good, seen) = serve(Fake::Answers(204, "")).await;
        let client = client(vec![nobody(), good], 2);
        let reply = client.ask(&put(Repeat::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, reply.retries, reply.unknown), (204, 1, false));
        // The one that answered is asked first from then on.
        let reply = client.ask(&put(Repeat::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, reply.retries, *seen.borrow()), (204, 0, 2));
    });
}

#[test]
fn not_applied_goes_to_the_next_server_whatever_it_was() {
    run(async {
        let (busy, _) = serve(Fake::Answers(503, NOT_APPLIED)).await;
        let (good, seen) = serve(Fake::Answers(204, "")).await;
        let client = client(vec![busy, good], 2);
        let reply = client.ask(&put(Repeat::UnlessSent)).await.unwrap();
        assert_eq!((reply.status, *seen.borrow()), (204, 1));
    });
}

#[test]
fn what_may_be_stored_is_repeated_only_where_that_is_harmless() {
    run(async {
        for fake in [Fake::Answers(503, MAYBE), Fake::ReadsAndHangsUp, Fake::NeverAnswers] {
            let (bad, _) = serve(fake).await;
            let (good, seen) = serve(Fake::Answers(204, "")).await;
            let client = client(vec![bad, good], 2);
            let ask = put(Repeat::UnlessSent);
            match client.ask_from(0, &ask).await {
                Ok(reply) => {
                    assert_eq!(reply.status, 503);
                    assert!(reply.failure().message.contains("may be stored"));
                }
                Err(failure) => {
                    assert_eq!(failure.exit, Exit::Unavailable);
                    assert!(failure.message.contains("may be stored"), "{failure}");
                }
            }
            assert_eq!(*seen.borrow(), 0);
            let reply = client.ask_from(0, &put(Repeat::Always)).await.unwrap();
            assert_eq!((reply.status, *seen.borrow()), (204, 1));
        }
    });
}

#[test]
fn a_put_says_that_an_earlier_one_may_be_stored() {
    run(async {
        let silent = serve(Fake::ReadsAndHangsUp).await.0;
        for (first, status) in [(silent, 204), (nobody(), 400)] {
            let (second, _) = serve(Fake::TakesRepeated).await;
            let reply = client(vec![first, second], 2).ask(&put(Repeat::Always)).await.unwrap();
            assert_eq!(reply.status, status);
        }
    });
}

#[test]
fn a_final_answer_ends_the_search() {
    run(async {
        let (first, _) = serve(Fake::Answers(404, "")).await;
        let (second, seen) = serve(Fake::Answers(200, "v")).await;
        let client = client(vec![first, second], 2);
        let reply = client.ask(&Ask::get("/v1/kv/b/k")).await.unwrap();
        assert_eq!((reply.status, *seen.borrow()), (404, 0));
    });
}

#[test]
fn a_server_is_told_to_answer_before_the_client_gives_up() {
    let told = |total| {
        let limits = Bounds { total: Duration::from_millis(total), ..bounds(1) };
        Client::new("--server", vec![nobody()], limits).attempt().as_millis()
    };
    // One try may take 300 ms.
    assert_eq!([told(5_000), told(100)], [270, 90]);
}

#[test]
fn only_who_knows_keys_says_that_nothing_is_stored() {
    run(async {
        for (body, exit) in [
            (r#"{"title":"t","status":404,"code":"not_found","detail":"d"}"#, Exit::NotFound),
            (r#"{"title":"t","status":404,"code":"unknown_route","detail":"d"}"#, Exit::Error),
            ("<html>", Exit::Error),
        ] {
            let (server, _) = serve(Fake::Answers(404, body)).await;
            let target = Target {
                server: server.to_string(),
                output: Format::Table,
                credentials: Credentials::default(),
            };
            let (bucket, key, timeout) = ("b".into(), "k".into(), Duration::from_secs(5));
            let key = Key { bucket, key, target, timeout, sloppy: None };
            let get = Get { key, r: None, vtag: None, context_to: None };
            assert_eq!(values::get(&get).await.unwrap_err().exit, exit, "{body}");
        }
    });
}

#[test]
fn an_answer_that_nobody_can_hold_is_not_read() {
    run(async {
        let (endless, _) = serve(Fake::NeverEnds).await;
        let failure = client(vec![endless], 1).ask(&Ask::get("/v1/kv/b/k")).await.unwrap_err();
        assert!(failure.message.contains("longer than 536870912 bytes"), "{failure}");
    });
}

#[test]
fn when_nobody_is_there_the_error_says_that_nothing_changed() {
    run(async {
        let client = client(vec![nobody(), nobody()], 2);
        let failure = client.ask(&put(Repeat::Always)).await.unwrap_err();
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.message.contains("nothing was changed"), "{failure}");
        assert!(failure.next.contains("kvasir dev"), "{failure}");
    });
}

#[test]
fn without_a_bound_on_tries_the_deadline_ends_them() {
    run(async {
        let (busy, seen) = serve(Fake::Answers(503, NOT_APPLIED)).await;
        let limits = Bounds { total: Duration::from_millis(400), ..bounds(0) };
        let client = Client::new("--server", vec![busy], limits);
        let reply = client.ask(&put(Repeat::Always)).await.unwrap();
        assert_eq!(reply.status, 503);
        assert!((2..12).contains(&*seen.borrow()), "{} tries", seen.borrow());
    });
}
