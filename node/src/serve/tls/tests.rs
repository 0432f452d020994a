//! Real sockets between two nodes with certificates of one CA, of two, and of none.

use std::io;
use std::path::Path;
use std::rc::Rc;

use kvasir_certificates::{Authority, Cluster, Holder, Issued};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::net::TcpNet;
use super::*;
use crate::remote::Remote;
use crate::tls::{Port, TlsError};
use crate::world::{BoxedStream, Net};

const DAY: Duration = Duration::from_secs(86_400);

fn cluster(name: &str) -> Cluster {
    name.parse().unwrap()
}

fn authority() -> Authority {
    Authority::create(&cluster("demo"), now(), 100 * DAY).unwrap()
}

fn node(of: &Authority, name: &str) -> Issued {
    of.issue(&Holder::node(&cluster(name), ["127.0.0.1"]).unwrap(), now(), 90 * DAY).unwrap()
}

fn write(dir: &Path, issued: &Issued, authorities: &[&Authority]) {
    std::fs::write(dir.join("tls.crt"), &issued.certificate).unwrap();
    std::fs::write(dir.join("tls.key"), &issued.key).unwrap();
    let all: String = authorities.iter().map(|ca| ca.pem().certificate.as_str()).collect();
    std::fs::write(dir.join("ca.crt"), all).unwrap();
}

/// A node's network with a certificate from this CA.
struct Side {
    dir: TempDir,
    tls: Arc<Tls>,
    net: TcpNet,
}

fn side(of: &Authority, name: &str, level: TlsLevel) -> Side {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), &node(of, name), &[of]);
    let tls = opened(dir.path(), level).unwrap();
    Side { net: TcpNet { tls: Some(tls.clone()), ..TcpNet::default() }, tls, dir }
}

fn opened(dir: &Path, level: TlsLevel) -> Result<Arc<Tls>, TlsError> {
    let dir = Some(dir.to_path_buf());
    let config = TlsConfig { dir, peers: level, http: level, admin: level, redis: level };
    Tls::open(&config, now()).map(|tls| tls.expect("a folder is named"))
}

