//! A candidate that lacks a large batch is sent the journal once, however often it asks.

use super::queues::request;
use super::world::{World, index};

#[test]
fn large_journal_is_not_sent_again_while_it_is_on_its_way() {
    let mut world = World::scripted(None);
    world.run_until(1_000);
    let old = index(world.nodes[0].member.as_ref().unwrap().status().leader.unwrap().0);
    let mut others = world.settled_owners().unwrap().into_iter().filter(|node| *node != old);
    let (candidate, others) = (others.next().unwrap(), Vec::from_iter(others));

    world.cut_until[old][candidate] = u64::MAX;
    let words = ["append".to_string(), "large".to_string(), "x".repeat(1_000_000)];
    let client = world.send_request(old, request(vec![words.into()]));
    world.wait_for_reply(client).unwrap();
    world.nodes[old].paused_until = u64::MAX / 2;
    world.seen.clear();
    while !world.seen.contains_key("journal in a promise") {
        assert!(world.now_ms < 2_000, "another node has taken over");
        others.iter().for_each(|node| world.held_until[*node][candidate] = world.now_ms + 100);
        world.run_until(world.now_ms + 1);
    }
    world.run_until(world.now_ms + 100);
    assert_eq!(world.seen["journal in a promise"], others.len());
}

/// A slow node finds many of them in one turn.
#[test]
fn repeated_prepares_get_one_copy_of_the_journal() {
    use kvasir_journal::Message::{Prepare, Promise};
    use kvasir_shard::Message::Journal;
    let mut world = World::scripted(None);
    world.run_until(2_000);
    let (leader, ballot) = world.nodes[0].member.as_ref().unwrap().status().leader.unwrap();
    let promises = |node| {
        world.with_member(node, |member, host| {
            for _ in 0..50 {
                member.receive(leader, Journal(Prepare { ballot, has: Default::default() }), host);
            }
            let messages = &member.poll(host, false).messages;
            messages.iter().filter(|(_, one)| matches!(one, Journal(Promise { .. }))).count()
        })
    };
    assert_eq!((0..super::world::NODES).filter_map(promises).max(), Some(1));
}
