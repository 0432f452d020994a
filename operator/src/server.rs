//! A read-only HTTP server for probes and metrics.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::CONTENT_TYPE;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::metrics::Metrics;

/// The liveness probe fails if reconciliation is stalled for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 64;

#[derive(Clone)]
pub struct Health {
    /// Set once the API server has responded.
    pub api_reached: Arc<AtomicBool>,
    /// Also tracks whether reconciliation is stalled.
    pub metrics: Arc<Metrics>,
}

/// Binds a listener. `[::]` falls back to `0.0.0.0` on a machine without IPv6.
pub async fn listen(address: &str) -> io::Result<TcpListener> {
    match (TcpListener::bind(address).await, address.strip_prefix("[::]:")) {
        (Err(error), Some(port)) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind(format!("0.0.0.0:{port}")).await
        }
        (bound, _) => bound,
    }
}

pub async fn serve(listener: TcpListener, health: Health) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let health = health.clone();
        tokio::spawn(async move {
            let service = service_fn(|request: Request<_>| {
                let response = respond(&health, request.method().as_str(), request.uri().path());
                async move { Ok::<_, Infallible>(response) }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
            drop(permit);
        });
    }
}

fn respond(health: &Health, method: &str, path: &str) -> Response<Full<Bytes>> {
    let (status, kind, text) = match (method, path) {
        ("GET" | "HEAD", "/metrics") => match health.metrics.encode() {
            Ok(page) => (StatusCode::OK, "text/plain; version=0.0.4", page),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
        },
        ("GET" | "HEAD", "/livez") if health.metrics.is_stalled(Instant::now(), STALL_TIMEOUT) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain",
            "reconciliation is stalled\n".to_owned(),
        ),
        ("GET" | "HEAD", "/readyz") if !health.api_reached.load(Ordering::Relaxed) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain",
            "API server not reached yet\n".to_owned(),
        ),
        ("GET" | "HEAD", "/livez" | "/readyz") => (StatusCode::OK, "text/plain", "ok\n".to_owned()),
        (_, "/metrics" | "/livez" | "/readyz") => {
            (StatusCode::METHOD_NOT_ALLOWED, "text/plain", "only GET is allowed\n".to_owned())
        }
        _ => (StatusCode::NOT_FOUND, "text/plain", "/metrics /livez /readyz\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wildcard_listener_accepts_ipv4() {
        let listener = listen("[::]:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    }

    #[test]
    fn server_serves_only_probes_and_metrics() {
        let metrics = Arc::new(Metrics::new().unwrap());
        let health = Health { api_reached: Arc::default(), metrics };
        let status = |method: &str, path: &str| respond(&health, method, path).status().as_u16();
        assert_eq!(status("GET", "/livez"), 200);
        assert_eq!(status("GET", "/readyz"), 503);
        health.api_reached.store(true, Ordering::Relaxed);
        assert_eq!(status("GET", "/readyz"), 200);
        assert_eq!(status("GET", "/metrics"), 200);
        assert_eq!(status("POST", "/metrics"), 405);
        assert_eq!(status("GET", "/v1/status"), 404);
    }
}
