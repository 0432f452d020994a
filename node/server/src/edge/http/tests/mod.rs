//! In-process tests of the client API: raw bytes in and out, over an in-memory coordinator.

mod access;
mod framing;
mod lists_and_batches;
mod migration;
mod origins;
mod overload;
mod responses;
mod settings;
mod slow;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::merkle::Subtree;
use kvasir_core::version::{
    Actor, Context, Payload, Sibling, SiblingSet, Timestamp, Token, TokenKey, Ttl,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::api::Api;
use super::limits::HttpLimits;
use super::server::Server;
use super::stats::HttpStats;
use crate::backpressure::{Pressure, PressureStats, Quota, Quotas};
use crate::coordinator::{
    Acks, ConflictMode, Coordinator, DeleteOutcome, DeleteRequest, Durability, GetOutcome,
    GetRequest, KeysRequest, PendingPop, PopRequest, PutOutcome, PutRequest, RequestError,
    Responders, ResultCallback, SubtreeState,
};
use crate::coordinator::{
    LinkedRequest, LinkedResult, ListPage, ListRequest, ListedKey, TransferError, TransferOutcome,
    TransferRequest,
};
use crate::coordinator::{ScriptRequest, WatchOutcome, WatchRequest};
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::remote::RemoteClient;
use kvasir_core::redis::{KeyCommand, OpResult};
use kvasir_core::usage::{ClusterUsage, UsageQuery};

const NOW_MS: u64 = 784_111_777_000;
const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
static SECRET: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new([9; 32]));

/// A single in-memory replica. One actor assigns the dots of all writes.
struct MemoryCoordinator {
    sets: RefCell<BTreeMap<(Bytes, Bytes), SiblingSet>>,
    write_count: Cell<u64>,
    now_ms: Cell<u64>,
    conflict_mode: Cell<ConflictMode>,
    /// If set, every request fails with this error.
    failure: RefCell<Option<RequestError>>,
    /// How long every request takes.
    delay: Cell<Duration>,
    puts: RefCell<Vec<PutRequest>>,
    gets: RefCell<Vec<GetRequest>>,
    deletes: RefCell<Vec<DeleteRequest>>,
    lists: RefCell<Vec<ListRequest>>,
}

impl MemoryCoordinator {
    fn new() -> Rc<Self> {
        Rc::new(Self {
            sets: RefCell::default(),
            write_count: Cell::new(0),
            now_ms: Cell::new(NOW_MS),
            conflict_mode: Cell::new(ConflictMode::Siblings),
            failure: RefCell::new(None),
            delay: Cell::new(Duration::ZERO),
            puts: RefCell::default(),
            gets: RefCell::default(),
            deletes: RefCell::default(),
            lists: RefCell::default(),
        })
    }

    fn token(&self, context: &Context) -> String {
        Token::encode(&SECRET, CLUSTER, 0, context).unwrap()
    }

    fn context(&self, token: Option<&str>) -> Result<Context, RequestError> {
        let Some(token) = token else { return Ok(Context::new()) };
        Token::decode(&SECRET, CLUSTER, 0, token)
            .map_err(|error| RequestError::BadToken { reason: error.to_string() })
    }

    async fn begin(&self) -> Result<(), RequestError> {
        tokio::time::sleep(self.delay.get()).await;
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }

    fn read(&self, name: &(Bytes, Bytes)) -> GetOutcome {
        let set = self.sets.borrow().get(name).cloned().unwrap_or_default();
        let token = (!set.is_empty()).then(|| self.token(set.context()));
        let (conflict_mode, now_ms) = (self.conflict_mode.get(), self.now_ms.get());
        let responders = Responders { owners: 2, fallbacks: 0 };
        GetOutcome {
            set,
            conflict_mode,
            token,
            agreed: 2,
            responders,
            replicas: 3,
            now_ms,
            memory: Default::default(),
        }
    }

    /// Merges one write and returns its causal context.
    fn write(&self, name: (Bytes, Bytes), seen: Context, sibling: Sibling) -> String {
        self.write_count.set(self.write_count.get() + 1);
        let dot = Actor { tag: 1, serial: 0 }.dot(self.write_count.get());
        let delta = SiblingSet::delta(seen, dot, sibling);
        let token = self.token(delta.context());
        self.sets.borrow_mut().entry(name).or_default().merge_in(&delta);
        token
    }

    fn timestamp(&self) -> Timestamp {
        Timestamp::from_millis(self.now_ms.get() + self.write_count.get() * 1_000)
    }
}

fn acks() -> Acks {
    let node = |byte| NodeId::from_bytes([byte; 16]);
    Acks { owners: vec![node(1), node(2)], fallbacks: vec![node(3)], durability: Durability::Group }
}

