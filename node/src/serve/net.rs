//! The real network and the real clock.
//!
//! Every worker thread listens on the same address with `SO_REUSEPORT`, so the kernel spreads
//! connections over them and a request is served by the thread that accepted it, unless that one lends
//! it. Streams carry many small frames that are already coalesced (`TCP_NODELAY`), and a peer that
//! vanished without a word is noticed by keep-alive probes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::timeout;

use super::dns::Names;
use super::node::StartError;
use crate::config::TlsLevel;
use crate::faults::Faults;
use crate::remote::Remote;
use crate::tls::{Accepted, Port, Tls};
use crate::world::{BoxedStream, Clock, Fate, Listener, Net};

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 1024;
/// Longest that a name is looked up.
const RESOLVE_MAX: Duration = Duration::from_secs(5);
/// Silence after which the kernel begins to probe, and the pause between two probes, on streams that others opened;
/// the stream fails after [`KEEPALIVE_PROBES`] of them.
const ACCEPTED: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(5));
/// The same on streams to peers. All probes lie within [`UNACKNOWLEDGED_MAX`]: where that is set the kernel gives up
/// by it and not by their number, so that a single one that was lost would end the stream.
const DIALED: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(1));
/// Probes without an answer.
const KEEPALIVE_PROBES: u32 = 3;

/// Written bytes that nobody acknowledged for this long end a stream to a peer: after a partition a new
/// one works at once, where the old one would wait for its slow retransmissions. The kernel counts bytes too that
/// wait for a reader who pauses, so streams that others opened are without: `http.write_timeout` says how long a
/// client may pause.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// TCP of this machine.
#[derive(Clone, Default)]
pub struct TcpNet {
    /// What frames of this node meet: nothing, unless `kvasir dev` says so.
    pub faults: Faults,
    /// What encrypts connections, where anything does.
    pub tls: Option<Arc<Tls>>,
    /// Where the names of other nodes lead.
    pub names: Names,
}

impl Net for TcpNet {
    fn dial<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            let stream = self.connect(address).await?;
            let Some(tls) = &self.tls else { return Ok(Box::new(stream) as BoxedStream) };
            let level = tls.level(Port::Peers);
            if level == TlsLevel::Off {
                return Ok(Box::new(stream) as BoxedStream);
            }
            match tls.dial(address, stream).await {
                Ok(stream) => Ok(Box::new(stream) as BoxedStream),
                Err(error) if level == TlsLevel::Prefer => {
                    tls.fell_back(address, &error);
                    Ok(Box::new(self.connect(address).await?) as BoxedStream)
                }
                Err(error) => Err(error),
            }
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let found = timeout(RESOLVE_MAX, lookup_host(address)).await;
            let mut all: Vec<String> = match found {
                Ok(Ok(addresses)) => addresses.map(|a| a.to_string()).collect(),
                Ok(Err(_)) | Err(_) => Vec::new(),
            };
            all.sort();
            all.dedup();
            // One that stays a name is looked up again at every dial.
            if all.len() > 1 { all } else { vec![address.to_string()] }
        })
    }

    fn fate(&self, _from: NodeId, to: NodeId, _bytes: usize) -> Fate {
        self.faults.fate(to)
    }

    fn generation(&self) -> u64 {
        self.tls.as_ref().map_or(0, |tls| tls.generation())
    }

    fn listen(&self, address: &str, port: Port) -> io::Result<Box<dyn Listener>> {
        let mut failed = io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("`{address}` does not resolve to a listen address"),
        );
        for candidate in address.to_socket_addrs()? {
            match with_ipv6_or_without(candidate, bind) {
                Ok(listener) => {
                    let local = listener.local_addr()?;
                    let tls = self.tls.clone();
                    return Ok(Box::new(Tcp { listener, local, tls, port }));
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

impl TcpNet {
    /// Connects to another node.
    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let stream = self.names.connect(address).await?;
        tune(&stream, DIALED)?;
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        Ok(stream)
    }
}

/// Opens an address; all addresses of IPv4 where all of IPv6 are meant and the kernel has none.
fn with_ipv6_or_without<T>(
    address: SocketAddr,
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    open(address).or_else(|error| {
        let unsupported = Errno::from_io_error(&error)
            .is_some_and(|errno| matches!(errno, Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL));
        match address.ip() {
            IpAddr::V6(ip) if ip.is_unspecified() && unsupported => {
                open(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port()))
            }
            _ => Err(error),
        }
    })
}

/// A socket of the address's family; one of IPv6 hears IPv4 as well, whatever the system's default.
fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    Ok(socket)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address)?;
    socket.set_reuse_address(true)?;
    #[cfg(unix)]
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

