//! The local record of a key: read it, mint a write into it, merge a delta into it.
//!
//! Invariants: a record that does not decode fails the request and is never overwritten; a local
//! read error is never "absent"; what was refused changed nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Buf, Bytes};
use kvasir_core::ring::{Clears, Document, Durability, Restores};
use kvasir_core::version::{HybridClock, Minter, Outranked, Record, SiblingSet, Stamp};
use kvasir_storage::{Applied, Change, ReadError, Store, TableKey, Ticket, WriteError};

use super::disk_space::Room;
use super::error::LocalError;
use super::generation::Generation;

use super::merkle_tree::Trees;
use super::order::{Minted, Order, SetLimit, excerpt, mint_into};
use super::usage::Usage;
use crate::planted::{Bug, Planted};
use crate::world::Clock;

/// The set in [`Minted::record`].
pub fn set_of(record: &Bytes) -> SiblingSet {
    Record::decode_shared(record).expect("this node wrote it").set
}

/// What the engine tells of an update.
pub type Updated<T> = Result<Applied<Result<T, LocalError>>, WriteError>;

/// What came of it.
///
/// # Errors
/// Any [`LocalError`]; the write was not applied.
pub fn applied<T>(told: Updated<T>) -> Result<Applied<T>, LocalError> {
    let applied = told?;
    Ok(Applied { out: applied.out?, durable: applied.durable })
}

/// The local side of every owner. One per process, shared by its workers.
pub struct Replica {
    store: Arc<Store>,
    trees: Arc<Trees>,
    minter: Arc<Minter>,
    /// The state of a [`HybridClock`]. Every request reads it, so it has no lock.
    last_stamp: AtomicU64,
    /// Stamps heard that were too far ahead to be followed.
    stamps_ahead: AtomicU64,
    wall: Arc<dyn Clock>,
    planted: Planted,
    generation: Arc<Generation>,
    room: Arc<Room>,
    usage: Arc<Usage>,
    clears: ArcSwap<Clears>,
    restores: ArcSwap<Restores>,
    /// For how long an expired value is kept.
    expired_kept_ms: u64,
    /// See [`Self::write_delay`].
    write_delay_ms: AtomicU64,
}

impl Replica {
    /// `minter` must be new at every start of the node, and `trees` the observer of the store.
    pub fn new(
        (store, trees): (Arc<Store>, Arc<Trees>),
        minter: Arc<Minter>,
        wall: Arc<dyn Clock>,
        planted: Planted,
    ) -> Self {
        Self {
            store,
            trees,
            minter,
            last_stamp: AtomicU64::new(0),
            stamps_ahead: AtomicU64::new(0),
            wall,
            planted,
            generation: Arc::default(),
            room: Arc::new(Room::new(0)),
            usage: Arc::default(),
            clears: ArcSwap::default(),
            restores: ArcSwap::default(),
            expired_kept_ms: u64::MAX,
            write_delay_ms: AtomicU64::new(0),
        }
    }

    /// The same, which keeps so many bytes of the volume for deletes.
    #[must_use]
    pub fn with_reserve(self, bytes: u64) -> Self {
        Self { room: Arc::new(Room::new(bytes)), ..self }
    }

    /// The same with the counts that observe its store.
    #[must_use]
    pub fn with_usage(self, usage: Arc<Usage>) -> Self {
        Self { usage, ..self }
    }

    /// The same, which may free a value so long after it expired.
    #[must_use]
    pub fn freeing_after(self, expired_kept_ms: u64) -> Self {
        Self { expired_kept_ms, ..self }
    }

