//! The read guarantees of last-write-wins buckets: the rules of an atomic register, as far as
//! quorums provide them.
//!
//! They hold with strict read and write quorums, as in [`super::regular`]. A write is *known* from
//! its acknowledgement, or from the end of the first read that returned it. The rules are:
//! - A read returns at most one value.
//! - If write B began after write A was known and had ended, and B was acknowledged before a read
//!   began, the read does not return A.
//! - A read is empty only if a delete may be the last write, or the key may have expired.
//! - If a write was known and had ended before a read began, and that read did not return it, no
//!   later read returns it. The exception is a read that may be empty because of expiry, since the
//!   history does not record the commands that extend or remove a TTL.
//!
//! Until a write has ended, its coordinator may repeat it with a higher timestamp to supersede a
//! replica's value (see `core/version/lww.rs`). It may therefore be read, be overwritten, and still
//! win.
//!
//! One rule, checked by [`vanished`], also holds with sloppy quorums: a key that is never deleted
//! and never expires does not become empty.

use std::collections::BTreeMap;
use std::ops::Range;

use super::history::{History, OpKind, Operation, Outcome};
use super::rules::Violation;

#[derive(Default)]
struct KeyHistory<'a> {
    reads: Vec<&'a Operation>,
    /// The reads that later reads must agree with, which excludes those made while a disk was full.
    binding_reads: Vec<&'a Operation>,
    puts: BTreeMap<u64, &'a Operation>,
    deletes: Vec<&'a Operation>,
    /// Operations after which the key may expire.
    expires: Vec<&'a Operation>,
    /// Maps each value to the time from which it is known.
    known_since: BTreeMap<u64, u64>,
}

/// Reports every read that breaks a rule, at most one violation per read.
pub fn violations(history: &History) -> Vec<Violation> {
    violations_with(history, &[])
}

/// Like [`violations`], but with periods of full disks. See [`super::Evidence::full_disks`].
pub fn violations_with(history: &History, full_disks: &[Range<u64>]) -> Vec<Violation> {
    let keys = keys(history, full_disks);
    let found = |(name, key): (&&str, &KeyHistory<'_>)| {
        key.reads.iter().filter_map(|read| key.check_read(name, read)).collect::<Vec<_>>()
    };
    keys.iter().flat_map(found).collect()
}

/// Reports final reads ([`Operation::settled`]) that are empty although a write was acknowledged
/// and no delete or expiry had been issued.
pub fn vanished(history: &History) -> Vec<Violation> {
    let keys = keys(history, &[]);
    let found = |(name, key): (&&str, &KeyHistory<'_>)| {
        let ends = key.deletes.iter().chain(&key.expires).map(|operation| operation.start_ms);
        let first = ends.min().unwrap_or(u64::MAX);
        let empty = key.reads.iter().filter(|read| read.settled && read.values.is_empty());
        let stale = |read: &&Operation| {
            let (key, id) = (name.to_string(), key.missing_value(read)?);
            Some(Violation::Stale { key, read: read.id, id })
        };
        empty.filter(|read| read.end_ms < first).filter_map(stale).collect::<Vec<_>>()
    };
    keys.iter().flat_map(found).collect()
}

