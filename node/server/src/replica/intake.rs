//! What keeps this node from receiving replicas, for the driver and the status of an operation.
//!
//! When a copy runs out of room, the driver reverts its move, and the node drops what it had copied.
//! That makes room for another attempt, which would end the same way. So the node reports no room
//! until its volume has grown, or for a pause that doubles with each attempt.

use std::time::Duration;

use kvasir_core::ring::Partition;
use tokio::time::Instant;

/// Transfers often fail briefly, as when the source has yet to learn of the move.
const FAILURE_REPORTED_AFTER: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub struct Obstacles {
    /// Since when no transfer has advanced, and the latest failure.
    failing: Option<(Instant, (Partition, String))>,
    paused: Option<Pause>,
}

#[derive(Debug)]
struct Pause {
    since: Instant,
    length: Duration,
    volume_bytes: Option<u64>,
}

impl Obstacles {
    /// `failure` completes the sentence "it cannot ...".
    pub fn record_failure(&mut self, now: Instant, partition: Partition, failure: String) {
        let since = self.failing.as_ref().map_or(now, |(since, _)| *since);
        self.failing = Some((since, (partition, failure)));
    }

    pub fn record_progress(&mut self) {
        self.failing = None;
    }

    pub fn failure(&self, now: Instant) -> Option<(Partition, String)> {
        let (since, failure) = self.failing.as_ref()?;
        (now >= *since + FAILURE_REPORTED_AFTER).then(|| failure.clone())
    }

    pub fn run_out_of_room(&mut self, now: Instant, volume_bytes: Option<u64>) {
        if !self.is_out_of_room(now, volume_bytes) {
            let last = self.paused.as_ref().filter(|last| last.volume_bytes == volume_bytes);
            let length = last.map_or(FIRST_PAUSE, |last| PAUSE_MAX.min(last.length * 2));
            self.paused = Some(Pause { since: now, length, volume_bytes });
        }
    }

    pub fn is_out_of_room(&self, now: Instant, volume_bytes: Option<u64>) -> bool {
        self.paused.as_ref().is_some_and(|pause| {
            now < pause.since + pause.length && volume_bytes <= pause.volume_bytes
        })
    }

    /// Lets the next operation be judged by the space that is free then.
    pub fn end_pause(&mut self) {
        self.paused = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_and_ends_when_the_volume_grows() {
        let (mut obstacles, start) = (Obstacles::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        obstacles.run_out_of_room(at(0), Some(100));
        obstacles.run_out_of_room(at(1), Some(100));
        assert!(obstacles.is_out_of_room(at(29), Some(100)));
        assert!(!obstacles.is_out_of_room(at(29), Some(101)));
        assert!(!obstacles.is_out_of_room(at(30), Some(100)));
        obstacles.run_out_of_room(at(40), Some(100));
        assert!(obstacles.is_out_of_room(at(99), Some(100)));
        assert!(!obstacles.is_out_of_room(at(100), Some(100)));
    }

    #[test]
    fn failure_is_reported_once_it_has_lasted() {
        let (mut obstacles, start) = (Obstacles::default(), Instant::now());
        let (partition, later) = (Partition { k: 1, index: 0 }, start + FAILURE_REPORTED_AFTER);
        obstacles.record_failure(start, partition, "first".into());
        assert_eq!(obstacles.failure(start), None);
        obstacles.record_failure(later, partition, "second".into());
        assert_eq!(obstacles.failure(later), Some((partition, "second".into())));
        obstacles.record_progress();
        assert_eq!(obstacles.failure(later), None);
    }
}
