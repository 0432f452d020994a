//! Finds the keys that a transaction reads and then replaces or removes, as a whole or in part.
//!
//! Its client takes the reply for the data that is gone. If such commands merged, a lost lease
//! would let them destroy data that they did not return, or return it to two clients.

use std::collections::HashSet;

use bytes::Bytes;
use kvasir_core::redis::sorted_set::SortedSetOp;
use kvasir_core::redis::{Expiry, KeyOp};

use super::command::CommandPlan;
use super::rename::KeyLocation;

/// The keys that the commands of a transaction have read so far.
#[derive(Default)]
pub(super) struct ReadKeys {
    read: HashSet<KeyLocation>,
    /// An increment returns the number, so it is a read if the whole key is replaced afterwards.
    incremented: HashSet<KeyLocation>,
    /// The fields and members that were read by name, or incremented.
    elements: HashSet<(KeyLocation, Bytes)>,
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
            KeyOp::IncrBy(field, _) => self.add_increment(key, field.as_ref()),
            KeyOp::SortedSet(op) if !op.is_read_only() => match &**op {
                SortedSetOp::IncrBy { member, .. } => self.add_increment(key, Some(member)),
                // A sliding window reads its range and adds a new member, which can merge.
                SortedSetOp::Add { members, .. } => {
                    return self.has_any(&key, members.iter().map(|(name, _)| name));
                }
                _ => return self.read.contains(&key),
            },
            KeyOp::Set(..) | KeyOp::Delete | KeyOp::SetExpiry(Expiry::At(0)) => {
                return self.read.contains(&key) || self.incremented.contains(&key);
            }
            KeyOp::SetFields(fields) => {
                return self.read.contains(&key)
                    || self.has_any(&key, fields.iter().map(|(name, _)| name));
            }
            KeyOp::RemoveElements(_, names) => {
                return self.read.contains(&key) || self.has_any(&key, names.iter());
            }
            KeyOp::GetElements(_, Some(names)) => {
                self.elements.extend(names.iter().map(|name| (key.clone(), name.clone())));
                self.read.insert(key);
            }
            _ => self.read.extend(op.is_read_only().then_some(key)),
        }
        false
    }

    fn add_increment(&mut self, key: KeyLocation, name: Option<&Bytes>) {
        self.elements.extend(name.map(|name| (key.clone(), name.clone())));
        self.incremented.insert(key);
    }

    fn has_any<'a>(&self, key: &KeyLocation, mut names: impl Iterator<Item = &'a Bytes>) -> bool {
        names.any(|name| self.elements.contains(&(key.clone(), name.clone())))
    }
}
