//! Backpressure: a worker's in-flight work and event loop lag.
//!
//! [`kvasir_core::flow`] makes the decisions. This module holds its state for one thread, shared by
//! that thread's client and peer ports, and the totals of all workers. Lag is measured with a
//! timer, which queues behind ready tasks as a request does. The timer runs only while work is in
//! flight.
//!
//! A response takes memory until its receiver has read it; [`UnreadBytes`] accounts for that.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvasir_core::flow::{Admission, LagDetector};
pub use kvasir_core::flow::{Quota, Quotas, ShedReason, WorkKind};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::suspension::{SuspensionStats, Suspensions};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Totals over all workers. Rejections and `too_late` are counters; everything else is a gauge.
#[derive(Debug, Default)]
pub struct PressureStats {
    kinds: [KindStats; WorkKind::ALL.len()],
    /// Peer requests that were dropped because their deadline passed before they were processed.
    pub too_late: AtomicU64,
    /// Workers whose event loop lag is over the limit.
    pub behind: AtomicU64,
    pub suspensions: Arc<SuspensionStats>,
    workers: Mutex<Vec<WorkerGauges>>,
}

/// One worker's gauges. Only its own thread writes them.
#[derive(Debug, Default, Clone)]
struct WorkerGauges {
    lag_us: Arc<AtomicU64>,
    responses: Arc<AtomicU64>,
    replies: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct KindStats {
    count: AtomicU64,
    bytes: AtomicU64,
    refused: [AtomicU64; ShedReason::ALL.len()],
}

impl PressureStats {
    /// Returns the count and the bytes of the in-flight work of one kind.
    pub fn in_flight(&self, work: WorkKind) -> (u64, u64) {
        let kind = &self.kinds[work as usize];
        (kind.count.load(Relaxed), kind.bytes.load(Relaxed))
    }

    pub fn refused(&self, work: WorkKind, reason: ShedReason) -> u64 {
        self.kinds[work as usize].refused[reason as usize].load(Relaxed)
    }

    /// Returns the number of workers, including those that have stopped.
    pub fn workers(&self) -> u64 {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Returns the highest lag of any worker, in microseconds.
    pub fn lag_us(&self) -> u64 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.iter().map(|worker| worker.lag_us.load(Relaxed)).max().unwrap_or(0)
    }

    pub fn unread_responses(&self) -> u64 {
        self.sum(|worker| &worker.responses)
    }

    /// Returns the most bytes of responses that the clients of one worker have not read.
    pub fn most_unread_responses(&self) -> u64 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.iter().map(|worker| worker.responses.load(Relaxed)).max().unwrap_or(0)
    }

    pub fn unread_replies(&self) -> u64 {
        self.sum(|worker| &worker.replies)
    }

    fn sum(&self, gauge: fn(&WorkerGauges) -> &AtomicU64) -> u64 {
        let workers = self.workers.lock().unwrap_or_else(PoisonError::into_inner);
        workers.iter().map(|worker| gauge(worker).load(Relaxed)).sum()
    }
}

/// The bytes queued for one connection that the receiver has not read yet. They are also added to
/// the worker's total. Only the worker's thread changes that, so a plain load and store suffice.
#[derive(Debug, Default)]
pub struct UnreadBytes {
    bytes: Cell<u64>,
    worker_total: Arc<AtomicU64>,
}

impl UnreadBytes {
    pub fn new(worker_total: Arc<AtomicU64>) -> Self {
        Self { bytes: Cell::new(0), worker_total }
    }

    pub fn add(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
        self.worker_total.store(self.worker_total.load(Relaxed) + bytes, Relaxed);
    }

    /// Returns the unread bytes of this connection and of its whole worker.
    pub fn bytes(&self) -> (u64, u64) {
        (self.bytes.get(), self.worker_total.load(Relaxed))
    }

    pub fn subtract(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() - bytes);
        self.worker_total.store(self.worker_total.load(Relaxed) - bytes, Relaxed);
    }

    pub fn clear(&self) {
        self.subtract(self.bytes.get());
    }
}

