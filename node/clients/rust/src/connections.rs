//! An HTTP connection pool for one node.
//!
//! A request is safe to retry if the node cannot have received it, so each error states whether the
//! request was sent. The transport is a [`Dial`].

use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Body;
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::TlsHandshakeError;

/// A transport for connecting to a node.
pub trait Dial {
    /// A connected byte stream.
    type Stream: AsyncRead + AsyncWrite + Unpin;

    /// Connects to `host:port`.
    fn dial(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>>;

    /// Spawns a task that drives the connection until it closes. Errors surface through the
    /// requests on it.
    fn drive(&self, connection: Connection<TokioIo<Self::Stream>, Full<Bytes>>);
}

/// Plain TCP, on a runtime that may run tasks on any thread.
#[derive(Debug, Default, Clone, Copy)]
pub struct Tcp;

impl Dial for Tcp {
    type Stream = TcpStream;

    async fn dial(&self, address: &str) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn drive(&self, connection: Connection<TokioIo<TcpStream>, Full<Bytes>>) {
        tokio::spawn(async move { connection.await.ok() });
    }
}

/// The reason that a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The node has not received the request.
    #[error("{0}")]
    NotSent(String),
    /// The node has not received the request, because the TLS handshake failed.
    #[error("{0}")]
    Untrusted(TlsHandshakeError),
    /// The node may have received the request.
    #[error("{0}")]
    Sent(String),
}

impl SendError {
    fn from_connect_error(error: &(dyn Error + 'static)) -> Self {
        TlsHandshakeError::of(error)
            .map_or_else(|| Self::NotSent(error.to_string()), Self::Untrusted)
    }
}

/// Formats an error with its source, which usually has the useful detail.
fn describe_with_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// A pool of connections to one node. A connection is reused after a complete response.
pub struct Connections<D> {
    dial: D,
    address: String,
    max_body_bytes: usize,
    idle_max: usize,
    age_max: Duration,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    idle: Vec<Pooled>,
    /// Connections of an earlier generation are not reused.
    generation: u64,
}

struct Pooled {
    sender: SendRequest<Full<Bytes>>,
    opened: Instant,
    generation: u64,
}

impl<D: Dial> Connections<D> {
    /// Creates an empty pool for the node at `host:port`. Response bodies longer than
    /// `max_body_bytes` are rejected without being read to the end.
    pub fn new(dial: D, address: impl Into<String>, max_body_bytes: usize) -> Self {
        let (address, pool) = (address.into(), Mutex::default());
        Self { dial, address, max_body_bytes, idle_max: usize::MAX, age_max: Duration::MAX, pool }
    }

    /// Keeps at most `idle_max` unused connections, and reuses none after `age_max`.
    #[must_use]
    pub fn with_limits(self, idle_max: usize, age_max: Duration) -> Self {
        Self { idle_max, age_max, ..self }
    }

    /// Closes the idle connections now, and the others after their requests.
    pub fn clear(&self) {
        let mut pool = self.pool();
        *pool = Pool { idle: Vec::new(), generation: pool.generation + 1 };
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends one request and reads the whole response. Fails if that is not complete by `deadline`.
    pub async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        deadline: Instant,
    ) -> Result<Response<Bytes>, SendError> {
        let sent = AtomicBool::new(false);
        match timeout_at(deadline, self.attempt(request, &sent)).await {
            Ok(outcome) => outcome,
            Err(_) if sent.load(Relaxed) => Err(SendError::Sent("no answer in time".into())),
            Err(_) => Err(SendError::NotSent("no connection in time".into())),
        }
    }

