//! What a running command works with: the keys, the time, the limits and its reply.
//!
//! Commands reach the [`Keyspace`] only through here, so it never sees an invalid key.

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::ring::DATABASES;
use kvasir_core::version::RedisType;
use kvasir_pages::{Splice, Version};

use crate::data::{BYTES_PER_WORK, Data, LOOKUP_WORK};
use crate::error::{CommandError, CommandResult};
use crate::interest::{Awaited, Interest};
use crate::keyspace::{Entry, Keyspace, Stamp};
use crate::outcome::Published;
use crate::reply::ReplyWriter;
use crate::scripts::Scripts;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub value_max_bytes: usize,
    /// Bounds the whole outcome of a request: its replies, 4 bytes for each, and 9 bytes more.
    pub reply_max_bytes: usize,
    /// Bounds the values that a request builds from old ones, of which only the last may be kept.
    pub copied_max_bytes: usize,
    /// In units of about 100 ns.
    pub work_max: usize,
    pub page_bytes: usize,
}

/// All that a run depends on, apart from its keyspace.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The time in Unix milliseconds, which stands still during a request.
    pub now_ms: u64,
    /// What `TIME` tells the first script, in Unix microseconds. Each further one gets one more.
    pub clock_us: u64,
    /// That of the request, if it changes anything.
    pub version: Version,
    /// Decides the request's random choices.
    pub seed: u64,
    /// Orders the names in collections, so it must never change.
    pub name_seed: u64,
    pub limits: Limits,
    pub scripts: &'a Scripts,
}

/// Other keys are always absent, and a command that would create one fails.
pub fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_MAX_BYTES).contains(&key.len())
}

pub(crate) fn check_key(key: &[u8]) -> CommandResult {
    if is_valid_key(key) { Ok(()) } else { Err(CommandError::invalid_key()) }
}

pub(crate) fn integer(text: &[u8]) -> CommandResult<i64> {
    parse_integer(text).ok_or(CommandError::NOT_AN_INTEGER)
}

/// Parses a count, and fails with `error` if it is no integer or below `least`.
pub(crate) fn at_least(least: usize, text: &[u8], error: &'static str) -> CommandResult<usize> {
    let number = parse_integer(text).and_then(|number| usize::try_from(number).ok());
    number.filter(|number| *number >= least).ok_or(CommandError::new(error))
}

/// Returns the meaning of the word that `argument` spells, in any case.
pub(crate) fn keyword<T: Copy>(argument: &[u8], words: &[(&str, T)]) -> Option<T> {
    let found = words.iter().find(|(word, _)| argument.eq_ignore_ascii_case(word.as_bytes()));
    found.map(|(_, meaning)| *meaning)
}

/// What scripts may do in each database. They cannot use one with `None` at all.
pub(crate) type Grants = [Option<Rights>; DATABASES.len()];

pub(crate) struct Call<'a> {
    pub data: Data<'a>,
    pub context: Context<'a>,
    /// The running command's name, in lower case.
    pub name: &'static str,
    /// The database of the keys that are read and written next.
    pub database: u8,
    pub reply: ReplyWriter,
    pub hits: u32,
    pub misses: u32,
    pub grants: &'a Grants,
    pub published: Vec<Published>,
    pub may_block: bool,
    /// That of the key from which a blocking command has popped.
    pub popped_deadline_ms: Option<u64>,
    /// What a command that may block has looked for without success.
    pub awaited: Option<Vec<Awaited>>,
}

fn of_kind(entry: Option<Entry>, kind: RedisType) -> CommandResult<Option<Entry>> {
    match entry {
        Some(entry) if entry.kind != kind => Err(CommandError::WRONG_TYPE),
        entry => Ok(entry),
    }
}

impl<'a> Call<'a> {
    pub fn new(
        keyspace: &'a mut dyn Keyspace,
        (context, grants): (Context<'a>, &'a Grants),
        reply: ReplyWriter,
    ) -> Self {
        let Context { version, name_seed, limits, .. } = context;
        let Limits { page_bytes, work_max, copied_max_bytes: copyable_bytes, .. } = limits;
        let data = Data {
            keyspace,
            version,
            name_seed,
            page_bytes,
            work: 0,
            work_max,
            copyable_bytes,
            has_added: false,
        };
        let (name, database, hits, misses, published, awaited) = Default::default();
        Self {
            data,
            context,
            name,
            database,
            reply,
            hits,
            misses,
            grants,
            published,
            may_block: false,
            popped_deadline_ms: None,
            awaited,
        }
    }

