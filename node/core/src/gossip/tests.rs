//! Gossip over an in-memory network with loss, delay, partitions and restarts, all from one seed.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::id::{ClusterId, NodeId};

mod network;
mod probes;

use network::{Network, local_node, node};

#[test]
fn membership_converges_in_logarithmic_time() {
    for size in [5_u32, 50, 200] {
        let mut net = Network::new(u64::from(size), GossipConfig::default());
        for number in 0..size {
            net.start(number, &[0]);
        }
        let rounds = net.seconds_until(60, |net| net.everyone_knows(size as usize));
        let bound = 4 + 2 * size.ilog2() as u64;
        println!("{size} members: everyone knows everyone after {rounds} s (bound {bound})");
        assert!(rounds <= bound, "{size} members took {rounds} s");
        net.run(10);
        assert!(net.everyone_sees(MemberStatus::Alive), "{size} members");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn crash_is_detected_by_all_within_bound() {
    for (size, bound) in [(3, 12), (5, 12), (50, 14), (200, 15)] {
        let mut net = Network::formed(7, size, GossipConfig::default());
        net.run(60);
        net.kill(1);
        let suspected =
            net.seconds_until(60, |net| net.all_others_see(1, |s| s != MemberStatus::Alive));
        let down = net.seconds_until(60, |net| net.all_others_see(1, |s| s == MemberStatus::Down));
        println!("{size} members: suspected by all after {suspected} s, down {down} s later");
        assert!(suspected + down <= bound, "{size} members took {} s", suspected + down);
        net.run(30);
        assert!(net.all_others_see(1, |status| status == MemberStatus::Down));
        assert_eq!(
            net.changes_to(MemberStatus::Down),
            size as usize - 1,
            "no other member was marked down"
        );
    }
}

#[test]
fn message_loss_of_20_percent_marks_no_member_down() {
    for (seed, size) in [(1, 3), (2, 3), (3, 5), (4, 12), (5, 50)] {
        let mut net = Network::formed(seed, size, GossipConfig::default());
        net.loss = 0.2;
        net.run(600);
        assert_eq!(net.changes_to(MemberStatus::Down), 0, "{size} members, seed {seed}");
        println!("{size} members: {} suspicions in 600 s", net.changes_to(MemberStatus::Suspect));
    }
}

#[test]
fn graceful_stop_and_restart_propagate_quickly() {
    let mut net = Network::formed(11, 20, GossipConfig::default());
    net.run(30);
    net.leave(4);
    let down = net.seconds_until(20, |net| net.all_others_see(4, |s| s == MemberStatus::Down));
    assert!(down <= 4, "a clean stop took {down} s to be known");
    net.start(4, &[0]);
    let alive = net.seconds_until(20, |net| net.all_others_see(4, |s| s == MemberStatus::Alive));
    assert!(alive <= 6, "a restart took {alive} s to be known");
    assert!(net.all_views(4, |view| view.heartbeat.boot == 2));
    net.kill(4);
    net.run(3);
    net.start(4, &[0]);
    let boots = net.seconds_until(20, |net| net.all_views(4, |view| view.heartbeat.boot == 3));
    assert!(boots <= 6, "a quick restart took {boots} s to be known");
}

#[test]
fn partitioned_halves_reconnect_after_healing() {
    let mut net = Network::formed(13, 10, GossipConfig::default());
    net.run(30);
    let half: BTreeSet<u32> = (0..5).collect();
    net.partition(move |from, to| half.contains(&from) == half.contains(&to));
    net.run(60);
    assert!(net.all_others_see(9, |_| true));
    assert_eq!(net.status(0, 9), Some(MemberStatus::Down));
    assert_eq!(net.status(9, 0), Some(MemberStatus::Down));
    net.heal();
    let healed = net.seconds_until(60, |net| net.everyone_sees(MemberStatus::Alive));
    println!("healed after {healed} s");
    assert!(healed <= 10, "healing took {healed} s");
}

#[test]
fn asymmetric_partition_causes_no_flapping() {
    // Member 0 receives nothing, but its own messages get through.
    let mut net = Network::formed(17, 6, GossipConfig::default());
    net.run(30);
    net.partition(|_, to| to != 0);
    net.run(300);
    assert!(net.all_others_see(0, |status| status == MemberStatus::Alive));
    assert!((1..6).all(|other| net.status(0, other) == Some(MemberStatus::Down)));
    assert_eq!(net.changes_to(MemberStatus::Down), 5, "only member 0 marked peers down, once each");
    let refutations: u32 = net.views(0).iter().map(|view| view.heartbeat.refutation).sum();
    assert!(refutations <= 6, "{refutations} refutations although no status changed");
    // One link works in one direction only: the rest of the cluster carries the heartbeats.
    let mut net = Network::formed(18, 6, GossipConfig::default());
    net.run(30);
    net.partition(|from, to| !(from == 0 && to == 1));
    net.run(300);
    assert_eq!(net.changes_to(MemberStatus::Down), 0);
}

#[test]
fn suspected_member_refutes_suspicion() {
    let mut net = Network::formed(19, 5, GossipConfig::default());
    net.run(30);
    net.partition(|from, _| from != 2);
    net.run(20);
    assert!(net.all_others_see(2, |status| status == MemberStatus::Down));
    let me = net.views(2).into_iter().find(|view| view.is_local).unwrap();
    assert_eq!(me.heartbeat.refutation, 1, "it still receives, so it refuted once");
    net.heal();
    assert!(net.seconds_until(10, |net| net.all_others_see(2, |s| s == MemberStatus::Alive)) <= 4);
    assert!(net.all_views(2, |view| view.heartbeat.refutation >= 1));
}

#[test]
fn paused_node_does_not_mark_peers_down() {
    let mut net = Network::formed(23, 5, GossipConfig::default());
    net.run(30);
    net.pause(3, true);
    net.run(60);
    assert!(net.all_others_see(3, |status| status == MemberStatus::Down));
    net.pause(3, false);
    net.run(5);
    assert!(net.everyone_sees(MemberStatus::Alive));
    let events = net.events.iter().filter(|(at, _)| *at == 3);
    let false_downs =
        events.filter(|(_, e)| matches!(e, GossipEvent::Changed { to: MemberStatus::Down, .. }));
    assert_eq!(false_downs.count(), 0);
}

#[test]
fn gossip_rejects_foreign_nodes_and_admits_blank_ones() {
    let mut net = Network::formed(29, 3, GossipConfig::default());
    net.run(5);
    net.cluster = ClusterId::from_bytes([9; 16]);
    net.start(7, &[0]);
    net.cluster = ClusterId::nil();
    net.start(8, &[0]);
    net.run(20);
    assert_eq!(net.status(0, 7), None);
    assert_eq!(net.status(7, 0), None);
    assert_eq!(net.status(1, 8), Some(MemberStatus::Alive));
    assert_eq!(net.status(8, 2), Some(MemberStatus::Alive));
    assert!(net.gossip(0).counters().refused[&GossipRejection::Foreign] > 0);
    let reports =
        net.events.iter().filter(|(at, e)| *at == 0 && matches!(e, GossipEvent::Foreign { .. }));
    assert_eq!(reports.count(), 1);
    net.kill(7);
    // The blank node joins the cluster.
    net.gossip(8).set_cluster(network::CLUSTER);
    net.run(10);
    assert!(net.all_views(8, |view| view.cluster == network::CLUSTER));
}

#[test]
fn cloned_volume_is_reported() {
    let mut net = Network::formed(31, 4, GossipConfig::default());
    net.run(10);
    // A cloned volume: the same ID and boot number on another host.
    net.start_clone(20, 2, 1);
    net.run(20);
    let cloned = |net: &Network, id| {
        let named = |e: &GossipEvent| matches!(e, GossipEvent::Cloned { id: named, .. } if *named == node(id));
        net.events.iter().filter(|(_, e)| named(e)).map(|(at, _)| *at).collect::<BTreeSet<_>>()
    };
    assert!(cloned(&net, 2).len() >= 2, "others noticed");
    let saw_own_id_at = |at| {
        move |(host, e): &&(u32, GossipEvent)| {
            *host == at && matches!(e, GossipEvent::OwnIdInUse { .. })
        }
    };
    assert!(
        net.events.iter().filter(saw_own_id_at(2)).count()
            + net.events.iter().filter(saw_own_id_at(20)).count()
            > 0
    );
    // An older boot of a node keeps running beside the newer one.
    let mut net = Network::formed(32, 4, GossipConfig::default());
    net.kill(2);
    net.start(2, &[0]);
    net.run(10);
    net.start_clone(20, 2, 1);
    let running_twice = |net: &mut Network| {
        let named = |at| Vec::from_iter(net.gossip(at).running_twice().map(|(id, _)| id));
        BTreeSet::from_iter([0, 1, 3].map(named).concat())
    };
    net.run(2);
    assert_eq!(running_twice(&mut net), [node(2)].into());
    net.run(28);
    assert!(!cloned(&net, 2).is_empty(), "others noticed");
    assert!(
        net.events.iter().any(|event| saw_own_id_at(20)(&event)),
        "the older process was notified"
    );
    assert_eq!(running_twice(&mut net), [node(2)].into());
    net.kill(20);
    net.run(12);
    assert_eq!(running_twice(&mut net), [].into());
}

#[test]
fn duplicate_process_is_detected_by_exactly_one_side() {
    let mut net = Network::formed(35, 4, GossipConfig::default());
    net.run(10);
    net.start_clone(20, 2, 1);
    net.run(60);
    let found_duplicate = |at: u32| {
        net.events
            .iter()
            .any(|(host, e)| *host == at && matches!(e, GossipEvent::DuplicateProcess { .. }))
    };
    let (left, right) = (found_duplicate(2), found_duplicate(20));
    assert!(left != right, "only the unlisted process is notified");
    let (listed, other) = if left { (20, 2) } else { (2, 20) };
    let address = format!("n{listed}.kvasir.example:8099");
    assert!((0..2).all(|at| net.peer_address(at, 2) == Some(address.clone())));
    assert_eq!(net.gossip(other).duplicate_process(), Some((1, address.as_str())));
    assert_eq!(net.gossip(listed).duplicate_process(), None);
    let refused = net.gossip(0).counters().refused.get(&GossipRejection::Superseded).copied();
    assert!(
        refused.unwrap_or(0) + net.gossip(1).counters().refused[&GossipRejection::Superseded] > 0
    );
    assert_eq!(net.gossip(other).counters().alarms[&Alarm::DuplicateProcess], 1);
}

#[test]
fn remembered_later_boot_is_not_a_duplicate_process() {
    let mut net = Network::formed(36, 5, GossipConfig::default());
    net.kill(2);
    net.start(2, &[0]);
    net.run(10);
    net.kill(2);
    net.boots.insert(2, 0);
    net.start(2, &[0]);
    net.run(60);
    let emitted =
        |wanted: fn(&GossipEvent) -> bool| net.events.iter().any(|(at, e)| *at == 2 && wanted(e));
    assert!(emitted(|e| matches!(e, GossipEvent::OwnIdInUse { boot: 2, .. })));
    assert!(
        !emitted(|e| matches!(e, GossipEvent::DuplicateProcess { .. })),
        "the remembered boot sends no heartbeats"
    );
}

#[test]
fn restart_is_not_reported_as_clone() {
    let mut net = Network::formed(33, 5, GossipConfig::default());
    net.delay_max_ms = 1_500;
    for round in 0..5 {
        net.run(10);
        net.kill(round % 5);
        net.start(round % 5, &[0, 1]);
    }
    net.run(20);
    let is_clone_event =
        |e: &GossipEvent| matches!(e, GossipEvent::Cloned { .. } | GossipEvent::OwnIdInUse { .. });
    assert!(!net.events.iter().any(|(_, event)| is_clone_event(event)));
    assert!(net.everyone_sees(MemberStatus::Alive));
}

#[test]
fn rolled_back_node_adopts_higher_boot_number() {
    let mut net = Network::formed(34, 3, GossipConfig::default());
    for _ in 0..3 {
        net.kill(2);
        net.start(2, &[0]);
    }
    net.run(10);
    net.kill(2);
    net.boots.insert(2, 1);
    net.start(2, &[0]);
    net.run(5);
    let claimed_boot = net.events.iter().find_map(|(at, event)| match event {
        GossipEvent::OwnIdInUse { boot, .. } if *at == 2 => Some(*boot),
        _ => None,
    });
    assert_eq!(claimed_boot, Some(4));
    net.gossip(2).adopt_boot(5);
    net.run(5);
    assert!(
        net.all_views(2, |view| view.heartbeat.boot == 5 && view.status == MemberStatus::Alive)
    );
}

#[test]
fn rollback_mark_is_remembered_and_regression_reported() {
    let mut net = Network::formed(37, 3, GossipConfig::default());
    net.gossip(2).set_mark(500_000);
    net.run(10);
    assert_eq!(net.gossip(0).remembered_mark(node(2)), Some(500_000));
    net.kill(2);
    net.start(2, &[0]);
    net.run(10);
    let reported = net.events.iter().find_map(|(_, event)| match event {
        GossipEvent::MarkBehind { id, heard: received_mark, remembered } => {
            Some((*id, *received_mark, *remembered))
        }
        _ => None,
    });
    assert_eq!(reported, Some((node(2), 0, 500_000)));
    assert_eq!(net.gossip(0).remembered_mark(node(2)), Some(500_000), "never lowered");
    assert!(net.all_views(2, |view| view.mark == 0 && view.remembered_mark == 500_000));
}

#[test]
fn documents_and_generations_spread() {
    let mut net = Network::formed(41, 8, GossipConfig::default());
    net.run(5);
    assert_eq!(net.gossip(3).newest_document(), None);
    let newer = DocumentId { epoch: 3, hash: [3; 32] };
    net.gossip(5).set_document(Some(newer));
    net.gossip(5).set_generation(9);
    net.run(8);
    assert_eq!(net.gossip(3).newest_document(), Some((newer, vec![node(5)])));
    assert!(net.all_views(5, |view| view.generation == 9 && view.document == Some(newer)));
}

#[test]
fn down_members_are_forgotten_unless_pinned() {
    let config = GossipConfig { forget_after_ms: 60_000, ..GossipConfig::default() };
    let mut net = Network::formed(43, 8, config);
    net.run(10);
    for number in 0..8 {
        net.gossip(number).pin(BTreeSet::from([node(6)]));
    }
    net.kill(6);
    net.kill(7);
    net.run(120);
    net.start(9, &[0]);
    net.run(20);
    for number in [0, 1, 2, 3, 4, 5] {
        assert_eq!(net.status(number, 6), Some(MemberStatus::Down));
        assert_eq!(net.status(number, 7), None, "at {number}");
        assert_eq!(net.gossip(number).remembered_mark(node(7)), None);
    }
    assert_eq!(net.status(9, 7), None, "a new member does not learn the forgotten one");
}

#[test]
fn member_list_is_bounded_except_for_pinned_members() {
    let config = GossipConfig { members_max: 8, ..GossipConfig::default() };
    let mut small = Gossip::new(local_node(0, 1, 0), vec![], config).unwrap();
    for number in 1..50 {
        let mut other =
            Gossip::new(local_node(number, 1, 0), vec!["n0:1".into()], GossipConfig::default())
                .unwrap();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        for send in other.tick(0, &mut rng) {
            small.receive(0, node(number), send.message);
        }
    }
    assert_eq!(small.members(0).len(), 9);
    assert_eq!(small.counters().refused[&GossipRejection::Full], 41);
    small.pin(BTreeSet::from([node(70)]));
    let pinned = Gossip::new(local_node(70, 1, 0), vec![], GossipConfig::default()).unwrap();
    small.receive(0, node(70), pinned.message(MessageBody::Want { tags: vec![] }));
    assert_eq!(small.status_of(node(70)), Some(MemberStatus::Alive));
}

#[test]
fn bad_messages_are_refused_and_counted() {
    let mut gossip = Gossip::new(local_node(0, 1, 0), vec![], GossipConfig::default()).unwrap();
    let other = Gossip::new(local_node(1, 1, 0), vec![], GossipConfig::default()).unwrap();
    let list = |state_count: usize, rows: &'static [u8]| {
        other.message(MessageBody::List {
            kind: ListKind::Complete,
            node_states: vec![NodeState::default(); state_count],
            rows: bytes::Bytes::from_static(rows),
        })
    };
    gossip.receive(0, node(2), list(0, b""));
    assert_eq!(gossip.counters().refused[&GossipRejection::SenderMismatch], 1);
    assert_eq!(gossip.status_of(node(1)), None);
    gossip.receive(0, node(1), list(0, b"garbage"));
    gossip.receive(0, node(1), list(0, b"\x00tagtag\x01\x02"));
    assert_eq!(gossip.counters().refused[&GossipRejection::Malformed], 2, "a missing node state");
    gossip.receive(0, node(1), list(65, b""));
    gossip.receive(
        0,
        node(1),
        other.message(MessageBody::Want { tags: vec![ProfileTag([0; 6]); 257] }),
    );
    assert_eq!(gossip.counters().refused[&GossipRejection::Oversize], 2);
    let mut long = local_node(3, 1, 0);
    long.labels.machine = "m".repeat(256);
    assert!(Gossip::new(long, vec![], GossipConfig::default()).is_err());
    assert_eq!(gossip.status_of(node(1)), Some(MemberStatus::Alive));
}

#[test]
fn messages_stay_within_their_size() {
    const MAX_BYTES: usize = 10 * 1024;
    let mut net = Network::formed(47, 300, GossipConfig::default());
    net.gossip(0).config.message_max_bytes = MAX_BYTES;
    net.gossip(1).config.message_max_bytes = MAX_BYTES;
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(2);
    let now = net.now_ms;
    let sends = net.gossip(0).tick(now, &mut rng);
    assert!(matches!(&sends[0].message.body, MessageBody::List { kind: ListKind::Partial, .. }));
    let tags = net.gossip(1).by_tag.iter().take(256).map(|tag_entry| tag_entry.tag).collect();
    let requester = Gossip::new(local_node(5_000, 1, 0), vec![], GossipConfig::default()).unwrap();
    let replies =
        net.gossip(1).receive(now, node(5_000), requester.message(MessageBody::Want { tags }));
    assert!(replies.len() > 1);
    for send in replies.into_iter().chain(sends) {
        let bytes = postcard::to_vec(&send.message).unwrap();
        assert!(bytes.len() <= send.message.size_bound());
        assert!(bytes.len() <= MAX_BYTES, "{} bytes", bytes.len());
        assert_eq!(postcard::from_bytes::<GossipMessage>(&bytes).unwrap(), send.message);
    }
}

/// Returns the part of each member's state that merging determines.
fn merged_state(gossip: &Gossip) -> BTreeMap<NodeId, (Profile, HeartbeatState)> {
    let pick =
        |m: &super::member::Member| (m.profile.id, (Profile::clone(&m.profile), m.heartbeat));
    gossip.members.iter().map(pick).collect()
}

fn entry(number: u32, boot: u64, revision: u32, refutation: u32, counter: u64) -> MemberEntry {
    let local = local_node(number, boot, 0);
    let mut gossip = Gossip::new(local, vec![], GossipConfig::default()).unwrap();
    for step in 0..revision {
        gossip.set_disk_full(step % 2 == 0);
    }
    let mark = boot * 100 + counter;
    let heartbeat = HeartbeatState { refutation, counter, mark, ..HeartbeatState::default() };
    MemberEntry { heartbeat, ..gossip.my_entry() }
}

prop_compose! {
    fn entries()(
        raw in prop::collection::vec((1_u32..4, 1_u64..3, 0_u32..3, 0_u32..2, 0_u64..5), 1..12)
    ) -> Vec<MemberEntry> {
        raw.into_iter().map(|(n, b, r, f, c)| entry(n, b, r, f, c)).collect()
    }
}

proptest! {
    /// Regardless of order, duplication and batching, each member ends up with its newest profile
    /// and highest heartbeat.
    #[test]
    fn merge_is_commutative_and_idempotent(
        entries in entries(), seed: u64, again in 0_usize..12,
    ) {
        let fresh = || Gossip::new(local_node(0, 1, 0), vec![], GossipConfig::default()).unwrap();
        let messenger = Gossip::new(local_node(99, 1, 0), vec![], GossipConfig::default()).unwrap();
        let merge = |gossip: &mut Gossip, list: &[MemberEntry]| {
            let body = MessageBody::Profiles { entries: list.to_vec() };
            gossip.receive(0, node(99), messenger.message(body));
        };
        let mut in_order = fresh();
        merge(&mut in_order, &entries);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut shuffled = entries.clone();
        for slot in (1..shuffled.len()).rev() {
            shuffled.swap(slot, rng.random_range(0..=slot));
        }
        shuffled.push(entries[again % entries.len()].clone());
        let mut one_by_one = fresh();
        for entry in &shuffled {
            merge(&mut one_by_one, std::slice::from_ref(entry));
        }
        prop_assert_eq!(merged_state(&in_order), merged_state(&one_by_one));
        for (id, (profile, heartbeat)) in merged_state(&in_order) {
            let same_boot = |e: &&MemberEntry| e.profile.id == id && e.profile.boot == profile.boot;
            if id != node(99) {
                let newest = entries.iter().filter(|e| e.profile.id == id);
                prop_assert_eq!(newest.map(|e| e.profile.sort_key()).max(), Some(profile.sort_key()));
                let heartbeats = entries.iter().filter(same_boot).map(|e| e.heartbeat.version());
                prop_assert_eq!(heartbeats.max(), Some(heartbeat.version()));
            }
        }
        let tags: Vec<ProfileTag> = in_order.by_tag.iter().map(|slot| slot.tag).collect();
        prop_assert!(tags.is_sorted_by(|a, b| a < b), "each tag once, in order");
    }

    /// Once the profiles are known, a list carries the same information as full entries.
    #[test]
    fn rows_merge_like_full_entries(counters in prop::collection::vec((0_u64..9, 0_u64..9), 1..6)) {
        let (mut a, mut b) = (
            Gossip::new(local_node(100, 1, 0), vec![], GossipConfig::default()).unwrap(),
            Gossip::new(local_node(101, 1, 0), vec![], GossipConfig::default()).unwrap(),
        );
        for (number, (left, right)) in counters.iter().enumerate() {
            let number = number as u32 + 1;
            a.receive(0, node(number), GossipMessage {
                sender: entry(number, 1, 0, 0, *left), body: MessageBody::Want { tags: vec![] },
            });
            b.receive(0, node(number), GossipMessage {
                sender: entry(number, 1, 0, 0, *right), body: MessageBody::Want { tags: vec![] },
            });
        }
        let list = a.message(a.list(0..a.members.len(), ListKind::Reply));
        b.receive(0, node(100), list);
        for (number, (left, right)) in counters.iter().enumerate() {
            let heartbeat = merged_state(&b)[&node(number as u32 + 1)].1;
            prop_assert_eq!(heartbeat.counter, *left.max(right));
            prop_assert_eq!(heartbeat.mark, 100 + heartbeat.counter);
        }
    }
}
