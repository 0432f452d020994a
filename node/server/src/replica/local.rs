//! A key's local record: adding a new write, and merging a delta.
//!
//! Invariants: a record that does not decode fails the request and is never overwritten. A read
//! error is never reported as an absent key. A failed operation changes nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use kvasir_core::cluster_time::LEAD_MAX_MS;
use kvasir_core::ring::{Clears, Document, Durability, RestoreLocks, accounted_bucket};
use kvasir_core::version::{DotAllocator, HybridClock, Outranked, Record, SiblingSet, Timestamp};
use kvasir_storage::{Applied, Change, Edit, Store, TableKey, Ticket, WriteError};

use super::cached::{CachedKey, INLINE_MAX_BYTES, OldRecord};
use super::cluster_clock::ClusterClock;
use super::collections::Collections;
use super::disk_space::{DiskReserve, IfNoRoom, adds_data};
use super::error::LocalError;
use super::generation::Generation;

use super::merkle_tree::MerkleIndex;
use super::pruned_rows::{PrunedRows, ROWS_MIN};
use super::usage::UsageTracker;
use super::write_intent::{LocalWrite, SetLimit, WriteIntent, apply_intent};
use crate::planted::{Bug, break_merge, is_planted};
use crate::world::Clock;

pub type UpdateResult<T> = Result<Applied<Result<T, LocalError>>, WriteError>;

/// Merges the engine's error and the update closure's. On error the write was not applied.
pub fn flatten_update<T>(result: UpdateResult<T>) -> Result<Applied<T>, LocalError> {
    let applied = result?;
    Ok(Applied { out: applied.out?, durable: applied.durable })
}

/// This node's owned data. One per process, shared by its workers.
pub struct Replica {
    store: Arc<Store>,
    merkle: Arc<MerkleIndex>,
    dot_allocator: Arc<DotAllocator>,
    /// The state of a [`HybridClock`]. It is lock-free because every request reads it.
    last_timestamp: AtomicU64,
    /// Number of received timestamps that were too far ahead for the clock to adopt.
    timestamps_ahead: AtomicU64,
    clock: ClusterClock,
    generation: Arc<Generation>,
    disk_reserve: Arc<DiskReserve>,
    usage: Arc<UsageTracker>,
    clears: ArcSwap<Clears>,
    restores: ArcSwap<RestoreLocks>,
    has_level_10: AtomicBool,
    /// How long an expired value is kept.
    expired_retention_ms: u64,
    write_delay_ms: AtomicU64,
    pub(super) pruned_rows: Arc<PrunedRows>,
    pub collections: Collections,
}

impl Replica {
    /// `dot_allocator` must be new at every boot, and `merkle` must be the store's observer.
    pub fn new(
        (store, merkle): (Arc<Store>, Arc<MerkleIndex>),
        dot_allocator: Arc<DotAllocator>,
        wall: Arc<dyn Clock>,
    ) -> Self {
        Self {
            store,
            merkle,
            dot_allocator,
            last_timestamp: AtomicU64::new(0),
            timestamps_ahead: AtomicU64::new(0),
            clock: ClusterClock::new(wall),
            generation: Arc::default(),
            disk_reserve: Arc::new(DiskReserve::new(0)),
            usage: Arc::default(),
            clears: ArcSwap::default(),
            restores: ArcSwap::default(),
            has_level_10: AtomicBool::new(false),
            expired_retention_ms: u64::MAX,
            write_delay_ms: AtomicU64::new(0),
            pruned_rows: Arc::default(),
            collections: Collections::new(usize::MAX, 0),
        }
    }

    /// Sets what decides when the disk is full.
    #[must_use]
    pub fn with_reserve(self, reserve: DiskReserve) -> Self {
        Self { disk_reserve: Arc::new(reserve), ..self }
    }

    #[must_use]
    pub fn with_usage(self, usage: Arc<UsageTracker>) -> Self {
        Self { usage, ..self }
    }

    /// Sets the size above which a collection is large, and the memory for decoded ones.
    #[must_use]
    pub fn with_collections(self, threshold_bytes: usize, cache_bytes: usize) -> Self {
        self.store.limit_decoded(cache_bytes);
        Self { collections: Collections::new(threshold_bytes, cache_bytes), ..self }
    }

    /// Sets how long after its expiry a value may be freed.
    #[must_use]
    pub fn with_expired_retention(self, expired_retention_ms: u64) -> Self {
        Self { expired_retention_ms, ..self }
    }

    /// Values that had expired by this time may be freed. A provisional time frees nothing.
    pub fn expiry_cutoff_ms(&self) -> u64 {
        match self.clock.is_settled() {
            true => self.now_ms().saturating_sub(self.expired_retention_ms),
            false => 0,
        }
    }

