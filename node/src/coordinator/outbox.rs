//! One frame per peer: collects the messages of all keys, sends them together, and hands each key its reply.
//!
//! A frame is a task that lives until its last reply or its deadline, even if the clients already have their responses.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use super::inbox::Responder;
use super::latency::SLOW;
use super::plan::Plan;
use super::worker::{RETRY_PAUSE, Worker, down, should_retry};
use crate::batcher::Batch;
use crate::peer::{
    Answer, BATCH_BYTES, BATCH_KEYS_MAX, BatchCall, Item, Operation, Refusal, Reply,
};

/// A larger value travels alone, so that no other key waits for it.
const VALUE_MAX: usize = 64 << 10;

/// A kind of message about one key. Each kind has frames of its own, so that reads never wait for a sync.
pub(super) trait Message: Sized + 'static {
    /// What the operation receives.
    type Response: 'static;

    /// What goes on the wire. The message's deadline is `early` compared with that of its frame.
    fn operation(&self, early: Duration) -> Operation;

    /// Handles the reply, or the failure. Called exactly once.
    fn complete(sent: Envelope<Self>, worker: &Worker, node: NodeId, reply: Result<Reply, Refusal>);

    /// Size of the payload.
    fn bytes(&self) -> usize {
        0
    }

    /// Whether both may share a frame.
    fn goes_with(&self, _other: &Self) -> bool {
        true
    }

    /// A frame is sent, with `left` until its first deadline. Returns when it will be [overdue](Self::on_overdue), if ever.
    fn on_send(_worker: &Worker, _node: NodeId, _left: Duration) -> Option<Duration> {
        None
    }

    /// These messages of a frame still have no reply.
    fn on_overdue<'a>(
        _: impl Iterator<Item = &'a mut Envelope<Self>>,
        _worker: &Worker,
        _node: NodeId,
    ) {
    }

    /// Records how long a frame took, or has been waiting.
    fn record_latency(worker: &Worker, node: NodeId, took: Duration) {
        worker.latencies.record_write(node, took);
    }
}

/// A message with its key and its return address.
pub(super) struct Envelope<M: Message> {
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
    /// Adds a message to the next frame for a peer.
    pub(super) fn send<M: Message>(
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
                && first.message.goes_with(message)
        };
        let new =
            || Frame { worker: self.clone(), node, bytes: 0, envelopes: Vec::with_capacity(16) };
        self.batcher.submit(message, accepts, new, |frame, message| {
            frame.bytes += bytes;
            frame.envelopes.push(Envelope { plan: plan.clone(), message, responder });
        });
    }

    fn deliver<M: Message>(&self, envelope: Envelope<M>, node: NodeId, answer: Answer) {
        if !should_retry(&envelope.plan, &answer.reply, envelope.responder.deadline) {
            return M::complete(envelope, self, node, self.receive(node, answer));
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
            .for_each(|envelope| M::complete(envelope, worker, node, Err(down())));
    };
    let deadlines = || envelopes.iter().map(|envelope| envelope.responder.deadline);
    let (earliest, deadline) = deadlines().min().zip(deadlines().max()).unwrap_or((sent, sent));
    let items = envelopes.iter().map(|Envelope { plan, message, responder }| Item {
        key: plan.key.clone(),
        route: plan.route,
        operation: message.operation(deadline - responder.deadline),
    });
    let (items, first) = (items.collect(), &envelopes[0].plan);
    let (generation, document) = (first.generation, first.formed.ring.hash().0);
    let call = BatchCall { peers: &worker.peers, node, address, generation, document, deadline };
    let waiting: RefCell<Vec<_>> = RefCell::new(envelopes.into_iter().map(Some).collect());
    let mut call = pin!(call.send(items, |index, answer| {
        if let Some(envelope) = waiting.borrow_mut()[index].take() {
            worker.deliver(envelope, node, answer);
        }
    }));
    let mut alert = Some(earliest.min(sent + SLOW));
    let mut overdue = M::on_send(worker, node, earliest - sent).map(|delay| sent + delay);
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
        }
    }
    M::record_latency(worker, node, sent.elapsed());
}
