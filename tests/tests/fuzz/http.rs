//! Fuzzes the HTTP server, from framing to path, query and header parsing. For any input, the
//! connection ends, the output is HTTP, and the handler sees the same requests however the stream
//! is split. Two interpretations of one stream would allow request smuggling.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use kvasir::edge::http::content::ResponseBody;
use kvasir::edge::http::headers::{content_type, token};
use kvasir::edge::http::limits::HttpLimits;
use kvasir::edge::http::path::{KeyAction, route, unescape};
use kvasir::edge::http::server::{Handler, Server};
use kvasir::edge::http::stats::HttpStats;
use kvasir::edge::http::{HttpResponse, query};
use kvasir::remote::RemoteClient;
use kvasir_tests::fuzz::{FuzzTarget, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::sync::watch;

/// The requests passed to the handler: method and target, and the body if it was complete.
type ObservedRequests = Vec<(String, Option<Bytes>)>;

#[derive(Default)]
struct RecordingHandler(RefCell<ObservedRequests>);

impl Handler for RecordingHandler {
    async fn handle(
        self: Rc<Self>,
        request: Request<Incoming>,
        _: Rc<RemoteClient>,
    ) -> HttpResponse {
        let (head, body) = request.into_parts();
        let _ = route(&head.method, head.uri.path()).is_ok();
        for action in [KeyAction::Get, KeyAction::Put, KeyAction::Delete] {
            let _ = query::parse(head.uri.query(), action, Duration::from_secs(9)).is_ok();
        }
        let _ = (token(&head.headers).is_ok(), content_type(&head.headers).is_ok());
        if let Some(unescaped) = unescape(head.uri.path().as_bytes()) {
            assert!(unescaped.len() <= head.uri.path().len());
        }
        let body = body.collect().await.ok().map(|body| body.to_bytes());
        self.0.borrow_mut().push((format!("{} {}", head.method, head.uri), body));
        Response::new(ResponseBody::from(Bytes::from_static(b"ok")))
    }
}

async fn serve_input(input: &[u8], chunk_size: usize) -> (ObservedRequests, Vec<u8>) {
    let handler = Rc::new(RecordingHandler::default());
    let server = Server::new(
        handler.clone(),
        HttpLimits::default(),
        Arc::new(HttpStats::default()),
        Rc::new(|| Some(784_111_777_000)),
    );
    let (client, serving) = duplex(1 << 20);
    let (mut responses, mut writer) = tokio::io::split(client);
    let (_drain, draining) = watch::channel(false);
    let send = async {
        for chunk in input.chunks(chunk_size) {
            if writer.write_all(chunk).await.is_err() {
                return;
            }
            // Let the server process this chunk before the next.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let _ = writer.shutdown().await;
    };
    let mut out = Vec::new();
    let finished = tokio::time::timeout(Duration::from_secs(3_600), async {
        tokio::join!(server.serve(serving, draining), send, responses.read_to_end(&mut out))
    });
    assert!(finished.await.is_ok(), "the connection never ended");
    let observed = handler.0.borrow().clone();
    (observed, out)
}

fn check_input(input: &[u8]) -> String {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    let (observed, out) = runtime.block_on(serve_input(input, usize::MAX));
    assert!(out.is_empty() || out.starts_with(b"HTTP/1."), "{}", out.escape_ascii());
    let heads = out.windows(7).filter(|window| *window == b"HTTP/1.").count();
    assert!(heads >= observed.len(), "{} requests, {heads} answers", observed.len());
    let (chunked, _) = runtime.block_on(serve_input(input, 1 + input.len() / 9));
    assert_eq!(chunked, observed, "the parse depends on chunking");
    let statuses = out.windows(12).filter(|window| window.starts_with(b"HTTP/1.")).take(3);
    let statuses: Vec<String> =
        statuses.map(|window| window[9..].escape_ascii().to_string()).collect();
    format!("{} {}", observed.len().min(4), statuses.join(" "))
}

#[test]
fn http_requests_parse_identically_for_any_chunking() {
    let seeds = [
        &b"GET /v1/kv/b/k?r=quorum&timeout=2s HTTP/1.1\r\nHost: a\r\n\r\n"[..],
        b"PUT /v1/kv/b/%00%ff?w=2&durability=each HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nX-Kvasir-Context: AA\r\n\r\nhello",
        b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\nDELETE /v1/kv/b/k HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nok",
        b"HEAD /v1/kv/b/k HTTP/1.0\r\n\r\n",
        b"POST /x HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\nx\r\n0\r\nTrailer: y\r\n\r\n",
    ];
    let words: &[&[u8]] = &[
        b"\r\n",
        b"\n",
        b"\r",
        b"Content-Length: 3\r\n",
        b"Content-Length: +3\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Transfer-Encoding: gzip, chunked\r\n",
        b"Host: b\r\n",
        b" HTTP/1.1",
        b"HTTP/2.0",
        b"0\r\n\r\n",
        b"ffffffffffffffff",
        b"%",
        b"%2f",
        b"..",
        b"//",
        b"http://a/",
        b"*",
        b"Upgrade: h2c\r\nConnection: Upgrade\r\n",
        b"\x00",
        b" \t",
    ];
    let seeds = seeds.iter().map(|seed| seed.to_vec()).collect();
    let target = FuzzTarget {
        name: "http",
        seeds,
        dictionary: words,
        inputs: 4_000,
        fix_checksums: &|_| (),
        run: &check_input,
    };
    assert!(run(&target).outcomes.len() >= 8);
}
