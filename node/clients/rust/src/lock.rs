//! A lock: a key with a TTL, which only conditional puts change. Its value is a random ID, and
//! after a space the holder's name, if it has one.
//!
//! The holder measures the TTL on its own clock, from before it sent the put. It therefore gives up
//! before the cluster lets another client in.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{TIMEOUT_MAX, jitter, random_bytes};
use crate::{Client, Entry, Error, ErrorKind, Level, Result};

/// The rest allows for skew between the nodes' clocks.
const USABLE_TTL: f64 = 0.9;
/// The pause between attempts, and between a holder's checks for the loss of its lock.
const PAUSE: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub struct LockOptions {
    /// How long the lock outlasts a holder that stops renewing it. The default is 10 seconds.
    pub ttl: Duration,
    /// How long to wait for the lock. The default is 30 seconds.
    pub timeout: Duration,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(10), timeout: Duration::from_secs(30) }
    }
}

impl Client {
    /// Acquires a lock, which a background task renews until it is released or dropped.
    ///
    /// Dropping this future cancels the wait.
    pub async fn lock(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        options: LockOptions,
    ) -> Result<Lock> {
        self.lock_as("", bucket, key, options).await
    }

    /// Returns the name of the lock's holder, or its random ID if it has none.
    pub async fn lock_holder(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Option<String>> {
        Ok(holder_name(&self.with_r(Level::Quorum).with_sloppy(false).get(bucket, key).await?))
    }

    /// Like [`Self::lock`], with a name that others can see. It need not be unique.
    pub async fn lock_as(
        &self,
        name: &str,
        bucket: &str,
        key: impl AsRef<[u8]>,
        LockOptions { ttl, timeout }: LockOptions,
    ) -> Result<Lock> {
        if !(Duration::from_secs(1)..=TIMEOUT_MAX).contains(&ttl) {
            return Err(Error::other("the TTL of a lock must be from 1 second to 100 years"));
        }
        // One frozen node must not use up the time for a renewal.
        let client = self.with_attempt_timeout(self.attempt_timeout.min(ttl / 6));
        let (id, space) =
            (u128::from_le_bytes(random_bytes()?), if name.is_empty() { "" } else { " " });
        let lease = Lease {
            client: client.with_r(Level::Quorum).with_sloppy(false),
            bucket: bucket.to_owned(),
            key: key.as_ref().to_vec(),
            ttl,
            holder: format!("{id:032x}{space}{name}").into(),
            etag: None,
            may_be_stored: false,
            validity: Arc::default(),
        };
        let ((stop, stopped), (acquired, outcome)) = (oneshot::channel(), oneshot::channel());
        let guard = Guard { validity: lease.validity.clone(), _stop: stop };
        let task = tokio::spawn(lease.run(timeout.min(TIMEOUT_MAX), acquired, stopped));
        let fence = outcome.await.map_err(|_| cancelled())??;
        Ok(Lock { guard, task, fence })
    }
}

fn cancelled() -> Error {
    Error::new(ErrorKind::Lock, "the wait for the lock was cancelled")
}

fn holder_name(entry: &Entry) -> Option<String> {
    let value = String::from_utf8_lossy(&entry.siblings.first()?.data);
    Some(value.split_once(' ').map_or(&*value, |(_, name)| name).to_owned())
}

/// An acquired lock. Dropping it releases it in the background, if the runtime lasts that long.
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    guard: Guard,
    task: JoinHandle<()>,
    fence: Option<u64>,
}

struct Guard {
    validity: Arc<Validity>,
    /// Dropping it ends the wait or the renewal.
    _stop: oneshot::Sender<()>,
}

impl Lock {
    /// Returns the fencing number, which is above those of all earlier holders. Fails if the node
    /// sent none.
    pub fn fence(&self) -> Result<u64> {
        let message = "the node sent no fencing number: upgrade the cluster to feature level 9";
        self.fence.ok_or_else(|| Error::new(ErrorKind::Lock, message))
    }

