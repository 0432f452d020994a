//! Read-modify-write commands of buckets in `redis` mode.
//!
//! A key has one value and one TTL ([`super::resolve`]):
//!
//! - SET writes both the value and the TTL. So does a delete.
//! - EXPIRE and PERSIST write only the TTL. An EXPIRE concurrent with a SET cannot bring the old
//!   value back, and the later of the two sets the TTL.
//! - APPEND and SET with KEEPTTL write a value, and rewrite the current TTL *with its old
//!   timestamp*. The TTL may have been part of the replaced value, and a concurrent EXPIRE must win
//!   over it.
//! - INCR writes increments. HSET and SADD write one entry per name, replacing only the entries
//!   with those names. HDEL and SREM write no entries. Sorted sets work like hashes.
//! - A list command rewrites the whole list, as APPEND rewrites a string.
//!
//! A command runs on the result of a quorum read ([`RedisKey::from_set`]), and supersedes only the
//! entries that it has read. The commands of a transaction run in order on a single read, and
//! produce a single write ([`RedisKey::into_change`]).
//!
//! Unless commands are atomic ([`crate::atomic`]), two clients may change a key concurrently. The
//! later value then wins, no increment is lost, and elements added concurrently with a delete
//! survive. Later reads return the same result on every node.

mod change;
mod list;
mod numbers;
mod sorted_set;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::index::sample;

use super::command::{CommandError, Condition, Expiry, KeyCommand, KeyOp, OpResult};
use super::resolve::{RedisType, apply_increments};
use crate::limits::{COLLECTION_DEFAULT_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use crate::version::hybrid_clock::Timestamp;
use crate::version::set::SiblingSet;
use crate::version::sibling::Payload;
pub use change::{KeyChange, PendingEntry};

/// The approximate size of a field, member or list item, apart from its name and value.
pub const ELEMENT_OVERHEAD_BYTES: usize = 16;

/// What commands may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyLimits {
    /// The maximum length of a string after APPEND or SETRANGE.
    pub value_max_bytes: usize,
    pub collection_max_bytes: usize,
}

impl Default for KeyLimits {
    fn default() -> Self {
        Self {
            value_max_bytes: VALUE_HARD_MAX_BYTES,
            collection_max_bytes: COLLECTION_DEFAULT_MAX_BYTES,
        }
    }
}

/// A string, a field value or an encoded score, together with its increments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ValueCell {
    text: Option<Bytes>,
    timestamp: Timestamp,
    sum: Option<i128>,
    /// The sum of the increments that the current commands added.
    added: i128,
    /// Whether a command incremented the value, even if the total is 0.
    incremented: bool,
}

impl ValueCell {
    fn new(text: Bytes) -> Self {
        Self { text: Some(text), ..Self::default() }
    }

    fn value(&self) -> Option<Bytes> {
        apply_increments(self.text.as_ref(), self.sum)
    }

    fn length(&self) -> usize {
        match self.sum {
            None => self.text.as_ref().map_or(0, Bytes::len),
            Some(_) => self.value().map_or(0, |text| text.len()),
        }
    }

    fn add(&mut self, by: i64) {
        self.incremented = true;
        self.sum = Some(self.sum.unwrap_or(0) + i128::from(by));
        self.added += i128::from(by);
    }

    /// Returns the increments to write, as (is decrement, amount). A total of 0 is written as +1
    /// and -1, because it may have created the number, and a `WATCH` must see it.
    fn increments(&self) -> impl Iterator<Item = (bool, u64)> {
        // The old and new numbers have 64 bits, so their distance fits in a `u64`.
        let (down, amount) = (self.added < 0, self.added.unsigned_abs() as u64);
        let zero = (self.incremented && amount == 0).then_some([(false, 1), (true, 1)]);
        zero.into_iter().flatten().chain((amount > 0).then_some((down, amount)))
    }
}

