//! Batches of independent requests.
//!
//! A batch saves round trips and guarantees nothing else. Its items run with bounded concurrency
//! and in no particular order. One may fail while the others are applied.

use std::cell::Cell;

use futures_util::stream::{self, Stream, StreamExt};

use super::error::RequestError;
use super::{Coordinator, KeyOutcome, KeyRequest, KeysRequest, UpdateRequest};

pub const MAX_CONCURRENT_ITEMS: usize = 16;

impl KeyRequest {
    /// Executes the request. An error applies only to this item of the batch.
    pub async fn run(self, coordinator: &dyn Coordinator) -> Result<KeyOutcome, RequestError> {
        Ok(match self {
            Self::Get(request) => KeyOutcome::Get(coordinator.get(request).await?),
            Self::Put(request) => KeyOutcome::Put(coordinator.put(request).await?),
            Self::Delete(request) => KeyOutcome::Delete(coordinator.delete(request).await?),
            Self::Update(UpdateRequest { bucket, key, commands, deadline, .. }) => {
                let request = KeysRequest { bucket, keys: vec![(key, commands)], deadline };
                let done = Cell::new(None);
                coordinator.keys(request, &|_, outcome| done.set(Some(outcome))).await;
                KeyOutcome::Update(
                    done.take().unwrap_or(Err(RequestError::unexpected_reply(true)))?,
                )
            }
        })
    }
}

/// Calls `run` on each item with bounded concurrency, and yields the results in item order.
pub fn run_concurrently<I, F: Future>(
    items: impl IntoIterator<Item = I>,
    run: impl FnMut(I) -> F,
) -> impl Stream<Item = F::Output> {
    stream::iter(items).map(run).buffered(MAX_CONCURRENT_ITEMS)
}
