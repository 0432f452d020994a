//! Tests of the peer protocol on a few nodes in virtual time: calls, faults, refusals, limits and
//! shutdown.

mod batches;
mod calls;
mod connection_failures;
mod overload;
mod refusals;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{Durability, Partition};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::frame::{self, FrameKind, Header};
use super::memory_net::{DialFault, MemoryNet};
use super::*;
use crate::backpressure::{Pressure, PressureStats, Quota, Quotas};
use crate::tls::Port;
use crate::world::{BoxedStream, FrameAction, Net};

const SECOND: Duration = Duration::from_secs(1);

fn run<T>(test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, test)
}

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

fn deadline_in_1s() -> Instant {
    Instant::now() + SECOND
}

/// A handler whose behavior the request selects.
///
/// - A read returns its key. A read or repair takes as many milliseconds as its bucket or body
///   specifies.
/// - A read of the bucket `big` returns an oversized reply, and one of `busy` blocks the node for
///   500 ms.
/// - A request for a script is echoed after 600 ms. The body `big` gets an oversized reply, and a
///   body that starts with `read` counts as read-only.
#[derive(Default)]
struct EchoHandler {
    heads: RefCell<Vec<(NodeId, RequestHead)>>,
    handled: Cell<usize>,
    /// The boot nonce from which data is accepted, per node. Unlisted nodes may use any.
    accepted_boots: RefCell<BTreeMap<NodeId, u64>>,
}

impl PeerHandler for EchoHandler {
    fn is_current_process(&self, hello: &Hello) -> bool {
        self.accepted_boots.borrow().get(&hello.node).is_none_or(|nonce| *nonce == hello.boot_nonce)
    }

    fn handle_batch(&self, from: NodeId, items: Vec<BatchItem>, head: RequestHead) -> Replies<'_> {
        let replies = items.into_iter().enumerate().map(|(index, item)| {
            let (bucket, key) = (item.key.bucket().to_vec().into(), item.key.key().to_vec().into());
            self.handle(from, Request::Read { bucket, key }, head).map(move |reply| (index, reply))
        });
        Box::pin(replies.collect::<FuturesUnordered<_>>())
    }

    fn is_read_only_reply(&self, reply: &Reply) -> bool {
        matches!(reply, Reply::Coordinated(body) if body.starts_with(b"read"))
    }

    fn handle(
        &self,
        from: NodeId,
        request: Request,
        head: RequestHead,
    ) -> LocalBoxFuture<'_, Reply> {
        self.heads.borrow_mut().push((from, head));
        self.handled.set(self.handled.get() + 1);
        Box::pin(async move {
            match request {
                Request::Read { bucket, .. } if bucket == "big" => {
                    Reply::Set(Bytes::from(vec![0; frame::BODY_MAX_BYTES]))
                }
                Request::Read { bucket, key } if bucket == "busy" => {
                    tokio::time::advance(SECOND / 2).await;
                    Reply::Set(key)
                }
                Request::Read { bucket, key } => {
                    let wait = std::str::from_utf8(&bucket).ok().and_then(|b| b.parse().ok());
                    sleep(Duration::from_millis(wait.unwrap_or(0))).await;
                    Reply::Set(key)
                }
                Request::Repair(body) => {
                    let wait = std::str::from_utf8(&body).ok().and_then(|b| b.parse().ok());
                    sleep(Duration::from_millis(wait.unwrap_or(0))).await;
                    Reply::Repair(body)
                }
                Request::Script(ScriptRequest::Get(body)) => {
                    let body = Bytes::from(body);
                    sleep(Duration::from_millis(600)).await;
                    if body == "big" {
                        return Reply::Coordinated(Bytes::from(vec![0; frame::BODY_MAX_BYTES]));
                    }
                    Reply::Coordinated(body)
                }
                Request::Gossip(message) => Reply::Message(message),
                _ => Reply::Applied,
            }
        })
    }
}

struct TestNode {
    me: LocalHello,
    peers: Peers,
    listener: PeerListener,
    echo: Rc<EchoHandler>,
    stats: Arc<PeerStats>,
    pressure: Arc<PressureStats>,
    address: String,
}