/// How much of the key the commands have overwritten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Overwrite {
    #[default]
    Nothing,
    /// The value, but not the TTL.
    Value,
    /// Everything, because the last field or member was removed.
    Emptied,
    /// The value and the TTL.
    All,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct WriteSet {
    overwrite: Overwrite,
    ttl_changed: bool,
    /// Whether a write is needed although nothing was overwritten, as after increments.
    incremental: bool,
    /// The fields or members that were set or removed.
    names: BTreeSet<Bytes>,
}

/// The in-memory state of a key, on which commands run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisKey {
    now_ms: u64,
    kind: Option<RedisType>,
    text: ValueCell,
    elements: BTreeMap<Bytes, ValueCell>,
    items: VecDeque<Bytes>,
    /// The size of the elements or items.
    bytes: usize,
    expires_ms: Option<u64>,
    writes: WriteSet,
    /// Whether increments are written as the resulting number ([`Self::add_to_text`]).
    atomic: bool,
    limits: KeyLimits,
}

impl RedisKey {
    pub fn from_set(set: &SiblingSet, now_ms: u64) -> Self {
        let resolved = set.resolve(now_ms);
        let (text, elements, writes) = (ValueCell::default(), BTreeMap::new(), WriteSet::default());
        let (kind, expires_ms) = (resolved.kind, resolved.expires_ms);
        let mut key = Self {
            now_ms,
            kind,
            text,
            elements,
            items: VecDeque::new(),
            bytes: 0,
            expires_ms,
            writes,
            atomic: false,
            limits: KeyLimits::default(),
        };
        key.text.text = resolved.text.and_then(|(_, sibling)| sibling.payload.value().cloned());
        if let Some(items) = key.text.text.take_if(|_| kind == Some(RedisType::List)) {
            key.items = super::list::decode(&items).collect();
            key.bytes = key.items.iter().map(list::item_size).sum();
            return key;
        }
        if kind.is_none_or(|kind| kind == RedisType::String) && set.increments().is_empty() {
            return key;
        }
        for (_, sibling) in
            set.siblings().iter().filter(|(dot, one)| !resolved.is_hidden(**dot, one))
        {
            let Some(name) = sibling.payload.element_name() else { continue };
            let cell = key.elements.entry(name.clone()).or_default();
            // Dots are in ascending order, so the last one wins among equal timestamps.
            if cell.text.is_none() || sibling.timestamp >= cell.timestamp {
                let value = match &sibling.payload {
                    Payload::Field { value, .. } | Payload::Scored { score: value, .. } => {
                        value.clone()
                    }
                    _ => Bytes::new(),
                };
                (cell.text, cell.timestamp) = (Some(value), sibling.timestamp);
            }
        }
        for run in set.increments().runs().filter_map(|run| resolved.visible_run(run)) {
            let cell = match &run.counter.field {
                None => &mut key.text,
                Some(name) => key.elements.entry(name.clone()).or_default(),
            };
            cell.sum = Some(cell.sum.unwrap_or(0) + run.amount());
        }
        key.bytes = key.elements.iter().map(|(name, cell)| element_size(name, cell)).sum();
        key
    }

    /// Like [`Self::from_set`], for commands that are serialized with all other atomic commands.
    pub(crate) fn atomic(set: &SiblingSet, now_ms: u64) -> Self {
        Self { atomic: true, ..Self::from_set(set, now_ms) }
    }

    #[must_use]
    pub fn with_limits(self, limits: KeyLimits) -> Self {
        Self { limits, ..self }
    }

    /// Returns the approximate size of the string or collection.
    pub fn bytes(&self) -> usize {
        self.bytes + self.text.text.as_ref().map_or(0, Bytes::len)
    }

