//! The I/O around the Paxos ballots for the cluster document. Persists the acceptor's state before
//! any message is sent, transports messages, and runs the rounds for forming, proposing and
//! recovering.
//!
//! A member that cannot persist its votes must not continue, so the control thread reports the
//! failure and the node stops.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_admin_api::location;
use kvasir_core::consensus::{
    Acceptor, AcceptorStep, BootstrapAttempt, BootstrapOutcome, ConsensusMessage, Proposer,
    Recovery, RecoveryOutcome, RoundOutcome, StartError, Term, back_off_ms,
};
use kvasir_core::gossip::DocumentId;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{Document, SealedDocument};
use rand::Rng;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::control::Control;
use super::errors::ProposeError;
use super::publish::publish;
use super::{cleanup, era_start, identity, tenure_start};
use crate::peer::{Refusal, Reply, Request};
use crate::replica::FormedCluster;

const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The total time limit of a change, including retries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Persists the acceptor's state. On false, the node must stop without sending anything.
pub(super) async fn persist(control: &Control, acceptor: &Acceptor) -> bool {
    // A node reads this file first, so one that is too old leaves the volume untouched.
    let state = acceptor.state();
    control
        .replace_in(&control.files.at_level(state.feature_level()), identity::FILE, state.encode())
        .await
}

/// Persists only the rollback marks. On false, the node must stop without sending anything.
pub(super) async fn persist_marks(control: &Control, acceptor: &Acceptor) -> bool {
    control.replace_file(identity::MARKS_FILE, acceptor.state().encode_marks()).await
}

/// Applies the stored document at startup.
pub(super) async fn restore(control: &Control) {
    let mut acceptor = control.acceptor.lock().await;
    control.gossip.borrow_mut().set_mark(acceptor.state().mark);
    let Some(document) = acceptor.newest().cloned() else { return };
    control.stale_data.note_stored_document(&document, control.identity.node);
    if prepare_document(control, &mut acceptor, &document).await {
        warn_of_changed_location(control, &document);
        apply_document(control, document);
    }
}

fn warn_of_changed_location(control: &Control, document: &Document) {
    let members = control.gossip.borrow().members(control.now_ms());
    let me = members.iter().find(|member| member.is_local);
    if let Some((listed, me)) = document.members.get(&control.identity.node).zip(me)
        && let Some(advice) = location::advice(me.id, &location::changes(listed, &me.labels))
    {
        tracing::warn!("{advice}");
    }
}

/// Prepares the local data for a chosen, persisted document. Returns false if the node must stop.
async fn prepare_document(
    control: &Control,
    acceptor: &mut Acceptor,
    document: &SealedDocument,
) -> bool {
    if let Some(vote) = acceptor.take_era_vote()
        && !(era_start::prepare(control, document, vote).await && persist(control, acceptor).await)
    {
        return false;
    }
    tenure_start::prepare(control, document).await
        && cleanup::record_outgoing(control, document).await
}

/// Applies and gossips a chosen, persisted document.
fn apply_document(control: &Control, document: SealedDocument) {
    let id = DocumentId { epoch: document.epoch, hash: document.hash().0 };
    {
        let mut gossip = control.gossip.borrow_mut();
        gossip.set_cluster(document.cluster_id);
        gossip.pin(document.members.keys().copied().collect());
        gossip.set_document(Some(id));
    }
    control.me.require_level(document.feature_level);
    control.me.set_document(document.cluster_id, document.epoch, document.hash().0);
    tracing::info!(epoch = document.epoch, hash = %document.hash(), "cluster document applied");
    control.replica.adopt(&document);
    control.arrivals.borrow_mut().update(&document, control.identity.node);
    *control.formed.borrow_mut() = Some(Arc::new(FormedCluster::new(document)));
    control.closed.replace(Arc::default());
    control.awaits_era.set(false);
    control.document_applied.notify_one();
    publish(control);
}

/// Persists the state that a step changed, then applies its effects and returns its reply.
async fn finish_step(
    control: &Control,
    acceptor: &mut Acceptor,
    step: AcceptorStep,
) -> Option<ConsensusMessage> {
    if let Some(refused) = &step.refused {
        tracing::warn!(%refused, "rejected a cluster document");
    }
    if step.persist && !persist(control, acceptor).await {
        return None;
    }
    if step.persist {
        control.gossip.borrow_mut().set_mark(acceptor.state().mark);
    }
    if let Some(document) = step.adopted {
        if !prepare_document(control, acceptor, &document).await {
            return None;
        }
        apply_document(control, document);
    }
    step.reply
}

/// Drops a vote for a first document that has lost. A node gossips a cluster ID only after it has
/// stored a chosen document.
fn drop_void_vote(control: &Control, acceptor: &mut Acceptor) {
    if acceptor.state().init.is_some() {
        let members = control.gossip.borrow().members(control.now_ms());
        for member in members.iter().filter(|member| !member.cluster.is_nil()) {
            acceptor.observe_cluster_of(member.id, member.cluster);
        }
    }
}

