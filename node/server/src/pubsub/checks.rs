//! Asks the peers whether they have lost messages for this node's subscribers, and tells them when
//! this node stops, so that an orderly restart disconnects nobody else.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use tokio::time::{Instant, sleep};

use super::broker::{Broker, RETRY_PAUSE, is_listed, is_up, other_members, reports_losses};
use super::continuity::{Continuity, FailedCheck};
use crate::peer::pubsub::{PubSubReply, PubSubRequest};
use crate::replica::ClusterView;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits for its queues to empty, and then for its peers.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the boot nonce of a peer that is up according to gossip.
fn up_as(view: &ClusterView, node: NodeId) -> Option<u64> {
    view.members.get(&node).filter(|_| is_up(view, node)).map(|member| member.process.1)
}

impl Broker {
    /// Checks every peer that may publish, for as long as this node has subscribers.
    pub async fn check_peers(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let view = self.views.load();
            if self.hub.stats.subscribers.load(Relaxed) == 0 || !reports_losses(&view) {
                for (node, peer) in self.hub.peers().iter_mut() {
                    peer.continuity.on_idle(up_as(&view, *node));
                }
                continue;
            }
            let nodes = BTreeSet::from_iter(
                other_members(&view).filter(|node| is_up(&view, *node) || is_listed(&view, *node)),
            );
            let known = Vec::from_iter(self.hub.peers().keys().copied());
            for node in known.into_iter().filter(|node| !nodes.contains(node)) {
                self.hub.judge(node, Continuity::on_departure);
            }
            join_all(nodes.into_iter().map(|node| self.check(node, false, CHECK_TIMEOUT))).await;
        }
    }

    /// Asks a peer for its report. Returns whether it answered.
    pub(super) async fn check(&self, node: NodeId, invalidate: bool, timeout: Duration) -> bool {
        let reply = self.call(node, PubSubRequest::Check { invalidate }, timeout).await;
        let view = self.views.load();
        // A node that has not joined cannot publish.
        let may_publish =
            |continuity: &Continuity| is_listed(&view, node) || continuity.is_tracked();
        if let Some(PubSubReply::Checked(report)) = reply {
            self.hub.judge(node, |it| may_publish(it) && it.on_report(report));
            return true;
        }
        if is_up(&view, node) || is_listed(&view, node) {
            let member = view.members.get(&node);
            let check = FailedCheck {
                is_refused: member
                    .is_some_and(|it| self.peers.has_stopped_listening(&it.peer_address)),
                up_as: up_as(&view, node),
            };
            self.hub.judge(node, |it| may_publish(it) && it.on_failure(check, Instant::now()));
        }
        false
    }

    /// Notes that this worker's clients may publish, until [`Self::finish`].
    pub fn begin(&self) {
        self.hub.open_ports.fetch_add(1, SeqCst);
    }

    /// Forwards the queued messages. The last worker then makes the node's final reports.
    pub async fn finish(&self) {
        let deadline = Instant::now() + FAREWELL_TIMEOUT;
        let is_sending = || self.hub.peers().values().any(|peer| peer.is_sending);
        while is_sending() && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
        // A task that is still sending may end with this worker.
        for peer in self.hub.peers().values_mut().filter(|peer| peer.is_sending) {
            self.hub.record_loss(peer);
        }
        let view = self.views.load();
        if self.hub.open_ports.fetch_sub(1, SeqCst) == 1 && reports_losses(&view) {
            let farewell = |node| {
                let report = self.hub.report_for(node);
                self.call(node, PubSubRequest::Farewell(report), FAREWELL_TIMEOUT)
            };
            join_all(other_members(&view).filter(|node| is_up(&view, *node)).map(farewell)).await;
        }
    }
}