    /// Applies a cluster document. Call it before serving any request under that document.
    pub fn adopt(&self, document: &Document) {
        self.clock.adopt(document);
        self.merkle.set_secret(&document.token_secret.0);
        self.usage.partition_by(document.partition_bits);
        self.clears.store(Arc::new(document.clears.clone()));
        self.restores.store(Arc::new(document.restores.clone()));
        self.has_level_10.store(document.feature_level.has_10(), Ordering::Relaxed);
    }

    /// Whether a vote for `proposal` is stored without another copy of the key's old value.
    pub fn votes_in_fragment(&self, proposal: &SiblingSet) -> bool {
        self.has_level_10.load(Ordering::Relaxed) && !adds_data(proposal)
    }

    /// Returns the size limit for a key of this bucket. A bucket under a restore lock gets the
    /// restore's limit: the client ports admit no other writes to it, so a forwarded write need not
    /// be flagged as part of the restore.
    pub fn size_limit(&self, bucket: &[u8]) -> SetLimit {
        match self.restores.load().0.values().any(|lock| lock.locks(bucket)) {
            true => SetLimit::RESTORE,
            false => SetLimit::CLIENT,
        }
    }

    pub fn usage(&self) -> &UsageTracker {
        &self.usage
    }

    pub fn clears(&self) -> Arc<Clears> {
        self.clears.load_full()
    }

    /// Returns the bucket's current incarnation. Records of an earlier one count as absent.
    pub fn incarnation(&self, bucket: &[u8]) -> u64 {
        if is_planted(Bug::ShowCleared) { 0 } else { self.clears.load().incarnation(bucket) }
    }

    /// Like [`Self::incarnation`] for the bucket of a key, or the database of a page.
    pub fn incarnation_of(&self, key: &TableKey) -> u64 {
        self.incarnation(accounted_bucket(key.bucket(), key.key()))
    }

    /// Whether a record is from before the last clear of its bucket.
    pub fn is_cleared(&self, key: &TableKey, record: &[u8]) -> bool {
        let current = self.incarnation_of(key);
        current > 0 && Record::incarnation(record).is_some_and(|stored| stored < current)
    }

    /// Whether this node refuses new values for lack of disk space.
    pub fn is_full(&self) -> bool {
        self.disk_reserve.is_low() || self.store.refusing().is_some()
    }

    /// Returns the delay applied to client writes while reclaim is falling behind.
    pub fn write_delay(&self) -> Duration {
        Duration::from_millis(self.write_delay_ms.load(Ordering::Relaxed))
    }

    pub fn set_write_delay(&self, delay: Duration) {
        self.write_delay_ms.store(delay.as_millis() as u64, Ordering::Relaxed);
    }

    pub fn disk_reserve(&self) -> &DiskReserve {
        &self.disk_reserve
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub fn merkle(&self) -> &Arc<MerkleIndex> {
        &self.merkle
    }

    pub fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// Returns the cluster time in Unix milliseconds. It never decides causal order.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_us() / 1_000
    }

    /// Returns the time against which TTLs are checked, in Unix milliseconds: the later of the
    /// cluster time and the newest timestamp observed. So a key that expired on another node does
    /// not reappear here if this node is a little behind.
    pub fn key_now_ms(&self) -> u64 {
        self.key_now_us() / 1_000
    }

    /// Like [`Self::key_now_ms`], in microseconds.
    pub fn key_now_us(&self) -> u64 {
        let now_us = self.clock.now_us();
        let lead_ms = self.with_clock(|clock| clock.lead_ms(now_us / 1_000));
        now_us.max((now_us / 1_000 + lead_ms).saturating_mul(1_000))
    }

    /// Applies `step` to the hybrid clock atomically.
    fn with_clock<T>(&self, step: impl Fn(&mut HybridClock) -> T) -> T {
        loop {
            let before = self.last_timestamp.load(Ordering::Acquire);
            let mut clock = HybridClock::from(Timestamp(before));
            if !self.clock.is_local() {
                clock = clock.with_limit(LEAD_MAX_MS);
            }
            let (out, Timestamp(after)) = (step(&mut clock), Timestamp::from(&clock));
            if after == before
                || self
                    .last_timestamp
                    .compare_exchange(before, after, Ordering::AcqRel, Ordering::Relaxed)
                    .is_ok()
            {
                return out;
            }
        }
    }

    fn next_timestamp(&self) -> Timestamp {
        let now = self.now_ms();
        self.with_clock(|clock| clock.now(now))
    }

    /// Calls [`Self::observe_timestamp`] with the newest sibling's timestamp.
    pub(super) fn observe(&self, set: &SiblingSet) {
        if let Some((_, newest)) = set.top() {
            self.observe_timestamp(newest.timestamp);
        }
    }

