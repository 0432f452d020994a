//! Against small servers in this process: who trusts whom, and what is said where they do not.

use std::time::{Duration, SystemTime};

use hyper::Request;
use kvasir_certificates::{Authority, Cluster, DAYS, Holder, Issued};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use super::*;
use crate::{Broken, Connections};

/// A CA, and a node that it knows at these names and since so many days.
fn cluster(names: &[&str], age: u32) -> (Authority, Issued) {
    let (cluster, begun): (Cluster, _) = ("demo".parse().unwrap(), SystemTime::now() - age * DAYS);
    let authority = Authority::create(&cluster, begun, 3_650 * DAYS).unwrap();
    let node = Holder::node(&cluster, names).unwrap();
    let issued = authority.issue(&node, begun, 90 * DAYS).unwrap();
    (authority, issued)
}

fn user(authority: &Authority) -> Issued {
    authority.issue(&Holder::user("shop").unwrap(), SystemTime::now(), DAYS).unwrap()
}

/// What the caller makes of the CA of a cluster, and of a certificate of its own.
fn trusting(authority: &Authority, own: Option<&Issued>) -> Tls {
    let own = own.map(|own| (own.certificate.as_bytes(), own.key.as_bytes()));
    Tls::new(authority.pem().certificate.as_bytes(), own).unwrap()
}

/// Starts a server with this certificate; with a CA it wants a certificate of the caller.
async fn serve(issued: &Issued, wants: Option<&Authority>) -> String {
    let provider = Arc::new(ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = match wants {
        None => config.with_no_client_auth(),
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.certificate().der.clone().into()).unwrap();
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            config.with_client_cert_verifier(verifier.unwrap())
        }
    };
    let chain = certificates(issued.certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            if let Ok(stream) = acceptor.accept(tcp).await {
                answer(stream).await;
            }
        }
    });
    address
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut request = [0; 1_024];
    if stream.read(&mut request).await.is_ok_and(|read| read > 0) {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok";
        stream.write_all(text).await.ok();
        stream.shutdown().await.ok();
    }
}

async fn ask(address: &str, tls: Option<Tls>) -> Result<Bytes, Broken> {
    send(address, tls, 0).await
}

/// Sends a body of this length.
async fn send(address: &str, tls: Option<Tls>, bytes: usize) -> Result<Bytes, Broken> {
    let connections = Connections::new(Wire(tls), address, 100);
    let body = Full::new(Bytes::from(vec![7; bytes]));
    let request = Request::put("/").header("host", "a").body(body).unwrap();
    let until = Instant::now() + Duration::from_secs(5);
    Ok(connections.exchange(request, until).await?.into_body())
}

fn distrust(outcome: Result<Bytes, Broken>) -> Distrust {
    match outcome {
        Err(Broken::Untrusted(distrust)) => distrust,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn both_sides_know_each_other_by_their_ca() {
    let (authority, node) = cluster(&["demo-0.svc"], 0);
    let (open, closed) = (serve(&node, None).await, serve(&node, Some(&authority)).await);
    let own = user(&authority);
    assert_eq!(ask(&open, Some(trusting(&authority, None))).await.unwrap(), "ok");
    assert_eq!(ask(&closed, Some(trusting(&authority, Some(&own)))).await.unwrap(), "ok");
    let unknown = distrust(ask(&closed, Some(trusting(&authority, None))).await);
    assert_eq!(unknown, Distrust::CertificateWanted);
    let (foreign, _) = cluster(&[], 0);
    let refused = ask(&closed, Some(trusting(&authority, Some(&user(&foreign))))).await;
    assert!(matches!(distrust(refused), Distrust::CertificateRefused(_)));
    // The node hangs up in the middle of it.
    let unknown = distrust(send(&closed, Some(trusting(&authority, None)), 8 << 20).await);
    assert_eq!(unknown, Distrust::CertificateWanted);
    // It has the same name, as after a rotation.
    let other = distrust(ask(&open, Some(trusting(&foreign, None))).await);
    assert_eq!(other, Distrust::UnknownCa);
}

#[tokio::test]
async fn a_certificate_must_be_valid_now_and_for_the_name() {
    let (authority, expired) = cluster(&[], 100);
    let address = serve(&expired, None).await;
    let said = distrust(ask(&address, Some(trusting(&authority, None))).await);
    assert_eq!(said, Distrust::Expired);

    let (authority, node) = cluster(&["demo-0.svc"], 0);
    let address = serve(&node, None).await;
    let named = |name: &str| Some(trusting(&authority, None).for_name(name).unwrap());
    assert_eq!(ask(&address, named("demo-0.svc")).await.unwrap(), "ok");
    let said = distrust(ask(&address, named("demo-1.svc")).await).to_string();
    let names = "demo-0.svc, localhost, 127.0.0.1, ::1, not for demo-1.svc";
    assert!(said.contains(names), "{said}");
}

#[tokio::test]
async fn a_port_of_the_other_kind_is_told() {
    let (authority, node) = cluster(&[], 0);
    let address = serve(&node, None).await;
    assert_eq!(distrust(ask(&address, None).await), Distrust::TlsOnly);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plain = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            answer(listener.accept().await.unwrap().0).await;
        }
    });
    assert_eq!(ask(&plain, None).await.unwrap(), "ok");
    let said = distrust(ask(&plain, Some(trusting(&authority, None))).await);
    assert_eq!(said, Distrust::PlainOnly);
}

#[test]
fn what_cannot_be_used_is_named() {
    let (authority, node) = cluster(&[], 0);
    let (ca, other) = (authority.pem().certificate.as_bytes(), user(&authority));
    let made = |ca: &[u8], certificate: &str, key: &str| {
        Tls::new(ca, Some((certificate.as_bytes(), key.as_bytes()))).err().unwrap()
    };
    assert_eq!(made(b"", &node.certificate, &node.key), Unusable::Authorities);
    assert_eq!(made(ca, &node.key, &node.key), Unusable::Certificate);
    assert_eq!(made(ca, &node.certificate, &node.certificate), Unusable::Key);
    assert_eq!(made(ca, &node.certificate, &other.key), Unusable::Mismatch);
    assert!(trusting(&authority, None).for_name("a b").is_err());
}

#[tokio::test]
async fn a_self_signed_server_is_accepted_only_by_its_very_certificate_name_and_dates() {
    let self_signed = |name: &str, until: i32| {
        let (key, mut wanted) = (
            rcgen::KeyPair::generate().unwrap(),
            rcgen::CertificateParams::new([name.into()]).unwrap(),
        );
        wanted.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        wanted.not_after = rcgen::date_time_ymd(until, 1, 1);
        Issued { certificate: wanted.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
    };
    let asked = async |shown: &Issued, trusted: &Issued| {
        ask(&serve(shown, None).await, Tls::new(trusted.certificate.as_bytes(), None).ok()).await
    };
    let (good, expired, other) = (
        self_signed("127.0.0.1", 2999),
        self_signed("127.0.0.1", 2001),
        self_signed("other", 2999),
    );
    assert_eq!(asked(&good, &good).await.unwrap(), "ok");
    assert_eq!(distrust(asked(&good, &other).await), Distrust::UnknownCa);
    assert_eq!(distrust(asked(&expired, &expired).await), Distrust::Expired);
    assert!(matches!(distrust(asked(&other, &other).await), Distrust::WrongName { .. }));
}
