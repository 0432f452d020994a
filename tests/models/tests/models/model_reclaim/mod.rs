//! Model of reclaim by generations: can a deleted value come back, or a newer one get lost?
//!
//! Two or three owners (*holders*) store one key whose value was deleted. Another member relays
//! data, acts as a fallback, leaves or joins. Messages with replica data arrive late and
//! repeatedly. Holders repair each other, crash, lose a file, and are rolled back. `rules` has the
//! variants of the rules, `world` the protocol, built on the production functions of
//! `kvasir_core::reclaim`, and `invariants` the properties to check.
//!
//! Every weakened rule must cause a violation, which shows that the model can detect such mistakes.
//! The production rules are then checked with one or two kinds of fault at a time. Each search
//! prints how many states it explored and whether it was complete. `KVASIR_MODEL_SCALE=n`
//! (default 1) enlarges the searches.
//!
//! Two production rules are not needed within these bounds, so no search fails without them: that
//! confirmations and reports refer to the same cluster document, and that a new member waits for
//! half of the others.

mod initial;
mod invariants;
mod rules;
mod world;

use kvasir_core::reclaim::GenerationMargins;
use kvasir_models::explore::{Verdict, search};
use rules::{Bounds, InitialState, RelayGeneration, Rules};
use world::Reclaim;

