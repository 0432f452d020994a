//! A small HTTP client over any byte stream: one kept connection per server, one request at a time.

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
use kvasir_client::{Broken, Connections, Tls, Wire};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A future that stays on its thread.
pub type Local<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// How a server is reached.
pub trait Dial {
    /// Connects to `address`, which is `host:port`.
    fn dial<'a>(&'a self, address: &'a str) -> Local<'a, io::Result<Box<dyn Stream>>>;
}

/// Real sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn dial<'a>(&'a self, address: &'a str) -> Local<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Real sockets of a client that tries to connect until its time is over, since nothing was sent before that.
#[derive(Clone, Debug, Default)]
pub struct PatientDial {
    /// Use TLS with the CAs in this file, which is reread for every connection.
    pub ca: Option<PathBuf>,
}

impl Dial for PatientDial {
    fn dial<'a>(&'a self, address: &'a str) -> Local<'a, io::Result<Box<dyn Stream>>> {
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

/// An answer, read whole.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    /// Header names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Bytes,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// The body as text, lossy.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// One request.
#[derive(Clone, Debug)]
pub struct Ask {
    pub method: Method,
    /// Path and query.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

impl Ask {
    /// A request without headers or body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }
}

/// One client with kept connections to each server.
pub struct HttpClient {
    dial: Rc<dyn Dial>,
    timeout: Duration,
    token_file: Option<PathBuf>,
    servers: RefCell<BTreeMap<String, Rc<Connections<Dialed>>>>,
}

/// The ways of this thread, as the client of the nodes takes them.
struct Dialed(Rc<dyn Dial>);

impl kvasir_client::Dial for Dialed {
    type Stream = Box<dyn Stream>;

    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        self.0.dial(address).await
    }

    fn drive(&self, connection: Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>) {
        tokio::task::spawn_local(async move { connection.await.ok() });
    }
}

impl HttpClient {
    /// A client that waits at most `timeout` for each answer.
    pub fn new(dial: Rc<dyn Dial>, timeout: Duration) -> Self {
        Self { dial, timeout, token_file: None, servers: RefCell::default() }
    }

    /// The same with a bearer token, which is reread for every request.
    #[must_use]
    pub fn with_token_file(self, token_file: Option<PathBuf>) -> Self {
        Self { token_file, ..self }
    }

    /// Connections to a server for a client of another kind.
    pub fn connections(&self, server: &str) -> Box<dyn Exchange> {
        Box::new(Connections::new(Dialed(self.dial.clone()), server, usize::MAX))
    }

    /// Sends one request and reads the whole answer. Must run inside a `LocalSet`.
    ///
    /// # Errors
    /// [`Broken`], which says whether anything was sent.
    pub async fn ask(&self, server: &str, mut ask: Ask) -> Result<Answer, Broken> {
        if let Some(file) = &self.token_file {
            // The kubelet may remove the old directory while the link to it is being followed.
            let token = std::fs::read_to_string(file).or_else(|_| std::fs::read_to_string(file));
            let token = token.map_err(|error| Broken::NotSent(error.to_string()))?;
            ask.headers.push(("authorization", format!("Bearer {token}")));
        }
        let new = || Rc::new(Connections::new(Dialed(self.dial.clone()), server, usize::MAX));
        let connections =
            self.servers.borrow_mut().entry(server.to_string()).or_insert_with(new).clone();
        let mut request = Request::builder().method(ask.method).uri(ask.path);
        if ask.headers.iter().all(|(name, _)| *name != "host") {
            request = request.header("host", server);
        }
        let request = ask
            .headers
            .into_iter()
            .fold(request, |request, (name, value)| request.header(name, value));
        let request = request
            .body(Full::new(ask.body))
            .map_err(|e| Broken::NotSent(format!("not a request: {e}")))?;
        let answer = connections.exchange(request, Instant::now() + self.timeout).await?;
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let headers = answer.headers().iter().map(|(name, value)| (name.to_string(), text(value)));
        Ok(Answer {
            status: answer.status().as_u16(),
            headers: headers.collect(),
            body: answer.into_body(),
        })
    }
}
