//! Status conditions that all resource kinds share.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use crate::crd::{KVCluster, condition};

/// A condition without its transition time and generation.
pub struct PlannedCondition {
    kind: &'static str,
    status: &'static str,
    reason: String,
    message: String,
}

impl PlannedCondition {
    pub fn new(kind: &'static str, status: &'static str, reason: &str) -> Self {
        Self { kind, status, reason: reason.to_owned(), message: String::new() }
    }

    pub fn with_message(self, message: &str) -> Self {
        Self { message: message.chars().take(1_024).collect(), ..self }
    }
}

/// Why a resource is not ready: a reason, and a message with the remedy.
pub type NotReady = (&'static str, String);

/// The condition reason of a resource that is waiting for its cluster.
pub const WAITING_FOR_NODES: &str = "WaitingForNodes";
/// Reasons that only a change of the resource's own spec can resolve. Helm and Flux fail at once on
/// these, so the list excludes problems that another object of the same release may resolve.
const STALLED_REASONS: [&str; 5] = ["Invalid", "ModeFixed", "Duplicate", "ObjectRefused", "Failed"];

/// Returns the readiness conditions of a user, bucket, backup or schedule, for Helm and Flux.
pub fn readiness(
    outcome: &Result<String, NotReady>,
    cluster: Option<&KVCluster>,
) -> Vec<PlannedCondition> {
    let planned_condition = |kind, status, reason, message| {
        PlannedCondition::new(kind, status, reason).with_message(message)
    };
    let is_hibernated = cluster.is_some_and(|cluster| cluster.spec.hibernated);
    match outcome {
        Ok(message) => vec![planned_condition(condition::READY, "True", "Applied", message)],
        Err((WAITING_FOR_NODES, _)) if is_hibernated => {
            vec![hibernated("the KVCluster is hibernated: this spec applies when it resumes")]
        }
        Err((reason, message)) => {
            let mut planned = vec![planned_condition(condition::READY, "False", reason, message)];
            let stalled = planned_condition(condition::STALLED, "True", reason, message);
            planned.extend(STALLED_REASONS.contains(reason).then_some(stalled));
            planned
        }
    }
}

pub fn hibernated(message: &str) -> PlannedCondition {
    PlannedCondition::new(condition::HIBERNATED, "True", condition::HIBERNATED)
        .with_message(message)
}

pub fn find_true<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|entry| entry.type_ == kind && entry.status == "True")
}

pub fn cluster_missing(name: &str) -> NotReady {
    (
        "ClusterMissing",
        format!(
            "there is no KVCluster {name} in this namespace: create it, or move this resource to its namespace"
        ),
    )
}

/// Builds the conditions. A condition whose status is unchanged keeps its last transition time.
pub fn conditions(
    planned: impl IntoIterator<Item = PlannedCondition>,
    previous: &[Condition],
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let built = planned.into_iter().map(|planned_condition| {
        let PlannedCondition { kind, status, reason, message } = planned_condition;
        let unchanged = previous.iter().find(|old| old.type_ == kind && old.status == status);
        Condition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason,
            message,
            observed_generation: generation,
            last_transition_time: unchanged
                .map_or(Time(now), |old| old.last_transition_time.clone()),
        }
    });
    built.collect()
}
