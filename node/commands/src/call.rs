//! What a running command works with: the keys, the time, the limits and its reply.
//!
//! Commands reach the [`Keyspace`] only through here, so it never sees an invalid key.

use bytes::Bytes;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::redis::number::parse_integer;

use crate::error::{CommandError, CommandResult, Exceeded};
use crate::keyspace::{Entry, Keyspace, Stamp};
use crate::reply::ReplyWriter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub value_max_bytes: usize,
    /// Bounds the whole outcome of a request: its replies, 4 bytes for each, and 9 bytes more.
    pub reply_max_bytes: usize,
    /// Bounds the values that a request builds from old ones, of which only the last may be kept.
    pub copied_max_bytes: usize,
}

/// Other keys are always absent, and a command that would create one fails.
pub fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_MAX_BYTES).contains(&key.len())
}

pub(crate) fn check_key(key: &[u8]) -> CommandResult {
    if is_valid_key(key) { Ok(()) } else { Err(CommandError::invalid_key()) }
}

/// An invalid key never changes, so its stamp is constant.
pub(crate) fn stamp_of(keyspace: &mut dyn Keyspace, database: u8, key: &Bytes) -> Stamp {
    if is_valid_key(key) { keyspace.stamp(database, key) } else { Stamp::default() }
}

pub(crate) fn integer(text: &[u8]) -> CommandResult<i64> {
    parse_integer(text).ok_or(CommandError::NOT_AN_INTEGER)
}

/// Returns the meaning of the word that `argument` spells, in any case.
pub(crate) fn keyword<T: Copy>(argument: &[u8], words: &[(&str, T)]) -> Option<T> {
    let found = words.iter().find(|(word, _)| argument.eq_ignore_ascii_case(word.as_bytes()));
    found.map(|(_, meaning)| *meaning)
}

pub(crate) struct Call<'a> {
    keyspace: &'a mut dyn Keyspace,
    /// The running command's name, in lower case.
    pub name: &'static str,
    /// The database of the keys that are read and written next.
    pub database: u8,
    pub now_ms: u64,
    pub value_max_bytes: usize,
    /// What is left of [`Limits::copied_max_bytes`].
    copyable_bytes: usize,
    pub reply: ReplyWriter,
    pub hits: u32,
    pub misses: u32,
}

impl<'a> Call<'a> {
    pub fn new(keyspace: &'a mut dyn Keyspace, limits: Limits, reply: ReplyWriter) -> Self {
        let Limits { value_max_bytes, copied_max_bytes: copyable_bytes, .. } = limits;
        let (now_ms, [hits, misses]) = (keyspace.now_ms(), [0; 2]);
        Self {
            keyspace,
            name: "",
            database: 0,
            now_ms,
            value_max_bytes,
            copyable_bytes,
            reply,
            hits,
            misses,
        }
    }

    /// Looks a key up for the client, which counts as a hit or a miss.
    pub fn read(&mut self, key: &Bytes) -> Option<Entry> {
        let entry = self.peek(key);
        let count = if entry.is_some() { &mut self.hits } else { &mut self.misses };
        *count = count.saturating_add(1);
        entry
    }

    /// Looks a key up without counting, as Redis does before a write.
    pub fn peek(&mut self, key: &Bytes) -> Option<Entry> {
        if is_valid_key(key) { self.keyspace.get(self.database, key) } else { None }
    }

    pub fn stamp(&mut self, key: &Bytes) -> Stamp {
        stamp_of(self.keyspace, self.database, key)
    }

    /// Sets or deletes a key, whatever it holds. Fails only if that would create an invalid key.
    pub fn overwrite(&mut self, key: &Bytes, new: Option<Entry>) -> CommandResult {
        if is_valid_key(key) {
            self.keyspace.put(self.database, key, new);
        } else if new.is_some() {
            return Err(CommandError::invalid_key());
        }
        Ok(())
    }

    /// Like [`Self::overwrite`] for a key that is known to hold `old`, unless nothing would change.
    pub fn update(
        &mut self,
        key: &Bytes,
        old: Option<&Entry>,
        new: Option<Entry>,
    ) -> CommandResult {
        let is_unchanged = match (old, &new) {
            (Some(old), Some(new)) if std::ptr::eq(&*old.value, &*new.value) => {
                old.deadline_ms == new.deadline_ms
            }
            (Some(old), Some(new)) => {
                let left = self.copyable_bytes.checked_sub(new.value.len());
                self.copyable_bytes = left.ok_or(CommandError::Exceeded(Exceeded::Copying))?;
                old == new
            }
            (None, None) => true,
            _ => false,
        };
        if is_unchanged { Ok(()) } else { self.overwrite(key, new) }
    }

    /// Changes a key's value, and keeps its deadline.
    pub fn update_value(
        &mut self,
        key: &Bytes,
        old: Option<&Entry>,
        value: Bytes,
    ) -> CommandResult {
        let deadline_ms = old.and_then(|old| old.deadline_ms);
        self.update(key, old, Some(Entry { value, deadline_ms }))
    }

    /// Returns an entry with a newly given deadline, or `None` if that is not in the future.
    pub fn entry_until(&self, value: &Bytes, deadline_ms: Option<u64>) -> Option<Entry> {
        let is_live = deadline_ms.is_none_or(|deadline_ms| deadline_ms > self.now_ms);
        is_live.then(|| Entry { value: value.clone(), deadline_ms })
    }

    pub fn check_value(&self, value: &[u8]) -> CommandResult {
        if value.len() > self.value_max_bytes {
            return Err(CommandError::value_too_long(self.value_max_bytes));
        }
        Ok(())
    }
}
