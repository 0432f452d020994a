//! A connection that was accepted: plain or encrypted, by its first byte.
//!
//! Nothing is decided before that byte, and the handshake runs wherever the connection is read or written first, so
//! that the deadlines of its protocol hold for it and a slow one keeps nobody out. Until then one task reads and writes.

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

use super::metrics::{End, Port};
use super::{Encrypted, Tls, TlsLevel};
use crate::remote::{Remote, Shown};
use crate::socket::Socket;

/// The first byte of every TLS handshake. No protocol of a node begins with it.
const HANDSHAKE: u8 = 0x16;

/// See the head of this file.
pub struct Accepted {
    tls: Arc<Tls>,
    port: Port,
    remote: Rc<Remote>,
    state: State,
    counted: Option<CountedAsPlain>,
    /// By which reading of the files it was judged last.
    judged: u64,
}

enum State {
    Silent(Socket),
    Shaking(Box<Accept<Socket>>),
    Plain(Socket),
    Encrypted(Box<Encrypted>),
    /// What is left to say to somebody who talks plain where nobody may.
    Refusing(Socket, &'static [u8]),
    /// It was said: what still comes is dropped, so that the words are not lost by a reset.
    Refused(Socket),
    Ended,
}

/// What such a client is told, in its own protocol.
fn refusal(port: Port) -> &'static [u8] {
    match port {
        // Frames of other nodes have no word for it; they log that the connection ended.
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

impl Accepted {
    /// One of which nothing was read yet.
    pub fn new(tls: Arc<Tls>, port: Port, stream: TcpStream, remote: Rc<Remote>) -> Self {
        remote.good_under(&tls.readings);
        let judged = tls.readings.load(Relaxed);
        Self { tls, port, remote, state: State::Silent(Socket(stream)), counted: None, judged }
    }

    /// Takes it from this thread. Another one calls what is returned, with its copy of the other end.
    pub fn detach(self) -> impl FnOnce(Rc<Remote>) -> Self + Send {
        let Self { tls, port, mut state, counted, judged, .. } = self;
        move |remote| {
            match &mut state {
                State::Plain(socket) => socket.attach(),
                State::Encrypted(stream) => stream.socket().attach(),
                _ => {}
            }
            Self { tls, port, remote, state, counted, judged }
        }
    }

    fn count_as_plain(&mut self) {
        self.counted = Some(CountedAsPlain(self.tls.clone(), self.port));
        self.tls.figures.plain(self.port, true);
    }

    fn is_settled(&self) -> bool {
        matches!(self.state, State::Plain(_) | State::Encrypted(_))
    }

    /// Goes on until the kind of the connection is settled. It takes pages of stack: not for every read.
    #[cold]
    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Plain(_) | State::Encrypted(_) => return Poll::Ready(Ok(())),
                State::Ended => return Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
                State::Silent(stream) => {
                    let mut first = [0];
                    let mut first = ReadBuf::new(&mut first);
                    // An end, too, is the business of the protocol.
                    let count = ready!(stream.0.poll_peek(cx, &mut first))?;
                    let encrypted = count == 1 && first.filled()[0] == HANDSHAKE;
                    self.settle(encrypted, count == 0);
                }
                State::Shaking(accept) => match ready!(Pin::new(accept).poll(cx)) {
                    Ok(stream) => self.shaken(Encrypted::new(stream)),
                    Err(error) => {
                        self.state = State::Ended;
                        self.tls.figures.accepted(self.port, End::Failed);
                        let (port, from) = (self.port.name(), &self.remote.address);
                        tracing::debug!(port, from, %error, "TLS handshake failed");
                        return Poll::Ready(Err(error));
                    }
                },
                State::Refusing(stream, left) if !left.is_empty() => {
                    let written = ready!(Pin::new(stream).poll_write(cx, left))?;
                    *left = &left[written..];
                }
                State::Refusing(stream, _) => {
                    ready!(Pin::new(stream).poll_shutdown(cx))?;
                    let State::Refusing(stream, _) =
                        std::mem::replace(&mut self.state, State::Ended)
                    else {
                        unreachable!("matched above")
                    };
                    self.state = State::Refused(stream);
                }
                State::Refused(stream) => {
                    let mut waste = [0; 4096];
                    let mut waste = ReadBuf::new(&mut waste);
                    ready!(Pin::new(stream).poll_read(cx, &mut waste))?;
                    if waste.filled().is_empty() {
                        self.state = State::Ended;
                    }
                }
            }
        }
    }

    fn settle(&mut self, encrypted: bool, ended: bool) {
        let State::Silent(stream) = std::mem::replace(&mut self.state, State::Ended) else {
            return;
        };
        let level = self.tls.level(self.port);
        self.state = if encrypted && level != TlsLevel::Off {
            let acceptor = TlsAcceptor::from(self.tls.accepting(self.port));
            State::Shaking(Box::new(acceptor.accept(stream)))
        } else if level == TlsLevel::Require && !ended {
            self.tls.figures.accepted(self.port, End::Plain);
            State::Refusing(stream, refusal(self.port))
        } else {
            self.count_as_plain();
            State::Plain(stream)
        };
    }

    /// If the files have changed, ends a connection that would not be let in any more. Else whoever came in while the port
    /// was open to all, or by an authority that was given up, could stay for good. Those of HTTP end with their next answer.
    fn judge_again(&mut self) {
        let reading = self.tls.readings.load(Relaxed);
        let is_judged = std::mem::replace(&mut self.judged, reading) == reading;
        if is_judged || matches!(self.port, Port::Http | Port::Admin) {
            return;
        }
        self.state = match std::mem::replace(&mut self.state, State::Ended) {
            State::Plain(stream) if self.tls.level(self.port) == TlsLevel::Require => {
                self.tls.figures.accepted(self.port, End::Plain);
                State::Refusing(stream, refusal(self.port))
            }
            State::Encrypted(stream) if !self.tls.takes(self.port, stream.chain()) => {
                let (port, from) = (self.port.name(), &self.remote.address);
                tracing::info!(
                    port,
                    from,
                    "closing a connection: its certificate is no longer trusted"
                );
                State::Ended
            }
            state => state,
        };
    }

    fn shaken(&mut self, stream: Encrypted) {
        self.tls.figures.accepted(self.port, End::Good);
        let chain = stream.chain();
        let read = chain.first().and_then(|first| Certificate::from_der(first).ok());
        let mut names = read.map(|read| read.uris).unwrap_or_default();
        names.retain(|name| name.starts_with("kvasir:"));
        if self.port == Port::Peers && !self.tls.proves(chain) {
            names.clear();
            self.count_as_plain();
        }
        self.remote.show(Shown { names });
        self.state = State::Encrypted(Box::new(stream));
    }
}

/// A place among the plain connections that are counted.
struct CountedAsPlain(Arc<Tls>, Port);

impl Drop for CountedAsPlain {
    fn drop(&mut self) {
        self.0.figures.plain(self.1, false);
    }
}

/// Passes a call on to whichever stream it is.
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

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_settled() {
            ready!(self.poll_settled(cx))?;
        }
        self.judge_again();
        pass!(self, cx, stream => stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Accepted {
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
            // Nobody has said a word: there is nothing to end in good order.
            State::Silent(stream) => Pin::new(stream).poll_shutdown(cx),
            State::Shaking(_) | State::Refused(_) | State::Ended => Poll::Ready(Ok(())),
            _ => pass!(self, cx, stream => stream.poll_shutdown(cx)),
        }
    }
}