    /// Returns whether the lock is still held. Once false, it stays false.
    pub fn is_held(&self) -> bool {
        self.guard.validity.is_held()
    }

    /// Completes when the lock is lost, for use in `select!` beside the work.
    pub async fn lost(&self) {
        while self.is_held() {
            sleep(PAUSE).await;
        }
    }

    /// Releases the lock. Fails with [`ErrorKind::LockLost`] if it was lost before.
    pub async fn release(self) -> Result<()> {
        let was_held = self.is_held();
        drop(self.guard);
        // If the task fails, the key expires.
        let _ = self.task.await;
        let lost = || Error::new(ErrorKind::LockLost, "the lock was lost while it was in use");
        was_held.then_some(()).ok_or_else(lost)
    }
}

/// How long the lock is known to be held. It has both clocks, because the monotonic one stops while
/// the machine is suspended.
#[derive(Default)]
struct Validity(Mutex<Option<(Instant, SystemTime)>>);

impl Validity {
    fn end(&self) -> MutexGuard<'_, Option<(Instant, SystemTime)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the end, after forgetting it if it has passed.
    fn current(&self) -> MutexGuard<'_, Option<(Instant, SystemTime)>> {
        let mut end = self.end();
        *end = end.filter(|(end, wall)| Instant::now() < *end && SystemTime::now() < *wall);
        end
    }

    fn is_held(&self) -> bool {
        self.current().is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        self.current().map(|(end, _)| end)
    }

    /// Moves the end, unless the holder may already have seen it pass.
    fn extend(&self, until: (Instant, SystemTime)) {
        let mut end = self.current();
        *end = end.map(|_| until);
    }
}

struct Lease {
    client: Client,
    bucket: String,
    key: Vec<u8>,
    ttl: Duration,
    holder: Bytes,
    /// The ETag of this holder's last known write.
    etag: Option<String>,
    /// Whether a put has succeeded or had an unknown outcome.
    may_be_stored: bool,
    validity: Arc<Validity>,
}

