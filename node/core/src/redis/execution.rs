//! What the operations of all types know about the command that runs them.

use super::result::CommandError;
use crate::limits::{COLLECTION_DEFAULT_MAX_BYTES, VALUE_HARD_MAX_BYTES};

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

pub(super) struct Execution {
    pub limits: KeyLimits,
    /// What the key stores beyond its elements, mostly for increments. It counts towards the limit.
    pub overhead_bytes: usize,
    /// Whether the command is serialized with all other atomic commands.
    pub is_atomic: bool,
    /// Set by an operation that has passed over its whole collection.
    pub scanned: bool,
}

impl Execution {
    /// An increment adds an entry for each node start that makes one. Those of existing elements may
    /// exceed the limit, but the merged records of two data centers must still fit into a message.
    pub fn check_increment(&self, bytes: usize) -> Result<(), CommandError> {
        let fits = bytes + self.overhead_bytes <= 2 * VALUE_HARD_MAX_BYTES;
        fits.then_some(()).ok_or(CommandError::CollectionTooLarge)
    }

    /// A collection above the limit may still be changed if it does not grow.
    pub fn check_growth(&self, bytes: usize, growth: usize) -> Result<(), CommandError> {
        let within_limit =
            growth == 0 || bytes + self.overhead_bytes + growth <= self.limits.collection_max_bytes;
        within_limit.then_some(()).ok_or(CommandError::CollectionTooLarge)
    }
}

/// Returns how much a field, member or item counts towards the limit.
pub(super) fn element_size(name: &[u8], value_bytes: usize) -> usize {
    name.len() + value_bytes + ELEMENT_OVERHEAD_BYTES
}
