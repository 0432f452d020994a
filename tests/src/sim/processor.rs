//! Models a CPU of finite speed for each host. Peer frames and client I/O cost time, during which
//! the node does nothing else. Costs are zero unless a test sets them.
//!
//! Only I/O is charged: each frame at both ends, as a proxy for all the work that it causes, and
//! each read from or write to a client. A node sleeps for the charged time after it is polled
//! ([`super::gate`]), which also delays its timers, responses and gossip.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use kvasir::remote::RemoteClient;
use kvasir::tls::Port;
use kvasir::world::{BoxedStream, FrameAction, Listener, Net};
use kvasir_core::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::gate::Gate;
use crate::load::http::LocalFuture;

/// CPU time per event, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuCosts {
    /// Per frame, charged to both the sender and the receiver.
    pub frame_us: u64,
    /// Per read from a client connection.
    pub read_us: u64,
    /// Per write to a client connection.
    pub write_us: u64,
}

/// Wraps a host's network to charge CPU time for client I/O.
pub(super) struct MeteredNet {
    pub net: Rc<dyn Net>,
    pub gate: Gate,
    pub costs: Rc<Cell<CpuCosts>>,
    pub client_address: String,
}

impl Net for MeteredNet {
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<BoxedStream>> {
        self.net.dial(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> LocalFuture<'a, Vec<String>> {
        self.net.resolve(address)
    }

    fn listen(&self, address: &str, port: Port) -> io::Result<Box<dyn Listener>> {
        let listener = self.net.listen(address, port)?;
        if address != self.client_address {
            return Ok(listener);
        }
        let (gate, costs) = (self.gate.clone(), self.costs.clone());
        Ok(Box::new(MeteredListener { listener, gate, costs }))
    }

    fn frame_action(&self, from: NodeId, to: NodeId, bytes: usize) -> FrameAction {
        self.net.frame_action(from, to, bytes)
    }
}

struct MeteredListener {
    listener: Box<dyn Listener>,
    gate: Gate,
    costs: Rc<Cell<CpuCosts>>,
}

impl Listener for MeteredListener {
    fn accept(&mut self) -> LocalFuture<'_, io::Result<(BoxedStream, Rc<RemoteClient>)>> {
        Box::pin(async move {
            let (stream, remote) = self.listener.accept().await?;
            let (gate, costs) = (self.gate.clone(), self.costs.clone());
            Ok((Box::new(MeteredStream { stream, gate, costs }) as BoxedStream, remote))
        })
    }

    fn address(&self) -> String {
        self.listener.address()
    }
}

struct MeteredStream {
    stream: BoxedStream,
    gate: Gate,
    costs: Rc<Cell<CpuCosts>>,
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let poll = Pin::new(&mut self.stream).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.gate.charge(self.costs.get().read_us);
        }
        poll
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if matches!(poll, Poll::Ready(Ok(count)) if count > 0) {
            self.gate.charge(self.costs.get().write_us);
        }
        poll
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
