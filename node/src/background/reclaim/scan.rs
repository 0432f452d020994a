//! Passes over the partitions that this node leads: finds what can be reclaimed, and has all owners confirm it.
//!
//! Besides dead records, that is the entries of retired writers in a causal context, once a key has `ROWS_MIN` of them.
//! They need no minimum age, so a key that is written all the time loses them too.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use kvasir_core::reclaim::batch::{BYTES_MAX, ITEMS_MAX};
use kvasir_core::reclaim::{Goes, Item, Parked};
use kvasir_core::ring::Partition;
use kvasir_core::version::{Digest, Dot, Record, Sibling, SiblingSet};
use kvasir_storage::TableKey;
use tokio::time::{Instant, sleep};

use super::backlog::{Amount, Backlog, ReclaimMetrics};
use super::owners::{Owners, Place};
use crate::replica::{View, Views};

/// Between two checks whether a pass is due.
const ROUND: Duration = Duration::from_secs(1);
/// Generations for which one owner leads a partition. Owners take turns, so that a tombstone that only one of them still
/// holds is found too.
const TURN: u64 = 8;
/// Spent context entries for which a record is rewritten.
const ROWS_MIN: usize = 8;
/// Context entries of one key that go at a time.
const ROWS_MAX: usize = 256;
/// Records and bytes that are read at a time.
const CHUNK: (usize, usize) = (512, 1 << 20);
/// Rounds of Paxos that a scan runs at once.
const ROUNDS_MAX: usize = 32;

/// Runs a round of Paxos without commands, which decides an open proposal.
pub type EmptyRound = Box<dyn Fn(TableKey) -> LocalBoxFuture<'static, ()>>;

/// See the module.
pub(super) struct Scanner<'a> {
    pub owners: &'a Owners,
    pub views: &'a Views,
    pub backlog: &'a RefCell<Backlog>,
    pub metrics: &'a ReclaimMetrics,
    pub empty_round: EmptyRound,
    pub min_age: Duration,
    pub pause: Duration,
    pub rate: u64,
}

/// What a pass has found so far.
#[derive(Default)]
struct Pass {
    dead: u64,
    /// Records were left out for lack of memory.
    overflowed: bool,
}

/// The scan of one partition.
#[derive(Default)]
struct Scan {
    /// The ring hashes of the keys that were already in a batch when it began, sorted.
    waiting: Vec<u64>,
    /// The next batch, with its memory and the dead records in it.
    items: Vec<Item>,
    cost: usize,
    batched: Amount,
    left_out: Amount,
    /// Keys that need an empty round before they can be erased.
    rounds: Vec<TableKey>,
    /// The tags under which the owners write, once they were asked for.
    tags: Option<Option<BTreeSet<u64>>>,
    /// An owner did not confirm a batch, so the rest is only counted.
    refused: bool,
}

/// The item that erases a stored record, if it is still the same then.
pub(super) fn erasing(key: &TableKey, record: &[u8]) -> Option<Item> {
    Some(item(key, Goes::Set(Digest::of(Record::set_bytes(record)?).0)))
}

/// The key is copied, because it shares the memory of its block.
fn item(key: &TableKey, goes: Goes) -> Item {
    Item {
        bucket: Bytes::copy_from_slice(key.bucket()),
        key: Bytes::copy_from_slice(key.key()),
        goes,
    }
}

