//! The cache as one request sees it. The request's changes stay apart, so they can be discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::{CURSOR_END, Entry, Keyspace, Listed, Missing, Stamp};
use kvasir_core::reclaim::GenerationMargins;
use kvasir_core::version::{RedisType, Version, Versioned};
use kvasir_journal::planted::{Bug, is_planted};
use kvasir_pages::{PageChange, Splice};
use smallvec::SmallVec;

use super::cache::Cache;
use super::inheritance::encode_splice;
use super::lookups::{Findings, Listing, Lookups, Position, between, presence};
use crate::host::{Change, Host, Key};
use crate::lookup::Query;
use crate::message::Refusal;

/// What one request may add to the journal.
pub(super) const JOURNALED_MAX_BYTES: usize = 32 << 20;
/// Until it is flushed, a change is in the log and in a table, both in the journal and by itself.
/// A rewrite of the journal adds another copy.
pub(super) const DISK_COPIES: u64 = 5;
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// What a change takes there, apart from its key and value.
const CHANGE_BYTES: usize = 40;
/// What a run may note of the records that it has met, and what each takes apart from its name.
const NEEDS_MAX_BYTES: usize = 8 << 20;
const NEED_BYTES: usize = 64;
/// More changes than this are found through an index.
const FEW_CHANGES: usize = 8;

pub(super) struct Recorded {
    pub change: Change,
    /// What the journal keeps in its place.
    pub splice: Option<Bytes>,
    /// Whether no blocked request has to look at it.
    pub is_quiet: bool,
}

struct Written {
    key: Key,
    /// A page counts as a string.
    entry: Option<Entry>,
    /// Leads from the cached record to this one.
    splice: Option<Splice>,
    is_quiet: bool,
}

/// What a run has read.
#[derive(Default)]
pub(super) struct Needs {
    /// The records that are not cached, with the versions of pages.
    pub missing: Vec<(Key, Option<Version>)>,
    /// The others, if it was asked to note them.
    pub cached: Option<Vec<Key>>,
    pub queries: BTreeSet<Query>,
    pub lacks_leaf: bool,
    /// The memory of each list.
    missing_bytes: usize,
    cached_bytes: usize,
}

impl Needs {
    pub fn new(notes_cached: bool) -> Self {
        Self { cached: notes_cached.then(Vec::new), ..Self::default() }
    }

    /// Beyond its limit, it leaves the rest to a later run.
    fn note_missing(&mut self, key: &Key, version: Option<Version>) {
        if self.missing_bytes < NEEDS_MAX_BYTES {
            self.missing_bytes += NEED_BYTES + key.name.len();
            self.missing.push((key.clone(), version));
        }
    }

    fn note_query(&mut self, query: Query, name_bytes: usize) {
        if self.missing_bytes < NEEDS_MAX_BYTES && self.queries.insert(query) {
            self.missing_bytes += NEED_BYTES + name_bytes;
        }
    }

    fn note_cached(&mut self, key: &Key) {
        if let Some(cached) = self.cached.as_mut().filter(|_| self.cached_bytes < NEEDS_MAX_BYTES) {
            self.cached_bytes += NEED_BYTES + key.name.len();
            cached.push(key.clone());
        }
    }
}

pub(super) struct Draft<'a, H> {
    cache: &'a mut Cache,
    lookups: &'a Lookups,
    host: &'a H,
    /// That of the request, if it changes anything.
    version: Version,
    time_ms: u64,
    changes: SmallVec<Written, 3>,
    index: Option<HashMap<Key, usize>>,
    /// The changed keys as a listing needs them, and how many of the changes that covers.
    listed: (BTreeMap<Position, usize>, usize),
    pub found: Option<Rc<Findings>>,
    /// The size of the changes in the journal, and as whole records.
    journaled_bytes: usize,
    bytes: usize,
    max_bytes: usize,
    trees: u32,
    /// The last batch with a change that the request has seen.
    pub seen: u64,
    pub needs: Needs,
    pub read_ahead: usize,
    pub dead_roots: Vec<Bytes>,
}

pub(super) fn packed(version: Version) -> kvasir_pages::Version {
    u128::from(version.epoch) << 64 | u128::from(version.counter)
}

