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

use bytes::Bytes;

use super::cell::{self, Cell, Update};
use super::command::{Condition, Expiry, KeyCommand, KeyOp};
use super::elements::Elements;
use super::execution::{Execution, KeyLimits};
use super::index::IndexCache;
use super::list::{List, ListOp};
use super::resolve::RedisType;
use super::result::{CommandError, OpResult, Output};
use super::score::Score;
use super::string::RedisString;
use super::value::Value;
use super::{hash, scan, set, sorted_set};
use crate::version::SiblingSet;

/// How much of the key the commands have overwritten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Overwrite {
    #[default]
    Nothing,
    /// The value, but not the TTL.
    Value,
    /// Everything, because the last field or member was removed.
    Emptied,
    /// The value and the TTL.
    All,
}

/// The working copy of a key, on which commands run. A clone shares its collection.
#[derive(Debug, Clone)]
pub struct RedisKey {
    pub(super) now_ms: u64,
    pub(super) value: Value,
    pub(super) expires_ms: Option<u64>,
    /// Describes the record that was read.
    pub(super) index: IndexCache,
    pub(super) overwrite: Overwrite,
    pub(super) ttl_changed: bool,
    pub(super) is_atomic: bool,
    /// By how much the record exceeds its value, if it has increments or many writers.
    overhead_bytes: usize,
    limits: KeyLimits,
}

impl RedisKey {
    pub fn from_set(set: &SiblingSet, now_ms: u64) -> Self {
        Self::with_index(set, now_ms, IndexCache::default())
    }

    /// Like [`Self::from_set`], but updates the [index](Self::index) of an earlier record.
    pub fn with_index(set: &SiblingSet, now_ms: u64, mut index: IndexCache) -> Self {
        let resolved = set.resolve(now_ms);
        index.refresh(set, &resolved, now_ms);
        let value = Value::read(set, &resolved, &index);
        let is_plain = set.increments().is_empty() && set.context().vector().len() <= 4;
        let overhead_bytes =
            if is_plain { 0 } else { set.stored_bytes().saturating_sub(value.bytes()) };
        Self {
            now_ms,
            overhead_bytes,
            value,
            expires_ms: resolved.expires_ms,
            index,
            overwrite: Overwrite::Nothing,
            ttl_changed: false,
            is_atomic: false,
            limits: KeyLimits::default(),
        }
    }

    /// For commands that are serialized with all other atomic commands.
    #[must_use]
    pub(crate) fn atomic(self) -> Self {
        Self { is_atomic: true, ..self }
    }

    #[must_use]
    pub fn with_limits(self, limits: KeyLimits) -> Self {
        Self { limits, ..self }
    }

    pub fn index(&self) -> IndexCache {
        self.index.clone()
    }

    /// Returns the approximate size of the string or collection.
    pub fn bytes(&self) -> usize {
        self.value.bytes()
    }

    pub fn kind(&self) -> Option<RedisType> {
        self.value.kind()
    }

    pub fn value(&self) -> Option<Bytes> {
        self.value.as_string().map(|string| string.cell.value())
    }