impl Scanner<'_> {
    /// Runs until the node stops.
    pub async fn run(&self) {
        let (mut due, mut overflowed) = (Instant::now(), false);
        loop {
            sleep(ROUND).await;
            let early = overflowed && self.backlog.borrow().is_half_empty();
            let Some(led) = led(&self.views.load()).filter(|_| early || Instant::now() >= due)
            else {
                continue;
            };
            due = Instant::now() + self.pause;
            self.backlog.borrow_mut().retain(&led);
            let mut pass = Pass::default();
            for partition in led {
                self.scan(partition, &mut pass).await;
            }
            self.metrics.seen.store(pass.dead, Relaxed);
            overflowed = pass.overflowed;
        }
    }

    async fn scan(&self, partition: Partition, pass: &mut Pass) {
        let (store, (first, last)) = (self.owners.replica.store(), partition.range());
        let (mut from, end) =
            (Some(TableKey::first_of(first)), last.checked_add(1).map(TableKey::first_of));
        let mut scan = Scan { waiting: self.waiting(partition), ..Scan::default() };
        while let Some(at) = from {
            let Some(place) = Place::of(self.views.load(), partition) else { return };
            // A snapshot for the whole partition would keep compacted SSTables on disk for minutes.
            let chunk = store.scan(&store.snapshot(), &at, end.as_ref(), CHUNK.0, CHUNK.1).await;
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(error) => {
                    tracing::debug!(%error, "cannot scan a partition for tombstones");
                    break;
                }
            };
            let (settled, has_room) = (place.is_settled(), self.backlog.borrow().has_room());
            let mut paced = 0;
            for (key, record) in &chunk.entries {
                let collects = settled && has_room && !scan.refused;
                let bytes = (key.as_bytes().len() + record.len()) as u64;
                if !self.inspect(&place, (key, record), collects, &mut scan, pass).await {
                    paced += bytes;
                }
                if scan.items.len() >= ITEMS_MAX || scan.cost >= BYTES_MAX {
                    self.confirm(partition, &mut scan).await;
                }
            }
            stream::iter(scan.rounds.drain(..))
                .for_each_concurrent(ROUNDS_MAX, &self.empty_round)
                .await;
            pass.overflowed |= !has_room && scan.left_out.keys > 0;
            from = chunk.next;
            // What is reclaimed is not paced: that work follows the write rate, which no fixed limit could.
            sleep(Duration::from_micros(paced.saturating_mul(1_000_000) / self.rate)).await;
        }
        self.confirm(partition, &mut scan).await;
        self.backlog.borrow_mut().scanned(partition, scan.left_out);
    }

    fn waiting(&self, partition: Partition) -> Vec<u64> {
        let (mut hashes, place) = (Vec::new(), Place::of(self.views.load(), partition));
        for batch in self.backlog.borrow().batches(partition) {
            hashes.extend(batch.hashes());
            hashes.extend(
                batch.batch().items().iter().filter_map(|item| Some(place.as_ref()?.hash(item))),
            );
        }
        hashes.sort_unstable();
        hashes
    }

    /// Counts a record, and adds it to the next batch if the scan `collects`. Returns whether it will be erased.
    async fn inspect(
        &self,
        place: &Place,
        (key, record): (&TableKey, &Bytes),
        collects: bool,
        scan: &mut Scan,
        pass: &mut Pass,
    ) -> bool {
        let Ok(Record { set, .. }) = Record::decode_shared(record) else { return false };
        if set.has_open_proposal() {
            // Its proposer may be gone, and no client may ever ask again.
            scan.rounds.extend(collects.then(|| key.clone()));
            return false;
        }
        let age = self.dead_for(&set);
        pass.dead += u64::from(age.is_some());
        if scan.waiting.binary_search(&key.hash()).is_ok() {
            return false;
        }
        let amount = Amount { keys: 1, bytes: (key.as_bytes().len() + record.len()) as u64 };
        let found = match age {
            Some(age) if age < self.min_age => None,
            Some(_) if collects => erasing(key, record).inspect(|_| scan.batched.add(amount)),
            Some(_) => {
                scan.left_out.add(amount);
                None
            }
            None if collects => self
                .spent(place, &set, &mut scan.tags)
                .await
                .map(|rows| item(key, Goes::Rows(rows))),
            None => None,
        };
        let Some(found) = found else { return false };
        scan.cost += found.cost();
        scan.items.push(found);
        age.is_some()
    }

    /// Has the collected items confirmed, and parks them.
    async fn confirm(&self, partition: Partition, scan: &mut Scan) {
        let (items, found) = (std::mem::take(&mut scan.items), std::mem::take(&mut scan.batched));
        scan.cost = 0;
        let place = Place::of(self.views.load(), partition)
            .filter(|place| !items.is_empty() && place.is_settled());
        let Some(place) = place else { return scan.left_out.add(found) };
        let Some(batch) = self.owners.confirm(&place, items).await else {
            scan.refused = true;
            return scan.left_out.add(found);
        };
        let batch = Parked::new(batch, |item| place.hash(item));
        // Records on which the owners differ have left the batch. Their size is taken as the average.
        let keys = batch.hashes().count() as u64;
        let confirmed = Amount { keys, bytes: found.bytes * keys / found.keys.max(1) };
        scan.left_out.add(Amount { keys: found.keys - keys, bytes: found.bytes - confirmed.bytes });
        if batch.keys() > 0 {
            self.backlog.borrow_mut().push(partition, batch, confirmed);
        }
    }

    /// For how long a read has shown nothing of a record; none if it shows something.
    fn dead_for(&self, set: &SiblingSet) -> Option<Duration> {
        let now = self.owners.replica.now_ms();
        if set.is_empty() || !set.shows_nothing(now) {
            return None;
        }
        let since = |sibling: &Sibling| sibling.expires_ms.unwrap_or(sibling.stamp.millis());
        let last = set.siblings().values().map(since).max().unwrap_or(0);
        Some(Duration::from_millis(now.saturating_sub(last)))
    }

    /// The spent entries of a record's context, if there are enough; never those under which the owners write now.
    async fn spent(
        &self,
        place: &Place,
        set: &SiblingSet,
        tags: &mut Option<Option<BTreeSet<u64>>>,
    ) -> Option<Vec<Dot>> {
        let context = set.context();
        if context.vector().len() + context.runs().len() < ROWS_MIN {
            return None;
        }
        let rows: Vec<Vec<Dot>> = set.spent_rows().collect();
        if rows.len() < ROWS_MIN {
            return None;
        }
        if tags.is_none() {
            *tags = Some(self.owners.tags(place).await);
        }
        let living = tags.as_ref()?.as_ref()?;
        let lives = |row: &Vec<Dot>| row.iter().any(|dot| living.contains(&dot.actor.tag));
        let dead = rows.into_iter().filter(|row| !lives(row));
        let dead: Vec<Vec<Dot>> = dead.take(ROWS_MAX).collect();
        (dead.len() >= ROWS_MIN).then(|| dead.concat())
    }
}

/// The partitions that this node leads, in order; none unless it serves data.
fn led(view: &View) -> Option<Vec<Partition>> {
    let ring = &view.formed.as_ref().filter(|_| view.retired.is_none())?.ring;
    let leads = |partition: &Partition| {
        let owners = ring.owners(*partition);
        let leader = owners.get((view.generation / TURN % owners.len().max(1) as u64) as usize);
        leader.is_some_and(|owner| owner.node == view.me)
    };
    Some(Partition::all(ring.document().partition_bits).filter(leads).collect())
}
