//! The main loop of every import: keeps writes in flight, shows progress and saves the position.
//!
//! The first permanent failure or interrupt stops the reading. Writes in flight are awaited before
//! the position is saved, so that the import can resume without losing an acknowledgement. A second
//! interrupt ends that wait.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::time::{Instant, MissedTickBehavior};

use super::report::ImportReport;
use super::send::TICK;
use crate::failure::Failure;
use crate::progress::Progress;

/// The number of ticks between saves of the position.
const SAVE_EVERY: u32 = 4;
const RESUME: &str = "run the same command again to resume";

/// An import from one kind of source. `'a` is the lifetime of its writes.
pub trait ImportJob<'a> {
    /// The counted unit, for the progress line.
    const UNIT: &'static str;
    type WriteResult;

    /// Returns the next write, if one is ready to be sent.
    fn next_write(&mut self) -> Option<LocalBoxFuture<'a, Self::WriteResult>>;
    fn record(&mut self, result: Self::WriteResult);
    /// Waits until the source has delivered more input. Must be cancel safe.
    async fn receive(&mut self) {
        std::future::pending().await
    }
    fn is_reading(&self) -> bool;
    /// Stops reading because of `failure`.
    fn stop(&mut self, failure: Failure);
    /// Returns the fraction done and the counts so far.
    fn progress(&self) -> (f64, &ImportReport);
    fn save(&mut self);
}

/// Runs `job` until it has stopped reading and no write is in flight. Returns the time taken.
pub async fn drive<'a, J: ImportJob<'a>>(job: &mut J, concurrency: usize) -> Duration {
    let interrupt = |()| async { Some((tokio::signal::ctrl_c().await.ok()?, ())) };
    let mut interrupts = std::pin::pin!(stream::unfold((), interrupt).enumerate().fuse());
    let (started, mut progress) = (Instant::now(), Progress::new());
    let (mut ticks, mut tick) = (tokio::time::interval(TICK), 0);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < concurrency
            && let Some(write) = job.next_write()
        {
            in_flight.push(write);
        }
        if in_flight.is_empty() && !job.is_reading() {
            break;
        }
        tokio::select! {
            biased;
            Some((earlier, ())) = interrupts.next() => match earlier {
                0 => job.stop(Failure::error("the import was interrupted", RESUME)),
                _ => break,
            },
            _ = ticks.tick() => {
                let ((fraction, report), elapsed) = (job.progress(), started.elapsed());
                let text = || report.with_elapsed(elapsed).progress_line(J::UNIT);
                progress.show(fraction, elapsed, text);
                tick += 1;
                if tick % SAVE_EVERY == 0 {
                    job.save();
                }
            }
            () = job.receive() => {}
            Some(result) = in_flight.next() => job.record(result),
        }
    }
    progress.end();
    started.elapsed()
}