fn scale() -> usize {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn run(name: &str, rules: Rules, bounds: Bounds, states: usize) -> Verdict {
    let started = std::time::Instant::now();
    let verdict = search(&Reclaim { rules, bounds }, states);
    println!("{name}: {verdict} ({:.1?})", started.elapsed());
    verdict
}

/// Asserts that the search finds a trace in which the deleted value comes back.
fn assert_refuted(name: &str, rules: Rules, bounds: Bounds) {
    let verdict = run(name, rules, bounds, 6_000_000);
    let Verdict::Violated { reason, .. } = &verdict else { panic!("{name}: {verdict}") };
    assert!(reason.contains("is back"), "{name}: {verdict}");
}

/// Asserts that a complete search finds no violation under the production rules.
fn assert_holds(name: &str, bounds: Bounds) {
    let verdict = run(name, Rules::PRODUCTION, bounds, 60_000_000);
    assert!(verdict.is_complete(), "{name}: {verdict}");
}

const FAULT_FREE: Bounds = Bounds::FAULT_FREE;
const PRODUCTION: Rules = Rules::PRODUCTION;
/// A message with the deleted value is in flight, and one more message may be sent.
const LATE: Bounds = Bounds { start: InitialState::DeletedAndLate, messages: 2, ..FAULT_FREE };
const RELAY: Bounds = Bounds { relay: true, messages: 2, ..FAULT_FREE };
const FALLBACK: Bounds = Bounds { fallback: true, generations: 7, ..FAULT_FREE };
const RESTORE: Bounds = Bounds { messages: 2, restores: 1, ..FAULT_FREE };

const FOLD: Bounds = Bounds { folds: true, ..FAULT_FREE };

/// A member joins while a message with the deleted value is in flight to it.
const JOIN: Bounds = Bounds {
    joins: true,
    start: InitialState::DeletedAndLate,
    messages: 2,
    generations: 6,
    confirm_until: 1,
    ..FALLBACK
};

fn margins(late: u64, report: u64, erase: u64) -> Rules {
    Rules {
        margins: GenerationMargins { late, report, erase, ..GenerationMargins::RULE },
        ..PRODUCTION
    }
}

#[test]
fn erasing_one_generation_earlier_is_refuted() {
    assert_refuted("erase after two", margins(1, 2, 2), LATE);
    assert_refuted("refuse two below, erase after three", margins(2, 3, 3), LATE);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reclaim_is_safe_with_other_tight_margins() {
    for (name, rules) in [
        ("refuse two below, erase after four", margins(2, 4, 4)),
        ("refuse all below, erase after two", margins(0, 2, 2)),
    ] {
        let verdict = run(name, rules, LATE, 20_000_000);
        assert!(verdict.is_complete(), "{name}: {verdict}");
    }
}

#[test]
fn using_the_lowest_confirmation_is_refuted() {
    let rules = Rules { highest_confirmation: false, ..margins(1, 2, 3) };
    assert_refuted("lowest confirmation", rules, Bounds { confirm_until: 3, ..RELAY });
}

#[test]
fn taking_the_generation_at_send_time_is_refuted() {
    let rules = Rules { relay_generation: RelayGeneration::WhenSending, ..PRODUCTION };
    assert_refuted("generation taken when sent", rules, RELAY);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn reports_that_come_too_early_are_refuted() {
    let rules = Rules { counts_handoffs: false, ..margins(1, 0, 3) };
    assert_refuted("report at any time", rules, FALLBACK);
    let late = Bounds { start: InitialState::DeletedAndLate, messages: 2, ..FALLBACK };
    assert_refuted("report after two", margins(1, 2, 3), late);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn zero_margin_for_fallback_replicas_is_refuted() {
    let margins = GenerationMargins { fallbacks: 0, ..GenerationMargins::RULE };
    assert_refuted("fallback replicas up to g", Rules { margins, ..PRODUCTION }, FALLBACK);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn handoffs_that_are_not_counted_are_refuted() {
    assert_refuted("handoffs", Rules { counts_handoffs: false, ..PRODUCTION }, FALLBACK);
}

#[test]
fn confirming_unsynced_data_is_refuted() {
    let rules = Rules { syncs_before_confirming: false, ..PRODUCTION };
    let bounds = Bounds { lagging_disks: true, crashes: 1, ..FAULT_FREE };
    assert_refuted("not synced", rules, bounds);
}

#[test]
fn erasing_though_a_holder_did_not_confirm_is_refuted() {
    assert_refuted("all but one", Rules { needs_all_holders: false, ..PRODUCTION }, FAULT_FREE);
}

#[test]
fn erasing_a_changed_record_loses_a_newer_value() {
    let rules = Rules { erases_only_if_unchanged: false, ..PRODUCTION };
    let verdict = run("not equal", rules, Bounds { rewrite: true, ..FAULT_FREE }, 6_000_000);
    let Verdict::Violated { reason, .. } = &verdict else { panic!("{verdict}") };
    assert!(reason.contains("is lost"), "{verdict}");
}

#[test]
#[ignore = "long search: tests/run slow"]
fn accepting_data_from_a_removed_member_is_refuted() {
    let leaves = Bounds { leaves: true, generations: 6, confirm_until: 1, ..FALLBACK };
    let rules = Rules { rejects_unlisted: false, advances_by_document: false, ..PRODUCTION };
    assert_refuted("unlisted", rules, leaves);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn continuing_after_a_rollback_is_refuted() {
    assert_refuted("keeps its data", Rules { rebuilds_when_behind: false, ..PRODUCTION }, RESTORE);
    let rules =
        Rules { restart_voids_confirmation: false, waits_after_restart: false, ..PRODUCTION };
    assert_refuted("confirmation outlives a restart", rules, RESTORE);
    let rules = Rules { restart_voids_confirmation: false, ..PRODUCTION };
    assert_refuted("confirmation outlives", rules, Bounds { confirm_until: 3, ..RESTORE });
    let rules = Rules { waits_after_restart: false, ..PRODUCTION };
    assert_refuted("confirms right after a restart", rules, RESTORE);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn repairing_from_old_replies_is_refuted() {
    let rules = Rules { rejects_old_replies: false, ..PRODUCTION };
    assert_refuted("old replies", rules, Bounds { relay: true, ..RESTORE });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn accepting_data_before_having_a_generation_is_refuted() {
    assert_refuted("accepts at once", Rules { joiner_waits: false, ..PRODUCTION }, JOIN);
}

/// Folding (pruning a superseded write's dots from the causal context) needs the same evidence as
/// erasing a tombstone, so the same weakened rules must break it.
#[test]
#[ignore = "long search: tests/run slow"]
fn folding_a_row_on_weaker_evidence_is_refuted() {
    assert_refuted("fold after two", margins(1, 2, 2), Bounds { folds: true, ..LATE });
    let rules = Rules { confirms_only_received_rows: false, ..PRODUCTION };
    assert_refuted("fold, a row never received", rules, Bounds { folds: true, ..LATE });
    let rules = Rules { needs_all_holders: false, ..PRODUCTION };
    assert_refuted("fold, all but one", rules, FOLD);
    let rules = Rules { counts_handoffs: false, ..PRODUCTION };
    assert_refuted("fold, handoffs", rules, Bounds { folds: true, ..FALLBACK });
    let rules = Rules { syncs_before_confirming: false, ..PRODUCTION };
    let bounds = Bounds { lagging_disks: true, crashes: 1, ..FOLD };
    assert_refuted("fold, not synced", rules, bounds);
    let rules =
        Rules { restart_voids_confirmation: false, waits_after_restart: false, ..PRODUCTION };
    assert_refuted("fold, outlives a restart", rules, Bounds { folds: true, ..RESTORE });
}

#[test]
#[ignore = "long search: tests/run slow"]
fn folding_is_safe_while_the_key_is_written() {
    assert_holds("fold", FOLD);
    assert_holds("fold, late", Bounds { folds: true, ..LATE });
    assert_holds("fold, rewrite", Bounds { rewrite: true, ..FOLD });
    assert_holds("fold, fallback", Bounds { folds: true, ..FALLBACK });
    assert_holds("fold, relay", Bounds { folds: true, messages: 1, ..RELAY });
    assert_holds("fold, crash", Bounds { lagging_disks: true, crashes: 1, ..FOLD });
    assert_holds("fold, quarantine", Bounds { quarantines: 1, ..FOLD });
    assert_holds("fold, restore", Bounds { folds: true, messages: 1, ..RESTORE });
    assert_holds("fold, join", Bounds { folds: true, ..JOIN });
}

#[test]
fn reclaim_is_safe_from_a_blank_key() {
    assert_holds(
        "blank",
        Bounds { start: InitialState::Blank, generations: 5, messages: 2, ..FAULT_FREE },
    );
}

#[test]
fn reclaim_is_safe_with_late_messages() {
    assert_holds("late", LATE);
    assert_holds("late, rewrite", Bounds { rewrite: true, messages: 1, ..FAULT_FREE });
    assert_holds("relay", Bounds { messages: 1, ..RELAY });
}

#[test]
#[ignore = "long search: tests/run slow"]
fn reclaim_is_safe_with_a_fallback_node() {
    assert_holds("fallback", FALLBACK);
    assert_holds("fallback, late", Bounds { start: InitialState::DeletedAndLate, ..FALLBACK });
}

#[test]
fn reclaim_is_safe_across_crashes() {
    assert_holds("crash", Bounds { lagging_disks: true, crashes: 1, ..FAULT_FREE });
    assert_holds("quarantine", Bounds { quarantines: 1, ..FAULT_FREE });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reclaim_is_safe_across_a_restore() {
    assert_holds("restore", Bounds { messages: 1, ..RESTORE });
}

#[test]
#[ignore = "long search: tests/run slow"]
fn reclaim_is_safe_when_members_leave_and_join() {
    assert_holds("leave", Bounds { leaves: true, generations: 5, confirm_until: 1, ..FALLBACK });
    assert_holds("join", JOIN);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reclaim_is_safe_with_three_holders() {
    assert_holds("three", Bounds { holders: 3, ..FAULT_FREE });
    let late = Bounds {
        start: InitialState::DeletedAndLate,
        generations: 5,
        confirm_until: 1,
        ..FAULT_FREE
    };
    assert_holds("three, late", Bounds { holders: 3, ..late });
}

/// Complete searches that take minutes. They run only at a scale of 10 or more.
#[test]
fn reclaim_is_safe_in_large_searches() {
    if scale() < 10 {
        return;
    }
    assert_holds("restore, two messages", RESTORE);
    assert_holds("restore, relay", Bounds { relay: true, messages: 1, ..RESTORE });
    assert_holds("fallback, two messages", Bounds { messages: 2, ..FALLBACK });
    assert_holds(
        "fallback, late, two messages",
        Bounds { start: InitialState::DeletedAndLate, messages: 2, ..FALLBACK },
    );
    assert_holds("late, rewrite", Bounds { rewrite: true, ..LATE });
    assert_holds("relay, two messages", RELAY);
    assert_holds("three, fallback", Bounds { holders: 3, ..FALLBACK });
    assert_holds("leave, further", Bounds { leaves: true, ..FALLBACK });
    assert_holds("join, three", Bounds { holders: 3, ..JOIN });
}
