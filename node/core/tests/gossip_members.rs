//! Discrete-event simulation of gossip at 100 and 400 members, or 1,000 in a long search. Measures
//! the traffic, how fast a failure, a join and a restart reach every member, and how often live
//! members are marked down.
//!
//! Only the pure core runs here: every member is a [`Gossip`], time is the head of an event queue,
//! and messages are delayed by up to 40 ms and lost at random. `cargo test -p kvasir-core --test
//! gossip_members -- --ignored --nocapture` prints the table. `KVASIR_GOSSIP_MEMBER_HOURS`
//! lengthens the search for false positives.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Instant;

use kvasir_core::gossip::{
    Addresses, Gossip, GossipConfig, GossipEvent, GossipMessage, Labels, LocalNode, MemberEntry,
    MemberStatus, MessageBody, OutgoingMessage, Recipient,
};
use kvasir_core::id::{ClusterId, NodeId};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// The production allocator, because these tests allocate and free millions of small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Frame and packet overhead per message, rounded up.
const FRAME_BYTES: u64 = 128;
const DELAY_MAX_MS: u64 = 40;
const INTERVAL_MS: u64 = 1_000;

fn id(number: u32) -> NodeId {
    let mut bytes = [1; 16];
    bytes[..4].copy_from_slice(&number.wrapping_mul(0x9e37_79b9).to_be_bytes());
    bytes[4..8].copy_from_slice(&number.to_be_bytes());
    NodeId::from_bytes(bytes)
}

fn address(number: u32) -> String {
    format!("kv-{number}.kv-peers.database.svc.cluster.local:8099")
}

fn gossip(number: u32, boot: u64, nonce: u64, seeds: &[u32]) -> Gossip {
    let me = LocalNode {
        id: id(number),
        boot,
        nonce,
        cluster: ClusterId::from_bytes([7; 16]),
        addresses: Addresses {
            http: address(number).replace("8099", "8098"),
            peer: address(number),
            admin: address(number).replace("8099", "9098"),
        },
        labels: Labels {
            machine: format!("worker-{number}"),
            rack: format!("rack-{}", number % 20),
            zone: format!("zone-{}", number % 3),
            datacenter: "dc1".to_owned(),
            weight: 100,
        },
        version: "0.1.0".to_owned(),
        // The rollback mark after half a day, so that it has a typical encoded length.
        mark: 43_200,
        document: None,
        generation: 0,
    };
    let seeds = seeds.iter().map(|seed| address(*seed)).collect();
    Gossip::new(me, seeds, GossipConfig::default()).expect("the settings are the defaults")
}

enum SimEvent {
    Tick(u32, u64),
    Deliver(u32, Box<GossipMessage>),
}

struct Simulation {
    now_ms: u64,
    loss: f64,
    members: BTreeMap<u32, Gossip>,
    boots: BTreeMap<u32, u64>,
    numbers: BTreeMap<NodeId, u32>,
    by_address: BTreeMap<String, u32>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<(u64, u64), SimEvent>,
    sequence: u64,
    /// Bytes sent and received per member. `None` while traffic is not measured.
    traffic: Option<BTreeMap<u32, (u64, u64)>>,
    /// Every time that a member was marked down: (time, observer, member).
    downs: Vec<(u64, u32, NodeId)>,
    suspicions: u64,
    rng: Xoshiro256PlusPlus,
}

impl Simulation {
    /// Returns a cluster whose members have just discovered each other.
    fn formed(seed: u64, count: u32) -> Self {
        let mut world = Self {
            now_ms: 1_000_000,
            loss: 0.0,
            members: BTreeMap::new(),
            boots: BTreeMap::new(),
            numbers: BTreeMap::new(),
            by_address: BTreeMap::new(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            sequence: 0,
            traffic: None,
            downs: Vec::new(),
            suspicions: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
        };
        (0..count).for_each(|number| world.start(number, &[(number + 1) % count]));
        let mut entries: Vec<MemberEntry> = Vec::new();
        for gossip in world.members.values_mut() {
            let hello = gossip.tick(world.now_ms, &mut world.rng).remove(0);
            entries.push(hello.message.sender);
        }
        for (number, gossip) in &mut world.members {
            let sender = entries[usize::from(*number == 0)].clone();
            let (from, body) =
                (sender.profile.id, MessageBody::Profiles { entries: entries.clone() });
            gossip.receive(world.now_ms, from, GossipMessage { sender, body });
            gossip.take_events();
        }
        world
    }

    fn start(&mut self, number: u32, seeds: &[u32]) {
        let boot = *self.boots.entry(number).and_modify(|boot| *boot += 1).or_insert(1);
        self.members.insert(number, gossip(number, boot, self.rng.random(), seeds));
        self.numbers.insert(id(number), number);
        self.by_address.insert(address(number), number);
        let first = self.now_ms + self.rng.random_range(0..INTERVAL_MS);
        self.schedule(first, SimEvent::Tick(number, boot));
    }

    fn schedule(&mut self, when: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Reverse((when, self.sequence)));
        self.events.insert((when, self.sequence), event);
    }

