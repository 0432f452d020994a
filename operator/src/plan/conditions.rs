//! Conditions as all kinds have them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use crate::crd::{KVCluster, condition};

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

/// The reason of a resource that waits for its cluster.
pub const WAITING_FOR_NODES: &str = "WaitingForNodes";
/// Reasons for which a resource's own spec must change. Helm and Flux give up at once on these, so
/// what the rest of the same release may resolve is not among them.
const STALLED: [&str; 5] = ["Invalid", "ModeFixed", "Duplicate", "ObjectRefused", "Failed"];

/// The conditions by which Helm and Flux judge a resource of a cluster.
pub fn readiness(outcome: &Result<String, NotReady>, cluster: Option<&KVCluster>) -> Vec<Verdict> {
    let verdict =
        |kind, status, reason, message| Verdict::new(kind, status, reason).saying(message);
    let is_hibernated = cluster.is_some_and(|cluster| cluster.spec.hibernated);
    match outcome {
        Ok(message) => vec![verdict(condition::READY, "True", "Applied", message)],
        Err((WAITING_FOR_NODES, _)) if is_hibernated => {
            vec![hibernated("the KVCluster is hibernated: this spec applies when it resumes")]
        }
        Err((reason, message)) => {
            let mut verdicts = vec![verdict(condition::READY, "False", reason, message)];
            let stalled = verdict(condition::STALLED, "True", reason, message);
            verdicts.extend(STALLED.contains(reason).then_some(stalled));
            verdicts
        }
    }
}

/// The condition that takes the place of `Ready`.
pub fn hibernated(message: &str) -> Verdict {
    Verdict::new(condition::HIBERNATED, "True", condition::HIBERNATED).saying(message)
}

/// The condition of this type, if it is true.
pub fn holding<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|held| held.type_ == kind && held.status == "True")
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
pub fn conditions(
    verdicts: impl IntoIterator<Item = Verdict>,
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
