//! The local record of a key: read it, mint a write into it, merge a delta into it.
//!
//! Invariants: a record that does not decode fails the request and is never overwritten; a local
//! read error is never "absent"; what was refused changed nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use kvasir_core::limits::{SIBLINGS_REFUSE, VALUE_HARD_MAX_BYTES};
use kvasir_core::ring::Durability;
use kvasir_core::version::{
    Context, Counter, Dot, HybridClock, Leaf, Life, Minter, Outranked, Payload, Record, Sibling,
    SiblingSet, Stamp,
};
use kvasir_storage::{Applied, Change, ReadError, Store, TableKey, Ticket, WriteError};

use super::disk_space::Room;
use super::error::LocalError;
use super::generation::Generation;

use super::merkle_tree::Trees;
use super::pending_erase::Leaving;
use crate::planted::{Bug, Planted};
use crate::world::Clock;

/// Bytes of values up to which clients may add siblings to one key, so that a set always travels whole.
const SET_MAX_BYTES: usize = VALUE_HARD_MAX_BYTES;

/// What a client wants written, before it has a dot.
#[derive(Debug, Clone)]
pub struct Order {
    /// What the client has seen.
    pub context: Context,
    /// What is written.
    pub writes: Writes,
    /// Where the last write wins: a stamp above which it must stand. Then it also supersedes all that this
    /// node holds, seen by the client or not. None elsewhere, and where a write takes the place of exactly what was read.
    pub over: Option<Stamp>,
}

/// What a write leaves.
#[derive(Debug, Clone)]
pub enum Writes {
    /// A value or a tombstone, and how long it lives, if not for ever.
    One(Payload, Option<Life>),
    /// What commands on the key left.
    Change {
        leaves: Vec<Leaf>,
        /// How many increments of each counter.
        counts: Vec<(Counter, u64)>,
        /// The highest stamp that was read: the write comes after it.
        above: Stamp,
    },
}

impl Writes {
    fn payloads(&self) -> impl Iterator<Item = &Payload> {
        let (one, leaves) = match self {
            Self::One(payload, _) => (Some(payload), &[][..]),
            Self::Change { leaves, .. } => (None, &leaves[..]),
        };
        one.into_iter().chain(leaves.iter().map(|leaf| &leaf.payload))
    }

    /// Bytes of its values.
    pub fn bytes(&self) -> usize {
        self.payloads().filter_map(Payload::value).map(Bytes::len).sum()
    }

    /// Whether it stores anything new, and does not only take away.
    pub fn adds(&self) -> bool {
        let counts = matches!(self, Self::Change { counts, .. } if !counts.is_empty());
        counts || self.payloads().any(|payload| payload.value().is_some())
    }

    /// The same over what was read, up to this stamp.
    #[must_use]
    pub fn above(self, read: Stamp, now_ms: u64) -> Self {
        match self {
            Self::One(payload, life) => {
                let ends_ms = life.map(|life| life.end_ms(Stamp::from_millis(now_ms)));
                let leaves = vec![Leaf { payload, ends_ms, stamp: None }];
                Self::Change { leaves, counts: Vec::new(), above: read }
            }
            Self::Change { leaves, counts, above } => {
                Self::Change { leaves, counts, above: above.max(read) }
            }
        }
    }
}

