//! Runs a node's storage maintenance jobs as events in virtual time, so that a crash can fall
//! between an append and its sync.
//!
//! Each kind of job (sync, flush, read and so on) has a queue, its [`Lane`]. One local task per
//! lane takes the jobs in order, and delays each by the disk's latency for that lane. A crash drops
//! the tasks and their jobs.

use kvasir_storage::MemoryDisk;
use kvasir_storage::maintenance::{Job, Lane, Maintenance};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The job queue of each lane.
pub struct Lanes {
    senders: Vec<(Lane, UnboundedSender<Job>)>,
}

impl Lanes {
    /// Starts the tasks on the current `LocalSet`.
    pub fn start(disk: &MemoryDisk) -> Self {
        let mut senders = Vec::new();
        for lane in Lane::ALL {
            let (sender, receiver) = unbounded_channel();
            tokio::task::spawn_local(run(lane, disk.clone(), receiver));
            senders.push((lane, sender));
        }
        Self { senders }
    }
}

impl Maintenance for Lanes {
    fn submit(&self, lane: Lane, job: Job) {
        if let Some((_, sender)) = self.senders.iter().find(|(l, _)| *l == lane) {
            // The channel is closed only after a crash, which loses the job anyway.
            drop(sender.send(job));
        }
    }
}

async fn run(lane: Lane, disk: MemoryDisk, mut jobs: UnboundedReceiver<Job>) {
    while let Some(job) = jobs.recv().await {
        let latency = Duration::from_millis(disk.latency_ms(lane));
        if lane == Lane::Read {
            tokio::task::spawn_local(async move {
                tokio::time::sleep(latency).await;
                job();
            });
        } else {
            tokio::time::sleep(latency).await;
            job();
        }
    }
}