    /// Advances the hybrid clock to a peer's timestamp. One that is too far ahead is only counted.
    pub fn observe_timestamp(&self, timestamp: Timestamp) {
        let now = self.now_ms();
        if !self.with_clock(|clock| clock.observe(timestamp, now)) {
            self.timestamps_ahead.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of timestamps rejected as too far ahead, and the hybrid clock's lead over
    /// the cluster time in milliseconds.
    pub fn clock_stats(&self) -> (u64, u64) {
        let now = self.now_ms();
        let lead_ms = self.with_clock(|clock| clock.lead_ms(now));
        (self.timestamps_ahead.load(Ordering::Relaxed), lead_ms)
    }

    pub(super) fn dot_allocator(&self) -> &Arc<DotAllocator> {
        &self.dot_allocator
    }

    /// Checks disk space for a write and assigns its timestamp. The TTL counts from the timestamp,
    /// so a value does not expire before it is written if this node's clock is behind.
    pub(super) fn timestamp_write(
        &self,
        intent: WriteIntent,
    ) -> Result<(WriteIntent, Timestamp), LocalError> {
        self.disk_reserve.check_growth(intent.writes.adds_data())?;
        Ok((intent, self.next_timestamp()))
    }

    /// Returns a key's whole record, including replica-local metadata, for the admin API.
    pub async fn record(&self, key: &TableKey) -> Result<Option<Record>, LocalError> {
        let stored = self.store.get(key).await?;
        Ok(stored.as_ref().map(Record::decode_shared).transpose()?)
    }

    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a TableKey> + Clone) {
        keys.clone().for_each(|key| self.merkle.tree().prefetch(key.hash()));
        self.store.prefetch(keys);
    }

    /// Assigns a dot to a client's write and stores it. Returns once the write is visible locally;
    /// the `durable` ticket resolves once it is stored at `durability`. On error the write was not
    /// applied.
    pub async fn write_local(
        &self,
        key: &TableKey,
        intent: WriteIntent,
        durability: Durability,
    ) -> Result<Applied<LocalWrite>, LocalError> {
        flatten_update(self.begin_write_local(key, intent, durability)?.await)
    }

    /// Starts [`Self::write_local`]. The ticket is already complete unless the old record must be
    /// read from disk. Pass its result to [`flatten_update`].
    pub fn begin_write_local(
        &self,
        key: &TableKey,
        intent: WriteIntent,
        durability: Durability,
    ) -> Result<Ticket<UpdateResult<LocalWrite>>, LocalError> {
        let (timestamped, limit) = (self.timestamp_write(intent)?, self.size_limit(key.bucket()));
        let (dots, large_bytes) =
            (self.dot_allocator.clone(), Some(self.collections.large_bytes()));
        let is_costly = timestamped.0.is_costly();
        let (disk_reserve, adds_data) =
            (self.disk_reserve.clone(), timestamped.0.writes.adds_data());
        Ok(self.store.edit(key, engine_durability(durability), is_costly, move |bytes, cached| {
            let old = OldRecord { bytes, cached: cached.as_deref() };
            let store = |record: &Record| {
                disk_reserve.admit_record((old, record), IfNoRoom::Fails, || adds_data)
            };
            let applied = apply_intent(old, &dots, timestamped, (limit, large_bytes), store);
            into_edit(applied.and_then(|(edit, write)| Ok((Some(edit?), write))))
        }))
    }

    /// Merges a client's write that another node coordinated. Returns the local siblings that
    /// outrank it and that it does not cover. See [`Self::merge`] for `data_generation`.
    pub async fn apply(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        data_generation: u64,
        durability: Durability,
    ) -> Result<Applied<Option<Outranked>>, LocalError> {
        flatten_update(self.begin_apply(key, delta, data_generation, durability).await)
    }

    /// Starts [`Self::apply`]. The ticket is pending only if the old record must be read from disk.
    pub fn begin_apply(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        data_generation: u64,
        durability: Durability,
    ) -> Ticket<UpdateResult<Option<Outranked>>> {
        self.begin_merge(key, (delta, data_generation), durability, |set, delta, _| {
            set.outranks(delta)
        })
    }

    /// Merges a sibling set from another node, and returns whether the record changed. On error
    /// nothing was applied.
    ///
    /// `data_generation` is the sender's generation from before it read or wrote the siblings. It
    /// is checked under the key's lock, so that late data cannot be merged after reclaim has erased
    /// the tombstone that supersedes it.
    pub async fn merge(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        data_generation: u64,
        durability: Durability,
    ) -> Result<Applied<bool>, LocalError> {
        flatten_update(
            self.begin_merge(key, (delta, data_generation), durability, |_, _, changed| changed)
                .await,
        )
    }

    /// `make_result` receives the merged sibling set, the delta, and whether the record changed.
    fn begin_merge<T: Send + 'static>(
        &self,
        key: &TableKey,
        (delta, data_generation): (SiblingSet, u64),
        durability: Durability,
        make_result: impl FnOnce(&SiblingSet, &SiblingSet, bool) -> T + Send + 'static,
    ) -> Ticket<UpdateResult<T>> {
        let delta =
            if delta.incarnation() < self.incarnation_of(key) { SiblingSet::new() } else { delta };
        self.observe(&delta);
        // Only values with a TTL can have been freed, so read the clock only if there is one.
        let expires = delta.siblings().unnamed().any(|(_, sibling)| sibling.expires_ms.is_some());
        let cutoff_ms = expires.then(|| self.expiry_cutoff_ms());
        let has_many_rows = delta.context().range_count() >= ROWS_MIN;
        let pruned = has_many_rows.then(|| (self.pruned_rows.clone(), key.clone(), self.now_ms()));
        let dot_allocator = self.dot_allocator.clone();
        let (generation, disk_reserve) = (self.generation.clone(), self.disk_reserve.clone());
        let is_costly = self.is_costly_to_merge(key, &delta);
        let merge = move |old: OldRecord<'_>| {
            check_generation(&generation, data_generation)?;
            let delta = match pruned {
                Some((pruned, key, now_ms)) => pruned.remove_from(&key, delta, now_ms),
                None => delta,
            };
            let (record, changed) = merge_into(old, &dot_allocator, (&delta, cutoff_ms))?;
            if changed
                && let Err(error) = disk_reserve.check_set(&delta)
                && !old.has_values_of(&delta)
            {
                return Err(error);
            }
            let is_new = || adds_data(&delta) && !old.has_values_of(&delta);
            let admit = || disk_reserve.admit_record((old, &record), IfNoRoom::Fails, is_new);
            let edit = changed.then(admit).transpose()?;
            old.cached.inspect(|cached| cached.collection.remember(&delta));
            Ok((edit, make_result(&record.set, &delta, changed)))
        };
        self.store.edit(key, engine_durability(durability), is_costly, move |bytes, cached| {
            into_edit(merge(OldRecord { bytes, cached: cached.as_deref() }))
        })
    }

    /// Guesses from their sizes whether a large record differs much from the local one.
    pub(super) fn is_costly_to_merge(&self, key: &TableKey, set: &SiblingSet) -> bool {
        let is_similar = |cached: Arc<CachedKey>| {
            cached.set().stored_bytes().abs_diff(set.stored_bytes()) <= INLINE_MAX_BYTES
        };
        set.is_large()
            && set.stored_bytes() > INLINE_MAX_BYTES
            && !self.store.decoded(key).is_some_and(is_similar)
    }
}

