//! Connections that are encrypted, or not.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::Connection;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::{WantsClientCert, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore};
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

use crate::pinned::Pinned;
use crate::tls_error::Distrust;
use crate::{Dial, Tcp};

/// First byte of what a TLS server says that was asked in plain text. No HTTP answer begins so.
const ALERT: u8 = 0x15;

/// Whom the caller trusts, and what it shows of itself.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: Option<ServerName<'static>>,
}

/// Why [`Tls`] cannot be made of what was given.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The CAs.
    #[error("it contains no readable CA certificate")]
    Authorities,
    /// The caller's own certificate.
    #[error("it contains no readable certificate")]
    Certificate,
    /// Its private key.
    #[error("it contains no readable private key")]
    Key,
    /// The key is of another certificate.
    #[error("the private key belongs to another certificate")]
    Mismatch,
    /// The name that servers must bear.
    #[error("it is neither a DNS name nor an IP address")]
    Name,
    /// What the cryptography says.
    #[error("{0}")]
    Other(String),
}

impl Tls {
    /// Trusts servers whose certificate one of these CAs issued. `own` is the certificate that the caller shows to
    /// servers that ask for one, and its private key. All are PEM texts.
    ///
    /// # Errors
    /// [`Unusable`] says which of them.
    pub fn new(authorities: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Self, Unusable> {
        let mut roots = RootCertStore::empty();
        let trusted = certificates(authorities).ok_or(Unusable::Authorities)?;
        for authority in &trusted {
            roots.add(authority.clone()).map_err(|_| Unusable::Authorities)?;
        }
        let other = |error: Error| Unusable::Other(error.to_string());
        let config = trusting(roots, trusted).map_err(other)?;
        let config = match own {
            None => config.with_no_client_auth(),
            Some((chain, key)) => {
                let chain = certificates(chain).ok_or(Unusable::Certificate)?;
                let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| Unusable::Key)?;
                config.with_client_auth_cert(chain, key).map_err(|error| match error {
                    Error::InconsistentKeys(_) => Unusable::Mismatch,
                    Error::InvalidCertificate(_) => Unusable::Certificate,
                    Error::General(_) => Unusable::Key,
                    error => other(error),
                })?
            }
        };
        Ok(Self { config: Arc::new(config), name: None })
    }

    /// Trusts servers whose certificate a CA issued that browsers trust. For others than nodes.
    ///
    /// # Errors
    /// [`Unusable::Other`]
    pub fn of_the_web() -> Result<Self, Unusable> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(TLS_SERVER_ROOT_CERTS.iter().cloned());
        let config =
            trusting(roots, Vec::new()).map_err(|error| Unusable::Other(error.to_string()))?;
        Ok(Self { config: Arc::new(config.with_no_client_auth()), name: None })
    }

    /// The same, where each server must bear this name instead of the one, or the address, by which it is reached.
    ///
    /// # Errors
    /// [`Unusable::Name`]
    pub fn for_name(mut self, name: &str) -> Result<Self, Unusable> {
        self.name = Some(server_name(name).ok_or(Unusable::Name)?);
        Ok(self)
    }
}

fn trusting(
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let provider = Arc::new(ring::default_provider());
    let webpki =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier =
        Pinned { trusted, webpki: webpki.map_err(|error| Error::General(error.to_string()))? };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

/// All certificates of a PEM text; none where there is none, or one that is broken.
fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
    (!all.is_empty()).then_some(all)
}

pub(crate) fn server_name(host: &str) -> Option<ServerName<'static>> {
    let host = host.trim_matches(['[', ']']);
    ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned()).ok()
}

/// Over TCP, encrypted where there is a [`Tls`].
#[derive(Clone, Default)]
pub struct Wire(pub Option<Tls>);

impl Wire {
    /// Uses a connection that leads to `address` already, such as a tunnel through a proxy.
    ///
    /// # Errors
    /// The TLS handshake fails.
    pub async fn over(&self, tcp: TcpStream, address: &str) -> io::Result<Stream> {
        let Some(tls) = &self.0 else { return Ok(Stream::Plain { tcp, heard: false }) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = tls.name.clone().or_else(|| server_name(host));
        let name = name.ok_or_else(|| io::Error::other(Unusable::Name))?;
        let greeted = TlsConnector::from(tls.config.clone()).connect(name, tcp).await;
        let stream = greeted.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other(Distrust::PlainOnly),
            _ => error,
        })?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

impl Dial for Wire {
    type Stream = Stream;

    async fn dial(&self, address: &str) -> io::Result<Stream> {
        self.over(Tcp.dial(address).await?, address).await
    }

    fn drive(&self, connection: Connection<TokioIo<Stream>, Full<Bytes>>) {
        tokio::spawn(async move { connection.await.ok() });
    }
}

/// A connection of a [`Wire`].
pub enum Stream {
    /// As it is.
    Plain {
        /// The connection.
        tcp: TcpStream,
        /// Whether the other side said something.
        heard: bool,
    },
    /// Encrypted.
    Tls(Box<TlsStream<TcpStream>>),
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Plain { tcp, heard } => {
                let before = buffer.filled().len();
                ready!(Pin::new(tcp).poll_read(context, buffer))?;
                let first = buffer.filled().get(before).filter(|_| !*heard);
                if first == Some(&ALERT) {
                    return Poll::Ready(Err(io::Error::other(Distrust::TlsOnly)));
                }
                *heard = true;
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plain { tcp, .. } => Pin::new(tcp).poll_write(context, bytes),
            Self::Tls(stream) => {
                let written = Pin::new(&mut *stream).poll_write(context, bytes);
                hear_out(stream, context, written)
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plain { tcp, .. } => Pin::new(tcp).poll_write_vectored(context, parts),
            Self::Tls(stream) => {
                let written = Pin::new(&mut *stream).poll_write_vectored(context, parts);
                hear_out(stream, context, written)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain { tcp, .. } => Pin::new(tcp).poll_flush(context),
            Self::Tls(stream) => {
                let flushed = Pin::new(&mut *stream).poll_flush(context);
                hear_out(stream, context, flushed)
            }
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain { tcp, .. } => Pin::new(tcp).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

/// What became of a write. A node that refuses the caller says so and hangs up: where a long request is still on its way
/// then, the end is noticed before the reason, which is waited for. It is there, or the connection is at its end.
fn hear_out<T>(
    stream: &mut TlsStream<TcpStream>,
    context: &mut Context<'_>,
    written: Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    let Poll::Ready(Err(error)) = written else { return written };
    let mut byte = [0];
    match ready!(Pin::new(stream).poll_read(context, &mut ReadBuf::new(&mut byte))) {
        Err(said) if Distrust::of(&said).is_some() => Poll::Ready(Err(said)),
        _ => Poll::Ready(Err(error)),
    }
}

#[cfg(test)]
mod tests;
