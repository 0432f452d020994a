//! Histories that the search seldom finds, in which a key returns after reclaim has erased it.

use kvasir_journal::planted::{Bug, plant};

use super::Weakness;
use super::clients::Command;
use super::world::{END_MS, FAULT_FREE_MS, NODES, WRONG_RESULT, World, index};

fn leader_and_other_owner(world: &World) -> (usize, usize) {
    let leader = index(world.nodes[0].member.as_ref().unwrap().status().leader.unwrap().0);
    (leader, world.settled_owners().unwrap().into_iter().find(|node| *node != leader).unwrap())
}

fn late_store(weakness: Option<Weakness>) -> Result<(), String> {
    let mut world = World::scripted(weakness);
    world.run_until(1_000);
    let (old, other) = leader_and_other_owner(&world);

    // The leader stands still between a commit and its store, and then hears of no successor.
    world.submit(old, vec![(0, Command::Set(1))]);
    while !world.clients.is_idle() {
        world.run_until(world.now_ms + 1);
    }
    assert!(world.jobs.is_empty(), "the store has begun");
    world.nodes[old].paused_until = 3_000;
    (0..NODES).for_each(|node| world.cut_until[node][old] = 3_500);

    world.submit(other, vec![(0, Command::Del)]);
    world.run_until(2_500);
    world.copy_replica(other, old);
    world.generation += 2;
    world.erase_tombstones();
    assert!(world.seen.contains_key("erasure"));
    world.run_until(4_000);

    // Restarts empty the caches.
    (0..NODES).for_each(|node| world.crash(node, 0));
    world.run_until(FAULT_FREE_MS);
    (0..NODES).for_each(|node| world.submit(node, vec![(0, Command::Get)]));
    world.run_until(END_MS);
    world.check()
}

#[test]
fn erased_key_stays_deleted_only_if_stores_carry_a_confirmed_generation() {
    assert_eq!(late_store(None), Ok(()));
    let violation = late_store(Some(Weakness::CurrentGeneration)).unwrap_err();
    assert!(violation.starts_with(WRONG_RESULT), "{violation}");
}

fn slow_load(bug: Option<Bug>) -> Result<(), String> {
    plant(bug);
    let mut world = World::scripted(None);
    world.run_until(1_000);
    world.submit(0, vec![(0, Command::Set(1))]);
    world.run_until(2_000);
    let outdated = world.nodes[0].disk.records.clone();
    world.submit(0, vec![(0, Command::Del)]);
    world.run_until(5_000);
    (0..NODES).for_each(|node| world.crash(node, 0));
    world.run_until(8_000);

    // The owner that has missed the deletion replies at once, and the others after the erasure.
    let (leader, other) = leader_and_other_owner(&world);
    world.nodes[other].disk.records = outdated;
    world.held_until[leader] = std::array::from_fn(|node| if node == other { 0 } else { 8_050 });
    world.submit(leader, vec![(0, Command::Get)]);
    world.run_until(8_020);
    world.copy_replica(leader, other);
    world.generation += 2;
    world.erase_tombstones();
    assert!(world.seen.contains_key("erasure"));

    world.run_until(FAULT_FREE_MS);
    (0..NODES).for_each(|node| world.submit(node, vec![(0, Command::Get)]));
    world.run_until(END_MS);
    plant(None);
    world.check()
}

#[test]
fn erased_key_stays_deleted_only_if_a_load_ends_in_its_generation() {
    assert_eq!(slow_load(None), Ok(()));
    let violation = slow_load(Some(Bug::LoadAcrossErasure)).unwrap_err();
    assert!(violation.starts_with(WRONG_RESULT), "{violation}");
}
