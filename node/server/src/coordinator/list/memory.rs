//! The memory of a page's large values. A chunk is small, unless one record alone exceeds its limit.
//!
//! A page that gets no memory for such a record ends before it. An empty page waits.

use std::cell::{Cell, RefCell};

use tokio::time::Instant;

use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::memory::{MemoryPool, no_memory};
use crate::replica::HeldMemory;

pub(crate) struct PageMemory<'a> {
    pool: &'a MemoryPool,
    held: RefCell<HeldMemory>,
    used: Cell<usize>,
    /// The largest chunk that was refused.
    refused: Cell<usize>,
}

impl<'a> PageMemory<'a> {
    pub fn new(pool: &'a MemoryPool) -> Self {
        let (held, used, refused) = Default::default();
        Self { pool, held, used, refused }
    }

    /// Reserves `bytes` more without waiting. After an error, the caller drops them.
    pub fn add(&self, bytes: usize) -> Result<(), RequestError> {
        if !self.pool.try_grow(&mut self.held.borrow_mut(), self.used.get() + bytes) {
            self.refused.update(|refused| refused.max(bytes));
            return Err(no_memory());
        }
        self.used.update(|used| used + bytes);
        Ok(())
    }

    /// For a page without values: waits for what was refused, and returns whether anything was.
    pub async fn wait(&self, deadline: Instant) -> Result<bool, RequestError> {
        let (mut held, bytes) = (self.held.take(), self.refused.take());
        self.used.set(0);
        self.pool.wait_for(&mut held, bytes, deadline).await?;
        self.held.replace(held);
        Ok(bytes > 0)
    }

    pub fn take(&self) -> HeldMemory {
        self.held.take()
    }
}
