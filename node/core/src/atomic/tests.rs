//! Each rule of promises and drafts by itself. `tests/model_atomic` runs them together.

use bytes::Bytes;

use super::*;
use crate::version::register::RECEIPTS_MAX;
use crate::version::{
    Actor, Ballot, Context, Key, Leaf, Minter, Only, Payload, Sibling, SiblingSet, Stamp, Step,
    Until, What,
};

const NOW_MS: u64 = 100_000;
const TERMS: Terms = Terms {
    incarnation: 0,
    keeps_siblings: false,
    now_ms: NOW_MS,
    window_ms: WINDOW_MAX_MS,
    timed: true,
};

fn ballot(round: u64, proposer: u64) -> Ballot {
    Ballot { version: 1, round, proposer }
}

fn promises(capacity: usize) -> Promises {
    let mut promises = Promises::new(0, capacity);
    promises.raised(1_000);
    promises
}

#[test]
fn a_vote_needs_a_ballot_no_lower_than_the_promise_and_the_record() {
    let mut promises = promises(4);
    assert_eq!(promises.vote(1, ballot(5, 2), None), Ok(()));
    assert_eq!(promises.vote(1, ballot(5, 2), Some(ballot(5, 2))), Ok(()), "its accept, again");
    assert_eq!(promises.vote(1, ballot(5, 1), None), Err(Rejected::Preempted { round: 5 }));
    assert_eq!(promises.vote(2, ballot(3, 1), None), Ok(()), "another slot");
    let repaired = Some(ballot(9, 1));
    assert_eq!(promises.vote(1, ballot(8, 1), repaired), Err(Rejected::Preempted { round: 9 }));
    assert_eq!(promises.vote(1, ballot(6, 1), None), Ok(()), "a rejection promises nothing");
    assert_eq!(promises.vote(1, Ballot { version: 2, ..ballot(1, 1) }, repaired), Ok(()));
    assert_eq!(promises.next_round(), 10);
}

#[test]
fn an_evicted_promise_still_rejects_what_it_would_have() {
    let mut promises = promises(2);
    promises.vote(1, ballot(5, 2), None).unwrap();
    assert!(promises.vote(3, ballot(5, 3), None).is_err(), "only a higher round takes the slot");
    assert_eq!(promises.vote(1, ballot(5, 2), None), Ok(()));
    promises.vote(3, ballot(6, 1), None).unwrap();
    assert_eq!(promises.vote(3, ballot(6, 1), None), Ok(()), "its accept");
    assert!(promises.vote(1, ballot(5, 1), None).is_err());
    assert_eq!(promises.vote(1, ballot(7, 1), None), Ok(()));
    assert!(promises.vote(3, ballot(6, 0), None).is_err());
}

#[test]
fn nothing_is_promised_above_the_ceiling_nor_below_it_after_a_restart() {
    let mut promises = Promises::new(0, 1);
    assert_eq!(promises.vote(1, ballot(5, 1), None), Err(Rejected::AboveCeiling));
    let ceiling = promises.ceiling_for(5).unwrap();
    promises.raised(ceiling);
    promises.raised(1);
    assert_eq!(promises.ceiling_for(ceiling), None);
    assert_eq!(promises.vote(1, ballot(ceiling, 1), None), Ok(()));

    let mut restarted = Promises::new(ceiling, 1);
    let rejected = restarted.vote(1, ballot(ceiling, 2), None);
    assert_eq!(rejected, Err(Rejected::Preempted { round: ceiling }));
    let round = restarted.next_round();
    restarted.raised(restarted.ceiling_for(round).unwrap());
    assert_eq!(restarted.vote(1, ballot(round, 2), None), Ok(()));
}

fn encoded(sets: &[&SiblingSet]) -> Vec<Bytes> {
    sets.iter().map(|set| set.encode().into()).collect()
}

fn draft(ballot: Ballot, promised: &[&SiblingSet]) -> Draft {
    Draft::new(ballot, &encoded(promised), TERMS).unwrap()
}

fn step(what: What) -> Step {
    Step { what, only: Only::Always, shows: false }
}

