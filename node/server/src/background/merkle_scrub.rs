//! Merkle tree scrub: checks the tree against the stored data, chunk by chunk. Unverified chunks
//! are checked immediately, the rest once per interval. An incorrect leaf is counted, logged and
//! repaired.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::merkle::step_pause_ms;
use tokio::time::Instant;

use super::anti_entropy_state::AntiEntropyState;
use crate::replica::{Replica, VerifyError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct TreeScrub {
    pub replica: Arc<Replica>,
    pub repairs: Arc<AntiEntropyState>,
    /// Every chunk is checked once per interval. If zero, only unverified chunks are checked.
    pub interval: Duration,
    /// Returns the total number of client requests that this node has served.
    pub requests_served: Rc<dyn Fn() -> u64>,
}

impl TreeScrub {
    pub async fn run(self) {
        let trees = self.replica.merkle();
        let chunks = trees.tree().chunk_count();
        let (mut next_routine, mut next_unverified) = (0, 0);
        let mut next_routine_at = Instant::now() + self.chunk_interval(chunks);
        loop {
            trees.invalidate_lost_ranges(self.replica.store());
            if let (_, Some(chunk)) = trees.tree().unverified_chunks(next_unverified) {
                // Move on, so that a chunk that stays unverified does not block the others.
                next_unverified = (chunk + 1) % chunks;
                self.verify_chunk(chunk).await;
                continue;
            }
            if next_unverified != 0 {
                let any_unverified = trees.tree().unverified_chunks(0).1.is_some();
                next_unverified = 0;
                if any_unverified {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            if self.interval.is_zero() || Instant::now() < next_routine_at {
                tokio::time::sleep(
                    POLL_INTERVAL.min(self.chunk_interval(chunks)).max(POLL_INTERVAL / 100),
                )
                .await;
                continue;
            }
            next_routine_at += self.chunk_interval(chunks);
            self.verify_chunk(next_routine).await;
            next_routine = (next_routine + 1) % chunks;
        }
    }

    fn chunk_interval(&self, chunks: u32) -> Duration {
        if self.interval.is_zero() { POLL_INTERVAL } else { self.interval / chunks }
    }

    async fn verify_chunk(&self, chunk: u32) {
        let (trees, started, served) =
            (self.replica.merkle(), Instant::now(), (self.requests_served)());
        let node = trees.tree().chunk_node(chunk);
        let on_record = |key: &_, record: &_| self.replica.usage().largest.seen(key, record);
        match trees.verify_chunk(self.replica.store(), chunk, on_record).await {
            Ok(outcome) if !outcome.rebuilt && !outcome.wrong_leaves.is_empty() => {
                let leaves: Vec<String> = outcome
                    .wrong_leaves
                    .iter()
                    .map(|leaf| format!("{}/{}", leaf.depth, leaf.index))
                    .collect();
                let first = leaves[..leaves.len().min(8)].join(" ");
                tracing::warn!(
                    leaves = leaves.len(),
                    first,
                    "repaired incorrect Merkle tree leaves"
                );
            }
            Ok(_) => {}
            Err(VerifyError::NoKey) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::debug!(depth = node.depth, index = node.index, %error, "cannot verify a Merkle tree chunk");
            }
        }
        let took_ms = started.elapsed().as_millis() as u64;
        let pause_ms = step_pause_ms(took_ms, (self.requests_served)().wrapping_sub(served));
        // Always sleep, however fast the check was, so that other tasks can run.
        tokio::time::sleep(Duration::from_millis(pause_ms.max(1))).await;
    }
}
