//! Tracks whether the store accepts writes. It is healthy, temporarily refusing them (disk full),
//! permanently failed, or closed. Reads do not check this.

use crate::error::{IoFailure, WriteError};
use crate::locks::lock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

/// Shared by all writers. Invariant: `failed` is set once and never cleared.
#[derive(Default)]
pub(crate) struct Health {
    failed: OnceLock<String>,
    refusing: Mutex<Option<IoFailure>>,
    is_refusing: AtomicBool,
    closed: AtomicBool,
}

impl Health {
    /// Permanently stops all writes. The first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        let _ = self.failed.set(reason);
    }

    pub(crate) fn failed(&self) -> Option<String> {
        self.failed.get().cloned()
    }

    /// Refuses writes until [`Health::resume_writes`].
    pub(crate) fn refuse_writes(&self, failure: IoFailure) {
        *lock(&self.refusing) = Some(failure);
        self.is_refusing.store(true, Ordering::Release);
    }

    pub(crate) fn resume_writes(&self) {
        if self.is_refusing.load(Ordering::Acquire) {
            *lock(&self.refusing) = None;
            self.is_refusing.store(false, Ordering::Release);
        }
    }

    pub(crate) fn refusing(&self) -> Option<IoFailure> {
        if self.is_refusing.load(Ordering::Acquire) { lock(&self.refusing).clone() } else { None }
    }

    /// Marks the store closed. Returns `false` if it already was.
    pub(crate) fn close(&self) -> bool {
        !self.closed.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn check(&self) -> Result<(), WriteError> {
        if let Some(reason) = self.failed.get() {
            return Err(WriteError::Failed(reason.clone()));
        }
        if self.is_closed() {
            return Err(WriteError::Closed);
        }
        match self.refusing() {
            Some(failure) => Err(WriteError::Full(failure)),
            None => Ok(()),
        }
    }
}
