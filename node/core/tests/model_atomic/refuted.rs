//! Each rule left out, and a history that then breaks a promise.
//!
//! The search begins at the seed that did so last. Some breaks are as rare as one in 100,000 histories, so after a change to the
//! schedules it may take minutes; it prints the seed to put here.

use super::history;
use super::judge::Failure;
use super::rules::Weakness::{self, *};
use super::rules::*;

const HISTORIES_MAX: u64 = 500_000;

fn refuted(weakness: Weakness, family: &Family, first: u64) {
    let breaks = |seed: &u64| {
        let verdict = history(family, weakness, *seed);
        matches!(verdict, Err(Failure::NotLinearizable | Failure::Element(_)))
    };
    let seed = (first..first + HISTORIES_MAX).find(breaks);
    let seed = seed.unwrap_or_else(|| panic!("{weakness:?} is not refuted"));
    println!("{weakness:?}: refuted in {} by seed {seed}", family.name);
    assert_eq!(history(family, Weakness::None, seed), Ok(()), "it fails with the rule too");
}

#[test]
fn a_vote_needs_an_owner_that_keeps_its_promise() {
    refuted(AcceptBelowPromise, &STRINGS, 0);
    refuted(CarriedCopyVotes, &STRINGS, 9885);
    refuted(FallbackVotes, &STRINGS, 15);
    refuted(NoFloor, &STRINGS, 128);
    refuted(NoCeiling, &STRINGS, 27);
}

#[test]
fn a_round_must_read_and_propose_everything() {
    refuted(IgnoreOpenProposal, &STRINGS, 0);
    refuted(ProposeChangeOnly, &COUNTERS, 148);
    refuted(SkipPrepare, &MIXED, 97);
    refuted(ShortcutAtMajority, &STRINGS, 1501);
    refuted(ExpiryNotWritten, &LOCKS, 5);
}

#[test]
fn a_write_is_shown_and_answered_only_after_synced_phases() {
    refuted(ShowAtAccept, &STRINGS, 22);
    refuted(AnswerBeforeCommit, &STRINGS, 28);
    refuted(AcceptUnsynced, &STRINGS, 282);
    refuted(CommitUnsynced, &STRINGS, 31);
}

#[test]
fn a_retry_must_recognize_its_earlier_attempts() {
    refuted(NoReceipts, &STRINGS, 1);
    refuted(LastAttemptOnly, &STRINGS, 77);
    refuted(ForgottenIsAbsent, &RECEIPTS, 49);
    refuted(ConcurrentBatches, &STRINGS, 1);
}

#[test]
fn moves_and_lost_disks_must_keep_what_was_chosen() {
    refuted(BallotWithoutVersion, &MOVES, 20741);
    refuted(AcceptUnderNewerVersion, &MOVES, 96474);
    refuted(CopyWithoutRegister, &MOVES, 189);
    refuted(AcceptAtOldHolderAlone, &MOVES, 29);
    refuted(LostDiskVotes, &MOVES, 44);
}

#[test]
fn reclaim_must_spare_proposals_and_receipts() {
    refuted(EraseOpenProposal, &ABANDONED, 35979);
    refuted(FoldOpenProposal, &MEMBERS, 27);
    refuted(NoTimeline, &TYPES, 121634);
    refuted(RetryInFreshGeneration, &RECLAIM, 58);
}

#[test]
fn an_atomic_write_must_rank_directly_after_what_it_read() {
    refuted(RankByClock, &MIXED, 28);
    refuted(RankByNextStamp, &MIXED, 260);
    refuted(RankWithoutOrigin, &MIXED, 2934);
    refuted(RankAfterTtl, &PLAIN_EXPIRE, 923);
    refuted(RankWithoutWindow, &RECLAIM, 21);
}

#[test]
fn a_plain_set_must_hear_what_outranks_it() {
    refuted(SilentWhenCovered, &PLAIN, 438);
    refuted(SetHearsNoReaders, &PLAIN, 5865);
}
