//! Checks that "not found" is true, even if quorums are sloppy: a quorum read that finds no value
//! must not follow a put that a quorum of owners acknowledged, unless a delete explains it.
//!
//! A put that fallback replicas acknowledged proves nothing, since the owners may not have it yet.

use std::collections::BTreeMap;

use super::causality::Causality;
use super::history::{History, OpKind, Operation, Outcome};
use super::rules::{Violation, may_have_deleted};

/// Reports every read that wrongly found nothing. If the last write wins, any removal that began
/// before the read ended explains it, because clocks decide the order of sloppy writes.
pub fn violations(history: &History, last_write_wins: bool) -> Vec<Violation> {
    let causality = Causality::from_history(history);
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|o| o.outcome != Outcome::Fail) {
        keys.entry(&operation.key).or_default().push(operation);
    }
    let mut found = Vec::new();
    for (key, operations) in keys {
        let of_kind = |kind: OpKind| operations.iter().copied().filter(move |o| o.op == kind);
        let removals = Vec::from_iter(of_kind(OpKind::Delete).chain(of_kind(OpKind::Expire)));
        let puts = Vec::from_iter(of_kind(OpKind::Put).filter(|o| o.by_owners && is_quorum(o)));
        for read in of_kind(OpKind::Get).filter(|o| o.values.is_empty() && is_quorum(o)) {
            let is_removed = |put: &Operation| {
                let mut earlier = removals.iter().filter(|o| o.start_ms <= read.end_ms);
                earlier.any(|removal| last_write_wins || may_have_deleted(&causality, removal, put))
            };
            let missed = puts.iter().find(|put| put.end_ms < read.start_ms && !is_removed(put));
            found.extend(missed.map(|put| Violation::Stale {
                key: key.to_string(),
                read: read.id,
                id: put.id,
            }));
        }
    }
    found
}

/// Whether the operation succeeded at a level that includes a majority of all replicas.
fn is_quorum(operation: &Operation) -> bool {
    operation.outcome == Outcome::Ok
        && matches!(operation.consistency.as_str(), "quorum" | "each_quorum" | "all")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Checks sequential operations, each given as the fields that differ from an acknowledged one.
    fn check(steps: &[&Value], last_write_wins: bool) -> Vec<Violation> {
        let operation = |(id, step): (u64, &&Value)| {
            let mut fields = json!({"id": id, "client": 0, "key": "k", "consistency": "quorum",
                "server": "n", "startMs": 10 * id, "endMs": 10 * id + 5, "outcome": "ok"});
            fields.as_object_mut().unwrap().extend(step.as_object().unwrap().clone());
            serde_json::from_value(fields).unwrap()
        };
        let operations = (1..).zip(steps).map(operation).collect();
        violations(&History { operations }, last_write_wins)
    }

    #[test]
    fn not_found_must_not_contradict_a_write_of_owners() {
        let (put, get) = (json!({"op": "put", "byOwners": true}), json!({"op": "get"}));
        let (sloppy_put, delete) = (json!({"op": "put"}), json!({"op": "delete"}));
        let weak_get = json!({"op": "get", "consistency": "one"});
        let refused_get = json!({"op": "get", "outcome": "fail"});
        for last_write_wins in [false, true] {
            let stale = Violation::Stale { key: "k".into(), read: 2, id: 1 };
            assert_eq!(check(&[&put, &get, &delete], last_write_wins), [stale]);
            for allowed in [
                &[&get, &put][..],
                &[&sloppy_put, &get],
                &[&put, &weak_get, &refused_get],
                &[&put, &delete, &get],
            ] {
                assert_eq!(check(allowed, last_write_wins), [], "{allowed:?}");
            }
        }
        assert_eq!(check(&[&delete, &put, &get], false).len(), 1);
    }
}
