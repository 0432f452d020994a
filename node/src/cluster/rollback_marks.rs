//! Rollback detection: every second a member increments its rollback mark, stores it with the marks
//! of its peers, and gossips it. At startup it requests its own mark from its peers. If theirs is
//! higher than the stored one, the volume was rolled back and must first recover its consensus
//! votes.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::consensus::message::Marks;
use kvasir_core::consensus::{Mark, Message, Readiness};
use tokio::time::Instant;

use super::control::Control;
use super::publish::publish;
use super::{ballots, discard};

/// Why a node whose own mark is behind serves nothing.
const PUT_BACK: &str = "the volume was rolled back to an older state, so acknowledged writes may be missing from \
     it. Its replicas must be rebuilt from other nodes: see `kvasir status`";

const BEAT: Duration = Duration::from_secs(1);

/// Until the mark is confirmed, the others are asked this often.
const EAGER: Duration = Duration::from_millis(200);
/// How long a starting node waits for the others before it serves what it has.
const START_PATIENCE_MS: u64 = 2_000;

/// Runs until the node stops.
pub(super) async fn run(control: Rc<Control>) {
    loop {
        if control.failed.borrow().is_some() {
            return;
        }
        let epoch = control.views.load().epoch();
        beat(&control).await;
        control.look_at_room().await;
        let readiness = control.acceptor.lock().await.readiness();
        match readiness {
            Readiness::NotMember => {}
            Readiness::Ready => {
                if !discard::settle(&control).await {
                    return;
                }
            }
            Readiness::Unheard(missing) => {
                tracing::debug!(missing, "requesting this node's rollback mark from peers");
                ask_around(&control).await;
            }
            Readiness::Recovering => {
                if !discard::set_aside(&control, PUT_BACK).await {
                    return;
                }
                ask_around(&control).await;
                ballots::recover(&control).await;
            }
        }
        let readiness = control.acceptor.lock().await.readiness();
        if readiness == Readiness::Ready && !control.confirmed.replace(true) {
            publish(&control);
        }
        let heard = !matches!(readiness, Readiness::Unheard(_) | Readiness::Recovering);
        if control.starting.get() && (heard || control.now_ms() >= START_PATIENCE_MS) {
            control.starting.set(false);
            publish(&control);
            // Whether the others left this node behind is looked at before anybody asks it much.
            control.enforced.notify_one();
        }
        if control.confirmed.get() {
            tokio::time::sleep(BEAT).await;
        } else {
            // The next document may make this node a member, and its first clients need its vote.
            control.views.reach(epoch + 1, Instant::now() + EAGER).await;
        }
    }
}

async fn beat(control: &Control) {
    let marks = heard(control);
    let mut acceptor = control.acceptor.lock().await;
    let changed = acceptor.remember(&marks);
    let raised = acceptor.beat();
    if (changed || raised.is_some()) && !ballots::store_marks(control, &acceptor).await {
        return;
    }
    if let Some(mark) = raised {
        control.gossip.borrow_mut().set_mark(mark.count);
    }
}

/// What gossip says of the others' marks.
fn heard(control: &Control) -> Marks {
    let now = control.now_ms();
    let gossip = control.gossip.borrow();
    gossip
        .members(now)
        .into_iter()
        .filter(|m| !m.me)
        .map(|m| {
            let epoch = m.document.map_or(0, |d| d.epoch);
            (m.id, Mark { count: m.remembered_mark, epoch })
        })
        .collect()
}

async fn ask_around(control: &Rc<Control>) {
    let (mark, others) = {
        let acceptor = control.acceptor.lock().await;
        let me = control.identity.node;
        let members = acceptor.newest().map(|d| d.members.keys().copied().collect::<Vec<_>>());
        let others: Vec<_> = members.unwrap_or_default().into_iter().filter(|m| *m != me).collect();
        (acceptor.state().own_mark(), others)
    };
    let send = others.into_iter().map(|other| (other, Message::MarkQuery { mark })).collect();
    let mut answers = ballots::exchange(control, send);
    while let Some((from, message)) = answers.recv().await {
        ballots::feed(control, from, message).await;
        let readiness = control.acceptor.lock().await.readiness();
        if readiness == Readiness::Recovering && !discard::set_aside(control, PUT_BACK).await {
            return;
        }
    }
}