    /// Values that had expired by this time may be freed.
    pub fn expiry_cutoff_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.expired_kept_ms)
    }

    /// Prepares for a cluster document, before any request is served under it.
    pub fn adopt(&self, document: &Document) {
        self.trees.know(&document.token_secret.0);
        self.usage.partition_by(document.partition_bits);
        self.clears.store(Arc::new(document.clears.clone()));
        self.restores.store(Arc::new(document.restores.clone()));
    }

    /// How large writes may make the keys of a bucket. While it is locked, the client ports admit
    /// only its restore, so a forwarded write need not say that it belongs to one.
    pub fn set_limit(&self, bucket: &[u8]) -> SetLimit {
        match self.restores.load().0.values().any(|lock| lock.locks(bucket)) {
            true => SetLimit::RESTORE,
            false => SetLimit::CLIENT,
        }
    }

    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    pub fn clears(&self) -> Arc<Clears> {
        self.clears.load_full()
    }

    /// Records of an earlier incarnation of the bucket count as absent.
    pub fn incarnation(&self, bucket: &[u8]) -> u64 {
        if self.planted.is(Bug::ShowCleared) { 0 } else { self.clears.load().incarnation(bucket) }
    }

    /// Whether a record is from before the last clear of its bucket.
    pub fn is_cleared(&self, key: &TableKey, record: &[u8]) -> bool {
        let current = self.incarnation(key.bucket());
        current > 0 && Record::incarnation(record).is_some_and(|own| own < current)
    }

    /// Whether this node stores no new values for want of room.
    pub fn is_full(&self) -> bool {
        self.room.is_short() || self.store.refusing().is_some()
    }

    /// How long the writes of this node's clients wait, because reclaim is falling behind.
    pub fn write_delay(&self) -> Duration {
        Duration::from_millis(self.write_delay_ms.load(Ordering::Relaxed))
    }

    pub fn set_write_delay(&self, delay: Duration) {
        self.write_delay_ms.store(delay.as_millis() as u64, Ordering::Relaxed);
    }

    /// Room on the volume.
    pub fn room(&self) -> &Room {
        &self.room
    }

    /// The engine, for maintenance and figures.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The Merkle tree of the engine's content.
    pub fn trees(&self) -> &Arc<Trees> {
        &self.trees
    }

    /// The generation of this node.
    pub fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    /// The wall clock in Unix milliseconds: judges expiry, never order.
    pub fn now_ms(&self) -> u64 {
        self.wall.wall_ms()
    }

    /// By which time the lives of keys are judged, in Unix milliseconds: that of the own clock, or of the latest stamp
    /// heard. So a key that another node saw end is not there again here, though this clock is behind.
    pub fn key_now_ms(&self) -> u64 {
        let now = self.wall.wall_ms();
        now + self.clock(|clock| clock.lead_ms(now))
    }

    /// Takes one atomic step of the hybrid clock.
    fn clock<T>(&self, step: impl Fn(&mut HybridClock) -> T) -> T {
        loop {
            let before = self.last_stamp.load(Ordering::Acquire);
            let mut clock = HybridClock::from(Stamp(before));
            let (out, Stamp(after)) = (step(&mut clock), Stamp::from(&clock));
            if after == before
                || self
                    .last_stamp
                    .compare_exchange(before, after, Ordering::AcqRel, Ordering::Relaxed)
                    .is_ok()
            {
                return out;
            }
        }
    }

    fn stamp(&self) -> Stamp {
        let now = self.wall.wall_ms();
        self.clock(|clock| clock.now(now))
    }

    /// Keeps the clock of stamps ahead of what was seen, unless that is far ahead of the wall clock.
    pub(super) fn observe(&self, set: &SiblingSet) {
        if let Some(highest) = set.siblings().values().map(|s| s.stamp).max() {
            self.hear(highest);
        }
    }

    /// Hears a stamp that another node gave out; counted where it is too far ahead to be followed.
    pub fn hear(&self, stamp: Stamp) {
        let now = self.wall.wall_ms();
        if !self.clock(|clock| clock.observe(stamp, now)) {
            self.stamps_ahead.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Stamps heard that were too far ahead of the wall clock to be followed, and by how many
    /// milliseconds those that this node gives out are ahead of it.
    pub fn stamps(&self) -> (u64, u64) {
        let now = self.wall.wall_ms();
        let lead_ms = self.clock(|clock| clock.lead_ms(now));
        (self.stamps_ahead.load(Ordering::Relaxed), lead_ms)
    }

    /// A mistake made on purpose; none but in tests.
    pub(crate) fn planted(&self) -> Planted {
        self.planted
    }

    /// Makes the dots of this start.
    pub(super) fn minter(&self) -> &Arc<Minter> {
        &self.minter
    }

    /// An order with its stamp, if there is room for it. A life counts from the stamp: where this
    /// clock is behind those of others, a value is not over before it was written.
    ///
    /// # Errors
    /// [`LocalError::NoRoom`].
    pub(super) fn stamped(&self, order: Order) -> Result<(Order, Stamp), LocalError> {
        self.room.for_more(order.writes.adds())?;
        Ok((order, self.stamp()))
    }

    /// The record of a key; an empty one when nothing is stored, or its bucket was cleared since.
    ///
    /// # Errors
    /// [`LocalError::Read`], [`LocalError::Record`].
    pub async fn read(&self, key: &TableKey) -> Result<SiblingSet, LocalError> {
        match self.store.get(key).await?.filter(|record| !self.is_cleared(key, record)) {
            Some(bytes) => Ok(Record::decode_shared(&bytes)?.set),
            None => Ok(SiblingSet::new()),
        }
    }

    /// As [`Self::read`], of what the engine found under the key, and left encoded.
    ///
    /// # Errors
    /// As [`Self::read`], but only the record's header is checked.
    pub fn encoded_set(
        &self,
        key: &TableKey,
        found: Result<Option<Bytes>, ReadError>,
    ) -> Result<Bytes, LocalError> {
        let Some(mut record) = found?.filter(|record| !self.is_cleared(key, record)) else {
            return Ok(SiblingSet::new().encode().into());
        };
        match Record::set_bytes(&record) {
            Some(set) => {
                record.advance(record.len() - set.len());
                Ok(record)
            }
            None => Ok(Record::decode(&record)?.set.encode().into()),
        }
    }

    /// The whole record of a key, its local field too: for the replica read of the admin port.
    ///
    /// # Errors
    /// [`LocalError::Read`], [`LocalError::Record`].
    pub async fn record(&self, key: &TableKey) -> Result<Option<Record>, LocalError> {
        let stored = self.store.get(key).await?;
        Ok(stored.as_ref().map(Record::decode_shared).transpose()?)
    }

    /// Says that these keys are about to be written: see [`Store::prefetch`].
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a TableKey> + Clone) {
        keys.clone().for_each(|key| self.trees.tree().prepare(key.hash()));
        self.store.prefetch(keys);
    }

    /// Mints a dot for a client's write and stores it. The answer comes when the write is visible
    /// here; its `durable` ticket when it is stored at `durability`.
    ///
    /// # Errors
    /// Any [`LocalError`]; the write was not applied.
    pub async fn mint(
        &self,
        key: &TableKey,
        order: Order,
        durability: Durability,
    ) -> Result<Applied<Minted>, LocalError> {
        applied(self.begin_mint(key, order, durability)?.await)
    }

    /// Begins to mint: done already unless the old record has to be fetched from the disk. [`applied`] reads the outcome.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub fn begin_mint(
        &self,
        key: &TableKey,
        order: Order,
        durability: Durability,
    ) -> Result<Ticket<Updated<Minted>>, LocalError> {
        let (stamped, limit) = (self.stamped(order)?, self.set_limit(key.bucket()));
        let (minter, planted) = (self.minter.clone(), self.planted);
        Ok(self.store.update(key, engine(durability), move |old| {
            match mint_into(old, &minter, stamped, limit, planted) {
                Ok(minted) => (Change::Put(minted.record.clone()), Ok(minted)),
                Err(error) => (Change::Keep, Err(error)),
            }
        }))
    }

    /// Merges what a client wrote through another node, and tells what stands above it here without being
    /// covered by it. `stamp` as in [`Self::merge`].
    ///
    /// # Errors
    /// Any [`LocalError`]; nothing was applied.
    pub async fn apply(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        stamp: u64,
        durability: Durability,
    ) -> Result<Applied<Option<Outranked>>, LocalError> {
        applied(self.begin_apply(key, delta, stamp, durability).await)
    }

    /// Begins to apply: done already unless the old record has to be fetched from the disk.
    pub fn begin_apply(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        stamp: u64,
        durability: Durability,
    ) -> Ticket<Updated<Option<Outranked>>> {
        self.take_in(key, (delta, stamp), durability, |set, delta, _| set.outranks(delta))
    }

    /// Merges a set that another node minted or holds, or that was read from one. `stamp` is the
    /// generation of whoever read or minted it, from before that; it is judged under the lock of the
    /// key, so that a set never follows an erase that it should have come before. True when it changed
    /// the record.
    ///
    /// # Errors
    /// Any [`LocalError`]; nothing was applied.
    pub async fn merge(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        stamp: u64,
        durability: Durability,
    ) -> Result<Applied<bool>, LocalError> {
        applied(self.take_in(key, (delta, stamp), durability, |_, _, changed| changed).await)
    }

    /// Merges a set; `told` makes the answer, of all that is held then, what came, and whether that changed anything.
    fn take_in<T: Send + 'static>(
        &self,
        key: &TableKey,
        (delta, stamp): (SiblingSet, u64),
        durability: Durability,
        told: impl FnOnce(&SiblingSet, &SiblingSet, bool) -> T + Send + 'static,
    ) -> Ticket<Updated<T>> {
        let delta = if delta.incarnation() < self.incarnation(key.bucket()) {
            SiblingSet::new()
        } else {
            delta
        };
        self.observe(&delta);
        // Only a record with a TTL can have been freed; the others need no look at the clock.
        let expires = delta.siblings().values().any(|sibling| sibling.expires_ms.is_some());
        let cutoff_ms = expires.then(|| self.expiry_cutoff_ms());
        let (minter, planted) = (self.minter.clone(), self.planted);
        let (generation, room) = (self.generation.clone(), self.room.clone());
        self.store.update(key, engine(durability), move |old| {
            if let Err(error) = in_time(&generation, stamp, planted) {
                return (Change::Keep, Err(error));
            }
            let merged = merge_into(old, &minter, (&delta, cutoff_ms), planted);
            split(merged.and_then(|(set, changed)| {
                if changed.is_some()
                    && let Err(full) = room.for_set(&delta)
                    && !only_sets_ttl(old, &delta)
                {
                    return Err(full);
                }
                let out = told(&set, &delta, changed.is_some());
                Ok((changed, out))
            }))
        })
    }
}

