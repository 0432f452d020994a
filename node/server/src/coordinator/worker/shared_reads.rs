//! Bounds the work of many clients that read one key at once.
//!
//! Only a few reads of a key run at a time. A client that had to wait takes the result of a read
//! that began after it arrived: that is as fresh as its own would be, and shares its values instead
//! of fetching another copy.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_core::quorum::ConsistencyLevel;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{GetOutcome, GetRequest};
use crate::diagnosis::waits::{self, Cause};

/// Reads of one key that a worker runs at a time.
const RUNNING_MAX: usize = 4;

/// Bucket, key, `r` and `sloppy`.
type ReadId = (Bytes, Bytes, Option<ConsistencyLevel>, Option<bool>);

/// The keys that a worker is reading.
#[derive(Default)]
pub struct SharedReads(RefCell<HashMap<ReadId, Rc<KeyReaders>>>);

struct KeyReaders {
    running: Semaphore,
    /// How many reads have begun.
    begun: Cell<u64>,
    /// The sequence number and result of the latest read that others may be waiting for.
    latest: RefCell<Option<(u64, Rc<GetOutcome>)>>,
}

/// One client's use of a key's entry. The last guard removes the entry, even on cancellation.
struct ReaderGuard<'a> {
    table: &'a SharedReads,
    id: ReadId,
    readers: Rc<KeyReaders>,
}

impl Drop for ReaderGuard<'_> {
    fn drop(&mut self) {
        let others = Rc::strong_count(&self.readers) - 2;
        if others == 0 {
            self.table.0.borrow_mut().remove(&self.id);
        } else if others < RUNNING_MAX {
            // No client is queued for the result, and running reads may be waiting for its memory.
            self.readers.latest.take();
        }
    }
}

impl SharedReads {
    /// Serves `get` by running `read`, or from a concurrent read's result. Errors are never shared.
    pub(crate) async fn get(
        &self,
        get: &GetRequest,
        read: impl AsyncFnOnce() -> Result<GetOutcome, RequestError>,
    ) -> Result<GetOutcome, RequestError> {
        let reader = self.join(get);
        let KeyReaders { running, begun, latest } = &*reader.readers;
        let begun_before = begun.get();
        // At the deadline, read without a permit, so that the error is the read's usual one.
        let _permit = match running.try_acquire() {
            Ok(permit) => Some(permit),
            Err(_) => {
                let acquire = timeout_at(get.deadline, running.acquire());
                Box::pin(waits::on(Cause::Queue, acquire)).await.ok().and_then(Result::ok)
            }
        };
        let fresh = latest.borrow().clone().filter(|(number, _)| *number > begun_before);
        if let Some((_, outcome)) = fresh {
            return Ok(outcome.process(get.deadline, GetOutcome::clone).await);
        }
        // The clients behind this one have arrived later still, and cannot use it either.
        latest.take();
        let number = begun.get() + 1;
        begun.set(number);
        let outcome = read().await?;
        let share = |outcome: &GetOutcome| {
            if running.available_permits() == 0 {
                latest.replace(Some((number, Rc::new(outcome.clone()))));
            }
        };
        // A large result waits here for a time slice, and keeps the permit. Otherwise a read from
        // memory would never yield, and every client would decode its own copy.
        outcome.process(get.deadline, share).await;
        Ok(outcome)
    }

    fn join(&self, get: &GetRequest) -> ReaderGuard<'_> {
        let id = (get.bucket.clone(), get.key.clone(), get.r, get.sloppy);
        let mut table = self.0.borrow_mut();
        let readers = table.entry(id.clone()).or_insert_with(|| {
            let running = Semaphore::new(RUNNING_MAX);
            Rc::new(KeyReaders { running, begun: Cell::new(0), latest: RefCell::new(None) })
        });
        ReaderGuard { table: self, id, readers: readers.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use kvasir_core::version::SiblingSet;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::coordinator::request::{ConflictMode, Responders};

    #[tokio::test(start_paused = true)]
    async fn shared_read_never_predates_the_reader() {
        let (table, start, reads) = (SharedReads::default(), Instant::now(), Cell::new(0));
        let now_ms = || start.elapsed().as_millis() as u64;
        let get = GetRequest {
            bucket: "b".into(),
            key: "k".into(),
            r: None,
            sloppy: None,
            deadline: start + Duration::from_secs(5),
        };
        let read = async || {
            reads.set(reads.get() + 1);
            let now_ms = now_ms();
            sleep(Duration::from_millis(50)).await;
            let (set, conflict_mode) = (SiblingSet::new(), ConflictMode::Siblings);
            let responders = Responders { owners: 2, fallbacks: 0 };
            Ok(GetOutcome {
                set,
                conflict_mode,
                token: None,
                agreed: 2,
                responders,
                replicas: 3,
                now_ms,
                memory: Default::default(),
            })
        };
        let client = async |arrives_ms| {
            sleep(Duration::from_millis(arrives_ms)).await;
            let began_ms = table.get(&get, read).await.unwrap().now_ms;
            assert!(began_ms >= arrives_ms && now_ms() <= arrives_ms + 150, "{arrives_ms}");
        };
        join_all((0..500).map(client)).await;
        assert!(reads.get() <= 12 * RUNNING_MAX, "{} reads", reads.get());
        assert!(table.0.borrow().is_empty());
    }
}
