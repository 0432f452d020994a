//! Model of move, replace, rebuild and cancel: can a read miss an acknowledged write?
//!
//! There is one partition, one quorum write, and one quorum read that begins after the write was
//! acknowledged. `docs/internals/moves.md` specifies the protocol. Its terms are:
//!
//! - The partition has N replica *slots*, and a slot's *holder* is the node that stores it. C is
//!   the old holder of the moving slot, D is the new one, and A and B hold the other slots.
//! - A *move* copies from C: step 1 is `Copying`, step 2 is `Switched`. A *replace* merges from the
//!   other holders: step 1 is `Fencing`, step 2 is `Merging`. A *rebuild* replaces C by itself.
//! - Each step is a new *version* of the slots. A node is *fenced* at a version once it rejects
//!   requests with older ones. The *barrier* is ⌈N/2⌉ of the other holders.
//! - A *tenure* is one node's uninterrupted time as a holder.
//!
//! Coordinators, nodes and the fallback node may know any version that was ever chosen and learn
//! newer ones at any time. Messages arrive in any order or never. A replaced node keeps responding,
//! since a dead one can only do less. The production functions in `kvasir_core::ring::moves` decide
//! which nodes count, which requests they serve, which proofs a transition needs, and what happens
//! to old data.
//!
//! `scenario` defines the possible versions, `world` the state, and `model` the invariants and
//! rules. `driver`, `clients` and `faults` have the steps. This file checks the production rules
//! with one or two kinds of fault at a time. `refuted` disables each rule, and checks the length of
//! the shortest violating trace. Symmetric nodes are kept sorted, so two of them may swap names
//! within a trace. `KVASIR_MODEL_SCALE=2` (default 1), as in `tests/run soak --models`, runs every
//! search to completion and adds the large ones.
//!
//! The model also covers a read that repairs replicas before it responds, because that repair
//! counts slots by the same rule as the modelled write.
//!
//! The following rules are plausible but wrong. Each names the test that refutes it.
//!
//! - *Only C is fenced at each transition.* If C dies in step 2, its fence never comes and the move
//!   cannot finish. So a move also finishes once the barrier is fenced at step 2. With one fence
//!   fewer, an old reader at {B, C} misses a write at {A, D}
//!   (`move_finishing_with_one_fence_below_the_barrier`).
//! - *Any operation can be cancelled before step 2.* D dies in step 2 of a move. A replace by E
//!   begins, and is cancelled in its own step 1, back to D. C was never fenced at step 2, so an old
//!   reader at {B, C} misses a write at {A, D} (`cancel_of_a_replace_back_to_an_unfinished_move`).
//!   So step 1 of a replace can be cancelled only back to a holder that counted until then and was
//!   not rebuilt.
//! - *A replaced C can drop its data.* C learns of step 1 of its replace and drops its data. The
//!   replace is cancelled, and C counts again with no data
//!   (`replace_setting_data_aside_while_still_cancellable`). So C keeps its data while a cancel is
//!   possible.
//! - *It is enough that a rolled-back volume is never read.* C is fenced, D confirms the snapshot,
//!   and step 2 begins. C is rolled back and loses its fence. An old coordinator's write is
//!   acknowledged by {A, C}, and a new reader queries {B, D} (`rolled_back_node_accepting_writes`).
//!   So a rolled-back node accepts no writes either.
//! - *A rolled-back D can restart its tenure.* D confirms the snapshot, is rolled back to before
//!   its tenure, learns the document of step 1 again, and restarts the tenure empty. Step 2 then
//!   proceeds on its earlier confirmation (`rolled_back_node_restarting_its_tenure`). So after a
//!   rollback, a tenure is new only if it is above every epoch that the node saw while it recovered
//!   its votes. No tenure begins in step 2 of a move or in a stable slot.

mod abandoning;
mod clients;
mod driver;
mod faults;
mod model;
mod refuted;
mod rules;
mod scenario;
mod world;

use kvasir_models::explore::{Verdict, WalkConfig, search, walk};
use model::Moves;
use rules::{Bounds, Level, Mutation};
use scenario::Scenario;

