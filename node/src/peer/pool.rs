//! Calls to other nodes: one connection per (node, address, class), many calls on it at once.
//!
//! One `Peers` belongs to one worker thread. A connection is opened by the first call that needs it
//! and closed when nothing used it for a while; after a failure the address rests for a bounded,
//! growing, jittered time in which calls to it fail at once, unless the node there says hello meanwhile. What a caller learns is exact: *not
//! sent* means that no byte of the request left, so nothing was applied; once bytes may have left,
//! anything but an answer is *unknown*. This room never sends a request twice.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::{ClusterId, NodeId};
use tokio::time::{Instant, timeout_at};

use super::frame::{BODY_MAX_BYTES, Class, FrameKind, Header, Route};
use super::handshake::Me;
use super::link::{Answer, Link, LinkKey, Waiting};
use super::message::{Reply, Request};
use super::outbox::Parcel;
use super::shared::{CallError, PoolLimits, Shared};
use super::stats::{PeerStats, add};
use crate::world::Net;

/// Links that are remembered before those out of use are forgotten.
const LINKS_MAX: usize = 1024;

/// The connections of one worker thread to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(super) shared: Rc<Shared>,
    links: Rc<RefCell<BTreeMap<LinkKey, Rc<Link>>>>,
}

impl Peers {
    /// No connection yet. Calls spawn tasks on the current `LocalSet`. `seed` jitters the rests.
    pub fn new(
        net: Rc<dyn Net>,
        me: Me,
        limits: PoolLimits,
        stats: Arc<PeerStats>,
        seed: u64,
    ) -> Self {
        Self { shared: Rc::new(Shared::new(net, me, limits, stats, seed)), links: Rc::default() }
    }

    /// Asks a node and waits for its answer until the deadline. With no node id (a seed address)
    /// whoever answers at the address is asked.
    ///
    /// Dropping the future takes the request back if it was not sent yet; otherwise it may be
    /// applied.
    ///
    /// # Errors
    /// [`CallError`] says whether something may have been applied.
    pub async fn call(
        &self,
        node: impl Into<Option<NodeId>>,
        address: &str,
        route: impl Into<Option<Route>>,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        Ok(self.call_stamped(node, address, (route.into(), 0), &request, deadline).await?.reply)
    }

    /// As [`Self::call`], for what carries stored data or asks for it: the request is stamped with the
    /// generation of this node from before the data was read or minted, and the answer comes with that of
    /// the other node.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_stamped(
        &self,
        node: impl Into<Option<NodeId>>,
        address: &str,
        (route, generation): (Option<Route>, u64),
        request: &Request,
        deadline: Instant,
    ) -> Result<Answer, CallError> {
        let link = self.link(node.into(), address, request.class());
        let result = match self.start(&link, (route, generation), request, deadline) {
            Ok(mut waiting) => waiting.answer(deadline, self.shared.limits.silence).await,
            Err(error) => Err(error),
        };
        add(&self.shared.stats.calls_failed, usize::from(result.is_err()));
        result
    }

    /// Queues a request.
    pub(super) fn start(
        &self,
        link: &Rc<Link>,
        (route, generation): (Option<Route>, u64),
        request: &Request,
        deadline: Instant,
    ) -> Result<Waiting, CallError> {
        add(&self.shared.stats.calls, 1);
        if deadline <= Instant::now() {
            return Err(CallError::Deadline { sent: false });
        }
        let header =
            Header { route, generation, ..Header::plain(FrameKind::Request, request.class()) };
        self.post(link, header, body_of(request)?, Some(deadline))
    }

    /// Sends something that wants no answer. It may be lost, and nobody is told.
    pub fn notify(&self, node: impl Into<Option<NodeId>>, address: &str, request: Request) {
        let link = self.link(node.into(), address, request.class());
        let header = Header::plain(FrameKind::Notice, request.class());
        let deadline = Instant::now() + self.shared.limits.stall;
        let posted = body_of(&request)
            .and_then(|body| self.post(&link, header, body, Some(deadline)).map(Waiting::forget));
        if let Err(error) = posted {
            tracing::debug!(%address, notice = request.name(), "one-way message dropped: {error}");
        }
    }

    /// Queues one message and makes sure that somebody works on the queue.
    fn post(
        &self,
        link: &Rc<Link>,
        header: Header,
        body: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Waiting, CallError> {
        link.admit(&self.shared.me)?;
        let (count, bytes) = (self.shared.limits.queue_count, self.shared.limits.queue_bytes);
        let wants_answer = header.kind == FrameKind::Request;
        if wants_answer && !link.has_room(body.len(), count, bytes) {
            return Err(self.queue_full());
        }
        let request_id = link.next_id();
        let waiting = Waiting::new(link, request_id, body.len(), wants_answer);
        let parcel = Parcel { header: Header { request_id, ..header }, body, deadline };
        if !link.outbox.push(parcel, count, bytes) {
            return Err(self.queue_full());
        }
        link.start(&self.shared);
        Ok(waiting)
    }

    fn queue_full(&self) -> CallError {
        add(&self.shared.stats.queue_full, 1);
        CallError::NotSent("the queue to the node is full".to_string())
    }

    pub(super) fn link(&self, node: Option<NodeId>, address: &str, class: Class) -> Rc<Link> {
        let generation = self.shared.net.generation();
        let key = LinkKey { node, address: address.to_string(), class, generation };
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&key) {
            return link.clone();
        }
        let outdated = links.iter().filter(|(known, _)| known.generation != generation);
        outdated.for_each(|(_, link)| link.retire());
        if links.len() >= LINKS_MAX {
            links.retain(|_, link| link.in_use());
        }
        let link = Rc::new(Link::new(key.clone(), self.shared.stats.clone()));
        links.insert(key, link.clone());
        link
    }

    /// Says goodbye on every connection. Calls in flight end as unknown; later ones open anew.
    pub fn close(&self) {
        let links = std::mem::take(&mut *self.links.borrow_mut());
        for link in links.into_values() {
            link.end();
        }
    }

    /// The other cluster to which the node at this address belongs, if the last that answered
    /// there refused this node for that.
    pub fn other_cluster(&self, address: &str) -> Option<ClusterId> {
        let links = self.links.borrow();
        let there = links.values().filter(|link| link.address() == address);
        there.filter_map(|link| link.other_cluster()).next()
    }

    /// Connections that are open now.
    pub fn open_connections(&self) -> usize {
        self.links.borrow().values().filter(|link| link.is_open()).count()
    }
}

fn body_of(request: &Request) -> Result<Bytes, CallError> {
    let body = request.encode();
    if body.len() > BODY_MAX_BYTES {
        let length = body.len();
        return Err(CallError::NotSent(format!("{length} bytes exceed the frame size limit")));
    }
    Ok(body.into())
}

/// Waits for an answer, and settles what is known when none came.
impl Waiting {
    pub(super) async fn answer(
        &mut self,
        deadline: Instant,
        silence: Duration,
    ) -> Result<Answer, CallError> {
        match timeout_at(deadline, self.outcome()).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let sent = self.was_sent();
                if sent {
                    self.link().suspect(silence);
                }
                Err(CallError::Deadline { sent })
            }
        }
    }
}
