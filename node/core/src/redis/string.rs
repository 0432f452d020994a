//! Strings, which include numbers.

use bytes::{Bytes, BytesMut};

use super::cell::Cell;
use super::execution::Execution;
use super::result::CommandError;

#[derive(Debug, Clone, Default)]
pub(super) struct RedisString {
    pub cell: Cell,
    /// The sum of the increments that the current commands have added, if any.
    pub added: Option<i128>,
}

impl RedisString {
    pub fn new(cell: Cell) -> Self {
        Self { cell, added: None }
    }

    pub fn increment(&mut self, by: i64) {
        self.cell.add(by.into());
        *self.added.get_or_insert(0) += i128::from(by);
    }

    /// Takes the value, and returns it with `bytes` at `offset`, or else at its end.
    pub fn take_with_range(
        &mut self,
        offset: Option<u64>,
        bytes: &[u8],
        run: &Execution,
    ) -> Result<Bytes, CommandError> {
        let old = self.cell.value();
        let offset = offset.unwrap_or(old.len() as u64);
        let end = offset.saturating_add(bytes.len() as u64);
        if end > run.limits.value_max_bytes as u64 {
            return Err(CommandError::ValueTooLarge);
        }
        let (offset, end) = (offset as usize, end as usize);
        // Drop this reference so that a value from an earlier command is changed in place.
        // Consecutive APPENDs then copy it only once.
        self.cell.text = None;
        let mut value = old.try_into_mut().unwrap_or_else(|shared| {
            let mut owned = BytesMut::with_capacity(shared.len().max(end));
            owned.extend_from_slice(&shared);
            owned
        });
        value.resize(value.len().max(end), 0);
        value[offset..end].copy_from_slice(bytes);
        Ok(value.freeze())
    }
}
