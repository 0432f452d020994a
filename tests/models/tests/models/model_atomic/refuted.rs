//! Mutation tests: with any one rule disabled, some random history must violate a guarantee.
//!
//! Each search begins at the seed that last found a violation. Some violations are as rare as one
//! in 100,000 histories, so after a change to the schedules a search may take minutes. It then
//! prints the new seed, which should replace the last argument of its `assert_refuted` call.

use super::checker::Failure;
use super::rules::Mutation::{self, *};
use super::rules::*;
use super::run_history;

const HISTORIES_MAX: u64 = 500_000;

fn assert_refuted(mutation: Mutation, family: &Family, first_seed: u64) {
    let is_violated = |seed: &u64| {
        let verdict = run_history(family, mutation, *seed);
        matches!(verdict, Err(Failure::NotLinearizable | Failure::Element(_)))
    };
    let seed = (first_seed..first_seed + HISTORIES_MAX).find(is_violated);
    let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is not refuted"));
    println!("{mutation:?}: refuted in {} by seed {seed}", family.name);
    assert_eq!(run_history(family, Mutation::None, seed), Ok(()), "it also fails unmutated");
}

#[test]
fn votes_must_come_from_owners_that_keep_promises() {
    assert_refuted(AcceptBelowPromise, &STRINGS, 0);
    assert_refuted(RepairedProposalVotes, &STRINGS, 9885);
    assert_refuted(FallbackVotes, &STRINGS, 15);
    assert_refuted(NoFloor, &STRINGS, 128);
    assert_refuted(NoCeiling, &STRINGS, 27);
}

#[test]
fn rounds_must_read_and_propose_the_whole_state() {
    assert_refuted(IgnoreOpenProposal, &STRINGS, 0);
    assert_refuted(ProposeChangeOnly, &COUNTERS, 148);
    assert_refuted(SkipPrepare, &MIXED, 97);
    assert_refuted(ShortcutAtMajority, &STRINGS, 1501);
    assert_refuted(ExpiryNotWritten, &LOCKS, 5);
}

#[test]
fn writes_must_be_synced_before_visible_or_acknowledged() {
    assert_refuted(VisibleAtAccept, &STRINGS, 22);
    assert_refuted(RespondBeforeCommit, &STRINGS, 28);
    assert_refuted(AcceptUnsynced, &STRINGS, 282);
    assert_refuted(CommitUnsynced, &STRINGS, 31);
}

#[test]
fn retries_must_recognize_their_earlier_attempts() {
    assert_refuted(NoReceipts, &STRINGS, 1);
    assert_refuted(LastAttemptOnly, &STRINGS, 77);
    assert_refuted(ForgottenIsAbsent, &RECEIPTS, 49);
    assert_refuted(ConcurrentBatches, &STRINGS, 1);
}

#[test]
fn moves_and_lost_disks_must_keep_chosen_values() {
    assert_refuted(BallotWithoutVersion, &MOVES, 20741);
    assert_refuted(AcceptUnderNewerVersion, &MOVES, 96474);
    assert_refuted(CopyWithoutRegister, &MOVES, 189);
    assert_refuted(AcceptAtOldOwnerOnly, &MOVES, 29);
    assert_refuted(LostDiskVotes, &MOVES, 44);
    assert_refuted(ResizeWithoutJointQuorum, &RESIZES, 181);
}

#[test]
fn reclaim_must_spare_proposals_and_receipts() {
    assert_refuted(EraseOpenProposal, &ABANDONED, 35979);
    assert_refuted(PruneOpenProposal, &MEMBERS, 27);
    assert_refuted(NoTimeline, &TYPES, 121634);
    assert_refuted(RetryInFreshGeneration, &RECLAIM, 58);
}

#[test]
fn atomic_writes_must_rank_directly_after_the_value_read() {
    assert_refuted(RankByClock, &MIXED, 28);
    assert_refuted(RankByNextTimestamp, &MIXED, 260);
    assert_refuted(RankWithoutOrigin, &MIXED, 2934);
    assert_refuted(RankAfterTtl, &PLAIN_EXPIRE, 923);
    assert_refuted(RankWithoutWindow, &RECLAIM, 21);
}

#[test]
fn plain_set_must_learn_of_outranking_siblings() {
    assert_refuted(SilentWhenCovered, &PLAIN, 438);
    assert_refuted(SetSkipsReadQuorum, &PLAIN, 5865);
}
