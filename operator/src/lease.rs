//! Leader election with a `Lease`, so that only one of several operator processes writes.
//!
//! Clocks may differ, so the lease's timestamps are never compared with the local clock. Instead, a
//! lease expires once it has been observed unchanged for its whole duration. The leader stops
//! writing a few seconds before that could happen.
//!
//! The lease only avoids duplicate work. Safety comes from recording each operation in the
//! cluster's status with a write that is conditional on the resourceVersion.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, PostParams};

/// Any candidate may take the lease after this long without a renewal.
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// How long a renewal permits writes, measured from the start of the attempt.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// Delay between attempts to acquire or renew the lease.
const RETRY_PERIOD: Duration = Duration::from_secs(3);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time until which this process may write. Cheap to check.
#[derive(Debug, Clone, Default)]
pub struct LeaseDeadline(Arc<Mutex<Option<Instant>>>);

impl LeaseDeadline {
    pub fn is_valid_at(&self, now: Instant) -> bool {
        self.0.lock().is_ok_and(|until| until.is_some_and(|until| now < until))
    }

    fn set(&self, until: Option<Instant>) {
        if let Ok(mut deadline) = self.0.lock() {
            *deadline = until;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseAction {
    /// Create the lease, or take it over.
    Acquire,
    Renew,
    /// Another process holds the lease.
    Wait,
}

/// Remembers the lease's latest holder and renewal time, and when they were first observed.
#[derive(Debug, Default)]
pub struct LeaseObserver {
    last: Option<(String, Option<MicroTime>, Instant)>,
}

impl LeaseObserver {
    /// Records the lease's current state, and returns the next action.
    pub fn decide(
        &mut self,
        lease: Option<&LeaseSpec>,
        identity: &str,
        now: Instant,
    ) -> LeaseAction {
        let Some(lease) = lease else { return LeaseAction::Acquire };
        let holder = lease.holder_identity.clone().unwrap_or_default();
        if holder == identity {
            return LeaseAction::Renew;
        }
        if holder.is_empty() {
            return LeaseAction::Acquire;
        }
        let observed = (holder, lease.renew_time.clone());
        match &self.last {
            Some((holder, renewed, since)) if (holder, renewed) == (&observed.0, &observed.1) => {
                let seconds = lease.lease_duration_seconds.and_then(|s| u64::try_from(s).ok());
                let duration = seconds.map_or(LEASE_DURATION, Duration::from_secs);
                if now.duration_since(*since) > duration {
                    LeaseAction::Acquire
                } else {
                    LeaseAction::Wait
                }
            }
            _ => {
                self.last = Some((observed.0, observed.1, now));
                LeaseAction::Wait
            }
        }
    }
}

pub struct Candidate {
    api: Api<Lease>,
    name: String,
    identity: String,
    deadline: LeaseDeadline,
}

impl Candidate {
    /// Creates a candidate. `identity` must be unique among operator processes.
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        let api = Api::namespaced(client, namespace);
        Self {
            api,
            name: name.to_owned(),
            identity: identity.to_owned(),
            deadline: LeaseDeadline::default(),
        }
    }

    pub fn deadline(&self) -> LeaseDeadline {
        self.deadline.clone()
    }

    pub async fn acquire(&self) {
        let mut observer = LeaseObserver::default();
        while !self.attempt(&mut observer).await {
            tokio::time::sleep(RETRY_PERIOD).await;
        }
        tracing::info!(lease = %self.name, me = %self.identity, "acquired the lease");
    }

    /// Renews the lease until it is lost. The process must then exit, to abort work in progress.
    pub async fn renew_until_lost(&self) {
        let mut observer = LeaseObserver::default();
        while self.deadline.is_valid_at(Instant::now()) {
            tokio::time::sleep(RETRY_PERIOD).await;
            self.attempt(&mut observer).await;
        }
        tracing::error!(lease = %self.name, "lost the lease");
    }

    /// Releases the lease, so that a successor need not wait for it to expire.
    pub async fn release(&self) {
        self.deadline.set(None);
        let Ok(Ok(Some(mut lease))) =
            tokio::time::timeout(ATTEMPT_TIMEOUT, self.api.get_opt(&self.name)).await
        else {
            return;
        };
        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity.as_deref() == Some(&self.identity) {
            spec.holder_identity = Some(String::new());
            let params = PostParams::default();
            let released = self.api.replace(&self.name, &params, &lease);
            if let Ok(Err(error)) = tokio::time::timeout(ATTEMPT_TIMEOUT, released).await {
                tracing::warn!(%error, "could not release the lease; it will expire");
            }
        }
    }

    async fn attempt(&self, observer: &mut LeaseObserver) -> bool {
        let started = Instant::now();
        match tokio::time::timeout(ATTEMPT_TIMEOUT, self.try_once(observer)).await {
            Ok(Ok(true)) => {
                self.deadline.set(Some(started + RENEW_DEADLINE));
                return true;
            }
            Ok(Ok(false)) => self.deadline.set(None),
            Ok(Err(error)) => {
                tracing::warn!(%error, lease = %self.name, "could not renew the lease")
            }
            Err(_) => {
                tracing::warn!(lease = %self.name, "the API server is slow to renew the lease")
            }
        }
        false
    }

    /// Tries to acquire or renew the lease. Returns false if another process has it or wins a race.
    async fn try_once(&self, observer: &mut LeaseObserver) -> Result<bool, kube::Error> {
        let lease = self.api.get_opt(&self.name).await?;
        let spec = lease.as_ref().and_then(|lease| lease.spec.as_ref());
        let decision = observer.decide(spec, &self.identity, Instant::now());
        if decision == LeaseAction::Wait {
            return Ok(false);
        }
        let now = MicroTime(Timestamp::now());
        let is_acquiring = decision == LeaseAction::Acquire;
        let old = spec.cloned().unwrap_or_default();
        let spec = LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            renew_time: Some(now.clone()),
            acquire_time: if is_acquiring { Some(now) } else { old.acquire_time },
            lease_transitions: Some(old.lease_transitions.unwrap_or(0) + i32::from(is_acquiring)),
            ..LeaseSpec::default()
        };
        let written = match lease {
            Some(mut lease) => {
                lease.spec = Some(spec);
                self.api.replace(&self.name, &PostParams::default(), &lease).await
            }
            None => {
                let name = Some(self.name.clone());
                let metadata = ObjectMeta { name, ..ObjectMeta::default() };
                let lease = Lease { metadata, spec: Some(spec) };
                self.api.create(&PostParams::default(), &lease).await
            }
        };
        match written {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str, renewed: i64) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(15),
            renew_time: Timestamp::from_second(renewed).ok().map(MicroTime),
            ..LeaseSpec::default()
        }
    }

