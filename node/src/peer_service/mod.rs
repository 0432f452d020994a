//! Peer request handler: checks that both nodes use the same partition entry, dispatches the
//! request, and maps errors to refusals.

mod anti_entropy;
mod batch;
mod v1;

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_core::hinted_handoff::Pace;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Node;
use kvasir_core::reclaim::{PROTOCOL, ReclaimRequest};
use kvasir_core::ring::Partition;
use kvasir_core::usage::Selection;
use kvasir_core::version::SiblingSet;

use tokio::time::Instant;

use crate::cluster::ControlHandle;
use crate::coordinator::Worker;
use crate::coordinator::wire::Answer;
use crate::edge::http::stats::HttpStats;
use crate::peer::{
    Hello, Incoming, Inspection, Item, PeerHandler, Refusal, Replies, Reply, Request, Route, Scan,
    ScriptRequest,
};
use crate::planted::Bug;
use crate::pubsub::Hub;
use crate::replica::{Duty, Holder, Moving, Pass, View, moving};

/// How long a request waits for a document that its sender knows already.
const ON_ITS_WAY: Duration = Duration::from_millis(500);

/// Answers [`Request::Inspect`].
pub type Inspector = Box<dyn Fn(Inspection) -> LocalBoxFuture<'static, Result<Bytes, Refusal>>>;

/// Answers the peers of one worker.
pub struct Handler {
    /// The coordinator of this worker.
    pub worker: Rc<Worker>,
    /// The control thread.
    pub control: ControlHandle,
    /// This node as one of the owners that reclaim asks.
    pub holder: Arc<Holder>,
    pub pubsub: Arc<Hub>,
    /// What this node did for the moves of its partitions.
    pub moving: Arc<Moving>,
    /// What clients of this node wait, for the pace of copies.
    pub http: Arc<HttpStats>,
    /// How fast this node takes things back, shared by all workers.
    pub pace: Arc<Mutex<Pace>>,
    /// From when the pace counts.
    pub started: Instant,
    /// Requests that other nodes sent for their clients, counted by all workers.
    pub served: Arc<AtomicU64>,
    /// The admin side of this node.
    pub inspector: Inspector,
}

/// Who sent stored data, by which entry it was routed, and the generation that it is stamped with.
#[derive(Clone, Copy)]
struct Sent {
    from: NodeId,
    route: Option<Route>,
    stamp: u64,
}

impl PeerHandler for Handler {
    fn handle(&self, from: NodeId, request: Request, head: Incoming) -> LocalBoxFuture<'_, Reply> {
        Box::pin(self.answer(from, request, head))
    }

    fn handle_batch(&self, from: NodeId, items: Vec<Item>, head: Incoming) -> Replies<'_> {
        Box::pin(self.serve(from, items, head).flatten_stream())
    }

    fn generation(&self) -> u64 {
        self.worker.replica.generation().now()
    }

    fn only_tells(&self, reply: &Reply) -> bool {
        let Reply::Coordinated(answer) = reply else { return false };
        matches!(postcard::from_bytes(answer), Ok(Answer::Get(_)))
    }

    fn carries_its_id(&self, hello: &Hello) -> bool {
        let view = self.worker.views.load();
        view.members.get(&hello.node).is_none_or(|known| known.may_be((hello.boot, hello.start)))
    }

    fn takes_repeats(&self) -> bool {
        self.worker.planted.is(Bug::TakeRepeats)
    }
}

