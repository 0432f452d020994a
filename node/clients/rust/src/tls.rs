//! A transport with optional TLS.

mod files;

use std::io::{self, IoSlice};
use std::path::Path;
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

use crate::pinned::PinnedVerifier;
use crate::tls_error::TlsHandshakeError;
use crate::{Dial, Tcp};
use files::TlsFiles;

/// The first byte of a TLS server's reply to a plaintext request. No HTTP response starts with it.
const TLS_ALERT: u8 = 0x15;

/// A client's TLS configuration: the trusted CAs and an optional client certificate.
#[derive(Clone)]
pub struct Tls {
    source: Source,
    name: Option<ServerName<'static>>,
}

#[derive(Clone)]
enum Source {
    Fixed(Arc<ClientConfig>),
    Files(Arc<TlsFiles>),
}

/// The input that prevented building a [`Tls`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsConfigError {
    /// The CA certificates are invalid.
    #[error("it contains no readable CA certificate")]
    Authorities,
    /// The client certificate is invalid.
    #[error("it contains no readable certificate")]
    Certificate,
    /// The private key is invalid.
    #[error("it contains no readable private key")]
    Key,
    /// The private key does not match the certificate.
    #[error("the private key belongs to another certificate")]
    Mismatch,
    /// The expected server name is invalid.
    #[error("it is neither a DNS name nor an IP address")]
    Name,
    /// Any other error from the TLS library.
    #[error("{0}")]
    Other(String),
}

impl Tls {
    /// Trusts servers whose certificate was issued by one of `authorities`. `identity` is the
    /// client certificate and its private key, presented to servers that request one. All inputs
    /// are PEM.
    pub fn new(
        authorities: &[u8],
        identity: Option<(&[u8], &[u8])>,
    ) -> Result<Self, TlsConfigError> {
        Ok(Self { source: Source::Fixed(client_config(Some(authorities), identity)?), name: None })
    }

    /// Like [`Self::new`], with files that are read again when they change. Without `authorities`,
    /// trusts those that browsers trust.
    pub fn from_files(
        authorities: Option<&Path>,
        identity: Option<(&Path, &Path)>,
    ) -> Result<Self, TlsConfigError> {
        let (certificate, key) = identity.unzip();
        let files =
            TlsFiles::open([authorities, certificate, key].map(|path| path.map(Into::into)))?;
        Ok(Self { source: Source::Files(Arc::new(files)), name: None })
    }

    /// Trusts the public CAs that browsers trust. Intended for servers other than nodes.
    pub fn of_the_web() -> Result<Self, TlsConfigError> {
        Ok(Self { source: Source::Fixed(client_config(None, None)?), name: None })
    }

    /// Returns how often the files have changed.
    pub(crate) fn version(&self) -> u64 {
        self.current().1
    }

    fn current(&self) -> (Arc<ClientConfig>, u64) {
        match &self.source {
            Source::Fixed(config) => (config.clone(), 0),
            Source::Files(files) => files.current(),
        }
    }

    /// Verifies every server's certificate against `name`, instead of the host being connected to.
    pub fn for_name(mut self, name: &str) -> Result<Self, TlsConfigError> {
        self.name = Some(server_name(name).ok_or(TlsConfigError::Name)?);
        Ok(self)
    }
}

fn client_config(
    authorities: Option<&[u8]>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<Arc<ClientConfig>, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    let trusted = match authorities {
        Some(pem) => parse_certificates(pem).ok_or(TlsConfigError::Authorities)?,
        None => {
            roots.add_parsable_certificates(TLS_SERVER_ROOT_CERTS.iter().cloned());
            Vec::new()
        }
    };
    for authority in &trusted {
        roots.add(authority.clone()).map_err(|_| TlsConfigError::Authorities)?;
    }
    let other = |error: Error| TlsConfigError::Other(error.to_string());
    let config = config_builder(roots, trusted).map_err(other)?;
    let config = match identity {
        None => config.with_no_client_auth(),
        Some((chain, key)) => {
            let chain = parse_certificates(chain).ok_or(TlsConfigError::Certificate)?;
            let key = PrivateKeyDer::from_pem_slice(&without_bom(key))
                .map_err(|_| TlsConfigError::Key)?;
            config.with_client_auth_cert(chain, key).map_err(|error| match error {
                Error::InconsistentKeys(_) => TlsConfigError::Mismatch,
                Error::InvalidCertificate(_) => TlsConfigError::Certificate,
                Error::General(_) => TlsConfigError::Key,
                error => other(error),
            })?
        }
    };
    Ok(Arc::new(config))
}

fn config_builder(
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let provider = Arc::new(ring::default_provider());
    let webpki =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier = PinnedVerifier {
        trusted,
        provider: provider.clone(),
        webpki: webpki.map_err(|error| Error::General(error.to_string()))?,
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

/// Parses all certificates in a PEM text. Returns `None` if there are none or one is malformed.
fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Vec<_> =
        CertificateDer::pem_slice_iter(&without_bom(pem)).collect::<Result<_, _>>().ok()?;
    (!all.is_empty()).then_some(all)
}

/// Removes byte order marks, since the PEM parser would skip the section that follows one.
fn without_bom(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

pub(crate) fn server_name(host: &str) -> Option<ServerName<'static>> {
    let host = host.trim_matches(['[', ']']);
    ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned()).ok()
}

/// TCP, encrypted if a [`Tls`] is given.
#[derive(Clone, Default)]
pub struct Wire(pub Option<Tls>);

impl Wire {
    /// Wraps an existing connection to `address`, such as a tunnel through a proxy. Fails if the
    /// TLS handshake fails.
    pub async fn over(&self, tcp: TcpStream, address: &str) -> io::Result<Stream> {
        let Some(tls) = &self.0 else { return Ok(Stream::Plain { tcp, heard: false }) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = tls.name.clone().or_else(|| server_name(host));
        let name = name.ok_or_else(|| io::Error::other(TlsConfigError::Name))?;
        let handshake = TlsConnector::from(tls.current().0).connect(name, tcp).await;
        let stream = handshake.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other(TlsHandshakeError::PlainOnly),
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
    Plain {
        tcp: TcpStream,
        /// Whether the server has sent any data yet.
        heard: bool,
    },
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
                if first == Some(&TLS_ALERT) {
                    return Poll::Ready(Err(io::Error::other(TlsHandshakeError::TlsOnly)));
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
                prefer_tls_alert(stream, context, written)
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
                prefer_tls_alert(stream, context, written)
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
                prefer_tls_alert(stream, context, flushed)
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

/// Replaces a write error with the server's TLS alert, if there is one.
///
/// A node that rejects the client sends an alert and closes the connection, so a long request fails
/// on the write before the alert is read. The read here cannot hang, because it finds either the
/// alert or the end of the connection.
fn prefer_tls_alert<T>(
    stream: &mut TlsStream<TcpStream>,
    context: &mut Context<'_>,
    written: Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    let Poll::Ready(Err(error)) = written else { return written };
    let mut byte = [0];
    match ready!(Pin::new(stream).poll_read(context, &mut ReadBuf::new(&mut byte))) {
        Err(read_error) if TlsHandshakeError::of(&read_error).is_some() => {
            Poll::Ready(Err(read_error))
        }
        _ => Poll::Ready(Err(error)),
    }
}

#[cfg(test)]
mod tests;
