//! A TCP stream that sends short messages with the cheapest system call.
//!
//! hyper and rustls use vectored writes. `writev` passes through the kernel's file layer before it
//! reaches the socket, which costs more than copying a few hundred bytes into one buffer for
//! `send`.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Slices up to this total size are copied into one buffer.
const COALESCE_MAX_BYTES: usize = 2048;

pub struct Socket(pub TcpStream);

impl Socket {
    /// Registers the socket with the current thread's runtime. If file descriptors have run out, it
    /// stays with the previous runtime, which costs a second wake-up per event.
    pub fn attach(&mut self) {
        let duplicate = self.0.as_fd().try_clone_to_owned();
        match duplicate.and_then(|duplicate| TcpStream::from_std(duplicate.into())) {
            Ok(duplicate) => self.0 = duplicate,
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
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [single] = slices {
            return self.poll_write(cx, single);
        }
        if slices.iter().map(|slice| slice.len()).sum::<usize>() > COALESCE_MAX_BYTES {
            return Pin::new(&mut self.0).poll_write_vectored(cx, slices);
        }
        let mut combined = SmallVec::<u8, COALESCE_MAX_BYTES>::new();
        slices.iter().for_each(|slice| combined.extend_from_slice_copy(slice));
        self.poll_write(cx, &combined)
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
    async fn vectored_write_arrives_complete_and_in_order() {
        let (mut client, mut server) = pair().await;
        for lengths in
            [&[5][..], &[3, 0, 4], &[COALESCE_MAX_BYTES - 1, 1], &[COALESCE_MAX_BYTES, 1]]
        {
            let buffers: Vec<_> =
                lengths.iter().zip(1..).map(|(&length, byte)| vec![byte; length]).collect();
            let slices: Vec<_> = buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
            let mut received = vec![0; client.write_vectored(&slices).await.unwrap()];
            server.read_exact(&mut received).await.unwrap();
            assert_eq!(received, buffers.concat());
        }
    }

    #[test]
    fn attached_socket_outlives_its_original_runtime() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let (first, second) = (runtime(), runtime());
        let (mut client, mut server) = first.block_on(pair());
        second.block_on(async { [&mut client, &mut server].map(Socket::attach) });
        drop(first);
        second.block_on(async {
            client.write_u8(7).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
        });
    }
}
