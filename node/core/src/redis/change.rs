//! Turns the effects of commands on a key into a write: new entries and the dots they supersede.

use bytes::Bytes;

use super::cell::Cell;
use super::command::Expiry;
use super::elements::ElementChange;
use super::execution::element_size;
use super::index::{Entries, IndexCache};
use super::key::{Overwrite, RedisKey};
use super::resolve::RedisType;
use super::timing::WriteTiming;
use super::value::Value;
use crate::version::counter::{IncrementRun, Target};
use crate::version::list_items::{ListItems, pack};
use crate::version::{Context, Counter, Payload, Sibling, SiblingSet, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    /// The dots that the write supersedes.
    pub covers: Context,
    pub entries: Vec<PendingEntry>,
    /// The number of increments for each counter.
    pub increments: Vec<(Counter, u64)>,
    /// The highest timestamp that was read. The write's timestamp must be above it.
    pub timestamp_floor: Timestamp,
    pub timing: WriteTiming,
}

/// A sibling to be written, before it has a dot and a timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingEntry {
    pub payload: Payload,
    pub expires_ms: Option<u64>,
    /// An upper bound for the entry's timestamp, which otherwise equals the write's.
    pub timestamp: Option<Timestamp>,
}

impl PendingEntry {
    fn new(payload: Payload) -> Self {
        Self { payload, expires_ms: None, timestamp: None }
    }

    pub fn into_sibling(self, timestamp: Timestamp) -> Sibling {
        let Self { payload, expires_ms, .. } = self;
        Sibling {
            timestamp: self.timestamp.map_or(timestamp, |bound| bound.min(timestamp)),
            expires_ms,
            payload,
        }
    }
}

impl RedisKey {
    /// Returns the write for the commands that ran on `read`, or `None` if they changed nothing.
    pub fn into_change(self, read: &SiblingSet) -> Option<KeyChange> {
        let is_changed = self.overwrite != Overwrite::Nothing
            || self.ttl_changed
            || self.value.as_string().is_some_and(|string| string.added.is_some())
            || self.element_changes().next().is_some();
        is_changed.then(|| self.change(read))
    }

    /// Returns the write that removes the entries that have expired by `now_ms`, if there are any.
    pub(crate) fn expiry_change(
        set: &SiblingSet,
        now_ms: u64,
        index: &mut IndexCache,
    ) -> Option<KeyChange> {
        let expiries = set.expiries(now_ms);
        expiries.last()?;
        index.refresh(set, &set.resolve(now_ms), now_ms);
        let entries = index.affected(set, std::iter::empty());
        let has_expired = entries.siblings().any(|(dot, sibling)| expiries.removes(*dot, sibling))
            || entries.runs().any(|run| run.first.count <= expiries.removed_count(run.first.actor));
        if !has_expired {
            return None;
        }
        let mut key = Self::with_index(set, now_ms, index.clone());
        match key.kind() {
            None => key.delete(Overwrite::All),
            Some(_) if expiries.newest_past().is_some() => key.set_expiry(Expiry::Never),
            Some(_) => {}
        }
        Some(key.change(set))
    }

    fn change(&self, read: &SiblingSet) -> KeyChange {
        let timestamp_floor =
            read.top().map_or(Timestamp::default(), |(_, sibling)| sibling.timestamp);
        let affected = self.index.affected(read, self.replaced_names());
        let (covers, entries) = match self.overwrite {
            Overwrite::Nothing => self.partial_update(read, &affected),
            _ => (self.overwrite_context(read), self.overwrite_entries(read, timestamp_floor)),
        };
        let mut timing = WriteTiming::from_entries(read, &affected, self.now_ms);
        if let Some(ttl) = entries.iter().find(|entry| entry.payload == Payload::Ttl) {
            timing = timing.with_ttl_change(read, self.now_ms, ttl.expires_ms.is_some());
        }
        if self.overwrite == Overwrite::Emptied {
            timing = timing.emptied_at(self.now_ms);
        }
        let timestamp_floor = timestamp_floor.max(timing.floor());
        KeyChange { covers, increments: self.increments(), entries, timestamp_floor, timing }
    }

    fn element_changes(&self) -> impl Iterator<Item = (&Bytes, &ElementChange)> {
        self.value.as_elements().into_iter().flat_map(|elements| elements.changes())
    }

    /// Returns the fields or members that were set or removed.
    fn replaced_names(&self) -> impl Iterator<Item = &Bytes> {
        self.element_changes().filter(|(_, change)| change.is_replaced).map(|(name, _)| name)
    }

    fn is_replaced(&self, name: &Bytes) -> bool {
        let change = self.value.as_elements().and_then(|elements| elements.changes().get(name));
        change.is_some_and(|change| change.is_replaced)
    }

