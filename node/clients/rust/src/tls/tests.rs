//! Tests certificate verification and its errors against small in-process servers.

use std::time::{Duration, SystemTime};

use hyper::Request;
use kvasir_certificates::{Authority, CertificateSubject, Cluster, DAYS, IssuedCertificate};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use super::*;
use crate::{Connections, SendError};

/// Creates a CA and a node certificate for `names`, both issued `age_days` ago.
fn cluster(names: &[&str], age_days: u32) -> (Authority, IssuedCertificate) {
    let (cluster, issued_at): (Cluster, _) =
        ("demo".parse().unwrap(), SystemTime::now() - age_days * DAYS);
    let authority = Authority::create(&cluster, issued_at, 3_650 * DAYS).unwrap();
    let node = CertificateSubject::node(&cluster, names).unwrap();
    let issued = authority.issue(&node, issued_at, 90 * DAYS).unwrap();
    (authority, issued)
}

fn user(authority: &Authority) -> IssuedCertificate {
    authority.issue(&CertificateSubject::user("shop").unwrap(), SystemTime::now(), DAYS).unwrap()
}

fn client_tls(authority: &Authority, identity: Option<&IssuedCertificate>) -> Tls {
    let identity =
        identity.map(|identity| (identity.certificate.as_bytes(), identity.key.as_bytes()));
    Tls::new(authority.pem().certificate.as_bytes(), identity).unwrap()
}

/// Starts a server with this certificate. Given `client_ca`, it requires a client certificate.
async fn serve(issued: &IssuedCertificate, client_ca: Option<&Authority>) -> String {
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let provider = Arc::new(ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = match client_ca {
        None => config.with_no_client_auth(),
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.certificate().der.clone().into()).unwrap();
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            config.with_client_cert_verifier(verifier.unwrap())
        }
    };
    let chain = parse_certificates(issued.certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            if let Ok(stream) = acceptor.accept(tcp).await {
                respond(stream).await;
            }
        }
    });
    address
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut request = [0; 1_024];
    if stream.read(&mut request).await.is_ok_and(|read| read > 0) {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok";
        stream.write_all(text).await.ok();
        stream.shutdown().await.ok();
    }
}

async fn send_empty(address: &str, tls: Option<Tls>) -> Result<Bytes, SendError> {
    send(address, tls, 0).await
}

async fn send(address: &str, tls: Option<Tls>, body_len: usize) -> Result<Bytes, SendError> {
    let connections = Connections::new(Wire(tls), address, 100);
    let body = Full::new(Bytes::from(vec![7; body_len]));
    let request = Request::put("/").header("host", "a").body(body).unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    Ok(connections.exchange(request, deadline).await?.into_body())
}

fn handshake_error(outcome: Result<Bytes, SendError>) -> TlsHandshakeError {
    match outcome {
        Err(SendError::Untrusted(handshake_error)) => handshake_error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn mutual_tls_verifies_both_sides_against_the_ca() {
    let (authority, node) = cluster(&["demo-0.svc"], 0);
    let (server_only_tls, mutual_tls) =
        (serve(&node, None).await, serve(&node, Some(&authority)).await);
    let identity = user(&authority);
    assert_eq!(
        send_empty(&server_only_tls, Some(client_tls(&authority, None))).await.unwrap(),
        "ok"
    );
    assert_eq!(
        send_empty(&mutual_tls, Some(client_tls(&authority, Some(&identity)))).await.unwrap(),
        "ok"
    );
    let unknown =
        handshake_error(send_empty(&mutual_tls, Some(client_tls(&authority, None))).await);
    assert_eq!(unknown, TlsHandshakeError::CertificateWanted);
    let (foreign, _) = cluster(&[], 0);
    let refused =
        send_empty(&mutual_tls, Some(client_tls(&authority, Some(&user(&foreign))))).await;
    assert!(matches!(handshake_error(refused), TlsHandshakeError::CertificateRefused(_)));
    // The request is so large that the server closes the connection while it is being sent.
    let unknown =
        handshake_error(send(&mutual_tls, Some(client_tls(&authority, None)), 8 << 20).await);
    assert_eq!(unknown, TlsHandshakeError::CertificateWanted);
    // The foreign CA has the same name, as after a rotation.
    let other =
        handshake_error(send_empty(&server_only_tls, Some(client_tls(&foreign, None))).await);
    assert_eq!(other, TlsHandshakeError::UnknownCa);
}

#[tokio::test]
async fn server_certificate_must_be_current_and_match_name() {
    let (authority, expired) = cluster(&[], 100);
    let address = serve(&expired, None).await;
    let error = handshake_error(send_empty(&address, Some(client_tls(&authority, None))).await);
    assert_eq!(error, TlsHandshakeError::Expired);

    let (authority, node) = cluster(&["demo-0.svc"], 0);
    let address = serve(&node, None).await;
    let named = |name: &str| Some(client_tls(&authority, None).for_name(name).unwrap());
    assert_eq!(send_empty(&address, named("demo-0.svc")).await.unwrap(), "ok");
    let error = handshake_error(send_empty(&address, named("demo-1.svc")).await).to_string();
    let names = "demo-0.svc, localhost, 127.0.0.1, ::1, not for demo-1.svc";
    assert!(error.contains(names), "{error}");
}

#[tokio::test]
async fn tls_and_plaintext_mismatch_is_reported() {
    let (authority, node) = cluster(&[], 0);
    let address = serve(&node, None).await;
    assert_eq!(handshake_error(send_empty(&address, None).await), TlsHandshakeError::TlsOnly);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plain = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            respond(listener.accept().await.unwrap().0).await;
        }
    });
    assert_eq!(send_empty(&plain, None).await.unwrap(), "ok");
    let error = handshake_error(send_empty(&plain, Some(client_tls(&authority, None))).await);
    assert_eq!(error, TlsHandshakeError::PlainOnly);
}

