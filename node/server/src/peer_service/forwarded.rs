//! Coordinates a client's request that another node has forwarded, unless that node has given up.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::coordinator::route::wire::{ForwardedRequest, ForwardedResponse};
use crate::coordinator::{KeyOutcome, Worker, exceeds_frame_size};
use crate::peer::{Refusal, Reply, RequestHead, encode};
use crate::planted::{Bug, is_planted};

/// The fields of [`Operation::Coordinate`](crate::peer::Operation::Coordinate), and its frame.
pub(super) struct Forwarded {
    pub request: Bytes,
    pub as_fallback: bool,
    pub early_ms: u32,
    pub head: RequestHead,
}

impl Forwarded {
    pub async fn serve(self, worker: &Worker) -> Result<Reply, Refusal> {
        let now = Instant::now();
        self.coordinate(worker, now + self.time_left(now)).await.map(Reply::Coordinated)
    }

    /// Serves a write that must end by `deadline_ms` on this node's cluster time.
    pub async fn serve_by(self, worker: &Worker, deadline_ms: u64) -> Result<Reply, Refusal> {
        let now = Instant::now();
        let clock_ms = || worker.serial.steady_clock.now_ms(worker.replica.now_ms());
        let when_sent = self.time_left(now);
        let left = match is_planted(Bug::RunLate) {
            true => when_sent,
            false => Duration::from_millis(deadline_ms.saturating_sub(clock_ms())),
        };
        // With little time left, the sender may have misjudged this clock. It can repeat a write
        // that was refused, but not one that ran out of time.
        let outcome = match left > when_sent / 4 {
            true => Some(self.coordinate(worker, now + left.min(when_sent)).await?),
            false => None,
        };
        Ok(Reply::CoordinatedAt { outcome, clock_ms: clock_ms() })
    }

    /// Returns the time left if the frame was not delayed.
    fn time_left(&self, now: Instant) -> Duration {
        (self.head.deadline - now).saturating_sub(Duration::from_millis(self.early_ms.into()))
    }

    async fn coordinate(&self, worker: &Worker, deadline: Instant) -> Result<Bytes, Refusal> {
        let request = postcard::from_bytes::<ForwardedRequest>(&self.request)
            .map_err(|error| Refusal::Malformed(format!("forwarded request: {error}")))?
            .into_request(deadline)
            .map_err(|error| Refusal::Malformed(error.to_string()))?;
        if request.is_write() {
            let timeout = self.time_left(Instant::now());
            worker.suspensions.check(self.head.arrived, timeout).map_err(|_| Refusal::Deadline)?;
        }
        let outcome = worker.coordinate_forwarded(&request, self.as_fallback).await;
        // Check before encoding, which copies the shared value once per result.
        if let Ok(KeyOutcome::Update(results)) = &outcome
            && exceeds_frame_size(results)
        {
            return Err(Refusal::Unknown("the results do not fit a frame".to_string()));
        }
        Ok(encode(&ForwardedResponse::from(outcome)).into())
    }
}
