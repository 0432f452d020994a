//! A TLS connection after its handshake.
//!
//! A connection's task polls for reads and flushes several times per message, usually with nothing
//! to do. This wrapper handles those polls without calling into rustls.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::socket::Socket;

pub struct EncryptedStream {
    stream: TlsStream<Socket>,
    /// All decrypted data has been read, and the peer has not sent `close_notify`.
    drained: bool,
}

impl EncryptedStream {
    pub(super) fn new(stream: impl Into<TlsStream<Socket>>) -> Self {
        // The first message may have arrived together with the end of the handshake.
        Self { stream: stream.into(), drained: false }
    }

    pub(super) fn socket(&mut self) -> &mut Socket {
        self.stream.get_mut().0
    }

    /// Returns the peer's certificate chain, leaf first.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        self.stream.get_ref().1.peer_certificates().unwrap_or_default()
    }
}

impl AsyncRead for EncryptedStream {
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

impl AsyncWrite for EncryptedStream {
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
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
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

    use kvasir_certificates::{Authority, CertificateSubject};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::tls::{Credentials, TlsFiles};

    const DAY: Duration = Duration::from_secs(86_400);
    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn pair() -> (EncryptedStream, EncryptedStream) {
        let (cluster, now) = ("shop".parse().unwrap(), SystemTime::now());
        let authority = Authority::create(&cluster, now, DAY * 2).unwrap();
        let subject = CertificateSubject::node(&cluster, ["node"]).unwrap();
        let issued = authority.issue(&subject, now, DAY).unwrap();
        let files = TlsFiles {
            dir: "tls".into(),
            certificate: issued.certificate,
            key: issued.key,
            authorities: authority.pem().certificate.clone(),
            levels: None,
        };
        let peers = Credentials::new(&files, true, now).unwrap().peers.unwrap();
        let (client, server) = crate::socket::tests::pair().await;
        let dialing = TlsConnector::from(peers.client).connect("node".try_into().unwrap(), client);
        let accepting = TlsAcceptor::from(peers.server).accept(server);
        let (client, server) = tokio::try_join!(dialing, accepting).unwrap();
        (EncryptedStream::new(client), EncryptedStream::new(server))
    }

    #[tokio::test]
    async fn read_returns_buffered_records_without_further_input() {
        let (mut client, mut server) = pair().await;
        for _ in 0..3 {
            client.write_all(b"ab").await.unwrap();
            client.write_all(b"c").await.unwrap();
            for byte in *b"abc" {
                assert_eq!(timeout(TIMEOUT, server.read_u8()).await.unwrap().unwrap(), byte);
            }
        }
    }

    #[tokio::test]
    async fn flush_delivers_data_larger_than_socket_buffer() {
        let (mut client, mut server) = pair().await;
        let sent: Vec<u8> = (0..251).collect::<Vec<_>>().repeat(50_000);
        let mut received = vec![0; sent.len()];
        let sending = async {
            client.write_all(&sent).await?;
            client.flush().await
        };
        let both = async { tokio::try_join!(sending, server.read_exact(&mut received)) };
        timeout(TIMEOUT, both).await.unwrap().unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn eof_without_close_notify_is_an_error() {
        for close_notify in [true, false] {
            let (mut client, mut server) = pair().await;
            client.write_all(b"last").await.unwrap();
            match close_notify {
                true => client.shutdown().await.unwrap(),
                false => client.stream.get_mut().0.shutdown().await.unwrap(),
            }
            let mut received = Vec::new();
            let end = timeout(TIMEOUT, server.read_to_end(&mut received)).await.unwrap();
            assert_eq!((&received[..], end.is_ok()), (&b"last"[..], close_notify));
        }
    }
}
