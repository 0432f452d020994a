//! Tests of probes, refutation and local health.

use super::*;

/// Creates nodes that know each other. The test delivers messages by hand.
fn connected_nodes(count: u32) -> Vec<Gossip> {
    let mut nodes: Vec<Gossip> = (0..count)
        .map(|number| {
            Gossip::new(local_node(number, 1, 0), vec![], GossipConfig::default()).unwrap()
        })
        .collect();
    let entries: Vec<MemberEntry> = nodes.iter().map(Gossip::my_entry).collect();
    for gossip in &mut nodes {
        let other = entries.iter().find(|entry| entry.profile.id != gossip.me.id).unwrap();
        let body = MessageBody::Profiles { entries: entries.clone() };
        gossip.receive(0, other.profile.id, GossipMessage { sender: other.clone(), body });
    }
    nodes
}

fn list_kind(send: &OutgoingMessage) -> Option<ListKind> {
    match &send.message.body {
        MessageBody::List { kind: list_kind, .. } => Some(*list_kind),
        MessageBody::Want { .. } | MessageBody::Profiles { .. } => None,
    }
}

fn is_sent_to(send: &OutgoingMessage, number: u32) -> bool {
    send.to == Recipient::Node(node(number))
}

/// Ticks node 0, with node 1 sending heartbeats and node 2 silent, until it sends a ping. Returns
/// the time and that tick's messages.
fn until_probed(nodes: &mut [Gossip], rng: &mut Xoshiro256PlusPlus) -> (u64, Vec<OutgoingMessage>) {
    for second in 1..60 {
        let now = second * 1_000;
        nodes[1].beat();
        let message = nodes[1].message(MessageBody::Want { tags: vec![] });
        nodes[0].receive(now, node(1), message);
        let sends = nodes[0].tick(now, rng);
        if sends.iter().any(|send| list_kind(send) == Some(ListKind::Ping)) {
            return (now, sends);
        }
    }
    panic!("no member was probed");
}

#[test]
fn probe_reaches_suspect_directly_and_through_helpers() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut nodes = connected_nodes(3);
    let (now, sends) = until_probed(&mut nodes, &mut rng);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Suspect));
    let ping = sends.iter().find(|send| list_kind(send) == Some(ListKind::Ping)).unwrap();
    assert!(is_sent_to(ping, 2));
    let probe = sends.iter().find(|send| list_kind(send) == Some(ListKind::Probe)).unwrap();
    assert!(is_sent_to(probe, 1), "only live members are helpers");
    // The ping is lost. The helper has no newer row, so it replies with none and pings the suspect.
    let replies = nodes[1].receive(now, node(0), probe.message.clone());
    assert!(
        replies.iter().any(|send| is_sent_to(send, 0) && list_kind(send) == Some(ListKind::Reply))
    );
    let relayed = replies.iter().find(|send| list_kind(send) == Some(ListKind::Ping)).unwrap();
    assert!(is_sent_to(relayed, 2));
    // A second probe in the same interval causes no further ping.
    let again = nodes[1].receive(now, node(0), probe.message.clone());
    assert!(again.iter().all(|send| list_kind(send) != Some(ListKind::Ping)));
    // The suspect replies with a higher counter, which the helper relays to the requester.
    let before = nodes[2].heartbeat.version();
    let replies = nodes[2].receive(now, node(1), relayed.message.clone());
    assert!(nodes[2].heartbeat.version() > before);
    let forwarded = nodes[1].receive(now, node(2), replies[0].message.clone());
    assert!(forwarded.iter().any(|send| is_sent_to(send, 0)));
    assert_eq!(nodes[1].counters().relayed, 1);
    for send in forwarded.into_iter().filter(|send| is_sent_to(send, 0)) {
        nodes[0].receive(now, node(1), send.message);
    }
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Alive));
}

#[test]
fn ping_reply_clears_suspicion_and_down_requires_timeout() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(2);
    let mut nodes = connected_nodes(3);
    let (now, sends) = until_probed(&mut nodes, &mut rng);
    let ping = sends.iter().find(|send| list_kind(send) == Some(ListKind::Ping)).unwrap().clone();
    let reply = nodes[2].receive(now, node(0), ping.message).remove(0);
    nodes[0].receive(now, node(2), reply.message);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Alive));
    // However high phi is, the suspect has two intervals to reply.
    let mut nodes = connected_nodes(3);
    nodes[0].config.phi_suspect = 8.0;
    let (probed_at, _) = until_probed(&mut nodes, &mut rng);
    assert!(nodes[0].members(probed_at).iter().any(|m| m.id == node(2) && m.phi >= 8.0));
    nodes[0].tick(probed_at + 1_000, &mut rng);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Suspect));
    nodes[0].tick(probed_at + 2_000, &mut rng);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Down));
}

