//! Superseded values stay gone, even with sloppy quorums. After repair and hinted handoff have
//! finished, no read returns a value that the causal context token of an acknowledged write or
//! delete covered.
//!
//! [`super::regular`] is stricter and covers every read, but needs strict quorums. A delete without
//! a token proves nothing here, because it only supersedes the values that its quorum returned, and
//! fallback replicas may lack some. The check does not apply to last-write-wins, where a write may
//! be covered by one that never saw it.

use std::collections::BTreeMap;

use super::causality::Causality;
use super::history::{History, OpKind, Operation, Outcome};
use super::rules::Violation;

/// Reports each final read ([`Operation::settled`]) that returns a superseded value.
pub fn settled(history: &History) -> Vec<Violation> {
    resurrections(history, |read| read.settled)
}

/// Like [`settled`], but for the other reads from `from_ms` on, long after all faults were healed.
pub fn fault_free(history: &History, from_ms: u64) -> Vec<Violation> {
    resurrections(history, |read| !read.settled && read.start_ms >= from_ms)
}

fn resurrections(history: &History, is_checked: impl Fn(&Operation) -> bool) -> Vec<Violation> {
    let causality = Causality::from_history(history);
    // For each value, the acknowledgement time and ID of the first operation that superseded it.
    let mut superseded_by: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    let writes = history.operations.iter().filter(|o| o.op != OpKind::Get);
    for write in writes.filter(|o| o.outcome == Outcome::Ok) {
        for value in causality.superseded(write.id) {
            let by = (write.end_ms, write.id);
            let first = superseded_by.entry(value).or_insert(by);
            *first = by.min(*first);
        }
    }
    let reads =
        history.operations.iter().filter(|o| o.op == OpKind::Get && o.outcome == Outcome::Ok);
    let check_read = |read: &Operation| {
        read.values.iter().find_map(|value| {
            let (_, by) = *superseded_by.get(value).filter(|(at, _)| *at < read.start_ms)?;
            Some(Violation::Returned { key: read.key.clone(), read: read.id, id: *value, by })
        })
    };
    reads.filter(|read| is_checked(read)).filter_map(check_read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kind, token sent, token returned, values, outcome, settled.
    type Step<'a> = (OpKind, Option<&'a str>, &'a str, &'a [u64], Outcome, bool);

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
                settled: step.5,
            }
        };
        History { operations: steps.iter().enumerate().map(operation).collect() }
    }

    fn returned(steps: &[Step<'_>]) -> Vec<Violation> {
        settled(&history(steps))
    }

    use OpKind::{Delete, Get, Put};
    use Outcome::{Ok, Unknown};

    #[test]
    fn superseded_value_must_not_reappear() {
        let deleted = |token, outcome, settled| {
            returned(&[
                (Put, None, "a", &[], Ok, false),
                (Delete, token, "b", &[], outcome, false),
                (Get, None, "c", &[1], Ok, settled),
            ])
        };
        let back = |by| vec![Violation::Returned { key: "k".into(), read: 3, id: 1, by }];
        assert_eq!(deleted(Some("a"), Ok, true), back(2));
        assert_eq!(deleted(Some("a"), Ok, false), vec![], "replication was still in progress");
        assert_eq!(deleted(Some("a"), Unknown, true), vec![], "the delete was not acknowledged");
        assert_eq!(deleted(None, Ok, true), vec![], "it may not have seen it");
        let written = |values: &[u64]| {
            returned(&[
                (Put, None, "a", &[], Ok, false),
                (Put, Some("a"), "b", &[], Ok, false),
                (Get, None, "c", values, Ok, true),
            ])
        };
        let steps = [
            (Put, None, "a", &[][..], Ok, false),
            (Delete, Some("a"), "b", &[], Ok, false),
            (Get, None, "c", &[1], Ok, false),
        ];
        assert_eq!(fault_free(&history(&steps), 30), back(2));
        assert_eq!(fault_free(&history(&steps), 31), vec![]);
        assert_eq!(written(&[2]), vec![]);
        assert_eq!(written(&[1]), back(2));
    }
}
