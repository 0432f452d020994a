//! `WATCH` on one key. It reads the key's fingerprint atomically, and `EXEC` is an atomic operation on that condition.

use bytes::Bytes;
use kvasir_core::version::{Only, Step, What};

use super::codec::Answer;
use super::command::{Planned, Understood, is_key, one};
use crate::coordinator::Few;

/// The key that a connection watches.
pub struct Watch {
    pub database: u8,
    pub key: Bytes,
    pub fingerprint: Bytes,
}

/// Most keys of failed `WATCH` commands that a connection remembers.
const FAILED_KEYS_MAX: usize = 16;

/// The `WATCH` commands that have failed on a connection since its last transaction.
///
/// Their transaction must not run without its condition, but a connection that went back to its pool
/// after the error must stay usable. So a transaction counts as theirs if it was sent with them, or
/// uses one of their keys.
#[derive(Default)]
pub struct FailedWatches {
    /// With their databases.
    keys: Vec<(u8, Bytes)>,
    /// There were too many to remember.
    overflowed: bool,
    /// The client may not have seen the error yet.
    pub is_recent: bool,
}

impl FailedWatches {
    pub fn add(&mut self, database: u8, keys: &[Bytes]) {
        self.is_recent = true;
        for key in keys {
            self.remove(database, key);
            match self.keys.len() < FAILED_KEYS_MAX && is_key(key) {
                true => self.keys.push((database, Bytes::copy_from_slice(key))),
                false => self.overflowed |= is_key(key),
            }
        }
    }

    /// The key is watched after all.
    pub fn remove(&mut self, database: u8, key: &Bytes) {
        self.keys.retain(|failed| (failed.0, &failed.1) != (database, key));
    }

    /// Whether a transaction on these keys must be discarded. `is_watched` if another key is watched.
    pub fn discard<'a>(&self, mut keys: impl Iterator<Item = &'a Bytes>, is_watched: bool) -> bool {
        let has_failed = |key: &Bytes| self.keys.iter().any(|failed| failed.1 == *key);
        self.overflowed
            || (!self.keys.is_empty() && (self.is_recent || is_watched || keys.any(has_failed)))
    }
}

/// The refusal of a second key.
pub fn second_key() -> Answer {
    Answer::Error(
        "CROSSSLOT a transaction with WATCH is limited to the one key that it watches; nothing was written. try: keep \
         related data in one hash"
            .to_string(),
    )
}

/// Answers with the fingerprint.
pub fn read(key: &Bytes) -> Understood {
    one(key, (What::Watch, Only::Always, true), |told| Answer::maybe(told.value))
}

impl Watch {
    /// Goes before the commands of the transaction. Answers `OK`, or as `EXEC` does if the key has changed.
    pub fn guard(&self) -> Understood {
        let step = (What::Unchanged(self.fingerprint.clone()), Only::Always, false);
        one(&self.key, step, |told| if told.done { Answer::OK } else { Answer::NoList })
    }

    pub fn is_only_key_of(&self, database: u8, command: &Planned) -> bool {
        command.steps.iter().all(|(key, _)| database == self.database && *key == self.key)
    }

    /// Makes a command on the watched key atomic. A plain read could show an older state than the fingerprint.
    pub fn follow(&self, database: u8, Planned { mut steps, answer }: Planned) -> Planned {
        if database != self.database || !steps.iter().any(|(key, _)| *key == self.key) {
            return Planned { steps, answer };
        }
        steps
            .push((self.key.clone(), Step { what: What::Watch, only: Only::Always, shows: false }));
        let answer = Box::new(|mut told: Few<_>| {
            told.pop();
            answer(told)
        });
        Planned { steps, answer }
    }
}