impl Handler {
    /// Answers one question. Never fails: what goes wrong is a [`Reply::Refused`].
    async fn answer(&self, from: NodeId, request: Request, head: Incoming) -> Reply {
        let Incoming { route, deadline, generation, .. } = head;
        let sent = Sent { from, route, stamp: generation };
        let for_clients = matches!(request, Request::Scan(_) | Request::Sum(_));
        self.served.fetch_add(u64::from(for_clients), Ordering::Relaxed);
        let done = match request {
            Request::Gossip(_) | Request::Ballot(_) | Request::FetchDocument { .. } => {
                Ok(self.control.ask(from, request).await)
            }
            Request::Scan(scan) => self.scan(sent, scan, deadline).await,
            Request::Sum(part) => self.sum(sent, part).await,
            Request::Repair(body) => self.repair(sent, &body).await,
            Request::Reclaim(body) => self.reclaim(sent, &body).await,
            Request::CopyRange { partition, since, from: at } => {
                self.give((partition, since, from), at).await
            }
            Request::MoveReport => self.report_moves(),
            Request::Usage { epoch, selection } => self.usage(from, epoch, &selection).await,
            Request::Script(request) => self.script(from, request),
            Request::PubSub(request) => Ok(Reply::PubSub(self.pubsub.serve(from, request).await)),
            Request::Changed(keys) => {
                self.worker.watches.wake(&keys);
                Ok(Reply::Applied)
            }
            Request::Inspect(inspection) => match self.listed(from) {
                Ok(()) => (self.inspector)(inspection).await.map(Reply::Message),
                Err(why) => Err(why),
            },
            about_keys => self.serve_v1(from, about_keys, head).await,
        };
        done.unwrap_or_else(Reply::Refused)
    }

    /// A piece of this node's copy of a partition that moves to the asker.
    async fn give(
        &self,
        to: (Partition, u64, NodeId),
        from: Option<Bytes>,
    ) -> Result<Reply, Refusal> {
        let (views, me) = (&self.worker.views, self.worker.views.load().me);
        let rate = self.moving.tally.giving.rate();
        let piece = self.worker.replica.piece((views, me), to, from, rate).await;
        let piece = piece?;
        let Some((entries, next)) = piece else {
            let why = "this replica cannot be streamed to the requesting node now";
            return Err(Refusal::NotServing(why.to_string()));
        };
        let (weight, piece) = (moving::weight(&entries), (entries, next));
        let (tally, checksum) = (&self.moving.tally, moving::checksum(&piece));
        tally.giving.traffic.piece(weight);
        let pause_ms = tally.pause(&tally.giving, weight, self.http.waited());
        let (entries, next) = piece;
        Ok(Reply::Piece { entries, next, checksum, pause_ms })
    }

    /// A response also confirms that this node refuses requests from before the clears of that epoch.
    async fn usage(
        &self,
        from: NodeId,
        epoch: u64,
        selection: &Selection,
    ) -> Result<Reply, Refusal> {
        let Worker { views, replica, standins, .. } = &*self.worker;
        if views.load().epoch() < epoch {
            self.control.pull(from, epoch);
        }
        match views.reach(epoch, Instant::now() + ON_ITS_WAY).await {
            true => {
                Ok(Reply::Usage(Box::new(replica.usage_report(&views.load(), standins, selection))))
            }
            false => Err(Refusal::BehindSender { epoch: views.load().epoch() }),
        }
    }

    fn script(&self, from: NodeId, request: ScriptRequest) -> Result<Reply, Refusal> {
        self.listed(from)?;
        let scripts = &self.worker.serial.scripts;
        Ok(Reply::Script(match request {
            ScriptRequest::Get(sha) => scripts.get(&sha),
            ScriptRequest::Flush => {
                scripts.clear();
                None
            }
        }))
    }

    fn report_moves(&self) -> Result<Reply, Refusal> {
        let worker = &self.worker;
        let report = self.moving.report(&worker.views, worker.replica.store());
        let bytes = postcard::to_allocvec(&report)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the report: {e}")))?;
        Ok(Reply::MoveReport(bytes.into()))
    }

    /// A page of a partition: of what this node owns there, or of what it keeps for its owners.
    async fn scan(&self, sent: Sent, scan: Scan, deadline: Instant) -> Result<Reply, Refusal> {
        let duty = if scan.stand_in { Duty::StandIn } else { Duty::Answer };
        let (_, route) = self.judged(sent, duty).await?;
        let scanned = self.worker.scan_here(scan, route.partition, deadline).await;
        // A page takes its time, and a fence does not wait for it: it counts if no newer version came.
        drop(self.enter(route)?);
        Ok(Reply::Scanned(scanned?))
    }