#[test]
fn down_status_is_adopted_only_by_suspecting_nodes() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(6);
    let mut nodes = connected_nodes(3);
    let accuse = |accuser: &mut Gossip| {
        let index = accuser.by_id[&node(2)];
        accuser.members[index].status = MemberStatus::Down;
        accuser.message(accuser.list(std::iter::once(index), ListKind::Reply))
    };
    let accusation = accuse(&mut nodes[1]);
    nodes[0].receive(500, node(1), accusation.clone());
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Alive), "its heartbeat is recent");
    let (now, _) = until_probed(&mut nodes, &mut rng);
    nodes[0].receive(now, node(1), accusation);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Down));
    // A node with a newer heartbeat ignores the outdated status.
    let mut nodes = connected_nodes(3);
    let accusation = accuse(&mut nodes[1]);
    nodes[2].beat();
    let message = nodes[2].message(MessageBody::Want { tags: vec![] });
    nodes[0].receive(0, node(2), message);
    let (now, _) = until_probed(&mut nodes, &mut rng);
    nodes[0].receive(now, node(1), accusation);
    assert_eq!(nodes[0].status_of(node(2)), Some(MemberStatus::Suspect));
}

#[test]
fn local_health_score_rises_when_helpers_are_silent() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(3);
    let mut nodes = connected_nodes(3);
    let (now, _) = until_probed(&mut nodes, &mut rng);
    assert_eq!(nodes[0].local_health(), 0);
    nodes[0].tick(now + 1_000, &mut rng);
    assert_eq!(nodes[0].local_health(), 1, "the helper did not answer");
    // If the helper replies, the score stays at zero.
    let mut nodes = connected_nodes(3);
    let (now, sends) = until_probed(&mut nodes, &mut rng);
    let probe = sends.iter().find(|send| list_kind(send) == Some(ListKind::Probe)).unwrap();
    let replies = nodes[1].receive(now, node(0), probe.message.clone());
    let reply = replies.into_iter().find(|send| is_sent_to(send, 0)).unwrap();
    nodes[0].receive(now, node(1), reply.message);
    nodes[0].tick(now + 1_000, &mut rng);
    assert_eq!(nodes[0].local_health(), 0);
}

#[test]
fn probe_relays_are_bounded_and_expire() {
    let mut nodes = connected_nodes(400);
    let rows: Vec<usize> = (0..nodes[0].members.len()).collect();
    for requester in 1..60 {
        for chunk in rows.chunks(64) {
            nodes[0].probe_on_behalf(node(requester), chunk.to_vec());
        }
    }
    assert_eq!(nodes[0].relays.len(), 256);
    assert_eq!(nodes[0].counters().pings, 256, "one ping per member, regardless of requesters");
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(4);
    for second in 1..=3 {
        nodes[0].tick(second * 1_000, &mut rng);
    }
    assert!(nodes[0].relays.is_empty());
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn message_loss_of_30_percent_marks_no_member_down() {
    for (seed, size) in [(1, 3), (2, 3), (3, 5), (4, 12), (5, 50)] {
        let mut net = Network::formed(seed, size, GossipConfig::default());
        net.loss = 0.3;
        net.run(1_800);
        println!(
            "{size} members, 30 % lost: {} suspicions in 1,800 s",
            net.changes_to(MemberStatus::Suspect)
        );
        assert_eq!(net.changes_to(MemberStatus::Down), 0, "{size} members, seed {seed}");
    }
}

/// When message loss is too high for phi alone, probes keep live members from being marked down.
#[test]
#[ignore = "takes long: tests/run slow"]
fn probes_prevent_false_deaths() {
    let deaths = |probe_helpers| -> usize {
        let config = GossipConfig { probe_helpers, fanout: 1, ..GossipConfig::default() };
        let seeds = [9, 10, 11, 12];
        let count = |seed| {
            let mut net = Network::formed(seed, 12, config.clone());
            net.loss = 0.55;
            net.run(1_800);
            net.changes_to(MemberStatus::Down)
        };
        seeds.into_iter().map(count).sum()
    };
    let (without, with) = (deaths(0), deaths(3));
    println!("55 % lost, fanout 1: {without} false deaths without helpers, {with} with three");
    assert!(with * 4 < without * 3, "{with} against {without}");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn large_cluster_converges_with_partial_lists() {
    let config = GossipConfig { rows_max: 64, ..GossipConfig::default() };
    let mut net = Network::formed(53, 200, config);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(5);
    let now = net.now_ms;
    let lists = net.gossip(7).tick(now, &mut rng);
    let MessageBody::List { kind, rows, .. } = &lists[0].message.body else { panic!("a list") };
    assert_eq!(*kind, ListKind::Partial);
    assert!((64 * 9..80 * 12).contains(&rows.len()), "{} bytes", rows.len());
    net.run(120);
    assert!(net.everyone_sees(MemberStatus::Alive));
    assert_eq!(net.changes_to(MemberStatus::Down), 0);
    net.start(300, &[3]);
    let joined = net.seconds_until(30, |net| net.everyone_knows(201));
    assert!(joined <= 15, "a join took {joined} s");
    net.kill(9);
    let down = net.seconds_until(60, |net| net.all_others_see(9, |s| s == MemberStatus::Down));
    println!("200 members, 64 rows a list: join known after {joined} s, death after {down} s");
}
