//! An owner's part in reclaiming tombstones and obsolete version vector rows
//! (`kvasir_core::reclaim`): confirm, agree, erase.
//!
//! Invariants: a record is confirmed only if exactly that record is durable. It is erased only if
//! it is still what all owners agreed on, and never before the permitted generation. Between
//! agreement and erasure it is hidden, so it is not replicated again. Rows follow the same rules
//! but are not hidden: a late owner may reintroduce them, and they are pruned later. No row of the
//! current boot is confirmed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{self, StreamExt};
use kvasir_core::reclaim::{Ask, Goes, Item, Margins, Say, Term, Why};
use kvasir_core::ring::Partition;
use kvasir_core::version::prune::rows_in;
use kvasir_core::version::{Digest, Dot, Minter, Record};
use kvasir_storage::{Change, Durability, TableKey};

use super::error::LocalError;
use super::local::{Replica, put};
use super::view::View;
use crate::planted::Bug;

/// Sets looked at or erased at once.
const AT_ONCE: usize = 32;
/// Keys after which the worker serves clients again.
const SLICE: usize = 256;

/// One owner's side of reclaim. One per process.
pub struct Holder {
    replica: Arc<Replica>,
    boot: u64,
    /// Sets erased since the start.
    pub erased: AtomicU64,
    /// Expired records turned into plain tombstones since the start.
    pub stripped: AtomicU64,
    /// Rows dropped from contexts since the start.
    pub folded: AtomicU64,
}

impl Holder {
    /// `boot` is this start of the node.
    pub fn new(replica: Arc<Replica>, boot: u64) -> Self {
        let count = || AtomicU64::new(0);
        Self { replica, boot, erased: count(), stripped: count(), folded: count() }
    }

    fn term(&self) -> Term {
        let lost = self.replica.store().stats().quarantined_tables;
        Term { boot: self.boot, lost }
    }

    /// Answers the first owner of a partition, or this node itself when it is that.
    pub async fn answer(&self, view: &View, partition: Partition, ask: Ask) -> Say {
        let document = view.formed.as_ref().map_or(0, |formed| formed.ring.document().base_epoch());
        let early = self.replica.planted().is(Bug::EraseEarly);
        match ask {
            Ask::Confirm { document: of, .. } if of != document => Say::No(Why::Document),
            Ask::Confirm { items, .. } => self.confirm(view, partition, items).await,
            Ask::Agree { document: of, .. } if of != document => Say::No(Why::Document),
            Ask::Agree { term, .. } if term != self.term() => Say::No(Why::Void),
            Ask::Agree { from, .. } if self.replica.generation().now() < from && !early => {
                Say::No(Why::Early)
            }
            Ask::Agree { items, .. } => self.agree(view, partition, items).await,
            Ask::Erase { items } => self.erase(view, partition, items).await,
            Ask::Strip { items } => self.strip(view, partition, items).await,
            Ask::Tag => Say::Tag(self.replica.minter().tag()),
        }
    }

    async fn confirm(&self, view: &View, partition: Partition, items: Vec<Item>) -> Say {
        let generation = self.replica.generation().now();
        let (term, began) = (self.term(), self.replica.generation().began());
        let highest = view.members.values().map(|m| m.report.generation).max().unwrap_or(0);
        let early = self.replica.planted().is(Bug::EraseEarly);
        if !Margins::RULE.confirms(generation, began, highest) && !early {
            return Say::No(Why::Started);
        }
        let holds = self.each((view, partition), items, |key, goes| self.holds(key, goes)).await;
        // A table that was lost meanwhile may have held what was looked at.
        if term != self.term() {
            Say::No(Why::Void)
        } else {
            Say::Confirmed { generation, term, holds }
        }
    }

    async fn agree(&self, view: &View, partition: Partition, items: Vec<Item>) -> Say {
        let agree = |key: TableKey, goes: Goes| async move {
            let holds = self.holds(key.clone(), goes.clone()).await;
            holds && self.replica.leaving().add(key, goes)
        };
        Say::Agreed { agrees: self.each((view, partition), items, agree).await }
    }

    async fn erase(&self, view: &View, partition: Partition, items: Vec<Item>) -> Say {
        let erase = |key: TableKey, goes: Goes| async move {
            let erased = match goes {
                Goes::Set(digest) => self.erase_one(&key, digest).await,
                Goes::Rows(rows) => self.fold_one(&key, rows).await,
            };
            self.replica.leaving().remove(&key);
            match erased {
                Ok(erased) => erased,
                Err(error) => {
                    tracing::warn!(%error, "cannot erase a tombstone");
                    false
                }
            }
        };
        let rows: Vec<u64> = items.iter().map(rows_of).collect();
        let done = self.each((view, partition), items, erase).await;
        let mut erased = 0;
        for (rows, _) in rows.into_iter().zip(done).filter(|(_, done)| *done) {
            erased += 1;
            let (count, by) = if rows == 0 { (&self.erased, 1) } else { (&self.folded, rows) };
            count.fetch_add(by, Ordering::Relaxed);
        }
        Say::Erased { erased }
    }

