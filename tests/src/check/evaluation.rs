//! Evaluates all evidence from a test run, whether simulated, with real processes or on Kubernetes.
//! Which rules apply depends only on the guarantees and on the evidence collected.

use super::bounds::{self, ResourceSample};
use super::history::History;
use super::replicas::{self, KeyRecord};
use super::rules::{MinimumActivity, Report, Violation, check};
use super::{absence, availability, last_write, regular, superseded};

/// The number of operations on one key that a report lists, besides those that the violation names.
const MAX_TRAIL_OPERATIONS: usize = 30;

/// Everything that a run recorded, and the guarantees that it was run under.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    pub history: &'a History,
    /// The activity below which the run proves nothing, and so fails.
    pub min_activity: MinimumActivity,
    /// Whether quorums were strict, R + W > N, and acknowledged writes survive every injected
    /// fault. If so, reads must satisfy [`regular`].
    pub strict: bool,
    /// Whether the bucket is last-write-wins, where a write may be overwritten by one that never
    /// saw it.
    pub last_write_wins: bool,
    /// The minimum number of distinct nodes that each acknowledged write lists.
    pub min_acks: usize,
    /// The history time from which no operation may fail, or `None` if faults continued.
    pub fault_free_from_ms: Option<u64>,
    /// The periods in which some disk was full. A read in such a period may return a failed write
    /// that read repair has no space to store, so later reads need not agree with it. That read
    /// must still reflect all acknowledged writes.
    pub full_disks: &'a [std::ops::Range<u64>],
    /// The contents of individual replicas at any time during the run.
    pub earlier_records: &'a [KeyRecord],
    /// The final contents of individual replicas, when all owners of a key must agree.
    pub final_records: &'a [KeyRecord],
    /// Samples of the nodes' capped resources.
    pub resource_samples: &'a [ResourceSample],
}

impl<'a> Evidence<'a> {
    /// Creates evidence from a history alone, with no extra guarantees.
    pub fn new(history: &'a History, min_activity: MinimumActivity) -> Self {
        Self {
            history,
            min_activity,
            strict: false,
            last_write_wins: false,
            min_acks: 0,
            fault_free_from_ms: None,
            full_disks: &[],
            earlier_records: &[],
            final_records: &[],
            resource_samples: &[],
        }
    }
}

/// Applies every rule that the evidence supports.
pub fn evaluate(evidence: &Evidence<'_>) -> Report {
    let history = evidence.history;
    let mut report = check(history, evidence.min_activity);
    let found = &mut report.violations;
    match (evidence.last_write_wins, evidence.strict) {
        (false, true) => found.extend(regular::violations_with(history, evidence.full_disks)),
        (false, false) => {
            let from = evidence.fault_free_from_ms;
            found.extend(from.into_iter().flat_map(|from| superseded::fault_free(history, from)));
        }
        (true, strict) => {
            found.retain(|v| !matches!(v.rule(), "lost" | "returned" | "false conflict"));
            let lww_violations = last_write::violations_with(history, evidence.full_disks);
            found.extend(lww_violations.into_iter().filter(|v| strict || v.rule() == "several"));
            found.extend(last_write::vanished(history).into_iter().filter(|_| !strict));
        }
    }
    if !evidence.strict {
        found.extend(absence::violations(history, evidence.last_write_wins));
    }
    if evidence.min_acks > 0 {
        found.extend(replicas::insufficient_acks(history, evidence.min_acks));
    }
    if let Some(from) = evidence.fault_free_from_ms {
        found.extend(availability::violations(history, from));
    }
    found.extend(bounds::oversized(history));
    found.extend(bounds::exceeded(evidence.resource_samples));
    let all: Vec<&KeyRecord> =
        evidence.earlier_records.iter().chain(evidence.final_records).collect();
    found.extend(replicas::unique_dots(&all));
    if !evidence.last_write_wins {
        found.extend(replicas::duplicated_writes(&all));
    }
    found.extend(replicas::diverged_keys(evidence.final_records));
    report.trail = trail(history, &report.violations);
    report
}

/// Lists the operations around the first violation. A run with real nodes cannot be replayed, so
/// its report must be enough to find the cause.
fn trail(history: &History, violations: &[Violation]) -> Vec<String> {
    let named = violations.iter().find_map(|violation| match *violation {
        Violation::Lost { id, .. } => Some(vec![id]),
        Violation::Stale { id, read, .. } => Some(vec![id, read]),
        Violation::Returned { id, by, read, .. } => Some(vec![id, by, read]),
        _ => None,
    });
    let Some(named) = named else { return Vec::new() };
    let all = history.operations.iter();
    let Some(put) = all.clone().find(|put| put.id == named[0]) else { return Vec::new() };
    let since = all.filter(|o| o.key == put.key && o.end_ms >= put.start_ms).enumerate();
    let selected =
        since.filter(|(number, o)| *number < MAX_TRAIL_OPERATIONS || named.contains(&o.id));
    selected.filter_map(|(_, operation)| serde_json::to_string(operation).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{OpKind, Operation, Outcome};

    #[test]
    fn trail_includes_named_operations_on_busy_key() {
        let operation = |id: u64| Operation {
            id,
            client: 0,
            op: OpKind::Put,
            key: if id == 3 { "other" } else { "k" }.into(),
            token_sent: None,
            token_returned: None,
            values: vec![],
            foreign: vec![],
            acks: vec![],
            by_owners: false,
            consistency: "quorum".into(),
            server: "n".into(),
            start_ms: 10 * id,
            end_ms: 10 * id + 1,
            outcome: Outcome::Ok,
            problem: None,
            settled: false,
        };
        let history = History { operations: (1..100).map(operation).collect() };
        let returned = Violation::Returned { key: "k".into(), read: 90, id: 2, by: 70 };
        let id = |line: &String| serde_json::from_str::<Operation>(line).unwrap().id;
        let selected: Vec<u64> = trail(&history, &[returned]).iter().map(id).collect();
        assert_eq!(selected, [2].into_iter().chain(4..33).chain([70, 90]).collect::<Vec<_>>());
    }
}
