//! How acceptors learn that the leader is alive, and that it has died.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_shard::{HEARTBEAT_MS, Suspicion};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use super::handle::{Input, ShardHandle};
use crate::peer::{CallError, Peers, Reply, Request};
use crate::replica::SharedView;

/// Heartbeats go on for this long while the member makes no progress.
const BUSY_MAX: Duration = Duration::from_secs(3);
/// How long a node takes to answer [`Request::Hold`].
pub const HOLD: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// Sends the heartbeats. It needs a thread of its own, so that a busy leader does not seem dead:
/// even the control thread waits for the store's locks while a large value is logged.
pub async fn send_heartbeats(handle: ShardHandle, views: Arc<SharedView>, peers: Peers) {
    views.wait_until(|| views.peek(|view| view.serial_databases() != 0)).await;
    let mut beat = interval(Duration::from_millis(HEARTBEAT_MS));
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        beat.tick().await;
        let heartbeat = handle.published().heartbeat.clone();
        let Some((message, nodes, _)) = heartbeat.filter(|(.., at)| at.elapsed() < BUSY_MAX) else {
            continue;
        };
        let view = views.load();
        for (node, member) in view.members.iter().filter(|(node, _)| nodes.contains(node)) {
            peers.notify(*node, &member.peer_address, Request::Heartbeat(message.clone()));
        }
    }
}

/// Keeps a call open at the leader. It fails at once when that process ends, and otherwise brings
/// the leader's backlog.
pub(super) async fn watch_leader(handle: ShardHandle, views: Arc<SharedView>, peers: Rc<Peers>) {
    loop {
        let view = views.load();
        let leader = handle.status().leader.and_then(|(node, _)| view.members.get_key_value(&node));
        let backlog = match leader {
            None => None,
            Some((node, _)) if *node == view.me => handle.backlog(),
            Some((node, member)) => {
                let deadline = Instant::now() + 2 * HOLD;
                match peers.call(*node, &member.peer_address, None, Request::Hold, deadline).await {
                    Ok(Reply::Backlog(backlog)) => backlog,
                    Ok(_) | Err(CallError::Deadline { .. }) => None,
                    Err(_) => {
                        handle.send(Input::ConnectionLost(*node));
                        None
                    }
                }
            }
        };
        match leader.zip(backlog) {
            Some(((node, _), backlog)) => {
                handle.published().report = Some((*node, backlog, Instant::now()));
            }
            None => handle.send(Input::NoLeaderAnswers),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Logs why this node stands or steps down. One that cannot reach a live leader stands again and again.
#[derive(Default)]
pub(super) struct SuspicionLog(Option<(Option<NodeId>, Instant)>);

impl SuspicionLog {
    pub fn write(&mut self, suspicion: Suspicion) {
        let subject = match suspicion {
            Suspicion::Silent { leader, .. } | Suspicion::Gone { leader } => Some(leader),
            Suspicion::NoMajority => None,
        };
        if self.0.is_some_and(|(last, at)| last == subject && at.elapsed() < LOG_PAUSE) {
            return;
        }
        self.0 = Some((subject, Instant::now()));
        match suspicion {
            Suspicion::Silent { leader, ms } => {
                warn!(%leader, ms, "the Redis journal's leader is silent; trying to take over");
            }
            Suspicion::Gone { leader } => {
                info!(%leader, "the Redis journal's leader has left; trying to take over");
            }
            Suspicion::NoMajority => {
                warn!("no majority of the Redis journal's nodes answers; no longer leading");
            }
        }
    }
}