fn append(text: &'static str) -> What {
    What::Write(None, text.into())
}

/// What one command proposes.
fn propose(ballot: Ballot, read: &SiblingSet, what: What) -> Proposal {
    let mut draft = draft(ballot, &[read]);
    draft.update(|key| key.take(&step(what)));
    draft.include();
    draft.propose()
}

/// What a plain command writes after it has read `read`, on a node with this tag and clock.
fn plain(read: &SiblingSet, what: What, tag: u64, now_ms: u64) -> SiblingSet {
    let mut key = Key::of(read, now_ms);
    key.take(&step(what));
    let change = key.change(read).unwrap();
    let stamp = Stamp::from_millis(now_ms).max(change.above.next());
    let siblings = change.leaves.into_iter().map(|leaf| leaf.sibling(stamp));
    let minted =
        Minter::new(tag).mint_exactly(None, (&change.covers, &[]), siblings, &change.counts);
    minted.unwrap().delta
}

/// A plain SET that has read nothing.
fn set(value: &'static str, tag: u64, now_ms: u64) -> SiblingSet {
    plain(&SiblingSet::new(), What::Set(value.into(), Until::Ever), tag, now_ms)
}

fn value(set: &SiblingSet) -> Option<Bytes> {
    Key::of(set, NOW_MS).value()
}

#[test]
fn an_open_proposal_is_hidden_and_only_the_highest_is_adopted() {
    let old = set("a", 10, NOW_MS);
    let low = old.merge(&propose(ballot(1, 1), &old, append("b")).open());
    let high = old.merge(&propose(ballot(2, 2), &old, append("c")).open());
    assert_eq!(value(&high).unwrap(), "a");
    let adopted = draft(ballot(3, 3), &[&low, &high]);
    assert!(adopted.is_changed());
    assert_eq!(value(adopted.set()).unwrap(), "ac");

    let committed = propose(ballot(2, 2), &old, What::Look).committed();
    let passed_over = draft(ballot(3, 3), &[&low, &committed]);
    assert!(!passed_over.is_changed());
    assert_eq!(value(passed_over.set()).unwrap(), "a");
}

#[test]
fn a_receipt_names_the_attempt_that_was_included_until_it_is_evicted() {
    let attempts = [ballot(1, 1), ballot(2, 1)];
    let receipt =
        |set: &SiblingSet, attempts: &[Ballot]| draft(ballot(99, 1), &[set]).receipt(attempts);
    let mut set = SiblingSet::new();
    assert_eq!(receipt(&set, &attempts), Receipt::Absent);
    set = propose(attempts[0], &set, append("a")).open();
    for rival in 3..RECEIPTS_MAX as u64 + 3 {
        assert_eq!(receipt(&set, &attempts), Receipt::Included(0));
        assert_eq!(receipt(&set, &attempts[1..]), Receipt::Absent, "of an earlier batch");
        set = propose(ballot(rival, rival), &set, What::Look).committed();
    }
    assert_eq!(receipt(&set, &attempts), Receipt::Forgotten);
    assert_eq!(receipt(&set, &[ballot(4, 1)]), Receipt::Absent, "it would still be there");
    assert_eq!(receipt(&set, &[]), Receipt::Absent);
}

#[test]
fn the_shortcut_needs_every_owner_with_the_same_committed_set_and_no_change() {
    let is_settled = |sets: &[&SiblingSet]| draft(ballot(9, 1), sets).is_settled(&encoded(sets), 3);
    let (old, new) = (set("a", 10, NOW_MS), set("b", 20, NOW_MS));
    let open = old.merge(&propose(ballot(1, 1), &old, What::Look).open());
    assert!(is_settled(&[&old, &old, &old]));
    assert!(!is_settled(&[&old, &old]));
    assert!(!is_settled(&[&old, &old, &new]));
    assert!(!is_settled(&[&open, &open, &open]));
    let mut changed = draft(ballot(9, 1), &[&old]);
    changed.update(|key| key.take(&step(append("b"))));
    assert!(!changed.is_settled(&encoded(&[&old, &old, &old]), 3));
}