impl Written {
    /// Returns its size in the journal, and as a whole record.
    fn sizes(&self) -> (usize, usize) {
        let value_bytes = self.entry.as_ref().map_or(0, |entry| entry.value.len());
        let [journaled, whole] =
            [self.splice.as_ref().map_or(value_bytes, Splice::bytes), value_bytes]
                .map(|bytes| CHANGE_BYTES + self.key.name.len() + bytes);
        (journaled, whole)
    }
}

fn decode(record: &Bytes) -> Option<Versioned> {
    let record = Some(record).filter(|record| !record.is_empty())?;
    Some(Versioned::decode_record(record).expect("the cache has valid records"))
}

impl<'a, H: Host> Draft<'a, H> {
    /// `max_bytes` limits its changes as whole records.
    pub fn new(
        (cache, lookups): (&'a mut Cache, &'a Lookups),
        host: &'a H,
        (version, time_ms): (Version, u64),
        max_bytes: usize,
    ) -> Self {
        let (changes, index, listed, found, needs, dead_roots) = Default::default();
        let [journaled_bytes, bytes, read_ahead] = [0; 3];
        Self {
            cache,
            lookups,
            host,
            version,
            time_ms,
            changes,
            index,
            listed,
            found,
            journaled_bytes,
            bytes,
            max_bytes,
            trees: 0,
            seen: 0,
            needs,
            read_ahead,
            dead_roots,
        }
    }

    /// Returns the limit that its changes exceed. It then drops further ones, and seems empty.
    pub fn exceeded_bytes(&self) -> Option<usize> {
        let limits = [(self.journaled_bytes, JOURNALED_MAX_BYTES), (self.bytes, self.max_bytes)];
        limits.into_iter().find(|(bytes, max_bytes)| bytes > max_bytes).map(|(_, limit)| limit)
    }

    pub fn changed_keys(&self) -> impl Iterator<Item = &Key> {
        self.changes.iter().map(|written| &written.key)
    }

    fn position(&self, key: &Key) -> Option<usize> {
        match &self.index {
            Some(index) => index.get(key).copied(),
            None => self.changes.iter().position(|written| written.key == *key),
        }
    }

    /// Returns a record from before the request, unless a clear has removed it.
    fn committed(
        &mut self,
        key: &Key,
        version: Option<Version>,
    ) -> Result<Option<Versioned>, Missing> {
        let Some(cached) = self.cache.get(key) else {
            self.needs.note_missing(key, version);
            return Err(Missing::Unloaded);
        };
        self.seen = self.seen.max(cached.batch);
        self.needs.note_cached(key);
        let incarnation = self.host.incarnation(key.cleared_with());
        Ok(decode(&cached.record).filter(|record| record.incarnation >= incarnation))
    }

    /// Notes the root of a tree that a key no longer names. The sweeper finds that of an unloaded key.
    fn abandon_replaced(&mut self, new: &Written, at: Option<usize>) {
        let old = match at {
            Some(at) => self.changes[at].entry.clone(),
            None => self
                .cache
                .peek(&new.key)
                .and_then(|cached| Entry::of_record(decode(&cached.record)?)),
        };
        let old = old.filter(|old| old.kind != RedisType::String);
        self.dead_roots.extend(old.and_then(|old| old.root_unless_in(new.entry.as_ref())));
    }

    fn change(&mut self, mut new: Written) {
        if self.exceeded_bytes().is_some() {
            return;
        }
        let at = self.position(&new.key);
        if !new.key.is_page() && new.splice.is_none() {
            self.abandon_replaced(&new, at);
        }
        if let Some(old) = at.map(|at| &mut self.changes[at]) {
            let (journaled_bytes, bytes) = old.sizes();
            self.journaled_bytes -= journaled_bytes;
            self.bytes -= bytes;
            new.is_quiet &= old.is_quiet;
            new.splice = old.splice.take().zip(new.splice).map(|(mut all, later)| {
                all.append(&later);
                all
            });
        }
        let value_bytes = new.entry.as_ref().map_or(0, |entry| entry.value.len());
        new.splice.take_if(|splice| splice.bytes() >= value_bytes);
        let (journaled_bytes, bytes) = new.sizes();
        self.journaled_bytes += journaled_bytes;
        self.bytes += bytes;
        if let Some(at) = at {
            return self.changes[at] = new;
        } else if self.changes.len() >= FEW_CHANGES {
            let known = || self.changes.iter().map(|one| one.key.clone()).zip(0..).collect();
            self.index.get_or_insert_with(known).insert(new.key.clone(), self.changes.len());
        }
        self.changes.push(new);
    }

