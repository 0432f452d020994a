//! TLS for test clusters: node certificates, and a dialer that can be switched to TLS.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use hyper::Method;
use kvasir_certificates::{Authority, CertificateSubject};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

use super::{Cluster, TIMEOUT};
use crate::load::http::{LocalFuture, Stream};
use crate::load::{Dial, TcpDial};

const DAY: Duration = Duration::from_secs(86_400);

pub fn new_ca() -> Authority {
    let cluster = "test".parse().expect("a name");
    Authority::create(&cluster, SystemTime::now(), 100 * DAY).expect("a CA")
}

impl Cluster {
    pub fn certificate_dir(&self, node: usize) -> PathBuf {
        self.dir().join(format!("tls-{node}"))
    }

    /// Gives a node its own certificate directory, effective on its next start.
    pub fn enable_tls(&mut self, node: usize) {
        let dir = self.certificate_dir(node).display().to_string();
        self.nodes[node].env_vars.push(("KVASIR_TLS__DIR".to_string(), dir));
    }

    /// Writes a node's new certificate, valid for `days`, and the bundle of `trusted` CAs.
    pub fn issue_certificate(
        &self,
        node: usize,
        days: u32,
        issuer: &Authority,
        trusted: &[&Authority],
    ) {
        let subject = CertificateSubject::node(&"test".parse().expect("a name"), ["127.0.0.1"])
            .expect("names");
        let issued = issuer.issue(&subject, SystemTime::now(), days * DAY).expect("a certificate");
        let ca_bundle: String = trusted.iter().map(|ca| ca.pem().certificate.as_str()).collect();
        let dir = self.certificate_dir(node);
        std::fs::create_dir_all(&dir).expect("a folder");
        let files =
            [("ca.crt", &ca_bundle), ("tls.crt", &issued.certificate), ("tls.key", &issued.key)];
        for (name, text) in files {
            std::fs::write(dir.join(name), text).expect("a file");
        }
    }

    /// Writes a node's `levels` file, which sets the TLS level of each port.
    pub fn set_tls_levels(&self, node: usize, levels: &str) {
        let dir = self.certificate_dir(node);
        std::fs::create_dir_all(&dir).expect("a folder");
        std::fs::write(dir.join("levels"), levels).expect("a file");
    }

    /// Waits until the `tls` section of a node's status satisfies `predicate`. Panics on timeout.
    pub async fn wait_for_tls_status(
        &self,
        node: usize,
        predicate: impl Fn(&serde_json::Value) -> bool,
    ) {
        let deadline = Instant::now() + TIMEOUT + TIMEOUT;
        loop {
            let (_, status) = self.json(node, Method::GET, "/v1/status", None).await;
            if predicate(&status["tls"]) {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "node {node} still has TLS status: {}",
                status["tls"]
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Opens real sockets, with TLS after [`Self::set_encrypted`] enables it.
pub struct TlsDialer {
    encrypted: Cell<bool>,
    connector: TlsConnector,
}

impl TlsDialer {
    pub fn new(trusted: &[&Authority]) -> Rc<Self> {
        let mut roots = RootCertStore::empty();
        for ca in trusted {
            let der = CertificateDer::from_pem_slice(ca.pem().certificate.as_bytes());
            roots.add(der.expect("a certificate")).expect("a CA");
        }
        #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions that ring has")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Rc::new(Self { encrypted: Cell::new(false), connector: Arc::new(config).into() })
    }

    /// Sets whether new connections use TLS.
    pub fn set_encrypted(&self, encrypted: bool) {
        self.encrypted.set(encrypted);
    }
}

impl Dial for TlsDialer {
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = TcpDial.dial(address).await?;
            if !self.encrypted.get() {
                return Ok(stream);
            }
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            Ok(Box::new(self.connector.connect(name, stream).await?) as Box<dyn Stream>)
        })
    }
}
