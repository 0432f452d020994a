//! The I/O abstraction for deterministic simulation: a node reaches its environment only through
//! [`World`].
//!
//! Production (`serve`) passes sockets, the system clock, files and threads. The simulation passes
//! in-memory pipes, a paused clock, a disk that loses unsynced data, and jobs that run in virtual
//! time. Monotonic time and sleeping come from tokio, which the simulation pauses. No code below
//! `serve` opens a socket, reads a clock, draws a random number or starts a thread directly.

use std::any::Any;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_storage::disk::Disk;
use kvasir_storage::maintenance::Maintenance;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::remote::RemoteClient;
use crate::tls::{Port, Tls};

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Any {}
impl<T: AsyncRead + AsyncWrite + Unpin + Any> Stream for T {}

pub type BoxedStream = Box<dyn Stream>;

pub trait Listener {
    /// Returns the next connection and its remote end.
    fn accept(&mut self) -> LocalBoxFuture<'_, io::Result<(BoxedStream, Rc<RemoteClient>)>>;

    /// Returns the bound address as `host:port`, with the actual port.
    fn address(&self) -> String;
}

pub trait Net {
    /// Connects to `address` (`host:port`). The caller sets the deadline.
    fn dial<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, io::Result<BoxedStream>>;

    /// Resolves a name with several addresses, such as a headless Service, to a list of
    /// `host:port`. Returns the name itself if it has one address or does not currently resolve.
    fn resolve<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, Vec<String>> {
        Box::pin(async move { vec![address.to_string()] })
    }

    /// Listens on `address` for the traffic of `port`. Listeners in one process may share an
    /// address. Fails if the address is in use or not local.
    fn listen(&self, address: &str, port: Port) -> io::Result<Box<dyn Listener>>;

    /// Returns a counter that increases when the existing connections should no longer be used for
    /// new requests, such as after a TLS change.
    fn generation(&self) -> u64 {
        0
    }

    /// Decides what happens to a frame that `from` sends to `to`.
    fn frame_action(&self, from: NodeId, to: NodeId, bytes: usize) -> FrameAction {
        let _ = (from, to, bytes);
        FrameAction::Deliver
    }
}

/// What happens to one frame between nodes. Production always delivers it. Faults are injected per
/// frame because losing part of a byte stream causes a hang, not a lost message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameAction {
    Deliver,
    Drop,
    /// Deliver after this delay, without holding up later frames.
    Delay(Duration),
    /// Deliver now, and again after this delay if the connection is still open.
    Duplicate(Duration),
}

/// The clocks that tokio does not provide.
pub trait Clock: Send + Sync {
    /// Unix time in milliseconds. Data goes by the cluster time, to which this is one input.
    fn wall_ms(&self) -> u64;

    /// Unix time in microseconds, as far as the clock resolves them.
    fn wall_us(&self) -> u64 {
        self.wall_ms().saturating_mul(1_000)
    }

    /// The CPU time that the calling thread has used. It stands still on a simulated clock.
    fn thread_cpu_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// Everything a node needs from outside.
#[derive(Clone)]
pub struct World {
    /// The network, local to the thread that holds this value.
    pub net: Rc<dyn Net>,
    pub clock: Arc<dyn Clock>,
    /// Seeds every random choice of this thread.
    pub seed: u64,
    pub disk: Arc<dyn Disk>,
    /// Runs work that may block on the disk.
    pub maintenance: Arc<dyn Maintenance>,
    pub tls: Option<Arc<Tls>>,
}