    /// Takes a step in a listing, corrected by the later changes and then by the request's own.
    fn step(&mut self, listing: &Listing, (database, from): (u8, u64), count: usize) -> Listed {
        for (at, Written { key, .. }) in self.changes.iter().enumerate().skip(self.listed.1) {
            if !key.is_page() {
                self.listed.0.insert((key.database, self.host.cursor(key), key.name.clone()), at);
            }
        }
        (self.listed.1, self.seen) = (self.changes.len(), self.seen.max(self.lookups.last_batch));
        let incarnation = self.host.incarnation(database);
        let keys = if listing.incarnation < incarnation { &[] } else { &listing.keys[..] };
        let stored = keys[keys.partition_point(|key| key.cursor < from)..].iter();
        let stored = stored.map(|key| (key.cursor, &key.name, Some((key.kind, key.deadline_ms))));
        let rest = between(database, from..listing.cursors.end);
        let changed = self.lookups.changed.range(rest.clone()).map(|((_, cursor, name), one)| {
            (*cursor, name, one.presence.filter(|_| one.incarnation >= incarnation))
        });
        let own = self.listed.0.range(rest).map(|((_, cursor, name), at)| {
            (*cursor, name, presence(self.changes[*at].entry.as_ref()))
        });
        let ends = [stored.clone().nth(count), changed.clone().nth(count), own.clone().nth(count)];
        let end = ends.into_iter().flatten().map(|(cursor, ..)| cursor.max(from + 1)).min();
        let (end, mut merged) = (end.unwrap_or(listing.cursors.end), BTreeMap::new());
        let is_within = |(cursor, ..): &(u64, _, _)| *cursor < end;
        let all = stored.take_while(is_within).chain(changed.take_while(is_within));
        for (cursor, name, presence) in all.chain(own.take_while(is_within)) {
            merged.insert((cursor, name), presence);
        }
        let keys = merged.into_iter().filter_map(|((_, name), presence)| {
            let (kind, deadline_ms) = presence?;
            deadline_ms.is_none_or(|ms| ms >= self.time_ms).then(|| (name.clone(), kind))
        });
        Listed { keys: keys.collect(), next: Some(end).filter(|end| *end < CURSOR_END) }
    }

    /// Returns the records that the request has changed. If it has only removed elements, it needs
    /// no room on the disks.
    pub fn finish(
        self,
        backlog_bytes: usize,
        has_added: bool,
    ) -> Result<SmallVec<Recorded, 3>, Refusal> {
        // A small change may use up the room, or a disk would never count as full.
        let room_bytes = match self.journaled_bytes {
            _ if !has_added => 0,
            ..SMALL_BYTES => 1,
            _ => DISK_COPIES * (self.bytes + backlog_bytes) as u64,
        };
        let encode = |Written { key, entry, splice, is_quiet }| {
            self.host.check_store(&key, if entry.is_some() { room_bytes } else { 0 })?;
            let record = Versioned {
                incarnation: self.host.incarnation(key.cleared_with()),
                version: self.version,
                written_ms: self.time_ms,
                deadline_ms: entry.as_ref().and_then(|entry| entry.deadline_ms),
                kind: entry.as_ref().map_or(RedisType::String, |entry| entry.kind),
                value: entry.map(|entry| entry.value),
            };
            let splice = splice.map(|splice| {
                let base = self.cache.peek(&key).and_then(|base| Versioned::rank(&base.record));
                encode_splice(&record, base.expect("a spliced record was read").1, &splice)
            });
            Ok(Recorded {
                change: Change { key, record: record.encode_record() },
                splice,
                is_quiet,
            })
        };
        self.changes.into_iter().map(encode).collect()
    }
}