    /// Lets the request wait for these keys, if it may block.
    pub fn wait_for<'k>(&mut self, keys: impl IntoIterator<Item = (&'k Bytes, Interest)>) {
        if !self.may_block {
            return;
        }
        let awaited = |(key, interest): (&Bytes, Interest)| {
            let entry = interest.may_be_met_by(None).then(|| self.peek(key)).flatten();
            let deadline_ms = entry.and_then(|entry| entry.deadline_ms);
            Awaited { database: self.database, key: key.clone(), interest, deadline_ms }
        };
        self.awaited = Some(keys.into_iter().map(awaited).collect());
    }

    /// Returns another seed on each call.
    pub fn next_seed(&mut self) -> u64 {
        self.context.seed = self.context.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.context.seed
    }

    /// Like [`Self::read`], and fails if the key has another type.
    pub fn read_as(&mut self, key: &Bytes, kind: RedisType) -> CommandResult<Option<Entry>> {
        of_kind(self.read(key), kind)
    }

    /// Like [`Self::peek`], and fails if the key has another type.
    pub fn peek_as(&mut self, key: &Bytes, kind: RedisType) -> CommandResult<Option<Entry>> {
        of_kind(self.peek(key), kind)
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
        self.data.work += LOOKUP_WORK;
        if is_valid_key(key) { self.data.keyspace.get(self.database, key) } else { None }
    }

    /// An invalid key never changes, so its stamp is constant.
    pub fn stamp(&mut self, key: &Bytes) -> Stamp {
        if is_valid_key(key) {
            self.data.keyspace.stamp(self.database, key)
        } else {
            Stamp::default()
        }
    }

    /// Sets or deletes a key, whatever it holds. Fails only if that would create an invalid key.
    pub fn overwrite(&mut self, key: &Bytes, new: Option<Entry>) -> CommandResult {
        if is_valid_key(key) {
            let bytes = new.as_ref().map(|new| new.value.len());
            self.data.has_added |= bytes.is_some();
            self.data.work += LOOKUP_WORK + bytes.unwrap_or(0) / BYTES_PER_WORK;
            self.data.keyspace.put(self.database, key, new, None);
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
                // The journal need not repeat an inline collection for a new deadline.
                if old.deadline_ms != new.deadline_ms && new.kind != RedisType::String {
                    let (new, splice) = (new.clone(), Some(Splice::default()));
                    self.data.keyspace.put_quietly(self.database, key, new, splice);
                    return Ok(());
                }
                (old.kind, old.deadline_ms) == (new.kind, new.deadline_ms)
            }
            (Some(old), Some(new)) => {
                self.data.copy(new.value.len())?;
                old == new
            }
            (None, None) => true,
            _ => false,
        };
        if is_unchanged { Ok(()) } else { self.overwrite(key, new) }
    }

    /// Changes a string's value, and keeps its deadline.
    pub fn update_value(
        &mut self,
        key: &Bytes,
        old: Option<&Entry>,
        value: Bytes,
    ) -> CommandResult {
        let deadline_ms = old.and_then(|old| old.deadline_ms);
        self.update(key, old, Some(Entry::string(value, deadline_ms)))
    }

    /// Returns an entry with a newly given deadline, or `None` if that is not in the future.
    pub fn entry_until(&self, entry: Entry, deadline_ms: Option<u64>) -> Option<Entry> {
        let is_live = deadline_ms.is_none_or(|deadline_ms| deadline_ms > self.context.now_ms);
        is_live.then_some(Entry { deadline_ms, ..entry })
    }

    pub fn check_value(&self, value: &[u8]) -> CommandResult {
        match self.context.limits.value_max_bytes {
            max_bytes if value.len() > max_bytes => Err(CommandError::value_too_long(max_bytes)),
            _ => Ok(()),
        }
    }

    pub fn check_values(&self, values: &[Bytes]) -> CommandResult {
        values.iter().try_for_each(|value| self.check_value(value))
    }
}
