//! Derives Kubernetes events from the difference between two statuses, so that a reconcile pass
//! that changes nothing emits none.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::crd::{
    KVBackupScheduleStatus, KVBackupStatus, KVClusterStatus, Operation, OperationStep, RunPhase,
    condition,
};

const MESSAGE_MAX_BYTES: usize = 1000;
const ACTION_MAX_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusEvent {
    pub is_warning: bool,
    /// A short CamelCase reason.
    pub reason: String,
    /// A human-readable description, with the remedy if there is one.
    pub message: String,
    /// Events with the same reason and action in quick succession are merged and keep only the
    /// first message. To keep them distinct, an operation's action includes its ID and progress.
    pub action: String,
}

fn truncate(text: &str, max_bytes: usize) -> String {
    let end = (0..=max_bytes.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].to_owned()
}

impl StatusEvent {
    fn new(is_warning: bool, reason: &str, message: &str, action: &str) -> Self {
        let (message, action) =
            (truncate(message, MESSAGE_MAX_BYTES), truncate(action, ACTION_MAX_BYTES));
        Self { is_warning, reason: reason.to_owned(), message, action }
    }

    /// Creates a warning for a failed step.
    pub fn failed(reason: &str, message: &str) -> Self {
        Self::new(true, reason, message, "Apply")
    }
}

pub fn cluster_events(old: Option<&KVClusterStatus>, new: &KVClusterStatus) -> Vec<StatusEvent> {
    let mut events = condition_events(old.map_or(&[][..], |old| &old.conditions), &new.conditions);
    let previous = old.and_then(|old| old.operation.as_ref());
    match (previous, &new.operation) {
        (Some(previous), Some(current)) if previous.id == current.id => {
            events.extend(progress_event(previous, current))
        }
        (previous, current) => {
            let ended = previous.map(|previous| (previous, "Ended"));
            let began = current.as_ref().map(|current| (current, "Began"));
            for (operation, verb) in ended.into_iter().chain(began) {
                let kind = format!("{:?}", operation.kind);
                let text = format!("{verb} {}", describe(operation));
                let action = format!("{kind} {}", operation.id);
                events.push(StatusEvent::new(false, &format!("{kind}{verb}"), &text, &action));
            }
        }
    }
    events
}

pub fn condition_events(old: &[Condition], new: &[Condition]) -> Vec<StatusEvent> {
    let mut events = Vec::new();
    for current in new {
        let previous = old.iter().find(|previous| previous.type_ == current.type_);
        let unchanged = previous.is_some_and(|previous| {
            previous.status == current.status && previous.reason == current.reason
        });
        // Hibernation is intentional, so it causes no warning.
        let unhealthy = is_unhealthy(&current.type_, &current.status)
            && current.reason != condition::HIBERNATED;
        // A condition that is healthy from the start needs no event.
        let is_notable = previous.is_some() || unhealthy || current.type_ == condition::INITIALIZED;
        // These only repeat other conditions.
        let repeats =
            [condition::STALLED, condition::DISRUPTION_ALLOWED].contains(&&*current.type_);
        let is_notable = is_notable && !repeats;
        if !unchanged && is_notable && current.status != "Unknown" {
            let text = match current.message.is_empty() {
                true => format!("{} is {}", current.type_, current.status),
                false => format!("{} is {}: {}", current.type_, current.status, current.message),
            };
            events.push(StatusEvent::new(unhealthy, &current.reason, &text, &current.type_));
        }
    }
    events
}

/// Returns an event if the backup has just succeeded or failed.
pub fn backup_events(before: RunPhase, current: &KVBackupStatus) -> Vec<StatusEvent> {
    let event = match current.phase {
        phase if phase == before => None,
        RunPhase::Succeeded => {
            let (name, keys) =
                (current.backup.as_deref().unwrap_or_default(), current.keys.unwrap_or(0));
            let text = format!("backup {name} is complete: {keys} keys");
            Some(StatusEvent::new(false, "BackupSucceeded", &text, "Backup"))
        }
        RunPhase::Failed => {
            Some(StatusEvent::new(true, "BackupFailed", &current.message, "Backup"))
        }
        RunPhase::Pending | RunPhase::Running => None,
    };
    event.into_iter().collect()
}

