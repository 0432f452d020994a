//! An accepted connection, whose first byte decides between plaintext and TLS.
//!
//! Detection and the handshake run during the first read or write. The protocol's own deadlines
//! therefore cover them, and a slow handshake does not block other connections. Until the handshake
//! completes, a single task must do both the reading and the writing.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use kvasir_certificates::Certificate;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{Accept, TlsAcceptor};

use super::metrics::{HandshakeOutcome, Port};
use super::{EncryptedStream, Tls, TlsLevel};
use crate::remote::{PeerIdentity, RemoteClient};
use crate::socket::Socket;

/// The first byte of every TLS handshake. None of the node's plaintext protocols begins with it.
const HANDSHAKE: u8 = 0x16;

pub struct AcceptedStream {
    tls: Arc<Tls>,
    port: Port,
    remote: Rc<RemoteClient>,
    state: State,
    plaintext_guard: Option<PlaintextGuard>,
    /// The reload count at which the connection was last checked.
    checked_reload: u64,
}

enum State {
    AwaitingFirstByte(Socket),
    Handshaking(Box<Accept<Socket>>),
    Plain(Socket),
    Encrypted(Box<EncryptedStream>),
    /// Sending the rest of the error response to a plaintext client on a port that requires TLS.
    Refusing(Socket, &'static [u8]),
    /// The error was sent. Input is discarded, so that a TCP reset does not destroy the response.
    Refused(Socket),
    Closed,
}

/// Returns the "TLS required" error in the port's own protocol.
fn tls_required_response(port: Port) -> &'static [u8] {
    match port {
        // The peer protocol has no such error. The peer logs that the connection closed.
        Port::Peers => b"",
        Port::Redis => b"-ERR this port requires TLS. try: --tls\r\n",
        Port::Http | Port::Admin => {
            b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/problem+json\r\n\
              Connection: close\r\n\r\n\
              {\"type\":\"about:blank\",\"title\":\"tls_required\",\"status\":400,\"code\":\"tls_required\",\
              \"detail\":\"this port requires TLS\",\"hint\":\"use https:// instead\"}\n"
        }
    }
}

impl AcceptedStream {
    /// Wraps a connection from which nothing has been read yet.
    pub fn new(tls: Arc<Tls>, port: Port, stream: TcpStream, remote: Rc<RemoteClient>) -> Self {
        remote.bind_to_generation(&tls.reloads);
        let checked_reload = tls.reloads.load(Relaxed);
        Self {
            tls,
            port,
            remote,
            state: State::AwaitingFirstByte(Socket(stream)),
            plaintext_guard: None,
            checked_reload,
        }
    }

    /// Detaches the connection from this thread. The receiving thread calls the returned closure
    /// with its own copy of the `RemoteClient`.
    pub fn detach(self) -> impl FnOnce(Rc<RemoteClient>) -> Self + Send {
        let Self { tls, port, mut state, plaintext_guard, checked_reload, .. } = self;
        move |remote| {
            match &mut state {
                State::Plain(socket) => socket.attach(),
                State::Encrypted(stream) => stream.socket().attach(),
                _ => {}
            }
            Self { tls, port, remote, state, plaintext_guard, checked_reload }
        }
    }

    fn count_as_plain(&mut self) {
        self.plaintext_guard = Some(PlaintextGuard(self.tls.clone(), self.port));
        self.tls.metrics.plain(self.port, true);
    }

    fn is_settled(&self) -> bool {
        matches!(self.state, State::Plain(_) | State::Encrypted(_))
    }