impl Coordinator for MemoryCoordinator {
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>> {
        self.gets.borrow_mut().push(request.clone());
        async move {
            self.begin().await?;
            Ok(self.read(&(request.bucket, request.key)))
        }
        .boxed_local()
    }

    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>> {
        self.puts.borrow_mut().push(request.clone());
        async move {
            self.begin().await?;
            let seen = self.context(request.token.as_deref())?;
            let expires_ms = request.ttl.map(|ttl| match ttl {
                Ttl::Relative(ms) => self.now_ms.get() + ms,
                Ttl::Absolute(at_ms) => at_ms,
            });
            let payload =
                Payload::Value { bytes: request.value, content_type: request.content_type };
            let sibling = Sibling { timestamp: self.timestamp(), expires_ms, payload };
            let name = (request.bucket, request.key);
            let token = self.write(name.clone(), seen, sibling);
            let returned = request.return_set.then(|| self.read(&name).into());
            Ok(PutOutcome { token, acks: acks(), returned, etag: None, fence: None })
        }
        .boxed_local()
    }

    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>> {
        self.deletes.borrow_mut().push(request.clone());
        async move {
            self.begin().await?;
            let name = (request.bucket, request.key);
            let seen = match request.token {
                Some(token) => self.context(Some(&token))?,
                None => self.read(&name).set.context().clone(),
            };
            let token = self.write(name, seen, Sibling::tombstone(self.timestamp()));
            Ok(DeleteOutcome { token, acks: acks() })
        }
        .boxed_local()
    }

    /// Not used by the HTTP API.
    fn keys<'a>(&'a self, _: KeysRequest, _: ResultCallback<'a>) -> LocalBoxFuture<'a, ()> {
        async {}.boxed_local()
    }

    /// Lists in key order. The cursor is the number of keys to skip.
    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        self.lists.borrow_mut().push(request.clone());
        async move {
            self.begin().await?;
            let number = request.cursor.as_deref().unwrap_or("0").parse::<usize>();
            let from = number.map_err(|e| RequestError::BadCursor { reason: e.to_string() })?;
            let sets = self.sets.borrow();
            let all = sets.iter().filter(|((bucket, key), set)| {
                let is_live = !set.view(self.now_ms.get()).groups.is_empty();
                (request.bucket.is_empty() || *bucket == request.bucket)
                    && key.starts_with(&request.prefix)
                    && is_live
            });
            let (count, page) = (all.clone().count(), all.skip(from).take(request.limit));
            let keys = page.map(|((bucket, key), set)| ListedKey {
                bucket: bucket.clone(),
                key: key.clone(),
                conflict_mode: self.conflict_mode.get(),
                shape: set.shape(),
                set: request.values.then(|| set.clone()),
            });
            let end = from + request.limit;
            let (next, now_ms) = ((end < count).then(|| end.to_string()), self.now_ms.get());
            Ok(ListPage {
                memory: Default::default(),
                keys: keys.collect(),
                has_multiple_buckets: request.bucket.is_empty(),
                next,
                next_hash: None,
                progress: 0.5,
                agreed: 2,
                replicas: 3,
                fallbacks: 0,
                owners: 2,
                now_ms,
            })
        }
        .boxed_local()
    }

    fn run_linked(
        &self,
        _: LinkedRequest,
    ) -> LocalBoxFuture<'_, Result<Vec<LinkedResult>, TransferError>> {
        Box::pin(async { Err(RequestError::NotFormed.into()) })
    }

    fn transfer(
        &self,
        _: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>> {
        Box::pin(async { Ok(TransferOutcome::NoSource) })
    }

    /// The ETag is derived from the number of writes.
    fn subtree_state(&self, part: Subtree, _: Instant) -> LocalBoxFuture<'_, Option<SubtreeState>> {
        let etag = format!("{}of{}", self.write_count.get(), part.index);
        async move { Some(SubtreeState { etag, owners: 3, replicas: 3 }) }.boxed_local()
    }

    fn blocking_pop(&self, _: PopRequest) -> Result<PendingPop, RequestError> {
        Err(RequestError::NotFormed)
    }

    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>> {
        Box::pin(async { self.get(request.get).await.map(WatchOutcome::Changed) })
    }

    fn read_cached(
        &self,
        _bucket: &Bytes,
        _commands: &mut dyn Iterator<Item = &(Bytes, KeyCommand)>,
        _on_result: &mut dyn FnMut(OpResult) -> bool,
    ) {
    }

    fn usage(
        &self,
        _selection: UsageQuery,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<ClusterUsage, RequestError>> {
        Box::pin(async { Ok(ClusterUsage::default()) })
    }

    fn fence<'a>(
        &'a self,
        _bucket: &'a [u8],
        _epoch: u64,
        _deadline: Instant,
    ) -> LocalBoxFuture<'a, Option<Vec<NodeId>>> {
        Box::pin(async { None })
    }

    fn await_pops<'a>(
        &'a self,
        _bucket: &'a Bytes,
        _since: Instant,
        _timeout: Duration,
    ) -> LocalBoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    fn broadcast_script_request(
        &self,
        _request: ScriptRequest,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }
}

/// A server backed by a [`MemoryCoordinator`], with in-memory connections.
struct Harness {
    memory: Rc<MemoryCoordinator>,
    buckets: Rc<settings::MemoryBuckets>,
    api: Rc<Api>,
    server: Rc<Server<Api>>,
    stats: Arc<HttpStats>,
    pressure: Rc<Pressure>,
    drain: watch::Sender<bool>,
}

