//! A request with a header or body that its route would ignore is refused, and changes nothing.

use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};

const DELETE: &str = r#"[{"op":"delete","bucket":"b","key":"k"}]"#;

#[test]
fn unsupported_headers_are_refused() {
    run(async {
        let sim = Sim::formed(1, 1, 1, &[]).await;
        let client = sim.client(Duration::from_secs(10));
        let request = async |method, path: &str, body: &'static str, headers: &[_]| {
            let headers = headers.iter().map(|&(name, value): &(_, &str)| (name, value.to_owned()));
            let request = HttpRequest {
                body: body.into(),
                headers: headers.collect(),
                ..HttpRequest::new(method, path)
            };
            client.send("n0:8098", request).await.expect("a response")
        };
        request(Method::PUT, "/v1/kv/b/k", "kept", &[]).await;
        for header in [
            ("if-match", "\"0000000000000000\""),
            ("if-none-match", "*"),
            ("if-unmodified-since", "Thu, 01 Jan 2015 00:00:00 GMT"),
            ("x-kvasir-context", "abc"),
            ("x-kvasir-ttl", "60s"),
            ("content-encoding", "gzip"),
            ("content-range", "bytes 0-1/9"),
        ] {
            for (method, path, body) in [
                (Method::POST, "/v1/batch", DELETE),
                (Method::POST, "/v1/buckets/b/clear", ""),
                (Method::PUT, "/v1/buckets/b", "{}"),
                (Method::DELETE, "/v1/restores/1", ""),
            ] {
                let response = request(method, path, body, &[header]).await;
                let text = response.text().to_lowercase();
                assert!(response.status == 400 && text.contains(header.0), "{path}: {response:?}");
            }
        }
        for (method, path, body, headers) in [
            (Method::PUT, "/v1/kv/b/k", "for ever", &[("x-kvasir-ttl", "60s")][..]),
            (Method::GET, "/v1/kv/b", "", &[("if-match", "\"0\"")]),
            (Method::POST, "/v1/buckets/b/clear", r#"{"prefix": "other"}"#, &[]),
        ] {
            assert_eq!(request(method, path, body, headers).await.status, 400, "{path}");
        }
        assert_eq!(request(Method::GET, "/v1/kv/b/k", "", &[]).await.text(), "kept");
        let settings = request(Method::GET, "/v1/buckets/b", "", &[]).await.text();
        assert!(settings.contains(r#""declared":false"#), "{settings}");
        assert_eq!(request(Method::POST, "/v1/buckets/b/clear", "{}", &[]).await.status, 200);
    });
}

#[test]
fn echoed_ttl_is_ignored_beside_a_ttl_and_on_a_delete() {
    run(async {
        let sim = Sim::formed(1, 1, 1, &[]).await;
        let client = sim.client(Duration::from_secs(10));
        let request = async |method, path: &str| {
            let headers = vec![("x-kvasir-ttl", "60s".to_owned())];
            let request = HttpRequest { headers, ..HttpRequest::new(method, path) };
            client.send("n0:8098", request).await.expect("a response")
        };
        for path in ["/v1/kv/b/other?expires_ms=253402300799999", "/v1/kv/b/k?ttl=20s"] {
            assert_eq!(request(Method::PUT, path).await.status, 204, "{path}");
        }
        assert_eq!(request(Method::GET, "/v1/kv/b/k").await.header("x-kvasir-ttl"), Some("20s"));
        assert_eq!(request(Method::DELETE, "/v1/kv/b/k").await.status, 204);
    });
}
