//! `WATCH` on one key. It reads the key's fingerprint atomically, and `EXEC` is an atomic operation on that condition.

use bytes::Bytes;
use kvasir_core::version::{Only, Step, What};

use super::codec::Answer;
use super::command::{Planned, Understood, one};
use crate::coordinator::Few;

/// The key that a connection watches.
pub struct Watch {
    pub database: u8,
    pub key: Bytes,
    pub fingerprint: Bytes,
}

/// What the `WATCH` commands that failed on a connection were for.
#[derive(PartialEq)]
pub enum FailedWatch {
    /// A key of a database. Watching it successfully makes up for the failure.
    Key(u8, Bytes),
    SeveralKeys,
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