#[test]
fn atomic_writes_rank_directly_after_what_they_read() {
    let read = set("a", 10, NOW_MS - 5);
    let first = propose(ballot(1, 1), &read, append("b")).committed();
    let second = propose(ballot(2, 2), &first, append("c")).committed();
    for (tag, now_ms, shown) in
        [(5, NOW_MS - 5, "abc"), (20, NOW_MS - 5, "x"), (5, NOW_MS - 4, "x")]
    {
        assert_eq!(value(&second.merge(&set("x", tag, now_ms))).unwrap(), shown);
    }
    assert_eq!(second.outranks(&read), None, "the SET that they read is not repeated");
    assert!(second.outranks(&set("x", 5, NOW_MS - 5)).is_some());
    assert_eq!((second.context().rows().count(), second.context().cloud().count()), (2, 0));
}

#[test]
fn a_ttl_that_was_read_does_not_lift_a_write_above_a_concurrent_set() {
    let old = set("a", 10, NOW_MS - 9);
    let read = old.merge(&plain(&old, What::Live(Until::Time(2 * NOW_MS)), 20, NOW_MS - 1));
    let written = propose(ballot(1, 1), &read, append("b")).committed();
    assert_eq!(Key::of(&written, NOW_MS).ends_ms(), Some(2 * NOW_MS));
    assert_eq!(value(&written.merge(&set("x", 30, NOW_MS - 5))).unwrap(), "x");
}

#[test]
fn a_write_lags_a_window_at_most_and_so_beats_a_tombstone_that_is_being_erased() {
    let tombstone = plain(&SiblingSet::new(), What::Delete, 10, NOW_MS - WINDOW_MAX_MS - 1);
    for read in [SiblingSet::new(), set("a", 20, 1)] {
        let written = propose(ballot(1, 1), &read, What::Set("b".into(), Until::Ever)).committed();
        assert_eq!(written.top().unwrap().1.stamp.millis(), NOW_MS - WINDOW_MAX_MS);
        assert_eq!(value(&written.merge(&tombstone)).unwrap(), "b");
    }
}

#[test]
fn dots_are_not_used_again_after_a_fold_or_an_erase() {
    let dot = |set: &SiblingSet| set.top().unwrap().0;
    let first = propose(ballot(1, 1), &SiblingSet::new(), append("a")).committed();
    let folded = SiblingSet::new().with_register(first.register().cloned());
    let next = propose(ballot(2, 1), &folded, append("b")).committed();
    assert_eq!(dot(&next), dot(&first).actor.dot(2));
    let after_erase = propose(ballot(2, 1), &SiblingSet::new(), append("b")).committed();
    assert_ne!(dot(&after_erase).actor, dot(&first).actor);
}

#[test]
fn a_round_deletes_what_has_expired_also_for_slower_clocks() {
    let value = Sibling::value(Stamp::from_millis(NOW_MS - 9), "lock");
    let (dot, lock) =
        (Actor { tag: 1, serial: 0 }.dot(1), Sibling { expires_ms: Some(NOW_MS), ..value });
    let promised = encoded(&[&SiblingSet::delta(Context::new(), dot, lock)]);
    for keeps_siblings in [false, true] {
        let at =
            |now_ms| Draft::new(ballot(1, 1), &promised, Terms { keeps_siblings, now_ms, ..TERMS });
        assert!(!at(NOW_MS - 1).unwrap().is_changed());
        let expired = at(NOW_MS).unwrap();
        assert!(expired.is_changed() && expired.set().shows_nothing(NOW_MS - 1));
        assert!(!draft(ballot(2, 1), &[&expired.propose().committed()]).is_changed());
    }
}

#[test]
fn a_value_whose_ttl_is_over_when_it_is_written_is_deleted_too() {
    for keeps_siblings in [false, true] {
        let mut draft = Draft::new(ballot(1, 1), &[], Terms { keeps_siblings, ..TERMS }).unwrap();
        let payload = Payload::Value { bytes: "late".into(), content_type: None };
        draft.write(Context::new(), vec![Leaf { payload, ends_ms: Some(NOW_MS), stamp: None }]);
        assert!(draft.set().shows_nothing(NOW_MS - 1));
    }
}

