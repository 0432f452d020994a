//! Hinted handoff: delivers fallback replicas and hinted writes to their current owners.
//!
//! One worker runs it. It scans a shelf (a hash range of the hint store) when its owners or entries
//! have changed ([`Agenda`]). A fallback replica is sent to every owner of its partition and
//! deleted once all of them have stored it under one version of the partition entry ([`Handoff`]).
//! For a hint, this owner sends its own record. The receiver sets the rate: each response says how
//! long to pause.
//!
//! Nothing is delivered while this node is not serving data, because the hint store may have been
//! rolled back.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use kvasir_core::hinted_handoff::Handoff;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Durability;
use kvasir_core::version::{Record, SiblingSet};
use kvasir_storage::TableKey;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::handoff_schedule::{AGAIN, Agenda, Look};
use crate::batcher::{Batch, Batcher};
use crate::peer::{BATCH_BYTES, BatchCall, Item, Operation, Peers, Refusal, Reply, Route};
use crate::planted::Bug;
use crate::replica::hint_store::{Entry, Hint, unstamped};
use crate::replica::{Formed, Replica, Shelf, StandIns, View, Views};

/// Between two looks at whether anything changed.
const ROUND: Duration = Duration::from_millis(500);
/// Longest wait for one answer.
const ANSWER: Duration = Duration::from_secs(5);
/// Entries on their way at once.
const AT_ONCE: usize = 16;
/// Shelves of one pass. Most hold too few entries to fill a batch.
const SHELVES_AT_ONCE: usize = 64;
/// Copies of which it is remembered who stored them; beyond that some are sent once more.
const REMEMBERED: usize = 65_536;

/// The loop and what it works with.
pub struct HintedHandoff {
    /// The local side, for hints and for copies that this node came to own.
    pub replica: Arc<Replica>,
    /// What is kept for others.
    pub standins: Arc<StandIns>,
    /// Document and member list.
    pub views: Arc<Views>,
    /// Connections of the worker that runs this.
    pub peers: Rc<Peers>,
    /// Collects the deliveries for each peer.
    pub batcher: Rc<Batcher>,
    /// A hint this old is dropped.
    pub hints_max_age: Duration,
}

/// By what it is decided whom anything is given to.
#[derive(Debug, Default, PartialEq)]
struct Around {
    epoch: u64,
    up: Vec<NodeId>,
}

/// One pass: who did not answer in it, whether this node's own disk failed, and how far each copy has come.
struct Pass<'a> {
    view: &'a View,
    formed: &'a Formed,
    silent: RefCell<BTreeSet<NodeId>>,
    failed: Cell<bool>,
    gave: Cell<bool>,
    copies: &'a RefCell<BTreeMap<TableKey, Handoff>>,
}

impl HintedHandoff {
    /// Runs until the node stops.
    pub async fn run(self) {
        while let Err(error) = self.standins.count().await {
            tracing::warn!(%error, "cannot scan the hint store; hinted handoff is unavailable until a retry succeeds");
            self.standins.shelves().not_counted(error.to_string());
            tokio::time::sleep(AGAIN).await;
        }
        if self.replica.planted().leaves_it_to_trees() {
            return;
        }
        let (mut agenda, mut around) = (Agenda::default(), None);
        let copies = RefCell::new(BTreeMap::new());
        loop {
            tokio::time::sleep(ROUND).await;
            agenda.put(self.standins.shelves().take_changed(), Instant::now());
            while let Some((view, formed)) = self.serving() {
                let now = Around {
                    epoch: formed.ring.epoch(),
                    up: view.members.keys().copied().filter(|n| view.rank(*n) < 2).collect(),
                };
                if around.as_ref() != Some(&now) {
                    agenda.anew(self.standins.shelves().filled(), Instant::now());
                    around = Some(now);
                }
                let shelves: Vec<_> = std::iter::from_fn(|| agenda.next(Instant::now()))
                    .take(SHELVES_AT_ONCE)
                    .collect();
                if shelves.is_empty() {
                    break;
                }
                let (silent, failed, gave) = Default::default();
                let (view, formed, copies) = (&*view, &*formed, &copies);
                let pass = Pass { view, formed, silent, failed, gave, copies };
                let through = self.deliver(&pass, &shelves).await;
                for shelf in shelves {
                    let empty = !self.standins.shelves().is_filled(shelf);
                    let look = Look { through, gave: pass.gave.get(), empty };
                    agenda.looked(shelf, look, Instant::now());
                }
            }
        }
    }