    async fn attempt(
        &self,
        request: Request<Full<Bytes>>,
        sent: &AtomicBool,
    ) -> Result<Response<Bytes>, SendError> {
        let mut connection = self.connection().await?;
        sent.store(true, Relaxed);
        let response = connection.sender.try_send_request(request).await.map_err(|error| {
            let unsent = error.message().is_some();
            // In TLS 1.3, a rejection of the client certificate arrives after the handshake.
            if let Some(tls_error) = TlsHandshakeError::of(error.error())
                .filter(TlsHandshakeError::is_rejected_by_server)
            {
                return SendError::Untrusted(tls_error);
            }
            let message = describe_with_cause(error.error());
            if unsent { SendError::NotSent(message) } else { SendError::Sent(message) }
        })?;
        let (head, body) = response.into_parts();
        let too_long = || {
            SendError::Sent(format!("the response is longer than {} bytes", self.max_body_bytes))
        };
        if body.size_hint().lower() > self.max_body_bytes as u64 {
            return Err(too_long());
        }
        let body = Limited::new(body, self.max_body_bytes).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                too_long()
            } else {
                SendError::Sent(error.to_string())
            }
        })?;
        let body = body.to_bytes();
        let mut pool = self.pool();
        if connection.generation == pool.generation && pool.idle.len() < self.idle_max {
            pool.idle.push(connection);
        }
        Ok(Response::from_parts(head, body))
    }

    /// Returns a ready connection: an idle one if possible, otherwise a new one.
    async fn connection(&self) -> Result<Pooled, SendError> {
        let generation = self.pool().generation;
        loop {
            let idle = self.pool().idle.pop();
            let Some(mut idle) = idle else { break };
            if idle.opened.elapsed() < self.age_max && idle.sender.ready().await.is_ok() {
                return Ok(idle);
            }
        }
        let stream = self.dial.dial(&self.address).await;
        let stream = stream.map_err(|error| SendError::from_connect_error(&error))?;
        let opened = handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) =
            opened.map_err(|error| SendError::from_connect_error(&error))?;
        self.dial.drive(connection);
        sender.ready().await.map_err(|error| SendError::from_connect_error(&error))?;
        Ok(Pooled { sender, opened: Instant::now(), generation })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Serves `responses` requests on each connection, then reads one more and closes. Returns the
    /// address and a count of accepted connections.
    async fn serve(responses: usize) -> (String, tokio::sync::watch::Receiver<usize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (accepted, seen) = tokio::sync::watch::channel(0);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                accepted.send_modify(|count| *count += 1);
                for number in 0..=responses {
                    let mut request = [0; 1_024];
                    if stream.read(&mut request).await.unwrap_or(0) == 0 || number == responses {
                        break;
                    }
                    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
                    stream.write_all(response).await.unwrap();
                }
            }
        });
        (address, seen)
    }

    async fn send_get(connections: &Connections<Tcp>) -> Result<Bytes, SendError> {
        let request = Request::get("/").header("host", "a").body(Full::default()).unwrap();
        let deadline = Instant::now() + Duration::from_secs(5);
        Ok(connections.exchange(request, deadline).await?.into_body())
    }

    #[tokio::test]
    async fn pool_reuses_connections_and_distinguishes_sent_from_unsent() {
        let (address, seen) = serve(2).await;
        let connections = Connections::new(Tcp, address, 100);
        for _ in 0..2 {
            assert_eq!(send_get(&connections).await.unwrap(), "ok");
        }
        assert_eq!(*seen.borrow(), 1);
        let lost = send_get(&connections).await;
        assert!(matches!(lost, Err(SendError::Sent(_))), "the node read it and closed: {lost:?}");
        assert_eq!(send_get(&connections).await.unwrap(), "ok", "on a new connection");
        assert_eq!(*seen.borrow(), 2);
        let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let refused = send_get(&Connections::new(Tcp, gone.to_string(), 100)).await;
        assert!(matches!(refused, Err(SendError::NotSent(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn connection_is_not_reused_beyond_a_limit_or_after_a_clear() {
        for (idle_max, age_max, clears, expected) in [
            (1, Duration::MAX, false, 1),
            (0, Duration::MAX, false, 2),
            (1, Duration::ZERO, false, 2),
            (1, Duration::MAX, true, 2),
        ] {
            let (address, seen) = serve(9).await;
            let connections = Connections::new(Tcp, address, 100).with_limits(idle_max, age_max);
            for _ in 0..2 {
                send_get(&connections).await.unwrap();
                if clears {
                    connections.clear();
                }
            }
            assert_eq!(*seen.borrow(), expected);
        }
    }

    #[tokio::test]
    async fn response_body_over_the_limit_is_rejected() {
        let (address, _) = serve(1).await;
        assert!(matches!(
            send_get(&Connections::new(Tcp, address, 1)).await,
            Err(SendError::Sent(_))
        ));
    }
}
