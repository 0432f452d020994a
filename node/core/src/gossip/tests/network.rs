//! A simulated gossip network in virtual time. A step is one second. Message loss and delay are
//! derived from one seed, and a filter cuts links.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::gossip::*;
use crate::id::{ClusterId, NodeId};

pub const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

pub fn node(number: u32) -> NodeId {
    let mut bytes = [1; 16];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    // Scatter the bytes, as in random IDs.
    bytes[4..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9).to_be_bytes());
    NodeId::from_bytes(bytes)
}

pub fn local_node(number: u32, boot: u64, nonce: u64) -> LocalNode {
    LocalNode {
        id: node(number),
        boot,
        nonce,
        cluster: CLUSTER,
        addresses: Addresses {
            http: format!("n{number}.kvasir.example:8098"),
            peer: format!("n{number}.kvasir.example:8099"),
            admin: format!("n{number}.kvasir.example:9098"),
        },
        labels: Labels {
            machine: format!("worker-{number}"),
            rack: format!("rack-{}", number % 20),
            zone: format!("zone-{}", number % 3),
            datacenter: "dc1".to_owned(),
            weight: 100,
        },
        version: "0.1.0".to_owned(),
        mark: 0,
        document: None,
        generation: 0,
    }
}

type LinkFilter = Box<dyn Fn(u32, u32) -> bool>;

pub struct Network {
    pub now_ms: u64,
    pub loss: f64,
    pub delay_max_ms: u64,
    pub cluster: ClusterId,
    pub boots: BTreeMap<u32, u64>,
    /// Every event, with the host that emitted it.
    pub events: Vec<(u32, GossipEvent)>,
    config: GossipConfig,
    hosts: BTreeMap<u32, Gossip>,
    paused: BTreeSet<u32>,
    link_up: LinkFilter,
    by_address: BTreeMap<String, u32>,
    /// Maps (arrival time, sequence number) to (from, to, message).
    in_flight: BTreeMap<(u64, u64), (u32, u32, GossipMessage)>,
    sequence: u64,
    rng: Xoshiro256PlusPlus,
}

impl Network {
    pub fn new(seed: u64, config: GossipConfig) -> Self {
        Self {
            now_ms: 1_000_000,
            loss: 0.0,
            delay_max_ms: 40,
            cluster: CLUSTER,
            boots: BTreeMap::new(),
            events: Vec::new(),
            config,
            hosts: BTreeMap::new(),
            paused: BTreeSet::new(),
            link_up: Box::new(|_, _| true),
            by_address: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
        }
    }

    /// Creates a network in which all nodes have just discovered each other.
    pub fn formed(seed: u64, size: u32, config: GossipConfig) -> Self {
        let mut net = Self::new(seed, config);
        (0..size).for_each(|number| net.start(number, &[]));
        for (number, gossip) in &mut net.hosts {
            // Simulate about a day of uptime, which gives counters and marks a typical encoded
            // length.
            gossip.heartbeat.counter = 50_000 + u64::from(*number) * 131 % 70_000;
            gossip.set_mark(gossip.heartbeat.counter + u64::from(*number) % 50);
            gossip.beat();
        }
        let entries: Vec<MemberEntry> = net.hosts.values().map(Gossip::my_entry).collect();
        for gossip in net.hosts.values_mut() {
            let other = entries.iter().find(|entry| entry.profile.id != gossip.me.id).unwrap();
            let body = MessageBody::Profiles { entries: entries.clone() };
            let message = GossipMessage { sender: other.clone(), body };
            gossip.receive(net.now_ms, other.profile.id, message);
            gossip.take_events();
        }
        net
    }

    pub fn start(&mut self, number: u32, seeds: &[u32]) {
        let boot = self.boots.entry(number).or_default();
        *boot += 1;
        let boot = *boot;
        self.start_at(number, number, boot, seeds);
    }

    /// Starts a clone of the volume of node `subject` on another host, with boot number `boot`.
    pub fn start_clone(&mut self, host: u32, subject: u32, boot: u64) {
        self.start_at(host, subject, boot, &[0, 1]);
    }

    fn start_at(&mut self, host: u32, number: u32, boot: u64, seeds: &[u32]) {
        let mut local =
            LocalNode { cluster: self.cluster, ..local_node(number, boot, self.rng.random()) };
        local.addresses.peer = format!("n{host}.kvasir.example:8099");
        self.by_address.insert(local.addresses.peer.clone(), host);
        let seeds = seeds.iter().map(|seed| format!("n{seed}.kvasir.example:8099")).collect();
        self.hosts.insert(host, Gossip::new(local, seeds, self.config.clone()).unwrap());
    }

    pub fn kill(&mut self, host: u32) {
        self.hosts.remove(&host);
    }

    pub fn leave(&mut self, host: u32) {
        let mut gossip = self.hosts.remove(&host).unwrap();
        let sends = gossip.leave(self.now_ms, &mut self.rng);
        self.hosts.insert(host, gossip);
        self.send_all(host, sends);
        self.hosts.remove(&host);
    }

    pub fn pause(&mut self, host: u32, paused: bool) {
        if paused {
            self.paused.insert(host)
        } else {
            self.paused.remove(&host)
        };
    }

    pub fn partition(&mut self, link_up: impl Fn(u32, u32) -> bool + 'static) {
        self.link_up = Box::new(link_up);
    }