    /// Drives protocol detection and the handshake to completion. Marked cold because its stack
    /// frame is several pages, which ordinary reads should not pay for.
    #[cold]
    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Plain(_) | State::Encrypted(_) => return Poll::Ready(Ok(())),
                State::Closed => return Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
                State::AwaitingFirstByte(stream) => {
                    let mut first = [0];
                    let mut first = ReadBuf::new(&mut first);
                    // EOF is left to the protocol to handle.
                    let count = ready!(stream.0.poll_peek(cx, &mut first))?;
                    let encrypted = count == 1 && first.filled()[0] == HANDSHAKE;
                    self.choose_protocol(encrypted, count == 0);
                }
                State::Handshaking(accept) => match ready!(Pin::new(accept).poll(cx)) {
                    Ok(stream) => self.finish_handshake(EncryptedStream::new(stream)),
                    Err(error) => {
                        self.state = State::Closed;
                        self.tls.metrics.accepted(self.port, HandshakeOutcome::Failed);
                        let (port, from) = (self.port.name(), &self.remote.address);
                        tracing::debug!(port, from, %error, "TLS handshake failed");
                        return Poll::Ready(Err(error));
                    }
                },
                State::Refusing(stream, remaining) if !remaining.is_empty() => {
                    let written = ready!(Pin::new(stream).poll_write(cx, remaining))?;
                    *remaining = &remaining[written..];
                }
                State::Refusing(stream, _) => {
                    ready!(Pin::new(stream).poll_shutdown(cx))?;
                    let State::Refusing(stream, _) =
                        std::mem::replace(&mut self.state, State::Closed)
                    else {
                        unreachable!("matched above")
                    };
                    self.state = State::Refused(stream);
                }
                State::Refused(stream) => {
                    let mut discarded = [0; 4096];
                    let mut discarded = ReadBuf::new(&mut discarded);
                    ready!(Pin::new(stream).poll_read(cx, &mut discarded))?;
                    if discarded.filled().is_empty() {
                        self.state = State::Closed;
                    }
                }
            }
        }
    }

    fn choose_protocol(&mut self, encrypted: bool, at_eof: bool) {
        let State::AwaitingFirstByte(stream) = std::mem::replace(&mut self.state, State::Closed)
        else {
            return;
        };
        let level = self.tls.level(self.port);
        self.state = if encrypted && level != TlsLevel::Off {
            let acceptor = TlsAcceptor::from(self.tls.server_config(self.port));
            State::Handshaking(Box::new(acceptor.accept(stream)))
        } else if level == TlsLevel::Require && !at_eof {
            self.tls.metrics.accepted(self.port, HandshakeOutcome::PlaintextRefused);
            State::Refusing(stream, tls_required_response(self.port))
        } else {
            self.count_as_plain();
            State::Plain(stream)
        };
    }

    /// After a reload, closes the connection if the new configuration would reject it. Otherwise a
    /// client that connected while plaintext was allowed, or under a CA that has since been
    /// removed, could stay forever. HTTP connections close after their next response instead.
    fn recheck_after_reload(&mut self) {
        let reload = self.tls.reloads.load(Relaxed);
        let is_checked = std::mem::replace(&mut self.checked_reload, reload) == reload;
        if is_checked || matches!(self.port, Port::Http | Port::Admin) {
            return;
        }
        self.state = match std::mem::replace(&mut self.state, State::Closed) {
            State::Plain(stream) if self.tls.level(self.port) == TlsLevel::Require => {
                self.tls.metrics.accepted(self.port, HandshakeOutcome::PlaintextRefused);
                State::Refusing(stream, tls_required_response(self.port))
            }
            State::Encrypted(stream) if !self.tls.accepts_chain(self.port, stream.chain()) => {
                let (port, from) = (self.port.name(), &self.remote.address);
                tracing::info!(
                    port,
                    from,
                    "closing a connection: its certificate is no longer trusted"
                );
                State::Closed
            }
            state => state,
        };
    }

    fn finish_handshake(&mut self, stream: EncryptedStream) {
        self.tls.metrics.accepted(self.port, HandshakeOutcome::Succeeded);
        let chain = stream.chain();
        let cert = chain.first().and_then(|first| Certificate::from_der(first).ok());
        let mut names = cert.map(|cert| cert.uris).unwrap_or_default();
        names.retain(|name| name.starts_with("kvasir:"));
        if self.port == Port::Peers && !self.tls.is_peer_chain(chain) {
            names.clear();
            self.count_as_plain();
        }
        self.remote.set_identity(PeerIdentity { names });
        self.state = State::Encrypted(Box::new(stream));
    }
}

/// Counts a connection in the plaintext gauge until dropped.
struct PlaintextGuard(Arc<Tls>, Port);

impl Drop for PlaintextGuard {
    fn drop(&mut self) {
        self.0.metrics.plain(self.1, false);
    }
}

/// Forwards a call to the plaintext or encrypted stream.
macro_rules! pass {
    ($self:ident, $cx:ident, $stream:ident => $call:expr) => {{
        if !$self.is_settled() {
            ready!($self.poll_settled($cx))?;
        }
        match &mut $self.state {
            State::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            State::Encrypted($stream) => {
                let $stream = Pin::new(&mut **$stream);
                $call
            }
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }};
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_settled() {
            ready!(self.poll_settled(cx))?;
        }
        self.recheck_after_reload();
        pass!(self, cx, stream => stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        pass!(self, cx, stream => stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        pass!(self, cx, stream => stream.poll_write_vectored(cx, pieces))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        pass!(self, cx, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            // No bytes were exchanged, so there is no session to close.
            State::AwaitingFirstByte(stream) => Pin::new(stream).poll_shutdown(cx),
            State::Handshaking(_) | State::Refused(_) | State::Closed => Poll::Ready(Ok(())),
            _ => pass!(self, cx, stream => stream.poll_shutdown(cx)),
        }
    }
}
