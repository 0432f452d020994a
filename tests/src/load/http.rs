//! A small HTTP client over any byte stream, with one keep-alive connection per server and one
//! request at a time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::Connection;
use hyper::header::HeaderValue;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use kvasir_cli::client::Exchange;
use kvasir_client::{Connections, SendError, Tls, Wire};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A boxed future that is not `Send`.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Opens connections to servers.
pub trait Dial {
    /// Connects to `address`, which is `host:port`.
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<Box<dyn Stream>>>;
}

/// Real sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Dials real sockets until the request times out. Retrying is safe, as nothing has been sent yet.
#[derive(Clone, Debug, Default)]
pub struct RetryingDial {
    /// Use TLS with the CAs in this file, which is reread for every connection.
    pub ca: Option<PathBuf>,
}

impl Dial for RetryingDial {
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let ca = self.ca.as_ref().map(std::fs::read).transpose()?;
            let wire =
                Wire(ca.map(|ca| Tls::new(&ca, None)).transpose().map_err(io::Error::other)?);
            loop {
                if let Ok(stream) = kvasir_client::Dial::dial(&wire, address).await {
                    return Ok(Box::new(stream) as Box<dyn Stream>);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
    }
}

/// A fully read response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// Header names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Bytes,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

#[derive(Clone, Debug)]
pub struct HttpRequest {
    pub method: Method,
    /// Path and query.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

impl HttpRequest {
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }
}

/// A client with keep-alive connections to each server.
pub struct HttpClient {
    dial: Rc<dyn Dial>,
    timeout: Duration,
    token_file: Option<PathBuf>,
    servers: RefCell<BTreeMap<String, Rc<Connections<DialAdapter>>>>,
}

/// Adapts a [`Dial`] to the trait of `kvasir_client`.
struct DialAdapter(Rc<dyn Dial>);

impl kvasir_client::Dial for DialAdapter {
    type Stream = Box<dyn Stream>;

    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        self.0.dial(address).await
    }

    fn drive(&self, connection: Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>) {
        tokio::task::spawn_local(async move { connection.await.ok() });
    }
}

impl HttpClient {
    /// Creates a client that waits at most `timeout` for each response.
    pub fn new(dial: Rc<dyn Dial>, timeout: Duration) -> Self {
        Self { dial, timeout, token_file: None, servers: RefCell::default() }
    }

    /// Adds a bearer token from a file, which is reread for every request.
    #[must_use]
    pub fn with_token_file(self, token_file: Option<PathBuf>) -> Self {
        Self { token_file, ..self }
    }

    /// Returns a connection pool to a server, for use by the CLI's client.
    pub fn connections(&self, server: &str) -> Box<dyn Exchange> {
        Box::new(Connections::new(DialAdapter(self.dial.clone()), server, usize::MAX))
    }

    /// Sends one request and reads the whole response. The error shows whether anything was sent.
    /// Must run inside a `LocalSet`.
    pub async fn send(
        &self,
        server: &str,
        mut spec: HttpRequest,
    ) -> Result<HttpResponse, SendError> {
        if let Some(file) = &self.token_file {
            // Retry once, because the read can race with the kubelet replacing the mounted Secret.
            let token = std::fs::read_to_string(file).or_else(|_| std::fs::read_to_string(file));
            let token = token.map_err(|error| SendError::NotSent(error.to_string()))?;
            spec.headers.push(("authorization", format!("Bearer {token}")));
        }
        let new = || Rc::new(Connections::new(DialAdapter(self.dial.clone()), server, usize::MAX));
        let connections =
            self.servers.borrow_mut().entry(server.to_string()).or_insert_with(new).clone();
        let mut request = Request::builder().method(spec.method).uri(spec.path);
        if spec.headers.iter().all(|(name, _)| *name != "host") {
            request = request.header("host", server);
        }
        let request = spec
            .headers
            .into_iter()
            .fold(request, |request, (name, value)| request.header(name, value));
        let request = request
            .body(Full::new(spec.body))
            .map_err(|e| SendError::NotSent(format!("not a request: {e}")))?;
        let response = connections.exchange(request, Instant::now() + self.timeout).await?;
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let headers =
            response.headers().iter().map(|(name, value)| (name.to_string(), text(value)));
        Ok(HttpResponse {
            status: response.status().as_u16(),
            headers: headers.collect(),
            body: response.into_body(),
        })
    }
}