/// Whether what is stamped so is still taken.
fn in_time(generation: &Generation, stamp: u64, planted: Planted) -> Result<(), LocalError> {
    match generation.takes(stamp) || planted.is(Bug::TakeLate) {
        true => Ok(()),
        false => Err(LocalError::OldGeneration { stamp, own: generation.now() }),
    }
}

/// The engine's word for a durability.
pub(super) fn engine(durability: Durability) -> kvasir_storage::Durability {
    match durability {
        Durability::Memory => kvasir_storage::Durability::Memory,
        Durability::Periodic => kvasir_storage::Durability::Periodic,
        Durability::Group => kvasir_storage::Durability::Group,
        Durability::Each => kvasir_storage::Durability::Each,
    }
}

/// The engine is to store this record.
pub(super) fn put(record: &Record) -> Change {
    Change::Put(Bytes::from(record.encode()))
}

/// What the engine is to do, and what the caller is told.
fn split<T>(outcome: Result<(Option<Bytes>, T), LocalError>) -> (Change, Result<T, LocalError>) {
    match outcome {
        Ok((Some(record), out)) => (Change::Put(record), Ok(out)),
        Ok((None, out)) => (Change::Keep, Ok(out)),
        Err(error) => (Change::Keep, Err(error)),
    }
}

