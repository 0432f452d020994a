//! Hinted handoff: delivers fallback replicas and hinted writes to their current owners.
//!
//! One worker runs it. Each *pass* scans the hash ranges of the hint store whose owners or entries
//! have changed ([`HandoffSchedule`]). A fallback replica is sent to every owner of its partition,
//! and deleted once all have stored it under the same version of the partition's ownership
//! ([`HandoffProgress`]). A hint holds no data, so this node sends its own record of the key. The
//! receiver sets the rate: each response includes the time to pause.
//!
//! Nothing is delivered while this node is not serving, since its hint store may be rolled back.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, OptionFuture, join_all};

use kvasir_core::hinted_handoff::HandoffProgress;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Durability;
use kvasir_core::version::{Record, SiblingSet, Trailer};
use kvasir_storage::{ReadError, Stored, TableKey};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::handoff_schedule::{HandoffSchedule, RETRY_DELAY, ScanOutcome};
use crate::batcher::{Batch, Batcher};
use crate::peer::{
    BATCH_BYTES, BATCH_KEYS_MAX, BatchCall, BatchItem, Operation, Peers, Refusal, Reply, Route,
};
use crate::planted::{Bug, is_anti_entropy_only, is_planted};
use crate::replica::hint_store::{HintStoreEntry, HintValue, decode_fallback};
use crate::replica::{
    CachedKey, ClusterView, FormedCluster, HintRange, HintStore, Replica, SharedView, transfer,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// For a large collection, including the waits for memory and for other transfers of it.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a hinted record is unknown until it is read, so few are read at a time.
const CONCURRENT_READS: usize = 16;
/// Larger records are loaded and sent one at a time.
const CONCURRENT_RECORD_BYTES: usize = 2 << 20;
/// A pass covers many ranges, because most hold too few entries to fill a batch.
const RANGES_PER_PASS: usize = 4 * BATCH_KEYS_MAX;
/// The limit on fallback replicas whose confirmations are tracked. Evicted ones are sent again.
const TRACKED_HANDOFFS_MAX: usize = 65_536;

pub struct HintedHandoff {
    /// The source of hinted records, and the target of fallback replicas that this node now owns.
    pub replica: Arc<Replica>,
    pub hint_store: Arc<HintStore>,
    pub views: Arc<SharedView>,
    pub peers: Rc<Peers>,
    pub batcher: Rc<Batcher>,
    /// Older hints are dropped.
    pub hints_max_age: Duration,
    /// This node's `handoff.rate`, as an estimate of its peers'.
    pub bytes_per_s: usize,
}

/// The cluster state that determines the recipients of deliveries.
#[derive(Debug, Default, PartialEq)]
struct Topology {
    epoch: u64,
    up: Vec<NodeId>,
}

struct DeliveryPass<'a> {
    view: &'a ClusterView,
    formed: &'a FormedCluster,
    failed_peers: RefCell<BTreeSet<NodeId>>,
    local_failure: Cell<bool>,
    delivered: Cell<bool>,
    /// Held while a record above [`CONCURRENT_RECORD_BYTES`] is in memory.
    large_turn: tokio::sync::Mutex<()>,
    handoffs: &'a RefCell<BTreeMap<TableKey, HandoffProgress>>,
}

/// An entry of the hint store, with all that its delivery needs.
struct LoadedEntry {
    key: TableKey,
    value: Bytes,
    action: Action,
}

enum Action {
    SendFallback,
    SendRecord {
        target: NodeId,
        route: Route,
        data_key: TableKey,
        set: Bytes,
    },
    /// A large collection or another large record, which is loaded only when there is memory for it.
    SendChanges {
        target: NodeId,
        route: Route,
        data_key: TableKey,
        bytes: usize,
    },
    DropHint {
        is_expired: bool,
    },
}

impl LoadedEntry {
    fn bytes(&self) -> usize {
        self.key.encoded().len()
            + match &self.action {
                Action::SendRecord { set, .. } => set.len(),
                Action::SendChanges { bytes, .. } => *bytes,
                Action::SendFallback | Action::DropHint { .. } => self.value.len(),
            }
    }
}

