//! Detects a volume that was restored to an older state. Every second a member increments a
//! counter, its *rollback mark*, stores it with the marks of its peers, and gossips it. At startup
//! it asks its peers for the mark that they remember of it. If that is higher than the stored one,
//! the volume was rolled back, and the node must first recover its consensus votes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::consensus::message::RollbackMarks;
use kvasir_core::consensus::{
    ConsensusMessage, Readiness, RollbackMark, mark_reports_before_voting,
};
use kvasir_core::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::control::Control;
use super::publish::publish;
use super::{ballots, discard};
use crate::planted::{Bug, is_planted};

const ROLLED_BACK_REASON: &str = "the volume was rolled back to an older state, so acknowledged writes may be missing from \
     it. Its replicas must be rebuilt from other nodes: see `kvasir status`";

const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// How often peers are queried until the mark is confirmed.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member that has just started or joined waits for its peers before it serves.
const STARTUP_TIMEOUT_MS: u64 = 2_000;
/// How long a node waits for the other members once half of them have confirmed its mark.
const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

type Reply = (NodeId, ConsensusMessage);

/// The queries for this node's mark. They outlive a round, so that a frozen peer delays no other.
struct Queries {
    sender: mpsc::UnboundedSender<Reply>,
    replies: mpsc::UnboundedReceiver<Reply>,
    /// Replies that reveal no rollback. The acceptor would vote after half of the members', so they
    /// are held back while another member may still reveal one.
    confirmations: BTreeMap<NodeId, ConsensusMessage>,
    /// When the wait for the other members ends.
    deadline: Option<Instant>,
}

impl Queries {
    fn new() -> Self {
        let (sender, replies) = mpsc::unbounded_channel();
        Self { sender, replies, confirmations: BTreeMap::new(), deadline: None }
    }

    fn confirmed_by(&self, peers: &[NodeId]) -> usize {
        peers.iter().filter(|peer| self.confirmations.contains_key(peer)).count()
    }

    fn awaits_late_replies(&self) -> bool {
        self.deadline.is_some() && !self.confirmations.is_empty()
    }
}

pub(super) async fn run(control: Rc<Control>) {
    let mut queries = Queries::new();
    let mut member_since_ms = 0;
    loop {
        if control.failed.borrow().is_some() {
            return;
        }
        let epoch = control.views.load().epoch();
        advance_mark(&control).await;
        let readiness = control.acceptor.lock().await.readiness();
        let next_round = Instant::now() + QUERY_INTERVAL;
        match readiness {
            Readiness::NotMember => {}
            Readiness::Ready => {
                if !discard::determine_floor(&control).await {
                    return;
                }
            }
            Readiness::AwaitingMarks(missing) => {
                tracing::debug!(missing, "requesting this node's rollback mark from peers");
                query_peers(&control, &mut queries, next_round).await;
            }
            Readiness::Recovering => {
                if !discard::mark_stale(&control, ROLLED_BACK_REASON).await {
                    return;
                }
                query_peers(&control, &mut queries, next_round).await;
                ballots::recover(&control).await;
            }
        }
        let readiness = control.acceptor.lock().await.readiness();
        if readiness == Readiness::Ready && !control.confirmed.replace(true) {
            publish(&control);
        }
        // The wait begins with membership, or a new member would be ready yet unable to vote.
        let is_checked = match readiness {
            Readiness::NotMember => {
                member_since_ms = control.now_ms();
                is_planted(Bug::ReadyBeforeVoting)
            }
            _ => readiness == Readiness::Ready,
        };
        let is_overdue = control.now_ms() >= member_since_ms + STARTUP_TIMEOUT_MS
            && !queries.awaits_late_replies();
        if control.starting.get() && (is_checked || is_overdue) {
            control.starting.set(false);
            publish(&control);
            // Wake the generation task, to check early whether this node has fallen behind.
            control.document_applied.notify_one();
        }
        if control.confirmed.get() {
            tokio::time::sleep(MARK_INTERVAL).await;
        } else {
            // Wake early for a new document. It may make this node a member, which does not serve
            // until its mark is confirmed.
            control.views.wait_for_epoch(epoch + 1, next_round).await;
        }
    }
}

async fn advance_mark(control: &Control) {
    let marks = peer_marks(control);
    let mut acceptor = control.acceptor.lock().await;
    let changed = acceptor.remember_marks(&marks);
    let raised = acceptor.tick_mark();
    control.awaits_era.set(acceptor.state().era_vote.is_some());
    if (changed || raised.is_some()) && !ballots::persist_marks(control, &acceptor).await {
        return;
    }
    if let Some(mark) = raised {
        control.gossip.borrow_mut().set_mark(mark.count);
    }
}

fn peer_marks(control: &Control) -> RollbackMarks {
    let now = control.now_ms();
    let gossip = control.gossip.borrow();
    gossip
        .members(now)
        .into_iter()
        .filter(|m| !m.is_local)
        .map(|m| {
            let epoch = m.document.map_or(0, |d| d.epoch);
            (m.id, RollbackMark { count: m.remembered_mark, epoch })
        })
        .collect()
}

async fn query_peers(control: &Rc<Control>, queries: &mut Queries, until: Instant) {
    let (mark, others) = {
        let acceptor = control.acceptor.lock().await;
        let me = control.identity.node;
        let members = acceptor.newest().map(|d| d.members.keys().copied().collect::<Vec<_>>());
        let others: Vec<_> = members.unwrap_or_default().into_iter().filter(|m| *m != me).collect();
        (acceptor.state().own_mark(), others)
    };
    let silent = others.iter().filter(|other| !queries.confirmations.contains_key(other));
    let send = silent.map(|other| (*other, ConsensusMessage::MarkQuery { mark })).collect();
    ballots::dispatch(control, send, &queries.sender);
    while queries.confirmed_by(&others) < others.len()
        && let Ok(Some((from, message))) = timeout_at(until, queries.replies.recv()).await
    {
        if !reveals_rollback(&message, mark) {
            queries.confirmations.insert(from, message);
            continue;
        }
        ballots::handle_message(control, from, message).await;
        if is_recovering(control).await && !discard::mark_stale(control, ROLLED_BACK_REASON).await {
            return;
        }
    }
    let confirmed = queries.confirmed_by(&others);
    if confirmed >= mark_reports_before_voting(others.len() + 1) {
        queries.deadline.get_or_insert(Instant::now() + LATE_REPLY_TIMEOUT);
    }
    let is_due = confirmed == others.len()
        || queries.deadline.is_some_and(|deadline| deadline <= Instant::now())
        || is_planted(Bug::ConfirmEarly);
    if is_due || is_recovering(control).await {
        for (from, message) in std::mem::take(&mut queries.confirmations) {
            ballots::handle_message(control, from, message).await;
        }
    }
}

fn reveals_rollback(reply: &ConsensusMessage, own: RollbackMark) -> bool {
    matches!(reply, ConsensusMessage::MarkAnswer { remembered: Some(mark), .. } if mark.count > own.count)
}

async fn is_recovering(control: &Control) -> bool {
    control.acceptor.lock().await.readiness() == Readiness::Recovering
}
