//! Conditions as all kinds have them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use crate::crd::condition;

/// A condition without its times.
pub struct Verdict {
    kind: &'static str,
    status: &'static str,
    reason: String,
    message: String,
}

impl Verdict {
    pub fn new(kind: &'static str, status: &'static str, reason: &str) -> Self {
        Self { kind, status, reason: reason.to_owned(), message: String::new() }
    }

    pub fn saying(self, message: &str) -> Self {
        Self { message: message.chars().take(1_024).collect(), ..self }
    }
}

/// Why a resource is not ready: a reason, and a message with the remedy.
pub type NotReady = (&'static str, String);

/// The condition `Ready`.
pub fn ready(outcome: &Result<String, NotReady>) -> Verdict {
    match outcome {
        Ok(message) => Verdict::new(condition::READY, "True", "Applied").saying(message),
        Err((reason, message)) => Verdict::new(condition::READY, "False", reason).saying(message),
    }
}

/// The cluster that a resource names does not exist.
pub fn cluster_missing(name: &str) -> NotReady {
    (
        "ClusterMissing",
        format!(
            "there is no KVCluster {name} in this namespace: create it, or move this resource to its namespace"
        ),
    )
}

/// The conditions; one that has not changed keeps the time at which it last did.
pub fn conditions<const N: usize>(
    verdicts: [Verdict; N],
    before: &[Condition],
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let made = verdicts.into_iter().map(|verdict| {
        let Verdict { kind, status, reason, message } = verdict;
        let same = before.iter().find(|old| old.type_ == kind && old.status == status);
        Condition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason,
            message,
            observed_generation: generation,
            last_transition_time: same.map_or(Time(now), |old| old.last_transition_time.clone()),
        }
    });
    made.collect()
}
