//! One judgement over everything that a run knows, for simulation, real processes and Kubernetes alike: which
//! rules hold depends on what was promised and on what was looked at, never on who runs the nodes.

use super::bounds::{self, Measured};
use super::history::History;
use super::replicas::{self, Held};
use super::rules::{Demand, Report, Violation, check};
use super::{availability, gone, last_write, regular};

/// Operations on one key of which a report tells.
const TRAIL_MAX: usize = 30;

/// What a run knows.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// What clients asked and were told.
    pub history: &'a History,
    /// What it must hold to count at all.
    pub demand: Demand,
    /// Only owners counted, R + W > N, and what was acknowledged survives everything that was done to the
    /// nodes: then reads owe what [`regular`] says.
    pub strict: bool,
    /// Where the last write wins: a write may be overwritten by one that never saw it.
    pub last_write_wins: bool,
    /// Different nodes that each acknowledged write names at least.
    pub acks: usize,
    /// From when on no operation may fail, in milliseconds of the history; none where faults went on.
    pub calm_from_ms: Option<u64>,
    /// When some disk was full. A read of such a time may show a failed write that read repair has no room to store, so later
    /// reads need not agree with it. It is still checked against all that was acknowledged.
    pub full_disks: &'a [std::ops::Range<u64>],
    /// What replicas held alone, at whatever time.
    pub earlier: &'a [Held],
    /// What they held in the end, when the owners of a key must hold the same.
    pub last: &'a [Held],
    /// What nodes held of things that have a cap.
    pub measured: &'a [Measured],
}

impl<'a> Evidence<'a> {
    /// A history alone, of which nothing more is promised.
    pub fn of(history: &'a History, demand: Demand) -> Self {
        Self {
            history,
            demand,
            strict: false,
            last_write_wins: false,
            acks: 0,
            calm_from_ms: None,
            full_disks: &[],
            earlier: &[],
            last: &[],
            measured: &[],
        }
    }
}

/// Judges by every rule that the evidence is good for.
pub fn judge(evidence: &Evidence<'_>) -> Report {
    let history = evidence.history;
    let mut report = check(history, evidence.demand);
    let found = &mut report.violations;
    match (evidence.last_write_wins, evidence.strict) {
        (false, true) => found.extend(regular::violations_with(history, evidence.full_disks)),
        (false, false) => {
            let from = evidence.calm_from_ms;
            found.extend(from.into_iter().flat_map(|from| gone::calm(history, from)));
        }
        (true, strict) => {
            found.retain(|v| !matches!(v.rule(), "lost" | "returned" | "false conflict"));
            let owed = last_write::violations_with(history, evidence.full_disks);
            found.extend(owed.into_iter().filter(|v| strict || v.rule() == "several"));
            found.extend(last_write::vanished(history).into_iter().filter(|_| !strict));
        }
    }
    if evidence.acks > 0 {
        found.extend(replicas::honest(history, evidence.acks));
    }
    if let Some(from) = evidence.calm_from_ms {
        found.extend(availability::violations(history, from));
    }
    found.extend(bounds::oversized(history));
    found.extend(bounds::exceeded(evidence.measured));
    let all: Vec<&Held> = evidence.earlier.iter().chain(evidence.last).collect();
    found.extend(replicas::unique_dots(&all));
    if !evidence.last_write_wins {
        found.extend(replicas::doubled(&all));
    }
    found.extend(replicas::converged(evidence.last));
    report.trail = trail(history, &report.violations);
    report
}

/// A run with real nodes cannot be played again: its report is all that is left to find the cause by.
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
    let told = since.filter(|(number, o)| *number < TRAIL_MAX || named.contains(&o.id));
    told.filter_map(|(_, operation)| serde_json::to_string(operation).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Kind, Operation, Outcome};

    #[test]
    fn the_trail_has_the_operations_that_a_violation_names_however_busy_the_key_is() {
        let operation = |id: u64| Operation {
            id,
            client: 0,
            op: Kind::Put,
            key: if id == 3 { "other" } else { "k" }.into(),
            token_sent: None,
            token_returned: None,
            values: vec![],
            foreign: vec![],
            acks: vec![],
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
        let told: Vec<u64> = trail(&history, &[returned]).iter().map(id).collect();
        assert_eq!(told, [2].into_iter().chain(4..33).chain([70, 90]).collect::<Vec<_>>());
    }
}
