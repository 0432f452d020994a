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
    log: Refusal,
    flush: Refusal,
    only_deletes: AtomicBool,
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

    /// Refuses writes because the log cannot be written, until [`Health::resume_writes`].
    pub(crate) fn refuse_writes(&self, failure: IoFailure) {
        self.log.set(Some(failure));
    }

    pub(crate) fn resume_writes(&self) {
        self.log.set(None);
    }

    /// Records why the last flush failed, or that it succeeded. Memory only grows until one
    /// succeeds, so writes are refused meanwhile, unless they are all deletes.
    pub(crate) fn set_flush_failure(&self, failure: Option<IoFailure>) {
        self.flush.set(failure);
    }

    pub(crate) fn flush_failure(&self) -> Option<IoFailure> {
        self.flush.get()
    }

    /// Records whether the store's owner writes only what removes data.
    pub(crate) fn set_only_deletes(&self, only_deletes: bool) {
        self.only_deletes.store(only_deletes, Ordering::Release);
    }

    pub(crate) fn has_only_deletes(&self) -> bool {
        self.only_deletes.load(Ordering::Acquire)
    }

    pub(crate) fn refusing(&self) -> Option<IoFailure> {
        self.log.get().or_else(|| self.flush.get())
    }

    /// Marks the store closed. Returns `false` if it already was.
    pub(crate) fn close(&self) -> bool {
        !self.closed.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Fails if the store will never accept a write again.
    pub(crate) fn check_open(&self) -> Result<(), WriteError> {
        if let Some(reason) = self.failed.get() {
            return Err(WriteError::Failed(reason.clone()));
        }
        if self.is_closed() { Err(WriteError::Closed) } else { Ok(()) }
    }

    pub(crate) fn check(&self) -> Result<(), WriteError> {
        self.check_open()?;
        match self.log.get().or_else(|| self.flush.get().filter(|_| !self.has_only_deletes())) {
            Some(failure) => Err(WriteError::Full(failure)),
            None => Ok(()),
        }
    }
}

/// A temporary failure, which is cheap to check while there is none.
#[derive(Default)]
struct Refusal {
    failure: Mutex<Option<IoFailure>>,
    is_set: AtomicBool,
}

impl Refusal {
    fn set(&self, failure: Option<IoFailure>) {
        if failure.is_some() || self.is_set.load(Ordering::Acquire) {
            let mut current = lock(&self.failure);
            self.is_set.store(failure.is_some(), Ordering::Release);
            *current = failure;
        }
    }

    fn get(&self) -> Option<IoFailure> {
        if self.is_set.load(Ordering::Acquire) { lock(&self.failure).clone() } else { None }
    }
}
