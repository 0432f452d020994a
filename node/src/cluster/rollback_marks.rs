//! Detects a volume that was restored to an older state. Every second a member increments a
//! counter, its *rollback mark*, stores it with the marks of its peers, and gossips it. At startup
//! it asks its peers for the mark that they remember of it. If that is higher than the stored one,
//! the volume was rolled back, and the node must first recover its consensus votes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::consensus::message::RollbackMarks;
use kvasir_core::consensus::{ConsensusMessage, Readiness, RollbackMark};
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::control::Control;
use super::publish::publish;
use super::{ballots, discard};
use crate::planted::{Bug, is_planted};

const ROLLED_BACK_REASON: &str = "the volume was rolled back to an older state, so acknowledged writes may be missing from \
     it. Its replicas must be rebuilt from other nodes: see `kvasir status`";

const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// How often peers are queried until the mark is confirmed.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a starting node waits for its peers before it serves its data.
const STARTUP_TIMEOUT_MS: u64 = 2_000;
/// How long after the first reply a node waits for the other members, before half of them suffice.
const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Replies that reveal no rollback. The acceptor votes once it has seen half of the members', so
/// they are held back while another member may still reveal one.
#[derive(Default)]
struct Confirmations {
    held: BTreeMap<NodeId, ConsensusMessage>,
    /// When the first query that got one was sent.
    since: Option<Instant>,
}

impl Confirmations {
    fn are_due(&self, others: &[NodeId]) -> bool {
        others.iter().all(|other| self.held.contains_key(other))
            || self.since.is_some_and(|since| since.elapsed() >= LATE_REPLY_TIMEOUT)
            || is_planted(Bug::ConfirmEarly)
    }
}

pub(super) async fn run(control: Rc<Control>) {
    let mut confirmations = Confirmations::default();
    loop {
        if control.failed.borrow().is_some() {
            return;
        }
        let epoch = control.views.load().epoch();
        advance_mark(&control).await;
        control.update_free_space().await;
        let readiness = control.acceptor.lock().await.readiness();
        match readiness {
            Readiness::NotMember => {}
            Readiness::Ready => {
                if !discard::determine_floor(&control).await {
                    return;
                }
            }
            Readiness::AwaitingMarks(missing) => {
                tracing::debug!(missing, "requesting this node's rollback mark from peers");
                query_peers(&control, &mut confirmations).await;
            }
            Readiness::Recovering => {
                if !discard::mark_stale(&control, ROLLED_BACK_REASON).await {
                    return;
                }
                query_peers(&control, &mut confirmations).await;
                ballots::recover(&control).await;
            }
        }
        let readiness = control.acceptor.lock().await.readiness();
        if readiness == Readiness::Ready && !control.confirmed.replace(true) {
            publish(&control);
        }
        let is_checked = !matches!(readiness, Readiness::AwaitingMarks(_) | Readiness::Recovering);
        let is_overdue = control.now_ms() >= STARTUP_TIMEOUT_MS && confirmations.held.is_empty();
        if control.starting.get() && (is_checked || is_overdue) {
            control.starting.set(false);
            publish(&control);
            // Wake the generation task, to check early whether this node has fallen behind.
            control.document_applied.notify_one();
        }
        if control.confirmed.get() {
            tokio::time::sleep(MARK_INTERVAL).await;
        } else {
            // Wake early for a new document. It may make this node a member, which cannot vote for
            // its first clients until its mark is confirmed.
            control.views.wait_for_epoch(epoch + 1, Instant::now() + QUERY_INTERVAL).await;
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

async fn query_peers(control: &Rc<Control>, confirmations: &mut Confirmations) {
    let (mark, others) = {
        let acceptor = control.acceptor.lock().await;
        let me = control.identity.node;
        let members = acceptor.newest().map(|d| d.members.keys().copied().collect::<Vec<_>>());
        let others: Vec<_> = members.unwrap_or_default().into_iter().filter(|m| *m != me).collect();
        (acceptor.state().own_mark(), others)
    };
    let silent = others.iter().filter(|other| !confirmations.held.contains_key(other));
    let send = silent.map(|other| (*other, ConsensusMessage::MarkQuery { mark })).collect();
    let sent_at = Instant::now();
    let mut replies = ballots::exchange(control, send);
    while let Some((from, message)) = replies.recv().await {
        if !reveals_rollback(&message, mark) {
            confirmations.held.insert(from, message);
            confirmations.since.get_or_insert(sent_at);
            continue;
        }
        ballots::handle_message(control, from, message).await;
        if is_recovering(control).await && !discard::mark_stale(control, ROLLED_BACK_REASON).await {
            return;
        }
    }
    if confirmations.are_due(&others) || is_recovering(control).await {
        for (from, message) in std::mem::take(&mut confirmations.held) {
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