/// Turns the errors after which a lock tries again into `None`.
fn retryable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_transient() || error.kind() == ErrorKind::ConditionFailed => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl Lease {
    /// Returns the fencing number.
    async fn acquire(
        &mut self,
        timeout: Duration,
        stopped: &mut oneshot::Receiver<()>,
    ) -> Result<Option<u64>> {
        let (deadline, mut is_atomic) = (Instant::now() + timeout, false);
        loop {
            is_atomic = is_atomic || retryable(self.check_bucket().await)?.is_some();
            let mut entry = None;
            if is_atomic {
                entry = retryable(self.read(self.short_deadline()).await)?;
            }
            if stopped.try_recv() != Err(TryRecvError::Empty) {
                return Err(cancelled());
            }
            // A put with an unknown outcome may have succeeded, so the holder may be this client.
            if let Some(free) = entry.take_if(|entry| entry.siblings.is_empty() || self.owns(entry))
            {
                self.etag = free.etag;
                if let Some((end, fence)) = retryable(self.put(self.short_deadline()).await)? {
                    *self.validity.end() = Some(end);
                    return Ok(fence);
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let cause = match entry.as_ref().and_then(holder_name) {
                    Some(name) => format!("another client holds it: {name:?}"),
                    None => "too few nodes responded, or others were faster".to_owned(),
                };
                let message = format!("the lock was not acquired within {timeout:?}: {cause}");
                return Err(Error::new(ErrorKind::Lock, message));
            }
            sleep(jitter(PAUSE)?).await;
            if let Some(entry) = entry {
                let (client, wait) = (self.until(self.short_deadline()), left.min(WAIT_MAX));
                let change = client.wait_for_change(&self.bucket, &self.key, &entry, wait);
                tokio::select! {
                    change = change => retryable(change)?,
                    _ = &mut *stopped => return Err(cancelled()),
                };
            }
        }
    }

    /// Fails unless the bucket's conditional writes are atomic.
    async fn check_bucket(&self) -> Result<()> {
        let settings = self.until(self.short_deadline()).bucket_settings(&self.bucket).await?;
        if settings.is_atomic { Ok(()) } else { Err(self.not_atomic()) }
    }

    fn not_atomic(&self) -> Error {
        let fix = format!("kvasir bucket set {} --atomic conditional", self.bucket);
        Error::new(ErrorKind::Lock, format!("a lock needs atomic writes: {fix}"))
    }

    /// Acquires and renews the lock until it is lost or `stopped` completes, and then releases it.
    /// No put is interrupted, since it could then follow the release.
    async fn run(
        mut self,
        wait: Duration,
        acquired: oneshot::Sender<Result<Option<u64>>>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        let outcome = self.acquire(wait, &mut stopped).await;
        let is_held = outcome.is_ok();
        drop(acquired.send(outcome));
        while is_held && timeout(self.ttl / 3, &mut stopped).await.is_err() && self.renew().await {}
        *self.validity.end() = None;
        self.release().await;
    }

    async fn renew(&mut self) -> bool {
        while let Some(deadline) = self.validity.deadline() {
            match self.put(deadline).await {
                Ok((end, _)) => {
                    self.validity.extend(end);
                    return self.validity.is_held();
                }
                Err(error) if error.kind() == ErrorKind::Lock => break,
                // Even a refused token may be valid again before the TTL ends.
                Err(_) if self.refresh(deadline).await == Some(false) => break,
                Err(_) => sleep(PAUSE).await,
            }
        }
        false
    }

    /// Deletes the key if it is still this holder's. If that fails, it expires.
    async fn release(&mut self) {
        let deadline = self.short_deadline();
        if self.may_be_stored && self.etag.is_none() {
            self.refresh(deadline).await;
        }
        while let Some(etag) = self.etag.clone().filter(|_| Instant::now() < deadline) {
            let result = self.until(deadline).delete(&self.bucket, &self.key).if_match(etag).await;
            if !matches!(retryable(result), Ok(None)) || self.refresh(deadline).await == Some(false)
            {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// Writes the key if it is unchanged. Returns how long the lock is then valid, and the put's
    /// fencing number.
    async fn put(&mut self, deadline: Instant) -> Result<((Instant, SystemTime), Option<u64>)> {
        let usable = self.ttl.mul_f64(USABLE_TTL);
        let end = (Instant::now() + usable, SystemTime::now() + usable);
        let client = self.until(deadline);
        let put = client.put(&self.bucket, &self.key, self.holder.clone()).ttl(self.ttl);
        let result = match &self.etag {
            Some(etag) => put.if_match(etag).await,
            None => put.if_absent().await,
        };
        self.may_be_stored |= result.as_ref().err().is_none_or(Error::may_be_stored);
        let result = result?;
        // Only an atomic put returns an ETag, and the setting may have changed since the check.
        self.etag = Some(result.etag.ok_or_else(|| self.not_atomic())?);
        if Instant::now() >= deadline {
            return Err(Error::new(ErrorKind::Unavailable, "the lock's response came too late"));
        }
        Ok((end, result.fence))
    }

    /// Reads the current ETag. Returns whether the key is this holder's, or `None` if unknown.
    async fn refresh(&mut self, deadline: Instant) -> Option<bool> {
        let entry = self.read(deadline).await.ok()?;
        let is_mine = self.owns(&entry);
        if is_mine {
            self.etag = entry.etag;
        }
        Some(is_mine)
    }

    async fn read(&self, deadline: Instant) -> Result<Entry> {
        self.until(deadline).get(&self.bucket, &self.key).await
    }

    fn owns(&self, entry: &Entry) -> bool {
        matches!(&entry.siblings[..], [value] if value.data == self.holder)
    }

    /// Leaves time to get past a frozen node, and is at most half the TTL.
    fn short_deadline(&self) -> Instant {
        Instant::now() + 3 * self.client.attempt_timeout
    }

    fn until(&self, deadline: Instant) -> Client {
        self.client.with_timeout(deadline.saturating_duration_since(Instant::now()))
    }
}