impl Drop for UnreadBytes {
    fn drop(&mut self) {
        self.clear();
    }
}

#[derive(Debug)]
pub struct Pressure {
    pub suspensions: Rc<Suspensions>,
    admission: RefCell<Admission>,
    lag_detector: RefCell<LagDetector>,
    work_started: Notify,
    started: Instant,
    gauges: WorkerGauges,
    stats: Arc<PressureStats>,
}

impl Pressure {
    /// Creates the state of an idle worker, which is *behind* once its lag exceeds `lag_max`.
    pub fn new(quotas: Quotas, lag_max: Duration, stats: Arc<PressureStats>) -> Rc<Self> {
        let gauges = WorkerGauges::default();
        stats.workers.lock().unwrap_or_else(PoisonError::into_inner).push(gauges.clone());
        Rc::new(Self {
            suspensions: Rc::new(Suspensions::new(stats.suspensions.clone())),
            admission: RefCell::new(Admission::new(quotas)),
            lag_detector: RefCell::new(LagDetector::new(micros(lag_max))),
            work_started: Notify::new(),
            started: Instant::now(),
            gauges,
            stats,
        })
    }

    /// Samples event loop lag forever while work is in flight, and passes each sample to `on_lag`.
    pub async fn run(&self, on_lag: impl Fn(Duration)) {
        loop {
            // Not a `while`: a read from memory finishes before this task wakes, so the worker is
            // idle again, but the read must still trigger a sample.
            if self.admission.borrow().is_idle() {
                // An idle worker has no lag, however much it rejects.
                self.record_lag(Duration::ZERO);
                self.work_started.notified().await;
            }
            let due = Instant::now() + SAMPLE_INTERVAL;
            sleep_until(due).await;
            let lag = due.elapsed();
            self.record_lag(lag);
            on_lag(lag);
        }
    }

    fn record_lag(&self, lag: Duration) {
        let mut detector = self.lag_detector.borrow_mut();
        let was_lagging = detector.is_lagging();
        detector.record_lag(micros(self.started.elapsed()), micros(lag));
        self.gauges.lag_us.store(detector.lag_us(), Relaxed);
        match (was_lagging, detector.is_lagging()) {
            (false, true) => self.stats.behind.fetch_add(1, Relaxed),
            (true, false) => self.stats.behind.fetch_sub(1, Relaxed),
            _ => 0,
        };
    }

    pub fn is_behind(&self) -> bool {
        self.lag_detector.borrow().is_lagging()
    }

    /// Returns the gauge of the response bytes that this worker's clients have not read yet.
    pub fn responses(&self) -> Arc<AtomicU64> {
        self.gauges.responses.clone()
    }

    /// Returns the gauge of this worker's reply bytes that peers have not read yet.
    pub fn replies(&self) -> Arc<AtomicU64> {
        self.gauges.replies.clone()
    }

    pub fn unread_bytes(&self) -> u64 {
        self.gauges.responses.load(Relaxed)
    }

    /// Fails, and counts a rejection, if clients have left `max_bytes` of responses unread.
    pub fn check_response_capacity(&self, max_bytes: u64) -> Result<(), ShedReason> {
        if self.unread_bytes() < max_bytes {
            return Ok(());
        }
        Err(self.count_lack_of_memory())
    }

    /// Counts a client's request that is rejected for lack of memory.
    pub fn count_lack_of_memory(&self) -> ShedReason {
        self.admission.borrow_mut().count_rejection();
        self.count_refused(WorkKind::Client, ShedReason::Bytes);
        ShedReason::Bytes
    }

    /// Checks whether the work would be admitted now. A failure is counted as a rejection.
    pub fn check(&self, work: WorkKind, cost: Quota) -> Result<(), ShedReason> {
        let verdict = self.admission.borrow_mut().check(work, cost, self.is_behind());
        verdict.inspect_err(|reason| self.count_refused(work, *reason))
    }

