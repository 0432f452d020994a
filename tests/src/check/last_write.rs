//! What a read owes where the last write wins: the rules of an atomic register, as far as quorums give it.
//!
//! They hold with strict quorums on both sides, as in [`super::regular`]. A write is *known* from its
//! acknowledgement on, or from the end of the first read that showed it. Then:
//! - a read shows at most one value;
//! - a write that was acknowledged before a read began, and that began after another was known and had ended, has
//!   overwritten that one: the read does not show it;
//! - a read shows nothing only if a delete may be the last write, or the life of the key may be over;
//! - what an earlier read did not show, though it was known and had ended before that read began, was beaten, and no
//!   later read shows it. A read of nothing because a life was over proves less: clocks differ, and who says at the same
//!   moment that the key lives on may be the later one.
//!
//! Until a write has ended, its coordinator may make it again above what a replica holds (the covering round of
//! `core/version/lww.rs`). So it may be shown, be overwritten, and win all the same.
//!
//! [`vanished`] holds whoever was counted: a key that nobody deletes and whose life never ends does not become empty.

use std::collections::BTreeMap;
use std::ops::Range;

use super::history::{History, Kind, Operation, Outcome};
use super::rules::Violation;

#[derive(Default)]
struct Key<'a> {
    reads: Vec<&'a Operation>,
    /// The reads that later ones must agree with.
    binding: Vec<&'a Operation>,
    puts: BTreeMap<u64, &'a Operation>,
    deletes: Vec<&'a Operation>,
    /// Operations after which the key may end by itself.
    ends: Vec<&'a Operation>,
    /// Value to the time from which it is known.
    known: BTreeMap<u64, u64>,
}

/// Every read that breaks a rule, at most one violation for each.
pub fn violations(history: &History) -> Vec<Violation> {
    violations_with(history, &[])
}

/// The same, where disks were full at times: see [`super::Evidence::full_disks`].
pub fn violations_with(history: &History, full_disks: &[Range<u64>]) -> Vec<Violation> {
    let keys = keys(history, full_disks);
    let found = |(name, key): (&&str, &Key<'_>)| {
        key.reads.iter().filter_map(|read| key.judge(name, read)).collect::<Vec<_>>()
    };
    keys.iter().flat_map(found).collect()
}

/// Settled reads of nothing where something was acknowledged and nobody had put an end to the key.
pub fn vanished(history: &History) -> Vec<Violation> {
    let keys = keys(history, &[]);
    let found = |(name, key): (&&str, &Key<'_>)| {
        let ends = key.deletes.iter().chain(&key.ends).map(|one| one.start_ms);
        let first = ends.min().unwrap_or(u64::MAX);
        let empty = key.reads.iter().filter(|read| read.settled && read.values.is_empty());
        let stale = |read: &&Operation| {
            let (key, id) = (name.to_string(), key.unexplained(read)?);
            Some(Violation::Stale { key, read: read.id, id })
        };
        empty.filter(|read| read.end_ms < first).filter_map(stale).collect::<Vec<_>>()
    };
    keys.iter().flat_map(found).collect()
}

fn keys<'a>(history: &'a History, full_disks: &[Range<u64>]) -> BTreeMap<&'a str, Key<'a>> {
    let mut keys: BTreeMap<&str, Key<'_>> = BTreeMap::new();
    for operation in &history.operations {
        let key = keys.entry(&operation.key).or_default();
        match (operation.op, operation.outcome) {
            (Kind::Get, Outcome::Ok) => {
                key.reads.push(operation);
                key.binding.extend((!operation.overlaps(full_disks)).then_some(operation));
            }
            (Kind::Put, Outcome::Ok | Outcome::Unknown) => {
                key.puts.insert(operation.id, operation);
            }
            (Kind::Delete, Outcome::Ok | Outcome::Unknown) => key.deletes.push(operation),
            (Kind::Expire, Outcome::Ok | Outcome::Unknown) => key.ends.push(operation),
            _ => {}
        }
    }
    keys.values_mut().for_each(Key::learn);
    keys
}