pub(super) async fn handle_message(
    control: &Control,
    from: NodeId,
    message: ConsensusMessage,
) -> Option<ConsensusMessage> {
    let mut acceptor = control.acceptor.lock().await;
    drop_void_vote(control, &mut acceptor);
    let step = acceptor.handle(from, message);
    finish_step(control, &mut acceptor, step).await
}

/// Adopts a chosen document. Returns whether this node has now applied it or a newer one.
pub(super) async fn adopt(control: &Control, document: SealedDocument) -> bool {
    let epoch = document.epoch;
    let _pending = control.pending_documents.begin(epoch);
    if control.formed.borrow().is_none() {
        control.found_members.replace(Some(Arc::new(document.members.keys().copied().collect())));
    }
    let mut acceptor = control.acceptor.lock().await;
    drop_void_vote(control, &mut acceptor);
    let step = acceptor.adopt(document);
    finish_step(control, &mut acceptor, step).await;
    drop(acceptor);
    control.epoch() >= epoch
}

/// Like [`adopt`], for an encoded document from another node.
pub(super) async fn learn(control: &Control, bytes: &[u8]) -> bool {
    match serde_json::from_slice::<Document>(bytes) {
        Ok(document) => adopt(control, SealedDocument::new(document)).await,
        Err(error) => {
            tracing::warn!(%error, "rejected a cluster document that cannot be decoded");
            false
        }
    }
}

pub(super) async fn handle_request(control: &Control, from: NodeId, body: &[u8]) -> Reply {
    match serde_json::from_slice::<ConsensusMessage>(body) {
        Ok(message) => match handle_message(control, from, message).await {
            Some(reply) => Reply::Message(encode(&reply)),
            None => Reply::Message(Bytes::new()),
        },
        Err(error) => Reply::Refused(Refusal::Malformed(format!("consensus message: {error}"))),
    }
}

fn encode(message: &ConsensusMessage) -> Bytes {
    serde_json::to_vec(message).expect("messages are plain data with string keys").into()
}

/// Sends each message in its own task, and yields the replies as they arrive. Messages to this node
/// go to its own acceptor.
pub(super) fn exchange(
    control: &Rc<Control>,
    send: Vec<(NodeId, ConsensusMessage)>,
) -> mpsc::UnboundedReceiver<(NodeId, ConsensusMessage)> {
    let (replies, receiver) = mpsc::unbounded_channel();
    dispatch(control, send, &replies);
    receiver
}

/// Like [`exchange`], with a channel of the caller.
pub(super) fn dispatch(
    control: &Rc<Control>,
    send: Vec<(NodeId, ConsensusMessage)>,
    replies: &mpsc::UnboundedSender<(NodeId, ConsensusMessage)>,
) {
    for (node, message) in send {
        let (control, replies) = (control.clone(), replies.clone());
        tokio::task::spawn_local(async move {
            if let Some(reply) = send_message(&control, node, message).await {
                // The round may be over.
                let _ = replies.send((node, reply));
            }
        });
    }
}

async fn send_message(
    control: &Control,
    node: NodeId,
    message: ConsensusMessage,
) -> Option<ConsensusMessage> {
    if node == control.identity.node {
        return handle_message(control, node, message).await;
    }
    let address = control.gossip.borrow().peer_address(node).map(str::to_string)?;
    let deadline = Instant::now() + ROUND_TIMEOUT;
    let request = Request::Ballot(encode(&message));
    match control.peers.call(Some(node), &address, None, request, deadline).await {
        Ok(Reply::Message(body)) if !body.is_empty() => serde_json::from_slice(&body).ok(),
        Ok(_) => None,
        Err(error) => {
            tracing::debug!(%node, %error, "no response to a consensus message");
            None
        }
    }
}

#[derive(Debug, Clone)]
pub enum FormError {
    Outcome(BootstrapOutcome),
    /// These nodes (empty if unknown) did not respond in time. The same document may be retried.
    NoResponse(Vec<NodeId>),
}

/// Forms a cluster with `document`, or resumes with the first document that it accepted earlier.
pub async fn form(
    control: &Rc<Control>,
    document: SealedDocument,
) -> Result<SealedDocument, FormError> {
    let resumed = BootstrapAttempt::resume(&*control.acceptor.lock().await);
    let (mut forming, send) = resumed.unwrap_or_else(|| BootstrapAttempt::start(document));
    let mut replies = exchange(control, send);
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while let Ok(Some((from, message))) = tokio::time::timeout_at(deadline, replies.recv()).await {
        let (send, outcome) = forming.receive(from, message);
        // Each phase has its own channel, which closes once all of its calls have ended.
        if !send.is_empty() {
            replies = exchange(control, send);
        }
        match outcome {
            Some(
                BootstrapOutcome::Formed(document) | BootstrapOutcome::AlreadyFormed(document),
            ) => {
                adopt(control, document.clone()).await;
                return Ok(document);
            }
            Some(other) => return Err(FormError::Outcome(other)),
            None => {}
        }
    }
    Err(FormError::NoResponse(forming.pending_nodes()))
}