    fn run_until(&mut self, end_ms: u64) {
        while let Some(Reverse((when, order))) = self.queue.peek().copied()
            && when <= end_ms
        {
            self.queue.pop();
            let Some(event) = self.events.remove(&(when, order)) else { continue };
            self.now_ms = when;
            match event {
                SimEvent::Tick(number, boot) => self.tick(number, boot),
                SimEvent::Deliver(number, message) => self.deliver(number, *message),
            }
        }
        self.now_ms = end_ms;
    }

    fn run(&mut self, seconds: u64) {
        self.run_until(self.now_ms + seconds * 1_000);
    }

    fn tick(&mut self, number: u32, boot: u64) {
        if self.boots.get(&number) != Some(&boot) {
            return;
        }
        let Some(gossip) = self.members.get_mut(&number) else { return };
        let sends = gossip.tick(self.now_ms, &mut self.rng);
        self.record_events(number);
        self.send(number, sends);
        // Timer jitter.
        let next = self.now_ms + INTERVAL_MS + self.rng.random_range(0..10);
        self.schedule(next, SimEvent::Tick(number, boot));
    }

    fn deliver(&mut self, number: u32, message: GossipMessage) {
        if !self.members.contains_key(&number) {
            return;
        }
        if let Some(traffic) = &mut self.traffic {
            traffic.entry(number).or_default().1 += size(&message);
        }
        let Some(gossip) = self.members.get_mut(&number) else { return };
        let sends = gossip.receive(self.now_ms, message.sender.profile.id, message);
        self.record_events(number);
        self.send(number, sends);
    }

    fn send(&mut self, from: u32, sends: Vec<OutgoingMessage>) {
        for OutgoingMessage { to, message } in sends {
            if let Some(traffic) = &mut self.traffic {
                traffic.entry(from).or_default().0 += size(&message);
            }
            let to = match &to {
                Recipient::Node(id) => self.numbers.get(id),
                Recipient::Address(address) => self.by_address.get(address),
            };
            let Some(&to) = to else { continue };
            if self.loss > 0.0 && self.rng.random_bool(self.loss) {
                continue;
            }
            let when = self.now_ms + 1 + self.rng.random_range(0..DELAY_MAX_MS);
            self.schedule(when, SimEvent::Deliver(to, Box::new(message)));
        }
    }

    fn record_events(&mut self, number: u32) {
        let Some(gossip) = self.members.get_mut(&number) else { return };
        for event in gossip.take_events() {
            match event {
                GossipEvent::Changed { id, to: MemberStatus::Down, .. } => {
                    self.downs.push((self.now_ms, number, id));
                }
                GossipEvent::Changed { to: MemberStatus::Suspect, .. } => self.suspicions += 1,
                _ => {}
            }
        }
    }

    /// Returns the seconds until `condition` holds at every member, polling ten times a second.
    fn seconds_until(&mut self, limit: u64, condition: impl Fn(u32, &Gossip) -> bool) -> f64 {
        let started = self.now_ms;
        while self.now_ms < started + limit * 1_000 {
            if self.members.iter().all(|(number, gossip)| condition(*number, gossip)) {
                break;
            }
            self.run_until(self.now_ms + 100);
        }
        (self.now_ms - started) as f64 / 1_000.0
    }
}

fn size(message: &GossipMessage) -> u64 {
    let bytes = postcard::to_vec(message).expect("a message encodes");
    bytes.len() as u64 + FRAME_BYTES
}

