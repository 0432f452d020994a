//! Has the leader delete the pages under dead roots, in small requests between those of clients.
//!
//! The leader checks each root, and deletes it last. So a root that is lost here does no harm: the
//! sweeper finds it again.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{Outcome, Reply, RequestBuilder};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::handle::ShardHandle;

/// Further roots are left to the sweeper.
pub(super) const QUEUED_ROOTS_MAX: usize = 65_536;
/// What one request takes.
const STEP_ROOTS: usize = 64;
const STEP_LEAVES: u16 = 1_024;
/// After this many failures in a row, the roots of a request are left to the sweeper.
const FAILURES_MAX: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Takes one step for each root. Returns whether each needs a further one.
async fn step(handle: &ShardHandle, roots: &VecDeque<Bytes>) -> Option<Vec<bool>> {
    let mut request = RequestBuilder::new(false);
    roots.iter().for_each(|root| request.remove_pages(root, STEP_LEAVES / roots.len() as u16));
    match Outcome::decode(handle.run(request.finish(), true).await.result.ok()?).ok()? {
        Outcome::Replies(replies) => {
            Some(replies.map(|one| one == Reply::Resp(":1\r\n".into())).collect())
        }
        Outcome::Aborted => None,
    }
}

pub(super) async fn remove_pages(handle: ShardHandle, mut queue: mpsc::Receiver<Bytes>) {
    let (mut roots, mut failures) = (VecDeque::new(), 0);
    loop {
        handle.cleanup().dead_roots.store((roots.len() + queue.len()) as u64, Relaxed);
        if roots.is_empty() {
            let Some(root) = queue.recv().await else { return };
            roots.push_back(root);
        }
        roots.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(STEP_ROOTS - roots.len()));
        let began = Instant::now();
        if let Some(unfinished) = step(&handle, &roots).await {
            let mut unfinished = unfinished.into_iter();
            roots.retain(|_| unfinished.next() == Some(true));
            failures = 0;
            // Clients get at least half of the leader's time.
            sleep(began.elapsed().min(RETRY_PAUSE)).await;
        } else {
            failures = (failures + 1) % FAILURES_MAX;
            roots.retain(|_| failures > 0);
            sleep(RETRY_PAUSE).await;
        }
    }
}
