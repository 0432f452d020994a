//! Peer request handler: checks that both nodes use the same partition entry, dispatches the
//! request, and maps errors to refusals.

mod anti_entropy;
mod batch;

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::hinted_handoff::Pace;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Node;
use kvasir_core::reclaim::Ask;
use kvasir_core::ring::{Durability, Partition};
use kvasir_core::version::{Outranked, SiblingSet};
use kvasir_storage::key::TableKey;
use tokio::time::Instant;

use crate::cluster::ControlHandle;
use crate::coordinator::Coordinate;
use crate::coordinator::wire::{Answer, Order};
use crate::edge::http::stats::HttpStats;
use crate::peer::{Hello, Incoming, PeerHandler, Refusal, Relay, Reply, Request, Route, Scan};
use crate::planted::Bug;
use crate::replica::{Duty, Hashing, Holder, Moving, Pass, View, moving};

/// How long a request waits for a document that its sender knows already.
const ON_ITS_WAY: Duration = Duration::from_millis(500);

/// Answers the peers of one worker.
pub struct Handler {
    /// The coordinator of this worker.
    pub coordinate: Rc<Coordinate>,
    /// The control thread.
    pub control: ControlHandle,
    /// This node as one of the owners that reclaim asks.
    pub holder: Arc<Holder>,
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

    fn generation(&self) -> u64 {
        self.coordinate.replica.generation().now()
    }

    fn only_tells(&self, reply: &Reply) -> bool {
        let Reply::Coordinated(answer) = reply else { return false };
        matches!(postcard::from_bytes(answer), Ok(Answer::Get(_)))
    }

    fn carries_its_id(&self, hello: &Hello) -> bool {
        let view = self.coordinate.views.load();
        view.members.get(&hello.node).is_none_or(|known| known.may_be((hello.boot, hello.start)))
    }

    fn takes_repeats(&self) -> bool {
        self.coordinate.planted.is(Bug::TakeRepeats)
    }
}

impl Handler {
    /// Answers one question. Never fails: what goes wrong is a [`Reply::Refused`].
    async fn answer(&self, from: NodeId, request: Request, head: Incoming) -> Reply {
        let Incoming { route, deadline, generation, .. } = head;
        let sent = Sent { from, route, stamp: generation };
        let for_clients = !matches!(
            request,
            Request::Gossip(_)
                | Request::Ballot(_)
                | Request::FetchDocument { .. }
                | Request::Handoff { .. }
                | Request::Repair(_)
                | Request::Reclaim(_)
                | Request::CopyRange { .. }
                | Request::MoveReport
        );
        self.served.fetch_add(u64::from(for_clients), Ordering::Relaxed);
        // The futures of what is asked most are a third of the largest: those have a place of their own.
        let done = match request {
            Request::Apply { bucket, key, delta, durability } => {
                self.apply(sent, &bucket, &key, &delta, durability).await
            }
            Request::Read { bucket, key } => self.read(sent, &bucket, &key).await,
            Request::ReadDigest { bucket, key } => self.digest(sent, &bucket, &key).await,
            Request::Gossip(_) | Request::Ballot(_) | Request::FetchDocument { .. } => {
                Ok(Box::pin(self.control.ask(from, request)).await)
            }
            Request::Relay(relay) => Box::pin(self.relay(sent, relay, deadline)).await,
            Request::Coordinate(order) => {
                Box::pin(self.coordinate(sent, order, deadline, false)).await
            }
            Request::CoordinateAsStandIn(order) => {
                Box::pin(self.coordinate(sent, order, deadline, true)).await
            }
            Request::StandIn { bucket, key, delta, durability } => {
                Box::pin(self.stand_in(sent, &bucket, &key, &delta, durability)).await
            }
            Request::ReadStandIn { bucket, key } => {
                Box::pin(self.read_stand_in(sent, &bucket, &key)).await
            }
            Request::Handoff { bucket, key, set } => {
                Box::pin(self.take_back(sent, &bucket, &key, &set)).await
            }
            Request::Scan(scan) => Box::pin(self.scan(sent, scan, deadline)).await,
            Request::Sum(part) => Box::pin(self.sum(sent, part)).await,
            Request::Repair(body) => Box::pin(self.repair(sent, &body)).await,
            Request::Reclaim(body) => Box::pin(self.reclaim(sent, &body)).await,
            Request::CopyRange { partition, since, from: at } => {
                Box::pin(self.give((partition, since, from), at)).await
            }
            Request::MoveReport => self.report_moves(),
            Request::ReadDigests(keys) => Box::pin(self.digests(&keys, Hashing::Sha256)).await,
            Request::ReadKeyedDigests(keys) => Box::pin(self.keyed_digests(&keys)).await,
            Request::ReadByLeaves(offers) => Box::pin(self.digests_by_leaves(&offers)).await,
            Request::ApplyAll { sets, durability } => {
                Box::pin(self.apply_all(sent, &sets, durability)).await
            }
        };
        done.unwrap_or_else(Reply::Refused)
    }

