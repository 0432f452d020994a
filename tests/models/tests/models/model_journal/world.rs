//! The state of one history, its events in virtual time, and the network.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_models::random::Rng;
use kvasir_shard::{HEARTBEAT_MS, Message, TICK_MS};

use super::Weakness;
use super::blocking::Blocking;
use super::clients::Clients;
use super::node::Node;
use super::owners::{OwnerMessage, QuorumJob};
use super::partition::Partition;
use super::queues::Queues;

pub const NODES: usize = 5;
pub const WRONG_RESULT: &str = "wrong result";
/// What the histories must have met, for their check to mean anything.
pub const EVENTS: [&str; 11] = [
    "takeover",
    "crash",
    "load",
    "erasure",
    "move",
    "rollback",
    "resize",
    "clear",
    "recovery",
    "relay",
    "unknown outcome",
];
pub const FAULTS_END_MS: u64 = 6_000;
/// From then on, no request may fail.
pub const FAULT_FREE_MS: u64 = FAULTS_END_MS + 6_000;
pub const END_MS: u64 = FAULT_FREE_MS + 1_000;

pub enum Event {
    Message {
        from: usize,
        message: Message,
        epoch: usize,
    },
    Owner {
        from: usize,
        message: OwnerMessage,
    },
    ConnectionLost(usize),
    Tick,
    Heartbeat,
    /// The disk of this boot takes its next step.
    Disk {
        boot: u64,
    },
    Client,
    /// A blocking request of this boot has timed out.
    Withdraw {
        boot: u64,
        number: u64,
    },
    Restart,
}

impl Event {
    fn is_for_owner(&self) -> bool {
        matches!(self, Self::Owner { message, .. } if !matches!(message, OwnerMessage::Reply { .. } | OwnerMessage::Listed { .. }))
    }
}

pub struct World {
    pub rng: Rng,
    pub weakness: Option<Weakness>,
    pub now_ms: u64,
    faults_end_ms: u64,
    /// By their time and then in the order of their creation, each with its node.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    last_event: u64,
    pub nodes: Vec<Node>,
    pub partition: Partition,
    pub generation: u64,
    pub jobs: BTreeMap<u64, QuorumJob>,
    pub last_job: u64,
    pub clients: Clients,
    /// If present, it takes their place.
    pub queues: Option<Queues>,
    /// If present as well, it makes the requests.
    pub blocking: Option<Blocking>,
    /// Until when messages from one node to another are lost, and until when they are held up.
    pub cut_until: [[u64; NODES]; NODES],
    pub held_until: [[u64; NODES]; NODES],
    /// One of this many messages is lost, one is late, and one is repeated.
    pub noise: usize,
    pub seen: BTreeMap<&'static str, usize>,
}

pub fn id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8; 16])
}

pub fn index(node: NodeId) -> usize {
    node.as_bytes()[0].into()
}

impl World {
    pub fn new(seed: u64, weakness: Option<Weakness>) -> Self {
        let mut rng = Rng::new(seed);
        let partition = Partition::new([3, 3, 3, 4, 5][rng.below(5)]);
        let mut world = Self {
            nodes: (0..NODES).map(|_| Node::new(&mut rng)).collect(),
            noise: [12, 50, 1_000][rng.below(3)],
            rng,
            weakness,
            now_ms: 0,
            faults_end_ms: FAULTS_END_MS,
            events: BTreeMap::new(),
            last_event: 0,
            partition,
            generation: 1,
            jobs: BTreeMap::new(),
            last_job: 0,
            clients: Clients::new(seed % 16 == 7),
            queues: None,
            blocking: None,
            cut_until: Default::default(),
            held_until: Default::default(),
            seen: BTreeMap::new(),
        };
        for node in 0..NODES {
            world.start(node);
            for event in [Event::Tick, Event::Heartbeat, Event::Client] {
                world.after(node as u64, node, event);
            }
        }
        world
    }

    /// Returns a world in which only the caller makes requests and faults.
    pub fn scripted(weakness: Option<Weakness>) -> Self {
        let mut world = Self { faults_end_ms: 0, ..Self::new(0, weakness) };
        world.events.retain(|_, (_, event)| !matches!(event, Event::Client));
        world
    }

    pub fn is_faulty(&self) -> bool {
        self.now_ms < self.faults_end_ms
    }

