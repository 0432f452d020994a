//! Copies of large collections that this node changes by Paxos although it does not own them.
//!
//! A *mirror* is only the base for catch-ups, without which each round would carry the whole record.
//! It never counts as a replica, so it may be outdated or missing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_core::version::{Record, SiblingSet};
use kvasir_storage::{Change, Decoded, Edit, Store, TableKey};

use super::cached::{CachedKey, OldRecord};

pub struct Mirrors {
    state: Mutex<MirrorTable>,
    /// A single mirror may exceed this.
    max_bytes: usize,
}

#[derive(Default)]
struct MirrorTable {
    /// With the number of guards.
    keys: HashMap<TableKey, (usize, Option<Arc<CachedKey>>)>,
    bytes: usize,
}

/// Lets a key have a mirror until it is dropped.
pub struct MirrorGuard<'a>(&'a Mirrors, TableKey);

impl Drop for MirrorGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.0.lock();
        let Some((guards, mirror)) = table.keys.remove(&self.1) else { return };
        match guards {
            1 => table.bytes -= memory_bytes(&mirror),
            _ => drop(table.keys.insert(self.1.clone(), (guards - 1, mirror))),
        }
    }
}

fn memory_bytes(mirror: &Option<Arc<CachedKey>>) -> usize {
    mirror.as_deref().map_or(0, CachedKey::memory_bytes)
}

impl Mirrors {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { state: Mutex::default(), max_bytes }
    }

    fn lock(&self) -> MutexGuard<'_, MirrorTable> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn allow(&self, key: &TableKey) -> MirrorGuard<'_> {
        self.lock().keys.entry(key.clone()).or_default().0 += 1;
        MirrorGuard(self, key.clone())
    }

    pub fn get(&self, key: &TableKey) -> Option<Arc<CachedKey>> {
        self.lock().keys.get(key)?.1.clone()
    }

    /// Returns `set` as the key's mirror if it may have one, and keeps that if there is room.
    pub async fn update(
        &self,
        store: &Store,
        key: &TableKey,
        set: &SiblingSet,
    ) -> Option<Arc<CachedKey>> {
        let old = self.lock().keys.get(key).filter(|_| set.is_large())?.1.clone();
        if old.as_ref().is_some_and(|old| old.set().digest() == set.digest()) {
            return old;
        }
        let new = next_version(store, old, Record::from_set(set.clone())).await;
        let MirrorTable { keys, bytes } = &mut *self.lock();
        let (_, mirror) = keys.get_mut(key)?;
        *bytes -= memory_bytes(mirror);
        *mirror =
            new.clone().filter(|new| *bytes == 0 || *bytes + new.memory_bytes() <= self.max_bytes);
        *bytes += memory_bytes(mirror);
        new
    }
}

async fn next_version(
    store: &Store,
    old: Option<Arc<CachedKey>>,
    record: Record,
) -> Option<Arc<CachedKey>> {
    let is_costly = old.as_deref().is_none_or(CachedKey::is_costly_to_change);
    let edit = move || OldRecord { bytes: None, cached: old.as_deref() }.replace_with(&record);
    match if is_costly { store.compute(edit).await.ok()? } else { edit() } {
        Edit::Append(_, next) | Edit::Put(_, next) => Some(next),
        Edit::Plain(Change::Put(value)) => {
            store.compute(move || CachedKey::decode(&value).map(Arc::new)).await.ok()?
        }
        Edit::Plain(_) | Edit::Splice(_) | Edit::AppendPlain(_) => None,
    }
}