    async fn apply(
        &self,
        sent: Sent,
        bucket: &Bytes,
        key: &Bytes,
        delta: &Bytes,
        durability: Durability,
    ) -> Result<Reply, Refusal> {
        let (table_key, pass) = self.admit(sent, Duty::Store, bucket, key).await?;
        self.listed(sent.from)?;
        let set = set_of(delta)?;
        let replica = &self.coordinate.replica;
        let applied = replica.apply(&table_key, set, sent.stamp, durability).await?;
        // What is visible is in every later piece; the fence need not wait for the disk.
        drop(pass);
        applied.durable.await.map_err(|e| Refusal::Unknown(e.to_string()))?;
        Ok(stored(applied.out))
    }

    /// Stores a write from another data center and passes it on to the other owners in this one.
    async fn relay(&self, sent: Sent, relay: Relay, deadline: Instant) -> Result<Reply, Refusal> {
        let Relay { bucket, key, delta, durability, others, soon } = relay;
        let (table_key, route) = self.located(sent, Duty::Store, &bucket, &key).await?;
        let pass = self.enter(route)?;
        self.listed(sent.from)?;
        let plan = self.coordinate.relaying((&bucket, &key), (route, sent.stamp), &others)?;
        let set = set_of(&delta)?;
        let (replica, delta) = (&self.coordinate.replica, Rc::new(set.clone()));
        let applied = replica.apply(&table_key, set, sent.stamp, durability).await?;
        drop(pass);
        let own = async move {
            let durable = applied.durable.await;
            durable.map(|()| applied.out).map_err(|e| Refusal::Unknown(e.to_string()))
        };
        let (what, whom) = ((&delta, durability), (&others[..], soon));
        Ok(Reply::Relayed(self.coordinate.relay(&plan, what, whom, own, deadline).await))
    }

    async fn read(&self, sent: Sent, bucket: &Bytes, key: &Bytes) -> Result<Reply, Refusal> {
        let (table_key, _pass) = self.admit(sent, Duty::Answer, bucket, key).await?;
        let set = self.coordinate.replica.read(&table_key).await?;
        Ok(Reply::Set(set.encode().into()))
    }

    async fn digest(&self, sent: Sent, bucket: &Bytes, key: &Bytes) -> Result<Reply, Refusal> {
        let (table_key, _pass) = self.admit(sent, Duty::Answer, bucket, key).await?;
        let replica = &self.coordinate.replica;
        let found = replica.store().get(&table_key).await;
        Ok(Reply::Digest(replica.digest(&table_key, found, Hashing::Sha256)?))
    }