/// Returns the search scale, which is 1 in CI.
fn scale() -> usize {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn run(name: &str, scenario: &Scenario, bounds: Bounds, states: usize) -> Verdict {
    let started = std::time::Instant::now();
    let verdict = search(&Moves { scenario: scenario.clone(), bounds }, states);
    println!("{name}: {verdict} ({:.1?})", started.elapsed());
    verdict
}

/// Asserts that a complete search finds no violation.
fn assert_complete(name: &str, scenario: &Scenario, bounds: Bounds) {
    let verdict = run(name, scenario, bounds, 30_000_000);
    assert!(verdict.is_complete(), "{name}: {verdict}");
}

/// Asserts that there is no violation within a state budget that suffices for most searches.
fn assert_holds(name: &str, scenario: &Scenario, bounds: Bounds) {
    let states = if scale() > 1 { 30_000_000 } else { 800_000 };
    let verdict = run(name, scenario, bounds, states);
    assert!(verdict.holds(), "{name}: {verdict}");
}

const FAULT_FREE: Bounds = Bounds::FAULT_FREE;

/// Returns `n` stable replicas in one data center, C's slot (the last) and D's node number (`n`).
fn stable(n: u8) -> (Scenario, usize, u8) {
    (Scenario::new(&[n]), usize::from(n) - 1, n)
}

/// A move of the last slot, which may be cancelled in step 1.
fn move_scenario(n: u8) -> Scenario {
    let (mut scenario, c, d) = stable(n);
    let copying = scenario.begin(0, c, d);
    scenario.cancel(copying);
    let switched = scenario.forward(copying);
    scenario.forward(switched);
    scenario
}

/// A replace of the last slot, which may be cancelled in step 1.
fn replace_scenario(n: u8) -> Scenario {
    let (mut scenario, c, d) = stable(n);
    let fencing = scenario.replace(0, c, d);
    scenario.cancel(fencing);
    let merging = scenario.forward(fencing);
    scenario.forward(merging);
    scenario
}

/// A rebuild of the last slot's holder.
fn rebuild_scenario(n: u8) -> Scenario {
    let (mut scenario, c, _) = stable(n);
    scenario.full_replace(0, c, c as u8);
    scenario
}

/// A move that was cancelled, and the same move again.
fn retry_scenario() -> Scenario {
    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let cancelled = scenario.cancel(copying);
    scenario.full_move(cancelled, c, d);
    scenario
}

#[test]
#[ignore = "long search: tests/run slow"]
fn move_keeps_every_acknowledged_write() {
    for n in 1..=4 {
        assert_complete(&format!("move, N={n}"), &move_scenario(n), FAULT_FREE);
    }
    assert_holds("move, N=5", &move_scenario(5), FAULT_FREE);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn replace_keeps_every_acknowledged_write() {
    for n in 1..=4 {
        assert_complete(&format!("replace, N={n}"), &replace_scenario(n), FAULT_FREE);
    }
    assert_holds("replace, N=5", &replace_scenario(5), FAULT_FREE);
}

#[test]
fn rebuild_keeps_every_acknowledged_write() {
    for n in 2..=4 {
        let lost_table = Bounds { quarantined: 1 << (n - 1), ..FAULT_FREE };
        assert_complete(
            &format!("rebuild after a lost table, N={n}"),
            &rebuild_scenario(n),
            lost_table,
        );
    }
    let missed = Bounds { misses_erasure: Some(2), ..FAULT_FREE };
    assert_complete("rebuild after missed generations", &rebuild_scenario(3), missed);
    let rollback = Bounds { rolled_back: 1 << 2, ..FAULT_FREE };
    assert_complete("rebuild after a rollback", &rebuild_scenario(3), rollback);
    if scale() > 1 {
        let both = Bounds { quarantined: 1 << 2, restarts: 1, ..FAULT_FREE };
        assert_complete("rebuild after a lost table, restarts", &rebuild_scenario(3), both);
        let both = Bounds { rolled_back: 1 << 2, restarts: 1, ..FAULT_FREE };
        assert_complete("rebuild after a rollback, restarts", &rebuild_scenario(3), both);
        let lost_table = Bounds { quarantined: 1 << 4, ..FAULT_FREE };
        assert_holds("rebuild, N=5", &rebuild_scenario(5), lost_table);
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn moves_keep_each_consistency_level_across_data_centers() {
    for (slot, n, name) in [(2, 5, "the larger"), (4, 5, "the smaller")] {
        let mut scenario = Scenario::new(&[3, 2]);
        scenario.full_replace(0, slot, n);
        for level in [Level::Quorum, Level::Local(u8::from(slot == 4))] {
            let bounds = Bounds { level, ..FAULT_FREE };
            let name = format!("replace in {name} of 3+2, {level:?}");
            assert_holds(&name, &scenario, bounds);
        }
        let mut scenario = Scenario::new(&[3, 2]);
        scenario.full_move(0, slot, n);
        for level in [Level::Quorum, Level::Local(u8::from(slot == 4))] {
            let bounds = Bounds { level, ..FAULT_FREE };
            let name = format!("move in {name} of 3+2, {level:?}");
            assert_holds(&name, &scenario, bounds);
        }
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn move_can_be_retried_after_a_cancel() {
    assert_holds("cancel, then the same move", &retry_scenario(), FAULT_FREE);
    let (mut scenario, c, d) = stable(3);
    let fencing = scenario.replace(0, c, d);
    let cancelled = scenario.cancel(fencing);
    scenario.full_replace(cancelled, c, d);
    assert_holds("cancel, then the same replace", &scenario, FAULT_FREE);
}

/// In two of the cases, the second operation brings back the node that the first one removed. The
/// data left from that node's earlier tenure must not be used.
#[test]
#[ignore = "long search: tests/run slow"]
fn moves_may_follow_each_other() {
    let (mut scenario, c, d) = stable(3);
    let first = scenario.full_move(0, c, d);
    scenario.full_move(first, 0, d + 1);
    assert_holds("two moves", &scenario, FAULT_FREE);
    let (mut scenario, c, d) = stable(3);
    let first = scenario.full_move(0, c, d);
    scenario.full_move(first, 0, c as u8);
    let erased = Bounds { misses_erasure: Some(2), ..FAULT_FREE };
    assert_holds("a member leaves and comes back", &scenario, erased);
    let (mut scenario, c, d) = stable(3);
    let first = scenario.full_replace(0, c, d);
    scenario.full_move(first, 0, d + 1);
    assert_holds("replace, then move", &scenario, FAULT_FREE);
    let (mut scenario, c, d) = stable(3);
    let first = scenario.full_replace(0, c, d);
    scenario.full_replace(first, 0, c as u8);
    assert_holds("replace, then replace by the first one", &scenario, FAULT_FREE);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn moves_survive_losing_either_holder_at_any_step() {
    for to in [3, 4] {
        let target = if to == 3 { "D again" } else { "E" };
        let (mut scenario, c, d) = stable(3);
        let copying = scenario.begin(0, c, d);
        let fencing = scenario.replace(copying, c, to);
        scenario.cancel(fencing);
        let merging = scenario.forward(fencing);
        scenario.forward(merging);
        assert_holds(&format!("in step 1 of a move: replace by {target}"), &scenario, FAULT_FREE);

        let (mut scenario, c, d) = stable(3);
        let copying = scenario.begin(0, c, d);
        let switched = scenario.forward(copying);
        scenario.forward(switched);
        scenario.full_replace(switched, c, to);
        assert_holds(&format!("in step 2 of a move: replace by {target}"), &scenario, FAULT_FREE);

        let (mut scenario, c, d) = stable(3);
        let fencing = scenario.replace(0, c, d);
        scenario.full_replace(fencing, c, to);
        assert_holds(
            &format!("in step 1 of a replace: replace by {target}"),
            &scenario,
            FAULT_FREE,
        );

        let (mut scenario, c, d) = stable(3);
        let fencing = scenario.replace(0, c, d);
        let merging = scenario.forward(fencing);
        scenario.full_replace(merging, c, to);
        assert_holds(
            &format!("in step 2 of a replace: replace by {target}"),
            &scenario,
            FAULT_FREE,
        );
    }
    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let switched = scenario.forward(copying);
    scenario.full_replace(switched, c, c as u8);
    assert_holds("D dies in step 2 of a move: rebuild C", &scenario, FAULT_FREE);
}

/// The replacement of a lost node is lost too, and is replaced in turn.
#[test]
#[ignore = "long search: tests/run slow"]
fn replace_survives_losing_the_successor() {
    let (mut scenario, c, d) = stable(3);
    let fencing = scenario.replace(0, c, d);
    let again = scenario.replace(fencing, c, d + 1);
    scenario.cancel(again);
    let merging = scenario.forward(again);
    scenario.forward(merging);
    assert_holds("in step 1 of a replace: replace by E, cancelled or not", &scenario, FAULT_FREE);

    let (mut scenario, c, d) = stable(3);
    let fencing = scenario.replace(0, c, d);
    let merging = scenario.forward(fencing);
    let again = scenario.replace(merging, c, d + 1);
    let merging = scenario.forward(again);
    scenario.full_replace(merging, c, d + 2);
    assert_holds(
        "in step 2 of a replace: replace by E, and of that one by F",
        &scenario,
        FAULT_FREE,
    );

    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let fencing = scenario.replace(copying, c, d);
    let merging = scenario.forward(fencing);
    scenario.full_replace(merging, c, d + 1);
    assert_holds("in step 1 of a move: C is lost, then D", &scenario, FAULT_FREE);

    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let cancelled = scenario.cancel(copying);
    scenario.full_move(cancelled, c, d + 1);
    assert_holds("in step 1 of a move: D is lost, and the move turned to E", &scenario, FAULT_FREE);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn moves_survive_restarts_that_lose_unsynced_data() {
    let one_restart = Bounds { restarts: 1, ..FAULT_FREE };
    assert_holds("move, a restart", &move_scenario(3), one_restart);
    assert_holds("replace, a restart", &replace_scenario(3), one_restart);
    if scale() > 1 {
        let two_restarts = Bounds { restarts: 2, ..FAULT_FREE };
        assert_holds("move, two restarts", &move_scenario(3), two_restarts);
        assert_holds("replace, two restarts", &replace_scenario(3), two_restarts);
        assert_holds("cancel, then the same move, a restart", &retry_scenario(), one_restart);
    }
}

/// One node's volume is rolled back at any time, or loses an SSTable. In a move this may be any
/// node. In a replace it is only C or D, because any other would be the second lost replica of
/// three.
#[test]
#[ignore = "long search: tests/run slow"]
fn moves_survive_a_rollback_or_a_lost_table() {
    for (name, mask) in [("another owner", 0b0011), ("C", 0b0100), ("D", 0b1000)] {
        let rollback = Bounds { rolled_back: mask, ..FAULT_FREE };
        assert_holds(&format!("move, {name} is rolled back"), &move_scenario(3), rollback);
        let lost = Bounds { quarantined: mask, ..FAULT_FREE };
        assert_holds(&format!("move, {name} loses a table"), &move_scenario(3), lost);
    }
    for (name, mask) in [("C", 0b0100), ("D", 0b1000)] {
        let rollback = Bounds { rolled_back: mask, ..FAULT_FREE };
        assert_holds(&format!("replace, {name} is rolled back"), &replace_scenario(3), rollback);
        let lost = Bounds { quarantined: mask, ..FAULT_FREE };
        assert_holds(&format!("replace, {name} loses a table"), &replace_scenario(3), lost);
    }
}

#[test]
fn fallback_replica_is_delivered_during_moves() {
    let with_fallback = Bounds { fallback: true, ..FAULT_FREE };
    assert_holds("move, fallback", &move_scenario(3), with_fallback);
    assert_holds("replace, fallback", &replace_scenario(3), with_fallback);
    assert_holds("rebuild, fallback", &rebuild_scenario(3), with_fallback);
    if scale() > 1 {
        assert_holds("cancel, then the same move, fallback", &retry_scenario(), with_fallback);
        let restart = Bounds { restarts: 1, ..with_fallback };
        assert_holds("move, fallback, a restart", &move_scenario(3), restart);
        assert_holds("replace, fallback, a restart", &replace_scenario(3), restart);
    }
}

/// Two production rules are not needed for the safety of one write and one read: that a reader
/// restarts when it learns a newer version, and that a node adopts a request's newer version before
/// serving it.
#[test]
#[ignore = "long search: tests/run slow"]
fn replies_may_be_kept_and_newer_requests_served_at_once() {
    for mutation in [Mutation::KeepsReplies, Mutation::ServesNewer] {
        let relaxed = Bounds { mutation, ..FAULT_FREE };
        let lost_table = Bounds { quarantined: 1 << 2, ..relaxed };
        assert_complete(&format!("{mutation:?}, move"), &move_scenario(3), relaxed);
        assert_complete(&format!("{mutation:?}, replace"), &replace_scenario(3), relaxed);
        assert_complete(&format!("{mutation:?}, rebuild"), &rebuild_scenario(3), lost_table);
        assert_complete(&format!("{mutation:?}, cancel and retry"), &retry_scenario(), relaxed);
    }
}

/// Random walks at bounds far beyond exhaustive search.
#[test]
#[ignore = "long search: tests/run slow"]
fn moves_lose_no_write_in_long_random_runs() {
    let (mut scenario, c, d) = stable(5);
    let copying = scenario.begin(0, c, d);
    let cancelled = scenario.cancel(copying);
    let switched = scenario.forward(copying);
    let moved = scenario.forward(switched);
    scenario.full_move(cancelled, c, d);
    scenario.full_replace(copying, c, d);
    scenario.full_replace(moved, 0, c as u8);
    let faults = [
        FAULT_FREE,
        Bounds { restarts: 3, ..FAULT_FREE },
        Bounds { quarantined: 0b10_0000, ..FAULT_FREE },
        Bounds { rolled_back: 0b10_0000, restarts: 1, ..FAULT_FREE },
        Bounds { fallback: true, restarts: 1, ..FAULT_FREE },
        Bounds { misses_erasure: Some(4), ..FAULT_FREE },
    ];
    for bounds in faults {
        let walks = WalkConfig { count: 20_000 * scale() * scale() * scale(), length: 80, seed: 5 };
        let verdict = walk(&Moves { scenario: scenario.clone(), bounds }, walks);
        println!("random runs, N=5, {bounds:?}: {verdict}");
        assert!(verdict.holds(), "{verdict}");
    }
}