    /// The view, while this node serves data.
    fn serving(&self) -> Option<(Arc<View>, Arc<Formed>)> {
        let view = self.views.load();
        let formed = view.formed.clone().filter(|_| view.retired.is_none())?;
        Some((view, formed))
    }

    /// Delivers what is on these shelves, a batch at a time. False if something is worth trying again soon.
    async fn deliver(&self, pass: &Pass<'_>, shelves: &[Shelf]) -> bool {
        let (mut entries, each) = (Vec::new(), |(key, value)| self.entry(pass, key, value));
        for shelf in shelves {
            let mut from = None;
            loop {
                match self.standins.piece(*shelf, from.take().as_ref()).await {
                    Ok(chunk) => {
                        entries.extend(chunk.entries);
                        from = chunk.next;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot read the hint store");
                        pass.failed.set(true);
                    }
                }
                while entries.len() >= AT_ONCE {
                    join_all(entries.drain(..AT_ONCE).map(each)).await;
                }
                if from.is_none() {
                    break;
                }
            }
        }
        join_all(entries.into_iter().map(each)).await;
        pass.silent.borrow().is_empty() && !pass.failed.get()
    }

    async fn entry(&self, pass: &Pass<'_>, key: TableKey, value: Bytes) {
        let done = match Entry::of(&key) {
            Some(Entry::Copy) => self.copy(pass, &key, value).await,
            Some(Entry::Hint { target, of }) => self.hint(pass, (&key, value), target, &of).await,
            None => {
                tracing::warn!("the hint store has an entry in an unknown format");
                return;
            }
        };
        if let Err(error) = done {
            // A disk that is full or fails for a while is no reason to keep it for ever.
            pass.failed.set(true);
            tracing::warn!(error, "hinted handoff of an entry failed; will retry");
        }
    }

    /// One fallback replica.
    async fn copy(&self, pass: &Pass<'_>, key: &TableKey, value: Bytes) -> Result<(), String> {
        let record = Record::decode_shared(&unstamped(&value).1).map_err(|e| e.to_string())?;
        let Some((route, owners)) = pass.owners(key) else { return Ok(()) };
        let (entry, print) = ((route.version, route.entry_hash), fingerprint(&record.set));
        let missing = {
            let mut copies = pass.copies.borrow_mut();
            if copies.len() >= REMEMBERED && !copies.contains_key(key) {
                copies.pop_first();
            }
            copies.entry(key.clone()).or_default().missing(entry, print, &owners)
        };
        for owner in missing {
            if self.give(pass, route, key, &record.set, owner).await
                && let Some(copy) = pass.copies.borrow_mut().get_mut(key)
                && copy.is_under(entry, print)
            {
                copy.stored(owner);
            }
        }
        let mut complete =
            pass.copies.borrow().get(key).is_some_and(|copy| copy.complete(entry, print, &owners));
        if self.replica.planted().is(Bug::EraseBeforeAck) {
            complete = true;
        }
        if complete {
            pass.copies.borrow_mut().remove(key);
            if self.standins.erase_copy(key, value).await.map_err(|e| e.to_string())? {
                self.standins.shelves().copies_handed_back.fetch_add(1, Relaxed);
            }
        }
        Ok(())
    }

    /// One hint: the target is sent what this node holds, if both still own the key.
    async fn hint(
        &self,
        pass: &Pass<'_>,
        (key, value): (&TableKey, Bytes),
        target: NodeId,
        of: &TableKey,
    ) -> Result<(), String> {
        let hint = Hint::decode(&value).ok_or("cannot decode a hint")?;
        let Some((route, owners)) = pass.owners(of) else { return Ok(()) };
        let age = self.replica.now_ms().saturating_sub(hint.since_ms);
        let old = u128::from(age) > self.hints_max_age.as_millis();
        let both = owners.contains(&target) && owners.contains(&pass.view.me);
        let mut handed_back = false;
        if both && !old {
            if pass.address(target).is_none() {
                return Ok(());
            }
            let set = self.replica.read(of).await.map_err(|e| e.to_string())?;
            handed_back = self.give(pass, route, of, &set, target).await;
            if !handed_back {
                return Ok(());
            }
        }
        if self.standins.erase_hint(key, value).await.map_err(|e| e.to_string())? {
            let shelves = self.standins.shelves();
            if handed_back {
                shelves.hints_handed_back.fetch_add(1, Relaxed);
            } else if both {
                shelves.hints_expired.fetch_add(1, Relaxed);
            }
        }
        Ok(())
    }