impl Key<'_> {
    fn learn(&mut self) {
        let acknowledged = self.puts.values().filter(|p| p.outcome == Outcome::Ok);
        let shown = self.binding.iter().flat_map(|r| r.values.iter().map(|v| (*v, r.end_ms)));
        for (value, from) in acknowledged.map(|p| (p.id, p.end_ms)).chain(shown) {
            let known = self.known.entry(value).or_insert(from);
            *known = from.min(*known);
        }
    }

    fn judge(&self, name: &str, read: &Operation) -> Option<Violation> {
        let key = name.to_string();
        match read.values.as_slice() {
            [] => self.unexplained(read).map(|id| Violation::Stale { key, read: read.id, id }),
            [value] => {
                let by = self.overwritten(*value, read).or_else(|| self.beaten(*value, read));
                by.map(|by| Violation::Returned { key, read: read.id, id: *value, by })
            }
            _ => Some(Violation::Several { key, read: read.id }),
        }
    }

    /// Writes of both kinds that were acknowledged before a moment.
    fn done_before(&self, moment: u64) -> impl Iterator<Item = &Operation> {
        let all = self.puts.values().chain(&self.deletes).copied();
        all.filter(move |w| w.outcome == Outcome::Ok && w.end_ms < moment)
    }

    /// The time from which a value is known and is not written again.
    fn final_from(&self, value: u64) -> Option<u64> {
        let ended = self.puts.get(&value).map_or(0, |put| put.end_ms);
        Some(ended.max(*self.known.get(&value)?))
    }

    /// A later write that was acknowledged before the read began.
    fn overwritten(&self, value: u64, read: &Operation) -> Option<u64> {
        let from = self.final_from(value)?;
        self.done_before(read.start_ms).find(|w| w.start_ms > from).map(|w| w.id)
    }

    /// An earlier read that did not show the value though it was known and had ended.
    fn beaten(&self, value: u64, read: &Operation) -> Option<u64> {
        let from = self.final_from(value)?;
        let before = self.binding.iter().filter(|r| r.end_ms < read.start_ms && r.start_ms > from);
        let proves = |r: &Operation| !r.values.is_empty() || !self.is_last(&self.ends, r);
        before.filter(|r| r.values != [value] && proves(r)).map(|r| r.id).next()
    }

    /// Whether one of these may be the last that happened to the key before a read.
    fn is_last(&self, these: &[&Operation], read: &Operation) -> bool {
        these.iter().any(|one| {
            let later = |w: &Operation| w.op == Kind::Put && w.start_ms > one.end_ms;
            let over = one.outcome == Outcome::Ok && self.done_before(read.start_ms).any(later);
            one.start_ms <= read.end_ms && !over
        })
    }

    /// A value that a read of nothing should have shown, or one in its place.
    fn unexplained(&self, read: &Operation) -> Option<u64> {
        if self.is_last(&self.deletes, read) || self.is_last(&self.ends, read) {
            return None;
        }
        self.known.iter().find(|(_, from)| **from < read.start_ms).map(|(value, _)| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Kind::{Delete, Expire, Get, Put};
    use Outcome::{Ok, Unknown};

    /// Kind, values, outcome, start and end.
    type Step<'a> = (Kind, &'a [u64], Outcome, u64, u64);

    /// Operations numbered from 1.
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
    fn the_later_of_two_writes_is_shown() {
        let first = (Put, &[][..], Ok, 1, 2);
        let second = (Put, &[][..], Ok, 3, 4);
        assert_eq!(found(&[first, second, (Get, &[2], Ok, 5, 6)]), vec![]);
        assert_eq!(found(&[first, second, (Get, &[1], Ok, 5, 6)]), returned(3, 1, 2));
        let at_once = (Put, &[][..], Ok, 1, 4);
        assert_eq!(found(&[first, at_once, (Get, &[1], Ok, 5, 6)]), vec![]);
        let several = found(&[first, at_once, (Get, &[1, 2], Ok, 5, 6)]);
        assert_eq!(several, vec![Violation::Several { key: "k".into(), read: 3 }]);
    }

    #[test]
    fn a_write_under_way_may_show_and_one_that_showed_is_known() {
        let first = (Put, &[][..], Ok, 1, 2);
        let lost = (Put, &[][..], Unknown, 3, 4);
        assert_eq!(found(&[first, lost, (Get, &[1], Ok, 5, 6)]), vec![]);
        assert_eq!(found(&[first, lost, (Get, &[2], Ok, 5, 6)]), vec![]);
        let shown = (Get, &[2][..], Ok, 5, 6);
        assert_eq!(found(&[first, lost, shown, (Get, &[1], Ok, 7, 8)]), returned(4, 1, 3));
        let third = (Put, &[][..], Ok, 7, 8);
        assert_eq!(found(&[first, lost, shown, third, (Get, &[2], Ok, 9, 10)]).len(), 1);
    }

    #[test]
    fn a_write_may_come_back_over_what_came_before_its_end_and_over_nothing_later() {
        let (shown, back) = ((Get, &[1][..], Ok, 2, 3), (Get, &[1][..], Ok, 10, 11));
        let (other, seen) = ((Put, &[][..], Ok, 4, 5), (Get, &[3][..], Ok, 6, 7));
        for outcome in [Ok, Unknown] {
            let ending = |end| found(&[(Put, &[], outcome, 1, end), shown, other, seen, back]);
            assert_eq!(ending(8), vec![]);
            assert_eq!(ending(5), returned(5, 1, 4), "it had ended when the other one was read");
            assert_eq!(ending(3), returned(5, 1, 3), "it had ended when the other one began");
        }
    }

    #[test]
    fn what_a_write_under_way_has_replaced_does_not_come_back() {
        let (old, new) = ((Put, &[][..], Ok, 1, 2), (Put, &[][..], Ok, 3, 20));
        let steps = [old, new, (Get, &[2], Ok, 4, 5), (Get, &[1], Ok, 6, 7)];
        assert_eq!(found(&steps), returned(4, 1, 3));
    }

    #[test]
    fn nothing_is_shown_after_a_delete_only() {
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
    fn a_key_is_gone_only_after_something_that_may_have_ended_it() {
        let (first, second) = ((Put, &[][..], Ok, 1, 2), (Put, &[][..], Ok, 5, 6));
        let (ends, gone) = ((Expire, &[][..], Ok, 3, 4), (Get, &[][..], Ok, 7, 8));
        assert_eq!(found(&[first, ends, gone]), vec![]);
        assert_eq!(found(&[first, (Expire, &[], Unknown, 3, 4), second, gone]), vec![], "late");
        assert_eq!(found(&[first, ends, second, gone]).len(), 1, "the later value lives for ever");
        let back = (Get, &[1][..], Ok, 9, 10);
        assert_eq!(found(&[first, ends, gone, back]), vec![], "another clock");
        assert_eq!(found(&[first, ends, second, back]), returned(4, 1, 3), "an old value");
    }

    #[test]
    fn a_key_that_nobody_ends_does_not_become_empty() {
        let found = |ends: &[Step<'_>], settled| {
            let all = [&[(Put, &[][..], Ok, 1, 2)], ends, &[(Get, &[], Ok, 7, 8)]].concat();
            let mut history = history(&all);
            history.operations.iter_mut().for_each(|one| one.settled = settled);
            vanished(&history).len()
        };
        assert_eq!((found(&[], true), found(&[], false)), (1, 0));
        assert_eq!(found(&[(Delete, &[], Unknown, 3, 4)], true), 0);
        assert_eq!(found(&[(Expire, &[], Ok, 3, 4)], true), 0);
        assert_eq!(found(&[(Delete, &[], Ok, 9, 10)], true), 1, "it came later");
    }

    #[test]
    fn of_two_at_once_the_one_that_lost_stays_lost() {
        let one = (Put, &[][..], Ok, 1, 4);
        let other = (Put, &[][..], Ok, 2, 4);
        let steps = [one, other, (Get, &[2], Ok, 5, 6), (Get, &[1], Ok, 7, 8)];
        assert_eq!(found(&steps), returned(4, 1, 3));
        let overlapping = [one, other, (Get, &[2], Ok, 5, 7), (Get, &[1], Ok, 6, 8)];
        assert_eq!(found(&overlapping), vec![]);
    }

    #[test]
    fn full_disks_excuse_no_read_that_misses_an_acknowledged_write() {
        let steps = history(&[(Put, &[], Ok, 0, 1), (Put, &[], Ok, 2, 3), (Get, &[1], Ok, 4, 5)]);
        assert_eq!(violations_with(&steps, &[0..4, 4..9]), returned(3, 1, 2));
    }
}
