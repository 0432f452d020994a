//! Tests each rule of promises and drafts separately. The `model_atomic` tests check them together.

mod reuse;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::redis::{Condition, Expiry, KeyCommand, KeyOp, PendingEntry, RedisKey};
use crate::version::register::RECEIPTS_MAX;
use crate::version::{
    Actor, Ballot, Context, DotAllocator, Payload, Sibling, SiblingSet, Timestamp,
};

const NOW_MS: u64 = 100_000;
const PARAMS: RoundParams = RoundParams {
    incarnation: 0,
    keeps_siblings: false,
    now_ms: NOW_MS,
    window_ms: WINDOW_MAX_MS,
    allows_timeline: true,
    large_bytes: None,
};

fn ballot(round: u64, proposer: u64) -> Ballot {
    Ballot { version: 1, round, proposer }
}

fn promises(capacity: usize) -> Promises {
    let mut promises = Promises::new(0, capacity);
    promises.set_durable_ceiling(1_000);
    promises
}

#[test]
fn vote_rejects_ballots_below_the_promise_or_record() {
    let mut promises = promises(4);
    assert_eq!(promises.vote(1, ballot(5, 2), None), Ok(()));
    assert_eq!(
        promises.vote(1, ballot(5, 2), Some(ballot(5, 2))),
        Ok(()),
        "a repeated accept of the promised ballot"
    );
    assert_eq!(promises.vote(1, ballot(5, 1), None), Err(VoteRejection::Preempted { round: 5 }));
    assert_eq!(promises.vote(2, ballot(3, 1), None), Ok(()), "another slot");
    let repaired = Some(ballot(9, 1));
    assert_eq!(
        promises.vote(1, ballot(8, 1), repaired),
        Err(VoteRejection::Preempted { round: 9 })
    );
    assert_eq!(promises.vote(1, ballot(6, 1), None), Ok(()), "a rejection promises nothing");
    assert_eq!(promises.vote(1, Ballot { version: 2, ..ballot(1, 1) }, repaired), Ok(()));
    assert_eq!(promises.next_round(), 10);
}

