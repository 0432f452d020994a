//! Turns the effects of commands on a key into a write: new entries and the dots they supersede.

use super::{Overwrite, RedisKey, WriteSet};
use crate::redis::{RedisType, WriteTiming, list};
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
        let WriteSet { overwrite, ttl_changed, incremental, names } = &self.writes;
        let timestamp_floor =
            read.top().map_or(Timestamp::default(), |(_, sibling)| sibling.timestamp);
        let (covers, entries) = match overwrite {
            Overwrite::Nothing if !ttl_changed && !incremental && names.is_empty() => return None,
            Overwrite::Nothing => self.partial_update(read),
            _ => (self.overwrite_context(read), self.overwrite_entries(read, timestamp_floor)),
        };
        let elements = self.elements.iter().map(|(name, cell)| (Some(name), cell));
        let is_score = self.kind == Some(RedisType::SortedSet);
        let increments =
            [(None, &self.text)].into_iter().chain(elements).flat_map(|(field, cell)| {
                let counter = move |down| Counter { field: field.cloned(), is_score, down };
                cell.increments().map(move |(down, amount)| (counter(down), amount))
            });
        let timing = match entries.iter().find(|entry| entry.payload == Payload::Ttl) {
            Some(ttl) => WriteTiming::for_ttl_change(read, self.now_ms, ttl.expires_ms.is_some()),
            None => WriteTiming::from_read(read, self.now_ms),
        };
        let timing =
            if *overwrite == Overwrite::Emptied { timing.emptied_at(self.now_ms) } else { timing };
        let timestamp_floor = timestamp_floor.max(timing.floor());
        Some(KeyChange {
            covers,
            increments: increments.collect(),
            entries,
            timestamp_floor,
            timing,
        })
    }

    /// Whether a counter's increments survive the rewrite of its number ([`Self::add_to_text`]).
    fn keeps_increments(&self, counter: &Counter) -> bool {
        let cell = counter.field.as_ref().map_or(Some(&self.text), |name| self.elements.get(name));
        self.atomic && cell.is_some_and(|cell| cell.sum.is_some())
    }

    /// Returns the dots that an overwrite of the whole key supersedes.
    fn overwrite_context(&self, read: &SiblingSet) -> Context {
        if !read.increments().runs().any(|run| self.keeps_increments(run.counter)) {
            return read.context().clone();
        }
        let mut covers: Context = read.siblings().keys().copied().collect();
        let replaced = read.increments().runs().filter(|run| !self.keeps_increments(run.counter));
        replaced.for_each(|run| covers.insert_run(run.first, run.last));
        covers
    }

    fn overwrite_entries(
        &self,
        read: &SiblingSet,
        timestamp_floor: Timestamp,
    ) -> Vec<PendingEntry> {
        let ttl_entry =
            PendingEntry { expires_ms: self.expires_ms, ..PendingEntry::new(Payload::Ttl) };
        if self.text.text.is_some() || !self.items.is_empty() {
            // A new key must not keep an old TTL, which would expire it.
            let existed = || read.resolve(self.now_ms).kind.is_some();
            if self.writes.overwrite == Overwrite::Value && !self.writes.ttl_changed && existed() {
                // Date the value before its deadline, or it could outrank a later SET and expire.
                let timestamp = self
                    .expires_ms
                    .map(|at_ms| Timestamp::before_millis(at_ms).max(timestamp_floor));
                let kept = PendingEntry { timestamp, ..PendingEntry::new(self.single_value(true)) };
                return read.repeated_ttl(self.now_ms).into_iter().chain([kept]).collect();
            }
            return vec![PendingEntry { payload: self.single_value(false), ..ttl_entry }];
        }
        // Emptying a hash removes only the entries that were read. The tombstone reuses their
        // highest timestamp, so that a concurrently written value ranks above it.
        let timestamp = (self.writes.overwrite == Overwrite::Emptied).then_some(timestamp_floor);
        let tombstone = PendingEntry { timestamp, ..PendingEntry::new(Payload::Tombstone) };
        let ttl_change = self.expires_ms.is_some().then_some(ttl_entry);
        [tombstone].into_iter().chain(ttl_change).chain(self.written_elements()).collect()
    }

    /// Returns the key's string or list.
    fn single_value(&self, keeps_ttl: bool) -> Payload {
        match self.text.text.clone() {
            Some(bytes) if keeps_ttl => Payload::KeepTtl(bytes),
            Some(bytes) => Payload::Value { bytes, content_type: None },
            None => Payload::List { items: list::encode(self.items.iter()), keeps_ttl },
        }
    }

    fn written_elements(&self) -> impl Iterator<Item = PendingEntry> + '_ {
        let written = self.elements.iter().filter(|(name, _)| self.writes.names.contains(*name));
        written.filter_map(|(name, cell)| {
            let (name, value) = (name.clone(), cell.text.clone()?);
            Some(PendingEntry::new(match self.kind {
                Some(RedisType::Set) => Payload::Member(name),
                Some(RedisType::SortedSet) => Payload::Scored { name, score: value },
                _ => Payload::Field { name, value },
            }))
        })
    }

    /// Returns the superseded dots and the new entries of an update that leaves the rest of the key
    /// in place. It supersedes entries that have the same names, have expired or have another type.
    fn partial_update(&self, read: &SiblingSet) -> (Context, Vec<PendingEntry>) {
        let (resolved, names) = (read.resolve(self.now_ms), &self.writes.names);
        // A newly created key does not inherit an old TTL.
        let replaces_ttl = self.writes.ttl_changed || resolved.kind.is_none();
        let (mut covers, mut newest_ttl_write, mut newest_keep_ttl) = (Context::new(), None, None);
        for (dot, sibling) in read.siblings() {
            let replaced = match &sibling.payload {
                Payload::Ttl => replaces_ttl,
                payload => payload.element_name().is_some_and(|name| names.contains(name)),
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
        for run in read.increments().runs() {
            let replaced = run.counter.field.as_ref().is_some_and(|name| names.contains(name));
            let surviving = resolved
                .visible_run(run)
                .filter(|_| !replaced || self.keeps_increments(run.counter));
            let last = surviving.map_or(run.last, |surviving| surviving.first.count - 1);
            if last >= run.first.count {
                covers.insert_run(run.first, last);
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
        let ttl_entry = match self.writes.ttl_changed {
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
    /// Returns an entry that repeats the newest TTL write, with its timestamp but without its
    /// value. If later writes have kept the key alive past that deadline, the entry is a tombstone,
    /// because an expired TTL would remove the write that repeats it.
    fn repeated_ttl(&self, now_ms: u64) -> Option<PendingEntry> {
        let settings =
            self.siblings().iter().filter(|(_, sibling)| sibling.payload.is_ttl_setting());
        let (_, newest) = settings.max_by_key(|(dot, sibling)| sibling.rank(**dot))?;
        let (expires_ms, timestamp) = (newest.expires_ms, Some(newest.timestamp));
        Some(match expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            true => PendingEntry { timestamp, ..PendingEntry::new(Payload::Tombstone) },
            false => PendingEntry { payload: Payload::Ttl, expires_ms, timestamp },
        })
    }
}
