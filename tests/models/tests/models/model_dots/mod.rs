//! Model of dots and actors: can any fault make a node assign the same dot twice?
//!
//! A dot is an *actor* (a node and a serial number) plus a counter. A *row* is the dots of one
//! actor in a causal context. A *token* is the causal context that a client passes back.
//!
//! Three nodes hold one key. Clients write and delete with tokens of any age, replicated writes
//! arrive late and repeatedly, and replicas repair each other. Nodes crash and lose unsynced
//! writes, are rolled back to old volumes, lose and regain the partition, quarantine a corrupt
//! file, and act as fallback replicas. They erase the key once all agree that it is deleted, and
//! *fold* (prune) a row once all agree that its writes are superseded. `rules` has the variants of
//! the rules, `world` the protocol, and `invariants` the properties to check.
//!
//! Every weakened rule must cause a violation, which shows that the model can detect such mistakes.
//! The production rules are then checked with one or two kinds of fault at a time. Each search
//! prints how many states it explored and whether it was complete. `KVASIR_MODEL_SCALE=n`
//! (default 1) enlarges the searches.

mod invariants;
mod rules;
mod world;

use kvasir_models::explore::{Model, Verdict, WalkConfig, search, walk};
use rules::{ActorChoice, Bounds, RejectRule, Replaces, Rules, Serials, TokenCovers};
use world::Dots;

/// Asserts that the search finds `expected_violation` in exactly `steps` steps.
fn assert_refuted(
    name: &str,
    rules: Rules,
    bounds: Bounds,
    steps: usize,
    expected_violation: &str,
) {
    let verdict = search(&Dots { rules, bounds }, 3_000_000);
    println!("{name}: {verdict}");
    let Verdict::Violated { steps: found, reason, .. } = &verdict else {
        panic!("{name}: {verdict}")
    };
    assert!(reason.contains(expected_violation), "{name}: {verdict}");
    assert_eq!(*found, steps, "{name}: {verdict}");
}

/// Asserts that a complete search finds no violation under the production rules.
fn assert_holds(name: &str, bounds: Bounds) {
    let verdict = search(&Dots { rules: Rules::PRODUCTION, bounds }, 40_000_000);
    println!("{name}: {verdict}");
    assert!(verdict.is_complete(), "{name}: {verdict}");
}