    /// Has an owner store a set durably; false if it did not, as far as is known.
    async fn give(
        &self,
        pass: &Pass<'_>,
        route: Route,
        key: &TableKey,
        set: &SiblingSet,
        owner: NodeId,
    ) -> bool {
        if owner == pass.view.me {
            return self.take(key, set, pass.view.generation).await;
        }
        let Some(address) = pass.address(owner) else { return false };
        let (set, (sender, reply)) = (Bytes::from(set.encode()), oneshot::channel());
        let new = || Delivery {
            peers: self.peers.clone(),
            node: owner,
            address: address.to_string(),
            // The entry was read after the view was taken.
            generation: pass.view.generation,
            document: pass.formed.ring.hash().0,
            bytes: 0,
            items: Vec::new(),
        };
        let accepts = |batch: &Delivery, set: &Bytes| {
            batch.node == owner && batch.bytes + set.len() < BATCH_BYTES
        };
        self.batcher.submit(set, accepts, new, |batch, set| {
            batch.bytes += set.len();
            batch.items.push((
                Item { key: key.clone(), route, operation: Operation::Handoff(set) },
                Some(sender),
            ));
        });
        match reply.await {
            Ok(Reply::HandedBack { pause_ms }) => {
                pass.gave.set(true);
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                true
            }
            Ok(Reply::Refused(Refusal::Overloaded { retry_after_ms })) => {
                pass.silent.borrow_mut().insert(owner);
                tokio::time::sleep(Duration::from_millis(retry_after_ms.min(2_000))).await;
                false
            }
            other => {
                tracing::debug!(%owner, ?other, "hinted handoff delivery failed");
                pass.silent.borrow_mut().insert(owner);
                false
            }
        }
    }

    /// This node came to own what it had kept for another.
    async fn take(&self, key: &TableKey, set: &SiblingSet, stamp: u64) -> bool {
        match self.replica.merge(key, set.clone(), stamp, Durability::Group).await {
            Ok(applied) => applied.durable.await.is_ok(),
            Err(error) => {
                tracing::warn!(%error, "cannot merge a fallback replica into this node's own store");
                false
            }
        }
    }
}

impl Pass<'_> {
    /// Where a node listens, unless it is down or has failed in this pass.
    fn address(&self, node: NodeId) -> Option<&str> {
        self.view.reachable(node).filter(|_| !self.silent.borrow().contains(&node))
    }

    /// The entry of a key's partition, and everybody who stores its writes. None while one of its slots
    /// has nobody to take a copy over: then the copy waits.
    fn owners(&self, key: &TableKey) -> Option<(Route, Vec<NodeId>)> {
        let ring = &self.formed.ring;
        let partition = ring.document().partition_of(key.hash());
        let (version, entry_hash) = ring.version(partition)?;
        if ring.seats(partition).iter().any(|seat| seat.writers.is_empty()) {
            return None;
        }
        let owners = ring.owners(partition).iter().map(|owner| owner.node).collect();
        Some((Route { partition, version, entry_hash }, owners))
    }
}

/// The entries that go to one owner in one frame. They all belong to the same pass.
struct Delivery {
    peers: Rc<Peers>,
    node: NodeId,
    address: String,
    generation: u64,
    document: [u8; 32],
    bytes: usize,
    items: Vec<(Item, Option<oneshot::Sender<Reply>>)>,
}

impl Batch for Delivery {
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let Self { peers, node, address, generation, document, items, .. } = *self;
            let (items, mut senders): (Vec<_>, Vec<_>) = items.into_iter().unzip();
            let deadline = Instant::now() + ANSWER;
            let call = BatchCall {
                peers: &peers,
                node,
                address: &address,
                generation,
                document,
                deadline,
            };
            call.send(items, |index, answer| {
                _ = senders[index].take().map(|sender| sender.send(answer.reply))
            })
            .await;
        })
    }
}

fn fingerprint(set: &SiblingSet) -> u128 {
    u128::from_be_bytes(set.digest().0)
}
