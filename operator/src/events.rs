//! What people are told: the difference between two statuses as events. Pure, so that a pass that
//! changes nothing says nothing.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::crd::{
    KVBackupScheduleStatus, KVBackupStatus, KVClusterStatus, Operation, OperationStep, RunPhase,
    condition,
};

/// Longest message of an event, in bytes.
const LONGEST: usize = 1000;
/// Longest name of what an event belongs to, in bytes.
const ACTION: usize = 128;

/// One event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// Whether it is a warning.
    pub warning: bool,
    /// In a word.
    pub reason: String,
    /// What happened, and what to do.
    pub message: String,
    /// What it belongs to. Of events with the same reason and action that come soon after each other only the
    /// first message is kept, so it names the operation and how far it is.
    pub action: String,
}

/// The beginning of a text that may have so many bytes.
fn cut(text: &str, longest: usize) -> String {
    let end = (0..=longest.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].to_owned()
}

impl Note {
    fn new(warning: bool, reason: &str, message: &str, action: &str) -> Self {
        let (message, action) = (cut(message, LONGEST), cut(action, ACTION));
        Self { warning, reason: reason.to_owned(), message, action }
    }

    /// A step that failed.
    pub fn failed(reason: &str, message: &str) -> Self {
        Self::new(true, reason, message, "Apply")
    }
}

/// What became different between two statuses.
pub fn notes(old: Option<&KVClusterStatus>, new: &KVClusterStatus) -> Vec<Note> {
    let mut found = changes(old.map_or(&[][..], |old| &old.conditions), &new.conditions);
    let was = old.and_then(|old| old.operation.as_ref());
    match (was, &new.operation) {
        (Some(was), Some(now)) if was.id == now.id => found.extend(went_on(was, now)),
        (was, now) => {
            let ended = was.map(|was| (was, "Ended"));
            let began = now.as_ref().map(|now| (now, "Began"));
            for (operation, word) in ended.into_iter().chain(began) {
                let kind = format!("{:?}", operation.kind);
                let text = format!("{word} {}", words(operation));
                let action = format!("{kind} {}", operation.id);
                found.push(Note::new(false, &format!("{kind}{word}"), &text, &action));
            }
        }
    }
    found
}

/// Conditions that changed.
pub fn changes(old: &[Condition], new: &[Condition]) -> Vec<Note> {
    let mut found = Vec::new();
    for current in new {
        let was = old.iter().find(|was| was.type_ == current.type_);
        let same =
            was.is_some_and(|was| was.status == current.status && was.reason == current.reason);
        // Nobody is warned of what was asked for.
        let bad =
            is_bad(&current.type_, &current.status) && current.reason != condition::HIBERNATED;
        // A condition that is well from its first moment is no news.
        let news = was.is_some() || bad || current.type_ == condition::INITIALIZED;
        // It only repeats another condition.
        let news = news && current.type_ != condition::STALLED;
        if !same && news && current.status != "Unknown" {
            let text = match current.message.is_empty() {
                true => format!("{} is {}", current.type_, current.status),
                false => format!("{} is {}: {}", current.type_, current.status, current.message),
            };
            found.push(Note::new(bad, &current.reason, &text, &current.type_));
        }
    }
    found
}

/// How a backup ended, if it did now.
pub fn of_backup(before: RunPhase, now: &KVBackupStatus) -> Vec<Note> {
    let note = match now.phase {
        phase if phase == before => None,
        RunPhase::Succeeded => {
            let (name, keys) = (now.backup.as_deref().unwrap_or_default(), now.keys.unwrap_or(0));
            let text = format!("backup {name} is complete: {keys} keys");
            Some(Note::new(false, "BackupSucceeded", &text, "Backup"))
        }
        RunPhase::Failed => Some(Note::new(true, "BackupFailed", &now.message, "Backup")),
        RunPhase::Pending | RunPhase::Running => None,
    };
    note.into_iter().collect()
}

/// A backup of a schedule that failed since, and whatever became of its conditions.
pub fn of_schedule(
    before: Option<&KVBackupScheduleStatus>,
    now: &KVBackupScheduleStatus,
) -> Vec<Note> {
    let known = before.and_then(|before| before.last_failure.as_ref());
    let failure = now.last_failure.as_ref().filter(|failure| Some(*failure) != known);
    let failure = failure.map(|failure| {
        let text = format!("Job {} failed: {}", failure.job, failure.message);
        Note::new(true, "BackupFailed", &text, &failure.job)
    });
    let mut notes: Vec<Note> = failure.into_iter().collect();
    let before = before.map_or(&[][..], |before| &before.conditions);
    notes.extend(changes(before, &now.conditions));
    notes
}

/// The operation with whom it is about and how much it moved.
fn words(operation: &Operation) -> String {
    let kind = format!("{:?}", operation.kind).to_lowercase();
    let about = match operation.pod.is_empty() {
        true => String::new(),
        false => format!(" of pod {} (node {})", operation.pod, operation.node_id),
    };
    let instead = match operation.replaces.is_empty() {
        true => String::new(),
        false => format!(" replacing node {}", operation.replaces),
    };
    let moved = operation.moved();
    let moved = if moved.is_empty() { moved } else { format!(": {moved}") };
    format!("{kind} {}{about}{instead}{moved}", operation.id)
}

