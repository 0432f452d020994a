//! Finds the keys that a transaction reads and then replaces or removes, as a whole or in part.
//!
//! Its client takes the reply for the data that is gone. If such commands merged, a lost lease
//! would let them destroy data that they did not return, or return it to two clients.

use std::collections::HashSet;

use bytes::Bytes;
use kvasir_core::redis::KeyCommand;
use kvasir_core::redis::properties::{Effect, Properties};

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
        let modified = steps.filter(|(key, step)| self.add_step((database, key.clone()), step));
        modified.map(|(key, _)| key.clone()).collect()
    }

    fn add_step(&mut self, key: KeyLocation, step: &KeyCommand) -> bool {
        let Properties { effect, arguments, .. } = step.properties();
        let mut elements = arguments.names().map(|name| (key.clone(), name.clone()));
        let was_read = |element| self.elements.contains(&element);
        let keys = match effect {
            Effect::Read => &mut self.read,
            Effect::Increment => &mut self.incremented,
            // A sliding window reads its range and adds a new member, which can merge.
            Effect::Add => return elements.any(was_read),
            Effect::Change => return self.read.contains(&key) || elements.any(was_read),
            Effect::Replace => return self.read.contains(&key) || self.incremented.contains(&key),
            Effect::Ttl | Effect::Other => return false,
        };
        self.elements.extend(elements);
        keys.insert(key);
        false
    }
}
