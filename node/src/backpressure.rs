//! Backpressure: a worker's in-flight work and event loop lag.
//!
//! [`kvasir_core::flow`] decides. This module holds its state for one thread, shared by that
//! thread's client and peer ports, and the totals of all workers. Lag is measured with a timer,
//! which queues behind ready tasks as a request does. It runs only while work is in flight.
//!
//! A response takes memory until its receiver has read it; [`Unread`] accounts for that.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvasir_core::flow::{Admission, Backlog};
pub use kvasir_core::flow::{Full, Share, Shares, Work};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Between two looks at how late the worker is.
const PULSE: Duration = Duration::from_millis(50);

/// What all workers have in work and refused. Gauges but for what is refused and too late.
#[derive(Debug, Default)]
pub struct PressureStats {
    kinds: [KindStats; Work::ALL.len()],
    /// Requests of other nodes that were dropped because their deadline had passed before their turn.
    pub too_late: AtomicU64,
    /// Workers that are behind.
    pub behind: AtomicU64,
    workers: Mutex<Vec<Shown>>,
}

/// What one worker shows. Its thread alone writes it.
#[derive(Debug, Default, Clone)]
struct Shown {
    late_us: Arc<AtomicU64>,
    answers: Arc<AtomicU64>,
    replies: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct KindStats {
    count: AtomicU64,
    bytes: AtomicU64,
    refused: [AtomicU64; Full::ALL.len()],
}

impl PressureStats {
    /// Pieces of one kind in work, and their bytes.
    pub fn held(&self, work: Work) -> (u64, u64) {
        let kind = &self.kinds[work as usize];
        (kind.count.load(Relaxed), kind.bytes.load(Relaxed))
    }

    /// Pieces of one kind that were refused for one reason.
    pub fn refused(&self, work: Work, full: Full) -> u64 {
        self.kinds[work as usize].refused[full as usize].load(Relaxed)
    }

    /// Workers that there are or were.
    pub fn workers(&self) -> u64 {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// How late the latest of the workers is, in microseconds.
    pub fn late_us(&self) -> u64 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.iter().map(|worker| worker.late_us.load(Relaxed)).max().unwrap_or(0)
    }

    /// Bytes of answers that wait for clients to read them.
    pub fn unread_answers(&self) -> u64 {
        self.sum(|worker| &worker.answers)
    }

    /// Bytes of replies that wait for other nodes to read them.
    pub fn unread_replies(&self) -> u64 {
        self.sum(|worker| &worker.replies)
    }

    fn sum(&self, of: fn(&Shown) -> &AtomicU64) -> u64 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.iter().map(|worker| of(worker).load(Relaxed)).sum()
    }
}

/// Bytes that are ready for one connection and that its other side has not read yet. They are in the sum of its
/// worker, too, which only the thread of that worker changes: counting costs no more than two plain numbers.
#[derive(Debug, Default)]
pub struct Unread {
    bytes: Cell<u64>,
    sum: Arc<AtomicU64>,
}

impl Unread {
    /// Nothing yet, of a connection whose worker has this sum.
    pub fn of(sum: Arc<AtomicU64>) -> Self {
        Self { bytes: Cell::new(0), sum }
    }

    /// Counts what is ready.
    pub fn add(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
        self.sum.store(self.sum.load(Relaxed) + bytes, Relaxed);
    }