/// Proposes a child (successor) of the newest document and waits for the outcome.
pub async fn propose(
    control: &Rc<Control>,
    candidate: SealedDocument,
) -> Result<SealedDocument, ProposeError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let (mut outbid_by, mut outcome_unknown) = (None, false);
    for attempt in 1.. {
        match run_round(control, &candidate, outbid_by).await? {
            RoundOutcome::Chosen(document) => {
                adopt(control, document.clone()).await;
                let ours = document.hash() == candidate.hash();
                return if ours { Ok(document) } else { Err(ProposeError::Stale(document)) };
            }
            RoundOutcome::Stale(newest) => {
                adopt(control, newest.clone()).await;
                let ours = newest.hash() == candidate.hash();
                return if ours { Ok(newest) } else { Err(ProposeError::Stale(newest)) };
            }
            RoundOutcome::Illegal { code, detail } => {
                return Err(ProposeError::Illegal { code, detail });
            }
            RoundOutcome::Fork { node, .. } => return Err(ProposeError::Fork(node)),
            RoundOutcome::NoMajority { outbid, may_be_chosen } => {
                outbid_by = outbid_by.max(outbid);
                outcome_unknown |= may_be_chosen;
            }
        }
        let random = control.rng.borrow_mut().next_u64();
        let retry_at = Instant::now() + Duration::from_millis(back_off_ms(attempt, random));
        if retry_at >= deadline {
            break;
        }
        tokio::time::sleep_until(retry_at).await;
    }
    Err(ProposeError::NoMajority { may_be_chosen: outcome_unknown })
}

async fn run_round(
    control: &Rc<Control>,
    candidate: &SealedDocument,
    outbid_by: Option<Term>,
) -> Result<RoundOutcome, ProposeError> {
    let started = {
        let mut acceptor = control.acceptor.lock().await;
        let started = Proposer::start(&mut acceptor, candidate.clone(), outbid_by);
        if started.is_ok() && !persist(control, &acceptor).await {
            return Err(ProposeError::NoMajority { may_be_chosen: false });
        }
        started
    };
    let (mut proposer, send) = match started {
        Ok(started) => started,
        Err(StartError::NoCluster) => return Err(ProposeError::NoCluster),
        Err(StartError::Stale(newest)) => return Ok(RoundOutcome::Stale(newest)),
        Err(StartError::Illegal(illegal)) => {
            let code = illegal.code().to_string();
            return Ok(RoundOutcome::Illegal { code, detail: illegal.to_string() });
        }
        Err(StartError::NotReady(_)) => {
            return Ok(RoundOutcome::NoMajority { outbid: None, may_be_chosen: false });
        }
    };
    let (sender, mut replies) = mpsc::unbounded_channel();
    dispatch(control, send, &sender);
    let deadline = Instant::now() + ROUND_TIMEOUT;
    while let Ok(Some((from, message))) = tokio::time::timeout_at(deadline, replies.recv()).await {
        let step = proposer.receive(from, message);
        dispatch(control, step.send, &sender);
        if let Some(outcome) = step.outcome {
            return Ok(outcome);
        }
    }
    Ok(proposer.give_up())
}

/// Raises this node's boot number above a later one that peers remember, at most once per boot. A
/// second conflict means that another process is running on a clone of the volume, and an operator
/// must stop one of the two.
pub(super) fn raise_boot(control: &Rc<Control>, remembered_boot: u64) {
    if control.boot_raised.replace(true) {
        return;
    }
    let control = control.clone();
    tokio::task::spawn_local(async move {
        let mut acceptor = control.acceptor.lock().await;
        acceptor.raise_boot(remembered_boot);
        let boot = acceptor.state().boot;
        if persist(&control, &acceptor).await {
            control.gossip.borrow_mut().adopt_boot(boot);
            tracing::warn!(boot, "peers remember a later boot; raising the boot number");
        }
    });
}

/// Tries once to recover the votes that this member lost in a rollback. The caller retries.
pub(super) async fn recover(control: &Rc<Control>) {
    let (mut recovery, send) = {
        let mut acceptor = control.acceptor.lock().await;
        let Some(started) = Recovery::start(&mut acceptor, None) else { return };
        if !persist(control, &acceptor).await {
            return;
        }
        started
    };
    // This repeats five times a second. That the volume is stale is logged once, as an error.
    tracing::debug!(term = ?recovery.term(), "this volume was rolled back; recovering its consensus votes");
    let mut replies = exchange(control, send);
    while let Some((from, message)) = replies.recv().await {
        let mut acceptor = control.acceptor.lock().await;
        let step = recovery.receive(&mut acceptor, from, message);
        finish_step(control, &mut acceptor, step.acceptor).await;
        match step.outcome {
            Some(RecoveryOutcome::Recovered) => {
                tracing::info!("consensus votes recovered");
                return;
            }
            Some(RecoveryOutcome::Retry(_)) => return,
            None => {}
        }
    }
}
