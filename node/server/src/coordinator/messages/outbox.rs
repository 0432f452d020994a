//! Collects the messages of all keys into one *frame* (batch) per peer, sends them together, and
//! hands each key its reply.
//!
//! A frame's task lives until its last reply or its deadline, even if no client is waiting.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use super::inbox::Responder;
use crate::batcher::Batch;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::{RETRY_PAUSE, Worker, node_down, should_retry};
use crate::peer::{
    BATCH_BYTES, BATCH_KEYS_MAX, BatchCall, BatchItem, Operation, PeerReply, Refusal, Reply,
};

/// A larger value travels alone, so that no other key waits for it.
const VALUE_MAX: usize = 64 << 10;

/// A kind of message about one key. Each kind has its own frames, so reads never wait for a sync.
pub(crate) trait Message: Sized + 'static {
    type Response: 'static;

    /// Whether a node that does not answer may have missed a write.
    const IS_WRITE: bool = false;

    /// Returns the wire form. The message's deadline is `early` before its frame's.
    fn operation(&self, early: Duration) -> Operation;

    /// Handles the reply, or the failure. Called exactly once.
    fn complete(sent: Envelope<Self>, worker: &Worker, node: NodeId, reply: Result<Reply, Refusal>);

    fn bytes(&self) -> usize {
        0
    }

    fn can_batch_with(&self, _other: &Self) -> bool {
        true
    }

    /// Called when a frame is sent, with `left` until its earliest deadline. Returns the delay
    /// after which it is [overdue](Self::on_overdue), if any.
    fn on_send(_worker: &Worker, _node: NodeId, _left: Duration) -> Option<Duration> {
        None
    }

    /// Called with the unanswered messages of an overdue frame.
    fn on_overdue<'a>(
        _: impl Iterator<Item = &'a mut Envelope<Self>>,
        _worker: &Worker,
        _node: NodeId,
    ) {
    }

    /// Records how long a frame took, or has been waiting.
    fn record_latency(worker: &Worker, node: NodeId, elapsed: Duration) {
        worker.latencies.record_write(node, elapsed);
    }
}

/// A message with its key and its return address.
pub(crate) struct Envelope<M: Message> {
    pub plan: Rc<Plan>,
    pub message: M,
    pub responder: Responder<M::Response>,
}

struct Frame<M: Message> {
    worker: Worker,
    node: NodeId,
    bytes: usize,
    /// Never empty.
    envelopes: Vec<Envelope<M>>,
}

impl Worker {
    pub(crate) fn send<M: Message>(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        message: M,
        responder: Responder<M::Response>,
    ) {
        let bytes = if message.bytes() > VALUE_MAX { BATCH_BYTES } else { message.bytes() };
        let accepts = |frame: &Frame<M>, message: &M| {
            let first = &frame.envelopes[0];
            frame.node == node
                && frame.bytes + bytes < BATCH_BYTES
                && first.plan.generation == plan.generation
                && Arc::ptr_eq(&first.plan.formed, &plan.formed)
                && first.message.can_batch_with(message)
        };
        let new =
            || Frame { worker: self.clone(), node, bytes: 0, envelopes: Vec::with_capacity(16) };
        self.batcher.submit(message, accepts, new, |frame, message| {
            frame.bytes += bytes;
            frame.envelopes.push(Envelope { plan: plan.clone(), message, responder });
        });
    }

    fn deliver<M: Message>(&self, envelope: Envelope<M>, node: NodeId, response: PeerReply) {
        if !should_retry(&envelope.plan, &response.reply, envelope.responder.deadline) {
            return M::complete(envelope, self, node, self.receive(node, response));
        }
        let (worker, Envelope { plan, message, responder }) = (self.clone(), envelope);
        responder.alert();
        tokio::task::spawn_local(async move {
            sleep(RETRY_PAUSE).await;
            worker.send(&plan, node, message, responder);
        });
    }
}

impl<M: Message> Batch for Frame<M> {
    fn is_full(&self) -> bool {
        self.envelopes.len() >= BATCH_KEYS_MAX || self.bytes >= BATCH_BYTES
    }

    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move { exchange(&self.worker, self.node, self.envelopes).await })
    }
}

async fn exchange<M: Message>(worker: &Worker, node: NodeId, envelopes: Vec<Envelope<M>>) {
    let (view, sent) = (worker.views.load(), Instant::now());
    let Some(address) = view.reachable(node) else {
        return envelopes
            .into_iter()
            .for_each(|envelope| M::complete(envelope, worker, node, Err(node_down())));
    };
    let deadlines = || envelopes.iter().map(|envelope| envelope.responder.deadline);
    let (earliest, deadline) = deadlines().min().zip(deadlines().max()).unwrap_or((sent, sent));
    let items = envelopes.iter().map(|Envelope { plan, message, responder }| BatchItem {
        key: plan.key.clone(),
        route: plan.route,
        operation: message.operation(deadline - responder.deadline),
    });
    let (items, generation) = (items.collect(), envelopes[0].plan.generation);
    let call = BatchCall { peers: &worker.peers, node, address, generation, deadline };
    let waiting: RefCell<Vec<_>> = RefCell::new(envelopes.into_iter().map(Some).collect());
    let was_served = Cell::new(false);
    let mut call = pin!(call.send(items, |index, response| {
        // A timeout also arrives as a refusal.
        was_served.set(!matches!(response.reply, Reply::Refused(_)));
        if let Some(envelope) = waiting.borrow_mut()[index].take() {
            worker.deliver(envelope, node, response);
        }
    }));
    let mut alert = Some(earliest.min(sent + SLOW));
    let mut overdue = M::on_send(worker, node, earliest - sent).map(|delay| sent + delay);
    let mut late = None;
    loop {
        let Some(wake) = alert.into_iter().chain(overdue).min() else { break call.await };
        if timeout_at(wake, &mut call).await.is_ok() {
            break;
        }
        M::record_latency(worker, node, sent.elapsed());
        if overdue.take_if(|at| *at == wake).is_some() {
            M::on_overdue(waiting.borrow_mut().iter_mut().flatten(), worker, node);
        }
        if alert.take_if(|at| *at == wake).is_some() {
            waiting.borrow().iter().flatten().for_each(|envelope| envelope.responder.alert());
            worker.on_late_response(node, address, sent);
            late = M::IS_WRITE.then(|| worker.hint_store.unhinted().track_late(node, sent));
        }
    }
    drop(late);
    let elapsed = sent.elapsed();
    M::record_latency(worker, node, elapsed);
    if was_served.get() {
        worker.latencies.record_round_trip(node, elapsed);
    }
}
