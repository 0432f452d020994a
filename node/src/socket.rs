//! A TCP stream that sends a short message by the cheapest call.
//!
//! hyper and rustls hand over lists of pieces. `writev` takes the kernel's way for files before it reaches the socket,
//! which costs more than copying some hundred bytes together for `send`.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Pieces of up to so many bytes in all are copied together.
const SHORT_BYTES: usize = 2048;

/// See the head of this file.
pub struct Socket(pub TcpStream);

impl Socket {
    /// Has the runtime of this thread watch it. Where descriptors have run out, the one before goes on doing so,
    /// which costs a second wake-up for each event.
    pub fn attach(&mut self) {
        let twin = self.0.as_fd().try_clone_to_owned();
        match twin.and_then(|twin| TcpStream::from_std(twin.into())) {
            Ok(twin) => self.0 = twin,
            Err(error) => {
                tracing::debug!(%error, "cannot move a connection to this thread's event loop")
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [one] = pieces {
            return self.poll_write(cx, one);
        }
        if pieces.iter().map(|piece| piece.len()).sum::<usize>() > SHORT_BYTES {
            return Pin::new(&mut self.0).poll_write_vectored(cx, pieces);
        }
        let mut whole = SmallVec::<[u8; SHORT_BYTES]>::new();
        pieces.iter().for_each(|piece| whole.extend_from_slice(piece));
        self.poll_write(cx, &whole)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    pub async fn pair() -> (Socket, Socket) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (Socket(dialed), Socket(listener.accept().await.unwrap().0))
    }

    #[tokio::test]
    async fn pieces_arrive_whole_and_in_order_however_long() {
        let (mut near, mut far) = pair().await;
        for lengths in [&[5][..], &[3, 0, 4], &[SHORT_BYTES - 1, 1], &[SHORT_BYTES, 1]] {
            let pieces: Vec<_> =
                lengths.iter().zip(1..).map(|(&length, byte)| vec![byte; length]).collect();
            let slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
            let mut came = vec![0; near.write_vectored(&slices).await.unwrap()];
            far.read_exact(&mut came).await.unwrap();
            assert_eq!(came, pieces.concat());
        }
    }

    #[test]
    fn an_attached_socket_outlives_the_runtime_that_made_it() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let (first, second) = (runtime(), runtime());
        let (mut near, mut far) = first.block_on(pair());
        second.block_on(async { [&mut near, &mut far].map(Socket::attach) });
        drop(first);
        second.block_on(async {
            near.write_u8(7).await.unwrap();
            assert_eq!(far.read_u8().await.unwrap(), 7);
        });
    }
}
