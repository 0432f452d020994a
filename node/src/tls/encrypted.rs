//! A connection after its handshake.
//!
//! Its task asks several times for each message whether there is something to read or to flush, and mostly there is not.
//! That is answered here, without the way through rustls and back.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::socket::Socket;

/// See the head of this file.
pub struct Encrypted {
    stream: TlsStream<Socket>,
    /// All that was decrypted has been read, and the other end has not said that it is the last.
    drained: bool,
}

impl Encrypted {
    pub(super) fn new(stream: impl Into<TlsStream<Socket>>) -> Self {
        // The first message may have come with the end of the handshake.
        Self { stream: stream.into(), drained: false }
    }

    pub(super) fn socket(&mut self) -> &mut Socket {
        self.stream.get_mut().0
    }

    /// The certificates that the other end showed, its own first.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        self.stream.get_ref().1.peer_certificates().unwrap_or_default()
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, drained } = self.get_mut();
        if *drained {
            let (Socket(socket), _) = stream.get_ref();
            ready!(socket.poll_read_ready(cx))?;
            *drained = false;
        }
        let record = ready!(Pin::new(&mut *stream).poll_fill_buf(cx))?;
        let count = record.len().min(buffer.remaining());
        buffer.put_slice(&record[..count]);
        Pin::new(&mut *stream).consume(count);
        *drained = stream.get_ref().1.wants_read();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.stream.get_ref().1.wants_write() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use kvasir_certificates::{Authority, Holder};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::tls::{Credentials, Files};

    const DAY: Duration = Duration::from_secs(86_400);
    const LONG: Duration = Duration::from_secs(60);

    async fn pair() -> (Encrypted, Encrypted) {
        let (cluster, now) = ("shop".parse().unwrap(), SystemTime::now());
        let authority = Authority::create(&cluster, now, DAY * 2).unwrap();
        let holder = Holder::node(&cluster, ["node"]).unwrap();
        let issued = authority.issue(&holder, now, DAY).unwrap();
        let files = Files {
            dir: "tls".into(),
            certificate: issued.certificate,
            key: issued.key,
            authorities: authority.pem().certificate.clone(),
            levels: None,
        };
        let peers = Credentials::new(&files, true, now).unwrap().peers.unwrap();
        let (near, far) = crate::socket::tests::pair().await;
        let dialing = TlsConnector::from(peers.dialing).connect("node".try_into().unwrap(), near);
        let accepting = TlsAcceptor::from(peers.accepting).accept(far);
        let (near, far) = tokio::try_join!(dialing, accepting).unwrap();
        (Encrypted::new(near), Encrypted::new(far))
    }

    #[tokio::test]
    async fn records_that_came_together_are_read_though_nothing_follows() {
        let (mut near, mut far) = pair().await;
        for _ in 0..3 {
            near.write_all(b"ab").await.unwrap();
            near.write_all(b"c").await.unwrap();
            for byte in *b"abc" {
                assert_eq!(timeout(LONG, far.read_u8()).await.unwrap().unwrap(), byte);
            }
        }
    }

    #[tokio::test]
    async fn more_than_the_socket_holds_arrives_after_a_flush() {
        let (mut near, mut far) = pair().await;
        let sent: Vec<u8> = (0..251).collect::<Vec<_>>().repeat(50_000);
        let mut came = vec![0; sent.len()];
        let sending = async {
            near.write_all(&sent).await?;
            near.flush().await
        };
        let both = async { tokio::try_join!(sending, far.read_exact(&mut came)) };
        timeout(LONG, both).await.unwrap().unwrap();
        assert!(came == sent);
    }

    #[tokio::test]
    async fn an_end_that_was_not_announced_is_an_error() {
        for announced in [true, false] {
            let (mut near, mut far) = pair().await;
            near.write_all(b"last").await.unwrap();
            match announced {
                true => near.shutdown().await.unwrap(),
                false => near.stream.get_mut().0.shutdown().await.unwrap(),
            }
            let mut came = Vec::new();
            let end = timeout(LONG, far.read_to_end(&mut came)).await.unwrap();
            assert_eq!((&came[..], end.is_ok()), (&b"last"[..], announced));
        }
    }
}