fn scale() -> usize {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

const FAULT_FREE: Bounds = Bounds::FAULT_FREE;

#[test]
fn reusing_any_own_row_is_refuted() {
    for (name, actor_choice) in
        [("any own row", ActorChoice::AnyOwnRow), ("highest own row", ActorChoice::HighestOwnRow)]
    {
        let rules = Rules { actor_choice, ..Rules::PRODUCTION };
        let with_fallback = Bounds { fallback: true, ..FAULT_FREE };
        assert_refuted(&format!("{name}, fallback"), rules, with_fallback, 5, "minted twice");
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn reusing_any_own_row_after_an_erase_is_refuted() {
    let bounds = Bounds { nodes: 2, writes: 4, tokens: 2, erases: 1, ..FAULT_FREE };
    let rules = Rules { actor_choice: ActorChoice::AnyOwnRow, ..Rules::PRODUCTION };
    assert_refuted("any own row, erase", rules, bounds, 8, "minted twice");
}

#[test]
fn serials_leased_on_the_volume_are_refuted() {
    let rules = Rules { serials: Serials::LeasedOnVolume, ..Rules::PRODUCTION };
    let bounds = Bounds { restores: 1, ..FAULT_FREE };
    assert_refuted("leased", rules, bounds, 4, "was refused");
    let rules = Rules { reject: RejectRule::Nothing, ..rules };
    assert_refuted("leased, nothing refused", rules, bounds, 4, "minted twice");
}

#[test]
fn rejecting_rows_above_the_own_record_is_refuted() {
    let rules = Rules { reject: RejectRule::AboveOwnRecord, ..Rules::PRODUCTION };
    assert_refuted(
        "above own, lost tail",
        rules,
        Bounds { crashes: 1, ..FAULT_FREE },
        5,
        "was refused",
    );
    assert_refuted(
        "above own, restore",
        rules,
        Bounds { restores: 1, ..FAULT_FREE },
        6,
        "was refused",
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reusing_an_actor_after_quarantine_is_refuted() {
    let rules = Rules { quarantine_retires_actors: false, ..Rules::PRODUCTION };
    let bounds = Bounds { quarantines: 1, ..FAULT_FREE };
    assert_refuted("counting after quarantine", rules, bounds, 6, "was refused");
    let rules = Rules { reject: RejectRule::Nothing, ..rules };
    assert_refuted("counting after quarantine, nothing refused", rules, bounds, 6, "minted twice");
}

#[test]
fn token_covering_the_coordinators_context_is_refuted() {
    let rules = Rules { token_covers: TokenCovers::CoordinatorContext, ..Rules::PRODUCTION };
    assert_refuted("token covers all", rules, FAULT_FREE, 3, "false supersession");
}

#[test]
fn writing_in_place_without_joining_the_clients_context_is_refuted() {
    let rules = Rules { joins_client_context: false, ..Rules::PRODUCTION };
    assert_refuted("no join", rules, FAULT_FREE, 3, "shows again");
}

#[test]
#[ignore = "long search: tests/run slow"]
fn dots_stay_unique_across_crashes_and_restores() {
    assert_holds("crash and restore", Bounds { writes: 2, crashes: 1, restores: 1, ..FAULT_FREE });
    let two_nodes = Bounds { nodes: 2, writes: 3, ..FAULT_FREE };
    assert_holds("crash and restore, two nodes", Bounds { crashes: 1, restores: 1, ..two_nodes });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn dots_stay_unique_across_crashes_and_regained_partitions() {
    assert_holds("crashes and regains", Bounds { writes: 2, crashes: 2, regains: 2, ..FAULT_FREE });
}

#[test]
#[ignore = "long search: tests/run slow"]
fn dots_stay_unique_with_fallbacks_and_crashes() {
    assert_holds(
        "fallback and crashes",
        Bounds { writes: 2, crashes: 2, fallback: true, ..FAULT_FREE },
    );
    assert_holds("fallback, three writes", Bounds { writes: 3, fallback: true, ..FAULT_FREE });
}

#[test]
fn dots_stay_unique_across_quarantine() {
    assert_holds("quarantine", Bounds { writes: 2, quarantines: 1, ..FAULT_FREE });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn dots_stay_unique_with_erases_and_old_tokens() {
    let bounds = Bounds { nodes: 2, writes: 3, tokens: 2, erases: 1, ..FAULT_FREE };
    assert_holds("erase and old tokens", bounds);
}

#[test]
fn folding_the_row_of_an_active_actor_is_refuted() {
    let rules = Rules { keeps_own_rows: false, ..Rules::PRODUCTION };
    let bounds = Bounds { nodes: 2, folds: 1, ..FAULT_FREE };
    assert_refuted("fold own rows", rules, bounds, 6, "was refused");
    let rules = Rules { reject: RejectRule::Nothing, ..rules };
    assert_refuted("fold own rows, nothing refused", rules, bounds, 6, "minted twice");
}

#[test]
#[ignore = "long search: tests/run slow"]
fn dots_stay_unique_when_old_rows_are_folded() {
    let bounds = Bounds { nodes: 2, writes: 3, crashes: 1, folds: 1, ..FAULT_FREE };
    assert_holds("fold and crash", bounds);
    assert_holds("fold, crash and old tokens", Bounds { tokens: 2, ..bounds });
    assert_holds("fold and restore", Bounds { crashes: 0, restores: 1, ..bounds });
}

#[test]
fn leaving_an_equal_value_beside_a_repeated_write_is_refuted() {
    let rules = Rules { replaces: Replaces::Nothing, ..Rules::PRODUCTION };
    assert_refuted("no equals", rules, Bounds { repeats: true, ..FAULT_FREE }, 2, "shows again");
}

#[test]
fn replacing_more_than_equal_values_is_refuted() {
    let rules = Rules { replaces: Replaces::All, ..Rules::PRODUCTION };
    assert_refuted("all", rules, Bounds { repeats: true, ..FAULT_FREE }, 3, "false supersession");
}

#[test]
#[ignore = "long search: tests/run slow"]
fn dots_stay_unique_when_writes_are_repeated() {
    let bounds = Bounds { nodes: 2, writes: 3, repeats: true, ..FAULT_FREE };
    assert_holds("repeats and old tokens", Bounds { tokens: 2, ..bounds });
    assert_holds("repeats and crash", Bounds { crashes: 1, ..bounds });
    assert_holds("repeats, three nodes", Bounds { nodes: 3, ..bounds });
}

#[test]
#[ignore = "long search: tests/run slow"]
fn dots_stay_unique_in_random_walks_with_mixed_faults() {
    let two_tokens = Bounds { writes: 6, tokens: 2, ..FAULT_FREE };
    let mixtures = [
        Bounds { crashes: 1, restores: 1, erases: 1, ..two_tokens },
        Bounds { crashes: 1, regains: 1, erases: 1, ..two_tokens },
        Bounds { crashes: 2, erases: 2, ..two_tokens },
        Bounds { crashes: 1, quarantines: 1, fallback: true, ..two_tokens },
        Bounds { crashes: 2, fallback: true, erases: 1, ..two_tokens },
        Bounds { crashes: 2, folds: 2, ..two_tokens },
        Bounds { crashes: 1, regains: 1, folds: 2, erases: 1, ..two_tokens },
        Bounds { crashes: 1, erases: 1, fallback: true, repeats: true, ..two_tokens },
        Bounds { crashes: 1, folds: 2, repeats: true, ..two_tokens },
    ];
    for (seed, bounds) in mixtures.into_iter().enumerate() {
        let model = Dots { rules: Rules::PRODUCTION, bounds };
        let walks = WalkConfig { count: 5_000 * scale(), length: 80, seed: seed as u64 };
        let verdict = walk(&model, walks);
        println!("{bounds:?}: {verdict}");
        assert!(verdict.holds(), "{verdict}");
    }
}

/// Complete searches that take minutes. They run only at a scale of 10 or more.
#[test]
fn dots_stay_unique_in_large_searches() {
    if scale() < 10 {
        return;
    }
    let two_nodes = Bounds { nodes: 2, writes: 4, ..FAULT_FREE };
    assert_holds("erases", Bounds { erases: 2, ..two_nodes });
    assert_holds("crashes", Bounds { crashes: 1, ..two_nodes });
    assert_holds("regain, three writes", Bounds { writes: 3, regains: 1, ..FAULT_FREE });
    assert_holds(
        "fallback and crash",
        Bounds { writes: 3, crashes: 1, fallback: true, ..FAULT_FREE },
    );
}

#[test]
fn dots_model_reaches_a_write_after_an_erase() {
    // Shows that the model is not vacuous: a write after an erase of the same key is reachable.
    struct Reachability(Dots);
    impl Model for Reachability {
        type State = world::World;
        type Step = world::Step;
        fn initial(&self) -> Vec<world::World> {
            self.0.initial()
        }
        fn steps(&self, state: &world::World, out: &mut Vec<(world::Step, world::World)>) {
            self.0.steps(state, out);
        }
        fn violation(&self, state: &world::World) -> Option<String> {
            state.wrote_after_an_erase().then(|| "reached".to_owned())
        }
    }
    let bounds = Bounds { nodes: 2, writes: 3, tokens: 2, erases: 1, ..FAULT_FREE };
    let verdict = search(&Reachability(Dots { rules: Rules::PRODUCTION, bounds }), 3_000_000);
    assert!(!verdict.holds(), "{verdict}");
}