#[test]
fn evicted_promise_still_rejects_lower_ballots() {
    let mut promises = promises(1);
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
fn busy_keys_do_not_evict_the_promise_of_a_colliding_key() {
    let mut promises = promises(64);
    promises.vote(1, ballot(1, 1), None).unwrap();
    for round in 2..100 {
        promises.vote(65 + round % 7 * 64, ballot(round, 2), None).unwrap();
    }
    assert_eq!(promises.vote(1, ballot(1, 1), None), Ok(()), "its late accept");
}

#[test]
fn evicted_promise_holds_after_a_newer_version_lowers_the_round_of_another_key() {
    let mut promises = promises(2);
    for key in 1..=3 {
        promises.vote(key, ballot(10 + key, 1), None).unwrap();
    }
    promises.vote(2, Ballot { version: 2, ..ballot(1, 1) }, None).unwrap();
    assert!(promises.vote(1, ballot(10, 1), None).is_err());
}

proptest! {
    #[test]
    fn no_eviction_breaks_a_promise(
        capacity in 1..20_usize,
        votes in prop::collection::vec((0..24_usize, 1..12_u64, 0..3_u64), 0..300),
    ) {
        let (mut promises, mut promised) = (promises(capacity), [Ballot::default(); 24]);
        for (time, (key, lead, proposer)) in (0..).zip(votes) {
            let ballot = ballot(time / 8 + lead, proposer);
            if promises.vote(key as u64, ballot, None).is_ok() {
                prop_assert!(ballot >= promised[key]);
                promised[key] = ballot;
            } else {
                prop_assert!(promised.iter().any(|other| other.round >= ballot.round));
            }
        }
    }
}

#[test]
fn ceiling_limits_promises_and_becomes_floor_after_restart() {
    let mut promises = Promises::new(0, 1);
    assert_eq!(promises.vote(1, ballot(5, 1), None), Err(VoteRejection::AboveCeiling));
    let ceiling = promises.ceiling_for(5).unwrap();
    promises.set_durable_ceiling(ceiling);
    promises.set_durable_ceiling(1);
    assert_eq!(promises.ceiling_for(ceiling), None);
    assert_eq!(promises.vote(1, ballot(ceiling, 1), None), Ok(()));

    let mut restarted = Promises::new(ceiling, 1);
    let rejected = restarted.vote(1, ballot(ceiling, 2), None);
    assert_eq!(rejected, Err(VoteRejection::Preempted { round: ceiling }));
    let round = restarted.next_round();
    restarted.set_durable_ceiling(restarted.ceiling_for(round).unwrap());
    assert_eq!(restarted.vote(1, ballot(round, 2), None), Ok(()));
}

fn cloned(sets: &[&SiblingSet]) -> Vec<SiblingSet> {
    sets.iter().copied().cloned().collect()
}

fn draft(ballot: Ballot, promised: &[&SiblingSet]) -> Draft {
    Draft::new(ballot, &cloned(promised), Default::default(), PARAMS)
}

fn command(op: KeyOp) -> KeyCommand {
    KeyCommand { op, condition: Condition::Always, return_value: false }
}

fn append(text: &'static str) -> KeyOp {
    KeyOp::WriteRange(None, text.into())
}

fn propose(ballot: Ballot, read: &SiblingSet, op: KeyOp) -> Proposal {
    let mut draft = draft(ballot, &[read]);
    draft.update(|key| key.apply(&command(op)));
    draft.record_receipt();
    draft.propose()
}

/// Returns the delta of a non-atomic command that has read `read`, on a node with this actor tag
/// and clock.
fn plain_write(read: &SiblingSet, op: KeyOp, tag: u64, now_ms: u64) -> SiblingSet {
    let mut key = RedisKey::from_set(read, now_ms);
    key.apply(&command(op));
    let change = key.into_change(read).unwrap();
    let timestamp = Timestamp::from_millis(now_ms).max(change.timestamp_floor.next());
    let siblings = change.entries.into_iter().map(|leaf| leaf.into_sibling(timestamp));
    let local_write = DotAllocator::new(tag).write_exact(
        None,
        (&change.covers, &[]),
        siblings,
        &change.increments,
    );
    local_write.unwrap().delta
}

/// Returns the delta of a blind, non-atomic SET.
fn set(value: &'static str, tag: u64, now_ms: u64) -> SiblingSet {
    plain_write(&SiblingSet::new(), KeyOp::Set(value.into(), Expiry::Never), tag, now_ms)
}

fn value(set: &SiblingSet) -> Option<Bytes> {
    RedisKey::from_set(set, NOW_MS).value()
}

#[test]
fn open_proposals_are_hidden_and_the_highest_is_adopted() {
    let old = set("a", 10, NOW_MS);
    let low = old.merge(&propose(ballot(1, 1), &old, append("b")).open());
    let high = old.merge(&propose(ballot(2, 2), &old, append("c")).open());
    assert_eq!(value(&high).unwrap(), "a");
    let adopted = draft(ballot(3, 3), &[&low, &high]);
    assert!(adopted.is_changed());
    assert_eq!(value(adopted.set()).unwrap(), "ac");

    let committed = propose(ballot(2, 2), &old, KeyOp::Get).committed();
    let passed_over = draft(ballot(3, 3), &[&low, &committed]);
    assert!(!passed_over.is_changed());
    assert_eq!(value(passed_over.set()).unwrap(), "a");
}

#[test]
fn receipt_identifies_the_included_attempt_until_evicted() {
    let attempts = [ballot(1, 1), ballot(2, 1)];
    let receipt =
        |set: &SiblingSet, attempts: &[Ballot]| draft(ballot(99, 1), &[set]).receipt(attempts);
    let mut set = SiblingSet::new();
    assert_eq!(receipt(&set, &attempts), ReceiptStatus::Absent);
    set = propose(attempts[0], &set, append("a")).open();
    for rival in 3..RECEIPTS_MAX as u64 + 3 {
        assert_eq!(receipt(&set, &attempts), ReceiptStatus::Included(0));
        assert_eq!(
            receipt(&set, &attempts[1..]),
            ReceiptStatus::Absent,
            "the receipt belongs to an earlier batch"
        );
        set = propose(ballot(rival, rival), &set, KeyOp::Get).committed();
    }
    assert_eq!(receipt(&set, &attempts), ReceiptStatus::Forgotten);
    assert_eq!(
        receipt(&set, &[ballot(4, 1)]),
        ReceiptStatus::Absent,
        "this attempt is too recent to have been evicted"
    );
    assert_eq!(receipt(&set, &[]), ReceiptStatus::Absent);
}

#[test]
fn fast_path_needs_all_owners_identical_and_no_change() {
    let is_settled = |sets: &[&SiblingSet]| {
        draft(ballot(9, 1), sets).is_final_without_proposal(&cloned(sets), 3)
    };
    let (old, new) = (set("a", 10, NOW_MS), set("b", 20, NOW_MS));
    let open = old.merge(&propose(ballot(1, 1), &old, KeyOp::Get).open());
    assert!(is_settled(&[&old, &old, &old]));
    assert!(!is_settled(&[&old, &old]));
    assert!(!is_settled(&[&old, &old, &new]));
    assert!(!is_settled(&[&open, &open, &open]));
    let mut changed = draft(ballot(9, 1), &[&old]);
    changed.update(|key| key.apply(&command(append("b"))));
    assert!(!changed.is_final_without_proposal(&cloned(&[&old, &old, &old]), 3));
}

#[test]
fn atomic_writes_rank_directly_after_the_value_read() {
    let read = set("a", 10, NOW_MS - 5);
    let first = propose(ballot(1, 1), &read, append("b")).committed();
    let second = propose(ballot(2, 2), &first, append("c")).committed();
    for (tag, now_ms, expected) in
        [(5, NOW_MS - 5, "abc"), (20, NOW_MS - 5, "x"), (5, NOW_MS - 4, "x")]
    {
        assert_eq!(value(&second.merge(&set("x", tag, now_ms))).unwrap(), expected);
    }
    assert_eq!(second.outranks(&read), None, "the SET that they read is not repeated");
    assert!(second.outranks(&set("x", 5, NOW_MS - 5)).is_some());
    assert_eq!((second.context().rows().count(), second.context().cloud().count()), (2, 0));
}

#[test]
fn ttl_does_not_rank_atomic_write_above_concurrent_set() {
    let old = set("a", 10, NOW_MS - 9);
    let read =
        old.merge(&plain_write(&old, KeyOp::SetExpiry(Expiry::At(2 * NOW_MS)), 20, NOW_MS - 1));
    let written = propose(ballot(1, 1), &read, append("b")).committed();
    assert_eq!(RedisKey::from_set(&written, NOW_MS).expires_ms(), Some(2 * NOW_MS));
    assert_eq!(value(&written.merge(&set("x", 30, NOW_MS - 5))).unwrap(), "x");
}

#[test]
fn timestamp_window_lets_writes_outrank_old_tombstones() {
    let tombstone = plain_write(&SiblingSet::new(), KeyOp::Delete, 10, NOW_MS - WINDOW_MAX_MS - 1);
    for read in [SiblingSet::new(), set("a", 20, 1)] {
        let written =
            propose(ballot(1, 1), &read, KeyOp::Set("b".into(), Expiry::Never)).committed();
        assert_eq!(written.top().unwrap().1.timestamp.millis(), NOW_MS - WINDOW_MAX_MS);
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
fn round_deletes_expired_values_even_for_slower_clocks() {
    let value = Sibling::value(Timestamp::from_millis(NOW_MS - 9), "lock");
    let (dot, lock) =
        (Actor { tag: 1, serial: 0 }.dot(1), Sibling { expires_ms: Some(NOW_MS), ..value });
    let promised = cloned(&[&SiblingSet::delta(Context::new(), dot, lock)]);
    for keeps_siblings in [false, true] {
        let draft_at = |now_ms| {
            Draft::new(
                ballot(1, 1),
                &promised,
                Default::default(),
                RoundParams { keeps_siblings, now_ms, ..PARAMS },
            )
        };
        assert!(!draft_at(NOW_MS - 1).is_changed());
        let expired = draft_at(NOW_MS);
        assert!(expired.is_changed() && expired.set().is_invisible(NOW_MS - 1));
        assert!(!draft(ballot(2, 1), &[&expired.propose().committed()]).is_changed());
    }
}

#[test]
fn write_of_already_expired_value_deletes_it() {
    for keeps_siblings in [false, true] {
        let mut draft = Draft::new(
            ballot(1, 1),
            &[],
            Default::default(),
            RoundParams { keeps_siblings, ..PARAMS },
        );
        let payload = Payload::Value { bytes: "late".into(), content_type: None };
        draft.write(
            Context::new(),
            vec![PendingEntry { payload, expires_ms: Some(NOW_MS), timestamp: None }],
        );
        assert!(draft.set().is_invisible(NOW_MS - 1));
    }
}

/// Reclaim relies on this to erase expired values without writing a tombstone first, with or
/// without atomic commands.
#[test]
fn expired_members_stay_expired_after_a_partial_erase() {
    let added = plain_write(&SiblingSet::new(), KeyOp::AddMembers(vec!["old".into()]), 10, 1);
    let expired = added.merge(&plain_write(&added, KeyOp::SetExpiry(Expiry::At(3)), 20, 2));
    let after_erase = plain_write(&SiblingSet::new(), KeyOp::Delete, 30, NOW_MS);
    assert!(expired.is_invisible(NOW_MS) && expired.merge(&after_erase).is_invisible(NOW_MS));
    let deleted = draft(ballot(1, 1), &[&expired]).propose().committed();
    assert!(deleted.merge(&after_erase).is_invisible(NOW_MS));
}

#[test]
fn sibling_mode_write_replaces_its_context_with_current_timestamp() {
    let (read, concurrent) = (set("a", 10, 1), set("b", 20, 1));
    let params = RoundParams { keeps_siblings: true, ..PARAMS };
    let mut draft = Draft::new(ballot(1, 1), &cloned(&[&read]), Default::default(), params);
    let payload = Payload::Value { bytes: "c".into(), content_type: None };
    let dot = draft.write(
        read.context().clone(),
        vec![PendingEntry { payload, expires_ms: None, timestamp: None }],
    );
    let merged = draft.propose().committed().merge(&read).merge(&concurrent);
    assert_eq!(merged.siblings().len(), 2);
    assert_eq!(merged.siblings()[&dot].timestamp.millis(), NOW_MS);
}

#[test]
fn round_after_clear_ignores_the_old_incarnation() {
    let old = propose(ballot(1, 1), &SiblingSet::new(), append("a"));
    let promised = cloned(&[&old.open(), &old.committed()]);
    let draft = Draft::new(
        ballot(2, 1),
        &promised,
        Default::default(),
        RoundParams { incarnation: 7, ..PARAMS },
    );
    assert!(draft.set().is_empty());
    assert_eq!(draft.receipt(&[ballot(1, 1)]), ReceiptStatus::Absent);
    let proposal = draft.propose();
    assert_eq!((proposal.open().incarnation(), proposal.committed().incarnation()), (7, 7));
}

/// A counter is reset and then incremented. An earlier Paxos round reads only the increment.
#[test]
fn atomic_increment_keeps_plain_increments_across_concurrent_reset() {
    for field in [None, Some(Bytes::from("field"))] {
        let write = |number: &'static str| match field.clone() {
            None => KeyOp::Set(number.into(), Expiry::Never),
            Some(name) => KeyOp::SetFields(vec![(name, number.into())]),
        };
        let number = |set: &SiblingSet| {
            let key = RedisKey::from_set(set, NOW_MS);
            key.value().or_else(|| key.elements().next().map(|(_, value)| value)).unwrap()
        };
        let old = plain_write(&SiblingSet::new(), write("100"), 10, NOW_MS - 3);
        let reset = plain_write(&old, write("0"), 20, NOW_MS - 2);
        let increment = plain_write(&reset, KeyOp::IncrBy(field.clone(), 1), 30, NOW_MS - 1);
        let read = old.merge(&increment);
        let atomic = propose(ballot(1, 1), &read, KeyOp::IncrBy(field.clone(), 10)).committed();
        assert_eq!(number(&atomic), "111");
        assert_eq!(number(&atomic.merge(&reset)), "1");
        let replaced = propose(ballot(2, 1), &atomic, write("7")).committed();
        assert_eq!(number(&replaced.merge(&increment)), "7");
    }
}

#[test]
fn atomic_increment_writes_total_when_base_would_overflow() {
    let old = set("9223372036854775807", 10, NOW_MS);
    let read = old.merge(&plain_write(&old, KeyOp::IncrBy(None, -5), 20, NOW_MS));
    let written = propose(ballot(1, 1), &read, KeyOp::IncrBy(None, 2)).committed();
    assert_eq!(value(&written.merge(&read)).unwrap(), "9223372036854775804");
}

#[test]
fn fork_yields_to_atomic_writes_and_ranks_below_plain_ones() {
    let base = propose(ballot(1, 1), &SiblingSet::new(), append("a")).committed();
    let mut fork = draft(ballot(2, 1), &[&base]).fork();
    fork.draft.update(|key| key.apply(&command(append("b"))));
    let joined = |between: &SiblingSet| {
        let mut later = Draft::without_expiry(
            ballot(4, 1),
            &cloned(&[&base, between]),
            Default::default(),
            PARAMS,
        );
        (later.join(&fork), later.key().value().unwrap())
    };
    assert_eq!(joined(&base), (true, "ab".into()));
    assert_eq!(
        joined(&propose(ballot(3, 2), &base, append("c")).committed()),
        (false, "ac".into())
    );
    let set = plain_write(&base, KeyOp::Set("plain".into(), Expiry::Never), 7, NOW_MS);
    assert_eq!(joined(&set), (true, "plain".into()));
}