    /// Returns the fields or members, sorted by name. The value of a set's member is empty, and a
    /// score is encoded.
    pub fn elements(&self) -> impl Iterator<Item = (&Bytes, Bytes)> + '_ {
        self.cells().map(|(name, cell)| match self.kind() {
            Some(RedisType::SortedSet) => (name, cell.score().encode()),
            _ => (name, cell.value()),
        })
    }

    /// Returns the members of a sorted set with their scores, sorted by name.
    pub fn scores(&self) -> impl Iterator<Item = (Score, &Bytes)> {
        self.cells().map(|(name, cell)| (cell.score(), name))
    }

    fn cells(&self) -> impl Iterator<Item = (&Bytes, &Cell)> {
        self.value.as_elements().into_iter().flat_map(Elements::iter)
    }

    /// Returns the items of a list.
    pub fn items(&self) -> impl Iterator<Item = &Bytes> {
        let list = if let Value::List(list) = &self.value { Some(list) } else { None };
        list.into_iter().flat_map(List::items)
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
        let (kind, expires_ms) = (self.kind(), self.expires_ms);
        let previous = if command.return_value { self.value() } else { None };
        let overhead_bytes =
            if self.overwrite == Overwrite::Nothing && self.value.as_elements().is_some() {
                self.overhead_bytes
            } else {
                0
            };
        let mut run = Execution {
            limits: self.limits,
            overhead_bytes,
            is_atomic: self.is_atomic,
            scanned: false,
        };
        let replaces = matches!(command.op, KeyOp::Set(..) | KeyOp::Delete | KeyOp::SetExpiry(_));
        let output = match self.string() {
            // The command must return the old value, but the key is not a string.
            Err(error) if command.return_value && replaces => Output::Failed(error),
            _ if !self.condition_holds(command) => Output::Skipped,
            _ => self.execute(&command.op, &mut run).unwrap_or_else(Output::Failed),
        };
        let length = self.value.length() as u64;
        OpResult { kind, previous, expires_ms, length, scanned: run.scanned, output }
    }

    fn condition_holds(&self, command: &KeyCommand) -> bool {
        let next = match command.op {
            KeyOp::SetExpiry(expiry) => expiry.deadline_ms(self.now_ms),
            _ => None,
        };
        let present = self.kind().is_some();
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

    /// Executes `op`. On error, the key is unchanged.
    fn execute(&mut self, op: &KeyOp, run: &mut Execution) -> Result<Output, CommandError> {
        use RedisType::{Hash, Set, SortedSet};
        match op {
            KeyOp::Get => Ok(Output::SizeBytes(self.bytes() as u64)),
            KeyOp::GetSize => Ok(Output::SizeBytes((self.bytes() + self.overhead_bytes) as u64)),
            KeyOp::GetTtl => {
                Ok(Output::TtlMs(self.expires_ms.unwrap_or(0).saturating_sub(self.now_ms)))
            }
            KeyOp::Watch | KeyOp::RequireUnchanged(_) | KeyOp::Script(_) => Ok(Output::Done),
            KeyOp::Delete => {
                self.delete(Overwrite::All);
                Ok(Output::Done)
            }
            KeyOp::SetExpiry(expiry) => {
                self.set_expiry(*expiry);
                Ok(Output::Done)
            }
            KeyOp::Set(value, expiry) => {
                self.set_string(Cell::new(value.clone()), *expiry == Expiry::Keep);
                self.set_expiry(*expiry);
                Ok(Output::Done)
            }
            KeyOp::WriteRange(offset, bytes) => self.write_range(*offset, bytes, run),
            KeyOp::IncrBy(None, by) => self.add_integer(*by),
            KeyOp::IncrByFloat(None, by) => {
                let sum = cell::add_float(self.string()?, by)?;
                self.set_string(Cell::new(sum.clone()), true);
                Ok(Output::Decimal(sum))
            }
            KeyOp::IncrBy(Some(name), by) => {
                self.on_elements(Hash, |all| hash::add_integer(all, name, *by, run))
            }
            KeyOp::IncrByFloat(Some(name), by) => {
                self.on_elements(Hash, |all| hash::add_float(all, name, by, run))
            }
            KeyOp::SetFields(fields) => self.on_elements(Hash, |all| hash::set(all, fields, run)),
            KeyOp::SetFieldIfAbsent(name, value) => {
                self.on_elements(Hash, |all| hash::set_if_absent(all, name, value, run))
            }
            KeyOp::AddMembers(names) => self.on_elements(Set, |all| set::add(all, names, run)),
            KeyOp::Pop(count, seed) => {
                self.on_elements(Set, |all| Ok(set::pop(all, *count, *seed)))
            }
            KeyOp::SortedSet(op) => {
                self.on_elements(SortedSet, |all| sorted_set::execute(all, op, run))
            }
            KeyOp::GetElements(kind, names) => self.on_elements(*kind, |all| {
                run.scanned = names.is_none();
                Ok(match kind {
                    Set => set::get(all, names.as_deref()),
                    SortedSet => sorted_set::get(all, names.as_deref()),
                    _ => hash::get(all, names.as_deref()),
                })
            }),
            KeyOp::Sample { kind, count, seed } => {
                self.on_elements(*kind, |all| Ok(scan::sample(all, *count, *seed)))
            }
            KeyOp::Scan { kind, cursor, count } => {
                self.on_elements(*kind, |all| Ok(scan::scan(all, *cursor, *count)))
            }
            KeyOp::RemoveElements(kind, names) => {
                self.on_elements(*kind, |all| Ok(Output::Count(all.remove(names))))
            }
            KeyOp::List(op) => self.on_list(op, run),
        }
    }

    /// A missing key counts as an empty collection, and removing the last element deletes the key.
    fn on_elements(
        &mut self,
        kind: RedisType,
        execute: impl FnOnce(&mut Elements) -> Result<Output, CommandError>,
    ) -> Result<Output, CommandError> {
        match &mut self.value {
            Value::Missing => {
                let mut elements = Elements::new(kind);
                let output = execute(&mut elements)?;
                if elements.len() > 0 {
                    self.value = Value::Elements(elements.into());
                }
                Ok(output)
            }
            Value::Elements(elements) if elements.kind == kind => {
                let output = execute(elements)?;
                match (elements.len(), self.overwrite) {
                    (0, Overwrite::Nothing) => self.delete(Overwrite::Emptied),
                    (0, overwrite) => self.delete(overwrite),
                    _ => {}
                }
                Ok(output)
            }
            _ => Err(CommandError::WrongType),
        }
    }

    /// A change rewrites the list and keeps its TTL. Removing the last item deletes the key.
    fn on_list(&mut self, op: &ListOp, run: &mut Execution) -> Result<Output, CommandError> {
        let list = match &mut self.value {
            Value::Missing => &mut List::default(),
            Value::List(list) => list,
            _ => return Err(CommandError::WrongType),
        };
        let output = list.execute(op, run)?;
        if std::mem::take(&mut list.is_changed) {
            match std::mem::take(list) {
                list if list.len() == 0 => self.delete(Overwrite::All),
                list => self.replace(Value::List(list), true),
            }
        }
        Ok(output)
    }

    /// Returns the key's string, or `None` if the key is missing.
    fn string(&self) -> Result<Option<&Cell>, CommandError> {
        match &self.value {
            Value::Missing => Ok(None),
            Value::String(string) => Ok(Some(&string.cell)),
            _ => Err(CommandError::WrongType),
        }
    }

    fn write_range(
        &mut self,
        offset: Option<u64>,
        bytes: &[u8],
        run: &Execution,
    ) -> Result<Output, CommandError> {
        let string = match &mut self.value {
            Value::Missing => &mut RedisString::default(),
            Value::String(string) => string,
            _ => return Err(CommandError::WrongType),
        };
        let value = string.take_with_range(offset, bytes, run)?;
        self.set_string(Cell::new(value), true);
        Ok(Output::Done)
    }

    fn add_integer(&mut self, by: i64) -> Result<Output, CommandError> {
        let (sum, update) = cell::add_integer(self.string()?, by, self.is_atomic)?;
        match (update, &mut self.value) {
            (Update::Rewrite(cell), _) => self.set_string(cell, true),
            (Update::Increment(by), Value::String(string)) => string.increment(by),
            (Update::Increment(by), missing) => {
                let mut string = RedisString::default();
                string.increment(by);
                *missing = Value::String(string);
            }
        }
        Ok(Output::Integer(sum))
    }

    fn set_string(&mut self, cell: Cell, keep_ttl: bool) {
        self.replace(Value::String(RedisString::new(cell)), keep_ttl);
    }

    fn replace(&mut self, value: Value, keep_ttl: bool) {
        self.overwrite = match self.overwrite {
            Overwrite::Nothing | Overwrite::Value if keep_ttl && self.kind().is_some() => {
                Overwrite::Value
            }
            _ => Overwrite::All,
        };
        self.value = value;
    }

    pub(super) fn delete(&mut self, overwrite: Overwrite) {
        (self.value, self.expires_ms, self.overwrite) = (Value::Missing, None, overwrite);
    }

    pub(super) fn set_expiry(&mut self, expiry: Expiry) {
        self.expires_ms = match expiry {
            Expiry::Keep => return,
            _ => expiry.deadline_ms(self.now_ms),
        };
        self.ttl_changed = true;
        if self.expires_ms.is_some_and(|at| at <= self.now_ms) {
            self.delete(Overwrite::All);
        }
    }
}
