//! Histories that the search seldom finds, in which a deposed leader reaches one acceptor again.

use kvasir_journal::planted::{Bug, plant};

use super::clients::Command;
use super::world::{END_MS, FAULT_FREE_MS, NODES, WRONG_RESULT, World, index};

fn set_cut(world: &mut World, one: usize, other: usize, until_ms: u64) {
    (world.cut_until[one][other], world.cut_until[other][one]) = (until_ms, until_ms);
}

/// Cuts off the leader for a second, and passes it and the two other acceptors to `case`.
fn history(bug: Option<Bug>, case: impl Fn(&mut World, usize, [usize; 2])) -> Result<(), String> {
    plant(bug);
    let mut world = World::scripted(None);
    for node in 0..NODES {
        world.nodes[node].cache_bytes = 1 << 20;
        world.crash(node, 0);
    }
    world.run_until(1_000);
    let old = index(world.nodes[0].member.as_ref().unwrap().status().leader.unwrap().0);
    world.submit(old, vec![(0, Command::Set(1))]);
    world.run_until(3_000);
    let mut others = world.settled_owners().unwrap();
    others.retain(|node| *node != old);
    (0..NODES).filter(|node| *node != old).for_each(|node| set_cut(&mut world, old, node, 4_000));
    case(&mut world, old, others.try_into().expect("three acceptors"));
    world.run_until(FAULT_FREE_MS);
    (0..NODES).for_each(|node| world.submit(node, vec![(0, Command::Get)]));
    world.run_until(END_MS);
    plant(None);
    world.check()
}

/// A probe of the old leader would depose it, so a case is tried at each offset to those.
fn refute(bug: Bug, case: impl Fn(&mut World, usize, [usize; 2], u64)) {
    let run = |bug, offset_ms| history(bug, |world, old, rest| case(world, old, rest, offset_ms));
    let mut offsets = (0..100).step_by(7);
    offsets.clone().for_each(|offset_ms| assert_eq!(run(None, offset_ms), Ok(())));
    assert!(offsets.any(|ms| run(Some(bug), ms).is_err_and(|why| why.starts_with(WRONG_RESULT))));
}

#[test]
fn acceptor_must_refuse_a_batch_below_its_promise() {
    refute(Bug::IgnorePromise, |world, old, [new, acceptor], offset_ms| {
        while world.nodes[new].member.as_ref().unwrap().heartbeat().is_none() {
            assert!(world.now_ms < 3_500, "the first acceptor has no promise");
            world.run_until(world.now_ms + 1);
        }
        world.held_until[new][acceptor] = world.now_ms + 120;
        world.run_until(world.now_ms + offset_ms);
        set_cut(world, old, acceptor, 0);
        world.submit(old, vec![(0, Command::Set(2))]);
        // It ends before it stores the change.
        let end_ms = world.now_ms + 20;
        while !world.clients.is_idle() && world.now_ms < end_ms {
            world.run_until(world.now_ms + 1);
        }
        world.crash(old, 1_000);
    });
}

#[test]
fn sender_that_votes_for_a_read_must_check_its_promise() {
    refute(Bug::NoSenderVote, |world, old, [new, acceptor], offset_ms| {
        world.run_until(3_500);
        world.submit(new, vec![(0, Command::Set(2))]);
        world.run_until(3_600 + offset_ms);
        // After its restart, the acceptor hears only of the old leader.
        set_cut(world, new, acceptor, 4_000);
        world.run_until(world.now_ms + 5);
        world.crash(acceptor, 0);
        world.run_until(world.now_ms + 30);
        set_cut(world, old, acceptor, 0);
        world.submit(acceptor, vec![(0, Command::Get)]);
    });
}