    pub fn heal(&mut self) {
        self.partition(|_, _| true);
    }

    pub fn gossip(&mut self, host: u32) -> &mut Gossip {
        self.hosts.get_mut(&host).unwrap()
    }

    pub fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.step();
        }
    }

    /// Seconds until `done` holds, at most `limit`.
    pub fn seconds_until(&mut self, limit: u64, done: impl Fn(&Self) -> bool) -> u64 {
        for second in 0..limit {
            if done(self) {
                return second;
            }
            self.step();
        }
        limit
    }

    /// Runs one interval. Each node ticks at its own offset, and messages arrive in between.
    fn step(&mut self) {
        let end = self.now_ms + self.config.interval_ms;
        let mut ticks: Vec<(u64, u32)> = Vec::with_capacity(self.hosts.len());
        for &host in self.hosts.keys() {
            let offset = u64::from(host.wrapping_mul(0x9e37_79b9)) % self.config.interval_ms;
            ticks.push((self.now_ms + offset, host));
        }
        ticks.sort_unstable();
        for (time_ms, host) in ticks {
            self.deliver_until(time_ms);
            if self.paused.contains(&host) {
                continue;
            }
            if let Some(gossip) = self.hosts.get_mut(&host) {
                let sends = gossip.tick(time_ms, &mut self.rng);
                self.collect_events(host);
                self.send_all(host, sends);
            }
        }
        self.deliver_until(end);
        self.now_ms = end;
    }

    fn deliver_until(&mut self, time_ms: u64) {
        while let Some(entry) = self.in_flight.first_entry()
            && entry.key().0 <= time_ms
        {
            let ((arrival_ms, _), (from, to, message)) = entry.remove_entry();
            if self.paused.contains(&to) {
                // The message waits in the socket until the process resumes.
                self.sequence += 1;
                self.in_flight.insert((time_ms + 100, self.sequence), (from, to, message));
                continue;
            }
            let Some(gossip) = self.hosts.get_mut(&to) else { continue };
            let replies = gossip.receive(arrival_ms, message.sender.profile.id, message);
            self.collect_events(to);
            self.send_all_at(arrival_ms, to, replies);
        }
    }

    fn collect_events(&mut self, host: u32) {
        if let Some(gossip) = self.hosts.get_mut(&host) {
            self.events.extend(gossip.take_events().into_iter().map(|event| (host, event)));
        }
    }

    fn send_all(&mut self, from: u32, sends: Vec<OutgoingMessage>) {
        self.send_all_at(self.now_ms, from, sends);
    }

    fn send_all_at(&mut self, now_ms: u64, from: u32, sends: Vec<OutgoingMessage>) {
        for send in sends {
            let address = match &send.to {
                Recipient::Address(address) => address.clone(),
                Recipient::Node(id) => match self.hosts[&from].peer_address(*id) {
                    Some(address) => address.to_owned(),
                    None => continue,
                },
            };
            let Some(&to) = self.by_address.get(&address) else { continue };
            if !(self.link_up)(from, to) || self.rng.random_bool(self.loss) {
                continue;
            }
            let arrival_ms = now_ms + 1 + self.rng.random_range(0..self.delay_max_ms);
            self.sequence += 1;
            self.in_flight.insert((arrival_ms, self.sequence), (from, to, send.message));
        }
    }

    pub fn status(&self, observer: u32, subject: u32) -> Option<MemberStatus> {
        self.hosts[&observer].status_of(node(subject))
    }

    pub fn peer_address(&self, observer: u32, subject: u32) -> Option<String> {
        self.hosts[&observer].peer_address(node(subject)).map(str::to_owned)
    }

    pub fn views(&self, observer: u32) -> Vec<MemberView> {
        self.hosts[&observer].members(self.now_ms)
    }

    pub fn everyone_knows(&self, size: usize) -> bool {
        self.hosts.values().all(|gossip| gossip.members.len() + 1 == size)
    }

    /// Returns whether every running node sees every other with this status.
    pub fn everyone_sees(&self, status: MemberStatus) -> bool {
        self.hosts.keys().all(|&observer| {
            self.hosts.keys().all(|&subject| {
                observer == subject || self.status(observer, subject) == Some(status)
            })
        })
    }

    /// Whether all other running nodes list `subject` with a status that matches `predicate`.
    pub fn all_others_see(&self, subject: u32, predicate: impl Fn(MemberStatus) -> bool) -> bool {
        self.hosts.keys().all(|&observer| {
            observer == subject || self.status(observer, subject).is_some_and(&predicate)
        })
    }

    pub fn all_views(&self, subject: u32, predicate: impl Fn(&MemberView) -> bool) -> bool {
        let others = self.hosts.keys().filter(|observer| **observer != subject);
        others.into_iter().all(|&observer| {
            self.views(observer)
                .iter()
                .any(|view| view.id == node(subject) && !view.is_local && predicate(view))
        })
    }

    /// Counts the transitions to `status` across all nodes.
    pub fn changes_to(&self, status: MemberStatus) -> usize {
        let to = |e: &GossipEvent| matches!(e, GossipEvent::Changed { to, .. } if *to == status);
        self.events.iter().filter(|(_, event)| to(event)).count()
    }
}