/// Returns the backpressure state of a worker that admits `count` concurrent requests.
fn backpressure(count: usize) -> (Rc<Pressure>, Arc<PressureStats>) {
    let stats = Arc::<PressureStats>::default();
    let quota = Quota { count, bytes: 1 << 30 };
    (Pressure::new(Quotas::new(quota, quota), SECOND, stats.clone()), stats)
}

impl TestNode {
    fn start(net: &MemoryNet, number: u8) -> Self {
        let hello = Hello::blank(id(number), u64::from(number), 1);
        Self::with(net, hello, PoolLimits::default(), ListenerLimits::default())
    }

    fn with(net: &MemoryNet, hello: Hello, pool: PoolLimits, limits: ListenerLimits) -> Self {
        Self::with_capacity(net, hello, pool, limits, 1_024)
    }

    fn with_capacity(
        net: &MemoryNet,
        hello: Hello,
        pool: PoolLimits,
        limits: ListenerLimits,
        count: usize,
    ) -> Self {
        let name = format!("n{}", hello.boot_nonce);
        let (host, address) = (net.host(&name), format!("{name}:8099"));
        let (me, stats, echo) =
            (LocalHello::new(hello), Arc::<PeerStats>::default(), Rc::<EchoHandler>::default());
        let peers = Peers::new(host.clone(), me.clone(), pool, stats.clone(), 1);
        let accepting = host.listen(&address, Port::Peers).unwrap();
        let (pressure, pressure_stats) = backpressure(count);
        let listener =
            PeerListener::new(host, me.clone(), echo.clone(), limits, stats.clone(), pressure);
        let runner = listener.clone();
        spawn_local(async move { runner.run(accepting).await });
        Self { me, peers, listener, echo, stats, pressure: pressure_stats, address }
    }

    async fn read(&self, to: &TestNode, bucket: &str, key: &str) -> Result<Reply, CallError> {
        self.peers.call(to.me.node(), &to.address, None, read(bucket, key), deadline_in_1s()).await
    }

    fn close_count(&self, code: &str) -> u64 {
        self.stats.close_counts().find(|(c, _)| *c == code).unwrap().1
    }
}

fn read(bucket: &str, key: &str) -> Request {
    Request::Read {
        bucket: Bytes::copy_from_slice(bucket.as_bytes()),
        key: Bytes::copy_from_slice(key.as_bytes()),
    }
}

fn set(text: &str) -> Result<Reply, CallError> {
    Ok(Reply::Set(Bytes::copy_from_slice(text.as_bytes())))
}

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// A stream on which a test sends and receives frames directly.
struct RawPeer {
    stream: BoxedStream,
    buffer: BytesMut,
}

impl RawPeer {
    async fn dial(net: &MemoryNet, address: &str) -> Self {
        let stream = net.host("raw").dial(address).await.unwrap();
        Self { stream, buffer: BytesMut::new() }
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    async fn frame(&mut self) -> Option<frame::Frame> {
        loop {
            if let Some(frame) = frame::take(&mut self.buffer).unwrap() {
                return Some(frame);
            }
            if timeout(30 * SECOND, self.stream.read_buf(&mut self.buffer)).await.unwrap().ok()?
                == 0
            {
                return None;
            }
        }
    }

    async fn read_close_reason(&mut self) -> CloseReason {
        let frame = self.frame().await.expect("a close frame before the end of the stream");
        assert_eq!(frame.header.kind, FrameKind::Close);
        CloseReason::parse(&frame)
    }
}

fn hello(number: u8) -> Bytes {
    Hello::blank(id(number), u64::from(number), 1).frame(Class::Data)
}

fn request(request_id: u64, request: &Request) -> Bytes {
    let plain = Header::plain(FrameKind::Request, request.class());
    frame::encode(&Header { request_id, deadline_left_ms: 9_000, ..plain }, &request.encode())
        .unwrap()
}

/// Listens as node `number`. The task yields the first connection after its handshake.
async fn raw_server(net: &MemoryNet, number: u8) -> (String, tokio::task::JoinHandle<RawPeer>) {
    let address = format!("raw{number}:8099");
    let mut listener = net.host(&format!("raw{number}")).listen(&address, Port::Peers).unwrap();
    let accepted = spawn_local(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut raw = RawPeer { stream, buffer: BytesMut::new() };
        assert_eq!(raw.frame().await.unwrap().header.kind, FrameKind::Hello);
        raw.send(&hello(number)).await;
        raw
    });
    (address, accepted)
}
