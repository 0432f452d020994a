//! The real network and the real clock.
//!
//! Every worker listens on the same address with `SO_REUSEPORT`, so the kernel spreads connections
//! over the workers. A connection stays on the accepting worker unless that migrates it. Streams
//! use `TCP_NODELAY` because their small frames are already coalesced, and keep-alive probes to
//! detect a peer that has vanished silently.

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

use super::dns::DnsCache;
use super::node::StartError;
use crate::config::TlsLevel;
use crate::faults::Faults;
use crate::remote::RemoteClient;
use crate::tls::{AcceptedStream, Port, Tls};
use crate::world::{BoxedStream, Clock, FrameAction, Listener, Net};

const BACKLOG: i32 = 1024;
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Keep-alive idle time and probe interval for accepted streams. A stream fails after
/// [`KEEPALIVE_PROBES`] unanswered probes.
const KEEPALIVE_ACCEPTED: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(5));
/// Keep-alive idle time and probe interval for streams to peers. All probes fit within
/// [`TCP_USER_TIMEOUT`], because with that option the kernel gives up by time rather than by count.
/// Otherwise a single lost probe would end the stream.
const KEEPALIVE_DIALED: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(1));
const KEEPALIVE_PROBES: u32 = 3;

/// A stream to a peer ends when written bytes stay unacknowledged for this long. After a network
/// partition a new stream works at once, whereas the old one would wait for slow retransmissions.
///
/// Accepted streams do not use this, because the kernel also counts bytes that wait for a paused
/// reader. `http.write_timeout` limits how long a client may pause.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub struct TcpNet {
    /// Faults injected into outgoing frames. Only `kvasir dev` sets any.
    pub faults: Faults,
    pub tls: Option<Arc<Tls>>,
    pub dns: DnsCache,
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
            let found = timeout(RESOLVE_TIMEOUT, lookup_host(address)).await;
            let mut resolved: Vec<String> = match found {
                Ok(Ok(addresses)) => addresses.map(|a| a.to_string()).collect(),
                Ok(Err(_)) | Err(_) => Vec::new(),
            };
            resolved.sort();
            resolved.dedup();
            // Keep the name unless it has several addresses, so that every dial resolves it again.
            if resolved.len() > 1 { resolved } else { vec![address.to_string()] }
        })
    }

    fn frame_action(&self, _from: NodeId, to: NodeId, _bytes: usize) -> FrameAction {
        self.faults.frame_action(to)
    }

    fn generation(&self) -> u64 {
        self.tls.as_ref().map_or(0, |tls| tls.generation())
    }

    fn listen(&self, address: &str, port: Port) -> io::Result<Box<dyn Listener>> {
        let mut last_error = io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("`{address}` does not resolve to a listen address"),
        );
        for candidate in address.to_socket_addrs()? {
            match with_ipv4_fallback(candidate, bind) {
                Ok(listener) => {
                    let local = listener.local_addr()?;
                    let tls = self.tls.clone();
                    return Ok(Box::new(TcpAcceptor { listener, local, tls, port }));
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

impl TcpNet {
    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let stream = self.dns.connect(address).await?;
        tune(&stream, KEEPALIVE_DIALED)?;
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
        Ok(stream)
    }
}

/// Opens `address`. On a kernel without IPv6, `[::]` falls back to `0.0.0.0`.
fn with_ipv4_fallback<T>(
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

/// Creates a socket for `address`. An IPv6 socket also accepts IPv4, whatever the system default.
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

fn tune(stream: &TcpStream, (idle, interval): (Duration, Duration)) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

struct TcpAcceptor {
    listener: TcpListener,
    local: SocketAddr,
    tls: Option<Arc<Tls>>,
    port: Port,
}

impl Listener for TcpAcceptor {
    fn accept(&mut self) -> LocalBoxFuture<'_, io::Result<(BoxedStream, Rc<RemoteClient>)>> {
        Box::pin(async move {
            loop {
                let (stream, remote) = self.listener.accept().await?;
                // Tuning fails if the client has disconnected, which is no listener error.
                if tune(&stream, KEEPALIVE_ACCEPTED).is_ok() {
                    let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
                    let remote = RemoteClient::new(remote.to_string());
                    let stream: BoxedStream = match &self.tls {
                        Some(tls) => {
                            let tls = tls.clone();
                            Box::new(AcceptedStream::new(tls, self.port, stream, remote.clone()))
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

/// Fails with the first address that is in use or not local. The workers bind with `SO_REUSEPORT`,
/// so without this check they could share a port with another process.
pub fn check_ports_free(addresses: &[&str]) -> Result<(), StartError> {
    for address in addresses {
        let listen_error = |error| StartError::Listen { address: address.to_string(), error };
        let candidates = address.to_socket_addrs().map_err(listen_error)?;
        let is_free = |candidate: SocketAddr| {
            let socket = socket(candidate)?;
            // Without `SO_REUSEPORT`, binding fails while any socket listens. Lingering connections
            // of an earlier process do not count.
            socket.set_reuse_address(true)?;
            socket.bind(&candidate.into())?;
            socket.listen(1)
        };
        for candidate in candidates {
            with_ipv4_fallback(candidate, is_free).map_err(listen_error)?;
        }
    }
    Ok(())
}

/// The system's wall clock. Times before 1970 read as 0.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        self.wall_us() / 1_000
    }

    #[allow(clippy::disallowed_methods)]
    fn wall_us(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }

    fn thread_cpu_time(&self) -> Duration {
        super::packing::thread_cpu_time()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn cpu_limit_ignores_time_spent_waiting() {
        let (before, wait) = (SystemClock.thread_cpu_time(), Duration::from_millis(200));
        std::thread::sleep(wait);
        let after = SystemClock.thread_cpu_time();
        assert!(after > Duration::ZERO && after - before < wait, "{before:?}, {after:?}");
    }

    #[tokio::test]
    async fn tcp_listeners_share_a_port_and_carry_bytes() {
        let mut first = TcpNet::default().listen("127.0.0.1:0", Port::Http).unwrap();
        let address = first.address();
        let second = TcpNet::default().listen(&address, Port::Http).unwrap();
        assert_eq!(second.address(), address);
        drop(second);
        let net = TcpNet::default();
        let (dialed, accepted) = tokio::join!(net.dial(&address), first.accept());
        let (mut dialed, mut accepted) = (dialed.unwrap(), accepted.unwrap().0);
        dialed.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        accepted.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
    }

    #[tokio::test]
    async fn ipv6_wildcard_accepts_and_falls_back_to_ipv4() {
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
        assert_eq!(with_ipv4_fallback(any, no_ipv6).unwrap(), "0.0.0.0:7");
        assert!(with_ipv4_fallback("[::1]:7".parse().unwrap(), no_ipv6).is_err());
    }

    #[tokio::test]
    async fn resolve_keeps_unknown_and_single_address_names() {
        for name in ["127.0.0.1:8099", "nobody.invalid:8099", "no address at all"] {
            assert_eq!(TcpNet::default().resolve(name).await, [name]);
        }
    }

    #[tokio::test]
    async fn tcp_invalid_address_is_an_error() {
        assert!(TcpNet::default().listen("127.0.0.1", Port::Http).is_err());
        assert!(TcpNet::default().dial("127.0.0.1:1").await.is_err());
    }
}
