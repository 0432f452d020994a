//! The client side of the peer protocol: one connection per (node, address, class), with many
//! concurrent calls on each.
//!
//! Each worker thread has its own [`Peers`]. A connection is opened on first use and closed when
//! idle. After a failure, calls to the address fail immediately for a capped, jittered, exponential
//! backoff period, which ends early if the peer connects to this node.
//!
//! Errors are exact. *Not sent* means that no byte of the request was written, so nothing was
//! applied. Once bytes may have been written, any outcome other than a reply is *unknown*. This
//! module never sends a request twice.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::{ClusterId, NodeId};
use tokio::time::{Instant, timeout_at};

use super::frame::{BODY_MAX_BYTES, Class, FrameKind, Header, Route};
use super::handshake::LocalHello;
use super::link::{Link, LinkKey, PeerReply, PendingCall};
use super::message::{Reply, Request};
use super::outbox::OutgoingFrame;
use super::shared::{CallError, PoolContext, PoolLimits};
use super::stats::{PeerStats, add};
use crate::diagnosis::waits::{self, Cause};
use crate::world::Net;

/// Number of links above which unused ones are evicted.
const LINKS_MAX: usize = 1024;

/// The connections of one worker thread to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(super) shared: Rc<PoolContext>,
    links: Rc<RefCell<BTreeMap<LinkKey, Rc<Link>>>>,
}

impl Peers {
    /// Calls must run inside a `LocalSet`. `seed` seeds the backoff jitter.
    pub fn new(
        net: Rc<dyn Net>,
        me: LocalHello,
        limits: PoolLimits,
        stats: Arc<PeerStats>,
        seed: u64,
    ) -> Self {
        Self {
            shared: Rc::new(PoolContext::new(net, me, limits, stats, seed)),
            links: Rc::default(),
        }
    }

