//! A plaintext or TLS connection to a server. Reads never wait for more data, because one thread
//! serves all connections.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, crypto::ring};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

pub struct Stream {
    socket: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

/// Builds a client configuration that trusts the CAs in `file`.
pub fn tls_client_config(file: &Path) -> Result<Arc<ClientConfig>, String> {
    let describe = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(file).map_err(|e| describe(&e))? {
        roots.add(certificate.map_err(|e| describe(&e))?).map_err(|e| describe(&e))?;
    }
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|e| describe(&e))?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}

impl Stream {
    /// Wraps the socket, and completes a TLS handshake if `config` is given.
    pub fn new(
        mut socket: TcpStream,
        address: SocketAddr,
        config: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let Some(config) = config else { return Ok(Self { socket, tls: None }) };
        let name = ServerName::from(address.ip());
        let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        Ok(Self { socket, tls: Some(Box::new(tls)) })
    }

    /// Reads the available data once the socket is readable. Returns 0 if there was no application
    /// data, and an error at end of stream.
    pub fn read_available(&mut self, into: &mut Vec<u8>, scratch: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return match self.socket.read(scratch)? {
                0 => Err(ErrorKind::UnexpectedEof.into()),
                length => {
                    into.extend_from_slice(&scratch[..length]);
                    Ok(length)
                }
            };
        };
        if tls.read_tls(&mut self.socket)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        tls.process_new_packets().map_err(io::Error::other)?;
        let mut total = 0;
        loop {
            match tls.reader().read(scratch) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => {
                    into.extend_from_slice(&scratch[..length]);
                    total += length;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(total),
                Err(error) => return Err(error),
            }
        }
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.socket.write_all(bytes) };
        tls.writer().write_all(bytes)?;
        while tls.wants_write() {
            tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
