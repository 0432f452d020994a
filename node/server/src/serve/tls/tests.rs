//! TLS over real sockets between two nodes, with the same CA, different CAs, or no certificates.

use std::io;
use std::path::Path;
use std::rc::Rc;

use kvasir_certificates::{Authority, CertificateSubject, Cluster, IssuedCertificate};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::net::TcpNet;
use super::*;
use crate::remote::RemoteClient;
use crate::tls::{Port, TlsError};
use crate::world::{BoxedStream, Net};

const DAY: Duration = Duration::from_secs(86_400);

fn cluster(name: &str) -> Cluster {
    name.parse().unwrap()
}

fn authority() -> Authority {
    Authority::create(&cluster("demo"), now(), 100 * DAY).unwrap()
}

fn node_certificate(ca: &Authority, name: &str) -> IssuedCertificate {
    ca.issue(&CertificateSubject::node(&cluster(name), ["127.0.0.1"]).unwrap(), now(), 90 * DAY)
        .unwrap()
}

fn write(dir: &Path, issued: &IssuedCertificate, authorities: &[&Authority]) {
    std::fs::write(dir.join("tls.crt"), &issued.certificate).unwrap();
    std::fs::write(dir.join("tls.key"), &issued.key).unwrap();
    let all: String = authorities.iter().map(|ca| ca.pem().certificate.as_str()).collect();
    std::fs::write(dir.join("ca.crt"), all).unwrap();
}

/// A node's network, with its certificate directory.
struct TestNode {
    dir: TempDir,
    tls: Arc<Tls>,
    net: TcpNet,
}

fn test_node(ca: &Authority, name: &str, level: TlsLevel) -> TestNode {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &node_certificate(ca, name), &[ca]);
    let tls = open_tls(dir.path(), level).unwrap();
    TestNode { net: TcpNet { tls: Some(tls.clone()), ..TcpNet::default() }, tls, dir }
}

fn open_tls(dir: &Path, level: TlsLevel) -> Result<Arc<Tls>, TlsError> {
    let dir = Some(dir.to_path_buf());
    let config = crate::config::TlsConfig {
        dir,
        peers: Some(level),
        http: level,
        admin: level,
        redis: level,
    };
    Tls::open(&config, now()).map(|tls| tls.expect("a directory is configured"))
}