    async fn stand_in(
        &self,
        sent: Sent,
        bucket: &Bytes,
        key: &Bytes,
        delta: &Bytes,
        durability: Durability,
    ) -> Result<Reply, Refusal> {
        let (table_key, _) = self.located(sent, Duty::StandIn, bucket, key).await?;
        self.listed(sent.from)?;
        let set = set_of(delta)?;
        let standins = &self.coordinate.standins;
        let applied = standins.merge(&table_key, set, sent.stamp, durability).await?;
        applied.durable.await.map_err(|e| Refusal::Unknown(e.to_string()))?;
        Ok(stored(applied.out))
    }

    async fn read_stand_in(
        &self,
        sent: Sent,
        bucket: &Bytes,
        key: &Bytes,
    ) -> Result<Reply, Refusal> {
        let (table_key, _) = self.located(sent, Duty::StandIn, bucket, key).await?;
        let set = self.coordinate.standins.read(&table_key).await?;
        Ok(Reply::Set(set.encode().into()))
    }

    /// A piece of this node's copy of a partition that moves to the asker.
    async fn give(
        &self,
        to: (Partition, u64, NodeId),
        from: Option<Bytes>,
    ) -> Result<Reply, Refusal> {
        let (views, me) = (&self.coordinate.views, self.coordinate.views.load().me);
        let rate = self.moving.tally.giving.rate();
        let piece = self.coordinate.replica.piece((views, me), to, from, rate).await;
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

    fn report_moves(&self) -> Result<Reply, Refusal> {
        let coordinate = &self.coordinate;
        let report = self.moving.report(&coordinate.views, coordinate.replica.store());
        let bytes = postcard::to_allocvec(&report)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the report: {e}")))?;
        Ok(Reply::MoveReport(bytes.into()))
    }

    /// Takes back what another node kept, and says when it may hand back more.
    async fn take_back(
        &self,
        sent: Sent,
        bucket: &Bytes,
        key: &Bytes,
        set: &Bytes,
    ) -> Result<Reply, Refusal> {
        self.apply(sent, bucket, key, set, Durability::Group).await?;
        self.coordinate.standins.shelves().taken_back.fetch_add(1, Ordering::Relaxed);
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut pace = self.pace.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = (bucket.len() + key.len() + set.len()) as u64;
        Ok(Reply::HandedBack { pause_ms: pace.take(now_ms, bytes) })
    }

    /// A page of a partition: of what this node owns there, or of what it keeps for its owners.
    async fn scan(&self, sent: Sent, scan: Scan, deadline: Instant) -> Result<Reply, Refusal> {
        let duty = if scan.stand_in { Duty::StandIn } else { Duty::Answer };
        let (_, route) = self.judged(sent, duty).await?;
        let scanned = self.coordinate.scan_here(scan, route.partition, deadline).await;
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
        let sum = self.coordinate.replica.trees().sum(part);
        drop(self.enter(route)?);
        Ok(Reply::Sum(sum))
    }

    async fn coordinate(
        &self,
        sent: Sent,
        order: Bytes,
        deadline: Instant,
        stand_in: bool,
    ) -> Result<Reply, Refusal> {
        let order: Order = postcard::from_bytes(&order)
            .map_err(|e| Refusal::Malformed(format!("forwarded request: {e}")))?;
        // By the document of whoever hands it over this node may own the key, and not yet by its own.
        if let Some(route) = sent.route
            && route.version > self.coordinate.views.load().epoch()
        {
            self.control.pull(sent.from, route.version);
            let until = deadline.min(Instant::now() + ON_ITS_WAY);
            self.coordinate.views.reach(route.version, until).await;
        }
        if !stand_in {
            must_own(&self.coordinate.views.load(), order.bucket(), order.key())?;
        }
        let request = order.request(deadline).map_err(|e| Refusal::Malformed(e.to_string()))?;
        // Never handed over again, whoever owns the key by now.
        let answer = Answer::from(self.coordinate.here(&request).await);
        let bytes = postcard::to_allocvec(&answer)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the response: {e}")))?;
        Ok(Reply::Coordinated(bytes.into()))
    }

    /// Answers the first owner of a partition about tombstones.
    async fn reclaim(&self, sent: Sent, body: &Bytes) -> Result<Reply, Refusal> {
        let ask: Ask =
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
        let say = self.holder.answer(&view, route.partition, ask).await;
        let bytes = postcard::to_allocvec(&say)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the response: {e}")))?;
        Ok(Reply::Message(bytes.into()))
    }

    /// Stored data is taken from members only: what a removed node kept is not counted by reclaim.
    fn listed(&self, from: NodeId) -> Result<(), Refusal> {
        let view = self.coordinate.views.load();
        let document = view.formed.as_ref().ok_or_else(not_formed)?.ring.document();
        match document.members.contains_key(&from) {
            true => Ok(()),
            false => Err(Refusal::NotListed { epoch: document.epoch }),
        }
    }

    /// Leave to work on the copy of a key; held until that is done.
    async fn admit(
        &self,
        sent: Sent,
        duty: Duty,
        bucket: &[u8],
        key: &[u8],
    ) -> Result<(TableKey, Pass), Refusal> {
        let (table_key, route) = self.located(sent, duty, bucket, key).await?;
        Ok((table_key, self.enter(route)?))
    }

    /// Leave to work on a copy: no newer version of its entry is in force before this is dropped.
    fn enter(&self, route: Route) -> Result<Pass, Refusal> {
        let views = &self.coordinate.views;
        let entered = views.enter(route.partition, route.version, route.entry_hash);
        entered.map_err(|other| Refusal::stale(other.epoch))
    }

    /// The key, under the document in which both sides mean the same entry of its partition.
    async fn located(
        &self,
        sent: Sent,
        duty: Duty,
        bucket: &[u8],
        key: &[u8],
    ) -> Result<(TableKey, Route), Refusal> {
        let (view, route) = self.judged(sent, duty).await?;
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        let (hash, partition) = ring.locate(bucket, key);
        if partition != route.partition {
            return Err(Refusal::stale(ring.epoch()));
        }
        Ok((TableKey::new(hash, bucket, key), route))
    }

    /// The view by which this node does what is asked. A newer document that the sender knows is waited for a little:
    /// it is on its way to all members.
    async fn judged(&self, sent: Sent, duty: Duty) -> Result<(Arc<View>, Route), Refusal> {
        let unrouted = || Refusal::Malformed("a data request without a route".to_string());
        let route = sent.route.ok_or_else(unrouted)?;
        let until = Instant::now() + ON_ITS_WAY;
        loop {
            let view = self.coordinate.views.load();
            match view.judge(route, duty) {
                Ok(()) => return Ok((view, route)),
                Err(Refusal::BehindSender { epoch }) => {
                    self.control.pull(sent.from, route.version);
                    if !self.coordinate.views.reach(route.version, until).await {
                        return Err(Refusal::BehindSender { epoch });
                    }
                }
                Err(why) => return Err(why),
            }
        }
    }
}

/// The answer to what was stored.
fn stored(above: Option<Outranked>) -> Reply {
    match above {
        Some(Outranked { dots, stamp }) => Reply::Outranked { dots, stamp },
        None => Reply::Applied,
    }
}

fn not_formed() -> Refusal {
    Refusal::NotServing("this node is not part of a cluster yet".to_string())
}

fn set_of(bytes: &Bytes) -> Result<SiblingSet, Refusal> {
    SiblingSet::decode_shared(bytes).map_err(|e| Refusal::Malformed(format!("record: {e}")))
}

/// A forwarded request is not forwarded again.
fn must_own(view: &View, bucket: &[u8], key: &[u8]) -> Result<(), Refusal> {
    let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
    let (_, partition) = ring.locate(bucket, key);
    let owned = ring.is_reader(partition, view.me);
    if owned { Ok(()) } else { Err(Refusal::NotOwner { epoch: ring.epoch() }) }
}

#[cfg(test)]
mod digests_tests;
#[cfg(test)]
mod tests;
