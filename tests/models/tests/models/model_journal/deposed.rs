//! A history that the search does not find: a deposed leader stores a key that reclaim has erased.

use super::Weakness;
use super::clients::Command;
use super::world::{END_MS, FAULT_FREE_MS, NODES, WRONG_RESULT, World, index};

fn history(weakness: Option<Weakness>) -> Result<(), String> {
    let mut world = World::scripted(weakness);
    world.run_until(1_000);
    let leader = world.nodes[0].member.as_ref().unwrap().status().leader;
    let (old, owners) = (index(leader.unwrap().0), world.settled_owners().unwrap());
    let other = *owners.iter().find(|node| **node != old).unwrap();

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
    assert_eq!(history(None), Ok(()));
    let violation = history(Some(Weakness::CurrentGeneration)).unwrap_err();
    assert!(violation.starts_with(WRONG_RESULT), "{violation}");
}