#[test]
fn tls_config_error_names_the_invalid_input() {
    let (authority, node) = cluster(&[], 0);
    let (ca, other) = (authority.pem().certificate.as_bytes(), user(&authority));
    let config_error = |ca: &[u8], certificate: &str, key: &str| {
        Tls::new(ca, Some((certificate.as_bytes(), key.as_bytes()))).err().unwrap()
    };
    assert_eq!(config_error(b"", &node.certificate, &node.key), TlsConfigError::Authorities);
    assert_eq!(config_error(ca, &node.key, &node.key), TlsConfigError::Certificate);
    assert_eq!(config_error(ca, &node.certificate, &node.certificate), TlsConfigError::Key);
    assert_eq!(config_error(ca, &node.certificate, &other.key), TlsConfigError::Mismatch);
    assert!(client_tls(&authority, None).for_name("a b").is_err());
}

#[tokio::test]
async fn pem_may_have_byte_order_marks_and_crlf() {
    let ((other, _), (authority, node)) = (cluster(&[], 0), cluster(&[], 0));
    let saved = |pem: &str| format!("\u{feff}{}", pem.replace('\n', "\r\n")).into_bytes();
    let bundle = [&other, &authority].map(|ca| saved(&ca.pem().certificate)).concat();
    let IssuedCertificate { certificate, key } = user(&authority);
    let tls = Tls::new(&bundle, Some((&saved(&certificate), &saved(&key)))).unwrap();
    assert_eq!(send_empty(&serve(&node, Some(&authority)).await, Some(tls)).await.unwrap(), "ok");
}

#[tokio::test]
async fn self_signed_server_needs_exact_certificate_name_and_dates() {
    let self_signed = |name: &str, expiry_year: i32| {
        let (key, mut params) = (
            rcgen::KeyPair::generate().unwrap(),
            rcgen::CertificateParams::new([name.into()]).unwrap(),
        );
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        IssuedCertificate {
            certificate: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
        }
    };
    let connect = async |presented: &IssuedCertificate, trusted: &IssuedCertificate| {
        send_empty(
            &serve(presented, None).await,
            Tls::new(trusted.certificate.as_bytes(), None).ok(),
        )
        .await
    };
    let (good, expired, other) = (
        self_signed("127.0.0.1", 2999),
        self_signed("127.0.0.1", 2001),
        self_signed("other", 2999),
    );
    assert_eq!(connect(&good, &good).await.unwrap(), "ok");
    assert_eq!(handshake_error(connect(&good, &other).await), TlsHandshakeError::UnknownCa);
    assert_eq!(handshake_error(connect(&expired, &expired).await), TlsHandshakeError::Expired);
    assert!(matches!(
        handshake_error(connect(&other, &other).await),
        TlsHandshakeError::WrongName { .. }
    ));
}