    /// How many there are, of this connection and of all of its worker.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.get(), self.sum.load(Relaxed))
    }

    /// So many of them were read.
    pub fn take(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() - bytes);
        self.sum.store(self.sum.load(Relaxed) - bytes, Relaxed);
    }

    /// All of it was read, or never will be.
    pub fn clear(&self) {
        self.take(self.bytes.get());
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The state of one worker.
#[derive(Debug)]
pub struct Pressure {
    admission: RefCell<Admission>,
    backlog: RefCell<Backlog>,
    begun: Notify,
    started: Instant,
    shown: Shown,
    stats: Arc<PressureStats>,
}

impl Pressure {
    /// A worker with nothing in work, which counts as behind once it is later than `late_max`.
    pub fn new(shares: Shares, late_max: Duration, stats: Arc<PressureStats>) -> Rc<Self> {
        let shown = Shown::default();
        stats.workers.lock().unwrap_or_else(PoisonError::into_inner).push(shown.clone());
        Rc::new(Self {
            admission: RefCell::new(Admission::new(shares)),
            backlog: RefCell::new(Backlog::new(micros(late_max))),
            begun: Notify::new(),
            started: Instant::now(),
            shown,
            stats,
        })
    }

    /// Feels how late the worker is for as long as the worker lives, and tells it after each look at the timer.
    pub async fn run(&self, tell: impl Fn(Duration)) {
        loop {
            // Not a loop: a read from memory is over before this task wakes, and must start a pulse too.
            if self.admission.borrow().is_idle() {
                // With nothing to do the worker is in time, whatever it refuses.
                self.feel(Duration::ZERO);
                self.begun.notified().await;
            }
            let due = Instant::now() + PULSE;
            sleep_until(due).await;
            let late = due.elapsed();
            self.feel(late);
            tell(late);
        }
    }

    fn feel(&self, late: Duration) {
        let mut backlog = self.backlog.borrow_mut();
        let before = backlog.is_behind();
        backlog.feel(micros(self.started.elapsed()), micros(late));
        self.shown.late_us.store(backlog.late_us(), Relaxed);
        match (before, backlog.is_behind()) {
            (false, true) => self.stats.behind.fetch_add(1, Relaxed),
            (true, false) => self.stats.behind.fetch_sub(1, Relaxed),
            _ => 0,
        };
    }

    /// Whether the worker is behind.
    pub fn is_behind(&self) -> bool {
        self.backlog.borrow().is_behind()
    }

    /// The sum of answers that the clients of this worker did not read yet.
    pub fn answers(&self) -> Arc<AtomicU64> {
        self.shown.answers.clone()
    }

    /// The sum of replies that other nodes did not read yet from this worker.
    pub fn replies(&self) -> Arc<AtomicU64> {
        self.shown.replies.clone()
    }

    /// Bytes of answers that clients have not read.
    pub fn unread_bytes(&self) -> u64 {
        self.shown.answers.load(Relaxed)
    }

    /// Whether clients have left so few bytes of answers unread that there is room for more.
    ///
    /// # Errors
    /// [`Full::Bytes`]; it is counted as refused.
    pub fn has_room_for_answers(&self, most: u64) -> Result<(), Full> {
        if self.unread_bytes() < most {
            return Ok(());
        }
        self.admission.borrow_mut().turn_away();
        self.count_refused(Work::Client, Full::Bytes);
        Err(Full::Bytes)
    }

    /// Whether a piece of work would be taken on now.
    ///
    /// # Errors
    /// Why not; it is counted as refused.
    pub fn judge(&self, work: Work, piece: Share) -> Result<(), Full> {
        let verdict = self.admission.borrow_mut().judge(work, piece, self.is_behind());
        verdict.inspect_err(|full| self.count_refused(work, *full))
    }

    /// Takes a piece of work on until the permit is dropped.
    ///
    /// # Errors
    /// As [`Self::judge`].
    pub fn enter(self: &Rc<Self>, work: Work, piece: Share) -> Result<Permit, Full> {
        let entered = self.admission.borrow_mut().enter(work, piece, self.is_behind());
        entered.inspect_err(|full| self.count_refused(work, *full))?;
        let kind = &self.stats.kinds[work as usize];
        kind.count.fetch_add(piece.count as u64, Relaxed);
        kind.bytes.fetch_add(piece.bytes as u64, Relaxed);
        self.begun.notify_one();
        Ok(Permit { pressure: self.clone(), work, piece })
    }

    fn count_refused(&self, work: Work, full: Full) {
        self.stats.kinds[work as usize].refused[full as usize].fetch_add(1, Relaxed);
    }

    /// Counts a request whose deadline had passed before its turn.
    pub fn too_late(&self) {
        self.stats.too_late.fetch_add(1, Relaxed);
    }

    /// When those refused should come back, in milliseconds.
    pub fn pause_ms(&self) -> u64 {
        self.admission.borrow().pause_ms()
    }
}

impl Drop for Pressure {
    fn drop(&mut self) {
        if self.is_behind() {
            self.stats.behind.fetch_sub(1, Relaxed);
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// A piece of work that is under way; its place is free again when this is dropped.
#[derive(Debug)]
pub struct Permit {
    pressure: Rc<Pressure>,
    work: Work,
    piece: Share,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pressure.admission.borrow_mut().leave(self.work, self.piece);
        let kind = &self.pressure.stats.kinds[self.work as usize];
        kind.count.fetch_sub(self.piece.count as u64, Relaxed);
        kind.bytes.fetch_sub(self.piece.bytes as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::LocalSet;
    use tokio::time::{advance, sleep};

    const ONE: Share = Share { count: 1, bytes: 0 };

    fn worker() -> (Rc<Pressure>, Arc<PressureStats>) {
        let stats = Arc::new(PressureStats::default());
        let share = Share { count: 8, bytes: 1_000 };
        let shares = Shares::new(share, share);
        (Pressure::new(shares, Duration::from_millis(200), stats.clone()), stats)
    }

    /// A worker that does something for so long at each of its turns, `times` times.
    async fn busy(each: Duration, times: u32) {
        for _ in 0..times {
            advance(each).await;
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_is_late_again_and_again_refuses_until_it_caught_up() {
        LocalSet::new()
            .run_until(async {
                let (pressure, stats) = worker();
                let feeling = pressure.clone();
                tokio::task::spawn_local(async move { feeling.run(|_| ()).await });
                let first = pressure.enter(Work::Client, ONE).unwrap();
                sleep(Duration::from_millis(120)).await;
                assert!(!pressure.is_behind() && stats.late_us() < 10_000);
                busy(Duration::from_millis(400), 8).await;
                assert!(pressure.is_behind(), "{} us late", stats.late_us());
                assert_eq!(stats.behind.load(Relaxed), 1);
                assert_eq!(pressure.judge(Work::Client, ONE), Err(Full::Behind));
                assert_eq!(stats.refused(Work::Client, Full::Behind), 1);
                sleep(Duration::from_millis(120)).await;
                assert!(!pressure.is_behind());
                assert_eq!(stats.behind.load(Relaxed), 0);
                drop(first);
                assert_eq!(stats.held(Work::Client), (0, 0));
            })
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_with_nothing_to_do_is_in_time_whatever_it_refuses() {
        LocalSet::new()
            .run_until(async {
                let (pressure, _) = worker();
                let feeling = pressure.clone();
                tokio::task::spawn_local(async move { feeling.run(|_| ()).await });
                let first = pressure.enter(Work::Client, ONE).unwrap();
                sleep(Duration::from_millis(60)).await;
                busy(Duration::from_millis(400), 8).await;
                assert!(pressure.is_behind());
                drop(first);
                busy(Duration::from_millis(400), 2).await;
                assert!(!pressure.is_behind());
                pressure.enter(Work::Client, ONE).unwrap();
            })
            .await;
    }
}