    /// Returns the write that removes the entries that have expired by `now_ms`, if there are any.
    pub(crate) fn expiry_change(set: &SiblingSet, now_ms: u64) -> Option<KeyChange> {
        let expiries = set.expiries(now_ms);
        expiries.last()?;
        let has_expired =
            set.siblings().iter().any(|(dot, sibling)| expiries.removes(*dot, sibling))
                || set
                    .increments()
                    .runs()
                    .any(|run| run.first.count <= expiries.removed_count(run.first.actor));
        if !has_expired {
            return None;
        }
        let mut key = Self::from_set(set, now_ms);
        match key.kind {
            None => key.delete(Overwrite::All),
            Some(_) if expiries.newest_past().is_some() => key.set_expiry(Expiry::Never),
            Some(_) => key.writes.incremental = true,
        }
        key.into_change(set)
    }

    pub fn kind(&self) -> Option<RedisType> {
        self.kind
    }

    pub fn value(&self) -> Option<Bytes> {
        self.text.value().filter(|_| self.kind == Some(RedisType::String))
    }

    /// Returns the fields or members, sorted by name, with values as in [`OpResult::elements`].
    pub fn elements(&self) -> impl Iterator<Item = (&Bytes, Bytes)> + '_ {
        self.elements.iter().map(|(name, cell)| (name, self.element_value(cell)))
    }

    fn element_value(&self, cell: &ValueCell) -> Bytes {
        match self.kind {
            Some(RedisType::SortedSet) => cell.score().encode(),
            _ => cell.value().unwrap_or_default(),
        }
    }

    /// Returns the items of a list.
    pub fn items(&self) -> impl Iterator<Item = &Bytes> {
        self.items.iter()
    }

    pub fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    /// Advances the key's clock, deleting the key if it expires.
    #[cfg(test)]
    pub(super) fn advance_to(mut self, now_ms: u64) -> Self {
        self.now_ms = now_ms;
        if self.expires_ms.is_some_and(|at| at <= now_ms) {
            self.delete(Overwrite::All);
        }
        self
    }

    pub fn apply(&mut self, command: &KeyCommand) -> OpResult {
        let mut result = OpResult {
            present: self.kind.is_some(),
            value: if command.return_value { self.value() } else { None },
            expires_ms: self.expires_ms,
            kind: self.kind,
            ..OpResult::default()
        };
        let replaces = matches!(command.op, KeyOp::Set(..) | KeyOp::Delete | KeyOp::SetExpiry(_));
        let outcome = match self.check_type(RedisType::String) {
            // The command must return the old value, but the key is not a string.
            Err(error) if command.return_value && replaces => Err(error),
            _ if !self.condition_holds(command) => Ok(false),
            _ => self.execute(&command.op, &mut result).map(|()| true),
        };
        result.applied = outcome.unwrap_or(false);
        result.error = outcome.err();
        result.length = match self.kind {
            Some(RedisType::String) => self.text.length() as u64,
            Some(RedisType::List) => self.items.len() as u64,
            _ => self.elements.len() as u64,
        };
        result
    }

    fn condition_holds(&self, command: &KeyCommand) -> bool {
        let next = match command.op {
            KeyOp::SetExpiry(expiry) => expiry.deadline_ms(self.now_ms),
            _ => None,
        };
        let present = self.kind.is_some();
        match (command.condition, self.expires_ms) {
            (Condition::Always, _) => true,
            (Condition::Absent, _) => !present,
            (Condition::Present, _) => present,
            (Condition::NoTtl, expires) => present && expires.is_none(),
            (Condition::HasTtl, expires) => present && expires.is_some(),
            (Condition::ExtendsTtl, expires) => {
                present && expires.is_some_and(|expires| next > Some(expires))
            }
            (Condition::ShortensExistingTtl, expires) => {
                present && expires.is_some_and(|expires| next < Some(expires))
            }
            (Condition::ShortensTtl, expires) => {
                present && expires.is_none_or(|expires| next < Some(expires))
            }
        }
    }

    fn check_type(&self, kind: RedisType) -> Result<(), CommandError> {
        self.kind.is_none_or(|current| current == kind).then_some(()).ok_or(CommandError::WrongType)
    }

    /// Executes `op`. On error, the key is unchanged.
    fn execute(&mut self, op: &KeyOp, result: &mut OpResult) -> Result<(), CommandError> {
        match op {
            KeyOp::Get => result.count = self.bytes as u64,
            KeyOp::GetTtl => result.count_ttl_from(self.now_ms),
            KeyOp::SortedSet(op) => self.execute_on_sorted_set(op, result)?,
            KeyOp::List(op) => self.execute_on_list(op, result)?,
            KeyOp::Watch | KeyOp::RequireUnchanged(_) | KeyOp::Script(_) => {}
            KeyOp::Set(value, expiry) => {
                self.replace(value.clone(), *expiry == Expiry::Keep);
                self.set_expiry(*expiry);
            }
            KeyOp::Delete => self.delete(Overwrite::All),
            KeyOp::WriteRange(offset, bytes) => self.write_range(*offset, bytes)?,
            KeyOp::SetExpiry(expiry) => self.set_expiry(*expiry),
            KeyOp::IncrBy(field, by) => result.value = Some(self.add(field.as_ref(), *by)?),
            KeyOp::IncrByFloat(field, by) => {
                result.value = Some(self.add_float(field.as_ref(), by)?);
            }
            KeyOp::GetElements(kind, names) => {
                self.check_type(*kind)?;
                result.elements = match names {
                    None => {
                        self.elements().map(|(name, value)| (name.clone(), Some(value))).collect()
                    }
                    Some(names) => names.iter().map(|name| self.element(name)).collect(),
                };
            }
            KeyOp::SetFields(fields) => {
                result.count =
                    self.put(RedisType::Hash, fields.iter().map(|(name, value)| (name, value)))?;
            }
            KeyOp::SetFieldIfAbsent(name, value) => {
                self.check_type(RedisType::Hash)?;
                if !self.elements.contains_key(name) {
                    result.count = self.put(RedisType::Hash, [(name, value)].into_iter())?;
                }
            }
            KeyOp::AddMembers(names) => {
                let empty = Bytes::new();
                result.count = self.put(RedisType::Set, names.iter().map(|name| (name, &empty)))?;
            }
            KeyOp::RemoveElements(kind, names) => {
                self.check_type(*kind)?;
                result.count = self.remove(names);
            }
            KeyOp::Pop(count, seed) => {
                self.check_type(RedisType::Set)?;
                let names = sample_names(self.elements.keys(), *count, *seed);
                self.remove(&names);
                result.elements =
                    names.into_iter().map(|name| (name, Some(Bytes::new()))).collect();
            }
        }
        Ok(())
    }

    fn replace(&mut self, value: Bytes, keep_ttl: bool) {
        self.clear(self.value_overwrite(keep_ttl));
        (self.kind, self.text) = (Some(RedisType::String), ValueCell::new(value));
    }

    /// Returns how much is overwritten once a string or list has been written.
    fn value_overwrite(&self, keep_ttl: bool) -> Overwrite {
        let keeps_ttl = keep_ttl && self.kind.is_some();
        match self.writes.overwrite {
            Overwrite::Nothing | Overwrite::Value if keeps_ttl => Overwrite::Value,
            _ => Overwrite::All,
        }
    }

    fn delete(&mut self, overwrite: Overwrite) {
        self.clear(overwrite);
        (self.kind, self.expires_ms) = (None, None);
    }

    fn clear(&mut self, overwrite: Overwrite) {
        (self.text, self.bytes, self.writes.overwrite) = (ValueCell::default(), 0, overwrite);
        self.elements.clear();
        self.items.clear();
        self.writes.names.clear();
    }

    fn write_range(&mut self, offset: Option<u64>, bytes: &Bytes) -> Result<(), CommandError> {
        self.check_type(RedisType::String)?;
        let old = self.value().unwrap_or_default();
        let offset = offset.unwrap_or(old.len() as u64);
        let end = offset.saturating_add(bytes.len() as u64);
        if end > self.limits.value_max_bytes as u64 {
            return Err(CommandError::ValueTooLarge);
        }
        let (offset, end) = (offset as usize, end as usize);
        // Drop this reference so that a value from an earlier command is changed in place.
        // Consecutive APPENDs then copy it only once.
        self.text.text = None;
        let mut value = old.try_into_mut().unwrap_or_else(|shared| {
            let mut owned = BytesMut::with_capacity(shared.len().max(end));
            owned.extend_from_slice(&shared);
            owned
        });
        value.resize(value.len().max(end), 0);
        value[offset..end].copy_from_slice(bytes);
        self.replace(value.freeze(), true);
        Ok(())
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.expires_ms = match expiry {
            Expiry::Keep => return,
            _ => expiry.deadline_ms(self.now_ms),
        };
        self.writes.ttl_changed = true;
        if self.expires_ms.is_some_and(|at| at <= self.now_ms) {
            self.delete(Overwrite::All);
        }
    }

    fn element(&self, name: &Bytes) -> (Bytes, Option<Bytes>) {
        (name.clone(), self.elements.get(name).map(|cell| self.element_value(cell)))
    }

    fn check_capacity(&self, growth: usize) -> Result<(), CommandError> {
        let within_limit = growth == 0 || self.bytes + growth <= self.limits.collection_max_bytes;
        within_limit.then_some(()).ok_or(CommandError::CollectionTooLarge)
    }

    /// Sets fields or members, and returns how many are new.
    fn put<'a>(
        &mut self,
        kind: RedisType,
        elements: impl Iterator<Item = (&'a Bytes, &'a Bytes)> + Clone,
    ) -> Result<u64, CommandError> {
        self.check_type(kind)?;
        let growth = |(name, value): (&Bytes, &Bytes)| {
            let before = self.elements.get(name).map_or(0, |cell| element_size(name, cell));
            (name.len() + value.len() + ELEMENT_OVERHEAD_BYTES).saturating_sub(before)
        };
        self.check_capacity(elements.clone().map(growth).sum())?;
        let before = self.elements.len();
        elements.for_each(|(name, value)| self.insert(kind, name, ValueCell::new(value.clone())));
        Ok((self.elements.len() - before) as u64)
    }

    fn insert(&mut self, kind: RedisType, name: &Bytes, cell: ValueCell) {
        self.bytes += element_size(name, &cell);
        if let Some(old) = self.elements.insert(name.clone(), cell) {
            self.bytes -= element_size(name, &old);
        }
        self.writes.names.insert(name.clone());
        self.kind = Some(kind);
    }

    /// Removes elements, and returns how many existed. Removing the last one deletes the key.
    fn remove(&mut self, names: &[Bytes]) -> u64 {
        let mut removed = 0;
        for name in names {
            if let Some(cell) = self.elements.remove(name) {
                self.bytes -= element_size(name, &cell);
                self.writes.names.insert(name.clone());
                removed += 1;
            }
        }
        if removed > 0 && self.elements.is_empty() {
            let overwrite = self.writes.overwrite;
            self.delete(if overwrite == Overwrite::Nothing {
                Overwrite::Emptied
            } else {
                overwrite
            });
        }
        removed
    }
}

fn element_size(name: &Bytes, cell: &ValueCell) -> usize {
    name.len() + cell.text.as_ref().map_or(0, Bytes::len) + ELEMENT_OVERHEAD_BYTES
}

/// Picks up to `count` distinct names, deterministically from `seed`.
fn sample_names<'a>(names: impl Iterator<Item = &'a Bytes>, count: u64, seed: u64) -> Vec<Bytes> {
    let names: Vec<&Bytes> = names.collect();
    let count = names.len().min(usize::try_from(count).unwrap_or(usize::MAX));
    let indexes = sample(&mut SmallRng::seed_from_u64(seed), names.len(), count);
    indexes.into_iter().map(|index| names[index].clone()).collect()
}
