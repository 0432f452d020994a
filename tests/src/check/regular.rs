//! Checks that a read reflects the writes acknowledged, and the values read, before it began. These
//! are the rules of a regular register with siblings, plus monotonic reads across all clients.
//!
//! They assume that every operation of the history has strict read and write quorums (R + W > N,
//! only owners count), stable membership, read repair that the read waits for, and a durability
//! that survives the injected faults. Linearizability is not claimed: either of two concurrent
//! writes may become visible first.
//!
//! A value is *known* from the acknowledgement of its write, or from the end of the first read that
//! returned it. A later read must return it or a value that superseded it, unless a delete explains
//! its absence. A read must not return a value that was superseded by an operation acknowledged
//! before the read began.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::causality::Causality;
use super::history::{History, OpKind, Operation, Outcome};
use super::rules::{Violation, may_have_deleted};

/// Checks a backup by treating it as a read of every key that lasts as long as the backup.
pub fn backup_violations(
    history: &History,
    mut reads: Vec<Operation>,
    (from_ms, to_ms): (u64, u64),
) -> Vec<Violation> {
    reads.iter_mut().for_each(|read| (read.start_ms, read.end_ms) = (from_ms, to_ms));
    let operations = history.operations.iter().cloned().chain(reads).collect();
    violations(&History { operations })
}

#[derive(Default)]
struct KeyHistory<'a> {
    reads: Vec<&'a Operation>,
    /// The reads that later reads must agree with, which excludes those made while a disk was full.
    binding_reads: Vec<&'a Operation>,
    puts: BTreeMap<u64, &'a Operation>,
    deletes: Vec<&'a Operation>,
    /// Maps each value to the time from which it is known.
    known_since: BTreeMap<u64, u64>,
}

/// Reports every read that breaks a rule, at most one violation per read.
pub fn violations(history: &History) -> Vec<Violation> {
    violations_with(history, &[])
}

/// Like [`violations`], but with periods of full disks. See [`super::Evidence::full_disks`].
pub fn violations_with(history: &History, full_disks: &[Range<u64>]) -> Vec<Violation> {
    let causality = Causality::from_history(history);
    let mut keys: BTreeMap<&str, KeyHistory<'_>> = BTreeMap::new();
    for operation in &history.operations {
        let key = keys.entry(&operation.key).or_default();
        match (operation.op, operation.outcome) {
            (OpKind::Get, Outcome::Ok) => {
                key.reads.push(operation);
                key.binding_reads.extend((!operation.overlaps(full_disks)).then_some(operation));
            }
            (OpKind::Put, Outcome::Ok | Outcome::Unknown) => {
                key.puts.insert(operation.id, operation);
            }
            (OpKind::Delete, Outcome::Ok | Outcome::Unknown) => key.deletes.push(operation),
            _ => {}
        }
    }
    let mut found = Vec::new();
    for (name, mut key) in keys {
        key.compute_known_times();
        for read in &key.reads {
            let violation = key.check_stale(name, read, &causality);
            found.extend(violation.or_else(|| key.check_resurrected(name, read, &causality)));
        }
    }
    found
}