impl HintedHandoff {
    pub async fn run(self) {
        while let Err(error) = self.hint_store.load_usage().await {
            tracing::warn!(%error, "cannot scan the hint store; hinted handoff is unavailable until a retry succeeds");
            self.hint_store.usage().set_load_error(error.to_string());
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if is_anti_entropy_only() {
            return;
        }
        let (mut schedule, mut topology) = (HandoffSchedule::default(), None);
        let handoffs = RefCell::new(BTreeMap::new());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            schedule.mark_changed(self.hint_store.usage().take_changed(), Instant::now());
            while let Some((view, formed)) = self.serving_view() {
                let current = Topology {
                    epoch: formed.ring.epoch(),
                    up: view.members.keys().copied().filter(|n| view.rank(*n) < 2).collect(),
                };
                if topology.as_ref() != Some(&current) {
                    schedule.reset(self.hint_store.usage().nonempty_ranges(), Instant::now());
                    topology = Some(current);
                }
                let ranges: Vec<_> = std::iter::from_fn(|| schedule.pop_due(Instant::now()))
                    .take(RANGES_PER_PASS)
                    .collect();
                if ranges.is_empty() {
                    break;
                }
                let (failed_peers, local_failure, delivered) = Default::default();
                let (view, formed, handoffs) = (&*view, &*formed, &handoffs);
                let pass = DeliveryPass {
                    view,
                    formed,
                    failed_peers,
                    local_failure,
                    delivered,
                    large_turn: Default::default(),
                    handoffs,
                };
                let completed = self.deliver(&pass, &ranges).await;
                for range in ranges {
                    let empty = !self.hint_store.usage().has_entries(range);
                    let outcome = ScanOutcome { completed, delivered: pass.delivered.get(), empty };
                    schedule.record_scan(range, outcome, Instant::now());
                }
            }
        }
    }

    fn serving_view(&self) -> Option<(Arc<ClusterView>, Arc<FormedCluster>)> {
        let view = self.views.load();
        let formed = view.formed.clone().filter(|_| view.not_serving_reason.is_none())?;
        Some((view, formed))
    }

    /// Delivers the entries in these ranges. Returns false if something failed and needs a retry.
    async fn deliver(&self, pass: &DeliveryPass<'_>, ranges: &[HintRange]) -> bool {
        let (mut entries, mut batch) = (Vec::new(), Vec::new());
        for range in ranges {
            let mut from = None;
            loop {
                match self.hint_store.scan_chunk(*range, from.take().as_ref()).await {
                    Ok(chunk) => {
                        entries.extend(chunk.entries);
                        from = chunk.next;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot read the hint store");
                        pass.local_failure.set(true);
                    }
                }
                let is_large = |(_, value): &(_, Bytes)| value.len() > CONCURRENT_RECORD_BYTES;
                while entries.len() >= CONCURRENT_READS || entries.iter().any(is_large) {
                    let count = entries.len().min(CONCURRENT_READS);
                    batch.extend(self.load(pass, entries.drain(..count)).await);
                    if self.is_full(&batch) {
                        self.deliver_batch(pass, std::mem::take(&mut batch)).await;
                    }
                    // Scans and reads that are served from memory never yield to clients.
                    tokio::task::yield_now().await;
                }
                if from.is_none() {
                    break;
                }
            }
        }
        batch.extend(self.load(pass, entries).await);
        self.deliver_batch(pass, batch).await;
        pass.failed_peers.borrow().is_empty() && !pass.local_failure.get()
    }

    /// A receiver can ask for a pause only after a batch, so a low rate needs small ones.
    fn is_full(&self, batch: &[LoadedEntry]) -> bool {
        let bytes: usize = batch.iter().map(LoadedEntry::bytes).sum();
        batch.len() + CONCURRENT_READS > BATCH_KEYS_MAX
            || bytes >= BATCH_BYTES.min(self.bytes_per_s / 8)
    }

