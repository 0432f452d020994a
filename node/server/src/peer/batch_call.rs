//! Sends a batch to a peer, and delivers each item's reply as it arrives.

use std::rc::Rc;

use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::batch::BatchItem;
use super::frame::Class;
use super::link::{Link, PeerReply};
use super::message::{Refusal, Reply, Request};
use super::pool::Peers;
use super::shared::CallError;
use super::stats::add;

/// The destination of a batch, and the parameters that its items share.
pub struct BatchCall<'a> {
    pub peers: &'a Peers,
    pub node: NodeId,
    pub address: &'a str,
    /// This node's reclaim generation from before any of the data was read or assigned a dot.
    pub generation: u64,
    pub deadline: Instant,
}

impl BatchCall<'_> {
    /// Calls `deliver` exactly once per item, by the deadline. A failed call yields refusals.
    pub async fn send(&self, items: Vec<BatchItem>, mut deliver: impl FnMut(usize, PeerReply)) {
        let link = self.peers.link(Some(self.node), self.address, Class::Data);
        let mut pending = vec![true; items.len()];
        let outcome =
            self.exchange(&link, &Request::Batch(items), &mut pending, &mut deliver).await;
        add(&self.peers.shared.stats.calls_failed, usize::from(outcome.is_err()));
        let Some(refusal) = outcome.unwrap_or_else(|error| Some(error.into())) else { return };
        for index in (0..pending.len()).filter(|index| pending[*index]) {
            deliver(index, PeerReply { reply: Reply::Refused(refusal.clone()), generation: 0 });
        }
    }

    /// Delivers replies until no item is `pending`, or the peer refuses all remaining items.
    async fn exchange(
        &self,
        link: &Rc<Link>,
        request: &Request,
        pending: &mut [bool],
        deliver: &mut impl FnMut(usize, PeerReply),
    ) -> Result<Option<Refusal>, CallError> {
        let shared = &self.peers.shared;
        let mut waiting =
            self.peers.start(link, (None, self.generation), request, self.deadline)?;
        while pending.contains(&true) {
            let PeerReply { reply, generation } =
                waiting.wait_for_reply(self.deadline, shared.limits.silence).await?;
            let mut part = match &reply {
                Reply::Part(part) => &part[..],
                Reply::Refused(refusal) => return Ok(Some(refusal.clone())),
                other => return Ok(Some(other.unexpected())),
            };
            while !part.is_empty() {
                let (index, reply) = Reply::take_from(&mut part).map_err(|error| {
                    add(&shared.stats.bad_bodies, 1);
                    CallError::Unknown(format!("cannot decode the response: {error}"))
                })?;
                if pending.get_mut(index).is_some_and(std::mem::take) {
                    deliver(index, PeerReply { reply, generation });
                }
            }
        }
        Ok(None)
    }
}
