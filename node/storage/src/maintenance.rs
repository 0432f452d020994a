//! Scheduling of the engine's background work. The engine submits jobs, and a [`Maintenance`]
//! implementation decides on which thread, or at which virtual time, they run.
//!
//! An implementation must follow these rules:
//!
//! - A job runs exactly once or is dropped.
//! - Jobs of [`Lane::Read`] may run in parallel. Every other lane runs its jobs one at a time, in
//!   submission order.
//! - `submit` never runs the job itself.
//!
//! Threads keep the default scheduling policy. `SCHED_BATCH` on the sync thread saved CPU time but
//! quadrupled write latency next to busy processes. Raising `nice` for flushes and compactions
//! improved p99, but busy workers could then starve compaction.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A unit of background work.
pub type Job = Box<dyn FnOnce() + Send>;

/// The kinds of background work. A slow lane never delays another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Writing and syncing the commit log.
    Sync,
    /// Writing memtables out as tables.
    Flush,
    /// Merging tables and removing files.
    Compact,
    /// Lookups and scans that need the disk.
    Read,
    /// Small files of the node (its identity, rollback marks and Paxos state).
    Meta,
    /// Scrubs and checkpoints, which no request waits for.
    Idle,
}

impl Lane {
    pub const ALL: [Lane; 6] =
        [Lane::Sync, Lane::Flush, Lane::Compact, Lane::Read, Lane::Meta, Lane::Idle];
}

/// Runs background jobs. See the module documentation for the rules.
pub trait Maintenance: Send + Sync + 'static {
    /// Queues a job on a lane and returns at once.
    fn submit(&self, lane: Lane, job: Job);

    /// Called by a job between chunks to let other work go first for the given time. May block the
    /// thread. Does nothing by default, which suits virtual time.
    fn hold_back(&self, _lane: Lane, _time: Duration) {}
}

/// Runs jobs on OS threads: one per lane, and a bounded pool for reads. The threads exit once this
/// is dropped and their queues are empty.
pub struct Threads {
    queues: BTreeMap<Lane, Sender<Job>>,
}

impl Threads {
    /// Starts the threads, with `readers` (at least 1) for [`Lane::Read`]. Fails if a thread cannot
    /// be spawned.
    pub fn start(readers: usize) -> std::io::Result<Self> {
        let mut queues = BTreeMap::new();
        for lane in Lane::ALL {
            let (sender, receiver) = channel::<Job>();
            let receiver = Arc::new(Mutex::new(receiver));
            let count = if lane == Lane::Read { readers.max(1) } else { 1 };
            for number in 0..count {
                let name = format!("store-{lane:?}-{number}").to_lowercase();
                let queue = receiver.clone();
                std::thread::Builder::new().name(name).spawn(move || work(&queue))?;
            }
            queues.insert(lane, sender);
        }
        Ok(Self { queues })
    }
}

fn work(queue: &Mutex<Receiver<Job>>) {
    loop {
        let next = queue.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(job) = next else { return };
        // A job that panics fails its own store (see `store/engine.rs`). The lane keeps running so
        // that the tickets of other jobs complete.
        let _ = catch_unwind(AssertUnwindSafe(job));
    }
}

impl Maintenance for Threads {
    fn submit(&self, lane: Lane, job: Job) {
        if let Some(queue) = self.queues.get(&lane) {
            // If the lane's thread has exited, the job is dropped, which abandons its tickets.
            let _ = queue.send(job);
        }
    }

    fn hold_back(&self, _: Lane, time: Duration) {
        std::thread::sleep(time);
    }
}

/// Job queues that tests run explicitly.
#[derive(Default)]
pub struct Manual {
    queues: Mutex<BTreeMap<Lane, VecDeque<Job>>>,
}

impl Manual {
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<Lane, VecDeque<Job>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the oldest job of a lane on this thread. Returns `false` if there is none.
    pub fn run_one(&self, lane: Lane) -> bool {
        let job = self.queues().get_mut(&lane).and_then(VecDeque::pop_front);
        match job {
            Some(job) => {
                job();
                true
            }
            None => false,
        }
    }

    /// Runs jobs, lane by lane, until no lane has any. Returns how many ran.
    pub fn run_all(&self) -> usize {
        let mut count = 0;
        loop {
            let before = count;
            for lane in Lane::ALL {
                count += usize::from(self.run_one(lane));
            }
            if count == before {
                return count;
            }
        }
    }

    /// Returns the number of jobs queued on a lane.
    pub fn waiting(&self, lane: Lane) -> usize {
        self.queues().get(&lane).map_or(0, VecDeque::len)
    }

    /// Drops every waiting job, as a crash of the process would.
    pub fn drop_all(&self) {
        let dropped = std::mem::take(&mut *self.queues());
        drop(dropped);
    }
}

impl Maintenance for Manual {
    fn submit(&self, lane: Lane, job: Job) {
        self.queues().entry(lane).or_default().push_back(job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn lanes_keep_order_and_survive_a_panic() {
        let threads = Threads::start(2).unwrap();
        let (sender, receiver) = channel();
        threads.submit(Lane::Flush, Box::new(|| panic!("a planted panic")));
        for number in 0..100 {
            let sender = sender.clone();
            threads.submit(Lane::Flush, Box::new(move || sender.send(number).unwrap()));
        }
        let got: Vec<i32> = receiver.iter().take(100).collect();
        assert_eq!(got, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn manual_runs_jobs_only_on_request() {
        let (manual, count) = (Manual::new(), Arc::new(AtomicUsize::new(0)));
        for lane in Lane::ALL {
            let count = count.clone();
            manual.submit(lane, Box::new(move || _ = count.fetch_add(1, Ordering::SeqCst)));
        }
        assert_eq!((count.load(Ordering::SeqCst), manual.waiting(Lane::Read)), (0, 1));
        assert!(manual.run_one(Lane::Read) && !manual.run_one(Lane::Read));
        assert_eq!((manual.run_all(), count.load(Ordering::SeqCst)), (5, 6));
    }
}