impl<H: Host> Keyspace for Draft<'_, H> {
    /// Deletes an expired key, so that no later leader with an earlier time finds it again.
    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry> {
        let key = Key { database, name: key.clone() };
        let entry = match self.position(&key) {
            _ if self.exceeded_bytes().is_some() => return None,
            Some(at) => self.changes[at].entry.clone()?,
            None => Entry::of_record(self.committed(&key, None).ok()??)?,
        };
        let is_expired = entry.deadline_ms.is_some_and(|deadline_ms| deadline_ms < self.time_ms);
        if is_expired && !is_planted(Bug::SilentExpiry) {
            self.change(Written { key, entry: None, splice: None, is_quiet: false });
        }
        (!is_expired).then_some(entry)
    }

    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>, splice: Option<Splice>) {
        let key = Key { database, name: key.clone() };
        self.change(Written { key, entry, splice, is_quiet: false });
    }

    fn put_quietly(&mut self, database: u8, key: &Bytes, entry: Entry, splice: Option<Splice>) {
        let key = Key { database, name: key.clone() };
        self.change(Written { key, entry: Some(entry), splice, is_quiet: true });
    }

    /// A key without a record has the epoch 0, and the reclaim generation as its counter.
    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp {
        self.get(database, key);
        let key = Key { database, name: key.clone() };
        let version = match self.position(&key).is_some() || self.exceeded_bytes().is_some() {
            true => Some(self.version),
            false => self.committed(&key, None).ok().flatten().map(|record| record.version),
        };
        let version = version.unwrap_or(Version { epoch: 0, counter: self.host.generation() });
        [self.host.incarnation(database), version.epoch, version.counter]
    }

    /// Reclaim can erase all traces of a key that was set and deleted, but not so soon that the end of
    /// one generation has to abort a transaction. Some clients take an abort for a duplicate.
    fn is_unchanged(&mut self, database: u8, key: &Bytes, since: Stamp) -> bool {
        match (since, self.stamp(database, key)) {
            ([old, 0, earlier], [incarnation, 0, generation]) if old == incarnation => {
                GenerationMargins::RULE.keeps_writes_since(earlier, generation)
            }
            (since, now) => since == now,
        }
    }

    fn written_ms(&mut self, database: u8, key: &Bytes) -> Option<u64> {
        let key = Key { database, name: key.clone() };
        match self.position(&key) {
            Some(_) => Some(self.time_ms),
            None => Some(self.committed(&key, None).ok()??.written_ms),
        }
    }

    fn list(&mut self, database: u8, pattern: &Bytes, cursor: u64, count: usize) -> Listed {
        let found = self.found.clone();
        if let Some(listing) = found.as_ref().and_then(|all| all.listing(database, pattern, cursor))
        {
            return self.step(listing, (database, cursor), count);
        }
        let query = Query::Keys { database, pattern: pattern.clone(), cursor, limit: count };
        self.needs.note_query(query, pattern.len());
        Listed::default()
    }

    fn receivers(&mut self, channel: &Bytes) -> u64 {
        let found = self.found.as_ref().and_then(|found| found.receivers.get(channel).copied());
        found.or_else(|| self.host.receivers(channel)).unwrap_or_else(|| {
            self.needs.note_query(Query::Receivers(channel.clone()), channel.len());
            // Some scripts stop publishing at zero, and would show their next channel only later.
            1
        })
    }

    fn page(&mut self, name: Bytes, version: Option<u128>) -> Result<Bytes, Missing> {
        let key = Key::page(name);
        let version =
            version.map(|both| Version { epoch: (both >> 64) as u64, counter: both as u64 });
        let page = match self.position(&key) {
            Some(at) => self.changes[at].entry.as_ref().map(|entry| entry.value.clone()),
            None => {
                let is_named = |page: &Versioned| version.is_none_or(|named| named == page.version);
                self.committed(&key, version)?.filter(is_named).and_then(|page| page.value)
            }
        };
        page.filter(|_| self.exceeded_bytes().is_none()).ok_or(Missing::Lost)
    }

    fn put_page(&mut self, name: Bytes, change: PageChange) {
        let (entry, splice) = match change {
            PageChange::Put { page, splice } => (Some(Entry::string(page, None)), splice),
            PageChange::Delete => (None, None),
        };
        self.change(Written { key: Key::page(name), entry, splice, is_quiet: true });
    }

    fn read_ahead(&mut self) -> usize {
        self.needs.lacks_leaf = true;
        self.read_ahead
    }

    fn is_complete(&self) -> bool {
        self.needs.missing.is_empty() && self.needs.queries.is_empty()
    }

    fn next_tree(&mut self) -> u32 {
        self.trees += 1;
        self.trees
    }

    fn abandon(&mut self, root: Bytes) {
        self.dead_roots.push(root);
    }
}
