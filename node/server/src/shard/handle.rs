//! How the node's threads reach its member of the shard.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;
use kvasir_shard::{
    Backlog, Change, Failure, Found, Load, Lookup, Message, Refusal, RequestResult, Status, Ticket,
    Waited,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::coordinator::Leader;

/// Messages from peers are dropped while those that wait for the member are larger than this.
const QUEUED_MAX_BYTES: usize = 64 << 20;
/// What a waiting message takes apart from its contents.
const MESSAGE_BYTES: usize = 256;
/// A leader that has not reported for this long is no longer shown.
const REPORT_MAX_AGE: Duration = Duration::from_secs(1);

pub(super) type Client = oneshot::Sender<RequestResult>;

/// Admission bounds the requests among these, and the member its loads and stores.
pub(super) enum Input {
    Request {
        client: Client,
        request: Bytes,
        may_write: bool,
        arrived: Instant,
    },
    /// The member's task fills in the number, by which the request is withdrawn.
    Blocking {
        client: Client,
        request: Bytes,
        number: Arc<AtomicU64>,
        arrived: Instant,
    },
    Withdraw(Arc<AtomicU64>),
    /// Work that outlives its client's connection.
    Task(BoxFuture<'static, ()>),
    Found(Vec<(Lookup, Result<Found, String>)>),
    Messages {
        from: NodeId,
        messages: Vec<Message>,
        bytes: usize,
    },
    ConnectionLost(NodeId),
    NoLeaderAnswers,
    Loaded(Vec<(Load, Result<Bytes, String>)>),
    Stored {
        ticket: Ticket,
        changes: Vec<Change>,
        is_stored: bool,
    },
}

/// What the member last reported.
#[derive(Clone, Default)]
pub(super) struct Published {
    pub status: Status,
    /// With its recipients, and the time of the report.
    pub heartbeat: Option<(Message, Vec<NodeId>, Instant)>,
    /// How often another node has become the leader.
    pub leader_changes: u64,
    /// The last report of a leader, which may be this node.
    pub report: Option<(NodeId, Backlog, Instant)>,
}

/// What this node has done to free space.
#[derive(Default)]
pub struct Cleanup {
    /// The roots whose pages it has yet to remove.
    pub dead_roots: AtomicU64,
    /// The expired keys and the dead roots that its sweeper has found.
    pub swept_keys: AtomicU64,
    pub swept_roots: AtomicU64,
}

struct Shared {
    cleanup: Cleanup,
    inputs: mpsc::UnboundedSender<Input>,
    inbox: Mutex<Option<ShardInbox>>,
    queued_bytes: AtomicUsize,
    published: Mutex<Published>,
}

#[derive(Clone)]
pub struct ShardHandle(Arc<Shared>);

/// What the member's task starts with.
pub struct ShardInbox {
    pub(super) inputs: mpsc::UnboundedReceiver<Input>,
    pub(super) promise: Ballot,
}

/// A request that may wait at the leader.
pub struct BlockingRequest {
    handle: ShardHandle,
    /// Until it is withdrawn.
    number: Option<Arc<AtomicU64>>,
    answer: oneshot::Receiver<RequestResult>,
}

impl BlockingRequest {
    /// Has it answered as for a timeout, unless it is served first.
    pub fn withdraw(&mut self) {
        self.number.take().into_iter().for_each(|number| self.handle.send(Input::Withdraw(number)));
    }

    /// Must not be called again once it is ready.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Failure>> {
        self.answer
            .poll_unpin(cx)
            .map(|answer| answer.map_or(Err(Failure::Unknown), |one| one.result))
    }
}

impl Leader for ShardHandle {
    fn run(&self, request: Bytes, may_write: bool) -> LocalBoxFuture<'_, Result<Bytes, Failure>> {
        Box::pin(Self::run(self, request, may_write).map(|answer| answer.result))
    }

    fn node(&self) -> Option<NodeId> {
        self.status().leader.map(|(node, _)| node)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ShardHandle {
    /// `promise` is the one that this node has stored.
    pub fn new(promise: Ballot) -> Self {
        let (sender, inputs) = mpsc::unbounded_channel();
        Self(Arc::new(Shared {
            cleanup: Cleanup::default(),
            inputs: sender,
            inbox: Mutex::new(Some(ShardInbox { inputs, promise })),
            queued_bytes: AtomicUsize::new(0),
            published: Mutex::default(),
        }))
    }

    /// Returns the inbox to the first caller.
    pub fn take_inbox(&self) -> Option<ShardInbox> {
        lock(&self.0.inbox).take()
    }

    /// Has the leader run a [`kvasir_commands::Request`].
    pub async fn run(&self, request: Bytes, may_write: bool) -> RequestResult {
        self.run_since(request, may_write, Instant::now()).await
    }

    /// Like [`Self::run`], with a deadline that counts from `arrived`.
    pub async fn run_since(
        &self,
        request: Bytes,
        may_write: bool,
        arrived: Instant,
    ) -> RequestResult {
        let (client, answer) = oneshot::channel();
        self.send(Input::Request { client, request, may_write, arrived });
        answer.await.unwrap_or_else(|_| {
            let failure =
                if may_write { Failure::Unknown } else { Failure::Refused(Refusal::NoLeader) };
            RequestResult { result: Err(failure), waited: Waited::default() }
        })
    }

    /// Starts a [blocking](kvasir_commands::RequestBuilder::blocking) request.
    pub fn block(&self, request: Bytes, arrived: Instant) -> BlockingRequest {
        let ((client, answer), number) = (oneshot::channel(), Arc::<AtomicU64>::default());
        self.send(Input::Blocking { client, request, number: number.clone(), arrived });
        BlockingRequest { handle: self.clone(), number: Some(number), answer }
    }

    /// Runs a task beside the member. Unlike spawning it, this is safe in a destructor.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.send(Input::Task(Box::pin(task)));
    }

    /// Waits until the owners have all changes that were made before this call.
    pub async fn settle(&self) -> Result<(), Failure> {
        self.run(kvasir_shard::SETTLE, false).await.result.map(drop)
    }

    /// Passes on a peer's messages, or drops them if too many are waiting.
    pub fn deliver(&self, from: NodeId, messages: Vec<Message>) {
        let bytes = messages.iter().map(|message| MESSAGE_BYTES + message.bytes()).sum();
        if self.0.queued_bytes.load(Relaxed) < QUEUED_MAX_BYTES {
            self.0.queued_bytes.fetch_add(bytes, Relaxed);
            self.send(Input::Messages { from, messages, bytes });
        }
    }

    pub(super) fn release(&self, bytes: usize) {
        self.0.queued_bytes.fetch_sub(bytes, Relaxed);
    }

    pub(super) fn send(&self, input: Input) {
        // The member ends only with the node.
        _ = self.0.inputs.send(input);
    }

    pub fn cleanup(&self) -> &Cleanup {
        &self.0.cleanup
    }

    pub fn status(&self) -> Status {
        self.published().status
    }

    /// Returns the backlog if this node leads.
    pub fn backlog(&self) -> Option<Backlog> {
        self.status().leading.map(|stats| stats.backlog)
    }

    /// Returns the leader, if one has recently reported to this node.
    pub fn leader(&self) -> Option<(NodeId, Backlog)> {
        let (node, backlog, at) = self.published().report?;
        (at.elapsed() < REPORT_MAX_AGE).then_some((node, backlog))
    }

    pub fn leader_changes(&self) -> u64 {
        self.published().leader_changes
    }

    pub(super) fn published(&self) -> MutexGuard<'_, Published> {
        lock(&self.0.published)
    }
}