/// Returns the events for a schedule's new failure and changed conditions.
pub fn schedule_events(
    before: Option<&KVBackupScheduleStatus>,
    current: &KVBackupScheduleStatus,
) -> Vec<StatusEvent> {
    let previous_failure = before.and_then(|before| before.last_failure.as_ref());
    let failure =
        current.last_failure.as_ref().filter(|failure| Some(*failure) != previous_failure);
    let failure = failure.map(|failure| {
        let text = format!("Job {} failed: {}", failure.job, failure.message);
        StatusEvent::new(true, "BackupFailed", &text, &failure.job)
    });
    let mut events: Vec<StatusEvent> = failure.into_iter().collect();
    let before = before.map_or(&[][..], |before| &before.conditions);
    events.extend(condition_events(before, &current.conditions));
    events
}

fn describe(operation: &Operation) -> String {
    let kind = format!("{:?}", operation.kind).to_lowercase();
    let target = match operation.pod.is_empty() {
        true => String::new(),
        false => format!(" of pod {} (node {})", operation.pod, operation.node_id),
    };
    let replacing = match operation.replaces.is_empty() {
        true => String::new(),
        false => format!(" replacing node {}", operation.replaces),
    };
    let moved = operation.moved();
    let moved = if moved.is_empty() { moved } else { format!(": {moved}") };
    format!("{kind} {}{target}{replacing}{moved}", operation.id)
}

/// Returns an event if cancellation has begun, or another quarter of the replicas has moved.
fn progress_event(previous: &Operation, current: &Operation) -> Option<StatusEvent> {
    let kind = format!("{:?}", current.kind);
    let is_cancelling = |operation: &Operation| operation.step == OperationStep::Cancelling;
    if is_cancelling(current) && !is_cancelling(previous) {
        let (text, action) =
            (format!("Cancelling {}", describe(current)), format!("{kind} {}", current.id));
        return Some(StatusEvent::new(false, &format!("{kind}Cancelled"), &text, &action));
    }
    let quarter = |operation: &Operation| {
        let done = operation.moves_done?.checked_mul(4)?;
        done.checked_div(operation.moves_total?).filter(|quarter| *quarter > 0)
    };
    let advanced = quarter(current) > quarter(previous);
    let text = format!("Continuing {}", describe(current));
    let action = format!("{kind} {} {}/4", current.id, quarter(current).unwrap_or_default());
    advanced.then(|| StatusEvent::new(false, &format!("{kind}Progress"), &text, &action))
}