    /// Returns the cell of a field or member, or else of the key's string.
    fn cell(&self, name: Option<&Bytes>) -> Option<&Cell> {
        match name {
            Some(name) => self.value.as_elements()?.get(name),
            None => Some(&self.value.as_string()?.cell),
        }
    }

    fn increments(&self) -> Vec<(Counter, u64)> {
        let string = self.value.as_string().map(|string| (None, string.added));
        let elements = self.element_changes().map(|(name, change)| (Some(name), change.added));
        let (is_score, mut increments) = (self.kind() == Some(RedisType::SortedSet), Vec::new());
        for (field, added) in elements.chain(string) {
            let counter = |down| Counter { field: field.cloned(), is_score, down, folded: None };
            match added {
                None => {}
                // A total of 0 may have created the number, and a `WATCH` must see it.
                Some(0) => increments.extend([(counter(false), 1), (counter(true), 1)]),
                // The old and new numbers have 64 bits, so their distance fits in a `u64`.
                Some(added) => increments.push((counter(added < 0), added.unsigned_abs() as u64)),
            }
        }
        increments
    }

    /// Whether a counter's increments survive the rewrite of its number (`cell::add_integer`).
    fn keeps_increments(&self, counter: &Counter) -> bool {
        self.is_atomic && self.cell(counter.field.as_ref()).is_some_and(Cell::has_increments)
    }

    /// Returns the dots that an overwrite of the whole key supersedes.
    fn overwrite_context(&self, read: &SiblingSet) -> Context {
        if !read.increments().runs().any(|run| self.keeps_increments(run.counter)) {
            return read.context().clone();
        }
        let mut covers: Context = read.siblings().keys().copied().collect();
        let replaced = read.increments().runs().filter(|run| !self.keeps_increments(run.counter));
        replaced.for_each(|run| run.supersede(&mut covers));
        covers
    }

    fn overwrite_entries(
        &self,
        read: &SiblingSet,
        timestamp_floor: Timestamp,
    ) -> Vec<PendingEntry> {
        let ttl_entry =
            PendingEntry { expires_ms: self.expires_ms, ..PendingEntry::new(Payload::Ttl) };
        // A new key must not keep an old TTL, which would expire it.
        let existed = || read.resolve(self.now_ms).kind.is_some();
        let keeps_ttl = self.overwrite == Overwrite::Value && !self.ttl_changed && existed();
        match self.single_value(keeps_ttl, read.is_large()) {
            Some(payload) if keeps_ttl => {
                // Date the value before its deadline, or it could outrank a later SET and expire.
                let timestamp = self
                    .expires_ms
                    .map(|at_ms| Timestamp::before_millis(at_ms).max(timestamp_floor));
                let kept = PendingEntry { timestamp, ..PendingEntry::new(payload) };
                return read.repeated_ttl(self.now_ms).into_iter().chain([kept]).collect();
            }
            Some(payload) => return vec![PendingEntry { payload, ..ttl_entry }],
            None => {}
        }
        // Emptying a hash removes only the entries that were read. The tombstone reuses their
        // highest timestamp, so that a concurrently written value ranks above it.
        let timestamp = (self.overwrite == Overwrite::Emptied).then_some(timestamp_floor);
        let tombstone = PendingEntry { timestamp, ..PendingEntry::new(Payload::Tombstone) };
        let ttl_change = self.expires_ms.is_some().then_some(ttl_entry);
        [tombstone].into_iter().chain(ttl_change).chain(self.written_elements()).collect()
    }

    /// Returns the key's string or list.
    fn single_value(&self, keeps_ttl: bool, is_large: bool) -> Option<Payload> {
        if let Value::List(list) = &self.value {
            let items = match is_large {
                true => ListItems::Positioned(list.tree().clone()),
                false => ListItems::Packed(pack(list.items())),
            };
            return Some(Payload::List { items, keeps_ttl });
        }
        let bytes = self.cell(None)?.text.clone()?;
        Some(if keeps_ttl {
            Payload::KeepTtl(bytes)
        } else {
            Payload::Value { bytes, content_type: None }
        })
    }