/// A quarter more of the copies moved, or it is taken back.
fn went_on(was: &Operation, now: &Operation) -> Option<Note> {
    let kind = format!("{:?}", now.kind);
    let taken_back = |operation: &Operation| operation.step == OperationStep::Cancelling;
    if taken_back(now) && !taken_back(was) {
        let (text, action) = (format!("Cancelling {}", words(now)), format!("{kind} {}", now.id));
        return Some(Note::new(false, &format!("{kind}Cancelled"), &text, &action));
    }
    let quarter = |operation: &Operation| {
        let done = operation.moves_done?.checked_mul(4)?;
        done.checked_div(operation.moves_total?).filter(|quarter| *quarter > 0)
    };
    let further = quarter(now) > quarter(was);
    let text = format!("Continuing {}", words(now));
    let action = format!("{kind} {} {}/4", now.id, quarter(now).unwrap_or_default());
    further.then(|| Note::new(false, &format!("{kind}Progress"), &text, &action))
}

fn is_bad(kind: &str, status: &str) -> bool {
    match kind {
        condition::DEGRADED | condition::REPAIR_OVERDUE | condition::BACKUP_OVERDUE => {
            status == "True"
        }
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

    fn reasons(notes: &[Note]) -> Vec<(&str, bool)> {
        notes.iter().map(|note| (note.reason.as_str(), note.warning)).collect()
    }

    #[test]
    fn nothing_new_is_not_told() {
        let same = status(&[("Ready", "True", "Steady"), ("Degraded", "True", "NodeDown")]);
        assert_eq!(notes(Some(&same), &same), []);
        let well = status(&[("Ready", "False", "Forming"), ("Degraded", "False", "Well")]);
        assert_eq!(notes(None, &well), []);
    }

    #[test]
    fn changes_are_told_and_bad_ones_warn() {
        let before = status(&[("Degraded", "False", "Well"), ("Available", "True", "Safe")]);
        let after = status(&[("Degraded", "True", "NodeDown"), ("Available", "True", "Degraded")]);
        let told = notes(Some(&before), &after);
        assert_eq!(reasons(&told), [("NodeDown", true), ("Degraded", false)]);
        assert_eq!(told[0].message, "Degraded is True: m");
        assert_eq!(reasons(&notes(None, &status(&[("Valid", "False", "Bad")]))), [("Bad", true)]);
        let asleep = status(&[("Available", "False", condition::HIBERNATED)]);
        assert_eq!(reasons(&notes(Some(&before), &asleep)), [(condition::HIBERNATED, false)]);
    }

    #[test]
    fn an_operation_begins_and_ends_once() {
        let mut before = status(&[]);
        let mut after = status(&[]);
        after.operation = Some(join("a"));
        assert_eq!(reasons(&notes(Some(&before), &after)), [("JoinBegan", false)]);
        before.operation = Some(join("a"));
        after.operation = Some(Operation { step: OperationStep::Posted, ..join("a") });
        assert_eq!(notes(Some(&before), &after), []);
        after.operation = Some(join("b"));
        let both = notes(Some(&before), &after);
        assert_eq!(reasons(&both), [("JoinEnded", false), ("JoinBegan", false)]);
        assert_ne!(both[0].action, both[1].action, "two operations of a kind are told apart");
    }

    #[test]
    fn every_quarter_that_moved_is_told_and_that_it_is_taken_back() {
        let moved = |done: i32| Operation {
            step: OperationStep::Posted,
            moves_total: Some(48),
            moves_done: Some(done),
            moved_bytes: Some(i64::from(done) * 100),
            ..join("a")
        };
        let told = |was: &Operation, now: &Operation| {
            let holding = |operation: &Operation| KVClusterStatus {
                operation: Some(operation.clone()),
                ..status(&[])
            };
            notes(Some(&holding(was)), &holding(now))
        };
        assert_eq!(told(&join("a"), &moved(11)), []);
        let quarter = told(&moved(11), &moved(12));
        assert_eq!(reasons(&quarter), [("JoinProgress", false)]);
        let words = "join a of pod demo-default-3 (node n): 12 of 48 replicas moved, 1200 bytes";
        assert_eq!(quarter[0].message, format!("Continuing {words}"));
        assert_eq!(told(&moved(12), &moved(23)), []);
        let end = told(&moved(23), &moved(48));
        assert_eq!(reasons(&end), [("JoinProgress", false)]);
        // Else the second would be counted as the first once more, and what it says would not be shown.
        assert_ne!(quarter[0].action, end[0].action);
        let long = Operation { id: "x".repeat(200), ..moved(48) };
        assert!(told(&moved(23), &long).iter().all(|note| note.action.len() <= ACTION));
        let back = Operation { step: OperationStep::Cancelling, ..moved(12) };
        assert_eq!(reasons(&told(&moved(12), &back)), [("JoinCancelled", false)]);
        assert_eq!(told(&back, &back), []);
        let ended = notes(
            Some(&KVClusterStatus { operation: Some(moved(48)), ..status(&[]) }),
            &status(&[]),
        );
        assert!(ended[0].message.contains("48 of 48 replicas moved, 4800 bytes"), "{ended:?}");
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let note = Note::failed("Long", &"ö".repeat(2000));
        assert!(note.message.len() <= LONGEST && note.message.ends_with('ö'));
    }
}