fn is_unhealthy(kind: &str, status: &str) -> bool {
    match kind {
        condition::DEGRADED
        | condition::REPAIR_OVERDUE
        | condition::BACKUP_OVERDUE
        | condition::OPEN
        | condition::SINGLE_COPY => status == "True",
        condition::AVAILABLE | condition::VALID => status == "False",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;

    use super::*;
    use crate::crd::OperationType;

    fn status(conditions: &[(&str, &str, &str)]) -> KVClusterStatus {
        let conditions = conditions.iter().map(|(kind, status, reason)| Condition {
            type_: (*kind).to_owned(),
            status: (*status).to_owned(),
            reason: (*reason).to_owned(),
            message: "m".to_owned(),
            observed_generation: Some(1),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
        });
        KVClusterStatus { conditions: conditions.collect(), ..Default::default() }
    }

    fn join(id: &str) -> Operation {
        Operation {
            id: id.to_owned(),
            node_id: "n".to_owned(),
            pod: "demo-default-3".to_owned(),
            ..Operation::new(OperationType::Join, Time(Timestamp::UNIX_EPOCH))
        }
    }

    fn reasons(events: &[StatusEvent]) -> Vec<(&str, bool)> {
        events.iter().map(|event| (event.reason.as_str(), event.is_warning)).collect()
    }

    #[test]
    fn unchanged_status_emits_no_events() {
        let unchanged = status(&[("Ready", "True", "Steady"), ("Degraded", "True", "NodeDown")]);
        assert_eq!(cluster_events(Some(&unchanged), &unchanged), []);
        let healthy = status(&[("Ready", "False", "Forming"), ("Degraded", "False", "Well")]);
        assert_eq!(cluster_events(None, &healthy), []);
    }

    #[test]
    fn condition_changes_emit_events_and_faults_warn() {
        let before = status(&[("Degraded", "False", "Well"), ("Available", "True", "Safe")]);
        let after = status(&[("Degraded", "True", "NodeDown"), ("Available", "True", "Degraded")]);
        let events = cluster_events(Some(&before), &after);
        assert_eq!(reasons(&events), [("NodeDown", true), ("Degraded", false)]);
        assert_eq!(events[0].message, "Degraded is True: m");
        assert_eq!(
            reasons(&cluster_events(None, &status(&[("Valid", "False", "Bad")]))),
            [("Bad", true)]
        );
        let hibernated = status(&[("Available", "False", condition::HIBERNATED)]);
        assert_eq!(
            reasons(&cluster_events(Some(&before), &hibernated)),
            [(condition::HIBERNATED, false)]
        );
    }

    #[test]
    fn operation_emits_one_begin_and_one_end_event() {
        let mut before = status(&[]);
        let mut after = status(&[]);
        after.operation = Some(join("a"));
        assert_eq!(reasons(&cluster_events(Some(&before), &after)), [("JoinBegan", false)]);
        before.operation = Some(join("a"));
        after.operation = Some(Operation { step: OperationStep::Posted, ..join("a") });
        assert_eq!(cluster_events(Some(&before), &after), []);
        after.operation = Some(join("b"));
        let both = cluster_events(Some(&before), &after);
        assert_eq!(reasons(&both), [("JoinEnded", false), ("JoinBegan", false)]);
        assert_ne!(
            both[0].action, both[1].action,
            "two operations of a kind have different actions"
        );
    }

    #[test]
    fn operation_reports_each_quarter_and_cancellation() {
        let moved = |done: i32| Operation {
            step: OperationStep::Posted,
            moves_total: Some(48),
            moves_done: Some(done),
            moved_bytes: Some(i64::from(done) * 100),
            ..join("a")
        };
        let events = |previous: &Operation, current: &Operation| {
            let status_with = |operation: &Operation| KVClusterStatus {
                operation: Some(operation.clone()),
                ..status(&[])
            };
            cluster_events(Some(&status_with(previous)), &status_with(current))
        };
        assert_eq!(events(&join("a"), &moved(11)), []);
        let quarter = events(&moved(11), &moved(12));
        assert_eq!(reasons(&quarter), [("JoinProgress", false)]);
        let description =
            "join a of pod demo-default-3 (node n): 12 of 48 replicas moved, 1200 bytes";
        assert_eq!(quarter[0].message, format!("Continuing {description}"));
        assert_eq!(events(&moved(12), &moved(23)), []);
        let end = events(&moved(23), &moved(48));
        assert_eq!(reasons(&end), [("JoinProgress", false)]);
        // Otherwise the second event would be merged into the first, and its message lost.
        assert_ne!(quarter[0].action, end[0].action);
        let long = Operation { id: "x".repeat(200), ..moved(48) };
        assert!(
            events(&moved(23), &long).iter().all(|event| event.action.len() <= ACTION_MAX_BYTES)
        );
        let cancelling = Operation { step: OperationStep::Cancelling, ..moved(12) };
        assert_eq!(reasons(&events(&moved(12), &cancelling)), [("JoinCancelled", false)]);
        assert_eq!(events(&cancelling, &cancelling), []);
        let ended = cluster_events(
            Some(&KVClusterStatus { operation: Some(moved(48)), ..status(&[]) }),
            &status(&[]),
        );
        assert!(ended[0].message.contains("48 of 48 replicas moved, 4800 bytes"), "{ended:?}");
    }

    #[test]
    fn long_message_is_truncated_at_char_boundary() {
        let event = StatusEvent::failed("Long", &"ö".repeat(2000));
        assert!(event.message.len() <= MESSAGE_MAX_BYTES && event.message.ends_with('ö'));
    }
}