/// Sends one byte each way. Returns the dialer's stream and the listener's view of the dialer.
async fn round_trip(from: &TcpNet, to: &TcpNet) -> io::Result<(BoxedStream, Rc<RemoteClient>)> {
    let mut listener = to.listen("127.0.0.1:0", Port::Peers)?;
    let address = listener.address();
    let client = async {
        let mut stream = from.dial(&address).await?;
        stream.write_all(b"K").await?;
        stream.flush().await?;
        stream.read_u8().await?;
        io::Result::Ok(stream)
    };
    let server = async {
        loop {
            let (mut stream, remote) = listener.accept().await?;
            // A failed attempt may be followed by another connection.
            if stream.read_u8().await.is_ok_and(|first| first == b'K') {
                stream.write_all(b"K").await?;
                stream.flush().await?;
                return io::Result::Ok(remote);
            }
        }
    };
    tokio::select! {
        both = async { tokio::try_join!(client, server) } => both,
        () = tokio::time::sleep(Duration::from_secs(60)) => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[tokio::test]
async fn tls_require_accepts_only_nodes_of_the_same_cluster() {
    let (ours, theirs) = (authority(), authority());
    let (one, two) =
        (test_node(&ours, "demo", TlsLevel::Require), test_node(&ours, "demo", TlsLevel::Require));
    let (_, remote) = round_trip(&one.net, &two.net).await.unwrap();
    assert!(remote.is_encrypted());
    assert_eq!(remote.names(), ["kvasir:peer:default/demo"]);
    let strangers = [
        ("another CA", test_node(&theirs, "demo", TlsLevel::Require)),
        ("another cluster of the same CA", test_node(&ours, "other", TlsLevel::Require)),
    ];
    for (case, stranger) in &strangers {
        assert!(round_trip(&stranger.net, &two.net).await.is_err(), "{case} was accepted");
        assert!(
            round_trip(&two.net, &stranger.net).await.is_err(),
            "{case} was dialed successfully"
        );
    }
    assert!(
        round_trip(&TcpNet::default(), &two.net).await.is_err(),
        "a peer without a certificate"
    );
    assert!(round_trip(&two.net, &TcpNet::default()).await.is_err(), "a peer without TLS");
}

#[tokio::test]
async fn tls_prefer_connects_with_any_peer() {
    let (ours, theirs) = (authority(), authority());
    let prefers = test_node(&ours, "demo", TlsLevel::Prefer);
    let requires = test_node(&ours, "demo", TlsLevel::Require);
    let foreign = test_node(&theirs, "demo", TlsLevel::Prefer);
    let plain = TcpNet::default();
    for (case, other, authenticated) in [
        ("a peer that requires TLS", &requires.net, true),
        ("a peer without certificates", &plain, false),
        ("a peer with another CA", &foreign.net, false),
    ] {
        let (_, remote) =
            round_trip(other, &prefers.net).await.unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!(!remote.names().is_empty(), authenticated, "{case}");
        assert_eq!(prefers.tls.metrics.open_plaintext(Port::Peers), 0, "{case}: it is gone");
        round_trip(&prefers.net, other).await.unwrap_or_else(|e| panic!("{case}, dialed: {e}"));
    }
    // A reload makes plaintext connections reopen, because the peer may have certificates by now.
    let before = prefers.net.generation();
    prefers.tls.reload(now()).unwrap();
    assert!(prefers.net.generation() > before);
}

/// Sends plaintext to a client port, and returns the response.
async fn plaintext_exchange(peer: &TestNode, port: Port, request: &[u8]) -> String {
    let mut listener = peer.net.listen("127.0.0.1:0", port).unwrap();
    let address = listener.address();
    let client = async {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(request).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    };
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        if stream.read_to_end(&mut received).await.is_ok() {
            stream.write_all(&received).await.unwrap();
        }
    };
    tokio::join!(client, server).0
}

#[tokio::test]
async fn tls_require_rejects_plaintext_with_an_explanation() {
    let ours = authority();
    let (open, closed) =
        (test_node(&ours, "demo", TlsLevel::Prefer), test_node(&ours, "demo", TlsLevel::Require));
    for (port, request) in [(Port::Http, "GET / HTTP/1.1\r\n\r\n"), (Port::Redis, "PING\r\n")] {
        assert_eq!(plaintext_exchange(&open, port, request.as_bytes()).await, request);
    }
    let response = plaintext_exchange(&closed, Port::Http, b"GET / HTTP/1.1\r\n\r\n").await;
    assert!(
        response.starts_with("HTTP/1.1 400 ") && response.contains("tls_required"),
        "{response}"
    );
    let response = plaintext_exchange(&closed, Port::Redis, b"PING\r\n").await;
    assert!(response.starts_with("-ERR ") && response.contains("--tls"), "{response}");
    let refused =
        closed.tls.metrics.all().find(|(port, end, _)| (*port, *end) == ("http", "plain_refused"));
    assert_eq!(refused.map(|(_, _, count)| count), Some(1));
}

#[tokio::test]
async fn tls_reload_applies_valid_files_and_ignores_invalid_ones() {
    let (old, new) = (authority(), authority());
    let (one, two) =
        (test_node(&old, "demo", TlsLevel::Require), test_node(&old, "demo", TlsLevel::Require));
    assert!(!one.tls.reload(now()).unwrap(), "nothing changed");
    let before = one.tls.summary();
    // The key of another certificate.
    let other = node_certificate(&old, "demo");
    std::fs::write(one.dir.path().join("tls.key"), &other.key).unwrap();
    let error = one.tls.reload(now()).unwrap_err().to_string();
    assert!(error.contains("belongs to another certificate"), "{error}");
    assert_eq!(one.tls.summary(), before);
    round_trip(&one.net, &two.net).await.unwrap();
    // Rotate the CA: trust both, reissue one node's certificate after the other, then remove the
    // old CA.
    for (peer, issued) in
        [(&one, node_certificate(&old, "demo")), (&two, node_certificate(&old, "demo"))]
    {
        write(peer.dir.path(), &issued, &[&old, &new]);
        assert!(peer.tls.reload(now()).unwrap());
        round_trip(&one.net, &two.net).await.unwrap();
    }
    for trusted in [&[&old, &new][..], &[&new]] {
        for peer in [&one, &two] {
            write(peer.dir.path(), &node_certificate(&new, "demo"), trusted);
            assert!(peer.tls.reload(now()).unwrap());
            round_trip(&one.net, &two.net).await.unwrap();
            round_trip(&two.net, &one.net).await.unwrap();
        }
    }
    let late = test_node(&old, "demo", TlsLevel::Require);
    assert!(round_trip(&late.net, &two.net).await.is_err(), "the old CA is no longer trusted");
    assert_ne!(one.tls.summary().authorities, before.authorities);
    assert_ne!(one.tls.summary().certificate, before.certificate);
}

#[tokio::test]
async fn tls_levels_follow_the_file_and_outlast_it() {
    let one = test_node(&authority(), "demo", TlsLevel::Prefer);
    let levels = one.dir.path().join("levels");
    std::fs::write(&levels, "peers: require\nhttp: off\n").unwrap();
    assert!(one.tls.reload(now()).unwrap());
    let expected = [TlsLevel::Require, TlsLevel::Off, TlsLevel::Prefer, TlsLevel::Prefer];
    assert_eq!(one.tls.summary().levels, expected);
    std::fs::write(&levels, "peers: always\n").unwrap();
    let error = one.tls.reload(now()).unwrap_err().to_string();
    assert!(error.contains("levels") && error.contains("always"), "{error}");
    std::fs::remove_file(&levels).unwrap();
    one.tls.reload(now()).unwrap();
    assert_eq!(one.tls.summary().levels, expected);
}

#[test]
fn tls_startup_errors_suggest_a_fix() {
    let ours = authority();
    let dir = tempfile::tempdir().unwrap();
    let error = |level| open_tls(dir.path(), level).err().expect("it must be refused").to_string();
    assert!(error(TlsLevel::Prefer).contains("kvasir cert node"));
    write(dir.path(), &node_certificate(&ours, "demo"), &[&authority()]);
    assert!(
        error(TlsLevel::Prefer).contains("cannot be verified by any CA in ca.crt"),
        "another CA"
    );
    let user = ours.issue(&CertificateSubject::user("shop").unwrap(), now(), 9 * DAY).unwrap();
    write(dir.path(), &user, &[&ours]);
    assert!(error(TlsLevel::Require).contains("kvasir:peer:"), "a user's certificate");
    let subject = CertificateSubject::node(&cluster("demo"), ["127.0.0.1"]).unwrap();
    let old = Authority::create(&cluster("demo"), now() - 50 * DAY, 100 * DAY).unwrap();
    let expired = old.issue(&subject, now() - 50 * DAY, 10 * DAY).unwrap();
    write(dir.path(), &expired, &[&old]);
    assert!(error(TlsLevel::Prefer).contains("expired"));
    std::fs::write(dir.path().join("ca.crt"), "nothing").unwrap();
    assert!(error(TlsLevel::Prefer).contains("ca.crt"));
}

/// Returns both ends of a connection over which one byte was sent.
async fn connected(from: &TcpNet, to: &TestNode, port: Port) -> (BoxedStream, BoxedStream) {
    let mut listener = to.net.listen("127.0.0.1:0", port).unwrap();
    let address = listener.address();
    let dials = async {
        let mut stream = from.dial(&address).await.unwrap();
        stream.write_all(b"K").await.unwrap();
        stream
    };
    let accepts = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        stream
    };
    tokio::join!(dials, accepts)
}