    pub fn note(&mut self, event: &'static str) {
        *self.seen.entry(event).or_default() += 1;
    }

    pub fn draw(&mut self, bound: usize) -> u64 {
        self.rng.below(bound) as u64
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.rng.below(count) == 0
    }

    pub fn after(&mut self, delay_ms: u64, node: usize, event: Event) {
        self.last_event += 1;
        self.events.insert((self.now_ms + delay_ms, self.last_event), (node, event));
    }

    /// Sends the events that `make` returns: none, one or two.
    pub fn transmit(&mut self, from: usize, to: usize, make: impl Fn() -> Event) {
        let noise = if self.is_faulty() { self.noise } else { usize::MAX };
        let is_parted = self.partition.is_given_up(from) != self.partition.is_given_up(to);
        if is_parted || self.now_ms < self.cut_until[from][to] || (from != to && self.one_in(noise))
        {
            return;
        }
        let held_ms = self.held_until[from][to].saturating_sub(self.now_ms);
        let late_ms = if self.one_in(noise) { self.draw(900) } else { 0 };
        self.after(2 + held_ms + late_ms, to, make());
        if self.one_in(noise) {
            let delay_ms = self.draw(1_500);
            self.after(delay_ms, to, make());
        }
    }

    pub fn send(&mut self, from: usize, to: usize, message: &Message) {
        match message {
            Message::Relay { .. } => self.note("relay"),
            Message::Journal(kvasir_journal::Message::Promise { journal, .. })
                if !journal.is_empty() =>
            {
                self.note("journal in a promise");
            }
            _ => {}
        }
        self.disturb_takeover(from, to, message);
        let epoch = self.nodes[from].disk.document;
        self.transmit(from, to, || Event::Message { from, message: message.clone(), epoch });
    }

    pub fn run_until(&mut self, end_ms: u64) {
        let mut next_step_ms = 0;
        while let Some(first) = self.events.first_entry().filter(|first| first.key().0 < end_ms) {
            let ((at_ms, _), (node, event)) = first.remove_entry();
            self.now_ms = at_ms;
            if at_ms >= next_step_ms {
                next_step_ms = at_ms + 10;
                self.inject_fault();
                self.advance_partition();
                self.repair_and_reclaim();
                self.expire_jobs();
            }
            match self.nodes[node].paused_until.checked_sub(at_ms) {
                // A pause of the member's thread leaves the others to serve the node's replica.
                Some(left_ms @ 1..) if !event.is_for_owner() => self.after(left_ms, node, event),
                _ => self.handle(node, event),
            }
        }
        self.now_ms = end_ms;
    }

    fn handle(&mut self, node: usize, event: Event) {
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Message { from, message, epoch } => {
                if self.one_in(3) {
                    self.adopt(node, epoch);
                }
                self.with_member(node, |member, host| member.receive(id(from), message, host));
            }
            Event::Owner { from, message } => return self.serve_owner(node, from, message),
            Event::Restart => self.crash(node, 0),
            Event::ConnectionLost(peer) => {
                self.with_member(node, |member, host| member.lost(id(peer), host.now_ms));
            }
            Event::Tick => {
                self.after(TICK_MS, node, Event::Tick);
                self.restart_if_due(node);
            }
            Event::Heartbeat => {
                self.after(HEARTBEAT_MS, node, Event::Heartbeat);
                let heartbeat = self.nodes[node].member.as_ref().and_then(|one| one.heartbeat());
                for (to, message) in
                    (0..NODES).filter(|to| *to != node).zip(heartbeat.iter().cycle())
                {
                    if self.partition.entry(self.nodes[node].disk.document).stage(to).is_some() {
                        self.send(node, to, message);
                    }
                }
                return;
            }
            Event::Disk { boot } => self.step_disk(node, boot),
            Event::Withdraw { boot, .. } if boot != self.nodes[node].disk.boot => {}
            Event::Withdraw { number, .. } => {
                self.with_member(node, |member, host| member.withdraw(number, host.now_ms));
            }
            Event::Client if self.blocking.is_some() => self.push_or_move(node),
            Event::Client if self.queues.is_some() => self.use_queues(node),
            Event::Client => self.start_request(node),
        }
        self.poll(node, is_tick);
    }
}
