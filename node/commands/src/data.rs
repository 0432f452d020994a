//! The keyspace of a running request, and the count of its work.
//!
//! A unit of work stands for about 100 ns. It is counted and not measured, so a request meets its
//! limit at the same point on every machine.

use kvasir_pages::Version;

use crate::error::{CommandError, CommandResult, Stopped};
use crate::keyspace::Keyspace;

/// The work of starting a command or a descent.
pub(crate) const OPERATION_WORK: usize = 10;
/// The work of finding a key or a page, and of passing over the latter.
pub(crate) const LOOKUP_WORK: usize = 10;
/// The work of sorting an element, or of merging it into a leaf. Reading one takes a unit.
pub(crate) const ELEMENT_WORK: usize = 3;
/// Copying this many bytes takes a unit.
pub(crate) const BYTES_PER_WORK: usize = 256;

pub(crate) struct Data<'a> {
    pub keyspace: &'a mut dyn Keyspace,
    /// That of the request, if it changes anything.
    pub version: Version,
    pub name_seed: u64,
    pub page_bytes: usize,
    pub work: usize,
    pub work_max: usize,
    /// What is left of [`crate::Limits::copied_max_bytes`].
    pub copyable_bytes: usize,
    /// Whether the request has written a string or an element, and not only removed some.
    pub has_added: bool,
}

impl Data<'_> {
    /// Counts bytes that are about to be copied, and stops the request beyond their limit.
    pub fn copy(&mut self, bytes: usize) -> CommandResult {
        let left = self.copyable_bytes.checked_sub(bytes);
        self.copyable_bytes = left.ok_or(CommandError::Stopped(Stopped::Copying))?;
        Ok(())
    }

    /// Returns how many bytes the request can still pass over.
    pub fn bytes_left(&self) -> usize {
        self.work_max.saturating_sub(self.work).saturating_mul(BYTES_PER_WORK)
    }

    /// Counts work, and stops the request beyond its limit.
    pub fn charge(&mut self, work: usize) -> CommandResult {
        self.work = self.work.saturating_add(work);
        if self.work > self.work_max { Err(CommandError::Stopped(Stopped::Work)) } else { Ok(()) }
    }
}
