//! Notifies the nodes that watch keys of changes on this node, with one request in flight per node.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::id::NodeId;
use tokio::time::{Instant, interval, sleep_until};

use crate::peer::{Peers, Reply, Request};
use crate::replica::{SharedView, Watches};

/// The timeout of one attempt, and the interval between attempts.
const TIMEOUT: Duration = Duration::from_secs(1);
/// After this many attempts, the watcher relies on other owners or on its read at the timeout.
const ATTEMPTS_MAX: usize = 10;
const EXPIRE_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(watches: Arc<Watches>, views: Arc<SharedView>, peers: Rc<Peers>) {
    let (mut sending, mut busy, mut expiry) =
        (FuturesUnordered::new(), BTreeSet::new(), interval(EXPIRE_INTERVAL));
    loop {
        tokio::select! {
            biased;
            _ = expiry.tick() => watches.expire(Instant::now()),
            Some(node) = sending.next() => { busy.remove(&node); }
            () = watches.has_due.notified() => {}
        }
        for node in watches.due_nodes() {
            if node == views.peek(|view| view.me) {
                watches.wake(&watches.take_due(node));
            } else if busy.insert(node) {
                sending.push(send(&views, &peers, node, watches.take_due(node)));
            }
        }
    }
}

async fn send(views: &SharedView, peers: &Peers, node: NodeId, keys: Vec<u64>) -> NodeId {
    let request = Request::Changed(keys);
    for _ in 0..ATTEMPTS_MAX {
        let (view, deadline) = (views.load(), Instant::now() + TIMEOUT);
        if let Some(address) = view.reachable(node)
            && peers.call(node, address, None, request.clone(), deadline).await
                == Ok(Reply::Applied)
        {
            break;
        }
        sleep_until(deadline).await;
    }
    node
}