    #[test]
    fn lease_is_acquired_if_free_and_renewed_if_held() {
        let now = Instant::now();
        let mut observer = LeaseObserver::default();
        assert_eq!(observer.decide(None, "me", now), LeaseAction::Acquire);
        assert_eq!(observer.decide(Some(&lease("", 0)), "me", now), LeaseAction::Acquire);
        assert_eq!(observer.decide(Some(&lease("me", 0)), "me", now), LeaseAction::Renew);
    }

    #[test]
    fn lease_expiry_ignores_holders_clock() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut observer = LeaseObserver::default();
        // A renewal time in 1970, by the holder's clock, does not make the lease expired.
        assert_eq!(observer.decide(Some(&lease("rival", 1)), "me", at(0)), LeaseAction::Wait);
        assert_eq!(observer.decide(Some(&lease("rival", 1)), "me", at(14)), LeaseAction::Wait);
        assert_eq!(observer.decide(Some(&lease("rival", 2)), "me", at(15)), LeaseAction::Wait);
        assert_eq!(observer.decide(Some(&lease("rival", 2)), "me", at(29)), LeaseAction::Wait);
        assert_eq!(observer.decide(Some(&lease("other", 2)), "me", at(31)), LeaseAction::Wait);
        assert_eq!(observer.decide(Some(&lease("other", 2)), "me", at(47)), LeaseAction::Acquire);
    }

    #[test]
    fn leader_stops_writing_before_lease_expires() {
        assert!(RENEW_DEADLINE + ATTEMPT_TIMEOUT <= LEASE_DURATION);
        let deadline = LeaseDeadline::default();
        let now = Instant::now();
        assert!(!deadline.is_valid_at(now));
        deadline.set(Some(now + RENEW_DEADLINE));
        assert!(deadline.is_valid_at(now) && !deadline.is_valid_at(now + RENEW_DEADLINE));
    }
}
