//! Checks on the contents of individual replicas, and on the replicas that responses name: false
//! conflicts, convergence, honest acknowledgements, and a one-to-one mapping between dots and
//! writes.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::ReplicaRead;

use super::causality::Causality;
use super::history::{History, OpKind, Outcome};
use super::rules::Violation;

/// One replica's record for a key.
#[derive(Clone, Debug)]
pub struct KeyRecord {
    pub key: String,
    pub read: ReplicaRead,
}

/// Reports reads that returned a value together with one that superseded it.
pub fn false_conflicts(history: &History) -> Vec<Violation> {
    let causality = Causality::from_history(history);
    let mut found = Vec::new();
    for read in history.operations.iter().filter(|o| o.op == OpKind::Get && o.values.len() > 1) {
        for new in &read.values {
            let older: BTreeSet<u64> = causality.superseded(*new).collect();
            if let Some(old) = read.values.iter().find(|v| older.contains(v)) {
                let (key, pair) = (read.key.clone(), (*old, *new));
                found.push(Violation::FalseConflict { key, read: read.id, pair });
            }
        }
    }
    found
}

/// Reports acknowledged writes that list fewer than `required` distinct nodes, or one node twice.
pub fn insufficient_acks(history: &History, required: usize) -> Vec<Violation> {
    let acknowledged =
        history.operations.iter().filter(|o| o.op != OpKind::Get && o.outcome == Outcome::Ok);
    acknowledged
        .filter(|o| {
            let different: BTreeSet<&String> = o.acks.iter().collect();
            different.len() < required || different.len() != o.acks.len()
        })
        .map(|o| Violation::Acks { id: o.id, named: o.acks.clone() })
        .collect()
}

/// Reports dots under which different writes are stored, on any replica and at any time.
pub fn unique_dots(records: &[&KeyRecord]) -> Vec<Violation> {
    let mut content = BTreeMap::new();
    let mut found = BTreeSet::new();
    for replica in records {
        for sibling in &replica.read.siblings {
            let write = (&sibling.value_base64, sibling.written_ms, sibling.written_logical);
            let dot = (&replica.key, &sibling.dot);
            if *content.entry(dot).or_insert(write) != write {
                found.insert((replica.key.clone(), format!("{:?}", sibling.dot)));
            }
        }
    }
    found.into_iter().map(|(key, dot)| Violation::DuplicateDot { key, dot }).collect()
}

/// Reports writes that are stored under several dots, on any replicas and at any time. Every write
/// of a test has a unique value, so this means that a forwarded request was executed twice. It does
/// not apply to last-write-wins, where a coordinator may repeat a write.
pub fn duplicated_writes(records: &[&KeyRecord]) -> Vec<Violation> {
    let mut dots: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for replica in records {
        for sibling in &replica.read.siblings {
            if let Some(value) = &sibling.value_base64 {
                let dot = format!("{:?}", sibling.dot);
                dots.entry((&replica.key, value)).or_default().insert(dot);
            }
        }
    }
    dots.into_iter()
        .filter(|(_, dots)| dots.len() > 1)
        .map(|((key, _), dots)| Violation::DuplicatedWrite {
            key: key.clone(),
            dots: dots.into_iter().collect(),
        })
        .collect()
}

/// Reports keys for which two owners hold different sibling sets.
pub fn diverged_keys(records: &[KeyRecord]) -> Vec<Violation> {
    let mut keys: BTreeMap<&str, Vec<(String, String)>> = BTreeMap::new();
    for replica in records.iter().filter(|replica| replica.read.owner) {
        let digest = replica.read.digest.clone().unwrap_or_else(|| "nothing".to_string());
        keys.entry(&replica.key).or_default().push((replica.read.node.to_string(), digest));
    }
    let differ = |digests: &[(String, String)]| digests.windows(2).any(|two| two[0].1 != two[1].1);
    keys.into_iter()
        .filter(|(_, digests)| differ(digests))
        .map(|(key, digests)| Violation::Diverged { key: key.to_string(), digests })
        .collect()
}

#[cfg(test)]
mod tests {
    use kvasir_core::id::NodeId;
    use kvasir_core::ring::Partition;
    use kvasir_core::version::{Actor, Context, Payload, Record, Sibling, SiblingSet, Timestamp};

    use super::*;

    fn records(node: u8, value: &'static str) -> KeyRecord {
        record_with_dot(1, node, value)
    }

    fn record_with_dot(count: u64, node: u8, value: &'static str) -> KeyRecord {
        let sibling = Sibling {
            timestamp: Timestamp(1),
            payload: Payload::Value { bytes: value.into(), content_type: None },
            expires_ms: None,
        };
        let set =
            SiblingSet::delta(Context::new(), Actor { tag: 1, serial: 0 }.dot(count), sibling);
        let record = Record { set, current_actor: None };
        let partition = Partition::from_hash(0, 4);
        let node = NodeId::from_bytes([node; 16]);
        let read = ReplicaRead::new(node, (0, partition), true, Some(&record));
        KeyRecord { key: "k".into(), read }
    }

    #[test]
    fn reused_dots_doubled_writes_and_divergence_are_detected() {
        let (replica, same, other) = (records(1, "a"), records(2, "a"), records(2, "b"));
        assert_eq!(unique_dots(&[&replica, &same]), vec![]);
        assert!(matches!(unique_dots(&[&replica, &other])[..], [Violation::DuplicateDot { .. }]));
        assert_eq!(duplicated_writes(&[&replica, &same, &record_with_dot(2, 1, "b")]), vec![]);
        let again = record_with_dot(2, 3, "a");
        assert!(matches!(
            duplicated_writes(&[&replica, &same, &again])[..],
            [Violation::DuplicatedWrite { .. }]
        ));
        assert_eq!(diverged_keys(&[replica.clone(), same]), vec![]);
        assert!(matches!(diverged_keys(&[replica, other])[..], [Violation::Diverged { .. }]));
    }
}
