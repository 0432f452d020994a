//! Several requests in one: each answers for itself.
//!
//! A batch saves round trips and promises nothing else. Its items run side by side, some of them at a time,
//! in no order; one may fail while the others are applied.

use std::cell::Cell;

use futures_util::stream::{self, Stream, StreamExt};

use super::error::RequestError;
use super::request::{Coordinator, KeyOutcome, KeyRequest, KeysRequest, UpdateRequest};

/// Items of one batch under way at once.
pub const AT_ONCE: usize = 16;

impl KeyRequest {
    /// Does it.
    ///
    /// # Errors
    /// See [`RequestError`], which speaks of this item alone.
    pub async fn run(self, coordinator: &impl Coordinator) -> Result<KeyOutcome, RequestError> {
        Ok(match self {
            Self::Get(request) => KeyOutcome::Get(coordinator.get(request).await?),
            Self::Put(request) => KeyOutcome::Put(coordinator.put(request).await?),
            Self::Delete(request) => KeyOutcome::Delete(coordinator.delete(request).await?),
            Self::Update(UpdateRequest { caller, bucket, key, steps, deadline }) => {
                let request = KeysRequest { caller, bucket, keys: vec![(key, steps)], deadline };
                let done = Cell::new(None);
                coordinator.keys(request, &|_, outcome| done.set(Some(outcome))).await;
                KeyOutcome::Update(done.take().unwrap_or(Err(RequestError::mismatch(true)))?)
            }
        })
    }
}

/// Runs whatever is made of each item, some at a time. The results come in the order of the items.
pub fn side_by_side<I, F: Future>(
    items: impl IntoIterator<Item = I>,
    run: impl FnMut(I) -> F,
) -> impl Stream<Item = F::Output> {
    stream::iter(items).map(run).buffered(AT_ONCE)
}
