//! The source of connections for the servers of all ports.

use std::io;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::remote::RemoteClient;
use crate::world::{BoxedStream, Listener};

pub trait Accept {
    type Stream: AsyncRead + AsyncWrite + Unpin + 'static;
    /// Returns the next connection and its peer. Cancel-safe.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, Rc<RemoteClient>)>>;
}

/// Accepts from a real or simulated [`Listener`].
pub struct ListenerAdapter(pub Box<dyn Listener>);

impl Accept for ListenerAdapter {
    type Stream = BoxedStream;

    async fn accept(&mut self) -> io::Result<(BoxedStream, Rc<RemoteClient>)> {
        self.0.accept().await
    }
}