    /// Sends a request and waits for the reply until `deadline`. Without a node id, as for a seed
    /// address, any node at the address is accepted.
    ///
    /// Dropping the future cancels the request if it was not sent yet; otherwise it may still be
    /// applied. On failure, the [`CallError`] shows whether it may have been applied.
    pub async fn call(
        &self,
        node: impl Into<Option<NodeId>>,
        address: &str,
        route: impl Into<Option<Route>>,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, CallError> {
        Ok(self
            .call_with_generation(node, address, (route.into(), 0), &request, deadline)
            .await?
            .reply)
    }

    /// Like [`Self::call`], for requests that carry or fetch stored data. `generation` is this
    /// node's reclaim generation from before the data was read or assigned a dot.
    pub async fn call_with_generation(
        &self,
        node: impl Into<Option<NodeId>>,
        address: &str,
        (route, generation): (Option<Route>, u64),
        request: &Request,
        deadline: Instant,
    ) -> Result<PeerReply, CallError> {
        let (node, sent) = (node.into(), Instant::now());
        let link = self.link(node, address, request.class());
        let result = match self.start(&link, (route, generation), request, deadline) {
            Ok(mut pending) => pending.wait_for_reply(deadline, self.shared.limits.silence).await,
            Err(error) => Err(error),
        };
        waits::record(node.map_or(Cause::Peers, Cause::Peer), sent);
        add(&self.shared.stats.calls_failed, usize::from(result.is_err()));
        result
    }

    pub(super) fn start(
        &self,
        link: &Rc<Link>,
        (route, generation): (Option<Route>, u64),
        request: &Request,
        deadline: Instant,
    ) -> Result<PendingCall, CallError> {
        add(&self.shared.stats.calls, 1);
        if deadline <= Instant::now() {
            return Err(CallError::Deadline { sent: false });
        }
        let header =
            Header { route, generation, ..Header::plain(FrameKind::Request, request.class()) };
        self.enqueue(link, header, encode_body(request)?, Some(deadline))
    }

    /// Sends a one-way message, which may be lost silently.
    pub fn notify(&self, node: impl Into<Option<NodeId>>, address: &str, request: Request) {
        let link = self.link(node.into(), address, request.class());
        let header = Header::plain(FrameKind::Notice, request.class());
        let deadline = Instant::now() + self.shared.limits.stall;
        let queued = encode_body(&request).and_then(|body| {
            self.enqueue(&link, header, body, Some(deadline)).map(PendingCall::detach)
        });
        if let Err(error) = queued {
            tracing::debug!(%address, notice = request.name(), "one-way message dropped: {error}");
        }
    }

    fn enqueue(
        &self,
        link: &Rc<Link>,
        header: Header,
        body: Bytes,
        deadline: Option<Instant>,
    ) -> Result<PendingCall, CallError> {
        link.admit(&self.shared.me)?;
        let (count, bytes) = (self.shared.limits.queue_count, self.shared.limits.queue_bytes);
        let expects_reply = header.kind == FrameKind::Request;
        if expects_reply && !link.has_capacity(body.len(), count, bytes) {
            return Err(self.queue_full());
        }
        let request_id = link.next_id();
        let pending = PendingCall::new(link, request_id, body.len(), expects_reply);
        let frame = OutgoingFrame { header: Header { request_id, ..header }, body, deadline };
        if !link.outbox.push(frame, count, bytes) {
            return Err(self.queue_full());
        }
        link.start(&self.shared);
        Ok(pending)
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
        let outdated = links.iter().filter(|(existing, _)| existing.generation != generation);
        outdated.for_each(|(_, link)| link.retire());
        if links.len() >= LINKS_MAX {
            links.retain(|_, link| link.in_use());
        }
        let link = Rc::new(Link::new(key.clone(), self.shared.stats.clone()));
        links.insert(key, link.clone());
        link
    }

    /// Whether the node's data connection is open.
    pub fn is_connected(&self, node: NodeId, address: &str) -> bool {
        self.link(Some(node), address, Class::Data).is_open()
    }

    /// Whether anything has arrived on the node's data connection after `time`.
    pub fn has_responded_since(&self, node: NodeId, address: &str, time: Instant) -> bool {
        self.link(Some(node), address, Class::Data).has_received_since(time)
    }

    /// Closes every connection. Calls in flight get an unknown outcome; later calls reconnect.
    pub fn close(&self) {
        let links = std::mem::take(&mut *self.links.borrow_mut());
        for link in links.into_values() {
            link.close();
        }
    }

    /// Returns the cluster of the node at `address` if it refused this one as a foreign node.
    pub fn other_cluster(&self, address: &str) -> Option<ClusterId> {
        let links = self.links.borrow();
        let matching = links.values().filter(|link| link.address() == address);
        matching.filter_map(|link| link.other_cluster()).next()
    }

    /// Whether the node at `address` was found to be too old for the cluster's feature level, and
    /// has not responded since.
    pub fn is_too_old(&self, address: &str) -> bool {
        self.is_silent_since(address, Link::too_old_at)
    }

    /// Whether `address` has refused a connection, and not responded since.
    pub fn has_stopped_listening(&self, address: &str) -> bool {
        self.is_silent_since(address, Link::last_refused)
    }

    fn is_silent_since(&self, address: &str, event: fn(&Link) -> Option<Instant>) -> bool {
        let links = self.links.borrow();
        let matching = || links.values().filter(|link| link.address() == address);
        let last = matching().filter_map(|link| event(link)).max();
        last.is_some_and(|at| !matching().any(|link| link.has_received_since(at)))
    }

    pub fn open_connections(&self) -> usize {
        self.links.borrow().values().filter(|link| link.is_open()).count()
    }
}

fn encode_body(request: &Request) -> Result<Bytes, CallError> {
    let body = request.encode();
    if body.len() > BODY_MAX_BYTES {
        let length = body.len();
        return Err(CallError::NotSent(format!("{length} bytes exceed the frame size limit")));
    }
    Ok(body.into())
}

/// Waiting with a deadline. A timeout reports whether the request may have been sent.
impl PendingCall {
    pub(super) async fn wait_for_reply(
        &mut self,
        deadline: Instant,
        silence: Duration,
    ) -> Result<PeerReply, CallError> {
        match timeout_at(deadline, self.outcome()).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let sent = self.was_sent();
                if sent {
                    self.link().disconnect_if_silent(silence);
                }
                Err(CallError::Deadline { sent })
            }
        }
    }
}