/// What both ends have once a word went there and back.
async fn talk(from: &TcpNet, to: &TcpNet) -> io::Result<(BoxedStream, Rc<Remote>)> {
    let mut listener = to.listen("127.0.0.1:0", Port::Peers)?;
    let address = listener.address();
    let asks = async {
        let mut stream = from.dial(&address).await?;
        stream.write_all(b"K").await?;
        stream.flush().await?;
        stream.read_u8().await?;
        io::Result::Ok(stream)
    };
    let answers = async {
        loop {
            let (mut stream, remote) = listener.accept().await?;
            // One that was tried in vain is followed by another.
            if stream.read_u8().await.is_ok_and(|first| first == b'K') {
                stream.write_all(b"K").await?;
                stream.flush().await?;
                return io::Result::Ok(remote);
            }
        }
    };
    tokio::select! {
        both = async { tokio::try_join!(asks, answers) } => both,
        () = tokio::time::sleep(Duration::from_secs(5)) => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[tokio::test]
async fn nodes_of_a_cluster_know_each_other_and_nobody_else() {
    let (ours, theirs) = (authority(), authority());
    let (one, two) =
        (side(&ours, "demo", TlsLevel::Require), side(&ours, "demo", TlsLevel::Require));
    let (_, remote) = talk(&one.net, &two.net).await.unwrap();
    assert!(remote.is_encrypted());
    assert_eq!(remote.names(), ["kvasir:peer:default/demo"]);
    let strangers = [
        ("another CA", side(&theirs, "demo", TlsLevel::Require)),
        ("another cluster of the same CA", side(&ours, "other", TlsLevel::Require)),
    ];
    for (what, stranger) in &strangers {
        assert!(talk(&stranger.net, &two.net).await.is_err(), "{what} came in");
        assert!(talk(&two.net, &stranger.net).await.is_err(), "{what} was talked to");
    }
    assert!(talk(&TcpNet::default(), &two.net).await.is_err(), "somebody without a certificate");
    assert!(talk(&two.net, &TcpNet::default()).await.is_err(), "somebody who does not encrypt");
}

#[tokio::test]
async fn while_a_cluster_changes_over_everybody_is_talked_to() {
    let (ours, theirs) = (authority(), authority());
    let prefers = side(&ours, "demo", TlsLevel::Prefer);
    let requires = side(&ours, "demo", TlsLevel::Require);
    let foreign = side(&theirs, "demo", TlsLevel::Prefer);
    let plain = TcpNet::default();
    for (what, other, proven) in [
        ("one that requires encryption", &requires.net, true),
        ("one without certificates", &plain, false),
        ("one whose CA is another", &foreign.net, false),
    ] {
        let (_, remote) = talk(other, &prefers.net).await.unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(!remote.names().is_empty(), proven, "{what}");
        assert_eq!(prefers.tls.figures.plain_now(Port::Peers), 0, "{what}: it is gone");
        talk(&prefers.net, other).await.unwrap_or_else(|e| panic!("{what}, dialed: {e}"));
    }
    // What was opened in the clear is opened anew after a while: the other node may have certificates by then.
    let before = prefers.net.generation();
    prefers.tls.look_again(now()).unwrap();
    assert!(prefers.net.generation() > before);
}

/// What somebody who talks plain gets from a client port.
async fn plainly(side: &Side, port: Port, words: &[u8]) -> String {
    let mut listener = side.net.listen("127.0.0.1:0", port).unwrap();
    let address = listener.address();
    let asks = async {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(words).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut said = String::new();
        stream.read_to_string(&mut said).await.unwrap();
        said
    };
    let answers = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut heard = Vec::new();
        if stream.read_to_end(&mut heard).await.is_ok() {
            stream.write_all(&heard).await.unwrap();
        }
    };
    tokio::join!(asks, answers).0
}

#[tokio::test]
async fn who_talks_plain_where_nobody_may_is_told_so() {
    let ours = authority();
    let (open, closed) =
        (side(&ours, "demo", TlsLevel::Prefer), side(&ours, "demo", TlsLevel::Require));
    for (port, words) in [(Port::Http, "GET / HTTP/1.1\r\n\r\n"), (Port::Redis, "PING\r\n")] {
        assert_eq!(plainly(&open, port, words.as_bytes()).await, words);
    }
    let told = plainly(&closed, Port::Http, b"GET / HTTP/1.1\r\n\r\n").await;
    assert!(told.starts_with("HTTP/1.1 400 ") && told.contains("tls_required"), "{told}");
    let told = plainly(&closed, Port::Redis, b"PING\r\n").await;
    assert!(told.starts_with("-ERR ") && told.contains("--tls"), "{told}");
    let refused =
        closed.tls.figures.all().find(|(port, end, _)| (*port, *end) == ("http", "plain_refused"));
    assert_eq!(refused.map(|(_, _, count)| count), Some(1));
}

#[tokio::test]
async fn changed_files_are_in_force_and_useless_ones_change_nothing() {
    let (old, new) = (authority(), authority());
    let (one, two) = (side(&old, "demo", TlsLevel::Require), side(&old, "demo", TlsLevel::Require));
    assert!(!one.tls.look_again(now()).unwrap(), "nothing changed");
    let before = one.tls.summary();
    // The key of another certificate.
    let other = node(&old, "demo");
    std::fs::write(one.dir.path().join("tls.key"), &other.key).unwrap();
    let error = one.tls.look_again(now()).unwrap_err().to_string();
    assert!(error.contains("belongs to another certificate"), "{error}");
    assert_eq!(one.tls.summary(), before);
    talk(&one.net, &two.net).await.unwrap();
    // A new CA: both are believed, then one after the other is issued anew, then the old one goes.
    for (side, issued) in [(&one, node(&old, "demo")), (&two, node(&old, "demo"))] {
        write(side.dir.path(), &issued, &[&old, &new]);
        assert!(side.tls.look_again(now()).unwrap());
        talk(&one.net, &two.net).await.unwrap();
    }
    for believed in [&[&old, &new][..], &[&new]] {
        for side in [&one, &two] {
            write(side.dir.path(), &node(&new, "demo"), believed);
            assert!(side.tls.look_again(now()).unwrap());
            talk(&one.net, &two.net).await.unwrap();
            talk(&two.net, &one.net).await.unwrap();
        }
    }
    let late = side(&old, "demo", TlsLevel::Require);
    assert!(talk(&late.net, &two.net).await.is_err(), "the old CA is believed no more");
    assert_ne!(one.tls.summary().authorities, before.authorities);
    assert_ne!(one.tls.summary().certificate, before.certificate);
}

#[tokio::test]
async fn levels_are_turned_by_a_file_and_stay_without_it() {
    let one = side(&authority(), "demo", TlsLevel::Prefer);
    let levels = one.dir.path().join("levels");
    std::fs::write(&levels, "peers: require\nhttp: off\n").unwrap();
    assert!(one.tls.look_again(now()).unwrap());
    let turned = [TlsLevel::Require, TlsLevel::Off, TlsLevel::Prefer, TlsLevel::Prefer];
    assert_eq!(one.tls.summary().levels, turned);
    std::fs::write(&levels, "peers: always\n").unwrap();
    let error = one.tls.look_again(now()).unwrap_err().to_string();
    assert!(error.contains("levels") && error.contains("always"), "{error}");
    std::fs::remove_file(&levels).unwrap();
    one.tls.look_again(now()).unwrap();
    assert_eq!(one.tls.summary().levels, turned);
}

#[test]
fn a_start_with_useless_certificates_says_what_helps() {
    let ours = authority();
    let dir = tempfile::tempdir().unwrap();
    let error = |level| opened(dir.path(), level).err().expect("it must be refused").to_string();
    assert!(error(TlsLevel::Prefer).contains("kvasir cert node"));
    write(dir.path(), &node(&ours, "demo"), &[&authority()]);
    assert!(
        error(TlsLevel::Prefer).contains("cannot be verified by any CA in ca.crt"),
        "another CA"
    );
    let user = ours.issue(&Holder::user("shop").unwrap(), now(), 9 * DAY).unwrap();
    write(dir.path(), &user, &[&ours]);
    assert!(error(TlsLevel::Require).contains("kvasir:peer:"), "a user's certificate");
    let holder = Holder::node(&cluster("demo"), ["127.0.0.1"]).unwrap();
    let old = Authority::create(&cluster("demo"), now() - 50 * DAY, 100 * DAY).unwrap();
    let expired = old.issue(&holder, now() - 50 * DAY, 10 * DAY).unwrap();
    write(dir.path(), &expired, &[&old]);
    assert!(error(TlsLevel::Prefer).contains("expired"));
    std::fs::write(dir.path().join("ca.crt"), "nothing").unwrap();
    assert!(error(TlsLevel::Prefer).contains("ca.crt"));
}

/// Both ends of a connection over which a word has come.
async fn connected(from: &TcpNet, to: &Side, port: Port) -> (BoxedStream, BoxedStream) {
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

async fn is_heard((mut asks, mut hears): (BoxedStream, BoxedStream)) -> bool {
    asks.write_all(b"K").await.unwrap();
    asks.shutdown().await.unwrap();
    hears.read_u8().await.is_ok()
}

#[tokio::test]
async fn who_would_not_be_let_in_any_more_does_not_stay() {
    for port in [Port::Peers, Port::Redis] {
        let (old, new) = (authority(), authority());
        let [ours, other] = [(); 2].map(|()| side(&old, "demo", TlsLevel::Prefer));
        let plain = connected(&TcpNet::default(), &ours, port).await;
        let first = connected(&other.net, &ours, port).await;
        let second = connected(&other.net, &ours, port).await;
        write(ours.dir.path(), &node(&new, "demo"), &[&old, &new]);
        std::fs::write(ours.dir.path().join("levels"), "peers: require\nredis: require\n").unwrap();
        assert!(ours.tls.look_again(now()).unwrap());
        assert!(!is_heard(plain).await, "{port:?}: plain, where nobody may be");
        assert!(is_heard(first).await, "{port:?}: its authority is still believed");
        write(ours.dir.path(), &node(&new, "demo"), &[&new]);
        assert!(ours.tls.look_again(now()).unwrap());
        assert!(!is_heard(second).await, "{port:?}: its authority was given up");
    }
}

#[test]
fn a_reload_never_weakens_what_is_in_force() {
    let (ours, stranger) = (authority(), authority());
    let side = side(&ours, "demo", TlsLevel::Prefer);
    let before = side.tls.summary();
    for (trusted, why) in
        [(&[&ours][..], "cannot be verified"), (&[&ours, &stranger], "kvasir:peer:")]
    {
        write(side.dir.path(), stranger.pem(), trusted);
        assert!(side.tls.look_again(now()).unwrap_err().why.contains(why), "{why}");
        assert_eq!(side.tls.summary(), before);
    }
    std::fs::write(side.dir.path().join("levels"), "peers: off").unwrap();
    assert!(side.tls.look_again(now()).unwrap(), "now it was asked for");
}

#[test]
fn a_chain_expires_with_its_first_certificate() {
    let (ours, dir) = (authority(), tempfile::tempdir().unwrap());
    let short = Authority::create(&cluster("between"), now(), 2 * DAY).unwrap();
    let mut issued = node(&ours, "demo");
    issued.certificate = format!("\u{feff}{}{}", issued.certificate, short.pem().certificate);
    write(dir.path(), &issued, &[&ours]);
    let expires = opened(dir.path(), TlsLevel::Require).unwrap().summary().expires;
    assert_eq!(UNIX_EPOCH + Duration::from_secs(expires), short.certificate().not_after);
}