/// Runs all measurements for one cluster size, prints them, and asserts their limits.
fn measure(count: u32, member_hours: u64) {
    let started = Instant::now();
    let mut world = Simulation::formed(u64::from(count), count);
    world.run(if count == 100 { 10 } else { 4 });
    world.traffic = Some(BTreeMap::new());
    world.run(5);
    let traffic = world.traffic.take().unwrap_or_default();
    let per_second = |bytes: u64| bytes as f64 / 5.0 / 1_000.0;
    let both: u64 = traffic.values().map(|(out, received)| out + received).sum();
    let mean = per_second(both) / f64::from(count);
    let max_sent = traffic.values().map(|(out, _)| per_second(*out)).fold(0.0, f64::max);

    let (mut death, mut restart) = (0_f64, 0_f64);
    // With 1,000 members a simulated second costs a second of CPU time, so one failure is enough.
    let victims = if count == 100 { vec![3, count / 2] } else { vec![count / 2] };
    for victim in victims {
        world.members.remove(&victim);
        let victim_id = id(victim);
        let down = |_: u32, g: &Gossip| g.status_of(victim_id) == Some(MemberStatus::Down);
        death = death.max(world.seconds_until(60, down));
        world.start(victim, &[1, 2]);
        let up = |at: u32, g: &Gossip| {
            at == victim || g.status_of(victim_id) == Some(MemberStatus::Alive)
        };
        restart = restart.max(world.seconds_until(60, up));
    }
    let newcomer = count + 1;
    world.start(newcomer, &[1, 2]);
    let sees_newcomer = |_: u32, g: &Gossip| g.status_of(id(newcomer)) == Some(MemberStatus::Alive);
    let join = world.seconds_until(60, sees_newcomer);
    world.run(5);
    assert_eq!(world.members[&newcomer].members(world.now_ms).len(), count as usize + 1);

    world.downs.clear();
    world.suspicions = 0;
    world.loss = 0.05;
    let seconds = member_hours * 3_600 / u64::from(count);
    // A long search prints its progress.
    for part in 1..=10 {
        world.run(seconds * part / 10 - seconds * (part - 1) / 10);
        if member_hours > 500 {
            let (done, downs) = (member_hours * part / 10, world.downs.len());
            let (suspicions, took) = (world.suspicions, started.elapsed().as_secs());
            println!("{done} member-hours: {downs} marked down, {suspicions} suspicions, {took} s");
        }
    }
    let hours = (seconds * u64::from(count)) as f64 / 3_600.0;
    let mut dead: Vec<NodeId> = world.downs.iter().map(|(_, _, member)| *member).collect();
    dead.sort_unstable();
    dead.dedup();
    let title = format!(
        "{count} members: {} suspicions in {hours:.0} member-hours at 5 % loss, took {:.0} s",
        world.suspicions,
        started.elapsed().as_secs_f64(),
    );
    let allowed = (hours / 1_000.0).floor();
    let rows = [
        ("KB/s a node, sent and received", mean, 50.0),
        ("KB/s sent by the node that sends most", max_sent, 50.0),
        ("seconds until a crash is known everywhere", death, 15.0),
        ("seconds until a join is known everywhere", join, 15.0),
        ("seconds until a restart is known everywhere", restart, 15.0),
        ("live members marked down at 5 % loss", dead.len() as f64, allowed),
    ];
    let checked_rows = if member_hours == 0 { rows.len() - 1 } else { rows.len() };
    let exceeded = check_limits(&title, &rows[..checked_rows]);
    assert!(exceeded.is_empty(), "limits exceeded: {exceeded:?}; marked down: {:?}", world.downs);
}

/// Prints each measurement beside its limit, and returns the labels of those that exceed it.
fn check_limits<'a>(title: &str, rows: &[(&'a str, f64, f64)]) -> Vec<&'a str> {
    let mut table = format!("{title}\n{:<44} {:>8} {:>8}", "", "seen", "at most");
    let mut exceeded = Vec::new();
    for (label, measured, limit) in rows {
        let is_within_limit = measured <= limit;
        let verdict = if is_within_limit { "" } else { "  BROKEN" };
        table += &format!("\n{label:<44} {measured:>8.1} {limit:>8.1}{verdict}");
        exceeded.extend((!is_within_limit).then_some(*label));
    }
    println!("{table}");
    exceeded
}

fn member_hours(default: u64) -> u64 {
    let configured = std::env::var("KVASIR_GOSSIP_MEMBER_HOURS").ok();
    configured.map_or(default, |hours| hours.parse().expect("a number of hours"))
}

#[test]
#[ignore = "long search: tests/run slow"]
fn gossip_meets_its_limits_at_100_members() {
    measure(100, member_hours(50));
}

/// Skips the search for false positives unless a long search is requested. The test with 100
/// members covers it.
#[test]
#[ignore = "long search: tests/run slow"]
fn gossip_meets_its_limits_in_large_clusters() {
    match member_hours(0) {
        0 => measure(400, 0),
        hours => measure(1_000, hours),
    }
}