    fn written_elements(&self) -> impl Iterator<Item = PendingEntry> + '_ {
        let replaced = self.element_changes().filter(|(_, change)| change.is_replaced);
        replaced.filter_map(|(name, change)| {
            let (name, value) = (name.clone(), change.cell.as_ref()?.text.clone()?);
            Some(PendingEntry::new(match self.kind() {
                Some(RedisType::Set) => Payload::Member(name),
                Some(RedisType::SortedSet) => Payload::Scored { name, score: value },
                _ => Payload::Field { name, value },
            }))
        })
    }

    /// Returns the superseded dots and the new entries of an update that leaves the rest of the key
    /// in place. It supersedes entries that have the same names, have expired or have another type.
    fn partial_update(
        &self,
        read: &SiblingSet,
        affected: &Entries<'_>,
    ) -> (Context, Vec<PendingEntry>) {
        let resolved = read.resolve(self.now_ms);
        // A newly created key does not inherit an old TTL.
        let replaces_ttl = self.ttl_changed || resolved.kind.is_none();
        let (mut covers, mut newest_ttl_write, mut newest_keep_ttl) = (Context::new(), None, None);
        for (dot, sibling) in affected.siblings() {
            let replaced = match &sibling.payload {
                Payload::Ttl => replaces_ttl,
                payload => payload.element_name().is_some_and(|name| self.is_replaced(name)),
            };
            if !replaced && !resolved.is_hidden(*dot, sibling) {
                continue;
            }
            covers.insert(*dot);
            let is_expired_ttl =
                sibling.payload == Payload::Ttl && resolved.expiries.removes(*dot, sibling);
            if sibling.payload.is_string_entry() || is_expired_ttl {
                let newest = if sibling.payload.is_ttl_setting() {
                    &mut newest_ttl_write
                } else {
                    &mut newest_keep_ttl
                };
                *newest = Some(sibling.timestamp).max(*newest);
            }
        }
        for run in affected.runs() {
            let replaced = run.counter.field.as_ref().is_some_and(|name| self.is_replaced(name));
            let surviving = resolved
                .visible_run(run)
                .filter(|_| !replaced || self.keeps_increments(run.counter));
            let last = surviving.map_or(run.last, |surviving| surviving.first.count - 1);
            if last >= run.first.count {
                IncrementRun { last, ..run }.supersede(&mut covers);
            }
        }
        // Leave tombstones for the removed strings and TTLs, to hide older strings that were not
        // read. A `KeepTtl` string did not change the TTL, so its tombstone must not either.
        let tombstones = [
            (Payload::Tombstone, newest_ttl_write),
            (
                Payload::KeepTtlTombstone,
                newest_keep_ttl.filter(|_| newest_keep_ttl > newest_ttl_write),
            ),
        ];
        let tombstones = tombstones.into_iter().filter(|(_, timestamp)| timestamp.is_some());
        let tombstones = tombstones
            .map(|(payload, timestamp)| PendingEntry { timestamp, ..PendingEntry::new(payload) });
        let ttl_entry =
            PendingEntry { expires_ms: self.expires_ms, ..PendingEntry::new(Payload::Ttl) };
        // A TTL can outlive its key's last field. Cancel it with a TTL entry that has the very next
        // timestamp, which works even on a replica where the deadline has passed.
        let orphan_ttl =
            resolved.expiries.current().filter(|ttl| replaces_ttl && ttl.deadline_ms.is_some());
        let ttl_entry = match self.ttl_changed {
            true => Some(ttl_entry),
            false => orphan_ttl.map(|ttl| PendingEntry {
                timestamp: Some(ttl.rank.timestamp.next()),
                ..ttl_entry
            }),
        };
        (covers, self.written_elements().chain(ttl_entry).chain(tombstones).collect())
    }
}

impl SiblingSet {
    /// Whether a write of `entries` must mark this key as a large collection, which it does above
    /// `min_bytes`. A list among the entries then gets its positions.
    pub fn becomes_large(&self, entries: &mut [PendingEntry], min_bytes: Option<usize>) -> bool {
        let is_list = |payload: &Payload| matches!(payload, Payload::List { .. });
        let written = entries.iter().map(|entry| match entry.payload.element_name() {
            Some(name) => element_size(name, entry.payload.value_bytes()),
            None if is_list(&entry.payload) => entry.payload.value_bytes(),
            None => 0,
        });
        let stored = || {
            let has_named_runs = [Target::Field, Target::Score]
                .into_iter()
                .any(|target| self.increments().summary().has(target));
            if has_named_runs || self.siblings().summary().elements > 0 {
                self.stored_bytes()
            } else {
                0
            }
        };
        let is_large =
            self.is_large() || min_bytes.is_some_and(|min| written.sum::<usize>() + stored() > min);
        for entry in entries.iter_mut().filter(|_| is_large) {
            if let Payload::List { items, .. } = &mut entry.payload {
                *items = ListItems::Positioned(items.to_tree());
            }
        }
        is_large
    }

    /// Returns an entry that repeats the newest TTL write, with its timestamp but without its
    /// value. If later writes have kept the key alive past that deadline, the entry is a tombstone,
    /// because an expired TTL would remove the write that repeats it.
    fn repeated_ttl(&self, now_ms: u64) -> Option<PendingEntry> {
        let settings =
            self.siblings().unnamed().filter(|(_, sibling)| sibling.payload.is_ttl_setting());
        let (_, newest) = settings.max_by_key(|(dot, sibling)| sibling.rank(**dot))?;
        let (expires_ms, timestamp) = (newest.expires_ms, Some(newest.timestamp));
        Some(match expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            true => PendingEntry { timestamp, ..PendingEntry::new(Payload::Tombstone) },
            false => PendingEntry { payload: Payload::Ttl, expires_ms, timestamp },
        })
    }
}
