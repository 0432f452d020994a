//! An HTTP connection pool for one node, used by the command line, the operator and the tests.
//!
//! Whether a request may be sent again depends on whether the node can have seen it, so each failure says that. How a
//! node is reached is a [`Dial`].

mod pinned;
mod server_certificate;
mod tls;
mod tls_error;

use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Body;
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub use server_certificate::shown_certificates;
pub use tls::{Stream, Tls, Unusable, Wire};
pub use tls_error::Distrust;

/// How a node is reached.
pub trait Dial {
    /// A connected byte stream.
    type Stream: AsyncRead + AsyncWrite + Unpin;

    /// Connects to `host:port`.
    fn dial(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>>;

    /// Has a connection work in a task of its own until it ends. Its errors reach whoever asked something on it.
    fn drive(&self, connection: Connection<TokioIo<Self::Stream>, Full<Bytes>>);
}

/// Over TCP, on a runtime that runs tasks on any thread.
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

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// The node has not seen the request.
    #[error("{0}")]
    NotSent(String),
    /// The node has not seen the request: the two cannot come to a connection that both take for safe.
    #[error("{0}")]
    Untrusted(Distrust),
    /// It may have.
    #[error("{0}")]
    Sent(String),
}

impl Broken {
    /// Why there is no connection.
    fn unconnected(error: &(dyn Error + 'static)) -> Self {
        Distrust::of(error).map_or_else(|| Self::NotSent(error.to_string()), Self::Untrusted)
    }
}

/// An error with its cause, without which most say little.
fn told(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// The connections to one node. One that answered is kept for the next request.
pub struct Connections<D> {
    dial: D,
    address: String,
    largest: usize,
    kept: Mutex<Vec<SendRequest<Full<Bytes>>>>,
}

impl<D: Dial> Connections<D> {
    /// None yet, to the node at `host:port`. Bodies longer than `largest` bytes are not read to their end.
    pub fn new(dial: D, address: impl Into<String>, largest: usize) -> Self {
        Self { dial, address: address.into(), largest, kept: Mutex::default() }
    }

    /// Sends one request and reads the whole answer.
    ///
    /// # Errors
    /// [`Broken`]; also when there is no answer at the given time.
    pub async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        until: Instant,
    ) -> Result<Response<Bytes>, Broken> {
        let sent = AtomicBool::new(false);
        match timeout_at(until, self.attempt(request, &sent)).await {
            Ok(outcome) => outcome,
            Err(_) if sent.load(Relaxed) => Err(Broken::Sent("no answer in time".into())),
            Err(_) => Err(Broken::NotSent("no connection in time".into())),
        }
    }

    async fn attempt(
        &self,
        request: Request<Full<Bytes>>,
        sent: &AtomicBool,
    ) -> Result<Response<Bytes>, Broken> {
        let mut connection = self.connection().await?;
        sent.store(true, Relaxed);
        let response = connection.try_send_request(request).await.map_err(|error| {
            let unsent = error.message().is_some();
            // In TLS 1.3 a node says that it refuses the caller only after the first bytes of the request.
            if let Some(distrust) = Distrust::of(error.error()).filter(Distrust::is_of_node) {
                return Broken::Untrusted(distrust);
            }
            let why = told(error.error());
            if unsent { Broken::NotSent(why) } else { Broken::Sent(why) }
        })?;
        let (head, body) = response.into_parts();
        let too_long =
            || Broken::Sent(format!("the response is longer than {} bytes", self.largest));
        if body.size_hint().lower() > self.largest as u64 {
            return Err(too_long());
        }
        let body = Limited::new(body, self.largest).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                too_long()
            } else {
                Broken::Sent(error.to_string())
            }
        })?;
        let body = body.to_bytes();
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        Ok(Response::from_parts(head, body))
    }

    /// One that can take a request: a kept one, or a new one.
    async fn connection(&self) -> Result<SendRequest<Full<Bytes>>, Broken> {
        loop {
            let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(mut kept) = kept else { break };
            if kept.ready().await.is_ok() {
                return Ok(kept);
            }
        }
        let stream = self.dial.dial(&self.address).await;
        let stream = stream.map_err(|error| Broken::unconnected(&error))?;
        let opened = handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = opened.map_err(|error| Broken::unconnected(&error))?;
        self.dial.drive(connection);
        sender.ready().await.map_err(|error| Broken::unconnected(&error))?;
        Ok(sender)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers this many requests on each connection, reads one more and closes; tells how many connections came.
    async fn serve(answers: usize) -> (String, tokio::sync::watch::Receiver<usize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (came, seen) = tokio::sync::watch::channel(0);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                came.send_modify(|count| *count += 1);
                for number in 0..=answers {
                    let mut request = [0; 1_024];
                    if stream.read(&mut request).await.unwrap_or(0) == 0 || number == answers {
                        break;
                    }
                    let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
                    stream.write_all(answer).await.unwrap();
                }
            }
        });
        (address, seen)
    }

    async fn ask(connections: &Connections<Tcp>) -> Result<Bytes, Broken> {
        let request = Request::get("/").header("host", "a").body(Full::default()).unwrap();
        let until = Instant::now() + Duration::from_secs(5);
        Ok(connections.exchange(request, until).await?.into_body())
    }

    #[tokio::test]
    async fn a_connection_is_used_again_and_a_request_that_was_seen_is_told_from_one_that_was_not()
    {
        let (address, seen) = serve(2).await;
        let connections = Connections::new(Tcp, address, 100);
        for _ in 0..2 {
            assert_eq!(ask(&connections).await.unwrap(), "ok");
        }
        assert_eq!(*seen.borrow(), 1);
        let lost = ask(&connections).await;
        assert!(matches!(lost, Err(Broken::Sent(_))), "the node read it and closed: {lost:?}");
        assert_eq!(ask(&connections).await.unwrap(), "ok", "on a new connection");
        assert_eq!(*seen.borrow(), 2);
        let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let nobody = ask(&Connections::new(Tcp, gone.to_string(), 100)).await;
        assert!(matches!(nobody, Err(Broken::NotSent(_))), "{nobody:?}");
    }

    #[tokio::test]
    async fn no_more_is_read_than_is_allowed() {
        let (address, _) = serve(1).await;
        assert!(matches!(ask(&Connections::new(Tcp, address, 1)).await, Err(Broken::Sent(_))));
    }
}