    /// Returns the entries that need not wait for a later pass.
    async fn load(
        &self,
        pass: &DeliveryPass<'_>,
        entries: impl IntoIterator<Item = (TableKey, Bytes)>,
    ) -> Vec<LoadedEntry> {
        let loads = entries.into_iter().map(|(key, value)| async move {
            let action = match HintStoreEntry::from_key(&key) {
                Some(HintStoreEntry::Fallback) => Action::SendFallback,
                Some(HintStoreEntry::Hint { target, data_key }) => {
                    let loaded = self.load_hint(pass, &value, target, data_key).await;
                    loaded.inspect_err(|error| pass.fail(error)).ok().flatten()?
                }
                None => {
                    tracing::warn!("the hint store has an entry in an unknown format");
                    return None;
                }
            };
            Some(LoadedEntry { key, value, action })
        });
        join_all(loads).await.into_iter().flatten().collect()
    }

    /// Sends all entries at once, so that they share a round trip and a sync.
    async fn deliver_batch(&self, pass: &DeliveryPass<'_>, batch: Vec<LoadedEntry>) {
        let results =
            join_all(batch.into_iter().map(|entry| self.deliver_entry(pass, entry))).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
            pass.fail(&error);
        }
    }

    async fn deliver_entry(
        &self,
        pass: &DeliveryPass<'_>,
        LoadedEntry { key, value, action }: LoadedEntry,
    ) -> Result<(), String> {
        let usage = self.hint_store.usage();
        let counter = match action {
            Action::SendFallback => return self.deliver_fallback(pass, &key, value).await,
            Action::SendRecord { target, route, data_key, set } => {
                if self.send_to_owner(pass, route, &data_key, set, target).await.is_err() {
                    return Ok(());
                }
                Some(&usage.hints_delivered)
            }
            Action::SendChanges { target, route, data_key, bytes } => {
                let turn = (bytes > CONCURRENT_RECORD_BYTES).then(|| pass.large_turn.lock());
                let _turn = OptionFuture::from(turn).await;
                let send = Box::pin(self.send_changes(pass, route, &data_key, target));
                if !matches!(timeout(CHANGES_TIMEOUT, send).await, Ok(Ok(()))) {
                    pass.local_failure.set(true);
                    return Ok(());
                }
                Some(&usage.hints_delivered)
            }
            Action::DropHint { is_expired } => is_expired.then_some(&usage.hints_expired),
        };
        if self.hint_store.erase_hint(&key, value).await.map_err(|e| e.to_string())?
            && let Some(counter) = counter
        {
            counter.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// Sends a fallback replica to the owners that lack it, and erases it once all have stored it.
    async fn deliver_fallback(
        &self,
        pass: &DeliveryPass<'_>,
        key: &TableKey,
        value: Bytes,
    ) -> Result<(), String> {
        let record =
            Record::decode_shared(&decode_fallback(&value).1).map_err(|e| e.to_string())?;
        let Some((route, owners)) = pass.owners(key) else { return Ok(()) };
        let (entry, digest) = ((route.version, route.entry_hash), fingerprint(&record.set));
        let missing = {
            let mut handoffs = pass.handoffs.borrow_mut();
            if handoffs.len() >= TRACKED_HANDOFFS_MAX && !handoffs.contains_key(key) {
                handoffs.pop_first();
            }
            handoffs.entry(key.clone()).or_default().missing(entry, digest, &owners)
        };
        for owner in missing {
            let is_stored = if owner == pass.view.me {
                self.merge_locally(key, &record.set, pass.view.generation).await
            } else {
                pass.address(owner).is_some()
                    && self
                        .send_to_owner(pass, route, key, record.set.encode().into(), owner)
                        .await
                        .is_ok()
            };
            if is_stored
                && let Some(handoff) = pass.handoffs.borrow_mut().get_mut(key)
                && handoff.is_tracking(entry, digest)
            {
                handoff.acked(owner);
            }
        }
        let mut complete = pass
            .handoffs
            .borrow()
            .get(key)
            .is_some_and(|handoff| handoff.is_complete(entry, digest, &owners));
        if is_planted(Bug::EraseBeforeAck) {
            complete = true;
        }
        if complete {
            pass.handoffs.borrow_mut().remove(key);
            if self.hint_store.erase_fallback(key, value).await.map_err(|e| e.to_string())? {
                self.hint_store.usage().fallbacks_delivered.fetch_add(1, Relaxed);
            }
        }
        Ok(())
    }

    /// Reads this node's record for the hint's target, if both still own the key. Returns `None` if
    /// the hint must wait.
    async fn load_hint(
        &self,
        pass: &DeliveryPass<'_>,
        value: &Bytes,
        target: NodeId,
        data_key: TableKey,
    ) -> Result<Option<Action>, String> {
        let hint = HintValue::decode(value).ok_or("cannot decode a hint")?;
        let Some((route, owners)) = pass.owners(&data_key) else { return Ok(None) };
        let (me, age) = (pass.view.me, self.replica.now_ms().saturating_sub(hint.since_ms));
        if target == me || !owners.contains(&target) || !owners.contains(&me) {
            return Ok(Some(Action::DropHint { is_expired: false }));
        } else if u128::from(age) > self.hints_max_age.as_millis() {
            self.hint_store.unhinted().record_missed(target);
            return Ok(Some(Action::DropHint { is_expired: true }));
        } else if pass.address(target).is_none() {
            return Ok(None);
        }
        let stored =
            self.replica.store().peek_up_to::<CachedKey>(&data_key, CONCURRENT_RECORD_BYTES).await;
        let large_bytes = match &stored {
            Ok(Some(Stored { bytes, .. })) => Trailer::of(bytes)
                .map(|trailer| trailer.stored_bytes as usize)
                .or((bytes.len() > CONCURRENT_RECORD_BYTES).then_some(bytes.len())),
            Err(ReadError::OverLimit { bytes }) => Some(*bytes),
            _ => None,
        };
        if let Some(bytes) = large_bytes {
            return Ok(Some(Action::SendChanges { target, route, data_key, bytes }));
        }
        let record = self.replica.local_record(&data_key, stored);
        let state =
            record.and_then(|record| Ok(record.into_state()?)).map_err(|e| e.to_string())?;
        Ok(Some(Action::SendRecord { target, route, data_key, set: state.set.encode().into() }))
    }

    /// Of a collection, sends only the digest at first. An owner that lacks it names the versions
    /// that it has. Any other record is sent whole.
    async fn send_changes(
        &self,
        pass: &DeliveryPass<'_>,
        route: Route,
        key: &TableKey,
        owner: NodeId,
    ) -> Result<(), Refusal> {
        let state = self.replica.lookup(key).await?.into_state().map_err(transfer::malformed)?;
        let send = async |message| self.exchange(pass, route, key, message, owner).await;
        let first = match state.set.is_large() {
            true => transfer::encode_from(&state.set, &state.set),
            false => state.set.encode().into(),
        };
        let pause = match send(first).await {
            Err(Refusal::UnknownBase { known }) => {
                self.replica.resend((key, owner), (&state.set, &known), send).await
            }
            done => done,
        };
        drop(state);
        pass.pause_after(owner, pause).await
    }

    /// Sends an encoded sibling set to another owner. On success it is durable there.
    async fn send_to_owner(
        &self,
        pass: &DeliveryPass<'_>,
        route: Route,
        key: &TableKey,
        set: Bytes,
        owner: NodeId,
    ) -> Result<(), Refusal> {
        pass.pause_after(owner, self.exchange(pass, route, key, set, owner).await).await
    }

    /// Returns the pause that the owner asks for, in milliseconds.
    async fn exchange(
        &self,
        pass: &DeliveryPass<'_>,
        route: Route,
        key: &TableKey,
        set: Bytes,
        owner: NodeId,
    ) -> Result<u64, Refusal> {
        let unreachable = || Refusal::NotServing("the owner is unreachable".to_string());
        let address = pass.address(owner).ok_or_else(unreachable)?;
        let (sender, reply) = oneshot::channel();
        let new = || Delivery {
            peers: self.peers.clone(),
            node: owner,
            address: address.to_string(),
            // A generation must predate the read of the data, and the view does.
            generation: pass.view.generation,
            bytes: 0,
            items: Vec::new(),
        };
        let accepts = |batch: &Delivery, set: &Bytes| {
            batch.node == owner && batch.bytes + set.len() < BATCH_BYTES
        };
        self.batcher.submit(set, accepts, new, |batch, set| {
            batch.bytes += set.len();
            batch.items.push((
                BatchItem { key: key.clone(), route, operation: Operation::Handoff(set) },
                Some(sender),
            ));
        });
        match reply.await.map_err(|_| unreachable())? {
            Reply::HandoffStored { pause_ms } => Ok(pause_ms),
            Reply::Refused(refusal) => Err(refusal),
            other => Err(other.unexpected()),
        }
    }

    /// Merges a fallback replica of a partition that this node has come to own.
    async fn merge_locally(&self, key: &TableKey, set: &SiblingSet, generation: u64) -> bool {
        match self.replica.merge(key, set.clone(), generation, Durability::Group).await {
            Ok(applied) => applied.durable.await.is_ok(),
            Err(error) => {
                tracing::warn!(%error, "cannot merge a fallback replica into this node's own store");
                false
            }
        }
    }
}

impl DeliveryPass<'_> {
    /// Records the outcome of a delivery, and pauses for as long as the owner has asked.
    async fn pause_after(
        &self,
        owner: NodeId,
        outcome: Result<u64, Refusal>,
    ) -> Result<(), Refusal> {
        let pause_ms = match &outcome {
            Ok(pause_ms) => {
                self.delivered.set(true);
                *pause_ms
            }
            Err(refusal) => {
                tracing::debug!(%owner, %refusal, "hinted handoff delivery failed");
                self.failed_peers.borrow_mut().insert(owner);
                let Refusal::Overloaded { retry_after_ms } = *refusal else {
                    return outcome.map(drop);
                };
                retry_after_ms.min(2_000)
            }
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        outcome.map(drop)
    }

    /// Schedules a retry, so that a full or briefly failing disk does not strand an entry.
    fn fail(&self, error: &str) {
        self.local_failure.set(true);
        tracing::warn!(error, "hinted handoff of an entry failed; will retry");
    }

    /// Returns a node's address, unless it is down or has failed in this pass.
    fn address(&self, node: NodeId) -> Option<&str> {
        self.view.reachable(node).filter(|_| !self.failed_peers.borrow().contains(&node))
    }

    /// Returns the route of a key's partition and the nodes that store its writes. Returns `None`
    /// while a replica slot takes no writes, as during a replace. The delivery must then wait.
    fn owners(&self, key: &TableKey) -> Option<(Route, Vec<NodeId>)> {
        let ring = &self.formed.ring;
        let partition = ring.document().partition_of(key.hash());
        let (version, entry_hash) = ring.version(partition)?;
        if ring.slots(partition).iter().any(|slot| slot.writers.is_empty()) {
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
    bytes: usize,
    items: Vec<(BatchItem, Option<oneshot::Sender<Reply>>)>,
}

impl Batch for Delivery {
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let Self { peers, node, address, generation, items, .. } = *self;
            let (items, mut senders): (Vec<_>, Vec<_>) = items.into_iter().unzip();
            let deadline = Instant::now() + REPLY_TIMEOUT;
            let call = BatchCall { peers: &peers, node, address: &address, generation, deadline };
            call.send(items, |index, response| {
                _ = senders[index].take().map(|sender| sender.send(response.reply))
            })
            .await;
        })
    }
}

fn fingerprint(set: &SiblingSet) -> u128 {
    u128::from_be_bytes(set.digest().0)
}