fn check_generation(generation: &Generation, data_generation: u64) -> Result<(), LocalError> {
    match generation.accepts(data_generation) || is_planted(Bug::TakeLate) {
        true => Ok(()),
        false => Err(LocalError::OldGeneration {
            generation: data_generation,
            own: generation.current(),
        }),
    }
}

pub(super) fn engine_durability(durability: Durability) -> kvasir_storage::Durability {
    match durability {
        Durability::Memory => kvasir_storage::Durability::Memory,
        Durability::Periodic => kvasir_storage::Durability::Periodic,
        Durability::Group => kvasir_storage::Durability::Group,
        Durability::Each => kvasir_storage::Durability::Each,
    }
}

pub(super) fn into_edit<T, E>(
    outcome: Result<(Option<Edit<CachedKey>>, T), E>,
) -> (Edit<CachedKey>, Result<T, E>) {
    match outcome {
        Ok((Some(edit), out)) => (edit, Ok(out)),
        unchanged => (Edit::Plain(Change::Keep), unchanged.map(|(_, out)| out)),
    }
}

/// Merges `delta` into a record, and returns whether that has changed. If either side has freed
/// (dropped the bytes of) values that had expired by `cutoff_ms`, they are freed in the result too;
/// otherwise repair would keep bringing them back.
pub(super) fn merge_into(
    old: OldRecord<'_>,
    dot_allocator: &DotAllocator,
    (delta, cutoff_ms): (&SiblingSet, Option<u64>),
) -> Result<(Record, bool), LocalError> {
    let stored = old.decode(delta.incarnation())?;
    let freeing = cutoff_ms
        .filter(|_| stored.set.differs_by_freeing(delta))
        .map(|at| (at, stored.set.clone()));
    let (mut record, mut changed) = dot_allocator.accept(Some(stored), delta)?;
    record.set = break_merge(record.set);
    if let Some((cutoff_ms, before)) = freeing {
        record.set.free_expired(cutoff_ms);
        changed = record.set != before;
    }
    Ok((record, changed))
}
