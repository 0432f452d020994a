//! Sends a batch in the protocol that the peer speaks, and hands out the reply to each item as it arrives.

use std::rc::Rc;

use futures_util::stream::{self, StreamExt};
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::batch::Item;
use super::frame::{Class, Route};
use super::link::{Answer, Link};
use super::message::{Refusal, Reply, Request};
use super::pool::Peers;
use super::shared::CallError;
use super::stats::add;
use super::v1;

/// Single-key requests of one batch that are in flight at once, in protocol 1.
const SINGLES_MAX: usize = 64;

/// Where a batch goes, and what its items have in common.
pub struct BatchCall<'a> {
    pub peers: &'a Peers,
    pub node: NodeId,
    pub address: &'a str,
    /// This node's generation from before any of the data was read or minted.
    pub generation: u64,
    /// Hash of the cluster document by which the items were routed.
    pub document: [u8; 32],
    pub deadline: Instant,
}

impl BatchCall<'_> {
    /// Calls `deliver` exactly once for the index of each item, by the deadline. A failed call is delivered as a refusal.
    pub async fn send(&self, mut items: Vec<Item>, mut deliver: impl FnMut(usize, Answer)) {
        let link = self.peers.link(Some(self.node), self.address, Class::Data);
        if link.protocol.get() > 1 {
            let mut open = vec![true; items.len()];
            let request = Request::Batch(items);
            let ended = self.exchange(&link, &request, &mut open, &mut deliver).await;
            add(&self.peers.shared.stats.calls_failed, usize::from(ended.is_err()));
            let Some(why) = ended.unwrap_or_else(|error| Some(error.into())) else { return };
            match (why, request) {
                // The batch was queued before the handshake showed that the peer cannot decode it.
                (Refusal::Malformed(_), Request::Batch(unread)) if link.protocol.get() == 1 => {
                    items = unread
                }
                (why, _) => {
                    let open = (0..open.len()).filter(|index| open[*index]);
                    return open.for_each(|index| deliver(index, refused(why.clone())));
                }
            }
        }
        Box::pin(self.send_v1(items, deliver)).await;
    }

    /// Delivers parts until no item is `open`, or the peer refuses all that are.
    async fn exchange(
        &self,
        link: &Rc<Link>,
        request: &Request,
        open: &mut [bool],
        deliver: &mut impl FnMut(usize, Answer),
    ) -> Result<Option<Refusal>, CallError> {
        let shared = &self.peers.shared;
        let mut waiting =
            self.peers.start(link, (None, self.generation), request, self.deadline)?;
        while open.contains(&true) {
            let Answer { reply, generation } =
                waiting.answer(self.deadline, shared.limits.silence).await?;
            let mut part = match &reply {
                Reply::Part(part) => &part[..],
                Reply::Refused(why) => return Ok(Some(why.clone())),
                other => return Ok(Some(other.unexpected())),
            };
            while !part.is_empty() {
                let (index, reply) = Reply::take_from(&mut part).map_err(|error| {
                    add(&shared.stats.bad_bodies, 1);
                    CallError::Unknown(format!("cannot decode the response: {error}"))
                })?;
                if open.get_mut(index).is_some_and(std::mem::take) {
                    deliver(index, Answer { reply, generation });
                }
            }
        }
        Ok(None)
    }

    async fn send_v1(&self, items: Vec<Item>, mut deliver: impl FnMut(usize, Answer)) {
        if let Some(request) = v1::combined(&items, self.document) {
            let Answer { reply, generation } = self.call(None, &request, self.deadline).await;
            if let Some(replies) = v1::split(reply, items.len()) {
                let replies = replies.into_iter().enumerate();
                return replies
                    .for_each(|(index, reply)| deliver(index, Answer { reply, generation }));
            }
        }
        let calls = stream::iter(items).enumerate().map(|(index, item)| async move {
            let (route, deadline) = (item.route, self.deadline - v1::early(&item));
            (index, self.call(Some(route), &v1::single(item), deadline).await)
        });
        let mut calls = calls.buffer_unordered(SINGLES_MAX);
        while let Some((index, answer)) = calls.next().await {
            deliver(index, answer);
        }
    }

    async fn call(&self, route: Option<Route>, request: &Request, deadline: Instant) -> Answer {
        let call = self.peers.call_stamped(
            self.node,
            self.address,
            (route, self.generation),
            request,
            deadline,
        );
        call.await.unwrap_or_else(|error| refused(error.into()))
    }
}

fn refused(why: Refusal) -> Answer {
    Answer { reply: Reply::Refused(why), generation: 0 }
}
