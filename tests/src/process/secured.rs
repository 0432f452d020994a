//! Certificates for the nodes of a cluster, and clients that talk encrypted once they are told to.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use hyper::Method;
use kvasir_certificates::{Authority, Holder};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};

use super::{Cluster, PATIENCE};
use crate::load::http::{Local, Stream};
use crate::load::{Dial, TcpDial};

const DAY: Duration = Duration::from_secs(86_400);

/// A new CA for clusters of tests.
///
/// # Panics
/// The system has no randomness.
pub fn authority() -> Authority {
    let cluster = "test".parse().expect("a name");
    Authority::create(&cluster, SystemTime::now(), 100 * DAY).expect("a CA")
}

impl Cluster {
    /// Where a node has its certificates.
    pub fn certificates(&self, node: usize) -> PathBuf {
        self.dir().join(format!("tls-{node}"))
    }

    /// Has a node that is started later take its certificates from a folder of its own.
    pub fn secure(&mut self, node: usize) {
        let dir = self.certificates(node).display().to_string();
        self.nodes[node].variables.push(("KVASIR_TLS__DIR".to_string(), dir));
    }

    /// Gives a node a new certificate of this CA, for so many days, and authorities to believe.
    ///
    /// # Panics
    /// The files cannot be written.
    pub fn certify(&self, node: usize, days: u32, by: &Authority, believed: &[&Authority]) {
        let holder = Holder::node(&"test".parse().expect("a name"), ["127.0.0.1"]).expect("names");
        let issued = by.issue(&holder, SystemTime::now(), days * DAY).expect("a certificate");
        let all: String = believed.iter().map(|ca| ca.pem().certificate.as_str()).collect();
        let dir = self.certificates(node);
        std::fs::create_dir_all(&dir).expect("a folder");
        let files = [("ca.crt", &all), ("tls.crt", &issued.certificate), ("tls.key", &issued.key)];
        for (name, text) in files {
            std::fs::write(dir.join(name), text).expect("a file");
        }
    }

    /// Turns what the ports of a node take, as lines of its file `levels`.
    ///
    /// # Panics
    /// The file cannot be written.
    pub fn turn(&self, node: usize, levels: &str) {
        let dir = self.certificates(node);
        std::fs::create_dir_all(&dir).expect("a folder");
        std::fs::write(dir.join("levels"), levels).expect("a file");
    }

    /// Waits until the certificates of a node are as wanted, by its status.
    ///
    /// # Panics
    /// They never are.
    pub async fn until_secured(&self, node: usize, wanted: impl Fn(&serde_json::Value) -> bool) {
        let until = Instant::now() + PATIENCE + PATIENCE;
        loop {
            let (_, status) = self.json(node, Method::GET, "/v1/status", None).await;
            if wanted(&status["tls"]) {
                return;
            }
            assert!(Instant::now() < until, "node {node} stays so: {}", status["tls"]);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Real sockets, encrypted once [`Self::encrypt`] was called.
pub struct SecuredDial {
    encrypted: Cell<bool>,
    connector: TlsConnector,
}

impl SecuredDial {
    /// Believes these authorities.
    ///
    /// # Panics
    /// One is no CA.
    pub fn new(believed: &[&Authority]) -> Rc<Self> {
        let mut roots = RootCertStore::empty();
        for ca in believed {
            let der = CertificateDer::from_pem_slice(ca.pem().certificate.as_bytes());
            roots.add(der.expect("a certificate")).expect("a CA");
        }
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions that ring has")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Rc::new(Self { encrypted: Cell::new(false), connector: Arc::new(config).into() })
    }

    /// Whether connections are encrypted that are made from now on.
    pub fn encrypt(&self, encrypted: bool) {
        self.encrypted.set(encrypted);
    }
}

impl Dial for SecuredDial {
    fn dial<'a>(&'a self, address: &'a str) -> Local<'a, io::Result<Box<dyn Stream>>> {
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
