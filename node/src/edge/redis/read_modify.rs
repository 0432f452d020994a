//! Finds the keys that a transaction reads and then replaces or removes, as a whole or in part.
//!
//! Its client takes the reply for the data that is gone. If such commands merged, a lost lease would
//! let them destroy data that they did not return, or return it to two clients.

use std::collections::HashSet;

use bytes::Bytes;
use kvasir_core::version::sorted_set::SortedSetOp;
use kvasir_core::version::{Expiry, KeyOp};

use super::command::CommandPlan;
use super::rename::KeyLocation;

/// The keys that the commands of a transaction have read so far.
#[derive(Default)]
pub(super) struct ReadKeys {
    read: HashSet<KeyLocation>,
    /// An increment returns the number, so it is a read if the whole key is replaced afterwards.
    incremented: HashSet<KeyLocation>,
}

impl ReadKeys {
    /// Takes the next command, and returns the keys on which the transaction must be atomic.
    pub fn add(&mut self, database: u8, command: &CommandPlan) -> Vec<Bytes> {
        let steps = command.steps.iter();
        let modified = steps.filter(|(key, step)| self.add_step((database, key.clone()), &step.op));
        modified.map(|(key, _)| key.clone()).collect()
    }

    fn add_step(&mut self, key: KeyLocation, op: &KeyOp) -> bool {
        match op {
            _ if op.is_read_only() => _ = self.read.insert(key),
            KeyOp::Set(..) | KeyOp::Delete | KeyOp::SetExpiry(Expiry::At(0)) => {
                return self.read.contains(&key) || self.incremented.contains(&key);
            }
            KeyOp::SetFields(_) | KeyOp::RemoveElements(..) => return self.read.contains(&key),
            KeyOp::IncrBy(..) => _ = self.incremented.insert(key),
            KeyOp::SortedSet(op) => match **op {
                SortedSetOp::Remove(_) => return self.read.contains(&key),
                SortedSetOp::IncrBy { .. } => _ = self.incremented.insert(key),
                _ => {}
            },
            _ => {}
        }
        false
    }
}
