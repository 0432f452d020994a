//! Reserved memory that travels with the records for which it was reserved.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

/// A share of a memory pool, released when its last clone is dropped. The default holds nothing.
#[derive(Debug, Clone, Default)]
pub struct HeldMemory(Option<Arc<OwnedSemaphorePermit>>);

impl HeldMemory {
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |permit| permit.num_permits())
    }

    /// Adds a permit of the same pool. Clones that exist keep the share that they had.
    pub fn add(&mut self, mut more: OwnedSemaphorePermit) {
        if let Some(permit) = self.0.take().and_then(Arc::into_inner) {
            more.merge(permit);
        }
        self.0 = Some(Arc::new(more));
    }
}

/// A reservation is no part of the value that holds it.
impl PartialEq for HeldMemory {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for HeldMemory {}