    /// The sum of this node's Merkle tree over a part of a partition that it owns.
    async fn sum(&self, sent: Sent, part: Node) -> Result<Reply, Refusal> {
        let (_, route) = self.judged(sent, Duty::Answer).await?;
        let partition = route.partition;
        if part.depth < partition.k || part.above(partition.k) != Node::of(partition) {
            return Err(Refusal::Malformed(
                "a Merkle tree hash is outside the partition".to_string(),
            ));
        }
        let sum = self.worker.replica.trees().sum(part);
        drop(self.enter(route)?);
        Ok(Reply::Sum(sum))
    }

    /// Takes a step of a partition's round of reclaim.
    async fn reclaim(&self, sent: Sent, body: &Bytes) -> Result<Reply, Refusal> {
        let Some(body) = body.strip_prefix(&[PROTOCOL]) else {
            return Err(Refusal::NotServing("reclaim waits until all nodes run 0.8".to_string()));
        };
        let request: ReclaimRequest =
            postcard::from_bytes(body).map_err(|e| Refusal::Malformed(format!("reclaim: {e}")))?;
        let (view, route) = self.judged(sent, Duty::Store).await?;
        // Also where this copy alone is used already: what the others are to forget is asked of whole nodes.
        if let Some(reason) = &view.retired {
            return Err(Refusal::NotServing(reason.clone()));
        }
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        if !ring.is_owner(route.partition, sent.from) {
            return Err(Refusal::NotOwner { epoch: ring.epoch() });
        }
        let response = self.holder.respond(&view, route.partition, request).await;
        let bytes = postcard::to_allocvec(&response)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the response: {e}")))?;
        Ok(Reply::Message(bytes.into()))
    }

    /// Stored data is taken from members only: what a removed node kept is not counted by reclaim.
    fn listed(&self, from: NodeId) -> Result<(), Refusal> {
        let view = self.worker.views.load();
        let document = view.formed.as_ref().ok_or_else(not_formed)?.ring.document();
        match document.members.contains_key(&from) {
            true => Ok(()),
            false => Err(Refusal::NotListed { epoch: document.epoch }),
        }
    }

    /// Leave to work on a copy: no newer version of its entry is in force before this is dropped.
    fn enter(&self, route: Route) -> Result<Pass, Refusal> {
        let views = &self.worker.views;
        let entered = views.enter(route.partition, route.version, route.entry_hash);
        entered.map_err(|other| Refusal::stale(other.epoch))
    }

    /// The view by which this node does what is asked. A newer document that the sender knows is waited for a little:
    /// it is on its way to all members.
    async fn judged(&self, sent: Sent, duty: Duty) -> Result<(Arc<View>, Route), Refusal> {
        let route = sent.route.ok_or_else(unrouted)?;
        let until = Instant::now() + ON_ITS_WAY;
        loop {
            let view = self.worker.views.load();
            match view.judge(route, duty) {
                Ok(()) => return Ok((view, route)),
                Err(Refusal::BehindSender { epoch }) => {
                    self.control.pull(sent.from, route.version);
                    if !self.worker.views.reach(route.version, until).await {
                        return Err(Refusal::BehindSender { epoch });
                    }
                }
                Err(why) => return Err(why),
            }
        }
    }
}

fn unrouted() -> Refusal {
    Refusal::Malformed("a data request without a route".to_string())
}

fn not_formed() -> Refusal {
    Refusal::NotServing("this node is not part of a cluster yet".to_string())
}

fn set_of(bytes: &Bytes) -> Result<SiblingSet, Refusal> {
    SiblingSet::decode_shared(bytes).map_err(|e| Refusal::Malformed(format!("record: {e}")))
}

#[cfg(test)]
mod digests_tests;
#[cfg(test)]
mod tests;
