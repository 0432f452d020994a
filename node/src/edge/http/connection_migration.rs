//! Connection migration between worker threads.
//!
//! Under light load, [`Packing`] selects a subset of the workers as hosts. The others migrate their
//! busy connections to a host, as *guests*, which makes the host's batches larger. A connection
//! migrates only between requests, when its stream is its only state, so the client does not
//! notice.
//!
//! The connection still counts towards the limit of the worker that accepted it, and returns there
//! when it goes idle, carries a large transfer, or packing ends. A host accepts few guests, so that
//! they use little of its capacity.

use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvasir_core::flow::{Packing, Report};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::limits::HttpLimits;
use crate::remote::Remote;

/// With so many connections batches are large already.
const SEATS_MAX: usize = 64;

/// A stream on its way to another thread, which calls this.
pub type Detached<S> = Box<dyn FnOnce(Rc<Remote>) -> S + Send>;

/// Takes a stream from its thread, or gives it back if it cannot leave.
pub type Detach<S> = fn(S) -> Result<Detached<S>, S>;

/// A connection between two requests.
pub struct Resting<S> {
    pub stream: S,
    /// When the last answer was written.
    pub since: Instant,
}

/// How many guests a host takes, where it answers so many requests at once: if each of them sent or fetched the
/// largest value, they would take a quarter of the memory for that.
pub fn seats(limits: &HttpLimits, requests_max: usize) -> usize {
    let bytes = (limits.bodies_max_bytes as u64).min(limits.answers_max_bytes);
    let values = bytes / 4 / limits.value_max_bytes.max(1) as u64;
    SEATS_MAX.min(requests_max / 16).min(usize::try_from(values).unwrap_or(usize::MAX))
}

/// A connection as it comes to its host.
pub struct Guest<S> {
    resting: Resting<Detached<S>>,
    remote: Remote,
    way_back: WayBack<S>,
}

impl<S> Guest<S> {
    /// On the thread of the host.
    pub fn arrive(self) -> (Resting<S>, Rc<Remote>, WayBack<S>) {
        let remote = Rc::new(self.remote);
        (self.resting.attach(remote.clone()), remote, self.way_back)
    }
}

impl<S> Resting<Detached<S>> {
    fn attach(self, remote: Rc<Remote>) -> Resting<S> {
        Resting { stream: (self.stream)(remote), since: self.since }
    }
}

/// To the worker that lent a connection. Dropped, it tells that one that the connection has ended.
pub struct WayBack<S> {
    lender: usize,
    sender: oneshot::Sender<Resting<Detached<S>>>,
    _seat: OwnedSemaphorePermit,
}

/// Room for one guest at a host.
pub struct Seat {
    host: usize,
    permit: OwnedSemaphorePermit,
}

/// What all workers share.
struct All<S> {
    doors: Vec<(mpsc::Sender<Guest<S>>, Arc<Semaphore>)>,
    packing: Mutex<Packing>,
    /// What that one said last.
    hosts: AtomicUsize,
    started: Instant,
    detach: Detach<S>,
}

/// The part of one worker in it.
pub struct Lender<S> {
    number: usize,
    all: Arc<All<S>>,
}

/// The same, and the guests that come to it.
pub struct ConnectionMigration<S> {
    pub lender: Lender<S>,
    pub guests: mpsc::Receiver<Guest<S>>,
}

impl<S> ConnectionMigration<S> {
    /// One for each of so many workers.
    pub fn among(workers: usize, seats: usize, detach: Detach<S>) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..workers).map(|_| mpsc::channel(seats.max(1))).unzip();
        let door = |sender| (sender, Arc::new(Semaphore::new(seats)));
        let all = Arc::new(All {
            doors: senders.into_iter().map(door).collect(),
            packing: Mutex::new(Packing::new(workers)),
            hosts: AtomicUsize::new(workers),
            started: Instant::now(),
            detach,
        });
        let one = |(number, guests)| Self { lender: Lender { number, all: all.clone() }, guests };
        receivers.into_iter().enumerate().map(one).collect()
    }
}

impl<S> Clone for Lender<S> {
    fn clone(&self) -> Self {
        Self { number: self.number, all: self.all.clone() }
    }
}

impl<S> Lender<S> {
    /// Tells the processor time of this worker's thread so far, and how late it is.
    pub fn report(&self, processor: Duration, late: Duration) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut packing = self.all.packing.lock().unwrap_or_else(PoisonError::into_inner);
        packing.hear(Report {
            worker: self.number,
            now_us: micros(self.all.started.elapsed()),
            processor_us: micros(processor),
            late_us: micros(late),
        });
        self.all.hosts.store(packing.hosts(), Relaxed);
    }

    fn host_of(&self, worker: usize) -> usize {
        worker % self.all.hosts.load(Relaxed)
    }

    /// Room at another worker, if busy connections of this one should be there.
    pub fn seat(&self) -> Option<Seat> {
        let host = self.host_of(self.number);
        let seats = &self.all.doors[host].1;
        // Asked after every request: where the answer is no, nothing is written that threads share.
        if host == self.number || seats.available_permits() == 0 {
            return None;
        }
        Some(Seat { host, permit: seats.clone().try_acquire_owned().ok()? })
    }

    /// Lends a connection and waits until it is back. `None`: it ended there.
    pub async fn lend(
        &self,
        Resting { stream, since }: Resting<S>,
        remote: &Rc<Remote>,
        Seat { host, permit }: Seat,
    ) -> Option<Resting<S>> {
        let resting = match (self.all.detach)(stream) {
            Ok(stream) => Resting { stream, since },
            Err(stream) => return Some(Resting { stream, since }),
        };
        let (sender, back) = oneshot::channel();
        let way_back = WayBack { lender: self.number, sender, _seat: permit };
        let guest = Guest { resting, remote: Remote::clone(remote), way_back };
        let resting = match self.all.doors[host].0.try_send(guest) {
            Ok(()) => back.await.ok()?,
            // The host is stopping.
            Err(refused) => refused.into_inner().resting,
        };
        Some(resting.attach(remote.clone()))
    }

    /// Whether this worker is still the host of a guest.
    pub fn hosts(&self, guest: &WayBack<S>) -> bool {
        self.host_of(guest.lender) == self.number
    }

    /// Sends a guest home. If its worker has stopped, it ends.
    pub fn give_back(&self, Resting { stream, since }: Resting<S>, way_back: WayBack<S>) {
        if let Ok(stream) = (self.all.detach)(stream) {
            let _ = way_back.sender.send(Resting { stream, since });
        }
    }
}