/// A new TTL comes with the values, and needs no room if they are here already.
fn only_sets_ttl(old: Option<&[u8]>, delta: &SiblingSet) -> bool {
    let mut values = delta.siblings().iter().filter(|(_, sibling)| sibling.has_value());
    let old = old.filter(|_| delta.sets_ttl()).and_then(|old| Record::decode(old).ok());
    old.is_some_and(|old| values.all(|(dot, _)| old.set.context().covers(dot)))
}

/// Merges a set into a record. Returns an excerpt of the result, and the record to store if it has changed. If either side
/// has freed a key that had expired by `cutoff_ms`, so has the result: otherwise repair would keep bringing its values back.
pub(super) fn merge_into(
    old: Option<&[u8]>,
    minter: &Minter,
    (delta, cutoff_ms): (&SiblingSet, Option<u64>),
    planted: Planted,
) -> Result<(SiblingSet, Option<Bytes>), LocalError> {
    let (stored, omitted) = excerpt(old, delta.context(), delta.incarnation())?;
    let cutoff_ms = cutoff_ms.filter(|_| stored.set.differs_by_freeing(delta));
    let (mut record, changed) = minter.accept(Some(stored), delta)?;
    record.set = spoilt(record.set, planted);
    let mut new = changed.then(|| record.encode_with(&omitted));
    if let Some((cutoff_ms, merged)) = cutoff_ms.zip(new.as_deref().or(old)) {
        let mut whole = Record::decode(merged)?;
        whole.set.free_expired(cutoff_ms);
        new = Some(whole.encode()).filter(|new| Some(&new[..]) != old);
    }
    Ok((record.set, new.map(Bytes::from)))
}

/// The set as a planted bug leaves it; without one, as it is.
fn spoilt(set: SiblingSet, planted: Planted) -> SiblingSet {
    let all = set.siblings();
    let kept = if planted.is(Bug::DropSibling) && all.len() > 1 {
        all.iter().skip(1).map(|(dot, one)| (*dot, one.clone())).collect()
    } else if planted.is(Bug::WallClockMerge) {
        let newest = all.iter().max_by_key(|(dot, one)| (one.stamp, **dot));
        newest.map(|(dot, one)| (*dot, one.clone())).into_iter().collect()
    } else {
        return set;
    };
    SiblingSet::from_parts(set.context().clone(), kept).unwrap_or(set)
}