impl KeyHistory<'_> {
    fn compute_known_times(&mut self) {
        let acknowledged = self.puts.values().filter(|p| p.outcome == Outcome::Ok);
        let observed =
            self.binding_reads.iter().flat_map(|r| r.values.iter().map(|v| (*v, r.end_ms)));
        for (value, from) in acknowledged.map(|p| (p.id, p.end_ms)).chain(observed) {
            let known = self.known_since.entry(value).or_insert(from);
            *known = from.min(*known);
        }
    }

    fn check_stale(
        &self,
        name: &str,
        read: &Operation,
        causality: &Causality,
    ) -> Option<Violation> {
        let mut accounted: BTreeSet<u64> = read.values.iter().copied().collect();
        accounted.extend(read.values.iter().flat_map(|v| causality.superseded(*v)));
        let required =
            self.known_since.iter().filter(|(_, from)| **from < read.start_ms).map(|(v, _)| *v);
        let missing = required.filter(|v| !accounted.contains(v)).find(|value| {
            let Some(put) = self.puts.get(value) else { return false };
            let deleted =
                |d: &&&Operation| d.start_ms <= read.end_ms && may_have_deleted(causality, d, put);
            !self.deletes.iter().any(|d| deleted(&d))
        });
        missing.map(|id| Violation::Stale { key: name.to_string(), read: read.id, id })
    }

    fn check_resurrected(
        &self,
        name: &str,
        read: &Operation,
        causality: &Causality,
    ) -> Option<Violation> {
        let puts = self.puts.values().copied();
        let is_acknowledged_before =
            |o: &&Operation| o.outcome == Outcome::Ok && o.end_ms < read.start_ms;
        for writer in puts.chain(self.deletes.iter().copied()).filter(is_acknowledged_before) {
            for value in &read.values {
                let known = self.known_since.get(value).is_some_and(|from| *from < writer.start_ms);
                let blind = writer.op == OpKind::Delete && writer.token_sent.is_none();
                let gone = causality.supersedes(writer.id, *value) || blind && known;
                if gone {
                    let (key, by) = (name.to_string(), writer.id);
                    return Some(Violation::Returned { key, read: read.id, id: *value, by });
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kind, token sent, token returned, values, outcome.
    type Step<'a> = (OpKind, Option<&'a str>, &'a str, &'a [u64], Outcome);

    /// Builds a history of sequential operations.
    fn history(steps: &[Step<'_>]) -> History {
        let operation = |(number, step): (usize, &Step<'_>)| {
            let id = number as u64 + 1;
            Operation {
                id,
                client: 0,
                op: step.0,
                key: "k".into(),
                token_sent: step.1.map(Into::into),
                token_returned: Some(step.2.into()),
                values: step.3.to_vec(),
                foreign: vec![],
                acks: vec![],
                by_owners: false,
                consistency: "quorum".into(),
                server: "n".into(),
                start_ms: id * 10,
                end_ms: id * 10 + 5,
                outcome: step.4,
                problem: None,
                settled: false,
            }
        };
        History { operations: steps.iter().enumerate().map(operation).collect() }
    }

    use OpKind::{Delete, Get, Put};
    use Outcome::{Ok, Unknown};

    #[test]
    fn read_returns_acknowledged_or_superseding_value() {
        let good = history(&[
            (Put, None, "a", &[], Ok),
            (Put, Some("a"), "b", &[], Ok),
            (Get, None, "c", &[2], Ok),
            (Delete, Some("c"), "d", &[], Ok),
            (Get, None, "e", &[], Ok),
        ]);
        assert_eq!(violations(&good), vec![]);
        let stale = history(&[(Put, None, "a", &[], Ok), (Get, None, "b", &[], Ok)]);
        assert_eq!(violations(&stale), vec![Violation::Stale { key: "k".into(), read: 2, id: 1 }]);
    }

    #[test]
    fn read_may_return_put_begun_in_same_millisecond() {
        let scenario = |second_sends| {
            let mut scenario = history(&[
                (Put, None, "a", &[], Ok),
                (Get, None, "b", &[3], Ok),
                (Put, second_sends, "c", &[], Ok),
                (Put, Some("b"), "d", &[], Ok),
                (Get, None, "e", &[4], Ok),
            ]);
            scenario.operations[1].end_ms = scenario.operations[2].start_ms;
            violations(&scenario)
        };
        assert_eq!(scenario(Some("a")), vec![]);
        let stale = |read| Violation::Stale { key: "k".into(), read, id: 1 };
        assert_eq!(scenario(None), vec![stale(2), stale(5)], "no write superseded the first value");
    }

    #[test]
    fn reads_are_monotonic() {
        let steps = [
            (Put, None, "a", &[][..], Unknown),
            (Get, None, "b", &[1], Ok),
            (Get, None, "c", &[], Ok),
        ];
        let inverted = history(&steps);
        assert_eq!(
            violations(&inverted),
            vec![Violation::Stale { key: "k".into(), read: 3, id: 1 }]
        );
        let unknown = history(&[(Put, None, "a", &[], Unknown), (Get, None, "b", &[], Ok)]);
        assert_eq!(violations(&unknown), vec![]);
    }

    #[test]
    fn superseded_value_must_not_reappear() {
        let back = history(&[
            (Put, None, "a", &[], Ok),
            (Put, Some("a"), "b", &[], Ok),
            (Get, None, "c", &[1, 2], Ok),
        ]);
        let returned = Violation::Returned { key: "k".into(), read: 3, id: 1, by: 2 };
        assert_eq!(violations(&back), vec![returned]);
        let deleted = history(&[
            (Put, None, "a", &[], Ok),
            (Delete, None, "b", &[], Ok),
            (Get, None, "c", &[1], Ok),
        ]);
        let returned = Violation::Returned { key: "k".into(), read: 3, id: 1, by: 2 };
        assert_eq!(violations(&deleted), vec![returned]);
    }
}