fn tune(stream: &TcpStream, (idle, pause): (Duration, Duration)) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(idle).with_interval(pause).with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

struct Tcp {
    listener: TcpListener,
    local: SocketAddr,
    tls: Option<Arc<Tls>>,
    port: Port,
}

impl Listener for Tcp {
    fn accept(&mut self) -> LocalBoxFuture<'_, io::Result<(BoxedStream, Rc<Remote>)>> {
        Box::pin(async move {
            loop {
                let (stream, remote) = self.listener.accept().await?;
                // Fails when the other side is gone already: not worth an error of the listener.
                if tune(&stream, ACCEPTED).is_ok() {
                    let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
                    let remote = Remote::at(remote.to_string());
                    let stream: BoxedStream = match &self.tls {
                        Some(tls) => {
                            let tls = tls.clone();
                            Box::new(Accepted::new(tls, self.port, stream, remote.clone()))
                        }
                        None => Box::new(crate::socket::Socket(stream)),
                    };
                    return Ok((stream, remote));
                }
            }
        })
    }

    fn address(&self) -> String {
        self.local.to_string()
    }
}

/// Makes sure that no other process listens on these addresses: sharing a port is for the threads of
/// one process only.
///
/// # Errors
/// [`StartError::Listen`], naming the first address that is taken or not of this machine.
pub fn alone(addresses: &[&str]) -> Result<(), StartError> {
    for address in addresses {
        let listen = |error| StartError::Listen { address: address.to_string(), error };
        let candidates = address.to_socket_addrs().map_err(listen)?;
        let is_free = |candidate: SocketAddr| {
            let socket = socket(candidate)?;
            // Without the port shared, binding fails while anybody listens; connections of an
            // earlier process that linger do not count.
            socket.set_reuse_address(true)?;
            socket.bind(&candidate.into())?;
            socket.listen(1)
        };
        for candidate in candidates {
            with_ipv6_or_without(candidate, is_free).map_err(listen)?;
        }
    }
    Ok(())
}

/// The machine's wall clock. Before 1970 it stands at 0.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods)]
    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn two_listeners_share_a_port_and_streams_carry_bytes() {
        let mut first = TcpNet::default().listen("127.0.0.1:0", Port::Http).unwrap();
        let address = first.address();
        let second = TcpNet::default().listen(&address, Port::Http).unwrap();
        assert_eq!(second.address(), address);
        drop(second);
        let net = TcpNet::default();
        let (dialed, accepted) = tokio::join!(net.dial(&address), first.accept());
        let (mut dialed, mut accepted) = (dialed.unwrap(), accepted.unwrap().0);
        dialed.write_all(b"hello").await.unwrap();
        let mut got = [0; 5];
        accepted.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"hello");
    }

    #[tokio::test]
    async fn all_addresses_of_ipv6_are_those_of_ipv4_too_and_instead() {
        let mut listener = TcpNet::default().listen("[::]:0", Port::Http).unwrap();
        let port = listener.address().rsplit_once(':').unwrap().1.to_owned();
        let (net, address) = (TcpNet::default(), format!("127.0.0.1:{port}"));
        let (dialed, accepted) = tokio::join!(net.dial(&address), listener.accept());
        assert!(dialed.is_ok() && accepted.unwrap().1.address.starts_with("127.0.0.1:"));
        // A kernel without IPv6.
        let any = "[::]:7".parse().unwrap();
        let no_ipv6 = |address: SocketAddr| match address {
            SocketAddr::V6(_) => Err(io::Error::from(Errno::AFNOSUPPORT)),
            SocketAddr::V4(_) => Ok(address.to_string()),
        };
        assert_eq!(with_ipv6_or_without(any, no_ipv6).unwrap(), "0.0.0.0:7");
        assert!(with_ipv6_or_without("[::1]:7".parse().unwrap(), no_ipv6).is_err());
    }

    #[tokio::test]
    async fn names_with_one_address_and_unknown_ones_stay_names() {
        for name in ["127.0.0.1:8099", "nobody.invalid:8099", "no address at all"] {
            assert_eq!(TcpNet::default().resolve(name).await, [name]);
        }
    }

    #[tokio::test]
    async fn an_address_that_is_none_is_an_error() {
        assert!(TcpNet::default().listen("127.0.0.1", Port::Http).is_err());
        assert!(TcpNet::default().dial("127.0.0.1:1").await.is_err());
    }
}
