//! `WATCH` on one key. It reads a fingerprint of the key's state linearizably, and `EXEC` becomes
//! an atomic operation that applies only if the fingerprint is unchanged.

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp};

use super::codec::RedisReply;
use super::command::{CommandPlan, Parsed, is_valid_key, plan_one};

pub struct Watch {
    pub database: u8,
    pub key: Bytes,
    pub fingerprint: Bytes,
}

/// Maximum keys of failed `WATCH` commands that a connection remembers.
const FAILED_KEYS_MAX: usize = 16;

/// The `WATCH` commands that have failed on a connection since its last transaction.
///
/// A transaction whose `WATCH` failed must not run unconditionally. But the client may have given
/// up and returned the connection to its pool, and the next user's transaction must still work. A
/// transaction is therefore discarded only if it seems to belong to the failed `WATCH`.
#[derive(Default)]
pub struct FailedWatches {
    /// Each key with its database.
    keys: Vec<(u8, Bytes)>,
    /// Whether there were too many keys to remember.
    overflowed: bool,
    /// Whether the client may have sent further commands before it saw the error.
    pub is_recent: bool,
}

impl FailedWatches {
    pub fn add(&mut self, database: u8, keys: &[Bytes]) {
        self.is_recent = true;
        for key in keys {
            self.remove(database, key);
            match self.keys.len() < FAILED_KEYS_MAX && is_valid_key(key) {
                true => self.keys.push((database, Bytes::copy_from_slice(key))),
                false => self.overflowed |= is_valid_key(key),
            }
        }
    }

    /// Forgets the failure of a key, for example after a later `WATCH` succeeded.
    pub fn remove(&mut self, database: u8, key: &Bytes) {
        self.keys.retain(|failed| (failed.0, &failed.1) != (database, key));
    }

    /// Returns whether a transaction on `keys` must be discarded: it was pipelined with a failed
    /// `WATCH`, uses one of its keys, or watches another key (`is_watched`).
    pub fn must_discard<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a Bytes>,
        is_watched: bool,
    ) -> bool {
        let has_failed = |key: &Bytes| self.keys.iter().any(|failed| failed.1 == *key);
        self.overflowed
            || (!self.keys.is_empty() && (self.is_recent || is_watched || keys.any(has_failed)))
    }
}

pub fn second_key_error() -> RedisReply {
    RedisReply::Error(
        "CROSSSLOT a transaction with WATCH is limited to the one key that it watches; nothing was written. try: keep \
         related data in one hash"
            .to_string(),
    )
}

/// Plans a read that replies with the key's fingerprint.
pub fn plan_fingerprint_read(key: &Bytes) -> Parsed {
    plan_one(key, KeyCommand::from(KeyOp::Watch).returning_value(), |result| result.output.into())
}

impl Watch {
    /// Plans the check that precedes the transaction's commands. Its reply is `OK`, or the null
    /// array that `EXEC` returns if the key has changed.
    pub fn guard(&self) -> Parsed {
        let step = KeyOp::RequireUnchanged(self.fingerprint.clone());
        plan_one(&self.key, step, |result| {
            if result.is_applied() { RedisReply::OK } else { RedisReply::NullArray }
        })
    }

    pub fn is_only_key_of(&self, database: u8, command: &CommandPlan) -> bool {
        command.steps.iter().all(|(key, _)| database == self.database && *key == self.key)
    }

    /// Makes a command on the watched key atomic. A plain read could return a state older than the
    /// fingerprint.
    pub fn make_atomic(&self, database: u8, mut command: CommandPlan) -> CommandPlan {
        if database == self.database && command.steps.iter().any(|(key, _)| *key == self.key) {
            command.make_atomic(vec![self.key.clone()]);
        }
        command
    }
}