/// A write that has its dot.
#[derive(Debug, Clone)]
pub struct Minted {
    /// The name of the write.
    pub dot: Dot,
    /// The siblings of the same value that it took the place of unseen.
    pub equals: Vec<Dot>,
    /// What travels to the other owners.
    pub delta: SiblingSet,
    /// The local record with the write in it, as it is stored.
    pub record: Bytes,
}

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
    leaving: Leaving,
    room: Arc<Room>,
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
            leaving: Leaving::default(),
            room: Arc::new(Room::new(0)),
        }
    }

    /// The same, which keeps so many bytes of the volume for deletes.
    #[must_use]
    pub fn with_reserve(self, bytes: u64) -> Self {
        Self { room: Arc::new(Room::new(bytes)), ..self }
    }

    /// Whether this node stores no new values for want of room.
    pub fn is_full(&self) -> bool {
        self.room.is_short() || self.store.refusing().is_some()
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

    /// Sets that all owners agreed to erase.
    pub(crate) fn leaving(&self) -> &Leaving {
        &self.leaving
    }

    /// The record of a key; an empty one when nothing is stored, or what is stored is about to be erased
    /// by all owners.
    ///
    /// # Errors
    /// [`LocalError::Read`], [`LocalError::Record`].
    pub async fn read(&self, key: &TableKey) -> Result<SiblingSet, LocalError> {
        self.found(key, self.store.get(key).await)
    }

    /// The same of what the engine found under the key.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn found(
        &self,
        key: &TableKey,
        found: Result<Option<Bytes>, ReadError>,
    ) -> Result<SiblingSet, LocalError> {
        match found? {
            Some(bytes) => {
                let set = Record::decode_shared(&bytes)?.set;
                let leaves = self.leaving.has(key, || set.digest().0);
                Ok(if leaves { SiblingSet::new() } else { set })
            }
            None => Ok(SiblingSet::new()),
        }
    }

    /// As [`Self::found`], but the set is left encoded.
    ///
    /// # Errors
    /// As [`Self::read`], but only the record's header is checked.
    pub fn encoded_set(
        &self,
        key: &TableKey,
        found: Result<Option<Bytes>, ReadError>,
    ) -> Result<Bytes, LocalError> {
        let Some(mut record) = found?.filter(|record| !self.leaves(key, record)) else {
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

    /// Whether what is stored under a key is about to be erased by all owners, and so offered to nobody.
    pub(super) fn leaves(&self, key: &TableKey, record: &[u8]) -> bool {
        let digest = || Record::decode(record).map_or([0; 16], |record| record.set.digest().0);
        self.leaving.has(key, digest)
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
        let stamped = self.stamped(order)?;
        let minter = self.minter.clone();
        Ok(self.store.update(key, engine(durability), move |old| {
            match mint_into(old, &minter, stamped) {
                Ok((_, minted)) => (Change::Put(minted.record.clone()), Ok(minted)),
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
        self.observe(&delta);
        let (minter, planted) = (self.minter.clone(), self.planted);
        let (generation, room) = (self.generation.clone(), self.room.clone());
        self.store.update(key, engine(durability), move |old| {
            if let Err(error) = in_time(&generation, stamp, planted) {
                return (Change::Keep, Err(error));
            }
            let merged = merge_into(old, &minter, &delta, planted);
            split(merged.and_then(|(record, changed)| {
                if changed {
                    room.for_set(&delta)?;
                }
                let out = told(&record.set, &delta, changed);
                Ok((changed.then_some(record), out))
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
fn split<T>(outcome: Result<(Option<Record>, T), LocalError>) -> (Change, Result<T, LocalError>) {
    match outcome {
        Ok((Some(record), out)) => (put(&record), Ok(out)),
        Ok((None, out)) => (Change::Keep, Ok(out)),
        Err(error) => (Change::Keep, Err(error)),
    }
}

fn decode(old: Option<&[u8]>) -> Result<Option<Record>, LocalError> {
    Ok(old.map(Record::decode).transpose()?)
}

pub(super) fn mint_into(
    old: Option<&[u8]>,
    minter: &Minter,
    (Order { mut context, writes, over }, own): (Order, Stamp),
) -> Result<(Record, Minted), LocalError> {
    let (record, mut stamp) = (decode(old)?, own);
    if let Some(floor) = over {
        stamp = stamp.max(floor.next());
        if let Some(record) = &record {
            if record.set.has_parts() {
                return Err(LocalError::HoldsParts);
            }
            stamp = record.set.stamp_over(stamp);
            context.join(record.set.context());
        }
    }
    // Expired values and tombstones count: they stay in the record until somebody covers them.
    let before = record.as_ref().map_or(0, |r| values(&r.set));
    let bytes_before = record.as_ref().map_or(0, |r| value_bytes(&r.set));
    let minted = match writes {
        Writes::One(payload, life) => {
            let expires_ms = life.map(|life| life.end_ms(own));
            minter.mint(record, &context, Sibling { stamp, payload, expires_ms })?
        }
        Writes::Change { leaves, counts, above } => {
            let stamp = stamp.max(above.next());
            let siblings = leaves.into_iter().map(|leaf| leaf.sibling(stamp));
            minter.mint_exactly(record, (&context, &[]), siblings, &counts)?
        }
    };
    let siblings = values(&minted.record.set);
    // A write that resolves siblings is always taken, even from above the limit.
    if siblings > SIBLINGS_REFUSE && siblings > before {
        return Err(LocalError::TooManySiblings { siblings: before, limit: SIBLINGS_REFUSE });
    }
    let bytes = value_bytes(&minted.record.set);
    if bytes > SET_MAX_BYTES && bytes > bytes_before {
        return Err(LocalError::TooManySiblings { siblings: before, limit: before });
    }
    let kvasir_core::version::Minted { dot, record, delta, equals } = minted;
    let stored = Bytes::from(record.encode());
    Ok((record, Minted { dot, equals, delta, record: stored }))
}

/// Siblings of the key as a whole. Parts of a hash or a set are bounded by their bytes.
fn values(set: &SiblingSet) -> usize {
    set.siblings().values().filter(|sibling| sibling.payload.part().is_none()).count()
}

/// Bytes of the values in a set.
fn value_bytes(set: &SiblingSet) -> usize {
    let bytes = |sibling: &Sibling| sibling.payload.value().map_or(0, Bytes::len);
    set.siblings().values().map(bytes).sum()
}

/// The record with a set merged in, and whether that changed it.
pub(super) fn merge_into(
    old: Option<&[u8]>,
    minter: &Minter,
    delta: &SiblingSet,
    planted: Planted,
) -> Result<(Record, bool), LocalError> {
    let (mut record, changed) = minter.accept(decode(old)?, delta)?;
    record.set = spoilt(record.set, planted);
    Ok((record, changed))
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
