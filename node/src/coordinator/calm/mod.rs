//! The short way of keys that nothing disturbs: every owner is considered alive and in this data center, this node is one of
//! them, and their partitions do not move. Most requests are of such keys.
//!
//! It takes several keys at a time, also of several requests ([`together`]): each replica gets one frame for all of them,
//! and its log one write. Nothing is decided
//! here that would be decided otherwise on the long way, which is that of [`super::get`] and [`super::write`]. Whatever does
//! not go as it mostly does (replicas that differ, an owner that refuses or is silent, another cluster document) is left to
//! it: a read begins there anew ([`reads`]), a write that has its dot goes on with it ([`writes`]).
//!
//! A future is as large as the largest that it may wait for, and is copied when it is made. So the long way is always
//! entered through a box.

mod at_once;
mod reads;
mod together;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Level;
use kvasir_core::ring::{BucketSettings, Partition};
use kvasir_storage::key::TableKey;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::plan::Plan;
use super::worker::Coordinate;
use super::write::Asked;
use crate::peer::{Many, Refusal, Reply, Request, Route};
use crate::replica::{Formed, Pass, View};

pub(super) use together::VALUE_MAX;
pub(super) use writes::{Begun, write};

/// A bucket while nothing disturbs it.
pub(super) struct Calm<'a> {
    this: &'a Coordinate,
    bucket: &'a Bytes,
    deadline: Instant,
    view: Arc<View>,
    formed: Arc<Formed>,
}

/// The owners of a key beside this node: two, where there are three copies.
type Others = SmallVec<[NodeId; 2]>;

/// A key that nothing disturbs.
#[derive(Clone)]
pub(super) struct Place {
    key: Bytes,
    table_key: TableKey,
    /// By which entry of its partition.
    route: Route,
    others: Others,
    /// All of them understand frames of several keys.
    several: bool,
    /// All of them make digests by the keyed hash.
    keyed_digests: bool,
    /// All of them compare copies by the leaves of the Merkle trees.
    tree_leaves: bool,
}

impl<'a> Calm<'a> {
    /// None while this node serves nothing, or not all of its copies.
    pub fn of(this: &'a Coordinate, bucket: &'a Bytes, deadline: Instant) -> Option<Self> {
        let (view, _) = this.views.enter_all()?;
        let formed = view.formed.clone().filter(|_| Instant::now() < deadline)?;
        Some(Self { this, bucket, deadline, view, formed })
    }

    /// What holds for the bucket.
    pub fn settings(&self) -> &BucketSettings {
        self.formed.ring.document().settings(self.bucket)
    }

    /// What a write asks for that names nothing itself.
    pub fn asked(&self) -> Asked {
        let BucketSettings { w: level, sloppy, durability, .. } = *self.settings();
        Asked { level, sloppy, durability, deadline: self.deadline }
    }

    /// A key, if nothing disturbs it.
    pub fn place(&self, key: &Bytes) -> Option<Place> {
        let (hash, partition) = self.formed.ring.locate(self.bucket, key);
        self.at(partition, key, || TableKey::new(hash, self.bucket, key))
    }

    /// The one key of a plan, if nothing disturbs it.
    pub fn alone(this: &'a Coordinate, plan: &'a Plan, deadline: Instant) -> Option<(Self, Place)> {
        let (view, formed) = (plan.view.clone(), plan.formed().clone());
        let calm = Self { this, bucket: &plan.bucket, deadline, view, formed };
        let place = calm.at(plan.route.partition, &plan.key, || plan.table_key.clone())?;
        // What waited past its deadline is not begun: nobody waits for it any more.
        (Instant::now() < deadline).then_some((calm, place))
    }

    fn at(
        &self,
        partition: Partition,
        key: &Bytes,
        table_key: impl FnOnce() -> TableKey,
    ) -> Option<Place> {
        let (ring, view) = (&self.formed.ring, &self.view);
        let (mut others, mut owns) = (Others::new(), false);
        for seat in ring.seats(partition) {
            let &[node] = &seat.writers[..] else { return None };
            if seat.reader != Some(node) || seat.datacenter != view.datacenter {
                return None;
            }
            match node == view.me {
                true => owns = true,
                false if view.rank(node) == 0 => others.push(node),
                false => return None,
            }
        }
        let (version, entry_hash) = ring.version(partition).filter(|_| owns)?;
        let route = Route { partition, version, entry_hash };
        let (mut several, mut keyed_digests, mut tree_leaves) = (true, true, true);
        for member in others.iter().map(|node| view.members.get(node)) {
            several &= member.is_some_and(|member| member.several);
            keyed_digests &= member.is_some_and(|member| member.keyed_digests);
            tree_leaves &= member.is_some_and(|member| member.tree_leaves);
        }
        Some(Place {
            key: key.clone(),
            table_key: table_key(),
            route,
            others,
            several,
            keyed_digests,
            tree_leaves,
        })
    }

    /// How many replicas of a key a level wants; none where there are not so many.
    pub fn wanted(place: &Place, level: Level) -> Option<usize> {
        let replicas = place.others.len() + 1;
        let wanted = match level {
            Level::One | Level::LocalOne => 1,
            Level::Quorum | Level::LocalQuorum | Level::EachQuorum => {
                Level::majority(replicas as u32) as usize
            }
            Level::All => replicas,
            Level::Exactly(count) => count as usize,
        };
        (wanted <= replicas).then_some(wanted)
    }

    /// Leave to work on the copies of this node, by the document that the keys were found with.
    fn enter(&self) -> Option<Pass> {
        let (view, pass) = self.this.views.enter_all()?;
        view.formed.as_ref().is_some_and(|now| Arc::ptr_eq(now, &self.formed)).then_some(pass)
    }

    fn many<T>(&self, keys: Vec<(Bytes, T)>) -> Many<T> {
        Many { document: self.formed.ring.hash().0, bucket: self.bucket.clone(), keys }
    }

    /// By which time the lives of keys are judged, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.this.replica.key_now_ms()
    }
}

fn unexpected(reply: &Reply) -> Refusal {
    Refusal::Unknown(format!("unexpected response {}", reply.name()))
}

impl Coordinate {
    /// Asks a node once.
    async fn ask(
        &self,
        view: &View,
        node: NodeId,
        (route, request): (Option<Route>, &Request),
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let Some(address) = view.reachable(node) else {
            return Err(Refusal::NotServing("the node is down".to_string()));
        };
        let head = (route, view.generation);
        let asked = self.peers.call_stamped(node, address, head, request, deadline);
        self.told(node, asked.await)
    }
}