    /// The log is not waited for: after a crash the owners differ, and no erasure is confirmed until they are equal again.
    async fn strip(&self, view: &View, partition: Partition, items: Vec<Item>) -> Say {
        let strip = |key: TableKey, goes: Goes| async move {
            let Goes::Set(digest) = goes else { return false };
            let update = self.replica.store().update(&key, Durability::Periodic, move |old| {
                match old.filter(|old| is(old, digest)).and_then(|old| Record::decode(old).ok()) {
                    Some(old) => (put(&Record { set: old.set.stripped(), ..old }), true),
                    None => (Change::Keep, false),
                }
            });
            let failed = |error: &_| tracing::warn!(%error, "cannot strip an expired record");
            update.await.inspect_err(failed).is_ok_and(|stripped| stripped.out)
        };
        let done = self.each((view, partition), items, strip).await;
        let stripped = done.into_iter().filter(|done| *done).count() as u64;
        self.stripped.fetch_add(stripped, Ordering::Relaxed);
        Say::Erased { erased: stripped }
    }

    /// Does something about each key of the partition, some at once, in order; false for others.
    async fn each<F, R>(
        &self,
        (view, partition): (&View, Partition),
        items: Vec<Item>,
        act: F,
    ) -> Vec<bool>
    where
        F: Fn(TableKey, Goes) -> R,
        R: Future<Output = bool>,
    {
        let act = &act;
        let one = move |item: Item| async move {
            match key_of(view, partition, &item.bucket, &item.key) {
                Some(key) => act(key, item.goes).await,
                None => false,
            }
        };
        let mut done = Vec::with_capacity(items.len());
        let mut results = stream::iter(items).map(one).buffered(AT_ONCE);
        while let Some(result) = results.next().await {
            done.push(result);
            if done.len().is_multiple_of(SLICE) {
                tokio::task::yield_now().await;
            }
        }
        done
    }

    /// Whether exactly this set, or these rows as spent ones, are stored, durably. What cannot be read is not.
    async fn holds(&self, key: TableKey, goes: Goes) -> bool {
        let minter = self.replica.minter().clone();
        let looked = self.replica.store().update(&key, Durability::Group, move |old| {
            let holds = |old: &[u8]| match &goes {
                Goes::Set(digest) => is(old, *digest),
                Goes::Rows(rows) => folded(old, &minter, rows).is_some(),
            };
            (Change::Keep, old.is_some_and(holds))
        });
        match looked.await {
            Ok(looked) => looked.out && looked.durable.await.is_ok(),
            Err(_) => false,
        }
    }

    /// Erases a set that all owners agreed on, if it is still exactly that. The log is not waited for: a crash that undoes
    /// the erasure leaves this owner like one that was never asked.
    async fn erase_one(&self, key: &TableKey, digest: [u8; 16]) -> Result<bool, LocalError> {
        let agreed = self.replica.leaving().has(key, || digest);
        let any = self.replica.planted().is(Bug::EraseUnequal);
        let erased = self.replica.store().update(key, Durability::Periodic, move |old| {
            match old.is_some_and(|old| agreed && is(old, digest) || any) {
                true => (Change::Erase, true),
                false => (Change::Keep, false),
            }
        });
        Ok(erased.await?.out)
    }

    /// Drops rows that all owners agreed on, if they are still spent.
    async fn fold_one(&self, key: &TableKey, rows: Vec<Dot>) -> Result<bool, LocalError> {
        let goes = Goes::Rows(rows);
        if !self.replica.leaving().agreed(key, &goes) {
            return Ok(false);
        }
        let minter = self.replica.minter().clone();
        let update = self.replica.store().update(key, Durability::Group, move |old| {
            let Goes::Rows(rows) = &goes else { return (Change::Keep, false) };
            match old.and_then(|old| folded(old, &minter, rows)) {
                Some(record) => (put(&record), true),
                None => (Change::Keep, false),
            }
        });
        let done = update.await?;
        done.durable.await?;
        Ok(done.out)
    }
}

/// How many rows are to go; 0 where it is a whole set.
fn rows_of(item: &Item) -> u64 {
    match &item.goes {
        Goes::Set(_) => 0,
        Goes::Rows(rows) => rows_in(rows).count() as u64,
    }
}

/// What is stored without these rows, if each of them is spent there and none is of this start.
fn folded(stored: &[u8], minter: &Minter, rows: &[Dot]) -> Option<Record> {
    minter.fold(Record::decode(stored).ok()?, rows)
}

/// Where a key of the partition lies; nothing for a key of another.
fn key_of(view: &View, partition: Partition, bucket: &[u8], key: &[u8]) -> Option<TableKey> {
    let (hash, of) = view.formed.as_ref()?.ring.locate(bucket, key);
    (of == partition).then(|| TableKey::new(hash, bucket, key))
}

fn is(stored: &[u8], digest: [u8; 16]) -> bool {
    Record::set_bytes(stored).is_some_and(|set| Digest::of(set).0 == digest)
}

#[cfg(test)]
mod tests;