fn keys<'a>(history: &'a History, full_disks: &[Range<u64>]) -> BTreeMap<&'a str, KeyHistory<'a>> {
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
            (OpKind::Expire, Outcome::Ok | Outcome::Unknown) => key.expires.push(operation),
            _ => {}
        }
    }
    keys.values_mut().for_each(KeyHistory::compute_known_times);
    keys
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

    fn check_read(&self, name: &str, read: &Operation) -> Option<Violation> {
        let key = name.to_string();
        match read.values.as_slice() {
            [] => self.missing_value(read).map(|id| Violation::Stale { key, read: read.id, id }),
            [value] => {
                let by = self
                    .overwriting_write(*value, read)
                    .or_else(|| self.contradicting_read(*value, read));
                by.map(|by| Violation::Returned { key, read: read.id, id: *value, by })
            }
            _ => Some(Violation::MultipleValues { key, read: read.id }),
        }
    }

    /// Returns the puts and deletes that were acknowledged before `time_ms`.
    fn acknowledged_before(&self, time_ms: u64) -> impl Iterator<Item = &Operation> {
        let all = self.puts.values().chain(&self.deletes).copied();
        all.filter(move |w| w.outcome == Outcome::Ok && w.end_ms < time_ms)
    }

    /// Returns the time from which a value is known and its coordinator can no longer repeat it.
    fn final_from(&self, value: u64) -> Option<u64> {
        let ended = self.puts.get(&value).map_or(0, |put| put.end_ms);
        Some(ended.max(*self.known_since.get(&value)?))
    }

    /// Returns a later write that was acknowledged before the read began.
    fn overwriting_write(&self, value: u64, read: &Operation) -> Option<u64> {
        let from = self.final_from(value)?;
        self.acknowledged_before(read.start_ms).find(|w| w.start_ms > from).map(|w| w.id)
    }

    /// Returns an earlier read that lacked the value although its write was known and had ended.
    fn contradicting_read(&self, value: u64, read: &Operation) -> Option<u64> {
        let from = self.final_from(value)?;
        let before =
            self.binding_reads.iter().filter(|r| r.end_ms < read.start_ms && r.start_ms > from);
        let proves = |r: &Operation| !r.values.is_empty() || !self.may_be_last(&self.expires, r);
        before.filter(|r| r.values != [value] && proves(r)).map(|r| r.id).next()
    }

    /// Whether one of `candidates` may be the key's last operation before the read.
    fn may_be_last(&self, candidates: &[&Operation], read: &Operation) -> bool {
        candidates.iter().any(|operation| {
            let later = |w: &Operation| w.op == OpKind::Put && w.start_ms > operation.end_ms;
            let is_overwritten = operation.outcome == Outcome::Ok
                && self.acknowledged_before(read.start_ms).any(later);
            operation.start_ms <= read.end_ms && !is_overwritten
        })
    }

    /// For an empty read that no delete or expiry explains, returns a value known before the read.
    fn missing_value(&self, read: &Operation) -> Option<u64> {
        if self.may_be_last(&self.deletes, read) || self.may_be_last(&self.expires, read) {
            return None;
        }
        self.known_since.iter().find(|(_, from)| **from < read.start_ms).map(|(value, _)| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OpKind::{Delete, Expire, Get, Put};
    use Outcome::{Ok, Unknown};

    /// Kind, values, outcome, start and end.
    type Step<'a> = (OpKind, &'a [u64], Outcome, u64, u64);

    /// Builds a history with operation IDs from 1.
    fn history(steps: &[Step<'_>]) -> History {
        let operation = |(number, step): (usize, &Step<'_>)| Operation {
            id: number as u64 + 1,
            client: 0,
            op: step.0,
            key: "k".into(),
            token_sent: None,
            token_returned: None,
            values: step.1.to_vec(),
            foreign: vec![],
            acks: vec![],
            by_owners: false,
            consistency: "quorum".into(),
            server: "n".into(),
            start_ms: step.3,
            end_ms: step.4,
            outcome: step.2,
            problem: None,
            settled: false,
        };
        History { operations: steps.iter().enumerate().map(operation).collect() }
    }

    fn found(steps: &[Step<'_>]) -> Vec<Violation> {
        violations(&history(steps))
    }

    fn returned(read: u64, id: u64, by: u64) -> Vec<Violation> {
        vec![Violation::Returned { key: "k".into(), read, id, by }]
    }

    #[test]
    fn read_returns_later_of_two_writes() {
        let first = (Put, &[][..], Ok, 1, 2);
        let second = (Put, &[][..], Ok, 3, 4);
        assert_eq!(found(&[first, second, (Get, &[2], Ok, 5, 6)]), vec![]);
        assert_eq!(found(&[first, second, (Get, &[1], Ok, 5, 6)]), returned(3, 1, 2));
        let at_once = (Put, &[][..], Ok, 1, 4);
        assert_eq!(found(&[first, at_once, (Get, &[1], Ok, 5, 6)]), vec![]);
        let several = found(&[first, at_once, (Get, &[1, 2], Ok, 5, 6)]);
        assert_eq!(several, vec![Violation::MultipleValues { key: "k".into(), read: 3 }]);
    }

    #[test]
    fn unknown_write_may_be_read_and_then_binds() {
        let first = (Put, &[][..], Ok, 1, 2);
        let lost = (Put, &[][..], Unknown, 3, 4);
        assert_eq!(found(&[first, lost, (Get, &[1], Ok, 5, 6)]), vec![]);
        assert_eq!(found(&[first, lost, (Get, &[2], Ok, 5, 6)]), vec![]);
        let observed = (Get, &[2][..], Ok, 5, 6);
        assert_eq!(found(&[first, lost, observed, (Get, &[1], Ok, 7, 8)]), returned(4, 1, 3));
        let third = (Put, &[][..], Ok, 7, 8);
        assert_eq!(found(&[first, lost, observed, third, (Get, &[2], Ok, 9, 10)]).len(), 1);
    }

    #[test]
    fn write_may_reappear_only_over_overlapping_writes() {
        let (observed, back) = ((Get, &[1][..], Ok, 2, 3), (Get, &[1][..], Ok, 10, 11));
        let (other, seen) = ((Put, &[][..], Ok, 4, 5), (Get, &[3][..], Ok, 6, 7));
        for outcome in [Ok, Unknown] {
            let ending = |end| found(&[(Put, &[], outcome, 1, end), observed, other, seen, back]);
            assert_eq!(ending(8), vec![]);
            assert_eq!(ending(5), returned(5, 1, 4), "it had ended when the other one was read");
            assert_eq!(ending(3), returned(5, 1, 3), "it had ended when the other one began");
        }
    }

    #[test]
    fn value_replaced_by_in_flight_write_stays_gone() {
        let (old, new) = ((Put, &[][..], Ok, 1, 2), (Put, &[][..], Ok, 3, 20));
        let steps = [old, new, (Get, &[2], Ok, 4, 5), (Get, &[1], Ok, 6, 7)];
        assert_eq!(found(&steps), returned(4, 1, 3));
    }

    #[test]
    fn empty_read_requires_a_delete() {
        let put = (Put, &[][..], Ok, 1, 2);
        let gone = (Get, &[][..], Ok, 5, 6);
        let stale = vec![Violation::Stale { key: "k".into(), read: 2, id: 1 }];
        assert_eq!(found(&[put, gone]), stale);
        assert_eq!(found(&[put, (Delete, &[], Ok, 3, 4), gone]), vec![]);
        assert_eq!(found(&[put, (Delete, &[], Unknown, 3, 4), gone]), vec![]);
        assert_eq!(found(&[(Delete, &[], Ok, 0, 0), put, gone]).len(), 1, "it came before");
        assert_eq!(found(&[put, (Delete, &[], Ok, 3, 4), (Get, &[1], Ok, 5, 6)]).len(), 1);
        assert_eq!(found(&[(Get, &[], Ok, 0, 0), put]), vec![], "it was read before");
    }

    #[test]
    fn empty_read_is_allowed_after_expiry() {
        let (first, second) = ((Put, &[][..], Ok, 1, 2), (Put, &[][..], Ok, 5, 6));
        let (ends, gone) = ((Expire, &[][..], Ok, 3, 4), (Get, &[][..], Ok, 7, 8));
        assert_eq!(found(&[first, ends, gone]), vec![]);
        assert_eq!(found(&[first, (Expire, &[], Unknown, 3, 4), second, gone]), vec![], "late");
        assert_eq!(found(&[first, ends, second, gone]).len(), 1, "the later value lives for ever");
        let back = (Get, &[1][..], Ok, 9, 10);
        assert_eq!(found(&[first, ends, gone, back]), vec![], "an extended TTL");
        assert_eq!(found(&[first, ends, second, back]), returned(4, 1, 3), "an old value");
    }

    #[test]
    fn key_without_delete_or_expiry_never_vanishes() {
        let found = |ends: &[Step<'_>], settled| {
            let all = [&[(Put, &[][..], Ok, 1, 2)], ends, &[(Get, &[], Ok, 7, 8)]].concat();
            let mut history = history(&all);
            history.operations.iter_mut().for_each(|operation| operation.settled = settled);
            vanished(&history).len()
        };
        assert_eq!((found(&[], true), found(&[], false)), (1, 0));
        assert_eq!(found(&[(Delete, &[], Unknown, 3, 4)], true), 0);
        assert_eq!(found(&[(Expire, &[], Ok, 3, 4)], true), 0);
        assert_eq!(found(&[(Delete, &[], Ok, 9, 10)], true), 1, "it came later");
    }

    #[test]
    fn loser_of_concurrent_writes_stays_lost() {
        let operation = (Put, &[][..], Ok, 1, 4);
        let other = (Put, &[][..], Ok, 2, 4);
        let steps = [operation, other, (Get, &[2], Ok, 5, 6), (Get, &[1], Ok, 7, 8)];
        assert_eq!(found(&steps), returned(4, 1, 3));
        let overlapping = [operation, other, (Get, &[2], Ok, 5, 7), (Get, &[1], Ok, 6, 8)];
        assert_eq!(found(&overlapping), vec![]);
    }

    #[test]
    fn full_disks_excuse_no_read_that_misses_an_acknowledged_write() {
        let steps = history(&[(Put, &[], Ok, 0, 1), (Put, &[], Ok, 2, 3), (Get, &[1], Ok, 4, 5)]);
        assert_eq!(violations_with(&steps, &[0..4, 4..9]), returned(3, 1, 2));
    }
}