    /// Admits the work until the permit is dropped. Fails like [`Self::check`].
    pub fn enter(self: &Rc<Self>, work: WorkKind, cost: Quota) -> Result<Permit, ShedReason> {
        let entered = self.admission.borrow_mut().admit(work, cost, self.is_behind());
        entered.inspect_err(|reason| self.count_refused(work, *reason))?;
        let kind = &self.stats.kinds[work as usize];
        kind.count.fetch_add(cost.count as u64, Relaxed);
        kind.bytes.fetch_add(cost.bytes as u64, Relaxed);
        self.work_started.notify_one();
        Ok(Permit { pressure: self.clone(), work, cost })
    }

    fn count_refused(&self, work: WorkKind, reason: ShedReason) {
        self.stats.kinds[work as usize].refused[reason as usize].fetch_add(1, Relaxed);
    }

    pub fn count_too_late(&self) {
        self.stats.too_late.fetch_add(1, Relaxed);
    }

    /// Returns how long rejected callers should wait before retrying, in milliseconds.
    pub fn pause_ms(&self) -> u64 {
        self.admission.borrow().retry_after_ms()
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

/// Admitted work in flight. Dropping the permit releases its capacity.
#[derive(Debug)]
pub struct Permit {
    pressure: Rc<Pressure>,
    work: WorkKind,
    cost: Quota,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pressure.admission.borrow_mut().release(self.work, self.cost);
        let kind = &self.pressure.stats.kinds[self.work as usize];
        kind.count.fetch_sub(self.cost.count as u64, Relaxed);
        kind.bytes.fetch_sub(self.cost.bytes as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::LocalSet;
    use tokio::time::{advance, sleep};

    const ONE: Quota = Quota { count: 1, bytes: 0 };

    fn worker() -> (Rc<Pressure>, Arc<PressureStats>) {
        let stats = Arc::new(PressureStats::default());
        let share = Quota { count: 8, bytes: 1_000 };
        let shares = Quotas::new(share, share);
        (Pressure::new(shares, Duration::from_millis(200), stats.clone()), stats)
    }

    /// Simulates `times` event loop iterations that each block for `duration`.
    async fn busy(duration: Duration, times: u32) {
        for _ in 0..times {
            advance(duration).await;
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backpressure_rejects_work_until_sustained_lag_ends() {
        LocalSet::new()
            .run_until(async {
                let (pressure, stats) = worker();
                let sampler = pressure.clone();
                tokio::task::spawn_local(async move { sampler.run(|_| ()).await });
                let few = Quota { count: kvasir_core::flow::LAGGING_CLIENTS, bytes: 0 };
                let first = pressure.enter(WorkKind::Client, few).unwrap();
                sleep(Duration::from_millis(120)).await;
                assert!(!pressure.is_behind() && stats.lag_us() < 10_000);
                busy(Duration::from_millis(400), 8).await;
                assert!(pressure.is_behind(), "{} us late", stats.lag_us());
                assert_eq!(stats.behind.load(Relaxed), 1);
                assert_eq!(pressure.check(WorkKind::Client, ONE), Err(ShedReason::Behind));
                assert_eq!(stats.refused(WorkKind::Client, ShedReason::Behind), 1);
                sleep(Duration::from_millis(120)).await;
                assert!(!pressure.is_behind());
                assert_eq!(stats.behind.load(Relaxed), 0);
                drop(first);
                assert_eq!(stats.in_flight(WorkKind::Client), (0, 0));
            })
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn backpressure_never_treats_an_idle_worker_as_behind() {
        LocalSet::new()
            .run_until(async {
                let (pressure, _) = worker();
                let sampler = pressure.clone();
                tokio::task::spawn_local(async move { sampler.run(|_| ()).await });
                let first = pressure.enter(WorkKind::Client, ONE).unwrap();
                sleep(Duration::from_millis(60)).await;
                busy(Duration::from_millis(400), 8).await;
                assert!(pressure.is_behind());
                drop(first);
                busy(Duration::from_millis(400), 2).await;
                assert!(!pressure.is_behind());
                pressure.enter(WorkKind::Client, ONE).unwrap();
            })
            .await;
    }
}