/// Why reclaim may erase what has only expired, whether or not any command is atomic.
#[test]
fn expired_members_stay_expired_after_a_partial_erase() {
    let added = plain(&SiblingSet::new(), What::Members(vec!["old".into()]), 10, 1);
    let expired = added.merge(&plain(&added, What::Live(Until::Time(3)), 20, 2));
    let after_erase = plain(&SiblingSet::new(), What::Delete, 30, NOW_MS);
    assert!(expired.shows_nothing(NOW_MS) && expired.merge(&after_erase).shows_nothing(NOW_MS));
    let deleted = draft(ballot(1, 1), &[&expired]).propose().committed();
    assert!(deleted.merge(&after_erase).shows_nothing(NOW_MS));
}

#[test]
fn a_write_among_siblings_replaces_what_it_read_and_has_the_time_of_the_clock() {
    let (read, concurrent) = (set("a", 10, 1), set("b", 20, 1));
    let terms = Terms { keeps_siblings: true, ..TERMS };
    let mut draft = Draft::new(ballot(1, 1), &encoded(&[&read]), terms).unwrap();
    let payload = Payload::Value { bytes: "c".into(), content_type: None };
    let dot =
        draft.write(read.context().clone(), vec![Leaf { payload, ends_ms: None, stamp: None }]);
    let merged = draft.propose().committed().merge(&read).merge(&concurrent);
    assert_eq!(merged.siblings().len(), 2);
    assert_eq!(merged.siblings()[&dot].stamp.millis(), NOW_MS);
}

#[test]
fn a_round_after_a_clear_sees_nothing_from_before() {
    let old = propose(ballot(1, 1), &SiblingSet::new(), append("a"));
    let promised = encoded(&[&old.open(), &old.committed()]);
    let draft = Draft::new(ballot(2, 1), &promised, Terms { incarnation: 7, ..TERMS }).unwrap();
    assert!(draft.set().is_empty());
    assert_eq!(draft.receipt(&[ballot(1, 1)]), Receipt::Absent);
    let proposal = draft.propose();
    assert_eq!((proposal.open().incarnation(), proposal.committed().incarnation()), (7, 7));
}

/// A counter is reset, and then incremented. A round that began earlier reads the increment, but not the reset.
#[test]
fn an_atomic_increment_leaves_plain_increments_to_a_concurrent_reset() {
    for field in [None, Some(Bytes::from("field"))] {
        let write = |number: &'static str| match field.clone() {
            None => What::Set(number.into(), Until::Ever),
            Some(name) => What::Fields(vec![(name, number.into())]),
        };
        let number = |set: &SiblingSet| {
            let key = Key::of(set, NOW_MS);
            key.value().or_else(|| key.parts().next().map(|(_, value)| value)).unwrap()
        };
        let old = plain(&SiblingSet::new(), write("100"), 10, NOW_MS - 3);
        let reset = plain(&old, write("0"), 20, NOW_MS - 2);
        let increment = plain(&reset, What::Add(field.clone(), 1), 30, NOW_MS - 1);
        let read = old.merge(&increment);
        let atomic = propose(ballot(1, 1), &read, What::Add(field.clone(), 10)).committed();
        assert_eq!(number(&atomic), "111");
        assert_eq!(number(&atomic.merge(&reset)), "1");
        let replaced = propose(ballot(2, 1), &atomic, write("7")).committed();
        assert_eq!(number(&replaced.merge(&increment)), "7");
    }
}

#[test]
fn an_atomic_increment_writes_the_whole_sum_where_the_text_alone_would_overflow() {
    let old = set("9223372036854775807", 10, NOW_MS);
    let read = old.merge(&plain(&old, What::Add(None, -5), 20, NOW_MS));
    let written = propose(ballot(1, 1), &read, What::Add(None, 2)).committed();
    assert_eq!(value(&written.merge(&read)).unwrap(), "9223372036854775804");
}