impl Harness {
    fn with_limits(limits: HttpLimits) -> Self {
        Self::with_capacity(limits, 1_024)
    }

    /// Creates a worker that admits `requests` concurrent requests.
    fn with_capacity(limits: HttpLimits, requests: usize) -> Self {
        Self::with_access(
            Access::new(true, None, false).for_listener(Port::Http, "127.0.0.1:8098"),
            limits,
            requests,
        )
    }

    fn with_access(access: Access, limits: HttpLimits, requests: usize) -> Self {
        let quota = Quota { count: requests, bytes: usize::MAX };
        let memory = MemoryCoordinator::new();
        let stats = Arc::new(HttpStats::default());
        let buckets = Rc::new(settings::MemoryBuckets::new());
        let pressure_stats = Arc::new(PressureStats::default());
        let pressure =
            Pressure::new(Quotas::new(quota, quota), Duration::from_millis(300), pressure_stats);
        let (api_limits, api_stats, api_pressure) =
            (limits.clone(), stats.clone(), pressure.clone());
        let api =
            Api::new(memory.clone(), buckets.clone(), access, api_limits, api_stats, api_pressure);
        let api = Rc::new(api);
        let server = Server::new(api.clone(), limits, stats.clone(), Rc::new(|| Some(NOW_MS)));
        let drain = watch::channel(false).0;
        Self { memory, buckets, api, server: Rc::new(server), stats, pressure, drain }
    }

    fn new() -> Self {
        Self::with_limits(HttpLimits { value_max_bytes: 1_000, ..HttpLimits::default() })
    }

    fn connect(&self) -> DuplexStream {
        let (client, server) = duplex(64 * 1024);
        let (shared, drain) = (self.server.clone(), self.drain.subscribe());
        tokio::task::spawn_local(async move { shared.serve(server, drain).await });
        client
    }

    /// Sends bytes and reads until the server closes.
    async fn exchange(&self, bytes: impl AsRef<[u8]>) -> Vec<Reply> {
        let (mut reader, mut writer) = tokio::io::split(self.connect());
        let bytes = bytes.as_ref().to_vec();
        let sending = tokio::task::spawn_local(async move {
            // The server may close before it read everything.
            let _ = writer.write_all(&bytes).await;
            writer
        });
        let mut all = Vec::new();
        reader.read_to_end(&mut all).await.unwrap();
        drop(sending.await.unwrap());
        Reply::parse_all(&all)
    }

    /// Sends one request on a new connection.
    async fn request(&self, method: &str, target: &str, headers: &str, body: &[u8]) -> Reply {
        let mut bytes = format!("{method} {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n");
        bytes += headers;
        if !body.is_empty() || method == "PUT" {
            bytes += &format!("Content-Length: {}\r\n", body.len());
        }
        let bytes = [bytes.as_bytes(), b"\r\n", body].concat();
        let mut replies = self.exchange(bytes).await;
        assert_eq!(replies.len(), 1, "{method} {target}: {replies:?}");
        replies.remove(0)
    }

    async fn get(&self, target: &str, headers: &str) -> Reply {
        self.request("GET", target, headers, b"").await
    }

    async fn put(&self, target: &str, headers: &str, body: &str) -> Reply {
        self.request("PUT", target, headers, body.as_bytes()).await
    }
}

#[derive(Debug)]
struct Reply {
    status: u16,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Reply {
    /// Parses a stream of responses. Bodies are framed by Content-Length only, so a response to
    /// HEAD must be the last on its connection.
    fn parse_all(mut bytes: &[u8]) -> Vec<Self> {
        let mut replies = Vec::new();
        while !bytes.is_empty() {
            let end = bytes.windows(4).position(|w| w == b"\r\n\r\n").unwrap() + 4;
            let head = std::str::from_utf8(&bytes[..end]).unwrap();
            let mut lines = head.lines();
            let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
            let headers: BTreeMap<String, String> = lines
                .filter_map(|line| line.split_once(": "))
                .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
                .collect();
            bytes = &bytes[end..];
            let length: usize = headers.get("content-length").map_or(0, |l| l.parse().unwrap());
            let (body, rest) = bytes.split_at(length.min(bytes.len()));
            if status != 100 {
                replies.push(Self { status, headers, body: body.to_vec() });
            }
            bytes = rest;
        }
        replies
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    fn code(&self) -> String {
        assert_eq!(self.header("content-type"), "application/problem+json", "{self:?}");
        let body = self.json();
        assert_eq!(body["status"], self.status);
        assert!(!body["detail"].as_str().unwrap().is_empty());
        assert!(!body["hint"].as_str().unwrap().is_empty());
        body["code"].as_str().unwrap().to_owned()
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name}: {self:?}"))
    }

    /// Returns the header line that sends this response's causal context back.
    fn context(&self) -> String {
        format!("X-Kvasir-Context: {}\r\n", self.header("x-kvasir-context"))
    }
}

/// Runs a test inside a `LocalSet` in virtual time.
fn run(test: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    LocalSet::new().block_on(&runtime.unwrap(), test);
}