async fn is_alive((mut client, mut server): (BoxedStream, BoxedStream)) -> bool {
    client.write_all(b"K").await.unwrap();
    client.shutdown().await.unwrap();
    server.read_u8().await.is_ok()
}

#[tokio::test]
async fn tls_reload_closes_connections_that_became_untrusted() {
    for port in [Port::Peers, Port::Redis] {
        let (old, new) = (authority(), authority());
        let [ours, other] = [(); 2].map(|()| test_node(&old, "demo", TlsLevel::Prefer));
        let plain = connected(&TcpNet::default(), &ours, port).await;
        let first = connected(&other.net, &ours, port).await;
        let second = connected(&other.net, &ours, port).await;
        write(ours.dir.path(), &node_certificate(&new, "demo"), &[&old, &new]);
        std::fs::write(ours.dir.path().join("levels"), "peers: require\nredis: require\n").unwrap();
        assert!(ours.tls.reload(now()).unwrap());
        assert!(!is_alive(plain).await, "{port:?}: plaintext is no longer allowed");
        assert!(is_alive(first).await, "{port:?}: its CA is still trusted");
        write(ours.dir.path(), &node_certificate(&new, "demo"), &[&new]);
        assert!(ours.tls.reload(now()).unwrap());
        assert!(!is_alive(second).await, "{port:?}: its CA was removed");
    }
}

#[test]
fn tls_reload_never_weakens_current_settings() {
    let (ours, stranger) = (authority(), authority());
    let peer = test_node(&ours, "demo", TlsLevel::Prefer);
    let before = peer.tls.summary();
    for (trusted, expected) in
        [(&[&ours][..], "cannot be verified"), (&[&ours, &stranger], "kvasir:peer:")]
    {
        write(peer.dir.path(), stranger.pem(), trusted);
        assert!(peer.tls.reload(now()).unwrap_err().why.contains(expected), "{expected}");
        assert_eq!(peer.tls.summary(), before);
    }
    std::fs::write(peer.dir.path().join("levels"), "peers: off").unwrap();
    assert!(peer.tls.reload(now()).unwrap(), "the levels file requests it explicitly");
}

#[test]
fn tls_chain_expires_with_its_earliest_certificate() {
    let (ours, dir) = (authority(), tempfile::tempdir().unwrap());
    let short = Authority::create(&cluster("between"), now(), 2 * DAY).unwrap();
    let mut issued = node_certificate(&ours, "demo");
    issued.certificate = format!("\u{feff}{}{}", issued.certificate, short.pem().certificate);
    write(dir.path(), &issued, &[&ours]);
    let expires = open_tls(dir.path(), TlsLevel::Require).unwrap().summary().expires;
    assert_eq!(UNIX_EPOCH + Duration::from_secs(expires), short.certificate().not_after);
}
